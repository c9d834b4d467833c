"""`zlayer ship` sends only changed bytes to a remote node, with each real builder."""

import random
import re
import shlex
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.cli.busybox_project import write_project
from rig.cli.docker_engine import STORES, DockerEngine
from rig.instance import ROOT, Instance
from rig.warm import run_warm

pytestmark = [pytest.mark.root, pytest.mark.timeout(300)]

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
