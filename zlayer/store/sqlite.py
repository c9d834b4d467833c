"""The store of a single server: an SQLite file with one writer thread and a few reader threads."""

import asyncio
from collections.abc import Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Self

from zlayer.base.aio import supervise
from zlayer.base.clock import Clock
from zlayer.config import LoopLimits, StoreLimits
from zlayer.errors import LeaseExpiredError
from zlayer.store.keys import check_key, check_prefix
from zlayer.store.leases import LeaseTable
from zlayer.store.protocol import (
    Compare,
    Delete,
    DeleteResult,
    KeyValue,
    Operation,
    Put,
    RangeResult,
    Revision,
    TxnResult,
    Watch,
    unchanged,
)
from zlayer.store.sqlite_file import FileLock, closed_error, lock_file
from zlayer.store.sqlite_reads import Readers
from zlayer.store.sqlite_transactions import SqliteTransactions, lease_expired
from zlayer.store.sqlite_writer import Writer, compaction_step
from zlayer.store.validation import check_limit, check_ttl, check_txn
from zlayer.store.watches import HubWatch, WatchHub


class SqliteStore:
    """Implements Store, whose methods are described there. The constructor does no I/O; use `async with`, or open and
    close."""

    def __init__(self, path: Path, clock: Clock, limits: StoreLimits, loop_limits: LoopLimits | None = None) -> None:
        self._path = path
        self._limits = limits
        self._loop_limits = loop_limits or LoopLimits()
        self._clock = clock
        self._leases = LeaseTable(clock)
        self._open: _Open | None = None

    async def open(self) -> None:
        """Lock and open the file. Raises AlreadyRunningError, StoreCorruptError, FormatTooNewError,
        StoreUnavailableError."""
        lock = await asyncio.to_thread(lock_file, self._path)
        try:
            ledger = await asyncio.to_thread(SqliteTransactions, self._path)
            self._leases.start(ledger.leases())
        except BaseException:
            lock.release()
            raise
        self._open = _Open(self._path, lock, ledger, self._limits, self._postpone_leases)
        self._open.expiry = asyncio.create_task(
            supervise("lease expiry", self._expire, self._clock, self._loop_limits), name="lease expiry"
        )

    async def close(self) -> None:
        opened, self._open = self._open, None
        if opened is not None:
            await opened.close()

    async def __aenter__(self) -> Self:
        await self.open()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.close()

    @property
    def problem(self) -> str:
        return ""

    @property
    def cluster_epoch(self) -> int:
        """Increases when a backup is restored. Nodes store it, to recognize a restored state."""
        return self._opened.cluster_epoch

    async def raise_cluster_epoch(self) -> int:
        """Start the next epoch, and return it. It is durable when this returns."""
        opened = self._opened
        opened.cluster_epoch = await opened.writer.submit(SqliteTransactions.raise_cluster_epoch)
        return opened.cluster_epoch

    # -- reads ---------------------------------------------------------------------------------------------------------

    async def get(self, key: str) -> KeyValue | None:
        check_key(key, self._limits)
        return await self._opened.readers.get(key)

    async def range(
        self, prefix: str, *, limit: int | None = None, after: str | None = None, revision: Revision | None = None
    ) -> RangeResult:
        check_prefix(prefix, self._limits)
        check_limit(limit)
        return await self._opened.readers.range(prefix, limit, after, revision)

    async def newest(self, prefix: str, limit: int) -> Sequence[KeyValue]:
        check_prefix(prefix, self._limits)
        check_limit(limit)
        return await self._opened.readers.newest(prefix, limit)

    async def revision(self) -> Revision:
        return self._opened.hub.published

    def watch(self, prefix: str, *, from_revision: Revision) -> Watch:
        check_prefix(prefix, self._limits)
        return HubWatch(self._opened.hub, prefix, from_revision)

    # -- writes --------------------------------------------------------------------------------------------------------

    async def txn(
        self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation] = ()
    ) -> TxnResult:
        check_txn(compare, then, orelse, self._limits)
        return await self._opened.writer.submit(lambda ledger: ledger.transact(compare, then, orelse))

    async def put(self, key: str, value: bytes, *, if_revision: Revision | None = None, lease: int = 0) -> bool:
        guards = () if if_revision is None else (unchanged(key, if_revision),)
        return (await self.txn(guards, (Put(key, value, lease),))).succeeded

    async def delete(self, key: str, *, if_revision: Revision | None = None) -> bool:
        guards = () if if_revision is None else (unchanged(key, if_revision),)
        result = await self.txn(guards, (Delete(key),))
        return any(isinstance(response, DeleteResult) and response.deleted > 0 for response in result.responses)

    async def compact(self, revision: Revision) -> None:
        step = compaction_step(self._limits)
        while await self._opened.writer.submit(lambda ledger: ledger.compact(revision, step)):
            pass

    # -- leases --------------------------------------------------------------------------------------------------------

    async def lease_grant(self, ttl_s: float) -> int:
        check_ttl(ttl_s)
        return await self._opened.writer.submit(
            lambda ledger: ledger.grant(ttl_s), lambda lease: self._leases.start([(lease, ttl_s)])
        )

    async def lease_keep(self, lease: int) -> None:
        _ = self._opened
        if not self._leases.keep(lease):
            raise lease_expired(lease)

    async def lease_revoke(self, lease: int) -> None:
        await self._opened.writer.submit(lambda ledger: ledger.revoke(lease), lambda _: self._leases.remove(lease))

    async def leases(self) -> list[tuple[int, float]]:
        """Return all leases with their time to live in seconds."""
        return await self._opened.writer.submit(SqliteTransactions.leases)

    def _postpone_leases(self) -> None:
        """The holders of leases pause after a failed write. A full disk must not make their nodes count as lost."""
        self._leases.postpone(2 * self._loop_limits.pause_cap_s)

    async def _expire(self) -> None:
        """One turn: revoke expired leases, then wait. If revoking fails, the next turn repeats it."""
        for lease in self._leases.expired():
            try:
                await self.lease_revoke(lease)
            except LeaseExpiredError:  # another caller revoked the lease meanwhile
                self._leases.remove(lease)
        await self._leases.wait()

    @property
    def _opened(self) -> "_Open":
        if self._open is None:
            raise closed_error(self._path)
        return self._open


class _Open:
    """Objects that exist only while the store is open."""

    expiry: asyncio.Task[None]

    def __init__(
        self, path: Path, lock: FileLock, ledger: SqliteTransactions, limits: StoreLimits, note_full: Callable[[], None]
    ) -> None:
        self._path = path
        self._lock = lock
        self._ledger = ledger
        self.cluster_epoch = ledger.cluster_epoch
        self.readers = Readers(path, limits)
        self.hub = WatchHub(ledger.revision, self.readers.history, limits)
        self.writer = Writer(path, ledger, limits, self.hub.publish, note_full)

    async def close(self) -> None:
        self.expiry.cancel()
        await asyncio.gather(self.expiry, return_exceptions=True)
        await self.writer.close()
        self.hub.end(lambda: closed_error(self._path))
        await self.readers.close()
        # closed last: the last connection writes the log into the file and deletes it
        await asyncio.to_thread(self._ledger.close)
        self._lock.release()
