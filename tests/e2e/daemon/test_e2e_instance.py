"""Start and end of `zlayer serve`: refusals explain their reason, and an exit during a change loses nothing."""

import os
import signal
import subprocess
import time

import pytest
from rig.instance import PYTHON, ROOT, Instance
from rig.machine_state import wait_for_containers
from rig.node.cgroups import cgroups_of
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def test_a_second_serve_is_refused_with_the_pid_of_the_first(node: Instance) -> None:
    done = node.run_serve()
    assert done.returncode == 1
    assert node.server is not None
    assert "another zlayer serve runs" in done.stderr
    assert f"pid {node.server_pid()}" in done.stderr
    assert "systemctl disable --now zlayer" in node.run_on_machine("uninstall", "--yes").stderr
    assert node.zlayer("get", "node").returncode == 0


@pytest.mark.parametrize("command", ["serve", "uninstall"])
@pytest.mark.long
def test_a_second_process_with_other_folders_cannot_use_a_running_nodes_containers(
    node: Instance, command: str
) -> None:
    node.deploy(deployment("shop", web=service("web:v1")))
    (before,) = node.replicas("shop/web")
    run = node.base / "run"  # a refused command must not create this folder
    other = ["--data-dir", str(node.config), "--run-dir", str(run), "--instance", node.tag]
    argv = [PYTHON, "-m", "zlayer", command, *other, *(["--yes"] if command == "uninstall" else [])]
    done = subprocess.run(node.space.enter(argv), capture_output=True, text=True, timeout=30, cwd=ROOT)
    assert done.returncode == 1, done
    assert f"another zlayer serve runs as instance '{node.tag}'" in done.stderr
    assert f"pid {node.server_pid()}" in done.stderr
    assert "--instance" in done.stderr
    assert "--address-range" in done.stderr
    assert not run.exists()
    assert node.get("/")[0] == 200
    wait_for_containers(node, 1)
    assert node.replicas("shop/web")[0]["pid"] == before["pid"]


def test_uninstall_refuses_the_data_of_a_running_node_with_another_name(node: Instance) -> None:
    before = {path.name for path in node.data.iterdir()}
    words = ["--yes", "--data-dir", str(node.data), "--run-dir", str(node.base / "run"), "--instance", "zt-other"]
    done = node.zlayer("uninstall", *words, check=False)
    assert done.returncode == 1, done
    assert f"process {node.server_pid()} has it open" in done.stderr
    assert {path.name for path in node.data.iterdir()} == before


def test_a_node_starts_again_whatever_routes_and_addresses_the_host_has_now(instance: Instance) -> None:
    instance.inside("ip", "addr", "add", "198.51.100.2/32", "dev", "eth0")
    instance.extra = ["--peer-listen", "198.51.100.2:5000"]
    instance.start()
    instance.stop_server()
    instance.inside("ip", "addr", "del", "198.51.100.2/32", "dev", "eth0")
    instance.inside("ip", "route", "add", "10.0.0.0/8", "via", "192.0.2.1")  # as for a provider's private network
    instance.inside("ip", "route", "add", "10.200.7.0/24", "via", "192.0.2.1")
    instance.start()
    checks = instance.json("get", "node")["checks"]
    assert "10.200.7.0/24 dev eth0" in checks["addresses"]
    assert "10.0.0.0/8" not in checks["addresses"]
    assert "peer_listen is not in effect yet" in checks["settings"]
    instance.deploy(deployment("shop", web=service("web:v1")))
    assert instance.get("/")[0] == 200
    instance.inside("ip", "addr", "add", "198.51.100.2/32", "dev", "eth0")
    instance.wait(lambda: "settings" not in instance.json("get", "node")["checks"], "the listener for peers", 90)


