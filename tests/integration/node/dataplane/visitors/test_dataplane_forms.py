"""Uploads with Expect, and forms without a length, are collected like other slow uploads."""

import asyncio
import itertools
import random

import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    Plane,
    ask,
    backend,
    connected,
    get,
    http_backend,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    until,
)
from rig.node.dataplane.visitors import NOISE, total, upload_head

pytestmark = pytest.mark.root
FORM, EXPECT = "Content-Type: Multipart/Form-Data; boundary=x", "Expect: 100-continue"
CHUNKED = f"POST /app/ HTTP/1.1\r\nHost: test\r\n{FORM}\r\nTransfer-Encoding: chunked\r\n\r\n".encode()


def in_chunks(body: bytes, chance: random.Random) -> bytes:
    cuts = sorted({0, len(body), *(chance.randint(0, len(body)) for _ in range(9))})
    chunks = (b"%x;a=b\r\n%b\r\n" % (end - start, body[start:end]) for start, end in itertools.pairwise(cuts))
    return b"".join(chunks) + chance.choice((b"0\r\n\r\n", b"0\r\nX-Sum: 1\r\n\r\n"))


@pytest.mark.parametrize(("content", "connection"), [(FORM, "keep-alive"), ("Content-Type: image/png", "close")])
async def test_a_slow_upload_with_expect_occupies_no_worker(plane: Plane, content: str, connection: str) -> None:
    async with http_backend(ok(b"ok", f"Connection: {connection}")) as app:
        plane.serve(route(backend(app.port)))
        await get(plane.port)
        async with connected(plane.port) as (reader, writer):
            writer.write(upload_head(9000, content, EXPECT))
            assert (await read_head(reader)).status == 100
            writer.write(NOISE[:1000])
            await until(lambda: total(plane, "buffer_bytes") == 1000, "the first bytes are collected")
            assert plane.backend_state(backend(app.port))["open"] == 0
            writer.write(NOISE[1000:9000])
            assert (await read_head(reader)).status == 200  # without the app's own 100
        assert [request.body for request in app.requests] == [b"", NOISE[:9000]]


async def test_an_app_that_refuses_an_upload_unread_is_heard(plane: Plane) -> None:
    async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"no", "Connection: close", status="401 Unauthorized"))
        writer.transport.abort()

    async with raw_backend(refuse) as port:
        plane.serve(route(backend(port)))
        assert (await ask(plane.port, upload_head(2_000_000, FORM, EXPECT) + NOISE[:2_000_000])).status == 401
        assert (await ask(plane.port, upload_head(2_000_000, EXPECT))).status == 401  # before the body


async def test_a_chunked_form_gets_a_length_wherever_it_pauses(plane: Plane) -> None:
    chance = random.Random(1)
    async with http_backend() as app:
        plane.serve(route(backend(app.port), path="/app", strip_prefix=True))
        async with connected(plane.port) as (reader, writer):
            for size in (0, 1, 20, 300_000) * 20:
                chunks = in_chunks(NOISE[:size], chance)
                cut = chance.choice((chance.randint(0, len(chunks)), len(chunks) - chance.randint(0, 5)))
                writer.write(CHUNKED + chunks[:cut])
                await asyncio.sleep(0.002)  # lets the proxy read the parts separately
                writer.write(chunks[cut:] + b"GET /app/next HTTP/1.1\r\nHost: test\r\n\r\n")
                assert [(await read_response(reader)).status for _ in range(2)] == [200, 200]
                form, following = app.requests[-2:]
                assert (form.header("content-length"), form.header("transfer-encoding")) == (str(size), None)
                assert (form.body, following.target) == (NOISE[:size], "/next")


@pytest.mark.parametrize("size", [0, 300_000, len(NOISE)])
async def test_a_form_without_a_length_arrives_whole_also_if_the_buffer_is_too_small(plane: Plane, size: int) -> None:
    async with http_backend() as app:
        plane.serve(route(backend(app.port)))
        assert (await ask(plane.port, CHUNKED + in_chunks(NOISE[:size], random.Random(1)))).status == 200
        async with h2_client(plane.port) as client:
            fields = client.fields("POST", "/", [("content-type", "application/x-www-form-urlencoded")])
            stream = await client.begin(fields, end=False)
            await client.send(stream, NOISE[:size])
            assert (await client.finished(stream)).status == 200
        length = str(size) if size < len(NOISE) else None  # without a disk, one client gets 4 MiB
        assert [(one.header("content-length"), one.body == NOISE[:size]) for one in app.requests] == [
            (length, True)
        ] * 2


@pytest.mark.parametrize(
    ("rest", "status"), [(b"c8\r\n%b\r\n0\r\n\r\n" % bytes(200), 413), (b"x\r\n", 400)], ids=["large", "invalid"]
)
async def test_a_chunked_form_that_is_refused_never_reaches_the_app(plane: Plane, rest: bytes, status: int) -> None:
    async with http_backend() as app:
        plane.serve(route(backend(app.port), max_body_bytes=100))
        assert (await ask(plane.port, CHUNKED + rest)).status == status
        async with connected(plane.port) as (reader, writer):
            writer.write(CHUNKED + b"1\r\na\r\n")
            await until(lambda: total(plane, "buffer_bytes") == 1, "the first byte is collected")
            writer.write(rest)
            assert (await read_response(reader)).status == status
        assert app.connections == 0


@pytest.mark.parametrize(
    ("content", "connection", "length"),
    [
        ("Application/JSON ; charset=utf-8", "keep-alive", "2"),
        ("application/vnd.api+json", "keep-alive", "2"),
        ("text/xml", "keep-alive", "2"),
        ("image/png", "keep-alive", "2"),
        ("image/png\r\nX-Amz-Content-Sha256: a", "keep-alive", None),
        ("text/csv", "close", "2"),
        ("text/csv", "keep-alive\r\nServer: gunicorn", "2"),
        ("application/x-ndjson", "keep-alive", None),
        ("application/connect+json", "keep-alive", None),
    ],
)
async def test_a_chunked_body_gets_a_length_unless_it_may_be_a_stream(
    plane: Plane, content, connection, length
) -> None:
    async with http_backend(ok(b"ok", f"Connection: {connection}")) as app:
        plane.serve(route(backend(app.port)))
        await get(plane.port)
        head = CHUNKED.replace(FORM.encode(), f"Content-Type: {content}".encode())
        assert (await ask(plane.port, head + b"2\r\n{}\r\n0\r\n\r\n")).status == 200
        assert (app.requests[-1].header("content-length"), app.requests[-1].body) == (length, b"{}")


@pytest.mark.parametrize("expect", ["", f"\r\n{EXPECT}"])
@pytest.mark.parametrize(
    "first", [None, ok(b"", "Server: gunicorn"), ok(b"", "Connection: close", status="404 Not Found")]
)
async def test_a_chunked_body_gets_a_length_until_the_app_is_known_to_read_chunks(
    plane: Plane, first: bytes | None, expect: str
) -> None:
    async with http_backend(first or ok(b"")) as app:
        plane.serve(route(backend(app.port)))
        if first is not None:
            await get(plane.port)
        async with connected(plane.port) as (reader, writer):
            writer.write(CHUNKED.replace(FORM.encode(), f"Content-Type: text/csv{expect}".encode()))
            if expect:
                assert (await read_head(reader)).status == 100
            writer.write(b"5\r\nann,7\r\n0\r\n\r\n")
            await read_response(reader)
        assert (app.requests[-1].header("content-length"), app.requests[-1].body) == ("5", b"ann,7")
