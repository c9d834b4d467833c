"""Repeated faults under load: no request fails that could be served. `make faults` writes tests/FAULTS.md."""

import asyncio
import contextlib
import os
import re
import signal
import socket
import struct
import time
from collections.abc import AsyncIterator, Awaitable, Callable

import msgspec
import pytest
from rig.namespaces import need
from rig.node.dataplane.h2_load import H2Load, h2_load
from rig.node.dataplane.proxy import (
    Plane,
    backend,
    connected,
    raw_backend,
    read_head,
    read_response,
    route,
    running_plane,
)
from rig.node.dataplane.tls import Authority, tls_listener
from rig.waiting import PROXY_DEADLINE_S

from benchmarks.children import load_tool, load_tools
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Listener, Route, Routing
from zlayer.model.security.certificates import NodeCertificates

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(180)]

PATH = "/128"  # the origin answers with 128 bytes
CONNECTIONS = 16  # connections of wrk
H2 = (2, 8)  # connections, and streams on each
IN_FLIGHT = CONNECTIONS + H2[0] * H2[1]


class Origin:
    """A backend in a separate process that can be killed, stopped and restarted on the same port."""

    def __init__(self, port: int) -> None:
        self.port = port
        self._child: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        self._child = await asyncio.create_subprocess_exec(load_tool("origin"), "127.0.0.1", str(self.port))
        async with asyncio.timeout(PROXY_DEADLINE_S):
            while True:
                with contextlib.suppress(OSError):
                    _, writer = await asyncio.open_connection("127.0.0.1", self.port)
                    writer.close()
                    return
                await asyncio.sleep(0.005)  # no event reports that the process listens

    def signal(self, number: int) -> None:
        assert self._child is not None
        self._child.send_signal(number)

    async def kill(self) -> None:
        self.signal(signal.SIGKILL)
        assert self._child is not None
        async with asyncio.timeout(PROXY_DEADLINE_S):
            await self._child.wait()


@contextlib.asynccontextmanager
async def origin() -> AsyncIterator[Origin]:
    load_tools()
    with socket.create_server(("127.0.0.1", 0)) as chosen:
        port = chosen.getsockname()[1]
    one = Origin(port)
    await one.start()
    try:
        yield one
    finally:
        await one.kill()


class Outcome(msgspec.Struct):
    """The combined result of both loads."""

    requests: int
    failed: int
    worst_ms: float
    words: str


class Load:
    """Runs wrk and HTTP/2 clients at the same time."""

    def __init__(self, port: int, seconds: float, h2: H2Load | None, *, scheme: str = "http") -> None:
        argv = [need("wrk", "wrk"), "-t1", f"-c{CONNECTIONS}", f"-d{seconds:g}s", "--timeout", "30s", "--latency"]
        self._argv = [*argv, f"{scheme}://127.0.0.1:{port}{PATH}"]
        self._h2 = h2
        self._child: asyncio.subprocess.Process | None = None

    async def start(self) -> None:
        pipe, out = asyncio.subprocess.PIPE, asyncio.subprocess.STDOUT
        self._child = await asyncio.create_subprocess_exec(*self._argv, stdout=pipe, stderr=out)

    @property
    def is_running(self) -> bool:
        assert self._child is not None
        return self._child.returncode is None

    async def outcome(self) -> Outcome:
        assert self._child is not None
        printed, _ = await self._child.communicate()
        text = printed.decode()
        requests = int(re.search(r"(\d+) requests in", text)[1])
        failed = sum(int(number) for number in re.findall(r"(?:connect|read|write|timeout) (\d+)", text))
        failed += sum(int(number) for number in re.findall(r"Non-2xx or 3xx responses: (\d+)", text))
        worst = re.search(r"Latency\s+\S+\s+\S+\s+([\d.]+)(us|ms|s)", text)
        assert worst is not None, text
        worst_ms = float(worst[1]) * {"us": 0.001, "ms": 1.0, "s": 1000.0}[worst[2]]
        if self._h2 is not None:
            await self._h2.finish()
            requests += self._h2.counts.answered + self._h2.counts.failed
            failed += self._h2.counts.failed
            text += "\n".join(self._h2.counts.why)
        return Outcome(requests, failed, worst_ms, text)


