"""Requests and connections of HTTP/3, with aioquic as the client."""

import asyncio
import gzip
import ipaddress
import random
import time
from pathlib import Path
from typing import Any

import h2.events
import msgspec
import pytest
from rig.node.dataplane import h3_client as h3
from rig.node.dataplane.h2_backend import H2Peer, h2_backend
from rig.node.dataplane.h3_client import HOST, h3_client, serve_h3, with_http3
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    allow_streams,
    backend,
    http_backend,
    listening,
    ok,
    raw_backend,
    read_head,
    route,
    running_plane,
    until,
)
from rig.node.dataplane.tls import client_context, tls_ask, tls_listener

from zlayer.model.deployment import Rate
from zlayer.model.edge.cache import Cache, CacheState
from zlayer.model.edge.http_rules import BasicAuth, HttpRules
from zlayer.node.agent.network.endpoint_logins import login_digests

pytestmark = pytest.mark.root
LARGE = random.Random(1).randbytes(1_500_000)


async def echo(request: Message, writer: asyncio.StreamWriter) -> None:
    writer.write(ok(request.body or request.target.encode()))


async def test_a_request_reaches_the_app_and_is_counted_as_h3(plane: Plane) -> None:
    async with http_backend(ok(b"hello", 'Alt-Svc: h3="other.example:443"')) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            response = await client.ask("/a?b=1", ("cookie", "a=1"), ("cookie", "b=2"))
            await client.ask()
    assert (response.status, response.body) == (200, b"hello")
    assert response.header("alt-svc") == f'h3=":{plane.port}"; ma=3600'
    seen = up.requests[0]
    assert (seen.first, seen.header("cookie")) == ("GET /a?b=1 HTTP/1.1", "a=1; b=2")
    assert (seen.header("x-forwarded-for"), seen.header("x-forwarded-proto")) == ("127.0.0.1", "https")
    assert seen.header("transfer-encoding") is None
    assert plane.endpoint().protocols["h3"] == 2
    await until(lambda: plane.counters.thread_totals()["h3_memory_bytes"] == 0)
    totals = plane.counters.thread_totals()
    assert (totals["h3_connections"], totals["h3_streams"], totals["h3_open"]) == (1, 2, 0)


@pytest.mark.parametrize("has_length", [True, False])
@pytest.mark.parametrize("loss", [0.0, 0.05])
async def test_large_bodies_arrive_whole_in_both_directions(plane: Plane, has_length: bool, loss: float) -> None:
    chance = random.Random(2)
    async with http_backend(echo) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            client.loses = lambda: chance.random() < loss
            fields = [("content-length", str(len(LARGE)))] if has_length else []
            assert (await client.ask("/", *fields, method="POST", body=LARGE)).body == LARGE


@pytest.mark.parametrize("seed", range(4))
async def test_responses_arrive_after_the_mtu_of_the_path_has_shrunk(plane: Plane, seed: int) -> None:
    chance = random.Random(seed)
    async with http_backend(echo) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            while client.largest_bytes <= 1400:
                await client.ask("/", method="POST", body=LARGE[:20_000])
            bodies = [LARGE[: chance.choice((2000, 20_000, 200_000))] for _ in range(1 + seed)]
            streams = [client.start(method="POST", ends=False) for _ in bodies]
            for stream, body in zip(streams, bodies, strict=True):
                client.h3.send_data(stream, body, end_stream=True)
            if seed % 2:
                await client.until(lambda: client.responses[streams[0]].body)
            client.mtu_bytes = chance.randint(1200, 1400)
            assert (await client.ask("/short")).body == b"/short"
            assert [(await client.finish(stream)).body for stream in streams] == bodies


async def test_more_requests_than_the_limit_of_streams_get_their_own_responses(plane: Plane) -> None:
    async with http_backend(echo) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            streams = [client.start(f"/{number}") for number in range(400)]
            bodies = [(await client.finish(stream)).body.decode() for stream in streams]
    assert bodies == [f"/{number}" for number in range(400)]
    assert up.connections <= 128


async def test_events_arrive_one_by_one_and_a_cancellation_reaches_the_app(plane: Plane) -> None:
    async def begin(_request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n")

    async with http_backend(begin) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port, idle_timeout=1.5) as client:
            stream = client.start()
            response = client.responses[stream]
            await client.until(lambda: response.heads)
            with pytest.raises(TimeoutError):  # the proxy keeps a silent stream's connection alive
                await client.until(lambda: client.is_closed, 2.5)
            for number in range(3):
                event = b"data: %d\n\n" % number
                next(iter(up.writers)).write(event)
                await client.until(lambda event=event: response.body.endswith(event))  # type: ignore[misc]
            client.quic.stop_stream(stream, h3.REQUEST_CANCELLED)
            await client.until(lambda: not up.writers)
            assert not client.is_closed


