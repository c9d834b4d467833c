"""HTTP/2 load that respects GOAWAY: open requests finish, and new ones use another connection.

h2load counts requests that it may not start after a GOAWAY as failed, so it cannot measure an upgrade.
"""

import asyncio
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import msgspec
from hpack import Decoder, Encoder

from rig.node.dataplane.h2_client import PREFACE
from rig.node.dataplane.proxy import connected
from rig.waiting import PROXY_DEADLINE_S

DATA, HEADERS, RST_STREAM, SETTINGS, PING, GOAWAY = 0, 1, 3, 4, 6, 7
END_STREAM, END_HEADERS, ACK = 1, 4, 1
REQUEST = [(":method", "GET"), (":scheme", "http"), (":authority", "test")]
SETTINGS_EMPTY = bytes((0, 0, 0, SETTINGS, 0, 0, 0, 0, 0))
SETTINGS_ACK = bytes((0, 0, 0, SETTINGS, ACK, 0, 0, 0, 0))
WIDE_WINDOW = bytes((0, 0, 4, 8, 0, 0, 0, 0, 0)) + struct.pack(">I", (1 << 31) - 1 - 65535)


class H2Counts(msgspec.Struct):
    """The results of the requests so far."""

    answered: int = 0  # 2xx and 3xx
    failed: int = 0  # other responses, resets, and connections that closed without GOAWAY
    refused: int = 0  # not processed by the server, according to its GOAWAY
    goaways: int = 0
    sessions: int = 0
    why: list[str] = msgspec.field(default_factory=list)  # of the first 20 failures

    def fail(self, count: int, why: str) -> None:
        """Count failures."""
        self.failed += count
        if count and len(self.why) < 20:
            self.why.append(why)


class _Session:
    """One connection."""

    def __init__(
        self,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        counts: H2Counts,
        leaving: asyncio.Event,
        path: str,
    ) -> None:
        self._reader, self._writer, self._counts = reader, writer, counts
        self._request = [*REQUEST, (":path", path)]
        self._decoder = Decoder()
        self._encoder = Encoder()
        self._statuses: dict[int, str] = {}
        self._open: set[int] = set()
        self._next = 1
        self._leaving = leaving

    def _begin(self) -> None:
        block = self._encoder.encode(self._request, huffman=False)
        head = struct.pack(">I", len(block))[1:] + bytes((HEADERS, END_STREAM | END_HEADERS))
        self._writer.write(head + struct.pack(">I", self._next) + block)
        self._open.add(self._next)
        self._next += 2

    async def run(self, streams: int, ended: asyncio.Event) -> None:
        """Send requests until the server sends GOAWAY or `ended` is set; then wait for the open ones."""
        self._writer.write(PREFACE + SETTINGS_EMPTY + WIDE_WINDOW)
        for _ in range(streams):
            self._begin()
        while self._open:
            try:
                head = await self._reader.readexactly(9)
                body = await self._reader.readexactly(int.from_bytes(head[:3], "big"))
            except (asyncio.IncompleteReadError, ConnectionError) as exc:
                self._counts.fail(len(self._open), f"the connection ended with {len(self._open)} open: {exc}")
                return
            done = self._take(head[3], head[4], int.from_bytes(head[5:9], "big"), body)
            if done and not self._leaving.is_set() and not ended.is_set():
                self._begin()

    def _take(self, kind: int, flags: int, stream: int, body: bytes) -> bool:
        """Process one frame; return whether a request finished."""
        if kind == HEADERS:
            status = dict(self._decoder.decode(body))[":status"]
            self._statuses[stream] = str(status)
        elif kind == RST_STREAM:
            self._open.discard(stream)
            self._counts.fail(1, f"stream {stream} was reset with {int.from_bytes(body, 'big')}")
            return True
        elif kind == SETTINGS and not flags & ACK:
            self._writer.write(SETTINGS_ACK)
        elif kind == PING and not flags & ACK:
            self._writer.write(bytes((0, 0, 8, PING, ACK, 0, 0, 0, 0)) + body)
        elif kind == GOAWAY:
            self._counts.goaways += 1
            self._leaving.set()
            last = int.from_bytes(body[:4], "big") & 0x7FFFFFFF
            beyond = {one for one in self._open if one > last}
            self._counts.refused += len(beyond)
            self._open -= beyond
        if kind not in (DATA, HEADERS) or not flags & END_STREAM or stream not in self._open:
            return False
        self._open.discard(stream)
        status = self._statuses.pop(stream)
        if status[0] in "23":
            self._counts.answered += 1
        else:
            self._counts.fail(1, f"stream {stream} was answered {status}")
        return True


class H2Load:
    """Keeps several connections busy; each is replaced when its server sends GOAWAY."""

    def __init__(self, port: int, *, streams: int, path: str) -> None:
        self.counts = H2Counts()
        self._path = path
        self._port = port
        self._streams = streams
        self._ended = asyncio.Event()
        self.sessions: set[asyncio.Task[None]] = set()

    async def keep(self) -> None:
        """Keep one session open; start the next one as soon as the server accepts no new streams on it."""
        while not self._ended.is_set():
            leaving = asyncio.Event()
            task = asyncio.create_task(self._session(leaving))
            self.sessions.add(task)
            task.add_done_callback(lambda _, leaving=leaving: leaving.set())  # type: ignore[misc]
            await leaving.wait()

    async def _session(self, leaving: asyncio.Event) -> None:
        self.counts.sessions += 1
        try:
            async with connected(self._port) as (reader, writer):
                await _Session(reader, writer, self.counts, leaving, self._path).run(self._streams, self._ended)
        except OSError as exc:
            self.counts.fail(1, f"no connection: {exc}")

    async def finish(self) -> None:
        """Start no new requests and wait for the open ones."""
        self._ended.set()
        async with asyncio.timeout(PROXY_DEADLINE_S):
            await asyncio.gather(*self.sessions)


@asynccontextmanager
async def h2_load(port: int, *, connections: int = 8, streams: int = 8, path: str = "/") -> AsyncIterator[H2Load]:
    """Generate load while the block runs. At the end, all requests have finished."""
    load = H2Load(port, streams=streams, path=path)
    places = [asyncio.create_task(load.keep()) for _ in range(connections)]
    try:
        yield load
        await load.finish()
    finally:
        for task in (*places, *load.sessions):
            task.cancel()
        await asyncio.gather(*places, *load.sessions, return_exceptions=True)
