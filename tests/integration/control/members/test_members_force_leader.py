"""`zlayer cluster force-leader`: one remaining server continues alone with its data, whether it had a vote or not."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.control.etcd_cluster import Servers, fill, three, two, voters
from rig.waiting import until

from zlayer.base.clock import SteadyClock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.members import command_core, select_store, stop_member, upkeep
from zlayer.control.members.command_core import MemberFiles
from zlayer.control.members.conversion import continue_alone
from zlayer.control.members.local_member import write_member
from zlayer.errors import HostError, StoreCorruptError, StoreUnavailableError
from zlayer.store import KeyValue, OwnStore

CLOCK = SteadyClock()


class RemainingServer:
    """The folders of the remaining server, after all members were killed."""

    def __init__(self, folder: Path) -> None:
        self.config = Config(data_dir=str(folder / "left"), run_dir=str(folder / "run"))
        self.paths = Paths.of(self.config)

    async def after(self, servers: Servers, number: int) -> None:
        """Kill all servers but this one, after it has received every record. `number`: in the order of joining."""
        member = servers.running[number]
        id_ = await servers.wait_until_caught_up(member)
        for server in servers.running:
            if server is not member:
                server.kill()
        member.end()
        self.paths.data.mkdir()
        self.paths.member.symlink_to(member.files.folder)
        write_member(member.files.record, msgspec.structs.replace(member.record, id=f"{id_:x}"))

    async def lead(self) -> None:
        await continue_alone(self.paths, self.config.store)

    @contextlib.asynccontextmanager
    async def store(self) -> AsyncIterator[OwnStore]:
        """Open the store as `zlayer serve` does."""
        store = select_store(self.paths, CLOCK, self.config)
        await store.open()
        try:
            yield store
        finally:
            await store.close()


@pytest.fixture
async def remaining(tmp_path: Path) -> AsyncIterator[RemainingServer]:
    made = RemainingServer(tmp_path)
    yield made
    await stop_member(made.paths, made.config.store)


async def read(store: OwnStore, key: str) -> KeyValue:
    kv = await store.get(key)
    assert kv is not None
    return kv


@pytest.mark.long
async def test_one_of_three_servers_continues_alone(servers: Servers, remaining: RemainingServer) -> None:
    await two(servers)
    await servers.store.put("k", b"1")  # written before the learners have caught up and vote
    await servers.add()
    await servers.until(lambda found: voters(found) == 3 and all(one.answers for one in found))
    before = await servers.store.revision()
    await remaining.after(servers, 1)
    await remaining.lead()
    async with remaining.store() as store:
        kv = await read(store, "k")
        assert (kv.value, await store.revision() > before + 1000) == (b"1", True)
        assert await store.put("k", b"2", if_revision=kv.mod_revision)


async def test_the_second_of_two_servers_continues_alone_with_every_record(
    servers: Servers, remaining: RemainingServer
) -> None:
    """etcd itself can restart a cluster only from a member that votes."""
    store = servers.store
    await two(servers)
    lease = await store.lease_grant(3600)
    for number in range(300):
        await store.put(f"k/{number:03}", b"%d" % number)
    await store.put("leased", b"", lease=lease)
    await store.delete("k/007")
    await store.put("k/008", b"new")
    before = await store.revision()
    await remaining.after(servers, 1)
    await remaining.lead()
    async with remaining.store() as alone:
        found = (await alone.range("k/")).items
        assert [int(kv.key[2:]) for kv in found] == [number for number in range(300) if number != 7]
        assert found[7].value == b"new"
        assert (await read(alone, "leased")).lease > 0
        assert await alone.revision() > before + 1000
        await alone.put("k/007", b"again")


@pytest.mark.long
async def test_a_full_store_continues_alone_and_accepts_writes(
    servers: Servers, remaining: RemainingServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (command_core, upkeep):
        monkeypatch.setattr(module, "QUOTA_BYTES", 16 << 20)
    servers.running[0].kill()
    servers.running[0].start()
    await three(servers)
    with pytest.raises(StoreUnavailableError, match="the store is full"):
        await fill(servers.store, 100)
    await remaining.after(servers, 1)
    await remaining.lead()
    async with remaining.store() as store:
        await store.put("k", b"1")
        assert (await read(store, "large")).version == 1


async def test_an_interrupted_force_leader_is_finished_by_the_next_one(
    servers: Servers, remaining: RemainingServer
) -> None:
    await two(servers)
    await servers.store.put("k", b"1")
    await remaining.after(servers, 1)
    files = MemberFiles(remaining.paths.member)
    copying = asyncio.create_task(remaining.lead())
    await until(lambda: files.former.exists() and files.data.exists())
    copying.cancel()
    await asyncio.wait([copying])
    with pytest.raises(HostError, match="force-leader was interrupted"):
        await select_store(remaining.paths, CLOCK, remaining.config).open()
    await remaining.lead()
    async with remaining.store() as store:
        assert (await read(store, "k")).value == b"1"


async def test_a_damaged_data_file_is_reported_and_left_unchanged(servers: Servers, remaining: RemainingServer) -> None:
    await two(servers)
    await remaining.after(servers, 1)
    files = MemberFiles(remaining.paths.member)
    whole = files.records.read_bytes()
    for damaged in (whole[:8192], b"\0" * 8192 + whole[8192:]):
        files.records.write_bytes(damaged)
        with pytest.raises(StoreCorruptError, match="data file cannot be read"):
            await remaining.lead()
        assert files.records.read_bytes() == damaged
    files.records.write_bytes(whole)
    await remaining.lead()
