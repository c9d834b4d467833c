"""A PostgreSQL on a worker uploads its changes: without a server, after a move, and after its standby took over. Both
histories are restored."""

import json
from functools import partial
from pathlib import Path

import pytest
from rig.cluster import cluster_of
from rig.data.continuous import Shop, sql_without_node

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]


def test_uploads_need_no_server_and_follow_the_data(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, worker = cluster.machines
        shop = Shop(server, tmp_path)
        shop.add_target()  # all machines of the test share the folder
        server.zlayer("node", "cordon", "node-1")
        server.deploy(shop.file())
        shop.wait_until_uploaded(number=1)
        shop.runs()  # remembers the passwords
        pid = server.replicas("shop/db")[0]["pid"]

        server.stop_server()
        worker.kill_server()
        worker.start(ready=False)
        position = int(sql_without_node(pid, "create table orders ()", "select pg_current_wal_flush_lsn() - '0/0'"))
        worker.wait(lambda: shop.runs()[0].pieces[-1].end >= position, "an upload without a server", 60)
        server.start()
        server.wait(lambda: set(server.node_states().values()) <= {"ready", "cordoned"}, "the worker", 60)

        server.zlayer("node", "undrain", "node-1")
        server.zlayer("volume", "move", "shop/data", "node-1", timeout_s=600)
        assert server.replicas("shop/db")[0]["node"] == "node-1"
        shop.sql("insert into orders default values")
        shop.wait_until_uploaded(number=1)

        server.deploy(shop.file(standby={"synchronous": False}), timeout="5m")
        server.wait(lambda: b'"streaming"' in server.api("GET", "/api/v1/standbys").body, "the standby", 120)
        assert shop.slots == ["zlayer_backup_offsite", "zlayer_standby"]
        assert shop.sql("select count(*) from pg_replication_slots", service="shop-db-standby/db") == "0"
        at = shop.now
        shop.sql("insert into orders default values")
        server.zlayer("node", "drain", "node-1", timeout_s=600)
        shop.wait_until_uploaded(number=2)
        runs = shop.runs()
        assert [run.pieces[-1].timeline for run in runs] == [1, 2]
        for run in runs:
            shop.verify(run)
        assert "gap" not in {one["kind"] for one in json.loads(server.api("GET", "/api/v1/problems").body)["problems"]}

        server.zlayer("node", "undrain", "node-1")
        server.wait(lambda: b'"streaming"' in server.api("GET", "/api/v1/standbys").body, "the next standby", 120)
        later = shop.now
        for moment, rows in ((later, "2"), (at, "1")):  # the standby must not keep the rows that a restore removes
            shop.restore("--at", moment)
            assert shop.sql("select count(*) from orders") == rows
        shop.sql("create table restored ()")
        psql = ("psql", "-U", "shop", "-qAtc", "select count(*), 'restored'::regclass from orders")
        standby = partial(server.zlayer, "exec", "shop-db-standby/db", "--", *psql, check=False)
        server.wait(lambda: standby().stdout == "1|restored\n", "a standby with the restored data", 180)


def test_after_a_lost_worker_a_restore_takes_the_last_moment_that_had_data(tmp_path: Path) -> None:
    """The base names only that worker as its node, and the empty database has a newer history and dump."""
    with cluster_of(2) as cluster:
        cluster.start()
        server, worker = cluster.machines
        shop = Shop(server, tmp_path)
        shop.add_target()
        server.deploy(shop.file(placement={"nodes": ["node-2"]}))
        shop.wait_until_uploaded(number=1)
        server.zlayer("node", "cordon", "node-1")
        server.deploy(shop.file())
        server.zlayer("node", "undrain", "node-1")
        shop.sql("create table orders as select 7 n")
        shop.wait_until_uploaded(number=1)
        worker.kill_server()
        worker.simulate_reboot()
        (worker.run / "boot_id").unlink()  # `uninstall` refuses a folder that has only this file
        server.wait(
            lambda: server.zlayer("node", "rm", "node-2", "--force", "--yes", check=False).returncode == 0, "rm"
        )
        server.zlayer("volume", "release", "shop/data", "--yes")
        server.wait(lambda: len(shop.state()["spans"]) == 2, "the history of the empty database", 120)
        server.zlayer("backup", "create", "shop/db", timeout_s=300)
        shop.restore("--beside")
        assert shop.sql("select n from orders", service="shop-restored/db") == "7"
        assert "its last moment before it started without data" in shop.restore().stderr
        assert shop.sql("select n from orders") == "7"
