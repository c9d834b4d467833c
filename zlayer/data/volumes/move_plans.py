"""Which volumes and replicas a move takes to another node, and whether that node can run them."""

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, place_on
from zlayer.control.scheduler.surplus import Surplus
from zlayer.data.volumes.volume_moves_core import find_group
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, InvalidError
from zlayer.model.deployment import PerNodeScale, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.storage.volumes import IMAGE_VOLUMES, MOVE, VolumeKey, volume_name
from zlayer.store import Tables, WatchCache, node_name, run_views, views_of


class MovePlan(msgspec.Struct, frozen=True, kw_only=True):
    """The volumes and replicas that a move takes to the new node."""

    volumes: tuple[VolumeKey, ...]
    deployment: str
    replicas: tuple[tuple[Service, int], ...]
    source: NodeId

    @property
    def services(self) -> tuple[str, ...]:
        """The names of the services, as DEPLOYMENT/SERVICE."""
        return tuple(dict.fromkeys(f"{self.deployment}/{service.name}" for service, _ in self.replicas))


class MovePlans:
    """Finds plans, and checks everything that can be checked before anything is copied."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config, volumes: Volumes) -> None:
        self._tables = tables
        self._cache = cache
        self._name_of = partial(node_name, cache, tables)
        self._clock = clock
        self._volumes = volumes
        self._occupancy = Occupancy(tables, cache, config.scheduler)

    def find(self, volume: VolumeKey, target: NodeId, *, is_return: bool = False) -> MovePlan:
        """Return what has to move. Raises NotFoundError, InvalidError, ConflictError when that is not possible.

        `is_return`: a former copy is used, so the volume may be on the target already, or on no node.
        """
        name, home = volume_name(volume), self._cache.find(self._tables.volumes, *volume).value
        source = target if is_return and home is not None and home.node is None else self._volumes.node_of(volume)
        if source == target and not is_return:
            raise ConflictError(f"volume {name} is already on {self._name_of(target)}")
        deployed = self._cache.snapshot(self._tables.deployments).get((volume[0],))
        volumes: tuple[VolumeKey, ...] = (volume,)
        replicas: tuple[tuple[Service, int], ...] = ()
        if deployed is not None:
            spec = deployed.value.spec
            volumes, members = find_group(
                volume, spec, self.replica_numbers(volume[0]), self._cache.snapshot(self._tables.volumes)
            )
            replicas = tuple((spec.services[service], number) for service, number in members)
        for service, _ in replicas:
            if isinstance(service.scale, PerNodeScale) and source != target:
                raise InvalidError(
                    f"volume {name} cannot move",
                    why=f"{volume[0]}/{service.name} has a replica on every node (scale.mode is per_node)",
                    fix="copy the data into another replica's volume: zlayer volume backup, zlayer volume restore",
                )
        runs = [
            view.allocation.name
            for (deployment, service), views in run_views(self._cache, self._tables).items()
            for view in views
            if deployment == volume[0] and service in {one.name for one, _ in replicas}
            if view.allocation.desired != "stopped"
        ]
        if runs:
            raise ConflictError(f"volume {name} is in use", why=f"the run {runs[0]} uses it", fix="wait until it ends")
        known = [key for key in volumes if key in self._cache.snapshot(self._tables.volumes)]
        for key in known:
            record = self._cache.snapshot(self._tables.volumes)[key].value
            if record.is_busy(self._clock.now()) and record.holder != MOVE:
                raise ConflictError(f"volume {volume_name(key)} {record.busy}", fix="wait until this has finished")
        if source != target:
            self._check_placement(volume[0], replicas, known, target)
        name = deployed.value.spec.name if deployed is not None else volume[0]
        return MovePlan(volumes=tuple(known), deployment=name, replicas=replicas, source=source)

    def replica_numbers(self, deployment: str) -> Mapping[str, set[int]]:
        """Return the numbers of the replicas of each service of a deployment (its name in lower case); at least 1."""
        numbers: dict[str, set[int]] = {}
        for view in views_of(self._cache, self._tables).values():
            allocation = view.allocation
            if allocation.deployment.lower() == deployment and not allocation.run and allocation.desired != "stopped":
                numbers.setdefault(allocation.service, set()).add(allocation.replica)
        for name, service in self._cache.snapshot(self._tables.deployments)[deployment,].value.spec.services.items():
            own = {f"{IMAGE_VOLUMES}{name}", *(volume.name for volume in service.volumes if volume.per_replica)}
            stored = (key for key in self._cache.snapshot(self._tables.volumes) if key[0] == deployment)
            # also replicas that are stopped
            numbers.setdefault(name, {1}).update(int(key[2]) for key in stored if len(key) > 2 and key[1] in own)
        return numbers

    def _check_placement(
        self, deployment: str, replicas: Sequence[tuple[Service, int]], moved: Sequence[VolumeKey], target: NodeId
    ) -> None:
        """Raise ConflictError unless the replicas can run on the target."""
        pending = [
            PendingReplica(
                id=AllocationId(f"{service.name}-{number}"), deployment=deployment, service=service, replica=number
            )
            for service, number in sorted(replicas, key=lambda one: bool(one[0].placement.near or one[0].network.share))
        ]
        records = self._cache.snapshot(self._tables.volumes)
        if target not in self._occupancy.update().nodes or (target,) not in self._cache.snapshot(self._tables.stats):
            raise ConflictError(f"node {self._name_of(target)} does not report", fix="zlayer node ls")
        homes = {key: record.value.node for key, record in records.items() if record.value.node is not None}
        with self._occupancy.without(Surplus(self._tables, self._cache).list_spare(target)) as index:  # they will yield
            results = place_on(index, pending, homes | dict.fromkeys(moved, target), {})
        for result in results:
            if result.node != target:
                raise ConflictError(
                    f"{self._name_of(target)} cannot run {deployment}/{result.id.rpartition('-')[0]}",
                    why=result.rejection or result.why,
                    fix="choose another node: zlayer node ls",
                )
