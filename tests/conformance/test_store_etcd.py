"""Features of the etcd backend alone: members that join and leave, an offset of revisions, leases by etcd's own
clock."""

import asyncio
import contextlib
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import msgspec
import pytest
from rig.control.pebble import free_ports
from rig.etcd import Etcd
from rig.waiting import DEADLINE_S

from zlayer.base.clock import ManualClock
from zlayer.config import StoreLimits
from zlayer.errors import (
    CompactedError,
    ConflictError,
    LeaseExpiredError,
    StoreCorruptError,
    StoreUnavailableError,
)
from zlayer.store import Compare, Put, SqliteStore, WatchBatch
from zlayer.store.etcd import EtcdStore, copy_records, create_store

LIMITS = StoreLimits()
HASTY = StoreLimits(call_timeout_s=1.0, try_timeout_s=0.3)
FAR = 1_000_000


@pytest.fixture
async def store(etcd: Etcd) -> AsyncIterator[EtcdStore]:
    await etcd.empty()
    async with etcd.store() as opened:
        yield opened


@pytest.fixture
def own_etcd(tmp_path: Path) -> Iterator[Etcd]:
    """For tests that stop etcd."""
    running = Etcd(tmp_path)
    try:
        running.start()
        yield running
    finally:
        running.kill()


async def next_of(store: EtcdStore, prefix: str, start: int) -> WatchBatch:
    async with asyncio.timeout(DEADLINE_S), store.watch(prefix, from_revision=start) as batches:
        return await anext(batches)


# -- leases ------------------------------------------------------------------------------------------------------------


async def test_an_expired_lease_deletes_its_keys_and_cannot_be_kept(store: EtcdStore) -> None:
    lease = await store.lease_grant(0.5)
    await store.txn((), (Put("k/1", b"", lease), Put("k/2", b"", lease), Put("k/free", b"")))
    batch = await next_of(store, "k/", await store.revision() + 1)
    assert [(event.kind, event.kv.key) for event in batch.events] == [("delete", "k/1"), ("delete", "k/2")]
    with pytest.raises(LeaseExpiredError):
        await store.lease_keep(lease)


async def test_many_leases_are_kept_at_once(store: EtcdStore) -> None:
    leases = [await store.lease_grant(60) for _ in range(20)]
    await asyncio.gather(*map(store.lease_keep, leases))
    leaving = [asyncio.create_task(store.lease_keep(lease)) for lease in leases]
    await asyncio.sleep(0)
    for task in leaving[::2]:
        task.cancel()
    results = await asyncio.gather(*leaving, return_exceptions=True)
    assert results[1::2] == [None] * 10


# -- the first revision ------------------------------------------------------------------------------------------------


async def test_an_etcd_without_a_store_is_refused(own_etcd: Etcd) -> None:
    with pytest.raises(StoreCorruptError, match="contains no store"):
        await own_etcd.store().open()
    line = own_etcd.line()
    await create_store(line)
    with pytest.raises(ConflictError):
        await create_store(line)
    await line.close()
    async with own_etcd.store() as store:
        assert await store.revision() == 1


async def test_a_copy_of_a_sqlite_store_continues_its_revisions(own_etcd: Etcd, tmp_path: Path) -> None:
    async with SqliteStore(tmp_path / "old", ManualClock(), LIMITS) as old:
        lease = await old.lease_grant(60)
        for number in range(300):
            await old.put(f"k/{number:03}", b"%d" % number)
        await old.put("leased", b"", lease=lease)
        await old.put("large/1", b"x" * LIMITS.max_value_bytes)
        await old.txn((), [Put(f"large/{number}", b"x" * 200_000) for number in range(2, 7)])
        await old.raise_cluster_epoch()
        before, last = (await old.range("")).items, await old.revision()
        line = own_etcd.line()
        assert await copy_records(old, line, LIMITS) == len(before) == 307
        await line.close()
    async with own_etcd.store() as store:
        found = await store.range("")
        assert [(kv.key, kv.value) for kv in found.items] == [(kv.key, kv.value) for kv in before]
        assert min(kv.mod_revision for kv in found.items) > last
        assert store.cluster_epoch == 2
        kv = await store.get("leased")
        assert kv is not None
        await store.lease_revoke(kv.lease)
        assert await store.get("leased") is None
        for gone in (1, last, last + 1):  # neither the old history nor the copying can be watched
            with pytest.raises(CompactedError):
                await next_of(store, "", gone)
            with pytest.raises(CompactedError):
                await store.range("", revision=gone)


