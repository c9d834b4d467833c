"""Tests the test helper rig/warm.py: a forked node or command behaves like a newly started process."""

import subprocess
import sys
from pathlib import Path

import pytest
from rig.instance import ROOT, Instance
from rig.warm import run_warm

pytestmark = pytest.mark.root


def circumstances(node: Instance) -> dict[str, object]:
    """Return the kernel's data about the control process, without its own pids and names."""
    process = Path(f"/proc/{node.server_pid()}")
    status = dict(line.split(":\t", 1) for line in (process / "status").read_text().splitlines())
    found: dict[str, object] = {name: status[name] for name in ("SigBlk", "SigIgn", "SigCgt", "CapEff", "Umask", "Uid")}
    for name in ("cwd", "root", "exe", "ns/net", "ns/mnt", "ns/pid", "fd/0", "fd/1", "fd/2"):
        found[name] = (process / name).readlink()
    words = (process / "stat").read_text().rsplit(")", 1)[1].split()
    found["leads its session"] = words[3] == str(node.server_pid())
    found["limits"] = (process / "limits").read_text()
    return found


def test_a_forked_node_has_the_same_environment_and_exit_status(instance: Instance) -> None:
    seen, ends = [], []
    for warm in (False, True):
        instance.start(warm=warm)
        seen.append(circumstances(instance))
        assert instance.server is not None
        assert instance.server.pid == instance.server_pid()
        assert instance.server.poll() is None
        instance.server.terminate()
        ends.append(instance.server.wait(timeout=20))
    assert seen[0] == seen[1]
    assert ends == [0, 0]


def test_a_forked_node_refuses_like_a_new_process(instance: Instance) -> None:
    instance.extra = ["--trusted-proxy", "nonsense"]
    outputs, ends = [], []
    for warm in (False, True):
        instance.log.unlink(missing_ok=True)
        instance.start(ready=False, warm=warm)
        assert instance.server is not None
        ends.append(instance.server.wait(timeout=20))
        outputs.append(instance.log_end())
    assert ends == [1, 1]
    assert outputs[0] == outputs[1]
    assert "'nonsense' is not a network" in outputs[0]


def test_the_status_of_a_killed_forked_node_is_its_signal(node: Instance) -> None:
    assert node.server is not None
    node.server.kill()
    assert node.server.wait(timeout=20) == -9


@pytest.mark.parametrize(
    ("argv", "status"),
    [
        (["spec", "validate", "-"], 0),
        (["--context", "zt-nonexistent", "status"], 1),  # a missing socket's hint would name the nodes of other tests
        (["get", "--nonsense"], 2),
    ],
)
def test_a_forked_command_has_the_same_output_and_status(argv: list[str], status: int) -> None:
    piped = (ROOT / "examples/simple.yaml").read_text()
    warm = run_warm(argv, folder=ROOT, timeout_s=20, piped=piped)
    cold = subprocess.run(
        [sys.executable, "-m", "zlayer", *argv], capture_output=True, text=True, cwd=ROOT, input=piped
    )
    assert (warm.returncode, warm.stdout, warm.stderr) == (status, cold.stdout, cold.stderr)
    assert cold.returncode == status
