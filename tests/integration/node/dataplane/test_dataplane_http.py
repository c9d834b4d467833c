"""HTTP/1.1: how the proxy forwards requests and responses."""

import asyncio
import contextlib
import hashlib
import socket
from contextlib import AbstractAsyncContextManager
from pathlib import Path

import msgspec
import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    CALL_S,
    HttpBackend,
    Message,
    Plane,
    allow_streams,
    ask,
    backend,
    connected,
    free_port,
    get,
    http_backend,
    is_sanitized,
    is_thread_sanitized,
    listening,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    routing,
    running_plane,
    until,
)

from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Backend, Listener, Routing
from zlayer.model.ids import AllocationId

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


async def test_a_request_reaches_the_backend_with_forwarding_fields(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        raw = (
            b"GET /a%20b?x=1&y HTTP/1.1\r\nHost: Shop.test:81\r\nX-Forwarded-For: 6.6.6.6\r\nX-Real-IP: 6.6.6.6\r\n"
            b"Forwarded: for=6.6.6.6\r\nConnection: keep-alive, X-Hop\r\nX-Hop: 1\r\nKeep-Alive: 5\r\nTE: trailers\r\n"
            b"X-Kept: yes\r\n\r\n"
        )
        response = await ask(plane.port, raw)
    assert (response.status, response.body) == (200, b"ok")
    assert response.header("via") == "1.1 zlayer"
    assert response.header("date") is not None
    seen = up.requests[0]
    assert seen.first == "GET /a%20b?x=1&y HTTP/1.1"
    assert seen.header("host") == "Shop.test:81"
    assert seen.header("x-forwarded-for") == seen.header("x-real-ip") == "127.0.0.1"
    assert (seen.header("x-forwarded-proto"), seen.header("x-forwarded-host")) == ("http", "Shop.test:81")
    assert seen.header("x-kept") == "yes"
    for gone in ("connection", "x-hop", "keep-alive", "te", "forwarded"):
        assert seen.header(gone) is None, gone


async def test_connections_to_client_and_backend_are_reused(plane: Plane) -> None:
    async with http_backend() as up, connected_to(plane, up) as (reader, writer):
        for _ in range(50):
            writer.write(GET)
            assert (await read_response(reader)).body == b"ok"
    assert len(up.requests) == 50
    assert up.connections == 1
    assert plane.counters.thread_totals()["accepts"] == 1


def connected_to(
    plane: Plane, up: HttpBackend
) -> AbstractAsyncContextManager[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Route all requests to `up`, and connect a client."""
    plane.serve(route(backend(up.port)))
    return connected(plane.port)


async def test_pipelined_requests_are_answered_in_order(plane: Plane) -> None:
    async def echo(request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(request.target.encode()))

    async with http_backend(echo) as up, connected_to(plane, up) as (reader, writer):
        writer.write(b"".join(f"GET /{i} HTTP/1.1\r\nHost: test\r\n\r\n".encode() for i in range(100)))
        found = [(await read_response(reader)).body for _ in range(100)]
    assert found == [f"/{i}".encode() for i in range(100)]


async def test_pipelined_refusals_are_answered_in_order(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port), path="/there"))
        async with connected(plane.port) as (reader, writer):
            targets = ["/x", "/there"] * 200
            writer.write(b"".join(f"GET {target} HTTP/1.1\r\nHost: test\r\n\r\n".encode() for target in targets))
            statuses = [(await read_response(reader)).status for _ in targets]
    assert statuses == [404, 200] * 200


@pytest.mark.parametrize("size", [0, 1, 1000, 70_000, 1_000_000])
@pytest.mark.parametrize("chunked", [False, True])
async def test_a_request_body_arrives_completely(plane: Plane, size: int, *, chunked: bool) -> None:
    body = bytes(i * 7 % 251 for i in range(size))
    async with http_backend() as up, connected_to(plane, up) as (reader, writer):
        for _ in range(2):  # shows that the backend keeps connections
            await get(plane.port)
        # a second request on the same connections proves that the end of the first was found exactly
        for _ in range(2):
            head = "Transfer-Encoding: chunked" if chunked else f"Content-Length: {size}"
            writer.write(f"POST /up HTTP/1.1\r\nHost: test\r\n{head}\r\n\r\n".encode())
            writer.write(chunked_body(body) if chunked else body)
            assert (await read_response(reader)).status == 200
    assert [request.body for request in up.requests[2:]] == [body, body]
    assert up.connections == 1


async def test_thousands_of_requests_may_directly_follow_a_body(plane: Plane) -> None:
    size, behind = 3_000_000, 4000
    async with http_backend() as up, connected_to(plane, up) as (reader, writer):
        head = f"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: {size}\r\n\r\n".encode()
        writer.write(head + bytes(size) + GET * behind)
        found = [(await read_response(reader)).body for _ in range(1 + behind)]
    assert found == [b"ok"] * (1 + behind)
    assert len(up.requests[0].body) == size


def chunked_body(body: bytes, sizes: tuple[int, ...] = (1, 7, 4096, 50_000)) -> bytes:
    out = bytearray()
    at = turn = 0
    while at < len(body):
        part = body[at : at + sizes[turn % len(sizes)]]
        out += f"{len(part):x};ext=1\r\n".encode() + part + b"\r\n"
        at, turn = at + len(part), turn + 1
    return bytes(out) + b"0\r\nTrailer-A: 1\r\n\r\n"


async def next_turn(plane: Plane) -> None:
    """Wait until the worker's loop has run, for 20 ms at most."""
    seen = plane.counters.thread_totals()["loop_turns"]
    deadline = asyncio.get_running_loop().time() + 0.02
    await until(
        lambda: plane.counters.thread_totals()["loop_turns"] > seen or asyncio.get_running_loop().time() > deadline
    )


async def test_a_request_is_parsed_equally_however_its_bytes_arrive(plane: Plane) -> None:
    raw = b"POST /p HTTP/1.1\r\nHost: test\r\nTransfer-Encoding: chunked\r\n\r\n"
    raw += b"3\r\nabc\r\n4;q=1\r\ndefg\r\n0\r\nA: b\r\n\r\n"
    async with http_backend() as up, connected_to(plane, up) as (reader, writer):
        for cut in range(1, len(raw)):
            writer.write(raw[:cut])
            await writer.drain()
            await next_turn(plane)
            writer.write(raw[cut:])
            assert (await read_response(reader)).status == 200
    assert {(request.body, request.target) for request in up.requests} == {(b"abcdefg", "/p")}
    assert len(up.requests) == len(raw) - 1


@pytest.mark.parametrize("minor", [0, 1])
@pytest.mark.parametrize("framing", ["length", "chunked", "close"])
async def test_every_framing_of_a_response_reaches_http_1_0_and_1_1_clients(
    plane: Plane, framing: str, minor: int
) -> None:
    body = bytes(i * 11 % 253 for i in range(300_000))

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        if framing == "length":
            writer.write(ok(body))
        elif framing == "chunked":
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunked_body(body))
        else:
            writer.write(b"HTTP/1.1 200 OK\r\nConnection: close\r\n\r\n" + body)
            writer.close()

    async with http_backend(answer) as up, connected_to(plane, up) as (reader, writer):
        keep = "Connection: keep-alive\r\n" if minor == 0 else ""
        writer.write(f"GET / HTTP/1.{minor}\r\nHost: test\r\n{keep}\r\n".encode())
        response = await read_response(reader)
        assert response.body == body
        if minor == 1:
            assert response.header("transfer-encoding") == (None if framing == "length" else "chunked")
            writer.write(GET)  # the connection is still open
            assert (await read_response(reader)).body == body
        else:
            assert response.header("transfer-encoding") is None
            assert response.header("connection") == ("keep-alive" if framing == "length" else "close")


async def test_an_http_1_0_connection_without_keep_alive_is_closed(plane: Plane) -> None:
    async with http_backend() as up, connected_to(plane, up) as (reader, writer):
        writer.write(b"GET / HTTP/1.0\r\n\r\n")
        assert (await read_response(reader)).header("connection") == "close"
        assert await reader.read() == b""


async def test_responses_without_a_body_end_with_their_head(plane: Plane) -> None:
    answers = {
        "/204": b"HTTP/1.1 204 No Content\r\n\r\n",
        "/304": b"HTTP/1.1 304 Not Modified\r\nContent-Length: 99\r\nETag: x\r\n\r\n",
        "/head": b"HTTP/1.1 200 OK\r\nContent-Length: 12345\r\n\r\n",
    }

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(answers.get(request.target, ok()))

    async with http_backend(answer) as up, connected_to(plane, up) as (reader, writer):
        for _ in range(3):
            writer.write(b"GET /204 HTTP/1.1\r\nHost: t\r\n\r\nGET /304 HTTP/1.1\r\nHost: t\r\n\r\n")
            writer.write(b"HEAD /head HTTP/1.1\r\nHost: t\r\n\r\n" + GET)
            assert (await read_response(reader)).status == 204
            not_modified = await read_response(reader)
            assert (not_modified.status, not_modified.header("etag")) == (304, "x")
            assert (await read_response(reader, to_head=True)).header("content-length") == "12345"
            assert (await read_response(reader)).body == b"ok"
    assert up.connections == 1


async def test_interim_responses_are_forwarded_only_to_http_1_1_clients(plane: Plane) -> None:
    answer = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\nHTTP/1.1 102 Processing\r\n\r\n" + ok()
    async with http_backend(answer) as up, connected_to(plane, up) as (reader, writer):
        writer.write(GET)
        response = await read_response(reader)
        assert response.interim == ["HTTP/1.1 103 Early Hints", "HTTP/1.1 102 Processing"]
        assert response.body == b"ok"
        old = await ask(plane.port, b"GET / HTTP/1.0\r\n\r\n")
        assert (old.interim, old.body) == ([], b"ok")


async def test_expect_100_continue_is_answered_by_the_backend(plane: Plane) -> None:
    async with http_backend() as up, connected_to(plane, up) as (reader, writer):
        writer.write(b"PUT / HTTP/1.1\r\nHost: t\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
        assert (await read_head(reader)).first == "HTTP/1.1 100 Continue"
        writer.write(b"body")
        assert (await read_response(reader)).status == 200
    assert up.requests[0].body == b"body"


async def test_an_early_response_is_forwarded_and_the_connection_closed(plane: Plane) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"too much", status="413 Content Too Large"))
        await reader.read()  # until the proxy closes the connection, without the body

    async with raw_backend(refuse) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 100000000\r\n\r\n" + b"x" * 100_000)
            response = await read_response(reader)
            assert (response.status, response.body, response.header("connection")) == (413, b"too much", "close")
            assert await reader.read() == b""


