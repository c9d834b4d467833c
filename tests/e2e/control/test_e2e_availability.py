"""No request fails when the control process changes something or is killed; a killed data plane recovers within a
second."""

import json
import os
import random
import re
import signal
import subprocess
import time
from functools import partial
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.load import Load
from rig.machine_state import wait_for_containers
from rig.seeds import choose_seed
from rig.specs import deployment, service, web

from zlayer.config import RestartLimits

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


@pytest.mark.long
def test_load_through_a_quiet_node_has_no_failure(shared: Instance) -> None:
    shared.deploy(web())
    result = Load(shared).end()
    assert result.failed == 0, result.text
    assert result.requests > 1000


@pytest.mark.smoke
def test_an_image_update_under_load_fails_no_request(shared: Instance) -> None:
    shared.deploy(web("v1"))
    load = Load(shared)
    shared.deploy(web("v2"))
    result = load.end()
    assert result.failed == 0, result.text
    assert b"v2" in shared.get("/")[1]


@pytest.mark.long
@pytest.mark.timeout(900)
def test_twenty_rollouts_under_load_fail_no_request(shared: Instance) -> None:
    """Uses each kind of change that replaces replicas, in turn."""
    shared.deploy(web("v1"))
    load = Load(shared, seconds=800)
    for number in range(20):
        match number % 4:
            case 0:
                shared.deploy(web("v2"))
            case 1:
                shared.zlayer("rollout", "undo", "shop")
            case 2:
                shared.zlayer("rollout", "restart", "shop")
            case 3:
                shared.deploy(web("v1", replicas=3))
                shared.deploy(web("v1"))
    result = load.end()
    assert result.failed == 0, result.text
    assert len(shared.json("rollout", "history", "shop")) >= 5


@pytest.mark.long
def test_pausing_a_rollout_under_load_fails_no_request(shared: Instance) -> None:
    shared.deploy(web("v1"))
    load = Load(shared)
    shared.zlayer("proxy", "pause", "shop/web", "--hold", "50s")
    shared.deploy(web("v2"))
    shared.zlayer("proxy", "resume", "shop/web")
    result = load.end()
    assert result.failed == 0, result.text
    assert b"v2" in shared.get("/")[1]


@pytest.mark.long
def test_scaling_up_and_down_under_load_fails_no_request(shared: Instance) -> None:
    shared.deploy(web())
    load = Load(shared)
    shared.zlayer("scale", "shop/web", "5")
    assert sum(replica["is_ready"] for replica in shared.replicas("shop/web")) == 5
    shared.zlayer("scale", "shop/web", "1")
    wait_for_containers(shared, 1)
    result = load.end()
    assert result.failed == 0, result.text


@pytest.mark.smoke
def test_a_killed_control_process_fails_no_request_and_recovers_its_state(node: Instance) -> None:
    node.deploy(web())
    before = {replica["container"]: replica["pid"] for replica in node.replicas("shop/web")}
    load = Load(node)
    node.kill_server()
    inside = ["nsenter", "-t", str(min(before.values())), "-m", "-p", "--", "/bin/sh", "-c"]
    subprocess.run([*inside, "echo written-while-it-was-dead > /proc/1/fd/1"], check=True, timeout=10)
    node.start()
    node.wait(lambda: node.json("get", "deployments")[0]["status"] == "ready", "the status to be right")
    result = load.end()
    assert result.failed == 0, result.text
    assert {replica["container"]: replica["pid"] for replica in node.replicas("shop/web")} == before
    node.zlayer("exec", "shop/web", "--", "sh", "-c", "echo still-logged > /proc/1/fd/1")
    node.wait(lambda: "still-logged" in node.zlayer("logs", "shop/web").stdout, "logs to go on")
    assert "written-while-it-was-dead" in node.zlayer("logs", "shop/web").stdout


@pytest.mark.long
def test_restarts_of_a_node_with_an_advertised_address_cut_no_container_off_its_services(instance: Instance) -> None:
    instance.extra += ["--advertise", "192.0.2.2"]
    instance.start()
    script = "while :; do wget -qO /dev/null http://web:8080/ && echo answered || echo failed; usleep 10000; done"
    caller = {
        "image": {"name": "127.0.0.1:3675/zlayer/web:v1"},
        "command": {"entrypoint": ["/bin/sh", "-c", script]},
        "depends": [{"service": "web", "condition": "ready"}],
        "stop": {"grace": "0s"},
    }
    instance.deploy(deployment("shop", web=service("web:v1"), caller=caller))

    def results() -> list[str]:
        return instance.zlayer("logs", "shop/caller", "-n", "10000").stdout.split()

    for _ in range(2):
        instance.stop_server()
        instance.start()
        count = results().count("answered")
        instance.wait(lambda count=count: results().count("answered") > count + 10, "more requests")
    assert "failed" not in results()


@pytest.mark.long
def test_a_restarted_control_process_reports_meanwhile_killed_replicas(node: Instance) -> None:
    node.deploy(web(replicas=3))
    for number, replica in enumerate(node.replicas("shop/web")):
        node.kill_server()
        os.kill(replica["pid"], signal.SIGKILL)
        node.start(ready=False)
        node.wait(partial(_was_killed, node, number), f"{replica['name']}'s end in the status")


