"""HTTP/2 from clients to HTTP/1.1 backends: what is forwarded, and what is refused."""

import asyncio
import hashlib
import subprocess
from pathlib import Path

import pytest
from hyperframe.frame import DataFrame, GoAwayFrame, PingFrame, RstStreamFrame, WindowUpdateFrame
from rig.node.dataplane.h2_client import PREFACE, h2_client, raw_h2
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    allow_streams,
    ask,
    backend,
    connected,
    get,
    http_backend,
    ok,
    raw_backend,
    read_head,
    route,
    until,
)
from rig.waiting import PROXY_DEADLINE_S

from zlayer.model.deployment import Timeouts
from zlayer.node.dataplane import control

pytestmark = pytest.mark.root
SETTINGS_MAX_STREAMS, SETTINGS_CONNECT = 3, 8
NO_ERROR, PROTOCOL_ERROR, CANCEL, CALM = 0, 1, 8, 11


async def test_a_request_reaches_the_backend_as_http_1(plane: Plane) -> None:
    async with http_backend(ok(b"hello", "X-Answer: yes", "Connection: X-Hop", "X-Hop: 1")) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port, authority="Shop.test:81") as client:
            extra = [("x-kept", "yes"), ("te", "trailers"), ("cookie", "a=1"), ("x-forwarded-for", "6.6.6.6")]
            response = await client.ask("GET", "/a%20b?x=1&y", [*extra, ("cookie", "b=2"), ("cookie", "c=3")])
    assert (response.status, response.body) == (200, b"hello")
    assert (response.header("x-answer"), response.header("via")) == ("yes", "1.1 zlayer")
    assert response.header("content-length") == "5"
    for gone in ("connection", "x-hop"):
        assert response.header(gone) is None
    seen = up.requests[0]
    assert seen.first == "GET /a%20b?x=1&y HTTP/1.1"
    assert seen.header("host") == "Shop.test:81"
    assert seen.header("cookie") == "a=1; b=2; c=3"
    assert sum(name == "cookie" for name, _ in seen.headers) == 1
    assert seen.header("x-forwarded-for") == seen.header("x-real-ip") == "127.0.0.1"
    assert seen.header("x-kept") == "yes"
    assert seen.header("te") is None
    assert seen.header("content-length") is None
    assert seen.header("transfer-encoding") is None


async def test_many_streams_share_a_connection(plane: Plane) -> None:
    all_arrived = asyncio.Barrier(100)  # the proxy closes idle connections while a backend is slow to accept new ones

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        await all_arrived.wait()
        writer.write(ok(b"ok"))

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            await client.until(lambda: client.settings.get(SETTINGS_MAX_STREAMS) == 128)
            assert client.settings[SETTINGS_CONNECT] == 1
            for _ in range(5):
                found = await asyncio.gather(*(client.ask(path=f"/{n}") for n in range(100)))
                assert {(one.status, one.body) for one in found} == {(200, b"ok")}
    assert len(up.requests) == 500
    assert up.connections <= 100
    assert plane.counters.thread_totals()["accepts"] == 1


@pytest.mark.parametrize("size", [0, 1, 16384, 16385, 65535, 65536, 1_000_000, 5_000_000])
async def test_bodies_of_all_sizes_are_forwarded_both_ways(plane: Plane, size: int) -> None:
    async def echo(request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(request.body))
        await writer.drain()

    body = hashlib.shake_128(b"h2").digest(size)
    async with http_backend(echo) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            known = await client.ask("POST", body=body, extra=[("content-length", str(size))])
            unknown = await client.ask("POST", body=body)
    assert (known.status, known.body == body) == (200, True)
    assert (unknown.status, unknown.body == body) == (200, True)
    assert up.requests[0].header("content-length") == str(size)
    assert up.requests[1].header("transfer-encoding") == "chunked"
    counts = plane.endpoint()
    assert counts.bytes_in == counts.bytes_out == 2 * size


