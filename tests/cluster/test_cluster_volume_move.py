"""A PostgreSQL that is written all the time moves between two nodes."""

import contextlib
import json
import os
import random
import signal
import subprocess
import threading
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.data.postgres import write_postgres_image
from rig.instance import ROOT
from rig.specs import deployment, service
from rig.steady_load import steady_load

from zlayer.model.storage.volume_moves import ENDED
from zlayer.model.storage.volumes import CLAIM_S

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

COPIES = ("tar", "zstd", "find")  # programs that copy a volume
# The server orders a move, and then holds its claim until it is killed.
HANGS_AFTER_ORDERING = """
import asyncio
from zlayer.data.volumes.volume_moves import VolumeMoves
async def start_and_hang(*given, start=VolumeMoves._start):
    await start(*given)
    await asyncio.Event().wait()
VolumeMoves._start = start_and_hang
"""


class Writer:
    """Inserts rows until `stop`, and notes those that the database has confirmed. Also notes the moments at which the
    database ran on two nodes."""

    def __init__(self, cluster: Cluster) -> None:
        self.confirmed: list[int] = []
        self.twice: list[float] = []
        self._cluster = cluster
        self._is_over = threading.Event()
        self._threads = [threading.Thread(target=self._write), threading.Thread(target=self._watch)]
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join()

    def _write(self) -> None:
        number = 0
        words = [*self._cluster.server.command(), "exec", "-i", "shop/db", "--", "psql", "-qtA"]
        while not self._is_over.wait(0.1):
            client = subprocess.Popen(
                words, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=ROOT
            )
            assert client.stdin is not None
            assert client.stdout is not None
            with contextlib.suppress(OSError), client:
                while not self._is_over.wait(0.01):
                    number += 1
                    client.stdin.write(b"insert into orders values (%d) returning n;\n" % number)
                    client.stdin.flush()
                    if client.stdout.readline().strip() != str(number).encode():
                        break
                    self.confirmed.append(number)
                client.kill()

    def _watch(self) -> None:
        while not self._is_over.wait(0.1):
            with contextlib.suppress(OSError):  # a container exits meanwhile
                if all(map(runs_postgres, self._cluster.machines)):
                    self.twice.append(time.time())


def name_of(pid: int) -> str:
    with contextlib.suppress(OSError):
        return Path(f"/proc/{pid}/comm").read_text().strip()
    return ""


def runs_postgres(machine: Machine) -> bool:
    return any(name_of(pid) == "postgres" for pid in machine.container_pids())


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    image = write_postgres_image(tmp_path_factory.mktemp("postgres"))
    with cluster_of(2) as made:
        made.start()
        db = {
            "image": {"name": image},
            "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
            "volumes": [{"name": "data", "target": "/data"}],
            "backup": {"schedule": "never"},
        }
        made.server.deploy(deployment("shop", db=db))
        made.server.wait(lambda: sql(made, "create table orders (n int)") == "", "the database")
        yield made


def script(text: str, volume: dict[str, object]) -> dict[str, object]:
    """Return a service that runs a shell script."""
    return {
        "image": {"name": "127.0.0.1:3675/zlayer/web:v1"},
        "command": {"entrypoint": ["sh", "-c", text]},
        "update": {"min_healthy_time": "0s"},
        "stop": {"grace": "0s"},
        "volumes": [volume],
        "backup": {"schedule": "never"},
    }


def sql(cluster: Cluster, text: str) -> str:
    done = cluster.server.zlayer("exec", "shop/db", "--", "psql", "-qtAc", text, check=False)
    return done.stdout.strip() if done.returncode == 0 else "failed"


def nodes_of(machine: Machine, *names: str) -> tuple[str, str]:
    """Return the node of the volume, and the other one of the two."""
    here = machine.json("volume", "describe", "shop/data")["node"]
    return here, next(name for name in names if name != here)


def assert_complete(cluster: Cluster, writer: Writer) -> None:
    writer.stop()
    cluster.server.wait(lambda: sql(cluster, "select 1") == "1", "the database", 90)
    found = {int(line) for line in sql(cluster, "select n from orders").split()}
    assert len(writer.confirmed) > 20
    assert set(writer.confirmed) - found == set()
    assert writer.twice == []
    sql(cluster, "truncate orders")


