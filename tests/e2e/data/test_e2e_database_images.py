"""Logins and loads with Debian's PostgreSQL and MariaDB, in images that differ from the official ones."""

import json
import os
import re
import shlex
import signal
import subprocess
from pathlib import Path

import pytest
from e2e.data.test_e2e_db import Database, load_under_writes
from rig.convert.fake_images import write_fake_images
from rig.data.postgres import VERSION
from rig.earlier_release import ROOT, earlier_release
from rig.instance import Instance
from rig.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

IMAGES = ("own-postgres", "scripted-postgres", "mariadb")
# Like postgis/postgis, the first start leaves a template with a table
WITH_TEMPLATE = """[ -s "$PGDATA/PG_VERSION" ] || {
  echo 'create database template_postgis is_template true' | /entry.sh postgres --single
  echo 'create table spatial_ref_sys as select 4326 as srid' |
    /usr/bin/setpriv --reuid=postgres --regid=postgres --clear-groups postgres --single -F template_postgis
}
exec /entry.sh"""


@pytest.fixture(scope="module")
def images(tmp_path_factory: pytest.TempPathFactory) -> Path:
    write_fake_images(folder := tmp_path_factory.mktemp("databases") / "images", IMAGES)
    return folder


def server(image: str, port: int, folder: str, **env: str) -> dict[str, object]:
    return {
        "image": {"name": image},
        "env": env,
        "volumes": [{"name": Path(folder).name, "target": folder}],
        "endpoints": [{"name": "db", "protocol": "tcp", "port": port}],
        "health": {"interval": "1s", "start_grace": "2m"},
        "update": {"min_healthy_time": "0s"},
        "stop": {"drain": "0s"},
    }


def postgres(images: Path, password: str, folder: str = "/srv", **env: str) -> dict[str, object]:
    return server(f"oci:{images}:own-postgres", 5432, folder, POSTGRES_PASSWORD=password, **env)


def deploy(node: Instance, *options: str, **services: object) -> str:
    file = node.base / "shop.yaml"
    file.write_text(json.dumps({"version": "v1", "deployment": "shop", "expand": True, "services": services}))
    return node.zlayer("deploy", str(file), *options, timeout_s=300).stdout


def log_in(node: Instance, service: str) -> str:
    """Log in over the network with the password of the container's variable, and return that password."""
    script = 'PGPASSWORD=$POSTGRES_PASSWORD psql -w -U postgres -h "$0" -c "" && echo "$POSTGRES_PASSWORD"'
    node.zlayer("rollout", "status", "shop", timeout_s=300)
    return node.zlayer("exec", f"shop/{service}", "--", "sh", "-c", script, service).stdout


def scripted(images: Path, sql: str, *args: str) -> dict[str, object]:
    """Return a database whose first start runs these statements, as a script in /docker-entrypoint-initdb.d would."""
    service = {"postgres": VERSION, "image": {"name": f"oci:{images}:scripted-postgres"}, "env": {"INIT_SQL": sql}}
    return service | {"update": {"min_healthy_time": "0s"}} | ({"command": {"args": args}} if args else {})


def fail_deploy(node: Instance, *options: str, **services: object) -> str:
    file = node.base / "shop.yaml"
    file.write_text(json.dumps({"version": "v1", "deployment": "shop", "expand": True, "services": services}))
    failed = node.zlayer("deploy", str(file), *options, check=False, timeout_s=200)
    assert failed.returncode == 1
    return failed.stderr


def read_refusal(node: Instance) -> str:
    """Return the advice of `status` for a first start that is not repeated; `why` must give it as well."""
    refusal = "the first start of the database did not finish"
    node.wait(lambda: refusal in node.zlayer("status", check=False).stdout, "the refusal", 60)
    why = " ".join(node.zlayer("why", "shop").stdout.split())
    assert refusal in why
    return why


def follow(node: Instance, advice: str) -> None:
    for command in re.findall(r"`zlayer ([^`]+)`", advice):
        node.zlayer(*shlex.split(command), *["--yes"] * command.startswith("volume rm"))


def list_copies(node: Instance) -> list[str]:
    """Return the IDs of the former copies on the disk."""
    return [path.name.rpartition("-")[2] for path in (node.data / "volumes/shop").glob(".*.former-*")]


