"""Backs up and restores the data of this node's replicas."""

import asyncio
import contextlib
import os
import re
import secrets
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator, Sequence
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.aio import in_thread
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.files import exchange_paths, make_folder, remove_tree, sync_folder
from zlayer.base.paths import Paths
from zlayer.config import NodePolicy
from zlayer.errors import ConflictError, DataBackupError, HostError, InvalidError, NotFoundError
from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import (
    FILE_METHODS,
    NO_REPOSITORY,
    STATE,
    BackupContent,
    DataBackup,
    DataPart,
    DumpLoaded,
    Repository,
    RestoreRequest,
    SaveRequest,
    SourceLogin,
)
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.own_files import POSTGRES_LOCK
from zlayer.model.storage.volumes import VolumeKey, is_image_volume
from zlayer.model.storage.written_data import Engine
from zlayer.node.agent.continuous.replays import Replays
from zlayer.node.agent.data.data_folders import DataFolders
from zlayer.node.agent.data.disk_moves import are_on_one_disk, check_no_inner_disk, exchange_by_copy
from zlayer.node.agent.data.dump_load import DumpLoad
from zlayer.node.agent.data.dumps_core import has_database
from zlayer.node.agent.data.folder_fills import FolderFills
from zlayer.node.agent.data.foreign_load import ForeignLoad
from zlayer.node.agent.data.local_copy import COPY, copy_to_new_volume, find_secret, survey_volume
from zlayer.node.agent.data.replica_save import NOT_SAVED, ReplicaSave
from zlayer.node.agent.data.restic import LOCKED_S, Restic
from zlayer.node.agent.data.snapshots_core import (
    CONTENT_TAG,
    Snapshot,
    backup_tags,
    expired_states,
    incomplete_snapshots,
    select_visible,
)
from zlayer.node.agent.data.storage_core import path_patterns, select_storage
from zlayer.node.agent.data.volume_files import (
    SEARCH_DEPTH,
    VolumeLayout,
    copy_settings,
    create_staging_folder,
    lift_content,
    list_names,
    merge_staged,
    read_layout,
)
from zlayer.node.agent.volumes.data_files import find_data_files
from zlayer.node.agent.volumes.node_volumes import FindFolder, PauseReplicas, disk_errors, find_folder, volume_folder
from zlayer.node.agent.volumes.volume_archive import pack, unpack
from zlayer.node.agent.volumes.volume_content import VolumeReplacement, exchange_volumes, exchanged_marker, open_volume
from zlayer.node.agent.volumes.volume_mounts import disk_image_path, remember_volume, run_in_volume_thread
from zlayer.node.agent.volumes.volume_passes import sync_content
from zlayer.node.agent.volumes.waiting_commits import end_waiting
from zlayer.node.runtime import Runtime

CONTENT_FILE = "backup.json"
ABANDONED_S = 86400.0  # a backup without its last part for so long was interrupted
STATE_FILE = "state.zlbackup"
TEST_FILE = "zlayer-test"


