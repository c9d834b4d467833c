"""Gives zlayer and Patroni the same faults at the same time, and measures what their clients notice.

Each has three machines in network namespaces, default timers, and a synchronous standby. A client on each machine
writes five rows a second. The figure is the longest pause of a client on a machine without the fault. In the cases
`busy-…`, those two machines also write 50 rows a second, through pools that open a connection when all are busy.
"""

import argparse
import asyncio
import contextlib
import json
import os
import random
import statistics
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from histories.failover.real import real_world
from histories.failover.rules import settle
from histories.failover.steps import App, History, Step
from rig.data.row_client import Ack, longest_pause_s

from benchmarks.failover.patroni import Patroni
from benchmarks.plan import SCRATCH
from zlayer.config import NodeLimits

CASES = {
    "power-loss": ("power_off", "primary"),
    "partition": ("isolate", "primary"),
    "switchover": ("drain", "primary"),
    "standby-lost": ("power_off", "standby"),
    "busy-power-loss": ("power_off", "primary"),
    "busy-standby-lost": ("power_off", "standby"),
    "hung-disk": ("hang_disk", "primary"),
    "snapshot": ("boot_site_snapshot", "primary"),  # all machines lose their power, and that one returns with old data
}
MACHINES = {"node-1", "node-2", "node-3"}
BUSY_RPS = 50
RESUME_S = 120.0  # after that, the fault is repaired


class Zlayer:
    """A contestant with the methods of `Patroni`."""

    name = "zlayer"

    def __init__(self, stack: contextlib.ExitStack) -> None:
        steps = tuple(Step(action) for action, _ in CASES.values())  # so the machines get the disks that these need
        history = History("three servers", True, (steps,), App(pool="growing"))
        self.world = stack.enter_context(real_world(history, NodeLimits()))
        self.acks, self.pools = self.world.acks, self.world.pools
        set_rate(self, set(), 0)

    def settle(self) -> dict[str, str]:
        """End the faults, wait for the standby, and return the machines by their roles."""
        self.cause("repair", "")
        return asyncio.run(settle(self.world))[0].roles

    def cause(self, action: str, name: str) -> None:
        """Do a step of the histories."""
        asyncio.run(getattr(self.world, action)(name))

    def read_rows(self) -> set[int]:
        """Return the primary's rows."""
        found = asyncio.run(self.world.read_database())
        assert found is not None, "the database does not answer"
        return found[0]


def set_rate(one: Zlayer | Patroni, machines: set[str], rps: float) -> None:
    """Let the growing pools of these machines write so many rows a second together, and the others none."""
    for name, pool in one.pools.items():
        pool.rate = rps / len(machines) if name in machines else 0


def measure_commit_ms(acks: list[Ack], seconds_s: float) -> float:
    """Return the median time of the commits in the next seconds."""
    first = len(acks)
    time.sleep(seconds_s)
    return 1000 * statistics.median(ack.at - ack.sent_at for ack in acks[first:])


def wait_for_writes(acks: list[Ack], clients: set[str], former: float | None) -> bool:
    """Return whether all clients write within RESUME_S, to another PostgreSQL than `former`."""
    since = time.monotonic()
    while clients - {ack.client for ack in acks[-100:] if ack.sent_at > since and ack.server != former}:
        if time.monotonic() > since + RESUME_S:
            return False
        time.sleep(0.5)
    return True


def measure(one: Zlayer | Patroni, roles: dict[str, str], case: str, rest_s: float) -> dict[str, Any]:
    """Cause a fault, wait for writes, and repair it. Updates `roles`."""
    action, role = CASES[case]
    name = roles[role]
    others = MACHINES - {name}
    set_rate(one, others, BUSY_RPS if case.startswith("busy-") else 0)
    commit_ms = measure_commit_ms(one.acks, rest_s)
    begun_at, former = time.monotonic(), one.acks[-1].server if role == "primary" else None
    one.cause(action, name)
    has_resumed = wait_for_writes(one.acks, others, former)
    pause_s = max(longest_pause_s(one.acks, client, begun_at, time.monotonic()) for client in others)
    result = {"name": one.name, "case": case, "pause_s": pause_s, "commit_ms": commit_ms, "load": os.getloadavg()[0]}
    result |= {"was_leader": roles.get("leader") == name, "has_resumed": has_resumed}
    set_rate(one, others, 0)
    roles |= one.settle()
    return result | {"lost": len({ack.row for ack in one.acks if ack.at > begun_at - rest_s} - one.read_rows())}


def main() -> None:
    """Print each round and the medians, and write the rounds as JSON."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.failover", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--case", action="append", choices=CASES)
    asked, chance = parser.parse_args(), random.Random(0)
    results: list[dict[str, Any]] = []
    with contextlib.ExitStack() as stack, ThreadPoolExecutor() as pool:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="zb-", dir="/var/tmp")))
        patroni, zlayer = Patroni(stack, folder), Zlayer(stack)
        contestants: list[Zlayer | Patroni] = [zlayer, patroni]
        roles = [one.settle() for one in contestants]
        for case in (asked.case or list(CASES)) * asked.rounds:
            rest_s = chance.uniform(3, 13)  # faults come at any phase of Patroni's loop of 10 s
            results += pool.map(measure, contestants, roles, [case] * 2, [rest_s] * 2)
            print(*map(json.dumps, results[-2:]), sep="\n", flush=True)
        for mode in ("asynchronous", "synchronous"):
            zlayer.cause("switch_mode", "")
            zlayer.settle()
            print(f"zlayer, {mode}: a commit takes {measure_commit_ms(zlayer.acks, 10):.1f} ms")
    for case, name in dict.fromkeys((one["case"], one["name"]) for one in results):
        own = [one for one in results if (one["case"], one["name"]) == (case, name)]
        pause_s, commit_ms = (statistics.median(one[key] for one in own) for key in ("pause_s", "commit_ms"))
        lost = sum(one["lost"] for one in own)
        print(f"{case:19}{name:8}{pause_s:5.1f} s without writes, {lost} rows lost, {commit_ms:.1f} ms for a commit")
        if stuck := sum(not one["has_resumed"] for one in own):
            print(f"{'':27}in {stuck} of {len(own)} rounds, writes resumed only after the repair")
    SCRATCH.mkdir(parents=True, exist_ok=True)
    (SCRATCH / "failover.json").write_text(json.dumps(results, indent=1))


if __name__ == "__main__":
    main()