async def test_chunked_and_unframed_responses_are_decoded(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/chunked":
            writer.write(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n2;x=y\r\nde\r\n0\r\n\r\n")
        else:
            writer.write(b"HTTP/1.1 200 OK\r\n\r\nto the end")
            writer.close()

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            assert (await client.ask(path="/chunked")).body == b"abcde"
            response = await client.ask(path="/close")
    assert (response.body, response.header("transfer-encoding")) == (b"to the end", None)


async def test_head_interim_and_empty_responses_end_the_stream(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        match request.target:
            case "/head":
                writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\n\r\n")
            case "/204":
                writer.write(b"HTTP/1.1 204 No Content\r\n\r\n")
            case _:
                hints = b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n"
                writer.write(hints + hints + b"HTTP/1.1 304 Not Modified\r\nETag: x\r\n\r\n")

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            head = await client.ask("HEAD", "/head")
            empty = await client.ask(path="/204")
            hinted = await client.ask(path="/hints")
    assert (head.status, head.header("content-length"), head.body) == (200, "7", b"")
    assert (empty.status, empty.body) == (204, b"")
    assert (hinted.interim, hinted.status, hinted.header("etag")) == ([103, 103], 304, "x")


async def test_expect_100_continue_is_answered_by_the_backend(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            stream = await client.begin(client.fields("POST", "/", [("expect", "100-continue")]), end=False)
            await client.until(lambda: client.streams[stream].interim == [100])
            await client.send(stream, b"body")
            assert (await client.finished(stream)).status == 200
    assert up.requests[0].body == b"body"


async def test_request_trailers_are_forwarded_except_framing_and_routing_fields(plane: Plane) -> None:
    lines: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        while (line := await reader.readuntil(b"\r\n")) != b"\r\n" or not lines[-1].startswith((b"0", b"x-")):
            lines.append(line)
        writer.write(ok())
        await reader.read()

    await allow_streams(plane)
    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        async with h2_client(plane.port) as client:
            stream = await client.begin(client.fields("POST", "/"), end=False)
            await client.send(stream, b"body", end=False)
            trailers = [("x-sum", "abc"), ("host", "evil"), ("x-forwarded-for", "6.6.6.6")]
            client.h2.send_headers(stream, trailers, end_stream=True)
            await client.flush()
            assert (await client.finished(stream)).status == 200
    assert lines == [b"4\r\n", b"body\r\n", b"0\r\n", b"x-sum: abc\r\n"]


async def test_a_slow_stream_does_not_block_others(plane: Plane) -> None:
    big = b"x" * 3_000_000

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(big if request.target == "/big" else b"small"))
        await writer.drain()

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port, reads_all=False, initial_window=70_000) as client:
            # only the connection's window; those of the streams stay unchanged
            client.h2.increment_flow_control_window(100_000_000)
            slow = [await client.begin(client.fields("GET", "/big"), end=True) for _ in range(50)]
            await client.until(lambda: all(len(client.streams[one].body) == 70_000 for one in slow))
            for _ in range(20):
                assert (await client.ask(path="/small")).body == b"small"
            for one in slow[:3]:
                client.h2.increment_flow_control_window(4_000_000, one)
            await client.flush()
            for one in slow[:3]:
                assert (await client.finished(one)).body == big
            assert len(client.streams[slow[4]].body) == 70_000


async def test_a_slow_backend_does_not_block_uploads_to_another(plane: Plane) -> None:
    stuck, go_on = asyncio.Event(), asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        stuck.set()
        await go_on.wait()
        got = await reader.readexactly(2_000_000)
        writer.write(ok(str(len(got)).encode()))
        await reader.read()

    async with raw_backend(serve) as slow, http_backend() as fast:
        plane.serve(
            route(backend(slow), service="slow", path="/slow"), route(backend(fast.port), service="fast", path="/")
        )
        async with h2_client(plane.port) as client:
            streams, sends = [], []
            for _ in range(20):
                fields = client.fields("POST", "/slow", [("content-length", "2000000")])
                streams.append(await client.begin(fields, end=False))
                sends.append(asyncio.create_task(client.send(streams[-1], b"x" * 2_000_000)))
            await stuck.wait()
            for _ in range(20):
                assert (await client.ask("POST", "/", body=b"y" * 200_000)).status == 200
            assert not any(client.streams[stream].is_ended for stream in streams)
            go_on.set()
            await asyncio.gather(*sends)
            for one in streams:
                assert (await client.finished(one)).body == b"2000000"


async def test_a_reset_stream_ends_only_its_own_request(plane: Plane) -> None:
    left = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        request = await read_head(reader)
        if request.target == "/stay":
            writer.write(ok())
        assert await reader.read() == b""
        left.set()

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        async with h2_client(plane.port) as client:
            stream = await client.begin(client.fields("GET", "/hang"), end=True)
            await until(lambda: plane.endpoint().open == 1)
            client.h2.reset_stream(stream, CANCEL)
            await client.flush()
            await asyncio.wait_for(left.wait(), PROXY_DEADLINE_S)
            assert (await client.ask(path="/stay")).status == 200
    await until(lambda: plane.endpoint().status[0] == 1)


@pytest.mark.parametrize("fault", ["trailers", "window"])
async def test_a_stream_error_during_a_response_ends_only_that_stream(plane: Plane, fault: str) -> None:
    window = 65535
    await allow_streams(plane, "early")
    async with http_backend(ok(b"x" * 3_000_000)) as up, raw_backend(answer_at_once) as early:
        plane.serve(route(backend(up.port)), route(backend(early), service="early", path="/early"))
        worker = plane.hello().worker_pid
        async with raw_h2(plane.port) as raw:
            await raw.write(raw.request(1, (PSEUDO | {":method": "POST", ":path": "/early"}).items(), "END_HEADERS"))
            assert await raw.outcome() == ("status", 200)
            got = 0
            while got < window:
                frame = await raw.read_until(DataFrame)
                assert isinstance(frame, DataFrame)
                got += len(frame.data)
            is_window = fault == "window"
            bad = WindowUpdateFrame(1, 0x7FFFFFFF) if is_window else raw.request(1, [(":path", "/x")])
            more = [WindowUpdateFrame(stream, 1 << 20) for stream in (0, 1)]
            await raw.write(*more, DataFrame(1, b"a"), bad)
            assert isinstance(await raw.read_until(RstStreamFrame), RstStreamFrame)
            await raw.write(raw.request(3, PSEUDO.items()))
            assert await raw.outcome(3) == ("status", 200)
        await until(lambda: plane.endpoint("early").open == 0)
    assert plane.hello().worker_pid == worker


async def answer_at_once(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    """Respond with more than a window before the request's body has arrived."""
    await read_head(reader)
    writer.write(ok(b"x" * 3_000_000))
    await reader.read()


async def test_a_truncated_response_resets_only_its_stream(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/cut":
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\nhalf")
            writer.close()
        elif request.target == "/none":
            writer.close()
        else:
            writer.write(ok())

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port), retries=0))
        async with h2_client(plane.port) as client:
            cut = await client.ask(path="/cut")
            none = await client.ask(path="/none")
            whole = await client.ask(path="/")
    assert (cut.status, cut.reset) == (200, 2)
    assert (none.status, none.header("content-type")) == (502, "application/json")
    assert whole.status == 200


async def test_refused_requests_leave_the_connection_open(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port), hosts=("test",), max_body_bytes=10))
        async with h2_client(plane.port) as client:
            other = client.fields("GET", "/")
            other[2] = (":authority", "other")
            assert (await client.finished(await client.begin(other, end=True))).status == 404
            assert (await client.ask("POST", body=b"x" * 11, extra=[("content-length", "11")])).status == 413
            assert (await client.ask("POST", body=b"x" * 11)).status == 413
            assert (await client.ask(path="/" + "x" * 32_400)).status == 414
            # in many fields, because the client refuses to send one longer than a frame
            many = [(f"x-{n}", "y" * 1000) for n in range(33)]
            assert (await client.ask(extra=many)).status == 431
            assert (await client.ask(path="/a/%2e%2e/b")).status == 400
            assert (await client.ask(path="/a/../b")).status == 200
            connect = [(":method", "CONNECT"), (":authority", "test:443")]
            assert (await client.finished(await client.begin(connect, end=True))).status == 501
            assert (await client.ask()).status == 200
            assert client.goaways == []


