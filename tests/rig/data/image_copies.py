"""An image that only one server has."""

from pathlib import Path

from rig.cluster import Machine
from rig.node.image_rig import build, file, image, layer
from rig.specs import deployment

NAME = "registry.test/bills:v1"
GATE = """
import os, zlayer.data.images.server_uploads as uploads
fetch = uploads.ServerUploads._fetch
async def fetch_if_open(self, upload):
    return os.path.exists({path!r}) and await fetch(self, upload)
uploads.ServerUploads._fetch, uploads.RETRY_CAP_S = fetch_if_open, 1.0
"""


def hold_image_copies(server: Machine) -> Path:
    """Let a server copy no image until the returned file exists. Call this before its start."""
    gate = server.base / "gate"
    server.preparation = GATE.format(path=str(gate))
    return gate


def deploy_uploaded_cron(server: Machine) -> None:
    """Deploy office/bills, which prints "all paid". No replica makes other nodes fetch its image."""
    busybox = build.Entry("bin/busybox", build.BUSYBOX.read_bytes(), mode=0o755)
    made = image(layer(busybox, file("result", "all paid\n")), Cmd=["/bin/busybox", "cat", "/result"])
    build.write_layout(server.base / "layout", [made])
    server.zlayer("push", str(server.base / "layout"), NAME)
    server.deploy(deployment("office", bills={"rtype": "cron", "schedule": "0 3 1 1 *", "image": {"name": NAME}}))
