"""Copies of volumes on two nodes: full disks, and former copies."""

import contextlib
import itertools
import os
import random
import shlex
import signal
import subprocess
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.data.database import spec, write_image
from rig.data.postgres import write_postgres_image
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

QUICK = (
    "import zlayer.data.volumes.standby_copies_core as core, zlayer.data.volumes.volume_moves as moves; "
    "import zlayer.model.storage.deletion_core as deletion, zlayer.data.volumes.former_copies as formers; "
    "core.RETRY_S, deletion.KEPT_S, formers.COUNT_S, moves.TIDY_S = 1.0, 20.0, 0.5, 0.5"
)
OFTEN = (
    "import zlayer.data.volumes.standby_copies_core as core, zlayer.spec.rules_standby as rules; "
    "core.RETRY_S, rules.MIN_EVERY_S = 1.0, 0.0"
)
INSERT = (
    "insert into orders select coalesce(max(n), 0) + 1, extract(epoch from clock_timestamp()) from orders \\watch 0.02"
)
DISK_MIB = 64


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    with cluster_of(2) as made:
        made.server.preparation = QUICK
        made.start()
        yield made


def script(text: str, grace: str = "0s") -> dict[str, object]:
    """Return a service that runs a shell script and has the volume `data`."""
    return {
        "image": {"name": "127.0.0.1:3675/zlayer/web:v1"},
        "command": {"entrypoint": ["sh", "-c", text]},
        "update": {"min_healthy_time": "0s"},
        "stop": {"grace": grace},
        "volumes": [{"name": "data", "target": "/data"}],
        "backup": {"schedule": "never"},
    }


def start(cluster: Cluster, name: str, text: str, grace: str = "0s") -> tuple[Machine, Machine]:
    """Start the service NAME/app. Return its node and the other one."""
    cluster.server.deploy(deployment(name, app=script(text, grace)))
    here = cluster.server.replicas(f"{name}/app")[0]["node"]
    first, second = sorted(cluster.machines, key=lambda machine: machine.name != here)
    return first, second


@pytest.mark.parametrize("moment", [pytest.param("running", marks=pytest.mark.long), "stopped"])
@pytest.mark.long
def test_a_service_stays_when_the_disk_of_its_new_node_becomes_full(cluster: Cluster, moment: str) -> None:
    server, fill = cluster.server, "dd if=/dev/urandom bs=1M count=40"
    at_end = f"trap '{fill} of=/data/more 2>/dev/null; exit' TERM; " if moment == "stopped" else ""
    begin = f"test -e /data/first || {fill} of=/data/first 2>/dev/null; date >>/data/starts; "
    here, there = start(cluster, moment, f"{at_end}{begin}touch /tmp/ready; while :; do sleep 0.1; done", "20s")
    server.wait(lambda: "ready" in server.zlayer("exec", f"{moment}/app", "--", "ls", "/tmp").stdout, "the files")
    folder = there.data / "volumes" / moment
    folder.mkdir(parents=True)
    subprocess.run(
        there.space.enter(["mount", "-t", "tmpfs", "-o", f"size={DISK_MIB}m", "zt", str(folder)]), check=True
    )
    move = server.spawn("volume", "move", f"{moment}/data", there.name, stderr=subprocess.PIPE)
    if moment == "running":
        server.wait(lambda: list_files(there, moment), "the copy")
        subprocess.run(there.space.enter(["fallocate", "-l", "40M", str(folder / "other")]), check=True)
    _, errors = move.communicate(timeout=120)
    assert move.returncode == 1
    assert f"volume {moment}/data was not moved; it stays on {here.name}" in errors.decode()
    assert f"the disk is too full for the copy of volume {moment}/data" in errors.decode()
    server.wait(lambda: server.replicas(f"{moment}/app")[0]["is_ready"], "the service")
    assert server.replicas(f"{moment}/app")[0]["node"] == here.name
    starts = server.zlayer("exec", f"{moment}/app", "--", "cat", "/data/starts").stdout.splitlines()
    assert len(starts) == (1 if moment == "running" else 2)
    assert list_files(there, moment) == (["other"] if moment == "running" else [])
    server.zlayer("down", moment)


