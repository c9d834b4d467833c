"""Held requests are released gradually when a stopped service starts."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import msgspec
import pytest
from rig.node.dataplane.proxy import Message, Plane, backend, connected, get, http_backend, ok, route, until

pytestmark = pytest.mark.root


class App:
    """A backend that answers one request for each permit, and records the most requests that it had at a time."""

    def __init__(self) -> None:
        self.port = self.open = self.most_open = 0
        self.targets: list[str] = []
        self._permits = asyncio.Semaphore(0)

    async def answer(self, request: Message, writer: asyncio.StreamWriter) -> None:
        self.targets.append(request.target)
        if request.target == "/stream":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n: hello\n\n")
            return
        self.open += 1
        self.most_open = max(self.most_open, self.open)
        await self._permits.acquire()
        self.open -= 1
        writer.write(ok())

    def permit(self, count: int) -> None:
        for _ in range(count):
            self._permits.release()


@contextlib.asynccontextmanager
async def running_app() -> AsyncIterator[App]:
    app = App()
    async with http_backend(app.answer) as up:
        app.port = up.port
        yield app


async def hold(plane: Plane, count: int, **settings: object) -> list[asyncio.Task[Message]]:
    """Send requests to a stopped service, and return when they are held."""
    plane.serve(route(holds=True, **settings))
    requests = [asyncio.create_task(get(plane.port)) for _ in range(count)]
    await until(lambda: plane.endpoint().held_open == count)
    return requests


async def count_answered(requests: list[asyncio.Task[Message]]) -> int:
    return sum(response.status == 200 for response in await asyncio.gather(*requests))


@pytest.mark.parametrize(("written", "limit"), [(0, 10), (3, 3)])
async def test_a_replica_gets_only_a_few_held_requests_at_a_time(plane: Plane, written: int, limit: int) -> None:
    requests = await hold(plane, 40)
    async with running_app() as app:
        plane.serve(route(backend(app.port), holds=True, release_limit=written))
        await until(lambda: app.open == limit)
        assert plane.endpoint().held_open == 40 - limit
        app.permit(40)
        assert await count_answered(requests) == 40
        assert app.most_open == limit


async def test_a_later_replica_gets_its_share_of_the_held_requests(plane: Plane) -> None:
    requests = await hold(plane, 30)
    async with running_app() as first, running_app() as second:
        plane.serve(route(backend(first.port), holds=True))
        await until(lambda: first.open == 10)
        plane.serve(route(backend(first.port), backend(second.port), holds=True, lb="p2c_ewma"))
        second.permit(20)
        await until(lambda: len(second.targets) == 20)
        first.permit(10)
        assert await count_answered(requests) == 30


async def test_new_requests_queue_up_behind_the_held_ones_and_later_ones_do_not_wait(plane: Plane) -> None:
    requests = await hold(plane, 12)
    async with running_app() as app:
        plane.serve(route(backend(app.port), holds=True))
        await until(lambda: app.open == 10)
        requests += [asyncio.create_task(get(plane.port)) for _ in range(5)]
        await until(lambda: plane.endpoint().held_open == 7)
        app.permit(17)
        assert await count_answered(requests) == 17
        later = [asyncio.create_task(get(plane.port)) for _ in range(30)]
        await until(lambda: app.open == 30)
        assert plane.endpoint().held == 17
        app.permit(30)
        assert await count_answered(later) == 30


async def test_a_request_whose_client_leaves_during_the_release_is_not_sent(plane: Plane) -> None:
    requests = await hold(plane, 11)
    async with running_app() as app:
        plane.serve(route(backend(app.port), holds=True))
        await until(lambda: app.open == 10)
        async with connected(plane.port) as (_, writer):
            writer.write(b"GET /left HTTP/1.1\r\nHost: test\r\n\r\n")
            await until(lambda: plane.endpoint().held_open == 2)
        await until(lambda: plane.endpoint().held_open == 1)
        app.permit(11)
        assert await count_answered(requests) == 11
        assert "/left" not in app.targets


async def test_open_streams_hold_no_other_request(plane: Plane) -> None:
    plane.serve(route(holds=True))
    async with contextlib.AsyncExitStack() as stack:
        app = await stack.enter_async_context(running_app())
        for _ in range(200):
            _, writer = await stack.enter_async_context(connected(plane.port))
            writer.write(b"GET /stream HTTP/1.1\r\nHost: test\r\n\r\n")
        await until(lambda: plane.endpoint().held_open == 200)
        requests = [asyncio.create_task(get(plane.port)) for _ in range(5)]
        await until(lambda: plane.endpoint().held_open == 205)
        plane.serve(route(backend(app.port), holds=True, release_limit=2))
        await until(lambda: app.targets.count("/stream") == 200 and app.open >= 2)
        assert plane.endpoint().held_open == 3  # the limit has not grown
        app.permit(5)
        assert await count_answered(requests) == 5


async def test_long_requests_do_not_hold_the_others_for_ever(plane: Plane) -> None:
    requests = await hold(plane, 20)
    async with running_app() as app:
        plane.serve(route(backend(app.port), holds=True))
        await until(lambda: app.open == 20)
        app.permit(20)
        assert await count_answered(requests) == 20


async def test_a_request_whose_time_is_over_is_sent_and_not_refused(plane: Plane) -> None:
    async with running_app() as app:
        requests = await hold(plane, 2)
        plane.serve(route(backend(app.port), holds=True, release_limit=1, hold_s=0.2))
        requests.append(asyncio.create_task(get(plane.port, "/late")))
        await until(lambda: "/late" in app.targets)
        app.permit(3)
        assert await count_answered(requests) == 3


async def test_a_full_queue_refuses_no_request_while_a_replica_serves(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, hold_requests=8)
    requests = await hold(plane, 8)
    async with running_app() as app:
        plane.serve(route(backend(app.port), holds=True, release_limit=1))
        requests += [asyncio.create_task(get(plane.port)) for _ in range(20)]
        await until(lambda: app.open + plane.endpoint().held_open == 28)
        app.permit(28)
        assert await count_answered(requests) == 28


async def test_requests_that_waited_for_a_successor_are_sent_at_once(plane: Plane) -> None:
    requests = await hold(plane, 30)
    async with running_app() as app:
        plane.serve(route(backend(app.port)))
        assert plane.endpoint().held_open == 0
        app.permit(30)
        assert await count_answered(requests) == 30


async def test_the_first_of_several_successors_does_not_get_all_held_requests(plane: Plane) -> None:
    requests = await hold(plane, 30)
    async with running_app() as first, running_app() as second:
        plane.serve(route(backend(first.port), is_growing=True))
        await until(lambda: first.open >= 10)
        assert plane.endpoint().held_open == 20
        plane.serve(route(backend(first.port), backend(second.port), lb="least_conn"))
        await until(lambda: first.open + second.open == 30)
        assert second.open >= 10
        first.permit(30)
        second.permit(30)
        assert await count_answered(requests) == 30
