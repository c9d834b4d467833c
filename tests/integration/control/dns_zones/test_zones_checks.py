"""Whether a node's proxy answers, with real sockets."""

import asyncio
import ssl
from pathlib import Path

import pytest
from rig.control.pebble import free_ports
from rig.node.dataplane.tls import Authority, pem_file

from zlayer.control.dns_zones.address_checks import is_serving


async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    head = await reader.readuntil(b"\r\n\r\n")
    is_health = head.startswith(b"GET /.zlayer/health ")
    writer.write(b"HTTP/1.1 %s\r\nContent-Length: 0\r\n\r\n" % (b"200 OK" if is_health else b"404 Not Found"))
    writer.close()


async def refuse(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    writer.write(b"HTTP/1.1 503 Service Unavailable\r\n\r\n")
    writer.close()


@pytest.mark.parametrize(
    ("http", "https", "is_good"),
    [(answer, None, True), (refuse, answer, False), (None, refuse, True), (None, None, False)],
    ids=["plain HTTP", "an error", "only HTTPS", "nothing"],
)
async def test_a_node_serves_if_its_proxy_answers(http: object, https: object, is_good: bool) -> None:
    ports = free_ports(2)
    servers = [
        await asyncio.start_server(handler, "127.0.0.1", port)  # type: ignore[arg-type]
        for handler, port in zip((http, https), ports, strict=True)
        if handler is not None
    ]
    try:
        assert await is_serving("127.0.0.1", *ports) is is_good
    finally:
        for server in servers:
            server.close()
            await server.wait_closed()


@pytest.mark.parametrize(
    ("handler", "has_certificate", "is_good"),
    [(refuse, True, False), (answer, True, True), (refuse, False, True)],
    ids=["not ready", "another answer", "no handshake"],
)
async def test_a_silent_node_with_only_https_is_asked_whether_it_is_ready(
    tmp_path: Path, handler, has_certificate: bool, is_good: bool
) -> None:
    material, ports = Authority().issue("example.com"), free_ports(2)
    context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
    context.load_cert_chain(pem_file(tmp_path, "node.pem", material.chain_pem, material.key_pem))
    async with await asyncio.start_server(handler, "127.0.0.1", ports[1], ssl=context if has_certificate else None):
        assert await is_serving("127.0.0.1", *ports, must_be_ready=True) is is_good
