"""The data plane alone: its supervisor in a temporary folder, routing written by the test, and a raw HTTP client."""

import asyncio
import contextlib
import functools
import itertools
import os
import secrets
import shutil
import signal
import socket
import subprocess
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from pathlib import Path
from typing import Literal

import msgspec

from rig import waiting
from zlayer.config import ProxyLimits
from zlayer.errors import DataPlaneError
from zlayer.model.deployment import Balance, HashOn, Monitors, Rate, Timeouts, Upstream
from zlayer.model.edge.http_rules import NO_RULES, HttpRules, Maintenance
from zlayer.model.edge.names import Names
from zlayer.model.edge.routing import Backend, Listener, Route, Routing
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates
from zlayer.node.dataplane import control
from zlayer.node.dataplane.control import Reply
from zlayer.node.dataplane.counters import Counters, EndpointCounts
from zlayer.node.dataplane.snapshot import backend_key, backends_by_key, encode, endpoint_key, endpoints_by_key
from zlayer.node.dataplane.supervisor import binary_path

CALL_S = waiting.PROXY_DEADLINE_S
SETTLE_S = 0.25
_revisions = itertools.count(1)
_given: set[int] = set()  # ports that `free_port` returned


def is_sanitized() -> bool:
    """Return whether zlayer-dataplane was built with a sanitizer, which makes its memory usage meaningless."""
    symbols = binary_path().read_bytes()
    return b"__asan_init" in symbols or b"__tsan_init" in symbols


def is_thread_sanitized() -> bool:
    """Return whether it was built with ThreadSanitizer, which needs several bytes for each byte that the program
    uses."""
    return b"__tsan_init" in binary_path().read_bytes()


