"""A loaded dump answers reads and writes as its source does. The sources are real servers with the roles, grants and
event triggers of four providers (`hosted`). The same target takes all dumps, as after a rehearsal."""

import re
import shlex
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from e2e.data.test_e2e_db import Database, load_under_writes
from rig.cluster import cluster_of
from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.specs import deployment

from zlayer.model.storage.database_logins import ADMIN

pytestmark = [pytest.mark.root, pytest.mark.timeout(1200)]

HOSTED = Path(__file__).parent / "hosted"
LOGINS = {  # the owner of the tables, and the login that policies restrict
    "heroku": ("u7k2", "u7k2"),
    "rds": ("Shop Owner", "web"),
    "neon": ("neondb_owner", "app_user"),
    "supabase": ("postgres", "authenticated"),
}
# No registry has this extension. Like the original, it has a table whose rows are dumped.
VAULT = """cd "$(dirname "$(find /usr/lib/postgresql -name plpgsql.control)")"
echo "default_version = '1'" >supabase_vault.control
echo "create table secrets (name text); select pg_extension_config_dump('secrets', '');" >supabase_vault--1.sql"""
AS_APP = """insert into orders (name) values ('new'), ('newer') returning id;
select tableoid::regclass, * from audit order by id;
table totals; table newest;
select name, lo_get(scan) from orders order by taste <-> '[7.2,1]' limit 2;
select name from orders where st_dwithin(place::geography, st_point(3, 1, 4326), 1000);
select lo_put(scan, 0, 'S'), lo_get(scan) from orders where id = 1;
alter table orders add column price int; create extension citext;"""
AS_TENANT = """set app.tenant = 'a';
insert into notes values ('a', 'more');
\\set ON_ERROR_STOP off
insert into notes values ('b', 'forged');
\\echo :SQLSTATE
\\set ON_ERROR_STOP on
table notes; table note_bodies;
insert into orders (name) values ('of a tenant') returning id; table totals;"""
SUPERUSERS = "select rolname from pg_roles where rolsuper"
AS_ADMIN = ("-U", ADMIN)
SECURED = b"""create table a (n int); insert into a values (1), (2);
alter table a enable row level security; create policy first on a using (n = 1);
"""


def start(node: Instance, name: str, major: int) -> Database:
    if not (layout := node.base / f"postgis-{major}").exists():
        write_layout(layout, [f"postgis:{major}"])
    db = {"postgres": major, "image": {"name": f"oci:{layout}"}, "update": {"min_healthy_time": "0s"}}
    node.zlayer("deploy", str(node.spec_file(deployment(name, db=db))), timeout_s=600)
    return Database(node, name)


def start_debians(node: Instance, folder: Path) -> Database:
    db = {
        "image": {"name": write_postgres_image(folder / "image")},
        "env": {"PGDATA": "/data/db"},
        "volumes": [{"name": "data", "target": "/data"}],
        "health": {"interval": "1s", "start_grace": "2m", "check": {"type": "command", "command": ["pg_isready"]}},
        "update": {"min_healthy_time": "0s"},
    }
    node.deploy(deployment("shop", db=db))
    return Database(node, "shop")


def give_login(db: Database, message: str) -> None:
    """Type the command that a warning or a refusal has printed."""
    db.succeed(*shlex.split(re.search(r"a login: zlayer (.*)", message)[1]), piped=b"secret\nsecret\n")


def load_at_a_terminal(db: Database, dump: bytes) -> tuple[int, str]:
    (file := db.node.base / "dump.sql").write_bytes(dump)
    argv = ["script", "-qec", shlex.join([*db.node.command(), "db", "load", db.name, str(file)]), "/dev/null"]
    done = subprocess.run(argv, input="y\n", capture_output=True, text=True, timeout=600)
    return done.returncode, done.stdout


@pytest.fixture(scope="module")
def source(module_node: Instance) -> Database:
    db = start(module_node, "source", 16)
    db.succeed("exec", db.name, "--", "sh", "-ec", VAULT)
    for provider in LOGINS:
        db.ask((HOSTED / f"{provider}.sql").read_text() + (HOSTED / "app.sql").read_text(), *AS_ADMIN)
    return db


@pytest.fixture(scope="module", params=[16, 18])
def target(module_node: Instance, request: pytest.FixtureRequest) -> Iterator[Database]:
    yield start(module_node, f"shop{request.param}", request.param)
    module_node.zlayer("down", f"shop{request.param}")


@pytest.fixture(scope="module")
def laptop(module_node: Instance) -> Database:
    """A container with a recent pg_dump."""
    return start(module_node, "laptop", 18)


