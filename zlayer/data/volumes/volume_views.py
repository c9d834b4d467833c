"""Named volumes as operators see them: which node has the data, which replicas use it, and which copies exist."""

from collections.abc import Iterator, Mapping, Sequence
from types import MappingProxyType

from zlayer.base.clock import Clock
from zlayer.data.volumes.former_views_core import describe_formers
from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.deployment import Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.standbys import StandbyRecord, StandbyView
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.model.storage.volumes import (
    DATA_MISSING,
    NODE_REMOVED,
    FormerView,
    VolumeKey,
    VolumeRecord,
    VolumeStandbyView,
    VolumeView,
    bound_volumes,
    image_volume_key,
    volume_name,
)
from zlayer.store import (
    Record,
    Tables,
    WatchCache,
    allocation_spec,
    find_operation,
    views_of,
)


class VolumeViews:
    """Reads the records of volumes."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock

    def list(self) -> Sequence[VolumeView]:
        """Return every volume that ever had a replica, by name. Raises StoreUnavailableError."""
        records = self._cache.snapshot(self._tables.volumes)
        users, services = _users_of(self._cache, self._tables), _services_of(self._cache, self._tables)
        return [self._describe_volume(record, users.get(key, ()), services) for key, record in sorted(records.items())]

    def get(self, key: VolumeKey) -> VolumeView:
        """Return one volume. Raises NotFoundError."""
        return self._describe_volume(self._find_record(key), self.users(key), _services_of(self._cache, self._tables))

    def node_of(self, key: VolumeKey) -> NodeId:
        """Return the node that has the data. Raises NotFoundError, and ConflictError when the volume was released."""
        node = self._find_record(key).value.node
        if node is None:
            raise ConflictError(
                f"volume {volume_name(key)} is bound to no node",
                why="it was released, and no replica has used it since",
                fix=self._advise_on_released(key),
            )
        return node

    def _advise_on_released(self, key: VolumeKey) -> str:
        """A singleton on a silent node keeps its successor from starting, also after the release of its volume."""
        nodes, reports = self._cache.snapshot(self._tables.nodes), self._cache.snapshot(self._tables.stats)
        for user in self.users(key):
            if (user.node,) in nodes and (user.node,) not in reports:
                name = nodes[user.node or "",].value.name
                return (
                    f"if {name} is switched off, let {user.name} start elsewhere, and repeat: zlayer node lost {name}"
                )
        services = _services_of(self._cache, self._tables).get((key[0], key[1]), [])
        if services and not self.users(key):
            return f"start its service on an empty volume, and repeat the command: zlayer start {services[0]}"
        return f"let a service that uses it start, and repeat the command; zlayer why {key[0]} shows what it waits for"

    def users(self, key: VolumeKey) -> Sequence[Allocation]:
        """Return the replicas that may write to the volume."""
        return _users_of(self._cache, self._tables).get(key, ())

    def running_users(self, keys: Sequence[VolumeKey]) -> Sequence[AllocationStatus]:
        """Return the running replicas that may write to any of the volumes."""
        return [status for status in self.user_statuses(keys) if status.phase == "running"]

    def running_services(self, key: VolumeKey) -> Iterator[tuple[AllocationStatus, Service]]:
        """Yield the `running_users` of a volume, each with its definition."""
        allocations = {user.id: user for user in self.users(key)}
        for status in self.running_users([key]):
            if (service := allocation_spec(self._cache, self._tables, allocations[status.id])) is not None:
                yield status, service

    def user_statuses(self, keys: Sequence[VolumeKey]) -> Sequence[AllocationStatus]:
        """Return what nodes have reported of the replicas that may write to any of the volumes."""
        statuses = self._cache.snapshot(self._tables.status)
        users = sorted({user.id for key in keys for user in self.users(key)})
        return [statuses[user,].value for user in users if (user,) in statuses]

    def declared_bytes(self, key: VolumeKey) -> int | None:
        """Return the largest size that deployed services declare for the volume; None: none declares one."""
        record = self._cache.snapshot(self._tables.deployments).get((key[0],))
        services = record.value.spec.services.values() if record is not None else ()
        sizes = [volume.size_bytes for service in services for volume in service.volumes if volume.name == key[1]]
        return max((size for size in sizes if size is not None), default=None)

    def _find_record(self, key: VolumeKey) -> Record[VolumeRecord]:
        records = self._cache.snapshot(self._tables.volumes)
        if key not in records:
            own = sorted(other for other in records if other[0] == key[0])  # the caller may not see other deployments
            similar = [other for other in own if other[: len(key)] == key or other == key[:2]]
            known = ", ".join(map(volume_name, (similar or own)[:20]))
            why = f"known volumes: {known}" if known else f"{key[0]} has no volumes"
            raise NotFoundError(
                f"there is no volume {volume_name(key)}", why=why, fix="" if known else "zlayer volume ls"
            )
        return records[key]

    def _describe_formers(self) -> Mapping[VolumeKey, Sequence[FormerView]]:
        tables, snapshot = self._tables, self._cache.snapshot
        return self._cache.memoize(
            "former copies",
            (tables.volume_formers, tables.data_restores, tables.nodes),
            lambda _: describe_formers(
                (record.value for record in snapshot(tables.volume_formers).values()),
                {key: record.value for key, record in snapshot(tables.data_restores).items()},
                {node.value.id: node.value.name for node in snapshot(tables.nodes).values()},
            ),
        )

    def _describe_volume(
        self,
        record: Record[VolumeRecord],
        users: Sequence[Allocation],
        services: Mapping[tuple[str, str], Sequence[str]] = MappingProxyType({}),
    ) -> VolumeView:
        node, name, problem = record.value.node, "", ""
        if node is not None:
            node_record = self._cache.snapshot(self._tables.nodes).get((node,))
            name = node_record.value.name if node_record is not None else node
            if node_record is None:
                problem = NODE_REMOVED
            elif (node,) not in self._cache.snapshot(self._tables.stats):
                problem = "its node does not report"
            elif record.value.is_busy(self._clock.now()):
                problem = record.value.busy
        return VolumeView(
            name=volume_name(record.key),
            node=name,
            users=tuple(user.name for user in users),
            problem=problem or (DATA_MISSING if record.value.missing is not None else ""),
            missing=record.value.missing,
            services=tuple(services.get((record.key[0], record.key[1]), ())),
            standby=self._describe_standby(record.key),
            formers=tuple(self._describe_formers().get(record.key, ())),
            activity=self._describe_activity(record.key),
        )

    def _describe_activity(self, key: VolumeKey) -> str:
        """Return the operation that has claimed the volume. An interrupted restore counts until it is repaired."""
        operation = find_operation(self._cache, self._tables, key, self._clock.now())
        return operation.activity if operation is not None and operation.kind in ("claim", "restore") else ""

    def copies(self) -> Sequence[CopyRecord]:
        """Return the records of the regular copies of volumes. Raises StoreUnavailableError."""
        return [record.value for _, record in sorted(self._cache.snapshot(self._tables.volume_copies).items())]

    def standbys(self) -> Sequence[StandbyView]:
        """Return the regular copies of volumes, one for each service that uses them. Raises StoreUnavailableError."""
        return [
            StandbyView(
                service=service,
                state="copied" if copy.copied_at else "waiting",
                since=copy.copied_at or copy.tried_at,
                node=self._name_of(copy.target),
                volumes=tuple(map(volume_name, copy.volumes)),
                problem=copy.problem,
                fix=copy.fix,
            )
            for copy in self.copies()
            for service in copy.services or (copy.volumes[0][0],)
        ]

    def _find_streaming_standby(self, key: VolumeKey) -> StandbyRecord | None:
        """Return the PostgreSQL standby that has the volume's database on a node of the cluster."""
        volumes = self._cache.snapshot(self._tables.volumes)
        for (deployment, _), stored in self._cache.snapshot(self._tables.standbys).items():
            standby = stored.value
            has_volume = deployment == key[0] and (standby.copy.lower(), *key[1:]) in volumes
            if has_volume and standby.has_data and standby.build and self._name_of(standby.node):
                return standby
        return None

    def _name_of(self, node: NodeId | None) -> str:
        record = self._cache.snapshot(self._tables.nodes).get((node or "",))
        return record.value.name if record is not None else ""

    def _describe_standby(self, key: VolumeKey) -> VolumeStandbyView | None:
        copy = next((copy for copy in self.copies() if key in copy.volumes), None)
        if copy is None:
            return None
        return VolumeStandbyView(
            node=self._name_of(copy.target),
            copied_at=copy.copied_at,
            problem=copy.problem,
            fix=copy.fix,
        )


