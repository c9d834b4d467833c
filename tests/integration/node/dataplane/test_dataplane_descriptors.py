"""A worker without free file descriptors under load: existing clients are served, new ones get a 503, and it
recovers."""

import asyncio
import contextlib
import socket
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.node.dataplane.preload import library, preloaded
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    backend,
    connected,
    cpu_s,
    get,
    http_backend,
    ok,
    read_head,
    read_response,
    route,
    running_plane,
    until,
)
from rig.waiting import PROXY_DEADLINE_S

pytestmark = pytest.mark.root
DESCRIPTORS = 128
STEADY = 10
FLOOD = 400
GET = b"GET / HTTP/1.1\r\nHost: test\r\n\r\n"


@contextlib.contextmanager
def short_plane() -> Iterator[Plane]:
    with running_plane(threads=2, before=("prlimit", f"--nofile={DESCRIPTORS}:{DESCRIPTORS}")) as plane:
        yield plane


def descriptors(plane: Plane) -> int:
    return len(list(Path(f"/proc/{plane.hello().worker_pid}/fd").iterdir()))


class Steady:
    """Clients that keep their connections and send requests continuously, and the statuses of the responses."""

    def __init__(self, plane: Plane) -> None:
        self._plane = plane
        self._tasks: list[asyncio.Task[None]] = []
        self._is_over = False
        self.statuses: Counter[int] = Counter()

    async def _ask_on(self) -> None:
        async with connected(self._plane.port) as (reader, writer):
            while not self._is_over:
                writer.write(GET)
                response = await read_response(reader)  # a closed connection would raise here
                assert response.header("connection") is None
                self.statuses[response.status] += 1
                await asyncio.sleep(0.002)  # the client's pace

    async def __aenter__(self) -> "Steady":
        self._tasks = [asyncio.create_task(self._ask_on()) for _ in range(STEADY)]
        await until(lambda: self.statuses[200] >= STEADY)
        return self

    async def __aexit__(self, *_: object) -> None:
        self._is_over = True
        await asyncio.gather(*self._tasks)

    async def are_served(self, count: int) -> None:
        """Wait until the backend has answered `count` more of their requests."""
        wanted = self.statuses[200] + count
        await until(lambda: self.statuses[200] >= wanted)


