"""An HTTP/3 client on aioquic, for usual and unusual requests, and routing with HTTP/3."""

import asyncio
import contextlib
import socket
import ssl
import sys
import time
from collections.abc import AsyncIterator, Callable, Sequence
from pathlib import Path
from typing import Any

import msgspec

from rig.node.dataplane.proxy import CALL_S, Plane, listening
from rig.node.dataplane.tls import Authority, tls_listener
from zlayer.model.edge.routing import Route
from zlayer.model.security.certificates import CertificateMaterial, NodeCertificates

PACKAGES = Path(__file__).parents[4] / "build" / "test-packages"  # from packaging/test.lock
assert (PACKAGES / "aioquic").exists(), "aioquic is missing: make setup-test"
sys.path.append(str(PACKAGES))

from aioquic.h3 import events as h3_events  # noqa: E402
from aioquic.h3.connection import H3Connection  # noqa: E402
from aioquic.h3.exceptions import InvalidConnectionStateError  # noqa: E402, F401  # for the tests
from aioquic.quic import events  # noqa: E402
from aioquic.quic.configuration import QuicConfiguration  # noqa: E402
from aioquic.quic.connection import QuicConnection  # noqa: E402

HOST = "www.test"
Fields = Sequence[tuple[str, str]]
# RFC 9114 §8.1
NO_ERROR = 0x100
INTERNAL_ERROR = 0x102
EXCESSIVE_LOAD = 0x107
REQUEST_CANCELLED = 0x10C
REQUEST_INCOMPLETE = 0x10D
MESSAGE_ERROR = 0x10E


def with_http3(route: Route) -> Route:
    """Return the route with HTTP/3, for HOST unless it has hosts."""
    return msgspec.structs.replace(route, http3=True, hosts=route.hosts or (HOST,))


def serve_h3(plane: Plane, *routes: Route, address: str = "127.0.0.1") -> CertificateMaterial:
    """Serve the routes as they are with TLS on `plane.port`, and return the certificate of all their hosts."""
    assert plane.hello().serves_http3, "zlayer-dataplane was built without HTTP/3: make setup-test"
    if not plane.certificates.certificates:
        plane.certificates = NodeCertificates(certificates=(Authority().issue(HOST, "*.test"),), default=HOST)
    reply = plane.apply(listening(tls_listener(plane.port, *routes, certificate=HOST, address=address)))
    assert reply.failed == (), (reply.failed, plane.log())
    return plane.certificates.certificates[0]


def new_connection(host: str = HOST, **settings: Any) -> Any:
    """Return aioquic's state of a new client. `settings`: further fields of its configuration."""
    on_ticket = settings.pop("on_ticket", None)
    fields = {"alpn_protocols": ["h3"], "server_name": host, "verify_mode": ssl.CERT_NONE, **settings}
    return QuicConnection(configuration=QuicConfiguration(**fields), session_ticket_handler=on_ticket)


class Response(msgspec.Struct):
    """What has arrived on one stream."""

    heads: list[dict[str, str]] = []  # the final head, then the trailers
    body: bytearray = msgspec.field(default_factory=bytearray)
    is_ended: bool = False
    reset: int | None = None  # the code of RESET_STREAM

    @property
    def status(self) -> int:
        """The status of the final head."""
        return int(self.heads[0][":status"])

    def header(self, name: str) -> str | None:
        """Return the value of a field of the final head."""
        return self.heads[0].get(name)


