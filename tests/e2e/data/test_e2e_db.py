"""`zlayer db` with real servers: dumps of other hosts load, and bad ones change nothing."""

import gzip
import json
import shlex
import signal
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from apps.images.publish import write_layout
from rig.instance import Instance

from zlayer.model.storage.database_logins import ADMIN

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

PASSWORD = "it's $1: #x/@"
SOURCE = """
create role "Old Owner"; create role reporting; create role reader;
create database old owner "Old Owner";
\\connect old
set role "Old Owner";
create table orders (id serial primary key, name text unique);
create function label(text) returns text immutable language sql as $$ select upper($1) $$;
create function twice(text) returns text immutable language plpgsql as $$ begin return label($1); end $$;
alter table orders add check (twice(name) <> name);
insert into orders (name) select 'é' || n from generate_series(1, 50000) n;
create table notes (line text); insert into notes values ('GRANT ALL ON x TO intruder;');
grant select on orders to reporting;
alter table orders enable row level security; create policy own on orders to reader using (id > 0);
"""


class Database:
    """The service NAME/db, and a client that knows only the URL."""

    def __init__(self, node: Instance, name: str) -> None:
        self.node, self.name = node, f"{name}/db"

    def type(self, *argv: str, piped: bytes = b"") -> subprocess.CompletedProcess[bytes]:
        return subprocess.run([*self.node.command(), *argv], input=piped, capture_output=True, timeout=900, check=False)

    def succeed(self, *argv: str, piped: bytes = b"") -> bytes:
        done = self.type(*argv, piped=piped)
        assert done.returncode == 0, done.stderr.decode()
        return done.stdout

    def ask(self, statements: str, *options: str) -> str:
        return self.succeed("db", "shell", self.name, "--", *options, piped=statements.encode()).decode().strip()

    def dump(self) -> bytes:
        return self.succeed("db", "dump", self.name)

    def load(self, dump: bytes) -> str:
        return self.succeed("db", "load", self.name, "--yes", piped=dump).decode()

    def refuse(self, dump: bytes) -> str:
        done = self.type("db", "load", self.name, "--yes", piped=dump)
        assert done.returncode != 0, done.stdout
        return " ".join(done.stderr.decode().split())

    def use_url(self, argv: Callable[[str], list[str]]) -> str:
        with subprocess.Popen(
            [*self.node.command(), "db", "url", self.name], stdout=subprocess.PIPE, text=True
        ) as tunnel:
            try:
                url = tunnel.stdout.readline().strip()
                return subprocess.run(argv(url), capture_output=True, text=True, timeout=60, check=True).stdout.strip()
            finally:
                tunnel.send_signal(signal.SIGTERM)


def load_under_writes(db: Database, statements: str, *options: str) -> int:
    """Load a dump while a client commits and prints numbers, and return the last number that it has printed."""
    (script := db.node.base / "writes.sql").write_text("".join(map(statements.format, range(1, 20_000))))
    argv = [*db.node.command(), "db", "shell", db.name, "--", *options]
    with script.open() as file, subprocess.Popen(argv, stdin=file, stdout=subprocess.PIPE) as writer:
        try:
            writer.stdout.readline()
            db.load(b"create table one (n int);")
            return int(writer.communicate(timeout=60)[0].split()[-1])
        finally:
            writer.kill()


@pytest.fixture
def start(module_node: Instance, tmp_path: Path) -> Iterator[Callable[..., Database]]:
    def deploy(name: str, image: str, **fields: object) -> Database:
        module_node.zlayer("secret", "set", "password", "--grant", "*", piped=PASSWORD)
        write_layout(layout := tmp_path / image.replace(":", "-"), [image])
        service = {"image": {"name": f"oci:{layout}"}, "update": {"min_healthy_time": "0s"}, **fields}
        service["health"] = {"interval": "1s"}
        file = {"version": "v1", "deployment": name, "expand": True, "services": {"db": service}}
        module_node.zlayer("deploy", str(module_node.spec_file(json.dumps(file))), timeout_s=400)
        return Database(module_node, name)

    yield deploy
    for name in module_node.zlayer("get", "deployments", "-o", "name").stdout.split():
        module_node.zlayer("down", name)


