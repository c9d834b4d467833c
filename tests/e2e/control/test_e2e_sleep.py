"""Services with `min: 0` use no CPU time while asleep and later no memory; a request wakes them within milliseconds."""

import json
import random
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
from apps.images.publish import write_layout
from rig.instance import Instance
from rig.seeds import choose_seed
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def sleeper(idle: str = "1s", stop_after: str = "1h", **more: object) -> str:
    scale = {"min": 0, "idle": idle, "stop_after": stop_after}
    return deployment("lab", echo=service(scale=scale, **more))


def events(node: Instance, kind: str) -> list[str]:
    return [one["message"] for one in node.json("events", "lab") if one["kind"] == kind]


def replicas(node: Instance) -> list[dict[str, object]]:
    """Return the replicas from the API: a command needs a second on a busy machine."""
    found = json.loads(node.api("GET", "/api/v1/deployments/lab/services/echo").body)["instances"]
    assert isinstance(found, list)
    return found


def wait_asleep(node: Instance) -> None:
    node.wait(lambda: [one["is_asleep"] for one in replicas(node)] == [True], "it to sleep")


def wait_stopped(node: Instance) -> None:
    node.wait(lambda: not replicas(node), "it to be stopped")


@pytest.mark.smoke
def test_a_service_sleeps_after_its_deploy_until_a_request_wakes_it(shared: Instance) -> None:
    shared.deploy(sleeper())
    assert replicas(shared)[0]["is_ready"]
    wait_asleep(shared)
    output = shared.zlayer("status", "lab").stdout
    assert "lab revision 1: ready" in output
    assert "asleep; a request wakes it" in output
    (before,) = replicas(shared)
    assert [one.status for one in ask_at_once(shared, 20)] == [200] * 20
    shared.wait(lambda: not replicas(shared)[0]["is_asleep"], "it to be awake")
    assert replicas(shared)[0]["pid"] == before["pid"]
    assert events(shared, "sleeping")[0] == "no request for 1s"
    assert events(shared, "waking")[0].startswith("a request came after ")
    wait_asleep(shared)


@pytest.mark.long
@pytest.mark.timeout(900)  # the first run builds the image
def test_gunicorn_keeps_its_workers_after_a_long_sleep_with_the_documented_setting(shared: Instance, tmp_path) -> None:
    write_layout(tmp_path, ["example/shop:1"])
    command = {"entrypoint": ["gunicorn", "-w", "4", "-b", ":8080", "wsgiref.simple_server:demo_app"], "args": []}
    fields = {"command": command, "env": {"GUNICORN_CMD_ARGS": "--timeout 0"}, "scale": {"min": 0, "idle": "3s"}}
    shared.deploy(deployment("lab", echo=service(**fields) | {"image": {"name": f"oci:{tmp_path}"}}))
    wait_asleep(shared)
    time.sleep(33)  # longer than gunicorn's default timeout
    began = time.monotonic()
    assert shared.get("/")[0] == 200
    print(f"the first request took {time.monotonic() - began:.3f} s")
    wait_asleep(shared)
    log = shared.zlayer("logs", "lab/echo").stdout
    assert (log.count("Booting worker"), "WORKER TIMEOUT" in log) == (4, False), log


def ask_at_once(node: Instance, count: int) -> Iterator[object]:
    with ThreadPoolExecutor(count) as pool:
        return iter([one.result() for one in [pool.submit(node.ask) for _ in range(count)]])


def test_a_long_sleeping_service_is_stopped_and_requests_wait_for_its_start(shared: Instance) -> None:
    shared.deploy(sleeper(stop_after="1s"))
    wait_stopped(shared)
    assert "asleep and stopped; a request starts it" in shared.zlayer("status", "lab").stdout
    assert [one.status for one in ask_at_once(shared, 20)] == [200] * 20
    assert any(re.fullmatch(r"0 → 1: .* (is|are) waiting", one) for one in events(shared, "scaled"))


