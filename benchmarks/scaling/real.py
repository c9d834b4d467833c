"""Sends a load to real containers on a complete node, and records the number of replicas meanwhile."""

import asyncio
import contextlib
import itertools
import json
import statistics
import time
from collections.abc import Mapping, Sequence
from pathlib import Path

import msgspec
from rig.instance import Instance
from rig.specs import deployment, service

from benchmarks.plan import MeasureError
from benchmarks.scaling.loads import APP_START_S, PATIENCE_S, THREADS, Load, Request
from benchmarks.scaling.outcome import Count, Outcome, judge

POLL_S = 0.2
PORT = 8080
LATE_S = 3.0  # a request that is sent this late shows that the machine could not generate the load


class RealRun(msgspec.Struct, frozen=True):
    """The figures of a run, and how long its replicas took from the decision until they served."""

    outcome: Outcome
    start_s: float
    latest_s: float  # the longest delay with which a request was sent
    events: Sequence[str]


def run_load(node: Instance, load: Load, seed: int) -> RealRun:
    """Deploy the app as `shop/web` on a started node, and send the load. Raises MeasureError."""
    _deploy(node, load)
    requests = load.draw_requests(seed)
    counts, answered, latest_s = asyncio.run(_send_all(node, load, requests))
    events = [event["message"] for event in node.json("events", "shop/web") if event["kind"] == "scaled"]
    return RealRun(judge(load, counts, requests, answered), _median_start_s(counts), latest_s, events)


def app_deployment(scale: Mapping[str, object], start_s: float) -> str:
    """Return the deployment file of the app, as `shop/web`."""
    source = Path(__file__).with_name("app.py").read_text()
    command = {"entrypoint": ["python3", "-c", source, str(THREADS), str(start_s)]}
    health = {"check": {"type": "http", "url": f"http://web:{PORT}/"}}
    return deployment("shop", web=service(scale=scale, command=command, health=health))


def _deploy(node: Instance, load: Load) -> None:
    targets = {"rps": load.scale.targets.rps, "concurrency": load.scale.targets.concurrency}
    scale = {"min": load.scale.min, "max": load.scale.max, "targets": {key: n for key, n in targets.items() if n}}
    if load.scale.min == 0:
        scale |= {"idle": f"{load.scale.idle_s:g}s", "stop_after": "0s"}
    node.deploy(app_deployment(scale, APP_START_S))
    if load.replicas > 1:
        node.zlayer("scale", "shop/web", str(load.replicas))
    node.wait(lambda: _count_replicas(node) == (load.replicas, load.replicas), f"{load.replicas} replicas", 30)
    node.wait(lambda: load.replicas > 0 or not node.container_pids(), "the last container to exit")


def _count_replicas(node: Instance) -> tuple[int, int]:
    details = json.loads(node.api("GET", "/api/v1/deployments/shop/services/web").body)
    return details["desired_replicas"], sum(replica["is_ready"] for replica in details["instances"])


async def _send_all(node: Instance, load: Load, requests: Sequence[Request]) -> tuple[list[Count], list[bool], float]:
    counts, zero = [Count(0.0, *_count_replicas(node))], time.monotonic()

    async def watch() -> None:
        while counts[-1].at < load.length_s:
            await asyncio.sleep(POLL_S)  # polls: this is the measurement
            wanted, serving = await asyncio.to_thread(_count_replicas, node)
            counts.append(Count(time.monotonic() - zero, wanted, serving))

    tasks, latest_s = [], 0.0
    async with asyncio.TaskGroup() as group:
        group.create_task(watch(), name="replicas")
        for request in requests:
            await asyncio.sleep(zero + request.at - time.monotonic())
            latest_s = max(latest_s, time.monotonic() - zero - request.at)
            tasks.append(group.create_task(_ask(node, request), name="request"))
    if latest_s > LATE_S:
        raise MeasureError(f"a request of {load.name} was sent {latest_s:.1f} s late: the machine is too busy")
    return counts, [task.result() for task in tasks], latest_s


async def _ask(node: Instance, request: Request) -> bool:
    """Return whether the request gets status 200 before its client leaves."""
    with contextlib.suppress(OSError), node.space.socket() as channel:  # TimeoutError is an OSError
        channel.setblocking(False)
        loop = asyncio.get_running_loop()
        async with asyncio.timeout(PATIENCE_S):
            await loop.sock_connect(channel, ("127.0.0.1", PORT))
            await loop.sock_sendall(channel, b"GET /work/%d HTTP/1.1\r\nHost: shop\r\n\r\n" % (request.work_s * 1000))
            return (await loop.sock_recv(channel, 4096)).startswith(b"HTTP/1.1 200")
    return False


def _median_start_s(counts: Sequence[Count]) -> float:
    """Return the median time from a scale-up until each new replica served; without one, the app's own start."""
    starts_s = []
    for index, (before, count) in enumerate(itertools.pairwise(counts), 1):
        for number in range(before.wanted + 1, count.wanted + 1):
            served_at = next((later.at for later in counts[index:] if later.serving >= number), None)
            starts_s += [] if served_at is None else [served_at - count.at]
    return statistics.median(starts_s) if starts_s else APP_START_S
