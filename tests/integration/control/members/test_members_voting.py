"""Members of one store, as real processes: joining, voting, leaving, the effect of one failure, and defragmentation."""

import asyncio
import contextlib
import time

import pytest
from rig.control.etcd_cluster import Servers, fill, three, two, voters, write_on
from rig.etcd import HASTE
from rig.waiting import DEADLINE_S

from zlayer.config import StoreLimits
from zlayer.control.members import command_core, upkeep, voters_core
from zlayer.control.members.upkeep import Upkeep, add_member, list_members
from zlayer.control.members.view import view_of
from zlayer.control.members.voters_core import count_spare_servers
from zlayer.errors import ConflictError, StoreUnavailableError
from zlayer.model.election import LeaderRecord
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord
from zlayer.store import LEADER, Tables


@pytest.mark.long
async def test_three_servers_vote_and_one_may_fail(servers: Servers) -> None:
    await servers.add()
    found = await servers.until(lambda found: len(found) == 2 and all(one.answers for one in found))
    assert (voters(found), count_spare_servers(found)) == (1, 0)
    await servers.add()
    found = await servers.until(lambda found: voters(found) == 3 and all(one.answers for one in found))
    assert count_spare_servers(found) == 1
    (decides,) = (one.node for one in found if one.is_leader)
    await Tables(servers.store).leader.put(LEADER, LeaderRecord(holder=decides, since=0.0))
    found = await servers.until(lambda found: any(one.is_leader and one.node != decides for one in found))
    leader = next(each for each in servers.running for one in found if one.is_leader and one.place == each.place)
    await servers.store.put("k", b"1")
    leader.kill()
    async with asyncio.timeout(DEADLINE_S):
        while True:
            with contextlib.suppress(StoreUnavailableError):  # the outcome of the write is unknown
                await servers.store.put("k", b"2")
                break
    kv = await servers.store.get("k")
    assert kv is not None
    assert kv.value == b"2"


async def test_the_member_of_a_removed_server_is_replaced_by_a_new_one(servers: Servers) -> None:
    second = await servers.add()
    await servers.until(lambda found: len(found) == 2 and all(one.answers for one in found))
    before = {member.node: member.id for member in await list_members(servers.store.client)}
    second.kill()
    servers.store.client.set_endpoints([servers.running[0].place])
    others = await add_member(servers.store.client, second.peer_url)  # its disk was emptied, so the server joins again
    assert others == servers.running[0].record.began_with
    found = await list_members(servers.store.client)
    assert before["n2"] not in {one.id for one in found}
    assert len(found) == 2


async def test_only_one_server_joins_at_a_time(servers: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(upkeep, "ADD_S", 0.5)
    await add_member(servers.store.client, "https://127.0.0.1:1")  # this member never starts
    with pytest.raises(ConflictError, match="no other server can join now"):
        await add_member(servers.store.client, "https://127.0.0.1:2")


@pytest.mark.long
async def test_a_joining_server_waits_for_one_that_restarts(servers: Servers, monkeypatch: pytest.MonkeyPatch) -> None:
    """etcd 3.4 refuses new members while a voter is unreachable."""
    await three(servers)
    away, line = servers.running[2], servers.store.client
    away.kill()
    line.set_endpoints([server.place for server in servers.running[:2]])
    with monkeypatch.context() as quick:
        quick.setattr(upkeep, "ADD_S", 0.5)
        with pytest.raises(ConflictError, match=r"web-3: no answer.*zlayer node rm web-3"):
            await add_member(line, "https://127.0.0.1:1", name_of={"n3": "web-3"}.__getitem__)
    joining = asyncio.create_task(add_member(line, "https://127.0.0.1:1"))
    await asyncio.sleep(0)
    away.start()
    assert len(await joining) == 3


async def test_a_member_with_diverged_data_does_not_start(servers: Servers) -> None:
    """The member must have written a snapshot. Before that, etcd learns of the other members only after its start."""
    await two(servers)
    member = servers.running[1]
    member.kill()
    member.start(*HASTE, "--snapshot-count=5")
    for _ in range(20):
        await servers.store.put("other", b"")
    await servers.store.put("k", b"as it was written")
    await servers.wait_until_caught_up(member)
    member.end()
    data = member.files.records.read_bytes()
    assert data.count(b"as it was written") == 1
    member.files.records.write_bytes(data.replace(b"as it was written", b"as a disk has it."))
    member.start()
    assert await asyncio.to_thread(member.wait) != 0
    assert "found data inconsistency with peers" in member.files.log.read_text()


async def test_a_member_removed_before_its_first_start_does_not_block_others(
    servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(upkeep, "UNCLAIMED_S", 0.2)
    nodes = Tables(servers.store).nodes
    for name in ("n1", "n9"):
        await nodes.put(name, NodeRecord(id=NodeId(name), name=name, version="", cpu_millicores=0, memory_bytes=0))
    (first,) = await list_members(servers.store.client)
    looking = Upkeep(servers.store, first.id)
    await add_member(servers.store.client, "https://127.0.0.1:1")

    async def seen(seconds: float) -> int:
        deadline = time.monotonic() + seconds
        while len(found := await list_members(servers.store.client)) > 1 and time.monotonic() < deadline:
            await looking.turn()
        return len(found)

    assert await seen(0.6) == 2  # the member may still start
    await nodes.delete("n9")  # like `zlayer node rm`
    assert await seen(20) == 1
    await add_member(servers.store.client, "https://127.0.0.1:2")


@pytest.mark.long
async def test_members_are_defragmented_one_at_a_time_and_the_leader_last(
    servers: Servers, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(voters_core, "_WORTH_BYTES", 4 << 20)
    await three(servers)
    await fill(servers.store, 60)
    there = await list_members(servers.store.client)
    before = {one.node: one.size_bytes for one in there}
    leader = next(one.node for one in there if one.is_leader)  # the leader may change during the defragmentation
    await servers.store.compact(await servers.store.revision())
    caplog.set_level("INFO", logger="zlayer.control.members.upkeep")
    async with asyncio.TaskGroup() as group:
        writing = group.create_task(write_on(servers.store))  # etcd updates its free space only when it writes
        await servers.until(lambda found: all(one.size_bytes < 4 << 20 for one in found))
        writing.cancel()
    assert min(before.values()) > 8 << 20
    done = [getattr(record, "node", "") for record in caplog.records if record.message == "defragmenting a member"]
    assert (sorted(done), done[-1]) == (["n1", "n2", "n3"], leader)
    kv = await servers.store.get("large")
    assert kv is not None
    assert len(kv.value) == StoreLimits().max_value_bytes


@pytest.mark.long
async def test_a_full_store_is_defragmented_and_accepts_writes_again(
    servers: Servers, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in (command_core, upkeep):
        monkeypatch.setattr(module, "QUOTA_BYTES", 16 << 20)
    servers.running[0].kill()
    servers.running[0].start()  # applies the quota
    await three(servers)
    with pytest.raises(StoreUnavailableError, match="the store is full"):
        await fill(servers.store, 100)
    found = await list_members(servers.store.client)
    assert any(one.is_full for one in found)
    assert "full" in view_of(found, str).message
    await servers.until(lambda found: not any(one.is_full for one in found))
    await fill(servers.store, 10)
