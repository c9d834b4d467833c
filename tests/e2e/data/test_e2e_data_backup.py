"""Backups of a real PostgreSQL at a REST server, and their restore beside the running database."""

import random
import subprocess
import time
from collections.abc import Iterator

import pytest
from rig.data.broken_backups import assert_complete, kill_process
from rig.data.postgres import write_postgres_image
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

NAME = "it's a=b"
DATABASE = "dbname='it\\'s a=b'"  # a name with `=` must be written as a connection string
TABLE = "create table orders as select n, md5(n::text) from generate_series(1, 100000) n"


def sql(node: Instance, service: str, text: str, database: str = "postgres") -> str:
    """Run SQL in a replica and return the result."""
    return node.zlayer("exec", service, "--", "psql", "-qtA", "-d", database, "-c", text).stdout.strip()


def is_ready(node: Instance) -> bool:
    """Return whether the database `shop/db` accepts connections."""
    return node.zlayer("exec", "shop/db", "--", "pg_isready", "-q", check=False).returncode == 0


def spec(image: str, **others: object) -> str:
    """Return the deployment `shop` with a database."""
    endpoints = [{"name": "sql", "protocol": "tcp", "port": 5432}]
    volumes = [{"name": "data", "target": "/data"}, {"name": "archive", "target": "/archive"}]
    return deployment("shop", db={"image": {"name": image}, "endpoints": endpoints, "volumes": volumes, **others})


@pytest.fixture(scope="module")
def image(tmp_path_factory: pytest.TempPathFactory) -> str:
    return write_postgres_image(tmp_path_factory.mktemp("postgres"))


@pytest.fixture(scope="module")
def shop(module_node: Instance, image: str) -> Iterator[Instance]:
    """A node with a database, a role, and a target on another server."""
    node = module_node
    assert "the data of service db is in no backup" in node.deploy(spec(image)).stderr
    sql(node, "shop/db", "create role seller login password 'hidden'")
    sql(node, "shop/db", f'create database "{NAME}" owner seller')
    sql(node, "shop/db", TABLE, DATABASE)
    with rest_server(node.base / "offsite", node.space.enter([])) as address:
        login = f"{USER}\n{PASSWORD}\n"
        assert "wrote, read and removed" in node.add_target("nas", address, piped=login)
        yield node


@pytest.mark.smoke
def test_a_restored_database_has_the_rows_and_roles_of_the_backup(shop: Instance) -> None:
    assert "shop/db: postgres" in shop.zlayer("backup", "create", "shop/db").stdout
    sql(shop, "shop/db", "delete from orders", DATABASE)
    printed = shop.zlayer("restore", "shop/db", "--table", "orders").stdout
    assert "100000 rows, is in the database it's a=b_restored" in printed
    assert "has no table nothing" in shop.zlayer("restore", "shop/db", "--table", "nothing", check=False).stderr
    assert "was restored as shop-restored/db" in shop.zlayer("restore", "shop/db", "--beside").stdout
    count = "select count(*) from orders"
    assert sql(shop, "shop-restored/db", count, DATABASE) == "100000"
    assert sql(shop, "shop/db", count, DATABASE) == "0"
    owner = "select pg_get_userbyid(datdba) from pg_database where datname like '%a=b'"
    assert sql(shop, "shop-restored/db", owner) == "seller"

    refused = shop.zlayer("restore", "shop/db", "--beside", check=False)
    assert refused.returncode != 0
    assert "zlayer down shop-restored" in refused.stderr
    sql(shop, "shop/db", f'drop database "{NAME}_restored"')
    sql(shop, "shop/db", "drop table orders", DATABASE)
    sql(shop, "shop/db", TABLE, DATABASE)


