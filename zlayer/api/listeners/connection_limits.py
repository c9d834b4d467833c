"""Limits for TCP connections: their number, the time for handshake, head and body, and the bytes that a client may
send."""

import asyncio

import msgspec
import uvicorn
from litestar.exceptions import HTTPException
from uvicorn.server import ServerState

from zlayer.api.listeners.http_protocol import HttpProtocol
from zlayer.config import ApiLimits


class TcpLimits(msgspec.Struct, frozen=True, kw_only=True):
    """Limits of one listener."""

    connections: int
    of_address: int
    handshake_s: float
    head_s: float
    idle_s: float
    connection_s: float | None = None  # longest life of a connection
    connection_bytes: int | None = None  # most bytes from the client

    @classmethod
    def of_api(cls, limits: ApiLimits) -> "TcpLimits":
        """Return the limits from the settings."""
        return cls(
            connections=limits.connections,
            of_address=limits.connections_of_address,
            handshake_s=limits.handshake_s,
            head_s=limits.head_s,
            idle_s=limits.idle_s,
        )


class LimitedProtocol(HttpProtocol):
    """uvicorn's protocol with limits on time and bytes. Sets `ended` when the connection is closed."""

    def __init__(self, config: uvicorn.Config, state: ServerState, limits: TcpLimits) -> None:
        super().__init__(config, state, {})
        self.ended = asyncio.Event()
        self.timeout_keep_alive = round(limits.idle_s)
        self._limits = limits
        self._received_bytes = 0
        self._timer: asyncio.TimerHandle | None = None
        self._is_open = False
        self._is_in_head = False
        self._has_had_head = False

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]  # uvicorn's own type
        """Start the timeout for the first request head."""
        super().connection_made(transport)
        self._is_open = True
        self._set_timeout()

    def on_headers_complete(self) -> None:
        """Record that the client has sent a complete request head."""
        super().on_headers_complete()
        self._has_had_head = True

    def close_gracefully(self) -> None:
        """Close the connection after the response in progress."""
        if self._is_open:
            self.shutdown()

    def abort(self) -> None:
        """Close the connection now."""
        if self._is_open:
            self.transport.abort()

    def data_received(self, data: bytes | memoryview) -> None:
        """Count the bytes, parse them, and restart the timeout for what comes next."""
        self._received_bytes += len(data)
        if self._limits.connection_bytes is not None and self._received_bytes > self._limits.connection_bytes:
            self.transport.abort()
            return
        super().data_received(data)
        self._set_timeout()

    def connection_lost(self, exc: Exception | None) -> None:
        """Stop the timeout and set `ended`."""
        super().connection_lost(exc)
        self._start_timer(None)
        self._is_open = False
        self.ended.set()

    def _set_timeout(self) -> None:
        """Set the timeout for what the client should send now.

        A request head has one timeout as a whole, a body one for each chunk. uvicorn limits the time between a response
        and the next head.
        """
        has_answered = self._has_had_head and self.cycle.response_complete
        is_in_head = (has_answered and self.timeout_keep_alive_task is None) or not self._has_had_head
        if is_in_head and not self._is_in_head:
            self._start_timer(self._limits.head_s)
        elif not is_in_head:
            self._start_timer(self._limits.idle_s if self.cycle.more_body and not has_answered else None)
        self._is_in_head = is_in_head

    def _start_timer(self, deadline_s: float | None) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if deadline_s is not None:
            self._timer = self.loop.call_later(deadline_s, self._time_out)

    def _time_out(self) -> None:
        self._timer = None
        if self.transport.is_closing():
            return
        if self.flow.read_paused:  # this server is too slow to read, so the client is not at fault
            self._start_timer(self._limits.idle_s)
        elif self._received_bytes and self._is_in_head:
            self.send_error(HTTPException(status_code=408, detail="the request did not arrive in time"))
        else:
            self.transport.abort()
