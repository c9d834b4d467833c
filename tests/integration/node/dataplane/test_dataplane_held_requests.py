"""Held requests wait for a backend in order, continue when one starts, and get a 503 if none does in time."""

import asyncio
import contextlib

import msgspec
import pytest
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    backend,
    connected,
    free_port,
    get,
    http_backend,
    listening,
    ok,
    read_response,
    route,
    routing,
    until,
)

from zlayer.model.deployment import Monitors
from zlayer.model.edge.routing import Listener
from zlayer.node.dataplane.snapshot import backend_key

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


def count_held(plane: Plane) -> int:
    return plane.endpoint().held_open


def error_of(message: Message) -> tuple[int, str, str | None]:
    return message.status, msgspec.json.decode(message.body)["error"], message.header("retry-after")


async def test_held_requests_continue_in_order_when_a_backend_starts(plane: Plane) -> None:
    plane.serve(route(holds=True))
    async with contextlib.AsyncExitStack() as stack:
        up = await stack.enter_async_context(http_backend())
        clients = [await stack.enter_async_context(connected(plane.port)) for _ in range(5)]
        for number, (_, writer) in enumerate(clients):
            writer.write(f"GET /{number} HTTP/1.1\r\nHost: test\r\n\r\n".encode())
            await until(lambda n=number: count_held(plane) == n + 1)
        assert plane.endpoint().held == 5
        plane.limits = msgspec.structs.replace(plane.limits, backend_connections=1)  # shows the order of requests
        plane.serve(route(backend(up.port), holds=True))
        for reader, _ in clients:
            assert (await read_response(reader)).status == 200
        assert [request.target for request in up.requests] == ["/0", "/1", "/2", "/3", "/4"]
    assert count_held(plane) == 0


async def test_a_paused_endpoint_holds_requests_although_it_has_backends(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port), paused=True))
        waiting = [asyncio.create_task(get(plane.port)) for _ in range(10)]
        await until(lambda: count_held(plane) == 10)
        assert not up.requests
        plane.serve(route(backend(up.port), paused=True, max_body_bytes=7))  # another snapshot: still paused
        await until(lambda: count_held(plane) == 10)
        plane.serve(route(backend(up.port)))
        assert [(await task).status for task in waiting] == [200] * 10


async def test_if_no_backend_starts_in_time_the_request_gets_a_503(plane: Plane) -> None:
    plane.serve(route(holds=True, hold_s=0.3))
    assert error_of(await get(plane.port)) == (503, "waking", "2")
    await until(lambda: plane.endpoint().failures.get("hold-timeout") == 1)
    assert count_held(plane) == 0


async def test_requests_above_the_limit_for_all_threads_are_refused_at_once(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, hold_requests=8)
    plane.serve(route(holds=True))
    waiting = [asyncio.create_task(get(plane.port)) for _ in range(30)]
    await until(lambda: sum(task.done() for task in waiting) == 22)
    assert {error_of(task.result()) for task in waiting if task.done()} == {(503, "waking", "2")}
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert sorted([(await task).status for task in waiting]) == [200] * 8 + [503] * 22


async def test_a_waiting_client_may_disconnect(plane: Plane) -> None:
    plane.serve(route(holds=True))
    async with connected(plane.port) as (_, writer):
        writer.write(GET)
        await until(lambda: count_held(plane) == 1)
    await until(lambda: count_held(plane) == 0)
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert (await get(plane.port)).status == 200
        assert len(up.requests) == 1


async def test_the_body_of_a_held_request_arrives_completely(plane: Plane) -> None:
    body = bytes(range(256)) * 8192  # 2 MiB: more than any buffer
    plane.serve(route(holds=True))
    async with http_backend() as up, connected(plane.port) as (reader, writer):
        writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: %d\r\n\r\n" % len(body) + body)
        await until(lambda: count_held(plane) == 1)
        plane.serve(route(backend(up.port)))
        assert (await read_response(reader)).status == 200
        assert up.requests[0].body == body


