"""A rush is queued and shed, so that the app keeps serving; other slow answers are no rush.

routing/rush_test.c plays many more cases against the controller alone.
"""

import asyncio
import contextlib
import random
import statistics
import time
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

import msgspec
import pytest
from rig.node.dataplane.h2_client import H2Client, h2_client
from rig.node.dataplane.proxy import (
    Plane,
    ask,
    backend,
    get,
    ok,
    raw_backend,
    read_head,
    route,
    running_plane,
)

from zlayer.base.clock import SteadyClock
from zlayer.node.dataplane.watcher import Watcher

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.quiet, pytest.mark.timeout(300)]
WORKERS, WORK_S = 4, 0.1
CAPACITY = WORKERS / WORK_S
Visit = Callable[[], Awaitable[int]]


class Result(msgspec.Struct):
    """One visit."""

    came_s: float
    status: int  # 0: the visitor left
    wait_s: float


@contextlib.asynccontextmanager
async def app(*, cold_s: float = 0.0) -> AsyncIterator[int]:
    """Run an app with four workers, which also work for visitors that have left. `/wait/S` needs no worker."""
    loop = asyncio.get_running_loop()
    free_at = [loop.time() + cold_s] * WORKERS

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            target = (await read_head(reader)).target
            if target.startswith("/wait/"):
                await asyncio.sleep(float(target.removeprefix("/wait/")))
            else:
                free_at.sort()
                free_at[0] = max(free_at[0], loop.time()) + WORK_S
                await asyncio.sleep(free_at[0] - loop.time())
            writer.write(ok())

    async with raw_backend(serve) as port:
        yield port


async def visits(choices: Sequence[Visit], rate: float, seconds: float, patience_s: float = 5.0) -> list[Result]:
    """Let visitors come at random."""
    chance, begun, results = random.Random(1), time.monotonic(), []

    async def visit(at: float, how: Visit) -> None:
        await asyncio.sleep(begun + at - time.monotonic())
        status = 0
        with contextlib.suppress(TimeoutError):
            status = await asyncio.wait_for(how(), patience_s)
        results.append(Result(at, status, time.monotonic() - begun - at))

    async with asyncio.TaskGroup() as group:
        at = 0.0
        while (at := at + chance.expovariate(rate)) < seconds:
            group.create_task(visit(at, chance.choice(choices)))
    return results


def by_http1(plane: Plane, target: str = "/", host: str = "test", connection: str = "keep-alive") -> Visit:
    """Return a visit on its own connection."""

    async def visit() -> int:
        request = f"GET {target} HTTP/1.1\r\nHost: {host}\r\nConnection: {connection}\r\n\r\n"
        return (await ask(plane.port, request.encode())).status

    return visit


def by_http2(client: H2Client) -> Visit:
    """Return a visit that resets its stream when it leaves."""

    async def visit() -> int:
        stream = await client.begin(client.fields("GET", "/"), end=True)
        try:
            return (await client.finished(stream)).status
        except asyncio.CancelledError:
            if not client.streams[stream].is_ended:
                client.h2.reset_stream(stream)
                await client.flush()
            raise

    return visit


def check_rush(results: Sequence[Result], from_s: float, until_s: float) -> None:
    """Check the throughput, and the wait of those that were served."""
    late = [result for result in results if from_s <= result.came_s < until_s]
    waits = [result.wait_s for result in late if result.status == 200]
    share = len(waits) / (until_s - from_s) / CAPACITY
    print(
        f"{share:.0%} of the capacity, median {statistics.median(waits or [0]):.2f} s", Counter(r.status for r in late)
    )
    assert share >= 0.85
    assert statistics.median(waits) < 1.5


@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.release
async def test_at_twice_its_capacity_an_app_keeps_serving(nodes: int) -> None:
    async with app() as port, contextlib.AsyncExitStack() as stack:
        planes = [stack.enter_context(running_plane(threads=2)) for _ in range(nodes)]
        choices = []
        for plane in planes:
            plane.serve(route(backend(port, name="a"), backend(port, name="b"), lb="p2c_ewma"))
            clients = [await stack.enter_async_context(h2_client(plane.port)) for _ in range(6)]
            choices += [*map(by_http2, clients), *[by_http1(plane), by_http1(plane, connection="close")] * 6]
        rush = asyncio.create_task(visits(choices, 2 * CAPACITY, 50))
        await asyncio.sleep(50)
        after = await visits(choices, 10, 10)
        results = await rush
        check_rush(results, 30, 50)
        assert {result.status for result in after if result.came_s >= 5} == {200}
        counters = [(plane.counters, plane.counters.backend_keys().items()) for plane in planes]
        refused = sum(one.backend_errors(slot, key)[3] for one, slots in counters for key, slot in slots)
        assert refused >= sum(result.status == 503 for result in results) > 0


async def test_an_upgrade_in_a_rush_answers_the_queued_requests_and_keeps_the_limit() -> None:
    async with app() as port:
        with running_plane(threads=2) as plane:
            plane.serve(route(backend(port)))
            events: list[str] = []
            watcher = Watcher(SteadyClock(), lambda kind, *_: events.append(kind))
            watcher.attach(plane.folder)
            rush = asyncio.create_task(visits([by_http1(plane)], 2 * CAPACITY, 45))
            await asyncio.sleep(32)
            await asyncio.to_thread(plane.upgrade)
            results = await rush
            await watcher.turn()
            watcher.close()
    assert "rush" in events
    check_rush(results, 30, 45)
    assert {result.status for result in results if result.came_s >= 30} == {200, 503}


async def test_other_slow_answers_and_endpoints_without_shedding_get_no_503() -> None:
    async with app() as polls, app() as reports, app(cold_s=12) as cold, app() as batch, app() as plain:
        with running_plane(threads=2) as plane:
            ports = {"polls": polls, "reports": reports, "cold": cold, "batch": batch, "plain": plain}
            routes = [route(backend(port), service=name, hosts=(name,)) for name, port in ports.items()]
            plane.serve(*routes[:-1], msgspec.structs.replace(routes[-1], load_shedding=False))
            results = await asyncio.gather(
                visits([by_http1(plane, f"/wait/{wait_s}", "polls") for wait_s in (2, 6, 8, 25)], 10, 25, 7),
                visits([by_http1(plane, "/", "reports"), by_http1(plane, "/wait/20", "reports")], 20, 25),
                visits([by_http1(plane, "/", "cold")], 20, 25),
                visits([by_http1(plane, "/", "batch")], 2 * CAPACITY, 20, 60),
                visits([by_http1(plane, "/", "plain")], 2 * CAPACITY, 18),
            )
            statuses = [{result.status for result in one} for one in results]
            assert statuses == [{0, 200}, {0, 200}, {0, 200}, {200}, {0, 200}]
            assert (await get(plane.port, "/", "cold")).status == 200
