"""Replaces the data of a service by that of a backup.

The backup is first restored beside the service, and then the volumes are exchanged. So the service is stopped only for
seconds, and the former data is still there for an undo.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import PurePosixPath

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.admission.missing_data import list_missing
from zlayer.control.replicas.deploy_order_core import is_same_image
from zlayer.data.backups.backup_loads import BackupLoads
from zlayer.data.backups.data_core import (
    find_later_jobs,
    find_later_releases,
    folder_parts,
    has_only_own_folders,
    present_folders,
    present_volumes,
    restore_record,
    restored_volumes,
    without_parts,
)
from zlayer.data.backups.data_exchanges import DataExchanges
from zlayer.data.backups.folder_restores import FolderRestore
from zlayer.data.backups.other_source_core import find_source_login, fit_backup, has_same_login, match_shared
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.databases.keys import check_keys
from zlayer.data.node_calls import with_present_sizes, write_checkpoints
from zlayer.data.volumes.lost_data import MissingData, find_lost, is_waiting
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, DataBackupError, InvalidError, NotServedError, StoreError
from zlayer.link import Nodes
from zlayer.link.work import FindDatabases, FindFillable, IdentifyVolume
from zlayer.model.deployment import Deployment, Service
from zlayer.model.jobs import RunRecord
from zlayer.model.storage.data import FILE_METHODS, NOT_RUNNING, DataBackup, DataRestored, DumpLoaded, ExchangedVolume
from zlayer.model.storage.generations import UNSTAMPED
from zlayer.model.storage.host_folders import FORMER_FILES, data_folders, folder_path, is_host_folder
from zlayer.model.storage.volumes import VolumeKey, has_replica, volume_name
from zlayer.store import CLUSTER, Tables, WatchCache, revision_key, service_key


class RestoreParts(msgspec.Struct, frozen=True, kw_only=True):
    """What a restore in place needs of the server."""

    tables: Tables
    cache: WatchCache
    clock: Clock
    nodes: Nodes
    volumes: Volumes
    copies: RestoredCopies
    loads: BackupLoads
    exchanges: DataExchanges
    missing: MissingData


class InPlaceRestore:
    """One restore. `spec`: the present definition, not that of the backup: the running image has to read the files."""

    def __init__(
        self,
        parts: RestoreParts,
        deployment: str,
        spec: Service,
        backup: DataBackup,
        replica: int,
        source: Service | None = None,
        *,
        load: Callable[[Deployment], Awaitable[DumpLoaded]] | None = None,
        spared: Collection[str] = (),
        starts: bool = True,
    ) -> None:
        """`replica`: replace only the data of this one; 0: that of all. `source`: the backup is of this other service.
        `load` starts a new server and fills it, in place of the backup's parts. `spared`: the volumes and host folders
        that stay as they are, by the second part of their keys. Unless `starts`, a stopped service stays stopped.
        Raises InvalidError."""
        self._starts = starts
        self._load = load
        self._source = source
        self._options = f" --from {backup.deployment}/{backup.service}" if source is not None else ""
        is_same = backup.deployment.lower() == deployment.lower()
        # Whether the backup has earlier data of these volumes, and not that of other volumes
        self._is_of_volumes = source is None or (is_same and bool(match_shared(source, spec)))
        backup = fit_backup(backup, source, spec, is_same_deployment=is_same) if source is not None else backup
        self._parts = parts
        self._nodes = parts.nodes
        self._deployment = deployment
        self._spec = spec
        self._backup = backup
        self._name = f"{deployment}/{spec.name}"
        self._is_dump = backup.method not in FILE_METHODS
        volumes = present_volumes(deployment, spec, parts.cache.snapshot(parts.tables.volumes), replica)
        folders = present_folders(deployment, spec, backup, replica)
        self._present = tuple(key for key in volumes if key[1] not in spared)
        self._folder_ends = {key: end for key, end in folders.items() if key[1] not in spared}
        homes = {
            key: parts.loads.find_service_node(deployment, spec.name, int(key[2]) if has_replica(key) else None)
            for key in self._folder_ends
        }
        self._folders = FolderRestore(parts.nodes, parts.volumes, homes)
        self._forbidden: set[VolumeKey] = set()  # host folders that stay missing until their node allows them

    async def spare_intact_replicas(self) -> None:
        """Leave out the own volumes of each replica that has lost none of them. Raises UnreachableError."""
        parts = self._parts
        own = [] if self._is_dump else list(filter(has_replica, self._present))
        lost = {key[2] for key in await find_lost(parts.cache, parts.tables, parts.nodes, own)}
        self._present = tuple(key for key in self._present if key not in own or key[2] in lost)

    async def run(self, *, overwrites_folders: bool) -> DataRestored:
        """Restore the backup, and wait until the service runs. Raises as `DataRestores.restore`."""
        async with self._parts.exchanges.reserved(
            self._deployment, self._spec.name, [*self._present, *self._folder_ends]
        ):
            await self._folders.find_fillable(overwrites=overwrites_folders or self._owns_folders())
            await self._check_allowed_folders()
            self._folders.is_exact = self._has_only_foreign_files()
            try:
                return await self._replace()
            finally:
                await asyncio.shield(self._folders.drop_staged())

    async def _check_allowed_folders(self) -> None:
        """Keep a service that waits for its data from starting with a folder that its node refuses to fill. Raise
        ConflictError unless named volumes can be restored meanwhile. A node knows what `--allow-machine` has granted
        only from its own replicas."""
        cache, tables = self._parts.cache, self._parts.tables
        lineage = cache.find(tables.lineage, CLUSTER).value
        if lineage is not None and lineage.is_rehearsal:
            return
        is_granted, missing = self._spec.granted is not None, list_missing(cache, tables, self._deployment)
        for key, home in self._folders.homes.items():
            if key in self._folders.fillable or not is_waiting(cache, tables, self._deployment, self._spec.name):
                continue
            if not (is_granted or key in missing):
                continue
            if not await self._nodes.ask(home, FindFillable(volumes=(key,), overwrites=True)):
                self._forbidden.add(key)
                if self._present and not is_granted:
                    continue
                node, path = cache.find(tables.nodes, home).value, folder_path(key)
                raise ConflictError(
                    f"{self._name} was not restored: {node.name if node else home} does not allow the folder {path}",
                    fix=f"write `allow_host_path: [{path}]` into /etc/zlayer/config.yaml there, type `systemctl reload "
                    f"zlayer`, and repeat this. If the folder has its files: zlayer start {self._name}",
                )

    def _owns_folders(self) -> bool:
        """Return whether the restore can only mean the host folders. A service that waits for its data keeps the files
        that it finds: they may be newer than the backup, unless another branch has left them."""
        cache, tables = self._parts.cache, self._parts.tables
        if is_waiting(cache, tables, self._deployment, self._spec.name):
            lineage = cache.find(tables.lineage, CLUSTER).value
            return lineage is not None and self._name.lower() in lineage.foreign_folders
        deployed = (stored.value.spec for stored in cache.snapshot(tables.deployments).values())
        return has_only_own_folders(self._deployment, self._spec, self._backup, deployed)

    def _has_only_foreign_files(self) -> bool:
        """Return whether another branch has left the host folders, and no service of this one has written there."""
        cache, tables = self._parts.cache, self._parts.tables
        if not (is_waiting(cache, tables, self._deployment, self._spec.name) and self._owns_folders()):
            return False
        own = [PurePosixPath(folder_path(key)) for key in self._folder_ends]
        in_use = (
            PurePosixPath(volume.host)
            for stored in cache.snapshot(tables.deployments).values()
            for name, service in stored.value.spec.services.items()
            for volume in service.volumes
            if volume.host and not volume.read_only and not is_waiting(cache, tables, stored.value.spec.name, name)
        )
        return not any(used.is_relative_to(path) or path.is_relative_to(used) for used in in_use for path in own)

    async def _replace(self) -> DataRestored:
        parts, backup, folders = self._parts, self._backup, self._folders
        deployment, service, started_at = self._deployment, self._spec.name, parts.clock.now()
        copy = parts.exchanges.name_copy(deployment, started_at).lower()
        if not (loaded := self._plan(copy)):
            return await self._start_unchanged()
        exchanges = [one for one in loaded if not is_host_folder(one.volume)]
        spec, found = await with_present_sizes(self._nodes, self._spec, exchanges), ""
        async with parts.exchanges.loading(deployment, service, loaded, backup.id) as loading:
            if self._is_dump:
                found, exchanges = await self._load_dump(spec, copy, loaded)
            elif self._load is not None:  # Redis has written the files
                await self._fill_server(spec, copy, loaded)
            else:
                await parts.loads.restore_volumes(backup, spec, copy, {one.kept: one.node for one in exchanges})
                await self._check_login(exchanges)
                await self._stage_parts(folders.fillable)
            if not exchanges and not folders.has_staged:
                raise next(iter(folders.failures.values()), self._unchanged_error())
            exchanges = await self._identify(exchanges)
            await parts.copies.remove_volumes({*parts.copies.volumes_of(copy)} - {one.kept for one in exchanges})
            if not exchanges:
                await loading.remove_copy()
        if backup.method == "postgres" and exchanges:
            await write_checkpoints(self._nodes, parts.volumes.user_statuses([exchanges[0].volume]))
        try:
            stopped_s = await self._switch(exchanges, copy, started_at)
        except DataBackupError as exc:
            if exc.outcome == NOT_RUNNING:  # the service has the data all the same
                await parts.missing.accept_inner(folders.filled)
            raise
        await parts.missing.accept_inner(folders.filled)
        for key, failure in folders.failures.items():
            raise DataBackupError(
                f"{self._name} has the data of {backup.id}, except in the host folder {folder_path(key)}",
                why=failure.summary,
                fix=failure.fix or "repeat this",
            )
        if exchanges:
            undo = f"to go back: zlayer restore {self._name} --undo"
            await check_keys(parts.tables, parts.cache, self._nodes, deployment, spec, self._backup, undo)
        exchanged = [one.volume for one in exchanges]
        deployed = parts.cache.find(parts.tables.deployments, deployment.lower()).value
        runs = [stored.value for stored in parts.cache.snapshot(parts.tables.runs).values()]
        if folders.filled and self._source is None:
            await self._note_filled(started_at)
        releases = [run for run in runs if deployed is not None and self._has_present_image(run, deployed.spec)]
        return DataRestored(
            backup=backup,
            deployment=deployment,
            service=service,
            took_s=parts.clock.now() - started_at,
            found=found,
            stopped_s=stopped_s,
            unchanged_volumes=tuple(volume_name(key) for key in self._present if key not in exchanged),
            filled_folders=tuple(map(folder_path, folders.filled)),
            unchanged_folders=self._list_unchanged_folders(),
            former_files=tuple(folders.former_files),
            can_undo=bool(exchanges),
            later_releases=find_later_releases(deployed.spec, service, backup, releases) if deployed else (),
            later_jobs=find_later_jobs(deployed.spec, (*exchanged, *folders.filled), backup, runs) if deployed else (),
        )

    async def _note_filled(self, at: float) -> None:
        key, tables = (*service_key(self._deployment, self._spec.name), self._backup.id), self._parts.tables
        with contextlib.suppress(StoreError):  # the restore has succeeded
            await self._parts.cache.update(
                tables, tables.data_backups, key, lambda backup: msgspec.structs.replace(backup, filled_at=at)
            )

    def _has_present_image(self, run: RunRecord, deployed: Deployment) -> bool:
        """Return False if the run's code has been taken back, so that the app needs none of its migrations."""
        cache, tables = self._parts.cache, self._parts.tables
        own = cache.find(tables.revisions, *revision_key(deployed.key, run.revision)).value
        job, present = own and own.spec.services.get(run.service), deployed.services.get(run.service)
        later = cache.find(tables.revisions, *revision_key(deployed.key, run.revision + 1)).value
        if not (job and present and later and later.is_way_back):
            return True
        return is_same_image(job.image, present.image)

    async def _start_unchanged(self) -> DataRestored:
        """Start a service that waits for its data, and whose folders have got files meanwhile, as by the restore of
        another service that shares them. Raises ConflictError for any other service."""
        parts, service = self._parts, self._spec.name
        if self._starts and not is_waiting(parts.cache, parts.tables, self._deployment, service):
            raise self._unchanged_error()
        took_s = await self._switch((), "", 0.0)
        return DataRestored(
            backup=self._backup,
            deployment=self._deployment,
            service=service,
            took_s=took_s,
            unchanged_folders=self._list_unchanged_folders(),
            can_undo=False,
        )

    def _plan(self, copy: str) -> Sequence[ExchangedVolume]:
        """Return the volumes and host folders, each with the volume of the copy that stands for it; none if the
        restore would change nothing. Raises InvalidError."""
        folders, node_of = self._folders, self._parts.volumes.node_of
        if not self._present and not folders.fillable:
            return []
        ends = restored_volumes(self._backup, self._present, self._folder_ends)
        if all(is_host_folder(key) and key not in folders.fillable for key in ends):
            return []
        return [
            ExchangedVolume(volume=key, kept=(copy, *end), node=folders.homes.get(key) or node_of(key))
            for key, end in ends.items()
        ]

    async def _load_dump(
        self, spec: Service, copy: str, loaded: Sequence[ExchangedVolume]
    ) -> tuple[str, list[ExchangedVolume]]:
        """Load the dump into a new server, stop that, and add the backup's files. Return what the dump contains, and
        the volumes to exchange: those with the database, and those whose files the backup has."""
        parts, backup = self._parts, self._backup
        found = await self._fill_server(spec, copy, loaded)
        databases = await self._find_databases(loaded)
        in_folders = [one for one in databases if is_host_folder(one.volume)]
        if any(one.volume not in self._folders.fillable for one in in_folders):
            # A host folder of the database cannot be filled, so no volume of the database is restored
            found, loaded, databases, in_folders = "", [one for one in loaded if one not in databases], [], []
        names = {part.name for part in backup.files}
        exchanges = [
            one for one in loaded if not is_host_folder(one.volume) and (one in databases or one.kept[1] in names)
        ]
        await parts.loads.add_files(backup, backup.files, [one.kept for one in (*exchanges, *in_folders)])
        for one in in_folders:
            if not backup.files:
                await parts.loads.copy_present_files(one, backup.method)
            await self._folders.stage_loaded(one.volume, one.kept)
        others = {one.volume for one in loaded if one not in in_folders}
        await self._stage_parts([key for key in self._folders.fillable if key in others])
        return found, exchanges

    async def _fill_server(self, spec: Service, copy: str, loaded: Sequence[ExchangedVolume]) -> str:
        """Start a new server on the copy's volumes, load the dump, and stop it. Return what the dump contains."""
        parts, backup = self._parts, self._backup
        for one in loaded:
            async with parts.volumes.lock(one.kept, "is being created", one.node):
                pass  # binds the copy to the node that has the present data
        defined = parts.loads.define_copy(self._deployment, spec, copy, is_temporary=True)
        if self._load is not None:
            result = await self._load(defined)
            found, self._backup = result.found, msgspec.structs.replace(backup, keys=result.lasting_keys)
        else:
            login = find_source_login(backup, self._source) if self._source is not None else None
            dump = without_parts(backup, folder_parts(backup, spec))
            found = await parts.loads.restore_database(dump, defined, source=login)
        if backup.method == "postgres":
            await write_checkpoints(self._nodes, parts.volumes.user_statuses([loaded[0].kept]))
        await parts.copies.stop(copy)
        return found

    async def _find_databases(self, loaded: Sequence[ExchangedVolume]) -> Sequence[ExchangedVolume]:
        """Return the volumes into which the new server has written. Raises DataBackupError, NotServedError."""
        try:
            found = await self._nodes.ask(loaded[0].node, FindDatabases(volumes=tuple(one.kept for one in loaded)))
        except NotServedError:  # the node is older
            if len(loaded) > 1:
                raise
            return loaded
        if not found:
            raise DataBackupError(
                "the new database server wrote to none of the service's named volumes",
                fix=f"zlayer restore {self._name} --beside",
            )
        return [one for one in loaded if one.kept in found]

    async def _check_login(self, exchanges: Sequence[ExchangedVolume]) -> None:
        """Raise InvalidError if the restored files are those of a database that has another service's login."""
        if self._source is None or has_same_login(self._source, self._spec):
            return
        for one in exchanges:
            if await self._nodes.ask(one.node, FindDatabases(volumes=(one.kept,))):
                source = f"{self._backup.deployment}/{self._backup.service}"
                raise InvalidError(
                    f"{self._name} could not log in to the data of backup {self._backup.id}",
                    why="it has the files of a database instead of a dump, and these keep their users and passwords",
                    fix=f"choose a dump (zlayer backup ls {source}), or give {self._name} the variables of {source}",
                )

    async def _stage_parts(self, keys: Sequence[VolumeKey]) -> None:
        parts = {part.volume: part for part in folder_parts(self._backup, self._spec)}
        for key in keys:
            if (part := parts.get(self._folder_ends[key])) is not None:
                await self._folders.stage_part(key, await self._parts.loads.open(self._backup), part)

    async def _identify(self, exchanges: list[ExchangedVolume]) -> list[ExchangedVolume]:
        """Return the volumes with the identity of their restored files. Raises NotServedError."""
        try:
            ids = [await self._nodes.ask(one.node, IdentifyVolume(volume=one.kept)) for one in exchanges]
        except NotServedError:  # the node is older
            if len(exchanges) > 1:
                raise
            return exchanges
        return [msgspec.structs.replace(one, restored_id=found) for one, found in zip(exchanges, ids, strict=True)]

    async def _switch(self, exchanges: Sequence[ExchangedVolume], copy: str, at: float) -> float:
        """Give the service the restored data. Return for how many seconds it was stopped."""
        parts, backup, service = self._parts, self._backup, self._spec.name

        async def fill_folders() -> None:
            records = parts.cache.snapshot(parts.tables.data_restores).values()
            # The former copy of a folder, which an earlier release made, needs the folder's record
            bound = {one.volume for stored in records if not stored.value.is_loading for one in stored.value.exchanges}
            is_moved = backup.node and (backup.node,) not in parts.cache.snapshot(parts.tables.nodes)
            if (
                is_moved
                and len(parts.cache.snapshot(parts.tables.nodes)) > 1
                and is_waiting(parts.cache, parts.tables, self._deployment, service)
            ):
                bound |= self._folder_ends.keys()  # on any other node, the service would start with empty folders
            await self._folders.fill(f"{FORMER_FILES}{copy.rpartition('-')[2]}", bound)
            done = self._folder_ends.keys() - self._folders.failures.keys() - self._forbidden
            await parts.missing.unmark(self._deployment, done.intersection(self._folders.fillable))

        async def prepare() -> None:
            # The dump of an earlier release has no files: those beside the database stay as they are
            for one in exchanges if self._is_dump and not backup.files else ():
                with contextlib.suppress(NotServedError):  # an older node leaves the files in the former data
                    await parts.loads.copy_present_files(one, backup.method)
            await fill_folders()

        if not (exchanges or self._starts):
            await fill_folders()
            return 0.0
        if not exchanges:
            return await parts.exchanges.restart(self._deployment, service, backup.id, fill_folders)
        record = msgspec.structs.replace(restore_record(exchanges, backup.id, at), keeps_stopped=not self._starts)
        is_own = self._is_of_volumes and bool(backup.target)  # else of another service, or a user's dump
        origin = (backup.stamp or UNSTAMPED).origin if is_own else None
        return await parts.exchanges.replace(
            self._deployment, self._spec, record, prepare, keeps_settings=backup.method == "postgres", origin=origin
        )

    def _list_unchanged_folders(self) -> tuple[str, ...]:
        left_out = (volume.host or "" for volume in data_folders(self._spec) if not volume.backup)
        return (*(folder_path(key) for key in self._folder_ends if key not in self._folders.filled), *left_out)

    def _unchanged_error(self) -> ConflictError:
        folders = ", ".join(self._list_unchanged_folders())
        return ConflictError(
            f"{self._name} was not restored: its data is in the host folder {folders}",
            why="a restore fills only host folders that are missing or empty, since other programs may use them",
            fix=f"zlayer restore {self._name}{self._options} --at {self._backup.id} --overwrite-folders",
        )