async def test_pausing_while_backends_are_replaced_fails_no_request(plane: Plane) -> None:
    """Pause, replace every backend, resume: ten times, with continuous requests."""
    done = False
    statuses: list[int] = []

    async def ask_on() -> None:
        while not done:
            async with connected(plane.port) as (reader, writer):
                for _ in range(50):
                    writer.write(GET)
                    statuses.append((await read_response(reader)).status)
                    if done:
                        break

    async with contextlib.AsyncExitStack() as stack:
        now = [backend((await stack.enter_async_context(http_backend())).port) for _ in range(2)]
        plane.serve(route(*now))
        clients = [asyncio.create_task(ask_on()) for _ in range(16)]
        for _ in range(10):
            await asyncio.to_thread(plane.serve, route(*now, paused=True))
            await until(lambda: count_held(plane) == 16)
            old = now
            now = [backend((await stack.enter_async_context(http_backend(ok(b"new")))).port) for _ in range(2)]
            await asyncio.to_thread(plane.serve, route(*now, paused=True))
            assert all(plane.backend_state(one)["open"] == 0 for one in old)
            await asyncio.to_thread(plane.serve, route(*now))
        done = True
        await asyncio.gather(*clients)
    assert set(statuses) == {200}
    assert len(statuses) >= 160


async def test_held_requests_of_a_draining_worker_continue_when_a_backend_starts(plane: Plane) -> None:
    plane.serve(route(holds=True))
    async with contextlib.AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(connected(plane.port)) for _ in range(3)]
        for _, writer in clients:
            writer.write(GET)
        await until(lambda: count_held(plane) == 3)
        for _ in range(2):  # after the second upgrade there are two old workers, and all requests still wait
            before = plane.hello()
            after = await asyncio.to_thread(plane.upgrade)
            assert after.worker_pid != before.worker_pid
        late = asyncio.create_task(get(plane.port))  # this request waits in the new worker
        await until(lambda: count_held(plane) == 4)
        plane.serve(route(holds=True, max_body_bytes=7))  # a snapshot without a backend: requests keep waiting
        up = await stack.enter_async_context(http_backend())
        plane.apply(  # with another listener before theirs: old workers identify listeners by address
            listening(
                Listener(address="127.0.0.1", port=free_port(), internal=False, routes=(route(service="other"),)),
                *routing(plane.port, route(backend(up.port), holds=True)).listeners,
            )
        )
        for reader, _ in clients:
            response = await read_response(reader)
            assert (response.status, response.header("connection")) == (200, "close")
        assert (await late).status == 200
        await until(lambda: plane.hello().draining == 0)
    assert count_held(plane) == 0


async def test_held_requests_continue_after_a_restart_of_the_supervisor(plane: Plane) -> None:
    plane.serve(route(holds=True))
    waiting = asyncio.create_task(get(plane.port))
    await until(lambda: count_held(plane) == 1)
    plane.kill_supervisor()
    plane.start_supervisor()
    await asyncio.to_thread(plane.upgrade)
    async with http_backend() as up:
        plane.serve(route(backend(up.port), holds=True))
        assert (await waiting).status == 200


async def test_held_requests_of_a_draining_worker_time_out_with_a_503(plane: Plane) -> None:
    plane.serve(route(holds=True, hold_s=1.0))
    waiting = asyncio.create_task(get(plane.port))
    await until(lambda: count_held(plane) == 1)
    await asyncio.to_thread(plane.upgrade)
    assert error_of(await waiting) == (503, "waking", "2")
    await until(lambda: plane.hello().draining == 0)


async def ask(plane: Plane, path: str, agent: str = "curl", method: str = "GET") -> Message:
    async with connected(plane.port) as (reader, writer):
        writer.write(f"{method} {path} HTTP/1.1\r\nHost: test\r\nUser-Agent: {agent}\r\n\r\n".encode())
        return await read_response(reader)


async def test_a_monitoring_request_wakes_no_service_and_gets_a_200(plane: Plane) -> None:
    monitors = Monitors(agents=("UptimeRobot",), paths=("/healthz",))
    plane.serve(route(holds=True, monitors=monitors))
    for path, agent in (("/", "Mozilla/5.0 (uptimerobot/2.0)"), ("/healthz?a=b", "curl")):
        answer = await ask(plane, path, agent)
        assert (answer.status, msgspec.json.decode(answer.body)["status"]) == (200, "asleep")
    async with http_backend() as up:
        plane.serve(route(backend(up.port, asleep=True), monitors=monitors))
        assert msgspec.json.decode((await ask(plane, "/healthz")).body)["status"] == "asleep"
        assert not up.requests
        plane.serve(route(backend(up.port), monitors=monitors))  # the service is awake and answers itself
        await ask(plane, "/healthz")
        await ask(plane, "/")
        assert [request.target for request in up.requests] == ["/healthz", "/"]
        key = backend_key(backend(up.port).allocation, up.port)
        slot = plane.counters.backend_keys()[key]
        assert plane.counters.backend_errors(slot, key) == (0, 1, 0, 0, 0)
    assert (plane.endpoint().held, plane.endpoint().own_errors) == (0, 0)