class H3Client:
    """One connection. It sends and receives only while a caller waits in `until`."""

    def __init__(self, port: int, address: str, host: str, **settings: Any) -> None:
        self.quic = new_connection(host, **settings)
        self.h3 = H3Connection(self.quic)
        self.responses: dict[int, Response] = {}
        self.is_connected = False
        self.is_resumed = False
        self.close_code: int | None = None
        self.last_datagram = b""
        self.loses: Callable[[], bool] = lambda: False  # asked for each datagram in both directions
        self.mtu_bytes = 65536  # larger datagrams of the server are lost
        self.largest_bytes = 0  # of those that have arrived
        self._authority = f"{host}:{port}"
        self._server = (address, port)
        self.socket = self._open_socket("")
        self.quic.connect(self._server, now=time.monotonic())

    def _open_socket(self, source: str) -> socket.socket:
        channel = socket.socket(socket.AF_INET6 if ":" in self._server[0] else socket.AF_INET, socket.SOCK_DGRAM)
        channel.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4 << 20)
        channel.setblocking(False)
        channel.bind((source, 0))
        channel.connect(self._server)  # so replies from another address of the server are dropped
        return channel

    def move_to(self, source: str) -> None:
        """Continue from another address, as a phone does that leaves its Wi-Fi."""
        self.socket.close()
        self.socket = self._open_socket(source)
        self.quic.change_connection_id()

    def start(self, target: str = "/", *fields: tuple[str, str], method: str = "GET", ends: bool = True) -> int:
        """Queue the head of a request, and return its stream. A field replaces the pseudo-header of its name."""
        stream: int = self.quic.get_next_available_stream_id()
        pseudo = {":method": method, ":scheme": "https", ":authority": self._authority, ":path": target}
        pseudo |= {name: value for name, value in fields if name.startswith(":")}
        head = [*pseudo.items(), *(field for field in fields if not field[0].startswith(":"))]
        self.h3.send_headers(stream, [(name.encode(), value.encode()) for name, value in head], end_stream=ends)
        self.responses[stream] = Response()
        return stream

    async def finish(self, stream: int, deadline_s: float = CALL_S) -> Response:
        """Wait until the response has ended, or its stream or the connection has."""
        response = self.responses[stream]
        await self.until(lambda: response.is_ended or response.reset is not None or self.is_closed, deadline_s)
        return response

    async def ask(
        self, target: str = "/", *fields: tuple[str, str], method: str = "GET", body: bytes = b""
    ) -> Response:
        """Send a request, and return its whole response."""
        stream = self.start(target, *fields, method=method, ends=not body)
        if body:
            self.h3.send_data(stream, body, end_stream=True)
        response = await self.finish(stream)
        assert response.is_ended, (response.reset, self.close_code)
        return response

    @property
    def is_closed(self) -> bool:
        """Whether the connection has ended."""
        return self.close_code is not None

    async def until(self, condition: Callable[[], object], deadline_s: float = CALL_S) -> None:
        """Exchange packets until the condition holds. Raises TimeoutError."""
        async with asyncio.timeout(deadline_s):
            self.transmit()
            while not condition():
                await self._receive()
                self.transmit()

    def transmit(self) -> None:
        """Send what is queued."""
        for datagram, _ in self.quic.datagrams_to_send(now=time.monotonic()):
            with contextlib.suppress(ConnectionRefusedError):
                if not self.loses():
                    self.socket.send(datagram)

    async def _receive(self) -> None:
        timer_at = self.quic.get_timer()
        wait_s = 0.02 if timer_at is None else min(0.02, timer_at - time.monotonic())  # conditions are polled
        readable = asyncio.Event()
        asyncio.get_running_loop().add_reader(self.socket, readable.set)
        try:
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(max(wait_s, 0.0005)):  # `wait_for` can swallow the caller's timeout
                    await readable.wait()
        finally:
            asyncio.get_running_loop().remove_reader(self.socket)
        with contextlib.suppress(BlockingIOError, ConnectionRefusedError):
            for _ in range(64):
                self.last_datagram = self.socket.recv(65536)
                if len(self.last_datagram) <= self.mtu_bytes and not self.loses():
                    self.largest_bytes = max(self.largest_bytes, len(self.last_datagram))
                    self.quic.receive_datagram(self.last_datagram, self._server, now=time.monotonic())
        if (timer_at := self.quic.get_timer()) is not None and timer_at <= time.monotonic():
            self.quic.handle_timer(now=time.monotonic())
        while (event := self.quic.next_event()) is not None:
            self._note(event)

    def _note(self, event: Any) -> None:
        if isinstance(event, events.HandshakeCompleted):
            self.is_connected = True
            self.is_resumed = event.session_resumed
        elif isinstance(event, events.ConnectionTerminated):
            self.close_code = event.error_code
        elif isinstance(event, events.StreamReset) and event.stream_id in self.responses:
            self.responses[event.stream_id].reset = event.error_code
        for part in self.h3.handle_event(event):
            if isinstance(part, h3_events.HeadersReceived):
                head = {name.decode(): value.decode() for name, value in part.headers}
                self.responses[part.stream_id].heads.append(head)
            elif isinstance(part, h3_events.DataReceived):
                self.responses[part.stream_id].body += part.data
            else:
                continue
            self.responses[part.stream_id].is_ended |= part.stream_ended


@contextlib.asynccontextmanager
async def h3_client(
    port: int, *, address: str = "127.0.0.1", host: str = HOST, **settings: Any
) -> AsyncIterator[H3Client]:
    """Yield a client whose handshake has completed or failed."""
    client = H3Client(port, address, host, **settings)
    try:
        await client.until(lambda: client.is_connected or client.is_closed)
        yield client
    finally:
        client.quic.close(error_code=NO_ERROR)
        client.transmit()
        client.socket.close()
