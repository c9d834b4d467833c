"""`dns: auto`: the records on a real name server follow the nodes that answer."""

import pytest
from rig.cluster import Cluster, cluster_of
from rig.control.name_server import ZONE, NameServer
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

NEW, OLD = f"app.{ZONE}", f"www.{ZONE}"  # the name server has an address of OLD that zlayer did not write


@pytest.mark.long
def test_records_follow_the_nodes_that_answer() -> None:
    with cluster_of(2) as cluster:
        server, worker = cluster.machines
        with NameServer(server.space.enter) as names:
            cluster.start()
            endpoint = {"name": "web", "protocol": "http", "port": 8080, "expose": "public", "dns": "auto"}
            shop = deployment("shop", web=service("web:v1", endpoints=[{**endpoint, "host": [NEW, OLD]}]))
            refused = server.deploy(shop, check=False)
            assert refused.returncode == 1
            assert "zlayer dns add" in refused.stdout + refused.stderr
            add = ("dns", "add", ZONE, "--provider", "rfc2136", "--server", names.address)
            server.zlayer(*add, piped=names.key_text())
            deployed = server.deploy(shop)
            both = {server.address, worker.address}
            server.wait(lambda: names.addresses(NEW) == both, "records of both nodes")

            assert f"zlayer dns adopt {OLD}" in server.zlayer("dns", "ls").stdout
            assert f"warning: services.web: {OLD} has DNS records" in deployed.stderr
            assert f"zlayer dns adopt {OLD}" in server.zlayer("why", f"http://{OLD}:8080/", check=False).stdout
            assert names.addresses(OLD) == {"127.0.0.1"}
            server.zlayer("dns", "adopt", OLD, "--yes")
            server.wait(lambda: names.addresses(OLD) == both, "the replaced records")

            worker.unplug()
            server.wait(lambda: names.addresses(NEW) == {server.address}, "the removal of the dead node", 60)
            server.wait(lambda: names.addresses(OLD) == {server.address}, "the same for the other host")
            assert "does not answer" in server.zlayer("events").stdout


@pytest.mark.long
def test_another_server_removes_the_address_of_the_dead_leader() -> None:
    with cluster_of(4) as machines:
        *servers, other = machines.machines
        cluster = Cluster(servers)
        with NameServer(other.space.enter, other.address) as names:
            cluster.start_servers(3)
            endpoint = {"name": "web", "protocol": "http", "port": 8080, "expose": "public", "dns": "auto", "host": NEW}
            add = ("dns", "add", ZONE, "--provider", "rfc2136", "--server", names.address)
            servers[0].zlayer(*add, piped=names.key_text())
            servers[0].deploy(deployment("shop", web=service("web:v1", endpoints=[endpoint])))
            all_addresses = {server.address for server in servers}
            servers[0].wait(lambda: names.addresses(NEW) == all_addresses, "records of all nodes")
            servers[0].wait(lambda: servers[0].cluster_status()["may_fail"] == 1, "one server to be replaceable", 60)
            leader = next(node["name"] for node in servers[0].json("node", "ls") if node["is_leader"])
            dead = next(server for server in servers if server.name == leader)
            dead.unplug()
            dead.wait(lambda: names.addresses(NEW) == all_addresses - {dead.address}, "the removal", 90)
