"""Lets releases before 0.7.0 run on the Python of conda-forge, which is built for glibc 2.17 and lacks system calls
that they use. This module takes them from the machine's C library."""

import ctypes
import fcntl
import os
import signal

_LIBC = ctypes.CDLL(None, use_errno=True)
_SPAWN = os.posix_spawn


def _checked(result):
    if result < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return result


def _spawn(path, argv, env, *, setsid=False, **options):
    if setsid:
        path, argv = "/usr/bin/setsid", ["setsid", path, *argv[1:]]
    return _SPAWN(path, argv, env, **options)


if not hasattr(os, "memfd_create"):
    os.MFD_CLOEXEC, os.MFD_ALLOW_SEALING = 1, 2  # linux/memfd.h
    fcntl.F_ADD_SEALS = 1033  # linux/fcntl.h
    fcntl.F_SEAL_SEAL, fcntl.F_SEAL_SHRINK, fcntl.F_SEAL_GROW, fcntl.F_SEAL_WRITE = 1, 2, 4, 8
    os.memfd_create = lambda name, flags=os.MFD_CLOEXEC: _checked(_LIBC.memfd_create(os.fsencode(name), flags))
    os.pidfd_open = lambda pid, flags=0: _checked(_LIBC.pidfd_open(pid, flags))
    signal.pidfd_send_signal = lambda pidfd, number: _checked(_LIBC.pidfd_send_signal(pidfd, number, None, 0))
    os.posix_spawn = _spawn
