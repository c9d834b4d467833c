"""The system calls work with every build of Python."""

import fcntl
import os
import signal
import subprocess

import pytest

from zlayer.base import system_calls


def test_a_sealed_file_in_memory_cannot_be_written():
    with os.fdopen(system_calls.memfd_create("sealed", allows_sealing=True), "wb", buffering=0) as file:
        assert not os.get_inheritable(file.fileno())
        file.write(b"before")
        fcntl.fcntl(file, system_calls.F_ADD_SEALS, system_calls.F_SEAL_WRITE)
        with pytest.raises(PermissionError):
            file.write(b"after")


def test_a_signal_reaches_a_process_until_it_has_exited():
    with subprocess.Popen(["sleep", "60"]) as child, os.fdopen(system_calls.pidfd_open(child.pid)) as process:
        system_calls.pidfd_send_signal(process.fileno(), signal.SIGTERM)
        assert child.wait(10) == -signal.SIGTERM
        with pytest.raises(ProcessLookupError):
            system_calls.pidfd_send_signal(process.fileno(), 0)


def test_a_spawned_program_leads_a_session_with_the_returned_pid(tmp_path):
    output = [(os.POSIX_SPAWN_OPEN, 1, str(tmp_path / "stat"), os.O_WRONLY | os.O_CREAT, 0o600)]
    pid = system_calls.spawn_in_new_session(["/bin/cat", "/proc/self/stat"], {}, output)
    assert os.waitpid(pid, 0) == (pid, 0)
    own, _, _, _, _, session = (tmp_path / "stat").read_text().split()[:6]
    assert (int(own), int(session)) == (pid, pid)
