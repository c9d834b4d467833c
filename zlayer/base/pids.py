"""Opens processes by a pid that may be outdated."""

import errno
import os

from zlayer.base import system_calls


def open_pid(pid: int) -> int:
    """Return a pidfd. Raises ProcessLookupError also if the number is a thread's by now, as after a reboot.

    For a thread, pidfd_open(2) fails with EINVAL, and in newer kernels with ENOENT.
    """
    try:
        return system_calls.pidfd_open(pid)
    except OSError as exc:
        if exc.errno in (errno.EINVAL, errno.ENOENT):
            raise ProcessLookupError(errno.ESRCH, os.strerror(errno.ESRCH)) from exc
        raise
