"""A database on a worker is backed up and restored by its own node."""

import os
import random
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from rig.cluster import Cluster, cluster_of
from rig.data.broken_backups import assert_complete, kill_process
from rig.data.postgres import write_postgres_image
from rig.instance import Instance
from rig.specs import deployment
from rig.warm import WarmProcess

pytestmark = [pytest.mark.root, pytest.mark.timeout(240), pytest.mark.long]


KILLS = 100
ROWS = 300_000
FILL = f"insert into orders select generate_series(1, {ROWS})"
PHASES = ("backup", "backup", "proof", "restore")
COMMANDS = {
    "backup": ("backup", "create", "shop/db"),
    "proof": ("backup", "verify", "shop/db"),
    "restore": ("restore", "shop/db", "--yes"),
}
LONGEST_S = {"backup": 4.0, "proof": 12.0, "restore": 12.0}  # latest moment of a kill
VICTIMS = ("client", "dump", "restic", "agent", "leader")  # dump: pg_dump or pg_restore


@contextmanager
def database_on_a_worker(folder: Path) -> Iterator[Cluster]:
    """Yield a cluster of a server and a worker with the service `shop/db`. Its target is the folder `nas`."""
    image = write_postgres_image(folder / "image")
    with cluster_of(2) as cluster:
        cluster.start()
        server = cluster.server
        server.zlayer("node", "label", "node-2", "disk=ssd")
        server.add_target("nas", str(folder / "nas"))  # all machines of the test share it
        db = {
            "image": {"name": image},
            "volumes": [{"name": "data", "target": "/data"}],
            "placement": {"node_selector": {"disk": "ssd"}},
            "backup": {"schedule": "never"},
        }
        server.deploy(deployment("shop", db=db))
        create = "create table if not exists orders (n int); select 1"
        server.wait(lambda: sql(cluster, create) == "1", "the database")
        yield cluster


def sql(cluster: Cluster, text: str) -> str:
    words = ("exec", "shop/db", "--", "psql", "-qtAc", text)
    return cluster.server.zlayer(*words, check=False).stdout.strip()


def test_a_database_on_a_worker_is_backed_up_and_restored_there(tmp_path: Path) -> None:
    with database_on_a_worker(tmp_path) as cluster:
        server = cluster.server
        sql(cluster, "insert into orders values (7)")
        server.zlayer("backup", "create", "shop/db")
        assert "1 table, 1 row" in server.zlayer("backup", "verify", "shop/db").stdout
        sql(cluster, "delete from orders")
        server.zlayer("restore", "shop/db", "--yes")
        server.wait(lambda: sql(cluster, "select n from orders") == "7", "the restored row")
        assert server.replicas("shop/db")[0]["node"] == "node-2"
        assert (cluster.workers[0].data / "volumes/shop/data").is_dir()
        assert not (server.data / "volumes/shop").exists()


@pytest.mark.timeout(900)
@pytest.mark.parametrize("is_released", [False, True])
def test_the_database_of_a_worker_that_is_lost_for_good_is_restored_on_the_server(
    tmp_path: Path, is_released: bool
) -> None:
    with database_on_a_worker(tmp_path) as cluster:
        server, worker = cluster.machines
        sql(cluster, "insert into orders values (7)")
        server.zlayer("backup", "create", "shop/db")
        worker.stop_server()
        worker.uninstall()
        server.wait(lambda: server.node_states()["node-2"] != "ready", "the end of its lease")
        silent = server.zlayer("restore", "--all", check=False)
        assert silent.returncode == 1
        assert all(choice in silent.stderr for choice in ("zlayer node confirm", "zlayer node rm node-2 --force"))
        server.zlayer("node", "rm", "node-2", "--force", "--yes")
        skipped = server.zlayer("restore", "--all", check=False)
        assert (skipped.returncode, "lacks label disk=ssd" in skipped.stderr) == (1, True), skipped
        server.zlayer("node", "label", "node-1", "disk=ssd")
        if is_released:
            server.zlayer("volume", "release", "shop/data", "--yes")
            server.wait(lambda: sql(cluster, "select 1") == "1", "the empty database", 120)
            server.zlayer("restore", "shop/db", "--yes", timeout_s=300)
        else:
            server.zlayer("restore", "--all", timeout_s=300)
            assert server.zlayer("events", "shop/db").stdout.count("on node-1: ") == 1  # no start without the data
        server.wait(lambda: sql(cluster, "select n from orders") == "7", "the restored row", 60)


@pytest.mark.timeout(5400)
def test_100_kills_leave_no_bad_backup(tmp_path: Path) -> None:
    """Kills a process of a running backup, proof or restore. After each kill, the next backup must succeed."""
    chance, hits = random.Random(100), Counter[str]()
    with database_on_a_worker(tmp_path) as cluster:
        server, worker = cluster.machines
        sql(cluster, FILL)
        back_up(server)
        while hits.total() < KILLS:
            phase = PHASES[hits.total() % len(PHASES)]
            victim = VICTIMS[hits.total() // len(PHASES) % len(VICTIMS)]
            if phase == "restore":
                sql(cluster, f"delete from orders where n > {ROWS // 10}")  # noqa: S608
            client = run_in_background(server, *COMMANDS[phase])
            if victim in ("dump", "restic"):
                program = "pg_dump" if phase == "backup" else "pg_restore"
                is_hit = kill_during(client, worker, program if victim == "dump" else victim)
            else:
                time.sleep(chance.uniform(0.2, LONGEST_S[phase]))
                is_hit = client.poll() is None  # else it has finished, or was refused because a node had just restarted
                if is_hit and victim == "client":
                    client.kill()
                elif is_hit:
                    machine = worker if victim == "agent" else server
                    machine.kill_server()
                    machine.start()
            client.wait(300)
            if is_hit:
                hits[phase] += 1
                if phase == "restore":
                    expected = (str(ROWS), "" if victim == "client" else str(ROWS // 10))  # no client is needed
                    count = "select count(*) from orders"
                    server.wait(lambda: (found := sql(cluster, count)) and found in expected, "the data", 60)  # noqa: B023
                    sql(cluster, f"truncate orders; {FILL}")
                server.wait(lambda: back_up(server), f"the backup after {phase} without {victim}", 60)
                print(f"{time.strftime('%T')} {hits.total()}: {phase} without {victim}", flush=True)
        server.wait(lambda: server.zlayer("get", "deployments", "-o", "name").stdout.split() == ["shop"], "no copy", 60)
        count = assert_complete(server, "shop/db", tmp_path / "nas")
        print(f"hits: {dict(hits)}; all {count} listed backups are complete")
        assert count >= KILLS


def run_in_background(node: Instance, *words: str) -> WarmProcess:
    """Start a command line for the service, and discard its output."""
    with Path(os.devnull).open("wb") as nothing:
        return WarmProcess(["--socket", str(node.socket), *words], output=nothing)


def back_up(server: Instance) -> bool:
    """Return whether a backup succeeds. An earlier one whose client or server was killed may still run."""
    done = server.zlayer("backup", "create", "shop/db", check=False)
    reasons = ("is being backed up", "is not connected", "does not run", "is being restored")
    assert done.returncode == 0 or any(reason in done.stderr for reason in reasons), done.stderr
    assert "instead of a dump" not in done.stdout, done.stdout
    return done.returncode == 0


def kill_during(client: WarmProcess, node: Instance, victim: str) -> bool:
    """Kill a program of the node as soon as it runs. Return False if the client ended before."""
    killed: int = node.wait(lambda: kill_process(node, victim) or (-1 if client.poll() is not None else 0), victim, 60)
    return killed > 0