@pytest.mark.smoke
def test_a_restore_in_place_keeps_the_former_data(shop: Instance) -> None:
    deployments = shop.zlayer("get", "deployments", "-o", "name").stdout
    sql(shop, "shop/db", "alter system set work_mem = '5MB'")  # no dump contains it
    sql(shop, "shop/db", "create table seed as select 7 as n", "template1")
    (shop.data / "volumes/shop/archive/earlier").touch()
    (shop.data / "volumes/shop/data/invoices").mkdir()
    (shop.data / "volumes/shop/data/invoices/1.pdf").write_text("paid")
    created = shop.zlayer("backup", "create", "shop/db").stdout.split()[-1]
    (shop.data / "volumes/shop/data/invoices/1.pdf").unlink()
    sql(shop, "shop/db", "create table later (n int)", DATABASE)
    (shop.data / "volumes/shop/archive/later").touch()
    shop.zlayer("restore", "shop/db", "--file", "/data/invoices/1.pdf", "--to", str(shop.base))
    assert (shop.base / "1.pdf").read_text() == "paid"
    count = "select count(*) from pg_tables where tablename in ('orders', 'later')"
    restored = shop.zlayer("restore", "shop/db", "--at", created, "--yes").stdout
    assert "zlayer restore shop/db --undo" in restored
    assert [path.name for path in (shop.data / "volumes/shop/archive").iterdir()] == ["earlier"]
    assert (shop.data / "volumes/shop/data/invoices/1.pdf").read_text() == "paid"
    shop.wait(lambda: is_ready(shop), "the database")
    assert sql(shop, "shop/db", count, DATABASE) == "1"
    assert sql(shop, "shop/db", "table seed; drop table seed", "template1") == "7"
    assert sql(shop, "shop/db", "select datistemplate from pg_database where datname = 'template1'") == "t"
    assert sql(shop, "shop/db", "show work_mem") == "5MB"
    assert shop.zlayer("get", "deployments", "-o", "name").stdout == deployments

    [former] = next(one for one in shop.json("volume", "ls") if one["name"] == "shop/data")["formers"]
    shop.zlayer(*former["command"].split()[1:], "--yes")
    shop.wait(lambda: is_ready(shop), "the database")
    assert sql(shop, "shop/db", count, DATABASE) == "2"
    sql(shop, "shop/db", "drop table seed", "template1")
    for name in ("archive/earlier", "archive/later"):
        (shop.data / "volumes/shop" / name).unlink()


def test_unusable_targets_and_services_are_refused(shop: Instance) -> None:
    address = shop.json("backup", "target", "ls")[0]["address"]
    wrong = shop.zlayer("backup", "target", "add", "other", address, piped="acme\nwrong\n", check=False)
    assert wrong.returncode != 0
    assert "check the credentials" in wrong.stderr
    assert [target["name"] for target in shop.json("backup", "target", "ls")] == ["nas"]
    assert "there is no service shop/dv" in shop.zlayer("backup", "create", "shop/dv", check=False).stderr


@pytest.mark.long
def test_a_schedule_in_the_file_makes_backups_and_restarts_nothing(shop: Instance, image: str) -> None:
    assert "data backups: 0 of 1 good; not backed up: shop/db" in shop.zlayer("status").stdout
    (before,) = shop.replicas("shop/db")
    assert "backup" not in shop.deploy(spec(image, backup={})).stderr
    shop.wait(lambda: "data backups: 1 of 1 good" in shop.zlayer("status").stdout, "the first backup")
    assert shop.replicas("shop/db")[0]["pid"] == before["pid"]
    assert shop.metric("zlayer_data_backup_problem") == 0
    assert 0 < shop.metric("zlayer_data_backup_age_seconds") < 100
    shop.deploy(spec(image, backup={"schedule": "never"}))


@pytest.mark.long
def test_what_is_killed_during_a_backup_leaves_no_bad_one(shop: Instance) -> None:
    chance = random.Random(3)
    for victim in ("pg_dump", "restic", "server"):
        client = shop.spawn("backup", "create", "shop/db")
        time.sleep(chance.uniform(0.3, 5))
        if victim == "server":
            shop.kill_server()
            shop.start()
        else:
            kill_process(shop, victim)
        client.wait(60)
    shop.zlayer("backup", "create", "shop/db")
    assert assert_complete(shop, "shop/db", shop.base / "offsite") > 0


