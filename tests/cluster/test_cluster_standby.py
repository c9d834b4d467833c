"""A PostgreSQL on one node has a standby on another one, which takes over when the node is lost."""

import contextlib
import json
import os
import random
import signal
import threading
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.data.postgres import write_postgres_image
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

SERVICE = "/api/v1/deployments/shop/services/db"
COPY = "shop-db-standby/db"


def database(image: str) -> dict[str, Any]:
    """Return a PostgreSQL service with a standby."""
    return {
        "image": {"name": image},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": "/data"}],
        "backup": {"schedule": "never"},
        "standby": {"synchronous": False},
    }


@contextlib.contextmanager
def database_with_standby(folder: Path, nodes: int) -> Iterator[Cluster]:
    """Yield a cluster whose workers, and with a single worker also the server, run the service `shop/db` and its
    standby. The database starts on a worker."""
    image = write_postgres_image(folder)
    with cluster_of(nodes) as cluster:
        cluster.start()
        server = cluster.server
        server.zlayer("node", "cordon", "node-1")
        server.deploy(deployment("shop", db=database(image)))
        server.wait(lambda: sql(cluster, "create table orders (n int)") == "", "the database")
        if nodes == 2:
            server.zlayer("node", "undrain", "node-1")
        yield cluster


def sql(cluster: Cluster, text: str, service: str = "shop/db") -> str:
    done = cluster.server.zlayer("exec", service, "--", "psql", "-qtAc", text, check=False)
    return done.stdout.strip() if done.returncode == 0 else "failed"


def standby(cluster: Cluster) -> dict[str, Any]:
    """Return the only standby as the API shows it."""
    found: list[dict[str, Any]] = json.loads(cluster.server.api("GET", "/api/v1/standbys").body)
    return found[0] if found else {"state": ""}


def standby_state(cluster: Cluster) -> str:
    return str(standby(cluster)["state"])


def primaries(machine: Machine) -> list[int]:
    """Return the processes of databases on the machine that accept changes."""
    found = []
    for pid in machine.container_pids():
        with contextlib.suppress(OSError):  # it exits meanwhile
            argv = Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")
            if argv[0] == b"postgres" and b"-D" in argv:
                # One listing: after the process has exited, each file seems to be missing
                names = {file.name for file in Path(f"/proc/{pid}/root/data/db").iterdir()}
                found += [pid] if "PG_VERSION" in names and "standby.signal" not in names else []
    return found


class Watcher:
    """Notes the moments at which two databases accepted changes."""

    def __init__(self, cluster: Cluster) -> None:
        self.twice: list[str] = []
        self._cluster = cluster
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._watch)
        self._thread.start()

    def stop(self) -> None:
        self._is_over.set()
        self._thread.join()

    def _watch(self) -> None:
        while not self._is_over.wait(0.1):
            with contextlib.suppress(OSError):  # a container's control group is removed meanwhile
                running = [machine.name for machine in self._cluster.machines if primaries(machine)]
                if len(running) > 1:
                    self.twice.append(f"{time.time():.1f} {' '.join(running)}")


@pytest.mark.long  # tests/integration/data/test_standbys.py checks the controllers with simulated nodes
def test_a_standby_receives_every_row(tmp_path: Path) -> None:
    with database_with_standby(tmp_path, 2) as cluster:
        sql(cluster, "insert into orders select generate_series(1, 1000)")
        cluster.server.wait(lambda: sql(cluster, "select count(*) from orders", COPY) == "1000", "the rows", 60)
        refused = cluster.server.zlayer("exec", COPY, "--", "psql", "-c", "insert into orders values (1)", check=False)
        assert "read-only transaction" in refused.stderr
        cluster.server.wait(lambda: standby_state(cluster) == "streaming", "the next check")
        assert "shop/db: standby on node-1, " in cluster.server.zlayer("status").stdout
        assert "standby on node-1, " in cluster.server.zlayer("describe", "shop/db").stdout
        assert cluster.server.metric("zlayer_standby_streaming") == 1


