"""PostgreSQL's continuous backup restores any moment, and a lost server costs only its last interval. Needs only
Debian's programs; the long variations with MinIO and other versions are in test_e2e_moments.py."""

import shutil
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest
from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.timeout(600)]

PROMISED_S = 60


def sql(node: Instance, statement: str) -> str:
    return node.zlayer("exec", "shop/db", "--", "psql", "-qtAc", statement).stdout.strip()


@pytest.fixture(scope="module")
def db(tmp_path_factory: pytest.TempPathFactory) -> dict[str, object]:
    return {
        "image": {"name": write_postgres_image(tmp_path_factory.mktemp("image"))},
        "env": {"PGDATA": "/data/db"},
        "volumes": [{"name": "data", "target": "/data"}],
        "health": {"interval": "1s", "start_grace": "2m", "check": {"type": "command", "command": ["pg_isready"]}},
        "update": {"min_healthy_time": "0s"},
        "backup": {"schedule": "never", "proof": {"every": "never"}, "continuous": {"every": "10s"}},
    }


def test_a_restore_to_a_chosen_time_has_exactly_the_rows_of_that_time(node: Instance, db: dict[str, object]) -> None:
    node.zlayer("backup", "target", "add", "offsite", str(node.base / "offsite"))
    node.deploy(deployment("shop", db=db))
    node.wait(lambda: "any moment" in node.zlayer("backup", "ls", "shop/db").stdout, "the first base", 120)
    sql(node, "create table orders (n int primary key); insert into orders select generate_series(1, 500)")
    moment = datetime.now(UTC).isoformat()
    sql(node, "delete from orders where n > 10")
    node.zlayer("restore", "shop/db", "--at", moment, "--yes", timeout_s=300)
    assert sql(node, "select count(*) from orders") == "500"


def test_a_new_machine_recovers_the_rows_that_were_written_after_the_last_dump(
    tmp_path: Path, db: dict[str, object]
) -> None:
    key, target = tmp_path / "recovery.key", tmp_path / "offsite"
    with Instance() as lost:
        lost.start()
        lost.zlayer("backup", "target", "add", "offsite", str(target))
        key.write_text(lost.zlayer("backup", "key").stdout)
        lost.deploy(deployment("shop", db=db))
        sql(lost, "create table orders (n int primary key)")
        lost.zlayer("backup", "create", "shop/db")
        lost.wait(lambda: "any moment" in lost.zlayer("backup", "ls", "shop/db").stdout, "the first base", 120)
        sql(lost, "insert into orders select generate_series(1, 500)")
        time.sleep(PROMISED_S)  # the promise is about time, whatever the server reports
        lost.kill_server()
        lost.simulate_reboot()
        shutil.rmtree(lost.run)
    with Instance() as new:
        options = ("--from", str(target), "--key-file", str(key), "--config-dir", str(new.config), "--yes")
        restored = new.run_on_machine("backup", "restore", *options)
        assert restored.returncode == 0, restored.stderr
        new.start()
        new.zlayer("restore", "--all", timeout_s=300)
        assert sql(new, "select count(*) from orders") == "500"
