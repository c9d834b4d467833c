"""Images that no registry has: a backup target brings them back, and an undo without one is refused."""

import contextlib
import json
import os
import subprocess
from pathlib import Path

import pytest
from rig.cluster import cluster_of
from rig.data.s3_target import KEY, SECRET, S3Server
from rig.instance import PYTHON, Instance
from rig.node.image_rig import build, file, image, layer
from rig.specs import deployment, service

from zlayer.cli.images.local_images import open_images
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import SentImage, send_image
from zlayer.client.api_client import ApiClient
from zlayer.data import read_key, repository_password
from zlayer.model.platform import this_platform

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

BUSYBOX = build.Entry("bin/busybox", build.BUSYBOX.read_bytes(), mode=0o755)
BASE_BYTES = 4 << 20
BASE = layer(BUSYBOX, build.Entry("lib", os.urandom(BASE_BYTES)))
COMMAND = ["/bin/busybox", "httpd", "-f", "-p", "8080", "-h", "/www"]
QUICK = "import zlayer.data.backups.state_uploads as uploads\nuploads.SETTLE_S = 0.3\n"
EARLIER_TARGETS = """
import zlayer.data.backups.repositories as targets, zlayer.node.agent.machine_meter as meter
records, record = [], targets.TargetRecord
def first_without_choice(**fields):
    records.append(record(**fields if records else {**fields, "has_images": None}))
    return records[-1]
targets.TargetRecord = first_without_choice
"""


def push(node: Instance, version: str) -> str:
    """Push an image that serves its version, and return its name."""
    layout, name = node.base / f"layout-{version}", f"zlayer.local/shop/web:{version}"
    if not layout.exists():
        build.write_layout(layout, [image(BASE, layer(file("www/index.html", version)), Cmd=COMMAND)])
    node.zlayer("push", str(layout), name)
    return name


def ship(node: Instance, version: str) -> None:
    web = service(replicas=1, update={"min_healthy_time": "0s"}, stop={"grace": "0s"})
    node.deploy(deployment("shop", web=web | {"image": {"name": push(node, version)}}))


