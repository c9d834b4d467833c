"""`zlayer ship` sends only changed bytes to a remote node, with each real builder."""

import hashlib
import json
import os
import random
import re
import shlex
import shutil
import subprocess
import sys
import tarfile
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from rig.cli.busybox_project import write_project
from rig.cli.docker_engine import STORES, DockerEngine
from rig.instance import ROOT, Instance
from rig.warm import run_warm

from zlayer.model.platform import this_platform

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

LAYER_MB = int(os.environ.get("LAYER_MB", "300"))
# ru_maxrss would include the memory of the parent process
WITH_STATUS = """
import atexit
from zlayer.cli.start import main
atexit.register(lambda: print(open("/proc/self/status").read()))
main()
"""
FILE = """\
version: v1
deployment: shop
services:
  web:
    image: {build: .}
    endpoints: [{name: web, protocol: http, port: 8080, expose: public}]
    update: {min_healthy_time: 0s}
"""


@pytest.fixture
def env(builder: str, instance: Instance) -> Iterator[dict[str, str]]:
    """Docker shares the node's network, so that its classic store pushes to `ship`."""
    if builder in STORES:
        with DockerEngine(instance.space, store=builder, has_bridge=False) as docker:
            yield docker.env
    else:
        yield {}


@pytest.mark.parametrize(
    "builder",
    ["containerd", *(pytest.param(name, marks=pytest.mark.long) for name in ("classic", "podman", "buildah"))],
)
def test_a_changed_file_in_a_large_layer_is_sent_alone(
    instance: Instance, builder: str, env: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop, cache = write_project(tmp_path, monkeypatch), tmp_path / "sender-cache"
    (shop / "zlayer.yaml").write_text(FILE)
    (shop / "www" / "library").write_bytes(library := random.Random(1).randbytes(12 << 20))
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start()
    env |= {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path / "config"), "XDG_CACHE_HOME": str(cache)}

    def run(*words: str) -> str:
        done = run_warm(words, folder=ROOT, timeout_s=200, inside=instance.space.pid, env=env)
        assert done.returncode == 0, done
        return done.stderr

    run(*shlex.split(instance.zlayer("ctx", "invite", "lab").stdout)[1:])
    ship = ("ship", str(shop), "--builder", "docker" if builder in STORES else builder)
    run(*ship)
    for revision, has_cache in ((2, True), (3, False)):
        (shop / "www" / "index.html").write_text(str(revision))
        for expected in (r"sent +1 new layer, 0\.1 MiB of 12\.0 MiB;", f"unchanged shop revision {revision}"):
            if not has_cache:
                shutil.rmtree(cache, ignore_errors=True)
            assert re.search(expected, printed := run(*ship)), printed
        assert (instance.get("/"), instance.get("/library")) == ((200, b"%d" % revision), (200, library))


def write_layout(folder: Path, size_mb: int, version: int) -> None:
    """Write an image with one layer: 33,333 files for each GB. A third of the bytes is in one file."""
    (blobs := folder / "blobs" / "sha256").mkdir(parents=True)
    new, drawn = blobs / "new", random.Random(1)

    def store(kind: str, document: object = None) -> dict[str, object]:
        if document:
            new.write_text(json.dumps(document))
        with new.open("rb") as file:
            path = new.rename(blobs / hashlib.file_digest(file, "sha256").hexdigest())
        kind = f"application/vnd.oci.image.{kind}"
        return {"mediaType": kind, "digest": f"sha256:{path.name}", "size": path.stat().st_size}

    with tarfile.open(new, "w") as tar:
        for number in range(size_mb * 100 // 3):
            info = tarfile.TarInfo(f"{number // 100}/{number}")
            info.size, info.mtime = 20_000 if number else size_mb * 10**6 // 3, version
            tar.addfile(info, SimpleNamespace(read=drawn.randbytes))
    layer = store("layer.v1.tar")
    platform = {"os": "linux", "architecture": this_platform().architecture}
    config = store("config.v1+json", platform | {"rootfs": {"type": "layers", "diff_ids": [layer["digest"]]}})
    manifest = store("manifest.v1+json", {"schemaVersion": 2, "config": config, "layers": [layer]})
    (folder / "index.json").write_text(json.dumps({"schemaVersion": 2, "manifests": [manifest]}))


@pytest.mark.long
@pytest.mark.timeout(1200)
def test_a_large_layer_needs_little_memory(instance: Instance, tmp_path: Path) -> None:
    """The limits also hold with LAYER_MB=3000, which needs 16 GB of disk."""
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start(warm=False)
    env, layout = os.environ | {"ZLAYER_SOCKET": "", "XDG_CONFIG_HOME": str(tmp_path)}, instance.base / "layout"

    def run(*words: str) -> str:
        argv = instance.space.enter([sys.executable, "-c", WITH_STATUS, *words])
        done = subprocess.run(argv, capture_output=True, text=True, env=env, timeout=600)
        assert done.returncode == 0, done
        return done.stdout + done.stderr

    run(*shlex.split(instance.zlayer("ctx", "invite", "lab").stdout)[1:])
    peaks_mb = []
    for version, size_mb in enumerate((0, LAYER_MB, LAYER_MB)):
        write_layout(layout, size_mb, version)
        printed = run("push", str(layout), f"shop:{version}")
        shutil.rmtree(layout)
        statuses = printed + Path(f"/proc/{instance.server.pid}/status").read_text()
        field = "VmHWM" if size_mb else "VmRSS"
        peaks_mb.append([int(kib) * 1024 // 10**6 for kib in re.findall(rf"{field}:\s+(\d+)", statuses)])
    sent = re.search(r"sent only changes: ([\d.]+) MiB.*", printed)
    print(f"peak MB of client and node: {peaks_mb}; {sent[0]}")
    assert float(sent[1]) < LAYER_MB / 100
    client_mb, node_mb = (max(peaks) - peaks[0] for peaks in zip(*peaks_mb, strict=True))
    assert (client_mb < 200, node_mb < 100) == (True, True)
