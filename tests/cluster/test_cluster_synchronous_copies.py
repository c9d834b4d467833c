"""Copies of a synchronous database have no standby, so their commits must not wait for one."""

import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cluster import Machine, cluster_of
from rig.data.postgres import START, write_postgres_image
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.timeout(1800)]

HOME = "/var/lib/postgresql"
COMMIT = "with new as (insert into orders values (0) returning n) select count(*) = 1 from new"


def commit(node: Instance, service: str = "shop/db") -> None:
    node.zlayer("exec", service, "--", "psql", "-c", "insert into orders values (1)", timeout_s=30)


class Shop:
    """A synchronous database with a backup in the folder `target`."""

    def __init__(self, server: Machine, folder: Path, method: str) -> None:
        self.server, self.key, self.target = server, folder / "recovery.key", folder / "offsite"
        backup = {"continuous": {"every": "10s"}, "proof": {"query": COMMIT}} if method == "auto" else {}
        self._db = {
            "image": {"name": write_postgres_image(folder / "image")},
            "command": {"entrypoint": ["sh", "-c", START.replace("/data", HOME)]},
            "env": {"PGDATA": f"{HOME}/db", "POSTGRES_PASSWORD": "first"},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "volumes": [{"name": "data", "target": HOME}],
            "update": {"min_healthy_time": "0s"},
            "backup": {"schedule": "never", "method": method, **backup},
        }
        self.synchronous = self.file(standby={"synchronous": True})

    def file(self, **more: object) -> str:
        preview = {"data": "production", "prepare": "none", "allow": ["10.0.0.0/8"]}
        head = {"version": "v1", "deployment": "shop", "environments": {"preview": preview}}
        return json.dumps(head | {"services": {"db": self._db | more}})

    def make_synchronous(self) -> None:
        server = self.server
        server.deploy(self.synchronous)
        server.wait(lambda: b'"is_synchronous":true' in server.api("GET", "/api/v1/standbys").body, "waiting", 90)


@contextlib.contextmanager
def running_shop(folder: Path, method: str) -> Iterator[Shop]:
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        shop = Shop(server, folder, method)
        server.add_target("offsite", str(shop.target))
        shop.key.write_text(server.zlayer("backup", "key").stdout)
        server.zlayer("node", "cordon", "node-2")
        server.deploy(shop.file(backup={"schedule": "never"}, standby={"synchronous": True}))
        server.zlayer("node", "undrain", "node-2")
        server.zlayer("exec", "shop/db", "--", "psql", "-c", "create table orders (n int)")
        server.wait(lambda: ", synchronous" in server.zlayer("status", check=False).stdout, "the standby", 90)
        shop.make_synchronous()
        server.zlayer("backup", "create", "shop/db")
        yield shop


def test_a_restored_database_accepts_a_commit(tmp_path: Path) -> None:
    with running_shop(tmp_path, "files") as shop:
        shop.server.zlayer("restore", "shop/db", "--yes", timeout_s=300)
        commit(shop.server)


@pytest.mark.long
@pytest.mark.parametrize("method", ["auto", pytest.param("files", marks=pytest.mark.release)])
def test_each_copy_accepts_a_commit(tmp_path: Path, method: str) -> None:
    with running_shop(tmp_path, method) as shop:
        server = shop.server
        if method == "auto":
            server.wait(lambda: "any moment" in server.zlayer("backup", "ls", "shop/db").stdout, "the first base", 120)
            server.zlayer("ship", str(server.spec_file(shop.synchronous)), "--preview", "a", "--yes", timeout_s=300)
            commit(server, "shop-preview-a/db")
            server.zlayer("down", "shop-preview-a", "--yes")
            server.zlayer("restore", "shop/db", "--beside", "--yes", timeout_s=300)
            commit(server, "shop-restored/db")
            server.zlayer("down", "shop-restored", "--yes")
        server.zlayer("backup", "verify", "shop/db", timeout_s=300)
        for words in ((), ("--undo",)):
            server.zlayer("restore", "shop/db", *words, "--yes", timeout_s=300)
            commit(server)
            shop.make_synchronous()
        if method == "files":
            server.zlayer("down", "shop", "--yes")
        server.deploy(shop.file())
        commit(server)
        shop.make_synchronous()
        server.zlayer("backup", "create", "shop/db")
    with Instance() as new:
        options = ("--from", str(shop.target), "--key-file", str(shop.key), "--config-dir", str(new.config), "--yes")
        restored = new.run_on_machine("backup", "restore", *options)
        assert restored.returncode == 0, restored.stderr
        new.start()
        new.wait(lambda: new.zlayer("node", "rm", "node-2", "--force", "--yes", check=False).returncode == 0, "rm")
        new.zlayer("restore", "--all", timeout_s=300)
        commit(new)