async def test_an_early_response_reaches_a_client_that_reads_only_after_its_upload(plane: Plane) -> None:
    """Most clients read only after their upload. Closing the connection earlier would lose the response."""

    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"who are you?", status="401 Unauthorized"))
        await reader.read()

    async with raw_backend(refuse) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 300000\r\n\r\n")
            for _ in range(30):
                await asyncio.sleep(0.1)  # the client's pace
                writer.write(b"x" * 10_000)
                await writer.drain()
            assert (await read_response(reader)).body == b"who are you?"


async def test_a_connection_to_a_removed_port_is_closed_with_its_next_response(plane: Plane) -> None:
    """The port may be in use again, which only a new connection would notice."""
    async with http_backend() as up:
        target, other = route(backend(up.port)), free_port()
        both = Listener(address="127.0.0.1", port=other, internal=False, routes=(target,))
        plane.apply(routing(plane.port, target, more=(both,)))
        async with connected(plane.port) as (reader, writer), h2_client(plane.port) as client:
            writer.write(GET)
            assert (await read_response(reader)).status == 200
            assert (await client.ask()).status == 200
            plane.apply(listening(both))
            writer.write(GET)
            response = await read_response(reader)
            assert (response.status, response.header("connection")) == (404, "close")
            assert await reader.read() == b""
            assert (await client.ask()).status == 404
            await client.until(lambda: len(client.goaways) > 0)
        plane.apply(routing(plane.port, target, more=(both,)))
        assert (await get(plane.port)).status == 200


