"""Machines that are broken, or return with old data, in virtual time."""

import asyncio

import msgspec
import pytest
from rig.data.row_client import longest_pause_s

from histories.failover.rules import settle
from histories.failover.simulated import KEY, simulate
from histories.failover.steps import BREAKAGES, LAYOUTS, History, Step
from histories.test_failover import in_world, run
from zlayer.data.standby.standby_records import Observations, StandbyRecords
from zlayer.model.node import NodeCheck
from zlayer.model.problems import REPLACED_COPY

STANDBY = "zlayer.data.standby"


@pytest.mark.parametrize("action", sorted({*BREAKAGES}))
@pytest.mark.parametrize("role", ["primary", pytest.param("standby", marks=pytest.mark.long)])
def test_a_broken_machine_breaks_no_promise(action: str, role: str) -> None:
    run(History("three servers", True, ((Step(action, role),),)))


@pytest.mark.parametrize(
    ("action", "function", "broken", "violation"),
    [
        ("boot_site_snapshot", "standby_positions.judge", lambda *_: "serve", "does not recover"),
        ("hang_disk", "steps_core._without_disk", lambda *_: None, "writes resume too late"),
    ],
)
def test_the_histories_find_a_missing_rule(monkeypatch, action, function, broken, violation) -> None:
    monkeypatch.setattr(f"{STANDBY}.{function}", broken)
    found, _ = simulate(History("three servers", True, ((Step(action),),)))
    assert violation in found


