"""HTTP/2 clients for tests: a well-behaved one, based on the `h2` package, and one that writes arbitrary frames."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable, Iterable

import h2.config
import h2.connection
import h2.errors
import h2.events
import h2.settings
import msgspec
from hpack import Decoder, Encoder
from hyperframe.frame import DataFrame, Frame, GoAwayFrame, HeadersFrame, RstStreamFrame, SettingsFrame

from rig.node.dataplane.proxy import Message, Plane, ask, connected
from rig.waiting import PROXY_DEADLINE_S

PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
Fields = list[tuple[str, str]]


class H2Response(msgspec.Struct):
    """The response on one stream, as far as received."""

    status: int = 0  # 0: no final head yet
    headers: Fields = msgspec.field(default_factory=list)
    interim: list[int] = msgspec.field(default_factory=list)
    body: bytes = b""
    trailers: Fields = msgspec.field(default_factory=list)
    is_ended: bool = False
    reset: int | None = None  # the code of a RST_STREAM

    def header(self, name: str) -> str | None:
        """Return the value of the first header with this name."""
        return next((value for found, value in self.headers if found == name), None)


class H2Client:
    """One connection. Without `reads_all`, the test must acknowledge received data through `h2`."""

    def __init__(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, authority: str, *, reads_all: bool
    ) -> None:
        config = h2.config.H2Configuration(
            client_side=True,
            header_encoding="latin-1",
            validate_outbound_headers=False,
            normalize_outbound_headers=False,
        )
        self.h2 = h2.connection.H2Connection(config)
        self._reader, self._writer = reader, writer
        self._authority = authority
        self._reads_all = reads_all
        self._changed = asyncio.Condition()
        self.streams: dict[int, H2Response] = {}
        self.goaways: list[tuple[int, int]] = []  # last stream, code
        self.is_closed = False
        self.settings: dict[int, int] = {}
        self.pongs = 0

    async def start(self, initial_window: int | None) -> None:
        """Send the preface and our settings."""
        if initial_window is not None:
            settings = {h2.settings.SettingCodes.INITIAL_WINDOW_SIZE: initial_window}
            self.h2.local_settings = h2.settings.Settings(client=True, initial_values=settings)
        self.h2.initiate_connection()
        await self.flush()

    async def flush(self) -> None:
        """Send the pending frames of the session."""
        self._writer.write(self.h2.data_to_send())
        with contextlib.suppress(ConnectionError):
            await self._writer.drain()

    async def read(self) -> None:
        """Read frames until the connection ends; runs as a separate task."""
        with contextlib.suppress(ConnectionError):
            while data := await self._reader.read(1 << 18):
                for event in self.h2.receive_data(data):
                    self._take(event)
                await self.flush()
                async with self._changed:
                    self._changed.notify_all()
        self.is_closed = True
        async with self._changed:
            self._changed.notify_all()

    def _take(self, event: h2.events.Event) -> None:
        found = self.streams.setdefault(getattr(event, "stream_id", None) or 0, H2Response())
        match event:
            case h2.events.InformationalResponseReceived(headers=headers):
                found.interim.append(int(_status(headers)))
            case h2.events.ResponseReceived(headers=headers):
                found.status = int(_status(headers))
                found.headers = _text(headers)
            case h2.events.TrailersReceived(headers=headers):
                found.trailers = _text(headers)
            case h2.events.DataReceived(data=data, stream_id=stream, flow_controlled_length=length):
                found.body += data or b""
                if self._reads_all and length:
                    self.h2.acknowledge_received_data(length, stream)
            case h2.events.StreamEnded():
                found.is_ended = True
            case h2.events.StreamReset(error_code=code):
                found.reset = int(code) if code is not None else 0
            case h2.events.ConnectionTerminated(error_code=code, last_stream_id=last):
                self.goaways.append((last or 0, int(code or 0)))
            case h2.events.RemoteSettingsChanged(changed_settings=changed):
                self.settings |= {int(key): setting.new_value for key, setting in changed.items()}
            case h2.events.PingAckReceived():
                self.pongs += 1
            case _:
                pass

    async def until(self, condition: Callable[[], bool], *, within_s: float = 0.0) -> None:
        """Wait until received frames make the condition true."""
        async with asyncio.timeout(max(PROXY_DEADLINE_S, within_s)), self._changed:
            await self._changed.wait_for(lambda: condition() or self.is_closed)
        assert condition(), f"the connection was closed first: {self.goaways}, {self.streams}"

    def fields(self, method: str, path: str, extra: Iterable[tuple[str, str]] = ()) -> Fields:
        """Return the header fields of an ordinary request."""
        start = [(":method", method), (":scheme", "http"), (":authority", self._authority), (":path", path)]
        return [*start, *extra]

    async def begin(self, fields: Fields, *, end: bool) -> int:
        """Send the head of a request and return its stream."""
        stream = self.h2.get_next_available_stream_id()
        self.streams[stream] = H2Response()
        self.h2.send_headers(stream, fields, end_stream=end)
        await self.flush()
        return stream

    async def send(self, stream: int, body: bytes, *, end: bool = True) -> None:
        """Send a body as fast as the flow-control windows allow."""
        at = 0
        while at < len(body):
            await self.until(lambda: self.h2.local_flow_control_window(stream) > 0)
            room = min(self.h2.local_flow_control_window(stream), self.h2.max_outbound_frame_size)
            piece = body[at : at + room]
            at += len(piece)
            self.h2.send_data(stream, piece)
            await self.flush()
        if end:
            self.h2.end_stream(stream)
            await self.flush()

    async def finished(self, stream: int, *, within_s: float = 0.0) -> H2Response:
        """Wait for the complete response, or for a reset."""
        found = self.streams[stream]
        await self.until(lambda: found.is_ended or found.reset is not None, within_s=within_s)
        return found

    async def ask(
        self, method: str = "GET", path: str = "/", extra: Iterable[tuple[str, str]] = (), body: bytes | None = None
    ) -> H2Response:
        """Send a request and wait for its response."""
        stream = await self.begin(self.fields(method, path, extra), end=body is None)
        if body is not None:
            await self.send(stream, body)
        return await self.finished(stream)


def _status(headers: object) -> str:
    return dict(_text(headers))[":status"]


def _text(headers: object) -> Fields:
    assert isinstance(headers, list)
    return [(_str(name), _str(value)) for name, value in headers]


def _str(value: str | bytes) -> str:
    return value if isinstance(value, str) else value.decode("latin-1")


@contextlib.asynccontextmanager
async def h2_client(
    port: int, *, authority: str = "test", reads_all: bool = True, initial_window: int | None = None
) -> AsyncIterator[H2Client]:
    """Connect without an upgrade (RFC 9113, prior knowledge)."""
    async with connected(port) as (reader, writer):
        client = H2Client(reader, writer, authority, reads_all=reads_all)
        await client.start(initial_window)
        task = asyncio.create_task(client.read())
        try:
            yield client
        finally:
            task.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await task


class RawH2:
    """Writes the given frames and reads the other side's."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._reader, self._writer = reader, writer
        self._encoder, self._decoder = Encoder(), Decoder()
        self.frames: list[Frame] = []

    def block(self, fields: Iterable[tuple[str, str]]) -> bytes:
        """Encode header fields."""
        return self._encoder.encode([(name.encode("latin-1"), value.encode("latin-1")) for name, value in fields])

    def request(self, stream: int, fields: Iterable[tuple[str, str]], *flags: str) -> HeadersFrame:
        """Return a HEADERS frame that ends its field section and the stream, unless `flags` say otherwise."""
        frame = HeadersFrame(stream, data=self.block(fields))
        frame.flags |= set(flags or ("END_HEADERS", "END_STREAM"))
        return frame

    async def write(self, *frames: Frame | bytes) -> bool:
        """Write frames; return False when the other side has closed the connection."""
        self._writer.write(b"".join(frame if isinstance(frame, bytes) else frame.serialize() for frame in frames))
        try:
            await self._writer.drain()
        except ConnectionError:
            return False
        return not self._reader.at_eof()

    async def read(self) -> Frame | None:
        """Return the next frame; None at the end."""
        try:
            head = await self._reader.readexactly(9)
            frame, length = Frame.parse_frame_header(memoryview(head))
            frame.parse_body(memoryview(await self._reader.readexactly(length)))
        except (asyncio.IncompleteReadError, ConnectionError):
            return None
        self.frames.append(frame)
        if isinstance(frame, SettingsFrame) and "ACK" not in frame.flags:
            await self.write(SettingsFrame(0, flags=["ACK"]))
        return frame

    async def read_until(self, *kinds: type[Frame], within_s: float = 0.0) -> Frame | None:
        """Return the next frame of one of these kinds; None when the connection closes before."""
        async with asyncio.timeout(max(PROXY_DEADLINE_S, within_s)):
            while (frame := await self.read()) is not None and not isinstance(frame, kinds):
                pass
            return frame

    async def outcome(self, stream: int = 1) -> tuple[str, int]:
        """Return the result of a request: ("status", n), ("reset", code), ("goaway", code) or ("closed", 0)."""
        while (frame := await self.read_until(HeadersFrame, RstStreamFrame, GoAwayFrame)) is not None:
            match frame:
                case HeadersFrame(stream_id=found, data=data):
                    status = int(dict(_text(self._decoder.decode(data)))[":status"])
                    if found == stream and status >= 200:
                        return "status", status
                case RstStreamFrame(stream_id=found, error_code=code) if found == stream:
                    return "reset", code
                case GoAwayFrame(error_code=code):
                    return "goaway", code
                case _:
                    pass
        return "closed", 0

    async def data(self, stream: int) -> bytes:
        """Return the body of a stream."""
        found = b""
        while (frame := await self.read_until(DataFrame, RstStreamFrame, GoAwayFrame)) is not None:
            if not isinstance(frame, DataFrame):
                break
            if frame.stream_id == stream:
                found += frame.data
                if "END_STREAM" in frame.flags:
                    break
        return found


@contextlib.asynccontextmanager
async def raw_h2(port: int) -> AsyncIterator[RawH2]:
    """Connect and send the preface and empty settings."""
    async with connected(port) as (reader, writer):
        raw = RawH2(reader, writer)
        await raw.write(PREFACE, SettingsFrame(0))
        yield raw


async def both(
    plane: Plane, method: str, path: str, fields: str = "", body: bytes = b"", host: str = "shop.test"
) -> list[Message | H2Response]:
    """Send a request over HTTP/1 and HTTP/2. `fields`: header lines, each with its CRLF."""
    length = f"Content-Length: {len(body)}\r\n" if body else ""
    raw = f"{method} {path} HTTP/1.1\r\nHost: {host}\r\n{fields}{length}\r\n".encode() + body
    plain = await ask(plane.port, raw, to_head=method == "HEAD")
    split = (line.split(": ", 1) for line in fields.splitlines())
    async with h2_client(plane.port, authority=host) as client:
        streamed = await client.ask(
            method=method, path=path, extra=[(name.lower(), value) for name, value in split], body=body or None
        )
    return [plain, streamed]
