"""Memory of an idle keep-alive connection: the growth of the proxy's proportional set size, without kernel memory."""

import contextlib
import json
import socket
import subprocess
import time
from collections.abc import Iterator, Sequence

from benchmarks.children import pss_bytes, raise_descriptors
from benchmarks.plan import Contestant, MeasureError, Plan, Sample
from benchmarks.proxy.origin import running_origin
from benchmarks.proxy.peers import HTTP3, Kind, Proxy, Start, choose_clients, starts

CONNECTIONS = 4000  # each round opens these connections four times, which takes time
SETTLE_S = 0.5  # allocators free memory with a delay
QUICK_CONNECTIONS = 2000
HTTP3_CONNECTIONS = 500  # all must be open before the first one has been idle for 30 s
# on one connection; fills zlayer's flight recorder, which keeps the last 4,096 requests of all connections
WARM_REQUESTS = 5000
REQUEST = b"GET /128 HTTP/1.1\r\nHost: bench\r\n\r\n"


class Idle:
    """Bytes per connection, each after one request. The kernel adds 7 KB for TCP, the same for all proxies."""

    unit = "bytes/connection"
    limit_s = 195.0

    def __init__(self, name: str, kind: Kind) -> None:
        self.name = name
        self._kind: Kind = kind

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Restart the proxy for each measurement, because allocators keep memory that was used once."""
        count = QUICK_CONNECTIONS if plan.is_quick else CONNECTIONS
        if self._kind in HTTP3:
            count = HTTP3_CONNECTIONS
        raise_descriptors(count)
        with running_origin(plan.folder) as port:
            yield [Measured(plan, name, start, port, count, self._kind) for name, start in starts(plan, self._kind)]


class Measured:
    """One proxy, restarted for each measurement."""

    def __init__(self, plan: Plan, name: str, start: Start, origin_port: int, count: int, kind: Kind) -> None:
        self.name = name
        self._plan = plan
        self._start = start
        self._origin_port = origin_port
        self._count = count
        self._kind: Kind = kind
        self._turn = 0

    def measure(self) -> Sample:
        """Open all connections, send one request on each, and read the memory usage."""
        self._turn += 1
        folder = self._plan.folder / f"{self._kind}-{self.name}-{self._turn}"
        folder.mkdir()
        with self._start(folder, self._origin_port, self._kind) as proxy, contextlib.ExitStack() as stack:
            stack.enter_context(_opened(proxy, self._kind, 20))  # excludes what every proxy allocates once
            if proxy.scheme == "http":
                _warm(proxy)
            time.sleep(SETTLE_S)
            base = pss_bytes(proxy.pids)
            stack.enter_context(_opened(proxy, self._kind, self._count))
            time.sleep(SETTLE_S)
            grown = pss_bytes(proxy.pids) - base
        return Sample(max(grown, 1) / self._count, {"base MiB": base / 2**20})


@contextlib.contextmanager
def _opened(proxy: Proxy, kind: Kind, count: int) -> Iterator[None]:
    """Hold this many connections, each after one response."""
    with contextlib.ExitStack() as stack:
        if proxy.scheme == "http":
            for _ in range(count):
                stack.enter_context(_asked(proxy))
        else:
            stack.enter_context(_held(proxy, kind, count))
        yield


@contextlib.contextmanager
def _held(proxy: Proxy, kind: Kind, count: int) -> Iterator[None]:
    argv = [choose_clients(kind), "hold", "127.0.0.1", str(proxy.port), "/128", str(count)]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.PIPE) as process:
        assert process.stdin is not None  # stdin, stdout and stderr are pipes
        assert process.stdout is not None
        assert process.stderr is not None
        try:
            line = process.stdout.readline()
            if not line or json.loads(line)["open"] != count:
                raise MeasureError(f"{proxy.name}: {process.stderr.read().decode()[-500:]}")
            yield
        finally:
            process.stdin.close()


def _warm(proxy: Proxy) -> None:
    with _asked(proxy) as connection:
        for _ in range(WARM_REQUESTS):
            _ask(proxy, connection)


def _asked(proxy: Proxy) -> socket.socket:
    """Open a connection and complete one request on it."""
    connection = socket.create_connection(("127.0.0.1", proxy.port), timeout=10)
    _ask(proxy, connection)
    return connection


def _ask(proxy: Proxy, connection: socket.socket) -> None:
    connection.sendall(REQUEST)
    got = b""
    while not got.endswith(b"x" * 128):
        piece = connection.recv(4096)
        if not piece:
            raise MeasureError(f"{proxy.name} closed a connection: {got[:100]!r}")
        got += piece
