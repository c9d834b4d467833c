"""A cluster with one node at each site, joined by emulated links (benchmarks/load/link.c), and its visitors."""

import contextlib
import itertools
import json
import math
import sys
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import msgspec
from rig.cluster import Machine, cluster_of

from benchmarks.children import child, load_tool, load_tools, output_of, wait_until
from benchmarks.scaling.loads import THREADS
from benchmarks.scaling.real import app_deployment

NO_LOSS = (0, 1)  # percent of the packets, and the length of a burst
RTT_MS = 80
WORK_MS = 20
CAPACITY_RPS = THREADS * 1000 / WORK_MS  # of a site
_MBIT = 1000
_CLIENT = Path(__file__).with_name("site_client.py")


class Site(msgspec.Struct, frozen=True):
    """A node, and the address of its replica."""

    machine: Machine
    replica: str


class Visits(msgspec.Struct, frozen=True):
    """What the visitors of all sites got. A request without an answer counts with its client's patience."""

    p50_ms: float
    p95_ms: float
    far_share: float  # answered by another site
    failed_share: float


@contextlib.contextmanager
def running_sites(count: int, program: Path | None = None, rtt_ms: int = RTT_MS) -> Iterator[Sequence[Site]]:
    """Start the nodes, with one replica of the app on each. `program`: another checkout. Raises MeasureError."""
    load_tools("../../build/benchmarks/link")
    with cluster_of(count) as cluster, contextlib.ExitStack() as links:
        for one, other in itertools.combinations(cluster.machines, 2):
            links.enter_context(_far_link(one, other, rtt_ms))
        for machine in cluster.machines:
            machine.program = program or machine.program
        cluster.start()
        cluster.server.deploy(app_deployment({"mode": "per_node"}, 0.0))

        def list_ready() -> dict[str, str]:
            return {one["node"]: one["address4"] for one in cluster.server.replicas("shop/web") if one["is_ready"]}

        cluster.server.wait(lambda: len(list_ready()) == count, "a replica at each site", 30)
        addresses = list_ready()
        yield [Site(machine, addresses[machine.name]) for machine in cluster.machines]


@contextlib.contextmanager
def _far_link(one: Machine, other: Machine, rtt_ms: int) -> Iterator[None]:
    """Lead the packets between two machines over a link with this round trip."""
    name = f"zl-far{one.number}{other.number}"
    log = one.base / f"{name}.log"
    log.write_text("")
    words = (name, one.space.pid, other.space.pid, _MBIT, rtt_ms, rtt_ms, *NO_LOSS)
    with child(["nice", "-n", "-15", load_tool("link"), *map(str, words)], log):
        wait_until(lambda: "ready" in log.read_text(), "the link", log)
        for own, peer in ((one, other), (other, one)):
            script = f"ip link set {name} up && ip route add {peer.address} dev {name} src {own.address}"
            output_of(own.space.enter(["sh", "-c", script]), timeout_s=30)
        yield


def visit(sites: Sequence[Site], port: int, rps: float, length_s: float, seed: int) -> Visits:
    """Send `rps` to the proxy at this port of each of these sites. Raises MeasureError."""

    def send(site: Site) -> list[tuple[float, str]]:
        words = (port, rps, length_s, WORK_MS, seed * 100 + site.machine.number)
        argv = site.machine.space.enter([sys.executable, str(_CLIENT), *map(str, words)])
        results: list[tuple[float, str]] = json.loads(output_of(argv, timeout_s=length_s + 60))
        return results

    with ThreadPoolExecutor(len(sites)) as threads:
        by_site = list(zip(sites, threads.map(send, sites), strict=True))
    took_s = sorted(seconds for _, results in by_site for seconds, _ in results)
    far = sum(replica not in ("", site.replica) for site, results in by_site for _, replica in results)
    failed = sum(not replica for _, results in by_site for _, replica in results)
    p50_s, p95_s = (took_s[math.ceil(share * len(took_s)) - 1] for share in (0.5, 0.95))
    return Visits(1000 * p50_s, 1000 * p95_s, far / len(took_s), failed / len(took_s))
