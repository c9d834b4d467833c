"""Containers without their own network: `network: {host: true}` and `network: {share: SERVICE}`."""

import os
import signal

import pytest
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = pytest.mark.root

HTTPD = {"entrypoint": ["httpd"], "args": ["-f", "-p", "8090", "-h", "/www"]}
CHECK = {"interval": "200ms", "check": {"type": "tcp", "port": 8090}}


def on_host(**more: object) -> dict[str, object]:
    """Return a web server on port 8090 of the node."""
    fields = {"command": HTTPD, "health": CHECK, "endpoints": endpoint(port=8090), "network": {"host": True}}
    return service("web:v1", **(fields | more))


@pytest.mark.long
def test_a_container_uses_the_nodes_network_if_the_node_allows_it(node: Instance) -> None:
    refused = node.deploy(deployment("home", hub=on_host()), check=False, timeout="10s")
    assert "allow_host_network: true" in refused.stderr
    (node.config / "config.yaml").write_text("allow_host_network: true\n")
    node.stop_server()
    node.start()
    port = node.inside("sysctl", "-n", "net.ipv4.ip_unprivileged_port_start")
    node.deploy(deployment("home", hub=on_host(), app=service("web:v1", endpoints=endpoint(expose="internal"))))
    assert node.inside("sysctl", "-n", "net.ipv4.ip_unprivileged_port_start") == port
    assert "uplink" in node.zlayer("exec", "home/hub", "--", "ls", "/sys/class/net").stdout.split()
    assert node.get()[0] == 200  # through the proxy
    ask = ("exec", "home/hub", "--", "wget", "-q", "-O", "-")
    assert node.zlayer(*ask, "http://127.0.0.1:8090/").stdout
    assert node.zlayer(*ask, "http://app:8080/").stdout  # it finds other services by name
    before = node.replicas("home/hub")[0]["pid"]
    node.kill_server()
    node.start()
    assert node.replicas("home/hub")[0]["pid"] == before
    node.deploy(deployment("home", hub=on_host(env={"ROLL": "2"})))  # the new one needs the old one's port
    assert node.replicas("home/hub")[0]["pid"] != before
    assert node.get()[0] == 200


@pytest.mark.long
def test_a_service_shares_the_network_of_another_one_also_after_its_restart(shared: Instance) -> None:
    command = {"entrypoint": ["httpd"], "args": ["-f", "-p", "8091", "-h", "/www"]}
    check = CHECK | {"check": {"type": "tcp", "port": 8091}}
    client = service("web:v1", command=command, health=check, network={"share": "vpn"}, endpoints=endpoint(port=8091))
    del client["scale"]
    vpn = service("web:v1", replicas=2, endpoints=endpoint(expose="internal"))
    shared.deploy(deployment("home", vpn=vpn, client=client))
    shared.wait(lambda: len(addresses(shared, "home/client")) == 2, "as many replicas")
    assert addresses(shared, "home/client") == addresses(shared, "home/vpn")
    ask = ("exec", "home/client/1", "--", "wget", "-q", "-O", "-", "http://127.0.0.1:8080/")
    assert shared.zlayer(*ask).stdout
    assert shared.get()[0] == 200
    first = next(replica for replica in shared.replicas("home/vpn") if replica["replica"] == 1)
    os.kill(first["pid"], signal.SIGKILL)
    shared.wait(lambda: first["address4"] not in addresses(shared, "home/client").values(), "the restart")
    shared.wait(lambda: len(addresses(shared, "home/client")) == 2, "the new network")
    assert addresses(shared, "home/client") == addresses(shared, "home/vpn")
    assert shared.zlayer(*ask).stdout
    shared.kill_server()
    shared.start()
    shared.zlayer("scale", "home/vpn", "1")
    shared.wait(lambda: len(shared.replicas("home/client")) == 1, "one replica")
    assert addresses(shared, "home/client") == addresses(shared, "home/vpn")


def addresses(node: Instance, name: str) -> dict[int, str]:
    """Return the address of each ready replica."""
    return {replica["replica"]: replica["address4"] for replica in node.replicas(name) if replica["is_ready"]}
