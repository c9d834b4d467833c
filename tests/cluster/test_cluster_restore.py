"""Restoring a backup of several servers: on a remaining server, and on a new machine when all servers are lost."""

import io
import json
import os
import re
import subprocess
from pathlib import Path

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.earlier_release import ROOT, earlier_release
from rig.instance import Instance
from rig.specs import deployment, service

from zlayer.data import read_key, repository_password
from zlayer.data.state.content import RecordEntry, read_entries
from zlayer.data.state.envelope import BackupReader
from zlayer.node.agent.data.node_data import STATE_FILE

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(400)]


def start_servers(cluster: Cluster, machines: list[Machine]) -> None:
    """Start the first server and join the others to it."""
    first, *others = machines
    first.start()
    init_cluster(first)
    for machine in others:
        join(cluster, machine, "--server", "--advertise", machine.address)


def init_cluster(machine: Machine) -> None:
    """Run `zlayer cluster init`, without systemd."""
    machine.stop_server()
    begun = machine.run_on_machine("cluster", "init", "--advertise", machine.address)
    assert begun.returncode == 0, begun.stderr
    machine.start()


def join(cluster: Cluster, machine: Machine, *words: str, needs_confirmation: bool = False) -> None:
    """Join a machine. `doubts`: it runs replicas that the state does not know, and keeps them until an operator
    confirms."""
    machine.join_with(cluster.token(*(["--server"] if "--server" in words else [])), *words)
    if needs_confirmation:
        confirm(machine)
    machine.wait(machine._is_ready, f"{machine.name} to be ready")


def confirm(machine: Machine) -> None:
    """Run `zlayer node confirm` as soon as there is something to confirm."""
    machine.wait(lambda: machine.zlayer("node", "confirm", check=False).returncode == 0, "its doubt")


def restore(machine: Machine, file: Path, *more: str) -> str:
    done = machine.run_on_machine("backup", "restore", str(file), "--config-dir", str(machine.config), "--yes", *more)
    assert done.returncode == 0, done.stderr
    return done.stdout


def pids(server: Machine, name: str) -> dict[str, int]:
    return {replica["node"]: replica["pid"] for replica in server.replicas(name) if replica["is_ready"]}


def test_a_further_server_restores_the_state_and_the_others_follow_it() -> None:
    with cluster_of(4) as cluster:
        first, second, third, worker = cluster.machines
        start_servers(cluster, [first, second, third])
        join(cluster, worker)
        first.deploy(deployment("shop", web=service(replicas=4)))
        before = pids(first, "shop/web")
        assert len(before) == 4
        first.zlayer("backup", "create")
        for machine in (first, second, third):
            machine.wait(lambda machine=machine: machine.json("get", "node")["backup_place"], "it to be known")
            assert machine.json("get", "node")["backup_place"].startswith("node-1:/")
        file = Path(first.json("backup", "ls")[0]["path"])
        first.deploy(deployment("late", web=service(replicas=4, endpoints=[], health={})))

        second.stop_server()
        told = restore(second, file)
        assert "To add node-1, node-3 again: zlayer cluster init" in told
        assert "node-4 keep running; to reconnect each, type there: zlayer node confirm" in told
        for machine in (first, third):  # they make no decisions any more, and report the reason
            why = machine.wait(lambda machine=machine: _store_problem(machine), "its state to count no more")
            assert f"it was replaced by a backup, which was restored on {second.address}" in why
        second.start(ready=False)
        confirm(second)
        init_cluster(second)
        cluster.server = second
        third.stop_server()
        join(cluster, third, "--server", "--advertise", third.address, needs_confirmation=True)
        confirm(worker)
        second.wait(lambda: len(pids(second, "shop/web")) >= 3, "what goes on", 60)
        after = pids(second, "shop/web")
        assert {name: after.get(name) for name in ("node-2", "node-3", "node-4")} == {
            name: before[name] for name in ("node-2", "node-3", "node-4")
        }
        assert [deployment["name"] for deployment in second.json("get", "deployments")] == ["shop"]

        second.zlayer("node", "rm", "node-1", "--yes", "--force")
        first.stop_server()
        first.uninstall()
        join(cluster, first, "--server", "--advertise", first.address)
        second.wait(lambda: second.json("cluster", "status")["may_fail"] == 1, "three to vote again")


def _store_problem(machine: Machine) -> str:
    text = machine.api_checks().get("store", "ok")
    return text if "is no longer valid" in text else ""


def test_a_new_machine_restores_the_cluster_when_all_servers_are_lost(tmp_path: Path) -> None:
    with cluster_of(4) as cluster:
        first, second, third, new = cluster.machines
        start_servers(cluster, [first, second, third])
        first.deploy(deployment("shop", web=service(replicas=2)))
        key = tmp_path / "key"
        key.write_text(first.zlayer("backup", "key").stdout)
        file = tmp_path / "prod.zlbackup"
        second.zlayer("backup", "create", "-o", str(file))  # created on a further server
        for machine in (first, second, third):
            machine.switch_off()

        new.name = "node-2"
        told = restore(new, file, "--key-file", str(key))
        assert "To add node-1, node-3 again: zlayer cluster init" in told
        new.start()
        for name in ("node-1", "node-3"):
            new.zlayer("node", "rm", name, "--yes", "--force")
        new.wait(lambda: len(new.addresses("shop/web")) == 2, "both replicas", 90)
        assert new.get()[0] == 200
        assert [node["name"] for node in new.json("node", "ls")] == ["node-2"]
        init_cluster(new)
        assert new.json("cluster", "status")["store"] == "etcd"


