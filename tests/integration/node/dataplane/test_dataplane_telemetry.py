"""What the data plane reports about each request: access log, trace context, flight recorder and event ring."""

import asyncio
import json
import os
import re
import signal
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from rig.node.dataplane.proxy import (
    CALL_S,
    HttpBackend,
    Plane,
    ask,
    backend,
    get,
    http_backend,
    ok,
    raw_backend,
    route,
    running_plane,
    until,
)

from zlayer.model.edge.routing import Route
from zlayer.node.dataplane import control
from zlayer.node.dataplane.recorder import Recorder, Request, request_hash
from zlayer.node.dataplane.ring import Event, Ring, Span
from zlayer.node.dataplane.snapshot import backend_key, endpoint_key

TRACE = "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-"
COMBINED = re.compile(
    r'^(\S+) - - \[([^\]]+)\] "((?:[^"\\]|\\.)*)" (\d+) (\S+) "((?:[^"\\]|\\.)*)" "((?:[^"\\]|\\.)*)"$'
)


@pytest.fixture
def log_path() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="zt-log-") as folder:
        yield Path(folder) / "access.log"


def logged(one: Route, **changes: object) -> Route:
    return msgspec.structs.replace(one, **{"access_log": "json", **changes})


def observe(plane: Plane) -> tuple[Ring, Recorder]:
    ring_fd, event_fd, recorder_fd = control.observe(plane.folder, timeout_s=10)
    try:
        return Ring(ring_fd, event_fd), Recorder(recorder_fd)
    finally:
        os.close(ring_fd)


def requests_of(plane: Plane, recorder: Recorder) -> list[Request]:
    """Return the recorded requests, including those that were just answered."""
    assert plane.counters.worker_pid > 0  # reading the counters waits until the records are written
    return recorder.requests()


def read_lines(path: Path) -> list[str]:
    return path.read_text("ascii").splitlines() if path.exists() else []


async def lines_of(path: Path, count: int) -> list[str]:
    await until(lambda: len(read_lines(path)) >= count)
    return read_lines(path)


