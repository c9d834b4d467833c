"""`zlayer ship --builder NODE`: buildah runs on the node, within its limits, beside a service."""

import contextlib
import io
import json
import re
import subprocess
from collections.abc import Generator, Iterator
from pathlib import Path

import msgspec
import pytest
from rig.cli.builder_node import DOCKERFILE, set_memory, usual_weight, write_project
from rig.instance import Instance
from rig.node.cgroups import cgroups_of

from zlayer.cli.ship.build_core import BuildOrder
from zlayer.cli.ship.context_archive import write_archive
from zlayer.client.api_client import ApiClient
from zlayer.model.builds import BuildLine
from zlayer.node.builds.limits_core import WRITE_BYTES_PER_S

pytestmark = [pytest.mark.root, pytest.mark.timeout(180)]


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    """A project with a Dockerfile."""
    return write_project(tmp_path / "shop")


@pytest.fixture(autouse=True)
def weight(node: Instance) -> Iterator[None]:
    with usual_weight(node.tag):
        yield


@pytest.mark.long
def test_a_builder_node_builds_what_it_serves(node: Instance, shop: Path) -> None:
    refused = node.zlayer("ship", str(shop), "--builder", "node-1", check=False)
    assert refused.returncode == 1, refused
    assert "zlayer node label node-1 builder=yes" in refused.stderr

    node.zlayer("node", "label", "node-1", "builder=yes")
    first = node.zlayer("ship", str(shop), "--builder", "node-1")
    assert "built     web  with node-1, linux/" in first.stderr
    assert node.get("/") == (200, b"one")
    assert not list((node.data / "builds" / "work").iterdir())

    again = node.zlayer("ship", str(shop), "--builder", "node-1")
    assert "unchanged shop revision 1" in again.stderr

    (shop / "Dockerfile").write_text(f"{DOCKERFILE}COPY missing /\n")
    failed = node.zlayer("ship", str(shop), "--builder", "node-1", check=False)
    assert failed.returncode == 1, failed
    assert "missing" in failed.stderr
    assert "nothing was deployed" in failed.stderr

    set_memory(node, 1960, 1000)  # or the build would take all available memory from other tests
    endless = 'BEGIN { s = "x"; while (length(s) < 67108864) s = s s; while (1) a[i++] = s }'
    (shop / "Dockerfile").write_text(f"{DOCKERFILE}RUN {json.dumps(['/bin/busybox', 'awk', endless])}\n")
    killed = node.zlayer("ship", str(shop), "--builder", "node-1", check=False)
    assert "it needed too much memory" in killed.stderr
    assert node.get("/") == (200, b"one")
    assert not cgroups_of(f"{node.tag}-build")


@pytest.mark.long
def test_a_build_writes_slowly_only_beside_services(node: Instance, shop: Path) -> None:
    node.zlayer("node", "label", "node-1", "builder=yes")
    slow = write_project(shop.with_name("slow"))
    (slow / "Dockerfile").write_text(f'{DOCKERFILE}RUN ["/bin/busybox", "sleep", "1000"]\n')

    def write_limits() -> str:
        names = ("io.max", "blkio.throttle.write_bps_device")
        files = [folder / name for folder in cgroups_of(f"{node.tag}-build") for name in names]
        return "".join(file.read_text() for file in files if file.exists())

    node.zlayer("ship", str(shop), "--builder", "node-1")
    with contextlib.closing(start_build(node, slow)) as lines:
        while "sleep" not in next(lines).output:
            pass
        assert str(WRITE_BYTES_PER_S) in write_limits()
        node.zlayer("down", "shop", "--yes")
        node.wait(lambda: not write_limits(), "the limit to be lifted", 60)


def start_build(node: Instance, project: Path) -> Generator[BuildLine, None, None]:
    archive = io.BytesIO()
    write_archive(
        BuildOrder(name="a", context=project, file=project / "Dockerfile", platforms=()), "linux/amd64", archive
    )
    size_bytes = archive.tell()
    archive.seek(0)
    for raw in ApiClient(str(node.socket)).upload_and_follow("/api/v1/builds", archive, size_bytes=size_bytes):
        yield msgspec.json.decode(raw, type=BuildLine)


@pytest.mark.long
def test_a_second_build_waits_until_the_first_is_stopped(node: Instance, shop: Path) -> None:
    node.zlayer("node", "label", "node-1", "builder=yes")

    def build(last_line: str) -> Generator[BuildLine, None, None]:
        (shop / "Dockerfile").write_text(DOCKERFILE + last_line)
        return start_build(node, shop)

    first = build('RUN ["/bin/busybox", "sh", "-c", "echo begun; /bin/busybox sleep 1000"]\n')
    while "\nbegun" not in f"\n{next(first).output}":
        pass
    second = build("")
    assert next(second).output == "waiting for another build on this node\n"
    first.close()
    assert list(second)[-1].image is not None


@pytest.mark.long
def test_a_builder_node_reads_a_dockerfile_as_docker_does(node: Instance, shop: Path) -> None:
    node.zlayer("node", "label", "node-1", "builder=yes")
    (shop / ".dockerignore").rename(shop / "Dockerfile.dockerignore")
    (shop / ".dockerignore").write_text("www\n")
    node.zlayer("ship", str(shop), "--builder", "node-1")
    assert node.get("/") == (200, b"one")
    pipefail = 'SHELL ["/bin/busybox", "sh", "-o", "pipefail", "-c"]\nRUN /bin/busybox cat /missing | /bin/busybox sort'
    for steps, expected in ((pipefail, "can't open '/missing'"), ("COPY --link www /a", "try: buildah 1.")):
        (shop / "Dockerfile").write_text(f"{DOCKERFILE}{steps}\n")
        failed = node.zlayer("ship", str(shop), "--builder", "node-1", check=False)
        assert (failed.returncode, expected in failed.stderr) == (1, True), failed


@pytest.mark.long
def test_a_starved_build_is_reported(node: Instance, shop: Path) -> None:
    """A quota of 1 % of a core has the effect of busy services, without their load on the machine."""
    node.zlayer("node", "label", "node-1", "builder=yes")
    busy = json.dumps(["/bin/busybox", "sh", "-c", "while :; do :; done"])
    (shop / "Dockerfile").write_text(f"{DOCKERFILE}RUN {busy}\n")

    def set_quota(v1: str, v2: str) -> bool:
        quotas = {"cpu.cfs_quota_us": v1, "cpu.max": v2}
        files = [folder / name for folder in cgroups_of(f"{node.tag}-build") for name in quotas]
        return bool([file.write_text(quotas[file.name]) for file in files if file.exists()])

    def has_processes() -> bool:
        return any((folder / "cgroup.procs").read_text() for folder in cgroups_of(f"{node.tag}-build"))

    with node.spawn("ship", str(shop), "--builder", "node-1", stderr=subprocess.PIPE) as ship:
        try:
            node.wait(lambda: has_processes() and set_quota("1000", "1000 100000"), "the build")
            warning = next((line.decode() for line in ship.stderr if line.startswith(b"warning: ")), "")
        finally:
            set_quota("-1", "max")
            ship.terminate()
    assert re.match(
        r"warning: node-1: the build gets [0-4]% of a core, .* Try: Ctrl-C, then .*--builder buildah", warning
    )