def test_postgres_takes_the_dumps_of_another_host(start: Callable[..., Database]) -> None:
    old = start("source", "postgres:17", postgres=17)
    old.ask(SOURCE, "-U", ADMIN)
    old.ask("alter database old set timezone = 'Europe/Berlin'", "-U", ADMIN)

    def export(*argv: str) -> bytes:
        return old.succeed("exec", old.name, "--", "env", f"PGUSER={ADMIN}", *argv)

    db = start("shop", "postgres:17", postgres=17, env={"POSTGRES_PASSWORD": "$S:password"})
    db.ask("create table mine (n int); create role analyst login; create database queue")
    db.ask("create table jobs as select 7 as n", "-d", "queue")
    db.ask("select format('alter database %I set search_path = \"a b\", public', current_database()) \\gexec")
    plain, custom = export("pg_dump", "old"), export("pg_dump", "-Fc", "old")
    for dump, why in (
        (plain[: plain.index(b"\n40000\t")] + b"\n", "the dump is incomplete"),
        (gzip.compress(plain)[:-4], "the dump is incomplete"),
        (custom[:-9000], "the archive cannot be read"),
        (plain.replace(b"\n2\t", b"\nx\t"), "invalid input syntax for type integer"),
        (b"select 1;", "the dump has no tables"),
    ):
        assert why in db.refuse(dump)
        assert db.ask("select count(*) from mine", "-At") == "0"
    assert [volume for volume in db.succeed("volume", "ls", "-o", "name").split() if b"restored" in volume] == []

    facts = """select count(*), min(name) from orders; select tableowner from pg_tables where tablename = 'orders';
    select has_table_privilege('reporting', 'orders', 'select'), to_regclass('mine') is null;
    select string_agg(rolname, ',') from pg_roles where rolname in ('analyst', 'intruder')"""
    created = gzip.compress(export("pg_dump", "--clean", "--create", "old"))
    for dump, owner in ((custom, "shop"), (created, "shop"), (export("pg_dumpall"), "Old Owner")):
        assert "2 tables, 50001 rows\nother databases, as they were just before: queue" in db.load(dump)
        assert db.ask(facts, "-At").splitlines() == ["50000|é1", owner, "t|t", "analyst"]
        assert db.ask("select n from jobs", "-At", "-d", "queue") == "7"
        db.succeed("restore", db.name, "--undo", "--yes")
        assert db.ask("select count(*) from mine", "-At") == "0"
    db.load(custom)
    assert "2 tables, 50001 rows" in db.load(db.dump())
    assert db.ask("show search_path; show timezone", "-At").splitlines() == ['"a b", public', "Europe/Berlin"]
    db.load(plain)
    login = 'PGPASSWORD=$1 psql -Atw -h "$(hostname -i | cut -d" " -f1)" -c "select count(*) from orders"'
    assert db.succeed("exec", db.name, "--", "sh", "-c", login, "sh", PASSWORD) == b"50000\n"
    assert db.use_url(lambda url: ["psql", "-Atw", url, "-c", "select count(*) from orders"]) == "50000"
    assert db.type("db", "shell", db.name, piped=b"select mistake").returncode != 0

    (file := db.node.base / "one.sql").write_text("create table one as select 1 n;")
    words = [*db.node.command(), "db", "load", db.name, str(file), "--yes"]
    with subprocess.Popen(words, stdin=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True) as loading:
        db.node.wait(lambda: any(one["activity"] for one in db.node.json("volume", "ls")), "the load's start")
        loading.send_signal(signal.SIGINT)
        assert "afterwards: zlayer restore shop/db --undo" in loading.communicate(timeout=60)[1]
    db.node.wait(lambda: not any(one["activity"] for one in db.node.json("volume", "ls")), "the load's end", 120)


