"""The compiled seccomp profile, as the kernel executes it."""

import base64
import struct

from zlayer.node.runtime.bundle.accounts import Account
from zlayer.node.runtime.bundle.oci_config import HostFacts, build_config
from zlayer.node.runtime.bundle.seccomp import default_profile
from zlayer.node.runtime.bundle.seccomp_program import ANNOTATION, LIBRARY, library, program_of
from zlayer.node.runtime.protocol import ContainerSpec

ALLOW, ENOSYS_ERROR, EPERM_ERROR = 0x7FFF0000, 0x00050000 | 38, 0x00050000 | 1
NATIVE = {"x86_64": 0xC000003E, "aarch64": 0xC00000B7}
LOAD, JUMP_EQUAL, JUMP_GREATER, JUMP_GREATER_EQUAL, JUMP_SET, AND, RETURN = 0x20, 0x15, 0x25, 0x35, 0x45, 0x54, 0x06


def answer(program, number, *arguments, architecture=NATIVE["x86_64"]):
    """Return what the kernel would answer: an interpreter for the classic BPF instructions that libseccomp uses
    (linux/filter.h)."""
    words = [architecture, 0, 0, *(part for value in (*arguments, *[0] * (6 - len(arguments)))
                                   for part in (value & 0xFFFFFFFF, value >> 32))]  # fmt: skip
    data = struct.pack("=I", number) + struct.pack(f"={len(words)}I", *words)
    steps = list(struct.iter_unpack("=HBBI", program))
    at = accumulator = 0
    while True:
        code, yes, no, value = steps[at]
        at += 1
        match code:
            case 0x20:
                (accumulator,) = struct.unpack_from("=I", data, value)
            case 0x54:
                accumulator &= value
            case 0x05:
                at += value
            case 0x15 | 0x25 | 0x35 | 0x45:
                is_so = {
                    JUMP_EQUAL: accumulator == value,
                    JUMP_GREATER: accumulator > value,
                    JUMP_GREATER_EQUAL: accumulator >= value,
                    JUMP_SET: bool(accumulator & value),
                }[code]
                at += yes if is_so else no
            case 0x06:
                return value
            case _:
                raise AssertionError(f"instruction {code:#x}")


def test_the_program_answers_as_the_profile_says():
    assert library() is not None, f"{LIBRARY} is missing: apt-get install libseccomp2"
    program = base64.b64decode(program_of(default_profile("x86_64")))
    read, clone, unshare, clone3, socket, personality, bpf = 0, 56, 272, 435, 41, 135, 321
    assert answer(program, read) == ALLOW
    assert answer(program, unshare) == answer(program, bpf) == EPERM_ERROR
    assert answer(program, clone3) == ENOSYS_ERROR
    assert answer(program, clone, 0x11) == ALLOW
    assert answer(program, clone, 0x10000000 | 0x11) == EPERM_ERROR  # would create a user namespace
    assert answer(program, socket, 2) == ALLOW
    assert answer(program, socket, 40) == EPERM_ERROR
    assert answer(program, personality, 8) == ALLOW
    assert answer(program, personality, 0x0040000) == EPERM_ERROR
    # A call of another architecture: killed
    assert answer(program, read, architecture=0x40000028) & 0xFFFF0000 in (0, 0x80000000)


def test_only_sockets_for_ciphers_and_to_the_hypervisor_are_denied():
    program, socket = base64.b64decode(program_of(default_profile("x86_64"))), 41
    assert [family for family in range(46) if answer(program, socket, family) != ALLOW] == [38, 40]
    # The kernel ignores the high half of the argument
    assert {answer(program, socket, 1 << 32 | family) for family in (38, 40)} == {EPERM_ERROR}


def test_calls_that_are_newer_than_the_profile_look_like_an_older_kernel():
    """After ENOSYS, programs use older system calls; after EPERM they would fail."""
    program = base64.b64decode(program_of(default_profile("x86_64")))
    mseal, lsm_set_self_attr, no_call = 462, 460, 999
    assert [answer(program, number) for number in (mseal, lsm_set_self_attr, no_call)] == [
        ALLOW,
        ENOSYS_ERROR,
        ENOSYS_ERROR,
    ]
    assert answer(program, 0x40000000) & 0xFFFF0000 in (0, 0x80000000)  # x32 call: killed


def test_an_added_capability_brings_its_calls():
    settime, mount, unshare, clone3 = 227, 165, 272, 435
    plain = base64.b64decode(program_of(default_profile("x86_64")))
    clock = base64.b64decode(program_of(default_profile("x86_64", {"CAP_SYS_TIME"})))
    admin = base64.b64decode(program_of(default_profile("x86_64", {"CAP_SYS_ADMIN", "CAP_CHOWN"})))
    assert [answer(program, settime) for program in (plain, clock, admin)] == [EPERM_ERROR, ALLOW, EPERM_ERROR]
    assert answer(clock, mount) == EPERM_ERROR
    assert [answer(admin, number) for number in (mount, unshare, clone3)] == [ALLOW] * 3


def test_a_privileged_container_has_no_program():
    facts = HostFacts("/zt", True, True, 1024, 0, 1, default_profile("x86_64"), "AAAA")
    for privileged in (False, True):
        spec = ContainerSpec(id="zl-0", layers=(), argv=("x",), log_path="/x", privileged=privileged)
        assert (ANNOTATION in build_config(spec, Account(0, 0), facts)["annotations"]) is not privileged