class FaultRunner:
    """Runs a fault under load and records the figures."""

    def __init__(self, record: Callable[[str, object], None]) -> None:
        self._record = record

    async def under_load(
        self,
        plane: Plane,
        turn: Callable[[], Awaitable[object]],
        times: int,
        *,
        seconds: float,
        scheme: str = "http",
        with_h2: bool = True,
    ) -> Outcome:
        """Repeat the fault `times` times during the load, which continues for another second."""
        async with contextlib.AsyncExitStack() as stack:
            h2 = None
            if with_h2:
                place = h2_load(plane.port, connections=H2[0], streams=H2[1], path=PATH)
                h2 = await stack.enter_async_context(place)
            load = Load(plane.port, seconds + 1, h2, scheme=scheme)
            await load.start()
            started = time.monotonic()
            for index in range(times):
                await turn()
                await asyncio.sleep(max(0.0, started + (index + 1) * seconds / times - time.monotonic()))
            assert load.is_running, "the faults took longer than the load: the machine is too slow for this test"
            found = await load.outcome()
        assert found.requests > 500, found.words
        return found

    def row(self, fault: str, times: int, found: Outcome, *, most_failed: int = 0, why: str = "") -> None:
        """Check the number of failed requests, and add a row to the page. `may`: how many may fail."""
        cells = (fault, times, f"{found.requests:,}", found.failed, most_failed, f"{found.worst_ms:.0f}", why)
        row = "| " + " | ".join(str(cell) for cell in cells) + " |"
        print(row)
        self._record("fault", row)
        assert found.failed <= most_failed, found.words


@pytest.fixture
def fault_runner(record_property: Callable[[str, object], None]) -> FaultRunner:
    return FaultRunner(record_property)


def two_backends(*ports: int, request_s: float = 60.0) -> Route:
    """Return a route with both backends and the default balancing."""
    return route(*(backend(port) for port in ports), lb="p2c_ewma", timeouts=Timeouts(request_s=request_s))


async def test_killing_a_backend_fails_no_request(fault_runner: FaultRunner) -> None:
    async with origin() as good, origin() as victim:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, victim.port))

            async def turn() -> None:
                await victim.kill()
                await asyncio.sleep(0.2)  # the backend is down meanwhile
                await victim.start()

            outcome = await fault_runner.under_load(plane, turn, 15, seconds=9)
            assert plane.backend_state(backend(victim.port))["ejections"] > 0 or plane.endpoint().retries > 0
    fault_runner.row("backend killed", 15, outcome)


async def test_a_backend_that_hangs_for_a_while_fails_no_request(fault_runner: FaultRunner) -> None:
    async with origin() as good, origin() as victim:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, victim.port))

            async def turn() -> None:
                victim.signal(signal.SIGSTOP)
                await asyncio.sleep(0.5)  # the duration of the fault
                victim.signal(signal.SIGCONT)

            outcome = await fault_runner.under_load(plane, turn, 8, seconds=8)
    fault_runner.row("backend hangs for 500 ms", 8, outcome)


async def test_a_backend_that_hangs_forever_fails_no_request(fault_runner: FaultRunner) -> None:
    async with origin() as good, origin() as victim:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, victim.port, request_s=1.0))

            async def turn() -> None:
                victim.signal(signal.SIGSTOP)

            outcome = await fault_runner.under_load(plane, turn, 1, seconds=7)
            timeouts = plane.endpoint().timeouts
            victim.signal(signal.SIGCONT)
    assert timeouts > 0
    fault_runner.row("backend hangs for good, deadline 1 s", 1, outcome)


async def answering(
    answer: Callable[[asyncio.StreamWriter], Awaitable[None]],
    plane: Plane,
    good: Origin,
    fault_runner: FaultRunner,
    fault: str,
    *,
    every: int,
    why: str,
) -> None:
    """Run a backend whose every `every`th response is bad. Each bad response may fail one request."""
    bad = served = 0

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        nonlocal bad, served
        while True:
            await read_head(reader)
            served += 1
            if served % every == 0:
                bad += 1
                await answer(writer)
                return
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
            await writer.drain()

    async with raw_backend(serve) as port:
        plane.serve(two_backends(good.port, port))

        async def turn() -> None:
            await asyncio.sleep(0)

        outcome = await fault_runner.under_load(plane, turn, 1, seconds=6)
    assert bad > 5, "the fault hardly happened"
    fault_runner.row(fault, bad, outcome, most_failed=bad, why=why)


async def test_garbage_from_a_backend_fails_no_other_request(fault_runner: FaultRunner) -> None:
    async def garbage(writer: asyncio.StreamWriter) -> None:
        writer.write(os.urandom(64))
        await writer.drain()

    async with origin() as good:
        with running_plane(threads=2) as plane:
            await answering(garbage, plane, good, fault_runner, "backend answers garbage", every=50, why="502 for each")


