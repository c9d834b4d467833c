"""A container that only reads a volume leaves it to the app that writes there."""

import pytest
from rig.specs import deployment, service

pytestmark = pytest.mark.root


@pytest.mark.parametrize(("first", "second"), [("app", "front"), ("front", "app")])
def test_the_app_can_write_in_both_orders_of_starting(node, first, second):
    services = {
        "app": service(user="999", volumes=[{"name": "media", "target": "/uploads"}]),
        "front": service(endpoints=[], volumes=[{"name": "media", "target": "/served", "read_only": True}]),
    }
    services[second]["depends"] = [{"service": first}]
    node.deploy(deployment("shop", **services))
    node.zlayer("exec", "shop/app", "--", "sh", "-c", "echo picture >/uploads/first")
    assert node.zlayer("exec", "shop/front", "--", "cat", "/served/first").stdout == "picture\n"
