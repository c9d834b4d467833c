"""Machines arrive, are drained and leave, and `cluster status` says what depends on each."""

from pathlib import Path

import pytest
from rig.cluster import Machine, cluster_of
from rig.control.name_server import ZONE, NameServer
from rig.data.image_copies import deploy_uploaded_cron, hold_image_copies
from rig.data.postgres import write_postgres_image
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

HOST = f"app.{ZONE}"
READY = "/.zlayer/ready"


def predict(server: Machine, name: str) -> dict[str, str]:
    return {one["subject"]: f"{one['text']} | {one['fix']}" for one in server.cluster_status()["dependents"][name]}


def database(folder: Path, **standby: bool) -> dict[str, object]:
    return {
        "image": {"name": write_postgres_image(folder)},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": "/data"}],
        "backup": {"schedule": "never"},
        "standby": standby,
    }


def drop(machine: Machine, match: str) -> None:
    machine.inside("nft", f"table inet closed {{ chain in {{ type filter hook input priority 0; {match} drop; }}; }}")


def test_a_node_gets_work_and_visitors_between_its_arrival_and_its_drain() -> None:
    with cluster_of(2) as cluster, NameServer(cluster.server.space.enter) as names:
        server, worker = cluster.machines
        server.start()
        (hosts := server.base / "hosts").write_text(f"127.0.0.1 localhost\n{server.address} files.test\n")
        server.inside("mount", "--bind", str(hosts), "/etc/hosts")
        server.zlayer("dns", "add", ZONE, "--provider", "rfc2136", "--server", names.address, piped=names.key_text())
        web = service("web:v1", replicas=2, endpoints=endpoint(host=HOST, dns="auto"))
        files = service("web:v1", volumes=[{"name": "up", "target": "/up"}], endpoints=endpoint(host="files.test"))
        server.deploy(deployment("shop", web=web, files=files))

        drop(worker, "udp dport 51420")
        worker.join_with(cluster.token())
        worker.wait(lambda: worker.try_get(READY), "its proxy")
        assert worker.try_get(READY) == 503
        server.wait(lambda: server.node_states()["node-2"] == "behind", "its first report")
        server.zlayer("scale", "shop/web", "3")
        assert {one["node"] for one in server.replicas("shop/web")} == {"node-1"}
        worker.inside("nft", "delete table inet closed")
        worker.wait(lambda: worker.try_get(READY) == 200 and server.node_states()["node-2"] == "ready", "its arrival")

        said = predict(server, "node-1")
        assert "zlayer restart shop/web" in said["shop/web"]
        assert "is down until the node returns; it has no backup" in said["shop/files"]
        assert "is unreachable: it points only here | dns: auto" in said["files.test"]
        assert "nothing stops" in server.zlayer("cluster", "status").stdout
        server.zlayer("restart", "shop/web")
        assert "shop/web" not in predict(server, "node-1") | predict(server, "node-2")

        drained = server.zlayer("node", "drain", "node-1", "--timeout", "50s").stderr
        assert "the TTL ends at" in drained
        assert "warning: while node-1 is off, files.test is unreachable" in drained
        assert names.addresses(HOST) == {worker.address}
        assert [server.try_get(READY), server.try_get("/.zlayer/health"), server.get(host=HOST)[0]] == [503, 200, 200]
        server.zlayer("node", "undrain", "node-1")
        server.wait(lambda: names.addresses(HOST) == {server.address, worker.address}, "its address")
        server.wait(lambda: server.try_get(READY) == 200, "its readiness")


