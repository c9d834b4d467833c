"""Kills this machine's control process, and starts it again when its service manager does not."""

import contextlib
import os
import select
import signal
import subprocess
import time
from pathlib import Path

import msgspec

from zlayer.base import system_calls
from zlayer.base.paths import Paths
from zlayer.cli.node.unit import Unit
from zlayer.errors import HostError

EXIT_TIMEOUT_S = 10.0
UNKNOWN_MANAGER_S = 5.0  # time for a restart by a service manager other than systemd, which may not exist
SYSTEMD_S = 30.0  # time for a restart by systemd: RestartSec, and a slow start
POLL_S = 0.1


class Process(msgspec.Struct, frozen=True, kw_only=True):
    """A process, and how to start it again."""

    pid: int
    argv: tuple[bytes, ...]
    env: dict[bytes, bytes]
    folder: str
    output: str | None  # the file to which the process writes its output; None: a pipe, terminal or socket


def control_process(paths: Paths) -> Process:
    """Return the control process that uses these folders. Raises HostError without one, or when it could not be
    restarted."""
    pid = _running_pid(paths)
    try:
        proc = Path(f"/proc/{pid}")
        argv = tuple((proc / "cmdline").read_bytes().rstrip(b"\0").split(b"\0"))
        pairs = ((proc / "environ").read_bytes().rstrip(b"\0")).split(b"\0")
        output = str((proc / "fd" / "1").readlink())
        folder = str((proc / "cwd").readlink())
    except OSError as exc:
        raise HostError("zlayer serve does not run here", where=str(paths.lock), why=str(exc)) from exc
    if b"serve" not in argv:
        raise HostError(
            "this control process cannot be killed",
            why="it cannot be started again by its command line",
            where=str(pid),
        )
    env = {name: value for name, sign, value in (pair.partition(b"=") for pair in pairs) if sign}
    return Process(pid=pid, argv=argv, env=env, folder=folder, output=output if Path(output).is_file() else None)


def kill_and_wait(paths: Paths, unit: Unit | None) -> str:
    """Kill the control process, wait until a new one runs, and return who started that one. Raises HostError."""
    process = control_process(paths)
    if unit is not None and unit.main_pid() != process.pid:
        unit = None  # this process was started by hand
    _kill(process.pid)
    if _is_restarted(paths, process.pid, UNKNOWN_MANAGER_S if unit is None else SYSTEMD_S):
        return "restarted by its service manager"
    if unit is not None:
        unit.start()
        return "systemd restarted it only after `systemctl start`: see Restart= of the unit"
    _start(process)
    if not _is_restarted(paths, process.pid, SYSTEMD_S):
        raise HostError("the control process does not run again", where=process.output or "", fix="zlayer serve")
    return f"no service manager restarted it, so the drill did, as pid {_running_pid(paths)}"


def _kill(pid: int) -> None:
    descriptor = system_calls.pidfd_open(pid)
    try:
        system_calls.pidfd_send_signal(descriptor, signal.SIGKILL)
        if not select.select([descriptor], [], [], EXIT_TIMEOUT_S)[0]:
            raise HostError(f"process {pid} does not exit", fix="see the kernel log: dmesg")
    finally:
        os.close(descriptor)


def _is_restarted(paths: Paths, killed_pid: int, within_s: float) -> bool:
    """Return whether another control process starts in time."""
    deadline = time.monotonic() + within_s
    while time.monotonic() < deadline:
        pid = _running_pid(paths)
        if pid not in (0, killed_pid) and Path(f"/proc/{pid}").exists():
            return True
        time.sleep(POLL_S)
    return False


def _running_pid(paths: Paths) -> int:
    """Return the process ID in the lock file; 0 without one."""
    with contextlib.suppress(OSError, ValueError):
        return int(paths.lock.read_text())
    return 0


def _start(process: Process) -> None:
    with Path(process.output or os.devnull).open("ab") as output:
        subprocess.Popen(
            process.argv,
            env=process.env,
            cwd=process.folder,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            start_new_session=True,
        )