@pytest.mark.parametrize("direction", ["up", "down"])
async def test_20_megabytes_arrive_unchanged(plane: Plane, direction: str) -> None:
    body = hashlib.shake_128(b"seed").digest(20_000_000)
    down = direction == "down"
    async with http_backend(ok(body) if down else ok()) as up, connected_to(plane, up) as (reader, writer):
        if down:
            writer.write(GET)
        else:
            writer.write(b"PUT / HTTP/1.1\r\nHost: t\r\nContent-Length: 20000000\r\n\r\n" + body)
        response = await read_response(reader)
    arrived = response.body if down else up.requests[0].body
    assert hashlib.sha256(arrived).digest() == hashlib.sha256(body).digest()
    counts = plane.endpoint()
    assert (counts.bytes_out if down else counts.bytes_in) == 20_000_000


async def test_bodies_are_forwarded_in_both_directions_at_once(plane: Plane) -> None:
    async def echo(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        while line := await reader.readuntil(b"\r\n"):
            writer.write(line + await reader.readexactly(int(line, 16) + 2))
            if line == b"0\r\n":
                break

    await allow_streams(plane)
    async with raw_backend(echo) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"POST / HTTP/1.1\r\nHost: t\r\nTransfer-Encoding: chunked\r\n\r\n")
            assert (await read_head(reader)).status == 200
            for size in (1, 1000, 50_000):
                piece = f"{size:x}\r\n".encode() + b"e" * size + b"\r\n"
                writer.write(piece)
                assert await reader.readexactly(len(piece)) == piece
            writer.write(b"0\r\n\r\n")
            assert await reader.readexactly(5) == b"0\r\n\r\n"


