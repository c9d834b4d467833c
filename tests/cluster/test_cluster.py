"""A server and two workers that are set up by the documented commands. Each node has a mesh link to the others."""

import contextlib
import json
import os
import shutil
import ssl
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cluster import Cluster, Machine, cluster_of
from rig.images import registry_storage
from rig.instance import ROOT
from rig.specs import cached_service, deployment, endpoint, service
from rig.steady_load import steady_load

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """One cluster for all tests of this file, with six web replicas, two per node."""
    with cluster_of(3) as made:
        made.start()
        made.server.deploy(deployment("shop", web=service(replicas=6, endpoints=endpoint(lb="round_robin"))))
        yield made


def hosts(machine: Machine, requests: int = 60) -> set[str]:
    """Return the host names of the replicas that answer through this machine's proxy."""
    return {json.loads(machine.get("/")[1])["hostname"] for _ in range(requests)}


def containers(machine: Machine) -> set[str]:
    """Return the machine's containers, each with its start time."""
    found = [
        path for path in (machine.run / "containers").iterdir() if not path.name.startswith(".")
    ]  # names with a dot: being removed
    return {f"{one.name} {(one / 'process.json').stat().st_mtime_ns}" for one in found}


@pytest.mark.smoke
def test_every_node_runs_replicas_and_every_proxy_reaches_all_of_them(cluster: Cluster) -> None:
    places = [address.split(".")[2] for address in cluster.server.addresses("shop/web")]
    assert sorted(places) == ["1", "1", "2", "2", "3", "3"]
    for machine in cluster.machines:
        machine.wait(lambda machine=machine: len(hosts(machine)) == 6, "a turn for all, who begin slowly")


def test_a_proxy_prefers_replicas_on_its_own_node(cluster: Cluster) -> None:
    near = service(replicas=3, endpoints=endpoint(host="near.test"))
    cluster.server.deploy(deployment("lab", near=near))
    for machine in cluster.machines:
        asked = [json.loads(machine.get("/", host="near.test")[1])["hostname"] for _ in range(60)]
        assert max(map(asked.count, asked)) > 45
    cluster.server.zlayer("down", "lab")


def test_purges_of_an_operator_and_of_the_app_reach_all_nodes(cluster: Cluster) -> None:
    def pages() -> set[bytes]:
        """Each node has stored another response."""
        return {machine.ask("/news", host="cache.test").body for machine in cluster.machines}

    cluster.server.deploy(deployment("lab", web=cached_service("cache.test")))
    for machine in cluster.machines:
        machine.wait(lambda machine=machine: machine.ask("/", host="cache.test").status == 200, "the route")
    stored = pages()
    assert (len(stored), pages()) == (3, stored)
    assert cluster.server.zlayer("cache", "purge", "lab/web").stdout == "purged on 3 of 3 nodes\n"
    renewed = pages()
    assert not renewed & stored
    cluster.machines[-1].ask("/edit", method="POST", host="cache.test")
    cluster.server.wait(lambda: not pages() & renewed, "the app's purge on all nodes")
    assert cluster.server.zlayer("cache", "purge", "lab/web", "--tag", "news").stdout == "purged on 3 of 3 nodes\n"
    cluster.server.zlayer("down", "lab")


@pytest.mark.smoke
def test_a_container_reaches_a_service_on_another_node(cluster: Cluster) -> None:
    server = cluster.server
    server.zlayer("node", "label", "zone=cellar")
    db = service(endpoints=endpoint(expose="internal"), placement={"node_selector": {"zone": "cellar"}})
    script = "until wget -q -O /tmp/x http://db:8080/; do sleep 0.1; done; exec httpd -f -p 8080"
    ask = service("web:v1", 3, command={"entrypoint": ["sh", "-c", script]}, endpoints=endpoint(host="ask.test"))
    server.deploy(deployment("lab", db=db, ask=ask), timeout="30s")
    assert [address.split(".")[2] for address in server.addresses("lab/db")] == ["1"]
    assert {address.split(".")[2] for address in server.addresses("lab/ask")} == {"1", "2", "3"}
    server.zlayer("down", "lab")