def list_files(machine: Machine, deployment: str) -> list[str]:
    """Return what is in the deployment's folder of volumes, without the IDs of former copies."""
    folder = str(machine.data / "volumes" / deployment)
    listed = subprocess.run(machine.space.enter(["ls", "-A", folder]), check=False, capture_output=True, text=True)
    return [name.partition("-")[0] for name in listed.stdout.split()]


@pytest.mark.long
def test_data_that_only_the_image_declares_moves(cluster: Cluster, tmp_path: Path) -> None:
    server, folder = cluster.server, write_image(tmp_path / "image")
    server.deploy(spec(folder))
    here = server.replicas("base/db")[0]["node"]
    there = next(machine for machine in cluster.machines if machine.name != here)
    server.wait(lambda: "first" in server.zlayer("logs", "base/db").stdout, "the first start")
    assert "base/@db/1 moved to" in server.zlayer("volume", "move", "base/@db/1", there.name).stdout
    found = "first\nrows\nold rows\n"
    server.wait(lambda: server.zlayer("logs", "base/db").stdout.endswith(found), "it to find its data")
    server.deploy(spec(folder, edition=2))
    assert [replica["node"] for replica in server.replicas("base/db")] == [there.name]
    assert server.zlayer("logs", "base/db").stdout.endswith(found)
    server.zlayer("down", "base")
    places = [machine.data / "agent/allocations/kept" for machine in cluster.machines]
    server.wait(lambda: not any(place.exists() and any(place.glob("*/*/")) for place in places), "its removal")


def test_a_volume_with_a_replica_on_each_node_cannot_move(cluster: Cluster) -> None:
    volume = {"name": "data", "target": "/data", "per_replica": True}
    cluster.server.deploy(
        deployment("all", app=script("exec sleep 1000") | {"scale": {"mode": "per_node"}, "volumes": [volume]})
    )
    there = cluster.server.replicas("all/app")[1]["node"]
    refused = cluster.server.zlayer("volume", "move", "all/data/1", there, check=False).stderr
    assert "volume all/data/1 cannot move: all/app has a replica on every node" in refused
    cluster.server.zlayer("down", "all")


@pytest.mark.long
def test_a_former_copy_is_removed_later_unless_it_is_the_only_one(cluster: Cluster) -> None:
    server, (worker,) = cluster.server, cluster.workers
    here, there = start(cluster, "kept", "date >>/data/starts; exec sleep 1000")
    if here is worker:
        server.zlayer("volume", "move", "kept/data", there.name)
    server.zlayer("volume", "move", "kept/data", worker.name)
    worker.kill_server()
    server.wait(lambda: kept_s(server) > 25, "the time of the former copy to end", 90)
    assert list_files(server, "kept") == [".data.former"]
    worker.start()
    server.wait(lambda: list_files(server, "kept") == [], "the copy to be removed", 60)

    server.zlayer("volume", "move", "kept/data", server.name)
    worker.kill_server()
    server.wait(lambda: server.node_states()[worker.name] != "ready", "the node to be lost", 60)
    assert list_files(worker, "kept") == [".data.former"]
    worker.start()
    server.wait(lambda: list_files(worker, "kept") == [], "the copy to be removed", 60)
    assert list_files(server, "kept") == ["data"]
    server.zlayer("down", "kept")


