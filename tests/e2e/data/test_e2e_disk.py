"""A full disk: services keep running, changes are refused with an error, and work again once there is free space."""

import itertools
import json
import os
import signal

import pytest
from rig.instance import Answer, Instance
from rig.machine_state import wait_for_containers
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def test_services_survive_a_full_disk_and_changes_work_afterwards(instance: Instance) -> None:
    instance.data.mkdir()
    instance.inside("mount", "-t", "tmpfs", "-o", "size=64m", "full", str(instance.data))
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1", replicas=2)))
    before = instance.replicas("shop/web")
    instance.inside("sh", "-c", f"dd if=/dev/zero of={instance.data}/filler bs=64k 2>/dev/null; true")

    attempts = itertools.count()
    answer = instance.wait(lambda: refusal(instance, next(attempts)), "the store to refuse a write")
    assert b"the disk is full" in answer.body
    assert "retry-after" in answer.headers
    assert instance.get("/")[0] == 200
    os.kill(before[0]["pid"], signal.SIGKILL)  # the other replica serves meanwhile
    instance.wait(lambda: all(instance.get("/")[0] == 200 for _ in range(5)), "the routing to leave the dead one out")
    assert instance.zlayer("get", "node").returncode == 0

    instance.inside("rm", f"{instance.data}/filler")
    instance.wait(
        lambda: sum(one["is_ready"] for one in instance.replicas("shop/web")) == 2, "both replicas to be ready", 40
    )
    assert instance.replicas("shop/web")[1]["pid"] == before[1]["pid"]
    instance.zlayer("scale", "shop/web", "3")
    wait_for_containers(instance, 3)


def refusal(node: Instance, attempt: int) -> Answer | None:
    """Send a change; return the response once it is refused for lack of space, None while the change still fits."""
    spec = deployment(f"fill{attempt}", web=service("web:v1", 0, endpoints=[], env={"PAD": "x" * 50_000}, health={}))
    answer = node.api("POST", "/api/v1/deployments", json.dumps({"spec": spec}))
    assert answer.status in (200, 201, 503), answer.body
    return answer if answer.status == 503 else None