def test_every_node_resolves_the_names_of_all_replicas(cluster: Cluster) -> None:
    for machine in cluster.machines:
        found = machine.inside("dig", "@10.200.240.0", "+short", "all.web.shop.zlayer.internal").split()
        assert sorted(found) == sorted(cluster.server.addresses("shop/web"))


def test_the_server_shows_the_logs_of_every_replica(cluster: Cluster) -> None:
    command = {"entrypoint": ["sh", "-c", "hostname; exec sleep 1000"]}
    cluster.server.deploy(deployment("lab", talk=service("web:v1", 3, command=command, endpoints=[], health={})))
    lines = cluster.server.zlayer("logs", "lab/talk").stdout.splitlines()
    assert sorted(line.partition(" | ")[0] for line in lines) == ["talk.1", "talk.2", "talk.3"]
    assert cluster.server.zlayer("exec", "lab/talk", "--", "hostname").stdout.strip() in " ".join(lines)
    cluster.server.zlayer("down", "lab")


def test_exec_and_cp_on_the_server_reach_replicas_of_every_node(cluster: Cluster, tmp_path: Path) -> None:
    zlayer = cluster.server.zlayer
    (there,) = [replica for replica in cluster.server.replicas("shop/web") if replica["node"] == "node-3"][:1]
    place = f"shop/web/{there['replica']}"
    assert there["address4"] in zlayer("exec", place, "--", "ip", "address").stdout
    assert zlayer("exec", place, "--", "sh", "-c", "exit 7", check=False).returncode == 7
    assert zlayer("exec", "-i", place, "--", "wc", "-c", piped="x" * 3_000_000).stdout.strip() == "3000000"
    (tmp_path / "sent").write_bytes(bytes(range(256)) * 8000)
    zlayer("cp", str(tmp_path / "sent"), f"{place}:/tmp/kept")
    zlayer("cp", f"{place}:/tmp/kept", str(tmp_path / "back"))
    assert (tmp_path / "back").read_bytes() == (tmp_path / "sent").read_bytes()
    refused = zlayer("cp", f"{place}:/no/such/file", str(tmp_path / "none"), check=False)
    assert refused.returncode == 1
    assert "/no/such/file" in refused.stderr
    assert json.loads(zlayer("describe", place, "-o", "json").stdout)


def test_the_server_restores_backs_up_and_removes_a_volume_of_another_node(cluster: Cluster, tmp_path: Path) -> None:
    server, worker = cluster.server, cluster.machines[1]
    (tmp_path / "note").write_bytes(os.urandom(3_000_000))
    subprocess.run(["tar", "-C", tmp_path, "-cf", tmp_path / "theirs.tar", "note"], check=True)
    server.zlayer("volume", "restore", "--node", worker.name, "lab/data", str(tmp_path / "theirs.tar"))
    kept = worker.data / "volumes" / "lab" / "data" / "note"
    assert kept.read_bytes() == (tmp_path / "note").read_bytes()
    (listed,) = (
        volume for volume in json.loads(server.zlayer("volume", "ls", "-o", "json").stdout) if "lab" in volume["name"]
    )
    assert (listed["node"], listed["use"]["used_bytes"] >= 3_000_000) == (worker.name, True)
    server.zlayer("volume", "backup", "lab/data", "-o", str(tmp_path / "ours.tar.zst"))
    unpacking = ["tar", "--zstd", "-xOf", tmp_path / "ours.tar.zst", "./note"]
    assert subprocess.run(unpacking, capture_output=True, check=True).stdout == kept.read_bytes()
    server.zlayer("volume", "rm", "--yes", "lab/data")
    assert not kept.parent.exists()


@pytest.mark.long
def test_an_image_pushed_to_the_server_runs_on_every_node(cluster: Cluster) -> None:
    zlayer = cluster.server.zlayer
    for tag in ("v1", "v2"):
        zlayer("push", str(registry_storage().parent / "built" / "web"), "no-registry.test/app:new", "--tag", tag)
        app = service(replicas=3, endpoints=endpoint(host="app.test"), env={"ROUND": tag})
        app["image"] = {"name": "no-registry.test/app:new"}
        cluster.server.deploy(deployment("lab", app=app), timeout="60s")
        assert {address.split(".")[2] for address in cluster.server.addresses("lab/app")} == {"1", "2", "3"}
        for machine in cluster.machines:
            assert {machine.get("/version", host="app.test") for _ in range(20)} == {(200, f"{tag}\n".encode())}
    zlayer("down", "lab")