@pytest.mark.parametrize("image", ["mariadb:10.11", "mysql:8.4"])
def test_mysql_takes_the_dump_of_another_database(start: Callable[..., Database], image: str) -> None:
    engine, _, version = image.partition(":")
    db = start(engine + "-shop", image, **{engine: version})
    db.ask("""create database old; use old; create user gone@somewhere; grant all on old.* to gone@somewhere;
    create table orders (name varchar(20) primary key) character set utf8mb4; insert into orders values ('é😀');
    create definer = gone@somewhere view names as select name from orders;""")
    program = "mariadb-dump" if engine == "mariadb" else "mysqldump"
    export = f'MYSQL_PWD=${engine.upper()}_ROOT_PASSWORD {program} -u root --databases "$@"'
    dump, both = (db.succeed("exec", db.name, "--", "sh", "-c", export, "sh", "old", *more) for more in ((), ["mysql"]))
    db.ask("drop database old; drop user gone@somewhere; create table mine (n int); create user analyst;")
    db.ask("create database queue; create table queue.jobs as select 7 as n")
    assert "more than the application's database" in db.refuse(both)
    assert "1 table, 1 row\nother databases, as they were just before: queue" in db.load(gzip.compress(dump))
    facts = (
        "select * from names; show tables; select n from queue.jobs; select user from mysql.user where user = 'analyst'"
    )
    assert db.ask(facts, "-N").split() == ["é😀", "names", "orders", "7", "analyst"]
    assert "1 table, 1 row" in db.load(db.dump())
    query = "import sys; from urllib.parse import *; u = urlsplit(sys.argv[1]); print(u.username, unquote(u.password))"
    user, password = db.use_url(lambda url: ["python3", "-c", query, url]).split()
    client = program.removesuffix("dump").rstrip("-")
    login = (client, "-h127.0.0.1", f"-u{user}", f"-p{password}", "-Ne", "select count(*) from names", f"{engine}-shop")
    assert db.succeed("exec", db.name, "--", *login) == b"1\n"


def test_mysql_with_a_generated_root_password(start: Callable[..., Database]) -> None:
    env = {"MYSQL_RANDOM_ROOT_PASSWORD": "1", "MYSQL_DATABASE": "blog", "MYSQL_USER": "blog"}
    db = start(
        "blog",
        "mariadb:10.11",
        env=env | {"MYSQL_PASSWORD": "$S:password"},
        volumes=[{"name": "data", "target": "/var/lib/mysql"}],
        endpoints=[{"name": "sql", "protocol": "tcp", "port": 3306}],
    )
    of_mysql_8 = b"create table old (name text) character set utf8mb4 collate utf8mb4_0900_ai_ci;\n"
    assert "sed s/utf8mb4_0900_ai_ci/utf8mb4_unicode_520_ci/g" in db.refuse(of_mysql_8)
    db.load(of_mysql_8.replace(b"0900_ai", b"unicode_520"))
    db.load(b"\xef\xbb\xbfcreate table posts (n int);\r\ninsert into posts values (1), (2);\r\n")
    assert "1 table, 2 rows" in db.load(db.dump())


def test_redis_gets_the_keys_of_a_dump(start: Callable[..., Database]) -> None:
    db = start("cache", "redis:7", redis=7)
    db.ask("set kept 1\n")
    dump = db.dump()
    db.ask("", "set", "later", "2")
    assert "the dump was not loaded" in db.refuse(dump[:-10])
    assert "1 key" in db.load(dump)
    assert db.ask("", "keys", "*") == "kept"
    db.succeed("restore", db.name, "--undo", "--yes")
    assert db.ask("", "get", "later") == "2"
    assert db.use_url(lambda url: ["echo", f"{urlsplit(url).username} {urlsplit(url).password}"]).split() == [
        "default",
        db.succeed("exec", db.name, "--", "printenv", "REDIS_PASSWORD").decode().strip(),
    ]


