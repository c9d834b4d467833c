"""`placement` on a real node: a replica waits for a node with its label, and a `dedicated` one for a node without other
replicas."""

import pytest
from rig.instance import Instance
from rig.specs import web

pytestmark = pytest.mark.root


def test_a_replica_waits_for_a_node_with_its_label(shared: Instance) -> None:
    text = web(replicas=1).replace(
        "    update:", "    placement: {mode: dedicated, node_selector: {disk: ssd}}\n    update:"
    )
    shared.deploy(text, check=False, timeout="1s")
    found = shared.json("why", "shop/web")
    assert found["cause"] == "shop/web/1 has no node: node-1 lacks label disk=ssd"
    shared.zlayer("node", "label", "disk=ssd")
    shared.wait(lambda: shared.json("why", "shop/web")["state"] == "ok", "the replica to be placed")
    shared.deploy(text.replace("web:v1", "web:v2"))  # v2 may run on the same node as v1 during the update
    shared.zlayer("scale", "shop/web", "2", "--no-wait")
    reason = "each replica needs its own node"
    shared.wait(lambda: reason in shared.json("why", "shop/web")["cause"], reason)
    shared.zlayer("node", "label", "disk-")
