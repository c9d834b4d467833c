"""The autoscaler on a real node, with real requests and CPU time."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from rig.instance import Instance
from rig.load import Load
from rig.specs import service, web
from rig.steady_load import steady_load

from benchmarks.scaling.real import app_deployment

pytestmark = pytest.mark.root
BUSY = {"entrypoint": ["python3", "-c", "while True: pass"]}


def deployed(node: Instance, scale: dict[str, object], **more: object) -> None:
    """Deploy `lab/echo` with this scale."""
    echo = service(scale=scale, **more)
    node.deploy(json.dumps({"version": "v1", "deployment": "lab", "services": {"echo": echo}}))


def count(node: Instance) -> int:
    """Return the number of replicas; 0 while it differs from the desired number."""
    found = json.loads(node.api("GET", "/api/v1/deployments/lab/services/echo").body)
    return int(found["replicas"]) if found["replicas"] == found["desired_replicas"] else 0


def changes(node: Instance) -> list[str]:
    """Return the messages of all scaling events."""
    return [one["message"] for one in node.json("events", "lab/echo") if one["kind"] == "scaled"]


@pytest.mark.long
def test_requests_add_a_replica_and_status_explains_it(node: Instance) -> None:
    deployed(node, {"min": 1, "max": 2, "targets": {"rps": 5}})
    with steady_load(node, 30) as load:
        node.wait(lambda: count(node) == 2, "a second replica", 60)
    assert load.failed == 0
    (why,) = changes(node)
    assert why.startswith("1 → 2: ")
    assert "requests/s" in why
    assert "target 5" in why
    shown = node.zlayer("status", "lab").stdout
    assert "scale: 2 of 1 to 2, by autoscale" in shown
    assert why.removeprefix("1 → 2: ") in shown
    assert "(target 5)" in shown
    assert node.metric("zlayer_scale_events_total") == 1
    assert node.metric("zlayer_service_rps") > 0


@pytest.mark.long
@pytest.mark.timeout(900)
def test_twenty_scalings_under_load_fail_no_request(node: Instance) -> None:
    node.deploy(web())
    load = Load(node, seconds=800)
    for number in range(20):
        node.zlayer("scale", "shop/web", "5" if number % 2 == 0 else "1")
    result = load.end()
    assert result.failed == 0, result.text
    assert result.requests > 1000


@pytest.mark.long
@pytest.mark.timeout(300)
def test_replicas_at_their_cpu_limit_double_up_to_the_maximum(node: Instance) -> None:
    scale = {"min": 1, "max": 3, "cooldown": "5s", "targets": {"cpu": "70%"}}
    deployed(node, scale, resources={"cpu": 0.1}, command=BUSY, endpoints=[], health={})
    node.wait(lambda: count(node) == 3, "three replicas", 120)
    assert [why.split(":")[0] for why in changes(node)] == ["1 → 2", "2 → 3"]


@pytest.mark.long
@pytest.mark.timeout(1500)
def test_scaling_settles_within_two_minutes_and_ignores_noise(node: Instance) -> None:
    deployed(node, {"min": 1, "max": 8, "cooldown": "20s", "targets": {"rps": 10}})
    with steady_load(node, 5) as load:
        for rps, wanted in ((36, 4), (16, 2), (36, 4)):
            load.rps, begun = rps, time.monotonic()
            node.wait(lambda wanted=wanted: count(node) == wanted, f"{wanted} replicas for {rps}/s", 120)
            print(f"{rps}/s: {wanted} replicas after {time.monotonic() - begun:.0f} s")
        settled = changes(node)
        for _ in range(5):
            time.sleep(120)  # asserts that nothing is scaled during this time
            node.kill_server()
            node.start()
        assert changes(node) == settled
        assert count(node) == 4
    assert load.failed == 0


def test_a_burst_at_a_stopped_service_starts_the_replicas_that_it_needs(shared: Instance) -> None:
    scale = {"min": 0, "max": 6, "idle": "1s", "stop_after": "0s", "targets": {"concurrency": 10}}
    shared.deploy(app_deployment(scale, start_s=3.0))
    shared.wait(lambda: not shared.replicas("shop/web"), "the service to be stopped")
    with ThreadPoolExecutor(40) as clients:
        answers = list(clients.map(lambda _: shared.ask("/work/400", timeout_s=60), range(40)))
    assert [answer.status for answer in answers] == [200] * 40
    events = [one["message"] for one in shared.json("events", "shop/web") if one["kind"] == "scaled"]
    assert "1 → 4: a surge to 40 open requests, 40 waiting, target 10 each" in events
    assert "open requests" in shared.zlayer("status", "shop").stdout
