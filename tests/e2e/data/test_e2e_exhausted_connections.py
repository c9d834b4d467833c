"""A database whose app holds every connection stays ready. Backups and passwords wait, and name the cause."""

import contextlib
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from rig.data.postgres import START, write_postgres_image
from rig.instance import Instance
from rig.specs import deployment

pytestmark = pytest.mark.root

CONNECTIONS = 8
# Takes each connection that becomes free, until the file exists
HOLD = rf"""for n in $(seq {CONNECTIONS}); do
    (until [ -e /tmp/free ]; do psql -qc '\! until [ -e /tmp/free ]; do sleep 0.2; done'; sleep 0.1; done) &
done 2>/dev/null; wait"""
PROBLEM = "all connections of shop/db are in use"


@pytest.fixture
def node(instance: Instance, tmp_path: Path) -> Instance:
    db = {
        "image": {"name": write_postgres_image(tmp_path / "image")},
        "command": {"entrypoint": ["sh", "-c", f"{START} -c max_connections={CONNECTIONS}"]},
        "env": {"POSTGRES_PASSWORD": "$S:word", "PGDATA": "/data/db"},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": "/data"}],
        "backup": {"schedule": "never", "proof": {"every": "never"}},
        "update": {"min_healthy_time": "0s"},
        "health": {
            "interval": "500ms",
            "retries": 2,  # a silent check counts as failed if the connections become free before its cause is known
            "check": {"type": "command", "command": "psql -c '' 2>/dev/null"},
        },
    }
    instance.start()
    instance.zlayer("secret", "set", "word", "--grant", "shop", piped="first")
    instance.deploy(deployment("shop", db=db))
    instance.add_target("nas", str(tmp_path / "nas"))
    return instance


@contextlib.contextmanager
def exhausted(node: Instance) -> Iterator[None]:
    with ThreadPoolExecutor() as pool:
        pool.submit(node.zlayer, "exec", "shop/db", "--", "sh", "-c", HOLD, timeout_s=240)
        try:
            node.wait(lambda: PROBLEM in node.zlayer("status", check=False).stdout, "the warning")
            yield
        finally:
            node.zlayer("exec", "shop/db", "--", "touch", "/tmp/free")


def test_the_database_stays_ready_and_a_backup_waits(node: Instance) -> None:
    failed_starts = node.zlayer("events", "shop").stdout.count("unhealthy")
    with ThreadPoolExecutor() as pool:
        with exhausted(node):
            backup = pool.submit(node.zlayer, "backup", "create", "shop/db")
            refused = node.zlayer("secret", "set", "word", piped="second", check=False)
            assert (refused.returncode, "all connections are in use" in refused.stderr) == (1, True)
            assert not backup.done()
        backup.result()
    assert [one["method"] for one in node.json("backup", "ls", "shop/db")] == ["postgres"]
    assert node.zlayer("events", "shop").stdout.count("unhealthy") == failed_starts
    node.wait(lambda: PROBLEM not in node.zlayer("status", check=False).stdout, "the end of the warning")
