"""Failovers on real nodes while the app holds every connection, or fills the nodes (tests/histories/failover)."""

import asyncio
import time

import pytest
from histories.failover.real import RealWorld, real_world, run_on_nodes
from histories.failover.rules import settle
from histories.failover.steps import App, History, Step

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

SOONER = "import zlayer.data.standby.steps_core as steps; steps.EXITING_S = 5.0\n"


def await_write(world: RealWorld, what: str, former: float | None = None) -> None:
    since = time.monotonic() + 1
    server = world.machines["node-1"]
    server.wait(lambda: world.acks[-1].sent_at > since and world.acks[-1].server != former, what, 30)


def test_with_all_connections_taken_commits_stop_waiting_and_a_broken_database_fails_over() -> None:
    with real_world(History("two workers", True, (), App("idle", "rps")), preparation=SOONER) as world:
        server, roles = world.machines["node-1"], asyncio.run(settle(world, 180))[0].roles
        exhausted = "all connections of shop/db are in use"  # the pool fills, and then a periodic check sees it
        server.wait(lambda: exhausted in server.zlayer("status", check=False).stdout, "the problem", 30)
        asyncio.run(world.cut_pair(roles["primary"], roles["standby"]))
        await_write(world, "commits without the standby")
        asyncio.run(world.repair(""))
        server.wait(lambda: asyncio.run(world.read_standby()).get("is_synchronous"), "the standby's return", 60)
        former = world.acks[-1].server
        asyncio.run(world.break_database(roles["primary"]))
        await_write(world, "the takeover", former)
        assert {ack.row for ack in world.acks} <= asyncio.run(world.read_database())[0]
        assert "keeps exiting" in server.zlayer("events", "shop").stdout


@pytest.mark.long
@pytest.mark.parametrize(("app", "role"), [(App("growing"), "standby"), (App("growing", "concurrency"), "primary")])
def test_writes_resume_as_predicted(app: App, role: str) -> None:
    violation, log = run_on_nodes(History("three servers", True, ((Step("power_off", role),),), app))
    assert not violation, "\n".join((violation, *log))
