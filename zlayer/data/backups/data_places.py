"""Finds where the data of a service is, whether the service runs or not."""

from collections.abc import Sequence

import msgspec

from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.allocation import AllocationStatus, AllocationView
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.jobs import has_runs
from zlayer.model.node import describe_mismatch
from zlayer.model.storage.host_folders import data_folders, data_volume_names, folder_keys
from zlayer.model.storage.major_upgrades import UPGRADING
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.storage.operations_core import RESTORING
from zlayer.model.storage.volumes import VolumeKey, has_replica, volume_keys
from zlayer.model.workload import fingerprint
from zlayer.store import Tables, WatchCache, allocation_spec, replica_views, run_views, service_key, views_of


class Place(msgspec.Struct, frozen=True, kw_only=True):
    """The data of one replica."""

    deployment: str
    spec: Service
    replica: int
    node: NodeId
    status: AllocationStatus | None = None  # None: the replica does not run


class DataPlaces:
    """Reads the store's cache. Every method may raise StoreUnavailableError."""

    def __init__(self, tables: Tables, cache: WatchCache) -> None:
        self._tables = tables
        self._cache = cache

    def find_service(self, deployment: str, service: str) -> Service | None:
        """Return the service as it is deployed."""
        record = self._cache.find(self._tables.deployments, deployment.lower()).value
        return record.spec.services.get(service) if record is not None else None

    def find(self, deployment: str, service: str) -> Sequence[Place]:
        """Return the data that a backup needs, running replicas first: of one replica, or of each if they have their
        own volumes. Raises NotFoundError, and ConflictError if no node has any."""
        record = self._cache.find(self._tables.deployments, deployment.lower()).value
        if record is None or service not in record.spec.services:
            raise NotFoundError(f"there is no service {deployment}/{service}")
        name, spec, views = record.spec.name, record.spec.services[service], self._views(deployment, service)
        places: dict[int, Place] = {}
        for view in sorted(views, key=lambda view: (view.silent_since is not None, view.allocation.replica)):
            if view.status is not None and view.status.phase == "running":
                number, own = view.allocation.replica, allocation_spec(self._cache, self._tables, view.allocation)
                place = Place(
                    deployment=name, spec=own or spec, replica=number, node=view.status.node, status=view.status
                )
                places.setdefault(number, place)
        wanted = {view.allocation.replica for view in views if view.allocation.desired == "running"}
        for number in sorted((wanted if places else self._known_replicas(name, spec)) - places.keys()):
            if (node := self._find_node(name, spec, number)) is not None:
                places[number] = Place(deployment=name, spec=spec, replica=number, node=node)
        if not places:
            raise ConflictError(
                f"{deployment}/{service} does not run",
                why="no node is known to have its data",
                fix=f"zlayer {'job run' if has_runs(spec) else 'start'} {deployment}/{service}",
            )
        return list(places.values())[: None if any(volume.per_replica for volume in spec.volumes) else 1]

    def choose_node(self, deployment: str, service: str, preferred: NodeId) -> NodeId:
        """Return a node that the service's `placement` allows, for data that no node has; else `preferred`."""
        spec, reports = self.find_service(deployment, service), self._cache.snapshot(self._tables.stats)
        allowed = [
            node.id
            for node in (one.value for key, one in self._cache.snapshot(self._tables.nodes).items() if key in reports)
            if spec is not None and not (node.is_drained or node.is_cordoned or describe_mismatch(node, spec.placement))
        ]
        return preferred if preferred in allowed else min(allowed, default=preferred)

    def find_writers(self, place: Place) -> tuple[AllocationId, ...]:
        """Return the replicas of all services that may write to this data."""
        keys = _data_keys(place.spec, place.deployment, place.replica)
        return tuple(
            view.allocation.id
            for view in views_of(self._cache, self._tables).values()
            if view.allocation.node == place.node
            and not _has_stopped(view)
            and (service := allocation_spec(self._cache, self._tables, view.allocation)) is not None
            and keys & _data_keys(service, view.allocation.deployment, view.allocation.replica)
        )

    def is_settled(self, deployment: str, service: str, *, must_be_ready: bool = False) -> bool:
        """Return whether the service runs, or is stopped or asleep with its data. `must_be_ready`: a replica must be
        healthy with the present definition."""
        views, spec = self._views(deployment, service), self.find_service(deployment, service)
        scale = self._cache.find(self._tables.scale, *service_key(deployment, service)).value
        if spec is not None and has_runs(spec) and self._has_first_run(deployment, service):
            return False
        if scale is not None and scale.wanted == 0:
            return not waits_for_data(scale) and all(map(_has_stopped, views))
        if any(view.is_completed for view in views) and all(view.is_completed or _has_stopped(view) for view in views):
            return True
        return any(
            view.status is not None
            and view.status.phase == "running"
            and (not must_be_ready or (spec and view.status.is_ready and view.allocation.workload == fingerprint(spec)))
            for view in views
        )

    def find_switch(self, deployment: str, service: str) -> str:
        """Return what keeps the service from being backed up, such as "is being upgraded"; empty: nothing does."""
        key = service_key(deployment, service)
        if key in self._cache.snapshot(self._tables.data_upgrades):
            return UPGRADING
        restores = self._cache.snapshot(self._tables.data_restores).items()
        return RESTORING if any(stored[:2] == key and one.value.is_switching for stored, one in restores) else ""

    def is_starting(self, deployment: str, service: str, now: float) -> bool:
        """Return whether no replica is ready yet, and one is within its `start_grace`: a new database is then still
        creating its files."""
        spec, views = self.find_service(deployment, service), self._views(deployment, service)
        live = [view for view in views if view.allocation.desired == "running"]
        if spec is None or any(view.status is not None and view.status.is_ready for view in live):
            return False
        # After a restart, the time counts from the first attempt, so that a crashing service gets its backup, too
        starts = (
            view.status.started_at if view.status and view.allocation.attempt == 1 else view.allocation.created_at
            for view in live
        )
        return any(at is None or at <= now < at + spec.health.start_grace_s for at in starts)

    def is_adding_volume(self, deployment: str, service: str) -> bool:
        """Return whether a backup would still be made of a replica that lacks one of the service's volumes."""
        spec = self.find_service(deployment, service)
        try:
            return spec is not None and any(
                data_volume_names(spec) - data_volume_names(place.spec) for place in self.find(deployment, service)
            )
        except ConflictError:
            return False

    def is_unused(self, deployment: str, service: str) -> bool:
        """Return whether the service is stopped, and no node has data of it."""
        scale = self._cache.find(self._tables.scale, *service_key(deployment, service)).value
        try:
            return scale is not None and scale.wanted == 0 and not self.find(deployment, service)
        except ConflictError:
            return True

    def _has_first_run(self, deployment: str, job: str) -> bool:
        """Return whether a job is still filling its new volumes. Later runs do not delay a backup: they may overlap."""
        views = run_views(self._cache, self._tables).get(service_key(deployment, job), ())
        return any(view.allocation.run == "1" and not _has_stopped(view) for view in views)

    def _views(self, deployment: str, service: str) -> Sequence[AllocationView]:
        """Return the service's replicas, without those of removed nodes, whose last status may still be `running`."""
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        nodes = self._cache.snapshot(self._tables.nodes)
        return [view for view in views if view.allocation.node is None or (view.allocation.node,) in nodes]

    def _known_replicas(self, deployment: str, spec: Service) -> set[int]:
        """Return the numbers of the replicas that have their own volumes; 1 if there are none."""
        own = {key[:2] for key in _data_keys(spec, deployment, 1) if has_replica(key)}
        keys = self._cache.snapshot(self._tables.volumes) if own else ()
        return {int(key[2]) for key in keys if key[:2] in own and has_replica(key)} or {1}

    def _find_node(self, deployment: str, spec: Service, replica: int) -> NodeId | None:
        """Return the node with the data of a replica that does not run. Host folders have no record at first: they are
        where the service ran or was backed up last."""
        volumes, nodes = self._cache.snapshot(self._tables.volumes), self._cache.snapshot(self._tables.nodes)
        bound = [volumes[key].value.node for key in sorted(_data_keys(spec, deployment, replica)) if key in volumes]
        if any(bound) or not data_folders(spec):
            return next(filter(None, bound), None)
        key, views = service_key(deployment, spec.name), self._views(deployment, spec.name)
        backups = self._cache.snapshot(self._tables.data_backups)
        candidates = [
            *(view.allocation.node for view in sorted(views, key=lambda view: -view.allocation.created_at)),
            *(backups[stored].value.node for stored in sorted(backups, reverse=True) if stored[:2] == key),
            *(NodeId(node) for (node,) in nodes if len(nodes) == 1),
        ]
        return next((node for node in candidates if node and (node,) in nodes), None)


def _data_keys(spec: Service, deployment: str, replica: int) -> set[VolumeKey]:
    return {*volume_keys(spec, deployment, replica), *folder_keys(spec, deployment, replica)}


def _has_stopped(view: AllocationView) -> bool:
    is_idle = view.status is None or view.status.phase == "stopped"
    return view.allocation.desired == "stopped" and is_idle
