"""The probes. A probe never raises for what the probed side does: the outcome has the reason."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from http import HTTPStatus
from typing import TypeAlias
from urllib.parse import urlsplit

import httptools
import msgspec

from zlayer.base.redact import hide_passwords
from zlayer.errors import NotFoundError, RuntimeFailedError, TimedOutError
from zlayer.model.allocation import is_maintenance

Connect: TypeAlias = Callable[[str, int], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]
"""Connects to an address and port; raises OSError."""

Exec = Callable[[Sequence[str], float], Awaitable[tuple[int, str]]]
"""Runs a command in the container with a timeout in seconds; returns the exit code and the end of its output."""

HEAD_CAP_BYTES = 64 * 1024  # an answer whose head is longer is not from an HTTP server
_WITHOUT_BODY = (HTTPStatus.SWITCHING_PROTOCOLS, HTTPStatus.NO_CONTENT, HTTPStatus.NOT_MODIFIED)
_OUTPUT_CAP = 300  # characters of a command's output in the message


class Outcome(msgspec.Struct, frozen=True):
    """The result of one probe; `message` gives the reason for people."""

    ok: bool
    message: str
    has_timed_out: bool = False
    is_maintenance: bool = False
    is_refused: bool = False  # nothing listens on the port
    is_exhausted: bool = False  # a database works, but had no connection for the check


async def probe_tcp(
    address: str, port: int, *, timeout_s: float, connect: Connect = asyncio.open_connection
) -> Outcome:
    """Connect to `address`:`port` and close the connection at once. Ok if the connection is accepted in time."""
    try:
        async with asyncio.timeout(timeout_s):
            _, writer = await connect(address, port)
    except TimeoutError:
        return Outcome(False, f"no connection to port {port} in {timeout_s:g} s", has_timed_out=True)
    except OSError as exc:
        return Outcome(False, f"port {port}: {exc.strerror or exc}", is_refused=isinstance(exc, ConnectionRefusedError))
    writer.close()
    return Outcome(True, f"port {port} accepts connections")


async def probe_command(run: Exec, argv: Sequence[str], *, timeout_s: float) -> Outcome:
    """Run `argv` in the container by `run`. Ok if it exits with code 0 in time; after the timeout it is killed."""
    try:
        code, output = await run(argv, timeout_s)
    except (RuntimeFailedError, NotFoundError, TimedOutError) as exc:
        return Outcome(False, f"{argv[0]}: {exc}", has_timed_out=isinstance(exc, TimedOutError))
    if code == 0:
        return Outcome(True, f"{argv[0]} exited with code 0")
    text = hide_passwords(output.strip()[-_OUTPUT_CAP:])
    return Outcome(False, f"{argv[0]} exited with code {code}" + (f": {text}" if text else ""))


async def probe_http(
    address: str,
    url: str,
    *,
    expect_status: int | None,
    timeout_s: float,
    connect: Connect = asyncio.open_connection,
) -> Outcome:
    """Send a GET request for `url` to `address` on a new connection. The Host header keeps the host of `url`.

    Ok if the status equals `expect_status`, or is any 2xx if that is None. `connect` decides whether to use TLS.
    """
    parts = urlsplit(url)
    port = parts.port or (443 if parts.scheme == "https" else 80)
    target = parts.path or "/"
    if parts.query:
        target += f"?{parts.query}"
    host = parts.netloc.rpartition("@")[2] or address
    request = f"GET {target} HTTP/1.1\r\nHost: {host}\r\nUser-Agent: zlayer-health\r\nConnection: close\r\n\r\n"
    try:
        async with asyncio.timeout(timeout_s):
            response = await request_response(await connect(address, port), request.encode())
    except TimeoutError:
        return Outcome(False, f"GET {target} on port {port}: no answer in {timeout_s:g} s", has_timed_out=True)
    except (OSError, httptools.HttpParserError) as exc:
        text = f"GET {target} on port {port}: {getattr(exc, 'strerror', None) or exc}"
        return Outcome(False, text, is_refused=isinstance(exc, ConnectionRefusedError))
    if response is None:
        return Outcome(False, f"GET {target} on port {port}: closed without an answer")
    status = response.status
    is_expected = 200 <= status <= 299 if expect_status is None else status == expect_status
    expected = "2xx" if expect_status is None else str(expect_status)
    text = f"GET {target} on port {port} answered {status}"
    message = text if is_expected else f"{text}, expected {expected}"
    return Outcome(is_expected, message, is_maintenance=is_maintenance(status, response.headers))


class Response(msgspec.Struct, frozen=True):
    """The head of a final response."""

    status: int
    headers: dict[str, str]  # names in lower case


class _ResponseReader:
    """Receives httptools' callbacks."""

    def __init__(self) -> None:
        self.parser = httptools.HttpResponseParser(self)
        self.response: Response | None = None
        self.has_body = False
        self._headers: dict[str, str] = {}

    def on_header(self, name: bytes, value: bytes) -> None:
        self._headers[name.decode("latin-1").lower()] = value.decode("latin-1")

    def on_headers_complete(self) -> None:
        status, headers, self._headers = self.parser.get_status_code(), self._headers, {}
        is_interim = status < HTTPStatus.OK and status != HTTPStatus.SWITCHING_PROTOCOLS  # such as 103 Early Hints
        if self.response is None and not is_interim:
            self.response = Response(status, headers)

    def on_body(self, _: bytes) -> None:
        self.has_body = True

    def is_complete(self, *, needs_body: bool) -> bool:
        if self.response is None or not needs_body or self.response.status in _WITHOUT_BODY:
            return self.response is not None
        return self.has_body or not self.response.headers.get("content-length", "").strip("0 ")


async def request_response(
    streams: tuple[asyncio.StreamReader, asyncio.StreamWriter], request: bytes, *, needs_body: bool = False
) -> Response | None:
    """Send the request and return the response's head; None if the connection closes or the head is too long.

    `needs_body`: if the head announces a body of a known length, wait for its first byte. Closes the connection. Raises
    OSError, httptools.HttpParserError.
    """
    reader, writer = streams
    try:
        writer.write(request)
        await writer.drain()
        answer, received = _ResponseReader(), 0
        while not answer.is_complete(needs_body=needs_body):
            chunk = await reader.read(4096)
            received += len(chunk)
            if not chunk or received > HEAD_CAP_BYTES:
                return None
            try:
                answer.parser.feed_data(chunk)
            except (httptools.HttpParserError, httptools.HttpParserUpgrade):
                if answer.response is None:
                    raise
                break  # what follows the head does not matter
        return answer.response
    finally:
        writer.close()
