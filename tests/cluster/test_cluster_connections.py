"""Connections between containers on two nodes: isolation, moves, lost nodes, and the upgrade from a release whose proxy
listened on the containers' own ports."""

import time
from pathlib import Path

import pytest
from rig.cluster import Machine, cluster_of
from rig.connections import Counts, ask_line, client, ports, seen_from_container, server
from rig.earlier_release import ROOT, earlier_release
from rig.specs import deployment, endpoint, service

from zlayer.model.network import UNTRUSTED_ADDRESS

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1500)]
DATA = [{"name": "data", "target": "/data"}]


def on(machine: Machine) -> dict[str, object]:
    return {"nodes": [machine.name]}


def wait_for_former_listeners(machine: Machine) -> None:
    """Wait until the supervisor has left the containers' port 7000. That of HTTP stays while its client is connected,
    and that of UDP until the former worker exits."""
    supervisor = f"pid={machine.json('proxy', 'status')['keeper']['pid']},"
    machine.wait(lambda: supervisor not in machine.inside("ss", "-Hltnp", "sport = 7000"), "the listeners' end")


def test_addresses_and_isolation_across_nodes() -> None:
    with cluster_of(2) as cluster:
        first, second = cluster.machines
        cluster.start()
        wait = {"steps": [{"id": "db", "uses": "init.wait_tcp", "with": {"host": "db", "port": 7000}}]}
        done = first.deploy(
            deployment(
                "shop",
                db=server(placement=on(second), endpoints=ports(expose="public")),
                opened=server(placement=on(second), endpoints=ports(expose="cluster")),
                app=service(endpoints=[], placement=on(first), init=wait),
            )
        )
        assert f"appear as {UNTRUSTED_ADDRESS}" in done.stderr
        first.deploy(deployment("other", app=service(endpoints=[], placement=on(first))))
        (app,), (other,), (opened,) = map(first.addresses, ("shop/app", "other/app", "shop/opened"))
        db = first.json("get", "replicas", "shop/db")["endpoints"][0]["address"].rpartition(":")[0]
        assert seen_from_container(first, "shop/app", "db", 7000) == app
        assert seen_from_container(first, "other/app", "opened.shop.zlayer.internal", 7000) == other
        assert seen_from_container(first, "other/app", db, 7000) == "ConnectionRefusedError"
        assert seen_from_container(first, "other/app", opened, 7000, wait_s=1) == "TimeoutError"
        with first.space.connect(second.address, 7000) as local, second.space.connect(first.address, 7000) as remote:
            assert (ask_line(local)[0], ask_line(remote)[0]) == (first.address, UNTRUSTED_ADDRESS)


def test_no_new_connection_fails_while_a_volume_moves() -> None:
    with cluster_of(2) as cluster:
        first, second = cluster.machines
        cluster.start()
        first.deploy(deployment("shop", db=server(volumes=DATA), app=client("new:db:7000", placement=on(first))))
        counts = Counts(first, "shop/app")
        for _ in range(2):
            (target,) = {first.name, second.name} - {first.replicas("shop/db")[0]["node"]}
            first.zlayer("volume", "move", "shop/data", target, timeout_s=300)
            counts.wait_to_see("new:db:7000", counts.address)
        assert counts.failures() == {}


def test_waiting_clients_get_an_error_when_their_servers_node_is_given_up() -> None:
    with cluster_of(2) as cluster:
        first, second = cluster.machines
        cluster.start()
        logged = [{"name": "tcp", "protocol": "tcp", "port": 7000, "limits": {"max_connections": 100}}]
        targets = ("waits:db:7000", "waits:proxied:7000")
        first.deploy(
            deployment(
                "shop",
                db=server(volumes=DATA, placement=on(second)),
                proxied=server(endpoints=logged, placement=on(second)),
                app=client(*targets, placement=on(first)),
            )
        )
        counts = Counts(first, "shop/app")
        for target in targets:
            counts.wait_to_see(target, "10.200.")
        second.inside("ip", "link", "set", "lan0", "down")
        first.wait(lambda: first.node_states()[second.name] == "lost", "the loss of the node", 60)
        lost_at = time.monotonic()
        first.wait(lambda: counts.failures().keys() == set(targets), "errors for both clients")
        print(f"errors after {time.monotonic() - lost_at:.1f} s")


def test_no_connection_fails_in_an_upgrade_from_a_release_without_private_ports(tmp_path: Path) -> None:
    old = earlier_release(tmp_path, "d4f9d75b")
    with cluster_of(2) as cluster:
        first, second = cluster.machines
        first.program = second.program = old
        cluster.start()
        services = {}
        for name, machine in (("a", first), ("b", second)):
            public = ports(expose="public", listen=7000 + machine.number)
            services[f"db-{name}"] = server(placement=on(machine), endpoints=public)
            services[f"web-{name}"] = service(placement=on(machine), endpoints=endpoint(expose="internal"))
        targets = [f"{kind}:db-{name}:7000" for name in "ab" for kind in ("new", "open", "udp")]
        targets += [f"http:web-{name}:8080" for name in "ab"]
        apps = {f"app-{machine.number}": client(*targets, placement=on(machine)) for machine in cluster.machines}
        first.deploy(deployment("shop", **services, **apps))
        counts = [Counts(machine, f"shop/app-{machine.number}", first) for machine in cluster.machines]
        before = {name: first.replicas(f"shop/{name}")[0]["pid"] for name in (*services, *apps)}
        for machine, own, name in zip(cluster.machines, counts, "ab", strict=True):
            machine.stop_server()
            machine.program = ROOT
            machine.start()
            own.wait_to_see(f"new:db-{name}:7000", own.address)
            wait_for_former_listeners(machine)
            assert [each.failures() for each in counts] == [{}, {}]
        assert {target["lost"] for each in counts for target in each.read().values()} <= {0, 1, 2}  # those in transit
        counts[0].wait_to_see("new:db-b:7000", counts[0].address)
        with first.space.connect(second.address, 7002) as connection:
            assert ask_line(connection)[0] == first.address
        assert {name: first.replicas(f"shop/{name}")[0]["pid"] for name in before} == before
