"""Watches and leases, on all backends."""

import asyncio
from typing import Any

import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.clock import ManualClock
from zlayer.config import StoreLimits
from zlayer.errors import CompactedError, InvalidError, LeaseExpiredError, StoreUnavailableError
from zlayer.store import FIRST_REVISION, Delete, Put, Store, Watch, WatchBatch

# The etcd backend has its own tests for this (test_store_etcd.py): time by the test's clock, a bounded queue, previous
# versions.
on_sqlite = pytest.mark.parametrize("make_store", ["sqlite"], indirect=True)


async def take(batches: Watch, count: int) -> list[WatchBatch]:
    async with asyncio.timeout(DEADLINE_S):
        return [await anext(batches) for _ in range(count)]


def told(batches: list[WatchBatch]) -> list[tuple[str, str, bytes]]:
    return [(event.kind, event.kv.key, event.kv.value) for batch in batches for event in batch.events]


async def next_revision(store: Store) -> int:
    return await store.revision() + 1


# -- watches -----------------------------------------------------------------------------------------------------------


async def test_a_watch_sees_puts_and_deletes_in_order(store: Store) -> None:
    async with store.watch("k/", from_revision=await next_revision(store)) as batches:
        await store.put("k/1", b"a")
        await store.put("k/1", b"b")
        await store.delete("k/1")
        assert told(await take(batches, 3)) == [("put", "k/1", b"a"), ("put", "k/1", b"b"), ("delete", "k/1", b"")]


async def test_a_watch_sees_its_prefix_only(store: Store) -> None:
    async with store.watch("k/", from_revision=1) as batches:
        for key in ("a", "k", "k0", "k/1", "z", "k/2"):
            await store.put(key, b"")
        assert [key for _, key, _ in told(await take(batches, 2))] == ["k/1", "k/2"]


async def test_a_watch_of_the_empty_prefix_sees_everything(store: Store) -> None:
    await store.put("a", b"")
    await store.put("\U0001f600", b"")
    async with store.watch("", from_revision=1) as batches:
        assert len(told(await take(batches, 2))) == 2


async def test_a_watch_from_the_past_replays_it(store: Store) -> None:
    start = await next_revision(store)
    for value in (b"1", b"2"):
        await store.put("k", value)
    await store.delete("k")
    async with store.watch("k", from_revision=start) as batches:
        assert told(await take(batches, 3)) == [("put", "k", b"1"), ("put", "k", b"2"), ("delete", "k", b"")]


async def test_a_watch_starts_at_its_revision_exactly(store: Store) -> None:
    for value in (b"1", b"2", b"3"):
        await store.put("k", value)
    async with store.watch("k", from_revision=await store.revision() - 1) as batches:
        assert [value for _, _, value in told(await take(batches, 2))] == [b"2", b"3"]


async def test_a_watch_continues_from_history_to_live_events_without_a_gap(store: Store) -> None:
    start = await next_revision(store)
    for number in range(300):
        await store.put("k", b"%d" % number)

    async def write_on() -> None:
        for number in range(300, 400):
            await store.put("k", b"%d" % number)

    async with store.watch("k", from_revision=start) as batches:
        writer = asyncio.create_task(write_on())
        received = await take(batches, 400)
        await writer
    assert [batch.revision for batch in received] == list(range(start, start + 400))
    assert [int(value) for _, _, value in told(received)] == list(range(400))


async def test_a_watch_from_the_future_waits_for_it(store: Store) -> None:
    async with store.watch("k", from_revision=await store.revision() + 3) as batches:
        waiting = asyncio.create_task(take(batches, 1))
        for value in (b"1", b"2", b"3"):
            await store.put("k", value)
        assert told(await waiting) == [("put", "k", b"3")]


async def test_a_txn_is_one_batch_in_the_order_of_its_operations(store: Store) -> None:
    await store.put("k/old", b"")
    start = await next_revision(store)
    result = await store.txn((), (Put("k/z", b"1"), Delete("k/old"), Put("k/a", b"2")))
    async with store.watch("k/", from_revision=start) as batches:
        (batch,) = await take(batches, 1)
    assert batch.revision == result.revision == start
    assert told([batch]) == [("put", "k/z", b"1"), ("delete", "k/old", b""), ("put", "k/a", b"2")]