def test_a_former_copy_comes_back_by_the_listed_command(cluster: Cluster) -> None:
    server = cluster.server
    here, there = start(cluster, "back", "trap exit TERM; echo start >>/data/starts; sleep 1000 & wait")

    def starts() -> int:
        return len(server.zlayer("exec", "back/app", "--", "cat", "/data/starts").stdout.split())

    server.zlayer("volume", "move", "back/data", there.name)
    server.zlayer("exec", "back/app", "--", "sh", "-c", "seq 10 >>/data/starts")
    for node, count in ((here, 2), (there, 13)):  # the data that it replaces can come back, too
        (former,) = server.json("volume", "describe", "back/data")["formers"]
        assert former["command"] in server.zlayer("volume", "ls").stderr
        server.zlayer(*former["command"].split()[1:], "--yes")
        assert (server.replicas("back/app")[0]["node"], starts()) == (node.name, count)
    (former,) = server.json("volume", "describe", "back/data")["formers"]
    server.zlayer("volume", "rm", "back/data", "--former", former["id"], "--yes")
    server.wait(lambda: list_files(here, "back") == [], "the former copy to be removed")
    assert starts() == 13
    server.zlayer("down", "back")


def kept_s(server: Machine) -> float:
    """Return for how long the newest former copy of `kept/data` has existed."""
    return time.time() - float(server.json("volume", "describe", "kept/data")["formers"][0]["at"])


@pytest.mark.long
def test_a_service_starts_from_its_regular_copy_when_its_node_is_lost(cluster: Cluster) -> None:
    server, (worker,) = cluster.server, cluster.workers
    text = "trap exit TERM; while :; do date +%s >>/data/times; sleep 0.1; done"
    server.zlayer("node", "cordon")
    server.deploy(deployment("spare", app=script(text)))
    server.zlayer("node", "undrain")
    (before,) = server.replicas("spare/app")
    server.deploy(deployment("spare", app=script(text) | {"standby": {"every": "1m"}}))
    assert [(one["node"], one["pid"]) for one in server.replicas("spare/app")] == [(worker.name, before["pid"])]

    def copied() -> dict[str, object] | None:
        standby: dict[str, object] | None = server.json("volume", "describe", "spare/data")["standby"]
        return standby if standby and standby["copied_at"] else None

    copy = server.wait(copied, "the first copy", 60)
    assert copy["node"] == server.name
    assert f"{server.name}, " in server.zlayer("volume", "ls").stdout
    refused = server.zlayer("volume", "move", "spare/data", server.name, "--from-standby", "--yes", check=False)
    assert f"{worker.name} answers, and its data is newer than the copy" in refused.stderr
    worker.kill_server()
    server.wait(lambda: server.node_states()[worker.name] != "ready", "the node to be lost", 60)
    refused = server.zlayer("volume", "release", "spare/data", "--yes", check=False)
    assert f"volume spare/data has a copy on {server.name}" in refused.stderr
    moved = server.zlayer("volume", "move", "spare/data", server.name, "--from-standby", "--yes")
    assert f"The copy of spare/data on {server.name} is " in moved.stderr
    assert f"spare/data moved to {server.name}" in moved.stdout
    times = [int(line) for line in server.zlayer("exec", "spare/app", "--", "cat", "/data/times").stdout.split()]
    gap = max(later - earlier for earlier, later in itertools.pairwise(times))
    assert gap > 1, "the time between the copy and the start"
    worker.start()
    server.wait(lambda: list_files(worker, "spare") == [".data.former"], "the old data to be put aside", 60)
    server.wait(lambda: len(server.replicas("spare/app")) == 1, "the old replica to be removed")
    assert server.replicas("spare/app")[0]["node"] == server.name
    server.wait(lambda: ".data.standby" in list_files(worker, "spare"), "a copy on the node that was lost", 60)
    server.zlayer("down", "spare")
    assert ".data.standby" in list_files(worker, "spare"), "copies stay, as their volumes do"
    server.zlayer("volume", "rm", "--yes", "spare/data")
    server.wait(lambda: not list_files(worker, "spare") + list_files(server, "spare"), "all copies to be removed")


