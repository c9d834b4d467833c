"""Failover on real nodes, judged by the rows of an app's clients (tests/histories/failover)."""

import asyncio
import contextlib
import json
import os
import random
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import pytest
from histories.failover.real import RealWorld, real_world, run_on_nodes
from histories.failover.rules import find_overlaps, play, settle
from histories.failover.steps import History, Step
from rig.data.postgres import START
from rig.data.row_client import longest_pause_s
from rig.earlier_release import ROOT, earlier_release
from rig.next_release import next_release
from rig.observability.receivers import WebReceiver

from zlayer.config import NodeLimits
from zlayer.model.cluster import PEER_PORT, STORE_PORT

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

PORT = 9099
ADD_RULES = 'yes "$1" | head -n 3000 >>/data/db/pg_hba.conf'  # several parts
READ_RULES = "select md5(substring(pg_read_file('pg_hba.conf'), '^.*[|]'))"  # each start of the image appends a line
RELEASE_0_4 = "811053a3"


def wait(world: RealWorld, condition: Callable[[], object], what: str) -> None:
    world.machines["node-1"].wait(condition, what, 30)


def test_a_synchronous_standby_takes_over_with_every_row() -> None:
    with real_world(History("two workers", True, ())) as world:
        server = world.machines["node-1"]
        channel = server.space.socket()
        channel.bind(("127.0.0.1", PORT))
        with WebReceiver(channel) as hook:
            server.zlayer("notify", "add", "hook", f"http://127.0.0.1:{PORT}/")
            server.zlayer("exec", "shop/db", "--", "sh", "-c", ADD_RULES, "sh", "# grüße 100% \\n \\c $HOME 'a' `b` |")
            assert world.sql("alter system set max_connections = 120") == ""
            roles = asyncio.run(settle(world, 180))[0].roles
            assert " behind, synchronous" in server.zlayer("status", check=False).stdout
            rules = world.sql(READ_RULES) or "\n"
            former = world.acks[-1].server
            asyncio.run(world.isolate(roles["primary"]))  # its own client still reaches it
            wait(
                world,
                lambda: len({ack.client for ack in world.acks if ack.server != former}) == 2,
                "the others' writes",
            )
            acknowledged = {ack.row for ack in world.acks}
            assert acknowledged <= asyncio.run(world.read_database())[0]
            assert world.sql(READ_RULES) == rules != "\n"
            assert world.sql("show max_connections") == "120\n"
            wait(world, lambda: "it has all transactions" in str(hook.messages), "the notification")
            assert list(find_overlaps(world.acks, ())) == []


@pytest.mark.long
@pytest.mark.parametrize(
    ("layout", "step"),
    [
        ("two workers", Step("power_off", "leader")),
        ("three servers", Step("power_off", "singleton", 2.0)),
        ("two machines", Step("alter_system", pause=0.0)),
    ],
    ids=["the only server is lost", "a server with a singleton is lost", "a higher limit"],
)
def test_an_asynchronous_database_keeps_the_promises(layout: str, step: Step) -> None:
    violation, log = run_on_nodes(History(layout, False, ((step,),)))
    assert not violation, "\n".join((violation, *log))


@pytest.mark.long
def test_a_leader_that_is_cut_from_a_healthy_database_passes_the_lead() -> None:
    with real_world(History("three servers", True, ()), NodeLimits()) as world:
        roles = asyncio.run(settle(world))[0].roles
        primary, standby, spare = (world.machines[roles[role]] for role in ("primary", "standby", "spare"))
        for step in (world.kill_control, world.repair):  # only the standby's node can lead meanwhile
            for machine in (primary, spare):
                asyncio.run(step(machine.name))
            standby.wait(lambda: asyncio.run(world.find_roles()).get("leader") == standby.name, "the leader", 60)
        asyncio.run(settle(world))
        rules = f"tcp dport {{ {STORE_PORT}, {PEER_PORT} }} accept; tcp sport {{ {STORE_PORT}, {PEER_PORT} }} accept"
        for one, other in ((primary, standby), (standby, primary)):  # a cut of etcd, too, often causes an election
            chain = f"type filter hook input priority -10; {rules}; ip saddr {other.address} drop;"
            one.inside("nft", f"table ip zt {{ chain cut {{ {chain} }}; }}")
        cut_at, server = time.monotonic(), world.acks[-1].server
        spare.wait(lambda: world.acks[-1].sent_at > cut_at, "writes", 60)
        assert world.acks[-1].server == server
        assert f"{spare.name} leads now" in spare.zlayer("events", "shop").stdout