def test_a_tcp_service_sleeps_and_wakes_too(shared: Instance) -> None:
    ends = [{"name": "raw", "protocol": "tcp", "port": 8080, "expose": "public", "listen": 7012}]
    shared.deploy(sleeper(stop_after="2s", endpoints=ends))
    wait_asleep(shared)
    assert shared.get(port=7012)[0] == 200
    wait_stopped(shared)
    assert shared.ask(port=7012).status == 200


def test_exec_and_thaw_wake_a_service(shared: Instance) -> None:
    shared.deploy(sleeper())
    wait_asleep(shared)
    before = len(events(shared, "awake"))
    assert shared.zlayer("exec", "lab/echo", "--", "echo", "here").stdout == "here\n"
    wait_asleep(shared)
    shared.zlayer("thaw", "lab/echo")
    shared.wait(lambda: len(events(shared, "awake")) >= before + 2, "the events, which the node writes later")
    assert len(events(shared, "awake")) == before + 2


@pytest.mark.long
def test_requests_of_monitors_do_not_keep_a_service_awake(shared: Instance) -> None:
    # `idle` is longer than the node's interval between two counts of requests
    scale = {"min": 0, "idle": "4s", "monitors": {"paths": ["/healthz"]}}
    shared.deploy(deployment("lab", echo=service(scale=scale)))

    def is_asleep() -> bool:
        assert shared.ask("/healthz").status in (200, 404)
        return replicas(shared)[0]["is_asleep"] is True

    shared.wait(is_asleep, "it to sleep although it is watched", 40)
    answer = shared.ask("/healthz")
    assert (answer.status, json.loads(answer.body)["status"]) == (200, "asleep")
    assert is_asleep()
    assert shared.ask("/").status == 200


def test_requests_do_not_start_a_service_that_an_operator_stopped(shared: Instance) -> None:
    shared.deploy(sleeper())
    wait_asleep(shared)
    shared.zlayer("stop", "lab/echo")
    wait_stopped(shared)
    assert shared.ask().status == 503
    assert shared.zlayer("status", "lab").stdout.startswith("lab revision 1: stopped")


@pytest.mark.long
@pytest.mark.release
def test_a_request_during_a_restart_of_the_node_is_answered_afterwards(instance: Instance) -> None:
    instance.start()
    instance.deploy(sleeper())
    wait_asleep(instance)
    instance.kill_server()
    with ThreadPoolExecutor(1) as pool:
        request = pool.submit(instance.ask)
        time.sleep(0.2)
        assert not request.done()
        instance.start()
        assert request.result().status == 200


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_500_wakes_from_memory_are_all_answered(shared: Instance) -> None:
    shared.deploy(sleeper(idle="10ms"))
    for _ in range(500):
        wait_asleep(shared)
        assert shared.ask().status == 200


@pytest.mark.long
@pytest.mark.timeout(3600)
def test_100_starts_of_stopped_services_are_all_answered(shared: Instance) -> None:
    shared.deploy(sleeper(idle="10ms", stop_after="10ms", image="web:v1"))
    for _ in range(100):
        wait_stopped(shared)
        assert shared.ask().status == 200


@pytest.mark.long
@pytest.mark.timeout(1800)
@pytest.mark.parametrize("stop_after", ["1h", "500ms"])
def test_no_request_is_lost_while_the_node_is_killed_20_times(instance: Instance, stop_after: str) -> None:
    dice = random.Random(choose_seed(default=13))
    instance.start()
    instance.deploy(sleeper(idle="500ms", stop_after=stop_after))
    ended = threading.Event()

    def visit() -> list[int]:
        """Send requests with pauses long enough for the service to fall asleep."""
        found = []
        while not ended.is_set():
            found.append(instance.ask(timeout_s=60).status)
            ended.wait(dice.uniform(0, 4))
        return found

    with ThreadPoolExecutor(2) as pool:
        visitors = [pool.submit(visit) for _ in range(2)]
        try:
            for _ in range(20):
                time.sleep(dice.uniform(0, 3))  # kills at a random moment
                instance.kill_server()
                instance.start()
        finally:
            ended.set()
        answers = [status for one in visitors for status in one.result()]
    assert len(answers) > 20
    assert set(answers) == {200}
    assert events(instance, "sleeping")
