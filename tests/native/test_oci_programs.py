"""The helper programs in containers: zlayer-oci, which starts the OCI runtime, zlayer-reaper and zlayer-answerer."""

import contextlib
import ctypes
import os
import socket
import subprocess
import termios
import time
from pathlib import Path

import pytest

import zlayer

PROGRAMS = Path(zlayer.__file__).parent / "_bin"
PTRACE_SEIZE = 0x4206
WORDS = 4  # descriptor to which the reaper writes its error message


def reaped(*argv, env=None, timeout_s=20):
    """Run a command under the reaper, as a container does; return its exit code, its output and the reaper's
    messages.
    """
    ours, its = os.pipe()
    reaper = f'exec 3</dev/null 4>&{its}; exec "$@"'
    words = ["bash", "-c", reaper, "bash", PROGRAMS / "zlayer-reaper", *argv]
    with os.fdopen(ours, "rb") as said:
        done = subprocess.run(words, pass_fds=[its], stdout=subprocess.PIPE, env=env, timeout=timeout_s)
        os.close(its)
        return done.returncode, done.stdout, said.read().decode()


@pytest.mark.parametrize(
    ("script", "code"), [("exit 0", 0), ("exit 7", 7), ("kill -TERM $$", 143), ("kill -9 $$", 137)]
)
def test_the_exit_code_is_that_of_the_command(script, code):
    assert reaped("sh", "-c", script) == (code, b"", "")


def test_a_program_is_searched_in_path_and_never_run_by_a_shell(tmp_path):
    for folder, mode, text in (("a", 0o644, "#!/bin/sh\n"), ("b", 0o755, "#!/bin/sh\necho b\n"), ("c", 0o755, "text")):
        (tmp_path / folder).mkdir()
        file = tmp_path / folder / "program"
        file.write_text(text)
        file.chmod(mode)
    path = lambda *names: {"PATH": ":".join(f"{tmp_path}/{name}" for name in names) + ":/usr/bin:/bin"}  # noqa: E731
    assert reaped("program", env=path("nowhere", "a", "b")) == (0, b"b\n", "")
    assert reaped("program", env=path("a")) == (126, b"", 'exec: "program": Permission denied')
    assert reaped("program", env=path("c")) == (126, b"", 'exec: "program": Exec format error')
    assert reaped("program", env=path()) == (127, b"", 'exec: "program": executable file not found in $PATH')
    assert reaped(f"{tmp_path}/d") == (127, b"", f'exec: "{tmp_path}/d": no such file or directory')


def test_leftover_processes_are_killed_before_the_reaper_exits():
    code, out, _ = reaped(
        "sh", "-c", "for i in 1 2 3; do (sleep 300 & setsid sleep 300 & echo $!) & done; wait; exit 3"
    )
    assert (code, len(out.split())) == (3, 3)
    assert not any(Path(f"/proc/{pid}").exists() for pid in out.decode().split())


@pytest.mark.parametrize("is_terminated", [False, True])
def test_the_reaper_outlasts_a_killed_child_that_is_slow_to_exit(is_terminated):
    """A traced child's exit reaches its parent only after the tracer's wait, as late as on an overloaded machine."""
    words = [PROGRAMS / "zlayer-reaper", "sh", "-c", "sleep 300 & echo $!; read line"]
    with subprocess.Popen(words, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as reaper:
        child = int(reaper.stdout.readline())
        assert ctypes.CDLL(None).ptrace(PTRACE_SEIZE, child, None, None) == 0
        reaper.terminate() if is_terminated else reaper.stdin.close()
        with pytest.raises(subprocess.TimeoutExpired):
            reaper.wait(timeout=2.5)
        os.waitpid(child, 0)
        assert reaper.wait(timeout=20) == (137 if is_terminated else 1)
    assert not Path(f"/proc/{child}").exists()


def test_the_reapers_command_line_hides_the_commands_arguments():
    script = "tr '\\0' ' ' </proc/$PPID/cmdline; cat /proc/$PPID/comm"
    assert reaped("sh", "-c", script)[1].split() == [b"zlayer-reaper", b"zlayer-reaper"]


def test_a_command_starts_when_its_terminal_has_a_size():
    """crun sets the size after the reaper's start."""
    ours, its = os.openpty()
    words = ["setsid", "--ctty", PROGRAMS / "zlayer-reaper", "stty", "size"]
    with os.fdopen(ours), os.fdopen(its), subprocess.Popen(words, stdin=its, stdout=subprocess.PIPE) as reaper:
        with pytest.raises(subprocess.TimeoutExpired):
            reaper.wait(timeout=0.2)
        termios.tcsetwinsize(ours, (31, 97))
        assert reaper.communicate(timeout=20)[0] == b"31 97\n"


def test_a_symlink_and_a_script_both_start_the_runtime(tmp_path):
    instructions = "program /bin/echo\n"
    (tmp_path / "link").symlink_to(PROGRAMS / "zlayer-oci")
    (tmp_path / "link.conf").write_text(instructions)
    # Containers of earlier versions call the configuration file itself, whose interpreter is zlayer-oci.
    (tmp_path / "file").write_text(f"#!{PROGRAMS / 'zlayer-oci'}\n{instructions}")
    (tmp_path / "file").chmod(0o755)
    for name in ("link", "file"):
        done = subprocess.run([tmp_path / name, "--root", "/x", "state"], capture_output=True, text=True)
        assert (done.returncode, done.stdout, done.stderr) == (0, "--root /x state\n", "")


def test_the_answerer_answers_every_request_however_it_is_split():
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    answerer = subprocess.Popen([PROGRAMS / "zlayer-answerer", str(port)])
    try:
        deadline = time.monotonic() + 20
        while True:
            try:
                connection = socket.create_connection(("127.0.0.1", port), timeout=20)
                break
            except ConnectionRefusedError:
                assert time.monotonic() < deadline
        with connection:
            head = b"GET / HTTP/1.1\r\nHost: a\r\n\r\n"
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            for at in range(len(head)):
                connection.sendall(head[at : at + 1])
            connection.sendall(head + head)
            connection.shutdown(socket.SHUT_WR)
            with connection.makefile("rb") as answers:
                assert (
                    answers.read().split(b"HTTP/1.1 200 OK")[1:]
                    == [b"\r\nContent-Type: text/plain\r\nContent-Length: 3\r\n\r\nok\n"] * 3
                )
        with socket.create_connection(("127.0.0.1", port), timeout=20) as endless:
            sent = 0
            with contextlib.suppress(ConnectionError):
                while sent < 100 << 20:
                    sent += endless.send(b"x" * 4096)
            assert sent < 100 << 20  # a head without an end is not read for ever
        answerer.terminate()
        assert answerer.wait(timeout=20) == 0
    finally:
        answerer.kill()
        answerer.wait()
