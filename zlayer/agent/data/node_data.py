"""Backs up and restores the data of this node's replicas."""

import asyncio
import contextlib
import os
import re
import time
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from functools import partial
from pathlib import Path
from types import TracebackType
from typing import Self

import msgspec

from zlayer.agent.data.dumps_core import (
    TOOL_MISSING,
    Dump,
    check_files,
    count_rows,
    count_tables,
    dump_commands,
    find_method,
    has_database,
    list_databases,
    load_commands,
    load_table,
    ready_command,
    save_command,
    user_query,
)
from zlayer.agent.data.restic import NO_REPOSITORY, PIECE_BYTES, Restic
from zlayer.agent.data.snapshots_core import CONTENT_TAG, LIVE_TAG, Snapshot, backup_tags, incomplete_snapshots
from zlayer.agent.data.volume_files import copy_settings, lift_content, list_names
from zlayer.agent.volumes.initial_content import TEMPORARY
from zlayer.agent.volumes.node_volumes import PauseReplicas
from zlayer.agent.volumes.volume_content import VolumeReplacement, exchange_volumes, open_volume
from zlayer.agent.volumes.volume_mounts import disk_image_path, run_in_volume_thread
from zlayer.aio import cancel_and_wait, in_thread, read_pipe, write_pipe
from zlayer.errors import ConflictError, DataBackupError, HostError, InvalidError, NotFoundError
from zlayer.files import make_folder
from zlayer.model.data import (
    FILE_METHODS,
    STATE,
    BackupContent,
    DataBackup,
    DataPart,
    Repository,
    RestoreRequest,
    SaveRequest,
)
from zlayer.model.deployment import BackupMethod
from zlayer.model.volumes import VolumeKey, has_replica, volume_keys
from zlayer.paths import Paths
from zlayer.runtime import Command, CommandSpec, Runtime

CONTENT_FILE = "backup.json"
DATABASE_FACTOR = 1.5  # a database with its indexes and log is larger than its dump
ABANDONED_S = 86400.0  # a backup without its last part for so long was interrupted
STATE_FILE = "state.zlbackup"
STATE_KEPT = ("--keep-daily", "7", "--keep-weekly", "4", "--keep-monthly", "6")
TEST_FILE = "zlayer-test"
READY_S = 300.0  # a new database server creates its first files in this time
READY_EVERY_S = 0.5
LIST_S = 60.0
ERROR_BYTES = 2000
NOT_SAVED = (TEMPORARY, "lost+found")


