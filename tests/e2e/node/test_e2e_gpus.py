"""Graphics cards by CDI, with files as `nvidia-ctk cdi generate` writes them and pretended cards."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root

FOLDER = Path("/run/cdi")
HOOK = """#!/bin/sh
bundle=$(sed 's/.*"bundle": *"\\([^"]*\\)".*/\\1/' | tr -d '\\n')
ln -s libcuda.so.999 "$bundle/rootfs/opt/libcuda.so.1"
"""


def card(number: int, name: str, drivers: Path) -> dict[str, object]:
    node = {"path": f"/dev/nvidia{number}", "hostPath": f"{drivers}/nvidia{number}"}
    return {"name": name, "containerEdits": {"deviceNodes": [node]}}


@pytest.fixture
def gpu_node(tmp_path: Path) -> Iterator[Instance]:
    """A node with two pretended cards, whose device nodes are those of /dev/zero."""
    existed = FOLDER.exists()
    FOLDER.mkdir(exist_ok=True)
    try:
        with Instance() as node:
            node.inside("mount", "-t", "tmpfs", "cdi", str(FOLDER))
            for name, minor in (("nvidia0", "5"), ("nvidia1", "5"), ("nvidiactl", "3")):
                node.inside("mknod", "-m", "666", str(tmp_path / name), "c", "1", minor)
            (tmp_path / "libcuda.so.999").write_text("library 999")
            (tmp_path / "hook").write_text(HOOK)
            (tmp_path / "hook").chmod(0o755)
            library = {"hostPath": str(tmp_path / "libcuda.so.999"), "containerPath": "/opt/libcuda.so.999"}
            shared = {
                "env": ["NVIDIA_VISIBLE_DEVICES=void"],
                "deviceNodes": [{"path": "/dev/nvidiactl", "hostPath": str(tmp_path / "nvidiactl")}],
                "mounts": [library | {"options": ["ro", "nosuid", "nodev", "rbind", "rprivate"]}],
                "hooks": [{"hookName": "createContainer", "path": str(tmp_path / "hook"), "args": ["hook"]}],
            }
            cards = [card(0, "0", tmp_path), card(1, "1", tmp_path), card(1, "GPU-11111111", tmp_path)]
            every = [edits["containerEdits"]["deviceNodes"][0] for edits in cards[:2]]  # type: ignore[index]
            cards.append({"name": "all", "containerEdits": {"deviceNodes": every}})
            file = {"cdiVersion": "0.5.0", "kind": "nvidia.com/gpu", "devices": cards, "containerEdits": shared}
            (tmp_path / "nvidia.yaml").write_text(json.dumps(file))
            node.inside("cp", str(tmp_path / "nvidia.yaml"), str(FOLDER))
            (node.config / "config.yaml").write_text("allow_device: [nvidia.com/gpu]\n")
            node.start()
            yield node
    finally:
        if not existed:
            FOLDER.rmdir()


def test_each_replica_has_its_own_card(gpu_node: Instance) -> None:
    model = service("web:v1", 2, resources={"gpus": 1}, env={"NVIDIA_VISIBLE_DEVICES": "all"})
    gpu_node.deploy(deployment("chat", model=model))
    assert cards_of(gpu_node, 1) | cards_of(gpu_node, 2) == {"nvidia0", "nvidia1"}
    show = "cat /opt/libcuda.so.1; echo; echo $NVIDIA_VISIBLE_DEVICES; head -c 1 /dev/nvidia? | wc -c"
    assert gpu_node.zlayer("exec", "chat/model/1", "--", "sh", "-c", show).stdout.split("\n")[:3] == [
        "library 999",
        "void",
        "1",
    ]
    gpu_node.deploy(deployment("chat", model=model | {"env": {"ROLL": "2"}}))  # no third card is needed
    gpu_node.zlayer("scale", "chat/model", "3", "--no-wait")
    reason = "too few graphics cards: 1 needed, 0 of 2 free"
    gpu_node.wait(lambda: reason in gpu_node.zlayer("why", "chat/model", check=False).stdout, reason)
    gpu_node.zlayer("scale", "chat/model", "1")
    every = service("web:v1", devices=["nvidia.com/gpu=all"], endpoints=[])
    gpu_node.deploy(deployment("every", model=every))
    assert "nvidia1" in gpu_node.zlayer("exec", "every/model", "--", "ls", "/dev").stdout.split()


def cards_of(node: Instance, replica: int) -> set[str]:
    """Return the cards that a replica sees."""
    names = node.zlayer("exec", f"chat/model/{replica}", "--", "ls", "/dev").stdout.split()
    found = {name for name in names if name.startswith("nvidia")} - {"nvidiactl"}
    assert len(found) == 1
    return found
