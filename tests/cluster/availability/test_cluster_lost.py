"""A server and the node of its database are both lost; a node is cut off from all others."""

import asyncio
from pathlib import Path

import pytest
from histories.failover.real import real_world
from histories.failover.rules import settle
from histories.failover.steps import History
from rig.cluster import cluster_of
from rig.data.postgres import write_postgres_image
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]


@pytest.mark.parametrize("has_survivor", [False, pytest.param(True, marks=pytest.mark.long)])
def test_a_recovery_takes_a_surviving_standby_or_else_the_backup(tmp_path: Path, has_survivor: bool) -> None:
    image, key, target = write_postgres_image(tmp_path / "image"), tmp_path / "key", tmp_path / "nas"
    db = {
        "image": {"name": image},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": "/data"}],
        "backup": {"schedule": "never"},
        "standby": {"synchronous": False},
    }
    sql = ("exec", "shop/db", "--", "psql", "-qtAc")
    with cluster_of(4) as cluster:
        server, *workers, new = cluster.machines
        cluster.workers = workers
        cluster.start()
        server.add_target("nas", str(target))
        key.write_text(next(word for word in server.zlayer("backup", "key").stdout.split() if word.startswith("zlr")))
        server.zlayer("node", "cordon")
        server.deploy(deployment("shop", db=db))
        server.wait(lambda: " behind" in server.zlayer("status", check=False).stdout, "the standby", 60)
        server.zlayer(*sql, "create table orders as select 1 as n")
        server.zlayer("backup", "create", "shop/db")
        server.zlayer(*sql, "insert into orders values (2)")
        home, other = sorted(workers, key=lambda one: one.name != server.replicas("shop/db")[0]["node"])
        (uploads := tmp_path / "uploads").mkdir()
        (uploads / "bill").write_text("paid")
        for machine in (server, home):
            server.zlayer("node", "label", machine.name, "uploads=yes")
        mount = {"volumes": [{"host": str(uploads), "target": "/up"}], "backup": {"schedule": "never"}}
        site = deployment("site", files=service("web:v1", placement={"node_selector": {"uploads": "yes"}}, **mount))
        server.zlayer("deploy", str(server.spec_file(site)), "--allow-machine", timeout_s=150)
        server.zlayer("node", "undrain")
        server.zlayer("backup", "create", "site/files")
        server.zlayer("backup", "create", "-o", str(state := tmp_path / "state"))
        for machine in (server, home, *[other] * (not has_survivor)):
            machine.unplug()
            machine.kill_server()
        (uploads / "bill").unlink()

        new.inside("ip", "address", "add", f"{server.address}/24", "dev", "lan0")
        other.inside("ip", "neighbour", "flush", "all")
        new.name, new.extra = server.name, server.extra
        options = ("--key-file", str(key), "--config-dir", str(new.config), "--yes")
        restored = new.run_on_machine("backup", "restore", str(state), *options)
        assert restored.returncode == 0, restored.stderr
        new.start()
        assert new.zlayer("restore", "--all", check=False).returncode == 1
        new.zlayer("node", "rm", home.name, "--force", "--yes")
        assert "site/files stays stopped until its data is restored" in new.zlayer("status", check=False).stdout
        if has_survivor:
            other.wait(lambda: other.zlayer("node", "confirm", check=False).returncode == 0, "the restored state", 60)
            new.wait(lambda: new.node_states()[other.name] == "ready", "the survivor")
            new.zlayer("node", "label", other.name, "uploads=yes")
            new.zlayer("node", "label", new.name, "uploads-")
        else:
            refused = new.zlayer("restore", "--all", check=False, timeout_s=300)
            assert (refused.returncode, f"zlayer node rm {other.name} --force" in refused.stderr) == (1, True), refused
            new.zlayer("node", "rm", other.name, "--force", "--yes")
        refused, heir = new.zlayer("restore", "--all", check=False, timeout_s=300), other if has_survivor else new
        assert (refused.returncode, f"{heir.name} does not allow the folder" in refused.stderr) == (1, True), refused
        heir.stop_server()
        heir.extra = [*heir.extra, "--allow-host-path", str(uploads)]
        heir.start()
        new.zlayer("restore", "--all", timeout_s=300)
        assert new.zlayer(*sql, "select count(*) from orders").stdout == f"{1 + has_survivor}\n"
        assert new.zlayer("exec", "site/files", "--", "cat", "/up/bill").stdout == "paid"
        if has_survivor:  # all machines of this test see the folder, so only its record shows where the files went
            homes = [one["node"] for one in new.json("volume", "ls") if one["name"].startswith("site/")]
            assert homes == [one["node"] for one in new.replicas("site/files") if one["is_ready"]] == [other.name]


@pytest.mark.long
def test_only_the_node_that_has_fenced_a_database_turns_visitors_away() -> None:
    with real_world(History("two workers", True, ())) as world:
        # A cut-off node without a site turns visitors away in any case
        world.machines["node-1"].deploy(deployment("site", web=service("web:v1", 3, placement={"max_per_node": 1})))
        roles = asyncio.run(settle(world))[0].roles
        primary, standby = (world.machines[roles[role]] for role in ("primary", "standby"))
        for machine in (standby, primary):
            asyncio.run(world.isolate(machine.name))
        primary.wait(lambda: primary.try_get("/.zlayer/ready") == 503, "the fence", 60)
        assert [standby.try_get("/.zlayer/ready"), primary.try_get("/.zlayer/health")] == [200, 200]
        asyncio.run(world.repair(""))
        primary.wait(lambda: primary.try_get("/.zlayer/ready") == 200, "its return", 60)