async def test_host_and_path_select_the_route(plane: Plane) -> None:
    async def named(name: str, request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(f"{name} {request.target}".encode()))

    async with (
        http_backend(lambda r, w: named("any", r, w)) as any_host,
        http_backend(lambda r, w: named("exact", r, w)) as exact,
        http_backend(lambda r, w: named("wild", r, w)) as wild,
        http_backend(lambda r, w: named("api", r, w)) as api,
    ):
        plane.serve(
            route(backend(any_host.port), service="any"),
            route(backend(exact.port), service="exact", hosts=("shop.test",), path="/shop"),
            route(backend(wild.port), service="wild", hosts=("*.test",)),
            route(backend(api.port), service="api", hosts=("shop.test",), path="/shop/api", strip_prefix=True),
        )
        expected = {
            ("shop.test", "/shop/x"): "exact /shop/x",
            ("SHOP.test:8080", "/shop"): "exact /shop",
            ("shop.test", "/shop/api/v1?q"): "api /v1?q",
            ("shop.test", "/shop/api"): "api /",
            ("shop.test", "/shop/apis"): "exact /shop/apis",
            ("shop.test", "/other"): "wild /other",
            ("a.b.test.", "/"): "wild /",
            ("test", "/"): "any /",
        }
        found = {key: (await get(plane.port, key[1], key[0])).body.decode() for key in expected}
    assert found == expected
    assert api.requests[0].header("x-forwarded-prefix") == "/shop/api"


# Every way to write a path below /internal, and what remains when the prefix is stripped.
INTERNAL_PATHS = {
    "//internal/": "/",
    "/%69nternal/": "/",
    "/internal%2f": "/",
    "/internal%2Fa%2Fb?q=%2f": "/a%2Fb?q=%2f",
    "/x/../internal//a": "//a",
    "//%69nternal": "/",
}


@pytest.mark.parametrize("strips", [False, True])
async def test_a_path_selects_the_same_route_however_it_is_written(plane: Plane, *, strips: bool) -> None:
    async with http_backend() as site, http_backend() as internal:
        plane.serve(
            route(backend(site.port), service="site"),
            route(backend(internal.port), service="internal", path="/internal", strip_prefix=strips),
        )
        async with h2_client(plane.port) as client:
            for path in INTERNAL_PATHS:
                assert (await get(plane.port, path)).status == (await client.ask(path=path)).status == 200
        for path in ("/%49nternal", "/internal%73", "/x//internal", "/%2569nternal"):
            assert (await get(plane.port, path)).status == 200
    sent = INTERNAL_PATHS.values() if strips else [one.replace("/x/..", "") for one in INTERNAL_PATHS]
    assert [request.target for request in internal.requests] == [one for target in sent for one in (target, target)]
    assert len(site.requests) == 4