def test_a_volume_moves_with_its_service_and_loses_nothing(cluster: Cluster) -> None:
    here, there = nodes_of(cluster.server, "node-1", "node-2")
    writer = Writer(cluster)
    cluster.server.wait(lambda: len(writer.confirmed) > 20, "some rows")
    moved = cluster.server.zlayer("volume", "move", "shop/data", there)
    assert f"shop/data moved to {there} (shop/db; stopped for " in moved.stdout
    count = len(writer.confirmed)
    cluster.server.wait(lambda: len(writer.confirmed) > count + 20, "more rows")
    assert_complete(cluster, writer)
    folders = {machine.name: machine.data / "volumes/shop" for machine in cluster.machines}
    (former,) = cluster.server.json("volume", "describe", "shop/data")["formers"]
    assert [path.name for path in folders[here].iterdir()] == [f".data.former-{former['id']}"]
    assert [path.name for path in folders[there].iterdir()] == ["data"]
    refused = cluster.server.zlayer("volume", "move", "shop/data", there, check=False)
    assert f"already on {there}" in refused.stderr


def test_a_move_that_cannot_work_stops_nothing(cluster: Cluster) -> None:
    _, there = nodes_of(cluster.server, "node-1", "node-2")
    (before,) = cluster.server.replicas("shop/db")
    cluster.server.zlayer("node", "cordon", there)
    refused = cluster.server.zlayer("volume", "move", "shop/data", there, check=False)
    cluster.server.zlayer("node", "undrain", there)
    assert refused.returncode == 1
    assert f"{there} cannot run shop/db" in refused.stderr
    assert cluster.server.replicas("shop/db")[0]["pid"] == before["pid"]


def test_a_cancelled_move_leaves_the_service_where_it_was(cluster: Cluster) -> None:
    here, there = nodes_of(cluster.server, "node-1", "node-2")
    cluster.server.zlayer("volume", "move", "shop/data", there, "--no-wait")
    assert f"moving shop/data from {here} to {there}" in cluster.server.zlayer("status", check=False).stdout
    cancelled = cluster.server.zlayer("volume", "move", "--cancel", "shop/data").stdout
    assert f"was cancelled; it stays on {here}" in cancelled
    cluster.server.wait(lambda: sql(cluster, "select 1") == "1", "the database")
    assert nodes_of(cluster.server, "node-1", "node-2") == (here, there)
    copies = next(machine for machine in cluster.machines if machine.name == there).data / "volumes/shop"
    cluster.server.wait(lambda: not (copies / ".data.moving").exists(), "the copy to be removed")


@pytest.mark.long
def test_requests_wait_while_a_web_server_moves(cluster: Cluster) -> None:
    server = cluster.server
    volumes = [{"name": "pages", "target": "/pages"}]
    server.deploy(deployment("site", web=service(replicas=1) | {"volumes": volumes, "backup": {"schedule": "never"}}))
    here = server.replicas("site/web")[0]["node"]
    there = next(machine.name for machine in cluster.machines if machine.name != here)
    with steady_load(server, 30) as load:
        server.wait(lambda: load.sent > 10, "some requests")
        server.zlayer("volume", "move", "site/pages", there)
        sent = load.sent
        server.wait(lambda: load.sent > sent + 10, "more requests")
    assert load.failed == 0
    assert server.replicas("site/web")[0]["node"] == there
    server.zlayer("down", "site")


@pytest.mark.long
def test_one_replica_moves_with_its_own_volume(cluster: Cluster) -> None:
    server = cluster.server
    volume = {"name": "part", "target": "/data", "per_replica": True, "size": "16Mi"}
    part = script("hostname >>/data/names; exec sleep 1000", volume) | {"scale": {"mode": "fixed", "replicas": 2}}
    server.deploy(deployment("pair", part=part))
    first, second = server.replicas("pair/part")
    there = next(machine.name for machine in cluster.machines if machine.name != first["node"])
    assert "pair/part/1 moved to" in server.zlayer("volume", "move", "pair/part/1", there).stdout
    moved, same = server.replicas("pair/part")
    assert (moved["node"], same["pid"]) == (there, second["pid"])
    assert len(server.zlayer("exec", "pair/part/1", "--", "cat", "/data/names").stdout.splitlines()) == 2
    server.zlayer("down", "pair")


