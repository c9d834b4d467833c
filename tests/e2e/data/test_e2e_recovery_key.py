"""Backups count as good only when their key would outlast the server."""

import os
import subprocess

import pytest
from rig.instance import Instance
from rig.specs import deployment, service

pytestmark = pytest.mark.root

PROBLEM = "nobody has saved the recovery key"


def add_at_terminal(node: Instance, **variables: str) -> str:
    """Change the target with a terminal as input and output, and return what appears there."""
    env = {name: value for name, value in os.environ.items() if name not in ("CI", "ZLAYER_AUTO_CONFIRM")}
    screen, terminal = os.openpty()
    try:
        argv = [*node.command(), "backup", "target", "add", "nas", "--all"]
        subprocess.run(argv, stdin=terminal, stdout=terminal, stderr=terminal, env=env | variables, check=True)
        os.write(terminal, b"\0")
        shown = b""
        while not shown.endswith(b"\0"):
            shown += os.read(screen, 4096)
        return shown.decode()
    finally:
        os.close(screen)
        os.close(terminal)


def test_only_a_person_is_shown_the_key_and_no_backup_is_good_before(instance: Instance) -> None:
    node = instance
    node.start()
    volumes = [{"name": "data", "target": "/data"}]
    node.deploy(deployment("shop", web=service("web:v1", volumes=volumes, backup={"proof": {"every": "never"}})))

    def status() -> str:
        return node.zlayer("status", check=False).stdout

    assert PROBLEM not in status()
    added = node.zlayer("backup", "target", "add", "nas", str(node.base / "nas"))
    node.zlayer("backup", "key", "--restic", "shop")
    assert "zlr1" not in added.stdout + added.stderr + add_at_terminal(node, CI="true")
    node.wait(lambda: node.json("backup", "ls", "shop/web"), "the first backup", 60)
    assert PROBLEM in status()
    assert "0 of 1 good; none counts until you save the recovery key" in status()

    shown = add_at_terminal(node)
    assert PROBLEM not in status()
    node.wait(lambda: "1 of 1 good" in status(), "a good backup", 60)
    assert "zlr1" not in add_at_terminal(node)
    assert node.zlayer("backup", "key").stdout.strip() in shown