def test_a_failed_first_start_is_repeated_and_one_that_has_listened_is_not(node: Instance, images: Path) -> None:
    fail_deploy(node, db=scripted(images, "create table half (); select oops"))
    node.wait(lambda: "a repeated first start" in node.zlayer("volume", "ls").stderr, "the former copy")
    deploy(node, db=scripted(images, "create table half (); create table a as select 7"))
    db = Database(node, "shop")
    db.ask("insert into a values (8)")
    os.kill(pid := node.replicas("shop/db")[0]["pid"], signal.SIGKILL)
    node.wait(lambda: [one for one in node.replicas("shop/db") if one["pid"] != pid and one["is_ready"]], "it", 60)
    assert db.ask("table a", "-At").split() == ["7", "8"]
    assert list_copies(node) == ["firststart"]
    assert "stray" not in node.zlayer("status", check=False).stdout


@pytest.mark.long
def test_half_initialized_data_can_be_brought_back(node: Instance, images: Path) -> None:
    db = scripted(images, "create table a as select 7; select oops") | {"restart": "no"}
    fail_deploy(node, db=db)
    listed = node.wait(lambda: re.search("zlayer (volume move .*)", node.zlayer("volume", "ls").stderr), "the copy")
    node.zlayer("stop", "shop/db")
    node.zlayer(*listed[1].split(), "--yes", timeout_s=300)
    deploy(node, db=db)
    assert Database(node, "shop").ask("table a", "-At") == "7"


@pytest.mark.long
@pytest.mark.parametrize("size", [{}, {"size": "300Mi"}], ids=["folder", "disk image"])
def test_mariadb_gets_all_tables_of_a_corrected_script(node: Instance, images: Path, size: dict[str, str]) -> None:
    def mariadb(script: str) -> dict[str, object]:
        start = '[ -d /var/lib/mysql/mysql ] || echo "$0" | /entry.sh --bootstrap || exit 1; exec /entry.sh'
        env = {"MYSQL_ROOT_PASSWORD": "$R:db", "MYSQL_DATABASE": "shop"}
        return server(f"oci:{images}:mariadb", 3306, "/var/lib/mysql", **env) | {
            "command": {"entrypoint": ["sh", "-c", start, f"create table shop.a (n int);\n{script}"]},
            "volumes": [{"name": "data", "target": "/var/lib/mysql", **size}],
        }

    fail_deploy(node, db=mariadb("create tabel shop.b (n int);"))
    deploy(node, db=mariadb("create table shop.b (n int);"))
    assert Database(node, "shop").ask("show tables", "-N").split() == ["a", "b"]


@pytest.mark.long
def test_a_database_that_fails_on_data_from_before_keeps_it(node: Instance, images: Path) -> None:
    deploy(node, db=scripted(images, "create table a as select 7"))
    node.zlayer("volume", "backup", "shop/db", "-o", archive := str(node.base / "db.tar.zst"))
    node.zlayer("stop", "shop/db")
    node.zlayer("volume", "rm", "--force", "--yes", "shop/db")
    node.zlayer("volume", "restore", "shop/db", archive)
    fail_deploy(node, db=scripted(images, "", "-c", "shared_preload_libraries=absent"))
    deploy(node, db=scripted(images, ""))
    assert (Database(node, "shop").ask("table a", "-At"), list_copies(node)) == ("7", [])


@pytest.mark.long
def test_a_first_start_in_a_bind_mount_is_refused_until_the_folder_is_emptied(instance: Instance, images: Path) -> None:
    (folder := instance.base / "rows").mkdir()
    instance.extra += ["--allow-host-path", str(folder)]
    instance.start()
    volumes = {"volumes": [{"host": str(folder), "target": "/var/lib/postgresql/data"}]}
    fail_deploy(instance, db=scripted(images, "select oops") | volumes)
    assert f"empty {folder} on its node" in read_refusal(instance)
    instance.zlayer("stop", "shop/db")
    subprocess.run(["find", folder, "-mindepth", "1", "-delete"], check=True)
    deploy(instance, db=scripted(images, "create table a as select 7") | volumes)
    assert Database(instance, "shop").ask("table a", "-At") == "7"


@pytest.mark.long
@pytest.mark.parametrize("keeps_data", [True, False])
def test_a_first_start_that_the_node_has_not_seen_to_its_end_is_left_to_the_operator(
    node: Instance, images: Path, keeps_data: bool
) -> None:
    deploy(node, "--detach", db=scripted(images, "create table a as select 7; checkpoint; select pg_sleep(600)"))
    node.wait(lambda: "CHECKPOINT" in node.zlayer("logs", "shop/db", check=False).stdout, "the script", 120)
    node.kill_server()
    node.simulate_reboot()
    node.start()
    advice = read_refusal(node)
    assert not list_copies(node)
    if keeps_data:
        Path(re.findall(r"remove (\S+) on its node", advice)[0]).unlink()
    else:
        follow(node, advice.partition("To start with an empty database")[2].partition("To use")[0])
    deploy(node, db=scripted(images, "create table a as select 8"))
    assert Database(node, "shop").ask("table a", "-At") == ("7" if keeps_data else "8")


