"""uvicorn's HTTP/1.1 protocol, extended by peer credentials and by responses without a route."""

import asyncio
import email.utils
import http
import socket
import struct
import time
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import msgspec
from uvicorn.protocols.http.httptools_impl import STATUS_LINE, HttpToolsProtocol, RequestResponseCycle

from zlayer.api.auth.callers import PEER, Peer
from zlayer.api.problems import JSON, to_problem
from zlayer.api.response_cache import CompleteResponse
from zlayer.errors import InvalidError

_MAX_QUEUED_BYTES = 1 << 16
_MAX_REPEATED_BYTES = 4096  # longest request that is compared with the previous one
_CLOSE = (b"connection", b"close")
_CREDENTIALS = struct.Struct("3i")  # struct ucred


class _JoinedWrites:
    """A transport that joins all writes of one turn of the event loop.

    So a response's head and body take one TLS record and one system call.
    """

    def __init__(self, transport: asyncio.Transport) -> None:
        self._transport = transport
        self._loop = asyncio.get_running_loop()
        self._queued: list[bytes] = []
        self._queued_bytes = 0

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)

    def write(self, data: bytes) -> None:
        """Queue data. Large data is written at once, so that flow control works."""
        if not self._queued:
            self._loop.call_soon(self._flush)
        self._queued.append(data)
        self._queued_bytes += len(data)
        if self._queued_bytes > _MAX_QUEUED_BYTES:
            self._flush()

    def write_response(self, data: bytes) -> None:
        """Write a complete response now."""
        self._flush()
        self._transport.write(data)

    def close(self) -> None:
        """Close the connection after the queued data was sent."""
        self._flush()
        self._transport.close()

    def _flush(self) -> None:
        if self._queued:
            data = b"".join(self._queued)
            self._queued.clear()
            self._queued_bytes = 0
            self._transport.write(data)


class _RepeatedRequest(msgspec.Struct, frozen=True):
    """A request that arrived alone and was answered without a route."""

    data: bytes
    scope: Any  # without the keys that the application adds for each request


