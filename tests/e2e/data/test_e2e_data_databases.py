"""Real database servers, configured as their users do it, come back from their backups."""

from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

PASSWORD = "it's $1: #x"
Start = Callable[..., None]


@pytest.fixture(scope="module")
def server(module_node: Instance) -> Iterator[Instance]:
    """A node with a target, and the secrets `password` and `user`."""
    module_node.add_target("nas", str(module_node.base / "nas"))
    for name, value in (("password", PASSWORD), ("user", "owner")):
        module_node.zlayer("secret", "set", name, "--grant", "*", piped=value)
    yield module_node
    # On a busy disk that discards each deleted file, removing all these images takes longer than `uninstall` may.
    slow(module_node, "images", "prune", "--yes")


@pytest.fixture
def start(server: Instance, tmp_path: Path) -> Iterator[Start]:
    """A function that deploys the service NAME/db, with the volume `data`."""

    def deploy(name: str, image: str, folder: str, port: int, **fields: object) -> None:
        layout = tmp_path / image.partition(":")[0]
        write_layout(layout, [image])
        service = {
            "image": {"name": f"oci:{layout}"},
            "volumes": [{"name": "data", "target": folder}],
            "endpoints": [{"name": "db", "protocol": "tcp", "port": port}],
            "update": {"min_healthy_time": "0s"},
            "backup": {"schedule": "never"},
        }
        if image.startswith("postgres"):  # the server listens before it accepts logins
            check = {"type": "command", "command": ["pg_isready", "-h", "127.0.0.1", "-p", str(port)]}
            service["health"] = {"interval": "1s", "check": check}
        server.zlayer("deploy", str(server.spec_file(deployment(name, db=service | fields))), timeout_s=400)

    yield deploy
    for name in server.zlayer("get", "deployments", "-o", "name").stdout.split():
        server.zlayer("down", name)


def shell(node: Instance, service: str, script: str, *words: str) -> str:
    return node.zlayer("exec", service, "--", "sh", "-c", script, "sh", *words).stdout.strip()


def slow(node: Instance, *argv: str) -> str:
    done = node.zlayer(*argv, timeout_s=900)
    return done.stdout + done.stderr


def change_password(node: Instance, change_in_database: Callable[[str], object], advice: str) -> None:
    """Check that the secret `own` gets a new value only after the database has that password."""
    refused = node.zlayer("secret", "set", "own", piped="new-leaf", check=False)
    assert (refused.returncode, advice in " ".join(refused.stderr.split())) == (1, True), refused.stderr
    change_in_database("new-leaf")
    node.zlayer("secret", "set", "own", piped="new-leaf")


@pytest.mark.parametrize("kind", ["postgres", "mariadb", "mysql", "mongo"])
def test_a_password_changes_in_the_database_first(server: Instance, start: Start, kind: str) -> None:
    image, folder, port, env, advice, script = {
        "postgres": (
            *("postgres:17", "/var/lib/postgresql/data", 5432, {"POSTGRES_PASSWORD": "$S:own"}),
            *("psql -U postgres postgres", "psql -U postgres -c \"alter role postgres password '$1'\""),
        ),
        "mariadb": (
            *("mariadb:10.11", "/var/lib/mysql", 3306),
            {"MARIADB_ROOT_PASSWORD": "root", "MARIADB_USER": "blog", "MARIADB_PASSWORD": "$S:own"},
            *("SET PASSWORD = PASSWORD('NEW');", "mariadb -ublog -pold-leaf -e \"SET PASSWORD = PASSWORD('$1')\""),
        ),
        "mysql": (
            *("mysql:8.4", "/var/lib/mysql", 3306, {"MYSQL_ROOT_PASSWORD": "$S:own"}),
            "ALTER USER root@localhost IDENTIFIED BY 'NEW', root@'%' IDENTIFIED BY 'NEW';",
            "mysql -uroot -pold-leaf -e \"ALTER USER root@localhost IDENTIFIED BY '$1', root@'%' IDENTIFIED BY '$1'\"",
        ),
        "mongo": (
            *("mongo:8", "/data/db", 27017),
            {"MONGO_INITDB_ROOT_USERNAME": "root", "MONGO_INITDB_ROOT_PASSWORD": "$S:own"},
            "db.changeUserPassword('root',",
            "mongosh -u root -p old-leaf admin --eval \"db.changeUserPassword('root', '$1')\"",
        ),
    }[kind]
    server.zlayer("secret", "set", "own", "--grant", "*", piped="old-leaf")
    start(f"{kind}-login", image, folder, port, env=env)
    name = f"{kind}-login/db"
    slow(server, "backup", "create", name)
    change_password(server, lambda password: shell(server, name, script, password), advice)
    server.wait(lambda: [(one["revision"], one["is_ready"]) for one in server.replicas(name)] == [(2, True)], name, 300)
    assert "its database refuses" in server.zlayer("rollout", "undo", f"{kind}-login", check=False).stderr
    slow(server, "restore", name, "--yes")
    refused = server.zlayer("secret", "set", "own", piped="old-leaf", check=False)  # tests the login
    assert "it is a password inside the database" in refused.stderr


