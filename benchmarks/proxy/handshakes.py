"""Full TLS 1.3 handshakes, each with one request and a regular close: CPU time of the proxy per handshake."""

import contextlib
import json
from collections.abc import Iterator, Sequence

from benchmarks.children import LOAD_CPU, cpu_s, output_of
from benchmarks.plan import Contestant, MeasureError, Plan, Sample
from benchmarks.proxy.origin import running_origin
from benchmarks.proxy.peers import Kind, Proxy, choose_clients, running_proxies

CONNECTIONS = 16
PATH = "/128"


class Handshakes:
    """CPU µs from accept to close."""

    unit = "cpu_us/handshake"
    limit_s = 140.0

    def __init__(self, name: str, kind: Kind) -> None:
        self.name = name
        self._kind: Kind = kind

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        """Run all proxies, each after a short warm-up."""
        with (
            running_origin(plan.folder) as port,
            running_proxies(plan, port, self._kind, with_debian13=True) as proxies,
        ):
            measured = [Measured(proxy, self._kind, 1.0 if plan.is_quick else 2.0) for proxy in proxies]
            for one in measured:
                one.measure()
            yield measured


class Measured:
    """One proxy that is measured with handshakes."""

    def __init__(self, proxy: Proxy, kind: Kind, seconds: float) -> None:
        self.name = proxy.name
        self._proxy = proxy
        self._clients = choose_clients(kind)
        self._seconds = seconds

    def measure(self) -> Sample:
        """Measure once. Raises MeasureError when a session was resumed, which needs no full handshake."""
        argv = ["taskset", "-c", str(LOAD_CPU), self._clients, "handshakes", "127.0.0.1"]
        before = cpu_s(self._proxy.pids)
        found = json.loads(
            output_of(
                [*argv, str(self._proxy.port), PATH, str(CONNECTIONS), str(self._seconds)],
                timeout_s=self._seconds + 20,
            )
        )
        used_s = cpu_s(self._proxy.pids) - before
        if found.get("resumed", 0) > 0:
            raise MeasureError(f"{self.name} resumed {found['resumed']} sessions that nobody had offered")
        beside = {"wall handshakes/s": found["handshakes"] / found["seconds"]}
        beside |= {name.replace("_", " "): found[name] for name in ("p50_us", "p99_us") if name in found}
        return Sample(used_s * 1e6 / found["handshakes"], beside)