@pytest.mark.long
def test_a_database_that_has_listened_while_the_node_was_killed_keeps_its_rows(node: Instance, images: Path) -> None:
    wait = "copy (select) to program 'until [ -e $PGDATA/go ]; do sleep 0.1; done'"
    deploy(node, "--detach", db=scripted(images, f"create table a as select 7; checkpoint; {wait}"))
    node.wait(lambda: "CHECKPOINT" in node.zlayer("logs", "shop/db", check=False).stdout, "the script", 120)
    pid = node.replicas("shop/db")[0]["pid"]
    node.kill_server()
    next((node.data / "volumes/shop/db").rglob("postmaster.opts")).with_name("go").touch()
    wait_until(lambda: Path(f"/proc/{pid}/comm").read_text() == "postgres\n", "the server")
    node.start()
    node.zlayer("rollout", "status", "shop", timeout_s=300)
    os.kill(pid, signal.SIGKILL)
    node.wait(lambda: [one for one in node.replicas("shop/db") if one["pid"] != pid and one["is_ready"]], "it", 60)
    assert (Database(node, "shop").ask("table a", "-At"), list_copies(node)) == ("7", [])


@pytest.mark.long
def test_the_corrected_deploy_works_after_the_roll_back_of_a_new_database(node: Instance, images: Path) -> None:
    deploy(node, db=scripted(images, ""))
    fail_deploy(node, db=scripted(images, ""), new=scripted(images, "", "-c", "shared_preload_libraries=absent"))
    deploy(node, db=scripted(images, ""), new=scripted(images, "create table a as select 7"))
    assert node.zlayer("db", "shell", "shop/new", "--", "-Atc", "table a").stdout == "7\n"


@pytest.mark.long
def test_a_killed_server_whose_database_was_dropped_starts_again(node: Instance, images: Path) -> None:
    deploy(node, db=scripted(images, ""))
    db = Database(node, "shop")
    db.ask(f'drop database "{db.ask("select current_database()", "-At")}"', "-d", "postgres")
    os.kill(pid := node.replicas("shop/db")[0]["pid"], signal.SIGKILL)
    node.wait(lambda: node.replicas("shop/db")[0]["pid"] not in (0, pid), "the next attempt", 60)
    node.zlayer("restart", db.name, timeout_s=120)
    assert db.ask("select 7", "-At", "-d", "postgres") == "7"


def test_an_image_with_its_own_pgdata_gets_the_password_of_another_secret(node: Instance, images: Path) -> None:
    deploy(node, db=postgres(images, "$R:first"))
    first = log_in(node, "db")
    deploy(node, db=postgres(images, "$R:second"))
    assert log_in(node, "db") != first


def test_data_outside_the_volume_is_reported_and_moves_into_a_new_one(node: Instance, images: Path) -> None:
    service = postgres(images, "$R:db", "/var/lib/postgresql/data")
    deploy(node, "--yes", db=service)
    db = Database(node, "shop")
    db.ask("create table a as select 7")
    node.wait(lambda: "/srv/pg is in no volume" in node.zlayer("status", check=False).stdout, "the warning", 60)
    for command in ("restart", "stop"):
        assert "would lose its rows" in node.zlayer(command, db.name, check=False).stderr
    assert "would lose its rows" in db.refuse(b"create table b ();")
    assert "in no volume" in node.zlayer("backup", "create", db.name, check=False).stderr
    assert "revision 1 " in deploy(node, db=service)
    deploy(node, db=service | {"volumes": [*service["volumes"], {"name": "pg-data", "target": "/srv/pg"}]})
    node.zlayer("restart", db.name, timeout_s=300)
    assert db.ask("table a", "-At") == "7"