class Flood:
    """Connections that arrive at once and stay open. With `asks`, each one sends a request, so that it gets a response
    or a reset."""

    def __init__(self, port: int, *, asks: bool) -> None:
        self._port = port
        self._asks = asks
        self.sockets: list[socket.socket] = []

    async def __aenter__(self) -> "Flood":
        loop = asyncio.get_running_loop()
        for _ in range(FLOOD):
            one = socket.socket()
            one.setblocking(False)
            self.sockets.append(one)
            with contextlib.suppress(ConnectionError):
                await loop.sock_connect(one, ("127.0.0.1", self._port))
                if self._asks:
                    await loop.sock_sendall(one, b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: 9\r\n\r\n")
        return self

    async def __aexit__(self, *_: object) -> None:
        for client in self.sockets:
            client.close()


def reads(one: socket.socket) -> bytes:
    """Return the received bytes, b"reset" for a reset, and b"" if nothing has arrived."""
    try:
        return one.recv(4096)
    except BlockingIOError:
        return b""
    except ConnectionError:
        return b"reset"


async def served_again(plane: Plane) -> None:
    """Wait until a new client is served. Connections of the flood that are still queued are accepted first.

    A client that sends its request only after it was refused gets a reset, which may overtake the 503.
    """
    async with asyncio.timeout(PROXY_DEADLINE_S):
        while True:
            with contextlib.suppress(ConnectionError, asyncio.IncompleteReadError):
                response = await get(plane.port)
                if response.status == 200:
                    return
                assert response.status == 503


async def test_a_flood_that_uses_all_descriptors_does_not_affect_existing_clients() -> None:
    with short_plane() as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            async with tunnel(plane, up.port) as echo, Steady(plane) as steady:
                before = descriptors(plane)
                for _ in range(3):
                    async with Flood(plane.port, asks=False):
                        await until(lambda: plane.counters.thread_totals()["fd_exhausted"] > 0)
                        assert descriptors(plane) <= DESCRIPTORS
                        answered = sum(steady.statuses.values())
                        await until(lambda n=answered: sum(steady.statuses.values()) >= n + 50)
                        await echo(b"still here")
                    await until(lambda: plane.counters.thread_totals()["open_connections"] == STEADY + 1)
                    await steady.are_served(20)
                    await served_again(plane)
                    await echo(b"and here")
                await until(lambda: descriptors(plane) <= before + 2)
            assert set(steady.statuses) <= {200, 503}, steady.statuses
    print(steady.statuses)


@contextlib.asynccontextmanager
async def tunnel(plane: Plane, port: int):
    """Open an upgraded connection. Yields a function that sends bytes through it and waits for their echo."""
    async with raw_echo() as tunnel_port:
        plane.serve(route(backend(port)), route(backend(tunnel_port), path="/tunnel", service="tunnel"))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET /tunnel HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
            assert (await read_head(reader)).status == 101

            async def echo(said: bytes) -> None:
                writer.write(said)
                assert await asyncio.wait_for(reader.readexactly(len(said)), PROXY_DEADLINE_S) == said

            yield echo


@contextlib.asynccontextmanager
async def raw_echo():
    from rig.node.dataplane.proxy import raw_backend

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await read_head(reader)
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: echo\r\n\r\n")
        while data := await reader.read(1 << 16):
            writer.write(data)
            await writer.drain()

    async with raw_backend(serve) as port:
        yield port


async def test_a_new_client_gets_a_503_if_no_descriptor_is_free() -> None:
    with short_plane() as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            async with Flood(plane.port, asks=True) as flood:
                answers: Counter[bytes] = Counter()

                def have_answers() -> bool:
                    for client in flood.sockets:
                        answers[reads(client)[:12]] += 1
                    return answers[b"HTTP/1.1 503"] >= 20

                await until(have_answers)
            assert set(answers) <= {b"HTTP/1.1 503", b"", b"reset"}, answers
            await served_again(plane)


async def test_a_backend_is_not_ejected_for_missing_descriptors_of_the_proxy() -> None:
    """Requests beyond the limit get a 503 at once. The backend is not ejected, and client connections stay open."""
    release = asyncio.Event()

    async def wait(_: Message, writer: asyncio.StreamWriter) -> None:
        await release.wait()
        writer.write(ok())

    with short_plane() as plane:
        async with http_backend(wait) as up, contextlib.AsyncExitStack() as stack:
            which = backend(up.port)
            plane.serve(route(which, retries=0))
            room = DESCRIPTORS - descriptors(plane)
            clients = [await stack.enter_async_context(connected(plane.port)) for _ in range(room * 3 // 4)]
            await until(lambda: plane.counters.thread_totals()["open_connections"] == len(clients))
            for _, writer in clients:
                writer.write(GET)
            await until(lambda: plane.endpoint().failures.get("descriptors", 0) > 0)
            asked = asyncio.gather(*(read_response(reader) for reader, _ in clients))
            await until(lambda: plane.endpoint().open == len(up.requests))
            release.set()
            statuses = Counter(found.status for found in await asked)
            assert set(statuses) == {200, 503}, statuses
            for reader, writer in clients[:5]:  # no connection was closed
                writer.write(GET)
                assert (await read_response(reader)).status in (200, 503)
            assert plane.backend_state(which)["ejections"] == 0


# accept(2) fails as on a machine without memory for sockets, for FAILS_MS milliseconds from the first client on.
NO_MEMORY = """
#define _GNU_SOURCE
#include <errno.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <time.h>
#include <unistd.h>
int accept4(int fd, struct sockaddr *peer, socklen_t *bytes, int flags) {
    static long until_ms;
    struct timespec now;
    int type = 0;
    socklen_t type_bytes = sizeof type;
    getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &type, &type_bytes);
    clock_gettime(CLOCK_MONOTONIC, &now);
    long now_ms = now.tv_sec * 1000 + now.tv_nsec / 1000000;
    if (type != AF_UNIX && until_ms == 0) until_ms = now_ms + FAILS_MS;
    if (type == AF_UNIX || now_ms >= until_ms) return syscall(SYS_accept4, fd, peer, bytes, flags);
    errno = ENOBUFS;
    return -1;
}
"""


async def test_workers_do_not_spin_while_accept_fails_for_lack_of_memory(tmp_path: Path) -> None:
    faults = library(tmp_path, NO_MEMORY, "-DFAILS_MS=1000")
    with running_plane(threads=1, before=preloaded(faults)) as plane:
        async with http_backend() as up:
            plane.serve(route(backend(up.port)))
            before, at = cpu_s(plane.hello().worker_pid), time.monotonic()
            assert (await get(plane.port)).status == 200
            took = time.monotonic() - at
            assert took > 0.9
            assert cpu_s(plane.hello().worker_pid) - before < 0.3 * took
