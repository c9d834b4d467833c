"""One HTTP connection to a node's API."""

import http.client
import select
import socket
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import BinaryIO, cast

from zlayer.client.transport import EarlySender, Transport

CHUNK_BYTES = 1 << 16
MAX_IDLE_S = 15.0  # a connection that was idle for longer is not reused: the server may be closing it


class ApiConnection(http.client.HTTPConnection):
    """An HTTP connection over a transport. `used_at` (monotonic) is when its last response ended."""

    def __init__(self, transport: Transport, timeout_s: float | None, log: Callable[[str], None] | None) -> None:
        super().__init__(transport.host, timeout=timeout_s, blocksize=CHUNK_BYTES)
        self._transport = transport
        self._log = log
        self._request, self._sent_at = "", 0.0
        self.used_at = 0.0

    def connect(self) -> None:
        self.sock = self._transport.open(self.timeout)

    def putrequest(self, method: str, url: str, *more: bool, **named: bool) -> None:
        self._request, self._sent_at = f"{method} {url}", time.monotonic()
        super().putrequest(method, url, *more, **named)

    def getresponse(self) -> http.client.HTTPResponse:
        response = super().getresponse()
        self._log_response(self._request, response.status, self._sent_at)
        return response

    def pipeline(
        self, method: str, targets: Sequence[str], headers: Mapping[str, str]
    ) -> Iterator[tuple[str, int, bytes]]:
        """Send GET or HEAD requests at once (RFC 9112 §9.3.2), and yield each target with its status and body. Ends
        early if the server closes the connection after a response. Raises OSError, http.client.HTTPException."""
        fields = "".join(f"{name}: {value}\r\n" for name, value in {"Host": self.host, **headers}.items())
        requests = "".join(f"{method} {target} HTTP/1.1\r\n{fields}\r\n" for target in targets).encode("latin-1")
        sent_at = time.monotonic()
        if self.sock is None and isinstance(self._transport, EarlySender):
            self.sock = self._transport.open_with(requests, self.timeout)
        else:
            self.sock = self.sock or self._transport.open(self.timeout)
            self.sock.sendall(requests)
        with self.sock.makefile("rb") as stream:
            for target in targets:
                response = http.client.HTTPResponse(cast("socket.socket", _SharedStream(stream)), method=method)
                response.begin()
                self._log_response(f"{method} {target}", response.status, sent_at)
                yield target, response.status, response.read()
                if response.will_close:
                    self.close()
                    return

    def _log_response(self, request: str, status: int, sent_at: float) -> None:
        if self._log is not None:
            self._log(f"{self._transport.where}: {request}: {status} in {(time.monotonic() - sent_at) * 1000:.0f} ms")

    def is_reusable(self) -> bool:
        """Return whether the connection can take another request. A readable idle connection was closed by the
        server."""
        if self.sock is None or time.monotonic() - self.used_at > MAX_IDLE_S:
            return False
        poll = select.poll()
        poll.register(self.sock, select.POLLIN)
        return not poll.poll(0)


class _SharedStream:
    """Stands for the socket of pipelined responses. Each response would buffer the start of the next one, and close its
    stream at its end."""

    def __init__(self, stream: BinaryIO) -> None:
        self.read, self.readline = stream.read, stream.readline

    def makefile(self, _: str) -> "_SharedStream":
        return self

    def close(self) -> None:
        pass

    flush = close
