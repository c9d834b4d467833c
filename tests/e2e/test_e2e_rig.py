"""The test rig leaves nothing on the machine."""

import json
import signal
import subprocess
import sys
from pathlib import Path

import pytest
from rig.instance import ROOT, Instance
from rig.node.cgroups import cgroups_of
from rig.specs import deployment, service
from rig.waiting import wait_until

pytestmark = [pytest.mark.root, pytest.mark.long]

CLUSTER_TEST = """
import json, sys
from rig.cluster import cluster_of
from rig.specs import deployment, service

with cluster_of(2) as cluster:
    cluster.start()
    cluster.server.deploy(deployment("lab", echo=service(replicas=2)))
    nodes = cluster.machines
    pids = [pid for node in nodes for pid in (node.space.pid, *node.space.processes(), *node.container_pids())]
    print(json.dumps([pids, [node.tag for node in nodes], [str(node.base) for node in nodes]]), flush=True)
    sys.stdin.read()
"""


class InterruptedInstance(Instance):
    """Gets Ctrl-C during its clean-up."""

    def uninstall(self) -> str:
        raise KeyboardInterrupt


def test_an_interrupted_clean_up_leaves_no_container() -> None:
    node = InterruptedInstance()
    with pytest.raises(KeyboardInterrupt), node:
        node.start()
        node.deploy(deployment("lab", echo=service()))
        assert node.container_pids()
    assert (cgroups_of(node.tag), node.base.exists()) == ([], False)


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGKILL])  # SIGTERM and SIGHUP skip the cleanup like SIGKILL
def test_an_interrupted_cluster_test_leaves_no_process(number: signal.Signals) -> None:
    argv = [sys.executable, "-c", CLUSTER_TEST]
    with subprocess.Popen(argv, stdin=subprocess.PIPE, stdout=subprocess.PIPE, cwd=ROOT / "tests") as test:
        assert test.stdout is not None
        pids, tags, folders = json.loads(test.stdout.readline())
        test.send_signal(number)
        test.stdout.read()
    wait_until(lambda: not any(map(is_running, pids)), f"the exit of the processes {pids}")
    wait_until(lambda: not any(Path(folder).exists() for folder in folders), f"the removal of {folders}")
    assert not any(map(cgroups_of, tags))


def is_running(pid: int) -> bool:
    """Return whether a process exists and is no zombie."""
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except OSError:
        return False
