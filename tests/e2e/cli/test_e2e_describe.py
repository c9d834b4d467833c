"""`zlayer describe`: the declared and observed state of an object, and the effects of its limits."""

import json
import re
from collections.abc import Iterator

import pytest
from rig.instance import Instance
from rig.specs import web

pytestmark = pytest.mark.root

GREEDY = """\
version: v1
deployment: greedy
services:
  bomb:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    command: {entrypoint: [sh, -c, "f() { f | f & }; f; while :; do sleep 1; done"]}
    resources: {cpu: 0.2, pids: 32}
    scale: {mode: fixed, replicas: 1}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
  busy:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    command: {entrypoint: [sh, -c, "while :; do :; done"]}
    resources: {cpu: 0.1}
    scale: {mode: fixed, replicas: 1}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
  chatter:
    image: {name: "127.0.0.1:3675/zlayer/web:v1"}
    command: {entrypoint: [sh, -c, "yes 'a line that nobody needs' | head -c 20000000; sleep 1000"]}
    logs: {max_size: 100K, max_files: 3}
    scale: {mode: fixed, replicas: 1}
    update: {min_healthy_time: 0s}
    stop: {grace: 0s, drain: 0s}
"""


@pytest.mark.long
def test_a_fork_bomb_and_a_log_flood_are_limited_and_reported(shared: Instance) -> None:
    shared.deploy(GREEDY)

    def replica(service: str) -> dict[str, object]:
        (found,) = shared.json("describe", f"greedy/{service}")["services"][0]["instances"]
        return dict(found)

    bomb = shared.wait(lambda: (found := replica("bomb"))["forks_refused"] and found, "refused forks")
    assert bomb["processes"] <= bomb["max_processes"] == 32
    cut = shared.wait(lambda: (found := replica("chatter")["log"])["is_cut"] and found, "a cut log")  # type: ignore[index]
    assert 0 < cut["size_bytes"] <= cut["max_bytes"] == 300_000
    text = shared.zlayer("describe", "greedy").stdout
    assert "forks: reached pids limit 32" in text
    assert "of at most 293Ki; older lines were deleted" in text
    shared.wait(lambda: replica("busy")["cpu_pressure"], "the next measurement")
    assert re.search(r"waits for +cpu [0-9.]+ % of the time", shared.zlayer("describe", "greedy/busy").stdout)
    assert shared.metric("zlayer_service_pressure_ratio") > 0
    log_bytes = sum(file.stat().st_size for file in {f.stat().st_ino: f for f in logs_of(shared, "chatter")}.values())
    assert log_bytes <= 300_000


def logs_of(node: Instance, service: str) -> Iterator:  # type: ignore[type-arg]
    (one,) = node.replicas(f"greedy/{service}")
    return (node.data / "logs").rglob(f"{one['allocation']}/*")


def test_a_page_shows_what_is_declared_what_runs_and_what_happened(shared: Instance) -> None:
    shared.deploy(web(replicas=2))
    page = shared.zlayer("describe", "shop/web").stdout
    for piece in (
        "deployment shop: ready",
        "service web: ready",
        "mode fixed, replicas 2",
        "http://192.0.2.2:8080/",
        "replica shop/web/1: running",
        "replica shop/web/2: running",
        "sha256:",
        "of at most 29Mi",
        "last events",
    ):
        assert piece in page, page
    one = shared.zlayer("describe", "shop/web/2").stdout
    assert "replica shop/web/2" in one
    assert "replica shop/web/1" not in one
    assert shared.json("describe", "shop/web/2")["services"][0]["declared"]["scale"] == {"mode": "fixed", "replicas": 2}
    missing = shared.zlayer("describe", "shop/web/9", check=False)
    assert (missing.returncode, "shop/web has no replica 9" in missing.stderr) == (1, True)
    assert json.loads(shared.zlayer("describe", "-o", "json").stdout)["node"]["node"] == "node-1"
    assert "data plane" in shared.zlayer("describe", "node").stdout