def test_the_histories_find_a_hung_disk_that_status_does_not_name(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("histories.failover.simulated.SimulatedWorld.list_problems", lambda _: asyncio.sleep(0, []))
    assert "names no problem" in simulate(History("two workers", False, ((Step("hang_disk"),),)))[0]


@pytest.mark.parametrize("layout", LAYOUTS)
def test_visitors_avoid_a_machine_that_has_lost_its_private_network(layout: str) -> None:
    run(History(layout, True, ((Step("lose_private_network", "standby", 0.0, "primary"),),)))


def test_the_histories_find_a_useless_machine_that_stays_ready(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.node.agent.network.isolation.serves_no_site", lambda *_, **__: False)
    found, _ = simulate(History("three servers", True, ((Step("lose_private_network", "spare", 0.0, "primary"),),)))
    assert "is still ready" in found


def list_rows(world) -> set[int]:
    return {ack.row for ack in world.acks}


async def boot_old_primary(world, roles, *, age_s: float = 30.0, stays_off: str = "") -> set[int]:
    """Let the whole site lose its power, and the primary return from a snapshot. Return the acknowledged rows."""
    await world.take_snapshot(roles["primary"])
    await asyncio.sleep(age_s)
    for name in world.names:
        await world.power_off(name)
    await world.restore_snapshot(roles["primary"])
    await world.repair("")
    if stays_off:
        world.machines[stays_off].is_on = False
    return list_rows(world)


@in_world(is_synchronous=False)
async def test_an_asynchronous_standby_replaces_a_primary_with_old_data(world, roles) -> None:
    rows = await boot_old_primary(world, roles)
    episode, _ = await settle(world)
    assert episode.roles["primary"] == roles["standby"]
    assert rows <= (await world.read_database())[0]


@in_world()
async def test_a_database_waits_a_minute_for_an_absent_standby_and_no_longer(world, roles) -> None:
    for name in world.names:
        await world.power_off(name)
    await world.repair("")
    world.machines[roles["standby"]].is_on = False
    begun_at = world.now()
    await asyncio.sleep(120)
    assert 60 < longest_pause_s(world.acks, roles["primary"], begun_at, world.now()) < 90
    await world.repair("")
    episode, lacking = await settle(world)
    assert (episode.roles["primary"], lacking, episode.kept_copies) == (roles["primary"], set(), 0)


@in_world()
async def test_old_data_gets_no_clients_while_the_standby_is_absent(world, roles) -> None:
    rows = await boot_old_primary(world, roles, stays_off=roles["standby"])
    await asyncio.sleep(900)
    assert list_rows(world) == rows
    assert "shop/db has old data, and gets no clients" in await world.list_problems()
    assert (await world.read_standby())["fix"].startswith(f"start {roles['standby']};")
    await world.repair("")
    assert (await settle(world))[1] == set()


@in_world("three servers")
async def test_accepted_old_data_stays_in_service_when_it_gets_a_standby_again(world, roles) -> None:
    await boot_old_primary(world, roles, stays_off=roles["standby"])
    await asyncio.sleep(200)
    await world._send(without="standby")
    await asyncio.sleep(30)
    begun_at = world.now()
    await world._send()
    await asyncio.sleep(60)
    await world.repair("")
    await settle(world)
    assert longest_pause_s(world.acks, roles["primary"], begun_at, world.now()) < 10
    await check_all_rows_are_kept(world)


async def let_both_have_commits(world, roles) -> set[int]:
    """The state is as old as the primary's snapshot, so the primary serves until its standby returns."""
    record = world.cache.find(world.tables.standbys, *KEY).value
    rows = await boot_old_primary(world, roles, stays_off=roles["standby"])
    stored = (await world.tables.standbys.get(*KEY)).value
    await world.tables.standbys.put(KEY, msgspec.structs.replace(stored, mark=record.mark))
    await asyncio.sleep(150)
    assert list_rows(world) > rows
    await world.repair("")
    await asyncio.sleep(30)
    stopped_at = world.now()
    await asyncio.sleep(600)
    assert world.acks[-1].at < stopped_at
    standby = await world.read_standby()
    assert f"zlayer node lost {roles['primary']}" in standby["fix"]
    assert "deploy once without `standby`" in standby["fix"]
    return rows


async def check_all_rows_are_kept(world) -> None:
    await asyncio.sleep(120)
    assert world.acks[-1].at > world.now() - 5
    assert await world.count_kept_copies() == 1
    folders = [folder for machine in world.machines.values() for folder in machine.folders.values()]
    assert list_rows(world) <= set().union(*(folder.rows for folder in folders))


@in_world()
async def test_of_two_diverged_logs_the_operator_can_choose_the_databases(world, roles) -> None:
    await let_both_have_commits(world, roles)
    await world._send(without="standby")
    await check_all_rows_are_kept(world)


@in_world()
async def test_of_two_diverged_logs_the_operator_can_choose_the_standbys(world, roles) -> None:
    rows = await let_both_have_commits(world, roles)
    await world.power_off(roles["primary"])
    await asyncio.sleep(200)
    assert (await world.read_standby())["failover"] == ""
    await world.server.admission.give_up_node(roles["primary"])
    await asyncio.sleep(60)
    await world.repair("")
    await check_all_rows_are_kept(world)
    assert rows <= (await world.read_database())[0]


@in_world()
async def test_a_standby_from_a_snapshot_does_not_take_over_as_if_it_had_all(world, roles) -> None:
    await world.take_snapshot(roles["standby"])
    await asyncio.sleep(60)
    for name in world.names:
        await world.power_off(name)
    await world.restore_snapshot(roles["standby"])
    await world.repair("")
    world.machines[roles["primary"]].is_on = False
    await asyncio.sleep(300)
    standby = await world.read_standby()
    assert (standby["failover"], "lacks commits that it once had" in standby["problem"]) == ("", True)


@in_world()
async def test_a_restore_of_older_data_is_not_taken_for_a_snapshot(world, roles) -> None:
    await asyncio.sleep(60)
    await world.restore("")
    await asyncio.sleep(60)
    episode, lacking = await settle(world)
    assert lacking
    assert not episode.standby["is_database_behind"]


@in_world("three servers")
async def test_short_freezes_of_a_disk_cause_no_failover(world, roles) -> None:
    for _ in range(10):
        await world.hang_disk(roles["primary"])
        await asyncio.sleep(11)
        await world.repair("")
        await asyncio.sleep(49)
    assert (await settle(world))[0].roles["primary"] == roles["primary"]


@in_world("three servers")
async def test_a_drain_of_a_node_with_a_hung_disk_does_not_wait_for_its_shutdown(world, roles) -> None:
    begun_at = world.now()
    await world.hang_disk(roles["primary"])
    await world.drain(roles["primary"])
    await asyncio.sleep(90)
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 45
    assert world.cache.find(world.tables.nodes, roles["primary"]).value.is_drained
    assert list_rows(world) <= set(world.machines[roles["standby"]].folders[("shop", "data"), ""].rows)


@in_world(is_synchronous=False)
async def test_a_switchover_does_not_accept_an_earlier_shutdown(world, roles) -> None:
    await world.cut_pair(roles["primary"], roles["standby"])
    ((_, _, copy),) = world.list_databases("shop-db-standby")
    copy.shut_down_at = world._clock.now() - 3600  # it has stalled since that restart
    await world.drain(roles["primary"])
    await asyncio.sleep(60)
    assert [machine.name for machine, *_ in world.list_databases()] == [roles["primary"]]


@in_world()
async def test_a_standby_that_is_given_up_is_no_longer_synchronous(world, roles) -> None:
    spec = world.cache.find(world.tables.deployments, "shop").value.spec.services["db"]
    stored = world.cache.snapshot(world.tables.standbys)[KEY]
    assert stored.value.is_synchronous
    step = StandbyRecords(world.server.standbys._parts, KEY, "shop", spec, 1, stored, Observations())
    assert not (await step._change(build="")).is_synchronous


@in_world("three servers")
async def test_a_new_standby_that_cannot_log_in_is_built_again(world, roles) -> None:
    """A state from a snapshot lacks the last build, which has changed the standby's password."""
    copy_primary = world._copy_primary

    def copy_and_refuse(*arguments) -> bool:
        if is_copied := copy_primary(*arguments):
            ((_, _, database),) = world.list_databases()
            database.refuses_standby, world._copy_primary = True, copy_primary
        return is_copied

    world._copy_primary = copy_and_refuse
    await world.power_off(roles["primary"])
    await asyncio.sleep(150)
    assert (await world.read_standby())["state"] == "building"
    await world.repair("")
    assert (await settle(world, 180))[1] == set()


@in_world("three servers")
async def test_the_former_database_of_an_outvoted_server_does_not_expire(world, roles) -> None:
    """`StandbyRecord.is_synchronous` and the mark of the log may be from a snapshot."""
    await world.power_off(roles["primary"])
    await asyncio.sleep(120)
    await world.repair("")
    assert (await settle(world))[0].kept_copies == 0
    stats = world.cache.find(world.tables.stats, roles["primary"]).value
    outvoted = msgspec.structs.replace(stats, checks=(NodeCheck(REPLACED_COPY, "its copy differed"),))
    await world.tables.stats.put(roles["primary"], outvoted)
    await asyncio.sleep(30)
    await world.tables.stats.put(roles["primary"], stats)  # the operator has ended that warning
    await asyncio.sleep(30)
    assert await world.count_kept_copies() == 1