def test_a_worker_keeps_the_image_of_a_cron_that_has_no_container(cluster: Cluster) -> None:
    worker, image = cluster.workers[0], service("web:v2")["image"]

    def is_prunable() -> bool:
        return image["name"] in worker.zlayer("images", "prune", "--dry-run").stdout

    worker.zlayer("images", "pull", image["name"])
    cluster.server.deploy(deployment("bills", nightly={"rtype": "cron", "schedule": "0 3 1 1 *", "image": image}))
    worker.wait(lambda: not is_prunable(), "the worker to learn of the cron", 60)
    assert "bills/nightly could not start" in worker.zlayer("images", "rm", image["name"], check=False).stderr
    cluster.server.zlayer("down", "bills")
    worker.wait(is_prunable, "the worker to learn of the removal", 60)


def test_the_server_shows_images_and_proxy_of_every_node(cluster: Cluster) -> None:
    zlayer, worker = cluster.server.zlayer, cluster.workers[0]
    names = zlayer("images", "ls", "--node", worker.name, "-o", "name").stdout
    assert "echo:v1" in names
    assert worker.zlayer("images", "ls", "-o", "name").stdout == names
    own, other = (zlayer("proxy", "status", "--json", *words).stdout for words in ((), ("--node", worker.name)))
    assert json.loads(own)["keeper"]["pid"] != json.loads(other)["keeper"]["pid"]
    missing = zlayer("images", "inspect", "web:v9", "--node", worker.name, check=False)
    assert (missing.returncode, "is not stored on this node" in missing.stderr) == (1, True)
    unknown = zlayer("images", "ls", "--node", "node-9", check=False)
    assert "there is no node node-9" in unknown.stderr
    assert "run it on a server" in worker.zlayer("images", "ls", "--node", "node-1", check=False).stderr


def test_every_node_presents_the_certificate_of_the_server(cluster: Cluster) -> None:
    """The certificate's key reaches each worker sealed for that node alone."""
    secure = endpoint(protocol="https", host="tls.test", listen=8443)
    cluster.server.deploy(deployment("lab", web=service(endpoints=secure)))
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE

    def shown(machine: Machine) -> bytes | None:
        with contextlib.suppress(OSError):  # not served yet
            plain = machine.space.connect("127.0.0.1", 8443)
            with plain, context.wrap_socket(plain, server_hostname="tls.test") as channel:
                return channel.getpeercert(binary_form=True)
        return None

    expected = cluster.server.wait(lambda: shown(cluster.server), "https to be served")
    for worker in cluster.workers:
        worker.wait(lambda worker=worker: shown(worker) == expected, "the same certificate")
    cluster.server.zlayer("down", "lab")


def test_a_command_on_another_node_stops_when_its_client_is_killed(cluster: Cluster) -> None:
    server, worker = cluster.server, cluster.machines[2]
    (there,) = [replica for replica in server.replicas("shop/web") if replica["node"] == worker.name][:1]

    def sleepers() -> list[str]:
        return [one for one in worker.inside("ps", "-eo", "args").splitlines() if one == "sleep 4711"]

    typed = server.spawn("exec", f"shop/web/{there['replica']}", "--", "sleep", "4711")
    try:
        worker.wait(sleepers, "the command to run")
    finally:
        typed.kill()
        typed.wait()
    worker.wait(lambda: not sleepers(), "the command to end")


def test_a_port_of_a_replica_on_another_node_is_forwarded(cluster: Cluster) -> None:
    server = cluster.server
    (there,) = [replica for replica in server.replicas("shop/web") if replica["node"] == "node-2"][:1]
    words = ["port-forward", f"shop/web/{there['replica']}", "0:8080"]
    argv = [sys.executable, "-m", "zlayer", "--socket", str(server.socket), *words]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True, cwd=ROOT) as child:
        try:
            port = int(child.stdout.readline().split(" ", 1)[0].rpartition(":")[2])
            with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=20) as answer:
                assert answer.status == 200
        finally:
            child.kill()


