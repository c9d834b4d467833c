"""A server that boots from a snapshot has forgotten its votes and entries. All members still end with the same data."""

import asyncio
import contextlib
import os
import random
import shutil
import signal

import pytest
from rig.control import member_stores
from rig.seeds import choose_seed
from rig.waiting import until, until_awaited

from zlayer.config import Config, StoreLimits
from zlayer.control.members import command_core, stop_member, store
from zlayer.control.members.process import describe_lost_changes, set_data_aside
from zlayer.errors import StoreError
from zlayer.store import Tables, WatchCache
from zlayer.store.etcd import messages_pb2 as pb
from zlayer.store.etcd.calls import MOVE_LEADER, RANGE

pytestmark = pytest.mark.timeout(400)

LIMITS = StoreLimits()
SYMPTOMS = ("follows", "stalls", "exits")  # how a diverged etcd behaves after its start


@pytest.fixture(autouse=True)
def quick_checks(monkeypatch):
    monkeypatch.setattr(store, "CHECK_INTERVAL_S", 0.5)


async def power_off(server):
    await server.store.close()
    with contextlib.suppress(ProcessLookupError):
        os.kill(int(server.files.pid.read_text()), signal.SIGKILL)
    await stop_member(server.paths, LIMITS)  # waits until the killed etcd has exited


def take_snapshot(server):
    """Return a function that puts the member's folder back."""
    copy, pid = server.files.folder.with_name("snapshot"), int(server.files.pid.read_text())
    os.kill(pid, signal.SIGSTOP)
    try:
        shutil.copytree(server.files.folder, copy, ignore=shutil.ignore_patterns(".*.tmp"))  # these vanish meanwhile
    finally:
        os.kill(pid, signal.SIGCONT)

    def restore():
        shutil.rmtree(server.files.folder)
        shutil.copytree(copy, server.files.folder)

    return restore


async def wait_for(condition, what):
    """Wait for a condition that calls the store. The store may fail during elections."""

    async def check():
        try:
            return await condition()
        except StoreError:
            return False

    await until_awaited(check, what)


async def add_nodes(server, prefix, count):
    """Write records that caches follow."""
    for number in range(count):

        async def write(name=f"{prefix}{number}"):
            await member_stores.note_node(server.store, name)
            return True

        await wait_for(write, "a write")


async def make_leader(server):
    async def move():
        members = {member.node: member for member in await server.store.members()}
        leader = next((member for member in members.values() if member.is_leader), None)
        own = members[server.record.node]
        if leader not in (None, own):
            await server.store.client.call(MOVE_LEADER, pb.MemberRequest(id=own.id), at=leader.place)
        return leader == own

    await wait_for(move, "the new leader of etcd")


async def list_ids(server):
    return {member.node: member.id for member in await server.store.members()}


async def wait_for_agreement(servers):
    """Wait until all three vote, and return the same records with the same revisions."""
    client = servers[0].store.client

    async def do_agree():
        for _ in range(5):  # the reports of nodes keep a real store changing
            await member_stores.note_node(servers[0].store, "report")
        if sum(member.answers and not member.is_learner for member in await servers[0].store.members()) < 3:
            return False
        everything = pb.RangeRequest(key=b"\0", range_end=b"\0")
        copies = [list((await client.call(RANGE, everything, at=server.place, timeout_s=2)).kvs) for server in servers]
        return copies[0] == copies[1] == copies[2]

    await wait_for(do_agree, "three voters with the same data")


async def wait_until_it_answers(server, other):
    """Wait until `other` gets an answer from the member that `server` takes for its own."""

    async def answers():
        return any(one.answers and f"{one.id:x}" == server.store.record.id for one in await other.store.members())

    await wait_for(answers, "a member that answers")


@contextlib.asynccontextmanager
async def following(server):
    tables = Tables(server.store)
    cache = WatchCache(server.store, (tables.nodes,), member_stores.CLOCK, LIMITS, Config().loop)
    task = asyncio.create_task(cache.run())
    try:
        await until(lambda: cache.revision)
        yield lambda: {key[0] for key in cache.snapshot(tables.nodes)}
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


