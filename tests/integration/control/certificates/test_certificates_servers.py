"""The sealing keys of several servers: a new server gets them, all servers rotate them together, and an absent server
catches up."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.waiting import DEADLINE_S

from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock
from zlayer.config import Config, LoopLimits
from zlayer.control.certificates import Certificates, secret_sealer
from zlayer.errors import ConflictError, SealError
from zlayer.model.cluster import NodeKeyRecord, NodeRole
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealed
from zlayer.security.keys import KeyringFile, SealingKey, load_server_key, new_key, open_keyring_copy
from zlayer.store import SqliteStore, Store, Tables, WatchCache

CONFIG = Config(loop=LoopLimits(pause_s=0.05))


class Server:
    """A server with its own disk."""

    def __init__(self, name: str, store: Store, folder: Path) -> None:
        self.node = NodeId(name)
        self.tables = Tables(store)
        self.cache = WatchCache(store, self.tables.watched, SteadyClock(), CONFIG.store, CONFIG.loop)
        self.file = KeyringFile(folder / name / "sealing.keys")
        self.node_key = KeyringFile(folder / name / "node.keys")
        clock = SteadyClock()
        self.certificates = Certificates(name, store, self.tables, self.cache, self.file, clock, CONFIG)

    @property
    def keys(self) -> list[str]:
        """The server's sealing keys, the current one first."""
        return [key for key, _ in self.certificates.sealer.keys] if self.certificates.sealer.is_open else []

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator["Server"]:
        record = NodeRecord(id=self.node, name=self.node, version="0", cpu_millicores=1, memory_bytes=1, role="server")
        await self.tables.nodes.put(self.node, record)
        await self.certificates.open()
        turn = self.certificates.sealer.turn
        tasks = [
            asyncio.create_task(self.cache.run()),
            asyncio.create_task(supervise("sealing keys", turn, SteadyClock(), CONFIG.loop)),
        ]
        try:
            await asyncio.wait_for(self.cache.reached(1), DEADLINE_S)
            yield self
        finally:
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)

    async def until(self, keys: list[str]) -> None:
        """Wait until the server has exactly these keys."""
        changed = self.cache.changed()
        async with asyncio.timeout(DEADLINE_S):
            while self.keys != keys:
                await changed.wait(0.05)

    async def wait_until_published(self) -> None:
        """Wait until the other servers can read which keys this one has."""
        changed = self.cache.changed(self.tables.server_keys)
        async with asyncio.timeout(DEADLINE_S):
            while True:
                found = self.cache.snapshot(self.tables.server_keys).get((self.node,))
                if found is not None and found.value.taken:
                    return
                await changed.wait()

    def opens(self, sealed: Sealed) -> bool:
        return self.certificates.sealer.unseal(sealed, "place") == b"word"

    def sealed(self) -> Sealed:
        return self.certificates.sealer.seal(b"word", "place")


@pytest.fixture
async def store(tmp_path: Path) -> AsyncIterator[Store]:
    async with SqliteStore(tmp_path / "store.db", SteadyClock(), CONFIG.store) as opened:
        yield opened


async def admit(joined: Server, by: Server, role: NodeRole = "server") -> None:
    """Write the records and keys that `zlayer join` leaves on both sides."""
    key = new_key(0.0)
    joined.node_key.take(key)
    place = place_of(by.tables.node_keys.store_key(joined.node), "key")
    record = NodeKeyRecord(key=by.certificates.sealer.seal(key.secret, place), made_at=0.0)
    await by.tables.node_keys.put(joined.node, record)
    node = NodeRecord(id=joined.node, name=joined.node, version="0", cpu_millicores=1, memory_bytes=1, role=role)
    await by.tables.nodes.put(joined.node, node)


async def test_a_single_server_writes_no_key_record(store: Store, tmp_path: Path) -> None:
    async with Server("n1", store, tmp_path).running() as first:
        await first.certificates.rotate_keys()
        assert len(first.keys) == 2
        assert (await first.tables.server_keys.list()).items == ()


async def test_a_new_server_gets_the_keys_and_keeps_them(store: Store, tmp_path: Path) -> None:
    async with Server("n1", store, tmp_path).running() as first:
        second = Server("n2", store, tmp_path)
        await admit(second, first)
        async with second.running():
            await second.until(first.keys)
            assert second.opens(first.sealed())
            assert first.opens(second.sealed())
    async with Server("n2", store, tmp_path).running() as again:  # without the server that sent the keys
        assert again.keys == first.keys


async def test_a_new_server_with_an_empty_cache_suggests_no_reset(store: Store, tmp_path: Path) -> None:
    async with Server("n1", store, tmp_path).running() as first:
        second = Server("n2", store, tmp_path)
        await admit(second, first)
        await second.certificates.open()
        assert "does not have the sealing keys yet" in second.certificates.sealer.problem
        assert "keys reset" not in second.certificates.sealer.problem