def test_a_worker_joins_the_new_machine_and_keeps_its_identity(tmp_path: Path) -> None:
    with cluster_of(3) as cluster:
        first, worker, new = cluster.machines
        first.start()
        join(cluster, worker)
        first.deploy(deployment("shop", web=service(replicas=2)))
        before = pids(first, "shop/web")
        key, file = tmp_path / "key", tmp_path / "prod.zlbackup"
        key.write_text(first.zlayer("backup", "key").stdout)
        first.zlayer("backup", "create", "-o", str(file))
        first.kill_server()

        new.name = "node-1"
        assert "node-2 keep running; to reconnect each, type there: zlayer node confirm" in restore(
            new, file, "--key-file", str(key)
        )
        new.start()
        cluster.server = new
        worker.stop_server()
        worker.join_with(cluster.token())
        confirm(worker)
        new.wait(lambda: len(pids(new, "shop/web")) == 2, "both replicas", 60)
        assert pids(new, "shop/web")["node-2"] == before["node-2"]
        assert {node["name"]: node["state"] for node in new.json("node", "ls")} == {
            "node-1": "ready",
            "node-2": "ready",
        }


def test_a_worker_of_several_servers_follows_the_restored_machine(tmp_path: Path) -> None:
    with cluster_of(4) as cluster:
        first, second, worker, new = cluster.machines
        start_servers(cluster, [first, second])
        join(cluster, worker)
        followed = worker.data / "agent" / "followed.json"
        worker.wait(lambda: followed.exists() and second.address in followed.read_text(), "both servers to be noted")
        key, file = tmp_path / "key", tmp_path / "prod.zlbackup"
        key.write_text(first.zlayer("backup", "key").stdout)
        first.zlayer("backup", "create", "-o", str(file))
        for machine in (first, second):
            machine.inside("ip", "link", "set", "lan0", "down")
            machine.switch_off()

        new.name = "node-1"
        restore(new, file, "--key-file", str(key))
        new.start()
        cluster.server = new
        worker.stop_server()
        worker.join_with(cluster.token())
        confirm(worker)
        new.wait(lambda: {node["name"]: node["state"] for node in new.json("node", "ls")}["node-3"] == "ready", "it")


def test_no_volume_changes_on_a_worker_that_waits_for_node_confirm(tmp_path: Path) -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, worker = cluster.machines
        server.zlayer("node", "label", "node-2", "disk=ssd")
        server.add_target("nas", str(tmp_path / "nas"))
        for name in ("old", "shop"):
            volumes, placement = [{"name": "data", "target": "/data"}], {"node_selector": {"disk": "ssd"}}
            web = service(volumes=volumes, placement=placement, endpoints=[], health={}, backup={"schedule": "never"})
            server.deploy(deployment(name, web=web))
        server.zlayer("down", "old", "--yes")
        order = worker.data / "volumes/shop/data/order"
        order.write_text("7")
        server.zlayer("backup", "create", "shop/web")
        server.zlayer("restore", "shop/web", "--yes")
        server.zlayer("backup", "create", "-o", str(tmp_path / "state.zlbackup"))
        server.zlayer("restart", "shop/web")
        order.write_text("8")
        server.stop_server()
        restore(server, tmp_path / "state.zlbackup")
        server.start()
        worker.wait(lambda: "was restored" in worker.zlayer("status", check=False).stdout, "the refusal")
        server.zlayer("node", "label", "node-1", "disk=ssd")

        for words in (
            ("volume", "rm", "old/data", "--yes"),
            ("restore", "shop/web", "--yes"),
            ("restore", "shop/web", "--undo", "--yes"),
            ("restore", "shop/web", "--beside"),
            ("backup", "verify", "shop/web"),
            ("volume", "move", "shop/data", "node-1"),
        ):
            refused = server.zlayer(*words, check=False, timeout_s=30)
            assert (refused.returncode, "zlayer node confirm" in refused.stderr) == (1, True), (words, refused.stderr)
        assert order.read_text() == "8"
        assert (worker.data / "volumes/old/data").exists()
        assert "zlayer node confirm" in worker.zlayer("status", check=False).stdout

        worker.zlayer("node", "confirm")
        server.wait(lambda: server.zlayer("volume", "rm", "old/data", "-y", check=False).returncode == 0, "it")
        server.wait(lambda: server.zlayer("exec", "shop/web", "--", "true", check=False).returncode == 0, "it")
        server.zlayer("restore", "shop/web", "--yes", timeout_s=60)
        assert order.read_text() == "7"
        server.zlayer("backup", "verify", "shop/web")


