"""Malicious clients, backends and control clients, and a machine short of resources."""

import array
import asyncio
import contextlib
import fcntl
import os
import random
import re
import shutil
import signal
import socket
import struct
import subprocess
import time
import zlib
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    CALL_S,
    Plane,
    ask,
    backend,
    connected,
    cpu_s,
    free_port,
    get,
    http_backend,
    is_sanitized,
    ok,
    raw_backend,
    read_head,
    read_response,
    route,
    routing,
    running_plane,
    until,
)
from rig.waiting import PROXY_DEADLINE_S

from zlayer.base import system_calls
from zlayer.errors import DataPlaneError
from zlayer.model.deployment import Timeouts
from zlayer.model.edge.routing import Listener
from zlayer.node.dataplane import control, layout

GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"
pytestmark = pytest.mark.root


def rss_kib(pid: int) -> int:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4


def open_files(pid: int) -> int:
    return len(list(Path(f"/proc/{pid}/fd").iterdir()))


@contextlib.contextmanager
def sockets_to(port: int, count: int, first: bytes, *, receive_bytes: int = 0) -> Iterator[list[socket.socket]]:
    """Open `count` connections, each of which has sent `first`."""
    with contextlib.ExitStack() as stack:
        made = []
        for _ in range(count):
            one = stack.enter_context(socket.socket())
            one.settimeout(CALL_S)
            if receive_bytes:
                one.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, receive_bytes)
            one.connect(("127.0.0.1", port))
            with contextlib.suppress(ConnectionError):  # the connection was already refused
                one.sendall(first)
            made.append(one)
        yield made


async def settled(plane: Plane) -> None:
    """Wait until the event loops have been idle for a fifth of a second."""
    last, since = -1, 0.0

    def is_settled() -> bool:
        nonlocal last, since
        turns = plane.counters.thread_totals()["loop_turns"]
        if turns != last:
            last, since = turns, time.monotonic()
        return time.monotonic() - since > 0.2

    await until(is_settled)


TICK_S = 0.01  # the resolution of a process's CPU time


class Wrk:
    """The result of a run of wrk."""

    def __init__(self, text: str) -> None:
        requests = re.search(r"(\d+) requests in", text)
        assert requests is not None, text
        self.text = text
        self.requests = int(requests[1])
        self.failed = sum(int(found) for found in re.findall(r"(?:connect|read|write|timeout) (\d+)", text))
        self.failed += sum(int(found) for found in re.findall(r"Non-2xx or 3xx responses: (\d+)", text))


async def start_wrk(port: int, *, seconds: int, connections: int = 16) -> asyncio.subprocess.Process:
    wrk = shutil.which("wrk")
    assert wrk is not None, "wrk is missing: apt-get install wrk"
    argv = [wrk, "-t1", f"-c{connections}", f"-d{seconds}s", "--latency", "--timeout", "8s"]
    return await asyncio.create_subprocess_exec(*argv, f"http://127.0.0.1:{port}/", stdout=subprocess.PIPE)


async def finish_wrk(load: asyncio.subprocess.Process) -> Wrk:
    return Wrk((await load.communicate())[0].decode())