def free_port() -> int:
    """Return an unused loopback port below the ephemeral range, which backends and clients use."""
    # Nothing holds the port until the test uses it, so each worker of pytest has its own share of the range.
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    ports = range(15000 + worker, 32000, int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1")))
    while True:
        port = secrets.choice(ports)
        if port in _given:
            continue
        _given.add(port)
        with socket.socket() as probe, contextlib.suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port


def backend(port: int, *, name: str | None = None, weight: int = 1, asleep: bool = False) -> Backend:
    """Return a backend on loopback, identified by its name or its port."""
    allocation = AllocationId(name or f"a{port}")
    return Backend(allocation=allocation, address4="127.0.0.1", address6="", port=port, weight=weight, asleep=asleep)


def route(
    *backends: Backend,
    service: str = "web",
    hosts: tuple[str, ...] = (),
    path: str = "/",
    strip_prefix: bool = False,
    lb: Balance = "round_robin",
    retries: int = 1,
    timeouts: Timeouts | None = None,
    max_body_bytes: int | None = None,
    proxy_out: Literal[0, 1, 2] = 0,
    passthrough: bool = False,
    hash_on: HashOn | None = None,
    max_connections: int | None = None,
    rate: Rate | None = None,
    holds: bool = False,
    paused: bool = False,
    hold_s: float | None = None,
    upstream: Upstream = "h1",
    monitors: Monitors = Monitors(),
    hidden: tuple[str, ...] = (),
    rules: HttpRules = NO_RULES,
    maintenance: Maintenance | None = None,
    release_limit: int = 0,
    is_growing: bool = False,
) -> Route:
    """Return one endpoint of deployment `test`."""
    return Route(
        deployment="test",
        service=service,
        endpoint="http",
        hosts=hosts,
        path=path,
        strip_prefix=strip_prefix,
        lb=lb,
        retries=retries,
        timeouts=timeouts or Timeouts(),
        max_body_bytes=max_body_bytes,
        backends=backends,
        proxy_out=proxy_out,
        passthrough=passthrough,
        hash_on=hash_on,
        max_connections=max_connections,
        rate=rate,
        holds=holds,
        paused=paused,
        hold_s=hold_s,
        upstream=upstream,
        monitors=monitors,
        hidden=hidden,
        rules=rules,
        maintenance=maintenance,
        release_limit=release_limit,
        is_growing=is_growing,
    )


def routing(port: int, *routes: Route, more: Iterable[Listener] = ()) -> Routing:
    """Return the next revision of the routing: one loopback listener with these routes."""
    listener = Listener(address="127.0.0.1", port=port, internal=False, routes=routes)
    return Routing(revision=next(_revisions), listeners=(listener, *more))


def listening(*listeners: Listener) -> Routing:
    """Return the next revision of the routing, with exactly these listeners."""
    return Routing(revision=next(_revisions), listeners=listeners)


tls_records = "own"  # for all planes; set by the fixture of this name


class Plane:
    """One supervisor with its worker. Backend and endpoint slots are never reused: tests are short."""

    def __init__(self, folder: Path, threads: int, extra: tuple[str, ...] = (), before: tuple[str, ...] = ()) -> None:
        self.folder = folder
        self.port = free_port()
        self.limits = ProxyLimits()  # a test may replace these three before it applies the routing
        self.certificates = NodeCertificates()
        self.names = Names()
        self._argv = [*before, str(binary_path()), "keeper", "--run", str(folder), "--threads", str(threads), *extra]
        self._argv += [] if tls_records == "own" else ["--tls-records", tls_records]
        self._backend_slots: dict[int, int] = {}
        self._endpoint_slots: dict[int, int] = {}
        self._children: list[subprocess.Popen[bytes]] = []
        self._counters: Counters

    def start_supervisor(self) -> Reply:
        """Start the supervisor, for the first time or again, and wait until it answers."""
        with (self.folder / "keeper.log").open("ab") as log:
            self._children.append(
                subprocess.Popen(self._argv, stdin=subprocess.DEVNULL, stderr=log, start_new_session=True)
            )
        deadline = time.monotonic() + CALL_S
        while True:
            try:
                reply, descriptor = control.hello(self.folder, timeout_s=CALL_S)
            except DataPlaneError:
                assert self._children[-1].poll() is None, self.log()
                assert time.monotonic() < deadline, self.log()
                time.sleep(0.005)  # polls until the socket exists
            else:
                self._counters = Counters(descriptor)
                os.close(descriptor)
                return reply

    def hello(self) -> Reply:
        """Return the status of the running worker."""
        reply, descriptor = control.hello(self.folder, timeout_s=CALL_S)
        os.close(descriptor)
        return reply

    def encode(self, wanted: Routing) -> bytes:
        """Return the snapshot of this routing."""
        for key in backends_by_key(wanted):
            self._backend_slots.setdefault(key, len(self._backend_slots))
        for key in endpoints_by_key(wanted):
            self._endpoint_slots.setdefault(key, len(self._endpoint_slots))
        return encode(wanted, self._backend_slots, self._endpoint_slots, self.limits, self.certificates, self.names)

    def apply(self, wanted: Routing) -> Reply:
        """Apply the routing. All threads of the worker use it when this returns."""
        reply = control.send_snapshot(self.folder, self.encode(wanted), timeout_s=CALL_S)
        assert reply.revision == wanted.revision
        return reply

    def serve(self, *routes: Route) -> Reply:
        """Serve these routes on `self.port`."""
        reply = self.apply(routing(self.port, *routes))
        assert reply.failed == (), (reply.failed, self.log())
        return reply

    @property
    def counters(self) -> Counters:
        """The counters of everything that the test has received so far. A response is sent shortly before it is
        counted, so this first waits until each thread of the worker has slept once, for at most SETTLE_S."""
        try:
            waiting = set(Path(f"/proc/{self._counters.worker_pid}/task").iterdir())
        except (FileNotFoundError, ProcessLookupError):
            return self._counters  # the worker has exited
        deadline = time.monotonic() + SETTLE_S
        while waiting and time.monotonic() < deadline:
            waiting = {task for task in waiting if _is_running(task)}
            if waiting:
                time.sleep(0.0005)  # polls: no event reports that a thread sleeps
        return self._counters

    def endpoint(self, service: str = "web") -> EndpointCounts:
        """The counters of a route's endpoint."""
        return self.counters.endpoint(self._endpoint_slots[endpoint_key("test", service, "http")])

    def backend_state(self, which: Backend) -> dict[str, int]:
        """Return the entry of the backend table."""
        return dict(self.counters.backend(self._backend_slots[backend_key(which.allocation, which.port)]))

    def upgrade(self, *, threads: int = 0, executable: Path | None = None, grace_s: float = 60.0) -> Reply:
        """Replace the worker; the old one has `grace_s` to finish its requests."""
        limits = control.WorkerLimits(threads=threads)
        return control.upgrade(self.folder, executable=executable, limits=limits, grace_s=grace_s, timeout_s=2 * CALL_S)

    def upgrade_supervisor(self, executable: Path | None = None) -> Reply:
        """Let the supervisor exec `executable`, by default its own program, and return the new status."""
        control.upgrade_supervisor(self.folder, executable=executable, timeout_s=CALL_S)
        return self.hello()

    def log(self) -> str:
        """Return everything that the supervisors logged."""
        return (self.folder / "keeper.log").read_text()

    def kill_supervisor(self) -> None:
        """Send SIGKILL and wait until the supervisor has exited."""
        self._children[-1].kill()
        self._children[-1].wait(CALL_S)

    def kill_worker(self) -> int:
        """Send SIGKILL to the worker and return its pid."""
        pid = self.hello().worker_pid
        os.kill(pid, signal.SIGKILL)
        return pid

    def wait_supervisor(self) -> int:
        """Wait for a supervisor that was told to exit, and return its exit status."""
        return self._children[-1].wait(CALL_S)

    def stop(self) -> None:
        """Stop the supervisor and the worker, and check the log for errors."""
        if self._children[-1].poll() is not None:
            with contextlib.suppress(AssertionError):
                self.start_supervisor()  # adopts a worker that outlived its supervisor and would otherwise run for ever
        if self._children[-1].poll() is None:
            control.shutdown(self.folder, grace_s=0.0, timeout_s=CALL_S)
            assert self._children[-1].wait(CALL_S) == 0, self.log()
        for complaint in ("Sanitizer", "runtime error", "failed:"):  # reported by a sanitizer or an assertion
            assert complaint not in self.log(), self.log()


def cpu_s(pid: int) -> float:
    """Return the user and system time of a process."""
    fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def _is_running(task: Path) -> bool:
    """Return whether the thread is running or runnable. proc(5), stat: the state follows the name in parentheses."""
    try:
        return (task / "stat").read_text().rpartition(")")[2].split()[0] == "R"
    except OSError:
        return False  # the thread has exited


@contextlib.contextmanager
def running_plane(*, threads: int = 1, extra: tuple[str, ...] = (), before: tuple[str, ...] = ()) -> Iterator[Plane]:
    """Run a supervisor with its worker in a folder with a short path (unix sockets are limited to 107 bytes).

    `before`: a command that starts the supervisor, such as prlimit.
    """
    folder = Path(tempfile.mkdtemp(prefix="zt-dp-"))
    plane = Plane(folder, threads, extra, before)
    try:
        plane.start_supervisor()
        yield plane
    finally:
        try:
            plane.stop()
        finally:
            shutil.rmtree(folder)


@contextlib.asynccontextmanager
async def connected(
    port: int, address: str = "127.0.0.1"
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    """Open a raw connection."""
    reader, writer = await asyncio.open_connection(address, port, limit=1 << 20)
    try:
        yield reader, writer
    finally:
        writer.close()
        with contextlib.suppress(OSError):
            await writer.wait_closed()


class Message(msgspec.Struct):
    """A request or response as received. `first` is its first line; header names are in lower case."""

    first: str
    headers: list[tuple[str, str]]
    body: bytes = b""
    interim: list[str] = msgspec.field(default_factory=list)  # first lines of the 1xx responses before this one

    @property
    def status(self) -> int:
        """The status code of a response."""
        return int(self.first.split(" ")[1])

    @property
    def target(self) -> str:
        """The target of a request."""
        return self.first.split(" ")[1]

    def header(self, name: str) -> str | None:
        """Return the value of the first header with this name."""
        return next((value for found, value in self.headers if found == name), None)


async def read_head(reader: asyncio.StreamReader) -> Message:
    """Read a message up to the empty line. Raises IncompleteReadError."""
    text = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
    first, *lines = text[:-4].split("\r\n")
    split = [line.split(":", 1) for line in lines]
    return Message(first, [(name.lower(), value.strip()) for name, value in split])


async def read_chunks(reader: asyncio.StreamReader) -> bytes:
    """Read a chunked body and discard its trailers."""
    body = bytearray()
    while size := int((await reader.readuntil(b"\r\n")).split(b";")[0], 16):
        body += await reader.readexactly(size)
        assert await reader.readexactly(2) == b"\r\n"
    while await reader.readuntil(b"\r\n") != b"\r\n":
        pass
    return bytes(body)


async def read_response(reader: asyncio.StreamReader, *, to_head: bool = False) -> Message:
    """Read one final response with its body."""
    interim: list[str] = []
    while (message := await read_head(reader)).status < 200 and message.status != 101:
        interim.append(message.first)
    message.interim = interim
    length = message.header("content-length")
    if to_head or message.status in (101, 204, 304):
        return message
    if message.header("transfer-encoding") == "chunked":
        message.body = await read_chunks(reader)
    elif length is not None:
        message.body = await reader.readexactly(int(length))
    else:
        message.body = await reader.read()
    return message


async def ask(port: int, raw: bytes, *, to_head: bool = False) -> Message:
    """Send one request on a new connection."""
    async with connected(port) as (reader, writer):
        writer.write(raw)
        return await read_response(reader, to_head=to_head)


async def get(port: int, target: str = "/", host: str = "test") -> Message:
    """Send a GET."""
    return await ask(port, f"GET {target} HTTP/1.1\r\nHost: {host}\r\n\r\n".encode())


Answer = Callable[[Message, asyncio.StreamWriter], Awaitable[None]]


def ok(body: bytes = b"ok", *fields: str, status: str = "200 OK") -> bytes:
    """Return a response with Content-Length."""
    lines = [f"HTTP/1.1 {status}", f"Content-Length: {len(body)}", *fields, "", ""]
    return "\r\n".join(lines).encode() + body


class HttpBackend:
    """A backend that answers each complete request with `answer` and records what it received."""

    def __init__(self, answer: Answer | bytes) -> None:
        self._answer = answer
        self.requests: list[Message] = []
        self.connections = 0
        self.writers: set[asyncio.StreamWriter] = set()
        self.port = 0

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Serve one connection."""
        self.connections += 1
        self.writers.add(writer)
        try:
            while not writer.is_closing():
                message = await read_head(reader)
                length = message.header("content-length")
                if message.header("expect") == "100-continue":
                    writer.write(b"HTTP/1.1 100 Continue\r\n\r\n")
                if message.header("transfer-encoding") == "chunked":
                    message.body = await read_chunks(reader)
                elif length is not None:
                    message.body = await reader.readexactly(int(length))
                self.requests.append(message)
                if isinstance(self._answer, bytes):
                    writer.write(self._answer)
                else:
                    await self._answer(message, writer)
        except (asyncio.IncompleteReadError, ConnectionError):
            pass  # the proxy closed the connection
        finally:
            self.writers.discard(writer)
            writer.close()


@contextlib.asynccontextmanager
async def http_backend(answer: Answer | bytes = ok()) -> AsyncIterator[HttpBackend]:
    """Run an HTTP backend on a loopback port."""
    backend_ = HttpBackend(answer)
    async with raw_backend(backend_.serve) as port:
        backend_.port = port
        yield backend_


@contextlib.asynccontextmanager
async def raw_backend(
    serve: Callable[[asyncio.StreamReader, asyncio.StreamWriter], Awaitable[None]],
    *,
    port: int = 0,
    address: str = "127.0.0.1",
) -> AsyncIterator[int]:
    """Run a backend that calls `serve` for each connection; yields its port."""
    loop = asyncio.get_running_loop()
    listener = socket.create_server((address, port), backlog=128)
    listener.setblocking(False)
    sockets: list[socket.socket] = []
    writers: list[asyncio.StreamWriter] = []
    tasks: set[asyncio.Task[None]] = set()

    async def connection(accepted: socket.socket) -> None:
        reader, writer = await asyncio.open_connection(sock=accepted, limit=1 << 20)
        writers.append(writer)
        with contextlib.suppress(asyncio.IncompleteReadError, ConnectionError):
            await serve(reader, writer)
        writer.close()

    def accept() -> None:
        with contextlib.suppress(OSError):  # the client has already disconnected
            sockets.append(listener.accept()[0])
            sockets[-1].setblocking(False)
            tasks.add(asyncio.create_task(connection(sockets[-1])))

    loop.add_reader(listener, accept)
    try:
        yield listener.getsockname()[1]
    finally:
        loop.remove_reader(listener)
        listener.close()
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        for writer in writers:  # closed writers, too: with unsent bytes, their sockets are still open
            writer.transport.abort()
        await asyncio.sleep(0.001)  # the transports close their sockets in the next iterations of the loop
        for accepted in sockets:
            accepted.close()  # also closes sockets that never got a transport


@contextlib.contextmanager
def nginx_backend(folder: Path, *, big_bytes: int = 0) -> Iterator[int]:
    """Run nginx as a separate process, for load tests; yields its port. `/big` returns `big_bytes` bytes."""
    nginx = shutil.which("nginx")
    assert nginx is not None, "nginx is missing: apt-get install nginx-light"
    port = free_port()
    (folder / "big").write_bytes(bytes(big_bytes))
    config = folder / "nginx.conf"
    config.write_text(
        f"daemon off; user root; worker_processes 1; pid {folder}/nginx.pid; error_log stderr crit;"
        "worker_rlimit_nofile 16384; events { worker_connections 8192; }"
        f"http {{ access_log off; sendfile on; keepalive_requests 1000000;"
        f"server {{ listen 127.0.0.1:{port} backlog=4096 sndbuf=64k; root {folder};"
        'location = / { return 200 "ok"; } } }'
    )
    child = subprocess.Popen([nginx, "-p", str(folder), "-c", str(config)], stderr=subprocess.DEVNULL)
    try:
        deadline = time.monotonic() + CALL_S
        while True:
            with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), CALL_S):
                break
            assert child.poll() is None, "nginx has exited"
            assert time.monotonic() < deadline, "nginx does not listen"
            time.sleep(0.01)  # polls: nginx does not report that it listens
        yield port
    finally:
        child.terminate()
        child.wait(CALL_S)


until = functools.partial(waiting.until, deadline_s=CALL_S)
wait_until = functools.partial(waiting.wait_until, deadline_s=CALL_S)


async def allow_streams(plane: Plane, service: str = "web") -> None:
    """Let an endpoint answer twice on one connection. Until its first answer, the proxy collects each request body
    without a length."""
    async with http_backend() as app:
        plane.serve(route(backend(app.port), service=service))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n" * 2)
            assert [(await read_response(reader)).status for _ in range(2)] == [200, 200]
