"""The app of a new database line is no superuser, so row-level security applies to it, also in copies of the data."""

import json
import re
import shlex
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from e2e.data.test_e2e_db import Database
from e2e.data.test_e2e_hosted_dumps import SECURED, give_login, load_at_a_terminal
from rig.cluster import cluster_of
from rig.convert.fake_images import write_fake_images
from rig.data.postgres import VERSION
from rig.instance import Instance

from zlayer.model.storage.database_logins import ADMIN

pytestmark = [pytest.mark.root, pytest.mark.timeout(900)]

QUICK = {"update": {"min_healthy_time": "0s"}, "stop": {"drain": "0s"}}
BILLS = """create table bills (id serial, customer int); insert into bills (customer) values (1), (2), (3);
create policy own on bills to current_user using (customer = current_setting('app.customer')::int);
create materialized view total as select count(*) from bills;
alter table bills enable row level security, force row level security;"""
CATALOG = """create table items as select generate_series(1, 5) n; create policy published on items using (n < 3);
alter table items enable row level security, force row level security;
create materialized view catalog as table items;"""
# As an init script, which the image runs before the owner role exists
OBJECTS = """create schema sales; create type sales.mood as enum ('ok'); create type sales.pair as (a int);
create domain sales.price as int; create type sales.span as range (subtype = float8); create sequence sales.numbers;
create table sales.log (at date, id int generated always as identity) partition by range (at);
create table sales.old partition of sales.log default; create view sales.recent as table sales.log;
create function sales.one(int, int) returns int return 1; create procedure sales.nothing() language sql as '';
create aggregate sales.rows(*) (sfunc = int8inc, stype = int8, initcond = 0);
create statistics sales.both on at, id from sales.old;
create operator sales.<+> (function = sales.one, leftarg = int, rightarg = int); create collation sales.c from "C";
create text search configuration sales.words (copy = simple); create publication everything for all tables;
select lo_create(7); create role reader; alter default privileges grant select on tables to reader;
alter role current_user set work_mem = '5MB'; create database second;"""
AS_OWNER = """create table later (); select has_table_privilege('reader', 'later', 'select'); show work_mem;
begin; drop schema sales cascade; drop publication everything; select lo_unlink(7); drop extension amcheck; rollback;
alter role reader login; drop database second; create role clerk;"""
# What `prisma migrate dev` and `reset` run
PRISMA = """create database prisma_migrate_shadow_db; \\connect prisma_migrate_shadow_db
create type "Mood" as enum ('OK'); create table "Item" (id serial primary key, mood "Mood");
\\connect shop
drop database prisma_migrate_shadow_db; select pg_advisory_lock(72707369);
drop schema public cascade; create schema public; create table _prisma_migrations (id varchar(36) primary key);"""
VISIBLE = "set app.customer = 1; select count(*) from bills"
HEROKU = """CREATE TABLE bills (customer int);
ALTER TABLE bills OWNER TO u7k2;\nINSERT INTO bills VALUES (1), (1), (2);
CREATE TABLE unowned ();\nALTER TABLE bills ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY;
CREATE POLICY own ON bills TO u7k2 USING (customer = current_setting('app.customer')::int);\n"""


@pytest.fixture(scope="module")
def debian(tmp_path_factory: pytest.TempPathFactory) -> dict[str, object]:
    """A database line with Debian's PostgreSQL."""
    write_fake_images(folder := tmp_path_factory.mktemp("owner") / "images", ["scripted-postgres"])
    return {"postgres": VERSION, "image": {"name": f"oci:{folder}:scripted-postgres"}, **QUICK}


def image(node: Instance, name: str) -> dict[str, object]:
    if not (layout := node.base / re.sub(r"\W", "-", name)).exists():
        write_layout(layout, [name])
    return {"image": {"name": f"oci:{layout}"}, **QUICK}


def write(node: Instance, name: str = "shop", more: dict[str, object] | None = None, **services: object) -> str:
    (file := node.base / f"{name}.yaml").write_text(
        json.dumps({"version": "v1", "deployment": name, "expand": True, "services": services, **(more or {})})
    )
    return str(file)


def run(node: Instance, *argv: str) -> str:
    return node.zlayer(*argv, timeout_s=600).stdout


def as_app(node: Instance, statements: str, name: str = "shop") -> str:
    """Log in over the network, with the password that the app gets."""
    login = json.loads(node.api("POST", f"/api/v1/deployments/{name}/services/db/database/login").body)
    url = f"postgres://{login['user']}:{login['password']}@{node.replicas(f'{name}/db')[0]['address4']}"
    return run(node, "exec", f"{name}/db", "--", "psql", f"{url}/{login['database']}", "-qAtc", statements).strip()