@contextlib.asynccontextmanager
async def answering(*pieces: bytes, close: bool = True) -> AsyncIterator[int]:
    """Start a backend that answers the first request of a connection with these bytes."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        for piece in pieces:
            writer.write(piece)
            await writer.drain()
        if not close:
            await reader.read()

    async with raw_backend(serve) as port:
        yield port


# -- backends ---------


@pytest.mark.parametrize("size", [1, 4095, 70_000, 300_000])
async def test_a_body_that_ends_with_its_connection_keeps_the_head_intact(plane: Plane, size: int) -> None:
    # The first chunk header is written where the old head ended, so the fields must have been sent by then.
    async with answering(b"HTTP/1.1 200 Fine\r\nX-Last: abcdefgh\r\n\r\n" + b"x" * size) as port:
        plane.serve(route(backend(port)))
        response = await get(plane.port)
    assert (response.first, response.header("x-last")) == ("HTTP/1.1 200 Fine", "abcdefgh")
    assert response.body == b"x" * size


async def test_a_body_without_any_field_keeps_the_status_line_intact(plane: Plane) -> None:
    async with answering(b"HTTP/1.1 200 Fine\r\n\r\n" + b"x" * 5000) as port:
        plane.serve(route(backend(port)))
        response = await get(plane.port)
    assert (response.first, response.body) == ("HTTP/1.1 200 Fine", b"x" * 5000)


async def test_a_204_has_no_body_whatever_the_backend_sends(plane: Plane) -> None:
    async with answering(b"HTTP/1.1 204 No Content\r\nContent-Length: 5\r\n\r\nhello") as port:
        plane.serve(route(backend(port)))
        response = await get(plane.port)
        assert (response.status, response.header("content-length")) == (204, None)


@pytest.mark.parametrize("fields", ["Content-Length: 5, 5", "Transfer-Encoding: identity\r\nContent-Length: 5"])
async def test_unusual_length_fields_are_normalized_for_clients(plane: Plane, fields: str) -> None:
    more = b"HTTP/1.1 200 OK\r\nContent-Length: 3\r\n\r\nbad"  # a response without a request
    async with answering(f"HTTP/1.1 200 OK\r\n{fields}\r\n\r\nhello".encode() + more, close=False) as port:
        plane.serve(route(backend(port)))
        for _ in range(2):
            response = await get(plane.port)
            assert (response.header("content-length"), response.header("transfer-encoding")) == ("5", None)
            assert response.body == b"hello"
        async with h2_client(plane.port) as client:
            answer = await client.ask()
    assert [value for name, value in answer.headers if name == "content-length"] == ["5"]
    assert answer.body == b"hello"


BAD_GATEWAY = {
    "nothing": b"",
    "half a head": b"HTTP/1.1 200 OK\r\nContent-Le",
    "binary": bytes(range(256)) * 20,
    "a head without end": b"HTTP/1.1 200 OK\r\n" + b"X-Filler: 0123456789abcdef\r\n" * 40_000,
    "a name without end": b"HTTP/1.1 200 OK\r\n" + b"X" * 1_000_000,
    "too many fields": b"HTTP/1.1 200 OK\r\n" + b"A: b\r\n" * 1000 + b"\r\n",
    "an interim head, then nothing": b"HTTP/1.1 103 Early Hints\r\n\r\n",
    "interim heads without end": b"HTTP/1.1 100 Continue\r\n\r\n" * 40_000,
    "a bad chunk at once": b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\nzz\r\n",
}


@pytest.mark.parametrize("name", list(BAD_GATEWAY))
async def test_malformed_responses_of_a_backend_are_a_502(plane: Plane, name: str) -> None:
    async with answering(BAD_GATEWAY[name]) as port:
        plane.serve(route(backend(port), retries=0))
        assert (await get(plane.port)).status == 502
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        assert (await get(plane.port)).status == 200
    await until(lambda: plane.counters.thread_totals()["upstream_open"] <= 1)


CHUNKED = b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n"
BROKEN_LATER = {
    "closed half-way": (b"HTTP/1.1 200 OK\r\nContent-Length: 1000\r\n\r\nhello", b""),
    "a bad chunk": (CHUNKED + b"5\r\nhello\r\n", b"zz\r\n"),
    "closed in a chunk": (CHUNKED + b"50\r\nhello", b""),
    "an endless chunk extension": (CHUNKED + b"5\r\nhello\r\n", b"1;" + b"x" * 100_000),
    "endless trailers": (CHUNKED + b"5\r\nhello\r\n0\r\n", b"a: b\r\n" * 100_000),
}


@pytest.mark.parametrize("name", list(BROKEN_LATER))
async def test_a_response_that_becomes_malformed_later_is_truncated(plane: Plane, name: str) -> None:
    seen = asyncio.Event()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        first, then = BROKEN_LATER[name]
        await reader.readuntil(b"\r\n\r\n")
        writer.write(first)
        await seen.wait()
        writer.write(then)
        await writer.drain()

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port), retries=0))
        async with connected(plane.port) as (reader, writer):
            writer.write(GET)
            assert (await read_head(reader)).status == 200
            seen.set()
            rest = await reader.read()
    assert not rest.endswith(b"0\r\n\r\n")
    assert plane.endpoint().cut_responses == 1


async def test_a_response_sent_before_the_request_is_used_only_once(plane: Plane) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(b"early"))
        await reader.readuntil(b"\r\n\r\n")
        writer.write(ok(b"late"))  # a response without a request
        await reader.read()

    async with raw_backend(serve) as port:
        plane.serve(route(backend(port)))
        async with connected(plane.port) as (reader, writer):
            for _ in range(20):
                writer.write(GET)
                assert (await read_response(reader)).body == b"early"


async def test_a_backend_that_reads_nothing_is_a_504_and_uses_little_memory(plane: Plane) -> None:
    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.transport.pause_reading()  # stops reading; StreamReader has no method for this
        await asyncio.Event().wait()

    pid = plane.hello().worker_pid
    async with raw_backend(serve) as port:
        plane.serve(route(backend(port), timeouts=Timeouts(request_s=0.5, idle_s=0.5)))
        before = rss_kib(pid)
        async with connected(plane.port) as (_, writer):
            writer.write(b"POST / HTTP/1.1\r\nHost: t\r\nContent-Length: 100000000\r\n\r\n")
            with contextlib.suppress(ConnectionError):
                for _ in range(60):
                    writer.write(b"x" * 100_000)
                    async with asyncio.timeout(10):  # the proxy stops reading, and resets the connection after 0.5 s
                        await writer.drain()
        # The response may be lost, because the connection is reset with unread data.
        await until(lambda: plane.endpoint().open == 0)
        assert is_sanitized() or rss_kib(pid) - before < 2048


# -- clients -----


async def test_1500_clients_that_never_finish_their_heads_delay_nobody() -> None:
    count = 1500
    with running_plane() as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            pid = plane.hello().worker_pid
            used_s = cpu_s(pid)
            quiet = await finish_wrk(await start_wrk(plane.port, seconds=1))
            quiet_us = (cpu_s(pid) - used_s + TICK_S) * 1e6 / quiet.requests
            before = rss_kib(pid)
            with sockets_to(plane.port, count, b"GET / HTTP/1.1\r\nHost: test\r\nX-Slow: ") as slow:
                await until(lambda: plane.counters.thread_totals()["open_connections"] >= count)
                loads, used_s = [], cpu_s(pid)
                for _ in range(3):
                    load = await start_wrk(plane.port, seconds=1)
                    for one in slow:
                        one.send(b"x")
                        await asyncio.sleep(0)  # the backend runs in this loop
                    loads.append(await finish_wrk(load))
                busy_us = (cpu_s(pid) - used_s) * 1e6 / sum(load.requests + count for load in loads)
                each = (rss_kib(pid) - before) * 1024 / count
    print(f"{each:.0f} bytes a connection; {quiet_us:.0f} µs a request without, {busy_us:.0f} µs with {count} of them")
    assert sum(load.failed for load in loads) == 0, [load.text for load in loads]
    assert busy_us < 5 * quiet_us
    assert is_sanitized() or each < 4096


async def test_50_slow_readers_of_10_megabytes_use_little_memory() -> None:
    size, count = 10_000_000, 50
    piece = b"x" * 100_000

    async def flood(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {size}\r\n\r\n".encode())
        for _ in range(size // len(piece)):
            writer.write(piece)
            await writer.drain()
        await reader.read()

    with running_plane() as plane:
        async with raw_backend(flood) as port:
            plane.serve(route(backend(port)))
            pid = plane.hello().worker_pid
            before = rss_kib(pid)
            with sockets_to(plane.port, count, GET, receive_bytes=4096) as slow:
                await until(lambda: plane.endpoint().open == count)
                await until(lambda: plane.counters.thread_totals()["upstream_open"] == count)
                await settled(plane)
                each = (rss_kib(pid) - before) / count
                async with asyncio.timeout(PROXY_DEADLINE_S):
                    await asyncio.gather(*[asyncio.to_thread(read_bytes, client, 200_000) for client in slow[:2]])
            await until(lambda: plane.endpoint().open == 0)
            await until(lambda: plane.counters.thread_totals()["upstream_open"] == 0)
            print(f"{each:.0f} KiB a slow reader")
            assert is_sanitized() or each < 400
            assert is_sanitized() or rss_kib(pid) - before < 8192  # the memory is freed again


def read_bytes(one: socket.socket, count: int) -> None:
    while count > 0:
        got = one.recv(1 << 16)
        assert got
        count -= len(got)


async def test_10000_connections_leave_no_memory_or_descriptors_behind() -> None:
    with running_plane(threads=2) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            assert (await get(plane.port)).status == 200
            pid = plane.hello().worker_pid

            def cycle(count: int) -> None:
                for turn in range(count):
                    with socket.create_connection(("127.0.0.1", plane.port), CALL_S) as one:
                        if turn % 4 == 1:
                            one.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                        if turn % 4 >= 2:
                            one.sendall(GET[: turn % len(GET)])
                        if turn % 100 == 0:
                            one.sendall(GET)

            await asyncio.to_thread(cycle, 2000)  # fills the free lists
            await until(lambda: plane.counters.thread_totals()["open_connections"] == 0)
            files, memory = open_files(pid), rss_kib(pid)
            await asyncio.to_thread(cycle, 8000)
            await until(lambda: plane.counters.thread_totals()["open_connections"] == 0)
            totals = plane.counters.thread_totals()
            assert totals["accepts"] >= 9_000  # some are reset before they are accepted
            idle = totals["upstream_open"]
            assert open_files(pid) <= files + idle
            assert is_sanitized() or rss_kib(pid) <= memory + 512
            assert plane.endpoint().open == 0


async def serving_again(plane: Plane) -> None:
    """Wait until a request is answered: closed connections are still queued, and a new one may be refused meanwhile."""
    for _ in range(100):
        with contextlib.suppress(OSError, asyncio.IncompleteReadError):
            if (await get(plane.port)).status == 200:
                return
        await asyncio.sleep(0.02)
    pytest.fail("it serves no more")


async def test_two_threads_without_free_descriptors_do_not_spin() -> None:
    with running_plane(threads=2, before=("prlimit", "--nofile=64:64")) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            pid = plane.hello().worker_pid
            for _ in range(3):
                with sockets_to(plane.port, 200, b"GET /"):
                    await until(lambda: plane.counters.thread_totals()["fd_exhausted"] > 0)
                    before, at = cpu_s(pid), time.monotonic()
                    await asyncio.sleep(0.3)  # the measured interval
                    assert cpu_s(pid) - before < 0.5 * (time.monotonic() - at)
                await serving_again(plane)


# -- control clients -----------------------------------


async def test_200_control_connections_neither_block_nor_spin_a_supervisor_short_of_descriptors() -> None:
    with running_plane(before=("prlimit", "--nofile=40:40")) as plane:
        plane.serve(*[route(path=f"/{at}", service=f"s{at}") for at in range(20)])
        keeper = plane.hello().supervisor_pid
        with contextlib.ExitStack() as stack:
            for _ in range(200):
                one = stack.enter_context(socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET))
                one.settimeout(CALL_S)
                one.connect(str(plane.folder / layout.CONTROL_SOCKET))
            assert plane.hello().state == layout.CONTROL_SERVING
            at, before = time.monotonic(), cpu_s(keeper)
            await asyncio.sleep(0.3)  # the measured interval
            assert cpu_s(keeper) - before < 0.3 * (time.monotonic() - at)
        assert plane.hello().state == layout.CONTROL_SERVING


def send_packet(plane: Plane, packet: bytes, descriptors: list[int]) -> int | None:
    """Send a packet with descriptors. Return the supervisor's error code, or None."""
    rights = [(socket.SOL_SOCKET, socket.SCM_RIGHTS, array.array("i", descriptors))] if descriptors else []
    with socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET) as channel:
        channel.settimeout(CALL_S)
        channel.connect(str(plane.folder / layout.CONTROL_SOCKET))
        channel.sendmsg([packet], rights)
        answer = channel.recv(layout.CONTROL_REPLY.size)
    if len(answer) != layout.CONTROL_REPLY.size:
        return None
    return int(layout.CONTROL_REPLY.unpack(answer)[layout.CONTROL_REPLY_FIELDS.index("code")])


