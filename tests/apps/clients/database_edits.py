"""Edits of a file that give the data in a volume another definition. The clients know only a URL."""

import contextlib
import json
import shutil
from collections.abc import Iterator
from urllib.parse import urlsplit

import pytest

from apps.app import NO_EXAMPLES, App
from apps.images.publish import write_to_registry

DATA = "/var/lib/postgresql/data"


@contextlib.contextmanager
def _named(app: App, name: str) -> Iterator[None]:
    """Let the app's commands address another deployment."""
    app.name = name
    try:
        yield
    finally:
        del app.name


class DatabaseEdits(App):
    """PostgreSQL and Redis. Each has every record."""

    name = "database-edits"
    projects = NO_EXAMPLES
    steps = (
        *("deploy", "use", "redis_line", "redis_restore", "sort_order"),
        *("renamed", "other_secret", "other_user", "new_deployment"),
    )
    restic = "newest"

    @classmethod
    def images(cls) -> set[str]:
        return {"postgres:17", "redis:7"}

    def sql(self, statement: str) -> str:
        return self.run("sql-client", "sh", "-c", 'exec psql -qAtw "$URL" -c "$0"', statement)

    def redis(self, *words: str) -> str:
        return self.run("redis-client", "sh", "-c", 'exec redis-cli -e --no-auth-warning -u "$URL" "$@"', "sh", *words)

    def install(self) -> None:
        self.sql("create table orders (name text primary key)")

    def write(self, record: str) -> None:
        self.sql(f"insert into orders values ('{record}')")  # noqa: S608
        assert self.redis("sadd", "orders", record) == "1\n"

    def read(self) -> set[str]:
        rows = set(self.sql("select name from orders").split())
        assert rows == set(self.redis("smembers", "orders").split())
        return rows

    def damage(self) -> None:
        self.redis("flushall")

    def deploy(self) -> None:
        shutil.copytree(self.projects / self.name, self.file.parent)
        for image in self.images():
            write_to_registry(self.server.storage, image)
        self.deploy_file()

    def redis_line(self) -> None:
        """Go from the long form to `redis: 7`, back by an undo, and there again. Each form gets a new record."""
        self.server.type("backup", "target", "add", "disk", str(self.server.backups))
        self.when_free("backup", "create", f"{self.name}/cache")
        self.backed_up = set(self.records)
        with self.edited() as services:
            services["cache"] = {"redis": 7, **{key: services["cache"][key] for key in ("volumes", "update", "backup")}}
            services["redis-client"]["env"]["URL"] = "${URL:cache}"
        self.deploy_file()
        self.check_records()
        self.server.type("rollout", "undo", self.name)
        assert self.redis("config", "get", "appendonly").split() == ["appendonly", "no"]
        self.check_records()
        self.deploy_file()
        self.check_records()

    def redis_restore(self) -> None:
        """The backup of the long form has its keys in the short one. A server that ignores it fails."""
        cache, text = f"{self.name}/cache", self.file.read_text()
        self.when_free("restore", cache, "--yes")
        assert set(self.redis("smembers", "orders").split()) == self.backed_up
        self.when_free("restore", cache, "--undo", "--yes")
        self.check_records()
        with self.edited() as services:
            services["cache"]["command"] = {"args": ["--dbfilename", "other.rdb"]}
        self.deploy_file()
        for command in (("backup", "verify", cache), ("restore", cache, "--yes")):
            with pytest.raises(AssertionError, match="has no keys with the data of"):
                self.when_free(*command)
        self.when_free("restore", cache, "--undo", "--yes")
        self.file.write_text(text)
        self.deploy_file()
        self.check_records()

    def sort_order(self) -> None:
        """Indexes that another library has sorted are rebuilt at the next start, and only then."""
        files = "select pg_relation_filenode('orders_pkey'), pg_relation_filenode('german')"
        self.sql('create index german on orders (name collate "de-x-icu")')
        for change, is_rebuilt in (
            ("update pg_database set datcollversion = '2.36' where datname = current_user", [True, False]),
            ("update pg_collation set collversion = '1.0' where collname = 'de-x-icu'", [False, True]),
        ):
            before = self.sql(f"{change}; {files}").strip().split("|")
            self.server.type("restart", f"{self.name}/db")
            assert [
                old != new for old, new in zip(before, self.sql(files).strip().split("|"), strict=True)
            ] == is_rebuilt
        self.check_records()

    def renamed(self) -> None:
        """Rename the database, and keep its volume. It gets the new service's secret as its password."""
        former = self.run("sql-client", "printenv", "URL").partition("@")[0]
        with self.edited() as services:
            services["database"] = {**services.pop("db"), "volumes": [{"name": "db", "target": DATA}]}
            services["sql-client"]["env"]["URL"] = "${URL:database}"
        self.deploy_file()
        assert self.run("sql-client", "printenv", "URL").partition("@")[0] != former
        assert "not properly shut down" not in self.server.type("logs", f"{self.name}/database")
        self.check_records()

    def other_secret(self) -> None:
        """Name a secret of the user as the password, and undo that."""
        self.server.type("secret", "set", "own", "--grant", self.name, piped="moss-71")
        text = self.file.read_text()
        with self.edited() as services:
            services["database"]["env"] = {"POSTGRES_PASSWORD": "$S:own"}
        self.deploy_file()
        assert ":moss-71@" in self.run("sql-client", "printenv", "URL")
        self.check_records()
        self.server.type("rollout", "undo", self.name)
        self.file.write_text(text)
        self.check_records()

    def other_user(self) -> None:
        """A user that the data lacks is refused, and nothing stops."""
        text, container = self.file.read_text(), self.server.replicas(f"{self.name}/database")[0]["container"]
        with self.edited() as services:
            services["database"]["env"] = {"POSTGRES_USER": "ann"}
        with pytest.raises(AssertionError, match=r'(?s)has no user ann.*POSTGRES_USER: "database-edits"'):
            self.deploy_file()
        assert self.server.replicas(f"{self.name}/database")[0]["container"] == container
        self.file.write_text(text)

    def new_deployment(self) -> None:
        """Restore the volumes under another deployment's name, which has another user, database and password."""
        self.server.type("down", self.name)
        for volume in ("db", "keys"):
            archive = str(self.server.project / f"{volume}.tar.zst")
            self.when_free("volume", "backup", f"{self.name}/{volume}", "-o", archive)
            self.server.type("volume", "restore", f"moved/{volume}", archive)
        self.file.write_text(self.file.read_text().replace(self.name, "moved"))
        self.deploy_file()
        with _named(self, "moved"):
            assert self.sql("select current_user, current_database()") == "moved|moved\n"
            self.check_records()


