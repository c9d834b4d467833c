"""Linux system calls that a Python has only if it was compiled for a new C library. That of conda-forge lacks them."""

import ctypes
import errno
import os
import sys
from collections.abc import Mapping, Sequence
from typing import Any

F_ADD_SEALS = 1033  # linux/fcntl.h
F_SEAL_SEAL, F_SEAL_SHRINK, F_SEAL_GROW, F_SEAL_WRITE = 1, 2, 4, 8
_MFD_CLOEXEC, _MFD_ALLOW_SEALING = 1, 2  # linux/memfd.h
_SYS_PIDFD_SEND_SIGNAL, _SYS_PIDFD_OPEN = 424, 434  # the same on amd64 and arm64
_SETSID = "/usr/bin/setsid"  # of util-linux

_libc = ctypes.PyDLL(None, use_errno=True)  # keeps the GIL: none of these calls waits


def memfd_create(name: str, *, allows_sealing: bool = False) -> int:
    """Return a file in memory that child processes do not inherit: memfd_create(2). Raises OSError."""
    flags = _MFD_CLOEXEC | (_MFD_ALLOW_SEALING if allows_sealing else 0)
    return _call("memfd_create", os.fsencode(name), ctypes.c_uint(flags))


def pidfd_open(pid: int) -> int:
    """Return a descriptor of the process: pidfd_open(2). Raises OSError."""
    return _call("syscall", *map(ctypes.c_long, (_SYS_PIDFD_OPEN, pid, 0)))


def pidfd_send_signal(descriptor: int, number: int) -> None:
    """Send a signal to the process of the descriptor: pidfd_send_signal(2). Raises OSError."""
    _call("syscall", *map(ctypes.c_long, (_SYS_PIDFD_SEND_SIGNAL, descriptor, number, 0, 0)))


def spawn_in_new_session(argv: Sequence[str], env: Mapping[str, str], file_actions: Sequence[tuple[Any, ...]]) -> int:
    """Start the program at the path `argv[0]`, and return its pid. `file_actions`: as for `os.posix_spawn`."""
    try:
        return os.posix_spawn(argv[0], list(argv), env, file_actions=file_actions, setsid=True)
    except NotImplementedError:
        # This Python lacks POSIX_SPAWN_SETSID. setsid(1) forks only in the leader of a process group, which a new child
        # is not, so the program keeps the returned pid.
        return os.posix_spawn(_SETSID, [_SETSID, *argv], env, file_actions=file_actions)


def _call(function: str, *arguments: object) -> int:
    if sys.platform != "linux" or not hasattr(_libc, function):
        raise OSError(errno.ENOSYS, os.strerror(errno.ENOSYS))
    result: int = getattr(_libc, function)(*arguments)
    if result < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return result
