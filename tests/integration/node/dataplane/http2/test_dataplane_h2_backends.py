"""HTTP/2 to backends, apart from gRPC, and trailers: resets, refused streams, flow control, requests that must not be
repeated."""

import asyncio
import hashlib
import os
import signal

import h2.errors
import h2.events
import pytest
from rig.node.dataplane.h2_backend import OK, H2Peer, answer_ends, h2_backend
from rig.node.dataplane.h2_client import Fields, h2_client
from rig.node.dataplane.proxy import (
    CALL_S,
    Plane,
    ask,
    backend,
    connected,
    get,
    http_backend,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    until,
)
from rig.waiting import PROXY_DEADLINE_S

from zlayer.model.deployment import Timeouts

pytestmark = pytest.mark.root
REFUSED, CANCEL, INTERNAL = 7, 8, 2
CHUNKS = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n"
TRAILERS = b"0\r\nX-Sum: 6\r\nContent-Length: 9\r\nx-empty:\r\n\r\n"
CONNECT: Fields = [(":method", "CONNECT"), (":protocol", "websocket"), (":scheme", "http"), (":path", "/c")]


@pytest.mark.parametrize("cut", [0, 1, 4, 10, len(TRAILERS) - 2, len(TRAILERS)])
async def test_trailers_of_a_chunked_response_are_forwarded(plane: Plane, cut: int) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(CHUNKS + TRAILERS[:cut])
            await writer.drain()
            if cut < len(TRAILERS):
                await asyncio.sleep(0.02)  # so that the trailers arrive in two parts
                writer.write(TRAILERS[cut:])

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        async with h2_client(plane.port) as client:
            response = await client.ask()
            assert (response.status, response.body) == (200, b"abc")
            assert response.trailers == [("x-sum", "6"), ("x-empty", "")]
            assert (await client.ask()).trailers == response.trailers
        for asks, wanted in ((b"TE: trailers\r\n", b"x-sum: 6\r\nx-empty: \r\n\r\n"), (b"", b"\r\n")):
            async with connected(plane.port) as (reader, writer):
                for _ in range(2):
                    writer.write(b"GET / HTTP/1.1\r\nHost: t\r\n" + asks + b"\r\n")
                    head = await read_head(reader)
                    assert head.header("transfer-encoding") == "chunked"
                    assert await reader.readexactly(11 + len(wanted)) == b"3\r\nabc\r\n0\r\n" + wanted
        old = await ask(plane.port, b"GET / HTTP/1.0\r\nHost: t\r\nTE: trailers\r\n\r\n")
        assert old.body == b"abc"


