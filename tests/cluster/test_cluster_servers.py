"""Three servers behave as one: any of them reaches all nodes, and any one may fail."""

import json
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.images import registry_storage, start_registry
from rig.instance import ROOT
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """Three servers, and a worker that follows the last of them; one replica per node."""
    with cluster_of(4) as made:
        made.start_servers(3)
        made.server.deploy(deployment("shop", web=service(replicas=4, endpoints=endpoint(lb="round_robin"))))
        yield made


def test_exec_and_cp_on_every_server_reach_replicas_of_every_node(cluster: Cluster, tmp_path: Path) -> None:
    (tmp_path / "sent").write_bytes(bytes(range(256)) * 4000)
    for server in cluster.machines[:3]:
        places = {replica["node"]: replica for replica in server.replicas("shop/web")}
        assert sorted(places) == ["node-1", "node-2", "node-3", "node-4"]
        for node, replica in places.items():
            place = f"shop/web/{replica['replica']}"
            assert replica["address4"] in server.zlayer("exec", place, "--", "ip", "address").stdout, node
            assert server.zlayer("exec", "-i", place, "--", "wc", "-c", piped="x" * 100_000).stdout.strip() == "100000"
            assert server.zlayer("exec", place, "--", "sh", "-c", "exit 7", check=False).returncode == 7
            server.zlayer("cp", str(tmp_path / "sent"), f"{place}:/tmp/kept")
            server.zlayer("cp", f"{place}:/tmp/kept", str(tmp_path / "back"))
            assert (tmp_path / "back").read_bytes() == (tmp_path / "sent").read_bytes()
            (told,) = server.json("describe", place)["services"][0]["instances"]
            assert told["processes"]


def test_every_server_shows_the_logs_of_every_replica(cluster: Cluster) -> None:
    command = {"entrypoint": ["sh", "-c", "hostname; exec sleep 1000"]}
    talk = service("web:v1", 4, command=command, endpoints=[], health={})
    cluster.server.deploy(deployment("lab", talk=talk))
    for server in cluster.machines[:3]:
        lines = server.zlayer("logs", "lab/talk").stdout.splitlines()
        assert sorted(line.partition(" | ")[0] for line in lines) == ["talk.1", "talk.2", "talk.3", "talk.4"]
    cluster.server.zlayer("down", "lab")


def test_every_server_reaches_proxy_images_settings_and_access_log_of_each_node(cluster: Cluster) -> None:
    keepers = {
        machine.name: json.loads(machine.zlayer("proxy", "status", "--json").stdout)["keeper"]["pid"]
        for machine in cluster.machines
    }
    for server in cluster.machines[:3]:
        for node, keeper in keepers.items():
            assert (
                json.loads(server.zlayer("proxy", "status", "--json", "--node", node).stdout)["keeper"]["pid"] == keeper
            )
            names = server.zlayer("images", "ls", "--node", node, "-o", "name").stdout.split()
            (image,) = (name for name in names if name.endswith("echo:v1"))
            refused = server.zlayer("images", "rm", image, "--node", node, check=False)
            assert "is in use" in refused.stderr
            settings = {setting["name"]: setting["value"] for setting in server.json("config", "show", "--node", node)}
            assert settings["node"] == node
            if node not in (server.name, "node-4"):  # a worker has no access log
                assert server.json("access", "log", "--node", node)[-1]["origin"] == "another server"


def test_a_port_is_forwarded_from_a_node_that_follows_another_server(cluster: Cluster) -> None:
    server = cluster.server
    (there,) = (replica for replica in server.replicas("shop/web") if replica["node"] == "node-4")
    words = ["port-forward", f"shop/web/{there['replica']}", "0:8080"]
    argv = [sys.executable, "-m", "zlayer", "--socket", str(server.socket), *words]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, cwd=ROOT) as child:
        try:
            assert child.stdout is not None
            port = int(child.stdout.readline().split(" ", 1)[0].rpartition(":")[2])
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=20) as answer:
                assert answer.status == 200
        finally:
            child.kill()


def test_an_image_in_the_registry_of_one_server_runs_on_every_node(cluster: Cluster) -> None:
    """The registry listens on the server's loopback address, which is another machine on each node."""
    second = cluster.machines[1]
    address = "127.0.0.1:5055"
    registry = start_registry(registry_storage(), second.base / "own.yml", address, second.space.enter([]))
    try:
        second.wait(lambda: _listens(second, 5055), "the registry")
        app = service(replicas=4, endpoints=endpoint(host="app.test")) | {"image": {"name": f"{address}/zlayer/web:v1"}}
        cluster.server.deploy(deployment("lab", app=app), timeout="60s")
        assert len({replica["node"] for replica in cluster.server.replicas("lab/app")}) == 4
    finally:
        registry.terminate()
        registry.wait(timeout=10)
    cluster.server.zlayer("down", "lab")


def _listens(machine: Machine, port: int) -> bool:
    try:
        machine.space.connect("127.0.0.1", port).close()
    except OSError:
        return False
    return True


def test_a_port_changed_on_any_server_changes_on_every_node(cluster: Cluster) -> None:
    first, second, third, worker = cluster.machines
    third.stop_server()
    second.port_words = ["--http-port", "8090"]
    second.stop_server()
    second.start()
    for machine in (first, second, worker):
        machine.wait(lambda machine=machine: _serves(machine, 8090), f"{machine.name} to follow")
    third.start()  # it was stopped, and its settings still contain 8080
    third.wait(lambda: _serves(third, 8090), "the last one to follow")
    shown = {setting["name"]: setting for setting in third.json("config", "show")}["http_port"]
    assert (shown["value"], shown["origin"]) == (8090, "the cluster")
    assert not _serves(worker, 8080)


def _serves(machine: Machine, port: int) -> bool:
    try:
        return machine.get(port=port)[0] == 200
    except OSError:
        return False


@pytest.mark.release
def test_one_of_three_servers_may_fail(cluster: Cluster) -> None:
    first, second, third, worker = cluster.machines
    # An earlier test may have changed it
    port = next(setting["value"] for setting in first.json("config", "show") if setting["name"] == "http_port")
    token = cluster.token(by=third)
    places = {replica["node"]: f"shop/web/{replica['replica']}" for replica in first.replicas("shop/web")}
    first.wait(lambda: first.json("cluster", "status")["may_fail"] == 1, "three to vote")
    third.switch_off()
    refused = first.zlayer("exec", places[third.name], "--", "true", check=False)
    assert (refused.returncode, "node node-3 does not answer" in refused.stderr) == (1, True)
    shown = first.zlayer("logs", "shop/web").stdout
    assert "(not read: node node-3 does not answer" in shown
    first.wait(  # the worker followed the lost server, and now follows another one
        lambda: first.zlayer("exec", places[worker.name], "--", "true", check=False).returncode == 0,
        "the worker to be found",
    )
    more = ("scale", "shop/web", "5", "--no-wait")
    second.wait(lambda: second.zlayer(*more, check=False).returncode == 0, "a leader")
    second.wait(lambda: len(second.replicas("shop/web")) == 5, "what it decides")
    assert first.get(port=port)[0] == 200
    status = second.zlayer("cluster", "status", check=False)
    assert (status.returncode, "silent" in status.stdout) == (1, True)
    first.zlayer("node", "rm", worker.name, "--yes")
    worker.stop_server()
    worker.join_with(token)  # the server that created the token is down
    worker.wait(worker._is_ready, "the worker to be ready again")
