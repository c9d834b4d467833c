"""During an attack, the p99 latency of other clients stays below three times its normal value, and memory below its
limit. A flood of TLS handshakes is known to miss the first goal.

Quiet and attacked windows alternate, so that other load on the machine affects both. The proxy has one CPU. Its
clients, their backend and the attackers share the other one, where the attackers get only idle time (SCHED_IDLE,
sched(7)): in production they are other machines. `make soak` runs it.
"""

import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from rig.namespaces import need
from rig.node.dataplane.attackers import ATTACKS
from rig.node.dataplane.proxy import Plane, backend, cpu_s, free_port, listening, route, routing, running_plane
from rig.node.dataplane.tls import Authority, tls_listener
from rig.waiting import wait_until

from benchmarks.children import LOAD_CPU, PROXY_CPU, load_tool, load_tools
from benchmarks.plan import SCRATCH
from benchmarks.proxy.origin import running_origin
from zlayer.model.security.certificates import NodeCertificates

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.quiet, pytest.mark.timeout(240)]

ROUNDS = 5
WINDOW_S = 4.0
RATE = 1000.0
CONNECTIONS = 32
MEMORY_KIB = 256 * 1024
TIMES = 3.0
HANDSHAKES_S = 2000.0  # attempted handshakes per second, by one process with the idle time of a CPU
HANDSHAKES_P99_US = 15_000.0  # a request waits for a few handshakes, never for their whole queue
IDLE_S = 0.2
TESTS = Path(__file__).parents[4]


def p99_us(port: int) -> float:
    """Return the p99 latency of regular clients. Every response must be a 200."""
    argv = ["taskset", "-c", str(LOAD_CPU), load_tool("open_loop"), "127.0.0.1", str(port), "/128", str(CONNECTIONS)]
    argv += [f"{RATE:.0f}", f"{WINDOW_S:.1f}", "7"]
    done = subprocess.run(argv, capture_output=True, text=True, timeout=60, check=False)
    assert done.returncode == 0, done.stderr
    found: float = json.loads(done.stdout)["p99_us"]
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


def is_idle(plane: Plane) -> bool:
    pid = plane.hello().worker_pid
    before_s = cpu_s(pid)
    time.sleep(IDLE_S)
    return cpu_s(pid) == before_s


@pytest.mark.parametrize("kind", list(ATTACKS))
def test_an_attack_hardly_affects_other_clients(kind: str) -> None:
    load_tools()
    pin = (need("taskset", "util-linux"), "-c", str(PROXY_CPU))
    with running_origin(SCRATCH) as origin, running_plane(before=pin) as plane:
        one, ca, tls_port = route(backend(origin)), Authority(), free_port()
        plane.certificates = NodeCertificates(certificates=(ca.issue("www.test"),))
        plain = routing(plane.port, one).listeners
        plane.apply(listening(*plain, tls_listener(tls_port, one, certificate="www.test")))
        attacked_port = tls_port if kind == "handshakes" else plane.port
        p99_us(plane.port)
        quiet, busy, most = [], [], 0
        total = 0
        for _ in range(ROUNDS):
            wait_until(lambda: is_idle(plane), "the end of the work that the last attack queued")
            quiet.append(p99_us(plane.port))
            with attack_running(kind, attacked_port) as count:
                busy.append(p99_us(plane.port))
                most = max(most, memory_kib(plane))
            total += count[0]
        times = statistics.median(busy) / statistics.median(quiet)
        found = {"attack": kind, "quiet_us": quiet, "attacked_us": busy, "times": round(times, 2)}
        print(json.dumps({**found, "memory_mib": most // 1024, "count": total}))
        assert total > 0
        assert most <= MEMORY_KIB
        if kind == "handshakes":
            seconds = ROUNDS * (WINDOW_S + 2)
            assert total / seconds >= HANDSHAKES_S, f"only {total / seconds:.0f} a second were tried"
            assert statistics.median(busy) <= HANDSHAKES_P99_US, found
            if times > TIMES:
                # Known fault: one thread runs both handshakes and requests. A request takes several turns of the loop,
                # and each turn includes a handshake, which takes about as long as a whole request without the flood.
                pytest.xfail(f"{times:.1f} times the latency: requests wait for the handshakes of their thread")
        assert times <= TIMES, found