@pytest.mark.parametrize("role", ["worker", "keeper"])
@pytest.mark.smoke
def test_a_killed_data_plane_process_serves_again(node: Instance, role: str) -> None:
    node.deploy(web())
    before = {replica["container"]: replica["pid"] for replica in node.replicas("shop/web")}
    os.kill(node.dataplane_pid(role), signal.SIGKILL)
    node.wait(lambda: _answers(node), "an answer")
    assert {replica["container"]: replica["pid"] for replica in node.replicas("shop/web")} == before
    # The new process also accepts new routing.
    node.zlayer("scale", "shop/web", "3")
    assert Load(node, seconds=2).result().failed == 0


@pytest.mark.parametrize("kills", [10, pytest.param(20, marks=pytest.mark.long)])
@pytest.mark.long
def test_kills_at_random_moments_of_a_deploy_end_in_the_declared_state(node: Instance, kills: int) -> None:
    chance = random.Random(choose_seed())
    for turn in range(kills):
        tag = f"v{1 + turn % 3}"
        child = node.spawn("deploy", str(node.spec_file(web(tag))), "--detach")
        time.sleep(chance.uniform(0.0, 1.5))  # kills at a random moment
        node.kill_server()
        is_accepted = child.wait(timeout=30) == 0
        node.start()
        declared = _declared_tag(node)
        assert declared == tag or not is_accepted
        if declared:
            node.wait(lambda: _status(node) == "ready", "the declared state", 40)
            assert declared in node.get("/")[1].decode()
        wait_for_containers(node, 2 if declared else 0)


@pytest.mark.long
def test_a_reboot_brings_services_back_without_a_command(node: Instance) -> None:
    node.deploy(web())
    before = {replica["container"] for replica in node.replicas("shop/web")}
    long_enough_s = RestartLimits().first_s  # a replica that exits sooner counts as crashed, whatever killed it
    node.wait(
        lambda: all(time.time() - one["started_at"] > long_enough_s for one in node.replicas("shop/web")),
        "replicas that have run for a while",
    )
    node.kill_server()
    node.simulate_reboot()
    node.start(warm=False)
    node.wait(lambda: _answers(node), "an answer after the reboot")
    node.wait(lambda: node.json("get", "deployments")[0]["status"] == "ready", "readiness after the reboot")
    assert not before & {replica["container"] for replica in node.replicas("shop/web")}
    wait_for_containers(node, 2)
    # the reboot does not count as a restart of the replicas
    assert [one["restarts"] for one in node.replicas("shop/web")] == [0, 0]
    assert "at once: the container is gone: the node was restarted" in node.zlayer("events", "shop").stdout


@pytest.mark.parametrize("is_start_lost", [False, True])
def test_after_a_power_cut_no_replica_is_ready_before_it_runs(node: Instance, is_start_lost: bool) -> None:
    node.deploy(web() + "    init: {steps: [{id: slow, uses: init.run, with: {command: [sleep, '1']}}]}\n")
    node.kill_server()
    node.simulate_reboot()
    if is_start_lost:
        for path in (node.data / "agent" / "allocations").glob("*.json"):
            path.write_bytes(b"")
    (node.base / "boot_id").write_text("11111111-0000-0000-0000-000000000000\n")
    node.inside("mount", "--bind", str(node.base / "boot_id"), "/proc/sys/kernel/random/boot_id")
    node.start(ready=False)

    def is_ready() -> bool:
        try:
            answer = node.api("GET", "/api/v1/deployments/shop/services/web")
        except OSError:
            return False
        return answer.status == 200 and any(one["is_ready"] for one in json.loads(answer.body)["instances"])

    node.wait(is_ready, "a ready replica")
    assert node.get("/")[0] == 200


def _status(node: Instance) -> str:
    done = node.zlayer("get", "deployments", "-o", "json", check=False)
    return str(json.loads(done.stdout)[0]["status"]) if done.returncode == 0 else ""


def _was_killed(node: Instance, number: int) -> bool:
    """Return whether the status shows the replica's exit code; the API may not answer yet."""
    try:
        answer = node.api("GET", "/api/v1/deployments/shop/status")
    except OSError:
        return False
    return answer.status == 200 and json.loads(answer.body)["services"][0]["instances"][number]["exit_code"] == 137


def _declared_tag(node: Instance) -> str:
    """Return the image's tag in the node's deployment; empty without a deployment."""
    answer = node.api("GET", "/api/v1/deployments/shop/spec")
    found = re.search(rb"zlayer/web:(v\d)", answer.body)
    return found[1].decode() if answer.status == 200 and found else ""


def _answers(node: Instance) -> bool:
    try:
        return node.get("/")[0] == 200
    except OSError:
        return False


def _command(pid: int) -> list[str]:
    try:
        return Path(f"/proc/{pid}/cmdline").read_bytes().decode().split("\0")
    except OSError:
        return []