async def test_a_json_line_contains_all_fields_of_its_request(log_path: Path) -> None:
    with running_plane(extra=("--access-log", str(log_path))) as plane:
        async with http_backend(ok(b"hello")) as up:
            plane.serve(logged(route(backend(up.port))))
            before = time.time()
            raw = "POST /a?b=c HTTP/1.1\r\nHost: Shop.example:80\r\nContent-Length: 3\r\nX-Request-Id: my-id-1\r\n"
            raw += f"traceparent: {TRACE}01\r\nUser-Agent: t/1\r\nReferer: http://r/\r\n\r\nabc"
            await ask(plane.port, raw.encode())
            line = json.loads((await lines_of(log_path, 1))[0])
            port = up.port
    at = line.pop("time")
    assert re.fullmatch(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{6}Z", at)
    assert before - 2 <= time.mktime(time.strptime(at[:19], "%Y-%m-%dT%H:%M:%S")) - time.timezone <= time.time() + 1
    assert all(line.pop(name) >= 0 for name in ("duration_ms", "connect_ms", "first_byte_ms"))
    assert line == {
        "endpoint": "test/web/http",
        "client": "127.0.0.1",
        "method": "POST",
        "host": "Shop.example",
        "path": "/a?b=c",
        "status": 200,
        "bytes_in": 3,
        "bytes_out": 5,
        "backend": f"127.0.0.1:{port}",
        "retries": 0,
        "reason": "",
        "protocol": "http/1.1",
        "tls": None,
        "trace_id": "4bf92f3577b34da6a3ce929d0e0e4736",
        "request_id": "my-id-1",
        "user_agent": "t/1",
        "referer": "http://r/",
    }


async def test_no_client_input_can_break_a_log_line(log_path: Path) -> None:
    nasty = ['/"quoted"', "/a\\b\\", "/%0d%0a%00{}", "/'<script>", '/","status":999,"x":"', "/" + "y" * 3000]
    agents = ['"; DROP', "\\", "caf\xe9 \x80\xff", "a\tb", '{"a":1}']
    with running_plane(extra=("--access-log", str(log_path))) as plane:
        async with http_backend(ok(b"hello")) as up:
            plane.serve(logged(route(backend(up.port))))
            sent = []
            for index, target in enumerate(nasty):
                agent = agents[index % len(agents)]
                raw = f"GET {target} HTTP/1.1\r\nHost: t\r\nUser-Agent: {agent}\r\n\r\n".encode("latin-1")
                if (await ask(plane.port, raw)).status == 200:
                    sent.append((target, agent))
            assert len(sent) >= 4
            lines = [json.loads(line) for line in await lines_of(log_path, len(sent))]
            assert [(line["path"], line["user_agent"]) for line in lines] == [
                (target[:640], agent) for target, agent in sent
            ]
            assert [line["status"] for line in lines] == [200] * len(sent)
            plane.serve(logged(route(backend(up.port)), access_log="combined"))
            for target, agent in sent:
                raw = f"GET {target} HTTP/1.1\r\nHost: t\r\nUser-Agent: {agent}\r\n\r\n".encode("latin-1")
                await ask(plane.port, raw)
            combined = (await lines_of(log_path, 2 * len(sent)))[len(sent) :]
    for line, (target, _agent) in zip(combined, sent, strict=True):
        found = COMBINED.match(line)
        assert found is not None, line
        plain = re.sub(r"\\x(..)", lambda one: chr(int(one[1], 16)), found[3]).replace('\\"', '"').replace("\\\\", "\\")
        assert plain == f"GET {target[:640]} HTTP/1.1"
        assert (found[4], found[5]) == ("200", "5")


async def test_access_sample_logs_one_in_n_requests(log_path: Path) -> None:
    with running_plane(extra=("--access-log", str(log_path))) as plane:
        async with http_backend() as up:
            plane.serve(logged(route(backend(up.port)), access_sample=5))
            for _ in range(20):
                await get(plane.port)
            await lines_of(log_path, 4)
            assert plane.counters.thread_totals()["log_lines"] == 4


async def test_an_unread_pipe_loses_log_lines_but_no_request(log_path: Path) -> None:
    os.mkfifo(log_path)
    reader = os.open(log_path, os.O_RDONLY | os.O_NONBLOCK)
    try:
        with running_plane(extra=("--access-log", str(log_path))) as plane:
            async with http_backend() as up:
                plane.serve(logged(route(backend(up.port))))
                raw = b"GET /" + b"x" * 600 + b" HTTP/1.1\r\nHost: t\r\n\r\n"

                async def send(count: int) -> None:
                    reader_, writer = await asyncio.open_connection("127.0.0.1", plane.port)
                    for _ in range(count):
                        writer.write(raw * 20)
                        for _ in range(20):
                            assert (await reader_.readuntil(b"ok")).startswith(b"HTTP/1.1 200")
                    writer.close()

                deadline = time.monotonic() + 20
                while plane.counters.thread_totals()["log_lost"] == 0:
                    assert time.monotonic() < deadline, "4 MiB of lines should have filled the queue"
                    await asyncio.gather(*(send(10) for _ in range(8)))
                totals = plane.counters.thread_totals()
                assert totals["log_lines"] + totals["log_lost"] == plane.endpoint().status[2]
    finally:
        os.close(reader)


async def test_the_log_is_rotated_by_size_and_reopened_on_request(log_path: Path) -> None:
    with running_plane(extra=("--access-log", str(log_path), "--access-log-bytes", "2000")) as plane:
        async with http_backend() as up:
            plane.serve(logged(route(backend(up.port))))
            turned = log_path.with_name("access.log.1")
            deadline = time.monotonic() + 10
            while not turned.exists():
                assert time.monotonic() < deadline
                await get(plane.port)
            await until(log_path.exists)
            moved = log_path.with_name("moved")
            os.rename(log_path, moved)  # noqa: PTH104  (as logrotate does; a rename does not block)
            control.reopen_log(plane.folder, timeout_s=10)
            await get(plane.port, "/after")
            await until(lambda: log_path.exists() and "/after" in log_path.read_text())
            assert "/after" not in moved.read_text()


# -- trace context -------------------------------------------------------------------------------------------------


async def spans_of(ring: Ring, count: int) -> list[Span]:
    """Wait for `count` spans: a response is sent before its span is written."""
    found: list[Span] = []
    while len(found) < count:
        found += ring.take_spans()
        await ring.wait()
    return found


async def backend_saw(up: HttpBackend, plane: Plane, *fields: str) -> dict[str, str]:
    lines = "".join(f"{field}\r\n" for field in fields)
    await ask(plane.port, f"GET / HTTP/1.1\r\nHost: t\r\n{lines}\r\n".encode())
    return dict(up.requests[-1].headers)


async def test_trace_context_is_forwarded_unchanged_unless_the_endpoint_samples(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        seen = await backend_saw(up, plane, f"traceparent: {TRACE}01", "tracestate: a=1")
        assert (seen["traceparent"], seen["tracestate"]) == (f"{TRACE}01", "a=1")
        assert "traceparent" not in await backend_saw(up, plane)
        ring, _ = observe(plane)
        assert ring.take_spans() == []
        ring.close()


async def test_a_sampling_endpoint_creates_spans(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(msgspec.structs.replace(route(backend(up.port)), trace_sample=1))
        ring, recorder = observe(plane)
        seen = await backend_saw(up, plane, f"traceparent: {TRACE}01", "tracestate: a=1")
        assert seen["tracestate"] == "a=1"
        own = seen["traceparent"].split("-")
        assert own[:2] + own[3:] == ["00", "4bf92f3577b34da6a3ce929d0e0e4736", "01"]
        assert own[2] != "00f067aa0ba902b7"
        (span,) = await spans_of(ring, 1)
        assert (span.request.trace_id, span.request.span_id) == (own[1], own[2])
        assert (span.request.parent_id, span.target, span.request.status) == ("00f067aa0ba902b7", "/", 200)
        assert not (await backend_saw(up, plane, f"traceparent: {TRACE}00"))["traceparent"].endswith("-01")
        assert ring.take_spans() == []  # the caller did not sample the request
        for bad in ("traceparent: nonsense", f"traceparent: {TRACE}01\r\ntraceparent: {TRACE}01"):
            seen = await backend_saw(up, plane, bad, "tracestate: a=1")
            assert "4bf92f3577b34da6a3ce929d0e0e4736" not in seen["traceparent"]
            assert "tracestate" not in seen
        assert len(await spans_of(ring, 2)) == 2
        assert sum(request.is_sampled for request in requests_of(plane, recorder)) == 3
        ring.close()
        recorder.close()


async def test_a_request_id_is_created_or_forwarded(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert (await backend_saw(up, plane, "X-Request-Id: abc/1"))["x-request-id"] == "abc/1"
        made = (await backend_saw(up, plane))["x-request-id"]
        assert re.fullmatch(r"[0-9a-f]{32}", made)
        assert re.fullmatch(r"[0-9a-f]{32}", (await backend_saw(up, plane, "X-Request-Id: a b"))["x-request-id"])
        _, recorder = observe(plane)
        assert {request.request_hash for request in requests_of(plane, recorder)} == {request_hash("abc/1"), 0}
        assert made in {request.trace_id for request in requests_of(plane, recorder)}


# -- recorder ------------------------------------------------------------------------------------------------------


async def test_the_recorder_contains_every_step(plane: Plane) -> None:
    async with http_backend(ok(b"12345")) as up:
        plane.serve(route(backend(up.port)))
        await get(plane.port, "/first?x", host="a.example")
        await get(plane.port, "/second")
        _, recorder = observe(plane)
        await until(lambda: len(recorder.requests()) == 2)  # recorded after the response
        first, second = sorted(recorder.requests(), key=lambda one: one.start_ns)
        recorder.close()
        assert (first.method, first.host, first.target, first.client) == ("GET", "a.example", "/first?x", "127.0.0.1")
        assert (first.status, first.bytes_out, first.protocol, first.reason) == (200, 5, "http/1.1", "")
        assert first.endpoint_key == endpoint_key("test", "web", "http")
        which = backend(up.port)
        assert first.backend_key == backend_key(which.allocation, which.port)
        steps = [first.routed_us, first.chosen_us, first.connected_us, first.sent_us, first.first_byte_us, first.end_us]
        assert None not in steps
        assert steps == sorted(steps)
        assert (first.is_pooled, second.is_pooled) == (False, True)


async def test_failures_are_recorded_with_their_reason(plane: Plane) -> None:
    async def silent(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async with raw_backend(silent) as port:
        plane.serve(route(backend(port), retries=0), route(backend(1), service="none", path="/none", retries=0))
        assert (await get(plane.port)).status == 502
        assert (await get(plane.port, "/none")).status == 502
        await until(lambda: plane.endpoint().failures == {"backend-closed": 1})
        await until(lambda: plane.endpoint("none").failures == {"connect-failed": 1})
        _, recorder = observe(plane)
        await until(lambda: len(recorder.requests()) == 2)
        assert {request.reason for request in recorder.requests()} == {"backend-closed", "connect-failed"}
        recorder.close()


async def test_ring_and_recorder_survive_kills_under_load(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(msgspec.structs.replace(route(backend(up.port)), trace_sample=1))
        ring, recorder = observe(plane)
        events: list[Event] = []
        spans = 0
        stop = asyncio.Event()

        async def load() -> None:
            while not stop.is_set():
                try:
                    await get(plane.port)
                except (OSError, asyncio.IncompleteReadError):
                    await asyncio.sleep(0.01)

        tasks = [asyncio.create_task(load()) for _ in range(4)]
        for _ in range(3):
            generation = plane.hello().generation
            os.kill(plane.hello().worker_pid, signal.SIGKILL)
            await until(lambda before=generation: plane.hello().generation > before)
            seen = sum(recorder.counts())
            await until(lambda before=seen: sum(recorder.counts()) > before)
            spans += len(ring.take_spans())
            events += ring.take_events()
        stop.set()
        await asyncio.gather(*tasks)
        await asyncio.sleep(0)
        deadline = time.monotonic() + 10
        while spans < sum(recorder.counts()) - 8 and time.monotonic() < deadline:
            spans += len(ring.take_spans())
            await ring.wait()
        assert spans >= sum(recorder.counts()) - 8  # except requests whose worker died between the record and the span
        assert [event.code for event in events].count("worker-ended") == 3
        assert all(request.status in (0, 200) for request in requests_of(plane, recorder))
        ring.close()
        recorder.close()


async def test_an_ejection_is_reported_and_wakes_the_reader(plane: Plane, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("zlayer.node.dataplane.ring.MAX_WAIT_S", 3600.0)  # only the eventfd wakes the reader
    async with http_backend() as up:
        dead, alive = backend(1), backend(up.port)
        plane.serve(route(dead, alive, retries=1))
        ring, _ = observe(plane)
        while ring.take_events():
            pass
        waiting = asyncio.create_task(ring.wait())
        await asyncio.sleep(0)
        for _ in range(4):
            assert (await get(plane.port)).status == 200
        await asyncio.wait_for(waiting, CALL_S)
        (event,) = [event for event in ring.take_events() if event.code == "backend-ejected"]
        assert (event.reason, event.backend_key) == ("connect-failed", backend_key(dead.allocation, dead.port))
        assert event.endpoint_key == endpoint_key("test", "web", "http")
        ring.close()


async def test_each_backend_has_its_own_counters(plane: Plane) -> None:
    async with http_backend(ok(b"12345")) as up:
        which = backend(up.port)
        plane.serve(route(which))
        for _ in range(3):
            await get(plane.port)
        slot = plane.counters.backend_keys()[backend_key(which.allocation, which.port)]
        counts = plane.counters.upstream(slot)
        assert (counts.requests, counts.status, counts.bytes_out) == (3, (0, 0, 3, 0, 0, 0), 15)
        assert (counts.connects, counts.reuses, counts.connections) == (1, 2, 1)
        assert counts.first_byte_us.total == 3
        connects = plane.counters.connect_times()
        assert (connects.total, connects.sum_us) == (1, counts.connect_sum_us)
        assert counts.connect_sum_us > 0
        assert plane.endpoint().protocols == {"http/1.1": 3}


def test_a_reused_counter_slot_starts_at_zero() -> None:
    with running_plane() as plane:

        async def run() -> None:
            async with http_backend() as up:
                old, new = backend(up.port, name="old"), backend(up.port, name="new")
                plane.serve(route(old))
                await get(plane.port)
                slots = plane._backend_slots
                slots[backend_key(new.allocation, new.port)] = slots.pop(backend_key(old.allocation, old.port))
                plane.serve(route(new))
                slot = slots[backend_key(new.allocation, new.port)]
                assert plane.counters.upstream(slot).requests == 0
                await get(plane.port)
                assert plane.counters.upstream(slot).requests == 1
                assert plane.counters.upstream(slot).connections == 1

        asyncio.run(run())
