"""Reads a continuous backup with the tools of PostgreSQL, in a container that runs nothing else.

restic takes no lock here: a machine that died while it removed snapshots has left its own.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Sequence
from pathlib import Path

from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.errors import BackupTargetError, DataBackupError, TimedOutError
from zlayer.model.storage.continuous import ChangeTarget, Span
from zlayer.model.storage.data import DataPart
from zlayer.model.storage.histories_core import (
    BASE_CONTENT,
    BASE_FILE,
    CONTENT_FILE,
    PIECE_FILE,
    BaseContent,
    Piece,
    TableFile,
    segment_start,
)
from zlayer.model.storage.moments_core import Covering, FileChange, ReplayRequest
from zlayer.node.agent.continuous import replay_core as core
from zlayer.node.agent.continuous.stored_changes import StoredChanges, survey_changes
from zlayer.node.agent.continuous.table_names import TableNames, list_tables
from zlayer.node.agent.continuous.uploads_core import BACKLOG_BYTES
from zlayer.node.agent.continuous.waldump_core import LargeChanges, LastCommit
from zlayer.node.agent.data.container_command import CommandFailedError, ContainerCommand, run_command, stream_command
from zlayer.node.agent.data.dump_load import READY_S, DumpLoad, wait_for_server
from zlayer.node.agent.data.restic import PIECE_BYTES, Restic
from zlayer.node.agent.data.upgrade_core import dump_database
from zlayer.node.runtime import Runtime

REPLAY_S = 7 * 86400.0  # restic is stopped earlier if it makes no progress
_END_OF_ARCHIVE = bytes(1024)


class _PieceError(DataBackupError):
    """The target answers, and a piece cannot be read."""

    def __init__(self, piece: Piece, cause: DataBackupError) -> None:
        super().__init__("a piece of the WAL cannot be read", why=cause.summary)
        self.piece = piece


class Replays:
    """Methods raise DataBackupError and MissingToolError, and ConflictError without space."""

    def __init__(self, runtime: Runtime, cache: Path, guard: DiskGuard) -> None:
        self._runtime = runtime
        self._cache = cache
        self._guard = guard

    async def survey(
        self, target: ChangeTarget, service: str, keep_s: float | None, *, removes_all: bool
    ) -> tuple[Span, ...]:
        """See `SurveyChanges`."""
        return await survey_changes(target, service, self._cache, keep_s=keep_s, removes_all=removes_all)

    async def list_tables(self, container: str) -> Sequence[TableFile]:
        """Return the tables of a running server."""
        return await list_tables(self._runtime, container)

    async def recall_tables(self, deployment: str, service: str, span: Span) -> Sequence[TableFile]:
        """See `RecallTables`."""
        return await asyncio.to_thread(TableNames(self._cache, deployment, service).find, span.since, span.until)

    async def check(self, container: str, query: str) -> str:
        """Check a restored server as a loaded dump is checked, and return what it consists of."""
        if problem := await wait_for_server(self._runtime, container, "postgres", READY_S):
            raise DataBackupError("the restored server did not start in time", why=problem)
        names = sorted({table.database for table in await self.list_tables(container)})
        parts = [DataPart(name=name, file="") for name in names]
        return await self._open_load(container, container).check("postgres", parts, query, is_proof=True)

    async def copy_table(self, source: str, container: str, database: str, table: str) -> int:
        """Load a table of the server in `source` into the database `NAME_restored` of another; return its rows."""
        async with self._working("the restore", 0, is_urgent=True):
            return await self._open_load(source, container).restore_table(DataPart(name=database, file=""), table)

    def _open_load(self, source: str, container: str) -> DumpLoad:
        def dump(part: DataPart) -> AsyncGenerator[bytes, None]:
            argv = dump_database(part.name, is_trial=False)
            return stream_command(self._runtime, source, argv, f"the database {part.name} was not dumped")

        return DumpLoad(self._runtime, dump, container)

    async def read_base(self, target: ChangeTarget, service: str, covering: Covering) -> BaseContent:
        """Return the content of the base from which a moment is replayed."""
        stored = StoredChanges(target, service, self._cache)
        await stored.read_pieces()
        await stored.read_bases()
        base, _ = core.select_run(stored.runs, covering)
        encoded = b"".join(
            [chunk async for chunk in stored.base_restic.stream(base.content, CONTENT_FILE, locks=False)]
        )
        return BASE_CONTENT.decode_file(encoded, f"base {base.id}")

    async def replay(self, container: str, request: ReplayRequest) -> float:
        """Write the server's files as of the moment. Return the time of their last commit; 0: it preceded the base."""
        try:  # few extensions write their own records, and others may fail without the user's settings
            return await self._replay(container, request, "")
        except CommandFailedError as exc:
            if core.UNKNOWN_RECORD not in exc.why or not request.base.libraries:
                raise
        return await self._replay(container, request, request.base.libraries)

    async def _replay(self, container: str, request: ReplayRequest, libraries: str) -> float:
        stored = StoredChanges(request.target, "", self._cache)
        await stored.read_pieces()
        stored.add(request.base)
        base, pieces = core.select_run(stored.runs, request.covering)
        async with self._working("the restore", base.size_bytes + pieces[-1].end - base.start, is_urgent=True):
            unpacked = await self._unpack(container, stored.base_restic, request)
            try:
                await self._store(container, stored.piece_restic, pieces, unpacked.start, unpacked.owner)
            except _PieceError as exc:
                pieces = core.select_before(pieces, exc.piece, base, request.covering.at, exc.summary)
                await self._store(container, stored.piece_restic, pieces, unpacked.start, unpacked.owner)
            commit = LastCommit(request.covering.at, unpacked.end)
            try:
                await self._list(
                    container, core.records_command(pieces[-1], unpacked.start, has_rows=False), commit.read
                )
            except CommandFailedError as exc:
                if not commit.is_past:
                    raise core.refuse_damaged(exc.summary, max(commit.at, base.at)) from exc
            argv = core.replay_command(
                request.folder, commit.position, request.server_version, is_copy=request.is_copy, libraries=libraries
            )
            await run_command(self._runtime, container, argv, "the changes were not replayed", user=unpacked.owner)
        return commit.at

    async def find_changes(self, container: str, target: ChangeTarget, covering: Covering) -> Sequence[FileChange]:
        """Return the large changes of a history since `covering.at`, the newest last."""
        stored, since = StoredChanges(target, "", self._cache), covering.at or 0.0
        await stored.read_pieces()
        runs = [run.pieces for run in stored.runs if run.pieces[0].history == covering.span.history]
        changes = LargeChanges(since)
        async with self._working("the search for changes", 0, is_urgent=False):
            for pieces in runs:
                # The piece before has the first rows of transactions that commit later
                first = next((at for at, piece in enumerate(pieces) if piece.at >= since), None)
                if first is not None and pieces[0].start < covering.span.end:
                    await self._search(container, stored.piece_restic, pieces[max(0, first - 1) :], changes)
        return tuple(changes.found)

    async def _search(self, container: str, restic: Restic, pieces: Sequence[Piece], changes: LargeChanges) -> None:
        """Read the pieces in batches, so that the disk needs room only for one."""
        start, batch, present = pieces[0].start, list[Piece](), dict[str, int]()
        for piece in pieces:
            batch.append(piece)
            if piece.end - start < BACKLOG_BYTES and piece is not pieces[-1]:
                continue
            await self._store(container, restic, batch, start)
            await self._list(container, core.records_command(piece, start, has_rows=True), changes.read)
            for one in batch:
                starts = range(one.start, one.end, one.segment_bytes)
                present |= {name: at for (name, _), at in zip(one.segments(), starts, strict=True)}
            # The record at the end is incomplete, and may have begun a segment earlier
            start, batch = max(start, piece.last_segment - piece.segment_bytes), []
            read = [name for name, at in present.items() if at < start]
            await run_command(self._runtime, container, core.remove_command(read), "the WAL cannot be removed")
            present = {name: at for name, at in present.items() if at >= start}

    async def _unpack(self, container: str, restic: Restic, request: ReplayRequest) -> core.Unpacked:
        argv, failure = core.unpack_command(request.folder), "the base was not unpacked and verified"
        async with (
            ContainerCommand(self._runtime, container, argv, has_input=True, has_output=True) as command,
            contextlib.aclosing(restic.stream(request.base.snapshot, BASE_FILE, locks=False)) as chunks,
        ):
            async for chunk in chunks:
                await command.write(chunk)
                if command.has_failed:
                    break
            await command.close_input()
            printed = b"".join([chunk async for chunk in command.read()])
            await command.finish(failure)
        try:
            return core.read_unpacked(printed.decode())
        except ValueError as exc:
            raise CommandFailedError(failure, why=f"its manifest cannot be read: {exc}") from exc

    async def _store(self, container: str, restic: Restic, pieces: Sequence[Piece], start: int, user: str = "") -> None:
        """Write the segments of consecutive pieces from a position on."""
        async with ContainerCommand(self._runtime, container, core.store_command(), has_input=True, user=user) as tar:
            for piece in core.without_overlaps(pieces):
                try:
                    if piece.end > max(piece.start, segment_start(start, piece.segment_bytes)):
                        await _copy_segments(restic, piece, tar)
                except BackupTargetError:
                    raise
                except DataBackupError as exc:
                    raise _PieceError(piece, exc) from exc
                if tar.has_failed:
                    break
            await tar.write(_END_OF_ARCHIVE)
            await tar.finish("the WAL cannot be written")

    async def _list(self, container: str, argv: tuple[str, ...], read: Callable[[str], None]) -> None:
        """Pass the complete lines of pg_waldump to `read`."""
        rest = b""
        async with ContainerCommand(self._runtime, container, argv) as command:
            async for chunk in command.read():
                lines, _, rest = (rest + chunk).rpartition(b"\n")
                await asyncio.to_thread(read, lines.decode(errors="replace"))
            await command.finish("the WAL is damaged")

    @contextlib.asynccontextmanager
    async def _working(self, work: str, size_bytes: int, *, is_urgent: bool) -> AsyncIterator[None]:
        try:
            async with asyncio.timeout(REPLAY_S), self._guard.guarding(Demand(work, size_bytes, is_urgent=is_urgent)):
                yield
        except TimeoutError as exc:
            raise TimedOutError(f"{work} was not complete after {REPLAY_S / 86400:g} days") from exc


async def _copy_segments(restic: Restic, piece: Piece, tar: ContainerCommand) -> None:
    """Write a piece as entries of a tar archive. PostgreSQL reads only whole segments, so zeros fill the last one."""
    names, size, done = (name for name, _ in piece.segments()), piece.end - piece.start, 0
    async with contextlib.aclosing(restic.stream(piece.snapshot, PIECE_FILE, locks=False)) as chunks:
        async for chunk in chunks:
            rest = chunk[: size - done]
            while rest:
                if done % piece.segment_bytes == 0:
                    await tar.write(core.segment_header(next(names), piece.segment_bytes))
                part, rest = rest[: (left := piece.segment_bytes - done % piece.segment_bytes)], rest[left:]
                await tar.write(part)
                done += len(part)
    if done != size:
        raise DataBackupError("a piece of the WAL is incomplete", why=f"{done} of {size} bytes came")
    for missing in range(-size % piece.segment_bytes, 0, -PIECE_BYTES):
        await tar.write(bytes(min(missing, PIECE_BYTES)))