class Target:
    """Reads the repository of the cluster's state with restic."""

    def __init__(self, node: Instance, address: str) -> None:
        self.node, self.address, self.key = node, address, node.base / "key"
        self.key.write_text(node.zlayer("backup", "key").stdout)
        password = repository_password(read_key(self.key.read_text().split()[-1]), "@cluster")
        self._login = {"RESTIC_PASSWORD": password, "AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET}

    def restic(self, *words: str) -> str:
        argv = self.node.space.enter(["restic", "--no-lock", "--no-cache", "-r", f"{self.address}/@cluster", *words])
        return subprocess.run(argv, env=os.environ | self._login, capture_output=True, text=True, check=False).stdout

    def list_kinds(self) -> list[str]:
        """Return `state` or `images` for each snapshot, the oldest first."""
        snapshots = sorted(json.loads(self.restic("snapshots", "--json") or "[]"), key=lambda one: one["time"])
        return ["state" if "state" in snapshot["tags"] else "images" for snapshot in snapshots]

    def wait_for(self, version: str) -> None:
        def is_copied() -> bool:
            has_image = f"web:{version}" in self.restic("dump", "--tag", "images", "latest", "/images/index.json")
            return has_image and self.list_kinds()[-1:] == ["state"]

        self.node.wait(is_copied, f"{version} at the target", timeout_s=90)

    def replace_machine(self, login: str = "") -> str:
        """Lose the server, and restore it from the target. Return what the restore printed."""
        node = self.node
        node.stop_server()
        node.uninstall()
        assert not node.data.exists()
        words = ["--key-file", str(self.key), *node.folders(), "--config-dir", str(node.config), "--instance", node.tag]
        argv = node.space.enter([PYTHON, "-m", "zlayer", "backup", "restore", "--from", self.address, *words])
        printed = subprocess.run(argv, input=login, text=True, check=True, timeout=200, stdout=subprocess.PIPE).stdout
        node.start()
        return printed


@pytest.mark.long
def test_a_folder_brings_back_the_last_deploy_and_stores_each_layer_once(instance: Instance) -> None:
    node, folder = instance, instance.base / "offsite"
    node.preparation = QUICK
    node.start()
    node.add_target("offsite", str(folder))
    target = Target(node, str(folder))
    for version in ("v1", "v2", "v3", "v4"):
        ship(node, version)
        target.wait_for(version)
    assert target.list_kinds().count("images") < 4
    stored = [path.read_bytes() for path in folder.rglob("*") if path.is_file()]
    assert BASE_BYTES < sum(map(len, stored)) < 2 * BASE_BYTES
    assert not any(b"zlayer.local" in content for content in stored)

    assert "uploaded images restored: 2" in target.replace_machine()
    node.wait(lambda: node.get()[1] == b"v4", "the app")
    history = node.json("rollout", "history", "shop")
    assert [entry["lost_images"] for entry in history] == [[], [], ["web"], ["web"]]
    node.zlayer("rollout", "undo", "shop")
    assert node.get()[1] == b"v3"


@pytest.mark.long
def test_s3_gets_images_after_one_command_without_its_credentials(node: Instance, tmp_path: Path) -> None:
    login = f"{KEY}\n{SECRET}\n"
    (tmp_path / "s3").mkdir()
    with S3Server(tmp_path / "s3", node.space) as s3:
        ship(node, "v1")
        node.add_target("s3", s3.address, "--no-images", piped=login, timeout_s=200)
        target = Target(node, s3.address)
        node.wait(target.list_kinds, "the copy of the state", timeout_s=90)
        assert "images" not in target.list_kinds()
        node.add_target("s3", "--images", timeout_s=200)
        target.wait_for("v1")
        target.replace_machine(login)
        node.wait(lambda: node.get()[1] == b"v1", "the app")


class DeltaClient(ApiClient):
    """Sends deltas over the node's socket, too."""

    is_remote = True


def send_built(node: Instance, page: str, library: bytes) -> SentImage:
    layout, content = (
        node.base / f"layout-{page}",
        layer(BUSYBOX, build.Entry("lib", library), file("www/index.html", page)),
    )
    build.write_layout(layout, [image(content, Cmd=COMMAND)])
    with open_images(layout, this_platform()) as images, contextlib.closing(DeltaClient(str(node.socket))) as client:
        return send_image(client, images[0], "zlayer.local/shop/web", StatusLine(), is_built=True)


def send_delta_and_remove_base(node: Instance) -> str:
    """Return the name of an image that serves `delta`, and whose base was collected."""
    library = os.urandom(BASE_BYTES)
    sent = [send_built(node, page, library) for page in ("base", "delta")]
    assert sent[1].sent_bytes < 5000
    node.zlayer("images", "rm", sent[0].name)
    assert [path.read_text() for path in node.data.glob("**/layers/*/www/index.html")] == ["delta"]
    return sent[1].name


def test_an_image_from_a_delta_starts_on_another_node_without_its_base() -> None:
    with cluster_of(2) as cluster:
        cluster.start()
        server, [worker] = cluster.server, cluster.workers
        web = service(replicas=1, placement={"nodes": [worker.name]}, stop={"grace": "0s"})
        server.deploy(deployment("shop", web=web | {"image": {"name": send_delta_and_remove_base(server)}}))
        worker.wait(lambda: worker.try_get("/") == 200, "the app")
        assert (worker.get()[1], server.replicas("shop/web")[0]["node"]) == (b"delta", worker.name)


@pytest.mark.long
def test_an_image_from_a_delta_rolls_back_and_is_restored_without_its_base(instance: Instance) -> None:
    node, folder = instance, instance.base / "offsite"
    node.preparation = QUICK
    node.start()
    name = send_delta_and_remove_base(node)
    web = service(replicas=1, update={"min_healthy_time": "0s"}, stop={"grace": "0s"})
    node.deploy(deployment("shop", web=web | {"image": {"name": name}}))
    ship(node, "v2")
    node.zlayer("rollout", "undo", "shop")
    assert node.get()[1] == b"delta"
    node.add_target("offsite", str(folder))
    target = Target(node, str(folder))
    target.wait_for(name.partition(":")[2])
    target.replace_machine()
    node.wait(lambda: node.get()[1] == b"delta", "the app")


@pytest.mark.long
def test_the_running_image_is_a_base_beside_the_newest_one(instance: Instance) -> None:
    instance.start()
    library = os.urandom(BASE_BYTES)
    name = send_built(instance, "running", library).name
    instance.deploy(deployment("shop", web=service(replicas=1, stop={"grace": "0s"}) | {"image": {"name": name}}))
    send_built(instance, "broken", b"")
    assert send_built(instance, "fixed", library).sent_bytes < 5000


def test_an_undo_to_a_revision_without_its_image_is_refused_until_it_is_pushed_again(node: Instance) -> None:
    for version in ("v1", "v2", "v3"):
        ship(node, version)
    node.zlayer("images", "rm", "zlayer.local/shop/web:v1")
    node.wait(lambda: "image gone" in node.zlayer("rollout", "history", "shop").stdout.splitlines()[-1], "the mark")
    refused = node.zlayer("rollout", "undo", "shop", "--to", "1", check=False)
    assert (refused.returncode, "no server has the uploaded image of web" in refused.stderr) == (1, True)
    assert len(node.json("rollout", "history", "shop")) == 3
    push(node, "v1")
    node.zlayer("rollout", "undo", "shop", "--to", "1")
    assert node.get()[1] == b"v1"


@pytest.mark.long
def test_status_names_a_needed_reboot_and_the_command_for_a_target_of_an_earlier_release(instance: Instance) -> None:
    node, mark = instance, instance.base / "reboot-required"
    node.preparation = f"{EARLIER_TARGETS}\nmeter.REBOOT_MARK = meter.Path({str(mark)!r})"
    node.start()
    node.add_target("offsite", str(node.base / "offsite"))
    ship(node, "v1")
    mark.touch()
    node.wait(lambda: "needs a reboot" in node.zlayer("status").stdout, "the notice")
    assert "zlayer backup target add offsite --images" in node.zlayer("status").stdout
    node.add_target("offsite", "--images")
    assert "--images" not in node.zlayer("status").stdout
