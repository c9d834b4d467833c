"""The complete path on containerd: deploy, requests, commands, logs, and kills of containerd and the control
process."""

import pytest
from rig.data.database import check_data_survives_crashes, write_image
from rig.instance import Instance
from rig.node.containerd import Containerd
from rig.specs import web

pytestmark = pytest.mark.root


@pytest.mark.long
def test_a_node_on_containerd_survives_the_death_of_either_side(instance: Instance, daemon: Containerd) -> None:
    instance.extra += ["--runtime", "containerd"]
    instance.start()
    instance.deploy(web())
    assert instance.get("/")[0] == 200
    before = {replica["container"]: replica["pid"] for replica in instance.replicas("shop/web")}
    assert instance.json("get", "node")["runtime"].startswith("containerd")
    daemon.kill()
    assert instance.get("/")[0] == 200
    instance.kill_server()
    assert instance.get("/")[0] == 200
    daemon.start()
    instance.start()
    assert {replica["container"]: replica["pid"] for replica in instance.replicas("shop/web")} == before
    assert "www" in instance.zlayer("exec", "shop/web", "--", "ls", "/").stdout
    instance.zlayer("down", "shop")
    check_data_survives_crashes(instance, write_image(instance.base / "database"))
    assert list(daemon.state.glob("*/*")) == []


def change_runtime(node: Instance, runtime: str, socket: str) -> None:
    """Change the runtime as docs/runtime.md describes."""
    node.zlayer("node", "drain")
    assert node.try_get("/") != 200
    node.stop_server()
    words = ["--containerd-socket", socket, *node.folders(), "--instance", node.tag]
    assert runtime in node.zlayer("node", "set-runtime", runtime, *words).stdout
    node.start()
    # the node is still drained after the restart
    assert "is drained" in node.zlayer("status", "shop", check=False).stdout
    node.zlayer("node", "undrain")
    node.wait(lambda: node.try_get("/") == 200, "the deployment to run again automatically")
    assert node.json("get", "node")["runtime"].startswith(runtime)


def test_a_node_changes_its_runtime_and_back_with_its_deployments(instance: Instance, daemon: Containerd) -> None:
    instance.start()
    instance.deploy(web())
    change_runtime(instance, "containerd", str(daemon.socket))
    change_runtime(instance, "oci", str(daemon.socket))
    assert list(daemon.state.glob("*/*")) == []
