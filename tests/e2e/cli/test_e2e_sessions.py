"""`zlayer exec` with the real API: output, input, terminals and their size, and how sessions end."""

import fcntl
import hashlib
import os
import pty
import random
import select
import signal
import struct
import subprocess
import sys
import termios
import time
import urllib.request
from pathlib import Path

import pytest
from rig.instance import ROOT, Instance
from rig.specs import deployment, service, web

pytestmark = pytest.mark.root


def words(node: Instance, *argv: str) -> list[str]:
    return [sys.executable, "-m", "zlayer", "--socket", str(node.socket), "exec", *argv]


def test_a_command_gets_its_input_and_returns_its_exit_code(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    argv = words(shared, "-i", "shop/web", "--", "sh", "-c", "wc -c; echo oops >&2; exit 7")
    done = subprocess.run(argv, input=b"x" * 200_000, capture_output=True, timeout=30, cwd=ROOT)
    assert (done.returncode, done.stdout.strip(), done.stderr) == (7, b"200000", b"oops\n")


def test_bulk_input_needs_few_requests(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web(replicas=1))
    (file := tmp_path / "input").write_bytes(content := random.Random(1).randbytes(5_000_000))
    argv = words(shared, "-i", "shop/web", "--", "sha256sum")
    with file.open("rb") as source:
        done = subprocess.run([*argv[:3], "-v", *argv[3:]], stdin=source, capture_output=True, timeout=30, cwd=ROOT)
    assert done.stdout.split()[0].decode() == hashlib.sha256(content).hexdigest()
    assert done.stderr.count(b"/input: 204") <= 6, "each request costs a round trip"


def test_a_busy_command_gets_the_rest_of_its_input_later(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    impatient = (
        "from zlayer.cli import main; from zlayer.client.api_client import ApiClient; "
        "ApiClient.raw.__kwdefaults__['timeout_s'] = 1.0; main.main()"
    )
    argv = [sys.executable, "-c", impatient, *words(shared, "-i", "shop/web", "--", "sh", "-c", "sleep 3; wc -c")[3:]]
    done = subprocess.run(argv, input=b"x" * 1_000_000, capture_output=True, timeout=30, cwd=ROOT)
    assert (done.returncode, done.stdout.strip(), done.stderr) == (0, b"1000000", b"")


def test_the_output_of_a_command_arrives_unchanged(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    script = "head -c 1000000 /dev/urandom | tee /tmp/dump; md5sum /tmp/dump >&2"
    done = subprocess.run(
        words(shared, "shop/web", "--", "sh", "-c", script), capture_output=True, timeout=30, cwd=ROOT
    )
    digest = hashlib.md5(done.stdout, usedforsecurity=False).hexdigest()
    assert (done.returncode, len(done.stdout), done.stderr.split()[0]) == (0, 1_000_000, digest.encode())


def test_a_missing_program_exits_with_127_and_one_message(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    done = shared.zlayer("exec", "shop/web", "--", "nosuch", check=False)
    assert (done.returncode, done.stderr.count("nosuch")) == (127, 1), done


def test_a_command_that_times_out_is_killed_and_exits_with_124(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    done = shared.zlayer("exec", "--timeout", "1s", "shop/web", "--", "sh", "-c", "echo up; sleep 4322", check=False)
    assert (done.returncode, done.stdout) == (124, "up\n")
    assert "did not end in 1 s and was killed" in done.stderr
    listed = lambda: shared.zlayer("exec", "shop/web", "--", "ps").stdout  # noqa: E731
    shared.wait(lambda: "4322" not in listed(), "the command to be gone")


def test_a_shell_at_a_terminal_follows_its_size_and_ends(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    ours, childs = pty.openpty()
    fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("HHHH", 30, 100, 0, 0))
    child = subprocess.Popen(
        words(shared, "-it", "shop/web", "--", "sh"), stdin=childs, stdout=childs, stderr=childs, cwd=ROOT
    )
    os.close(childs)
    seen = b""

    def until(text: bytes) -> None:
        nonlocal seen
        deadline = time.monotonic() + 30
        while text not in seen:
            assert time.monotonic() < deadline, seen
            seen += os.read(ours, 4096)

    try:
        until(b"$ " if os.geteuid() else b" ")
        os.write(ours, b"stty size; echo done-$((40+2))\n")
        until(b"done-42")
        assert b"30 100" in seen
        fcntl.ioctl(ours, termios.TIOCSWINSZ, struct.pack("HHHH", 41, 123, 0, 0))
        child.send_signal(signal.SIGWINCH)
        for _ in range(50):
            os.write(ours, b"stty size; echo again-$((1+1))\n")
            until(b"again-2")
            if b"41 123" in seen:
                break
            seen = seen.replace(b"again-2", b"")
        assert b"41 123" in seen
        os.write(ours, b"exit 9\n")
        assert child.wait(30) == 9
    finally:
        child.kill()
        child.wait()
        os.close(ours)


def test_a_job_at_a_terminal_can_be_stopped_and_resumed(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    ours, childs = pty.openpty()
    child = subprocess.Popen(
        words(shared, "-it", "shop/web", "--", "sh"), stdin=childs, stdout=childs, stderr=childs, cwd=ROOT
    )
    os.close(childs)
    seen = b""

    def until(text: bytes, *, keys: bytes) -> None:
        """Send the keys repeatedly: the program that reads them may not run yet."""
        nonlocal seen
        deadline = time.monotonic() + 30
        while text not in seen:
            assert time.monotonic() < deadline, seen
            os.write(ours, keys)
            while select.select([ours], [], [], 0.2)[0]:
                seen += os.read(ours, 4096)

    try:
        until(b"$ ", keys=b"")
        os.write(ours, b"cat\n")
        until(b"Stopped", keys=b"\x1a")
        os.write(ours, b"fg\n")
        until(b"fg\r\ncat\r\n", keys=b"")
        os.write(ours, b"and on\n")
        until(b"and on\r\nand on", keys=b"")
        os.write(ours, b"\x04exit 9\n")
        assert child.wait(30) == 9
    finally:
        child.kill()
        child.wait()
        os.close(ours)


def test_a_command_ends_with_its_caller(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    child = subprocess.Popen(
        words(shared, "-i", "shop/web", "--", "sh", "-c", "echo up; exec sleep 4321"),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        cwd=ROOT,
    )
    with child:
        assert child.stdout.readline() == b"up\n"
        child.kill()
    listed = lambda: shared.zlayer("exec", "shop/web", "--", "ps").stdout  # noqa: E731
    shared.wait(lambda: "4321" not in listed(), "the command to be gone")


def test_a_port_of_a_replica_can_be_forwarded(shared: Instance) -> None:
    shared.deploy(web(replicas=1))
    child = subprocess.Popen(
        [sys.executable, "-m", "zlayer", "--socket", str(shared.socket), "port-forward", "shop/web", "0:8080"],
        stdout=subprocess.PIPE,
        text=True,
        cwd=ROOT,
    )
    with child:
        try:
            port = int(child.stdout.readline().split(" ", 1)[0].rpartition(":")[2])
            for _ in range(2):
                with urllib.request.urlopen(f"http://127.0.0.1:{port}/", timeout=20) as answer:
                    assert (answer.status, b"v1" in answer.read()) == (200, True)
        finally:
            child.kill()


def test_attach_shows_the_output_and_returns_the_exit_code(shared: Instance) -> None:
    script = "trap 'echo bye; echo oops >&2; exit 6' TERM; while :; do echo tick; sleep 0.1; done"
    command = {"entrypoint": ["sh", "-c"], "args": [script]}
    spec = service("web:v1", command=command, endpoints=[], health={"interval": "1s"})
    shared.deploy(deployment("lab", echo=spec))
    (before,) = shared.replicas("lab/echo")
    argv = [sys.executable, "-m", "zlayer", "--socket", str(shared.socket), "attach", "lab/echo"]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=ROOT) as child:
        assert child.stdout.readline() == "tick\n"
        os.kill(before["pid"], signal.SIGTERM)
        out, err = child.communicate(timeout=30)
    assert (child.returncode, out.splitlines()[-1], err) == (6, "bye", "oops\n")


def test_an_interactive_run_has_its_own_container_and_leaves_nothing(shared: Instance) -> None:
    """The command starts after the service's entrypoint, as without a terminal."""
    command = {"entrypoint": ["env", "FROM=entrypoint"], "args": ["sleep", "600"]}
    base = service("web:v1", command=command) | {"scale": {"mode": "fixed", "replicas": 1}}
    for name in ("endpoints", "health"):
        del base[name]
    shared.deploy(deployment("shop", web=base))
    argv = [sys.executable, "-m", "zlayer", "--socket", str(shared.socket), "run"]
    script = 'read -r text; echo "$text $FROM"; ps | grep -c "[s]leep"; exit 3'
    piped = subprocess.run(
        [*argv, "-i", "shop/web", "--", "sh", "-c", script], input=b"hello\n", capture_output=True, timeout=60, cwd=ROOT
    )
    assert (piped.returncode, piped.stdout) == (3, b"hello entrypoint\n0\n"), piped
    ours, childs = pty.openpty()
    typed = subprocess.Popen(
        [*argv, "-it", "shop/web", "--", "sh", "-c", "tty; exit 4"],
        stdin=childs,
        stdout=childs,
        stderr=childs,
        cwd=ROOT,
    )
    try:
        assert typed.wait(60) == 4
        assert b"/dev/" in os.read(ours, 4096)
    finally:
        typed.kill()
        typed.wait()
        os.close(childs)
        os.close(ours)
    shared.wait(
        lambda: (
            {(one["status"], one["exit_code"]) for one in shared.json("job", "ls", "shop/web")}
            == {("failed", 3), ("failed", 4)}
        ),
        "both ends",
    )


def test_an_interactive_run_that_loses_its_client_has_failed(shared: Instance) -> None:
    shared.deploy(deployment("lab", web=service("web:v1")))
    argv = [sys.executable, "-m", "zlayer", "--socket", str(shared.socket), "run", "-i", "lab/web", "--", "sh", "-c"]
    assert subprocess.run([*argv, "true"], input=b"", timeout=60, cwd=ROOT).returncode == 0
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen([*argv, "echo up; exec sleep 600"], cwd=ROOT, **pipes) as client:
        assert client.stdout.readline() == b"up\n"
        client.kill()
    shared.wait(
        lambda: {one["status"] for one in shared.json("job", "ls", "lab/web")} == {"succeeded", "failed"}, "both"
    )