@pytest.mark.long
@pytest.mark.timeout(900)
def test_the_last_copy_of_a_database_is_complete_whatever_is_killed(tmp_path: Path) -> None:
    chance, rounds = random.Random(5), 4
    with cluster_of(2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        server.preparation = OFTEN
        cluster.start()
        server.zlayer("node", "cordon")
        db = script("") | {"image": {"name": write_postgres_image(tmp_path)}, "command": {}, "stop": {"grace": "9s"}}
        db |= {"endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}], "standby": {"every": "2s"}}
        server.deploy(deployment("shop", db=db))
        server.zlayer("node", "undrain")
        server.wait(lambda: sql(server, "create table orders (n int primary key, at float)") == "", "the database")
        sql(server, "create table filler as select md5(random()::text) from generate_series(1, 1000000)")  # 65 MB
        for number in range(rounds):
            writers = [start_writer(server)]
            server.wait(lambda: sql(server, "select count(*) > 10 from orders") == "t", "some rows")
            begun = time.time()
            server.wait(lambda since=begun: copied_at(server) > since, "a copy", 60)
            victim = ("worker", "server", "copy", "none")[number % 4]
            time.sleep(chance.uniform(0, 3))
            if victim == "copy":
                end_copies(cluster)
            elif victim != "none":
                (worker if victim == "worker" else server).kill_server()
                (worker if victim == "worker" else server).start()
                server.wait(lambda: server.node_states()[worker.name] == "ready", "the worker", 60)
                writers.append(start_writer(server))  # the first one has lost its connection
            time.sleep(chance.uniform(0, 3))
            cut_off(worker)
            for writer in writers:
                writer.kill()
                writer.wait()
            server.wait(lambda: server.node_states()[worker.name] != "ready", "the node to be lost", 60)
            at = copied_at(server)
            server.zlayer("volume", "move", "shop/data", server.name, "--from-standby", "--yes")
            server.wait(lambda: sql(server, "select 1") == "1", "the database")
            count, last, newest = sql(server, "select count(*), max(n), max(at) from orders").split("|")
            print(number, victim, f"{count} rows, the last one {at - float(newest):.2f} s before the copy")
            assert count == last
            assert 0 <= at - float(newest) < 5
            assert sql(server, "select count(*) from filler") == "1000000"
            check = server.zlayer(
                "exec", "shop/db", "--", "pg_amcheck", "-d", "postgres", "--install-missing", check=False
            )
            assert check.returncode == 0, check.stdout + check.stderr
            worker.start()
            started = set[int]()
            server.wait(partial(is_put_aside, worker, started), "the old data to be put aside", 60)
            assert not started, "the database ran on its old data"
            sql(server, "truncate orders")
            server.zlayer("volume", "move", "shop/data", worker.name)


def start_writer(server: Machine) -> subprocess.Popen[bytes]:
    """Insert rows until the process is killed."""
    return server.spawn("exec", "shop/db", "--", "sh", "-c", f"echo {shlex.quote(INSERT)} | psql -q")


def sql(server: Machine, text: str) -> str:
    done = server.zlayer("exec", "shop/db", "--", "psql", "-qtAc", text, check=False)
    return done.stdout.strip() if done.returncode == 0 else "failed"


def copied_at(server: Machine) -> float:
    standby = server.json("volume", "describe", "shop/data")["standby"]
    return float(standby["copied_at"]) if standby else 0.0


def is_put_aside(worker: Machine, started: set[int]) -> bool:
    """Return whether the node has put its old data aside. Adds the databases that run there until then."""
    started.update(filter(is_postgres, worker.container_pids()))
    return ".data.former" in list_files(worker, "shop")


def is_postgres(pid: int) -> bool:
    with contextlib.suppress(OSError):  # it has exited
        return Path(f"/proc/{pid}/comm").read_text().strip() == "postgres"
    return False


def end_copies(cluster: Cluster) -> None:
    """Kill the programs that copy a volume."""
    for pid in [pid for machine in cluster.machines for pid in machine.space.processes()]:
        with contextlib.suppress(OSError):
            if Path(f"/proc/{pid}/comm").read_text().strip() in ("tar", "zstd", "find"):
                os.kill(pid, signal.SIGKILL)


def cut_off(worker: Machine) -> None:
    """Kill everything on the node, as a power cut does."""
    worker.kill_server()
    for pid in worker.container_pids():
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