def test_a_server_joins_over_the_private_network_and_replaces_the_first() -> None:
    with cluster_of(2) as cluster:
        first, second = cluster.machines
        for machine in cluster.machines:
            machine.inside("ip", "address", "add", f"10.0.0.{machine.number}/24", "dev", "lan0")
            machine.inside("ip", "route", "replace", "default", "dev", "lan0")
            machine.extra = []
        first.start()
        first.stop_server()
        assert first.address in first.run_on_machine("cluster", "init").stdout
        first.start()
        first.deploy(deployment("shop", web=service("web:v1")))
        deploy_uploaded_cron(first)
        gate = hold_image_copies(second)
        token = cluster.token("--server")
        for closed in cluster.machines:
            drop(closed, "iifname lan0 tcp dport 3673")
            refused = second.run_on_machine("join", "--server", token, "--name", second.name)
            assert (refused.returncode, "3673/tcp" in refused.stderr) == (1, True), refused
            assert [one["host"] for one in first.cluster_status()["servers"]] == [first.address]
            closed.inside("nft", "delete table inet closed")
        for machine in cluster.machines:  # the API's port stays open, as for CI jobs
            drop(machine, "iifname lan0 ip saddr 198.51.100.0/24 th dport { 3670, 3672, 3673, 51420 }")
        second.join_with(token, "--server")
        first.wait(lambda: first.node_states()["node-2"] == "ready", "the second server", 60)
        assert [one["host"] for one in first.cluster_status()["servers"]] == ["10.0.0.1", "10.0.0.2"]

        first.zlayer("node", "drain", "node-1", "--timeout", "0s")
        first.wait(lambda: not first.json("node", "describe", "node-1")["replicas"], "the drain", 60)
        refused = first.zlayer("node", "rm", "node-1", "--yes", "--timeout", "2s", check=False)
        assert (refused.returncode, "only node-1 has the image of office/bills" in refused.stderr) == (1, True), refused
        gate.touch()
        first.zlayer("node", "rm", "node-1", "--yes")
        first.unplug()
        second.wait(lambda: second.zlayer("scale", "shop/web", "2", check=False).returncode == 0, "a change")
        assert [(one["name"], one["state"]) for one in second.cluster_status()["servers"]] == [("node-2", "votes")]
        assert "all paid" in second.zlayer("job", "run", "office/bills", "--wait", timeout_s=120).stdout


def test_a_drain_keeps_the_database_until_its_standby_can_take_over(tmp_path: Path) -> None:
    sql = ("exec", "shop/db", "--", "psql", "-qtAc")
    with cluster_of(2) as cluster:
        server, worker = cluster.machines
        cluster.start()
        server.zlayer("node", "cordon", "node-2")
        server.deploy(deployment("shop", db=database(tmp_path, synchronous=False)))
        started = server.zlayer(*sql, "select pg_postmaster_start_time()").stdout
        worker.stop_server()
        server.zlayer("node", "undrain", "node-2")
        waited = server.zlayer("node", "drain", "node-1", "--yes", "--timeout", "5s", check=False)
        assert (waited.returncode, "its standby cannot take over yet" in waited.stderr) == (124, True), waited
        server.zlayer(*sql, "create table starts as select pg_postmaster_start_time()")
        worker.start()
        server.zlayer("node", "drain", "node-1", "--yes", timeout_s=330)
        assert [one["node"] for one in server.replicas("shop/db")] == ["node-2"]
        assert server.zlayer(*sql, "table starts").stdout == started


@pytest.mark.long
def test_three_servers_with_a_database_shrink_to_one(tmp_path: Path) -> None:
    with cluster_of(3) as cluster:
        cluster.start_servers(3)
        machines, server = {machine.name: machine for machine in cluster.machines}, cluster.server
        server.deploy(deployment("shop", db=database(tmp_path, synchronous=True)))
        server.zlayer("exec", "shop/db", "--", "psql", "-c", "create table orders as select 7 as n")
        for leaving in ("shop/db", "shop-db-standby/db"):
            server.wait(lambda at=server: " behind" in at.zlayer("status", check=False).stdout, "the standby", 60)
            removed = machines.pop(server.replicas(leaving)[0]["node"])
            server = next(iter(machines.values()))
            server.zlayer("node", "rm", removed.name, "--yes", timeout_s=330)
            removed.unplug()
        server.wait(lambda: server.zlayer("restart", "shop/db", check=False).returncode == 0, "a change")
        assert (
            server.zlayer("exec", "shop/db", "--", "psql", "-qtAc", "update orders set n = 8 returning 1").stdout
            == "1\n"
        )
