"""What HTTP/3 refuses, and that it leaves the rest of the proxy alone."""

import asyncio
import contextlib
import os
import random
import socket
import time
from pathlib import Path

import pytest
from rig.namespaces import loopback_only
from rig.node.dataplane import h3_client as h3
from rig.node.dataplane.h3_client import H3Client, h3_client, new_connection, serve_h3, with_http3
from rig.node.dataplane.proxy import (
    CALL_S,
    Plane,
    backend,
    http_backend,
    is_sanitized,
    nginx_backend,
    ok,
    route,
    running_plane,
    until,
)
from rig.node.dataplane.tls import client_context, tls_ask

from zlayer.model.deployment import Timeouts

pytestmark = pytest.mark.root
CONNECTION_REFUSED = 2  # RFC 9000 §20.1
MIB = 1 << 20


def first_datagram(port: int) -> bytes:
    """Return the Initial packet of a new client."""
    connection = new_connection()
    connection.connect(("127.0.0.1", port), now=time.monotonic())
    return bytes(connection.datagrams_to_send(now=time.monotonic())[0][0])


@pytest.mark.parametrize(
    "field", [("connection", "close"), ("transfer-encoding", "chunked"), (":path", "no-slash"), ("content-length", "5")]
)
async def test_a_malformed_request_reaches_no_app(plane: Plane, field: tuple[str, str]) -> None:
    async with http_backend() as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            response = await client.finish(client.start("/", field))
            assert h3.MESSAGE_ERROR in (response.reset, client.close_code)
    assert up.requests == []


async def test_a_head_above_the_limit_gets_431(plane: Plane) -> None:
    serve_h3(plane, with_http3(route()))
    async with h3_client(plane.port) as client:
        # aioquic's encoder has no room for the head, so it is written here (RFC 9204 §4.5)
        stream = client.quic.get_next_available_stream_id()
        block = b"\0\0\xd1\xd7\xc1\x50\x08www.test" + (b"\x23x-a\x7f\xe9\x06" + b"v" * 1000) * 40
        client.quic.send_stream_data(stream, b"\1" + (0x80000000 + len(block)).to_bytes(4) + block, end_stream=True)
        client.responses[stream] = h3.Response()
        assert (await client.finish(stream)).status == 431


async def test_a_flood_of_resets_ends_its_connection(plane: Plane) -> None:
    async with http_backend() as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            for _ in range(20):
                streams = [client.start(method="POST", ends=False) for _ in range(50)]
                client.transmit()
                for stream in streams:
                    client.quic.reset_stream(stream, h3.REQUEST_CANCELLED)
                await client.finish(client.start())
                if client.is_closed:
                    break
            assert client.close_code == h3.EXCESSIVE_LOAD
    assert plane.counters.thread_totals()["h3_floods"] == 1


async def test_a_client_that_stops_reading_frees_its_app(plane: Plane) -> None:
    async with http_backend(ok(bytes(80 * MIB))) as up:
        serve_h3(plane, with_http3(route(backend(up.port), timeouts=Timeouts(idle_s=0.3, is_idle_written=True))))
        async with h3_client(plane.port) as client:
            stream = client.start()
            await client.until(lambda: client.responses[stream].heads)
            await until(lambda: plane.counters.thread_totals()["client_timeouts"] == 1)
            assert plane.counters.thread_totals()["h3_memory_bytes"] < MIB
            assert not (await client.finish(stream)).is_ended


async def test_a_client_of_another_protocol_or_version_is_told_so(plane: Plane) -> None:
    serve_h3(plane, with_http3(route()))
    async with h3_client(plane.port, alpn_protocols=["h2"]) as client:
        assert client.close_code == 0x100 + 120  # the alert no_application_protocol
    version_2 = 0x6B3343CF
    async with h3_client(plane.port, supported_versions=[version_2, 1], original_version=version_2) as client:
        assert (await client.ask()).status == 503


def test_no_answer_to_junk_is_larger_than_the_junk(plane: Plane) -> None:
    serve_h3(plane, with_http3(route()))
    chance = random.Random(3)
    with socket.socket(type=socket.SOCK_DGRAM) as channel:
        channel.connect(("127.0.0.1", plane.port))
        channel.settimeout(CALL_S)
        for size in (22, 30, 43, 44, 1200):
            channel.send(b"")
            channel.send(b"\xc0\x1a\x2a\x3a\x4a\x08" + bytes(100))  # too short for a list of versions
            channel.send(b"\x40" + chance.randbytes(size - 1))
            assert len(channel.recv(2000)) == min(size - 1, 43)
    assert plane.counters.thread_totals()["h3_open"] == 0