@pytest.mark.parametrize("rounds", [pytest.param(10, marks=[pytest.mark.long, pytest.mark.timeout(1800)])])
def test_whatever_is_killed_no_row_is_lost(cluster: Cluster, rounds: int, request: pytest.FixtureRequest) -> None:
    chance = random.Random(rounds)
    server = cluster.server
    sql(cluster, "create table filler as select md5(random()::text) from generate_series(1, 2000000)")  # 130 MB
    for number in range(rounds):
        here, there = nodes_of(cluster.server, "node-1", "node-2")
        writer = Writer(cluster)
        request.addfinalizer(writer.stop)
        begun = time.time()
        client = server.spawn("volume", "move", "shop/data", there)
        moment = chance.choice(["copying", "switching", "starting"])
        server.wait(partial(has_reached, cluster, moment, begun), "the move to start", 60)
        time.sleep(chance.choice([0, chance.uniform(0, 1.5)]))
        victim = ("client", "server", "worker", "copy")[number % 4]
        kill(cluster, victim, client)
        client.wait(120)
        server.wait(lambda: all(move["state"] in ENDED for move in moves(cluster)), "the move to end", 120)
        server.wait(lambda: sql(cluster, "select 1") == "1", "the database", 90)
        (last,) = [move for move in moves(cluster) if move["volumes"] == ["shop/data"]]
        print(number, victim, moment, here, there, last["state"], f"{last['stopped_s']:.1f} s", last["problem"])
        assert_complete(cluster, writer)


@pytest.mark.long
@pytest.mark.timeout(300)
def test_the_next_leader_continues_a_move() -> None:
    chance = random.Random(7)
    fill = "test -e /data/big || dd if=/dev/urandom of=/data/big bs=1M count=200"
    volume = {"name": "data", "target": "/data"}
    web = script(f"{fill}; while :; do date >>/data/log; sleep 0.01; done", volume)
    web |= {"placement": {"nodes": ["node-2", "node-3"]}}
    with cluster_of(3) as made:
        made.start_servers(2)
        first, second, _ = made.machines
        first.deploy(deployment("shop", web=web))
        for _ in range(4):
            second.wait(lambda: leader_of(second) == first.name, "the first server to lead", 60)
            _, there = nodes_of(second, "node-2", "node-3")
            client = second.spawn("volume", "move", "shop/data", there)
            time.sleep(chance.uniform(0.5, 5))
            first.kill_server()
            assert client.wait(120) == 0
            assert second.json("volume", "describe", "shop/data")["node"] == there
            assert [replica["node"] for replica in second.replicas("shop/web")] == [there]
            first.start()
            second.kill_server()
            first.wait(lambda: leader_of(first) == first.name, "the first server to lead again", 60)
            second.start()


def test_a_server_that_is_killed_as_it_accepts_a_move_refuses_no_later_one() -> None:
    with cluster_of(3) as made:
        for machine in made.machines:
            machine.preparation = HANGS_AFTER_ORDERING
        made.start_servers(3)
        made.server.deploy(deployment("shop", web=script("exec sleep 1000", {"name": "data", "target": "/data"})))
        follower = next(machine for machine in reversed(made.machines) if machine.name != leader_of(machine))
        here, there = nodes_of(follower, "node-1", "node-2")
        client = follower.spawn("volume", "move", "shop/data", there)
        made.server.wait(lambda: [move["state"] for move in moves(made)] == ["done"], "the move to end", 60)
        assert activity_of(follower) == f"is being moved to {there}"
        killed_at = time.monotonic()
        follower.kill_server()
        client.kill()
        client.wait(10)
        follower.preparation = ""
        follower.start()
        follower.wait(lambda: not activity_of(follower), "the claim to end")
        assert time.monotonic() - killed_at < CLAIM_S * 2 / 3  # a claim that was renewed cannot expire earlier
        assert f"shop/data moved to {here}" in follower.zlayer("volume", "move", "shop/data", here).stdout


def activity_of(machine: Machine) -> str:
    return str(machine.json("volume", "describe", "shop/data").get("activity", ""))


def leader_of(machine: Machine) -> str:
    return next((node["name"] for node in machine.json("node", "ls") if node["is_leader"]), "")


def moves(cluster: Cluster) -> list[dict[str, Any]]:
    """Return what the API lists."""
    listed: list[dict[str, Any]] = json.loads(cluster.server.api("GET", "/api/v1/volumes/moves").body)
    return listed


def has_reached(cluster: Cluster, state: str, since: float) -> bool:
    """Return whether a move that started after `since` has reached the state, or a later one."""
    states = ["copying", "switching", "starting", *ENDED]
    return any(
        move["started_at"] > since and states.index(move["state"]) >= states.index(state) for move in moves(cluster)
    )


def kill(cluster: Cluster, victim: str, client: subprocess.Popen[bytes]) -> None:
    """Kill the process, and start it again as systemd does."""
    if victim == "client":
        client.kill()
    elif victim == "copy":
        pids = [pid for machine in cluster.machines for pid in machine.space.processes() if name_of(pid) in COPIES]
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
    else:
        machine = cluster.server if victim == "server" else cluster.workers[0]
        machine.kill_server()
        machine.start()
