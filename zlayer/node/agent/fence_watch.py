"""A separate program: kills the processes that run/fence.json lists once the time in that file has come.

It outlives the control process, which moves that time forward with each answer from a server (fence.py). It imports
nothing of zlayer, and exits when the file lists no processes.
"""

import contextlib
import ctypes
import fcntl
import json
import os
import signal
import sys
import time
from pathlib import Path

CHECK_S = 1.0
SYS_PIDFD_SEND_SIGNAL, SYS_PIDFD_OPEN = 424, 434  # as in base/system_calls.py


def watch(path: Path) -> None:
    """Watch until the file lists no processes. Return at once when another watcher runs."""
    with path.with_suffix(".lock").open("w") as lock:
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return
        while True:
            try:
                watch_list = json.loads(path.read_bytes())
            except FileNotFoundError:
                return
            if not watch_list["processes"]:
                return
            left_s = watch_list["kill_at"] - time.clock_gettime(time.CLOCK_BOOTTIME)
            if left_s <= 0:
                for pid, start_ticks in watch_list["processes"]:
                    kill(pid, start_ticks)
            time.sleep(CHECK_S if left_s <= 0 else min(CHECK_S, left_s))


def kill(pid: int, start_ticks: int) -> None:
    """Kill the container whose first process is `pid`: the kernel then kills the others (pid_namespaces(7)). Does
    nothing when the pid was reused by another process."""
    with contextlib.suppress(OSError):  # also EINVAL: the number is a thread's by now
        process = _call(SYS_PIDFD_OPEN, pid, 0)
        try:
            stat = Path(f"/proc/{pid}/stat").read_bytes()
            if int(stat[stat.rindex(b")") + 2 :].split()[19]) == start_ticks:
                _call(SYS_PIDFD_SEND_SIGNAL, process, signal.SIGKILL, 0, 0)
        finally:
            os.close(process)


def _call(*arguments: int) -> int:
    result: int = ctypes.CDLL(None, use_errno=True).syscall(*map(ctypes.c_long, arguments))
    if result < 0:
        raise OSError(ctypes.get_errno(), "system call failed")
    return result


if __name__ == "__main__":
    watch(Path(sys.argv[1]))
