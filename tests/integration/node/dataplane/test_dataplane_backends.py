"""Choosing backends, and what happens when they fail or are removed."""

import asyncio
import contextlib
import socket

import pytest
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    ask,
    backend,
    connected,
    free_port,
    get,
    http_backend,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    routing,
    until,
)

from zlayer.model.deployment import Balance, HashOn, Timeouts
from zlayer.model.edge.routing import Listener

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


async def test_round_robin_respects_weights(plane: Plane) -> None:
    async with http_backend(ok(b"1")) as one, http_backend(ok(b"3")) as three:
        plane.serve(route(backend(one.port), backend(three.port, weight=3)))
        responses = [(await get(plane.port)).body for _ in range(40)]
    assert (responses.count(b"1"), responses.count(b"3")) == (10, 30)


@pytest.mark.parametrize("lb", ["least_conn", "p2c_ewma"])
async def test_a_busy_backend_gets_fewer_requests(plane: Plane, lb: Balance) -> None:
    release = asyncio.Event()

    async def slow(_: Message, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(ok(b"slow"))

    async with http_backend(slow) as busy, http_backend(ok(b"fast")) as quick:
        plane.serve(route(backend(busy.port), lb=lb))
        waiting = [asyncio.create_task(get(plane.port)) for _ in range(20)]
        await until(lambda: len(busy.requests) == 20)
        plane.serve(route(backend(busy.port), backend(quick.port), lb=lb))
        # p2c_ewma: fails in 1 of 10,000 runs
        assert [(await get(plane.port)).body for _ in range(20)] == [b"fast"] * 20
        release.set()
        assert [(await task).body for task in waiting] == [b"slow"] * 20


async def test_a_refused_connection_is_retried_on_another_backend(plane: Plane) -> None:
    dead = backend(free_port())
    async with http_backend() as up:
        plane.serve(route(dead, backend(up.port)))
        for _ in range(20):
            assert (await ask(plane.port, b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 2\r\n\r\nhi")).status == 200
    counts = plane.endpoint()
    # the backend is ejected after the first failure
    assert counts.retries == counts.connect_errors == plane.backend_state(dead)["failures"] == 1
    assert plane.backend_state(dead)["ejected_until_ns"] > 0


async def test_without_retries_a_refused_connection_is_a_502(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(free_port()), backend(up.port), retries=0))
        statuses = sorted([(await get(plane.port)).status for _ in range(4)])
    assert statuses == [200, 200, 200, 502]


async def test_if_all_backends_are_ejected_all_are_tried(plane: Plane) -> None:
    port = free_port()
    one = backend(port)
    plane.serve(route(one))
    assert (await get(plane.port)).status == 502
    async with raw_backend(serve_ok, port=port):
        assert (await get(plane.port)).status == 200
    assert plane.backend_state(one)["failures_in_row"] == 0


async def serve_ok(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    while True:
        await read_head(reader)
        writer.write(ok())


async def test_as_many_connections_are_kept_as_were_busy_at_once(plane: Plane) -> None:
    count = 600
    all_there = asyncio.Barrier(count)

    async def together(_: Message, writer: asyncio.StreamWriter) -> None:
        await all_there.wait()
        writer.write(ok())

    async with http_backend(together) as up:
        plane.serve(route(backend(up.port)))
        for turn in range(2):
            waiting = []
            for _ in range(count // 50):  # in small groups, because the backend's accept queue is short
                waiting += [asyncio.create_task(get(plane.port)) for _ in range(50)]
                await until(lambda: len(up.requests) == turn * count + len(waiting))  # noqa: B023  (awaited here)
            assert {(await task).status for task in waiting} == {200}
        assert up.connections == count


async def test_a_post_takes_no_connection_that_the_backend_may_be_closing(plane: Plane) -> None:
    """The backend's limit for idle connections expires just as the next request arrives."""
    is_expiring = asyncio.Event()

    async def impatient(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok())
        asyncio.get_running_loop().call_later(1.2, is_expiring.set)
        await reader.read(1)

    async with raw_backend(impatient) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            assert (await read_response(reader)).status == 200
            await is_expiring.wait()
            writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 0\r\n\r\n")
            assert (await read_response(reader)).status == 200


async def test_a_closed_idle_connection_is_replaced(plane: Plane) -> None:
    """The backend closes the connection while the proxy sends, so the request is sent again."""
    count = 0

    async def once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal count
        await read_head(reader)
        writer.write(ok())
        count += 1
        if count % 2 == 1:
            await reader.readexactly(1)  # the next request arrives, and gets no response
        else:
            await reader.read()

    async with raw_backend(once) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            for _ in range(2):
                writer.write(GET)
                assert (await read_response(reader)).status == 200
            assert plane.endpoint().retries == 1
            assert plane.counters.thread_totals()["stale_pooled"] == 1


async def test_a_dead_backend_with_idle_connections_costs_one_retry(plane: Plane) -> None:
    """The idle connection closes and a new one is refused. Both count as the first attempt."""
    has_second = asyncio.Event()
    connections = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal connections
        connections += 1
        await read_head(reader)
        writer.write(ok(b"dying"))
        await read_head(reader)
        has_second.set()  # without a response
        await reader.read()

    async with http_backend(ok(b"other")) as other, contextlib.AsyncExitStack() as dying:
        port = await dying.enter_async_context(raw_backend(serve))
        both = (backend(port), backend(other.port))
        plane.serve(route(*both, lb="hash", hash_on=HashOn(kind="header", name="x-key")))
        async with connected(plane.port) as (reader, writer):
            for key in range(64):  # until a key maps to the first backend
                request = f"GET / HTTP/1.1\r\nHost: test\r\nX-Key: {key}\r\n\r\n".encode()
                writer.write(request)
                if (await read_response(reader)).body == b"dying":
                    break
            writer.write(request)
            await has_second.wait()
            await dying.aclose()  # closes its listener first, then its connections
            answer = await read_response(reader)
    assert (connections, answer.status, answer.body) == (1, 200, b"other")
    assert plane.endpoint().retries == 2


async def test_a_request_that_may_have_had_an_effect_is_not_retried(plane: Plane) -> None:
    seen = []

    async def drop(request: Message, writer: asyncio.StreamWriter) -> None:
        seen.append(request.first)
        writer.close()

    async with http_backend(drop) as one, http_backend(drop) as other:
        plane.serve(route(backend(one.port), backend(other.port)))
        post = await ask(plane.port, b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 2\r\n\r\nhi")
        assert (post.status, len(seen)) == (502, 1)
        assert (await get(plane.port)).status == 502
        assert len(seen) == 3  # a GET is tried on both


async def test_a_truncated_response_is_truncated_for_the_client(plane: Plane) -> None:
    async def cut(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n12345")
        await writer.drain()
        writer.close()

    async with http_backend(cut) as up:
        plane.serve(route(backend(up.port)))
        with pytest.raises(asyncio.IncompleteReadError):
            await get(plane.port)
    assert plane.endpoint().cut_responses == 1


async def test_a_connect_that_hangs_times_out(plane: Plane) -> None:
    with socket.socket() as full:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        port = full.getsockname()[1]
        waiting = [socket.socket() for _ in range(4)]
        for one in waiting:  # fill the queue of connections that are never accepted
            one.setblocking(False)
            one.connect_ex(("127.0.0.1", port))
        plane.serve(route(backend(port), timeouts=Timeouts(connect_s=0.2, request_s=5, idle_s=5)))
        assert (await get(plane.port)).status == 504
        for one in waiting:
            one.close()
    assert (plane.endpoint().timeouts, plane.endpoint().connect_errors) == (1, 1)


async def test_a_drained_backend_finishes_its_requests_and_gets_no_more(plane: Plane) -> None:
    release = asyncio.Event()

    async def slow(_: Message, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(ok(b"old"))

    async with http_backend(slow) as old, http_backend(ok(b"new")) as new:
        leaving = backend(old.port)
        plane.serve(route(leaving))
        open_one = asyncio.create_task(get(plane.port))
        await until(lambda: plane.backend_state(leaving)["open"] == 1)
        plane.serve(route(backend(new.port)))
        assert [(await get(plane.port)).body for _ in range(10)] == [b"new"] * 10
        assert plane.backend_state(leaving)["open"] == 1
        release.set()
        assert (await open_one).body == b"old"
        await until(lambda: plane.backend_state(leaving)["open"] == 0)
        await until(lambda: not old.writers)  # the removed backend's idle connections are closed, too


async def test_a_listener_that_cannot_be_bound_is_reported_and_the_others_serve(plane: Plane) -> None:
    async with http_backend() as up:
        with socket.socket() as taken:
            taken.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)  # as a second data plane would
            taken.bind(("127.0.0.1", 0))
            taken.listen()
            wanted = routing(plane.port, route(backend(up.port)))
            more = routing(taken.getsockname()[1], route(backend(up.port)))
            both = wanted.__class__(revision=wanted.revision, listeners=(*more.listeners, *wanted.listeners))
            reply = plane.apply(both)
            assert reply.failed == ((0, 98),)  # EADDRINUSE
            assert (await get(plane.port)).status == 200
        again = both.__class__(revision=more.revision + 1, listeners=both.listeners)
        assert plane.apply(again).failed == ()
        assert (await get(more.listeners[0].port)).status == 200
        assert plane.hello().listeners == 2
        plane.serve(route(backend(up.port)))
        assert plane.hello().listeners == 1
        with pytest.raises(ConnectionRefusedError):
            await get(more.listeners[0].port)


async def test_a_virtual_address_is_bound_beside_the_wildcard(plane: Plane) -> None:
    async with http_backend() as up, http_backend(ok(b"virtual")) as other:
        any_one = Listener(address="0.0.0.0", port=plane.port, internal=False, routes=(route(backend(up.port)),))
        virtual = Listener(
            address="127.0.0.77", port=plane.port, internal=True, routes=(route(backend(other.port), service="v"),)
        )
        first = routing(plane.port)
        for turn, listeners in enumerate([(any_one,), (any_one, virtual), (virtual,), (virtual, any_one)]):
            assert plane.apply(first.__class__(revision=first.revision + turn, listeners=listeners)).failed == ()
        assert (await get(plane.port)).body == b"ok"
        async with connected(plane.port, "127.0.0.77") as (reader, writer):
            writer.write(GET)
            assert (await read_response(reader)).body == b"virtual"
