"""A real PostgreSQL uploads its changes. restic, pg_verifybackup and pg_waldump check what the target has."""

import contextlib
import json
import os
import re
import select
import signal
import socket
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.data.continuous import PIECES, Shop, sql_without_node, use_newest_restic
from rig.data.postgres_writer import Writer
from rig.data.s3_target import PORT, S3Server
from rig.instance import Instance
from rig.small_machine import memory_limit, use_small_disk

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]

IDLE_S = 600
END_SEGMENT = "select pg_logical_emit_message(true, 'a', 'b'), pg_switch_wal()"
SHORTER = """\
import zlayer.model.storage.continuous as model, zlayer.node.agent.continuous.uploads_core as core
model.LATE_S, core.BASE_AFTER_BYTES = 0, 300 << 20"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("images")


@pytest.fixture
def shop(images: Path) -> Iterator[Shop]:
    with Instance() as node:
        node.preparation = SHORTER
        node.start()
        yield Shop(node, images)


@pytest.fixture
def s3(shop: Shop) -> Iterator[S3Server]:
    with S3Server(shop.node.base / "s3", shop.node.space) as server:
        shop.add_target(address=server.address)
        yield server


def problems(shop: Shop) -> dict[str, str]:
    """Return the summary of each problem by its kind."""
    listed = json.loads(shop.node.api("GET", "/api/v1/problems").body)["problems"]
    return {problem["kind"]: problem["summary"] for problem in listed}


def has_lost_no_write(writer: Writer) -> bool:
    return [number for number, _ in writer.acknowledged] == list(range(1, len(writer.acknowledged) + 1))


@pytest.mark.usefixtures("s3")
@pytest.mark.parametrize(("major", "restic"), [(16, "installed"), (17, "installed"), (18, "newest")])
def test_it_is_switched_on_under_writes_without_a_restart(shop: Shop, major: int, restic: str) -> None:
    node = shop.node
    if restic == "newest":
        use_newest_restic(node)
    node.deploy(shop.file(major, backup={}))
    shop.sql('create unlogged table "Carts" (n int)', 'create database "it\'s=ö"')
    started_at = shop.sql("select pg_postmaster_start_time()")
    with shop.start_writer() as writer:
        node.deploy(shop.file(major))
        shop.wait_until_uploaded()
        before = len(writer.acknowledged)
        node.wait(lambda: len(writer.acknowledged) > before + 50, "more rows")
    shop.wait_until_uploaded(number=1)
    assert has_lost_no_write(writer)
    assert shop.sql("select pg_postmaster_start_time()") == started_at
    (run,) = shop.runs()
    assert shop.verify(run) >= len(writer.acknowledged) - before
    content = shop.content(run.bases[0])
    assert (content.server_version // 10000, content.image_digest[:7]) == (major, "sha256:")
    tables = {table.name: table for table in content.tables}
    assert (tables['public."Carts"'].is_unlogged, tables["public.written"].is_unlogged) == (True, False)
    assert str(tables["public.written"].file) == shop.sql("select pg_relation_filenode('written')")
    assert re.match(r"offsite: any moment from \S+ \S+ to \w+ ago\n", node.zlayer("backup", "ls", "shop/db").stdout)


def test_an_idle_database_costs_no_request(shop: Shop, s3: S3Server) -> None:
    shop.node.stop_server()
    # With or without this function, a node reads each target 5 minutes after its start, and then every 6 hours
    shop.node.preparation = "import zlayer.data.backups.target_checks as checks; checks.RETRY_SHARE = 1"
    shop.node.start(warm=False)
    shop.node.deploy(shop.file())
    shop.sql("create table orders as select generate_series(1, 1000) n")
    since = shop.wait_until_idle()["until"]
    s3.stop()
    with shop.node.space.socket() as listener:  # in the place of the target
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("127.0.0.1", PORT))
        listener.listen()
        assert not select.select([listener], [], [], IDLE_S)[0], "the target got a connection"
    assert shop.wait_until_uploaded(number=1)["until"] > since + IDLE_S  # idle time is no gap


def test_a_hanging_target_costs_no_write_and_no_gap(shop: Shop, s3: S3Server) -> None:
    node = shop.node
    node.deploy(shop.file())
    with shop.start_writer() as writer:
        shop.wait_until_uploaded()
        s3.send(signal.SIGSTOP)
        node.wait(lambda: "continuous" in problems(shop), "the problem", 60)
        assert node.metric("zlayer_data_backup_problem") == 1
        assert "have not reached offsite" in node.zlayer("status", check=False).stdout
        s3.send(signal.SIGCONT)
        shop.wait_until_uploaded(number=1)
    assert has_lost_no_write(writer)
    node.wait(lambda: "continuous" not in problems(shop), "the end of the problem", 30)
    (run,) = shop.runs()
    assert shop.verify(run) > 0


def test_a_target_that_stays_down_costs_a_gap_and_no_write(shop: Shop, s3: S3Server) -> None:
    node, volumes = shop.node, [{"name": "data", "target": "/var/lib/postgresql/data", "size": "300Mi"}]
    settings = ["-c", "max_wal_size=32MB", "-c", "min_wal_size=32MB"]
    node.deploy(shop.file(volumes=volumes, command={"args": settings}))
    with shop.start_writer() as writer:
        shop.wait_until_uploaded()
        assert 0 < int(shop.sql("select setting from pg_settings where name = 'max_slot_wal_keep_size'")) < 75
        s3.stop()
        # Without checkpoints, PostgreSQL's own limit does not apply
        shop.sql("alter system set max_slot_wal_keep_size = 9999", "select pg_reload_conf()")
        shop.sql(END_SEGMENT, END_SEGMENT, END_SEGMENT)
        leave_free = "fallocate -l $(($(df -Pk $PGDATA | awk 'END { print $4 }') - 61440))K $PGDATA/../data/other"
        node.zlayer("exec", "shop/db", "--", "sh", "-c", leave_free)
        node.wait(lambda: not shop.slots, "the slot to be dropped", 30)
        shop.sql(*[END_SEGMENT, "checkpoint"] * 20)  # more than the volume's size
        node.wait(lambda: "until a new base" in problems(shop).get("gap", ""), "the gap", 30)
        node.zlayer("exec", "shop/db", "--", "sh", "-c", "rm $PGDATA/other")
        s3.start()
        shop.wait_until_uploaded(number=2, timeout_s=120)
    assert has_lost_no_write(writer)
    assert re.search(r"from .* UTC to .* UTC", problems(shop)["gap"])
    assert "were given up" in node.zlayer("events").stdout
    assert shop.sql("show max_slot_wal_keep_size") == "9999MB"
    before, after = shop.runs()
    assert before.span and after.span and before.span.until < after.span.since  # noqa: PT018
    shop.verify(before)
    shop.verify(after)


def test_postgres_itself_gives_up_the_slot_while_zlayer_is_down(shop: Shop) -> None:
    node, volumes = shop.node, [{"name": "data", "target": "/var/lib/postgresql/data", "size": "300Mi"}]
    shop.add_target()
    node.deploy(shop.file(volumes=volumes, command={"args": ["-c", "max_wal_size=32MB", "-c", "min_wal_size=32MB"]}))
    shop.wait_until_uploaded()
    pid = node.replicas("shop/db")[0]["pid"]
    node.stop_server()
    sql_without_node(pid, *[END_SEGMENT, "checkpoint"] * 20)  # more than the volume's size
    node.start()
    shop.wait_until_uploaded(number=2)
    assert "gap" in problems(shop)


def test_other_data_always_starts_another_history(shop: Shop) -> None:
    """Restore, undo and upgrade have no code for it. The undo brings back a valid slot, on the same timeline."""
    node = shop.node
    shop.add_target()
    node.deploy(shop.file(17))
    shop.sql("create table orders as select 1 n")
    shop.wait_until_uploaded(number=1)
    node.zlayer("backup", "create", "shop/db", timeout_s=600)
    node.zlayer("restore", "shop/db", "--yes", timeout_s=600)
    shop.wait_until_uploaded(number=2)
    node.zlayer("restore", "shop/db", "--undo", "--yes", timeout_s=600)
    shop.wait_until_uploaded(number=3)
    for run in shop.runs():
        shop.verify(run)
    node.zlayer("deploy", str(node.spec_file(shop.file(18))), "--yes", timeout_s=900)
    shop.wait_until_uploaded(number=4)
    runs = shop.runs()
    contents = [shop.content(run.bases[0]) for run in runs]
    assert [content.server_version // 10000 for content in contents] == [17, 17, 17, 18]
    assert contents[2].image_digest != contents[3].image_digest
    shop.verify(runs[3])
    assert "gap" not in problems(shop)
    assert node.zlayer("backup", "ls", "shop/db").stdout.count("any moment") == 4


def test_a_crash_continues_the_history_and_a_rolled_back_disk_does_not(shop: Shop) -> None:
    node, volume = shop.node, shop.node.data / "volumes/shop/data"
    shop.add_target()
    node.deploy(shop.file())
    with shop.start_writer():
        shop.wait_until_uploaded()
        started_at = node.replicas("shop/db")[0]["pid"]
        os.kill(started_at, signal.SIGKILL)
        node.wait(lambda: (one := node.replicas("shop/db")[0])["pid"] != started_at and one["is_ready"], "a start", 60)
    shop.wait_until_uploaded(number=1)
    node.zlayer("stop", "shop/db")
    node.inside("cp", "-a", str(volume), str(node.base / "snapshot"))
    node.zlayer("start", "shop/db")
    shop.sql("insert into written values ('lost', 1)")
    last = shop.wait_until_uploaded(number=1)
    node.zlayer("stop", "shop/db")
    node.inside("sh", "-ec", f"find {volume} -mindepth 1 -delete; cp -a {node.base}/snapshot/. {volume}")
    target = node.base / "offsite"
    target.rename(node.base / "away")  # until the server has passed the position of the last piece
    node.zlayer("start", "shop/db")
    shop.sql("insert into written select 'other', generate_series(1, 5000)")
    assert shop.position > last["end"] + 100_000
    assert shop.slots == ["zlayer_backup_offsite"]
    (node.base / "away").rename(target)
    shop.wait_until_uploaded(number=2, timeout_s=90)
    for run in shop.runs():
        shop.verify(run)


def test_the_last_rows_are_uploaded_before_a_stop_a_sleep_and_down(shop: Shop) -> None:
    node, rarely = shop.node, {"continuous": {"every": "1h"}}

    def write() -> int:
        shop.sql("create table if not exists orders (n int)", "insert into orders values (1)")
        return shop.position

    def uploaded() -> int:
        (run,) = shop.runs()
        return run.pieces[-1].end

    shop.add_target()
    node.deploy(shop.file(backup=rarely))
    node.wait(lambda: shop.state().get("spans"), "the base", 60)
    position = write()
    node.zlayer("stop", "shop/db")
    assert uploaded() >= position
    node.wait(lambda: shop.state()["spans"][0]["end"] >= position, "the record", 30)
    node.zlayer("start", "shop/db")
    node.deploy(shop.file(backup=rarely, scale={"mode": "adaptive", "min": 0, "max": 1, "idle": "30s"}))
    position = write()
    node.wait(lambda: node.replicas("shop/db")[0]["is_asleep"], "the sleep", 90)
    assert uploaded() >= position
    position = write()
    node.zlayer("down", "shop", "--yes")
    assert uploaded() >= position
    assert not list((node.run / "change-targets").iterdir())
    node.wait(lambda: shop.state()["spans"][0]["end"] >= position, "the record", 30)
    assert "no longer uploaded" in node.zlayer("backup", "ls", "shop/db").stdout
    node.zlayer("backup", "rm", "shop/db", "--yes")
    assert (shop.snapshots(PIECES), shop.snapshots("shop"), shop.state()) == ([], [], {})


def test_no_slot_stays_without_its_uploads_and_no_target_stops_another(shop: Shop, s3: S3Server) -> None:
    node, own = shop.node, ["mine"]
    both = {"to": ["offsite", "near-by"], "continuous": {"every": "10s"}}
    shop.add_target("near-by")
    node.deploy(shop.file(backup={}))
    shop.sql("select pg_create_physical_replication_slot('mine')")
    planned = node.zlayer("plan", str(node.spec_file(shop.file(backup=both))), check=False)
    assert "replication slots mine of db" in " ".join((planned.stdout + planned.stderr).split())
    node.deploy(shop.file(backup=both))
    shop.wait_until_uploaded()
    s3.send(signal.SIGSTOP)
    shop.sql("create table orders (n int)")
    shop.wait_until_uploaded("near-by")
    # Waits for the hanging target only for a limited time. The replica's own revision has no `continuous`.
    node.zlayer("restart", "shop/db")
    shop.wait_until_uploaded("near-by", number=1)
    assert shop.slots == [*own, "zlayer_backup_near_by", "zlayer_backup_offsite"]
    node.zlayer("backup", "target", "rm", "offsite", "--yes")
    node.wait(lambda: shop.slots == [*own, "zlayer_backup_near_by"], "one slot less", 30)
    node.deploy(shop.file(backup={}))
    node.wait(lambda: shop.slots == own and shop.sql("show max_slot_wal_keep_size") == "-1", "no slot", 30)
    shop.sql("select pg_create_physical_replication_slot('zlayer_backup_copied', true)")  # as in restored files
    node.zlayer("restart", "shop/db")
    node.wait(lambda: shop.slots == own, "no slot", 30)


def test_old_bases_and_replaced_pieces_are_removed_also_after_a_dead_machines_lock(shop: Shop) -> None:
    node, often = shop.node, {"continuous": {"every": "10s", "keep": "1s"}}
    shop.add_target()
    node.deploy(shop.file(backup=often))
    with shop.start_writer():
        first = shop.wait_until_uploaded()
        shop.sql(*[END_SEGMENT] * 20)  # a backlog of two pieces, and more than BASE_AFTER_BYTES
        node.wait(lambda: shop.state()["spans"][0]["since"] > first["since"], "the first base to expire", 120)
        node.wait(lambda: shop.runs()[0].pieces[0].start > first["end"], "its pieces to expire", 60)
    (run,) = shop.runs()
    assert len(shop.snapshots("shop")) == 2 * len(run.bases) == 2
    assert shop.verify(run) > 0

    node.zlayer("stop", "shop/db")
    shop.restic(PIECES, "check", "--read-data")
    lock = shop.leave_lock()
    node.zlayer("start", "shop/db")
    shop.sql("insert into written values ('locked', 1)")
    node.wait(lambda: "continuous" in problems(shop), "the problem", 60)
    lock.unlink()  # restic does so after 30 minutes
    shop.wait_until_uploaded(number=1, timeout_s=90)


def test_a_server_that_cannot_have_it_is_reported_and_keeps_no_slot(shop: Shop) -> None:
    shop.add_target()
    shop.node.deploy(shop.file(command={"args": ["-c", "wal_level=minimal", "-c", "max_wal_senders=0"]}))
    shop.node.wait(lambda: "wal_level is minimal" in shop.state().get("problem", ""), "the problem", 30)
    assert not shop.slots


def test_with_700_mib_no_service_is_killed(shop: Shop) -> None:
    """Two targets get a base and a bulk load, beside a dump and its proof."""
    node = shop.node
    use_newest_restic(node)
    shop.add_target()
    shop.add_target("near-by")
    node.deploy(shop.file(backup={}))
    shop.sql("create table orders as select n, md5(n::text) from generate_series(1, 1000000) n")
    limit, control = memory_limit(node), node.server_pid()
    own_bytes = int(Path(f"/proc/{control}/statm").read_text().split()[1]) * os.sysconf("SC_PAGESIZE")
    limit.write_text(str((700 << 20) - own_bytes))  # a process's present memory does not move with it
    (group := limit.parent / "control").mkdir()
    (group / "cgroup.procs").write_text(str(control))
    try:
        pid = node.replicas("shop/db")[0]["pid"]
        with shop.start_writer() as writer:
            node.deploy(shop.file(backup={"to": ["offsite", "near-by"], "continuous": {"every": "10s"}}))
            shop.sql("insert into orders select * from orders")
            node.zlayer("backup", "create", "shop/db", timeout_s=900)
            node.zlayer("backup", "verify", "shop/db", timeout_s=900, check=False)  # it may be put off
            for target in ("offsite", "near-by"):
                shop.wait_until_uploaded(target, number=1, timeout_s=120)
        assert has_lost_no_write(writer)
        assert node.replicas("shop/db")[0]["pid"] == pid
        assert "killed by signal" not in node.log.read_text()
    finally:
        node.stop_server()
        for member in (group / "cgroup.procs").read_text().split():  # monitors of the proof
            with contextlib.suppress(ProcessLookupError):
                os.kill(int(member), signal.SIGKILL)
        node.wait(lambda: not (group / "cgroup.procs").read_text(), "an empty group")
        group.rmdir()


def test_a_target_on_the_nodes_own_disk_does_not_fill_it(images: Path) -> None:
    with Instance() as node:
        use_small_disk(node, 1500)
        node.start()
        shop = Shop(node, images)
        shop.add_target(address=str(node.data / "offsite"))
        node.deploy(shop.file(), timeout="5m")
        shop.wait_until_uploaded()
        free_mib = int(node.inside("df", "-m", "--output=avail", str(node.data)).split()[-1])
        node.inside("fallocate", "-l", f"{free_mib - 65}M", f"{node.data}/other")  # below the reserve
        shop.sql("create table orders as select 1")
        node.wait(lambda: "kept for the services" in shop.state()["problem"], "the refusal", 30)
        node.inside("rm", f"{node.data}/other")
        shop.wait_until_uploaded(number=1)