def export_by_laptop(laptop: Database, source: Database, *options: str) -> bytes:
    """Run the laptop's pg_dump in the source's network."""
    files, network = (db.node.replicas(db.name)[0]["pid"] for db in (laptop, source))
    enter = ["nsenter", f"--target={files}", "--mount", "--pid", f"--net=/proc/{network}/ns/net"]
    argv = [*enter, "/usr/lib/postgresql/18/bin/pg_dump", "-h", "127.0.0.1", *AS_ADMIN, *options]
    done = subprocess.run(argv, capture_output=True, timeout=300)
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.long
@pytest.mark.parametrize("form", ["plain", "custom"])
@pytest.mark.parametrize("provider", LOGINS)
def test_a_loaded_database_works_like_its_source(source, target, request, provider: str, form: str) -> None:
    (owner, tenant), user = LOGINS[provider], target.name.partition("/")[0]
    dump = source.succeed("exec", source.name, "--", "pg_dump", *AS_ADMIN, f"--format={form}", provider)
    if provider == "supabase":
        options = re.search(r"`pg_dump (.*?)`", target.refuse(dump))[1].split()
        options += [f"--format={form}"] * (user == "shop18")  # version 16 cannot read a later version's archive
        dump = export_by_laptop(request.getfixturevalue("laptop"), source, *options, provider)
    loaded = target.type("db", "load", target.name, "--yes", piped=dump)
    assert (loaded.returncode, f"connect as {tenant}" in loaded.stderr.decode()) == (0, owner != tenant), loaded.stderr
    if b"a login" in loaded.stderr:
        give_login(target, loaded.stderr.decode())
    source.ask(f'drop database if exists trial; create database trial template {provider} owner "{owner}"', *AS_ADMIN)
    later = ("create table later (n int);", "select count(*) from later;") if owner != tenant else ("", "")
    login = user if owner == tenant else tenant
    for statements, there, here in ((AS_APP + later[0], owner, user), (AS_TENANT + later[1], tenant, login)):
        assert target.ask(statements, "-At", "-U", here) == source.ask(statements, "-At", "-U", there, "-d", "trial")
    assert target.ask(SUPERUSERS, "-At") == ADMIN
    if form == "custom":  # a backup of the result can be restored
        copy = "createdb again && pg_dump -Fc | pg_restore --exit-on-error -d again && dropdb again"
        target.succeed("exec", target.name, "--", "env", f"PGUSER={ADMIN}", f"PGDATABASE={user}", "sh", "-c", copy)


@pytest.mark.long
def test_the_tables_of_postgis_and_its_template_do_not_count_as_the_dumps(source, target) -> None:
    assert "the dump has no tables" in target.refuse(source.dump())
    assert "1 table, 1 row\nit was" in target.load(
        b"create database maps;\n\\connect maps\ncreate table a as select 1;"
    )


@pytest.mark.long
def test_more_large_objects_than_locks_change_their_owner(node: Instance, tmp_path: Path) -> None:
    db = start_debians(node, tmp_path)
    objects = (b"SELECT lo_create(%d);\nALTER LARGE OBJECT %d OWNER TO old;\n" % (n, n) for n in range(1, 30_001))
    db.load(b"create table a ();\n" + b"".join(objects))
    assert (
        db.ask("select lomowner::regrole, count(*) from pg_largeobject_metadata group by 1", "-At") == "postgres|30000"
    )


@pytest.mark.long
def test_a_refusal_on_a_worker_releases_the_other_databases(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        cluster.server.zlayer("node", "cordon")
        db = start_debians(cluster.server, tmp_path)
        db.ask("create database queue;\n\\connect queue\ncreate table jobs (n int)")
        code, refusal = load_at_a_terminal(db, SECURED)
        assert code == 1, refusal
        db.ask("set lock_timeout = '20s'; insert into jobs values (0)", "-d", "queue")
        give_login(db, refusal)
        assert load_at_a_terminal(db, SECURED)[0] == 0
        assert db.ask("table a", "-At", "-U", "app_limited") == "1"


def test_a_load_keeps_other_commits_and_gives_working_views_and_policies(node: Instance, tmp_path: Path) -> None:
    db = start_debians(node, tmp_path)
    db.ask("create database queue;\n\\connect queue\ncreate table jobs (n int primary key)")
    last = load_under_writes(db, "insert into jobs values ({0}) returning n; select pg_sleep(0.02);\n", "-qAtdqueue")
    assert int(db.ask("select count(*) from jobs", "-At", "-d", "queue")) >= last > 0
    dump = SECURED + b"ALTER TABLE a OWNER TO app;\nGRANT SELECT ON a TO web;\n"
    dump += b"create view total as select count(*) from a;\nALTER VIEW total OWNER TO admin;\n"
    code, refusal = load_at_a_terminal(db, dump)
    assert (code, db.ask("select count(*) from one", "-At")) == (1, "0"), refusal
    give_login(db, refusal)
    assert load_at_a_terminal(db, dump)[0] == 0
    assert (db.ask("table total", "-At"), db.ask("table a", "-At", "-U", "web")) == ("2", "1")
    assert db.ask("select rolname from pg_roles where rolname !~ '^pg_' order by 1", "-At") == "postgres\nweb"


@pytest.mark.long
def test_the_advice_skips_a_role_for_staff_and_restores_a_membership(node: Instance, tmp_path: Path) -> None:
    db = start_debians(node, tmp_path)
    db.ask("create role web login; create role office login")
    dump = SECURED + b"GRANT SELECT ON a TO web;\nGRANT SELECT ON a TO office;\n"
    dump += b"CREATE POLICY staff ON a TO office USING (true);\n"
    dump += b"CREATE POLICY few ON a AS RESTRICTIVE TO tenants USING (false);\n"
    code, refusal = load_at_a_terminal(db, dump)
    assert (code, "connect as web" in refusal) == (1, True), refusal
    db.succeed(*shlex.split(re.search(r"a member: zlayer (.*)", refusal)[1]))
    assert load_at_a_terminal(db, dump)[0] == 0
    assert db.ask("select count(*) from a", "-At", "-U", "web") == "0"
