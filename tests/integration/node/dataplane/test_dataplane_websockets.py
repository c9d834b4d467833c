"""WebSockets with the `websockets` package at both ends."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest
import websockets
from rig.node.dataplane.proxy import Plane, backend, connected, route, until
from rig.node.dataplane.tls import Authority, client_context, serve_tls
from rig.waiting import PROXY_DEADLINE_S
from websockets.asyncio.client import ClientConnection, connect
from websockets.asyncio.server import ServerConnection, serve

from zlayer.node.dataplane import control

pytestmark = [pytest.mark.root, pytest.mark.usefixtures("tls_records")]
MESSAGES = 10_000
AT_ONCE = 200  # messages in flight; more would only wait in kernel buffers
Serve = Callable[[ServerConnection], Awaitable[None]]


@contextlib.asynccontextmanager
async def socket_backend(handler: Serve) -> AsyncIterator[int]:
    """Start a WebSocket server on loopback and yield its port."""
    async with serve(handler, "127.0.0.1", 0, max_size=1 << 26, compression=None) as server:
        yield next(iter(server.sockets)).getsockname()[1]


@contextlib.asynccontextmanager
async def opened(
    plane: Plane, context: ssl.SSLContext | None = None, path: str = "/"
) -> AsyncIterator[ClientConnection]:
    """Connect a WebSocket client through the proxy."""
    scheme = "ws" if context is None else "wss"
    name = None if context is None else "www.test"
    uri = f"{scheme}://www.test:{plane.port}/"
    async with connect(
        uri,
        host="127.0.0.1",
        ssl=context,
        server_hostname=name,
        proxy=None,
        max_size=1 << 26,
        compression=None,
        close_timeout=10,
    ) as client:
        yield client


async def echo(connection: ServerConnection) -> None:
    async for message in connection:
        await connection.send(message)


@pytest.fixture(params=["plain", "tls"])
def served(plane: Plane, request: pytest.FixtureRequest) -> Callable[[int], ssl.SSLContext | None]:
    """Return a function that serves a backend's port, plain or over TLS, and returns the client's TLS context."""

    def serve_it(port: int) -> ssl.SSLContext | None:
        if request.param == "plain":
            plane.serve(route(backend(port)))
            return None
        authority = Authority()
        serve_tls(plane, route(backend(port), hosts=("www.test",)), materials=(authority.issue("www.test"),))
        return client_context(authority)

    return serve_it


Served = Callable[[int], ssl.SSLContext | None]


async def test_ten_thousand_messages_return_in_order(plane: Plane, served: Served) -> None:
    room = asyncio.Semaphore(AT_ONCE)

    async def speak(client: ClientConnection) -> None:
        for number in range(MESSAGES):
            await room.acquire()
            await client.send(f"{number}" if number % 2 else number.to_bytes(4, "big") * (number % 97))

    async with socket_backend(echo) as port, opened(plane, served(port)) as client:
        speaker = asyncio.create_task(speak(client))
        for number in range(MESSAGES):
            found = await client.recv()
            room.release()
            assert found == (f"{number}" if number % 2 else number.to_bytes(4, "big") * (number % 97))
        await speaker
    await until(lambda: plane.endpoint().open == 0)
    assert plane.endpoint().status[1] == 1  # an upgrade is one request


async def test_fragments_are_preserved_and_a_large_message_arrives_completely(plane: Plane, served: Served) -> None:
    async def count_fragments(connection: ServerConnection) -> None:
        while True:
            pieces = [piece async for piece in connection.recv_streaming()]
            await connection.send(f"{len(pieces)} {sum(len(piece) for piece in pieces)}")

    async with socket_backend(count_fragments) as port, opened(plane, served(port)) as client:
        await client.send([b"one", b"", b"two", b"three" * 1000])
        assert await client.recv() == "5 5006"  # the package ends a fragmented message with an empty frame
        await client.send(bytes(range(256)) * (1 << 16))
        assert await client.recv() == f"1 {1 << 24}"


async def test_pings_are_answered_by_the_other_end(plane: Plane, served: Served) -> None:
    async def ping_back(connection: ServerConnection) -> None:
        async for _ in connection:
            async with asyncio.timeout(PROXY_DEADLINE_S):
                await (await connection.ping(b"from the server"))
            await connection.send("pong came")

    async with socket_backend(ping_back) as port, opened(plane, served(port)) as client:
        for payload in (b"", b"x" * 125):
            async with asyncio.timeout(PROXY_DEADLINE_S):
                await (await client.ping(payload))
        await client.send("now you")
        assert await client.recv() == "pong came"


@pytest.mark.parametrize("code", [1000, 1001, 1011, 3000, 4999])
async def test_close_codes_are_forwarded_in_both_directions(plane: Plane, code: int) -> None:
    seen: list[tuple[int | None, str | None]] = []

    async def close_or_wait(connection: ServerConnection) -> None:
        if await connection.recv() == "close":
            await connection.close(code, "server's")
            return
        await connection.wait_closed()
        seen.append((connection.close_code, connection.close_reason))

    async with socket_backend(close_or_wait) as port:
        plane.serve(route(backend(port)))
        async with opened(plane) as client:
            await client.send("close")
            with pytest.raises(websockets.ConnectionClosed):
                await client.recv()
            assert (client.close_code, client.close_reason) == (code, "server's")
        async with opened(plane) as client:
            await client.send("wait")
            await client.close(code, "client's")
        await until(lambda: bool(seen))
        assert seen == [(code, "client's")]
    await until(lambda: plane.endpoint().open == 0)


async def test_a_connection_without_a_close_frame_ends_on_both_sides(plane: Plane) -> None:
    """Code 1006 is never sent: each end concludes it (RFC 6455 §7.1.5), so the proxy must close the other
    connection."""
    seen: list[int | None] = []

    async def wait_or_break(connection: ServerConnection) -> None:
        if await connection.recv() == "break":
            connection.transport.abort()
            return
        await connection.wait_closed()
        seen.append(connection.close_code)

    async with socket_backend(wait_or_break) as port:
        plane.serve(route(backend(port)))
        async with opened(plane) as client:
            await client.send("break")
            with pytest.raises(websockets.ConnectionClosed):
                await client.recv()
            assert client.close_code == 1006
        async with opened(plane) as client:
            await client.send("wait")
            client.transport.abort()
        await until(lambda: bool(seen))
        assert seen == [1006]


async def test_a_refused_upgrade_returns_the_backends_response(plane: Plane) -> None:
    async def refuse(connection: ServerConnection, _: object) -> websockets.Response:
        return connection.respond(403, "not you\n")

    async with serve(echo, "127.0.0.1", 0, process_request=refuse) as server:
        plane.serve(route(backend(next(iter(server.sockets)).getsockname()[1])))
        with pytest.raises(websockets.InvalidStatus) as refused:
            async with opened(plane):
                pass
        assert (refused.value.response.status_code, refused.value.response.body) == (403, b"not you\n")


async def test_a_websocket_survives_an_upgrade_during_its_grace_period(plane: Plane, served: Served) -> None:
    async with socket_backend(echo) as port, opened(plane, served(port)) as client:
        before = plane.hello().worker_pid
        reply = await asyncio.to_thread(plane.upgrade, grace_s=60.0)
        assert (reply.worker_pid != before, reply.draining) == (True, 1)
        for number in range(100):
            await client.send(f"still {number}")
            assert await client.recv() == f"still {number}"
        await client.close(1000, "done")
        await until(lambda: plane.hello().draining == 0)


async def test_draining_closes_websockets_when_the_grace_period_ends(plane: Plane) -> None:
    async with socket_backend(echo) as port:
        plane.serve(route(backend(port)))
        async with opened(plane) as client:
            await client.send("a")
            assert await client.recv() == "a"
            await asyncio.to_thread(control.shutdown, plane.folder, grace_s=1.5, timeout_s=15.0)
            await client.send("b")
            assert await client.recv() == "b"
            with pytest.raises(OSError, match=r"refused|Connect call failed"):
                while True:  # until every listening process has closed the port
                    async with connected(plane.port):
                        pass
            with pytest.raises(websockets.ConnectionClosed):
                await client.recv()
        assert await asyncio.to_thread(plane.wait_supervisor) == 0
