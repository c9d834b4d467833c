"""Every event that the data plane can report, from a real cause. `KINDS` must contain all events of the C header."""

import asyncio
import contextlib
import os
import re
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec
import pytest
from hyperframe.frame import PingFrame
from rig.node.dataplane.cache import cached_site
from rig.node.dataplane.h2_client import raw_h2
from rig.node.dataplane.proxy import (
    Plane,
    backend,
    connected,
    get,
    http_backend,
    is_sanitized,
    nginx_backend,
    ok,
    raw_backend,
    route,
    running_plane,
    until,
)
from rig.node.dataplane.slow_readers import slow_readers
from rig.node.dataplane.tcp import echo, serve_tcp, tcp_backend
from rig.node.dataplane.udp import serve_udp, udp_backend, udp_client
from rig.waiting import PROXY_DEADLINE_S

from zlayer.base.clock import SteadyClock
from zlayer.node.dataplane import control, layout
from zlayer.node.dataplane.ring import Event, Ring
from zlayer.node.dataplane.snapshot import backend_key, endpoint_key
from zlayer.node.dataplane.watcher import Watcher

pytestmark = pytest.mark.root
WEB = endpoint_key("test", "web", "http")
GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
# Where each event is tested: `here`, or the file with the necessary setup.
KINDS = {
    "worker-started": "here",
    "worker-ended": "here",
    "wake": "here",
    "backend-ejected": "here",
    "backend-returned": "here",
    "certificate-missing": "test_e2e_on_demand.py",
    "memory-shed": "here",
    "descriptors": "here",
    "hold-full": "here",
    "flood": "here",
    "rush": "test_dataplane_rush.py",
    "connection-limit": "here",
    "log-failed": "here",
    "cache-purge": "here",
    "syscall-refused": "here",
    "snapshot-aside": "test_dataplane_quarantine.py",
    "tls-self-test": "test_dataplane_tls_provider.py",
}


def ring_of(plane: Plane) -> Ring:
    ring_fd, event_fd, recorder_fd = control.observe(plane.folder, timeout_s=10)
    os.close(recorder_fd)
    try:
        return Ring(ring_fd, event_fd)
    finally:
        os.close(ring_fd)


@contextlib.asynccontextmanager
async def observed_events(plane: Plane) -> AsyncIterator[Callable[[str], list[Event]]]:
    """Yield a function that returns all events of a kind so far."""
    ring = ring_of(plane)
    found: list[Event] = []

    def of(kind: str) -> list[Event]:
        found.extend(ring.take_events())
        return [one for one in found if one.code == kind]

    try:
        yield of
    finally:
        ring.close()


def test_every_event_of_the_header_is_tested() -> None:
    codes = {name for name in vars(layout) if re.fullmatch(r"EVENT_[A-Z_]+", name)} - {"EVENT_TEXT_BYTES"}
    codes -= {"EVENT_FIELDS"}
    assert {name.removeprefix("EVENT_").lower().replace("_", "-") for name in codes} == set(KINDS)
    tests = Path(__file__).parents[3]
    for kind, where in KINDS.items():
        if where != "here":
            (file,) = tests.rglob(where)
            assert kind in file.read_text(), (kind, where)


async def test_a_purge_by_the_app_is_reported_with_its_tag(plane: Plane) -> None:
    async with cached_site(plane, 'Cache-Group-Invalidation: "news"') as site, observed_events(plane) as of:
        await site.get("/edit", method="POST")
        await until(lambda: bool(of("cache-purge")))
        assert [event.text for event in of("cache-purge")] == ["news"]


