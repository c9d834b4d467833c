"""Links between nodes that break, and nodes whose address changes, while the machines keep running."""

import signal

import pytest
from rig.cluster import Machine, cluster_of

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


def node_state(machine: Machine, node: str) -> str:
    return next(one["state"] for one in machine.json("node", "ls") if one["name"] == node)


def followed_server(worker: Machine) -> str:
    """Return the address of the server that the worker follows."""
    server: str = worker.json("get", "node")["servers"][0]
    return server.rpartition(":")[0]


def may_fail(machine: Machine) -> int:
    count: int = machine.cluster_status()["may_fail"]
    return count


def hosts(machine: Machine) -> set[str]:
    """Return the addresses of the servers that this machine reports."""
    return {server["host"] for server in machine.cluster_status()["servers"]}


def move(machine: Machine, address: str) -> None:
    """Give the machine another address, as DHCP does."""
    machine.inside("sh", "-c", f"ip addr flush dev lan0 scope global; ip addr add {address}/24 dev lan0")


def test_a_partition_between_servers_disconnects_no_worker() -> None:
    """The worker's server loses the other servers; the worker still reaches them."""
    with cluster_of(4) as cluster:
        cluster.start_servers(3)
        *servers, worker = cluster.machines
        servers[0].wait(lambda: may_fail(servers[0]) == 1, "three to vote")
        [cut] = (server for server in servers if server.address == followed_server(worker))
        others = [server for server in servers if server is not cut]
        for one in others:
            cut.inside("ip", "route", "add", "blackhole", f"{one.address}/32")
        worker.wait(
            lambda: followed_server(worker) in {server.address for server in others}, "it to follow another server"
        )
        assert node_state(others[0], "node-4") != "lost"
        others[0].wait(lambda: node_state(others[0], "node-4") == "ready", "its reports to arrive")


def test_a_worker_finds_a_server_whose_address_changed() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, worker = cluster.machines
        move(server, "198.51.100.33")
        worker.wait(lambda: followed_server(worker) != server.address, "the link to break", 60)
        # The node is also `ready` until its earlier lease ends
        server.wait(
            lambda: (worker.api_checks()["server"], node_state(server, "node-2")) == ("ok", "ready"),
            "its reports to arrive",
            60,
        )


def test_a_server_votes_again_after_its_address_changed() -> None:
    """The address changes once while the server is off, and once while it runs."""
    with cluster_of(3) as cluster:
        cluster.start_servers(3)
        first, _, third = cluster.machines
        first.wait(lambda: may_fail(first) == 1, "three to vote")
        third.stop_server()
        third.end_etcd(signal.SIGTERM)
        move(third, "198.51.100.33")
        first.wait(lambda: may_fail(first) == 0, "its silence")
        third.extra = []
        third.start(ready=False)
        first.wait(lambda: may_fail(first) == 1, "three to vote again", 45)
        assert "198.51.100.33" in hosts(first)
        move(third, "198.51.100.34")
        first.wait(lambda: "198.51.100.34" in hosts(first) and may_fail(first) == 1, "the next address", 45)


def test_servers_that_all_changed_addresses_restart_from_one_of_them() -> None:
    with cluster_of(2) as cluster:
        cluster.start_servers(2)
        for machine in cluster.machines:
            machine.stop_server()
            machine.end_etcd(signal.SIGTERM)
            machine.address = f"198.51.100.3{machine.number}"
            machine.extra = ["--advertise", machine.address]
            move(machine, machine.address)
        first, second = cluster.machines
        forced = first.run_on_machine("cluster", "force-leader", "--yes")
        assert forced.returncode == 0, forced.stderr
        first.start()
        first.wait(lambda: hosts(first) == {first.address}, "its address")
        first.zlayer("node", "rm", "node-2", "--yes", "--force")
        token = cluster.token("--server")
        second.join_with(token, "--server", "--advertise", second.address)
        second.wait(second._is_ready, "the second")
        first.wait(lambda: hosts(first) == {first.address, second.address}, "both")
