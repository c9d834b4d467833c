"""The time to recover after a process is killed or a node is lost."""

import contextlib
import json
import os
import signal
import time
from collections.abc import Callable, Iterator

from rig.cluster import cluster_of
from rig.control.name_server import ZONE, NameServer
from rig.failover import measure_failover_s, wait_for_all
from rig.instance import Instance
from rig.specs import deployment, service
from rig.waiting import wait_until

from benchmarks.plan import Plan

REST_S = 3.0  # a process that dies soon after its start is restarted with a delay
HOST = f"app.{ZONE}"


@contextlib.contextmanager
def open_proxy(role: str, plan: Plan) -> Iterator[Callable[[], float]]:
    """Milliseconds from the kill of the data plane's `worker` or `keeper` until a request is answered."""

    def perform() -> float:
        time.sleep(REST_S)
        pid, begun = node.dataplane_pid(role), time.monotonic()
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: node.try_get("/") == 200, "an answer")
        return 1e3 * (time.monotonic() - begun)

    with _serving_node() as node:
        yield perform


@contextlib.contextmanager
def open_control(plan: Plan) -> Iterator[Callable[[], float]]:
    """Seconds from the start of `zlayer serve` until it reports a replica that was killed while it did not run."""

    def perform() -> float:
        node.deploy(deployment("lab", web=service(endpoints=[])))
        (replica,) = node.replicas("lab/web")
        node.kill_server()
        os.kill(replica["pid"], signal.SIGKILL)
        begun = time.monotonic()
        node.start(ready=False, warm=False)
        node.wait(lambda: _read_exit_code(node) == 128 + signal.SIGKILL, "the replica's exit in the status")
        took_s = time.monotonic() - begun
        node.zlayer("down", "lab")
        return took_s

    with _serving_node() as node:
        yield perform


@contextlib.contextmanager
def open_leader(plan: Plan) -> Iterator[Callable[[], float]]:
    """Seconds from the kill of the leader of three servers until its successor creates a replica."""
    with cluster_of(3) as cluster:
        cluster.start_servers(3)
        wait_for_all(cluster.server)
        cluster.server.deploy(deployment("shop", web=service(replicas=3)))
        yield lambda: measure_failover_s(cluster, "shop/web")


@contextlib.contextmanager
def open_dns(plan: Plan) -> Iterator[Callable[[], float]]:
    """Seconds from the loss of a node until its address is removed. Each round has a new cluster, because an address
    returns only after minutes."""

    def perform() -> float:
        with cluster_of(2) as cluster, NameServer(cluster.server.space.enter) as names:
            server, worker = cluster.machines
            cluster.start()
            server.zlayer(
                "dns", "add", ZONE, "--provider", "rfc2136", "--server", names.address, piped=names.key_text()
            )
            public = {"name": "web", "protocol": "http", "port": 8080, "expose": "public", "dns": "auto", "host": HOST}
            server.deploy(deployment("shop", web=service("web:v1", endpoints=[public])))
            server.wait(lambda: names.addresses(HOST) == {server.address, worker.address}, "records of both nodes")
            worker.unplug()
            begun = time.monotonic()
            server.wait(lambda: names.addresses(HOST) == {server.address}, "the removal of the lost node")
            return time.monotonic() - begun

    yield perform


@contextlib.contextmanager
def _serving_node() -> Iterator[Instance]:
    with Instance() as node:
        node.start(warm=False)
        node.deploy(deployment("shop", web=service("web:v1")))
        yield node


def _read_exit_code(node: Instance) -> int | None:
    """Return the last exit code of lab/web; None also while the API does not answer."""
    with contextlib.suppress(OSError):
        answer = node.api("GET", "/api/v1/deployments/lab/status")
        if answer.status == 200:
            return json.loads(answer.body)["services"][0]["instances"][0]["exit_code"]
    return None
