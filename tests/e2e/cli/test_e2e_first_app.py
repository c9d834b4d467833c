"""The section of docs/first-app.md on variables and a database works with Docker, Django and PostgreSQL."""

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest
from apps.images.publish import write_to_registry
from rig.cli.docker_engine import DockerEngine
from rig.cli.pages import HOST, pasted, shown
from rig.images import start_registry
from rig.instance import Instance

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(2400)]

HUB = "127.0.0.1:5000"  # answers for Docker Hub


@pytest.mark.release
def test_django_gets_its_secrets_and_reaches_postgresql(instance: Instance, tmp_path: Path) -> None:
    _, ship_and_use = pasted("first-app.md", "console")
    (tmp_path / "zlayer.yaml").write_text(shown("first-app.md", "yaml"))
    (tmp_path / "Dockerfile").write_text("FROM example/shop:1\n")
    storage, hosts = instance.base / "hub", instance.config / "certs.d" / "docker.io" / "hosts.toml"
    for name in ("example/shop:1", "postgres:17"):
        write_to_registry(storage, name)
    hosts.parent.mkdir(parents=True)
    hosts.write_text(f'server = "http://{HUB}"\n')
    instance.start()
    with (
        DockerEngine(instance.space, has_bridge=False, settings={"registry-mirrors": [f"http://{HUB}"]}) as docker,
        start_registry(storage, instance.base / "hub.yml", HUB, instance.space.enter([])) as registry,
    ):
        own = {"ZLAYER_SOCKET": str(instance.socket), "PATH": f"{Path(sys.executable).parent}:{docker.env['PATH']}"}
        commands = ship_and_use.replace("$ zlayer", "zlayer")
        try:
            done = subprocess.run(
                instance.space.enter(["env", "-C", str(tmp_path), "bash", "-ec", commands]),
                env=os.environ | docker.env | own,
                stdin=subprocess.DEVNULL,
                capture_output=True,
                text=True,
                timeout=1200,
            )
        finally:
            registry.kill()
    assert (done.returncode, "shop_order" in done.stdout) == (0, True), done.stdout + done.stderr
    answer = instance.inside("curl", "-fsSk", "--resolve", f"{HOST}:443:127.0.0.1", f"https://{HOST}/")
    assert json.loads(answer) == {"orders": [], "url": f"https://{HOST}/"}
