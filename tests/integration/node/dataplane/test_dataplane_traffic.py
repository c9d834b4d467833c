"""The traffic report of a node, read from a real data plane."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial

import msgspec
import pytest
from rig.growth import assert_linear
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    backend,
    get,
    http_backend,
    ok,
    route,
    routing,
    running_plane,
    until,
)

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.model.edge.routing import Routing
from zlayer.model.edge.traffic import AllocationTraffic, HeldTraffic, Traffic, traffic_between
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import DataPlane

pytestmark = pytest.mark.root
WEB = AllocationId("web")


@asynccontextmanager
async def serving(plane: Plane, routed: Routing) -> AsyncIterator[DataPlane]:
    """Connect a control side to a running data plane."""
    control_side = DataPlane(plane.folder, ProxyLimits(threads=1), SteadyClock())
    try:
        await control_side.start()
        await control_side.apply(routed, NodeCertificates())
        yield control_side
    finally:
        control_side.close()


def read(plane: DataPlane) -> Traffic:
    traffic = plane.traffic()
    assert traffic is not None
    return traffic


async def test_requests_without_a_response_are_reported(plane: Plane) -> None:
    arrived = asyncio.Event()

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/crash":
            writer.close()
        else:
            arrived.set()

    async with (
        http_backend(answer) as up,
        serving(plane, routing(plane.port, route(backend(up.port, name=WEB)))) as control_side,
    ):
        _, visitor = await asyncio.open_connection("127.0.0.1", plane.port)
        visitor.write(b"GET /hangs HTTP/1.1\r\nHost: a\r\n\r\n")
        await arrived.wait()
        visitor.close()
        await until(lambda: read(control_side).allocations == (AllocationTraffic(WEB, 1, unanswered=1),))
        await get(plane.port, "/crash")
        await until(lambda: read(control_side).allocations == (AllocationTraffic(WEB, 2, unanswered=2),))


async def test_requests_errors_and_open_requests_are_reported_for_each_allocation(plane: Plane) -> None:
    release = asyncio.Event()

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/slow":
            await release.wait()
        writer.write(ok(status="500 Oops" if request.target == "/bad" else "200 OK"))

    async with http_backend(answer) as up, http_backend() as idle:
        ports = backend(up.port, name=WEB), backend(idle.port, name="idle")
        routed = routing(plane.port, route(ports[0]), route(ports[1], service="idle", path="/idle"))
        async with serving(plane, routed) as control_side:
            assert read(control_side).allocations == ()
            for target in ("/", "/bad", "/bad"):
                await get(plane.port, target)
            await until(lambda: read(control_side).allocations == (AllocationTraffic(WEB, 3, 2),))
            before = read(control_side)
            waiting = asyncio.create_task(get(plane.port, "/slow"))
            await until(
                lambda: traffic_between(before, read(control_side)) == {WEB: AllocationTraffic(WEB, 1, 0, 0, 1)}
            )
            release.set()
            await waiting
            await get(plane.port, "/bad")
            await until(lambda: traffic_between(before, read(control_side)) == {WEB: AllocationTraffic(WEB, 2, 1)})


async def test_held_requests_are_reported_for_their_service(plane: Plane) -> None:
    async with http_backend() as up, serving(plane, routing(plane.port, route(holds=True))) as control_side:
        waiting = [asyncio.create_task(get(plane.port)) for _ in range(3)]
        await until(lambda: read(control_side).held == (HeldTraffic("test", "web", 3, 3),))
        await control_side.apply(routing(plane.port, route(backend(up.port, name=WEB), holds=True)), NodeCertificates())
        await asyncio.gather(*waiting)
        await until(lambda: read(control_side).held == (HeldTraffic("test", "web", 3, 0),))


async def test_the_report_of_a_large_node_is_small_and_computed_fast(plane: Plane) -> None:
    async with contextlib.AsyncExitStack() as stack:
        up, sides = await stack.enter_async_context(http_backend()), {}
        for count, proxy in ((51, stack.enter_context(running_plane())), (512, plane)):
            routes = [
                route(backend(up.port, name=f"{number:012x}"), service=f"s{number}", path=f"/{number}")
                for number in range(count)
            ]
            side = sides[count] = await stack.enter_async_context(serving(proxy, routing(proxy.port, *routes)))
            for number in range(count):
                await get(proxy.port, f"/{number}")
            await until(lambda side=side, count=count: len(read(side).allocations) == count)
            read(side)  # in the second report, all allocations are idle
        assert_linear(lambda count: partial(read, sides[count]), 512)
        assert len(msgspec.json.encode(read(sides[512]))) < 512 * 42