def _users_of(cache: WatchCache, tables: Tables) -> dict[VolumeKey, list[Allocation]]:
    """Return, by volume, the replicas that may write to it."""
    users: dict[VolumeKey, list[Allocation]] = {}
    volumes, nodes = cache.snapshot(tables.volumes), cache.snapshot(tables.nodes)
    for view in views_of(cache, tables).values():
        allocation, status = view.allocation, view.status
        has_stopped = allocation.desired == "stopped" and status is not None and status.phase == "stopped"
        service = allocation_spec(cache, tables, allocation)
        if allocation.node is None or has_stopped or service is None:
            continue
        for key in bound_volumes(service, allocation.deployment, allocation.replica, volumes):
            # A lost node never reports that its replica has stopped, and cannot write to the volume on another node
            is_elsewhere = key in volumes and volumes[key].value.node not in (None, allocation.node)
            if allocation.desired != "stopped" or not (is_elsewhere or (allocation.node,) not in nodes):
                users.setdefault(key, []).append(allocation)
    return users


def _services_of(cache: WatchCache, tables: Tables) -> dict[tuple[str, str], list[str]]:
    """Return, by volume, the deployed services that mount it, whether they have replicas or not."""
    services: dict[tuple[str, str], list[str]] = {}
    for record in cache.snapshot(tables.deployments).values():
        if not record.value.deleting:
            spec = record.value.spec
            for name, service in spec.services.items():
                image_data = image_volume_key(spec.name, name, 1)[1]
                for volume in {image_data, *(mount.name for mount in service.volumes if mount.name is not None)}:
                    services.setdefault((spec.name.lower(), volume), []).append(f"{spec.name}/{name}")
    return services
