"""Containers without their own network on several machines: requests from other nodes reach them, and a service follows
the one whose network it uses."""

import pytest
from rig.cluster import Machine, cluster_of
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(240)]


def httpd(port: int, **more: object) -> dict[str, object]:
    """Return a web server on this port."""
    return service(
        "web:v1",
        command={"entrypoint": ["httpd"], "args": ["-f", "-p", str(port), "-h", "/www"]},
        health={"interval": "200ms", "check": {"type": "tcp", "port": port}},
        endpoints=endpoint(port=port),
        **more,
    )


def places(server: Machine, name: str) -> list[tuple[str, str]]:
    """Return node and address of the ready replicas."""
    return sorted((one["node"], one["address4"]) for one in server.replicas(name) if one["is_ready"])


def test_a_container_in_its_nodes_network_is_reached_from_other_nodes() -> None:
    with cluster_of(2) as cluster:
        for machine in cluster.machines:
            (machine.config / "config.yaml").write_text("allow_host_network: true\n")
        cluster.start()
        server = cluster.server
        agent = httpd(8090, network={"host": True}, placement={"nodes": ["node-2"]})
        server.deploy(deployment("home", agent=agent))
        assert [node for node, _ in places(server, "home/agent")] == ["node-2"]
        assert [machine.get()[0] for machine in cluster.machines] == [200, 200]
        del agent["placement"]
        everywhere = agent | {"scale": {"mode": "per_node"}}
        server.deploy(deployment("home", agent=everywhere))
        server.wait(lambda: len(places(server, "home/agent")) == 2, "one on each node")
        server.deploy(
            deployment("home", agent=everywhere | {"env": {"ROLL": "2"}})
        )  # the old replica holds the port until then
        assert [node for node, _ in places(server, "home/agent")] == ["node-1", "node-2"]


def test_a_service_follows_the_one_whose_network_it_uses() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        client = httpd(8091, network={"share": "vpn"})
        del client["scale"]
        server.zlayer("node", "cordon")
        server.deploy(deployment("home", vpn=service("web:v1", endpoints=[]), client=client))
        server.zlayer("node", "undrain")
        before = places(server, "home/client")
        assert before == places(server, "home/vpn")
        assert [node for node, _ in before] == ["node-2"]
        assert server.get()[0] == 200
        server.zlayer("node", "drain", "node-2")
        server.wait(lambda: [node for node, _ in places(server, "home/client")] == ["node-1"], "the move")
        assert places(server, "home/client") == places(server, "home/vpn")
        assert server.get()[0] == 200
