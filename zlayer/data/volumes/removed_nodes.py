"""Prepares the restore of volumes whose node was removed: their services wait for the data on another node."""

from collections.abc import Mapping, Sequence, Set

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.admission.missing_data import MissingWrites
from zlayer.control.scheduler.awaited_room import find_dependents, list_awaited, list_placed_waiters
from zlayer.control.scheduler.node_index_core import NodeIndex
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, place_on
from zlayer.control.scheduler.room_advice import advise_stops, find_services_to_stop
from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.missing_data_core import RESTORE_ALL
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import NODE_REMOVED, VolumeKey, bound_volumes, has_replica, volume_name
from zlayer.store import Tables, WatchCache, replica_views, service_key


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
        unbound = (key for key, one in self._volumes.items() if one.value.node is None and one.value.missing)
        self._lost |= {key for key in unbound if not is_host_folder(key)}

    async def rebind(self, name: str) -> None:
        """Bind the service's lost volumes to a remaining node, with those of the services that share one, and
        mark their data as missing. Raises NotFoundError, and ConflictError if a standby has the data or no node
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
        marks = MissingWrites(self._cache, self._tables, self._spec.key, self._clock.now())
        for key in sorted(keys):
            marks.mark(key, NODE_REMOVED, msgspec.structs.replace(self._volumes[key].value, node=homes[key]))
        marks.stop_users(keys)
        if not await marks.commit():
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
        cache, tables = self._cache, self._tables
        occupancy = Occupancy(tables, cache, self._config.scheduler)
        homes = {key: node for key, node in self._homes.items() if key not in self._lost}
        # The scheduler stops the replicas that only wait, if their room is needed
        dependents = find_dependents(cache, tables, list_awaited(cache, tables))
        leaving = {allocation.id for allocation in list_placed_waiters(cache, tables, dependents)}
        views = (view for own in replica_views(cache, tables).values() for view in own if view.silent_since is None)
        leaving |= {view.allocation.id for view in views if view.allocation.desired == "stopped"}

        def fits(index: NodeIndex) -> bool:
            return all(result.node is not None for result in place_on(index, pending, homes, {}))

        with occupancy.without(leaving) as index:
            results = place_on(index, pending, homes, {})
        for replica, result in zip(pending, results, strict=True):
            if result.node is None:
                fix = "add a node, or deploy it with another `placement`; then repeat this"
                if services := find_services_to_stop(cache, tables, occupancy, fits, leaving):
                    fix = f"add a node and repeat this, or make room: {advise_stops(services, RESTORE_ALL)}"
                raise ConflictError(
                    f"no node can take {self._spec.name}/{replica.service.name}", why=result.why, fix=fix
                )
            homes |= dict.fromkeys(
                bound_volumes(replica.service, self._spec.key, replica.replica, self._lost), result.node
            )
        return homes