@pytest.mark.parametrize(
    ("image", "port", "variable", "login"),
    [
        ("postgres:17", 5432, "POSTGRES_PASSWORD", 'PGPASSWORD=$1 psql -h "$2" -U postgres -Atc "select 7"'),
        ("mariadb:10.11", 3306, "MARIADB_ROOT_PASSWORD", 'mariadb -h "$2" -uroot -p"$1" -Ne "select 7"'),
    ],
    ids=["postgres", "mariadb"],
)
def test_the_rules_for_passwords_hold_in_the_volume_of_the_image(
    server: Instance, tmp_path: Path, image: str, port: int, variable: str, login: str
) -> None:
    name = f"unnamed-{port}"
    write_layout(tmp_path / "layout", [image])
    server.zlayer("push", str(tmp_path / "layout"), image, timeout_s=400)

    def deploy(password: str) -> None:
        service = {
            "image": {"name": image},
            "env": {variable: password},
            "endpoints": [{"name": "db", "protocol": "tcp", "port": port}],
            "update": {"min_healthy_time": "0s"},
        }
        slow(server, "deploy", str(server.spec_file(deployment(name, db=service))))

    def wait_for_login(password: str) -> None:
        argv = ("exec", f"{name}/db", "--", "sh", "-c", login, "sh", password, "db")
        server.wait(lambda: server.zlayer(*argv, check=False).stdout.strip() == "7", f"a login by {password}", 90)

    server.zlayer("secret", "set", name, "--grant", name, piped="old-leaf")
    deploy(f"$S:{name}")
    wait_for_login("old-leaf")
    refused = server.zlayer("secret", "rotate", name, piped="new-leaf", check=False)
    assert (refused.returncode, "it is a password inside the database" in refused.stderr) == (1, True)
    deploy("written-leaf")
    wait_for_login("written-leaf")
    server.zlayer("down", name)


def test_postgres_with_its_login_in_secrets_on_another_port(server: Instance, start: Start) -> None:
    env = {
        "POSTGRES_USER": "$S:user",
        "POSTGRES_PASSWORD": "$S:password",
        "POSTGRES_INITDB_ARGS": "--auth=scram-sha-256",
    }
    start(
        "shop",
        "postgres:16",
        "/var/lib/postgresql/data",
        5433,
        env=env,
        command={"args": ["postgres", "-p", "5433"]},
        resources={"reserve": {"cpu": 1.2}},
        placement={"mode": "dedicated"},
    )

    def sql(text: str, password: str = PASSWORD, service: str = "shop/db") -> str:
        return shell(server, service, 'PGPASSWORD=$2 psql -p 5433 -U owner -qAtc "$1"', text, password)

    sql("create table orders as select 7 as n; create role reader in role pg_read_all_data")
    sql("create function total() returns bigint language sql as 'select sum(n) from orders'")
    sql("create materialized view report as select total()")
    sql("create type mood as enum ('glad'); create table \"v1.moods\" as select 'glad'::mood")
    shell(server, "shop/db", "ln -s /etc/passwd $PGDATA/link")
    shell(server, "shop/db", "echo mine >$PGDATA/server.crt")
    assert "shop/db: postgres" in slow(server, "backup", "create", "shop/db")
    assert "structure checked" in slow(server, "backup", "verify", "shop/db")
    assert " 1 rows" in slow(server, "restore", "shop/db", "--table", 'public."v1.moods"')
    for name, message in (("link", "link is a link"), ("nothing", "the backup has no file nothing")):
        assert message in server.zlayer("restore", "shop/db", "--file", name, check=False).stderr
    sql("delete from orders")
    shell(server, "shop/db", "rm $PGDATA/server.crt")
    slow(server, "restore", "shop/db", "--yes")
    slow(server, "restore", "shop/db", "--beside")
    for service in ("shop/db", "shop-restored/db"):
        assert sql("select n, total from orders, report", service=service) == "7|7"
        assert sql("select pg_has_role('reader', 'pg_read_all_data', 'member')", service=service) == "t"
        assert sql("select count(*) from pg_roles where rolsuper", service=service) == "1"
    assert shell(server, "shop/db", "cat $PGDATA/server.crt") == "mine"
    assert shell(server, "shop-restored/db", 'printf %s "$POSTGRES_PASSWORD"') != PASSWORD


