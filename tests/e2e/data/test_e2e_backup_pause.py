"""The pause for a backup does not change a service's state."""

import json

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def test_a_service_stays_ready_while_a_backup_pauses_it(node: Instance) -> None:
    node.deploy(deployment("shop", web=service("web:v1", volumes=[{"name": "data", "target": "/data"}])))
    states = set()
    with node.spawn("volume", "backup", "shop/data", "-o", str(node.base / "data.tar.zst")) as backup:
        while backup.poll() is None:
            states.add(json.loads(node.api("GET", "/api/v1/deployments/shop").body)["status"])
    assert (backup.returncode, states) == (0, {"ready"})
    node.wait(lambda: "paused while its data is copied" in node.zlayer("events").stdout, "the event of the pause")
