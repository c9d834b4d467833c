"""Copies of a synchronous database have no standby, so their commits must not wait for one."""

import json
from pathlib import Path

import pytest
from rig.cluster import cluster_of
from rig.data.postgres import START, write_postgres_image
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

HOME = "/var/lib/postgresql"
COMMIT = "with new as (insert into orders values (0) returning n) select count(*) = 1 from new"


def commit(node: Instance, service: str = "shop/db") -> None:
    node.zlayer("exec", service, "--", "psql", "-c", "insert into orders values (1)", timeout_s=30)


@pytest.mark.parametrize("method", [pytest.param("auto", marks=pytest.mark.long), "files"])
def test_each_copy_accepts_a_commit(tmp_path: Path, method: str) -> None:
    key, target = tmp_path / "recovery.key", tmp_path / "offsite"
    backup = {"continuous": {"every": "10s"}, "proof": {"query": COMMIT}} if method == "auto" else {}
    db = {
        "image": {"name": write_postgres_image(tmp_path / "image")},
        "command": {"entrypoint": ["sh", "-c", START.replace("/data", HOME)]},
        "env": {"PGDATA": f"{HOME}/db", "POSTGRES_PASSWORD": "first"},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": HOME}],
        "update": {"min_healthy_time": "0s"},
        "backup": {"schedule": "never", "method": method, **backup},
    }

    def file(**more: object) -> str:
        preview = {"data": "production", "prepare": "none", "allow": ["10.0.0.0/8"]}
        head = {"version": "v1", "deployment": "shop", "environments": {"preview": preview}}
        return json.dumps(head | {"services": {"db": db | more}})

    synchronous = file(standby={"synchronous": True})
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server

        def make_synchronous() -> None:
            server.deploy(synchronous)
            server.wait(lambda: b'"is_synchronous":true' in server.api("GET", "/api/v1/standbys").body, "waiting", 90)

        server.zlayer("backup", "target", "add", "offsite", str(target))
        key.write_text(server.zlayer("backup", "key").stdout)
        server.zlayer("node", "cordon", "node-2")
        server.deploy(file(backup={"schedule": "never"}, standby={"synchronous": True}))
        server.zlayer("node", "undrain", "node-2")
        server.zlayer("exec", "shop/db", "--", "psql", "-c", "create table orders (n int)")
        server.wait(lambda: ", synchronous" in server.zlayer("status", check=False).stdout, "the standby", 90)
        make_synchronous()
        server.zlayer("backup", "create", "shop/db")
        if method == "auto":
            server.wait(lambda: "any moment" in server.zlayer("backup", "ls", "shop/db").stdout, "the first base", 120)
            server.zlayer("ship", str(server.spec_file(synchronous)), "--preview", "a", "--yes", timeout_s=300)
            commit(server, "shop-preview-a/db")
            server.zlayer("down", "shop-preview-a", "--yes")
            server.zlayer("restore", "shop/db", "--beside", "--yes", timeout_s=300)
            commit(server, "shop-restored/db")
            server.zlayer("down", "shop-restored", "--yes")
        server.zlayer("backup", "verify", "shop/db", timeout_s=300)
        for words in ((), ("--undo",)):
            server.zlayer("restore", "shop/db", *words, "--yes", timeout_s=300)
            commit(server)
            make_synchronous()
        if method == "files":
            server.zlayer("down", "shop", "--yes")
        server.deploy(file())
        commit(server)
        make_synchronous()
        server.zlayer("backup", "create", "shop/db")
    with Instance() as new:
        options = ("--from", str(target), "--key-file", str(key), "--config-dir", str(new.config), "--yes")
        restored = new.run_on_machine("backup", "restore", *options)
        assert restored.returncode == 0, restored.stderr
        new.start()
        new.wait(lambda: new.zlayer("node", "rm", "node-2", "--force", "--yes", check=False).returncode == 0, "rm")
        new.zlayer("restore", "--all", timeout_s=300)
        commit(new)