WRITE = """n=0; while :; do
n=$((n + 1)); psql -h db -qtAc "insert into orders values ($n) returning 'acknowledged', n, extract(epoch from now())"
done"""


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.release
def test_a_drain_under_writes_loses_no_acknowledged_row(tmp_path: Path) -> None:
    with database_with_standby(tmp_path, 2) as cluster:
        server, db = cluster.server, database(json.loads(cluster.server.api("GET", SERVICE).body)["image"])
        command = {"entrypoint": ["sh", "-c", WRITE], "args": []}
        app = {"image": db["image"], "command": command, "placement": {"nodes": ["node-1"]}}
        server.deploy(deployment("shop", db=db, app=app))
        server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 60)

        def acknowledged() -> list[list[str]]:
            lines = server.zlayer("logs", "shop/app", "-n", "10000").stdout.splitlines()
            return [line.split("|")[-2:] for line in lines if "acknowledged|" in line]

        server.wait(acknowledged, "the first row")
        watcher = Watcher(cluster)
        try:
            assert "its standby on node-1 takes over" in server.zlayer("node", "drain", "node-2").stderr
        finally:
            watcher.stop()
        assert [(one["node"], one["is_ready"]) for one in server.replicas("shop/db")] == [("node-1", True)]
        before = len(acknowledged())
        server.wait(lambda: len(acknowledged()) > before, "a row in the new database")
        rows = acknowledged()
        assert {number for number, _ in rows} <= set(sql(cluster, "select n from orders").split())
        assert watcher.twice == []
        assert "it has all transactions" in server.zlayer("events", "shop").stdout
        print(f"{len(rows)} rows; away for {max(float(b[1]) - float(a[1]) for a, b in pairwise(rows)):.1f} s")


@pytest.mark.long
@pytest.mark.timeout(600)
def test_a_drain_fails_if_the_standby_lacks_the_last_rows(tmp_path: Path) -> None:
    with database_with_standby(tmp_path, 2) as cluster:
        server = cluster.server
        server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 60)
        assert sql(cluster, "select pg_wal_replay_pause()", COPY) == ""
        sql(cluster, "insert into orders values (1)")
        failed = server.zlayer("node", "drain", "node-2", check=False)
        assert (failed.returncode, "node-2 is not drained" in failed.stderr) == (1, True), failed
        server.wait(lambda: sql(cluster, "select count(*) from orders") == "1", "the database")
        assert [replica["node"] for replica in server.replicas("shop/db")] == ["node-2"]


@pytest.mark.long
@pytest.mark.timeout(600)
def test_the_standby_takes_over_from_a_lost_node_and_gets_a_new_standby(tmp_path: Path) -> None:
    with database_with_standby(tmp_path, 2) as cluster:
        server, (worker,) = cluster.server, cluster.workers
        server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 60)
        sql(cluster, "insert into orders select generate_series(1, 1000)")
        server.wait(lambda: sql(cluster, "select count(*) from orders", COPY) == "1000", "the rows")
        worker.kill_server()
        server.wait(lambda: sql(cluster, "insert into orders values (1001) returning n") == "1001", "the standby", 200)
        assert sql(cluster, "select count(*) from orders") == "1001"
        assert [replica["node"] for replica in server.replicas("shop/db")] == ["node-1"]
        assert "has taken over from node-2" in server.zlayer("events", "shop").stdout
        worker.start()
        server.wait(lambda: standby_state(cluster) == "streaming", "the new standby", 90)
        assert sql(cluster, "select count(*) from orders", COPY) == "1001"
        folders = worker.data / "volumes/shop"
        server.wait(
            lambda: [path.name.partition("-")[0] for path in folders.iterdir()] == [".data.former"],
            "the former data",
        )


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_whatever_is_killed_one_database_has_every_streamed_row(tmp_path: Path) -> None:
    chance = random.Random(11)
    with database_with_standby(tmp_path, 3) as cluster:
        watcher = Watcher(cluster)
        try:
            for number in range(12):
                lose_node(cluster, number, chance)
        finally:
            watcher.stop()
        assert watcher.twice == []


