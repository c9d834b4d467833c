"""Server-sent events over HTTP/1.1 and HTTP/2: each event arrives at once, and a disconnected client is noticed."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable

import msgspec
import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import Plane, backend, connected, raw_backend, read_head, route, until

pytestmark = pytest.mark.root
HEAD = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\nCache-Control: no-store\r\n"
FRAMINGS = ("chunked", "until-close")


class Source:
    """A backend that sends events on request. `gone`: number of closed connections."""

    def __init__(self, framing: str) -> None:
        self.framing = framing
        self.writers: list[asyncio.StreamWriter] = []
        self.gone = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection: the head, then nothing until the client disconnects."""
        await read_head(reader)
        kind = b"Transfer-Encoding: chunked\r\n\r\n" if self.framing == "chunked" else b"Connection: close\r\n\r\n"
        writer.write(HEAD + kind)
        self.writers.append(writer)
        try:
            await reader.read()
        finally:
            self.gone += 1

    def send(self, event: bytes, which: int = -1) -> None:
        """Send one event to one client."""
        framed = b"%x\r\n%s\r\n" % (len(event), event) if self.framing == "chunked" else event
        self.writers[which].write(framed)


@contextlib.asynccontextmanager
async def source(plane: Plane, framing: str) -> AsyncIterator[Source]:
    """Start an event source behind the data plane."""
    found = Source(framing)
    async with raw_backend(found.serve) as port:
        plane.serve(route(backend(port)))
        yield found


Body = Callable[[], bytes]


@contextlib.asynccontextmanager
async def listening_h1(plane: Plane, version: bytes = b"1.1") -> AsyncIterator[Body]:
    """Connect an HTTP/1 client. Yields a function that returns the received bytes, including chunk sizes."""
    got = bytearray()
    async with connected(plane.port) as (reader, writer):
        writer.write(b"GET /events HTTP/%s\r\nHost: test\r\nAccept: text/event-stream\r\n\r\n" % version)
        head = await read_head(reader)
        assert (head.status, head.header("content-type")) == (200, "text/event-stream")

        async def read() -> None:
            while data := await reader.read(1 << 16):
                got.extend(data)

        task = asyncio.create_task(read())
        try:
            yield lambda: bytes(got)
        finally:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task


@contextlib.asynccontextmanager
async def listening_h2(plane: Plane) -> AsyncIterator[Body]:
    """Connect an HTTP/2 client in the same way."""
    async with h2_client(plane.port) as client:
        stream = await client.begin(client.fields("GET", "/events"), end=True)
        await client.until(lambda: client.streams[stream].status == 200)
        yield lambda: client.streams[stream].body


@contextlib.asynccontextmanager
async def listening(plane: Plane, version: str) -> AsyncIterator[Body]:
    client = listening_h2(plane) if version == "2" else listening_h1(plane, version.encode())
    async with client as body:
        yield body


@pytest.mark.parametrize("version", ["1.0", "1.1", "2"])
@pytest.mark.parametrize("framing", FRAMINGS)
async def test_each_event_arrives_before_the_next_one_is_sent(plane: Plane, framing: str, version: str) -> None:
    async with source(plane, framing) as events, listening(plane, version) as body:
        for number in range(50):
            one = b"id: %d\ndata: {}\n\n" % number
            events.send(one)
            await until(lambda wanted=one: wanted in body())
        events.send(b":\n\n")  # a comment, as servers send them to keep a connection open
        await until(lambda: b"\n\n:\n\n" in body() or b"\r\n:\n\n" in body())


@pytest.mark.parametrize("version", ["1.1", "2"])
async def test_a_disconnected_client_ends_its_backend_connection(plane: Plane, version: str) -> None:
    async with source(plane, "chunked") as events:
        async with listening(plane, version) as body:
            events.send(b"data: 1\n\n")
            await until(lambda: b"data: 1\n\n" in body())
        await until(lambda: events.gone == 1)
        assert plane.endpoint().open == 0


async def test_a_cancelled_stream_does_not_end_others_of_its_connection(plane: Plane) -> None:
    async with source(plane, "chunked") as events, h2_client(plane.port) as client:
        streams = []
        for number in range(3):
            streams.append(await client.begin(client.fields("GET", "/events"), end=True))
            await until(lambda n=number: len(events.writers) == n + 1)
        client.h2.reset_stream(streams[1], 8)  # CANCEL
        await client.flush()
        await until(lambda: events.gone == 1)
        for which in (0, 2):
            events.send(b"data: on\n\n", which)
            await client.until(lambda w=which: client.streams[streams[w]].body == b"data: on\n\n")
        assert events.gone == 1


@pytest.mark.parametrize("version", ["1.1", "2"])
async def test_the_end_of_the_backend_ends_the_stream(plane: Plane, version: str) -> None:
    async with source(plane, "until-close") as events, listening(plane, version) as body:
        events.send(b"data: last\n\n")
        await until(lambda: b"data: last\n\n" in body())
        events.writers[0].close()
        await until(lambda: plane.endpoint().open == 0)
        assert plane.endpoint().cut_responses == 0


async def test_a_slow_reader_delays_no_other_and_misses_nothing(plane: Plane) -> None:
    """While a client reads nothing, its own event source is slowed down. Events of the other source arrive at once."""
    large = b"data: " + b"x" * 100_000 + b"\n\n"
    count = 400  # 40 MB; the buffers of four sockets hold at most 20
    async with source(plane, "until-close") as events, connected(plane.port) as (reader, writer):
        writer.write(b"GET /events HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n")
        await read_head(reader)
        writer.transport.pause_reading()  # stops reading; StreamReader has no method for this
        for _ in range(count):
            events.send(large)
        slow = events.writers[0]
        async with listening(plane, "1.1") as body:
            for number in range(20):
                one = b"data: %d\n\n" % number
                events.send(one)
                await until(lambda wanted=one: wanted in body())
        assert slow.transport.get_write_buffer_size() > 0  # the source still has data for the slow reader
        writer.transport.resume_reading()
        slow.write_eof()
        got = bytearray()
        while data := await reader.read(1 << 18):
            got += data
        assert got.count(b"data: ") == count


@pytest.mark.parametrize("version", ["1.1", "2"])
async def test_a_stream_ends_when_its_backend_is_told_to_stop(plane: Plane, version: str) -> None:
    async with source(plane, "chunked") as events, listening(plane, version) as body:
        own = backend(events.writers[0].get_extra_info("sockname")[1])
        draining = msgspec.structs.replace(own, draining=True)
        for state, backends in {b"unhealthy": (), b"healthy again": (own,), b"draining": (draining,)}.items():
            plane.serve(route(*backends))
            events.send(b"data: %s\n\n" % state)
            await until(lambda wanted=state: wanted in body())
        assert events.gone == 0
        plane.serve(route())
        await until(lambda: events.gone == 1)
