"""A deploy that needs something the machine lacks fails immediately, and the old replicas continue to serve."""

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


def test_an_unavailable_requirement_fails_immediately(shared: Instance) -> None:
    shared.deploy(deployment("shop", web=service()))
    (before,) = shared.replicas("shop/web")
    wishes: dict[str, dict[str, object]] = {
        "the limit nofile cannot be 2000000": {"ulimits": {"nofile": 2_000_000}},
        "the sysctl net.ipv4.no_such does not exist": {
            "sysctls": {"net.ipv4.no_such": "1"},
            "update": {"strategy": "recreate"},
        },
        "has too little memory: 102400000Mi needed": {"resources": {"memory": "100000Gi"}, "env": {"EDITION": "2"}},
    }
    for said, wish in wishes.items():
        done = shared.deploy(deployment("shop", web=service(**wish)), check=False)
        text = done.stdout + done.stderr
        assert done.returncode == 1, text
        assert f"shop.web.1 cannot start: {said}" in text.replace("no node: node-1 ", ""), text
        assert "try: " in text.lower()
        shared.wait(lambda: len(shared.replicas("shop/web")) == 1, "the end of the one that failed")
        (after,) = shared.replicas("shop/web")
        assert (after["pid"], shared.get("/")[0]) == (before["pid"], 200)
