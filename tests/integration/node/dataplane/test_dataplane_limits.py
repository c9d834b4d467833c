"""Limits of HTTP endpoints and their backends. Requests above them are refused at once."""

import asyncio
import contextlib
import socket
from collections.abc import AsyncIterator

import msgspec
import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    HttpBackend,
    Message,
    Plane,
    ask,
    backend,
    connected,
    get,
    http_backend,
    ok,
    read_response,
    route,
    until,
)

from zlayer.model.deployment import Rate, Timeouts
from zlayer.model.security.certificates import HttpChallenge, NodeCertificates

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


@contextlib.asynccontextmanager
async def patient_backend() -> AsyncIterator[tuple[HttpBackend, asyncio.Event]]:
    """A backend that responds when the event is set."""
    release = asyncio.Event()

    async def wait(_: Message, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(ok())

    async with http_backend(wait) as up:
        yield up, release


def error_of(message: Message) -> tuple[int, str, str | None]:
    return message.status, msgspec.json.decode(message.body)["error"], message.header("retry-after")


async def test_a_client_above_its_rate_gets_a_429_with_retry_after(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port), rate=Rate(requests=5, per_s=60.0)))
        responses = [await get(plane.port) for _ in range(8)]
        assert [response.status for response in responses] == [200] * 5 + [429] * 3
        assert error_of(responses[-1])[1] == "rate-limited"
        assert 1 <= int(responses[-1].header("retry-after") or "") <= 13  # rates are stored in thousandths
        assert len(up.requests) == 5
        await until(lambda: plane.endpoint().failures.get("rate-limited") == 3)


async def test_acme_challenges_are_answered_above_the_rate_limit(plane: Plane) -> None:
    async with http_backend() as up:
        challenge = HttpChallenge(host="test", token="ours", key_authorization="ours.thumbprint")
        plane.certificates = NodeCertificates(http_challenges=(challenge,))
        plane.serve(route(backend(up.port), rate=Rate(requests=1, per_s=3600.0)))
        assert (await get(plane.port)).status == 200
        ours = await get(plane.port, "/.well-known/acme-challenge/ours")
        # otherwise an attack could prevent the renewal of certificates
        assert (ours.status, ours.body) == (200, b"ours.thumbprint")
        assert (await get(plane.port, "/.well-known/acme-challenge/other")).status == 429
        assert len(up.requests) == 1


async def test_a_rate_limit_applies_to_each_client_over_all_threads(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port), rate=Rate(requests=20, per_s=3600.0)))

        async def many(address: str) -> int:
            statuses = []
            for _ in range(40):  # separate connections, so that both threads accept some
                reader, writer = await asyncio.open_connection("127.0.0.1", plane.port, local_addr=(address, 0))
                writer.write(GET)
                statuses.append((await read_response(reader)).status)
                writer.close()
            return statuses.count(200)

        assert await many("127.0.0.2") == 20
        assert await many("127.0.0.3") == 20


async def test_an_endpoint_limits_its_open_requests(plane: Plane) -> None:
    async with patient_backend() as (up, release):
        plane.serve(route(backend(up.port), max_connections=3))
        waiting = [asyncio.create_task(get(plane.port)) for _ in range(3)]
        await until(lambda: len(up.requests) == 3)
        assert error_of(await get(plane.port)) == (503, "over-capacity", "1")
        await until(lambda: plane.endpoint().failures.get("connection-limit") == 1)
        release.set()
        assert [(await task).status for task in waiting] == [200] * 3
        assert (await get(plane.port)).status == 200  # below the limit again


async def test_a_backend_at_its_limit_is_skipped_and_then_requests_are_refused(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, backend_requests=2)
    async with patient_backend() as (one, release), patient_backend() as (other, release_other):
        plane.serve(route(backend(one.port), backend(other.port)))
        waiting = [asyncio.create_task(get(plane.port)) for _ in range(4)]
        await until(lambda: len(one.requests) == len(other.requests) == 2)
        refused = await get(plane.port)  # before any other request has ended
        assert error_of(refused) == (503, "overloaded", "1")
        await until(lambda: plane.endpoint().failures.get("circuit") == 1)
        release.set()
        release_other.set()
        assert [(await task).status for task in waiting] == [200] * 4


async def test_requests_wait_for_a_connection_in_order_up_to_a_limit(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, backend_connections=1, backend_pending=3)
    async with patient_backend() as (up, release):
        which = backend(up.port)
        plane.serve(route(which))
        async with contextlib.AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(connected(plane.port)) for _ in range(5)]
            for number, (_, writer) in enumerate(clients[:4]):
                writer.write(f"GET /{number} HTTP/1.1\r\nHost: test\r\n\r\n".encode())
                await until(lambda n=number: plane.backend_state(which)["open"] == n + 1)
            await until(lambda: plane.backend_state(which)["pending"] == 3)
            clients[4][1].write(GET)
            assert error_of(await read_response(clients[4][0])) == (503, "overloaded", "1")
            release.set()
            for reader, _ in clients[:4]:
                assert (await read_response(reader)).status == 200
            assert [request.target for request in up.requests] == ["/0", "/1", "/2", "/3"]
            assert up.connections == 1
    state = plane.backend_state(which)
    assert (state["open"], state["pending"]) == (0, 0)