async def test_ejection_and_return_of_a_backend_are_reported(plane: Plane) -> None:
    async def close(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.close()

    async with observed_events(plane) as events_of, http_backend() as good:
        async with raw_backend(close) as port:
            which = backend(port)
            plane.serve(route(which, backend(good.port), retries=1, lb="round_robin"))
            plane.limits = msgspec.structs.replace(plane.limits, failures_in_row=1)
            plane.serve(route(which, backend(good.port), retries=1, lb="round_robin"))
            while not events_of("backend-ejected"):
                assert (await get(plane.port)).status == 200
        (out,) = events_of("backend-ejected")
        assert (out.endpoint_key, out.backend_key) == (WEB, backend_key(which.allocation, which.port))
        assert (out.reason, out.b) == ("backend-closed", 1)
        assert 500 <= out.a <= 1000  # milliseconds
        assert events_of("backend-returned") == []
        async with backend_on(port):
            async with asyncio.timeout(PROXY_DEADLINE_S):
                while not events_of("backend-returned"):
                    assert (await get(plane.port)).status == 200
                    await asyncio.sleep(0.01)  # the ejection must expire
            for _ in range(10):
                await get(plane.port)
        (back,) = events_of("backend-returned")
        assert (back.endpoint_key, back.backend_key) == (out.endpoint_key, out.backend_key)


@contextlib.asynccontextmanager
async def backend_on(port: int) -> AsyncIterator[None]:
    """Start a working backend on the port of a broken one."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            await reader.readuntil(b"\r\n\r\n")
            writer.write(ok())

    async with raw_backend(serve, port=port):
        yield


async def test_a_backend_that_is_routed_again_is_not_ejected_for_earlier_failures(plane: Plane) -> None:
    async with observed_events(plane) as events_of, http_backend() as good:
        async with http_backend() as killed:
            restarted = backend(killed.port)
        both = route(restarted, backend(good.port), retries=1, lb="round_robin")
        plane.serve(both)
        async with asyncio.timeout(PROXY_DEADLINE_S):
            while plane.backend_state(restarted)["ejections_in_row"] < 2:  # the second ejection lasts 2 s
                assert (await get(plane.port)).status == 200
                await asyncio.sleep(0.01)

        async def has_returned() -> bool:
            for _ in range(10):
                assert (await get(plane.port)).status == 200
            return bool(events_of("backend-returned"))

        async with backend_on(restarted.port):
            plane.serve(both)
            assert not await has_returned(), "another snapshot alone changes nothing"
            plane.serve(route(backend(good.port)))
            plane.serve(both)
            assert await has_returned()


async def test_ejected_tcp_and_udp_backends_are_reported(plane: Plane) -> None:
    async with observed_events(plane) as events_of:
        with tcp_backend(echo) as port:
            dead = backend(1)
            serve_tcp(plane, route(dead, backend(port), retries=1))
            while not events_of("backend-ejected"):
                async with connected(plane.port) as (reader, writer):
                    writer.write(b"x")
                    assert await reader.readexactly(1) == b"x"
        assert events_of("backend-ejected")[0].backend_key == backend_key(dead.allocation, dead.port)
        with udp_backend() as gone, udp_backend() as stays:
            gone.close()
            serve_udp(plane, route(backend(gone.port, name="gone"), backend(stays.port), retries=1))
            with udp_client(plane.port) as first, udp_client(plane.port) as second:
                async with asyncio.timeout(PROXY_DEADLINE_S):
                    while len(events_of("backend-ejected")) < 2:
                        for client in (first, second):  # one of the clients is assigned to the refusing backend
                            client.send(b"x")
                        await asyncio.sleep(0.01)  # the refusal is an ICMP message, which arrives later
        assert events_of("backend-ejected")[1].reason == "connect-failed"


async def test_a_held_request_reports_a_wake_and_a_full_queue_is_reported(plane: Plane) -> None:
    plane.limits = msgspec.structs.replace(plane.limits, hold_requests=2)
    plane.serve(route(holds=True))
    async with observed_events(plane) as events_of, contextlib.AsyncExitStack() as stack:
        for _ in range(2):
            _, writer = await stack.enter_async_context(connected(plane.port))
            writer.write(GET)
        await until(lambda: plane.endpoint().held_open == 2)
        (wake,) = events_of("wake")
        assert (wake.endpoint_key, wake.a) == (WEB, 1)
        assert (await get(plane.port)).status == 503
        await until(lambda: len(events_of("hold-full")) == 1)
        assert events_of("hold-full")[0].endpoint_key == WEB


async def test_choosing_a_sleeping_backend_is_reported(plane: Plane) -> None:
    async with http_backend() as up, observed_events(plane) as events_of:
        which = backend(up.port, asleep=True)
        plane.serve(route(which))
        assert [(await get(plane.port)).status for _ in range(5)] == [200] * 5
        wakes = events_of("wake")
        assert {(event.endpoint_key, event.backend_key) for event in wakes} == {
            (WEB, backend_key(which.allocation, up.port))
        }
        assert len(wakes) < 5  # a burst is reported once
        plane.serve(route(backend(up.port)))
        assert (await get(plane.port)).status == 200
        assert len(events_of("wake")) == len(wakes)


async def test_a_tcp_connection_to_a_sleeping_backend_is_reported(plane: Plane) -> None:
    with tcp_backend(echo) as port:
        async with observed_events(plane) as events_of:
            serve_tcp(plane, route(backend(port, asleep=True)))
            async with connected(plane.port) as (reader, writer):
                writer.write(b"x")
                assert await reader.readexactly(1) == b"x"
            (wake,) = events_of("wake")
            assert wake.backend_key == backend_key(backend(port).allocation, port)


async def test_a_flood_is_reported_with_its_client(plane: Plane) -> None:
    async with http_backend() as up, observed_events(plane) as events_of:
        plane.serve(route(backend(up.port)))
        async with raw_h2(plane.port) as attacker:
            for _ in range(4000):
                if not await attacker.write(PingFrame(0, opaque_data=bytes(8))):
                    break
            await until(lambda: len(events_of("flood")) == 1)
        assert (events_of("flood")[0].text, events_of("flood")[0].reason) == ("127.0.0.1", "flood")
        totals = plane.counters.thread_totals()
        assert (totals["h2_floods"], totals["h2_connections"]) == (1, 1)
        await until(lambda: plane.counters.thread_totals()["h2_open"] == 0)


async def test_too_many_connections_are_reported_once_a_second() -> None:
    with running_plane(extra=("--max-connections", "4")) as plane:
        async with http_backend() as up, observed_events(plane) as events_of, contextlib.AsyncExitStack() as stack:
            plane.serve(route(backend(up.port)))
            for _ in range(8):
                await stack.enter_async_context(connected(plane.port))
            await until(lambda: plane.counters.thread_totals()["over_capacity"] >= 4)
            assert 1 <= len(events_of("connection-limit")) <= 2


async def test_missing_descriptors_are_reported() -> None:
    with running_plane(before=("prlimit", "--nofile=64:64")) as plane, contextlib.ExitStack() as stack:
        async with http_backend() as up, observed_events(plane) as events_of:
            plane.serve(route(backend(up.port)))
            for _ in range(100):
                one = stack.enter_context(socket.socket())
                one.setblocking(False)
                await asyncio.get_running_loop().sock_connect(one, ("127.0.0.1", plane.port))
            await until(lambda: len(events_of("descriptors")) >= 1)


@pytest.mark.skipif(is_sanitized(), reason="a sanitizer's own memory counts, too")
async def test_load_shedding_is_reported() -> None:
    with running_plane(extra=("--max-memory", "24")) as plane, nginx_backend(plane.folder, big_bytes=4 << 20) as port:
        plane.serve(route(backend(port), retries=0))
        async with observed_events(plane) as events_of, slow_readers(plane.port, 400):
            await until(lambda: len(events_of("memory-shed")) >= 1)
            (first, *_) = events_of("memory-shed")
            assert first.b == 24 << 20
            assert first.a > first.b // 2


async def test_an_unwritable_log_is_reported_with_its_error() -> None:
    with tempfile.TemporaryDirectory(prefix="zt-log-") as folder:
        path = Path(folder) / "access.log"
        path.symlink_to("/dev/full")
        with running_plane(extra=("--access-log", str(path))) as plane:
            async with http_backend() as up, observed_events(plane) as events_of:
                plane.serve(msgspec.structs.replace(route(backend(up.port)), access_log="json"))
                assert (await get(plane.port)).status == 200
                await until(lambda: len(events_of("log-failed")) == 1)
                assert events_of("log-failed")[0].a == 28  # ENOSPC


async def test_the_watcher_logs_each_event_once_in_words(plane: Plane) -> None:
    said: list[tuple[str, str, str]] = []
    watcher = Watcher(SteadyClock(), lambda kind, text, level: said.append((kind, text, level)))
    which = backend(1, name="web-1")
    watcher.set_names({WEB: ("test", "web", "http")}, {backend_key(which.allocation, which.port): which})
    async with http_backend() as good:
        plane.serve(route(which, backend(good.port), retries=1))
        await asyncio.to_thread(watcher.attach, plane.folder)
        try:
            while not said:
                assert (await get(plane.port)).status == 200
                await watcher.turn()
        finally:
            watcher.close()
    ((kind, text, level),) = said
    assert (kind, level) == ("backend-ejected", "warning")
    assert re.fullmatch(r"test/web/http: web-1 gets no requests for [\d.]+ s: connect-failed", text)


async def test_the_exit_of_a_worker_and_its_successor_are_reported(plane: Plane) -> None:
    async with observed_events(plane) as events_of:
        before = plane.hello()
        os.kill(before.worker_pid, signal.SIGKILL)
        await until(lambda: len(events_of("worker-ended")) == 1 and len(events_of("worker-started")) == 2)
        ended, started = events_of("worker-ended")[0], events_of("worker-started")[-1]
        assert ended.a == before.worker_pid
        assert ended.b & 0xFFFFFFFF == signal.SIGKILL
        after = plane.hello()
        assert (started.a, started.b) == (after.worker_pid, after.generation)


@pytest.mark.skipif(is_sanitized(), reason="a sanitizer needs more system calls: there is no filter then")
async def test_a_forbidden_system_call_ends_the_worker_and_is_reported(plane: Plane) -> None:
    strace = shutil.which("strace")
    assert strace is not None, "strace is missing: apt-get install strace"
    wait, other = "epoll_wait,epoll_pwait", "getuid"
    argv = [
        strace,
        "-f",
        "-qq",
        "-o",
        "/dev/null",
        "-e",
        f"trace={wait}",
        "-e",
        f"inject={wait}:error=EINTR:syscall={other}",
    ]
    async with http_backend() as up, observed_events(plane) as events_of:
        plane.serve(route(backend(up.port)))
        pid = plane.hello().worker_pid
        tracer = await asyncio.create_subprocess_exec(*argv, "-p", str(pid), stdin=subprocess.DEVNULL)
        try:
            async with asyncio.timeout(PROXY_DEADLINE_S):
                while not events_of("syscall-refused"):
                    with contextlib.suppress(OSError, asyncio.IncompleteReadError, TimeoutError):
                        async with asyncio.timeout(0.5):
                            await get(plane.port)  # makes each thread wait again
            await tracer.wait()
        finally:
            if tracer.returncode is None:
                tracer.kill()
                await tracer.wait()
        assert events_of("syscall-refused")[0].a == 102  # getuid(2) on x86-64
        await until(lambda: plane.hello().worker_pid not in (0, pid))
        assert (await get(plane.port)).status == 200
