"""Healthy databases that resemble broken ones. With the default timers, none fails over, and no replica moves."""

import asyncio
import contextlib
import os
import signal
import subprocess
import time
from collections.abc import Iterator

import pytest
from histories.failover.real import APP, RealWorld, find_processes, real_world
from histories.failover.rules import settle
from histories.failover.steps import History, Step
from rig.data.postgres import BINARIES

from zlayer.config import NodeLimits

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3000)]

DURATION_S = 1800
ROUND_S = 60
FREEZE_S = 10
WITH_DISKS = History("three servers", True, ((Step("hang_disk"),),))


def in_app(world: RealWorld, name: str, program: str, *words: str) -> list[str]:
    """Return the command that runs a client of PostgreSQL in the network of a machine's app."""
    pid = find_processes(world.machines[name], f"sleep {APP}")[0]
    database = f"postgresql://postgres@{world.address}/postgres"
    return ["nsenter", "-t", str(pid), "-n", str(BINARIES / program), *words, database]


@contextlib.contextmanager
def running(*commands: list[str]) -> Iterator[list[subprocess.Popen[bytes]]]:
    with contextlib.ExitStack() as stack:
        processes = []
        for argv in commands:
            quiet = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}
            processes.append(process := subprocess.Popen(argv, start_new_session=True, **quiet))
            stack.callback(process.wait)
            stack.callback(os.killpg, process.pid, signal.SIGTERM)
        yield processes


def run_pgbench_on_a_busy_machine(world: RealWorld, name: str) -> None:
    machine = world.machines[name]
    subprocess.run(in_app(world, name, "pgbench", "-i", "-q", "-s", "5"), check=True, timeout=600)
    writing = f"while dd if=/dev/zero of={machine.data}/busy bs=1M count=200 conv=fsync status=none; do :; done"
    spinning = ["sh", "-c", "while :; do :; done"]
    with running(machine.space.enter(["sh", "-c", writing]), spinning, spinning) as load:
        bench = in_app(world, name, "pgbench", "-c", "8", "-T", str(DURATION_S))
        subprocess.run(bench, check=True, timeout=DURATION_S + 300)
        assert [os.waitid(os.P_PID, one.pid, os.WEXITED | os.WNOHANG | os.WNOWAIT) for one in load] == [None] * 3


def exhaust_connections(world: RealWorld, name: str) -> None:
    """As a superuser, the app also takes the reserved connections."""
    sleeper = in_app(world, name, "psql", "-c", f"select pg_sleep({DURATION_S})")
    with running(*[sleeper] * (world.max_connections + 10)):
        time.sleep(ROUND_S)
        refused = subprocess.run(in_app(world, name, "psql", "-c", ""), capture_output=True, timeout=60, check=False)
        assert b"too many clients" in refused.stderr
        time.sleep(DURATION_S - ROUND_S)


def freeze_the_disk_each_minute(world: RealWorld, name: str) -> None:
    for _ in range(DURATION_S // ROUND_S):
        asyncio.run(world.hang_disk(name))
        time.sleep(FREEZE_S)
        asyncio.run(world.repair(""))
        time.sleep(ROUND_S - FREEZE_S)


@pytest.mark.parametrize("strain", [run_pgbench_on_a_busy_machine, exhaust_connections, freeze_the_disk_each_minute])
def test_half_an_hour_of_strain_moves_nothing(strain) -> None:
    with real_world(WITH_DISKS, NodeLimits()) as world:
        server = world.machines["node-1"]

        def list_places() -> list[tuple[str, str]]:
            replicas = (one for name in ("shop/db", "shop/one", "shop-db-standby/db") for one in server.replicas(name))
            return [(one["allocation"], one["node"]) for one in replicas]

        before, places = asyncio.run(settle(world))[0], list_places()
        strain(world, before.roles["primary"])
        after, lacking = asyncio.run(settle(world))
        events = world.type("events", "shop")
        assert (after.standby["failover"], lacking, list_places()) == ("", set(), places), events
        assert len({ack.server for ack in world.acks}) == 1, events