async def test_two_threads_share_the_connection_limit_of_a_backend(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, backend_connections=2)
    most = 0

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        nonlocal most
        most = max(most, len(up.writers))
        writer.write(ok())

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        for _ in range(5):
            responses = await asyncio.gather(*(get(plane.port) for _ in range(20)))
            assert [response.status for response in responses] == [200] * 20
    assert most <= 3  # two, and one that both threads opened at the same moment


async def test_waiting_for_a_connection_ends_after_the_connect_timeout(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, backend_connections=1)
    async with patient_backend() as (up, release):
        plane.serve(route(backend(up.port), timeouts=Timeouts(connect_s=0.3, request_s=20, idle_s=20)))
        first = asyncio.create_task(get(plane.port))
        await until(lambda: len(up.requests) == 1)
        assert error_of(await get(plane.port)) == (503, "overloaded", "1")
        release.set()
        assert (await first).status == 200


async def test_a_client_may_disconnect_while_it_waits_for_a_connection(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, backend_connections=1)
    async with patient_backend() as (up, release):
        which = backend(up.port)
        plane.serve(route(which))
        first = asyncio.create_task(get(plane.port))
        await until(lambda: len(up.requests) == 1)
        async with connected(plane.port) as (_, writer):
            writer.write(GET)
            await until(lambda: plane.backend_state(which)["pending"] == 1)
        await until(lambda: plane.backend_state(which)["pending"] == 0)
        release.set()
        assert (await first).status == 200
        assert len(up.requests) == 1


async def test_a_backend_that_accepts_no_connections_has_few_waiting_requests(plane: Plane) -> None:
    """The backend's accept queue is full, so every connect hangs. Requests above the limit are refused at once."""
    plane.limits = msgspec.structs.replace(plane.limits, backend_pending=4)
    with socket.socket() as full:
        full.bind(("127.0.0.1", 0))
        full.listen(0)
        fillers = [socket.socket() for _ in range(4)]
        for one in fillers:
            one.setblocking(False)
            one.connect_ex(full.getsockname())
        plane.serve(route(backend(full.getsockname()[1]), timeouts=Timeouts(connect_s=2, request_s=5, idle_s=5)))
        responses = await asyncio.gather(*(get(plane.port) for _ in range(10)))
        for one in fillers:
            one.close()
    statuses = sorted(response.status for response in responses)
    assert statuses == [503] * 6 + [504] * 4


async def test_a_body_above_the_limit_is_refused_and_counted(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port), max_body_bytes=10))
        head = b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 11\r\n\r\n"
        assert (await ask(plane.port, head + b"12345678901")).status == 413
        await until(lambda: plane.endpoint().failures.get("body-too-large") == 1)
        assert not up.requests


async def test_a_head_above_the_endpoints_limit_is_refused_in_http_1_and_2(plane: Plane) -> None:
    limited = msgspec.structs.replace(route(path="/small", service="small"), max_head_bytes=1000)
    async with http_backend() as up:
        which = backend(up.port)
        plane.serve(msgspec.structs.replace(limited, backends=(which,)), route(which))
        for path, status in (("/small", 431), ("/", 200)):
            field = b"X-Long: " + b"x" * 1000
            response = await ask(plane.port, b"GET %s HTTP/1.1\r\nHost: test\r\n%s\r\n\r\n" % (path.encode(), field))
            assert response.status == status
            async with h2_client(plane.port) as client:
                assert (await client.ask(path=path, extra=[("x-long", "x" * 1000)])).status == status
        assert (await get(plane.port, "/small")).status == 200
        await until(lambda: plane.endpoint("small").failures.get("head-too-large") == 2)


async def test_a_client_that_keeps_sending_after_the_refusal_still_gets_it(plane: Plane) -> None:
    """A client that reads only after its upload would lose the response if the connection was reset."""
    body_bytes = 4 << 20

    def post() -> bytes:
        with socket.create_connection(("127.0.0.1", plane.port), 10) as client:
            client.sendall(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: %d\r\n\r\n" % body_bytes)
            client.sendall(bytes(body_bytes))
            return client.recv(1 << 16)

    async with http_backend() as up:
        plane.serve(route(backend(up.port), max_body_bytes=10))
        assert (await asyncio.to_thread(post)).startswith(b"HTTP/1.1 413 ")