@pytest.mark.parametrize(
    ("guard", "holds"),
    [
        (Compare("a", "mod_revision", "==", 5), False),
        (Compare("none", "mod_revision", "==", FAR - 1), False),
        (Compare("none", "mod_revision", "!=", FAR - 1), True),
        (Compare("none", "mod_revision", "<", 5), True),
        (Compare("a", "mod_revision", "<", FAR - 1), False),
        (Compare("a", "mod_revision", ">", FAR - 1), True),
        (Compare("a", "create_revision", ">", 0), True),
        (Compare("none", "create_revision", ">", 0), False),
        (Compare("none", "create_revision", "==", 0), True),
    ],
)
async def test_revisions_from_before_compare_by_number(etcd: Etcd, guard: Compare, holds: bool) -> None:
    await etcd.empty(revision=FAR)
    async with etcd.store() as store:
        await store.put("a", b"")
        assert (await store.txn([guard], ())).succeeded is holds


async def test_the_epoch_only_grows(store: EtcdStore, etcd: Etcd) -> None:
    async with etcd.store() as other:
        assert (await store.raise_cluster_epoch(), await other.raise_cluster_epoch()) == (2, 3)
    async with etcd.store() as later:
        assert later.cluster_epoch == 3


# -- a member that fails -----------------------------------------------------------------------------------------------


async def test_acknowledged_writes_survive_a_kill_and_watches_continue(own_etcd: Etcd) -> None:
    await own_etcd.empty()
    async with own_etcd.store() as store, store.watch("k", from_revision=2) as batches:
        await store.put("k", b"1")
        assert (await anext(batches)).revision == 2
        waiting = asyncio.create_task(anext(batches))  # type: ignore[arg-type]  # it is a coroutine
        own_etcd.kill()
        own_etcd.start()
        kv = await store.get("k")
        assert kv is not None
        assert (kv.value, await store.put("k", b"2", if_revision=2)) == (b"1", True)
        async with asyncio.timeout(DEADLINE_S):
            assert (await waiting).events[0].kv.value == b"2"


async def test_a_dead_member_is_skipped(etcd: Etcd) -> None:
    await etcd.empty()
    nobody = f"127.0.0.1:{free_ports(1)[0]}"
    async with EtcdStore((nobody, etcd.place), lambda: etcd.tls, LIMITS) as store:
        assert await store.put("k", b"1")
        assert store.client.endpoint == etcd.place


async def test_streams_leave_a_stalled_member_with_the_calls(etcd: Etcd) -> None:
    """A member whose disk hangs keeps its connections, but reports no changes and knows no new leases."""
    await etcd.empty()
    is_stalled, relays = False, []

    async def forward(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.closing(writer):
            while data := await reader.read(65536):
                if not is_stalled:
                    writer.write(data)

    async def relay(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        answers, requests = await asyncio.open_connection(*etcd.place.split(":"))
        relays.extend(map(asyncio.create_task, (forward(reader, requests), forward(answers, writer))))

    async with await asyncio.start_server(relay, "127.0.0.1") as server:
        endpoints = (f"127.0.0.1:{server.sockets[0].getsockname()[1]}", etcd.place)
        async with (
            EtcdStore(endpoints, lambda: etcd.tls, LIMITS) as store,
            store.watch("k", from_revision=2) as changes,
        ):
            await store.put("k", b"1")
            await anext(changes)
            await store.lease_keep(lease := await store.lease_grant(60))
            is_stalled, waiting = True, asyncio.create_task(anext(changes))
            await store.get("k")
            await store.put("k", b"2")
            async with asyncio.timeout(4):  # before gRPC's keepalive, which a real member would answer
                assert (await waiting).events[0].kv.value == b"2"
            async with asyncio.timeout(LIMITS.try_timeout_s * 0.9):
                await store.lease_keep(lease)
        await asyncio.gather(*relays, return_exceptions=True)


async def test_an_unanswered_write_is_reported_as_possibly_done(own_etcd: Etcd) -> None:
    await own_etcd.empty()
    async with own_etcd.store(LIMITS) as store:
        await store.put("k", b"1")
        store.client.limits = HASTY  # only for the calls that get no answer: a busy disk can take longer
        own_etcd.signal(signal.SIGSTOP)
        with pytest.raises(StoreUnavailableError, match="may still be written"):
            await store.put("k", b"2")
        with pytest.raises(StoreUnavailableError, match="does not answer"):
            await store.get("k")
        own_etcd.signal(signal.SIGCONT)


async def test_an_unsent_write_is_not_reported_as_possibly_done(own_etcd: Etcd) -> None:
    await own_etcd.empty()
    async with own_etcd.store(HASTY) as store:
        own_etcd.kill()
        with pytest.raises(StoreUnavailableError) as raised:
            for _ in range(2):  # the first write may use the existing connection
                await store.put("k", b"2")
        assert "the store" in raised.value.what


async def test_a_client_without_a_certificate_of_the_cluster_is_refused(etcd: Etcd, tmp_path: Path) -> None:
    stranger = Etcd(tmp_path)
    tls = msgspec.structs.replace(stranger.tls, authority=etcd.tls.authority)
    with pytest.raises(StoreUnavailableError):
        await EtcdStore((etcd.place,), lambda: tls, HASTY).open()