@pytest.mark.parametrize(
    ("symptom", "number"),
    [
        *((symptom, 0) for symptom in SYMPTOMS),
        *(pytest.param(symptom, number, marks=pytest.mark.long) for symptom in SYMPTOMS for number in (1, 2)),
    ],
)
async def test_a_member_with_entries_that_the_majority_has_forgotten_is_replaced(
    tmp_path, monkeypatch, symptom, number
):
    chance = random.Random(f"{choose_seed()} {symptom} {number}")
    if symptom == "exits":  # etcd checks its data at its start only after its first snapshot
        monkeypatch.setattr(command_core, "SNAPSHOT_ENTRIES", 5)
    async with member_stores.servers(tmp_path, 3, LIMITS, LIMITS) as servers:
        early, witness, forgetful = chance.sample(servers, 3)
        # After a forgotten election, both histories have the same term, and Raft takes them for the same
        await make_leader(chance.choice((witness, forgetful)) if symptom == "stalls" else early)
        restore_snapshot = take_snapshot(forgetful)
        await power_off(early)
        await add_nodes(witness, "lost", lost := chance.randint(5, 20))
        await power_off(forgetful)
        await power_off(witness)
        restore_snapshot()

        await asyncio.gather(early.open(), forgetful.open())
        await add_nodes(early, "new", new := lost + 5 if symptom == "exits" else chance.randint(1, 3))
        before = await list_ids(early)
        await witness.open()
        async with following(witness) as cached_names:
            await wait_for_agreement([early, witness, forgetful])
            names = {"n1", "n2", "n3", "report", *(f"new{number}" for number in range(new))}
            assert {record.key[0] for record in (await Tables(witness.store).nodes.list()).items} == names
            await until(lambda: cached_names() == names, "a cache without the lost records")
        assert {node for node, _ in (await list_ids(early)).items() - before.items()} == {witness.record.node}
        assert [server.files.diverged.exists() for server in (early, witness, forgetful)] == [False, True, False]


@pytest.mark.parametrize("count", [3, pytest.param(2, id="learner")])
async def test_a_follower_returns_each_time_that_it_boots_from_the_same_snapshot(tmp_path, count):
    """The first time, its leader remembers more than it has. The second time, its member is no longer listed."""
    async with member_stores.servers(tmp_path, count, LIMITS, LIMITS) as servers:
        leader, follower = servers[0], servers[-1]
        await until(lambda: follower.store.record.id and follower.store.record.is_voter == (count == 3))
        restore_snapshot = take_snapshot(follower)
        original, replacements = follower.store.record.id, 0
        for number in range(5):
            await make_leader(leader)
            await add_nodes(leader, f"kept{number}-", 5)
            former = follower.store.record.id
            await power_off(follower)
            restore_snapshot()
            await follower.open()
            await wait_until_it_answers(follower, leader)
            assert follower.store.record.id != former or former == original
            replacements += follower.store.record.id != original  # after an election, it catches up as it is
            if count == 3:
                await wait_for_agreement(servers)
            await until(lambda: not follower.files.outdated.exists(), "the removal of the outdated data")
            assert (await Tables(follower.store).nodes.get(f"kept{number}-4")).value is not None
            if replacements == 2:
                break
        assert replacements == 2
        assert not describe_lost_changes(follower.files)


@pytest.mark.parametrize("is_member_removed", [False, True])
async def test_an_interrupted_replacement_continues_at_the_next_start(tmp_path, is_member_removed):
    async with member_stores.servers(tmp_path, 3, LIMITS, LIMITS) as (first, second, third):
        await power_off(third)
        set_data_aside(third.files, "diverged")
        if is_member_removed:
            await store.add_member(first.store.client, store.member_url(third.record.host, third.record.peer_port))
        await third.open()
        await wait_for_agreement([first, second, third])
        assert not third.store.problem


async def test_elections_compactions_and_restarts_replace_no_member(tmp_path):
    chance = random.Random(choose_seed())
    async with member_stores.servers(tmp_path, 3, LIMITS, LIMITS) as servers:
        before = await list_ids(servers[0])
        for number in range(4):
            stopped, running, _ = chance.sample(servers, 3)
            await power_off(stopped)
            await add_nodes(running, f"round{number}-", 10)
            await running.store.compact(await running.store.revision() - chance.randint(0, 15))
            await stopped.open()
            await wait_for_agreement(servers)
            await make_leader(stopped)
        assert await list_ids(servers[0]) == before
        assert not any(server.files.diverged.exists() for server in servers)
