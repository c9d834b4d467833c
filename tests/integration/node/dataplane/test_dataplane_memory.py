"""The memory limit under real pressure: clients and backends that do not read their data."""

import asyncio
import contextlib
import socket
import time
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path

import pytest
from h2.exceptions import ProtocolError
from rig.node.dataplane.h2_client import H2Client, h2_client
from rig.node.dataplane.proxy import (
    Plane,
    backend,
    get,
    http_backend,
    is_sanitized,
    nginx_backend,
    ok,
    route,
    running_plane,
    until,
)
from rig.node.dataplane.slow_readers import slow_readers

CEILING_MIB = 64
SLOW = 2000
pytestmark = [
    pytest.mark.root,
    pytest.mark.skipif(is_sanitized(), reason="a sanitizer's own memory counts, too"),
]


def resident_mib(pid: int) -> float:
    """Return VmRSS."""
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmRSS:")) / 1024


@contextlib.contextmanager
def short_plane(mib: int = CEILING_MIB) -> Iterator[Plane]:
    """A data plane whose worker has little memory."""
    with running_plane(threads=2, extra=("--max-memory", str(mib))) as plane:
        assert plane.hello().max_memory_mib == mib
        yield plane


async def status_of(port: int) -> int:
    """Return the status for a new client, or 0 if its connection was closed because no memory was left for a
    response."""
    with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
        return (await get(port)).status
    return 0


async def test_thousands_of_slow_readers_stay_below_the_limit_and_others_are_served() -> None:
    with short_plane() as plane, nginx_backend(plane.folder, big_bytes=8 << 20) as port:
        plane.serve(route(backend(port), retries=0))
        pid = plane.hello().worker_pid
        assert (await get(plane.port)).status == 200
        async with slow_readers(plane.port, SLOW):
            most, answered, refused, until_s = 0.0, 0, 0, time.monotonic() + 6.0
            while time.monotonic() < until_s:
                most = max(most, resident_mib(pid))
                status = await status_of(plane.port)
                assert status in (200, 503, 0)
                answered += status == 200
                refused += status == 503
                await asyncio.sleep(0.01)  # the client's pace
            totals = plane.counters.thread_totals()
            print(f"most {most:.1f} MiB, {answered} answered, {refused} refused, cut {totals['memory_cut']}")
            assert most < CEILING_MIB
            assert answered > refused
            assert totals["memory_cut"] > 0
            assert totals["memory_trims"] > 0
        assert plane.hello().worker_pid == pid
        await until(lambda: plane.counters.thread_totals()["open_connections"] == 0)
        assert (await get(plane.port)).status == 200
        assert resident_mib(pid) < CEILING_MIB


@contextlib.contextmanager
def deaf_backend() -> Iterator[int]:
    """Return a port that accepts connections but never reads.

    Small segments keep the proxy's kernel from buffering megabytes for each connection.
    """
    with socket.socket() as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_MAXSEG, 536)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        listener.bind(("127.0.0.1", 0))
        listener.listen(1024)
        yield int(listener.getsockname()[1])


async def h1_uploads(port: int) -> None:
    """Send 800 uploads of 2 MB each until cancelled."""
    loop = asyncio.get_running_loop()

    async def one() -> None:
        with socket.socket() as client:
            client.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 64 << 10)
            client.setblocking(False)
            with contextlib.suppress(ConnectionError):
                await loop.sock_connect(client, ("127.0.0.1", port))
                await loop.sock_sendall(client, b"POST /up HTTP/1.1\r\nHost: test\r\nContent-Length: 2000000\r\n\r\n")
                await loop.sock_sendall(client, bytes(2_000_000))
                await asyncio.Event().wait()

    async with asyncio.TaskGroup() as group:
        for _ in range(800):
            group.create_task(one())


async def h2_uploads(port: int) -> None:
    """Upload on 400 streams of four connections, each up to its flow-control window, until cancelled."""

    async def upload(client: H2Client) -> None:
        stream = await client.begin(client.fields("POST", "/up"), end=False)
        with contextlib.suppress(ProtocolError):  # the stream was answered and reset
            await client.send(stream, bytes(200_000))

    async def one() -> None:
        async with h2_client(port) as client, asyncio.TaskGroup() as group:
            for _ in range(100):
                group.create_task(upload(client))

    async with asyncio.TaskGroup() as group:
        for _ in range(4):
            group.create_task(one())


@pytest.mark.parametrize("uploads", [h1_uploads, h2_uploads])
async def test_uploads_to_a_hanging_backend_do_not_block_other_services(
    uploads: Callable[[int], Awaitable[None]],
) -> None:
    async def ask_twenty_times() -> list[int]:
        return [await status_of(plane.port) for _ in range(20)]

    with short_plane(24) as plane, deaf_backend() as deaf, nginx_backend(plane.folder) as up:
        plane.serve(route(backend(up)), route(backend(deaf), service="up", path="/up"))
        stuck = asyncio.ensure_future(uploads(plane.port))
        try:
            # On a busy machine, this process needs long to send the uploads.
            await until(lambda: plane.endpoint("up").failures.get("memory", 0) > 0, within_s=60.0)
            due = time.monotonic() + 5.0  # memory is freed once a second
            is_due, statuses = False, [0]
            while statuses != [200] * 20:
                assert not is_due, f"refused although sent more than 5 s after the first upload was aborted: {statuses}"
                is_due = time.monotonic() > due
                # In a separate event loop, which the uploads do not keep busy.
                statuses = await asyncio.to_thread(asyncio.run, ask_twenty_times())
        finally:
            stuck.cancel()
            await asyncio.gather(stuck, return_exceptions=True)


async def test_without_pressure_nothing_is_shed(plane: Plane) -> None:
    async with http_backend(ok(b"x" * 100_000)) as up:
        plane.serve(route(backend(up.port)))
        for _ in range(20):
            assert (await get(plane.port)).status == 200
        totals = plane.counters.thread_totals()
        shed = [totals[name] for name in ("memory_shed", "memory_trims", "memory_idle_closed", "memory_cut")]
        assert shed == [0, 0, 0, 0]
        assert plane.hello().max_memory_mib > 100  # a share of the machine's memory
