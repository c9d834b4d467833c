"""Failovers in virtual time while the app reacts: its pools grow, its autoscaler adds replicas, and nodes are full."""

import asyncio

import pytest
from msgspec.structs import replace
from rig.data.row_client import longest_pause_s

from histories.failover.rules import settle
from histories.failover.simulated import simulate
from histories.failover.steps import POOLS, WEB_SCALES, App, History, Step
from histories.test_failover import in_world, run
from zlayer.data.standby.commits_core import CHANGE_COMMAND
from zlayer.errors import HostError

APPS = (*map(App, POOLS[1:]), *(App(web=scale) for scale in WEB_SCALES[1:]))


def lose(role: str, app: App) -> History:
    return History("three servers", True, ((Step("power_off", role),),), app)


async def list_events(world, kind: str) -> list:
    return [record.value for record in await world.tables.decisions.all() if record.value.kind == kind]


async def await_standby(world, field: str, limit_s: float = 300) -> None:
    async with asyncio.timeout(limit_s):
        while not (await world.read_standby()).get(field):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(0.1)


@pytest.mark.parametrize("role", ["primary", "standby", "spare"])
@pytest.mark.parametrize("app", APPS, ids=str)
def test_writes_resume_as_predicted_after_the_loss_of_any_machine(app: App, role: str) -> None:
    run(lose(role, app))


def test_the_histories_notice_commands_that_need_a_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    def can_connect(machine, replica, argv) -> bool:
        return replica.folder is None or (own := machine.database(replica.folder)).connections < own.limit

    monkeypatch.setattr("histories.failover.simulated_machine.Machine._can_connect", can_connect)
    assert "writes resume too late" in simulate(lose("standby", App("growing")))[0]