async def test_beyond_its_connections_quic_is_refused_and_tcp_is_served() -> None:
    with running_plane(extra=("--max-connections", "8")) as plane:
        serve_h3(plane, with_http3(route()))
        async with contextlib.AsyncExitStack() as stack:
            clients = [await stack.enter_async_context(h3_client(plane.port)) for _ in range(7)]
            assert [client.close_code for client in clients] == [None] * 6 + [CONNECTION_REFUSED]
            assert tls_ask(plane.port, client_context(None)).status == 503  # the route has no backend


async def test_stalled_downloads_stay_within_a_quarter_of_the_memory(tmp_path: Path) -> None:
    limit_mib = 2048 if is_sanitized() else 64
    with (
        nginx_backend(tmp_path, big_bytes=8 * MIB) as port,
        running_plane(extra=("--max-memory", str(limit_mib))) as plane,
    ):
        serve_h3(plane, with_http3(route(backend(port))))
        most = 0
        async with contextlib.AsyncExitStack() as stack:
            clients: list[H3Client] = [await stack.enter_async_context(h3_client(plane.port)) for _ in range(5)]
            for client in clients:
                for _ in range(100):
                    client.start("/big")
                await client.until(lambda client=client: client.is_closed or client.responses[0].heads)  # type: ignore[misc]
                most = max(most, plane.counters.thread_totals()["h3_memory_bytes"])
            assert MIB < most <= limit_mib * MIB / 4
            assert (await asyncio.to_thread(tls_ask, plane.port, client_context(None))).status == 200


def test_visitors_are_served_during_a_flood_of_handshakes(tmp_path: Path) -> None:
    limit_mib = 2048 if is_sanitized() else 64

    async def visit(port: int) -> int:
        async with h3_client(port) as client:
            return (await client.ask()).status

    with (
        loopback_only(),
        nginx_backend(tmp_path) as port,
        running_plane(extra=("--max-memory", str(limit_mib))) as plane,
    ):
        serve_h3(plane, with_http3(route(backend(port))))
        worker = plane.hello().worker_pid
        flood = [first_datagram(plane.port) for _ in range(1000)]
        with socket.socket(type=socket.SOCK_DGRAM) as channel:
            for _ in range(20):
                for datagram in flood:
                    channel.sendto(datagram, ("127.0.0.1", plane.port))
                assert tls_ask(plane.port, client_context(None)).status == 200
                assert plane.counters.thread_totals()["h3_memory_bytes"] <= limit_mib * MIB / 4
            assert asyncio.run(visit(plane.port)) == 200  # after a Retry
        totals = plane.counters.thread_totals()
        assert totals["h3_retries"] > 1000
        assert totals["h3_open"] <= 2 * 512
        resident = int(Path(f"/proc/{worker}/statm").read_text().split()[1]) * os.sysconf("SC_PAGE_SIZE")
        assert resident < limit_mib * MIB


@pytest.mark.long
async def test_a_head_that_never_ends_is_reset(plane: Plane) -> None:
    serve_h3(plane, with_http3(route()))
    async with h3_client(plane.port) as client:
        stream = client.quic.get_next_available_stream_id()
        client.quic.send_stream_data(stream, b"\1\x30\0\0\xd1")
        client.responses[stream] = h3.Response()
        assert (await client.finish(stream, 10 + CALL_S)).reset == h3.REQUEST_INCOMPLETE


async def test_the_rest_of_a_refused_upload_is_taken_for_a_limited_time(plane: Plane) -> None:
    """Chromium reads the response only after it has sent everything."""
    timeouts = Timeouts(idle_s=2, is_idle_written=True)
    async with http_backend() as up:
        serve_h3(plane, with_http3(route(backend(up.port), max_body_bytes=1000, timeouts=timeouts)))
        async with h3_client(plane.port) as client:
            whole, endless = (client.start("/", ("content-length", "300000"), method="POST", ends=False) for _ in "ab")
            assert [(await client.finish(stream)).status for stream in (whole, endless)] == [413, 413]
            client.h3.send_data(whole, bytes(300_000), end_stream=True)  # raises after a STOP_SENDING
            await client.until(lambda: not {whole, endless} & client.quic._streams.keys())
            assert (await client.ask()).status == 200
