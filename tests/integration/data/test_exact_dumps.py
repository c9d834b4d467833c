"""A dump returns each value bit by bit. The commands of a backup run against real servers, without containers."""

# ruff: noqa: S608

import contextlib
import os
import random
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path

import pytest
from rig.data.edge_values import (
    Columns,
    draw_bytes,
    draw_floats,
    list_mysql_columns,
    list_postgres_columns,
    write_documents,
)
from rig.data.postgres import BINARIES
from rig.data.s3_target import find_program
from rig.seeds import choose_seed
from rig.waiting import wait_until

from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import SourceLogin
from zlayer.node.agent.data.client_commands_core import open_prompt, print_dump
from zlayer.node.agent.data.dumps_core import dump_commands, load_commands
from zlayer.node.agent.data.foreign_load_core import copy_database, empty_database, read_dump
from zlayer.node.agent.data.own_login_core import own_login_commands

pytestmark = pytest.mark.timeout(600)

CHECKER_PASSWORD = "Aa1-checker"
START_S = 120.0
# PostgreSQL refuses to run as root
UNPRIVILEGED = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups") if os.geteuid() == 0 else ()


class Server:
    """A database server, and the environment in which its container would run commands."""

    def __init__(self, folder: Path, env: Mapping[str, str], options: Sequence[str] = ()) -> None:
        self.folder = folder
        self.env = {"PATH": os.environ["PATH"], "HOME": str(folder), **env}
        self._options = options

    def run(self, argv: Sequence[str], given: bytes = b"", *, may_fail: bool = False) -> bytes:
        done = subprocess.run([*argv, *self._options], input=given, env=self.env, capture_output=True, check=False)
        assert may_fail or done.returncode == 0, done.stderr[-2000:]
        return done.stdout

    @contextlib.contextmanager
    def running(self, argv: Sequence[str], is_ready: Callable[[], object]) -> Iterator["Server"]:
        log = self.folder / "log"
        with log.open("wb") as output, subprocess.Popen(argv, env=self.env, stdout=output, stderr=output) as process:
            try:
                wait_until(
                    lambda: process.poll() is not None or is_ready(), f"the start of {argv[0]}", within_s=START_S
                )
                assert process.poll() is None, log.read_text()
                yield self
            finally:
                process.terminate()


@pytest.fixture
def folder() -> Iterator[Path]:
    """A folder with a path that is short enough for sockets, and open for the servers' user."""
    with tempfile.TemporaryDirectory(prefix="zl-dumps-") as path:
        for place in (Path(path), Path(path, "old"), Path(path, "new")):
            place.mkdir(exist_ok=True)
            place.chmod(0o777)
        yield Path(path)


def find_free_port() -> str:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return str(listener.getsockname()[1])


def restore(method: BackupMethod, old: Server, new: Server, databases: Sequence[str] = ()) -> None:
    """Do what a backup and its restore do, up to their checks."""
    dumped = {dump.part: old.run(dump.argv) for dump in dump_commands(method, databases)}
    for load in load_commands(method, dumped, CHECKER_PASSWORD):
        new.run(load.argv, dumped[load.part] if load.part else b"", may_fail=load.may_fail)


def fill_tables(columns: Columns) -> Iterator[str]:
    """Yield the statements that create a table `tN` for each type, with its values and NULL."""
    for number, (kind, values) in enumerate(columns.items()):
        yield f"create table t{number} (id int primary key, v {kind});"
        yield from (f"insert into t{number} values ({at}, {value});" for at, value in enumerate((*values, "null")))


# -- MariaDB and MySQL -------------------------------------------------------------------------------------------------

# What a dump that only prints rows would get wrong
MYSQL_OBJECTS = """
create table `it's ``odd``, {c}` (id int auto_increment primary key, `a\tb` float, twice double as (`a\tb` * 2) stored,
  later int as (hidden + 1) virtual, hidden int invisible, at timestamp default current_timestamp);
insert into `it's ``odd``, {c}` (id, `a\tb`, hidden) values (0, 12345.67, 7), (5, null, null);
create table Orders (n int primary key) engine MyISAM;
create table orders (n int primary key, parent int, foreign key (parent) references orders (n));
create table no_rows (n int);
insert into Orders values (1);
insert into orders values (2, null), (1, 2);
create trigger counted after insert on orders for each row insert into Orders values (new.n + 100);
create function answer() returns int deterministic return 42;
create view answers as select answer() + n as n from orders;
create event nightly on schedule every 1 day starts '2037-01-01' do delete from no_rows;
/*M!100300 create sequence numbers nocache */;
/*M!100300 do nextval(numbers), nextval(numbers) */;
"""
MYSQL_OBJECTS_QUERY = """
select id, `a\tb` * 1e0, twice, later, hidden, at from `it's ``odd``, {c}`;
select * from Orders; select * from orders order by n; select * from no_rows; select * from answers order by n;
select trigger_name from information_schema.triggers where trigger_schema = database();
select event_name from information_schema.events where event_schema = database();
/*M!100300 select next_not_cached_value from numbers */;
"""