def test_the_histories_notice_a_database_that_loses_its_room(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.control.scheduler.occupancy.list_kept_room", lambda *_: ())
    monkeypatch.setattr("zlayer.control.scheduler.placement.Scheduler._is_heir", lambda *_: False)
    monkeypatch.setattr("zlayer.control.scaling.room.plan_room", lambda *_: {})
    assert simulate(lose("primary", App(web="rps")))[0]


@in_world("three servers", app=App(web="rps"))
async def test_a_restore_on_full_nodes_needs_no_replica_to_yield(world, roles) -> None:
    assert world.has_full_nodes(world.server.deployments.service("shop", "web").replicas)
    await world.restore("")
    await asyncio.sleep(30)
    assert world.acks[-1].at > world.now() - 2
    assert not [event for event in await list_events(world, "scaled") if "room for shop/db" in event.message]


@in_world("three servers", app=App(web="rps"))
async def test_replicas_above_min_yield_to_the_next_standby(world, roles) -> None:
    await world.power_off(roles["primary"])
    await await_standby(world, "failover")
    await await_standby(world, "is_synchronous")
    assert (await world.read_standby())["node"] == roles["spare"]


@in_world("three servers", app=App(web="replicas"))
async def test_the_prediction_names_a_standby_that_would_not_fit(world, roles) -> None:
    said = {one["subject"]: one["text"] for one in await world.predict(roles["primary"])}
    assert "no other node has room for one" in said["standby of shop/db"]
    await world.power_off(roles["primary"])
    await asyncio.sleep(200)
    assert "shop/db has no current standby" in await world.list_problems()
    assert world.server.deployments.service("shop", "web").replicas == world.web()["scale"]["replicas"]


@in_world("three servers", app=App(web="replicas"))
async def test_a_database_takes_its_standbys_place_although_a_deploy_has_overfilled_the_node(world, roles) -> None:
    await world._send(resources=world._take_places(5))  # new limits apply in place
    await asyncio.sleep(60)
    begun_at = world.now()
    await world.power_off(roles["primary"])
    await asyncio.sleep(60)
    assert longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 20


def check_no_scale_up(role: str):
    @in_world("three servers", app=App(web="concurrency"))
    async def test(world, roles) -> None:
        before = len(await list_events(world, "scaled"))
        await world.power_off(roles[role])
        await asyncio.sleep(60)
        assert (await list_events(world, "scaled"))[before:] == []

    return test


test_requests_that_wait_for_a_takeover_add_no_replica = check_no_scale_up("primary")
test_requests_that_wait_for_a_lost_standby_add_no_replica = check_no_scale_up("standby")


@in_world("three servers", is_synchronous=False, app=App(web="concurrency"))
async def test_requests_add_replicas_again_two_minutes_after_the_loss(world, roles) -> None:
    lost_at = world.server._clock.now()
    await world.break_database("")  # an asynchronous standby does not take over
    await asyncio.sleep(145)
    (first, *_) = [event.at for event in await list_events(world, "scaled") if event.at > lost_at + 5]
    assert 120 <= first - lost_at < 135


@in_world("three servers", app=App("idle"))
async def test_status_names_exhausted_connections_until_they_are_free(world, roles) -> None:
    await asyncio.sleep(60)
    assert "all connections of shop/db are in use" in await world.list_problems()
    world.app = App()
    await asyncio.sleep(40)
    assert "all connections of shop/db are in use" not in await world.list_problems()


@in_world()
async def test_one_copy_is_reported_only_when_commits_no_longer_wait(world, roles) -> None:
    machine = world.machines[roles["primary"]]
    handle = machine._handle

    def refuse_change(kind: str, work: object) -> list[object]:
        if getattr(work, "argv", None) == CHANGE_COMMAND:
            raise HostError("a command of PostgreSQL failed")
        return handle(kind, work)

    async def list_claims() -> list[str]:
        events = [event.message for event in await list_events(world, "standby") if "one copy" in event.message]
        return [*events, *filter(None, [(await world.read_standby())["why_one_copy"]])]

    machine._handle = refuse_change
    await world.power_off(roles["standby"])
    await asyncio.sleep(60)
    assert (await list_claims(), (await world.read_standby())["is_still_awaited"]) == ([], True)
    machine._handle = handle
    await asyncio.sleep(5)
    assert (len(await list_claims()), (await world.read_standby())["is_still_awaited"]) == (2, False)


@in_world("three servers")
async def test_a_database_that_keeps_exiting_fails_over_after_two_minutes_and_once_an_hour(world, roles) -> None:
    begun_at = world.now()
    await world.break_database("")
    await asyncio.sleep(60)
    await world.server.admission.restart("shop", "db")  # as an operator would try
    await asyncio.sleep(120)
    assert 120 < longest_pause_s(world.acks, roles["spare"], begun_at, world.now()) < 150
    episode, lost = await settle(world)
    assert (episode.roles["primary"], lost) == (roles["standby"], set())
    assert any(view.formers for view in world.server.volumes.list())
    await world.break_database("")
    await asyncio.sleep(3000)
    assert "less than an hour ago" in (await world.read_standby())["problem"]
    await asyncio.sleep(700)
    assert (await settle(world))[0].roles["primary"] == episode.roles["standby"]


@in_world("three servers")
async def test_a_crash_recovery_that_still_runs_causes_no_failover(world, roles) -> None:
    machine, obey = world.machines[roles["primary"]], world._obey

    def recover(machine, wanted) -> None:
        obey(machine, wanted)
        for replica in machine.running("shop"):
            replica.status = replace(replica.status, health="starting", healthy_since=None)

    await world.break_database("")
    await asyncio.sleep(20)
    world._obey = recover
    await world.repair("")
    await asyncio.sleep(600)
    assert list(machine.running("shop"))
    assert (await world.read_standby())["failover"] == ""


@in_world("three servers")
async def test_a_disk_that_returns_after_the_others_starts_no_takeover(world, roles) -> None:
    await world.hang_all_disks("")
    await asyncio.sleep(45)
    for name in sorted({*world.names} - {roles["primary"]}):
        world.machines[name].disk = ""
    await asyncio.sleep(1)  # a test write of the model takes one second, and a real one five
    await world.repair("")
    assert (await settle(world))[0].roles["primary"] == roles["primary"]
    assert await list_events(world, "node-disk") == []