@pytest.mark.long
def test_a_synchronous_standby_takes_over_from_a_full_disk() -> None:
    violation, log = run_on_nodes(History("two workers", True, ((Step("fill_disk"),),)))
    assert not violation, "\n".join((violation, *log))


@pytest.mark.long
@pytest.mark.release
def test_nodes_of_two_releases_take_over_from_each_other(tmp_path: Path) -> None:
    episode = (Step("isolate"),)
    programs = dict.fromkeys(("node-1", "node-2", "node-3"), earlier_release(tmp_path, RELEASE_0_4))
    with real_world(History("two workers", False, ()), programs=programs) as world:
        for machine in (world.machines["node-1"], world.machines["node-3"]):
            machine.stop_server()
            machine.program = ROOT
            machine.start()
        world.placement = {"nodes": ["node-2", "node-3"]}
        asyncio.run(world.deploy(""))
        asyncio.run(play(world, History("two workers", False, (episode, episode)), []))
        assert world.type("events", "shop").count("has taken over") == 2


@pytest.mark.long
def test_the_standby_follows_a_limit_on_the_command_line_up_and_down() -> None:
    with real_world(History("two machines", False, ())) as world:
        file = json.loads(world.file())
        asyncio.run(settle(world))
        for limit in (200, 50):
            file["services"]["db"]["command"]["entrypoint"][-1] = f"{START} -c max_connections={limit}"
            world.machines["node-1"].deploy(json.dumps(file))
            shown = f"{limit}\n"
            wait(world, lambda: world.sql("show max_connections", "shop-db-standby/db") == shown, shown)  # noqa: B023
            assert world.sql(f"create table t{limit} ()") == ""
            wait(world, lambda: world.sql(f"table t{limit}", "shop-db-standby/db") is not None, "the replay")  # noqa: B023
        assert "built again" not in world.type("events", "shop")


@pytest.mark.long
def test_cluster_init_does_not_restart_a_database_with_a_standby() -> None:
    with real_world(History("two machines", False, ())) as world:
        server = world.machines["node-1"]
        asyncio.run(settle(world))
        asyncio.run(world.drain("node-2"))
        wait(world, lambda: "has taken over" in world.type("events", "shop"), "the switchover")
        asyncio.run(settle(world))
        before = (world.acks[-1].server, world.beats[-1].server)
        server.stop_server()
        assert server.run_on_machine("cluster", "init", "--advertise", server.address).returncode == 0
        server.start()
        asyncio.run(settle(world))
        server.kill_server()
        time.sleep(world.limits.gone_s)  # the only voter never fences
        server.start()
        asyncio.run(settle(world))
        assert (world.acks[-1].server, world.beats[-1].server) == before


@pytest.mark.long
@pytest.mark.timeout(2700)
def test_half_an_hour_of_load_restarts_and_an_upgrade_causes_no_failover(tmp_path: Path) -> None:
    chance, later = random.Random(0), next_release(tmp_path / "next")
    with real_world(History("three servers", True, ()), NodeLimits()) as world, contextlib.ExitStack() as stack:
        begun_at = asyncio.run(settle(world))[0].begun_at
        for _ in os.sched_getaffinity(0):
            busy = stack.enter_context(
                subprocess.Popen(["nice", "-n", "19", "timeout", "1900", "sh", "-c", "while :; do :; done"])
            )
            stack.callback(busy.terminate)
        while (passed_s := time.monotonic() - begun_at) < 1800:
            for machine in world.machines.values():
                chance.choice((machine.kill_server, machine.stop_server))()
                time.sleep(chance.uniform(0, 20))  # often longer than the lease
                machine.program = later if passed_s > 900 else machine.program
                machine.start(warm=False)
                time.sleep(30)
        end, lost = asyncio.run(settle(world))
        assert (end.standby["failover"], lost, len({ack.server for ack in world.acks})) == ("", set(), 1)
        pause_s = max(longest_pause_s(world.acks, name, begun_at, end.begun_at) for name in world.names)
        print(f"longest pause: {pause_s:.1f} s")