def start_mysql(folder: Path, product: str, **variables: str) -> contextlib.AbstractContextManager[Server]:
    data, address = f"--datadir={folder}/data", str(folder / "socket")
    server = Server(folder, {"MYSQL_DATABASE": "shop", "MYSQL_UNIX_PORT": address, **variables})
    (folder / ".my.cnf").write_text(f"[client]\nsocket={address}\n")
    options = ("--no-defaults", data, "--user=root", "--innodb-flush-log-at-trx-commit=0")
    if product == "mariadb":
        program = "/usr/sbin/mariadbd"
        server.run(("mariadb-install-db", *options, "--skip-test-db", "--auth-root-authentication-method=normal"))
    else:
        program = find_program("mysqld", "mysql")
        (tools := folder / "bin").mkdir()  # without the clients of MariaDB, which the commands would prefer
        for name in ("sh", "cat", "sed", "tr"):
            (tools / name).symlink_to(str(shutil.which(name)))
        server.env["PATH"] = f"{tools}:{Path(program).parent}"
        options += ("--loose-mysqlx=off", "--skip-log-bin")
        server.run((program, *options, "--initialize-insecure"))
    settings = ("--skip-networking", "--max-allowed-packet=16M", "--default-time-zone=+05:30")
    create = ("mariadb" if product == "mariadb" else "mysql", "-uroot", "-Ne", "create database shop; select 1")
    argv = (program, *options, f"--socket={address}", *settings)
    return server.running(argv, lambda: server.run(create, may_fail=True))


def ask_mysql(server: Server, statements: str) -> bytes:
    mode = "set sql_mode = 'ALLOW_INVALID_DATES,NO_AUTO_VALUE_ON_ZERO';"
    return server.run((*open_prompt("mysql", ()), "--binary-mode", "-N"), f"{mode}\n{statements}".encode())


def read_mysql(server: Server, columns: Columns) -> Mapping[str, Sequence[bytes]]:
    """Return each table's checksum, which the server computes from the stored bytes, and its values."""
    queries = {"objects": MYSQL_OBJECTS_QUERY}
    for number, kind in enumerate(columns):
        value = "v * 1e0, atan2(v, -1)" if kind.startswith(("float", "double")) else "left(hex(v), 80), sha2(hex(v), 0)"
        queries[kind] = f"select id, {value} from t{number};"
        if kind != "json":  # MySQL's checksum of it depends on the history of the table
            queries[kind] += f"checksum table t{number};"
    answers = ask_mysql(server, "select 'next table';".join(queries.values())).split(b"next table\n")
    database = f"{server.env['MYSQL_DATABASE']}.".encode()
    return {kind: answer.replace(database, b"").splitlines() for kind, answer in zip(queries, answers, strict=True)}


@pytest.mark.parametrize("product", ["mariadb", pytest.param("mysql", marks=pytest.mark.long)])
def test_each_dump_of_mysql_returns_every_type(folder: Path, product: str) -> None:
    columns = list_mysql_columns(random.Random(choose_seed()), is_mariadb=product == "mariadb")
    with start_mysql(folder / "old", product) as old, start_mysql(folder / "new", product) as new:
        ask_mysql(old, "\n".join((*fill_tables(columns), MYSQL_OBJECTS)))
        stored = read_mysql(old, columns)
        ask_mysql(old, "set global max_allowed_packet = 1 << 20")  # less than some values have

        dump = old.run(print_dump("mysql", ()))
        assert dump.count(b"\n-- Dump completed") == 1  # `db load` recognizes an incomplete dump by this line
        new.run(empty_database("mysql"))
        new.run(read_dump("mysql", "sql", ()), dump)
        assert read_mysql(new, columns) == stored, "db dump"

        copy, load = copy_database("mysql", "shop")
        new.run(load.argv, old.run(copy.argv))
        assert read_mysql(new, columns) == stored, "the other databases of db load"

        new.run(empty_database("mysql"))
        restore("mysql", old, new)
        assert read_mysql(new, columns) == stored, "restore"

        new.env["MYSQL_DATABASE"] = "other"
        for load in own_login_commands("mysql", (), SourceLogin(user="", database="shop"), CHECKER_PASSWORD):
            new.run(load.argv)
        assert read_mysql(new, columns) == stored, "restore --from"


# -- PostgreSQL --------------------------------------------------------------------------------------------------------

# Settings of a database also apply to its dump
POSTGRES_SETUP = """
create type mood as enum ('', 'it''s');
create type pair as (number real, word text);
create domain positive as int check (value > 0);
alter database shop set extra_float_digits = -3;
alter database shop set intervalstyle = sql_standard;
alter database shop set datestyle = 'SQL, DMY';
alter database shop set timezone = 'Europe/Amsterdam';
alter database shop set bytea_output = escape;
alter database shop set xmloption = document;
alter database shop set array_nulls = off;
"""


