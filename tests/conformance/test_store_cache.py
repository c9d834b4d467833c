"""The watch cache follows all backends, and keeps the last known state while the store fails."""

import asyncio
import logging
import time
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import msgspec
import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.clock import ManualClock, SteadyClock
from zlayer.config import LoopLimits, StoreLimits
from zlayer.errors import RecordUnreadableError, StoreUnavailableError
from zlayer.store import Delete, Put, Records, SqliteStore, Store, WatchCache, pacing_core

FAST = LoopLimits(pause_s=0.01, pause_cap_s=0.02)


class Shop(msgspec.Struct, frozen=True):
    name: str


class CachedTables:
    """Two tables and a cache that follows them."""

    def __init__(self, store: Store, limits: StoreLimits) -> None:
        self.shops = Records(store, "shops", Shop)
        self.names = Records(store, "names", str)
        self.cache = WatchCache(store, (self.shops, self.names), SteadyClock(), limits, FAST)

    def shop_names(self) -> dict[str, str]:
        return {key[0]: record.value.name for key, record in self.cache.snapshot(self.shops).items()}

    async def until(self, condition: Callable[[], bool]) -> None:
        woken = self.cache.changed()
        async with asyncio.timeout(DEADLINE_S):
            while not condition():
                await woken.wait()


@asynccontextmanager
async def following(store: Store, limits: StoreLimits | None = None) -> AsyncIterator[CachedTables]:
    cached = CachedTables(store, limits or StoreLimits())
    async with asyncio.TaskGroup() as group:
        task = group.create_task(cached.cache.run())
        try:
            await cached.until(lambda: not cached.cache.is_stale)
            yield cached
        finally:
            task.cancel()


async def test_a_cache_that_never_listed_does_not_look_empty(store: Store) -> None:
    cached = CachedTables(store, StoreLimits())
    assert cached.cache.is_stale
    with pytest.raises(StoreUnavailableError):
        cached.cache.snapshot(cached.shops)


async def test_a_cache_of_an_empty_store_is_empty(store: Store) -> None:
    async with following(store) as cached:
        assert (cached.shop_names(), cached.cache.revision) == ({}, await store.revision())


async def test_a_cache_holds_what_was_there_before(store: Store) -> None:
    await Records(store, "shops", Shop).put("a", Shop("old"))
    async with following(store) as cached:
        assert cached.shop_names() == {"a": "old"}
        assert cached.cache.snapshot(cached.shops)[("a",)] == (await cached.shops.list()).items[0]


async def test_a_cache_lists_in_pages(store: Store) -> None:
    for number in range(10):
        await Records(store, "shops", Shop).put(f"{number}", Shop("x"))
    async with following(store, StoreLimits(list_page=3)) as cached:
        assert len(cached.shop_names()) == 10


async def test_a_cache_follows_puts_and_deletes(store: Store) -> None:
    async with following(store) as cached:
        await cached.shops.put("a", Shop("1"))
        await cached.shops.put("b", Shop("1"))
        await cached.shops.put("a", Shop("2"))
        await cached.shops.delete("b")
        await cached.cache.reached(await store.revision())
        assert cached.shop_names() == {"a": "2"}


async def test_waiting_for_a_missing_change_fails_after_the_timeout(store: Store) -> None:
    """Simulates that another member of the store took the change and this one received no events."""
    async with following(store, StoreLimits(call_timeout_s=0.2)) as cached:
        with pytest.raises(StoreUnavailableError, match="has not received it yet"):
            await cached.cache.reached(await store.revision() + 1)


async def test_both_tables_move_in_one_step(store: Store) -> None:
    async with following(store) as cached:
        for number in range(20):
            await store.txn((), (cached.shops.op_put("a", Shop(f"{number}")), cached.names.op_put("a", f"{number}")))
            await asyncio.sleep(0)
            shop, name = cached.cache.snapshot(cached.shops), cached.cache.snapshot(cached.names)
            assert [record.value.name for record in shop.values()] == [record.value for record in name.values()]


async def test_a_snapshot_does_not_change_afterwards(store: Store) -> None:
    async with following(store) as cached:
        await cached.shops.put("a", Shop("1"))
        await cached.cache.reached(await store.revision())
        before = cached.cache.snapshot(cached.shops)
        await cached.shops.put("a", Shop("2"))
        await cached.cache.reached(await store.revision())
        assert before[("a",)].value == Shop("1")
        assert cached.shop_names() == {"a": "2"}


async def test_a_wake_up_is_for_its_tables_only(store: Store) -> None:
    async with following(store) as cached:
        woken = cached.cache.changed(cached.names)
        await cached.shops.put("a", Shop("1"))
        await cached.cache.reached(await store.revision())
        assert not await woken.wait(timeout_s=0)
        await cached.names.put("a", "1")
        assert await woken.wait(timeout_s=10)


