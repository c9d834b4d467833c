"""A revision always runs the image that it was deployed with, even if the tag now names another one."""

import os
import signal
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.node.image_rig import build, file, image, layer
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

BUSYBOX = build.Entry("bin/busybox", build.BUSYBOX.read_bytes(), mode=0o755)
NAME = "registry.test/shop-web"


def push(node: Instance, page: str) -> None:
    """Push an image that serves `page`; without a page it exits at once."""
    script = "exec busybox httpd -f -p 8080 -h /www" if page else "echo Traceback; exit 1"
    made = image(layer(BUSYBOX), layer(file("www/index.html", page)), Cmd=["/bin/busybox", "sh", "-c", script])
    layout: Path = node.base / f"layout-{page or 'broken'}"
    build.write_layout(layout, [made])
    node.zlayer("push", str(layout), NAME)


def shop() -> str:
    web = service(replicas=1, update={"min_healthy_time": "0s", "healthy_deadline": "4s"})
    return deployment("shop", web=web | {"image": {"name": NAME}})


@pytest.mark.long
def test_a_broken_image_under_the_same_tag_never_replaces_the_good_one(node: Instance) -> None:
    def serves(page: str) -> None:
        node.wait(lambda: node.get()[1] == page.encode(), f"the page {page}")

    push(node, "good")
    node.deploy(shop())
    push(node, "")
    failed = node.zlayer("restart", "shop/web", check=False)
    assert (failed.returncode, "shop/web: image is now sha256:" in failed.stderr) == (1, True), failed.stderr
    serves("good")
    assert "nothing to remove" in node.zlayer("images", "prune", "--yes").stderr

    (replica,) = [one for one in node.replicas("shop/web") if one["phase"] == "running"]
    os.kill(replica["pid"], signal.SIGKILL)
    node.wait(lambda: [one["attempt"] for one in node.replicas("shop/web")] == [replica["attempt"] + 1], "a restart")
    serves("good")
    node.stop_server()
    node.simulate_reboot()
    node.start()
    serves("good")

    push(node, "newer")
    node.zlayer("restart", "shop/web", "--same-image")
    serves("good")
    node.zlayer("restart", "shop/web")
    serves("newer")
    node.zlayer("images", "prune", "--yes")
    node.zlayer("rollout", "undo", "shop")
    serves("good")
    node.zlayer("scale", "shop/web", "2")
    node.wait(lambda: node.json("get", "services", "shop")[0]["replicas"] == 2, "a second replica")
    assert {node.get()[1] for _ in range(8)} == {b"good"}
    changed = node.zlayer("rollout", "history", "shop").stdout
    assert "web.image: sha256:" in changed
