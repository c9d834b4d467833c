"""Stores the data of one replica: the dump of its database, and all files that the dump does not replace.

With `method: auto`, a service whose dump cannot be made is stored as files. A copy that was taken while the replicas
were paused is to a database what a power cut is.
"""

import asyncio
import contextlib
import secrets
import time
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from pathlib import Path
from typing import TypeVar

import msgspec

from zlayer.base.disk_guard import DiskGuard
from zlayer.base.paths import Paths
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.databases.connections import EXHAUSTED, is_exhausted
from zlayer.model.databases.recognition import find_engine
from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import FILE_METHODS, DataBackup, DataPart, SaveRequest
from zlayer.model.storage.host_folders import FORMER_FILES, data_volume_names, folder_key, folder_name, saved_folders
from zlayer.model.storage.volumes import VolumeKey, has_replica, volume_keys
from zlayer.node.agent.data.container_command import (
    CommandFailedError,
    CommandMissingError,
    ContainerCommand,
    run_command,
)
from zlayer.node.agent.data.data_folders import DataFolders
from zlayer.node.agent.data.dump_load import wait_for_server
from zlayer.node.agent.data.dumps_core import (
    Dump,
    count_keys,
    count_tables,
    dump_commands,
    find_dump_obstacle,
    find_extension_obstacle,
    find_history,
    find_method,
    list_databases,
    list_extensions,
    save_command,
)
from zlayer.node.agent.data.folder_save import FolderSave
from zlayer.node.agent.data.moment_copy import Source
from zlayer.node.agent.data.restic import Restic, Stored
from zlayer.node.agent.data.snapshots_core import backup_tags
from zlayer.node.agent.data.storage_core import escape, path_patterns, select_storage
from zlayer.node.agent.data.volume_files import list_names, read_layout
from zlayer.node.agent.volumes.initial_content import TEMPORARY
from zlayer.node.agent.volumes.node_volumes import PauseReplicas, disk_errors
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.runtime import Runtime

NOT_SAVED = (TEMPORARY, "lost+found", f"{FORMER_FILES}*")
STARTING_S = 60.0  # the first backup of a service may find a server that still creates its files
CONNECTION_S = 60.0  # for so long, each command waits for a free connection
CONNECTION_PAUSE_S = 2.0

_Result = TypeVar("_Result")


class _NoConnectionError(CommandFailedError):
    """The database's clients have held all its connections for too long."""


class _Folder(msgspec.Struct, frozen=True):
    """A volume to store."""

    key: VolumeKey
    path: Path
    leave_out: tuple[str, ...] = ()
    is_settings: bool = False  # see DataPart


