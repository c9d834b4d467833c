"""`zlayer restore NEW --from OLD` with real database servers: the application's own login reads the rows."""

from pathlib import Path

import pytest
from apps.images.publish import write_layout
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(1200)]

POSTGRES = (
    'PGPASSWORD=$POSTGRES_PASSWORD psql -h "$(hostname -i | cut -d" " -f1)" -U $POSTGRES_USER $POSTGRES_DB -qAtc "$1"'
)
MYSQL = (
    'MYSQL_PWD=$MYSQL_PASSWORD $(command -v mariadb || echo mysql) -h 127.0.0.1 -u $MYSQL_USER $MYSQL_DATABASE -Ne "$1"'
)


@pytest.mark.parametrize("image", ["postgres:17", "mariadb:10.11", "mysql:8.4"])
def test_a_renamed_database_gets_the_rows_of_a_removed_one(node: Instance, tmp_path: Path, image: str) -> None:
    write_layout(tmp_path / "image", [image])
    is_postgres = image.startswith("postgres")

    def deploy(name: str, service: str, password: str) -> None:
        node.zlayer("secret", "set", name, "--grant", "*", piped=password)
        names = ("POSTGRES_USER", "POSTGRES_DB") if is_postgres else ("MYSQL_USER", "MYSQL_DATABASE")
        passwords = ("POSTGRES_PASSWORD",) if is_postgres else ("MYSQL_PASSWORD", "MYSQL_ROOT_PASSWORD")
        script = POSTGRES if is_postgres else MYSQL
        db = {
            "image": {"name": f"oci:{tmp_path}/image"},
            "env": dict.fromkeys(names, name) | dict.fromkeys(passwords, f"$S:{name}"),
            "volumes": [{"name": service, "target": "/var/lib/postgresql/data" if is_postgres else "/var/lib/mysql"}],
            "health": {
                "interval": "1s",
                "start_grace": "5m",
                "check": {"type": "command", "command": ["sh", "-c", script, "sh", "select 1"]},
            },
            "update": {"min_healthy_time": "0s"},
            "backup": {"schedule": "never"},
        }
        node.zlayer("deploy", str(node.spec_file(deployment(name, **{service: db}))), timeout_s=400)

    def sql(service: str, text: str) -> str:
        script = POSTGRES if is_postgres else MYSQL
        return node.zlayer("exec", service, "--", "sh", "-c", script, "sh", text).stdout.strip()

    deploy("shop", "db", "leaf")
    sql("shop/db", "create table orders as select 7 as n; create view totals as select sum(n) as n from orders")
    node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "shop/db", timeout_s=400)
    node.zlayer("down", "shop")
    deploy("new-shop", "database", "it's $1")
    sql("new-shop/database", "create table orders as select 1 as n")
    node.zlayer("restore", "new-shop/database", "--from", "shop/db", "--yes", timeout_s=600)
    assert sql("new-shop/database", "insert into orders values (2); select n from totals") == "9"
    node.zlayer("backup", "create", "new-shop/database", timeout_s=400)
    assert node.json("backup", "ls", "new-shop/database")[0]["method"] != "files"
