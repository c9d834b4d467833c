"""Checks that a container's ports speak the protocol that its endpoints declare. Otherwise the replica would count as
ready and fail every request.

Checked once per attempt, before the replica is healthy for the first time. A port that does not answer is no error
here: that is up to the health check.
"""

import asyncio
import contextlib
import ssl
from collections.abc import Awaitable, Callable, Iterable

from zlayer.base.any_certificate import any_certificate
from zlayer.model.deployment import Endpoint
from zlayer.node.probes import Outcome

TLS_PORTS = (443, 8443)  # ports where a program probably speaks TLS even if the deployment file does not say so
# The HTTP/2 client preface with an empty SETTINGS frame (RFC 9113 section 3.4)
PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\4\0\0\0\0\0"
SETTINGS = 4  # frame type
FRAME_HEAD_BYTES = 9
# OpenSSL's reasons for an answer that is not TLS. A TLS alert is a TLS answer.
_NO_TLS = ("WRONG_VERSION_NUMBER", "HTTP_REQUEST", "PACKET_LENGTH_TOO_LONG", "RECORD_LAYER_FAILURE", "UNEXPECTED_EOF")


async def check_protocols(
    address: str, endpoints: Iterable[Endpoint], outcome: Outcome, *, timeout_s: float
) -> Outcome:
    """Return `outcome`, or a failure that names the first endpoint whose port speaks another protocol."""
    for endpoint in endpoints:
        protocol_test = _test_for(endpoint)
        if protocol_test is None:
            continue
        speaks, is_expected, advice = protocol_test
        try:
            async with asyncio.timeout(timeout_s):
                is_spoken = await speaks(address, endpoint.port)
        except TimeoutError:
            is_spoken = False  # the port accepted the connection and does not answer the handshake
        except OSError:
            continue  # the port does not accept connections
        if is_spoken is not is_expected:
            return Outcome(False, f"port {endpoint.port} {advice} (endpoint {endpoint.name})")
    return outcome


def _test_for(endpoint: Endpoint) -> tuple[Callable[[str, int], Awaitable[bool]], bool, str] | None:
    """Return the test, its expected result and the advice for the other result; None: the protocol cannot be tested."""
    if not endpoint.is_http or endpoint.proxy_protocol not in ("none", "in"):
        return None  # the container expects a PROXY header first, so its answer would prove nothing
    if endpoint.tls == "passthrough":
        return _speaks_tls, True, "speaks no TLS, as `tls: passthrough` says; write `tls: auto`"
    if endpoint.upstream == "tls":
        return _speaks_tls, True, "speaks no TLS, as `upstream: tls` says; remove `upstream`"
    if endpoint.upstream == "h2c":
        return _speaks_h2, True, "speaks no HTTP/2 in clear text, as `upstream: h2c` says; write `upstream: h1`"
    if endpoint.port in TLS_PORTS:
        return _speaks_tls, False, "speaks TLS; write `upstream: tls`"
    return None


async def _speaks_tls(address: str, port: int) -> bool:
    """Whether the port completes or rejects a TLS handshake. Raises OSError when the connection fails."""
    try:
        _, writer = await asyncio.open_connection(address, port, ssl=any_certificate(), ssl_shutdown_timeout=1.0)
    except ssl.SSLError as exc:
        return not any(word in (exc.reason or str(exc)).upper().replace(" ", "_") for word in _NO_TLS)
    except (ConnectionResetError, BrokenPipeError):
        return False  # the port accepted the connection and closed it
    writer.close()
    return True


async def _speaks_h2(address: str, port: int) -> bool:
    """Whether the port answers the HTTP/2 preface with SETTINGS. Raises OSError when the connection fails."""
    reader, writer = await asyncio.open_connection(address, port)
    try:
        writer.write(PREFACE)
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            return (await reader.readexactly(FRAME_HEAD_BYTES))[3] == SETTINGS
    finally:
        writer.close()
    return False
