"""An HTTP probe against real servers on loopback, plain and with TLS."""

import asyncio
import contextlib
import ssl
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from rig.node.dataplane.tls import Authority, pem_file
from rig.waiting import DEADLINE_S

from zlayer.node.agent.health.health_tls import connect_tls
from zlayer.node.probes import probe_http


@contextlib.asynccontextmanager
async def server(tmp_path: Path | None, status: int = 200) -> AsyncIterator[int]:
    """A server that answers every request with this status. With a folder it uses TLS, with an untrusted certificate.
    Yields its port."""
    context, ended = None, asyncio.Event()
    if tmp_path is not None:
        leaf = Authority().issue("somebody.test")
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(pem_file(tmp_path, "leaf.pem", leaf.chain_pem, leaf.key_pem))

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with contextlib.suppress(ConnectionError):
            await reader.read(4096)  # a request, or a failed TLS handshake
            writer.write(f"HTTP/1.1 {status} x\r\nContent-Length: 0\r\n\r\n".encode())
            await writer.drain()
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()
        ended.set()

    listener = await asyncio.start_server(answer, "127.0.0.1", 0, ssl=context)
    async with listener:
        yield listener.sockets[0].getsockname()[1]
        await asyncio.wait_for(ended.wait(), DEADLINE_S)


@pytest.mark.parametrize(("status", "is_ok"), [(200, True), (204, True), (503, False)])
async def test_a_tls_endpoint_is_judged_by_its_status(tmp_path: Path, status: int, is_ok: bool) -> None:
    async with server(tmp_path, status) as port:
        outcome = await probe_http(
            "127.0.0.1", f"https://web:{port}/health", expect_status=None, timeout_s=5, connect=connect_tls
        )
    assert outcome.ok is is_ok
    assert f"GET /health on port {port} answered {status}" in outcome.message


async def test_a_tls_probe_of_a_plain_port_fails_with_the_reason(tmp_path: Path) -> None:
    async with server(None) as port:
        url = f"https://web:{port}/"
        outcome = await probe_http("127.0.0.1", url, expect_status=None, timeout_s=5, connect=connect_tls)
    assert (outcome.ok, "does not speak TLS" in outcome.message) == (False, True), outcome