def test_a_restricted_login_is_advised_reads_later_tables_and_outlasts_older_data(node: Instance, images: Path) -> None:
    url = "postgres://web:present@db/postgres"
    job = {"rtype": "job", "image": {"name": f"oci:{images}:own-postgres"}, "env": {"URL": url}}
    deploy(node, db=postgres(images, "$R:db"), report=job | {"command": {"entrypoint": ["true"]}})
    db = Database(node, "shop")
    db.ask("create role web login password 'earlier'; create role master login")
    table = """create table T (n int); alter table T enable row level security; create policy p on T using (n = 1);
ALTER TABLE T OWNER TO master;\nGRANT SELECT ON T TO web;\n"""
    dump = table.replace(" T ", " a ") + table.replace(" T ", " b ") + "alter table a force row level security;\n"
    dump += "ALTER DEFAULT PRIVILEGES FOR ROLE master GRANT SELECT ON TABLES TO web;\n"
    assert b"connect as web" in db.type("db", "load", db.name, "--yes", piped=dump.encode()).stderr
    db.ask("create table later ()", "-U", "master")
    assert db.ask("create view leak as table a; select has_table_privilege('web', 'leak', 'select')", "-qAt") == "f"
    db.succeed("exec", db.name, "--", "psql", url, "-c", "table later")
    db.succeed("restore", db.name, "--undo", "--yes")
    db.succeed("exec", db.name, "--", "psql", url, "-c", "")


def test_the_template_of_an_image_does_not_count_as_loaded(node: Instance, images: Path) -> None:
    deploy(node, db=postgres(images, "$R:db") | {"command": {"entrypoint": ["sh", "-ec", WITH_TEMPLATE]}})
    db = Database(node, "shop")
    assert "the dump has no tables" in db.refuse(b"select 1;")
    assert "1 table, 1 row\nit was" in db.load(b"create database maps;\n\\connect maps\ncreate table a as select 7;")
    assert db.ask("table a;\n\\connect template_postgis\ntable spatial_ref_sys", "-qAt").split() == ["7", "4326"]


def test_mysql_keeps_each_commit_of_another_database(node: Instance, images: Path) -> None:
    env = {"MYSQL_ROOT_PASSWORD": "$R:db", "MYSQL_DATABASE": "shop"}
    deploy(node, db=server(f"oci:{images}:mariadb", 3306, "/var/lib/mysql", **env))
    db = Database(node, "shop")
    db.ask("create database queue; create table queue.jobs (n int primary key)")
    statements = "insert into queue.jobs values ({0}); select {0}; do sleep(0.02);\n"
    last = load_under_writes(db, statements, "-N", "--unbuffered")
    assert int(db.ask("select count(*) from queue.jobs", "-N")) >= last > 0


@pytest.mark.long
def test_a_password_that_the_database_cannot_store_is_rolled_back(node: Instance, images: Path) -> None:
    deploy(node, db=postgres(images, "$R:db"))
    first = log_in(node, "db")
    Database(node, "shop").ask("alter database postgres set default_transaction_read_only = on")
    node.zlayer("secret", "set", "shop/db", piped="rotated", check=False)
    node.wait(lambda: "has this revision's value" in node.zlayer("events", "shop").stdout, "the rollback", 30)
    assert "db refuses the change of its password" in node.zlayer("events", "shop").stdout
    variable = ("exec", "shop/db", "--", "sh", "-c", "echo $POSTGRES_PASSWORD")
    node.wait(lambda: node.zlayer(*variable, check=False).stdout == first, "the former password", 30)


@pytest.mark.long
def test_newly_recognized_databases_keep_their_containers_in_an_upgrade_and_get_new_passwords(
    instance: Instance, images: Path, tmp_path: Path
) -> None:
    usual = "/var/lib/postgresql/data"
    others = {
        "other": postgres(images, "$R:other", "/other", PGDATA="/other/pg"),
        "usual": postgres(images, "$R:usual", usual, PGDATA=usual),
    }

    def list_servers() -> list[int]:
        return [instance.replicas(f"shop/{name}")[0]["pid"] for name in ("db", *others)]

    instance.program = earlier_release(tmp_path / "release", "53ff6525")
    instance.start()
    deploy(instance, db=postgres(images, "$R:first"), **others)
    containers, first = list_servers(), log_in(instance, "db")
    instance.stop_server()
    instance.program = ROOT
    instance.start()
    assert "revision 1 " in deploy(instance, db=postgres(images, "$R:first"), **others)
    assert list_servers() == containers
    deploy(instance, db=postgres(images, "$R:second"), **others)
    assert log_in(instance, "db") != first
    instance.zlayer("rollout", "undo", "shop", timeout_s=300)
    assert log_in(instance, "db") == first
    for service, secret in (("db", "first"), ("other", "other")):
        instance.zlayer("secret", "set", f"shop/{secret}", piped="rotated", timeout_s=300)
        assert log_in(instance, service) == "rotated\n"