class MySqlEdits(App):
    """MySQL, which changes a password only for a client that has the former one. A record is a row."""

    name = "mysql-edits"
    steps = ("deploy", "use", "renamed", "new_version", "former_version", "unknown_password")

    @classmethod
    def images(cls) -> set[str]:
        return {"mysql:8.4", "mysql:9"}

    def sql(self, statement: str) -> str:
        url = urlsplit(self.run("client", "printenv", "URL").strip())
        login = (f"-h{url.hostname}", f"-u{url.username}", f"-D{url.path[1:]}")
        return self.run("client", "env", f"MYSQL_PWD={url.password}", "mysql", *login, "-NBe", statement)

    def install(self) -> None:
        self.sql("create table orders (name varchar(40) primary key)")

    def write(self, record: str) -> None:
        self.sql(f"insert into orders values ('{record}')")  # noqa: S608

    def read(self) -> set[str]:
        return set(self.sql("select name from orders").split())

    def damage(self) -> None:
        self.sql("truncate table orders")

    def deploy(self) -> None:
        self.file.parent.mkdir(parents=True)
        for image in self.images():
            write_to_registry(self.server.storage, image)
        self._deploy("db", "8.4")

    def renamed(self) -> None:
        """Root and the user get the new service's secrets."""
        self._deploy("database", "8.4")
        self.run("database", "sh", "-c", 'MYSQL_PWD=$MYSQL_ROOT_PASSWORD mysql -uroot -e "select 1"')
        self.check_records()

    def new_version(self) -> None:
        """Version 9 converts a copy of the files, and 8.4 is refused after it."""
        self.backed_up = set(self.records)
        self._deploy("database", "9")
        assert self.sql("select version()").startswith("9.")
        with pytest.raises(AssertionError, match=r"(?s)which MySQL 8\.4 cannot read.*restore \S+ --undo"):
            self._deploy("database", "8.4", "--yes")
        self.check_records()

    def former_version(self) -> None:
        """The undo brings back the image and the rows of that time."""
        assert "MySQL 8.4" in self.when_free("restore", f"{self.name}/database", "--undo", "--yes")
        assert self.sql("select version()").startswith("8.4")
        self.records = set(self.backed_up or ())
        self.check_records()

    def unknown_password(self) -> None:
        """Under another deployment's name, the deploy is refused, or fails, until the file has the former login."""
        archive, former = str(self.server.project / "db.tar.zst"), self.name
        self.server.type("down", former)
        self.when_free("volume", "backup", f"{former}/db", "-o", archive)
        self.server.type("volume", "restore", "moved/db", archive)
        with _named(self, "moved"):
            with pytest.raises(AssertionError, match="cannot get a generated password"):
                self._deploy("db", "8.4")
            env = {"MYSQL_ROOT_PASSWORD": f"$S:{former}/database.root", "MYSQL_PASSWORD": f"$S:{former}/database"}
            for secret in env.values():
                self.server.type("secret", "grant", secret.removeprefix("$S:"), self.name)
            with pytest.raises(AssertionError, match=f"its data has database {former}, user {former}"):
                self._deploy("db", "8.4", env=env)
            self._deploy("db", "8.4", env=env | {"MYSQL_USER": former, "MYSQL_DATABASE": former})
            self.check_records()

    def _deploy(self, name: str, version: str, *options: str, env: dict[str, str] | None = None) -> None:
        quick = {"update": {"min_healthy_time": "0s"}}
        client = {"image": {"name": "mysql:8.4"}, "command": {"args": ["sleep", "infinity"]}, "init_process": True}
        services = {
            name: {"mysql": version, "volumes": [{"name": "db", "target": "/var/lib/mysql"}], "env": env or {}} | quick,
            "client": client | {"env": {"URL": f"${{URL:{name}}}"}} | quick,
        }
        self.file.write_text(json.dumps({"version": "v1", "deployment": self.name, "services": services}))
        self.server.type("deploy", str(self.file), "--timeout", "4m", *options)
