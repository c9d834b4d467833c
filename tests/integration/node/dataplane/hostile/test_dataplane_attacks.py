"""During an attack, no request of other clients fails or starves, and memory stays below its limit.

The proxy has one CPU. Its clients, their backend and the attackers share the other one, where the attackers get only
idle time (SCHED_IDLE, sched(7)): in production they are other machines. `make soak` runs it. The latencies are compared
in benchmarks/proxy/floods.py.
"""

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from rig.namespaces import need
from rig.node.dataplane.attackers import ATTACKS
from rig.node.dataplane.proxy import Plane, backend, free_port, listening, route, routing, running_plane
from rig.node.dataplane.tls import Authority, tls_listener
from rig.waiting import wait_until

from benchmarks.children import LOAD_CPU, PROXY_CPU, load_tool, load_tools
from benchmarks.plan import SCRATCH
from benchmarks.proxy.origin import running_origin
from zlayer.model.security.certificates import NodeCertificates

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.quiet, pytest.mark.timeout(240)]

ROUNDS = 3
WINDOW_S = 4.0
RATE = 1000.0
CONNECTIONS = 32
MEMORY_KIB = 256 * 1024
STARVED_US = 1e6  # a request waits for a few handshakes, never for their whole queue
TESTS = Path(__file__).parents[4]


def longest_wait_us(port: int) -> float:
    """Return the longest latency of regular clients. Every response must be a 200."""
    argv = ["taskset", "-c", str(LOAD_CPU), load_tool("open_loop"), "127.0.0.1", str(port), "/128", str(CONNECTIONS)]
    argv += [f"{RATE:.0f}", f"{WINDOW_S:.1f}", "7"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    found: float = json.loads(done.stdout)["max_us"]
    return found


@contextmanager
def attack_running(kind: str, port: int) -> Iterator[list[int]]:
    """Run the attack for the duration of the block, then report its extent."""
    argv = ["chrt", "--idle", "0", "taskset", "-c", str(LOAD_CPU), sys.executable, "-m", "rig.node.dataplane.attackers"]
    argv += [kind, str(port), str(WINDOW_S + 2)]
    count: list[int] = []
    # The machine's OpenSSL configuration would choose the client's key exchange, and so the cost of a handshake.
    env = {**os.environ, "PYTHONPATH": str(TESTS), "OPENSSL_CONF": os.devnull}
    child = subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, env=env)
    try:
        yield count
        out, _ = child.communicate(timeout=30)
        count.append(int(out))
    finally:
        child.kill()
        child.wait()


def memory_kib(plane: Plane) -> int:
    status = Path(f"/proc/{plane.hello().worker_pid}/status").read_text()
    return next(int(line.split()[1]) for line in status.splitlines() if line.startswith("VmRSS"))


@pytest.mark.parametrize("kind", list(ATTACKS))
def test_an_attack_starves_no_other_client(kind: str) -> None:
    load_tools()
    pin = (need("taskset", "util-linux"), "-c", str(PROXY_CPU))
    with running_origin(SCRATCH) as origin, running_plane(before=pin) as plane:
        one, ca, tls_port = route(backend(origin)), Authority(), free_port()
        plane.certificates = NodeCertificates(certificates=(ca.issue("www.test"),))
        plain = routing(plane.port, one).listeners
        plane.apply(listening(*plain, tls_listener(tls_port, one, certificate="www.test")))
        attacked_port = tls_port if kind == "handshakes" else plane.port
        for _ in range(ROUNDS):
            accepts = plane.counters.thread_totals()["accepts"]
            with attack_running(kind, attacked_port) as count:
                wait_until(lambda: plane.counters.thread_totals()["accepts"] > accepts, "the attack")  # noqa: B023
                assert longest_wait_us(plane.port) < STARVED_US
                assert memory_kib(plane) <= MEMORY_KIB
            assert count[0] > 0
