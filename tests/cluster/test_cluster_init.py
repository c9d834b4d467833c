"""`zlayer cluster init` moves a node's state into etcd in place, without restarting a container."""

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


@pytest.mark.long
def test_a_node_becomes_the_first_server_and_no_container_restarts() -> None:
    with Instance() as node:
        node.start()
        node.deploy(deployment("shop", web=service(replicas=2)))
        before = {replica["allocation"]: replica["pid"] for replica in node.replicas("shop/web")}
        refused = node.run_on_machine("cluster", "init", "--advertise", "127.0.0.1")
        assert (refused.returncode, "another zlayer serve runs" in refused.stderr) == (1, True)
        node.stop_server()
        done = node.run_on_machine("cluster", "init", "--advertise", "127.0.0.1")
        assert (done.returncode, "state is in etcd" in done.stdout) == (0, True), done.stderr
        assert node.get()[0] == 200
        node.start()
        assert node.json("get", "node")["store"] == "etcd"
        assert {replica["allocation"]: replica["pid"] for replica in node.replicas("shop/web")} == before
        node.zlayer("scale", "shop/web", "3")
        node.kill_server()
        node.start()
        node.wait(
            lambda: [replica["is_ready"] for replica in node.replicas("shop/web")] == [True] * 3, "three replicas"
        )
        node.zlayer("down", "shop")
        node.stop_server()
        assert "etcd stopped" in node.uninstall()
