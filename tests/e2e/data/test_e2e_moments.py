"""A real PostgreSQL is restored to moments of its continuous backup."""

import json
import re
import shlex
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml
from apps.images.programs import POSTGRES
from e2e.data.test_e2e_continuous import END_SEGMENT, problems
from rig.cli.busybox_project import write_project
from rig.data.continuous import CONTINUOUS, PIECES, PORT, Shop, use_newest_restic
from rig.data.s3_target import KEY, SECRET, S3Server
from rig.instance import Instance
from rig.specs import endpoint

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1800)]

ROOT = Path(__file__).parents[3]
COPY = "shop-restored/db"
ORDERS = "create table orders as select generate_series(1, 3000) n"
COUNT = "select count(*) from orders"
AS_APP = 'PGPASSWORD=$POSTGRES_PASSWORD exec psql -h "$(hostname -i | cut -d" " -f1)" -U shop -wqAtc "$0"'
# Writes a record that only this library can replay, as ParadeDB does
EXTENSION = """
#include "postgres.h"
#include "access/xlog_internal.h"
#include "access/xloginsert.h"
#include "fmgr.h"
PG_MODULE_MAGIC;
static void redo(XLogReaderState *record) {}
static const RmgrData manager = {.rm_name = "marks", .rm_redo = redo};
void _PG_init(void) { RegisterCustomRmgr(RM_EXPERIMENTAL_ID, &manager); }
PG_FUNCTION_INFO_V1(mark);
Datum mark(PG_FUNCTION_ARGS) {
    XLogBeginInsert();
    XLogRegisterData("mark", 4);
    XLogInsert(RM_EXPERIMENTAL_ID, 0);
    PG_RETURN_VOID();
}
"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("images")


@pytest.fixture
def shop(images: Path) -> Iterator[Shop]:
    with Instance() as node:
        node.start()
        yield Shop(node, images)


def find_marks(shop: Shop) -> dict[str, str]:
    """Return the moment before each change, as `--changes` prints them."""
    lines = shop.node.zlayer("backup", "ls", "shop/db", "--changes", timeout_s=600).stdout.splitlines()[1:]
    return {change: moment for moment, change in (line.split(maxsplit=1) for line in lines)}


@pytest.mark.parametrize("major", [16, 17, 18])
def test_a_moment_under_writes_has_exactly_the_rows_that_were_committed_by_then(shop: Shop, major: int) -> None:
    node = shop.node
    if major == 18:
        use_newest_restic(node)
    with S3Server(node.base / "s3", node.space) as s3:
        shop.add_target(address=s3.address)
        node.deploy(shop.file(major, command={"args": ["-c", "track_commit_timestamp=on"]}))
        shop.sql("create unlogged table carts as select 1 n")
        with shop.start_writer() as writer:
            shop.wait_until_uploaded()
            shop.sql(END_SEGMENT, END_SEGMENT, END_SEGMENT)
            shop.wait_until_uploaded()
            at, before = shop.now, len(writer.acknowledged)
            node.wait(lambda: len(writer.acknowledged) > before + 50, "more rows")
            summary = "select count(*), max(n) from written"
            expected = shop.sql(f"{summary} where pg_xact_commit_timestamp(xmin) <= '{at}'")
            beside = shop.restore("--beside", "--at", at)  # the last changes are not uploaded yet
            assert shop.sql(summary, service=COPY) == expected
            assert "unlogged tables are empty: shop/public.carts" in beside.stderr
            assert shop.sql("select count(*) from pg_replication_slots", service=COPY) == "0"
            assert f"{expected.partition('|')[0]} rows" in shop.restore("--table", "written", "--at", at).stdout
        latest = shop.sql(summary)
        assert re.search(r"has the data up to its commit of \S+ after", shop.restore("--at", at).stdout)
        assert shop.sql(summary) == expected
        shop.sql("insert into written values ('b', 0)")
        shop.restore("--undo")
        assert shop.sql(summary) == latest
        assert {one["name"] for one in json.loads(node.api("GET", "/api/v1/deployments").body)} <= {
            "shop",
            "shop-restored",
        }
        assert not [one for one in node.json("volume", "ls") if "proof" in one["name"]]


def test_the_changes_show_the_moments_before_a_delete_and_a_drop(shop: Shop) -> None:
    """The tables are younger than the base, and have no name in it."""
    node = shop.node
    shop.add_target()
    node.deploy(shop.file())
    shop.wait_until_uploaded()
    shop.sql(ORDERS, "create index on orders (n)", "create database other")
    for _ in range(3):  # the tables are listed at the latest with the second upload
        shop.wait_until_uploaded()
    with shop.start_writer():
        shop.sql("begin; delete from orders; rollback", "update orders set n = n where n < 1000")
        shop.sql("begin; savepoint a; delete from orders where n > 1; commit", "drop table orders")
        shop.sql("drop database other")
    marks = find_marks(shop)
    assert list(marks) == [
        "orders: 2999 rows deleted",
        "orders: dropped, emptied or rewritten",
        "database other: dropped",
    ]
    for at, rows in zip(marks.values(), ("3000", "1"), strict=False):
        shop.restore("--beside", "--at", at)
        assert shop.sql(COUNT, service=COPY) == rows
        shop.remove_copy()
    shop.restore("--at", marks["database other: dropped"])
    assert shop.sql("select to_regclass('orders') is null", r"\connect other", "select 1") == "t\n1"
    assert find_marks(shop) == marks


def test_the_printed_commands_bring_rows_back_and_run_none_as_sql(shop: Shop) -> None:
    node = shop.node
    shop.add_target()
    node.deploy(shop.file())
    shop.wait_until_uploaded()
    shop.sql(
        'create table "Notes" (n int generated always as identity primary key, r text, '
        "m int generated always as (n) stored)",
        """insert into "Notes" (r) values ('a'), ('b; create table public.ran (); --')""",
        "create table log as select generate_series(1, 100) n",
        "create table events (n int) partition by list (n)",
    )
    at = shop.now
    shop.sql('delete from "Notes" where n = 2', "delete from log where n > 70", "insert into log values (0)")

    def paste(table: str, *codes: int) -> None:
        """Run the printed commands that add the rows, copy the table, and remove the restored one."""
        printed = re.findall(r": (zlayer .*)", shop.restore("--table", table, "--at", at).stdout)
        for line, code in zip(printed, codes, strict=False):
            script = f'zlayer() {{ {shlex.join(node.command())} "$@"; }}; {line}'
            done = subprocess.run(["sh", "-c", script], stdin=subprocess.DEVNULL, capture_output=True, timeout=600)
            assert done.returncode == code, done.stderr

    paste("log", 0)
    paste("Notes", 0)
    assert shop.sql("select count(*) from log", 'select sum(m) from "Notes"') == "101\n3"
    shop.sql('drop table "Notes"')
    paste("Notes", 1, 0, 0)
    assert shop.sql("""insert into "Notes" (r) values ('c') returning n > 2, to_regclass('ran')""") == "t|"
    shop.remove_copy()
    assert "in its partitions" in shop.restore("--table", "events", "--at", shop.now, check=False).stderr

    node.deploy(shop.file().replace('"shop"', '"staging"', 1).replace(str(PORT), str(PORT + 1)).replace("$S:db", "a"))
    refused = node.zlayer("restore", "staging/db", "--from", "shop/db", "--at", at, "--yes", check=False)
    beside, dump, load = re.search(r"zlayer (.*), and then: zlayer (.*) \| zlayer (.*);", refused.stderr).groups()
    node.zlayer(*beside.split(), timeout_s=600)
    dumped = subprocess.run([*node.command(), *dump.split()], capture_output=True, check=True, timeout=120).stdout
    subprocess.run([*node.command(), *load.split()], input=dumped, check=True, timeout=600)
    assert shop.sql('select count(*) from "Notes"', service="staging/db") == "2"


def test_a_preview_gets_no_advice_that_copies_productions_rows(shop: Shop) -> None:
    node, file = shop.node, json.loads(shop.file(endpoints=[], env={"POSTGRES_USER": "shop", "POSTGRES_PASSWORD": "a"}))
    path = str(node.spec_file(json.dumps(file | {"environments": {"preview": {"allow": ["10.0.0.0/8"]}}})))
    shop.add_target()
    node.zlayer("deploy", path, timeout_s=300)
    node.zlayer("ship", path, "--preview", "a", "--detach", "--yes", timeout_s=300)
    node.zlayer("backup", "create", "shop/db", timeout_s=300)
    shop.wait_until_uploaded()
    refused = node.zlayer("restore", "shop-preview-a/db", "--from", "shop/db", "--at", shop.now, "--yes", check=False)
    assert (refused.returncode, "db load" in refused.stderr) == (1, False)
    assert "a preview gets only the data" in refused.stderr


def test_a_moment_of_each_history_is_restored_also_after_an_upgrade_and_a_new_password(shop: Shop) -> None:
    node, moments = shop.node, {}

    def write(number: int) -> None:
        shop.wait_until_uploaded(number=number, timeout_s=120)
        shop.sql(
            "create table if not exists orders (n int)",
            "delete from orders",
            f"insert into orders values ({number})",  # noqa: S608
        )
        moments[number] = shop.now

    shop.add_target()
    node.deploy(shop.file(17))
    write(1)
    shop.restore("--at", moments[1])
    write(2)
    shop.restore("--undo")
    write(3)
    shop.sql("alter role shop password 'second'")
    node.zlayer("secret", "set", "db", piped="second")
    node.zlayer("deploy", str(node.spec_file(shop.file(18))), "--yes", timeout_s=900)
    write(4)
    shop.restore("--beside", "--at", moments[1])
    assert shop.sql("select n, current_setting('server_version')::text ~ '^17' from orders", service=COPY) == "1|t"
    assert ", 1 rows," in shop.restore("--table", "orders", "--at", moments[3]).stdout
    for number in (2, 4, 3):
        shop.restore("--at", moments[number])
        assert node.zlayer("exec", "shop/db", "--", "sh", "-c", AS_APP, "select n from orders").stdout == f"{number}\n"
    assert shop.sql("show server_version").startswith("18")


def test_a_password_of_that_time_is_replaced_and_other_files_come_from_the_last_backup(shop: Shop) -> None:
    node = shop.node
    shop.add_target()
    volumes = [
        {"name": "data", "target": "/var/lib/postgresql/data", "size": "360Mi"},
        {"name": "more", "target": "/m"},
    ]
    limits = ("max_prepared_transactions=2", "max_wal_size=32MB", "min_wal_size=32MB", "max_slot_wal_keep_size=1GB")
    settings = {"args": [f"--{limit}" for limit in limits]}
    file = shop.file(volumes=volumes, command=settings, user="postgres")
    node.deploy(file)
    shop.sql(ORDERS)
    node.zlayer("exec", "shop/db", "--", "sh", "-c", "echo 1 >/m/file")
    node.zlayer("backup", "create", "shop/db", timeout_s=300)
    shop.wait_until_uploaded()
    for _ in range(11):  # more WAL than the volume has room for
        shop.sql(END_SEGMENT, END_SEGMENT, "checkpoint")
        shop.wait_until_uploaded(number=1)
    shop.sql("begin; delete from orders where n > 7; prepare transaction 'a'", "commit prepared 'a'")
    at = shop.now
    node.zlayer("exec", "shop/db", "--", "sh", "-c", "echo 2 >/m/file")
    shop.sql("alter role shop password 'second'", "truncate orders")
    node.zlayer("secret", "set", "db", piped="second")
    node.deploy(file)
    assert "orders: 2993 rows deleted" in find_marks(shop)
    shop.restore("--at", at)
    assert node.zlayer("exec", "shop/db", "--", "sh", "-c", f"cat /m/file; {AS_APP}", COUNT).stdout == "1\n7\n"


def test_a_gap_and_damaged_changes_are_refused_with_the_nearest_moments(shop: Shop) -> None:
    node = shop.node
    target = Path(shop.add_target())
    node.deploy(shop.file())
    shop.sql(ORDERS)
    first = shop.wait_until_uploaded()
    early = shop.restore("--at", "1h ago", check=False)
    assert (early.returncode, "the first moment that a target has is" in early.stderr) == (1, True), early.stderr
    assert "is in the future" in shop.restore("--at", "2099-01-01 10:00", check=False).stderr
    assert "--changes" in shop.restore(check=False).stderr
    shop.sql("delete from orders where n > 1000", END_SEGMENT, END_SEGMENT, END_SEGMENT)  # ends a piece
    shop.wait_until_uploaded()
    packs = set(target.glob(f"{PIECES}/data/*/*"))
    shop.sql(END_SEGMENT, "delete from orders where n > 10")
    at = shop.now
    shop.wait_until_uploaded()
    node.zlayer("stop", "shop/db", timeout_s=120)
    for pack in set(target.glob(f"{PIECES}/data/*/*")) - packs:
        pack.unlink()
    shutil.rmtree(node.data / "backup-cache", ignore_errors=True)
    shop.leave_lock()
    refused = shop.restore("--beside", "--at", at, check=False)
    good = re.search(r"repeat this with --at (\S+)", refused.stderr)
    assert good is not None, refused.stderr
    shop.restore("--beside", "--at", good[1])
    assert shop.sql(COUNT, service=COPY) == "1000"

    (lock,) = target.glob(f"{PIECES}/locks/*")
    lock.unlink()
    node.zlayer("start", "shop/db", timeout_s=120)
    node.wait(lambda: node.zlayer("exec", "shop/db", "--", "pg_isready", check=False).returncode == 0, "the server", 60)
    shop.sql("select pg_drop_replication_slot('zlayer_backup_offsite')")
    second = shop.wait_until_uploaded(number=first["number"] + 1, timeout_s=120)
    edge = shop.state()["spans"][0]["until"]
    between = shop.sql(f"select to_timestamp({(edge + second['since']) / 2})")
    gap = shop.restore("--at", between, check=False)
    assert re.search(r"no target has the changes from \S+ to \S+", gap.stderr), gap.stderr
    assert shop.sql(COUNT) == "10"


@pytest.mark.release
def test_a_destroyed_server_comes_back_with_its_shipped_app_and_lacks_only_seconds(
    shop: Shop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    node, folder, key = shop.node, write_project(tmp_path, monkeypatch), tmp_path / "recovery.key"
    file = yaml.safe_load(shop.file(backup=CONTINUOUS | {"schedule": "daily"}))
    file["services"]["web"] = {"image": {"build": "."}, "endpoints": endpoint(), "depends": [{"service": "db"}]}
    (folder / "zlayer.yaml").write_text(json.dumps(file))
    monkeypatch.chdir(ROOT)  # MinIO is in its folder `build`
    with S3Server(tmp_path / "s3", node.space) as s3:
        shop.add_target(address=s3.address)
        key.write_text(node.zlayer("backup", "key").stdout)
        node.zlayer("ship", str(folder), "--builder", "buildah", timeout_s=600)
        with shop.start_writer() as writer:
            node.wait(lambda: node.json("backup", "ls", "shop/db"), "the first dump", 120)
            for _ in range(3):
                shop.wait_until_uploaded()
            before = len(writer.acknowledged)
            node.wait(lambda: len(writer.acknowledged) > before + 300, "rows that are not uploaded yet", 120)
            node.kill_server()
            node.simulate_reboot()
        shutil.rmtree(node.run)
        node.uninstall()
        shutil.rmtree(node.data, ignore_errors=True)
        shutil.rmtree(folder)
        s3.stop()  # it shares the node's namespaces, so the power cut has killed it
        s3.start()
        places = [*node.folders(), "--config-dir", str(node.config), "--instance", node.tag, "--yes"]
        words = ["backup", "restore", "--from", s3.address, "--key-file", str(key), *places]
        login = f"{KEY}\n{SECRET}\n".encode()
        subprocess.run(node.space.enter([*node.command(), *words]), input=login, check=True, timeout=300)
        node.start()
        assert "shop/db runs with the data of" in node.zlayer("restore", "--all", timeout_s=600).stdout
        count, last = map(int, shop.sql("select count(*), max(n) from written").split("|"))
        lost_s = writer.acknowledged[-1][1] - dict(writer.acknowledged).get(last, writer.acknowledged[-1][1])
        print(f"lost {lost_s:.1f} s, {len(writer.acknowledged) - count} of {len(writer.acknowledged)} rows")
        assert count == last
        assert lost_s <= 10 + 15
        node.wait(lambda: node.try_get("/") == 200, "the app", 120)
        assert node.get("/") == (200, b"one")
        shop.wait_until_uploaded(number=2, timeout_s=120)


def test_a_moment_comes_from_the_second_target_when_the_first_is_gone(shop: Shop) -> None:
    first = Path(shop.add_target())
    shop.add_target("near-by")
    shop.node.deploy(shop.file(backup=CONTINUOUS | {"to": ["offsite", "near-by"]}))
    for target in ("offsite", "near-by"):
        shop.wait_until_uploaded(target)
    shop.sql(ORDERS)
    at = shop.now
    shop.sql("delete from orders")
    shop.wait_until_uploaded()
    first.rename(first.with_name("unplugged"))
    assert list(find_marks(shop)) == ["orders: 3000 rows deleted"]
    shop.restore("--at", at)
    assert shop.sql(COUNT) == "3000"


def test_a_moment_needs_no_dump_of_a_removed_target(shop: Shop) -> None:
    shop.add_target()
    shop.node.deploy(shop.file())
    shop.node.zlayer("backup", "create", "shop/db")
    shop.node.zlayer("backup", "target", "rm", "offsite", "--yes")
    shop.add_target("far")
    shop.sql(ORDERS)
    shop.wait_until_uploaded("far", timeout_s=180)
    shop.restore("--at", "now")
    assert shop.sql(COUNT) == "3000"


def test_the_newest_moment_is_proven_at_once_and_a_failed_proof_is_a_problem(shop: Shop) -> None:
    node, proof = shop.node, {"every": "weekly", "query": "select count(*) > 0 from orders"}
    shop.add_target()
    node.deploy(shop.file(backup={}))
    shop.sql(ORDERS)
    node.deploy(shop.file(backup=CONTINUOUS | {"proof": proof}))
    node.wait(lambda: "; proven " in node.zlayer("backup", "ls", "shop/db").stdout, "the proof", 300)
    assert shop.state()["proof"]["found"] == "1 table, 3000 rows, structure checked, query true; health check passed"
    shop.sql("delete from orders")
    failed = node.zlayer("backup", "verify", "shop/db", check=False, timeout_s=300)
    assert "the newest moment of shop/db is not proven" in failed.stderr
    node.wait(lambda: "could not be restored as a test" in problems(shop).get("backup", ""), "the problem", 30)
    shop.sql("insert into orders values (1)")
    assert "1 table, 1 row," in node.zlayer("backup", "verify", "shop/db", timeout_s=300).stdout
    node.wait(lambda: "backup" not in problems(shop), "the end of the problem", 30)
    assert [one["name"] for one in node.json("volume", "ls")] == ["shop/data"]


def test_the_records_of_an_extension_that_was_added_later_are_replayed(shop: Shop, tmp_path: Path) -> None:
    node, library = shop.node, "/var/lib/postgresql/data/marks.so"
    shop.add_target()
    node.deploy(shop.file())
    shop.wait_until_uploaded()
    words = ["micromamba", "create", "-qy", "-p", f"{tmp_path}/sdk", "-c", "conda-forge", *POSTGRES[17].conda]
    subprocess.run(words, check=True, timeout=600)  # the image has no headers
    headers, pid = next(tmp_path.rglob("fmgr.h")).parent, node.replicas("shop/db")[0]["pid"]
    words = ["cc", "-shared", "-fPIC", f"-I{headers}", "-xc", "-", "-o", f"/proc/{pid}/root{library}"]
    subprocess.run(words, input=EXTENSION, text=True, check=True, timeout=120)
    node.deploy(shop.file(command={"args": ["-c", f"shared_preload_libraries=pg_stat_statements, {library}"]}))
    node.wait(lambda: len(shop.runs()[-1].bases) == 2, "a base with the library", 90)
    shop.sql(f"create function mark() returns void language c as '{library}'", "select mark()", ORDERS)
    at = shop.now
    shop.sql("delete from orders")
    shop.restore("--at", at)
    assert shop.sql(COUNT) == "3000"
