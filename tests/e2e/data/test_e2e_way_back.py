"""`update: {backup: true}`, and the printed way back after a migration that fails halfway. Real apps are in
test_e2e_way_back_apps.py."""

from pathlib import Path

import pytest
from rig.data.postgres import write_postgres_image
from rig.data.way_back import confirmed, find_look_first, list_way_back
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

APP = "registry.test/shop:2"
UPDATE = {"min_healthy_time": "0s", "healthy_deadline": "20s"}
# What each variant of the app's image does to the tables; the second one fails halfway
MIGRATE = """\
case $VARIANT in
1) psql -h db -c 'create table if not exists orders (n int)' ;;
2) psql -h db -c 'alter table orders rename to sales'; exit 1 ;;
3) psql -h db -c 'alter table orders add note text' ;;
4) psql -h db -c 'alter table orders rename to sales' ;;
5) exit 1 ;;
esac"""
IDLE = "trap exit INT; while :; do sleep 0.1; done"


@pytest.fixture(scope="module")
def layout(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("image")
    write_postgres_image(folder, variants=5)
    return folder


def push(node: Instance, layout: Path, variant: int) -> None:
    node.zlayer("push", str(layout), APP, "--tag", f"v15-{variant}")


def app(script: str = IDLE, **more: object) -> dict[str, object]:
    command = {"entrypoint": ["/bin/sh", "-c"], "args": [script]}
    scale = {"mode": "fixed", "replicas": 1}
    return {
        "image": {"name": APP},
        "command": command,
        "scale": scale,
        "update": UPDATE,
        "stop": {"grace": "1s"},
    } | more


def shop(layout: Path, *, has_field: bool = True, web: dict | None = None, **backup: object) -> str:
    db = {
        "image": {"name": f"oci:{layout}:v15"},
        "env": {"PGDATA": "/data/db"},
        "volumes": [{"name": "data", "target": "/data"}],
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "health": {"interval": "1s", "start_grace": "2m", "check": {"type": "command", "command": ["pg_isready"]}},
        "update": {"min_healthy_time": "0s"},
    }
    if backup:
        db["backup"] = backup
    web = app(release=[MIGRATE], depends=[{"service": "db"}], update=UPDATE | {"backup": has_field}) | (web or {})
    return deployment("shop", db=db, web=web, worker=app())


def sql(node: Instance, statement: str, service: str = "shop/db") -> str:
    return node.zlayer("exec", service, "--", "psql", "-qtAc", statement).stdout.strip()


def variant_of(node: Instance, service: str) -> str:
    return node.zlayer("exec", f"shop/{service}", "--", "sh", "-c", "echo $VARIANT").stdout.strip()


def type_way_back(node: Instance, output: str) -> None:
    print(output)
    for words in list_way_back(output):
        assert "may lack a migration" not in node.zlayer(*confirmed(words), timeout_s=300).stderr
    assert node.json("why", "shop")["way_back"] is None


def test_a_failed_release_has_a_way_back_to_the_rows_before_its_first_attempt(node: Instance, layout: Path) -> None:
    push(node, layout, 1)
    assert "needs a backup target" in node.deploy(shop(layout)).stderr
    sql(node, "insert into orders select generate_series(1, 500)")
    push(node, layout, 2)
    refused = node.zlayer("deploy", str(node.spec_file(shop(layout))), "--yes", check=False)
    assert (refused.returncode, "there is no backup target" in refused.stderr) == (1, True), refused.stderr
    assert len(node.json("rollout", "history", "shop")) == 1

    node.add_target("offsite", str(node.base / "offsite"))
    first = node.deploy(shop(layout), check=False)
    assert (first.returncode, "backed up db as " in first.stderr, "may have" in first.stdout) == (1, True, False)
    assert "may have changed the database db" in first.stderr
    second = node.deploy(shop(layout), check=False)
    assert (
        list_way_back(second.stderr) == list_way_back(first.stderr) == list_way_back(node.zlayer("why", "shop").stderr)
    )
    assert "if the app worked until revision 4, you lose fewer rows" in second.stderr
    (backup,) = node.json("rollout", "history", "shop")[-2]["backups"].values()
    assert list_way_back(first.stderr) == [["restore", "shop/db", "--at", backup]]

    node.zlayer(*confirmed(find_look_first(second.stderr)), timeout_s=300)
    assert sql(node, "select count(*) from orders", "shop-restored/db") == "500"
    type_way_back(node, second.stderr)
    assert sql(node, "select count(*) from orders") == "500"

    push(node, layout, 3)
    restarted = node.zlayer("restart", "shop/worker", timeout_s=300)
    assert "backed up db as " in restarted.stderr
    node.zlayer("rollout", "status", "shop")
    assert (variant_of(node, "web"), variant_of(node, "worker")) == ("3", "3")
    assert sql(node, "select count(*) from orders where note is null") == "500"
    assert "backed up" not in node.zlayer("restart", "shop").stderr
    assert "backed up" not in node.zlayer("env", "set", "shop", "A=1", "--service", "web").stderr


@pytest.mark.long
def test_a_continuous_backup_gives_the_moment_before_the_job_without_the_field(node: Instance, layout: Path) -> None:
    node.add_target("offsite", str(node.base / "offsite"))
    file = shop(layout, has_field=False, schedule="never", proof={"every": "never"}, continuous={})
    push(node, layout, 1)
    node.deploy(file)
    node.wait(lambda: "any moment" in node.zlayer("backup", "ls", "shop/db").stdout, "the first base", 120)
    sql(node, "insert into orders select generate_series(1, 500)")
    push(node, layout, 2)
    failed = node.deploy(file, check=False)
    assert "backed up" not in failed.stderr
    type_way_back(node, failed.stderr)
    assert sql(node, "select count(*) from orders") == "500"

    push(node, layout, 3)
    node.zlayer("restart", "shop/web", timeout_s=300)
    node.zlayer("rollout", "status", "shop")
    assert (variant_of(node, "web"), variant_of(node, "worker")) == ("3", "3")
    assert sql(node, "select count(*) from information_schema.columns where column_name = 'note'") == "1"


@pytest.mark.long
def test_the_way_back_of_a_service_with_its_own_data_works_with_disposable(node: Instance, layout: Path) -> None:
    script = f"""\
[ $VARIANT = 1 ] || mv /data/rows /data/converted
mkdir -p /var/lib/postgresql/uploads; echo 1 >/var/lib/postgresql/uploads/$VARIANT.pdf; {IDLE}"""
    web = app(script, volumes=[{"name": "data", "target": "/data"}], update=UPDATE | {"backup": True}, disposable=[])
    file = str(node.spec_file(deployment("shop", web=web)))
    given_up = ("--delete-files", "/var/lib/postgresql/uploads")
    push(node, layout, 1)
    node.zlayer("deploy", file)
    node.zlayer("exec", "shop/web", "--", "sh", "-c", "echo 500 >/data/rows")
    node.add_target("offsite", str(node.base / "offsite"))
    push(node, layout, 2)
    assert "shop has no database service" in node.zlayer("deploy", file, *given_up).stderr

    undone = node.zlayer("rollout", "undo", "shop")
    assert "this also deletes what web has written outside of volumes" in undone.stderr
    type_way_back(node, undone.stderr)
    assert node.zlayer("exec", "shop/web", "--", "cat", "/data/rows").stdout == "500\n"

    node.zlayer("backup", "target", "rm", "offsite", "--yes")
    assert "backed up" not in node.zlayer("deploy", file, *given_up, "--no-backup").stderr
    assert variant_of(node, "web") == "2"


@pytest.mark.long
@pytest.mark.parametrize("mount", ["none", "volume", "folder"])
def test_an_undo_whose_code_fails_on_the_new_tables_returns_to_the_data_before_that_version(
    node: Instance, layout: Path, mount: str
) -> None:
    """The first deploy and a later one fail harmlessly: neither blocks an update, or decides on the backup."""
    script = f"[ $VARIANT = 4 ] || psql -h db -c 'table orders' >/dev/null || exit 1; {IDLE}"
    (folder := node.base / "uploads").mkdir()
    folder.chmod(0o777)
    volumes = {
        "none": [],
        "volume": [{"name": "files", "target": "/data"}],
        "folder": [{"host": str(folder), "target": "/data"}],
    }
    web = {
        "command": app(script)["command"],
        "volumes": volumes[mount],
        "update": UPDATE | {"backup": True, "min_healthy_time": "3s"},
    }
    file = str(node.spec_file(shop(layout, web=web)))
    node.add_target("offsite", str(node.base / "offsite"))
    for variant, code in ((5, 1), (1, 0), (5, 1), (4, 0)):
        if variant == 4:
            sql(node, "insert into orders select generate_series(1, 500)")
        push(node, layout, variant)
        done = node.zlayer("deploy", file, "--allow-machine", check=False, timeout_s=300)
        assert done.returncode == code, done.stderr

    refused = node.zlayer("rollout", "undo", "shop", check=False, timeout_s=300)
    assert refused.returncode == 1, refused.stderr
    type_way_back(node, refused.stderr)
    node.wait(
        lambda: all(one["is_ready"] for name in ("web", "worker") for one in node.replicas(f"shop/{name}")), "all"
    )
    assert (variant_of(node, "web"), variant_of(node, "worker")) == ("1", "1")
    assert sql(node, "select count(*) from orders") == "500"