def test_a_request_to_any_node_wakes_a_sleeping_replica_on_another(cluster: Cluster) -> None:
    server = cluster.server
    server.zlayer("node", "label", "node-2", "bed=soft")
    nap = {"mode": "adaptive", "min": 0, "max": 1, "idle": "1s", "stop_after": "1h"}
    sleepers = {
        name: service(endpoints=endpoint(host=f"{name}.test"), placement={"node_selector": {"bed": "soft"}}, scale=nap)
        for name in ("one", "two")
    }
    server.deploy(deployment("nap", **sleepers))
    for name in sleepers:
        server.wait(lambda name=name: server.replicas(f"nap/{name}")[0]["is_asleep"], f"{name} to sleep")
    for name, machine in zip(sleepers, (server, cluster.machines[2]), strict=True):
        assert machine.get("/", host=f"{name}.test")[0] == 200
    server.zlayer("down", "nap")


def test_a_worker_names_the_server_that_has_the_state(cluster: Cluster) -> None:
    worker = cluster.workers[0]
    shown = worker.zlayer("status").stdout
    assert "this is a worker node; to see deployments, run the same command on a server: 198.51.100.1" in shown
    refused = worker.zlayer("get", "deployments", check=False)
    assert refused.returncode != 0
    assert "node-2 is a worker of a cluster" in refused.stderr
    assert "run it on a server: 198.51.100.1" in refused.stderr
    assert worker.api("GET", "/readyz").status == 200
    assert worker.api("POST", "/api/v1/deployments", "{}").status == 503


def test_restarting_a_killed_server_fails_no_request(cluster: Cluster) -> None:
    before = [containers(machine) for machine in cluster.machines]
    with steady_load(cluster.workers[0], 30) as first, steady_load(cluster.server, 30) as second:
        cluster.server.kill_server()
        cluster.workers[0].wait(lambda: cluster.workers[0].zlayer("status", check=False).returncode, "the loss")
        cluster.server.start()
        for worker in cluster.workers:
            worker.wait(lambda worker=worker: not worker.zlayer("status", check=False).returncode, "orders")
        cluster.server.wait(lambda: min(first.sent, second.sent) > 50, "enough requests")
    assert (first.failed, second.failed) == (0, 0)
    assert [containers(machine) for machine in cluster.machines] == before


@pytest.mark.long
def test_a_restarted_worker_adopts_its_running_containers(cluster: Cluster) -> None:
    worker = cluster.workers[1]
    before = containers(worker)
    with steady_load(worker, 30) as load:
        worker.kill_server()
        worker.start()
    assert load.failed == 0
    assert containers(worker) == before
    cluster.server.zlayer("scale", "shop/web", "9")
    worker.wait(lambda: len(hosts(worker, 90)) == 9, "a turn for the new ones, which begin slowly")
    cluster.server.zlayer("scale", "shop/web", "6")


@pytest.mark.long
def test_workers_keep_replicas_that_a_restored_old_state_does_not_know(cluster: Cluster) -> None:
    server, worker = cluster.server, cluster.workers[0]
    backup = server.base / "backup"
    server.stop_server()
    shutil.copy(server.data / "store.sqlite", backup)
    server.start()
    server.deploy(deployment("late", web=service(replicas=3, endpoints=[], health={})))
    before = containers(worker)
    server.stop_server()
    for path in server.data.glob("store.sqlite*"):
        path.unlink()
    shutil.copy(backup, server.data / "store.sqlite")
    server.start()
    worker.wait(lambda: "went back" in worker.zlayer("status", check=False).stdout, "the refusal")
    assert containers(worker) == before
    assert len(hosts(worker)) == 6
    assert "follows its servers again" in worker.zlayer("node", "confirm").stdout
    worker.wait(lambda: len(containers(worker)) < len(before), "what the servers do not know to end")
    assert worker.zlayer("status").returncode == 0
