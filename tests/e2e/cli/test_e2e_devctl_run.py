"""`make run` without make: starts a complete node that serves a page, and removes it on Ctrl-C or SIGTERM."""

import http.client
import os
import re
import secrets
import shutil
import signal
import subprocess
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import TextIO

import pytest
from rig.namespaces import Namespaces
from rig.node.cgroups import cgroups_of

pytestmark = pytest.mark.root

ROOT = Path(__file__).parents[3]
MOUNTS = "cut -d' ' -f5 /proc/self/mountinfo | sort"
LOOKS = (
    "ip -o link | sed 's/qlen.*//'",
    "ip route show table all; ip -6 route show table all; ip rule",
    "nft list ruleset",
    "sysctl -a 2>/dev/null | grep -E '^net[.](ipv4|ipv6)[.](ip_forward|conf[.][^.]*[.](forwarding|accept_ra))'",
)


OTHER_NODE = "ip route add 10.200.0.0/16 dev eth0; ip -6 route add fd7a:6c61:7965::/48 dev eth0"


class Run:
    """`devctl run` in its own namespaces, and the state of the machine before. The default address ranges are in use
    there."""

    def __init__(self) -> None:
        self.tag = f"zt{secrets.token_hex(3)}"
        self.base = Path(tempfile.mkdtemp(prefix=f"{self.tag}-", dir="/var/tmp"))
        self.base.chmod(0o755)  # the registry runs as the user nobody
        self.data, self.run = self.base / "data", Path(f"/run/{self.tag}")
        self.space = Namespaces()
        look(self.space, OTHER_NODE)
        self.before = self.looks()
        self._mounts_before = Counter(look(self.space, MOUNTS))

    def __enter__(self) -> "Run":
        return self

    def __exit__(self, *error: object) -> None:
        self.space.close()
        shutil.rmtree(self.base, ignore_errors=True)

    def looks(self) -> dict[str, list[str]]:
        """Return the state of the machine, as the output of several commands."""
        return {command: look(self.space, command) for command in LOOKS}

    def start(self, *, terminal: int | None = None, controls: bool = True) -> subprocess.Popen[str]:
        """Start the run; with `terminal`, its standard streams are this terminal. `controls`: it is also its
        controlling terminal."""
        folders = ["--data-dir", str(self.data), "--run-dir", str(self.run), "--instance", self.tag]
        argv = [
            sys.executable,
            "-m",
            "zlayer.cli.devctl.devctl",
            "run",
            str(ROOT / "examples" / "simple.yaml"),
            *folders,
        ]
        if terminal is not None and controls:
            # Processes started by nohup(1) ignore SIGHUP, and their children inherit that.
            argv = ["env", "--default-signal=HUP", "setsid", "--ctty", *argv]
        out = subprocess.PIPE if terminal is None else terminal
        return subprocess.Popen(
            self.space.enter(argv), stdin=terminal, stdout=out, stderr=subprocess.STDOUT, text=True, cwd=ROOT
        )

    def assert_nothing_is_left(self) -> None:
        """Assert that the run left nothing behind on the machine."""
        assert self.looks() == self.before
        # The namespace has copies of other programs' mounts, which disappear when their owners remove the folders
        assert not Counter(look(self.space, MOUNTS)) - self._mounts_before
        assert not self.run.exists()
        assert not self.data.exists()
        assert cgroups_of(self.tag) == []
        assert self.space.processes() == []


@pytest.mark.parametrize(
    "end",
    [
        "interrupted",
        "ended, and its terminal closed",
        pytest.param("deleted from elsewhere", marks=pytest.mark.long),
    ],
)
def test_it_serves_a_page_and_leaves_the_machine_as_it_was(end: str) -> None:
    with Run() as run:
        child = run.start()
        assert child.stdout is not None
        with child.stdout as lines:
            output = until_it_runs(lines)
            urls = re.findall(r"http://\S+", output)
            assert urls, output
            assert urls[0] == "http://192.0.2.2:8080/"
            assert page(run.space) == 200
            if end == "deleted from elsewhere":
                argv = [sys.executable, "-m", "zlayer", "--socket", str(run.run / "zlayer.sock")]
                subprocess.run([*argv, "down", "my-simple-app"], cwd=ROOT, check=True, timeout=60)
                rest = next(line for line in lines if line.startswith("my-simple-app was deleted"))
            else:
                child.send_signal(signal.SIGINT if end == "interrupted" else signal.SIGTERM)
                rest = next(line for line in lines if line.startswith("ending"))
            if "terminal" in end:
                child.send_signal(signal.SIGHUP)  # during the clean-up, which must continue
            rest += lines.read()
        assert child.wait(timeout=60) == 0, rest
        assert "terminal" in end or rest.splitlines()[-1] == "everything is removed"
        assert "did not end" not in rest
        run.assert_nothing_is_left()


