"""`scale: {mode: per_node}` follows the nodes of a cluster: one joins, is drained and returns."""

from pathlib import Path

import pytest
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(240)]


def nodes_of(server: Machine) -> list[str]:
    """Return the nodes of all ready replicas."""
    return sorted(replica["node"] for replica in server.replicas("shop/agent") if replica["is_ready"])


@pytest.mark.parametrize("writes", [False, True])
def test_each_node_has_one_replica_also_a_node_that_joins_later(tmp_path: Path, writes: bool) -> None:
    volumes = [{"host": str(tmp_path), "target": "/data", "read_only": not writes}]
    with cluster_of(3) as cluster:
        server, second, third = cluster.machines
        for machine in cluster.machines:
            (machine.config / "config.yaml").write_text(f"allow_host_path: [{tmp_path}]\n")
        server.start()
        second.join_with(cluster.token())
        second.wait(second._is_ready, "the second node")
        agent = service(scale={"mode": "per_node"}, volumes=volumes)
        server.deploy(deployment("shop", agent=agent))
        server.wait(lambda: nodes_of(server) == ["node-1", "node-2"], "both nodes")
        third.join_with(cluster.token())
        server.wait(lambda: nodes_of(server) == ["node-1", "node-2", "node-3"], "the third node")
        server.zlayer("node", "drain", "node-2")
        server.wait(lambda: nodes_of(server) == ["node-1", "node-3"], "the others")
        before = {replica["pid"] for replica in server.replicas("shop/agent")}
        server.zlayer("node", "undrain", "node-2")
        server.wait(lambda: nodes_of(server) == ["node-1", "node-2", "node-3"], "all nodes")
        assert before < {replica["pid"] for replica in server.replicas("shop/agent")}
        server.deploy(deployment("shop", agent=agent | {"env": {"ROLL": "2"}}))
        assert nodes_of(server) == ["node-1", "node-2", "node-3"]
        refused = server.zlayer("scale", "shop/agent", "5", check=False)
        assert "one replica per node" in refused.stderr
        server.zlayer("stop", "shop/agent")
        server.zlayer("start", "shop/agent")
        server.wait(lambda: len(nodes_of(server)) == 3, "all nodes again")
