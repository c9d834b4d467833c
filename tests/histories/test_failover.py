"""Failover in virtual time: a sample of the random histories, and situations that they rarely reach."""

import asyncio

import msgspec
import pytest
from rig.data.row_client import longest_pause_s

from histories.failover.rules import find_overlaps, settle
from histories.failover.simulated import TICK_S, SimulatedWorld, simulate
from histories.failover.steps import App, History, Step, make_history
from zlayer.data.standby.commits_core import STALLED_S
from zlayer.data.standby.standby_commits import CHECK_S
from zlayer.errors import ForbiddenError

PLAIN_APP = App()
CUT = Step("cut_pair", "primary", 0.2, "standby")
EPISODES = {
    "the third machine is lost": (Step("power_off", "spare"),),
    "the singleton's machine is cut off": (Step("isolate", "singleton"),),
    "the primary is cut off": (Step("isolate"),),
    "the standby is lost": (Step("power_off", "standby"),),
    "the primary is lost while commits have one copy": (CUT, Step("power_off")),
    "the primary reaches only its standby, then nobody": (Step("cut_pair", other="spare"), Step("isolate")),
    "a control process restarts without a server": (Step("power_off", "spare"), Step("restart_control")),
    "the primary's control process is dead": (Step("kill_control", pause=0.1), Step("isolate")),
    "the disk is full": (Step("fill_disk"),),
    "the disk is full while commits have one copy": (CUT, Step("fill_disk")),
    "a higher limit": (Step("alter_system", pause=0.5), Step("power_off")),
    "the user removes the setting": (Step("reset_system", pause=0.1),),
}


def run(history: History, *story) -> None:
    violation, log = simulate(history, *story)
    assert not violation, "\n".join((violation, *log))


def in_world(layout: str = "two workers", *, is_synchronous: bool = True, app: App = PLAIN_APP):
    """Make a test of a coroutine that takes a healthy world and its machines by role."""

    def decorate(test):
        async def story(world: SimulatedWorld, *_) -> None:
            await test(world, (await settle(world))[0].roles)

        return lambda: run(History(layout, is_synchronous, (), app), story)

    return decorate


@pytest.mark.parametrize("seed", [*range(12), 1049, 1464])
def test_a_random_history_keeps_the_promises(seed: int) -> None:
    run(make_history(seed))


@pytest.mark.parametrize("seed", [18, 78, 235, 1531, 1744, 1798905504, 1799082564])
def test_a_history_that_once_failed_keeps_the_promises(seed: int) -> None:
    run(make_history(seed, has_app=False))


@pytest.mark.parametrize("name", EPISODES)
@pytest.mark.parametrize("cluster", [("two workers", True), ("two workers", False), ("three servers", True)], ids=str)
def test_a_chosen_episode_keeps_the_promises(name: str, cluster: tuple[str, bool]) -> None:
    run(History(*cluster, (EPISODES[name],)))


@in_world("three servers")
async def test_a_standby_whose_node_stays_lost_is_built_elsewhere(world, roles) -> None:
    await world.power_off(roles["standby"])
    await asyncio.sleep(240)
    assert (await world.read_standby())["node"] == roles["standby"]
    await asyncio.sleep(180)
    standby = await world.read_standby()
    assert (standby["node"], standby["is_synchronous"]) == (roles["spare"], True)
    await world.repair("")
    await asyncio.sleep(120)
    assert [purpose[:7] for _, purpose in world.machines[roles["standby"]].folders] == ["former-"]
    assert await world.count_kept_copies() == 0


@in_world("three servers")
async def test_a_leader_that_is_cut_from_a_healthy_database_does_not_take_it(world, roles) -> None:
    await world.name_leader(roles["standby"])
    await asyncio.sleep(30)
    await world.cut_pair(roles["primary"], roles["standby"])
    await asyncio.sleep(45)
    assert (await world.read_standby())["failover"] == ""
    assert {ack.client for ack in world.acks if ack.at > world.now() - 5} == {roles["primary"], roles["spare"]}