@pytest.mark.parametrize(("image", "client"), [("mariadb:10.11", "mariadb"), ("mysql:8.4", "mysql")])
def test_mysql_with_a_secret_and_a_large_value(server: Instance, start: Start, image: str, client: str) -> None:
    check = {"type": "command", "command": ["healthcheck.sh", "--connect", "--innodb_initialized"]}
    health = {"health": {"interval": "2s", "check": check}} if client == "mariadb" else {}
    env = {"MYSQL_ROOT_PASSWORD": "$S:password", "MYSQL_DATABASE": "shop"}
    start(client, image, "/var/lib/mysql", 3306, env=env, **health)

    def sql(text: str) -> str:
        return shell(server, f"{client}/db", f'MYSQL_PWD=$2 {client} -uroot -N shop -e "$1"', text, PASSWORD)

    sql("create table files (content longblob); insert into files values (repeat('x', 10000000))")
    own = "/var/lib/mysql/shop/export.csv /var/lib/mysql/imports/2026/a.csv"
    shell(server, f"{client}/db", f"mkdir -p /var/lib/mysql/imports/2026 && echo mine | tee {own}")
    assert ": mysql" in slow(server, "backup", "create", f"{client}/db")
    sql("drop table files")
    slow(server, "restore", f"{client}/db", "--yes")
    assert sql("select length(content) from files") == "10000000"
    assert sql("select count(*) from mysql.user where user like 'zlayer%'") == "0"
    assert server.replicas(f"{client}/db")[0]["health"] == "healthy"
    assert shell(server, f"{client}/db", f"cat {own}").split() == ["mine", "mine"]
    if client == "mariadb":
        sql("create table prices (p int) with system versioning")
        assert "the history of its rows" in slow(server, "backup", "create", f"{client}/db")


def test_a_database_without_a_known_login_is_backed_up_as_files(server: Instance, start: Start) -> None:
    env = {"MYSQL_RANDOM_ROOT_PASSWORD": "1", "MYSQL_DATABASE": "blog", "MYSQL_USER": "blog"}
    start("blog", "mariadb:10.11", "/var/lib/mysql", 3306, env=env | {"MYSQL_PASSWORD": "$S:password"})

    def sql(text: str) -> str:
        return shell(server, "blog/db", 'MYSQL_PWD=$2 mariadb -ublog -N blog -e "$1"', text, PASSWORD)

    sql("create table posts as select 7 as n")
    assert "files were copied instead of a dump: the tables cannot be" in slow(server, "backup", "create", "blog/db")
    assert "instead of a dump" in server.zlayer("events", "blog").stdout
    sql("drop table posts")
    slow(server, "restore", "blog/db", "--yes")
    assert sql("select n from posts") == "7"


def test_mongodb_with_a_user_and_an_index(server: Instance, start: Start) -> None:
    env = {"MONGO_INITDB_ROOT_USERNAME": "root", "MONGO_INITDB_ROOT_PASSWORD": "$S:password"}
    backup = {"schedule": "never", "proof": {"query": "db.orders.countDocuments() == 1"}}
    start("docs", "mongo:8", "/data/db", 27017, env=env, backup=backup)

    def run(code: str) -> str:
        login = 'mongosh --quiet -u root -p "$2" --authenticationDatabase admin'
        return shell(server, "docs/db", f'{login} --eval "$1" test', code, PASSWORD)

    run("db.orders.insertOne({n: 7}); db.orders.createIndex({n: 1})")
    assert "docs/db: mongodb" in slow(server, "backup", "create", "docs/db")
    assert "query true" in slow(server, "backup", "verify", "docs/db")
    run("db.orders.drop()")
    slow(server, "restore", "docs/db", "--yes")
    assert run("print(db.orders.findOne().n, db.orders.getIndexes().length)") == "7 2"