async def test_an_early_response_stops_the_upload(plane: Plane) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"enough", "Connection: close", status="403 Forbidden"))
        await reader.read()

    await allow_streams(plane)
    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        async with h2_client(plane.port) as client:
            stream = await client.begin(client.fields("POST", "/"), end=False)
            stream_state = client.streams[stream]
            await client.until(lambda: stream_state.is_ended and stream_state.reset is not None)
    assert (stream_state.status, stream_state.body, stream_state.reset) == (403, b"enough", NO_ERROR)


@pytest.mark.parametrize("answer_bytes", [6, 3000])  # the window is 1000 bytes
async def test_a_client_may_finish_a_refused_upload_before_it_reads(plane: Plane, answer_bytes: int) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(ok(b"x" * answer_bytes, "Connection: close", status="413 Content Too Large"))
        await reader.read()

    await allow_streams(plane)
    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        async with h2_client(plane.port, reads_all=False, initial_window=1000) as client:
            stream = await client.begin(client.fields("POST", "/"), end=False)
            stream_state = client.streams[stream]
            await client.until(lambda: stream_state.status == 413)
            await client.send(stream, b"y" * 1_000_000)
            if answer_bytes > 1000:
                client.h2.increment_flow_control_window(answer_bytes, stream)
                await client.flush()
            await client.until(lambda: stream_state.is_ended)
            assert (len(stream_state.body), stream_state.reset, client.goaways) == (answer_bytes, None, [])
            assert (await client.ask("HEAD")).status == 413