@in_world("three servers")
async def test_a_standby_outlasts_a_moment_with_two_voters(world, roles) -> None:
    node = (await world.tables.nodes.get(roles["standby"])).value
    for seconds, role in ((20, "standby"), (120, "spare")):
        await world.tables.nodes.put(node.id, msgspec.structs.replace(node, is_fenced=False))
        await asyncio.sleep(seconds)
        await world.tables.nodes.put(node.id, node)
        assert (await settle(world))[0].roles["standby"] == roles[role]


@in_world()
async def test_a_lost_standby_is_kept_while_the_primary_is_down(world, roles) -> None:
    await world.fill_disk(roles["primary"])
    await world.power_off(roles["standby"])
    await asyncio.sleep(600)
    world.machines[roles["standby"]].is_on = True
    await asyncio.sleep(90)
    assert "it has all transactions" in (await world.read_standby())["failover"]


@in_world()
async def test_a_bad_deploy_on_a_full_disk_causes_no_failover(world, roles) -> None:
    await world.deploy_broken("", rolls_back=False)
    await world.fill_disk(roles["primary"])
    await asyncio.sleep(200)
    standby = await world.read_standby()
    assert (standby["failover"], standby["is_synchronous"]) == ("", True)
    assert await world.read_database(of_standby=True)


@in_world(is_synchronous=False)
async def test_contact_just_before_the_promotion_delays_the_takeover(world, roles) -> None:
    await world.isolate(roles["primary"])
    ((machine, _, copy),) = world.list_databases("shop-db-standby")
    machine.before_promotion = lambda: copy.log.append(0)
    await asyncio.sleep(220)
    assert (await world.read_standby())["state"] == "switching"
    await asyncio.sleep(40)
    assert "has taken over" in (await world.read_standby())["failover"]


@in_world()
async def test_a_command_that_hangs_delays_no_failover(world, roles) -> None:
    async def hang(*_):
        await asyncio.Event().wait()
        yield b""

    begun_at, world.machines[roles["primary"]].work = world.now(), hang
    await world.isolate(roles["primary"])
    await asyncio.sleep(60)
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 20
    assert not list(find_overlaps(world.acks, ()))


@in_world()
async def test_commits_do_not_wait_for_a_planned_stop_of_the_standby(world, roles) -> None:
    begun_at = world.now()
    await world.drain(roles["standby"])
    await asyncio.sleep(30)
    assert longest_pause_s(world.acks, roles["primary"], begun_at, world.now()) < 4


@in_world()
async def test_commits_wait_for_a_lost_standby_no_longer_than_one_check_and_the_limit(world, roles) -> None:
    for phase_s in (0.2, 0.7, 1.2, 1.7):
        await asyncio.sleep(phase_s)
        begun_at = world.now()
        await world.cut_pair(roles["primary"], roles["standby"])
        while (await world.read_standby()).get("is_synchronous"):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.05)
        assert world.now() - begun_at <= TICK_S + CHECK_S + STALLED_S
        await world.repair("")
        await settle(world)


@in_world()
async def test_switching_the_mode_restarts_nothing(world, roles) -> None:
    def list_pids() -> list[int]:
        return [one.pid for machine in world.machines.values() for one in machine.list_running()]

    before = list_pids()
    for _ in range(2):
        await world.switch_mode("")
        await settle(world)
    assert list_pids() == before


@in_world("three servers")
async def test_an_earlier_replica_whose_stop_was_not_reported_delays_no_failover(world, roles) -> None:
    await world.deploy("")
    while all(one.value.desired != "stopped" for one in world.cache.snapshot(world.tables.allocations).values()):
        await world.cache.changed(world.tables.allocations).wait()
    begun_at = world.now()
    await world.power_off(roles["primary"])
    await asyncio.sleep(150)
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 30


@in_world("three servers")
async def test_a_deploy_that_was_rolled_back_delays_no_failover(world, roles) -> None:
    await world.deploy_broken("")
    await asyncio.sleep(120)
    await settle(world)
    begun_at = world.now()
    await world.power_off(roles["primary"])
    await asyncio.sleep(150)
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 30