def sealed(data: bytes, seals: int = control.SEALS) -> int:
    descriptor = system_calls.memfd_create("hostile", allows_sealing=True)
    os.write(descriptor, data)
    fcntl.fcntl(descriptor, system_calls.F_ADD_SEALS, seals)
    return descriptor


CRC_OFFSET = 32
ADDRESS = range(
    layout.SNAPSHOT_HEADER.size, layout.SNAPSHOT_HEADER.size + 16
)  # the address of the first listener must stay on loopback


def damaged(good: bytes, chance: random.Random) -> bytes:
    """Return a snapshot with a few changed bytes or a truncated one, mostly with a correct checksum."""
    block = bytearray(good)
    if chance.random() < 0.2:
        del block[chance.randrange(len(block)) :]
    for _ in range(chance.randrange(4)):
        at = chance.randrange(len(good))
        if at < len(block) and at not in ADDRESS:
            block[at] = chance.choice([0, 1, 0x7F, 0x80, 0xFF, chance.randrange(256)])
    if len(block) > CRC_OFFSET + 4 and chance.random() < 0.8:
        block[CRC_OFFSET : CRC_OFFSET + 4] = bytes(4)
        block[CRC_OFFSET : CRC_OFFSET + 4] = struct.pack("<I", zlib.crc32(block))
    return bytes(block)


