"""The life of a machine in a cluster: joined, drained, removed, refused, and joined again."""

from pathlib import Path

import pytest
from rig.cluster import Cluster, cluster_of
from rig.data.database import spec, write_image
from rig.specs import deployment, service

from zlayer.client.api_client import ApiClient
from zlayer.model.machine import MachineHistory

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(180)]


def columns(text: str, heading: str) -> set[str]:
    """Return the cells below a heading of the first table that has it."""
    lines = text.splitlines()
    at = next(index for index, line in enumerate(lines) if heading in line.split())
    start = lines[at].index(heading)
    rows = lines[at + 1 :]
    end = next((index for index, line in enumerate(rows) if not line), len(rows))
    return {line[start:].split()[0] for line in rows[:end]}


def test_a_removed_machine_is_refused_until_it_joins_again() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, worker = cluster.server, cluster.workers[0]
        server.deploy(deployment("shop", web=service(replicas=2)))
        assert columns(server.zlayer("get", "replicas", "shop/web").stdout, "NODE") == {"node-1", "node-2"}
        assert columns(server.zlayer("status").stdout, "ROLE") == {"server", "worker"}
        history = ApiClient(str(server.socket)).get("/api/v1/node/history", MachineHistory, node="node-2")
        assert history.usage[-1] is not None
        usage = next(node["usage"] for node in server.json("node", "ls") if node["name"] == "node-2")
        assert usage["disk_total_bytes"] == history.usage[-1].disk_total_bytes
        _leave(cluster)
        worker.stop_server()
        worker.join_with(cluster.token())
        worker.wait(worker._is_ready, "the node to be ready again")
        server.wait(lambda: _state(cluster) == "ready", "the server to know it")
        worker.kill_server()
        server.wait(lambda: _state(cluster) == "unknown", "its silence to be noticed")
        refused = server.zlayer("node", "rm", "node-2", "--yes", check=False)
        assert (refused.returncode, "switch it off" in refused.stderr) == (1, True)
        server.zlayer("node", "rm", "node-2", "--yes", "--force")
        assert _state(cluster) == "none"
        assert "zlayer node rm node-2 --force" in worker.uninstall()


def test_a_replica_returns_to_the_node_that_has_its_image_declared_data(tmp_path: Path) -> None:
    text = spec(write_image(tmp_path / "database")).replace("replicas: 1", "replicas: 2")
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        server.deploy(text.replace("strategy: recreate, ", ""))

        def places() -> dict[str, str]:
            return {replica["name"]: replica["node"] for replica in server.replicas("base/db") if replica["is_ready"]}

        before = places()
        assert len(set(before.values())) == 2
        for _ in range(2):
            server.zlayer("restart", "base/db")
            assert places() == before
        for number in (1, 2):
            assert server.zlayer("logs", f"base/db/{number}").stdout.endswith("first\nrows\nold rows\n")


def _leave(cluster: Cluster) -> None:
    server, worker = cluster.server, cluster.workers[0]
    assert "node-2 removed" in server.zlayer("node", "rm", "node-2", "--yes").stdout
    assert {replica["node"] for replica in server.replicas("shop/web") if replica["is_ready"]} == {"node-1"}
    worker.wait(lambda: "removed from the cluster" in worker.zlayer("status", check=False).stdout, "the refusal")


def _state(cluster: Cluster) -> str:
    found = [node["state"] for node in cluster.server.json("node", "ls") if node["name"] == "node-2"]
    return found[0] if found else "none"