def read_copied_volume(target: Path, key_file: Path) -> bytes:
    """Return the record of the volume shop/data in the target's newest copy of the state; empty: there is none."""
    key = read_key(key_file.read_text().split()[-1])
    repository = ["restic", "--no-lock", "--no-cache", "-r", str(target / "@cluster")]
    dumped = subprocess.run(
        [*repository, "dump", "--tag", "state", "latest", STATE_FILE],
        env=os.environ | {"RESTIC_PASSWORD": repository_password(key, "@cluster")},
        capture_output=True,
        check=True,
        timeout=60,
    )
    entries = read_entries(BackupReader(io.BytesIO(dumped.stdout), STATE_FILE), [key], STATE_FILE)
    records = (entry for entry in entries if isinstance(entry, RecordEntry))
    return next((record.value for record in records if record.key.endswith("volumes/shop/data")), b"")


@pytest.mark.parametrize("source", ["target", "earlier file"])
def test_data_that_has_moved_to_a_worker_outlasts_the_server(tmp_path: Path, source: str) -> None:
    with cluster_of(3) as cluster:
        first, worker, new = cluster.machines
        first.start()
        target, key, file = tmp_path / "nas", tmp_path / "key", tmp_path / "prod.zlbackup"
        first.add_target("nas", str(target))
        volumes = [{"name": "data", "target": "/data"}]
        first.deploy(deployment("shop", web=service(volumes=volumes, backup={"schedule": "never"})))
        (first.data / "volumes/shop/data/order").write_text("7")
        join(cluster, worker)
        key.write_text(first.zlayer("backup", "key").stdout)
        first.zlayer("backup", "create", "-o", str(file))
        first.zlayer("backup", "create", "shop/web")
        first.zlayer("volume", "move", "shop/data", "node-2", "--yes")
        order = worker.data / "volumes/shop/data/order"
        order.write_text("8")
        home = next(one["id"] for one in json.loads(first.api("GET", "/api/v1/nodes").body) if one["name"] == "node-2")
        first.wait(lambda: home.encode() in read_copied_volume(target, key), "a copy of the state with the move", 60)
        first.stop_server()

        new.name = "node-1"
        words = ("--from", str(target)) if source == "target" else (str(file), "--stopped")
        more = ("--key-file", str(key), "--config-dir", str(new.config), "--yes")
        restored = new.run_on_machine("backup", "restore", *words, *more)
        assert restored.returncode == 0, restored.stderr
        worker.stop_server()  # otherwise it may reach the new server, and is not silent
        new.start()
        cluster.server = new
        is_on_silent_worker = source == "target"  # the earlier state does not know the move
        assert new.zlayer("restore", "--all", "--yes", check=False).returncode == is_on_silent_worker
        worker.join_with(cluster.token())
        confirm(worker)
        if source == "earlier file":
            pattern = r"node-2 has other data of volume shop/data.*?to use it: zlayer ([^;]+)"
            advice = new.wait(
                lambda: re.search(pattern, new.zlayer("status", check=False).stdout, re.DOTALL), "the warning", 60
            )
            new.zlayer(*advice[1].split(), "--yes", timeout_s=120)
        new.wait(lambda: list(pids(new, "shop/web")) == ["node-2"], "the replica on the worker", 60)
        assert order.read_text() == "8"
        assert "other data" not in new.zlayer("status", check=False).stdout


def test_one_machine_rehearses_a_cluster_whose_worker_has_the_last_release(tmp_path: Path) -> None:
    target, key = tmp_path / "offsite", tmp_path / "key"
    with cluster_of(2) as cluster, Instance() as spare:
        server, worker = cluster.machines
        server.program = worker.program = earlier_release(tmp_path / "release", "811053a3")
        cluster.start()  # a new cluster of this release has an edition that refuses the worker
        server.stop_server()
        server.program = ROOT
        server.start()
        server.add_target("offsite", str(target))
        key.write_text(server.zlayer("backup", "key").stdout)
        data = {"volumes": [{"name": "data", "target": "/data"}], "backup": {"proof": {"every": "never"}}}
        files = service(endpoints=[], placement={"nodes": ["node-2"]}, **data)
        web, queue = service(placement={"nodes": ["node-1"]}), service(endpoints=[], placement={"nodes": ["node-2"]})
        server.deploy(deployment("shop", files=files, web=web, queue=queue))
        server.wait(lambda: b'"good":1' in server.api("GET", "/api/v1/data-backups").body, "the first backup", 200)
        (worker.data / "volumes/shop/data/note").write_text("paid")
        server.zlayer("backup", "create", "shop/files")
        options = ("--from", str(target), "--key-file", str(key), "--config-dir", str(spare.config), "--rehearsal")
        assert not spare.run_on_machine("backup", "restore", *options).returncode
        spare.start()
        assert "warning" not in spare.zlayer("restore", "--all").stderr
        spare.zlayer("rollout", "status", "shop")
        assert ((spare.data / "volumes/shop/data/note").read_text(), spare.try_get("/")) == ("paid", 200)
        assert (len(spare.json("node", "ls")), len(server.json("backup", "ls", "shop/files"))) == (1, 2)