async def test_damaged_snapshots_and_random_packets_do_not_stop_supervisor_or_worker(plane: Plane) -> None:
    chance = random.Random(20240613)
    head = (layout.CONTROL_MAGIC, layout.CONTROL_VERSION, layout.CONTROL_SNAPSHOT, 7)
    packet = layout.CONTROL_REQUEST.pack(*head, *[0] * 5)
    async with http_backend() as up:
        wanted = routing(plane.port, route(backend(up.port), hosts=("a.test", "*.b.test")), route(backend(up.port)))
        plane.apply(wanted)
        good = plane.encode(wanted)
        before = plane.hello()
        files = open_files(before.supervisor_pid)
        for _ in range(400):
            descriptor = sealed(damaged(good, chance))
            assert send_packet(plane, packet, [descriptor]) is not None
            os.close(descriptor)
        for _ in range(200):
            noise = chance.randbytes(chance.choice([1, 8, 24, len(packet), 500, 60_000]))
            sink = system_calls.memfd_create("noise")
            send_packet(plane, noise, [sink] * chance.randrange(0, 9))
            send_packet(plane, packet, [sink])  # not sealed
            os.close(sink)
        os.ftruncate(sink := system_calls.memfd_create("sparse", allows_sealing=True), 1 << 40)
        assert send_packet(plane, packet, [sink]) == layout.CONTROL_ESEAL
        os.close(sink)
        plane.serve(route(backend(up.port)))
        assert (await get(plane.port)).status == 200
    after = plane.hello()
    assert (after.supervisor_pid, after.worker_pid) == (before.supervisor_pid, before.worker_pid)
    await until(lambda: open_files(after.supervisor_pid) <= files + 1)  # the supervisor may still close the last ones