async def test_a_response_that_breaks_off_is_reset_and_others_continue(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(b"0123456789")[: -5 if request.target == "/cut" else None])
        writer.close()

    async with http_backend(answer) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            assert (await client.finish(client.start("/cut"))).reset == h3.INTERNAL_ERROR
            assert (await client.ask()).body == b"0123456789"


@pytest.mark.parametrize("body", [b"", b"Thank"])
@pytest.mark.parametrize("lost_datagrams", [0, 3])
async def test_the_head_of_a_broken_response_arrives_before_the_reset(
    plane: Plane, body: bytes, lost_datagrams: int
) -> None:
    """Chromium repeats a POST over TCP if its stream is reset without a head."""

    async def crash(request: Message, writer: asyncio.StreamWriter) -> None:
        losses = iter([True] * lost_datagrams)
        client.loses = lambda: next(losses, False)
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n" + body)
        writer.close()

    async with http_backend(crash) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port) as client:
            for _ in range(3):
                begun = time.monotonic()
                stream = client.start("/order", method="POST", ends=False)
                client.h3.send_data(stream, b"one shirt", end_stream=True)
                response = await client.finish(stream)
                assert ([head[":status"] for head in response.heads], response.reset) == (["200"], h3.INTERNAL_ERROR)
                assert time.monotonic() - begun > 0.2  # the browser's time to hand the head to the request