def test_redis_with_the_password_in_its_command(server: Instance, start: Start) -> None:
    script = 'exec redis-server --save "" --requirepass "$KEY"'
    start("cache", "redis:7", "/data", 6379, env={"KEY": "$S:password"}, command={"args": ["sh", "-c", script]})

    def redis(*words: str) -> str:
        return shell(server, "cache/db", 'REDISCLI_AUTH=$KEY redis-cli "$@"', *words)

    redis("set", "colour", "green")
    assert "cache/db: redis" in slow(server, "backup", "create", "cache/db")
    redis("set", "colour", "red")
    slow(server, "restore", "cache/db", "--yes")
    assert redis("get", "colour") == "green"


def test_a_dump_that_cannot_be_restored_is_followed_by_a_backup_of_the_files(server: Instance, start: Start) -> None:
    fields = {"env": {"POSTGRES_PASSWORD": "$S:password"}}
    start("odd", "postgres:18", "/var/lib/postgresql", 5432, **fields)

    def sql(text: str) -> str:
        return shell(server, "odd/db", 'psql -U postgres -qAtc "$1"', text)

    # The row no longer passes the check, so no dump of the table can be loaded
    function = "create or replace function is_good(int) returns bool immutable language sql as"
    sql(f"{function} 'select true'")
    sql("create table orders (n int check (is_good(n))); insert into orders values (7)")
    sql(f"{function} 'select false'")
    start("odd", "postgres:18", "/var/lib/postgresql", 5432, **fields, backup={})

    def newest() -> list[tuple[str, bool]]:
        backups = server.json("backup", "ls", "odd/db")
        return [(one["method"], not one["proof"]["problem"]) for one in backups if one["proof"]]

    server.wait(lambda: newest() == [("files", True), ("postgres", False)], "the second backup", 300)
    assert "instead of a dump: the dump" in slow(server, "backup", "create", "odd/db")
    sql("drop table orders")
    slow(server, "restore", "odd/db", "--yes")
    assert sql("select n from orders") == "7"


def test_a_replica_set_of_mongodb_comes_back_as_files(server: Instance, start: Start) -> None:
    check = {"type": "command", "command": ["mongosh", "--quiet", "--eval", "db.hello()"]}
    health = {"interval": "3s", "timeout": "60s", "check": check}
    fields = {"command": {"args": ["mongod", "--replSet", "rs0", "--bind_ip_all"]}, "health": health}
    start("set", "mongo:8", "/data/db", 27017, **fields)

    def run(code: str) -> str:
        return shell(server, "set/db", 'mongosh --quiet --eval "$1" test', code)

    primary = "while (!db.hello().isWritablePrimary) sleep(200);"
    run(f"rs.initiate({{_id: 'rs0', members: [{{_id: 0, host: 'localhost:27017'}}]}}); {primary}")
    run("db.orders.insertOne({n: 7})")
    assert "the configuration of a replica set" in slow(server, "backup", "create", "set/db")
    assert "health check passed" in slow(server, "backup", "verify", "set/db")
    run("db.orders.drop()")
    slow(server, "restore", "set/db", "--yes")
    assert run(f"{primary} print(db.orders.findOne().n, rs.status().set)") == "7 rs0"


def test_a_database_with_timescaledb_is_backed_up_as_files(server: Instance, start: Start) -> None:
    start("series", "postgres:17", "/var/lib/postgresql/data", 5432, env={"POSTGRES_PASSWORD": "$S:password"})
    # No registry has the extension, and zlayer reads only its name
    rename = "create extension pgcrypto; update pg_extension set extname = 'timescaledb' where extname = 'pgcrypto'"
    shell(server, "series/db", 'psql -U postgres -c "$1"', rename)
    assert "all that the extension timescaledb needs" in slow(server, "backup", "create", "series/db")
    assert "health check passed" in slow(server, "backup", "verify", "series/db")
