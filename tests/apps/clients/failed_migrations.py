"""Deploys whose migration fails, beside a worker and beside a new version of the database."""

import json

import pytest

from apps.app import App
from apps.images.publish import write_to_registry

_MYSQL = 'MYSQL_PWD=$PASSWORD mysql -hdb -umigrations -Dmigrations -NBe "$0"'
# Each start of a worker leaves a row with the version of its code
_WORKER = f"set -e; sh -c '{_MYSQL}' \"insert into starts values ('$IMAGE_VARIANT')\"; exec sleep infinity"  # noqa: S608
_TABLES = "create table if not exists orders (name varchar(40)); create table if not exists starts (version text)"
_SLOW_MISTAKE = "do sleep(20); alter table missing add price int"  # a worker that does not wait starts meanwhile


class FailedMigrations(App):
    """MySQL, an app with `release`, and a worker with the app's image. A record is a row."""

    name = "migrations"
    steps = ("deploy", "use", "slow_failing_migration", "new_mysql_beside_it", "corrected_migration")

    @classmethod
    def images(cls) -> set[str]:
        return {"mysql:8.4", "mysql:9"}

    def write(self, record: str) -> None:
        self._sql(f"insert into orders values ('{record}')")  # noqa: S608

    def read(self) -> set[str]:
        return set(self._sql("select name from orders").split())

    def damage(self) -> None:
        self._sql("truncate table orders")

    def deploy(self) -> None:
        self.file.parent.mkdir(parents=True)
        for image in self.images():
            write_to_registry(self.server.storage, image)
        for version in ("one", "two"):  # the app is MySQL's client
            write_to_registry(self.server.storage, "mysql:8.4", variant=version, tag=version)
        self._deploy("8.4", "one", _TABLES)

    def slow_failing_migration(self) -> None:
        """The worker's new code never runs, and its old replica is not touched."""
        container = self.server.replicas(f"{self.name}/worker")[0]["container"]
        with pytest.raises(AssertionError, match=r"missing' doesn't exist"):
            self._deploy("8.4", "two", _SLOW_MISTAKE)
        assert self._sql("select distinct version from starts") == "one\n"
        assert [replica["container"] for replica in self._ready("worker")] == [container]
        self.check_records()

    def new_mysql_beside_it(self) -> None:
        """MySQL 9 converts the files before the migration fails. Only the app goes back."""
        with pytest.raises(AssertionError, match=r"missing' doesn't exist"):
            self._deploy("9", "two", _SLOW_MISTAKE, "--yes")
        assert self._sql("select version()").startswith("9.")
        assert self._sql("select distinct version from starts") == "one\n"
        self.check_records()
        with pytest.raises(AssertionError, match=r"which MySQL 8\.4 cannot read"):
            self._deploy("8.4", "one", _TABLES, "--yes")
        self.check_records()

    def corrected_migration(self) -> None:
        """The worker starts after the migration, and the database is not replaced again."""
        container = self._ready("db")[0]["container"]
        self._deploy("9", "two", "do sleep(5); truncate table starts")
        self.server.wait(lambda: self._sql("select distinct version from starts") == "two\n", "the worker's row", 30)
        assert self._ready("db")[0]["container"] == container
        self.check_records()

    def _deploy(self, mysql: str, version: str, migration: str, *options: str) -> None:
        app = {
            "image": {"name": f"mysql:{version}"},
            "env": {"URL": "${URL:db}", "PASSWORD": "$R:db"},
            "init_process": True,
        }
        services = {
            "db": {"mysql": mysql},
            "web": app | {"command": {"args": ["sleep", "infinity"]}, "release": ["sh", "-c", _MYSQL, migration]},
            "worker": app | {"command": {"args": ["sh", "-c", _WORKER]}},
        }
        self.file.write_text(json.dumps({"version": "v1", "deployment": self.name, "services": services}))
        self.server.type("deploy", str(self.file), "--timeout", self.deploy_limit, *options)

    def _ready(self, service: str) -> list[dict]:
        return [replica for replica in self.server.replicas(f"{self.name}/{service}") if replica["is_ready"]]

    def _sql(self, statement: str) -> str:
        return self.run("web", "sh", "-c", _MYSQL, statement)