async def test_a_live_txn_is_one_batch_of_the_watched_part(store: Store) -> None:
    async with store.watch("k/", from_revision=await next_revision(store)) as batches:
        waiting = asyncio.create_task(take(batches, 2))
        await store.put("k/0", b"")
        await store.txn((), (Put("k/1", b""), Put("other", b""), Put("k/2", b"")))
        assert [[event.kv.key for event in batch.events] for batch in await waiting] == [["k/0"], ["k/1", "k/2"]]


async def test_a_prefix_delete_reports_every_key(store: Store) -> None:
    for key in ("k/1", "k/2", "k/3"):
        await store.put(key, b"")
    start = await next_revision(store)
    await store.txn((), [Delete("k/", prefix=True)])
    async with store.watch("k/", from_revision=start) as batches:
        (batch,) = await take(batches, 1)
    assert [(event.kind, event.kv.key) for event in batch.events] == [("delete", f"k/{n}") for n in (1, 2, 3)]


@pytest.mark.parametrize("is_live", [True, False], ids=["live", "history"])
async def test_events_carry_revisions_and_versions(store: Store, is_live: bool) -> None:
    start = await next_revision(store)
    async with store.watch("k", from_revision=start) as batches:
        waiting = asyncio.create_task(take(batches, 3)) if is_live else None
        if waiting:
            await asyncio.sleep(0)  # the watch has caught up with the empty history
        for value in (b"1", b"2"):
            await store.put("k", value)
        await store.delete("k")
        received = await (waiting or take(batches, 3))
    first, second, third = (batch.events[0] for batch in received)
    assert (first.kv.version, first.kv.create_revision, first.kv.mod_revision) == (1, start, start)
    assert (second.kv.version, second.kv.create_revision, second.kv.mod_revision) == (2, start, start + 1)
    assert (third.kv.version, third.kv.create_revision, third.kv.mod_revision) == (0, 0, start + 2)


@on_sqlite
async def test_events_carry_the_previous_version(store: Store) -> None:
    start = await next_revision(store)
    for value in (b"1", b"2"):
        await store.put("k", value)
    await store.delete("k")
    async with store.watch("k", from_revision=start) as batches:
        first, second, third = (batch.events[0] for batch in await take(batches, 3))
    assert (first.previous, second.previous, third.previous) == (None, first.kv, second.kv)


async def test_refused_and_empty_txns_cause_no_event(store: Store) -> None:
    async with store.watch("", from_revision=await next_revision(store)) as batches:
        await store.delete("none")
        await store.put("a", b"", if_revision=77)
        with pytest.raises(LeaseExpiredError):
            await store.put("b", b"", lease=999_999)
        await store.put("c", b"")
        assert told(await take(batches, 1)) == [("put", "c", b"")]


async def test_two_watches_see_the_same(store: Store) -> None:
    start = await next_revision(store)
    async with store.watch("k", from_revision=start) as one, store.watch("k", from_revision=start) as two:
        tasks = [asyncio.create_task(take(one, 20)), asyncio.create_task(take(two, 20))]
        await asyncio.gather(*(store.put(f"k{n}", b"") for n in range(20)))
        assert await tasks[0] == await tasks[1]


async def test_a_watch_continues_after_a_restart(open_store: Any) -> None:
    async with open_store() as store:
        async with store.watch("k", from_revision=await next_revision(store)) as batches:
            await store.put("k", b"1")
            (seen,) = await take(batches, 1)
        await store.put("k", b"2")
        await store.delete("k")
    async with open_store() as store:
        await store.put("k", b"3")
        async with store.watch("k", from_revision=seen.revision + 1) as batches:
            assert told(await take(batches, 3)) == [("put", "k", b"2"), ("delete", "k", b""), ("put", "k", b"3")]


async def test_a_cancelled_watch_leaves_the_store_usable(store: Store) -> None:
    async def follow() -> None:
        async with store.watch("k", from_revision=1) as batches:
            async for _ in batches:
                pass

    task = asyncio.create_task(follow())
    await store.put("k", b"1")
    task.cancel()
    with pytest.raises(asyncio.CancelledError):
        await task
    assert await store.put("k", b"2")


async def test_a_watch_that_is_left_early_leaves_the_store_usable(store: Store) -> None:
    await store.put("k", b"1")
    async with store.watch("k", from_revision=1) as batches:
        async for _ in batches:
            break
    assert await store.put("k", b"2")


async def test_closing_the_store_ends_a_waiting_watch(open_store: Any) -> None:
    async with open_store() as store:
        batches = store.watch("k", from_revision=await next_revision(store))
        waiting = asyncio.create_task(take(batches, 1))
        await asyncio.sleep(0)
    with pytest.raises(StoreUnavailableError):
        await waiting


