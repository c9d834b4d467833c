"""One process at a time is the leader, and a former leader cannot write: on all backends."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.aio import supervise
from zlayer.base.clock import ManualClock, SteadyClock
from zlayer.config import LoopLimits, StoreLimits
from zlayer.errors import InvalidError, LeaseExpiredError, StoreUnavailableError
from zlayer.model.election import LeaderRecord
from zlayer.store import LEADER, Compare, Delete, Election, Operation, Put, Store, Tables, TxnResult, WatchCache
from zlayer.store.guarded import GuardedStore

LOOP = LoopLimits(pause_s=0.02)
LEASE_S = 60.0


class Process:
    """One server. `terms` contains the store of each term that it led."""

    def __init__(self, store: Store, node: str, clock: ManualClock | None = None, *, is_alone: bool = False) -> None:
        tables = Tables(store)
        self.clock = clock or ManualClock()
        self.cache = WatchCache(store, tables.watched, SteadyClock(), StoreLimits(), LOOP)
        self.election: Election[LeaderRecord] = Election(
            node, tables.leader, LEADER, store, self.cache, self.clock, LEASE_S, is_alone=is_alone
        )
        self.terms: list[Store] = []
        self.leads = asyncio.Event()
        self.is_over = asyncio.Event()

    async def work(self, store: Store) -> None:
        self.terms.append(store)
        self.leads.set()
        try:
            await asyncio.Event().wait()
        finally:
            self.leads.clear()
            self.is_over.set()

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["Process"]:
        async with asyncio.timeout(DEADLINE_S), asyncio.TaskGroup() as group:
            cache = group.create_task(self.cache.run())
            leader = group.create_task(supervise("leader", lambda: self.election.hold(self.work), SteadyClock(), LOOP))
            try:
                yield self
            finally:
                leader.cancel()
                cache.cancel()


class Uncertain:
    """A store whose connection breaks before the answer to a write."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self.is_broken = False

    def __getattr__(self, name: str) -> object:
        return getattr(self._store, name)

    async def txn(
        self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation] = ()
    ) -> TxnResult:
        result = await self._store.txn(compare, then, orelse)
        if self.is_broken:
            self.is_broken = False
            raise StoreUnavailableError("no answer")
        return result


async def test_the_next_process_leads_when_the_leader_resigns(store: Store) -> None:
    second = Process(store, "n2")
    async with Process(store, "n1").running() as first:
        await first.leads.wait()
        async with second.running():
            await second.cache.reached(await store.revision())
            assert (second.election.is_held, second.election.is_elsewhere, first.election.is_elsewhere) == (
                False,
                True,
                False,
            )
    async with second.running():
        await second.leads.wait()


async def test_a_restarted_process_of_the_same_node_leads_immediately(store: Store) -> None:
    tables = Tables(store)
    lease = await store.lease_grant(LEASE_S)
    await tables.leader.put(LEADER, LeaderRecord(holder="n1", since=0.0), lease=lease)
    async with Process(store, "n1").running() as again:
        await again.leads.wait()


async def test_another_node_waits_until_the_lease_of_a_killed_leader_expires(store: Store) -> None:
    tables = Tables(store)
    lease = await store.lease_grant(LEASE_S)
    await tables.leader.put(LEADER, LeaderRecord(holder="n1", since=0.0), lease=lease)
    async with Process(store, "n2").running() as other:
        await other.cache.reached(await store.revision())
        assert not other.election.is_held
        await store.lease_revoke(lease)
        await other.leads.wait()


async def test_the_only_user_of_a_store_leads_immediately(store: Store) -> None:
    await Tables(store).leader.put(LEADER, LeaderRecord(holder="n1", since=0.0))
    async with Process(store, "n2", is_alone=True).running() as other:
        await other.leads.wait()


async def test_a_deposed_leader_writes_nothing_and_its_work_ends(store: Store) -> None:
    async with Process(store, "n1").running() as first:
        await first.leads.wait()
        term = first.terms[0]
        assert await term.put("decided", b"1")
        await Tables(store).leader.put(LEADER, LeaderRecord(holder="n2", since=0.0))
        for write in (term.put("decided", b"2"), term.delete("decided"), term.txn((), (Delete("decided"),))):
            with pytest.raises(LeaseExpiredError):
                await write
        found = await store.get("decided")
        assert found is not None
        assert found.value == b"1"
        await first.is_over.wait()
        assert len(first.terms) == 1


async def test_a_term_that_is_over_writes_nothing_in_the_next_one(store: Store) -> None:
    async with Process(store, "n1").running() as first:
        await first.leads.wait()
        await Tables(store).leader.delete(LEADER)
        await first.is_over.wait()
        await first.leads.wait()
        with pytest.raises(LeaseExpiredError):
            await first.terms[0].put("decided", b"1")
        assert await first.terms[-1].put("decided", b"2")


async def test_a_failed_compare_of_the_caller_does_not_end_the_term(store: Store) -> None:
    async with Process(store, "n1").running() as first:
        await first.leads.wait()
        assert not await first.terms[0].put("decided", b"1", if_revision=7)
        assert first.election.is_held


async def test_a_clock_that_jumps_over_the_lease_ends_the_term(store: Store) -> None:
    """After a pause, the process cannot know whether another process leads now."""
    async with Process(store, "n1").running() as first:
        await first.leads.wait()
        first.clock.advance(LEASE_S)
        # wakes the election, as its own timer would
        await Tables(store).leader.put("other", LeaderRecord(holder="", since=0.0))
        await first.is_over.wait()
        await first.leads.wait()


async def test_an_unknown_write_result_starts_a_new_term_with_the_current_state(store: Store) -> None:
    line = Uncertain(store)
    async with Process(line, "n1").running() as first:  # type: ignore[arg-type]
        await first.leads.wait()
        line.is_broken = True
        with pytest.raises(StoreUnavailableError):
            await first.terms[0].put("deployments/x", b"{}")
        written = await store.revision()
        await first.is_over.wait()
        await first.leads.wait()
        assert first.cache.revision >= written


async def test_an_else_branch_that_writes_is_refused(store: Store) -> None:
    guarded = GuardedStore(store, "leader", 0, lambda: None, is_alone=True)
    with pytest.raises(InvalidError):
        await guarded.txn((), (), (Put("decided", b"1"),))
