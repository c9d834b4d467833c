"""Compiles the seccomp profile to the kernel's BPF program once, instead of at each container start.

crun and runc compile the profile in config.json for every container, which takes a fifth of the time of `create`. crun
accepts a compiled program in an annotation (crun(1), run.oci.seccomp_bpf_data); other runtimes ignore it and use the
profile.

A few instructions are prepended to libseccomp's program, because calls that this libseccomp does not know would
otherwise get the profile's default answer.
"""

import base64
import ctypes
import functools
import os
import struct
from collections.abc import Collection, Mapping, Sequence
from typing import Any

import msgspec

from zlayer.base import system_calls
from zlayer.errors import RuntimeFailedError

ANNOTATION = "run.oci.seccomp_bpf_data"
LIBRARY = "libseccomp.so.2"  # runc and crun need this library, too
# From seccomp.h; the low bits contain the errno
_ACTIONS = {"SCMP_ACT_ALLOW": 0x7FFF0000, "SCMP_ACT_ERRNO": 0x00050000}
_COMPARISONS = {"SCMP_CMP_NE": 1, "SCMP_CMP_LT": 2, "SCMP_CMP_EQ": 4, "SCMP_CMP_MASKED_EQ": 7}
_OPTIMIZE = 8  # SCMP_FLTATR_CTL_OPTIMIZE
_BINARY_TREE = 2
_EEXIST = 17
_ENOSYS = 38

# Last call of Linux 5.17, which libseccomp 2.5.4 fully supports; later calls have the same number on every architecture
LAST_OLD_CALL = 450
NEWER_CALLS = {  # asm-generic/unistd.h
    "cachestat": 451,
    "fchmodat2": 452,
    "map_shadow_stack": 453,
    "futex_wake": 454,
    "futex_wait": 455,
    "futex_requeue": 456,
    "statmount": 457,
    "listmount": 458,
    "mseal": 462,
    "setxattrat": 463,
    "getxattrat": 464,
    "listxattrat": 465,
    "removexattrat": 466,
}
FIRST_PRIVATE_CALL = 0xF0000  # first private call of 32-bit ARM; these and x32 calls are left to libseccomp
_STEP = struct.Struct("=HBBI")  # sock_filter: code, jump if so, jump if not, value (linux/filter.h)
_LOAD, _IF_EQUAL, _IF_GREATER, _IF_GREATER_EQUAL, _RETURN = 0x20, 0x15, 0x25, 0x35, 0x06


class _Comparison(ctypes.Structure):
    _fields_ = (("arg", ctypes.c_uint), ("op", ctypes.c_int), ("a", ctypes.c_uint64), ("b", ctypes.c_uint64))


class _Rule(msgspec.Struct):
    names: list[str]
    action: str
    errnoRet: int = 0  # noqa: N815 - the OCI runtime specification's names
    args: list[dict[str, Any]] = []


class _Profile(msgspec.Struct):
    defaultAction: str  # noqa: N815
    defaultErrnoRet: int  # noqa: N815
    architectures: list[str]
    syscalls: list[_Rule]


@functools.cache
def library() -> ctypes.CDLL | None:
    """Return libseccomp; None if it is not installed."""
    try:
        loaded = ctypes.CDLL(LIBRARY, use_errno=True)
    except OSError:
        return None
    loaded.seccomp_init.restype = ctypes.c_void_p
    return loaded


def program_of(profile: Mapping[str, object]) -> str | None:
    """Return the compiled program in base64 for the annotation; None without libseccomp. Raises RuntimeFailedError."""
    lib = library()
    if lib is None:
        return None
    parsed = msgspec.convert(profile, _Profile)
    context = ctypes.c_void_p(lib.seccomp_init(_action(parsed.defaultAction, parsed.defaultErrnoRet)))
    if context.value is None:
        raise _failed("seccomp_init", 0)
    descriptor = system_calls.memfd_create("seccomp")
    try:
        for name in parsed.architectures:
            architecture = lib.seccomp_arch_resolve_name(name.removeprefix("SCMP_ARCH_").lower().encode())
            code = lib.seccomp_arch_add(context, ctypes.c_uint32(architecture))
            if code not in (0, -_EEXIST):  # the machine's own architecture is always included
                raise _failed(f"architecture {name}", code)
        # Ignored before libseccomp 2.5: the program is longer then
        lib.seccomp_attr_set(context, _OPTIMIZE, ctypes.c_uint32(_BINARY_TREE))
        for rule in parsed.syscalls:
            for name in rule.names:
                _add(lib, context, name, rule)
        _checked(lib.seccomp_export_bpf(context, descriptor), "seccomp_export_bpf")
        os.lseek(descriptor, 0, os.SEEK_SET)
        with open(descriptor, "rb", closefd=False) as file:
            translated = file.read()
        allowed = {name for rule in parsed.syscalls if rule.action == "SCMP_ACT_ALLOW" for name in rule.names}
        return base64.b64encode(newer_calls(allowed) + translated).decode()
    finally:
        os.close(descriptor)
        lib.seccomp_release(context)


def newer_calls(allowed: Collection[str]) -> bytes:
    """Return the instructions for calls after `LAST_OLD_CALL`: allowed ones pass, others fail with ENOSYS."""
    numbers = sorted(number for name, number in NEWER_CALLS.items() if name in allowed)
    program_offset = len(numbers) + 2  # distance from the third instruction to the program that follows
    steps = [(_LOAD, 0, 0, 0), (_IF_GREATER, 0, program_offset + 1, LAST_OLD_CALL)]
    steps += [(_IF_GREATER_EQUAL, program_offset, 0, FIRST_PRIVATE_CALL)]
    steps += [(_IF_EQUAL, len(numbers) - at, 0, number) for at, number in enumerate(numbers)]
    steps += [(_RETURN, 0, 0, _action("SCMP_ACT_ERRNO", _ENOSYS)), (_RETURN, 0, 0, _action("SCMP_ACT_ALLOW", 0))]
    return b"".join(_STEP.pack(*step) for step in steps)


def _add(lib: ctypes.CDLL, context: ctypes.c_void_p, name: str, rule: _Rule) -> None:
    number = lib.seccomp_syscall_resolve_name(name.encode())
    if number == -1:  # __NR_SCMP_ERROR: this libseccomp does not know the call, and the profile's default applies
        return
    comparisons = _comparisons(rule.args)
    code = lib.seccomp_rule_add_array(
        context,
        ctypes.c_uint32(_action(rule.action, rule.errnoRet)),
        number,
        ctypes.c_uint(len(rule.args)),
        comparisons,
    )
    _checked(code, f"rule for {name}")


def _comparisons(arguments: Sequence[Mapping[str, Any]]) -> "ctypes.Array[_Comparison]":
    comparisons = (_Comparison * len(arguments))()
    for comparison, argument in zip(comparisons, arguments, strict=True):
        comparison.arg, comparison.op = argument["index"], _COMPARISONS[argument["op"]]
        comparison.a, comparison.b = argument["value"], argument.get("valueTwo", 0)
    return comparisons


def _action(name: str, errno: int) -> int:
    return _ACTIONS[name] | (errno if name == "SCMP_ACT_ERRNO" else 0)


def _checked(code: int, subject: str) -> None:
    if code != 0:
        raise _failed(subject, code)


def _failed(subject: str, code: int) -> RuntimeFailedError:
    return RuntimeFailedError(
        "cannot translate the seccomp profile", where=subject, why=os.strerror(-code) if code else ""
    )
