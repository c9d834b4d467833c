"""Keeps the marks of missing data in line with the disks.

Servers before 0.6.0 store a wait without a mark, and start a service without ending its mark. An operator may also copy
files into a volume by hand. So a mark is compared with its volume before anything is restored or refused.

Files alone end no mark if a backup may have the data: they may be a part of it, or what a setup script has left.
"""

import logging
from collections.abc import Callable, Collection, Iterable, Set
from pathlib import PurePosixPath

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.admission.missing_data import MissingWrites, index_missing, list_missing, list_occupied
from zlayer.control.changes import MAX_TRIES, conflict_error
from zlayer.data.node_calls import measure_volume
from zlayer.errors import StoreError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import FindFillable
from zlayer.model.deployment import Deployment, Service
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.ids import NodeId
from zlayer.model.records import ScaleRecord
from zlayer.model.storage.host_folders import folder_path, is_host_folder
from zlayer.model.storage.missing_data_core import (
    is_unconverted,
    list_folder_keys,
    select_mounted,
    select_waiting,
    waits_for_data,
)
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import STATE_RESTORED, VolumeKey, is_image_volume
from zlayer.store import CLUSTER, Tables, WatchCache, find_operation, replica_views, service_key

log = logging.getLogger(__name__)

PAUSE_S = 1.0  # the scales of a large cluster change often
RETRY_S = 10.0
MARKS_EDITION = 6  # servers of earlier editions drop a mark when they write its record


def is_waiting(cache: WatchCache, tables: Tables, deployment: str, service: str) -> bool:
    """Return whether the service stays stopped until it has its data."""
    return waits_for_data(cache.find(tables.scale, *service_key(deployment, service)).value)


async def find_lost(cache: WatchCache, tables: Tables, nodes: Nodes, volumes: Iterable[VolumeKey]) -> set[VolumeKey]:
    """Return the volumes that have no files, or no node. Raises UnreachableError."""
    lost = set()
    for key in volumes:
        record = cache.find(tables.volumes, *key).value
        node = cache.find(tables.nodes, record.node or "").value if record is not None else None
        if node is None or (await measure_volume(nodes, node.id, key)).is_empty:
            lost.add(key)
    return lost


