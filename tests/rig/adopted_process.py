"""A process that was started elsewhere, with the interface of subprocess.Popen: drills restart a node's process."""

import contextlib
import os
import select
import signal
import subprocess

from zlayer.base import system_calls


class AdoptedProcess:
    """The exit status of such a process is unknown; `returncode` is always 0."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self._descriptor = system_calls.pidfd_open(pid)
        self.returncode: int | None = None

    def poll(self) -> int | None:
        with contextlib.suppress(subprocess.TimeoutExpired):
            self.wait(timeout=0)
        return self.returncode

    def wait(self, timeout: float | None = None) -> int:
        if self.returncode is None:
            if not select.select([self._descriptor], [], [], timeout)[0]:
                raise subprocess.TimeoutExpired("zlayer serve", timeout or 0.0)
            os.close(self._descriptor)
            self.returncode = 0
        return self.returncode

    def send_signal(self, number: int) -> None:
        if self.poll() is None:
            system_calls.pidfd_send_signal(self._descriptor, number)

    def terminate(self) -> None:
        self.send_signal(signal.SIGTERM)

    def kill(self) -> None:
        self.send_signal(signal.SIGKILL)