def lose_node(cluster: Cluster, number: int, chance: random.Random) -> None:
    """Write 100 rows, switch the database's node off, and kill something while the standby takes over."""
    server, by_name = cluster.server, {machine.name: machine for machine in cluster.machines}
    victim, rows = ("leader", "agent", "standby", "nothing")[number % 4], 100 * (number + 1)
    if number % 3 == 1:  # also while the standby is built
        time.sleep(chance.uniform(0, 5))
        kill(cluster, by_name, victim)
    server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 90)
    sql(cluster, f"insert into orders select generate_series({rows - 99}, {rows})")
    server.wait(lambda: sql(cluster, "select count(*) from orders", COPY) == str(rows), "the rows")
    lost = by_name[server.replicas("shop/db")[0]["node"]]
    lost.kill_server()
    lost.simulate_reboot()
    declare = ("node", "lost", lost.name, "--yes")
    assert "shop/db: standby on " in server.zlayer(*declare[:-1], check=False).stderr
    server.wait(lambda: server.zlayer(*declare, check=False).returncode == 0, "the node to be lost")
    time.sleep(chance.uniform(0, 4))
    state = standby_state(cluster)
    kill(cluster, by_name, victim)
    server.wait(lambda: sql(cluster, "select count(*) from orders") == str(rows), "every row", 90)
    print(number, victim, state, lost.name)
    lost.start()


def kill(cluster: Cluster, by_name: dict[str, Machine], victim: str) -> None:
    """Kill the leader, or on the standby's node the control process or the database, and start the process again."""
    node = by_name.get(standby(cluster).get("node", ""))
    if victim == "leader":
        cluster.server.kill_server()
        cluster.server.start()
    elif victim == "agent" and node is not None and node.server is not None:
        node.kill_server()
        node.start()
    elif victim == "standby" and node is not None:
        for pid in node.container_pids():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)


@pytest.mark.long
@pytest.mark.timeout(900)
def test_a_standby_takes_over_from_one_of_several_servers(tmp_path: Path) -> None:
    image = write_postgres_image(tmp_path)
    with cluster_of(3) as cluster:
        cluster.start_servers(3)
        server = cluster.server
        server.deploy(deployment("shop", db=database(image) | {"placement": {"nodes": ["node-2", "node-3"]}}))
        server.wait(lambda: sql(cluster, "create table orders as select generate_series(1, 9)") == "", "the table")
        server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 60)
        (replica,) = server.replicas("shop/db")
        lost = next(machine for machine in cluster.machines if machine.name == replica["node"])
        watcher = Watcher(cluster)
        try:
            lost.switch_off()  # its containers and proxy continue
            server.wait(lambda: sql(cluster, "select count(*) from orders") == "9", "the standby to take over", 240)
        finally:
            watcher.stop()
        assert watcher.twice == []
        assert not Path(f"/proc/{replica['pid']}").exists()
        lost.start()
        server.wait(lambda: standby(cluster)["node"] == lost.name, "the new standby", 90)


@pytest.mark.long
@pytest.mark.timeout(600)
def test_only_a_forced_drain_stops_a_database_whose_standby_is_not_ready(tmp_path: Path) -> None:
    with database_with_standby(tmp_path, 3) as cluster:
        server = cluster.server
        server.wait(lambda: standby_state(cluster) == "streaming", "the standby", 60)
        home = server.replicas("shop/db")[0]["node"]
        next(worker for worker in cluster.workers if worker.name != home).unplug()
        server.wait(lambda: standby_state(cluster) == "interrupted", "the standby's absence", 60)
        late = server.zlayer("node", "drain", home, "--yes", "--timeout", "5s", check=False)
        assert (late.returncode, "its standby cannot take over yet" in late.stderr) == (124, True), late
        assert sql(cluster, "insert into orders values (1) returning n") == "1"
        server.zlayer("node", "drain", home, "--force")
        assert sql(cluster, "select 1") == "failed"
