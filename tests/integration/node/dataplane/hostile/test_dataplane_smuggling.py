"""Requests that two parsers could interpret differently never reach a backend."""

import pytest
from rig.node.dataplane.proxy import (
    Plane,
    allow_streams,
    backend,
    connected,
    http_backend,
    ok,
    read_head,
    read_response,
    route,
    until,
)

pytestmark = pytest.mark.root

HEAD = "POST / HTTP/1.1\r\nHost: t\r\n"
AMBIGUOUS = {
    "length and chunked": HEAD + "Content-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "chunked and length": HEAD + "Transfer-Encoding: chunked\r\nContent-Length: 4\r\n\r\n0\r\n\r\n",
    "two lengths": HEAD + "Content-Length: 4\r\nContent-Length: 5\r\n\r\nabcde",
    "two lengths in one": HEAD + "Content-Length: 4, 5\r\n\r\nabcde",
    "length with a sign": HEAD + "Content-Length: +4\r\n\r\nabcd",
    "negative length": HEAD + "Content-Length: -4\r\n\r\nabcd",
    "hex length": HEAD + "Content-Length: 0x4\r\n\r\nabcd",
    "length with a space inside": HEAD + "Content-Length: 1 1\r\n\r\nabcd",
    "empty length": HEAD + "Content-Length: \r\n\r\n",
    "length past 64 bits": HEAD + "Content-Length: 18446744073709551617\r\n\r\na",
    "length past signed 64 bits": HEAD + "Content-Length: 9223372036854775808\r\n\r\na",
    "chunked twice": HEAD + "Transfer-Encoding: chunked, chunked\r\n\r\n0\r\n\r\n",
    "two codings": HEAD + "Transfer-Encoding: chunked\r\nTransfer-Encoding: identity\r\n\r\n0\r\n\r\n",
    "unknown coding": HEAD + "Transfer-Encoding: xchunked\r\n\r\n0\r\n\r\n",
    "coding after a vertical tab": HEAD + "Transfer-Encoding: \x0bchunked\r\n\r\n0\r\n\r\n",
    "chunked in HTTP/1.0": "POST / HTTP/1.0\r\nHost: t\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n",
    "space before the colon": HEAD + "Content-Length : 4\r\n\r\nabcd",
    "folded line": HEAD + "X: a\r\n b\r\nContent-Length: 0\r\n\r\n",
    "folded coding": HEAD + "Transfer-Encoding:\r\n chunked\r\n\r\n0\r\n\r\n",
    "bare LF in the head": "GET / HTTP/1.1\nHost: t\n\n",
    "bare LF after a field": "GET / HTTP/1.1\r\nHost: t\nX: y\r\n\r\n",
    "bare CR in a value": "GET / HTTP/1.1\r\nHost: t\r\nX: a\rb\r\n\r\n",
    "NUL in a value": "GET / HTTP/1.1\r\nHost: t\r\nX: a\0b\r\n\r\n",
    "NUL in a name": "GET / HTTP/1.1\r\nHost: t\r\nX\0: ab\r\n\r\n",
    "no name": "GET / HTTP/1.1\r\nHost: t\r\n: ab\r\n\r\n",
    "no colon": "GET / HTTP/1.1\r\nHost: t\r\nabc\r\n\r\n",
    "a space before the first field": "GET / HTTP/1.1\r\n Host: t\r\n\r\n",
    "two hosts": "GET / HTTP/1.1\r\nHost: t\r\nHost: u\r\n\r\n",
    "no host": "GET / HTTP/1.1\r\n\r\n",
    "host with a path": "GET / HTTP/1.1\r\nHost: t/u\r\n\r\n",
    "host with a user": "GET / HTTP/1.1\r\nHost: a@t\r\n\r\n",
    "two spaces in the request line": "GET  / HTTP/1.1\r\nHost: t\r\n\r\n",
    "a tab in the request line": "GET\t/ HTTP/1.1\r\nHost: t\r\n\r\n",
    "no version": "GET /\r\nHost: t\r\n\r\n",
    "lower-case version": "GET / http/1.1\r\nHost: t\r\n\r\n",
    "a space in the target": "GET /a b HTTP/1.1\r\nHost: t\r\n\r\n",
    "a fragment": "GET /a#b HTTP/1.1\r\nHost: t\r\n\r\n",
    "encoded dot segments": "GET /a/%2e%2e/b HTTP/1.1\r\nHost: t\r\n\r\n",
    "chunk size with a sign": HEAD + "Transfer-Encoding: chunked\r\n\r\n+4\r\nabcd\r\n0\r\n\r\n",
    "chunk size with 0x": HEAD + "Transfer-Encoding: chunked\r\n\r\n0x4\r\nabcd\r\n0\r\n\r\n",
    "chunk size past 64 bits": HEAD + "Transfer-Encoding: chunked\r\n\r\n10000000000000004\r\nabcd\r\n0\r\n\r\n",
    "chunk size past signed 64 bits": HEAD + "Transfer-Encoding: chunked\r\n\r\n7fffffffffffffff\r\nabcd",
    "chunks that add up to more": HEAD + "Transfer-Encoding: chunked\r\n\r\n4\r\nabcd\r\n7ffffffffffffffb\r\nabcd",
    "empty chunk size": HEAD + "Transfer-Encoding: chunked\r\n\r\n\r\nabcd\r\n0\r\n\r\n",
    "chunk line with a bare LF": HEAD + "Transfer-Encoding: chunked\r\n\r\n4\nabcd\r\n0\r\n\r\n",
    "chunk data too long": HEAD + "Transfer-Encoding: chunked\r\n\r\n4\r\nabcdef\r\n0\r\n\r\n",
    "chunk data with a bare LF": HEAD + "Transfer-Encoding: chunked\r\n\r\n4\r\nabcd\n0\r\n\r\n",
}
AFTER = "GET /smuggled HTTP/1.1\r\nHost: t\r\n\r\n"