@in_world("three servers")
async def test_a_takeover_suggests_no_copy_from_before_it(world, roles) -> None:
    await world.restore("")
    await asyncio.sleep(60)
    roles = (await settle(world))[0].roles
    assert any(one.value.node != roles["primary"] for one in world.cache.snapshot(world.tables.volume_formers).values())
    await world.power_off(roles["primary"])
    while not (await world.read_standby()).get("failover"):
        await world.cache.changed(world.tables.standbys).wait()
    await world.fill_disk(roles["standby"])  # the new primary does not get ready
    fixes = set()
    for _ in range(120):
        await asyncio.sleep(1)
        fixes.add((await world.read_standby())["fix"])
    assert [fix for fix in fixes if "--former" in fix] == []
    assert "zlayer why shop/db" in fixes


@in_world("three servers")
async def test_an_unready_database_gets_no_copy_suggested_that_is_older_than_its_standby(world, roles) -> None:
    await world.power_off(roles["primary"])
    changed = world.cache.changed(world.tables.standbys)
    async with asyncio.timeout(120):
        while not (await world.read_standby()).get("failover"):
            await changed.wait()
    await world.repair("")
    await settle(world)
    assert world.cache.snapshot(world.tables.volume_formers)
    await world.deploy_broken("", rolls_back=False)
    async with asyncio.timeout(120):
        while "is not ready" not in (await world.read_standby())["problem"]:
            await changed.wait()
    assert (await world.read_standby())["fix"] == "zlayer why shop/db"


async def await_primary(world, name: str) -> None:
    deadline = world.now() + 300
    while [machine.name for machine, *_ in world.list_databases()] != [name]:
        assert world.now() < deadline, f"the database does not reach {name}"
        await asyncio.sleep(0.5)


@in_world("three servers")
async def test_a_second_drain_waits_for_the_next_standby(world, roles) -> None:
    begun_at = world.now()
    await world.drain(roles["primary"])
    await await_primary(world, roles["standby"])
    assert (await world.read_standby())["state"] != "streaming"
    await world.drain(roles["standby"])
    await await_primary(world, roles["spare"])
    await asyncio.sleep(30)
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 15
    assert not (await settle(world))[1]


@in_world("three servers")
async def test_a_drain_replaces_a_standby_on_a_drained_node(world, roles) -> None:
    begun_at = world.now()
    await world.drain(roles["standby"])
    await asyncio.sleep(30)
    await world.drain(roles["primary"])
    await await_primary(world, roles["spare"])
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 15


@in_world("two machines")
async def test_a_drain_stops_a_database_that_no_other_node_could_take(world, roles) -> None:
    await world.drain(roles["standby"])
    await world.drain(roles["primary"])
    await asyncio.sleep(30)
    assert not list(world.list_databases())


@in_world("three servers")
async def test_the_prediction_for_three_healthy_servers_promises_an_end_of_each_outage(world, roles) -> None:
    said = {role: await world.predict(roles[role]) for role in ("primary", "standby", "spare")}
    assert all(one["down_s"] is not None and not one["may_lose_commits"] for own in said.values() for one in own)
    assert [[one["text"] for one in own if one["subject"] == "shop/db"] for own in said.values()] == [
        ["shop/db fails over in about 20 s, and loses no commit"],
        ["shop/db continues without its standby; commits pause for up to 25 s"],
        [],
    ]
    await world.power_off(roles["spare"])
    assert all(one["down_s"] is None for one in await world.predict(roles["primary"]))


@in_world("three servers")
async def test_a_drain_of_the_standby_during_its_takeover_stops_no_database(world, roles) -> None:
    begun_at = world.now()
    await world.drain(roles["primary"])
    while (await world.read_standby())["state"] != "switching":
        await world.cache.changed(world.tables.standbys).wait()
    for _ in range(100):  # as the command does after a refusal
        await world.drain(roles["standby"])
        await asyncio.sleep(0.2)
    await await_primary(world, roles["spare"])
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 15


@in_world("three servers")
async def test_a_removed_leader_does_not_store_its_own_refusal_as_the_problem_of_a_standby(world, roles) -> None:
    refusals = asyncio.Queue()

    async def refuse(*_) -> None:
        refusals.put_nowait(None)
        raise ForbiddenError("this node was removed from the cluster", fix="zlayer join TOKEN")

    world.server.standbys._parts.nodes.ask = refuse
    async with asyncio.timeout(300):
        for _ in range(30):
            await refusals.get()
            assert "removed" not in (await world.read_standby())["problem"]
    del world.server.standbys._parts.nodes.ask