class NodeData:
    """Runs dumps in containers, and restic beside them."""

    def __init__(self, paths: Paths, runtime: Runtime, held: PauseReplicas) -> None:
        """`held` pauses replicas."""
        self._paths = paths
        self._held = held
        self._runtime = runtime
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
            method, note = backup.method, ""
            if method == "auto":
                method = find_method(await in_thread(self._find_files, request), request.spec.image.name)
            if _access(request.repository) not in self._opened:  # a start of restic costs up to 0.5 s of CPU
                await restic.prepare()
                self._opened.add(_access(request.repository))
            try:
                parts = await self._save_parts(container, request, restic, method)
            except CommandMissingError as exc:
                if backup.method != "auto":
                    raise
                method, note = "files", f"{exc.what}: {exc.why}"
                parts = await self._save_parts(container, request, restic, method)
            took_s = time.monotonic() - started_at
            parts = (*request.earlier, *parts)
            complete = msgspec.structs.replace(backup, method=method, note=note, parts=parts, took_s=took_s)
            if request.has_more and method in FILE_METHODS:
                return complete
            content = msgspec.json.encode(BackupContent(backup=complete, spec=request.spec))
            async with restic.save(CONTENT_FILE, (*backup_tags(backup, method), CONTENT_TAG)) as saving:
                await saving.write(content)
                stored = await saving.finish_saving()
            return msgspec.structs.replace(complete, content=stored.snapshot)

    async def _save_parts(
        self, container: str, request: SaveRequest, restic: Restic, method: BackupMethod
    ) -> Sequence[DataPart]:
        """Store all parts of a backup except the last one. Raises CommandMissingError when the image lacks the server's
        dump tool."""
        tags = backup_tags(request.backup, method)
        if method in FILE_METHODS:
            if command := save_command(method):
                async with ContainerCommand(self._runtime, container, command) as saving:
                    await saving.finish("the server did not write its data to its volume")
            return await self._save_volumes(request, restic, tags)
        databases: Sequence[str] = ()
        if method == "postgres":
            listed = await self._run(container, list_databases(), "the databases cannot be listed")
            databases = [name for name in listed.split("\0") if name]
        parts = []
        for dump in dump_commands(method, databases):
            tables = None
            if dump.part.name in databases:
                tables = int(await self._run(container, count_tables(dump.part.name), "the tables cannot be counted"))
            part = await self._save_part(container, dump, restic, tags)
            parts.append(msgspec.structs.replace(part, tables=tables))
        return parts

    async def _save_volumes(self, request: SaveRequest, restic: Restic, tags: tuple[str, ...]) -> Sequence[DataPart]:
        """Store the named volumes of a replica: once while it runs, and then what has changed, while it is paused."""
        keys = volume_keys(request.spec, request.backup.deployment, request.replica)
        if request.earlier:  # shared volumes are among them
            keys = tuple(key for key in keys if has_replica(key))
        if not keys:
            raise InvalidError(
                f"{request.backup.service} has no named volume, so there is nothing to back up",
                fix="give the volume a name in the deployment file",
            )
        folders = {key[1]: self._paths.volumes.joinpath(*key) for key in keys}
        own = {key[1] for key in keys if has_replica(key)}
        for name, folder in folders.items():
            if not await run_in_volume_thread(open_volume, folder):
                raise NotFoundError(f"volume {name} has no data yet", where=str(folder))
            folders[name] = await run_in_volume_thread(folder.resolve)  # of a moved volume, restic would store the link
        save = partial(restic.save_folder, leave_out=NOT_SAVED)
        live = [await save(folder, (*tags, LIVE_TAG), is_live=True) for folder in folders.values()]
        parts = []
        async with self._held(request.held):
            for (name, folder), first in zip(folders.items(), live, strict=True):
                stored = await save(folder, tags, is_live=False)
                sizes = (first.stored_bytes, stored.stored_bytes)
                size = None if None in sizes else sum(filter(None, sizes))
                replica = request.replica if name in own else None
                part = DataPart(name=name, file=folder.name, snapshot=stored.snapshot, replica=replica)
                parts.append(msgspec.structs.replace(part, read_bytes=stored.read_bytes, stored_bytes=size))
        with contextlib.suppress(DataBackupError):  # while another backup runs; `clean` removes them later
            await restic.run("forget", *(stored.snapshot for stored in live), locked_s=0.0)
        return parts

    async def read_content(self, repository: Repository, snapshot: str) -> bytes:
        """Return the description of a backup, a BackupContent as JSON. Raises DataBackupError, MissingToolError."""
        restic = self._restic(repository)
        await restic.prepare()
        async with restic.read(snapshot, CONTENT_FILE) as reading:
            content = b"".join([piece async for piece in reading.read()])
            await reading.finish()
        return content

    async def restore(self, container: str, request: RestoreRequest) -> str:
        """Load a backup into a new database server, check it, and return what it consists of.

        Raises DataBackupError, also when tables are missing, MissingToolError, ConflictError without space.
        """
        await in_thread(self._check_space, round(DATABASE_FACTOR * request.backup.read_bytes))
        restic, backup = self._restic(request.repository), request.backup
        await restic.prepare()
        await self._wait_until_ready(container, backup.method)
        for load in load_commands(backup.method, backup.parts):
            async with (
                ContainerCommand(self._runtime, container, load.argv, has_input=True) as command,
                restic.read(load.part.snapshot, load.part.file) as reading,
            ):
                async for piece in reading.read():
                    await command.write(piece)
                await reading.finish()  # before the end of the command's input: half a dump must not look complete
                await command.finish(f"{load.part.name} was not restored", may_fail=load.may_fail)
        return await self._check_restored(container, request)

    async def _check_restored(self, container: str, request: RestoreRequest) -> str:
        """Return what was restored. Raises DataBackupError for missing tables and failed checks."""
        method, tables, rows = request.backup.method, 0, 0
        for part in request.backup.parts:
            if command := count_rows(method, part):
                counts = re.findall(r"\d+", await self._run(container, command, f"{part.name} cannot be read"))
                if part.tables is not None and int(counts[0]) < part.tables:
                    why = f"the database had {part.tables} tables when it was dumped"
                    raise DataBackupError(f"{part.name} has only {counts[0]} tables", why=why)
                tables, rows = tables + int(counts[0]), rows + int(counts[1])
        checks = [f"{_count(tables, 'table')}, {_count(rows, 'row')}"] if tables else []
        if request.is_proof and (command := check_files(method)):
            with contextlib.suppress(CommandMissingError):  # before PostgreSQL 14
                await self._run(container, command, "tables or indexes are damaged")
                checks.append("structure checked")
        if request.query:
            answer = (await self._run(container, user_query(method, request.query), "the query failed")).strip()
            if answer not in ("t", "true", "1"):
                raise DataBackupError("the query is not true", why=f"it returned {answer[:200] or 'nothing'}")
            checks.append("query true")
        return ", ".join(checks) or "loaded without errors"

    async def _run(self, container: str, argv: tuple[str, ...], failure: str) -> str:
        """Run a command in the container and return its output. Raises DataBackupError with the text `failure`."""
        async with ContainerCommand(self._runtime, container, argv) as command:
            printed = b"".join([piece async for piece in command.read()])
            await command.finish(failure)
        return printed.decode(errors="replace")

    def _check_space(self, needed: int) -> None:
        """Raise ConflictError when the disk lacks space for so many bytes of restored data."""
        status = os.statvfs(self._paths.volumes if self._paths.volumes.exists() else self._paths.data)
        free = status.f_bavail * status.f_frsize
        if free < needed:
            raise ConflictError(
                "the disk is too full for a restore",
                where=str(self._paths.volumes),
                why=f"it has {free >> 20} MiB, and the restored data needs about {needed >> 20} MiB",
                fix="free space there",
            )

    async def restore_table(self, container: str, repository: Repository, part: DataPart, table: str) -> int:
        """Load one table of a dump into the database `NAME_restored` of the running server; return its rows.

        Raises DataBackupError, also when the dump has no such table, MissingToolError.
        """
        restic = self._restic(repository)
        await restic.prepare()
        create, load, count = load_table(part.name, table)
        await self._run(container, create, f"the database {part.name}_restored cannot be created")
        async with (
            ContainerCommand(self._runtime, container, load.argv, has_input=True) as command,
            restic.read(part.snapshot, part.file) as reading,
        ):
            async for piece in reading.read():
                await command.write(piece)
            await reading.finish()
            await command.finish(f"table {table} was not restored")
        # pg_restore reports no error for a table that the dump does not have
        return int(await self._run(container, count, f"the backup has no table {table}"))

    async def read_file(self, repository: Repository, snapshot: str, path: str) -> AsyncGenerator[bytes, None]:
        """Yield a file of a backup, or a folder as a tar archive. Raises DataBackupError, MissingToolError."""
        restic = self._restic(repository)
        await restic.prepare()
        async with restic.read(snapshot, path) as reading:
            async for piece in reading.read():
                yield piece
            await reading.finish()

    async def restore_volume(
        self, repository: Repository, part: DataPart, volume: VolumeKey, size_bytes: int | None
    ) -> None:
        """Restore a volume's files into a new volume. After an error there is none.

        Raises ConflictError when the volume has data, DataBackupError, MissingToolError, HostError.
        """
        await in_thread(self._check_space, part.read_bytes)
        restic, folder = self._restic(repository), self._paths.volumes.joinpath(*volume)
        await restic.prepare()
        replacement = await run_in_volume_thread(partial(VolumeReplacement, folder, size_bytes, is_replaced=False))
        try:
            await restic.run("restore", part.snapshot, "--target", str(replacement.folder))
            await run_in_volume_thread(lift_content, replacement.folder, part.file)
        except BaseException:
            await asyncio.shield(run_in_volume_thread(replacement.drop))
            raise
        await asyncio.shield(run_in_volume_thread(replacement.keep))

    async def exchange(self, one: VolumeKey, other: VolumeKey, *, keeps_settings: bool) -> None:
        """Exchange the data of two volumes that nothing uses. `keeps_settings`: `other` first gets PostgreSQL's
        configuration files of `one`, which no dump contains. Raises ConflictError, HostError."""
        folders = [self._paths.volumes.joinpath(*key) for key in (one, other)]

        def exchange() -> None:
            for folder in folders:
                if not open_volume(folder):  # the data was lost with the machine
                    make_folder(folder, mode=0o755)
            if keeps_settings:
                copy_settings(*folders)
            exchange_volumes(*folders)

        try:
            await run_in_volume_thread(exchange)
        except OSError as exc:
            raise HostError("the data was not exchanged", where=str(exc.filename or ""), why=str(exc)) from exc

    async def identify(self, volume: VolumeKey) -> str:
        """Return device and inode of the volume's folder or disk image, which an exchange moves. Raises HostError."""
        folder = self._paths.volumes.joinpath(*volume)
        disk = disk_image_path(folder)
        try:
            status = await in_thread((disk if disk.exists() else folder).stat)
        except OSError as exc:
            raise HostError("the restored data is missing", where=str(folder), why=str(exc)) from exc
        return f"{status.st_dev}:{status.st_ino}"

    async def find_databases(self, volumes: Sequence[VolumeKey]) -> Sequence[VolumeKey]:
        """Return the volumes that have files of a database server. Raises HostError."""

        def find() -> Sequence[VolumeKey]:
            folders = {key: self._paths.volumes.joinpath(*key) for key in volumes}
            return [key for key, folder in folders.items() if open_volume(folder) and has_database(list_names(folder))]

        return await run_in_volume_thread(find)

    async def clean(self, repository: Repository, snapshots: Sequence[str]) -> None:
        """Remove these snapshots, those of interrupted backups, and the data that only they use. Raises
        DataBackupError."""
        restic = self._restic(repository)
        await restic.prepare()
        stored = msgspec.json.decode(await restic.run("snapshots", "--json"), type=list[Snapshot])
        unwanted = {*incomplete_snapshots(stored, time.time() - ABANDONED_S)}
        unwanted |= {snapshot.id for snapshot in stored if snapshot.id.startswith(tuple(snapshots))}
        if unwanted:
            await restic.run("forget", "--prune", *sorted(unwanted))

    async def save_state(self, repository: Repository, chunks: AsyncIterator[bytes]) -> None:
        """Store a backup of the cluster's state, and remove old ones. Raises DataBackupError, MissingToolError."""
        restic = self._restic(repository)
        await restic.prepare()
        async with restic.save(STATE_FILE, (STATE,)) as saving:
            async for chunk in chunks:
                await saving.write(chunk)
            await saving.finish_saving()
        await restic.run("forget", "--prune", "--tag", STATE, "--group-by", "host", *STATE_KEPT)

    async def list_contents(self, repository: Repository, known: Sequence[str]) -> Sequence[DataBackup]:
        """Return the complete backups in a repository whose IDs are not `known`. Raises DataBackupError."""
        restic = self._restic(repository)
        try:
            await restic.prepare()
        except DataBackupError as exc:
            if NO_REPOSITORY in exc.why:  # nothing was backed up to this target yet
                return ()
            raise
        snapshots = msgspec.json.decode(await restic.run("snapshots", "--json"), type=list[Snapshot])
        found = []
        for snapshot in snapshots:
            if CONTENT_TAG in snapshot.tags and snapshot.backup not in known:
                content = await self.read_content(repository, snapshot.id)
                backup = msgspec.json.decode(content, type=BackupContent).backup
                found.append(msgspec.structs.replace(backup, content=snapshot.id))
        return found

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
        async with restic.read(stored.snapshot, TEST_FILE) as reading:
            found = b"".join([piece async for piece in reading.read()])
            await reading.finish()
        if found != content:
            raise DataBackupError("the target returned other data than was written")
        await restic.run("forget", "--prune", stored.snapshot)
        return time.monotonic() - started_at

    async def _save_part(self, container: str, dump: Dump, restic: Restic, tags: tuple[str, ...]) -> DataPart:
        """Store the output of a command. If the command fails, restic is interrupted and stores nothing."""
        size = 0
        async with (
            ContainerCommand(self._runtime, container, dump.argv) as command,
            restic.save(dump.part.file, tags) as saving,
        ):
            async for piece in command.read():
                await saving.write(piece)
                size += len(piece)
            await command.finish(f"{dump.part.name} was not dumped")
            stored = await saving.finish_saving()
        return msgspec.structs.replace(
            dump.part, snapshot=stored.snapshot, read_bytes=size, stored_bytes=stored.stored_bytes
        )

    async def _wait_until_ready(self, container: str, method: BackupMethod) -> None:
        deadline = time.monotonic() + READY_S
        while (done := await self._runtime.exec(container, ready_command(method), timeout_s=LIST_S)).code != 0:
            if time.monotonic() > deadline:
                raise DataBackupError("the new database server did not start in time", why=_last_text(done.stderr))
            await asyncio.sleep(READY_EVERY_S)

    def _restic(self, repository: Repository) -> Restic:
        return Restic(repository, self._paths.backup_cache)

    def _find_files(self, request: SaveRequest) -> set[str]:
        """Return the names in the upper folders of the replica's volumes."""
        names: set[str] = set()
        for key in volume_keys(request.spec, request.backup.deployment, request.replica):
            names |= list_names(self._paths.volumes.joinpath(*key))
        return names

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