PRIORITY_ON_CONNECTION = bytes([0, 0, 5, 2, 0, 0, 0, 0, 0, 0, 0, 0, 0, 15])


@pytest.mark.parametrize("fault", ["lower ID", "PRIORITY"])
async def test_a_frame_for_an_invalid_stream_ends_the_connection(plane: Plane, fault: str) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with raw_h2(plane.port) as raw:
            fields = [(":method", "GET"), (":scheme", "http"), (":authority", "test"), (":path", "/")]
            await raw.write(raw.request(5, fields))
            assert await raw.outcome(5) == ("status", 200)
            await raw.write(raw.request(3, fields) if fault == "lower ID" else PRIORITY_ON_CONNECTION)
            assert await raw.outcome(3) == ("goaway", PROTOCOL_ERROR)


async def test_http_1_and_http_2_share_a_listener_however_the_preface_is_split(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert (await get(plane.port)).status == 200
        for cut in (1, 2, 3, 4, 10, 23):
            async with connected(plane.port) as (reader, writer):
                writer.write(PREFACE[:cut])
                await asyncio.sleep(0.01)
                writer.write(PREFACE[cut:] + b"\0\0\0\x04\0\0\0\0\0")
                assert (await reader.readexactly(9))[3] == 4
        assert (await ask(plane.port, PREFACE[:18] + b"XX\r\n\r\n")).status == 505
        async with connected(plane.port) as (reader, writer):  # the preface is not accepted after a request
            writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
            await reader.readuntil(b"ok")
            writer.write(PREFACE)
            assert (await read_head(reader)).status == 505


MALFORMED: list[tuple[str, list[tuple[str, str]], tuple[str, int]]] = [
    ("uppercase", [("X-Big", "1")], ("reset", PROTOCOL_ERROR)),
    ("newline", [("x", "1\r\nEvil: 1")], ("reset", PROTOCOL_ERROR)),
    ("bare-lf", [("x", "1\nEvil: 1")], ("reset", PROTOCOL_ERROR)),
    ("nul", [("x", "1\0")], ("reset", PROTOCOL_ERROR)),
    ("colon", [("x:y", "1")], ("reset", PROTOCOL_ERROR)),
    ("space", [("x y", "1")], ("reset", PROTOCOL_ERROR)),
    ("empty", [("", "1")], ("reset", PROTOCOL_ERROR)),
    ("led", [("x", " 1")], ("reset", PROTOCOL_ERROR)),
    ("connection", [("connection", "close")], ("reset", PROTOCOL_ERROR)),
    ("keep-alive", [("keep-alive", "5")], ("reset", PROTOCOL_ERROR)),
    ("proxy-connection", [("proxy-connection", "close")], ("reset", PROTOCOL_ERROR)),
    ("upgrade", [("upgrade", "websocket")], ("reset", PROTOCOL_ERROR)),
    ("transfer", [("transfer-encoding", "chunked")], ("reset", PROTOCOL_ERROR)),
    ("te", [("te", "gzip")], ("reset", PROTOCOL_ERROR)),
    ("late-pseudo", [("x", "1"), (":path", "/b")], ("reset", PROTOCOL_ERROR)),
    ("twice", [(":path", "/b")], ("reset", PROTOCOL_ERROR)),
    ("unknown", [(":what", "b")], ("reset", PROTOCOL_ERROR)),
    ("status", [(":status", "200")], ("reset", PROTOCOL_ERROR)),
    ("other-host", [("host", "evil")], ("reset", PROTOCOL_ERROR)),
    ("length", [("content-length", "5")], ("reset", PROTOCOL_ERROR)),
    ("two-lengths", [("content-length", "0"), ("content-length", "0")], ("reset", PROTOCOL_ERROR)),
    ("length-past-signed-64-bits", [("content-length", str(2**63))], ("reset", PROTOCOL_ERROR)),
    ("long-length", [("content-length", "99999999999999999999")], ("reset", PROTOCOL_ERROR)),
    ("fine", [("host", "TEST"), ("x", "1\t2")], ("status", 200)),
]


@pytest.mark.parametrize(("fields", "wanted"), [pytest.param(f, w, id=name) for name, f, w in MALFORMED])
async def test_malformed_requests_never_reach_a_backend(
    plane: Plane, fields: list[tuple[str, str]], wanted: tuple[str, int]
) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with raw_h2(plane.port) as raw:
            start = [(":method", "GET"), (":scheme", "http"), (":authority", "test"), (":path", "/")]
            await raw.write(raw.request(1, [*start, *fields]))
            assert await raw.outcome() == wanted
            await raw.write(raw.request(3, start))  # the connection stays usable
            assert await raw.outcome(3) == ("status", 200)
        assert len(up.requests) == (2 if wanted[0] == "status" else 1)


async def test_a_malformed_head_request_is_refused_without_a_body(plane: Plane) -> None:
    """Clients such as Python's h2 close the connection when a response to HEAD has a body."""
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with h2_client(plane.port) as client:
            refused = await client.ask("HEAD", "/a/%2e%2e/b")
            assert (refused.status, refused.body) == (400, b"")
            assert (await client.ask()).status == 200


PSEUDO = {":method": "GET", ":scheme": "http", ":authority": "test", ":path": "/"}


@pytest.mark.parametrize(
    ("change", "wanted"),
    [
        ({":path": None}, ("reset", PROTOCOL_ERROR)),
        ({":method": None}, ("reset", PROTOCOL_ERROR)),
        ({":scheme": None}, ("reset", PROTOCOL_ERROR)),
        ({":authority": None}, ("reset", PROTOCOL_ERROR)),
        ({":path": ""}, ("reset", PROTOCOL_ERROR)),
        ({":path": "http://evil/"}, ("reset", PROTOCOL_ERROR)),
        ({":path": "*"}, ("reset", PROTOCOL_ERROR)),
        ({":path": "/ HTTP/1.1"}, ("reset", PROTOCOL_ERROR)),
        ({":path": "/\r\nx:y"}, ("reset", PROTOCOL_ERROR)),
        ({":path": "/a b"}, ("reset", PROTOCOL_ERROR)),
        ({":path": "/#x"}, ("reset", PROTOCOL_ERROR)),
        ({":method": "GET / HTTP/1.1\r\n"}, ("reset", PROTOCOL_ERROR)),
        ({":method": "GE T"}, ("reset", PROTOCOL_ERROR)),
        ({":authority": "a\r\nb: c"}, ("reset", PROTOCOL_ERROR)),
        ({":authority": "user@test"}, ("status", 400)),
        ({":scheme": "ftp"}, ("reset", PROTOCOL_ERROR)),
        ({":method": "OPTIONS", ":path": "*"}, ("status", 200)),
        ({":scheme": "https"}, ("status", 200)),
    ],
)
async def test_invalid_pseudo_header_fields_are_refused(
    plane: Plane, change: dict[str, str | None], wanted: tuple[str, int]
) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        async with raw_h2(plane.port) as raw:
            fields = [(name, value) for name, value in (PSEUDO | change).items() if value is not None]
            await raw.write(raw.request(1, fields))
            assert await raw.outcome() == wanted
        assert len(up.requests) == (1 if wanted == ("status", 200) else 0)


@pytest.mark.parametrize("length", [3, 5])
async def test_a_body_with_a_wrong_content_length_is_aborted(plane: Plane, length: int) -> None:
    bodies: list[bytes] = []

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        bodies.append(await reader.read())

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port), retries=0))
        async with raw_h2(plane.port) as raw:
            fields = [*PSEUDO.items(), ("content-length", "4")]
            fields[0] = (":method", "POST")
            data = DataFrame(1, b"x" * length)
            data.flags.add("END_STREAM")
            await raw.write(raw.request(1, fields, "END_HEADERS"), data)
            assert await raw.outcome() == ("reset", PROTOCOL_ERROR)
        await until(lambda: len(bodies) == 1 or plane.endpoint().open == 0)
    assert all(len(body) < 4 for body in bodies)


