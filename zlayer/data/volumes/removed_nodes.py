"""Prepares the restore of volumes whose node was removed: their services wait for the data on another node."""

from collections.abc import Mapping, Sequence, Set

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.admission.operator_actions import waiting_scale
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, place_on
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import VolumeKey, bound_volumes, has_replica, volume_name
from zlayer.store import Tables, WatchCache, replica_views, run_views, service_key

SETTLE_S = 1.0  # a controller may be about to create an allocation for the former scale
_MAX_TRIES = 10


class RemovedVolumes:
    """The volumes of one deployment on removed nodes."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config, deployment: str) -> None:
        """Raises NotFoundError."""
        self._tables, self._cache, self._clock, self._config = tables, cache, clock, config
        record = cache.find(tables.deployments, deployment.lower()).value
        if record is None:
            raise NotFoundError(f"there is no deployment {deployment}")
        self._spec = record.spec
        self._volumes = {key: one for key, one in cache.snapshot(tables.volumes).items() if key[0] == record.spec.key}
        self._homes = {key: one.value.node for key, one in self._volumes.items() if one.value.node is not None}
        self._lost = {key for key, node in self._homes.items() if not self._is_known(node)}

    async def rebind(self, name: str) -> None:
        """Bind the service's lost volumes to a remaining node, with those of the services that share one. All these
        services then wait for their data. Raises NotFoundError, and ConflictError if a standby has the data or no node
        fits."""
        if name not in self._spec.services:
            raise NotFoundError(f"there is no service {self._spec.name}/{name}")
        keys, users = set(self._list_lost(self._spec.services[name])), list[Service]()
        while more := [
            one for one in self._spec.services.values() if one not in users and keys & self._list_lost(one).keys()
        ]:
            users += more
            keys.update(*map(self._list_lost, more))
        if not keys:
            return
        self._check_no_standby(users, keys)
        homes = self._choose_homes(users)
        for _ in range(_MAX_TRIES):
            if all([await self._stop(user, is_alone=all(one.rtype != "service" for one in users)) for user in users]):
                volumes, stored = self._tables.volumes, [self._volumes[key] for key in keys]
                writes = [
                    volumes.op_put(one.key, msgspec.structs.replace(one.value, node=homes[one.key])) for one in stored
                ]
                if await self._cache.write(self._tables, [volumes.compare(one) for one in stored], writes):
                    return
                break
            await self._clock.sleep(SETTLE_S)
        raise ConflictError(f"{self._spec.name}/{name} was changed by others at the same time", fix="try again")

    def _is_known(self, node: NodeId | None) -> bool:
        return (node,) in self._cache.snapshot(self._tables.nodes)

    def _list_lost(self, service: Service) -> Mapping[VolumeKey, int]:
        """Return the service's lost volumes, each with a replica that mounts it."""
        numbers = sorted({1, *(int(key[2]) for key in self._lost if has_replica(key))}, reverse=True)
        mounts = (
            (key, number) for number in numbers for key in bound_volumes(service, self._spec.key, number, self._lost)
        )
        return {key: number for key, number in mounts if key in self._lost}

    def _check_no_standby(self, users: Sequence[Service], keys: Set[VolumeKey]) -> None:
        cache, tables = self._cache, self._tables
        for user in users:
            standby = cache.find(tables.standbys, *service_key(self._spec.name, user.name)).value
            if user.follows:
                raise ConflictError(f"{self._spec.name} is a standby", why="it is built again from its database")
            has_data = standby is not None and standby.build and (standby.has_data or standby.state in TAKING_OVER)
            if standby and has_data and (node := cache.find(tables.nodes, standby.node or "").value):
                raise ConflictError(
                    f"it is not restored: its standby on {node.name} may have newer data than the backup",
                    fix=f"start {node.name}, and type there if it asks for that: zlayer node confirm; "
                    f"if it is lost, too: zlayer node rm {node.name} --force",
                )
        for copy in (one.value for one in cache.snapshot(tables.volume_copies).values()):
            if (
                copy.copied_at
                and keys & {*copy.volumes}
                and (node := cache.find(tables.nodes, copy.target or "").value)
            ):
                raise ConflictError(
                    f"it is not restored: its copy on {node.name} may have newer data than the backup",
                    fix=f"zlayer volume move {volume_name(copy.volumes[0])} {node.name} --from-standby",
                )
        for key in keys:
            if (volume := self._volumes[key].value).is_busy(self._clock.now()):
                raise ConflictError(f"volume {volume_name(key)} {volume.busy}", fix="wait until this has finished")

    def _choose_homes(self, users: Sequence[Service]) -> Mapping[VolumeKey, NodeId]:
        strictest = sorted(users, key=lambda one: not (one.placement.nodes or one.placement.node_selector))
        pending = [
            PendingReplica(id=AllocationId(""), deployment=self._spec.name, service=user, replica=number)
            for user in strictest
            for number in sorted(set(self._list_lost(user).values()))
        ]
        index = Occupancy(self._tables, self._cache, self._config.scheduler).update()
        homes = {key: node for key, node in self._homes.items() if key not in self._lost}
        for replica, result in zip(pending, place_on(index, pending, homes, {}), strict=True):
            if result.node is None:
                raise ConflictError(
                    f"no node can take {self._spec.name}/{replica.service.name}",
                    why=result.why,
                    fix="add a node, or deploy it with another `placement`; then repeat this",
                )
            homes |= dict.fromkeys(
                bound_volumes(replica.service, self._spec.key, replica.replica, self._lost), result.node
            )
        return homes

    async def _stop(self, user: Service, *, is_alone: bool) -> bool:
        """Let a service wait for its data. Return whether it did already, and has no allocation that could start on the
        empty volume. A job waits only if it has backups, or no service shares its volumes (`is_alone`)."""
        cache, tables, now = self._cache, self._tables, self._clock.now()
        key, guards, writes = service_key(self._spec.name, user.name), [], []
        if (user.rtype == "service" or user.backup is not None or is_alone) and not is_waiting(cache, tables, *key):
            scale = cache.find(tables.scale, *key)
            guards, writes = [tables.scale.compare(scale)], [tables.scale.op_put(key, waiting_scale(scale.value, now))]
        views = (*replica_views(cache, tables).get(key, ()), *run_views(cache, tables).get(key, ()))
        unplaced = [
            view.allocation for view in views if view.allocation.node is None and view.allocation.desired != "stopped"
        ]
        for allocation in unplaced[: self._config.store.batch_operations]:
            guards.append(tables.allocations.compare(cache.find(tables.allocations, allocation.id)))
            stopped = msgspec.structs.replace(allocation, desired="stopped", stopped_at=now)
            writes.append(tables.allocations.op_put(allocation.id, stopped))
        if writes:
            await cache.write(tables, guards, writes)
        return not writes