async def test_buffered_trailers_do_not_change_the_next_response_head(plane: Plane) -> None:
    window, asked, go, gone = 65535, asyncio.Event(), asyncio.Event(), asyncio.Event()

    async def trailing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        head = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
        body = (b"3e8\r\n" + bytes(1000) + b"\r\n") * 66  # larger than a window by less than one read
        writer.write(head + body + b"0\r\nX-Overwritten-By-Trailers: 1\r\n\r\n")
        await reader.read()

    async def late(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        asked.set()
        await go.wait()
        writer.write(ok(b"", "X-First-Of-Two: 1", "X-Second-Of-Two: 2"))
        gone.set()
        await reader.read()

    async with raw_backend(trailing) as one, raw_backend(late) as two:
        plane.serve(route(backend(one)), route(backend(two), service="late", path="/late"))
        async with h2_client(plane.port, reads_all=False) as client:
            waits = await client.begin(client.fields("GET", "/"), end=True)
            await client.until(lambda: len(client.streams[waits].body) == window)
            stream = await client.begin(client.fields("GET", "/late"), end=True)
            await asked.wait()
            worker = plane.hello().worker_pid
            os.kill(worker, signal.SIGSTOP)  # so that it finds both frames at once, the window update first
            try:
                client.h2.increment_flow_control_window(window)
                client.h2.increment_flow_control_window(window, waits)
                await client.flush()
                go.set()
                await gone.wait()
            finally:
                os.kill(worker, signal.SIGCONT)
            response = await client.finished(stream)
            assert [name for name, _ in response.headers if name.startswith("x-")] == [
                "x-first-of-two",
                "x-second-of-two",
            ]
            assert (await client.finished(waits)).trailers == [("x-overwritten-by-trailers", "1")]


async def test_trailers_of_an_http_2_backend_are_forwarded(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None:
            await peer.answer(event.stream_id, b"abc", [("x-sum", "6")])

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with h2_client(plane.port) as client:
            response = await client.ask()
            assert (response.body, response.trailers) == (b"abc", [("x-sum", "6")])
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: t\r\nTE: trailers\r\n\r\n")
            await read_head(reader)
            assert await reader.readuntil(b"\r\n\r\n") == b"3\r\nabc\r\n0\r\nx-sum: 6\r\n\r\n"


@pytest.mark.parametrize("body", [b"", b"abc"])
async def test_trailers_may_follow_a_body_of_known_length(plane: Plane, body: bytes) -> None:
    has_arrived = asyncio.Event()  # the trailers arrive later than the body, however fast the machine is

    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None:
            peer.h2.send_headers(event.stream_id, [(":status", "200"), ("content-length", str(len(body)))])
            peer.h2.send_data(event.stream_id, body)
            await peer.flush()
            async with asyncio.timeout(CALL_S):
                await has_arrived.wait()
            has_arrived.clear()
            peer.h2.send_headers(event.stream_id, [("x-sum", "6")], end_stream=True)
            await peer.flush()

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with h2_client(plane.port) as client:
            stream = await client.begin(client.fields("GET", "/"), end=True)
            stream_state = client.streams[stream]
            await client.until(lambda: stream_state.status == 200 and stream_state.body == body)
            assert not stream_state.is_ended
            has_arrived.set()
            await client.finished(stream)
            assert (stream_state.header("content-length"), stream_state.trailers) == (str(len(body)), [("x-sum", "6")])
        async with connected(plane.port) as (reader, writer):
            for _ in range(2):  # HTTP/1 cannot carry these trailers; the connection stays usable
                writer.write(b"GET / HTTP/1.1\r\nHost: t\r\nTE: trailers\r\n\r\n")
                assert (await read_response(reader)).body == body
                has_arrived.set()
            await until(lambda: plane.endpoint().open == 0)


async def test_a_post_that_a_backend_has_received_is_not_retried(plane: Plane) -> None:
    seen = 0

    async def closes(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal seen
        while (head := await read_head(reader)).target != "/post":
            writer.write(ok())
        seen += 1
        await reader.readexactly(int(head.header("content-length") or 0))
        writer.close()

    async def resets(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None:
            if peer.heads[event.stream_id][":path"] == "/post":
                peer.h2.reset_stream(event.stream_id, h2.errors.ErrorCodes.INTERNAL_ERROR)
            else:
                await peer.answer(event.stream_id, b"ok")

    async with raw_backend(closes) as one, raw_backend(closes) as two, h2_backend(resets) as h2c:
        plane.serve(
            route(backend(one), backend(two), retries=3),
            route(backend(h2c.port), service="h2c", path="/h2c", strip_prefix=True, upstream="h2c", retries=3),
        )
        async with h2_client(plane.port) as client:
            assert (await client.ask()).status == 200  # one connection stays pooled, which could count as stale
            assert (await client.ask("POST", "/post", [("content-length", "2")], b"hi")).status == 502
            assert (await client.ask("POST", "/h2c/post", [("content-length", "2")], b"hi")).status == 502
    assert (seen, h2c.requests) == (1, 1)


async def test_a_refused_stream_is_retried_or_returned_to_the_client(plane: Plane) -> None:
    refused: list[tuple[H2Peer, int]] = []

    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived) and event.stream_id is not None and not refused:
            refused.append((peer, event.stream_id))
            peer.h2.reset_stream(event.stream_id, h2.errors.ErrorCodes.REFUSED_STREAM)
        elif isinstance(event, h2.events.StreamEnded) and (peer, event.stream_id) not in refused:
            await peer.answer(event.stream_id or 0, peer.bodies[event.stream_id or 0])

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c", retries=2))
        response = await ask(plane.port, b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 2\r\n\r\nhi")
        assert (response.status, response.body, up.requests) == (200, b"hi", 2)
        refused.clear()
        async with h2_client(plane.port) as client:
            stream = await client.begin(client.fields("POST", "/"), end=False)  # the body is not available for a retry
            assert (await client.finished(stream)).reset == REFUSED
            assert (await client.ask("POST", "/", body=b"on")).body == b"on"
    assert plane.backend_state(backend(up.port))["failures"] == 0


async def test_streams_above_the_last_id_of_a_goaway_are_retried(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None:
            if up.peers.index(peer) == 0:
                peer.h2.close_connection(last_stream_id=0)
            else:
                await peer.answer(event.stream_id, b"second")

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        response = await ask(plane.port, b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 2\r\n\r\nhi")
        assert (response.status, response.body) == (200, b"second")


async def test_a_reset_in_the_middle_resets_only_its_own_client(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived) and event.stream_id is not None:
            if peer.heads[event.stream_id][":path"] == "/cut":
                peer.h2.send_headers(event.stream_id, OK)
                peer.h2.send_data(event.stream_id, b"half")
                await peer.flush()
                peer.h2.reset_stream(event.stream_id, h2.errors.ErrorCodes.INTERNAL_ERROR)
            else:
                await peer.answer(event.stream_id, b"whole")

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with h2_client(plane.port) as client:
            cut, whole = await asyncio.gather(client.ask(path="/cut"), client.ask())
            assert (cut.reset, whole.body) == (INTERNAL, b"whole")
        assert len(up.peers) == 1


async def test_a_malformed_response_head_is_a_502_at_once(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None:
            peer.h2.config.validate_outbound_headers = peer.h2.config.normalize_outbound_headers = False
            peer.h2.send_headers(event.stream_id, [*OK, ("Upper", "case")])

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with asyncio.timeout(PROXY_DEADLINE_S):
            assert (await ask(plane.port, b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")).status == 502


async def test_a_websocket_that_was_not_accepted_is_no_success(plane: Plane) -> None:
    async with http_backend() as up, h2_backend(answer_ends) as h2c:
        plane.serve(route(backend(up.port)), route(backend(h2c.port), service="h2c", hosts=("h2c",), upstream="h2c"))
        for authority in ("plain", "h2c"):
            async with h2_client(plane.port) as client:
                stream = await client.begin([*CONNECT, (":authority", authority)], end=False)
                assert (await client.finished(stream)).status == 501
    assert h2c.requests == 0
    assert plane.backend_state(backend(up.port))["failures"] == 0


async def test_a_stream_whose_client_does_not_read_does_not_block_others(plane: Plane) -> None:
    big = 60_000

    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None:
            path = peer.heads[event.stream_id][":path"]
            await peer.answer(event.stream_id, bytes(big) if path == "/big" else b"small")

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with h2_client(plane.port, reads_all=False, initial_window=100) as lazy:
            for _ in range(90):  # more than the first window of a shared connection
                await lazy.begin(lazy.fields("GET", "/big"), end=True)
            await until(lambda: up.requests == 90)
            async with h2_client(plane.port) as client:
                for _ in range(20):
                    assert (await client.ask()).body == b"small"
        assert len(up.peers) == 1


async def test_a_large_response_waits_completely_for_a_client_that_pauses(plane: Plane) -> None:
    body = hashlib.shake_128(b"large").digest(32_000_000)
    sent: dict[int, int] = {}

    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived) and event.stream_id is not None:
            peer.h2.send_headers(event.stream_id, OK)
            sent[event.stream_id] = 0
        for stream, at in sent.items():
            room = peer.h2.local_flow_control_window(stream) if at < len(body) else 0
            while (count := min(room, peer.h2.max_outbound_frame_size, len(body) - sent[stream])) > 0:
                part = body[sent[stream] : sent[stream] + count]
                sent[stream] += count
                room -= count
                peer.h2.send_data(stream, part, end_stream=sent[stream] == len(body))

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET / HTTP/1.0\r\n\r\n")
            await read_head(reader)
            first = await reader.readexactly(8_000_000)  # read fast, so that the window grows
            await until(lambda: up.peers[0].h2.local_flow_control_window(1) == 0)
            assert sent[1] < len(body)
            rest = await reader.read(-1)
    assert len(first) + len(rest) == len(body)
    assert first + rest == body


async def test_a_body_that_the_backend_does_not_read_does_not_block_others(plane: Plane) -> None:
    async with h2_backend(answer_ends, reads_all=False) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        async with h2_client(plane.port) as stuck:
            stream = await stuck.begin(stuck.fields("POST", "/"), end=False)
            sending = asyncio.create_task(stuck.send(stream, bytes(200_000)))
            await until(lambda: len(up.peers) == 1 and len(up.peers[0].bodies.get(1, b"")) == 65_535)
            async with h2_client(plane.port) as client:
                response = await client.ask("POST", "/", body=b"goes on")
                assert (response.status, response.body) == (200, b"goes on")
            sending.cancel()
        assert len(up.peers) == 2  # the window of the first connection is used up


async def test_a_connection_with_an_unanswered_request_is_not_reused(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded) and event.stream_id is not None and up.peers.index(peer) > 0:
            await peer.answer(event.stream_id, b"alive")

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c", retries=0, timeouts=Timeouts(request_s=1.0)))
        assert (await ask(plane.port, b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")).status == 504
        assert (await ask(plane.port, b"GET / HTTP/1.1\r\nHost: t\r\n\r\n")).body == b"alive"
        await until(lambda: up.peers[0].resets == {1: CANCEL})


async def test_a_backend_that_cannot_be_reached_is_ejected(plane: Plane) -> None:
    async with h2_backend(answer_ends) as up:
        gone = backend(1)
        plane.serve(route(backend(up.port), gone, upstream="h2c", retries=1))
        async with h2_client(plane.port) as client:
            for _ in range(20):
                assert (await client.ask("POST", "/", body=b"x")).status == 200
        assert plane.backend_state(gone)["ejections"] >= 1
        assert plane.backend_state(backend(up.port))["ejections"] == 0


async def test_a_content_length_above_signed_64_bits_is_refused(plane: Plane) -> None:
    async def react(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.StreamEnded):
            peer.h2.send_headers(event.stream_id or 0, [(":status", "200"), ("content-length", str(2**63))])

    async with h2_backend(react) as up:
        plane.serve(route(backend(up.port), upstream="h2c"))
        assert (await get(plane.port)).status == 502