@pytest.mark.long
def test_the_first_start_takes_a_range_that_the_host_does_not_route(instance: Instance) -> None:
    instance.inside("ip", "route", "add", "10.0.0.0/8", "via", "192.0.2.1")  # the route of a typical VPN
    for _ in range(2):  # a refused range is not saved
        refused = instance.run_serve("--address-range", "10.0.0.0/8")
        assert refused.returncode == 1
        assert "overlaps the host's route 10.0.0.0/8 dev eth0" in refused.stderr
        assert "try: zlayer serve --address-range 172.29.0.0/16," in refused.stderr
    instance.start()
    links = instance.inside("ip", "-o", "link").count("\n")
    instance.deploy(deployment("shop", web=service("web:v1")))
    assert instance.replicas("shop/web")[0]["address4"].startswith("172.29.1.")
    assert instance.get("/")[0] == 200
    instance.stop_server()

    instance.inside("ip", "route", "del", "10.0.0.0/8")
    instance.start()
    wait_for_containers(instance, 1)
    assert instance.replicas("shop/web")[0]["address4"].startswith("172.29.1.")
    instance.stop_server()
    refused = instance.run_serve("--address-range", "172.23.0.0/16")
    assert "cannot change while shop use" in refused.stderr
    assert "zlayer down shop" in refused.stderr

    instance.start()
    instance.zlayer("down", "shop")
    assert instance.inside("ip", "-o", "link").count("\n") == links  # `down` returns after the removal of all links
    instance.stop_server()
    instance.extra = ["--address-range", "172.23.0.0/16"]
    instance.start()
    routes = instance.inside("ip", "route", "show", "table", "local", "proto", "99")
    assert "172.23.240.0/20" in routes
    assert "172.29." not in routes


