"""A real PostgreSQL gets a new major version by a deploy, while clients write and the node is killed.

In the test with kills, UPGRADE_MB is the size of the database, and UPGRADE_KILLS=N leaves only the last N steps. `-s`
prints how long the database was unavailable.
"""

import contextlib
import itertools
import os
import socket
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig.data.kill_points import AFTER_SWITCH, BEFORE_SWITCH, kill_at, prepare_kills, wait_for_kill
from rig.data.postgres_writer import Writer
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(3600)]

SIZE_MB = int(os.environ.get("UPGRADE_MB", "20"))
KILLS_AT_MOST = int(os.environ.get("UPGRADE_KILLS", "8"))
MAX_UNAVAILABLE_S = 90
PASSWORD = "it's $1: #x"
OLD_TARGET, NEW_TARGET = "/var/lib/postgresql/data", "/var/lib/postgresql"
PORT = 15432

# Through the container's socket. The acknowledged numbers go to a file beside the database.
LOCAL_WRITER = """
n=$(date +%s%N)
while n=$((n + 1)) && PGPASSWORD=$POSTGRES_PASSWORD psql -U shop -qc "insert into written values ('socket', $n)"; do
  echo $n >>$PGDATA/acknowledged; sleep 0.5
done 2>/dev/null
"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("images")
    for major in (16, 17, 18):
        write_layout(folder / str(major), [f"postgres:{major}"])
    return folder


class Shop:
    """The deployment `shop` with the service `db`."""

    def __init__(self, node: Instance, images: Path) -> None:
        self.node = node
        self._images = images

    def file(self, major: int, target: str = "", **fields: object) -> str:
        check = {"type": "command", "command": ["pg_isready", "-h", "127.0.0.1", "-U", "shop"]}
        service = {
            "image": {"name": f"oci:{self._images / str(major)}"},
            "env": {"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "$S:db", "POSTGRES_HOST_AUTH_METHOD": "password"},
            "volumes": [{"name": "data", "target": target or (OLD_TARGET if major < 18 else NEW_TARGET)}],
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432, "expose": "public", "listen": PORT}],
            "health": {"interval": "1s", "check": check},
            "update": {"min_healthy_time": "0s"},
        }
        return str(self.node.spec_file(deployment("shop", db=service | fields)))

    def run(self, *argv: str, code: int = 0) -> str:
        done = self.node.zlayer(*argv, timeout_s=900, check=False)
        assert done.returncode == code, f"{done.stdout}{done.stderr}\n{self.node.zlayer('events').stdout[-6000:]}"
        return " ".join((done.stdout + done.stderr).split())

    def shell(self, script: str, *words: str) -> str:
        return self.node.zlayer("exec", "shop/db", "--", "sh", "-c", script, "sh", *words, timeout_s=900).stdout.strip()

    def sql(self, text: str, database: str = "shop", user: str = "shop", password: str = PASSWORD) -> str:
        script = 'PGPASSWORD=$4 PGDATABASE=$2 psql -h "$(hostname)" -U "$3" -qAtc "$1"'
        return self.shell(script, text, database, user, password)

    @property
    def major(self) -> int:
        return int(self.sql("show server_version_num")) // 10000

    @property
    def container(self) -> str:
        return str(self.node.replicas("shop/db")[0]["container"])

    def leftovers(self) -> list[str]:
        """Return all other deployments and volumes."""
        names = self.node.zlayer("get", "deployments", "-o", "name").stdout.split()
        names += [volume["name"] for volume in self.node.json("volume", "ls")]
        return [name for name in names if name not in ("shop", "shop/data")]


@pytest.fixture
def shop(images: Path) -> Iterator[Shop]:
    with Instance() as node:
        prepare_kills(node)
        node.start()
        node.zlayer("secret", "set", "db", "--grant", "shop", piped=PASSWORD)
        yield Shop(node, images)


@pytest.mark.release
def test_everything_survives_an_upgrade_and_its_undo(shop: Shop) -> None:
    shop.run("deploy", shop.file(16))
    odd = 'it\'s "a" db=x'
    shop.sql("create table orders as select 7 as n; create role clerk login password 'own' in role pg_read_all_data")
    shop.sql("create extension pg_trgm; create sequence numbers; select setval('numbers', 41), lo_from_bytea(9, 'x')")
    shop.sql("create function small(n int) returns bool language sql as 'select n < (select 99 from orders limit 1)'")
    shop.sql("create table checked (n int check (small(n))); insert into checked values (1)")
    shop.sql('create database "it\'s ""a"" db=x" owner clerk encoding latin1 locale \'C\' template template0')
    shop.sql("create table notes as select 'ä' as text", odd)
    shop.sql("create table inherited as select 1 as n", "template1")
    shop.sql("create table maintenance as select 2 as n", "postgres")
    shop.sql("alter database shop set statement_timeout = '77s'")
    shop.sql("alter system set work_mem = '7MB'")
    shop.shell("cd $PGDATA; echo 'max_connections = 33' >>postgresql.conf; mkdir certs; echo mine >certs/server.crt")
    shop.shell("cd $PGDATA; sed -i '1i host all nobody all reject' pg_hba.conf")
    container = shop.container

    assert "write `target: /var/lib/postgresql` for this volume" in shop.run("plan", shop.file(18, OLD_TARGET), code=1)
    assert "write `target: /var/lib/postgresql`" in shop.run("deploy", "--yes", shop.file(18, OLD_TARGET), code=1)
    assert "shop/db: PostgreSQL 16 → 18 needs a dump and a restore" in shop.run("plan", shop.file(18), code=3)
    assert "add --yes" in shop.run("deploy", shop.file(18), code=2)
    assert shop.container == container

    assert "checked: 5 tables, 5 rows" in shop.run("deploy", "--yes", shop.file(18))
    assert shop.major == 18
    assert shop.sql("select orders.n from orders, checked", "shop", "clerk", "own") == "7"
    assert shop.sql("select nextval('numbers'), lo_get(9), similarity('a', 'a')") == "42|\\x78|1"
    assert shop.sql("select text, current_setting('server_encoding') from notes", odd) == "ä|LATIN1"
    assert shop.sql("select n from inherited", "template1") + shop.sql("select n from maintenance", "postgres") == "12"
    settings = ("statement_timeout", "work_mem", "max_connections", "fsync", "autovacuum")
    assert shop.sql("; ".join(f"show {name}" for name in settings)).split() == ["77s", "7MB", "33", "on", "on"]
    assert shop.sql("select user_name from pg_hba_file_rules limit 1") == "{nobody}"
    assert shop.sql("select count(*) from pg_stats where tablename = 'orders'") == "1"
    assert shop.shell("cat $PGDATA/certs/server.crt; ls /var/lib/postgresql").split() == ["mine", "18"]
    assert "nothing to do" in shop.run("plan", shop.file(18))

    shop.sql("insert into orders values (18)")
    assert "zlayer restore shop/db --undo" in shop.run("deploy", "--yes", shop.file(16), code=1)
    assert "the image and the data of PostgreSQL 16" in shop.run("restore", "shop/db", "--undo", "--yes")
    assert (shop.major, shop.sql("select sum(n) from orders")) == (16, "7")
    shop.run("restore", "shop/db", "--undo", "--yes")
    assert (shop.major, shop.sql("select sum(n) from orders")) == (18, "25")
    assert "runs PostgreSQL 16 again" in shop.run("rollout", "undo", "shop")
    assert (shop.major, shop.sql("select sum(n) from orders")) == (16, "7")
    assert "nothing to do" in shop.run("plan", shop.file(16))


def test_a_failed_upgrade_leaves_the_old_server(shop: Shop) -> None:
    sized = [{"name": "data", "target": OLD_TARGET, "size": "200Mi"}]
    shop.run("deploy", shop.file(16, volumes=sized))
    shop.sql("create table orders as select 7 as n; create extension adminpack")  # 17 has removed it, and the setting
    shop.sql("alter system set old_snapshot_threshold = 60")
    container = shop.container
    assert "no longer has the setting old_snapshot_threshold" in shop.run("deploy", "-y", shop.file(17), code=1)
    shop.sql("alter system reset old_snapshot_threshold")
    assert 'extension "adminpack" is not available' in shop.run("deploy", "-y", shop.file(17), code=1)
    assert (shop.container, shop.leftovers()) == (container, [])
    shop.sql("drop extension adminpack")

    # The rows are small only while they are compressed, so the new volume fills up
    shop.sql("create table large as select repeat('x', 1000000) as text from generate_series(1, 300)")
    shop.sql("alter table large alter text set storage external")
    assert "does not fit into the volume's 200 MiB" in shop.run("deploy", "-y", shop.file(17), code=1)
    assert (shop.major, shop.sql("select count(*) from large"), shop.leftovers()) == (16, "300", [])
    shop.sql("drop table large")

    never = {"interval": "1s", "check": {"type": "command", "command": ["false"]}}
    unhealthy = shop.file(17, health=never, update={"min_healthy_time": "0s", "healthy_deadline": "15s"})
    assert "keeps version 16 with its data" in shop.run("deploy", "-y", unhealthy, code=1)
    assert (shop.major, shop.sql("select n from orders")) == (16, "7")
    shop.run("deploy", "-y", shop.file(17))
    assert (shop.major, shop.sql("select n from orders")) == (17, "7")


def test_a_version_that_cannot_be_upgraded_stops_nothing(shop: Shop, tmp_path: Path) -> None:
    write_layout(tmp_path, ["postgres:16"])
    shop.run("deploy", shop.file(16, image={"name": f"oci:{tmp_path}"}))
    container = shop.container
    write_layout(tmp_path, ["postgres:17"])  # as the tag `latest` moves
    assert "has PostgreSQL 17 now" in shop.run("rollout", "restart", "shop", code=1)
    assert "has PostgreSQL 17 now" in shop.run("restart", "shop/db", code=1)
    assert shop.container == container
    shop.run("down", "shop")
    assert "deploy it with version 16 first" in shop.run("deploy", "-y", shop.file(17), code=1)
    shop.run("deploy", shop.file(16, volumes=[]))
    assert "is in no named volume" in shop.run("deploy", "-y", shop.file(18, volumes=[]), code=1)


def test_no_acknowledged_row_is_lost_when_the_node_is_killed_at_each_step(shop: Shop) -> None:
    node, addresses = shop.node, set[str]()
    shop.run("deploy", shop.file(16))
    shop.sql("create table written (client text, n bigint)")
    shop.sql(
        "create table orders as select n as id, n % 1000 as customer, now() as at, repeat(md5(n::text), 4) as text "  # noqa: S608
        f"from generate_series(1, {SIZE_MB * 5200}) as n; alter table orders add primary key (id)"
    )
    size_mb = int(shop.sql("select pg_database_size('shop') >> 20"))
    assert size_mb >= SIZE_MB
    turns, sessions = itertools.count(), []

    def connect_directly() -> socket.socket:
        """Try each address that the service has had, and the next ones: temporary servers get those."""
        known = sorted(addresses)
        return node.space.connect(known[next(turns) % len(known)], 5432, timeout_s=0.2)

    def wait_for_rows() -> None:
        """Wait until the upgrade has ended, and each way to the database works."""
        node.wait(lambda: node.zlayer("plan", shop.file(18), check=False).returncode != 1, "the upgrade's end", 200)
        now = time.monotonic()
        node.wait(lambda: proxied.has_written_since(now), "a row through the endpoint", 100)
        network, _, last = node.replicas("shop/db")[0]["address4"].rpartition(".")
        addresses.update(f"{network}.{int(last) + step}" for step in range(3))
        node.wait(lambda: direct.has_written_since(now), "a row through the container's address")
        if not sessions or sessions[-1].poll() is not None:
            sessions.append(node.spawn("exec", "shop/db", "--", "sh", "-c", LOCAL_WRITER))
            ending.callback(sessions[-1].communicate, timeout=30)
            ending.callback(sessions[-1].terminate)

    addresses.add(node.replicas("shop/db")[0]["address4"])
    proxied = Writer("proxied", lambda: node.space.connect("127.0.0.1", PORT), "shop", PASSWORD)
    direct = Writer("direct", connect_directly, "shop", PASSWORD)
    points = (
        *((point.format(major=17), 17, 16) for point in BEFORE_SWITCH),
        *((point, major, major) for point, major in zip(AFTER_SWITCH, (17, 18), strict=True)),
    )
    pauses, majors = {}, {16}
    with proxied, direct, contextlib.ExitStack() as ending:
        wait_for_rows()
        for point, major, expected in points[-KILLS_AT_MOST:]:
            started_at = time.monotonic()
            kill_at(node, point)
            with contextlib.suppress(AssertionError):  # the client loses its connection
                shop.run("deploy", "--yes", shop.file(major))
            wait_for_kill(node)
            node.start()
            wait_for_rows()
            pauses[point] = proxied.longest_pause_s(started_at)
            print(f"{size_mb} MiB, killed at {point!r}: unavailable for {pauses[point]:.1f} s")
            print(f"  load average {os.getloadavg()[0]:.1f}")
            assert shop.major == expected, point
            majors.add(expected)
            assert len(shop.leftovers()) == len(majors) - 1, point
    local = shop.shell("cat $PGDATA/acknowledged").split()
    assert local
    acknowledged = {f"socket|{number}" for number in local}
    acknowledged |= {f"{one.name}|{number}" for one in (proxied, direct) for number, _ in one.acknowledged}
    assert acknowledged - set(shop.sql("select client, n from written").split()) == set()
    assert shop.sql("select count(*) from orders") == str(SIZE_MB * 5200)
    print(f"{len(acknowledged)} acknowledged rows, {len(local)} of them through the socket; none is lost")
    assert max(pauses.values()) <= MAX_UNAVAILABLE_S, pauses
