"""Which of its files Redis starts with, after its way of storing keys has changed."""

import os

import pytest

from zlayer.node.agent.volumes.redis_files import adapt_redis_files
from zlayer.node.runtime import ContainerSpec, Mount

SNAPSHOTS = ("docker-entrypoint.sh", "redis-server")
LOG = ("sh", "-c", 'exec docker-entrypoint.sh redis-server --appendonly yes --requirepass "$P" "$@"', "sh")
INCREMENT = "appendonlydir/appendonly.aof.1.incr.aof"


@pytest.fixture
def start(tmp_path):
    def start(argv, **times):
        """Write files with these times, and return the command of the container."""
        for name, at in times.items():
            path = tmp_path / {"snapshot": "dump.rdb", "log": INCREMENT}[name]
            path.parent.mkdir(exist_ok=True)
            path.write_text(f"{name} {at}")
            os.utime(path, (at, at))
        mounts = (Mount("/data", tmp_path),)
        spec = ContainerSpec(id="one", layers=(), argv=argv, log_path=tmp_path, cwd="/data", mounts=mounts)
        return adapt_redis_files(spec)[0].argv

    return start


def test_a_snapshot_becomes_the_first_log(start, tmp_path):
    start(LOG, snapshot=1)
    assert (tmp_path / "appendonly.aof").read_text() == (tmp_path / "dump.rdb").read_text() == "snapshot 1"


def test_a_snapshot_of_the_same_server_never_replaces_its_log(start, tmp_path):
    start(LOG, log=1, snapshot=2)
    assert sorted(path.name for path in tmp_path.iterdir()) == ["appendonlydir", "dump.rdb"]


def test_a_log_that_the_last_server_did_not_write_is_put_aside(start, tmp_path):
    assert start(SNAPSHOTS, log=1, snapshot=2) == SNAPSHOTS
    start(LOG, snapshot=3)
    assert (tmp_path / "appendonly.aof").read_text() == "snapshot 3"
    assert sorted(path.name for path in tmp_path.iterdir()) == ["appendonly.aof", "appendonlydir.former", "dump.rdb"]


def test_the_log_stays_in_use_until_a_snapshot_has_its_keys(start):
    assert start(SNAPSHOTS, snapshot=1, log=2) == (*SNAPSHOTS, "--appendonly", "yes")
    assert start((*SNAPSHOTS, "--save", "")) == (*SNAPSHOTS, "--save", "")


def test_other_programs_and_links_are_left_alone(start, tmp_path):
    start(("backup", "--appendonly", "yes"), snapshot=1)
    (tmp_path / "dump.rdb").rename(tmp_path / "other")
    (tmp_path / "dump.rdb").symlink_to("other")
    start(LOG)
    assert not (tmp_path / "appendonly.aof").exists()