def start_postgres(folder: Path) -> contextlib.AbstractContextManager[Server]:
    server = Server(folder, {"PGHOST": str(folder), "PGDATA": f"{folder}/data", "POSTGRES_DB": "shop"})
    server.env["PATH"] = f"{BINARIES}:{server.env['PATH']}"
    server.run((*UNPRIVILEGED, "initdb", "-U", "postgres", "--no-sync", "--no-locale", "-E", "UTF8"))
    argv = (*UNPRIVILEGED, "postgres", "-k", str(folder), "-c", "listen_addresses=", "-c", "fsync=off")
    create = ("psql", "-U", "postgres", "-c", "create database shop")
    return server.running(argv, lambda: server.run(create, may_fail=True))


def ask_postgres(server: Server, statements: str) -> bytes:
    return server.run((*open_prompt("postgres", ()), "-Xq", "-v", "ON_ERROR_STOP=1"), statements.encode())


def read_postgres(server: Server, columns: Columns) -> Mapping[str, bytes]:
    """Return the tables in the binary format of COPY, which has the bits of each value."""
    copies = (
        f"copy (select * from t{number} order by id) to stdout (format binary);" for number in range(len(columns))
    )
    return dict(zip(columns, ask_postgres(server, "\n".join(copies)).split(b"PGCOPY")[1:], strict=True))


def test_each_dump_of_postgres_returns_every_type(folder: Path) -> None:
    columns = list_postgres_columns(random.Random(choose_seed()))
    with start_postgres(folder / "old") as old, start_postgres(folder / "new") as new:
        ask_postgres(old, "\n".join((POSTGRES_SETUP, *fill_tables(columns))))
        stored = read_postgres(old, columns)

        new.run(read_dump("postgres", "sql", ()), old.run(print_dump("postgres", ())))
        assert read_postgres(new, columns) == stored, "db dump"

        new.run(empty_database("postgres"))
        restore("postgres", old, new, ["shop"])
        assert read_postgres(new, columns) == stored, "restore"


# -- MongoDB and Redis -------------------------------------------------------------------------------------------------


def start_mongodb(folder: Path) -> contextlib.AbstractContextManager[Server]:
    program, port = find_program("mongod"), find_free_port()
    server = Server(folder, {"PATH": f"{Path(program).parent}:{os.environ['PATH']}"}, ("--port", port))
    argv = (program, "--dbpath", str(folder), "--port", port, "--nounixsocket", "--wiredTigerCacheSizeGB", "0.25")
    return server.running(argv, lambda: "Waiting for connections" in (folder / "log").read_text())


@pytest.mark.long
def test_the_dump_of_mongodb_returns_every_type(folder: Path) -> None:
    documents = write_documents(random.Random(choose_seed()))
    collection = ("--db=shop", "--collection=values")
    with start_mongodb(folder / "old") as old, start_mongodb(folder / "new") as new:
        old.run(("mongorestore", *collection, "--maintainInsertionOrder", "-"), documents)
        restore("mongodb", old, new)
        assert new.run(("mongodump", *collection, "--out=-")) == documents


def start_redis(folder: Path) -> contextlib.AbstractContextManager[Server]:
    server = Server(folder, {"PATH": f"{folder}:{os.environ['PATH']}"})
    (folder / "redis-cli").write_text(f'#!/bin/sh\nexec {shutil.which("redis-cli")} -s {folder}/socket "$@"\n')
    (folder / "redis-cli").chmod(0o755)
    argv = ("redis-server", "--dir", str(folder), "--port", "0", "--unixsocket", f"{folder}/socket", "--save", "")
    return server.running(argv, lambda: server.run(("redis-cli", "ping"), may_fail=True) == b"PONG\n")


@pytest.mark.long
def test_the_dump_of_redis_returns_every_type(folder: Path) -> None:
    rng = random.Random(choose_seed())
    words = ['"' + "".join(f"\\x{byte:02x}" for byte in one) + '"' for one in draw_bytes(rng)]
    words += ["0", "-0", "007", str(-(1 << 63)), str(1 << 63)]  # Redis stores some texts as numbers
    scores = [*draw_floats(rng, "d"), "inf", "-inf"]
    writes = [f"zadd scores {score} {at}" for at, score in enumerate(scores)]
    for at, word in enumerate(words):
        writes += [f"set text{at} {word} pxat 99999999999999", f"rpush list {word}", f"hset hash {word} {word}"]
        writes += [f"sadd set {word}", f"xadd stream {at + 1}-{(1 << 64) - 1} {word} {word}"]
    reads = ["zrange scores 0 -1 withscores", "lrange list 0 -1", "scard set", "xrange stream - +"]
    for at, word in enumerate(words):
        reads += [f"get text{at}", f"pexpiretime text{at}", f"hget hash {word}", f"sismember set {word}"]
    prompt = (*open_prompt("redis", ()), "--no-raw")
    with start_redis(folder / "old") as old:
        old.run(prompt, "\n".join(writes).encode())
        stored = old.run(prompt, "\n".join(reads).encode())
        (folder / "new/dump.rdb").write_bytes(old.run(print_dump("redis", ())))
    with start_redis(folder / "new") as new:
        assert new.run(prompt, "\n".join(reads).encode()) == stored
    assert stored.count(b"\n") > 2 * len(scores)