def add_target(node: Instance) -> None:
    run(node, "backup", "target", "add", "nas", str(node.base / "nas"))


def test_policies_apply_to_the_app_also_after_a_restore_and_a_load(node: Instance, debian: dict[str, object]) -> None:
    db, init = Database(node, "shop"), BILLS + OBJECTS + "create extension amcheck;"
    run(node, "deploy", write(node, db=debian | {"env": {"INIT_SQL": init}}))
    assert as_app(node, VISIBLE) == "1"
    assert db.ask("select rolpassword is null from pg_authid where rolsuper", "-AtU", ADMIN) == "t"
    assert b"3\t3\n" in db.dump()

    add_target(node)
    as_app(node, CATALOG)
    run(node, "backup", "create", "shop/db")
    run(node, "secret", "rotate", "shop/db", "--random")
    db.ask("truncate bills")
    run(node, "restore", "shop/db", "--yes")
    assert as_app(node, VISIBLE) == "1"
    assert as_app(node, "select count(*) from catalog") == "2"
    assert db.ask(AS_OWNER, "-qAt").split() == ["t", "5MB", "1"]

    code, printed = load_at_a_terminal(db, HEROKU.encode())
    assert (code, "row security" in printed) == (0, False), printed
    assert as_app(node, f"drop table unowned; alter table bills add note text; {VISIBLE}") == "2"
    db.ask(PRISMA)


def test_existing_data_keeps_its_superuser_under_a_line(node: Instance, debian: dict[str, object]) -> None:
    login = {"POSTGRES_USER": "shop", "POSTGRES_DB": "shop", "POSTGRES_PASSWORD": "$R:db", "INIT_SQL": BILLS}
    volume = {"name": "db", "target": "/var/lib/postgresql/data"}
    health = {"check": {"type": "command", "command": ["pg_isready", "-h", "127.0.0.1"]}}
    run(
        node,
        "deploy",
        write(node, db={"image": debian["image"], "env": login, "volumes": [volume], "health": health, **QUICK}),
    )
    run(node, "deploy", write(node, db=debian))
    assert as_app(node, VISIBLE) == "3"
    add_target(node)
    run(node, "backup", "create", "shop/db")
    run(node, "restore", "shop/db", "--yes")
    assert as_app(node, "select rolname from pg_roles where rolsuper") == "shop"


def test_a_refused_extension_gets_the_command_that_creates_it(node: Instance, debian: dict[str, object]) -> None:
    migration = 'psql "$URL" -c "create extension if not exists amcheck" || { seq 30; exit 1; }'
    idle = {"entrypoint": ["env"], "args": ["sleep", "9000"]}
    web = {"image": debian["image"], "command": idle, "env": {"URL": "${URL:db}"}, "init_process": True, **QUICK}
    file = write(node, db=debian, web=web | {"release": ["sh", "-c", migration]})
    failed = node.zlayer("deploy", file, check=False, timeout_s=300)
    advice = re.search(r"the extension amcheck: zlayer (.*)", failed.stdout + failed.stderr)
    assert advice, failed.stdout + failed.stderr
    assert advice[0] in node.zlayer("why", "shop/web-release", check=False).stdout
    run(node, *shlex.split(advice[1]))
    run(node, "job", "run", "shop/web-release")
    run(node, "deploy", file)


@pytest.mark.long
def test_a_dump_of_a_whole_server_gives_the_owner_its_tables(node: Instance, debian: dict[str, object]) -> None:
    run(node, "deploy", write(node, db=debian))
    dump = "CREATE ROLE postgres;\nALTER ROLE postgres WITH SUPERUSER LOGIN;\nCREATE ROLE app;\n"
    dump += "CREATE TABLE a ();\nALTER TABLE a OWNER TO postgres;\nCREATE TABLE b ();\nALTER TABLE b OWNER TO app;\n"
    Database(node, "shop").load(dump.encode())
    assert as_app(node, "alter table a add n int; alter table b add n int; show is_superuser") == "off"

    code, refusal = load_at_a_terminal(Database(node, "shop"), SECURED + b"GRANT SELECT ON a TO web;\n")
    assert (code, "shop is their owner" in refusal) == (1, True), refusal
    give_login(Database(node, "shop"), refusal)
    assert load_at_a_terminal(Database(node, "shop"), SECURED + b"GRANT SELECT ON a TO web;\n")[0] == 0