@pytest.mark.long
def test_a_restic_that_is_killed_during_a_proof_does_not_count_against_the_dump(shop: Instance) -> None:
    shop.zlayer("backup", "create", "shop/db")
    client = shop.spawn("backup", "verify", "shop/db", stderr=subprocess.PIPE)
    shop.wait(lambda: kill_process(shop, "restic"), "restic")
    error = client.communicate(timeout=120)[1].decode()
    assert "shop/db: postgres" in shop.zlayer("backup", "create", "shop/db").stdout
    assert (client.returncode, "was killed by signal 9" in error) == (1, True)


@pytest.mark.long
def test_first_backups_at_the_same_time_do_not_damage_the_repository(shop: Instance, image: str) -> None:
    volumes = [{"name": "data", "target": "/data"}]
    db = {"image": {"name": image}, "volumes": volumes, "backup": {"method": "files", "schedule": "never"}}
    shop.deploy(deployment("pair", a=db, b={**db, "volumes": [{"name": "more", "target": "/data"}]}))
    clients = [shop.spawn("backup", "create", f"pair/{name}", stderr=subprocess.PIPE) for name in "ab"]
    assert [client.communicate(timeout=60)[1].decode() for client in clients] == ["", ""]
    assert [client.returncode for client in clients] == [0, 0]
    shop.zlayer("backup", "create", "pair/a")
    shop.zlayer("down", "pair")


@pytest.mark.long
def test_a_volume_that_was_moved_by_a_link_is_backed_up_with_its_files(shop: Instance, image: str) -> None:
    volumes = [{"name": "data", "target": "/data"}]
    db = {"image": {"name": image}, "volumes": volumes, "backup": {"method": "files", "schedule": "never"}}
    shop.deploy(deployment("moved", db=db))
    folder = shop.data / "volumes/moved/data"
    (folder / "note").write_text("kept")
    folder.symlink_to(folder.rename(shop.base / "other-disk"))
    shop.zlayer("backup", "create", "moved/db")
    shop.zlayer("restore", "moved/db", "--beside")
    assert (shop.data / "volumes/moved-restored/data/note").read_text() == (folder / "note").read_text() == "kept"
    shop.zlayer("down", "moved")


@pytest.mark.long
def test_a_restore_that_is_killed_leaves_the_old_or_the_new_data(shop: Instance) -> None:
    chance, count = random.Random(5), "select count(*) from killed"
    sql(shop, "shop/db", "create table killed as select generate_series(1, 50) n")
    shop.zlayer("backup", "create", "shop/db")
    for _ in range(8):
        sql(shop, "shop/db", "delete from killed where n > 10")
        client = shop.spawn("restore", "shop/db", "--yes")
        time.sleep(chance.uniform(2, 12))
        shop.kill_server()
        client.wait(60)
        shop.start()
        shop.wait(lambda: is_ready(shop), "the database to run again")
        assert sql(shop, "shop/db", count) in ("10", "50")
    sql(shop, "shop/db", "drop table killed")


@pytest.mark.long
def test_a_backup_is_proven_by_a_restore_and_a_damaged_one_is_not(shop: Instance) -> None:
    shop.zlayer("backup", "create", "shop/db")
    assert " 100000 rows, structure checked" in shop.zlayer("backup", "verify", "shop/db").stdout
    assert " 100000 rows" in shop.zlayer("backup", "ls", "shop/db").stdout
    for pack in (shop.base / "offsite/shop/data").glob("*/*"):
        content = bytearray(pack.read_bytes())
        content[len(content) // 2] ^= 1
        pack.write_bytes(content)
    damaged = shop.zlayer("backup", "verify", "shop/db", check=False)
    assert damaged.returncode == 1
    assert "is not proven" in damaged.stderr
