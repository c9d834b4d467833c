"""`zlayer drill` and `zlayer upgrade` on a single node; tests/cluster tests them with several nodes."""

import json
import signal
import subprocess
import tempfile

import pytest
from rig.instance import Instance
from rig.warm import WarmProcess

pytestmark = pytest.mark.root


def deployments(node: Instance) -> list[str]:
    return [one["name"] for one in node.json("get", "deployments")]


def test_a_handover_fails_no_request_and_the_drill_cleans_up(shared: Instance) -> None:
    done = shared.run_on_machine("drill", "--step", "proxy", "--step", "leader", "--yes", "-o", "json")
    assert done.returncode == 0, done.stdout + done.stderr
    proxy, leader = json.loads(done.stdout)
    assert (proxy["failed"], proxy["problem"], leader["skipped"]) == (0, "", "there is one server")
    assert proxy["sent"] > 20
    assert deployments(shared) == []
    assert "zlayer-drill" not in shared.zlayer("images", "ls").stdout
    refused = shared.zlayer("cluster", "move-leader", check=False)
    assert (refused.returncode, "no other server could lead" in refused.stderr) == (1, True)


def test_a_single_node_prints_the_commands_for_its_upgrade(shared: Instance) -> None:
    output = shared.zlayer("upgrade", "--to", "7.0.0", "--check").stdout
    assert "next is node-1" in output
    assert "ln -sfn /opt/zlayer/7.0.0/bin/zlayer /usr/local/bin/zlayer && systemctl restart zlayer" in output
    assert "every node runs" in shared.zlayer("upgrade").stdout
    refused = shared.zlayer("upgrade", "--to", "7.0; reboot", check=False)
    assert (refused.returncode, "is not a release" in refused.stderr) == (1, True)


def test_an_interrupted_drill_restores_everything(shared: Instance) -> None:
    argv = ["drill", "--step", "proxy", "--yes", *shared.folders(), "--instance", shared.tag]
    with tempfile.TemporaryFile() as output:
        drill = WarmProcess(argv, output=output, inside=shared.space.pid)
        try:
            shared.wait(lambda: deployments(shared), "the drill to begin")
            other = shared.run_on_machine("drill", "--step", "proxy", "--yes")
            assert (other.returncode, "another drill is running" in other.stderr) == (1, True)
            drill.send_signal(signal.SIGTERM)
            assert drill.wait(timeout=60) != 0
        except subprocess.TimeoutExpired:
            drill.kill()
            raise
    assert deployments(shared) == []
