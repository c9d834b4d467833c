"""The proxy keeps requests at a near backend while that has room."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

import msgspec
import pytest
from rig.node.dataplane.proxy import (
    HttpBackend,
    Message,
    Plane,
    backend,
    connected,
    get,
    http_backend,
    ok,
    raw_backend,
    route,
    routing,
    until,
)
from rig.waiting import DEADLINE_S

from zlayer.base.clock import SteadyClock
from zlayer.config import ProxyLimits
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import DataPlane

pytestmark = pytest.mark.root
FAR = "127.0.2.1"


@contextlib.asynccontextmanager
async def two_sites(
    plane: Plane, answer_near: Callable[[Message, asyncio.StreamWriter], Awaitable[None]]
) -> AsyncIterator[tuple[HttpBackend, HttpBackend]]:
    """Yield a near backend, and one that is declared to be far away."""
    far = HttpBackend(ok())
    async with http_backend(answer_near) as near, raw_backend(far.serve, address=FAR) as far_port:
        both = route(backend(near.port), msgspec.structs.replace(backend(far_port), address4=FAR), lb="p2c_ewma")
        with_distance = msgspec.structs.replace(routing(plane.port, both), far_nodes={"127.0.2.0/24": 0.7})
        control_side = DataPlane(plane.folder, ProxyLimits(slow_start_s=0), SteadyClock(), lambda *_: None)
        await control_side.start()
        try:
            await control_side.apply(with_distance, NodeCertificates())
            yield near, far
        finally:
            control_side.close()


async def test_requests_stay_near_beside_open_streams(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        is_stream = request.target == "/stream"
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n: hello\n\n" if is_stream else ok())

    async with two_sites(plane, answer) as (near, far), contextlib.AsyncExitStack() as streams:
        for _ in range(20):
            reader, writer = await streams.enter_async_context(connected(plane.port))
            writer.write(b"GET /stream HTTP/1.1\r\nHost: test\r\n\r\n")
            await reader.readline()
        assert {(await get(plane.port)).status for _ in range(40)} == {200}
        assert len(near.requests) >= 55, len(far.requests)  # a busy machine may delay some answers


async def test_requests_leave_a_near_backend_that_hangs_and_return_when_it_answers(plane: Plane) -> None:
    is_answering = asyncio.Event()

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        await is_answering.wait()
        writer.write(ok())

    async with two_sites(plane, answer) as (near, far):
        requests = []
        async with asyncio.timeout(DEADLINE_S):
            while not far.requests:
                requests.append(asyncio.create_task(get(plane.port)))
                await until(lambda: len(near.requests) + len(far.requests) == len(requests))
        is_answering.set()
        assert {response.status for response in await asyncio.gather(*requests)} == {200}
        before = len(near.requests)
        assert {(await get(plane.port)).status for _ in range(100)} == {200}
        assert len(near.requests) - before >= 70