class HttpProtocol(HttpToolsProtocol):
    """uvicorn's protocol, extended by peer credentials and fast responses.

    The application's `respond_without_route` returns a response that needs no route. That takes half the time, because
    no task and no further turn of the event loop are needed.

    A client that repeats a request sends identical bytes. They are not parsed again, but `respond_without_route` is
    called again, because permissions and rate limits may have changed.
    """

    peer: Peer | None = None
    _previous: _RepeatedRequest | None = None  # the last request that was answered without a route
    _routed_scope: Any = None  # scope for which `respond_without_route` returned None: a route must answer it
    _answered_scope: Any = None  # scope of the request in the current data that was answered without a route
    _started_requests = 0  # requests that started in the current data
    _is_complete = True  # whether the last request was received completely
    _responded_at = 0.0  # time of the last fast response, by the event loop's clock

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # uvicorn's own type
        """Read the peer's credentials (SO_PEERCRED) once per connection."""
        self._writer = _JoinedWrites(transport)
        super().connection_made(self._writer)  # type: ignore[arg-type]  # has all methods that uvicorn uses
        self._respond_without_route = getattr(self.app, "respond_without_route", _always_route)
        channel = transport.get_extra_info("socket")
        if channel is not None and channel.family == socket.AF_UNIX:
            raw = channel.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _CREDENTIALS.size)
            self.peer = Peer(*_CREDENTIALS.unpack(raw))

    def data_received(self, data: bytes | memoryview) -> None:
        """Answer the first request at once. Further requests in the same data run as tasks, to share the event loop
        fairly."""
        previous, self._previous = self._previous, None
        if previous is not None and previous.data == data and not self.flow.write_paused:
            scope = dict(previous.scope)
            response = self._respond_without_route(scope)
            if response is not None:
                self._previous = previous
                self._write(response, _date(int(time.time())), is_last=_CLOSE in response.headers)
                return
            self._routed_scope = scope
        was_complete, self._started_requests, self._answered_scope = self._is_complete, 0, None
        super().data_received(data)
        self._routed_scope = None  # the cached scope is valid only for this chunk of data
        is_alone = was_complete and self._is_complete and self._started_requests == 1
        if self._answered_scope is None or self.transport.is_closing():  # uvicorn may have dropped its parser
            return
        if is_alone and len(data) <= _MAX_REPEATED_BYTES and not self.parser.should_upgrade():
            self._previous = _RepeatedRequest(bytes(data), self._answered_scope)

    def on_message_begin(self) -> None:
        """Add peer credentials to the scope, and the current time to the response headers.

        uvicorn would wake up every second for the latter.
        """
        self._started_requests += 1
        self._is_complete = False
        self.server_state.default_headers = _date(int(time.time()))
        super().on_message_begin()
        self.scope[PEER] = self.peer  # type: ignore[literal-required]  # our own key

    def on_headers_complete(self) -> None:
        """Accept a request without a Host header, which uvicorn refuses. No route depends on it."""
        if all(name != b"host" for name, _ in self.headers):
            self.headers.append((b"host", b"localhost"))
        super().on_headers_complete()

    def on_message_complete(self) -> None:
        """Record that the request's body is complete."""
        self._is_complete = True
        super().on_message_complete()

    def timeout_keep_alive_handler(self) -> None:
        """Postpone uvicorn's keep-alive timeout after fast responses, which do not reset it."""
        left_s = self._responded_at + self.timeout_keep_alive - self.loop.time()
        if left_s > 0:
            self.timeout_keep_alive_task = self.loop.call_later(left_s, self.timeout_keep_alive_handler)
        else:
            super().timeout_keep_alive_handler()

    def _start_asgi_task(self, cycle: RequestResponseCycle, app: Any) -> None:
        """Answer with a fast response if there is one, else call the application."""
        routed_scope, self._routed_scope = self._routed_scope, None
        if routed_scope is not None:
            cycle.scope.update(routed_scope)
        elif self._answered_scope is None and not self.pipeline and not self.flow.write_paused:
            scope = dict(cycle.scope)
            response = self._respond_without_route(cycle.scope)
            if response is not None:
                self._answered_scope = scope
                self._finish_cycle(cycle, response)
                return
        # `_finish_cycle` may have started the keep-alive timer when both requests arrived together
        self._unset_keepalive_if_required()
        super()._start_asgi_task(cycle, app)

    def _finish_cycle(self, cycle: RequestResponseCycle, response: CompleteResponse) -> None:
        """Finish the request as uvicorn's cycle does after a task."""
        is_last = not cycle.keep_alive or _CLOSE in response.headers
        cycle.response_started = cycle.response_complete = True
        cycle.on_response = _do_nothing  # as uvicorn does: breaks the reference cycle
        self._write(response, cycle.default_headers, is_last=is_last, is_head=cycle.scope["method"] == "HEAD")
        self.on_response_complete()

    def _write(
        self, response: CompleteResponse, date: Sequence[tuple[bytes, bytes]], *, is_last: bool, is_head: bool = False
    ) -> None:
        """Write a complete response. Its headers are our own and need no validation."""
        parts = [STATUS_LINE[response.status]]
        for name, value in (*date, *response.headers):
            parts += (name, b": ", value, b"\r\n")
        if is_last and _CLOSE not in response.headers:
            parts.append(b"connection: close\r\n")
        parts += (b"\r\n", b"" if is_head else response.body)
        self._writer.write_response(b"".join(parts))
        self._responded_at = self.loop.time()
        if is_last:
            self.transport.close()

    def send_400_response(self, msg: str) -> None:
        """Answer data that is not an HTTP request."""
        self.send_error(InvalidError("this is not an HTTP/1.1 request"))

    def send_error(self, error: Exception) -> None:
        """Send an error as problem+json before there is a request, and close the connection."""
        problem = to_problem(error, "")
        body = msgspec.json.encode(problem)
        status = f"{problem.status} {http.HTTPStatus(problem.status).phrase}"
        head = f"HTTP/1.1 {status}\r\ncontent-type: {JSON}\r\ncontent-length: {len(body)}\r\n"
        self.transport.write(head.encode() + b"connection: close\r\n\r\n" + body)
        self.transport.close()


def _do_nothing() -> None:
    pass


def _always_route(_: Any) -> CompleteResponse | None:
    """Stand for `respond_without_route` in applications that lack it: every request needs a route."""
    return None


@lru_cache(1)
def _date(at: int) -> list[tuple[bytes, bytes]]:
    return [(b"date", email.utils.formatdate(at, usegmt=True).encode())]