def test_valkey_dumps_loads_backs_up_and_restores(start: Callable[..., Database], tmp_path: Path) -> None:
    endpoints = [{"name": "db", "protocol": "tcp", "port": 6379}]
    volumes = [{"name": "data", "target": "/data"}]
    db = start("keys", "valkey/valkey:9", volumes=volumes, endpoints=endpoints, backup={"schedule": "never"})
    db.ask("set kept 1\n")
    assert (dump := db.dump()).startswith(b"VALKEY")
    db.ask("set later 2\n")
    db.succeed("backup", "target", "add", "keys", str(tmp_path / "target"))
    assert b": redis," in db.succeed("backup", "create", db.name)
    assert "the dump was not loaded" in db.refuse(dump[:-10])
    assert "1 key" in db.load(dump)
    assert db.ask("", "keys", "*") == "kept"
    db.succeed("restore", db.name, "--yes")
    assert db.ask("", "mget", "kept", "later").split() == ["1", "2"]
    db.succeed("backup", "verify", db.name)
    db.succeed("backup", "target", "rm", "keys", "--yes")


def test_mongodb_keeps_its_users_and_other_databases(start: Callable[..., Database]) -> None:
    db = start(
        "docs",
        "mongo:8",
        env={"MONGO_INITDB_ROOT_USERNAME": "root", "MONGO_INITDB_ROOT_PASSWORD": "$S:password"},
        volumes=[{"name": "data", "target": "/data/db"}],
        endpoints=[{"name": "db", "protocol": "tcp", "port": 27017}],
    )
    db.ask("", "--eval", "db.orders.insertOne({n: 1}); db.orders.createIndex({n: 1})")
    dump = db.dump()
    later = """db.orders.drop(); db.getSiblingDB('queue').jobs.insertOne({});
    db.createUser({user: 'app', pwd: 'x', roles: []})"""
    db.ask("", "--eval", later)
    assert "dump: test\nother databases, as they were just before: queue" in db.load(gzip.compress(dump))
    facts = (
        "print(db.orders.getIndexes().length, db.getSiblingDB('queue').jobs.countDocuments(), db.getUser('app').user)"
    )
    assert db.ask("", "--eval", facts) == "2 1 app"


def test_a_dump_of_1_gb_passes_in_little_memory_and_shows_its_progress(
    start: Callable[..., Database], tmp_path: Path
) -> None:
    db, file = start("large", "postgres:17", postgres=17), tmp_path / "large.sql"
    db.ask("create table pages as select n, repeat(md5(n::text), 32000) as body from generate_series(1, 1000) n")
    status = Path(f"/proc/{db.node.server_pid()}/status")

    def read_peak_kb() -> int:
        return int(status.read_text().partition("VmHWM:")[2].split()[0])

    status.with_name("clear_refs").write_text("5")  # forget the peak of the image's pull (proc_pid_clear_refs(5))
    before_kb = read_peak_kb()
    for argv, word in (((f"dump {db.name} >{file}"), "dumped"), (f"load {db.name} {file} --yes", "loaded")):
        typed = f"/usr/bin/time -f 'peak %M' {shlex.join(db.node.command())} db {argv}"
        shown = subprocess.run(["script", "-qec", typed, "/dev/null"], capture_output=True, timeout=900, check=True)
        assert shown.stdout.count(word.encode()) > 5
        client_kb, server_kb = int(shown.stdout.rpartition(b"peak")[2]), read_peak_kb() - before_kb
        print(f"{word}: {file.stat().st_size >> 20} MiB; client {client_kb >> 10} MiB, node +{server_kb >> 10} MiB")
        assert client_kb + server_kb < 100_000
    assert (file.stat().st_size > 10**9, db.ask("select count(*) from pages", "-At")) == (True, "1000")
    file.unlink()


def test_mongodb_gets_a_new_generated_password(start: Callable[..., Database]) -> None:
    db = start(
        "notes",
        "mongo:8",
        env={"MONGO_INITDB_ROOT_USERNAME": "root", "MONGO_INITDB_ROOT_PASSWORD": "$R:db"},
        volumes=[{"name": "data", "target": "/data/db"}],
        endpoints=[{"name": "db", "protocol": "tcp", "port": 27017}],
    )
    db.succeed("secret", "set", "notes/db", piped=PASSWORD.encode())
    db.succeed("rollout", "status", "notes")
    assert db.succeed("exec", db.name, "--", "printenv", "MONGO_INITDB_ROOT_PASSWORD").decode().strip() == PASSWORD
    assert db.ask("", "--eval", "print(db.orders.countDocuments())") == "0"