class ReplicaSave:
    """One backup of one replica."""

    def __init__(
        self,
        paths: Paths,
        folders: DataFolders,
        runtime: Runtime,
        held: PauseReplicas,
        restic: Restic,
        container: str,
        request: SaveRequest,
        guard: DiskGuard,
    ) -> None:
        self._guard = guard
        self._paths = paths
        self._folders = folders
        self._runtime = runtime
        self._held = held
        self._restic = restic
        self._container = container
        self._request = request
        self._command = request.spec.command.words

    async def run(self) -> DataBackup:
        """Store all parts except the description, and return the backup with them and its method.

        Raises DataBackupError, InvalidError, NotFoundError, HostError.
        """
        backup, folders = self._request.backup, await self._open_volumes()
        if backup.method != "auto":
            return await self._save(backup.method, folders)
        names = {name for folder in folders for name in await run_in_volume_thread(list_names, folder.path)}
        method: BackupMethod = find_engine(self._request.spec, names) or "files"
        note = find_dump_obstacle(method, self._command)
        if not note:
            try:
                return await self._save(method, folders)
            except CommandFailedError as exc:
                is_elsewhere = method not in FILE_METHODS and find_method(names, "") != method
                if not folders or (is_elsewhere and not isinstance(exc, CommandMissingError)):
                    raise  # the files of the volumes would be no backup of the database
                note = exc.summary
        return msgspec.structs.replace(await self._save("files", folders), note=note)

    async def _save(self, method: BackupMethod, folders: Sequence[_Folder]) -> DataBackup:
        backup = msgspec.structs.replace(self._request.backup, method=method)
        tags = backup_tags(backup, method)
        if method in FILE_METHODS:
            if not folders:
                raise InvalidError(
                    f"{backup.service} has no named volume, so there is nothing to back up",
                    fix="give the volume a name in the deployment file",
                )
            keys = await self._count_keys(method)
            if command := save_command(method, self._command):
                await self._run(command, "the server did not write its data to its volume")
            parts = await self._save_folders(folders, tags)
            return msgspec.structs.replace(backup, parts=parts, keys=keys and min(keys, await self._count_keys(method)))
        try:
            parts = await self._save_dumps(method, tags)
        except (CommandMissingError, _NoConnectionError):
            raise
        except CommandFailedError:
            await wait_for_server(self._runtime, self._container, method, STARTING_S)
            parts = await self._save_dumps(method, tags)
        written = data_volume_names(self._request.spec)
        rest = await self._without_storage(method, [folder for folder in folders if folder.key[1] in written])
        return msgspec.structs.replace(backup, parts=parts, files=await self._save_folders(rest, tags))

    async def _count_keys(self, method: BackupMethod) -> int:
        with contextlib.suppress(CommandFailedError, IndexError, ValueError):  # the save reports what is wrong
            if method == "redis":
                return int((await self._run(count_keys(self._command), "the keys cannot be counted")).split()[1])
        return 0

    # -- dumps ---------------------------------------------------------------------------------------------------------

    async def _save_dumps(self, method: BackupMethod, tags: tuple[str, ...]) -> tuple[DataPart, ...]:
        databases: Sequence[str] = ()
        if method == "postgres":
            listed = await self._run(list_databases(), "the databases cannot be listed")
            databases = [name for name in listed.split("\0") if name]
        for database in databases if self._request.backup.method == "auto" else ():
            extensions = await self._run(list_extensions(database), "the extensions cannot be listed")
            if obstacle := find_extension_obstacle(extensions.split()):
                raise CommandMissingError(f"{database} was not dumped", why=obstacle)
        is_checked = method == "mysql" and self._request.backup.method == "auto"
        if is_checked and (table := (await self._run(find_history(), "the tables cannot be listed")).strip()):
            raise CommandMissingError(f"{table} was not dumped", why="a dump does not contain the history of its rows")
        parts = []
        for dump in dump_commands(method, databases):
            tables = None
            if dump.part.name in databases:
                tables = int(await self._run(count_tables(dump.part.name), "the tables cannot be counted"))
            part = await _await_connection(partial(self._save_dump, dump, tags))
            parts.append(msgspec.structs.replace(part, tables=tables))
        return tuple(parts)

    async def _save_dump(self, dump: Dump, tags: tuple[str, ...]) -> DataPart:
        """Store the output of a command. If the command fails, restic is interrupted and stores nothing."""
        size = 0
        async with (
            ContainerCommand(self._runtime, self._container, dump.argv) as command,
            self._restic.save(dump.part.file, tags) as saving,
        ):
            async for piece in command.read():
                await saving.write(piece)
                size += len(piece)
            await command.finish(f"{dump.part.name} was not dumped")
            stored = await saving.finish_saving()
        return msgspec.structs.replace(
            dump.part, snapshot=stored.snapshot, read_bytes=size, stored_bytes=stored.stored_bytes
        )

    async def _run(self, argv: tuple[str, ...], failure: str) -> str:
        return await _await_connection(partial(run_command, self._runtime, self._container, argv, failure))

    # -- files ---------------------------------------------------------------------------------------------------------

    async def _open_volumes(self) -> Sequence[_Folder]:
        request, deployment = self._request, self._request.backup.deployment
        names = {key: key[1] for key in volume_keys(request.spec, deployment, request.replica)}
        names |= {folder_key(deployment, one, request.replica): folder_name(one) for one in saved_folders(request.spec)}
        folders = []
        for key, name in names.items():
            if request.earlier and not has_replica(key):  # the first replica has stored the shared volumes
                continue
            path = await run_in_volume_thread(self._folders.mount, key)
            if path is None:
                raise NotFoundError(f"volume {name} has no data yet", where=str(self._folders.find(key)))
            path = await run_in_volume_thread(path.resolve)  # restic would store only a link
            target = Path(request.repository.address).parent  # a host folder may contain the backups
            own = (escape(str(target.relative_to(path))),) if path in target.parents else ()
            folders.append(_Folder((key[0], name, *key[2:]), path, (*NOT_SAVED, *own)))
        return folders

    async def _without_storage(self, method: BackupMethod, folders: Sequence[_Folder]) -> Sequence[_Folder]:
        """Return the volumes without the files that the dump replaces."""
        rest = []
        for folder in folders:
            with disk_errors(folder.key):
                layout = await run_in_volume_thread(read_layout, folder.path, method)
            dumped = select_storage(layout.storage, lambda storage: storage.is_running)
            is_settings = not layout.has_other_files and len(dumped) == len(layout.storage)
            rest.append(_Folder(folder.key, folder.path, (*folder.leave_out, *path_patterns(dumped)), is_settings))
        return rest

    async def _save_folders(self, folders: Sequence[_Folder], tags: tuple[str, ...]) -> tuple[DataPart, ...]:
        """Store volumes as they are at one moment. A database's settings need no pause."""
        request, passes = self._request, dict[_Folder, Sequence[Stored]]()
        if changing := [folder for folder in folders if not folder.is_settings]:
            staging = self._paths.backup_staging / f"{request.backup.service}-{secrets.token_hex(4)}"
            sources = [Source(folder.path, folder.leave_out) for folder in changing]
            saving = FolderSave(self._restic, sources, tags, staging, partial(self._held, request.held), self._guard)
            passes |= zip(changing, await saving.run(is_stopped=not request.held), strict=True)
        for folder in set(folders) - set(changing):
            passes[folder] = [
                await self._restic.save_folder(folder.path, tags, leave_out=folder.leave_out, is_live=True)
            ]
        return tuple(self._describe_part(folder, passes[folder]) for folder in folders)

    def _describe_part(self, folder: _Folder, passes: Sequence[Stored]) -> DataPart:
        sizes = [stored.stored_bytes for stored in passes]
        return DataPart(
            name=folder.key[1],
            file=folder.path.name,
            snapshot=passes[-1].snapshot,
            replica=self._request.replica if has_replica(folder.key) else None,
            read_bytes=passes[-1].read_bytes,
            stored_bytes=None if None in sizes else sum(filter(None, sizes)),
            is_settings=folder.is_settings,
        )


async def _await_connection(run: Callable[[], Awaitable[_Result]]) -> _Result:
    """Repeat a command for as long as the database has no connection for it. Raises CommandFailedError."""
    deadline = time.monotonic() + CONNECTION_S
    while True:
        try:
            return await run()
        except CommandFailedError as exc:
            if not is_exhausted(exc.why):
                raise
            if time.monotonic() > deadline:
                why = f"{EXHAUSTED}, and none became free within {CONNECTION_S:g} s"
                raise _NoConnectionError(exc.what, why=why) from exc
        await asyncio.sleep(CONNECTION_PAUSE_S)
