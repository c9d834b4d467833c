"""Maintenance of images while containers use them."""

import os

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def test_verify_and_prune_keep_the_root_of_running_containers(instance: Instance) -> None:
    instance.start()
    instance.deploy(deployment("shop", web=service("web:v1", replicas=1)))
    programs = sorted(path for path in (instance.data / "layers").glob("*/bin/busybox") if path.is_file())
    assert programs
    os.utime(programs[0], (1, 1))

    def listed() -> str:
        return instance.zlayer("exec", "shop/web", "--", "ls", "/bin").stdout

    before = listed()
    assert "repaired  layer" in instance.zlayer("images", "verify").stdout
    assert listed() == before
    instance.kill_server()
    instance.start()
    instance.zlayer("images", "prune", "--yes")
    assert listed() == before
    assert instance.get("/")[0] == 200
    pid = instance.replicas("shop/web")[0]["pid"]
    instance.zlayer("restart", "shop/web")  # the next container uses the repaired layer
    assert instance.replicas("shop/web")[0]["pid"] != pid
    assert listed() == before