class NodeData:
    """Runs dumps in containers, and restic beside them."""

    def __init__(
        self,
        paths: Paths,
        runtime: Runtime,
        held: PauseReplicas,
        policy: Callable[[], NodePolicy] = NodePolicy,
        guard: DiskGuard | None = None,
        *,
        is_rehearsal: bool = False,
        find_image_volume: FindFolder | None = None,
    ) -> None:
        """`held` pauses replicas. `policy` returns which host folders the node allows. `find_image_volume`: see
        `find_folder`."""
        self._find_image_volume = find_image_volume
        self._paths = paths
        self._folders = DataFolders(paths, policy, is_rehearsal=is_rehearsal)
        self._held = held
        self._guard = guard or DiskGuard(paths.data)
        self._runtime = runtime
        self.fills = FolderFills(paths, self._folders, self._guard)
        self._busy: set[tuple[str, str]] = set()
        self._creating = asyncio.Lock()
        self._opened: set[tuple[str, str]] = set()  # addresses and passwords of repositories that restic has opened

    async def save(self, container: str, request: SaveRequest) -> DataBackup:
        """Make a backup and return it with its parts.

        The last part describes the whole backup. A backup that was interrupted lacks it, and is never listed. Without
        `content` in the result, the files of other replicas are still missing.

        Raises DataBackupError, ConflictError, InvalidError, MissingToolError.
        """
        backup, restic = request.backup, self._restic(request.repository)
        started_at = time.monotonic()
        with self._reserved(backup.deployment, backup.service):
            if _access(request.repository) not in self._opened:  # a start of restic costs up to 0.5 s of CPU
                await restic.prepare()
                self._opened.add(_access(request.repository))
            saved = await ReplicaSave(
                self._paths, self._folders, self._runtime, self._held, restic, container, request, self._guard
            ).run()
            complete = msgspec.structs.replace(
                saved, parts=(*request.earlier, *saved.parts), took_s=time.monotonic() - started_at
            )
            method = complete.method
            if request.has_more and method in FILE_METHODS:
                return complete
            content = msgspec.json.encode(BackupContent(backup=complete, spec=request.spec))
            async with restic.save(CONTENT_FILE, (*backup_tags(backup, method), CONTENT_TAG)) as saving:
                await saving.write(content)
                stored = await saving.finish_saving()
            return msgspec.structs.replace(complete, content=stored.snapshot)

    async def read_content(self, repository: Repository, snapshot: str) -> bytes:
        """Return the description of a backup, a BackupContent as JSON. Raises DataBackupError, MissingToolError."""
        restic = self._restic(repository)
        await restic.prepare()
        return b"".join([piece async for piece in restic.stream(snapshot, CONTENT_FILE)])

    async def restore(self, container: str, request: RestoreRequest, source: SourceLogin | None = None) -> str:
        """Load a backup into a new database server, check it, and return what it consists of.

        Raises DataBackupError, also when tables are missing, MissingToolError, ConflictError without space.
        """
        async with self._restoring(request.backup.loaded_bytes):
            return await (await self._open_load(request.repository, container)).restore(request, source)

    async def _open_load(self, repository: Repository, container: str) -> DumpLoad:
        restic = self._restic(repository)
        await restic.prepare()
        return DumpLoad(self._runtime, lambda part: restic.stream(part.snapshot, part.file), container)

    async def load(
        self,
        engine: Engine,
        present: str,
        new: str,
        command: Sequence[str],
        chunks: AsyncIterator[bytes],
        locks: contextlib.AsyncExitStack | None = None,
    ) -> DumpLoaded:
        """See `ForeignLoad`. Raises InvalidError, DataBackupError, ConflictError without space."""
        async with self._restoring(0), contextlib.AsyncExitStack() as own:
            return await ForeignLoad(self._runtime, engine, present, new, command, locks or own).run(chunks)

    def _restoring(self, size_bytes: int) -> contextlib.AbstractAsyncContextManager[None]:
        """Guard a step of a restore. It may use the reserve: for a proof or a seed, `NodeRoom` stops it earlier."""
        return self._guard.at(self._paths.volumes).guarding(Demand("the restore", size_bytes, is_urgent=True))

    async def restore_table(self, container: str, repository: Repository, part: DataPart, table: str) -> int:
        """Load one table of a dump into the database `NAME_restored` of the running server; return its rows.

        Raises DataBackupError, also when the dump has no such table, MissingToolError.
        """
        async with self._restoring(0):
            return await (await self._open_load(repository, container)).restore_table(part, table)

    async def read_file(self, repository: Repository, snapshot: str, path: str) -> AsyncGenerator[bytes, None]:
        """Yield a file of a backup, or a folder as a tar archive. Raises NotFoundError, InvalidError, DataBackupError,
        MissingToolError."""
        restic = self._restic(repository)
        await restic.prepare()
        async with restic.read(snapshot, path) as reading:
            async for piece in reading.read():
                yield piece
            try:
                await reading.finish()
            except DataBackupError as exc:
                name = path.partition("/")[2]
                if re.search(r"should be a (file|dir), but is a", exc.why):
                    fix = "name the file or folder that it leads to, or restore the folder that contains it"
                    raise InvalidError(f"{name} is a link or special file, or lies behind one", fix=fix) from exc
                if "not found in snapshot" in exc.why:
                    raise NotFoundError(f"the backup has no file {name}", fix="choose another one with --at") from exc
                raise

    async def restore_volume(
        self, repository: Repository, part: DataPart, volume: VolumeKey, size_bytes: int | None
    ) -> None:
        """Restore a volume's files into a new volume. After an error there is none.

        Raises ConflictError when the volume has data, DataBackupError, MissingToolError, HostError.
        """
        restic, folder = self._restic(repository), self._paths.volumes.joinpath(*volume)
        await restic.prepare()
        replacement = await run_in_volume_thread(partial(VolumeReplacement, folder, size_bytes, is_replaced=False))
        try:
            async with self._restoring(part.read_bytes):
                await restic.restore(part.snapshot, replacement.folder)
            await run_in_volume_thread(lift_content, replacement.folder, part.file)
            await run_in_volume_thread(end_waiting, replacement.folder)
        except BaseException:
            await asyncio.shield(run_in_volume_thread(replacement.drop))
            raise
        await asyncio.shield(run_in_volume_thread(replacement.keep))
        await run_in_volume_thread(remember_volume, folder, self._paths)

    async def copy_volume(self, source: VolumeKey, volume: VolumeKey, size_bytes: int | None) -> None:
        """Copy a volume that nothing uses to a new volume. Raises NotFoundError, ConflictError, HostError."""
        folder = volume_folder(self._paths, volume)
        original, guard = volume_folder(self._paths, source), self._guard.at(folder.parent)
        with disk_errors(volume):
            if not await run_in_volume_thread(open_volume, original):
                raise NotFoundError("the volume to copy has no data", where=str(original))
            survey = await run_in_volume_thread(survey_volume, original, ())
            await guard.admit(Demand(COPY, survey.used_bytes, survey.entries))
            await run_in_volume_thread(copy_to_new_volume, original, folder, size_bytes, guard)
            await run_in_volume_thread(end_waiting, folder)
            await run_in_volume_thread(remember_volume, folder, self._paths)

    async def find_secret(self, volume: VolumeKey, values: Sequence[tuple[str, bytes]]) -> str:
        """See `local_copy.find_secret`. Raises HostError."""
        with disk_errors(volume):
            return await run_in_volume_thread(find_secret, volume_folder(self._paths, volume), values)

    async def restore_files(
        self, repository: Repository, part: DataPart, volume: VolumeKey, method: BackupMethod
    ) -> None:
        """Add the files of a backup to a volume into which its dump was loaded, and which nothing uses now.

        Raises DataBackupError, MissingToolError, ConflictError without space, HostError.
        """
        restic = self._restic(repository)
        async with self._merging(volume, part.file, method) as (staging, _), self._restoring(part.read_bytes):
            await restic.restore(part.snapshot, staging)

    async def copy_files(self, source: VolumeKey, volume: VolumeKey, method: BackupMethod) -> None:
        """Add all files of `source` except its database to a volume into which a dump was loaded. Nothing may use
        either. Raises ConflictError without space, HostError."""
        folder = await run_in_volume_thread(self._folders.mount, source)
        if folder is None:  # the data was lost with the machine
            return
        async with self._merging(volume, ".", method) as (staging, layout):
            paths = {storage.path for storage in layout.storage}
            found = await run_in_volume_thread(read_layout, folder, method)
            replaced = select_storage(found.storage, lambda storage: storage.path in paths)
            leave_out = (*NOT_SAVED, *path_patterns(replaced))
            async with self._restoring(0), contextlib.aclosing(pack(folder, leave_out=leave_out)) as pieces:
                await unpack(staging, pieces)

    @contextlib.asynccontextmanager
    async def _merging(
        self, volume: VolumeKey, name: str, method: BackupMethod
    ) -> AsyncIterator[tuple[Path, VolumeLayout]]:
        """Yield an empty folder and the volume's layout. At the end, move the content of the folder's subfolder `name`
        into the volume, around the server's storage."""
        folder = self._paths.volumes.joinpath(*volume)
        with disk_errors(volume):
            await run_in_volume_thread(open_volume, folder)
            layout = await run_in_volume_thread(read_layout, folder, method)
            yield await run_in_volume_thread(create_staging_folder, folder), layout
            await run_in_volume_thread(merge_staged, folder, name, layout.storage)
            await run_in_volume_thread(sync_content, folder)

    async def exchange(self, one: VolumeKey, other: VolumeKey, *, keeps_settings: bool) -> None:
        """Exchange the data of two volumes that nothing uses. `keeps_settings`: `other` first gets PostgreSQL's
        configuration files of `one`, which no dump contains. Raises ConflictError, HostError."""

        def exchange() -> None:
            # A missing folder was lost with the machine
            folders = [
                self._folders.mount(key) or make_folder(self._folders.find(key), mode=0o755) for key in (one, other)
            ]
            if keeps_settings:
                copy_settings(*folders)
            end_waiting(folders[1])
            if not is_host_folder(one):
                check_no_inner_disk(folders[0])
                if are_on_one_disk(*folders):
                    exchange_volumes(*folders)
                else:
                    exchange_by_copy(*folders)
                remember_volume(folders[0], self._paths)
                return
            exchange_paths(*folders)  # only for a former copy that zlayer 0.2.0 made by the same rename
            for folder in folders:
                sync_folder(folder.parent)

        try:
            await run_in_volume_thread(exchange)
        except OSError as exc:
            raise HostError("the data was not exchanged", where=str(exc.filename or ""), why=str(exc)) from exc

    async def check_folder(self, volume: VolumeKey) -> None:
        """Raise ForbiddenError unless containers may write to this host folder."""
        await run_in_volume_thread(self._folders.find, volume)

    async def identify(self, volume: VolumeKey) -> str:
        """Return device and inode of the volume's folder or disk image, which an exchange moves. Raises HostError."""
        folder = self._paths.volumes.joinpath(*volume)
        disk = disk_image_path(folder)
        try:
            status = await in_thread((disk if disk.exists() else folder).stat)
        except OSError as exc:
            raise HostError("the restored data is missing", where=str(folder), why=str(exc)) from exc
        identity = f"{status.st_dev}:{status.st_ino}"
        return f"{identity}:exchanged" if exchanged_marker(folder).exists() else identity

    async def find_databases(self, volumes: Sequence[VolumeKey], marker: str = "") -> Sequence[VolumeKey]:
        """Return the volumes that have files of a database server. Raises HostError."""
        of_images = {
            key: await find_folder(self._paths, key, self._find_image_volume) for key in volumes if is_image_volume(key)
        }

        def list_volume(key: VolumeKey) -> set[str]:
            if key in of_images:  # that folder has a subfolder for each VOLUME of the image
                return list_names(of_images[key], SEARCH_DEPTH + 1)
            folder = self._folders.mount(key)
            return list_names(folder) if folder else set()

        def find() -> Sequence[VolumeKey]:
            listed = ((key, list_volume(key)) for key in volumes)
            return [key for key, names in listed if (marker in names if marker else has_database(names))]

        return await run_in_volume_thread(find)

    async def find_sqlite(self, volume: VolumeKey) -> tuple[str, ...]:
        """Return the paths of some SQLite databases in a volume. Raises HostError."""
        folder = await run_in_volume_thread(self._folders.mount, volume)
        databases = (await run_in_volume_thread(find_data_files, folder)).databases if folder is not None else ()
        return tuple(path for path in databases if not path.endswith(POSTGRES_LOCK))

    async def clean(self, repository: Repository, snapshots: Sequence[str], *, waits: bool = True) -> None:
        """Remove these snapshots, those of interrupted backups, and the data that only they use. Raises
        DataBackupError; unless it `waits`, also at once if the repository is locked."""
        restic = self._restic(repository)
        await restic.prepare()
        stored = await restic.list()
        unwanted = {*incomplete_snapshots(stored, time.time() - ABANDONED_S)}
        named = [snapshot for snapshot in stored if snapshot.id.startswith(tuple(snapshots))]
        removed = {snapshot.owner for snapshot in named if CONTENT_TAG in snapshot.tags}
        unwanted |= {snapshot.id for snapshot in (*named, *(one for one in stored if one.owner in removed))}
        await restic.forget({one.id: one for one in stored if one.id in unwanted}, locked_s=LOCKED_S if waits else 0.0)

    async def save_state(self, repository: Repository, chunks: AsyncIterator[bytes]) -> None:
        """Store a backup of the cluster's state, and remove old ones. Raises DataBackupError, MissingToolError."""
        restic = self._restic(repository)
        listed = await restic.list()
        async with restic.save(STATE_FILE, (STATE,)) as saving:
            async for chunk in chunks:
                await saving.write(chunk)
            stored, now = await saving.finish_saving(), time.time()
        new = Snapshot(id=stored.snapshot, time=datetime.fromtimestamp(now, UTC), tags=(STATE, *repository.tags))
        expired = expired_states((*listed, new), repository.lineage, now)
        async with restic.unless_locked():  # the next upload would wait for this one
            await restic.forget({one.id: one for one in expired if one is not new}, locked_s=0.0)

    async def list_snapshots(self, repository: Repository) -> Sequence[Snapshot]:
        """See the function of this name."""
        return await list_snapshots(repository, self._paths.backup_cache)

    async def list_contents(self, repository: Repository, known: Sequence[str]) -> Sequence[DataBackup]:
        """Return the lineage's complete backups whose IDs are not `known`. Raises DataBackupError."""
        try:
            listed = await self._restic(repository).list()
        except DataBackupError as exc:
            if NO_REPOSITORY in exc.why:  # nothing was backed up to this target yet
                return ()
            raise
        found = []
        for snapshot in select_visible(listed, repository.lineage):
            if snapshot.backup not in known:
                content = await self.read_content(repository, snapshot.id)
                backup = msgspec.json.decode(content, type=BackupContent).backup
                found.append(msgspec.structs.replace(backup, content=snapshot.id))
        return found

    @property
    def replays(self) -> Replays:
        """The work on continuous backups that needs no running upload."""
        return Replays(self._runtime, self._paths.backup_cache, self._guard.at(self._paths.volumes))

    async def open_repository(self, repository: Repository) -> None:
        """Raise DataBackupError or MissingToolError unless the repository can be opened."""
        restic = self._restic(repository)
        await (restic.list() if repository.is_read_only else restic.prepare())

    async def update_passwords(self, repository: Repository) -> None:
        """See `Restic.update_passwords`."""
        await self._restic(repository).update_passwords()

    async def check_snapshots(self, repository: Repository, snapshots: Sequence[str]) -> None:
        """Read the index, a backup's description in the first snapshot, and the folders of all snapshots with an empty
        cache. Raises DataBackupError."""
        cache = self._paths.backup_staging / f"cache-{secrets.token_hex(4)}"
        await run_in_volume_thread(make_folder, cache)
        restic = Restic(repository, cache)
        try:
            await restic.run("dump", snapshots[0], f"/{CONTENT_FILE}")  # `stats` skips a snapshot that is missing
            await restic.run("stats", "--mode", "raw-data", *snapshots)
        finally:
            await asyncio.shield(run_in_volume_thread(remove_tree, cache))

    async def create_repository(self, repository: Repository) -> None:
        """Create the repository if it does not exist. Raises DataBackupError, MissingToolError."""
        async with self._creating:
            await self._restic(repository).prepare(may_create=True)
        self._opened.add(_access(repository))

    async def test_target(self, repository: Repository) -> float:
        """Write, read and remove a test file; return how long that took, in seconds. Raises DataBackupError."""
        restic, content = self._restic(repository), os.urandom(1024)
        await self.create_repository(repository)
        started_at = time.monotonic()
        async with restic.save(TEST_FILE, ("test",)) as saving:
            await saving.write(content)
            stored = await saving.finish_saving()
        if b"".join([piece async for piece in restic.stream(stored.snapshot, TEST_FILE)]) != content:
            raise DataBackupError("the target returned other data than was written")
        async with restic.unless_locked():  # then a kilobyte stays
            await restic.run("forget", "--prune", stored.snapshot, locked_s=0.0)
        return time.monotonic() - started_at

    def _restic(self, repository: Repository) -> Restic:
        return Restic(repository, self._paths.backup_cache)

    @contextlib.contextmanager
    def _reserved(self, deployment: str, service: str) -> Iterator[None]:
        key = (deployment.lower(), service)
        if key in self._busy:
            raise ConflictError(f"{deployment}/{service} is being backed up", fix="wait until this has finished")
        self._busy.add(key)
        try:
            yield
        finally:
            self._busy.discard(key)


def _access(repository: Repository) -> tuple[str, str]:
    return (repository.address, repository.password)


async def list_snapshots(repository: Repository, cache: Path) -> Sequence[Snapshot]:
    """Return all snapshots, and change nothing. Needs no running node. Raises DataBackupError, MissingToolError."""
    return await Restic(msgspec.structs.replace(repository, is_read_only=True), cache).list()


async def fetch_state(repository: Repository, folder: Path, snapshot: str = "latest") -> Path:
    """Write a backup of a cluster's state to the folder, and return its path. Needs no running node.

    Raises DataBackupError, also when the recovery key is wrong, MissingToolError.
    """
    restic = Restic(repository, folder / "cache")
    try:
        await restic.run("restore", snapshot, "--tag", STATE, "--target", str(folder))
    except DataBackupError as exc:
        if "no snapshot found" not in exc.why:
            raise
        raise DataBackupError(
            "the target has no backup of the cluster's state",
            why="zlayer 0.1.0 copied the state only to the first target",
            fix="use the address of that target, or a file: zlayer backup restore FILE",
        ) from exc
    return folder / STATE_FILE