async def test_every_server_opens_what_another_seals_after_a_rotation(store: Store, tmp_path: Path) -> None:
    async with Server("n1", store, tmp_path).running() as first:
        second = Server("n2", store, tmp_path)
        await admit(second, first)
        async with second.running():
            await second.until(first.keys)
            old = second.sealed()
            await first.certificates.rotate_keys()
            assert second.opens(first.sealed())
            await second.until(first.keys)
            assert len(second.keys) == 2
            assert first.opens(old)
            await second.certificates.rotate_keys()
            await first.until(second.keys)


@pytest.mark.parametrize("is_rotation", [False, True])
async def test_only_another_rotation_stops_a_rotation(store, tmp_path, monkeypatch, is_rotation) -> None:
    monkeypatch.setattr(secret_sealer, "DISTRIBUTION_TIMEOUT_S", 0.1)
    async with Server("n1", store, tmp_path).running() as first:
        second, records, write = Server("n2", store, tmp_path), first.tables.server_keys, first.cache.write
        await admit(second, first)

        async def write_after_the_second_server(*arguments):
            monkeypatch.setattr(first.cache, "write", write)
            if is_rotation:
                await second.certificates.rotate_keys()
            else:  # as when it confirms its keys
                await records.put("n2", (await records.get("n2")).value)
            return await write(*arguments)

        async with second.running():
            await second.wait_until_published()
            monkeypatch.setattr(first.cache, "write", write_after_the_second_server)
            with pytest.raises(ConflictError) if is_rotation else contextlib.nullcontext():
                await first.certificates.rotate_keys()
            await (first.until(second.keys) if is_rotation else second.until(first.keys))
            assert len(first.keys) == len(second.keys) == 2


async def test_a_server_that_missed_two_rotations_catches_up(
    store: Store, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(secret_sealer, "DISTRIBUTION_TIMEOUT_S", 0.1)
    monkeypatch.setattr(secret_sealer, "RETIRE_AFTER_S", 0.0)
    async with Server("n1", store, tmp_path).running() as first:
        second = Server("n2", store, tmp_path)
        await admit(second, first)
        async with second.running():
            await second.until(first.keys)
        await first.certificates.rotate_keys()
        await first.certificates.rotate_keys()
        assert len(first.keys) == 3  # no key is retired while an absent server has no newer one
        again = Server("n2", store, tmp_path)
        async with again.running():
            assert again.opens(first.sealed())
            await first.until(first.keys[:1])
            await again.until(first.keys)


async def test_old_keys_and_the_store_do_not_open_what_is_sealed_after_a_rotation(store: Store, tmp_path: Path) -> None:
    """Keys are rotated because they may have leaked."""
    async with Server("n1", store, tmp_path).running() as first:
        second = Server("n2", store, tmp_path)
        await admit(second, first)
        async with second.running():
            await second.until(first.keys)
            seen, records = first.file.load(), first.tables
            found = await records.node_keys.get("n2")
            assert found.value is not None
            place = place_of(records.node_keys.store_key("n2"), "key")
            node_key = SealingKey(secret=seen.unseal(found.value.key, place))
            await first.certificates.rotate_keys()
            with pytest.raises(SealError):
                seen.unseal(first.sealed(), "place")
            server = await records.server_keys.get("n2")
            assert server.value is not None
            place = place_of(records.server_keys.store_key("n2"), "copy")
            with pytest.raises(SealError):
                open_keyring_copy(server.value.copy, load_server_key(tmp_path / "thief.key"), node_key, place)


async def test_a_worker_gets_no_sealing_keys(store: Store, tmp_path: Path) -> None:
    async with Server("n1", store, tmp_path).running() as first:
        worker = Server("n2", store, tmp_path)
        await admit(worker, first, "worker")
        second = Server("n3", store, tmp_path)
        await admit(second, first)
        async with second.running():
            await second.until(first.keys)
        assert [record.key for record in (await first.tables.server_keys.list()).items] == [("n1",), ("n3",)]


async def test_keys_that_another_server_still_has_are_not_reset(store: Store, tmp_path: Path) -> None:
    async with Server("n1", store, tmp_path).running() as first:
        second = Server("n2", store, tmp_path)
        await admit(second, first)
        async with second.running():
            await second.until(first.keys)
            await second.wait_until_published()
    for name in ("sealing.keys", "server.key"):
        (tmp_path / "n1" / name).unlink()
    async with Server("n1", store, tmp_path).running() as robbed:
        assert robbed.keys == []
        with pytest.raises(ConflictError, match="other servers have them"):
            await robbed.certificates.reset_keys()
        async with Server("n2", store, tmp_path).running() as second:
            await robbed.until(second.keys)
