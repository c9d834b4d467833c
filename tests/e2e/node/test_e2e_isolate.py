"""`errors.on_panic: isolate`: a new container replaces a crashed one, whose files are kept."""

import json
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.machine_state import wait_for_containers
from rig.node.containerd import Containerd
from rig.specs import deployment, service

pytestmark = pytest.mark.root


def crash(node: Instance, word: str) -> None:
    """Create a file, let the program exit, and wait for the next attempt."""
    node.zlayer("exec", "lab/echo", "--", "sh", "-c", f"echo {word} > /tmp/core")
    before = replica(node)["attempt"]
    node.try_get("/exit?code=3")
    node.wait(lambda: replica(node)["attempt"] != before and replica(node)["is_ready"], "the next attempt")


def replica(node: Instance) -> dict[str, object]:
    (found,) = json.loads(node.api("GET", "/api/v1/deployments/lab/services/echo").body)["instances"]
    assert isinstance(found, dict)
    return found


def kept_file(node: Instance, folder: Path) -> str:
    node.zlayer("cp", "--isolated", "lab/echo:/tmp/core", str(folder / "core"))
    return (folder / "core").read_text()


@pytest.mark.parametrize("runtime", ["oci", "containerd"])
@pytest.mark.long
def test_the_newest_is_kept_for_cp_and_goes_with_a_restart(
    instance: Instance, tmp_path: Path, runtime: str, request: pytest.FixtureRequest
) -> None:
    if runtime == "containerd":
        daemon: Containerd = request.getfixturevalue("daemon")
        assert daemon.socket
        instance.extra += ["--runtime", "containerd"]
    instance.start()
    instance.deploy(deployment("lab", echo=service(errors={"on_panic": {"action": "isolate"}})))
    missing = instance.zlayer("cp", "--isolated", "lab/echo:/tmp/core", str(tmp_path), check=False)
    assert (missing.returncode, "no crashed container of lab/echo is kept" in missing.stderr) == (1, True)
    crash(instance, "first")
    assert kept_file(instance, tmp_path) == "first\n"
    crash(instance, "second")
    instance.kill_server()
    instance.start()
    assert kept_file(instance, tmp_path) == "second\n"
    assert "kept for zlayer cp --isolated" in instance.zlayer("status", "lab").stdout
    assert len(list((instance.run / "containers").iterdir())) == 2
    instance.zlayer("restart", "lab/echo")
    instance.wait(lambda: len(list((instance.run / "containers").iterdir())) == 1, "the kept one to go")
    instance.zlayer("down", "lab")
    if runtime == "oci":
        wait_for_containers(instance, 0)