async def test_hidden_paths_are_answered_like_unknown_ones(plane: Plane) -> None:
    async with http_backend() as site, http_backend() as other:
        plane.serve(
            route(backend(site.port), hosts=("shop.test",), hidden=("/internal", "/a/")),
            route(backend(other.port), service="other", hosts=("shop.test",), path="/internal/open"),
            route(backend(other.port), service="any"),
        )
        hidden = ("/internal", "/internal-x", *INTERNAL_PATHS, "/a/", "/%61%2Fx", "/internal?x")
        seen = ("/", "/a", "/x/internal", "/Internal", "/internal/../x", "/?/internal")
        async with h2_client(plane.port, authority="shop.test") as client:
            for path in (*hidden, *seen):
                expected = 404 if path in hidden else 200
                response = await get(plane.port, path, "shop.test")
                assert (path, response.status, (await client.ask(path=path)).status) == (path, expected, expected)
            assert len(site.requests) == 2 * len(seen)
            assert other.requests == []
            assert (await client.ask(path="/internal/open/x")).status == 200  # the path of another endpoint
        unknown = await get(plane.port, "/internal", "shop.test")
        plane.serve(route(backend(site.port), hosts=("shop.test",)))
        assert (await get(plane.port, "/internal", "other.test")).body == unknown.body
        assert (await get(plane.port, "/internal", "shop.test")).status == 200