async def test_300_changes_of_listeners_routes_and_backends_fail_no_request() -> None:
    with running_plane(threads=2) as plane:
        async with http_backend() as one, http_backend() as other:
            extra = [free_port() for _ in range(6)]
            ups = [backend(one.port), backend(other.port)]
            plane.serve(route(*ups))
            load = await start_wrk(plane.port, seconds=6)

            def swap() -> None:
                for turn in range(300):
                    routes = [route(*(ups if turn % 2 else ups[:1]), lb="p2c_ewma" if turn % 3 else "least_conn")]
                    routes += [route(ups[0], path=f"/{at}", service=f"s{at}") for at in range(turn % 7)]
                    more = [
                        Listener(address="127.0.0.1", port=port, internal=False, routes=(route(ups[1]),))
                        for at, port in enumerate(extra)
                        if (turn >> (at % 4)) & 1
                    ]
                    assert plane.apply(routing(plane.port, *routes, more=more)).failed == ()

            await asyncio.to_thread(swap)
            found = await finish_wrk(load)
        assert found.failed == 0, found.text
        await until(lambda: plane.endpoint().open == 0)
        reply = plane.hello()
        assert open_files(reply.worker_pid) < 100


async def test_processes_continue_after_sigstop_and_sigcont(plane: Plane) -> None:
    async with http_backend() as up:
        plane.serve(route(backend(up.port)))
        reply = plane.hello()
        os.kill(reply.supervisor_pid, signal.SIGSTOP)
        try:
            assert (await get(plane.port)).status == 200  # serving requests does not need the supervisor
            with pytest.raises(DataPlaneError):
                control.hello(plane.folder, timeout_s=0.2)
        finally:
            os.kill(reply.supervisor_pid, signal.SIGCONT)
        os.kill(reply.worker_pid, signal.SIGSTOP)
        try:
            assert plane.hello().state == layout.CONTROL_SERVING
            waiting = asyncio.create_task(get(plane.port))
            pending = asyncio.create_task(asyncio.to_thread(plane.serve, route(backend(up.port), path="/a"), route()))
            done, _ = await asyncio.wait([waiting, pending], timeout=0.3)
            assert not done
        finally:
            os.kill(reply.worker_pid, signal.SIGCONT)
        await waiting
        await pending
        assert (await get(plane.port, "/a")).status == 200
        assert plane.hello().worker_pid == reply.worker_pid


@pytest.mark.parametrize("deaths", [4, pytest.param(10, marks=pytest.mark.long)])
async def test_a_worker_that_is_killed_repeatedly_is_restarted(deaths: int) -> None:
    with running_plane(threads=2) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            stop = asyncio.Event()
            answered = 0

            async def client() -> None:
                nonlocal answered
                while not stop.is_set():
                    with contextlib.suppress(OSError, asyncio.IncompleteReadError):
                        answered += (await ask(plane.port, GET)).status == 200

            def more_than(count: int) -> Callable[[], bool]:
                return lambda: answered > count

            clients = [asyncio.create_task(client()) for _ in range(8)]
            killed = {0}
            for _ in range(deaths):
                await until(lambda: plane.hello().worker_pid not in killed)
                await until(more_than(answered + 5))
                killed.add(plane.kill_worker())
            await until(lambda: plane.hello().worker_pid not in killed)
            stop.set()
            await asyncio.gather(*clients)
            assert (await get(plane.port)).status == 200
            assert plane.hello().generation == deaths + 1
            await until(lambda: plane.endpoint().open == 0)
            assert open_files(plane.hello().supervisor_pid) < 40