@pytest.mark.long
def test_the_next_run_removes_leftovers_of_a_killed_one_and_ends_with_its_terminal() -> None:
    with Run() as run:
        killed = run.start()
        assert killed.stdout is not None
        with killed.stdout as lines:
            until_it_runs(lines)
            refused = run.start()
            text, _ = refused.communicate(timeout=20)
            assert refused.returncode == 1
            assert "another run uses this folder" in text
            assert page(run.space) == 200  # the refused run did not disturb the first one
            killed.kill()
            killed.wait()
        ours, theirs = os.openpty()
        child = run.start(terminal=theirs)
        os.close(theirs)
        with os.fdopen(ours, encoding="utf-8", errors="replace") as lines:
            output = until_it_runs(lines)
            assert "removing what an earlier run left" in output
            assert page(run.space) == 200
        assert child.wait(timeout=60) == 0
        run.assert_nothing_is_left()


@pytest.mark.long
def test_the_clean_up_finishes_after_the_terminal_closed_without_a_signal() -> None:
    """Writes to the terminal fail from then on. No SIGHUP is sent, because this is not the controlling terminal."""
    with Run() as run:
        ours, theirs = os.openpty()
        child = run.start(terminal=theirs, controls=False)
        os.close(theirs)
        with os.fdopen(ours, encoding="utf-8", errors="replace") as lines:
            until_it_runs(lines)
        child.send_signal(signal.SIGTERM)
        assert child.wait(timeout=60) == 0
        run.assert_nothing_is_left()


def test_a_port_in_use_is_reported_with_its_process_and_nothing_is_left() -> None:
    with Run() as run, run.space.socket() as taken:
        taken.bind(("127.0.0.1", 8080))
        taken.listen()
        child = run.start()
        text, _ = child.communicate(timeout=60)
        assert child.returncode == 1
        assert "port 8080 is in use" in text
        assert f"(pid {os.getpid()})" in text
        taken.close()
        run.assert_nothing_is_left()


def test_a_start_that_fails_keeps_the_log_that_it_names(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("ZLAYER_RUNTIME", "containerd")
    monkeypatch.setenv("ZLAYER_CONTAINERD_SOCKET", "/run/nowhere.sock")
    with Run() as run:
        child = run.start()
        text, _ = child.communicate(timeout=60)
        assert child.returncode == 1
        named = re.search(r"where: (\S+serve[.]log)", text)
        assert named is not None, text
        assert "containerd does not answer" in Path(named[1]).read_text()
        assert text.splitlines()[-1] == f"everything is removed except the logs in {run.data / 'run-logs'}"
        assert [path.name for path in run.data.iterdir()] == ["run-logs"]


def until_it_runs(lines: TextIO) -> str:
    """Return the output up to the line that reports the deployment as up."""
    output = ""
    for line in lines:
        output += line
        if "Ctrl-C ends the run" in line:
            return output
    raise AssertionError(f"it ended before:\n{output}")


def page(space: Namespaces) -> int:
    """Return the status of the page at the printed URL."""
    connection = http.client.HTTPConnection("127.0.0.1", 8080, timeout=5)
    connection.sock = space.connect("127.0.0.1", 8080)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status
    finally:
        connection.close()


def look(space: Namespaces, command: str) -> list[str]:
    """Return the lines that a shell command prints in the namespaces."""
    done = subprocess.run(space.enter(["sh", "-c", command]), capture_output=True, text=True, timeout=20)
    return done.stdout.splitlines()