@pytest.mark.long
def test_a_restore_to_a_moment_keeps_the_owner(node: Instance, debian: dict[str, object]) -> None:
    add_target(node)
    backup = {"continuous": {"every": "10s"}, "proof": {"every": "never"}}
    run(node, "deploy", write(node, db=debian | {"backup": backup}))
    node.wait(lambda: "any moment" in run(node, "backup", "ls", "shop/db"), "the base", 200)
    as_app(node, BILLS)
    moment = as_app(node, "select clock_timestamp()")
    as_app(node, "drop table bills cascade")
    run(node, "restore", "shop/db", "--at", moment, "--yes")
    assert as_app(node, VISIBLE) == "1"
    assert b"3\t3\n" in Database(node, "shop").dump()


@pytest.mark.long
@pytest.mark.parametrize("options", ["", "--auth=scram-sha-256"])
def test_the_owner_outlasts_copies_and_an_upgrade(node: Instance, options: str) -> None:
    line = {"postgres": 16, "env": {"POSTGRES_INITDB_ARGS": options}, **image(node, "postgis:16")}
    add_target(node)
    run(node, "deploy", write(node, db=line))
    as_app(node, BILLS.replace("create materialized", "create extension vector; create materialized"))
    run(node, "secret", "rotate", "shop/db", "--random")
    run(node, "backup", "create", "shop/db")

    if not options:  # without a terminal, nobody types the password
        as_app(node, "truncate bills")
        advice = run(node, "restore", "shop/db", "--table", "shop/bills", "--yes")
        adding, db = re.search(r"present table: zlayer (.*) \| zlayer (.*)", advice), Database(node, "shop")
        db.succeed(*shlex.split(adding[2]), piped=db.succeed(*shlex.split(adding[1])))
        assert as_app(node, VISIBLE) == "1"

    run(node, "deploy", write(node, "other", db=line))
    run(node, "restore", "other/db", "--from", "shop/db", "--yes")
    assert as_app(node, f"alter table bills add note text; {VISIBLE}", "other") == "1"
    run(node, "deploy", write(node, "other", db=line | {"postgres": 18, **image(node, "postgis:18")}), "--yes")
    assert as_app(node, f"drop extension vector; create extension vector; {VISIBLE}", "other") == "1"


@pytest.mark.long
def test_a_masking_job_sees_the_rows_that_policies_hide(node: Instance, debian: dict[str, object]) -> None:
    command = {"entrypoint": ["sh", "-c", 'psql "$URL" -c "update bills set customer = 1"'], "args": []}
    mask = {"rtype": "job", "job": {"on_deploy": "register"}, "env": {"URL": "${URL:db}"}, "command": command}
    previews = {"environments": {"preview": {"data": "production", "prepare": "mask", "allow": ["10.0.0.0/8"]}}}
    line = {"postgres": 16, **image(node, "postgis:16")}
    file = write(node, more=previews, db=line, mask=mask | {"image": debian["image"]})
    run(node, "deploy", file)
    as_app(node, BILLS)
    add_target(node)
    run(node, "backup", "create", "shop/db")
    run(node, "ship", file, "--preview", "a")
    assert as_app(node, VISIBLE, "shop-preview-a") == "3"
    assert as_app(node, VISIBLE.replace("1", "2"), "shop-preview-a") == "0"


@pytest.mark.long
def test_a_standby_takes_over_with_the_owner_role(debian: dict[str, object]) -> None:
    with cluster_of(3) as cluster:
        cluster.start()
        server = cluster.server
        run(server, "node", "cordon", "node-1")
        run(server, "deploy", write(server, db=debian | {"standby": {}, "env": {"INIT_SQL": BILLS}}))
        server.wait(lambda: ", synchronous" in server.zlayer("status", check=False).stdout, "the standby", 200)
        home = server.replicas("shop/db")[0]["node"]
        run(server, "node", "drain", home)
        server.wait(lambda: [one for one in server.replicas("shop/db") if one["is_ready"]], "the takeover", 200)
        assert server.replicas("shop/db")[0]["node"] != home
        assert as_app(server, VISIBLE) == "1"


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "program"),
    [("example/django:5.2", "python3 django_app.py"), ("example/rails:1", "ruby rails_app.rb")],
)
def test_the_migrations_of_frameworks_pass(node: Instance, name: str, program: str) -> None:
    interpreter, file = program.split()
    job = {
        "rtype": "job",
        "image": image(node, name)["image"],
        "env": {"DATABASE_URL": "${URL:db}"},
        "files": [{"target": f"/{file}", "content": (Path(__file__).parent / "migrations" / file).read_text()}],
        "command": {"entrypoint": [interpreter, f"/{file}"], "args": []},
    }
    run(node, "deploy", write(node, db={"postgres": 18, **image(node, "postgis:18")}, migrate=job))
    assert as_app(node, "select count(*) from pg_extension where extname in ('vector', 'pg_stat_statements')") == "2"