class MissingData:
    """The marks of all volumes. Methods may raise StoreError."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes, find_node: Callable[[str, str], NodeId]
    ) -> None:
        """`find_node`: returns the node for the bind mounts of a deployment's service."""
        self._tables, self._cache, self._clock, self._nodes, self._find_node = tables, cache, clock, nodes, find_node
        self._changed = cache.changed(tables.scale, tables.volumes)

    async def watch(self) -> None:
        """One turn of the leader's loop: repair what servers of earlier releases have written, then wait."""
        await self._cache.reached(1)
        for deployment in self._list_inconsistent():
            await self.update(deployment)
        await self._clock.sleep(PAUSE_S)
        await self._changed.wait(RETRY_S if self._list_inconsistent() else None)

    async def unmark(self, deployment: str, keys: Collection[VolumeKey]) -> None:
        """End the marks of volumes that have got their data. Their services stay stopped: `zlayer restore --all` of
        0.5.0 would replace the data of a service that has stopped waiting before its turn."""
        for _ in range(MAX_TRIES):
            changes = MissingWrites(self._cache, self._tables, deployment, self._clock.now())
            for key in keys:
                changes.unmark(key)
            if await changes.commit():
                return
        raise conflict_error(f"a volume of {deployment}")

    async def accept_inner(self, filled: Collection[VolumeKey]) -> None:
        """End the marks of other bind mounts that have got their files with these restored ones, which contain them."""
        paths = [folder_path(key) for key in filled]
        for deployment, marks in index_missing(self._cache, self._tables).items():
            empty = filter(is_host_folder, marks.keys() - list_occupied(self._cache, self._tables, deployment))
            if inner := {key for key in empty if any(map(PurePosixPath(folder_path(key)).is_relative_to, paths))}:
                await self.update(deployment, inner)

    async def update(self, deployment: str, accepted: Collection[VolumeKey] = ()) -> Set[VolumeKey]:
        """Note which marked volumes have files, mark the empty volumes of an earlier release's waits, and let the users
        of marked volumes wait. Return the volumes whose content is unknown, as on a node that does not answer.
        `accepted`: any files in these volumes are their data."""
        for _ in range(MAX_TRIES):
            deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
            if deployed is None or deployed.deleting:
                return set()
            changes, unknown = await self._compare(deployed.spec, accepted)
            if await changes.commit():
                return unknown
        raise conflict_error(f"a volume of {deployment}")

    async def _compare(self, spec: Deployment, accepted: Collection[VolumeKey]) -> tuple[MissingWrites, Set[VolumeKey]]:
        cache, tables = self._cache, self._tables
        doubted = {service.name: self._list_mounts(spec, service) for service in self._list_doubted(spec)}
        keys = {*list_missing(cache, tables, spec.key), *(key for own in doubted.values() for key in own)}
        # Read before the nodes are asked: a restore may fill a volume meanwhile
        guards = [tables.volumes.compare(cache.find(tables.volumes, *key)) for key in keys]
        scales = [cache.find(tables.scale, *service_key(spec.key, name)) for name in doubted]
        contents = {key: await self._has_files(spec, key) for key in sorted(keys)}
        unknown = {key for key, has_files in contents.items() if has_files is None}
        empty = {key for key, has_files in contents.items() if has_files is False}
        changes = MissingWrites(cache, tables, spec.key, self._clock.now())
        occupied = {key for key in keys - unknown - empty if key not in accepted and self._needs_choice(spec, key)}
        for key in sorted(keys - unknown):
            if key in empty:
                changes.mark(key, STATE_RESTORED)
                changes.forget_found(key)
            elif key in occupied:
                changes.note_found(key)
            else:
                changes.accept_files(key)
        changes.stop_users(empty | occupied)
        for stored in scales:
            if stored.value is not None and not stored.value.has_marks and unknown.isdisjoint(doubted[stored.key[1]]):
                changes.put_scale(spec.services[stored.key[1]], msgspec.structs.replace(stored.value, has_marks=True))
        changes.guards = [*guards, *map(tables.scale.compare, scales), *changes.guards]
        return changes, unknown

    def _needs_choice(self, spec: Deployment, key: VolumeKey) -> bool:
        """Return whether an operator must choose between the files of a volume and a backup."""
        cache, tables = self._cache, self._tables
        may_have_backup = treatment_of(spec).is_recovered and bool(cache.snapshot(tables.data_targets))
        return may_have_backup and key in list_missing(cache, tables, spec.key) and not self._is_in_use(spec, key)

    def _list_inconsistent(self) -> list[str]:
        """Return the deployments with a wait of an earlier release, or a marked volume whose user does not wait."""
        cache, tables = self._cache, self._tables
        names = {key[0] for key, stored in cache.snapshot(tables.scale).items() if is_unconverted(stored.value)}
        for name, marks in index_missing(cache, tables).items():
            deployed = cache.find(tables.deployments, name).value
            users = select_waiting(deployed.spec, marks) if deployed is not None else ()
            if not all(is_waiting(cache, tables, name, user.name) for user in users):
                names.add(name)
        return sorted(names)

    def _list_doubted(self, spec: Deployment) -> list[Service]:
        """Return the waiting services whose volumes may lack their marks."""
        edition = self._cache.find(self._tables.edition, CLUSTER).value or FIRST_EDITION
        is_doubted = is_unconverted if edition.edition >= MARKS_EDITION else waits_for_data
        return [service for service in spec.services.values() if is_doubted(self._read_scale(spec, service))]

    def _list_mounts(self, spec: Deployment, service: Service) -> list[VolumeKey]:
        recorded = (key for key in self._cache.snapshot(self._tables.volumes) if key[0] == spec.key)
        folders = list_folder_keys(service, spec.key, self._read_scale(spec, service))
        return [key for key in select_mounted(service, {*recorded, *folders}) if not is_image_volume(key)]

    def _read_scale(self, spec: Deployment, service: Service) -> ScaleRecord | None:
        return self._cache.find(self._tables.scale, *service_key(spec.key, service.name)).value

    async def _has_files(self, spec: Deployment, key: VolumeKey) -> bool | None:
        """Return whether a volume has files of this cluster, or a replica that may write them; None: unknown."""
        cache, tables, now = self._cache, self._tables, self._clock.now()
        record, operation = cache.find(tables.volumes, *key).value, find_operation(cache, tables, key, now)
        users = [service for service in spec.services.values() if select_mounted(service, (key,))]
        if (record is not None and record.is_busy(now)) or (operation is not None and operation.kind == "restore"):
            return None
        if self._is_in_use(spec, key):
            return True
        if is_image_volume(key) or self._is_foreign(spec, key, users):
            return False
        try:
            if not is_host_folder(key):
                return not await find_lost(cache, tables, self._nodes, (key,))
            return bool(users) and await self._has_folder_files(self._find_node(spec.name, users[0].name), key)
        except StoreError:
            raise
        except ZlayerError as exc:
            log.warning("volume not checked for files", extra={"volume": "/".join(key), "why": str(exc)})
            return None

    def _is_in_use(self, spec: Deployment, key: VolumeKey) -> bool:
        users = (service for service in spec.services.values() if select_mounted(service, (key,)))
        return any(self._is_running(spec, user, key) for user in users)

    def _is_running(self, spec: Deployment, service: Service, key: VolumeKey) -> bool:
        """Return whether a replica of a service that does not wait runs on the volume."""
        views = replica_views(self._cache, self._tables).get(service_key(spec.key, service.name), ())
        return not waits_for_data(self._read_scale(spec, service)) and any(
            view.status is not None and view.status.phase == "running" and view.allocation.desired != "stopped"
            for view in views
            if key[2:] in ((), (str(view.allocation.replica),))
            if (view.allocation.node,) in self._cache.snapshot(self._tables.stats)
        )

    def _is_foreign(self, spec: Deployment, key: VolumeKey, users: Iterable[Service]) -> bool:
        """Return whether the files are those of another branch, such as a rehearsal on this machine."""
        cache, tables = self._cache, self._tables
        if not is_host_folder(key):
            formers = (stored.value for stored in cache.snapshot(tables.volume_formers).values())
            return any(former.volume == key and former.is_foreign_folder for former in formers)
        lineage = cache.find(tables.lineage, CLUSTER).value
        names = (f"{spec.key}/{user.name}".lower() for user in users)
        is_marked = key in list_missing(cache, tables, spec.key)
        is_new = is_marked or any(is_unconverted(self._read_scale(spec, user)) for user in spec.services.values())
        return lineage is not None and is_new and any(name in lineage.foreign_folders for name in names)

    async def _has_folder_files(self, node: NodeId, key: VolumeKey) -> bool:
        """A node reveals nothing of a folder that it does not allow, which then counts as empty."""
        empty = await self._nodes.ask(node, FindFillable(volumes=(key,), overwrites=False))
        allowed = await self._nodes.ask(node, FindFillable(volumes=(key,), overwrites=True))
        return key in allowed and key not in empty