@pytest.mark.parametrize("name", list(AMBIGUOUS))
async def test_an_ambiguous_request_is_refused_and_the_connection_closed(plane: Plane, name: str) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            writer.write((AMBIGUOUS[name] + AFTER).encode("latin-1"))
            response = await read_head(reader)
            assert response.status in (400, 501, 505)
            assert response.header("connection") == "close"
            rest = await reader.read()  # until the connection is closed
    assert b"HTTP/1.1" not in rest
    assert up.requests == []


async def test_an_invalid_later_chunk_closes_both_connections(plane: Plane) -> None:
    await allow_streams(plane)
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            writer.write((HEAD + "Transfer-Encoding: chunked\r\n\r\n4\r\nabcd\r\n").encode())
            await until(lambda: up.connections == 1)
            writer.write(b"zz\r\n" + AFTER.encode())
            assert (await read_head(reader)).status == 400
            await reader.read()
    assert up.requests == []


@pytest.mark.parametrize(
    "answer",
    [
        b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nContent-Length: 3\r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nX: a\0b\r\n\r\n",
        b"HTTP/1.1 20 OK\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: -1\r\n\r\n",
        b"HTTP/1.1 200 OK\r\nContent-Length: 9223372036854775808\r\n\r\nok",
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n7fffffffffffffff\r\nok",
        b"HTTP/2 200\r\n\r\n",
        b"HTTP/1.1 101 Switching Protocols\r\nConnection: upgrade\r\nUpgrade: x\r\n\r\n",
        b"garbage\r\n\r\n",
    ],
)
async def test_a_malformed_response_becomes_a_502(plane: Plane, answer: bytes) -> None:
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")
            assert (await read_head(reader)).status == 502
    assert plane.counters.thread_totals()["bad_responses"] == 1


async def test_bytes_after_a_response_never_reach_the_next_client(plane: Plane) -> None:
    async with http_backend(ok(b"mine") + ok(b"poison")) as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            for _ in range(5):
                writer.write(b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")
                head = await read_head(reader)
                assert (head.status, await reader.readexactly(4)) == (200, b"mine")
    assert up.connections == 5  # no connection was reused


@pytest.mark.parametrize(
    "line", [b"HTTP/1.1 200 OK\r\nContent-Length: 9", b"HTTP/1.0 200 OK\r\nConnection: keep-alive"]
)
async def test_a_chunked_response_ends_with_its_last_chunk_whatever_its_fields_say(plane: Plane, line: bytes) -> None:
    answer = line + b"\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\n\r\n"
    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with connected(plane.port) as (reader, writer):
            for _ in range(2):
                writer.write(b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")
                response = await read_response(reader)
                assert (response.status, response.body, response.header("content-length")) == (200, b"ok", None)
        assert up.connections == 2  # an ambiguous connection is not reused