def test_containers_keep_running_when_the_host_is_renamed(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    before = instance.replicas("shop/web")[0]["pid"]
    instance.stop_server()
    instance.extra = ["--node", "renamed"]
    instance.start()
    wait_for_containers(instance, 1)
    assert instance.get("/")[0] == 200
    assert instance.replicas("shop/web")[0]["pid"] == before


def test_data_of_a_newer_build_is_refused_untouched(instance: Instance) -> None:
    instance.data.mkdir()
    (instance.data / "layout_version").write_text("99\n")
    done = instance.run_serve()
    assert done.returncode == 1
    assert "layout '99'" in done.stderr
    assert "start the newer zlayer" in done.stderr
    assert [path.name for path in instance.data.iterdir() if path.is_file()] == ["layout_version"]


@pytest.mark.long
def test_containers_keep_running_when_the_store_is_lost(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    instance.stop_server()
    store = instance.data / "store.sqlite"
    backup = store.read_bytes()
    # the last case: the file that the refused start left
    for lose in (store.unlink, lambda: store.write_bytes(b""), lambda: None):
        lose()
        done = instance.run_serve()
        assert done.returncode == 1
        assert "the store is empty, but this node has containers" in done.stderr
        assert "zlayer uninstall --keep-data" in done.stderr
        assert instance.get("/")[0] == 200
    store.write_bytes(backup)
    instance.start()
    wait_for_containers(instance, 1)
    instance.stop_server()

    store.unlink()
    instance.uninstall_words = ["--keep-data"]
    instance.uninstall()
    instance.uninstall_words = []
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    wait_for_containers(instance, 1)


def test_a_start_deletes_an_unfinished_restore(instance: Instance) -> None:
    instance.start()
    instance.kill_server()
    (instance.data / "volumes/shop/.data.restored/half").mkdir(parents=True)
    instance.start()
    instance.wait(lambda: not any((instance.data / "volumes").iterdir()), "the deletion")


def test_state_of_a_newer_agent_is_one_clear_error(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1")))
    instance.stop_server()
    (state,) = (instance.data / "agent" / "allocations").glob("*.json")
    text = state.read_text()
    state.write_text(text.replace('"version":1', '"version":99', 1))
    done = instance.run_serve()
    state.write_text(text)
    assert done.returncode == 1
    assert "has version 99" in done.stderr
    assert "Traceback" not in done.stderr
    assert "unhandled errors" not in done.stderr
    assert instance.get("/")[0] == 200  # no container was touched
    instance.start()
    wait_for_containers(instance, 1)


def test_sigterm_during_a_deploy_exits_cleanly_and_the_next_start_finishes_it(node: Instance) -> None:
    text = deployment("shop", web=service("web:v1", replicas=4))
    client = node.spawn("deploy", str(node.spec_file(text)), "--timeout", "30s", stderr=subprocess.PIPE)
    node.wait(lambda: "shop" in node.zlayer("get", "deployments", "-o", "name").stdout, "the deploy to be under way")
    assert node.server is not None
    node.server.terminate()
    assert node.server.wait(timeout=15) == 0
    node.server = None
    node.start()
    _, errors = client.communicate(timeout=40)
    assert client.returncode == 0, errors.decode()  # the client reconnects after the restart
    wait_for_containers(node, 4)


@pytest.mark.parametrize("how", ["killed", "stopped"])
@pytest.mark.long
def test_followed_logs_continue_after_a_restart_of_the_server(node: Instance, how: str) -> None:
    count = "i=0; while true; do i=$((i+1)); echo line $i; sleep 0.05; done"
    command = {"entrypoint": ["sh", "-c", count]}
    node.deploy(deployment("shop", web=service("web:v1", command=command, endpoints=[], health={})))
    argv = [PYTHON, "-m", "zlayer", "--socket", str(node.socket), "logs", "shop/web", "-f", "-n", "1"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as client:
        assert client.stdout is not None
        first = int(client.stdout.readline().split()[-1])
        if how == "killed":
            node.kill_server()
        else:
            node.stop_server()
        node.start()
        numbers = [int(client.stdout.readline().split()[-1]) for _ in range(100)]
        node.zlayer("down", "shop")
        client.communicate(timeout=20)
    assert client.returncode == 0
    assert numbers == list(range(first + 1, first + 101))


def test_an_unreadable_state_file_only_affects_its_replica(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1", replicas=2)))
    first, second = instance.replicas("shop/web")
    instance.stop_server()
    state = instance.data / "agent" / "allocations" / f"{first['allocation']}.json"
    state.write_bytes(state.read_bytes()[:40])
    instance.start()

    def is_mended() -> bool:
        now = {one["allocation"]: one for one in instance.replicas("shop/web")}
        mended = now[first["allocation"]]
        return bool(mended["is_ready"] and mended["pid"] != first["pid"])

    instance.wait(is_mended, "another container for the lost one")
    assert {one["pid"] for one in instance.replicas("shop/web")} >= {second["pid"]}
    assert instance.get("/")[0] == 200
    wait_for_containers(instance, 2)


@pytest.mark.long
def test_a_control_process_recovers_after_a_pause_longer_than_its_lease(node: Instance) -> None:
    node.deploy(deployment("shop", web=service("web:v1")))
    (before,) = node.replicas("shop/web")
    os.kill(node.server_pid(), signal.SIGSTOP)
    try:
        time.sleep(11)  # longer than the lease of 10 s
        assert node.get("/")[0] == 200
    finally:
        os.kill(node.server_pid(), signal.SIGCONT)
    node.zlayer("scale", "shop/web", "2")
    assert {one["pid"] for one in node.replicas("shop/web")} >= {before["pid"]}
    node.zlayer("scale", "shop/web", "1")
    wait_for_containers(node, 1)


def uninstall(node: Instance, *words: str) -> subprocess.CompletedProcess[str]:
    argv = [PYTHON, "-m", "zlayer", "uninstall", "--yes", *words]
    return subprocess.run(node.space.enter(argv), capture_output=True, text=True, timeout=60, cwd=ROOT)


@pytest.mark.parametrize("knows", [True, False])
@pytest.mark.long
def test_uninstall_removes_only_the_folders_of_its_own_node(node: Instance, *, knows: bool) -> None:
    node.deploy(deployment("shop", web=service("web:v1")))
    (pid,) = [replica["pid"] for replica in node.replicas("shop/web")]
    node.stop_server()
    if not knows:  # the first release did not write this file
        (node.data / "agent/installation.json").unlink()
    before = {path.name for path in node.data.iterdir()}
    done = uninstall(node, *node.folders(), "--instance", f"{node.tag}-x")
    assert done.returncode == 1, done
    assert f"belongs to the instance '{node.tag}'" in done.stderr
    assert f"--instance {node.tag}" in done.stderr
    assert {path.name for path in node.data.iterdir()} == before
    assert node.get("/")[0] == 200
    os.kill(pid, 0)
    # The caller only knows the data folder.
    done = uninstall(node, "--data-dir", str(node.data), *([] if knows else [*node.folders(), "--instance", node.tag]))
    assert done.returncode == 0, done
    assert not node.data.exists()
    assert not node.run.exists()
    assert cgroups_of(node.tag) == []
    assert node.tag not in node.inside("nft", "list", "tables")


def test_a_node_with_an_unmounted_disk_does_not_start_empty(instance: Instance) -> None:
    table = instance.base / "fstab"
    table.write_text(f"/dev/sdb1 {instance.data} ext4 nofail 0 2\n")
    instance.inside("mount", "--bind", str(table), "/etc/fstab")
    done = instance.run_serve()
    assert done.returncode == 1
    assert f"mount {instance.data}" in done.stderr
    assert not instance.data.exists()