class CommandMissingError(DataBackupError):
    """The service's image does not contain the tool for a dump."""


class ContainerCommand:
    """A command in a container whose output or input is a stream. Leaving the context kills it."""

    def __init__(self, runtime: Runtime, container: str, argv: tuple[str, ...], *, has_input: bool = False) -> None:
        self._runtime = runtime
        self._container = container
        self._spec = CommandSpec(argv, has_input=has_input)
        self._errors = bytearray()
        self._command: Command

    async def __aenter__(self) -> Self:
        self._command = await self._runtime.open_command(self._container, self._spec)
        self._exit = asyncio.create_task(self._command.wait(), name="exit of a dump")
        ignored = ("stderr", "stdout") if self._spec.has_input else ("stderr",)
        self._readers = [asyncio.create_task(self._keep_end(self._command.outputs[stream])) for stream in ignored]
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await cancel_and_wait(self._exit, *self._readers)
        await asyncio.shield(self._command.end())
        for descriptor in (*self._command.outputs.values(), self._command.input):
            if descriptor is not None:
                os.close(descriptor)

    async def read(self) -> AsyncIterator[bytes]:
        """Yield the command's output. Call `finish` after the last piece: it may be incomplete."""
        while piece := await read_pipe(self._command.outputs["stdout"], PIECE_BYTES):
            yield piece

    async def write(self, data: bytes) -> None:
        """Write to the command's input. Data after the command's exit is ignored: `finish` reports the reason."""
        assert self._command.input is not None  # noqa: S101 - the caller asked for an input
        with contextlib.suppress(BrokenPipeError):
            await write_pipe(self._command.input, data)

    async def finish(self, failure: str, *, may_fail: bool = False) -> None:
        """Close the input and wait for the exit. Raises DataBackupError for another exit code than 0."""
        if self._spec.has_input:
            await self._command.close_input()
        code = await self._exit
        await asyncio.gather(*self._readers)
        if code != 0 and not may_fail:
            why = self._command.refusal or _last_text(bytes(self._errors))
            error = CommandMissingError if code == TOOL_MISSING else DataBackupError
            raise error(failure, why=f"exit code {code}: {why}")

    async def _keep_end(self, descriptor: int) -> None:
        while piece := await read_pipe(descriptor, PIECE_BYTES):
            self._errors += piece
            del self._errors[:-ERROR_BYTES]


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def _last_text(output: bytes) -> str:
    return " ".join(output[-ERROR_BYTES:].decode(errors="replace").split()) or "it printed nothing"


async def fetch_state(repository: Repository, folder: Path) -> Path:
    """Write the newest backup of a cluster's state to the folder, and return its path. Needs no running node.

    Raises DataBackupError, also when the recovery key is wrong, MissingToolError.
    """
    restic = Restic(repository, folder / "cache")
    await restic.run("restore", "latest", "--tag", STATE, "--target", str(folder))
    return folder / STATE_FILE
