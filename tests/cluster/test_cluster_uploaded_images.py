"""An image that was pushed to one server survives the loss of that server."""

import pytest
from rig.cluster import Cluster, cluster_of
from rig.node.image_rig import build, file, image, layer
from rig.specs import deployment

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(300)]

NAME = "registry.test/bills:v1"
# The server copies no image until a file exists
GATE = """
import os, zlayer.data.images.server_uploads as uploads
fetch = uploads.ServerUploads._fetch
async def fetch_if_open(self, upload):
    return os.path.exists({path!r}) and await fetch(self, upload)
uploads.ServerUploads._fetch, uploads.RETRY_CAP_S = fetch_if_open, 1.0
"""


def test_servers_that_join_later_get_the_image_of_a_cron_before_one_may_fail() -> None:
    with cluster_of(3) as cluster:
        first, second, third = cluster.machines
        gate = third.base / "gate"
        third.preparation = GATE.format(path=str(gate))
        Cluster([first]).start_servers(1)
        busybox = build.Entry("bin/busybox", build.BUSYBOX.read_bytes(), mode=0o755)
        made = image(layer(busybox, file("result", "all paid\n")), Cmd=["/bin/busybox", "cat", "/result"])
        build.write_layout(first.base / "layout", [made])
        first.zlayer("push", str(first.base / "layout"), NAME)
        first.deploy(deployment("shop", bills={"rtype": "cron", "schedule": "0 3 1 1 *", "image": {"name": NAME}}))
        for machine in (second, third):
            machine.join_with(cluster.token("--server"), "--server", "--advertise", machine.address)
            machine.wait(machine._is_ready, f"{machine.name} to be ready")

        def status() -> str:
            return first.zlayer("cluster", "status", check=False).stdout

        first.wait(lambda: "yet: node-3 lacks uploaded images of shop/bills" in status(), "the second copy", 60)
        assert "may fail" not in status()
        gate.touch()
        first.wait(lambda: "1 more may fail" in status(), "the third copy", 60)
        first.switch_off()
        second.wait(lambda: second.node_states()["node-1"] != "ready", "the loss", 60)
        assert "all paid" in second.zlayer("job", "run", "shop/bills", "--wait", timeout_s=120).stdout