async def test_trailers_pass_in_both_directions(plane: Plane) -> None:
    received = bytearray()

    async def record(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        received.extend(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n2\r\nok\r\n0\r\nX-Sum: 2\r\n\r\n")

    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded):
            await peer.answer(event.stream_id or 0, b"grpc", [("grpc-status", "0")])

    await allow_streams(plane)
    async with raw_backend(record) as port, h2_backend(react) as h2c:
        grpc = route(backend(h2c.port), service="grpc", path="/grpc", upstream="h2c")
        serve_h3(plane, with_http3(route(backend(port))), with_http3(grpc))
        async with h3_client(plane.port) as client:
            stream = client.start(method="POST", ends=False)
            client.h3.send_data(stream, b"abc", end_stream=False)
            client.h3.send_headers(stream, [(b"x-sum", b"1")], end_stream=True)
            assert (await client.finish(stream)).heads[1] == {"x-sum": "2"}
            assert (await client.ask("/grpc")).heads[1] == {"grpc-status": "0"}
    assert received == b"3\r\nabc\r\n0\r\nx-sum: 1\r\n\r\n"


async def test_rules_and_limits_apply(plane: Plane) -> None:
    text = b"text " * 20_000
    async with http_backend(ok(text, "Content-Type: text/plain")) as up:
        site = route(backend(up.port), rules=HttpRules(compress=True), max_body_bytes=1000, hidden=("/secret",))
        limited = route(backend(up.port), service="api", path="/api", rate=Rate(requests=1, per_s=3600))
        serve_h3(plane, with_http3(site), with_http3(limited))
        async with h3_client(plane.port) as client:
            assert gzip.decompress((await client.ask("/", ("accept-encoding", "gzip"))).body) == text
            assert (await client.ask("/secret")).status == 404
            assert (await client.ask("/a/../secret")).status in (400, 404)
            assert [(await client.ask("/api")).status for _ in range(2)] == [200, 429]
            length = ("content-length", str(len(LARGE)))
            assert (await client.ask("/", length, method="POST", body=LARGE)).status == 413
            assert (await client.ask("/", *((f"x-{n}", "v" * 900) for n in range(3)))).status == 200
            assert (await client.ask()).body == text


async def test_the_cache_and_a_login_apply(plane: Plane) -> None:
    async with http_backend(ok(LARGE[:300_000], "Cache-Control: max-age=60")) as up:
        auth = BasicAuth(secret="staging", digests=login_digests(b"ann:secret", bytes(32)))
        guarded = route(backend(up.port), service="admin", path="/admin", rules=HttpRules(auth=auth))
        state = CacheState(workloads=("v1",), sources={backend(up.port).allocation: "v1"})
        cached = msgspec.structs.replace(route(backend(up.port), rules=HttpRules(cache=Cache())), cache=state)
        serve_h3(plane, with_http3(cached), with_http3(guarded))
        async with h3_client(plane.port) as client:
            responses = [await client.ask() for _ in range(2)]
            assert [response.body for response in responses] == [LARGE[:300_000]] * 2
            assert responses[1].header("alt-svc") is not None
            assert len(up.requests) == 1
            assert (await client.ask("/admin")).status == 401
            assert (await client.ask("/admin", ("authorization", "Basic YW5uOnNlY3JldA=="))).status == 200


async def test_rules_see_the_new_address_of_a_client_that_moves(plane: Plane) -> None:
    async with http_backend() as up:
        serve_h3(plane, with_http3(route(backend(up.port), rules=HttpRules(deny=("127.0.0.9/32",)))))
        async with h3_client(plane.port) as client:
            assert (await client.ask()).status == 200
            client.quic.request_key_update()
            assert (await client.ask()).status == 200
            client.move_to("127.0.0.9")
            statuses = [(await client.ask()).status for _ in range(5)]
    assert statuses[-1] == 403  # the first requests cross the validation of the address


async def test_the_proxy_header_names_both_addresses(plane: Plane) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        line = await reader.readline()
        await read_head(reader)
        writer.write(ok(line))

    async with raw_backend(answer) as port:
        serve_h3(plane, with_http3(route(backend(port), proxy_out=1)))
        async with h3_client(plane.port) as client:
            expected = f"PROXY TCP4 127.0.0.1 127.0.0.1 {client.socket.getsockname()[1]} {plane.port}\r\n"
            assert (await client.ask()).body.decode() == expected


@pytest.mark.parametrize("address", ["127.0.0.1", "::1"])
async def test_all_threads_serve_and_sessions_resume(address: str) -> None:
    tickets: list[Any] = []
    async with http_backend() as up:
        with running_plane(threads=3) as plane:
            serve_h3(plane, with_http3(route(backend(up.port))), address=address)
            for _ in range(12):
                former = tickets[-1] if tickets else None
                async with h3_client(
                    plane.port, address=address, on_ticket=tickets.append, session_ticket=former
                ) as client:
                    assert (await client.ask()).status == 200
                    client.quic.change_connection_id()
                    assert (await client.ask()).status == 200
                    assert client.is_resumed == (former is not None)
    assert ipaddress.ip_address(up.requests[0].header("x-forwarded-for") or "") == ipaddress.ip_address(address)


@pytest.mark.parametrize("suite", [0x1301, 0x1302, 0x1303])
async def test_each_cipher_suite_works(plane: Plane, suite: int) -> None:
    async with http_backend(echo) as up:
        serve_h3(plane, with_http3(route(backend(up.port))))
        async with h3_client(plane.port, cipher_suites=[suite]) as client:
            assert (await client.ask("/a")).body == b"/a"
            client.quic.request_key_update()
            assert (await client.ask("/b")).body == b"/b"


async def test_only_hosts_with_http3_announce_and_serve_it(plane: Plane) -> None:
    def announced(host: str, port: str = "") -> str | None:
        raw = f"GET / HTTP/1.1\r\nHost: {host}{port}\r\nConnection: close\r\n\r\n".encode()
        return tls_ask(plane.port, client_context(None), host, raw).header("alt-svc")

    routes = with_http3(route()), route(service="other", hosts=("other.test",))
    serve_h3(plane, *routes)
    assert announced(HOST) == 'h3=":443"; ma=3600'
    assert announced(HOST, ":8443") == 'h3=":8443"; ma=3600'
    assert announced("other.test") is None
    async with h3_client(plane.port) as client:
        assert (await client.ask("/", (":authority", "other.test"))).status == 421
    async with h3_client(plane.port, host="other.test") as client:
        assert client.close_code == 0x100 + 112  # the alert unrecognized_name
    behind_cdn = msgspec.structs.replace(tls_listener(plane.port, *routes, certificate=HOST), trusted=("127.0.0.0/8",))
    plane.apply(listening(behind_cdn))
    assert announced(HOST) is None


@pytest.mark.parametrize(("form", "expected"), [("json", '"protocol":"h3"'), ("combined", '/cart HTTP/3.0" 200')])
async def test_the_access_log_names_the_protocol(tmp_path: Path, form: str, expected: str) -> None:
    log = tmp_path / "access.log"
    async with http_backend() as up:
        with running_plane(extra=("--access-log", str(log))) as plane:
            serve_h3(plane, with_http3(msgspec.structs.replace(route(backend(up.port)), access_log=form)))
            async with h3_client(plane.port) as client:
                await client.ask("/cart")
            await until(lambda: log.exists() and log.read_text().endswith("\n"))
    assert expected in log.read_text()
