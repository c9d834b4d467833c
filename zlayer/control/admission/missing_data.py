"""The writes that mark a volume's data as missing, and that end the mark. Callers add them to their transactions."""

from collections.abc import Collection, Mapping, Set

import msgspec

from zlayer.model.deployment import Deployment, Service
from zlayer.model.jobs import has_runs
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.missing_data_core import (
    advise_restore,
    describe_mount,
    select_mounted,
    select_waiting,
    waiting_scale,
    waits_for_data,
)
from zlayer.model.storage.volumes import FoundRecord, MissingMark, VolumeKey, VolumeRecord
from zlayer.store import Compare, Operation, Tables, WatchCache, service_key

START = "zlayer start"  # the reason that a started service records


def list_missing(cache: WatchCache, tables: Tables, deployment: str) -> Mapping[VolumeKey, MissingMark]:
    """Return the deployment's volumes and bind mounts whose data is missing."""
    return index_missing(cache, tables).get(deployment.lower(), {})


def list_occupied(cache: WatchCache, tables: Tables, deployment: str) -> Set[VolumeKey]:
    """Return those of `list_missing` that have other files."""
    found = {key: cache.find(tables.volume_found, *key).value for key in list_missing(cache, tables, deployment)}
    return {key for key, record in found.items() if record is not None and record.has_files}


def index_missing(cache: WatchCache, tables: Tables) -> Mapping[str, Mapping[VolumeKey, MissingMark]]:
    """Return `list_missing` for each deployment that has any."""

    def index(_: object) -> Mapping[str, Mapping[VolumeKey, MissingMark]]:
        marks: dict[str, dict[VolumeKey, MissingMark]] = {}
        for key, stored in cache.snapshot(tables.volumes).items():
            if stored.value.missing is not None:
                marks.setdefault(key[0], {})[key] = stored.value.missing
        return marks

    return cache.memoize("missing volumes", (tables.volumes,), index)


def missing_data_warnings(cache: WatchCache, tables: Tables, spec: Deployment) -> list[str]:
    """Return a warning for each service that would wait after a deploy of this spec."""
    missing = list_missing(cache, tables, spec.key)
    return [
        f"{service.name} stays stopped, because {describe_mount(select_mounted(service, missing)[0])} lacks its data: "
        f"{advise_restore(f'{spec.name}/{service.name}')}"
        for service in select_waiting(spec, missing)
    ]


class MissingWrites:
    """Collects the guards and writes of one transaction about the volumes of one deployment."""

    def __init__(self, cache: WatchCache, tables: Tables, deployment: str, now: float) -> None:
        self._cache, self._tables, self._deployment, self._now = cache, tables, deployment.lower(), now
        deployed = cache.find(tables.deployments, self._deployment).value
        self._spec = deployed.spec if deployed is not None and not deployed.deleting else None
        self.guards: list[Compare] = []
        self.writes: list[Operation] = []

    def mark(self, key: VolumeKey, cause: str, record: VolumeRecord | None = None) -> None:
        """Mark a volume. `record`: replaces the stored one. A bind mount gets a record without a node."""
        stored = self._cache.find(self._tables.volumes, *key)
        record = record or stored.value or VolumeRecord(node=None, at=self._now)
        marked = msgspec.structs.replace(record, missing=record.missing or MissingMark(at=self._now, cause=cause))
        self.guards.append(self._tables.volumes.compare(stored))
        if marked != stored.value:
            self.writes.append(self._tables.volumes.op_put(key, marked))

    def unmark(self, key: VolumeKey) -> None:
        """End a volume's mark, because it has got its data, or an operator has given that up."""
        self._end_mark(key)
        self.forget_found(key)

    def accept_files(self, key: VolumeKey) -> None:
        """End the mark of a volume that has got files by other means than its own restore."""
        if key in list_missing(self._cache, self._tables, self._deployment):
            self._end_mark(key)
            self.writes.append(self._tables.volume_found.op_put(key, FoundRecord(at=self._now)))

    def _end_mark(self, key: VolumeKey) -> None:
        """The record of a bind mount is deleted unless it binds the service to a node."""
        volumes = self._tables.volumes
        stored = self._cache.find(volumes, *key)
        if stored.value is None or stored.value.missing is None:
            return
        self.guards.append(volumes.compare(stored))
        if is_host_folder(key) and stored.value.node is None:
            self.writes.append(volumes.op_delete(key))
        else:
            self.writes.append(volumes.op_put(key, msgspec.structs.replace(stored.value, missing=None)))

    def note_found(self, key: VolumeKey) -> None:
        """Record that a marked volume has other files. It keeps its mark."""
        if key not in list_occupied(self._cache, self._tables, self._deployment):
            self.writes.append(self._tables.volume_found.op_put(key, FoundRecord(at=self._now)))

    def forget_found(self, key: VolumeKey) -> None:
        """Record that the volume has no files of unknown origin."""
        if self._cache.find(self._tables.volume_found, *key).value is not None:
            self.writes.append(self._tables.volume_found.op_delete(key))

    def list_waiting(self, key: VolumeKey) -> list[str]:
        """Return DEPLOYMENT/SERVICE of the services that mount a volume, and are stopped until they have their data."""
        if self._spec is None:
            return []
        users = (service for service in self._spec.services.values() if select_mounted(service, [key]))
        return [f"{self._spec.name}/{user.name}" for user in users if waits_for_data(self._read_scale(user))]

    def stop_users(self, keys: Collection[VolumeKey]) -> None:
        """Let the services of these marked volumes wait."""
        for service in select_waiting(self._spec, keys) if self._spec is not None else ():
            if not waits_for_data(scale := self._read_scale(service)):
                self.put_scale(service, waiting_scale(scale, self._now))

    def start_users(self, keys: Collection[VolumeKey]) -> None:
        """Start the waiting services that lack nothing once the same transaction has ended these marks."""
        missing = list_missing(self._cache, self._tables, self._deployment)
        for service in self._spec.services.values() if self._spec is not None else ():
            scale = self._read_scale(service)
            if scale is None or not waits_for_data(scale) or not select_mounted(service, keys):
                continue
            if scale.has_marks:
                is_complete = not select_mounted(service, missing.keys() - keys)
            else:  # without `has_marks`, any volume of the service can lack its data
                is_complete = all(volume.name in {key[1] for key in keys} for volume in service.volumes)
            if is_complete:
                replicas = scale.stopped or service.initial_replicas or 1
                wanted = service.initial_replicas if has_runs(service) else replicas
                self.put_scale(service, ScaleRecord(wanted=wanted, by="operator", reason=START, at=self._now))

    def put_scale(self, service: Service, scale: ScaleRecord) -> None:
        """Replace the service's scale."""
        stored = self._cache.find(self._tables.scale, *service_key(self._deployment, service.name))
        self.guards.append(self._tables.scale.compare(stored))
        self.writes.append(self._tables.scale.op_put(stored.key, scale))

    async def commit(self) -> bool:
        """Write a transaction that has nothing else. Return False if another writer was first. Raises StoreError."""
        return not self.writes or bool(await self._cache.write(self._tables, self.guards, self.writes))

    def _read_scale(self, service: Service) -> ScaleRecord | None:
        return self._cache.find(self._tables.scale, *service_key(self._deployment, service.name)).value
