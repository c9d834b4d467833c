"""Several servers of one cluster in one process. Each has its own connection to the store, which can hang or fail.

A hanging connection simulates a server after SIGSTOP: its reads, writes and lease renewals are delayed, and all of them
are sent when it continues.
"""

import asyncio
import contextlib
import random
from collections.abc import AsyncIterator, Sequence
from types import TracebackType
from typing import Any, Self

from rig.waiting import DEADLINE_S
from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock
from zlayer.config import Config
from zlayer.daemon.cluster.leader import run_deciding_loops
from zlayer.errors import StoreUnavailableError
from zlayer.store import (
    LEADER,
    Compare,
    Election,
    KeyValue,
    Operation,
    RangeResult,
    Revision,
    Store,
    Tables,
    TxnResult,
    Watch,
    WatchBatch,
    WatchCache,
)


class Line:
    """One server's access to the store."""

    def __init__(self, store: Store, chance: random.Random) -> None:
        self._store = store
        self._chance = chance
        self.may_continue = asyncio.Event()
        self.may_continue.set()
        self._sent: set[asyncio.Task[TxnResult]] = set()
        self.hangs_at_write = False  # hang at the next write, after the server has made its decision
        self.has_stopped = asyncio.Event()
        self.breaks = 0.0  # probability that the answer to a write is lost

    async def get(self, key: str) -> KeyValue | None:
        await self.may_continue.wait()
        return await self._store.get(key)

    async def range(self, prefix: str, **how: Any) -> RangeResult:
        await self.may_continue.wait()
        return await self._store.range(prefix, **how)

    async def newest(self, prefix: str, limit: int) -> Sequence[KeyValue]:
        await self.may_continue.wait()
        return await self._store.newest(prefix, limit)

    async def txn(
        self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation] = ()
    ) -> TxnResult:
        if self.hangs_at_write:
            self.hangs_at_write = False
            self.may_continue.clear()
            self.has_stopped.set()
        sent = asyncio.create_task(self._arrive(compare, then, orelse))
        self._sent.add(sent)
        sent.add_done_callback(self._forget)
        result = await asyncio.shield(sent)  # a sent write arrives, even if its sender is cancelled
        if self._chance.random() < self.breaks:
            raise StoreUnavailableError("the answer to a write was lost")
        return result

    async def _arrive(
        self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation]
    ) -> TxnResult:
        await self.may_continue.wait()
        return await self._store.txn(compare, then, orelse)

    async def settled(self) -> None:
        """Wait until all sent writes have arrived."""
        async with asyncio.timeout(DEADLINE_S):
            while self._sent:
                await asyncio.wait(set(self._sent))

    def _forget(self, sent: asyncio.Task[TxnResult]) -> None:
        self._sent.discard(sent)
        if not sent.cancelled():
            sent.exception()  # marks the exception as retrieved

    def watch(self, prefix: str, *, from_revision: Revision) -> Watch:
        return _Watch(self, self._store.watch(prefix, from_revision=from_revision))

    async def lease_grant(self, ttl_s: float) -> int:
        await self.may_continue.wait()
        return await self._store.lease_grant(ttl_s)

    async def lease_keep(self, lease: int) -> None:
        await self.may_continue.wait()
        await self._store.lease_keep(lease)

    async def lease_revoke(self, lease: int) -> None:
        await self.may_continue.wait()
        await self._store.lease_revoke(lease)


class _Watch:
    def __init__(self, line: Line, watch: Watch) -> None:
        self._line = line
        self._watch = watch

    async def __aenter__(self) -> Self:
        await self._watch.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self._watch.__aexit__(kind, error, trace)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> WatchBatch:
        batch = await self._watch.__anext__()
        await self._line.may_continue.wait()
        return batch


class ServerProcess:
    """The leader election and the controllers of one server. They run inside `running`, until the task is killed."""

    def __init__(self, node: str, store: Store, config: Config, chance: random.Random) -> None:
        self.line = Line(store, chance)
        self._clock = SteadyClock()
        self._config = config
        tables = Tables(self.line)  # type: ignore[arg-type]
        self._cache = WatchCache(self.line, tables.watched, self._clock, config.store, config.loop)  # type: ignore[arg-type]
        self.election = Election(
            node,
            tables.leader,
            LEADER,
            self.line,  # type: ignore[arg-type]
            self._cache,
            self._clock,
            config.leader.lease_s,
        )

    async def _decide(self, store: Store) -> None:
        await run_deciding_loops(store, self._cache, self._clock, self._config, {})

    async def _lead(self) -> None:
        await self.election.hold(self._decide)

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Self]:
        loops = {"leader": supervise("leader", self._lead, self._clock, self._config.loop), "cache": self._cache.run()}
        tasks = [asyncio.create_task(work, name=name) for name, work in loops.items()]
        try:
            yield self
        finally:
            self.line.may_continue.set()
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