async def test_a_watch_of_compacted_history_fails(store: Store) -> None:
    for value in (b"1", b"2", b"3"):
        await store.put("k", value)
    now = await store.revision()
    await store.compact(now)
    with pytest.raises(CompactedError):
        async with store.watch("k", from_revision=now - 1) as batches:
            await take(batches, 1)


async def test_a_watch_right_behind_the_compaction_works(store: Store) -> None:
    for value in (b"1", b"2", b"3"):
        await store.put("k", value)
    now = await store.revision()
    await store.compact(now - 1)
    async with store.watch("k", from_revision=now) as batches:
        (batch,) = await take(batches, 1)
    assert told([batch]) == [("put", "k", b"3")]


async def test_a_watch_right_behind_the_compaction_misses_no_delete(store: Store) -> None:
    await store.put("k", b"1")
    await store.delete("k")
    now = await store.revision()
    await store.compact(now)
    with pytest.raises(CompactedError):  # the compaction removed the delete of this revision, so the watch must fail
        async with store.watch("k", from_revision=now) as batches:
            await take(batches, 1)
    async with store.watch("k", from_revision=now + 1) as batches:
        await store.put("k", b"2")
        assert told(await take(batches, 1)) == [("put", "k", b"2")]


@on_sqlite
async def test_a_watch_that_falls_behind_fails_with_compacted(open_store: Any) -> None:
    async with (
        open_store(StoreLimits(watch_queue=8)) as store,
        store.watch("k", from_revision=FIRST_REVISION + 1) as batches,
    ):
        waiting = asyncio.create_task(take(batches, 1))
        await store.put("k", b"0")
        received = await waiting  # the watch is live now; from here on, its reader is too slow
        for number in range(1, 100):
            await store.put("k", b"%d" % number)
        is_told = False
        while not is_told:
            try:
                received += await take(batches, 1)
            except CompactedError:
                is_told = True
    assert [int(value) for _, _, value in told(received)] == list(range(len(received)))


async def test_a_slow_watch_does_not_delay_others(open_store: Any) -> None:
    async with open_store(StoreLimits(watch_queue=8)) as store:
        start = await next_revision(store)
        async with store.watch("k", from_revision=start) as slow, store.watch("k", from_revision=start) as fast:
            waiting = [asyncio.create_task(take(slow, 1)), asyncio.create_task(take(fast, 50))]
            for _ in range(50):
                await store.put("k", b"")
            assert len(await waiting[1]) == 50
            await waiting[0]


async def test_a_txn_larger_than_the_queue_reaches_a_watch_that_waits(open_store: Any) -> None:
    async with (
        open_store(StoreLimits(watch_queue=8)) as store,
        store.watch("k", from_revision=FIRST_REVISION + 1) as batches,
    ):
        waiting = asyncio.create_task(take(batches, 2))
        await store.put("k", b"")
        await store.txn((), [Put(f"k/{number}", b"") for number in range(100)])
        assert len((await waiting)[1].events) == 100


@on_sqlite
async def test_old_history_is_compacted_automatically(open_store: Any) -> None:
    async with open_store(StoreLimits(keep_revisions=20)) as store:
        start = await next_revision(store)
        for number in range(60):
            await store.put("k", b"%d" % number)
        now = await store.revision()
        with pytest.raises(CompactedError):
            async with store.watch("k", from_revision=start) as batches:
                await take(batches, 1)
        async with store.watch("k", from_revision=now - 19) as batches:
            assert len(await take(batches, 20)) == 20


@pytest.mark.parametrize("revision", [0, -1])
async def test_a_watch_from_no_revision_is_refused(store: Store, revision: int) -> None:
    with pytest.raises(InvalidError):
        store.watch("k", from_revision=revision)


# -- leases ------------------------------------------------------------------------------------------------------------


async def expire(store: Store, clock: ManualClock, prefix: str, seconds_s: float) -> WatchBatch:
    """Advance the clock and return the next deletes below the prefix."""
    start = await next_revision(store)
    clock.advance(seconds_s)
    async with store.watch(prefix, from_revision=start) as batches:
        (batch,) = await take(batches, 1)
    assert {event.kind for event in batch.events} == {"delete"}
    return batch


async def test_a_key_names_its_lease(store: Store) -> None:
    lease = await store.lease_grant(10)
    await store.put("k", b"", lease=lease)
    kv = await store.get("k")
    assert kv is not None
    assert kv.lease == lease


