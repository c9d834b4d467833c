"""HTTP/3 beside nginx 1.26, haproxy 3.0 and Caddy. Debian's h2load has no HTTP/3, so Debian 13's curl makes the
requests, and aioquic the connections."""

import asyncio
import contextlib
import time
from collections.abc import Iterator, Sequence

import msgspec

from benchmarks.children import LOAD_CPU, cpu_s, output_of, pss_bytes, raise_descriptors, tool
from benchmarks.plan import Case, Contestant, MeasureError, Notes, Plan, Sample
from benchmarks.proxy import certificate, prepare
from benchmarks.proxy.origin import running_origin
from benchmarks.proxy.peers import DEBIAN13, Proxy, Start, running_proxies, starts
from benchmarks.proxy.wrk import ClosedLoop, LoadRun

PER_SECOND = {"/128": 6000, "/16384": 3000, "/1048576": 100}  # requests that curl makes in about a second
CONNECTIONS = 300
SETTLE_S = 0.5


def run_curl(proxy: Proxy, path: str, streams: int, seconds: int) -> LoadRun:
    """Keep so many streams of one connection busy. Raises MeasureError."""
    count = PER_SECOND[path] * seconds
    argv = ["taskset", "-c", str(LOAD_CPU), tool(str(DEBIAN13 / "curl"), "curl"), "-sSk", "--noproxy", "*"]
    argv += ["--http3-only", "--parallel", "--parallel-max", str(streams), "--no-progress-meter", "-o", "/dev/null"]
    argv += ["--connect-to", "::127.0.0.1:", "-w", "%{http_code} %{size_download} %{time_total}\n"]
    begun_at = time.monotonic()
    lines = output_of([*argv, f"https://{certificate.HOST}:{proxy.port}{path}#[1-{count}]"], timeout_s=120).splitlines()
    took_s = time.monotonic() - begun_at
    good = [float(line.split()[2]) for line in lines if line.startswith(f"200 {path[1:]} ")]
    if len(good) != count:
        raise MeasureError(f"{count - len(good)} of {count} requests failed")
    return LoadRun(count, took_s, ("mean ms", 1000 * sum(good) / count))


async def _connect(stack: contextlib.AsyncExitStack, proxy: Proxy, count: int) -> None:
    """Open connections, one after the other, with one request each. They end with the stack."""
    from rig.node.dataplane.h3_client import h3_client  # needs build/test-packages, which other benchmarks do not

    for _ in range(count):
        client = await stack.enter_async_context(h3_client(proxy.port, host=certificate.HOST, cipher_suites=[0x1301]))
        if (await client.ask("/128")).status != 200:
            raise MeasureError(f"a request to {proxy.name} failed")


class _Handshakes(msgspec.Struct, frozen=True):
    name: str
    proxy: Proxy

    def measure(self) -> Sample:
        async def visit() -> None:
            for _ in range(CONNECTIONS):
                async with contextlib.AsyncExitStack() as stack:
                    await _connect(stack, self.proxy, 1)

        before_s = cpu_s(self.proxy.pids)
        asyncio.run(visit())
        return Sample((cpu_s(self.proxy.pids) - before_s) * 1e6 / CONNECTIONS)


class _HandshakeCase:
    """CPU µs for a connection with one request."""

    name = "h3-handshake"
    unit = "cpu_us/handshake"
    limit_s = 140.0

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        with running_origin(plan.folder) as port, running_proxies(plan, port, "h3") as proxies:
            yield [_Handshakes(proxy.name, proxy) for proxy in proxies]


class _Idle:
    """One proxy, restarted for each measurement, because allocators keep memory that was used once."""

    def __init__(self, plan: Plan, name: str, start: Start, origin_port: int) -> None:
        self.name = name
        self._plan = plan
        self._start = start
        self._origin_port = origin_port
        self._turn = 0

    def measure(self) -> Sample:
        self._turn += 1
        folder = self._plan.folder / f"idle-{self.name}-{self._turn}"
        folder.mkdir()
        with self._start(folder, self._origin_port, "h3") as proxy:
            return asyncio.run(self._hold(proxy))

    async def _hold(self, proxy: Proxy) -> Sample:
        sizes = []
        async with contextlib.AsyncExitStack() as stack:
            for count in (20, CONNECTIONS):  # the first ones exclude what a proxy allocates once
                await _connect(stack, proxy, count)
                await asyncio.sleep(SETTLE_S)
                sizes.append(pss_bytes(proxy.pids))
        return Sample(max(sizes[1] - sizes[0], 1) / CONNECTIONS, {"base MiB": sizes[0] / 2**20})


class _IdleCase:
    """Memory of a connection after one request."""

    name = "h3-idle"
    unit = "bytes/connection"
    limit_s = 195.0

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        raise_descriptors(CONNECTIONS)
        with running_origin(plan.folder) as port:
            yield [_Idle(plan, name, start, port) for name, start in starts(plan, "h3")]


class Http3Bench:
    """Each proxy has one worker on one CPU; backend and client share the other CPU."""

    cases: tuple[Case, ...] = (
        ClosedLoop("h3-128", "h3", body_bytes=128, connections=32, run=run_curl),
        ClosedLoop("h3-16k", "h3-16k", body_bytes=16 << 10, connections=32, run=run_curl),
        ClosedLoop("h3-1m", "h3-1m", body_bytes=1 << 20, connections=4, run=run_curl),
        _HandshakeCase(),
        _IdleCase(),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Build the origin, and find the programs. Raises MeasureError."""
        prepare(plan, notes)
        yield


BENCH = Http3Bench()
