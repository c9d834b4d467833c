"""A closed loop: wrk keeps a number of connections busy; the result is the proxy's CPU time per request."""

import contextlib
import http.client
import re
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import msgspec

from benchmarks.children import LOAD_CPU, cpu_s, output_of, raise_descriptors, tool
from benchmarks.plan import Contestant, MeasureError, Plan, Sample
from benchmarks.proxy.origin import running_origin, running_site
from benchmarks.proxy.peers import HITS, POLICY, SESSION_KEY, SITES, Kind, Proxy, running_proxies
from zlayer.model.edge.http_rules import session_cookie
from zlayer.security.gate.sessions_core import sign_session

REQUESTS = re.compile(r"(\d+) requests in ([\d.]+)(us|ms|s|m)")
P99 = re.compile(r"99%\s+([\d.]+)(us|ms|s|m)")
ERRORS = re.compile(r"(Socket errors: .*|Non-2xx or 3xx responses: .*)")
SECONDS = {"us": 1e-6, "ms": 1e-3, "s": 1.0, "m": 60.0}

MANY = 1000  # wrk needs a large part of a second to open so many connections


class LoadRun(msgspec.Struct, frozen=True):
    """The counters of a load generator."""

    requests: int
    took_s: float
    latency: tuple[str, float]  # which latency, and its value in ms


RunLoad = Callable[[Proxy, str, int, int], LoadRun]  # path, connections, seconds


def read_wrk(text: str) -> LoadRun:
    """Read wrk's output. Raises MeasureError if a request failed, because wrong responses are cheap."""
    failed = ERRORS.search(text)
    if failed is not None:
        raise MeasureError(f"requests failed: {failed[1]}")
    found, p99 = REQUESTS.search(text), P99.search(text)
    if found is None or p99 is None or int(found[1]) == 0:
        raise MeasureError(f"wrk counted nothing: {text[-300:]}")
    return LoadRun(
        int(found[1]), float(found[2]) * SECONDS[found[3]], ("p99 ms", float(p99[1]) * SECONDS[p99[2]] * 1e3)
    )


def run_wrk(
    proxy: Proxy,
    path: str,
    connections: int,
    seconds: int,
    under: Sequence[str] = (),
    field: str = "",
    *,
    is_post: bool = False,
) -> LoadRun:
    """Run wrk once with one thread on the load generator's CPU, started by the command `under`. `field`: a request
    header. Raises MeasureError."""
    argv = [*under, "taskset", "-c", str(LOAD_CPU), tool("wrk", "wrk"), "-t1", f"-c{connections}", f"-d{seconds}s"]
    argv += ["-H", field] if field else []
    argv += ["-s", str(Path(__file__).with_name("post.lua"))] if is_post else []
    argv += ["--timeout", "20s", "--latency", f"{proxy.scheme}://127.0.0.1:{proxy.port}{path}"]
    return read_wrk(output_of(argv, timeout_s=seconds + 40))


def run_gzip(proxy: Proxy, path: str, connections: int, seconds: int) -> LoadRun:
    """Run wrk with requests that accept gzip. Raises MeasureError if the proxy does not compress the response."""
    connection = http.client.HTTPConnection("127.0.0.1", proxy.port, timeout=10)
    try:
        connection.request("GET", path, headers={"Accept-Encoding": "gzip"})
        encoding = connection.getresponse().getheader("Content-Encoding")
    finally:
        connection.close()
    if encoding != "gzip":
        raise MeasureError(f"{path} is not compressed")
    return run_wrk(proxy, path, connections, seconds, field="Accept-Encoding: gzip")


def run_session(proxy: Proxy, path: str, connections: int, seconds: int) -> LoadRun:
    """Run wrk with the cookie of a person who has signed in. Raises MeasureError."""
    cookie = sign_session(SESSION_KEY, POLICY, f"127.0.0.1:{proxy.port}", "ada@bench.test", time.time())
    return run_wrk(proxy, path, connections, seconds, field=f"Cookie: {session_cookie(POLICY)}={cookie}")


class ClosedLoop:
    """CPU µs of the proxy's threads and processes per request."""

    unit = "cpu_us/request"

    def __init__(
        self,
        name: str,
        kind: Kind,
        *,
        body_bytes: int,
        connections: int,
        run: RunLoad = run_wrk,
        seconds: int = 2,
        limit_s: float = 140.0,
        folder: str = "",
    ) -> None:
        """`folder`: before the number of bytes in the path, for another kind of body."""
        self.name = name
        self.limit_s = limit_s
        self._seconds = seconds
        self._run = run
        self._kind: Kind = kind
        self._path = f"{folder}/{body_bytes}"
        self._connections = connections

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Run all proxies, each after a warm-up that opens its connections to the backend."""
        raise_descriptors(self._connections)
        backend = running_site(plan.folder, self._path) if self._kind in SITES else running_origin(plan.folder)
        with (
            contextlib.ExitStack() as origin,
            running_proxies(plan, origin.enter_context(backend), self._kind) as proxies,
        ):
            is_short = plan.is_quick and self._connections < MANY
            seconds = 1 if is_short else self._seconds
            found = [Measured(proxy, self._run, self._path, self._connections, seconds) for proxy in proxies]
            for one in found:
                try:
                    one.measure()
                # a proxy may fail while thousands of clients connect at once, but not in a measured run
                except MeasureError:
                    if one.name == "zlayer":
                        raise
            if self._kind in (*HITS, *SITES):
                origin.close()  # so a request that is no hit fails the case
            yield found


class Measured:
    """One proxy under load."""

    def __init__(self, proxy: Proxy, run: RunLoad, path: str, connections: int, seconds: int) -> None:
        self.name = proxy.name
        self._proxy = proxy
        self._run = run
        self._arguments = (path, connections, seconds)

    def measure(self) -> Sample:
        """Measure once."""
        before = cpu_s(self._proxy.pids)
        try:
            run = self._run(self._proxy, *self._arguments)
        except MeasureError as exc:
            raise MeasureError(f"{self.name}: {exc}") from exc
        used_s = cpu_s(self._proxy.pids) - before
        beside = {
            "wall requests/s": run.requests / run.took_s,
            run.latency[0]: run.latency[1],
            "cpu share": used_s / run.took_s,
        }
        return Sample(used_s * 1e6 / run.requests, beside)
