"""Draining a node moves its replicas without a gap, keeps data in place, and does not wait for a dead machine."""

import json
import os
import signal
import threading

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.specs import deployment, service
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(240)]

VOLUME = [{"name": "data", "target": "/data"}]


def slow_web(**more: object) -> dict[str, object]:
    """Return a web service that starts to listen 4 s after its start."""
    start = {"entrypoint": ["sh", "-c"], "args": ["sleep 4; exec httpd -f -p 8080 -h /www"]}
    return service("web:v1", command=start, **more)


def deploy_on(cluster: Cluster, text: str) -> None:
    """Deploy while only the worker accepts replicas."""
    cluster.server.zlayer("node", "cordon")
    cluster.server.deploy(text)
    cluster.server.zlayer("node", "undrain")


def switch_off(machine: Machine) -> None:
    """Disconnect the machine and kill its control process. Its containers keep running."""
    machine.inside("ip", "link", "set", "lan0", "down")
    machine.kill_server()
    pid = machine.data / "member" / "etcd.pid"
    if pid.exists():
        os.kill(int(pid.read_text()), signal.SIGKILL)


def nodes_of(server: Machine, name: str) -> set[str]:
    """Return the nodes of a service's ready replicas."""
    return {replica["node"] for replica in server.replicas(name) if replica["is_ready"]}


def test_no_request_fails_while_a_node_is_drained_and_removed() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        deploy_on(cluster, deployment("shop", web=slow_web(replicas=2)))
        with steady_load(server, rps=10) as load:
            done = server.zlayer("node", "drain", "node-2")
            assert nodes_of(server, "shop/web") == {"node-1"}
            assert "shop/web/1: ready on node-1; leaves node-2" in done.stderr
            server.zlayer("node", "undrain", "node-2")
            server.zlayer("node", "drain", "node-1", "--timeout", "1m")
            assert nodes_of(server, "shop/web") == {"node-2"}
            server.zlayer("node", "undrain")
            server.zlayer("node", "rm", "node-2", "--yes")
            assert nodes_of(server, "shop/web") == {"node-1"}
        assert (load.failed, load.sent > 100) == (0, True)


def test_a_replica_without_a_ready_successor_serves_until_the_drain_is_forced() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        only_there = "ip -4 address | grep -q 10.200.2. || exit 3; exec httpd -f -p 8080 -h /www"
        start = {"entrypoint": ["sh", "-c"], "args": [only_there]}
        deploy_on(cluster, deployment("shop", web=service("web:v1", command=start)))
        late = server.zlayer("node", "drain", "node-2", "--timeout", "5s", check=False)
        assert late.returncode == 124
        assert "shop/web/1 serves until its successor on node-1 is ready" in late.stderr
        assert server.get()[0] == 200
        server.zlayer("node", "drain", "node-2", "--force")
        assert nodes_of(server, "shop/web") == set()


def test_drain_names_replicas_that_wait_for_their_data_and_the_command_that_returns_them() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        deploy_on(cluster, deployment("shop", db=service(endpoints=[], health={}, volumes=VOLUME)))
        done = server.zlayer("node", "drain", "node-2")
        told = "shop/db/1: stops now; its volume `data` is on node-2 (back after `zlayer node undrain node-2`)"
        assert told in done.stderr
        server.wait(
            lambda: "zlayer node undrain node-2" in server.zlayer("why", "shop/db", check=False).stdout, "the hint"
        )


def test_draining_a_dead_node_finishes_when_the_node_is_lost() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        server.deploy(deployment("shop", web=service(replicas=4)))
        switch_off(cluster.workers[0])
        told = server.zlayer("node", "rm", "node-2", "--yes", "--timeout", "75s", check=False, timeout_s=120)
        assert "node-2: the node does not report" in told.stderr
        assert "zlayer node rm node-2 --force" in told.stderr
        assert told.returncode == 1


def test_each_of_two_concurrent_scale_commands_reports_what_runs() -> None:
    with cluster_of(1) as cluster:
        cluster.start()
        server = cluster.server
        server.deploy(deployment("shop", web=service(replicas=4)))
        told: dict[int, str] = {}

        def scale(count: int) -> None:
            told[count] = server.zlayer("scale", "shop/web", str(count), check=False).stdout

        typing = [threading.Thread(target=scale, args=(count,)) for count in (5, 3)]
        for one in typing:
            one.start()
        for one in typing:
            one.join()
        runs = len(server.addresses("shop/web"))
        assert all(f"{runs} replicas run" in text for text in told.values()), json.dumps(told)
