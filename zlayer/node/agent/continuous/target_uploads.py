"""Uploads a database's changes to one target. Pieces and bases have a loop each, so that neither waits for the other.

`uploads_core` decides. No state is kept on the node: after a start or a failure, the target's lists show where to
continue.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.mounts import find_mount, read_mounts
from zlayer.errors import BackupTargetError, DataBackupError, ZlayerError
from zlayer.model.storage.continuous import ChangeReport, ChangeTarget
from zlayer.model.storage.generations import UNSTAMPED, Stamp
from zlayer.model.storage.histories_core import (
    BASE_FILE,
    CONTENT_FILE,
    PIECE_FILE,
    Base,
    Piece,
    base_content_tags,
    base_file_tags,
    find_spans,
    piece_tags,
)
from zlayer.model.storage.replication_slots import backup_slot
from zlayer.node.agent.continuous import uploads_core as core
from zlayer.node.agent.continuous.database import Database
from zlayer.node.agent.continuous.server_core import Server, advance_slot, base_command, piece_command, renew_slot
from zlayer.node.agent.continuous.stored_changes import StoredChanges

log = logging.getLogger(__name__)

PIECE_S, BASE_S = 3600.0, 7 * 86400.0  # deadlines; restic is stopped earlier if it makes no progress
RETRY_S = 5.0  # doubles up to MAX_RETRY_S
MAX_RETRY_S = 60.0
BASE_RETRY_S = 30.0  # doubles up to TIDY_S, since each attempt makes the server write a checkpoint
TIDY_S = 3600.0  # pause after a removal that has failed


class TargetUploads:
    """The uploads of one container to one target."""

    def __init__(self, target: ChangeTarget, database: Database) -> None:
        self.target = target
        self._stamp = Stamp.read(target.pieces.tags)  # None: the server is older
        self._database = database
        self._now = database.services.clock.now
        self._stored = StoredChanges(target, database.service, database.services.paths.backup_cache)
        self._wake, self._base_wake = Wakeup(), Wakeup()
        self._waiters: list[asyncio.Future[None]] = []
        self._removing = asyncio.Lock()
        self._holds = 0
        self._guard: DiskGuard | None = None  # of a target that is a folder on the node's own disk
        self._has_lists = self._has_uploaded = self._had_slot = False
        self._unchanged_at = self._lost_at = 0.0  # PostgreSQL's time; the fields below have the node's
        self._sent_at = self._retry_at = self._compact_at = 0.0
        self._unsent_since: float | None = None
        self._base_failed_since: float | None = None
        self._failures = 0
        self._problem = self._base_problem = ""

    @property
    def has_failed(self) -> bool:
        """Whether the last upload has failed."""
        return self._failures > 0

    @property
    def needs_check(self) -> bool:
        """Whether a check of the server would start an upload."""
        if self.has_failed:
            return self._now() >= self._retry_at
        server, waited_s = self._database.server, self._now() - self._sent_at
        return server is None or core.is_upload_due(None, server, self._database.policy, waited_s)

    def report(self) -> ChangeReport:
        """Return what the leader records."""
        spans, last = find_spans(self._stored.runs), self._stored.last
        if spans and last is not None and (spans[-1].history, spans[-1].end) == (last.history, last.end):
            spans = (*spans[:-1], msgspec.structs.replace(spans[-1], until=max(spans[-1].until, self._unchanged_at)))
        now = self._now()
        return ChangeReport(
            target=self.target.name,
            spans=spans if self._has_lists else None,
            waiting_s=now - min(self._unsent_since or now, self._base_failed_since or now),
            has_uploaded=self._has_uploaded,
            problem=self._database.problem or self._problem or self._base_problem,
            lost_at=self._lost_at,
        )

    def note_check(self) -> None:
        """Continue after a check of the server."""
        server, name = self._database.server, self.target.name
        if server is not None:
            has_slot = server.kept_from(name) is not None
            if not has_slot and (self._had_slot or (backup_slot(name) in server.slots and not self._lost_at)):
                self._lost_at = server.at
                log.warning("slot given up", extra={"service": self._database.service, "target": name})
            self._had_slot = has_slot
        self._note_unsent()
        self._wake.notify()

    def _note_unsent(self) -> None:
        server, last = self._database.server, self._stored.last
        if server is None and not self._database.problem:  # paused
            return
        piece = core.next_piece(last, server, self.target.name) if server is not None else None
        is_sent = piece is not None and last is not None and piece.end == last.end
        self._unsent_since = None if is_sent else self._unsent_since or self._database.checked_at

    async def catch_up(self) -> None:
        """Return after an attempt to upload all that the last check has found."""
        self._waiters.append(waiter := asyncio.get_running_loop().create_future())
        self._wake.notify()
        await waiter

    @contextlib.asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Start no removal of snapshots inside the `async with`, and wait for one that runs."""
        self._holds += 1
        try:
            async with self._removing:
                pass
            yield
        finally:
            self._holds -= 1

    async def run(self) -> None:
        """Upload until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_pieces(), name=f"pieces to {self.target.name}")
            group.create_task(self._follow_bases(), name=f"bases to {self.target.name}")

    # -- pieces --------------------------------------------------------------------------------------------------------

    async def _follow_pieces(self) -> None:
        while True:
            waiters, self._waiters = self._waiters, []
            try:
                is_done = self._is_due(is_asked=bool(waiters)) and await self._try_upload()
            finally:
                for waiter in (one for one in waiters if not one.done()):
                    waiter.set_result(None)
            if is_done:
                self._base_wake.notify()
                await self._compact()
            await self._wake.wait()

    def _is_due(self, *, is_asked: bool) -> bool:
        database = self._database
        if database.server is None or database.is_paused or not self.target.is_created:
            return False
        if is_asked or self.has_failed:
            return is_asked or self._now() >= self._retry_at
        waited_s = database.checked_at - self._sent_at
        return core.is_upload_due(self._stored.last, database.server, database.policy, waited_s)

    async def _try_upload(self) -> bool:
        try:
            await self._upload()
        except ZlayerError as exc:
            if not self._database.is_paused and exc.summary != self._problem:
                extra = {"service": self._database.service, "target": self.target.name, "why": str(exc)}
                log.warning("changes not uploaded", extra=extra)
                self._problem = exc.summary
            self._retry_at = self._now() + min(RETRY_S * 2 ** min(self._failures, 8), MAX_RETRY_S)
            self._failures += 1
            return False
        self._failures, self._problem, self._has_uploaded, self._unsent_since = 0, "", True, None
        self._note_unsent()
        return True

    async def _upload(self) -> None:
        stored, database = self._stored, self._database
        if not self._has_lists or self.has_failed:  # a failed upload may have been stored
            await stored.read_pieces()
        if not self._has_lists:
            await stored.read_bases()
            self._guard = await asyncio.to_thread(
                _guard_folder, self.target.pieces.address, database.services.paths.data
            )
            self._has_lists = True
        server, checked_at = database.server or await database.check(), database.checked_at
        if not await self._continue_history(server):
            if refusal := core.find_refusal(server):
                raise DataBackupError(refusal)
            server, checked_at = await database.check(renew_slot(self.target.name)), database.checked_at
            await self._save_piece(core.first_piece(stored.last, server, secrets.token_hex(4)), server, None)
        self._sent_at, self._unchanged_at = checked_at, server.at

    async def _continue_history(self, server: Server) -> bool:
        """Upload the WAL up to the server's position. Return False if it does not continue the last piece."""
        if (last := self._stored.last) and self._stamp not in (None, last.stamp or UNSTAMPED):
            return False  # two machines with copies of the same files must not continue one history
        while (last := self._stored.last) and (piece := core.next_piece(last, server, self.target.name)):
            if piece.end == last.end:
                return True
            if not await self._save_piece(piece, server, last):
                break
            if (needed := core.needed_from(piece, server)) > (server.kept_from(self.target.name) or 0):
                await self._database.check(advance_slot(self.target.name, needed))
        return False

    async def _save_piece(self, piece: Piece, server: Server, last: Piece | None) -> bool:
        """Upload a piece. Return False, and store nothing, if the server has other bytes than those of `last`."""
        # The tags are needed at restic's start, so the last segment is read twice
        tail = msgspec.structs.replace(piece, start=piece.last_segment)
        own = core.RangeHash(piece, tail.start)
        async with self._database.reading(piece_command(server.folder, tail), PIECE_S) as command:
            async for chunk in command.read():
                own.update(chunk)
            await command.finish("the WAL cannot be read")
        piece = msgspec.structs.replace(piece, hash=own.result, stamp=self._stamp)
        former, size = core.RangeHash(last or piece, piece.start), 0
        async with (
            self._guarding(),
            self._database.reading(piece_command(server.folder, piece), PIECE_S) as command,
            self._stored.piece_restic.save(PIECE_FILE, piece_tags(piece)) as saving,
        ):
            async for chunk in command.read():
                former.update(chunk)
                size += len(chunk)
                await saving.write(chunk)
            await command.finish("the WAL cannot be read")
            if size != piece.end - piece.start:
                raise DataBackupError("the WAL cannot be read", why=f"{size} of {piece.end - piece.start} bytes came")
            if former.result != (last or piece).hash:
                return False
            snapshot = (await saving.finish_saving()).snapshot
        self._stored.add(msgspec.structs.replace(piece, snapshot=snapshot))
        return True

    async def _compact(self) -> None:
        stored, keep_s, now = self._stored, self._database.policy.keep_s, self._unchanged_at
        if self._holds or self._waiters or self._removing.locked() or self._now() < self._compact_at:
            return
        if core.is_compaction_due(stored.find_spare(keep_s, now), keep_s, now):
            try:
                async with self._removing:
                    await stored.compact(keep_s, now)
            except ZlayerError as exc:  # for example, the target refuses deletions
                log.warning("pieces not removed", extra={"target": self.target.name, "why": str(exc)})
                self._compact_at = self._now() + TIDY_S

    # -- bases ---------------------------------------------------------------------------------------------------------

    async def _follow_bases(self) -> None:
        """After each good upload, make a base or remove old ones, if that is due."""
        stored, failures, expire_at = self._stored, 0, 0.0
        while True:
            await self._base_wake.wait()
            server, policy, now = self._database.server, self._database.policy, self._unchanged_at
            if self.has_failed or server is None or not stored.runs:
                continue
            try:
                if core.is_base_due(stored.runs[-1], stored.bases, policy, now, server.libraries):
                    await self._save_base(stored.runs[-1].pieces[-1])
                    failures, self._base_failed_since, self._base_problem = 0, None, ""
                    await self.catch_up()  # the base is usable with the WAL up to its end
                    continue
            except ZlayerError as exc:
                log.warning("base not uploaded", extra={"target": self.target.name, "why": str(exc)})
                self._base_failed_since = self._base_failed_since or self._now()
                self._base_problem, failures = f"no base was stored: {exc.summary}", failures + 1
                await self._database.services.clock.sleep(min(BASE_RETRY_S * 2 ** min(failures - 1, 8), TIDY_S))
                continue
            if stored.find_expired(policy.keep_s, now) and self._now() >= expire_at:
                expire_at = await self._expire_bases(policy.keep_s, now)

    async def _save_base(self, last: Piece) -> None:
        """Upload a base for the history of this piece. A history that ends meanwhile never covers it."""
        database, restic, base_id, size = self._database, self._stored.base_restic, secrets.token_hex(4), 0
        async with (
            self._guarding(),
            database.reading(base_command(), BASE_S) as command,
            restic.save(BASE_FILE, base_file_tags(database.service, base_id)) as saving,
        ):
            async for chunk in command.read():
                await saving.write(chunk)
                size += len(chunk)
            await command.finish("pg_basebackup has failed")
            snapshot = (await saving.finish_saving()).snapshot
        server = await database.check()
        base = Base(
            id=base_id,
            history=last.history,
            number=last.number,
            start=last.end,
            end=server.end,
            at=server.at,
            size_bytes=size,
            snapshot=snapshot,
            stamp=self._stamp,
            libraries=server.libraries,
        )
        content = msgspec.json.encode(await database.describe_base(base, server))
        async with restic.save(CONTENT_FILE, base_content_tags(database.service, base)) as saving:
            await saving.write(content)
            self._stored.add(msgspec.structs.replace(base, content=(await saving.finish_saving()).snapshot))

    async def _expire_bases(self, keep_s: float, now: float) -> float:
        """Return when to try again."""
        try:
            async with self._removing:
                if not self._holds:
                    await self._stored.expire_bases(keep_s, now)
        except ZlayerError as exc:
            log.warning("bases not removed", extra={"target": self.target.name, "why": str(exc)})
            return self._now() + TIDY_S
        return 0.0

    def _guarding(self) -> contextlib.AbstractAsyncContextManager[None]:
        demand = Demand("the upload of changes", error=BackupTargetError)
        return self._guard.guarding(demand) if self._guard is not None else contextlib.nullcontext()


def _guard_folder(address: str, data: Path) -> DiskGuard | None:
    """Return the guard for a repository that shares the disk of the node's data, which it could fill."""
    if not address.startswith("/") or find_mount(Path(address), read_mounts()).is_remote:
        return None
    try:
        return DiskGuard(data) if Path(address).stat().st_dev == data.stat().st_dev else None
    except OSError:  # restic reports that
        return None