async def test_leases_have_ids_of_their_own(store: Store) -> None:
    assert len({await store.lease_grant(10) for _ in range(5)} | {0}) == 6


@on_sqlite
async def test_an_expired_lease_deletes_its_keys_in_one_revision(store: Store, clock: ManualClock) -> None:
    lease = await store.lease_grant(10)
    for key in ("k/2", "k/1"):
        await store.put(key, b"", lease=lease)
    await store.put("k/free", b"")
    before = await store.revision()
    batch = await expire(store, clock, "k/", 10.1)
    assert batch.revision == before + 1
    assert sorted(event.kv.key for event in batch.events) == ["k/1", "k/2"]
    assert [kv.key for kv in (await store.range("k/")).items] == ["k/free"]


@on_sqlite
async def test_a_lease_lives_until_its_time_is_over(store: Store, clock: ManualClock) -> None:
    long, short = await store.lease_grant(20), await store.lease_grant(10)
    await store.put("long", b"", lease=long)
    await store.put("short", b"", lease=short)
    await expire(store, clock, "short", 19.5)
    assert await store.get("long") is not None


@on_sqlite
async def test_a_kept_lease_lives_on(store: Store, clock: ManualClock) -> None:
    kept, left = await store.lease_grant(10), await store.lease_grant(10)
    await store.put("kept", b"", lease=kept)
    await store.put("left", b"", lease=left)
    clock.advance(9)
    await store.lease_keep(kept)
    await expire(store, clock, "left", 2)
    assert await store.get("kept") is not None
    await expire(store, clock, "kept", 9)


@on_sqlite
async def test_an_expired_lease_cannot_be_kept(store: Store, clock: ManualClock) -> None:
    lease = await store.lease_grant(10)
    clock.advance(10.1)
    with pytest.raises(LeaseExpiredError):
        await store.lease_keep(lease)


async def test_revoking_a_lease_deletes_its_keys(store: Store) -> None:
    lease = await store.lease_grant(10)
    await store.put("k", b"", lease=lease)
    await store.lease_revoke(lease)
    assert await store.get("k") is None
    with pytest.raises(LeaseExpiredError):
        await store.lease_keep(lease)
    with pytest.raises(LeaseExpiredError):
        await store.lease_revoke(lease)
    with pytest.raises(LeaseExpiredError):
        await store.put("k", b"", lease=lease)


async def test_revoking_a_lease_without_keys_raises_no_revision(store: Store) -> None:
    before = await store.revision()
    await store.lease_revoke(await store.lease_grant(10))
    assert await store.revision() == before


async def test_a_put_without_the_lease_frees_the_key_from_it(store: Store) -> None:
    lease = await store.lease_grant(10)
    await store.put("k", b"1", lease=lease)
    await store.put("k", b"2")
    await store.lease_revoke(lease)
    assert await store.get("k") is not None


async def test_a_put_with_another_lease_moves_the_key(store: Store) -> None:
    one, two = await store.lease_grant(10), await store.lease_grant(10)
    await store.put("k", b"1", lease=one)
    await store.put("k", b"2", lease=two)
    await store.lease_revoke(one)
    assert await store.get("k") is not None
    await store.lease_revoke(two)
    assert await store.get("k") is None


async def test_a_key_deleted_and_made_again_is_free_of_its_lease(store: Store) -> None:
    lease = await store.lease_grant(10)
    await store.put("k", b"1", lease=lease)
    await store.delete("k")
    await store.put("k", b"2")
    await store.lease_revoke(lease)
    assert await store.get("k") is not None


async def test_an_unknown_lease_is_refused(store: Store) -> None:
    for call in (store.lease_keep(12345), store.lease_revoke(12345), store.put("k", b"", lease=12345)):
        with pytest.raises(LeaseExpiredError):
            await call


@on_sqlite
async def test_a_lease_has_its_whole_time_again_after_a_restart(open_store: Any, clock: ManualClock) -> None:
    async with open_store() as store:
        lease = await store.lease_grant(10)
        await store.put("k", b"", lease=lease)
        clock.advance(9)
    clock.advance(100)  # the lease could not be renewed while the store was down
    async with open_store() as store:
        clock.advance(9)
        await store.lease_keep(lease)
        await expire(store, clock, "k", 10.1)


@pytest.mark.parametrize("ttl_s", [0, -1, float("nan"), float("inf")])
async def test_a_lease_of_no_length_is_refused(store: Store, ttl_s: float) -> None:
    with pytest.raises(InvalidError):
        await store.lease_grant(ttl_s)