async def test_draining_sends_goaway_and_finishes_open_requests(plane: Plane) -> None:
    release = asyncio.Event()

    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        if request.target == "/slow":
            await release.wait()
        writer.write(ok())

    async with http_backend(answer) as up:
        plane.serve(route(backend(up.port)))
        async with raw_h2(plane.port) as raw:
            slow = [*PSEUDO.items()]
            slow[3] = (":path", "/slow")
            await raw.write(raw.request(1, slow))
            await until(lambda: plane.endpoint().open == 1)
            drain = asyncio.create_task(asyncio.to_thread(drain_worker, plane))
            notice = await raw.read_until(GoAwayFrame)
            await raw.write(raw.request(3, PSEUDO.items()))  # sent before the client has seen the notice
            assert await raw.outcome(3) == ("status", 200)
            ping = next(frame for frame in raw.frames if isinstance(frame, PingFrame))
            await raw.write(PingFrame(0, ping.opaque_data, flags=["ACK"]))
            last = await raw.read_until(GoAwayFrame)
            await raw.write(raw.request(5, PSEUDO.items()))  # after the final notice
            release.set()
            assert await raw.outcome(1) == ("status", 200)
            assert await raw.read_until(GoAwayFrame) is None
            await drain
            assert await asyncio.to_thread(plane.wait_supervisor) == 0
    assert isinstance(notice, GoAwayFrame)
    assert isinstance(last, GoAwayFrame)
    assert (notice.last_stream_id, notice.error_code, last.last_stream_id, last.error_code) == (2**31 - 1, 0, 3, 0)
    assert len(up.requests) == 2