async def test_an_upgrade_becomes_a_tunnel(plane: Plane) -> None:
    async def upgrade(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        assert (head.header("upgrade"), (head.header("connection") or "").lower()) == ("websocket", "upgrade")
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\nfirst")
        while data := await reader.read(65536):
            writer.write(data)
            await writer.drain()

    payload = hashlib.shake_128(b"tunnel").digest(5_000_000)
    async with raw_backend(upgrade) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: t\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nearly")
            response = await read_response(reader)
            assert (response.status, response.header("upgrade")) == (101, "websocket")
            assert await reader.readexactly(10) == b"firstearly"
            writer.write(payload)
            assert await reader.readexactly(len(payload)) == payload
            writer.write(b"last")
            writer.write_eof()  # half-closed: data on its way still arrives
            assert await reader.read() == b"last"
    await until(lambda: plane.counters.thread_totals()["open_tunnels"] == 0)


async def test_a_steady_reader_of_a_tunnel_is_not_disconnected(plane: Plane) -> None:
    """The kernel buffers megabytes for the reader and accepts more only from time to time."""
    size = 8_000_000

    async def upgrade(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: websocket\r\n\r\n")
        writer.write(bytes(size))
        await writer.drain()
        await reader.read()

    loop = asyncio.get_running_loop()
    async with raw_backend(upgrade) as port:
        plane.serve(route(backend(port), timeouts=Timeouts(idle_s=0.5)))
        with socket.socket() as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 64 << 10)
            client.setblocking(False)
            await loop.sock_connect(client, ("127.0.0.1", plane.port))
            await loop.sock_sendall(
                client, b"GET / HTTP/1.1\r\nHost: t\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n"
            )
            began, count = loop.time(), 0
            while loop.time() - began < 1.5:
                count += len(await loop.sock_recv(client, 8 << 10))
                await asyncio.sleep(0.02)  # the client's pace
            while count < size:
                got = await loop.sock_recv(client, 1 << 20)
                assert got
                count += len(got)


@pytest.mark.parametrize("fields", [b"Upgrade: h2c", b"Upgrade: websocket, h2c", b"Upgrade: websocket\r\nUpgrade: h2c"])
async def test_an_upgrade_to_h2c_is_ignored(plane: Plane, fields: bytes) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        raw = b"GET / HTTP/1.1\r\nHost: t\r\nConnection: Upgrade, HTTP2-Settings\r\n" + fields
        raw += b"\r\nHTTP2-Settings: x\r\n\r\n"
        assert (await ask(plane.port, raw)).status == 200
    assert up.requests[0].header("upgrade") is None


async def test_an_upgrade_may_have_a_content_length_of_zero(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        raw = b"GET / HTTP/1.1\r\nHost: t\r\nConnection: Upgrade\r\nUpgrade: websocket\r\nContent-Length: 0\r\n\r\n"
        assert (await ask(plane.port, raw)).status == 200
    assert up.requests[0].header("upgrade") == "websocket"


async def test_a_426_keeps_its_upgrade_field(plane: Plane) -> None:
    answer = ok(b"", "Connection: upgrade", "Upgrade: websocket", status="426 Upgrade Required")
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        response = await get(plane.port)
        assert (response.status, response.header("upgrade"), response.header("connection")) == (
            426,
            "websocket",
            "upgrade",
        )


async def test_a_slow_reader_uses_little_memory(plane: Plane) -> None:
    size = 50_000_000

    async def flood(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n".encode())
        for _step in range(size // 1_000_000):
            writer.write(b"x" * 1_000_000)
            await writer.drain()

    pid = plane.hello().worker_pid
    async with http_backend(flood) as up, connected_to(plane, up) as (reader, writer):
        before = rss_bytes(pid)
        writer.write(GET)
        assert (await read_head(reader)).status == 200
        writer.transport.pause_reading()  # stops reading; StreamReader has no method for this
        share_bytes = 4 << 20  # of one client address (docs/limits.md); the proxy begins to buffer after a delay
        await until(lambda: plane.counters.thread_totals()["buffer_bytes"] >= share_bytes)
        await settled(plane)
        assert is_sanitized() or rss_bytes(pid) - before < share_bytes + 2_000_000  # shadow memory counts, too
        writer.transport.resume_reading()
        left = size
        while left > 0:
            left -= len(await reader.read(1 << 20))
        assert left == 0


async def settled(plane: Plane) -> None:
    """Wait until the event loops have been idle for a tenth of a second."""
    last, since = -1, 0.0
    loop = asyncio.get_running_loop()

    def is_settled() -> bool:
        nonlocal last, since
        turns = plane.counters.thread_totals()["loop_turns"]
        if turns != last:
            last, since = turns, loop.time()
        return loop.time() - since > 0.1

    await until(is_settled)


def rss_bytes(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096


async def test_a_slow_backend_slows_the_uploading_client_down(plane: Plane) -> None:
    release = asyncio.Event()
    body = hashlib.shake_128(b"slow").digest(30_000_000)

    async def slow(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        await release.wait()
        found = await reader.readexactly(len(body))
        writer.write(ok(hashlib.sha256(found).hexdigest().encode()))
        await writer.drain()

    pid = plane.hello().worker_pid
    async with raw_backend(slow) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            before = rss_bytes(pid)
            writer.write(f"PUT / HTTP/1.1\r\nHost: t\r\nContent-Length: {len(body)}\r\n\r\n".encode() + body)
            await settled(plane)
            assert is_thread_sanitized() or rss_bytes(pid) - before < 4_000_000
            release.set()
            assert (await read_response(reader)).body == hashlib.sha256(body).hexdigest().encode()


async def test_a_client_that_disconnects_releases_the_backend(plane: Plane) -> None:
    async def never(reader: asyncio.StreamReader, _: asyncio.StreamWriter) -> None:
        await reader.read(65536)
        await reader.read()

    async with raw_backend(never) as port:
        up = backend(port)
        plane.serve(route(up))
        async with connected(plane.port) as (_, writer):
            writer.write(GET)
            await until(lambda: plane.backend_state(up)["open"] == 1)
            writer.transport.abort()
        await until(lambda: plane.backend_state(up)["open"] == 0)
    counts = plane.endpoint()
    assert (counts.open, counts.status[0]) == (0, 1)


async def test_a_client_may_close_its_sending_side_after_its_last_request(plane: Plane) -> None:
    asked, answered = asyncio.Event(), asyncio.Event()

    async def wait(_: Message, writer: asyncio.StreamWriter) -> None:
        asked.set()
        await answered.wait()
        writer.write(ok())

    async with http_backend(wait) as up, connected_to(plane, up) as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: t\r\nConnection: close\r\n\r\n")
        await asked.wait()
        writer.write_eof()
        await settled(plane)
        answered.set()
        assert (await read_response(reader)).body == b"ok"


async def test_requests_are_counted_by_status_bytes_and_latency(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(b"12345", status=f"{request.target[1:]} Some"))

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        for status in (200, 201, 302, 404, 503):
            assert (await get(plane.port, f"/{status}")).status == status
    await until(lambda: plane.endpoint().open == 0)  # a request is counted after its response was sent
    counts = plane.endpoint()
    assert counts.status == (0, 0, 2, 1, 1, 1)
    assert (counts.bytes_out, counts.latency_count, sum(counts.latency)) == (25, 5, 5)
    assert (counts.open, counts.own_errors, counts.retries) == (0, 0, 0)


async def test_refusals_are_json_with_a_constant_text(plane: Plane) -> None:
    async with http_backend() as up:
        dead = free_port()
        plane.serve(
            route(backend(up.port), path="/up", max_body_bytes=10),
            route(service="none", path="/none"),
            route(backend(dead), service="dead", path="/dead"),
        )
        post = "POST /up HTTP/1.1\r\nHost: t\r\nContent-Length: 11\r\n\r\n"
        chunked = "POST /up HTTP/1.1\r\nHost: t\r\nTransfer-Encoding: chunked\r\n\r\nb\r\n12345678901\r\n0\r\n\r\n"
        cases = {
            "GET /up HTTP/1.1\r\n\r\n": (400, "bad-request"),
            "GET / HTTP/1.1\r\nHost: t\r\n\r\n": (404, "no-route"),
            post: (413, "body-too-large"),
            chunked: (413, "body-too-large"),
            f"GET /{'a' * 32_400} HTTP/1.1\r\nHost: t\r\n\r\n": (414, "uri-too-long"),
            f"GET / HTTP/1.1\r\nHost: t\r\nX: {'a' * 40000}\r\n\r\n": (431, "head-too-large"),
            "CONNECT t:443 HTTP/1.1\r\nHost: t:443\r\n\r\n": (501, "not-implemented"),
            "POST /up HTTP/1.1\r\nHost: t\r\nTransfer-Encoding: gzip\r\n\r\n": (501, "not-implemented"),
            "GET /dead HTTP/1.1\r\nHost: t\r\n\r\n": (502, "bad-gateway"),
            "GET /none HTTP/1.1\r\nHost: t\r\n\r\n": (503, "no-backend"),
            "GET / HTTP/3.0\r\nHost: t\r\n\r\n": (505, "version-not-supported"),
        }
        for raw, (status, code) in cases.items():
            response = await ask(plane.port, raw.encode())
            assert (response.status, response.header("content-type")) == (status, "application/json"), raw[:60]
            assert response.body.startswith(f'{{"error":"{code}","message":"'.encode())
            assert response.header("retry-after") == ("1" if status == 503 else None)
            # the chunked body was read to its end, so the connection stays open
            closes = status not in (404, 502, 503) and raw != chunked
            assert response.header("connection") == ("close" if closes else None), status
    assert [request.target for request in up.requests] == []


async def test_targets_are_forwarded_as_clients_send_them(plane: Plane) -> None:
    long = "/" + "a" * 30_000
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert (await ask(plane.port, "GET /café/./a?q=€ HTTP/1.1\r\nHost: t\r\n\r\n".encode())).status == 200
        assert (await get(plane.port, long)).status == 200
        async with h2_client(plane.port) as client:
            assert (await client.ask(path="/café")).status == 200
            assert (await client.ask(path=long)).status == 200
    assert [request.target for request in up.requests] == ["/caf%C3%A9/a?q=%E2%82%AC", long, "/caf%C3%A9", long]


async def test_a_request_without_a_host_is_forwarded_with_the_address_it_was_sent_to(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert (await ask(plane.port, b"GET / HTTP/1.0\r\n\r\n")).status == 200
    (seen,) = up.requests
    assert [seen.header("host"), seen.header("x-forwarded-host")] == ["127.0.0.1", "127.0.0.1"]


async def test_a_load_balancer_can_check_the_health_of_the_data_plane(plane: Plane) -> None:
    ask_it = b"GET /.zlayer/health HTTP/1.1\r\nHost: 10.0.0.1\r\n\r\n"
    async with http_backend() as up:
        served = route(backend(up.port), hosts=("a.test",))
        inside = Listener(address="127.0.0.2", port=plane.port, internal=True, routes=(served,))
        first = routing(plane.port, served).listeners[0]
        plane.apply(listening(msgspec.structs.replace(first, redirects={"b.test": 443}), inside))
        response = await ask(plane.port, ask_it)
        assert (response.status, response.body, response.header("cache-control")) == (
            200,
            b'{"status":"ok"}\n',
            "no-store",
        )
        assert (await ask(plane.port, ask_it.replace(b"10.0.0.1", b"b.test"))).status == 200
        # on an internal listener, the path is forwarded like any other
        async with connected(plane.port, "127.0.0.2") as (reader, writer):
            writer.write(ask_it.replace(b"10.0.0.1", b"a.test"))
            assert (await read_response(reader)).body == b"ok"
    assert [request.target for request in up.requests] == ["/.zlayer/health"]


async def test_only_the_readiness_check_fails_on_a_node_that_wants_no_visitors(plane: Plane) -> None:
    async with http_backend() as up:
        for is_ready, status in ((True, 200), (False, 503), (True, 200)):
            plane.apply(msgspec.structs.replace(routing(plane.port, route(backend(up.port))), is_ready=is_ready))
            requests = (
                b"GET %b HTTP/1.1\r\nHost: a\r\n\r\n" % path for path in (b"/.zlayer/ready", b"/.zlayer/health", b"/")
            )
            assert [(await ask(plane.port, request)).status for request in requests] == [status, 200, 200]


async def test_timeouts_end_requests(plane: Plane) -> None:
    silence = asyncio.Event()

    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        if head.target == "/stall":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 10\r\n\r\n12345")
        await silence.wait()

    async with raw_backend(silent) as port:
        plane.serve(route(backend(port), timeouts=Timeouts(connect_s=1, request_s=0.2, idle_s=0.3)))
        late = await get(plane.port, "/")
        assert (late.status, b"gateway-timeout" in late.body) == (504, True)
        with pytest.raises(asyncio.IncompleteReadError):
            await get(plane.port, "/stall")
        counts = plane.endpoint()
        assert (counts.timeouts, counts.cut_responses, counts.open) == (2, 1, 0)
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            await read_response(reader)
            assert await reader.read() == b""  # closed because no second request arrives within idle_s
        silence.set()


async def test_connections_above_the_limit_get_a_503() -> None:

    with running_plane(extra=("--max-connections", "2")) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            async with connected(plane.port) as (r1, w1), connected(plane.port) as (r2, w2):
                for reader, writer in ((r1, w1), (r2, w2)):
                    writer.write(GET)
                    assert (await read_response(reader)).status == 200
                surplus = await get(plane.port)
                assert (surplus.status, surplus.header("connection")) == (503, "close")
                assert b"over-capacity" in surplus.body
            await until(lambda: plane.counters.thread_totals()["open_connections"] == 0)
            assert (await get(plane.port)).status == 200


async def test_the_worker_recovers_after_running_out_of_descriptors() -> None:
    with running_plane(before=("prlimit", "--nofile=64:64")) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            assert (await get(plane.port)).status == 200
            sockets = []
            for _ in range(120):
                one = socket.socket()
                one.setblocking(False)
                await asyncio.get_running_loop().sock_connect(one, ("127.0.0.1", plane.port))
                sockets.append(one)
            await until(lambda: plane.counters.thread_totals()["fd_exhausted"] > 0)
            await settled(plane)  # also proves that the loop does not spin
            for one in sockets:
                one.close()
            await until(lambda: plane.counters.thread_totals()["open_connections"] == 0)
            assert (await get(plane.port)).status == 200


async def test_ipv6_works_on_both_sides(plane: Plane) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        writer.write(ok((head.header("x-forwarded-for") or "").encode()))
        await writer.drain()
        writer.close()
        await writer.wait_closed()

    server = await asyncio.start_server(answer, "::1", 0)
    async with server:
        up = Backend(
            allocation=AllocationId("six"), address4="", address6="::1", port=server.sockets[0].getsockname()[1]
        )
        listener = Listener(address="::1", port=plane.port, internal=True, routes=(route(up),))
        assert plane.apply(Routing(revision=1, listeners=(listener,))).failed == ()
        async with connected(plane.port, "::1") as (reader, writer):
            writer.write(GET)
            assert (await read_response(reader)).body == b"::1"


@pytest.mark.long
async def test_a_request_head_that_takes_too_long_is_aborted(plane: Plane) -> None:
    plane.serve(route())
    async with connected(plane.port) as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHo")
        started = asyncio.get_running_loop().time()
        assert await asyncio.wait_for(reader.read(), CALL_S) == b""
        assert asyncio.get_running_loop().time() - started > 9.0
    assert plane.counters.thread_totals()["client_timeouts"] == 1


async def test_an_idle_connection_uses_little_memory() -> None:
    count = 1000
    with running_plane() as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            pid = plane.hello().worker_pid
            await get(plane.port)
            await settled(plane)
            before = pss_bytes(pid)
            async with contextlib.AsyncExitStack() as stack:
                for _ in range(count):
                    reader, writer = await stack.enter_async_context(connected(plane.port))
                    writer.write(GET)
                    assert (await read_response(reader)).status == 200
                assert is_sanitized() or (pss_bytes(pid) - before) / count < 400


def pss_bytes(pid: int) -> int:
    """Return the private memory of a process."""
    lines = Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines()
    return int(next(line for line in lines if line.startswith("Pss_Anon:")).split()[1]) * 1024