async def test_a_reset_in_the_middle_of_a_response_fails_no_other_request(fault_runner: FaultRunner) -> None:
    async def half(writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\n" + b"x" * 100)
        await writer.drain()
        await asyncio.sleep(0.01)  # so that the proxy has forwarded the first part
        writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    async with origin() as good:
        with running_plane(threads=2) as plane:
            why = "the answer had begun"
            await answering(half, plane, good, fault_runner, "backend resets half way", every=50, why=why)


async def test_closing_without_a_response_fails_no_request(fault_runner: FaultRunner) -> None:
    async def nothing() -> None:
        await asyncio.sleep(0)

    async with origin() as good:
        with running_plane(threads=2) as plane:
            closed = asyncio.Event()

            async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
                for _ in range(20):
                    await read_head(reader)
                    writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")
                await read_head(reader)
                closed.set()

            async with raw_backend(serve) as port:
                plane.serve(two_backends(good.port, port))
                outcome = await fault_runner.under_load(plane, nothing, 1, seconds=6)
            assert closed.is_set()
            retries = plane.endpoint().retries
    fault_runner.row("backend closes instead of answering", retries, outcome)


async def test_a_slow_backend_fails_no_request(fault_runner: FaultRunner) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        while True:
            await read_head(reader)
            await asyncio.sleep(0.3)  # the delay of the slow backend
            writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\nok")

    async with origin() as good, raw_backend(serve) as port:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, port))

            async def turn() -> None:
                await asyncio.sleep(0)

            outcome = await fault_runner.under_load(plane, turn, 1, seconds=6)
    fault_runner.row("backend takes 300 ms", 1, outcome)


@pytest.mark.quiet
async def test_swapping_the_snapshot_fails_no_request(fault_runner: FaultRunner) -> None:
    async with origin() as good, origin() as other:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, other.port))
            count = 0

            async def turn() -> None:
                nonlocal count
                count += 1
                ports = [good.port, other.port] if count % 2 else [good.port]
                extra = [route(backend(good.port), service=f"s{n}", path=f"/extra{n}") for n in range(count % 30)]
                await asyncio.to_thread(plane.serve, two_backends(*ports), *extra)

            outcome = await fault_runner.under_load(plane, turn, 1000, seconds=20)
    fault_runner.row("snapshot swapped", 1000, outcome)


async def test_swapping_the_certificate_fails_no_request(fault_runner: FaultRunner) -> None:
    async with origin() as good:
        with running_plane(threads=2) as plane:
            ca = Authority()
            materials = [ca.issue("www.test") for _ in range(10)]
            one = two_backends(good.port)
            count = 0

            async def turn() -> None:
                nonlocal count
                count += 1
                await asyncio.to_thread(serve, count)

            def serve(number: int) -> None:
                chosen = materials[number % 10]
                plane.certificates = NodeCertificates(certificates=(chosen,), default="www.test")
                listener: Listener = tls_listener(plane.port, one, certificate="www.test")
                assert plane.apply(Routing(revision=0, listeners=(listener,))).failed == ()

            serve(0)
            outcome = await fault_runner.under_load(plane, turn, 100, seconds=10, scheme="https", with_h2=False)
    fault_runner.row("certificate swapped", 100, outcome)


async def test_upgrading_the_worker_fails_no_request(fault_runner: FaultRunner) -> None:
    async with origin() as good, origin() as other:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, other.port))

            async def turn() -> None:
                await asyncio.to_thread(plane.upgrade)

            outcome = await fault_runner.under_load(plane, turn, 20, seconds=12)
    fault_runner.row("worker upgraded", 20, outcome)


async def test_killing_the_worker_fails_only_open_requests(fault_runner: FaultRunner) -> None:
    times = 6  # two seconds apart, because a worker that dies sooner is restarted with a delay
    async with origin() as good, origin() as other:
        with running_plane(threads=2) as plane:
            plane.serve(two_backends(good.port, other.port))
            gaps: list[float] = []

            async def turn() -> None:
                await asyncio.to_thread(plane.kill_worker)
                killed = time.monotonic()
                async with connected(plane.port) as (reader, writer):  # waits in the listener's queue
                    writer.write(f"GET {PATH} HTTP/1.1\r\nHost: test\r\n\r\n".encode())
                    assert (await read_response(reader)).status == 200
                gaps.append(time.monotonic() - killed)

            outcome = await fault_runner.under_load(plane, turn, times, seconds=15)
    print("serving again after, ms:", [round(gap * 1000) for gap in gaps])
    fault_runner.row(
        f"worker killed; serving again after {max(gaps) * 1000:.0f} ms at most",
        times,
        outcome,
        most_failed=times * IN_FLIGHT,
        why="they were in its hands",
    )