def drain_worker(plane: Plane) -> None:
    """Stop the data plane, with time for open requests."""
    control.shutdown(plane.folder, grace_s=10.0, timeout_s=15.0)


async def test_a_client_that_reads_nothing_is_disconnected(plane: Plane) -> None:
    async with http_backend(ok(b"x" * 500_000)) as up:
        plane.serve(route(backend(up.port), timeouts=Timeouts(idle_s=1.0)))
        async with h2_client(plane.port, reads_all=False) as client:
            response = await client.ask()
            assert (response.status, response.reset) == (200, 2)
            await until(lambda: plane.endpoint().open == 0)
            assert plane.counters.thread_totals()["client_timeouts"] == 1


async def test_pings_are_answered(plane: Plane) -> None:
    plane.serve(route())
    async with raw_h2(plane.port) as raw:
        await raw.write(PingFrame(0, b"12345678"))
        found = await raw.read_until(PingFrame)
    assert isinstance(found, PingFrame)
    assert (found.opaque_data, "ACK" in found.flags) == (b"12345678", True)


def test_curl_and_h2load_are_served(plane: Plane, tmp_path: Path) -> None:
    async def run() -> None:
        async with http_backend(ok(b"x" * 100_000)) as up:
            plane.serve(route(backend(up.port)))
            url = f"http://127.0.0.1:{plane.port}/"
            curl = await asyncio.create_subprocess_exec(
                *("curl", "-sS", "--http2-prior-knowledge", "--max-time", "20", "-d", "body", url),
                *("-o", str(tmp_path / "out"), "-w", "%{http_version} %{http_code}"),
                stdout=subprocess.PIPE,
            )
            assert await curl.communicate() == (b"2 200", None)
            load = await asyncio.create_subprocess_exec(
                "h2load", "-n", "2000", "-c", "4", "-m", "50", url, stdout=subprocess.PIPE
            )
            said = (await load.communicate())[0].decode()
            assert "2000 succeeded, 0 failed, 0 errored" in said, said
        assert (tmp_path / "out").stat().st_size == 100_000

    asyncio.run(run())
