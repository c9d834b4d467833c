"""Clients that stop or are extremely slow are disconnected, which releases their backend."""

import asyncio
import contextlib
import socket
import time
from collections.abc import AsyncIterator

import msgspec
import pytest
from rig.node.dataplane.h2_client import H2Client, h2_client
from rig.node.dataplane.proxy import (
    HttpBackend,
    Message,
    Plane,
    allow_streams,
    backend,
    connected,
    get,
    http_backend,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    running_plane,
    until,
)
from rig.waiting import PROXY_DEADLINE_S

from zlayer.model.deployment import Timeouts

pytestmark = pytest.mark.root
POST = b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 100000\r\n\r\n"
GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
# the interval for measuring progress (csrc/proxy/routing/pace.h); at least 240 bytes a second are required
WINDOW_S = 15.0
BIG = 20_000_000


class Watcher:
    """A backend that sends a large response and counts closed connections."""

    def __init__(self, *, answers: bool) -> None:
        self._answers = answers
        self.gone = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        try:
            if self._answers:
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n" % BIG)
                for _ in range(BIG // 1_000_000):
                    writer.write(b"x" * 1_000_000)
                    await writer.drain()
            await reader.read(1 << 20)
            while await reader.read(1 << 20):
                pass
        finally:
            self.gone += 1


@contextlib.asynccontextmanager
async def watched(plane: Plane, *, answers: bool, idle_s: float) -> AsyncIterator[Watcher]:
    found = Watcher(answers=answers)
    async with raw_backend(found.serve) as port:
        direct = route(backend(port), timeouts=Timeouts(request_s=60.0, idle_s=idle_s))
        plane.serve(msgspec.structs.replace(direct, buffering=False))  # visitors/ tests the same with buffers
        yield found


@contextlib.asynccontextmanager
async def narrow(port: int) -> AsyncIterator[socket.socket]:
    """A client with a small receive buffer."""
    with socket.socket() as one:
        one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        one.setblocking(False)
        await asyncio.get_running_loop().sock_connect(one, ("127.0.0.1", port))
        yield one


async def test_a_body_that_stops_is_answered_with_408(plane: Plane) -> None:
    async with watched(plane, answers=False, idle_s=0.5) as up, connected(plane.port) as (reader, writer):
        writer.write(POST + b"x" * 500)
        response = await read_response(reader)
        assert (response.status, response.header("connection")) == (408, "close")
        assert await reader.read() == b""
        await until(lambda: up.gone == 1 and plane.endpoint().open == 0)
        assert plane.endpoint().failures.get("client-timeout") == 1
        assert plane.counters.thread_totals()["client_timeouts"] == 1


async def test_a_stream_whose_body_stops_ends_alone(plane: Plane) -> None:
    async with watched(plane, answers=False, idle_s=0.5) as up, h2_client(plane.port) as client:
        stream = await client.begin(client.fields("POST", "/"), end=False)
        await client.send(stream, b"x" * 500, end=False)
        stream_state = client.streams[stream]
        await client.until(lambda: stream_state.status == 408 or stream_state.reset is not None)
        await until(lambda: up.gone == 1 and plane.endpoint().open == 0)
        async with http_backend() as other:
            plane.serve(route(backend(other.port)))
            assert (await client.ask()).status == 200  # on the same connection


async def test_a_reader_that_stops_releases_its_backend(plane: Plane) -> None:
    async with watched(plane, answers=True, idle_s=0.5) as up, narrow(plane.port) as client:
        await asyncio.get_running_loop().sock_sendall(client, GET)
        await until(lambda: up.gone == 1 and plane.endpoint().open == 0)
        assert plane.endpoint().cut_responses == 1
        assert plane.counters.thread_totals()["client_timeouts"] == 1


def numbered(number: int) -> bytes:
    return b"%07d" % number * 500


async def ask_and_read_late(plane: Plane, up: HttpBackend, asked: asyncio.Event, count: int) -> int:
    """Pipeline `count` requests and read only when the proxy pauses. Return how many it had forwarded by then."""
    before = len(up.requests)
    async with narrow(plane.port) as client, asyncio.TaskGroup() as group:
        asking = b"".join(b"GET /%d HTTP/1.1\r\nHost: test\r\n\r\n" % number for number in range(count))
        group.create_task(asyncio.get_running_loop().sock_sendall(client, asking))
        await until(lambda: len(up.requests) > before)
        with contextlib.suppress(TimeoutError):  # no further request arrives: the proxy waits for the client
            while len(up.requests) - before < count:
                asked.clear()
                async with asyncio.timeout(0.5):
                    await asked.wait()
        seen = len(up.requests) - before
        reader, writer = await asyncio.open_connection(sock=client.dup())
        async with asyncio.timeout(PROXY_DEADLINE_S):
            for number in range(count):
                assert (await read_response(reader)).body == numbered(number)
        writer.close()
    return seen


@pytest.mark.long
async def test_a_client_that_pipelines_and_reads_late_gets_every_byte(plane: Plane) -> None:
    """Short responses are written to the kernel together. It may accept only a part, even of the last one."""

    asked = asyncio.Event()

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        asked.set()
        writer.write(ok(numbered(int(request.target[1:]))))

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        fitting = await ask_and_read_late(plane, up, asked, 4000)
        assert 0 < fitting < 4000
        for count in range(fitting - 3, fitting + 4):
            await ask_and_read_late(plane, up, asked, count)


async def trickle(writer: asyncio.StreamWriter) -> None:
    """Send a few bytes at a time, so that no idle timeout fires."""
    while True:
        writer.write(b"x" * 10)
        await asyncio.sleep(0.2)  # the client's pace


async def trickle_h2(client: H2Client, stream: int) -> None:
    while True:
        await client.send(stream, b"x" * 10, end=False)
        await asyncio.sleep(0.2)  # the client's pace


@pytest.mark.long
@pytest.mark.parametrize("version", ["1.1", "2"])
async def test_a_trickling_body_is_aborted_if_connections_are_scarce(version: str) -> None:
    with running_plane(extra=("--max-connections", "1")) as plane:
        await cut_off(plane, version)


async def cut_off(plane: Plane, version: str) -> None:
    async with watched(plane, answers=False, idle_s=5.0) as up:
        began = time.monotonic()
        if version == "2":
            async with h2_client(plane.port) as client:
                stream = await client.begin(client.fields("POST", "/"), end=False)
                task = asyncio.create_task(trickle_h2(client, stream))
                await until(lambda: up.gone == 1, within_s=3 * WINDOW_S)
                task.cancel()
        else:
            async with connected(plane.port) as (reader, writer):
                writer.write(POST)
                task = asyncio.create_task(trickle(writer))
                assert (await asyncio.wait_for(read_response(reader), 3 * WINDOW_S)).status == 408
                task.cancel()
            await until(lambda: up.gone == 1)
        assert time.monotonic() - began > WINDOW_S - 1
        await until(lambda: plane.counters.thread_totals()["slow_closed"] == 1)


@pytest.mark.long
async def test_an_upload_may_pause_and_trickle_if_connections_are_free(plane: Plane) -> None:
    """`timeouts.idle` applies to silence since the last byte."""
    async with http_backend() as up:
        plane.serve(route(backend(up.port), timeouts=Timeouts(request_s=600.0, idle_s=WINDOW_S + 10)))
        async with connected(plane.port) as (reader, writer), h2_client(plane.port) as client:
            writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 2\r\n\r\na")
            stream = await client.begin(client.fields("POST", "/"), end=False)
            await client.send(stream, b"a", end=False)
            await asyncio.sleep(WINDOW_S + 5)  # the pause under test
            writer.write(b"b")
            await client.send(stream, b"b")
            assert (await read_response(reader)).status == 200
            assert (await client.finished(stream)).status == 200
        async with connected(plane.port) as (reader, writer):
            writer.write(POST)
            began = time.monotonic()
            assert (await asyncio.wait_for(read_response(reader), 60)).status == 408
            assert time.monotonic() - began > WINDOW_S + 9
        assert [request.body for request in up.requests[:2]] == [b"ab", b"ab"]


@pytest.mark.long
async def test_a_trickling_reader_is_disconnected(plane: Plane) -> None:
    async with watched(plane, answers=True, idle_s=60.0) as up, narrow(plane.port) as client:
        loop = asyncio.get_running_loop()
        await loop.sock_sendall(client, GET)
        began = time.monotonic()
        with contextlib.suppress(ConnectionResetError):
            while up.gone == 0:
                assert time.monotonic() - began < 4 * WINDOW_S
                await loop.sock_recv(client, 75)
                await asyncio.sleep(0.5)  # the client's pace
        assert time.monotonic() - began > WINDOW_S - 1
        await until(lambda: up.gone == 1 and plane.endpoint().open == 0)
        assert plane.endpoint().cut_responses == 1


@pytest.mark.long
async def test_a_steady_reader_is_not_disconnected(plane: Plane) -> None:
    """Kernel buffers on the way hold megabytes and report free space only from time to time."""
    async with watched(plane, answers=True, idle_s=60.0), connected(plane.port) as (reader, writer):
        writer.write(GET)
        await reader.readexactly(BIG // 2)
        began = time.monotonic()
        while time.monotonic() - began < 2 * WINDOW_S:
            assert await reader.read(20_000)
            await asyncio.sleep(0.5)  # the client's pace
        assert plane.endpoint().cut_responses == 0


@pytest.mark.long
async def test_a_client_that_waits_for_its_backend_does_not_count_as_slow(plane: Plane) -> None:
    """One client waits for 100 Continue, another one reads before it sends more."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        head = await read_head(reader)
        if head.header("expect") is None:
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nhi\r\n")
        await asyncio.sleep(WINDOW_S + 2)  # the delay of the backend
        if head.header("expect") is None:
            writer.write(b"0\r\n\r\n")
        else:
            writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
            await reader.readexactly(4)
            writer.write(ok())
        await reader.read()

    await allow_streams(plane)
    async with raw_backend(serve) as port:
        plane.serve(route(backend(port), timeouts=Timeouts(request_s=60.0, idle_s=60.0)))
        async with connected(plane.port) as (reader, writer), connected(plane.port) as (listens, says):
            writer.write(b"PUT / HTTP/1.1\r\nHost: t\r\nContent-Length: 4\r\nExpect: 100-continue\r\n\r\n")
            says.write(b"POST / HTTP/1.1\r\nHost: t\r\nTransfer-Encoding: chunked\r\n\r\n")
            assert (await asyncio.wait_for(read_head(reader), 3 * WINDOW_S)).first == "HTTP/1.1 100 Continue"
            writer.write(b"body")
            assert (await read_response(reader)).status == 200
            assert (await read_response(listens)).body == b"hi"


@pytest.mark.long
async def test_a_slow_client_above_the_minimum_rate_is_served(plane: Plane) -> None:
    """One kilobyte a second in both directions, for longer than the measuring interval."""
    async with http_backend(ok(b"x" * 20_000)) as up:
        plane.serve(route(backend(up.port), timeouts=Timeouts(request_s=60.0, idle_s=5.0)))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 20000\r\n\r\n")
            for _ in range(40):
                writer.write(b"y" * 500)
                await asyncio.sleep(0.5)  # the client's pace
            assert (await read_response(reader)).status == 200
        assert up.requests[0].body == b"y" * 20_000
        assert plane.counters.thread_totals()["slow_closed"] == 0
        assert (await get(plane.port)).status == 200


async def test_a_client_that_reads_only_after_its_upload_gets_the_refusal_soon(plane: Plane) -> None:
    """Most HTTP libraries read only after the upload. The proxy reads the rest of it at full speed and discards it."""
    async with http_backend() as up:
        plane.serve(route(backend(up.port), max_body_bytes=10))
        async with connected(plane.port) as (reader, writer), asyncio.timeout(PROXY_DEADLINE_S):
            writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 250000000\r\n\r\n")
            for _ in range(250):
                writer.write(bytes(1_000_000))
                await writer.drain()
            assert (await read_response(reader)).status == 413
        assert up.requests == []