async def test_a_cache_that_fell_behind_lists_again(open_store: Any) -> None:
    limits = StoreLimits(watch_queue=4)
    async with open_store(limits) as store, following(store, limits) as cached:
        await cached.shops.put("gone", Shop("x"))
        await asyncio.gather(
            *(cached.shops.put(f"{number}", Shop("x")) for number in range(100)), cached.shops.delete("gone")
        )
        expected = {f"{number}" for number in range(100)}
        await cached.until(lambda: cached.shop_names().keys() == expected)


async def test_a_record_that_does_not_decode_does_not_count_as_deleted(store: Store) -> None:
    async with following(store) as cached:
        await cached.shops.put("good", Shop("1"))
        await store.put("shops/bad", b"garbage")
        await cached.cache.reached(await store.revision())
        with pytest.raises(RecordUnreadableError, match="shops/bad"):
            cached.cache.snapshot(cached.shops)
        assert list(cached.cache.unreadable(cached.shops)) == [("bad",)]
        assert list(cached.cache.snapshot(cached.shops, partial=True)) == [("good",)]
        assert cached.cache.snapshot(cached.names) == {}
        await cached.shops.put("bad", Shop("mended"))
        await cached.cache.reached(await store.revision())
        assert cached.shop_names() == {"good": "1", "bad": "mended"}


async def test_a_record_that_does_not_decode_at_the_start_is_reported(store: Store) -> None:
    await store.put("shops/bad", b"garbage")
    async with following(store) as cached:
        with pytest.raises(RecordUnreadableError, match="shops/bad"):
            cached.cache.snapshot(cached.shops)


async def test_a_prefix_delete_empties_the_table(store: Store) -> None:
    async with following(store) as cached:
        await store.txn((), [Put("shops/a", cached.shops.encode(Shop("1"))), Put("other", b"")])
        await store.txn((), [Delete("shops/", prefix=True)])
        await cached.cache.reached(await store.revision())
        assert cached.shop_names() == {}


# -- a failing store: needs a backend that can be closed and opened again with the same object -------------------------


async def test_the_last_known_state_remains_while_the_store_is_unavailable(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.CRITICAL)
    store = SqliteStore(tmp_path / "store.sqlite", ManualClock(), StoreLimits())
    async with store, following(store) as cached:
        await cached.shops.put("a", Shop("1"))
        await cached.cache.reached(await store.revision())
        await store.close()
        await cached.until(lambda: cached.cache.is_stale)
        assert cached.shop_names() == {"a": "1"}
        await store.open()
        await cached.until(lambda: not cached.cache.is_stale)
        await cached.shops.put("a", Shop("2"))
        await cached.cache.reached(await store.revision())
        assert cached.shop_names() == {"a": "2"}


class Turns(logging.Handler):
    """Counts the failed turns of the cache whose reason is an older revision of the store."""

    def __init__(self) -> None:
        super().__init__()
        self.refused = asyncio.Event()

    def emit(self, record: logging.LogRecord) -> None:
        if "is older than before" in getattr(record, "why", ""):
            self.refused.set()


async def test_a_store_that_went_back_in_time_is_not_followed(tmp_path: Path) -> None:
    store = SqliteStore(tmp_path / "store.sqlite", ManualClock(), StoreLimits())
    turns = Turns()
    logging.getLogger("zlayer.base.aio").addHandler(turns)
    try:
        async with store, following(store) as cached:
            for _ in range(3):
                await cached.shops.put("a", Shop("1"))
            await cached.cache.reached(await store.revision())
            before = cached.cache.revision
            await store.close()
            (tmp_path / "store.sqlite").unlink()
            await store.open()
            async with asyncio.timeout(DEADLINE_S):
                await turns.refused.wait()
            assert (cached.cache.is_stale, cached.cache.revision, cached.shop_names()) == (True, before, {"a": "1"})
    finally:
        logging.getLogger("zlayer.base.aio").removeHandler(turns)


async def test_many_changes_of_a_large_table_share_wake_ups(store: Store, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacing_core, "COST_PER_RECORD_S", 0.25)  # four records count as a large table
    async with following(store) as cached:
        woken, wakeups, begun = cached.cache.changed(cached.shops), 0, time.monotonic()
        for number in range(40):
            await cached.shops.put(f"shop-{number}", Shop("new"))
            await cached.cache.reached(await store.revision())
            assert len(cached.shop_names()) == number + 1  # writers see their changes at once
            wakeups += (has_woken := await woken.wait(0.001))
        assert wakeups <= 7 + (time.monotonic() - begun)  # the allowance, then one each second
        assert has_woken or await woken.wait(10)
