"""Checks what this machine and this process can give to a container: devices, capabilities, resource limits,
sysctls."""

import functools
import os
import re
import resource
import stat
from pathlib import Path

from zlayer.base.privileges import read_capability_mask
from zlayer.errors import ContainerStartError
from zlayer.node.runtime.bundle.oci_config import ALL_CAPABILITIES, HostDevice
from zlayer.node.runtime.bundle.sysctls import check_sysctls
from zlayer.node.runtime.protocol import ContainerSpec, DeviceNode

NR_OPEN = Path("/proc/sys/fs/nr_open")
CAP_SYS_RESOURCE = 24  # its bit in capabilities(7)
_BITS = {  # capabilities(7), linux/capability.h
    "CAP_CHOWN": 0,
    "CAP_DAC_OVERRIDE": 1,
    "CAP_DAC_READ_SEARCH": 2,
    "CAP_FOWNER": 3,
    "CAP_FSETID": 4,
    "CAP_KILL": 5,
    "CAP_SETGID": 6,
    "CAP_SETUID": 7,
    "CAP_SETPCAP": 8,
    "CAP_LINUX_IMMUTABLE": 9,
    "CAP_NET_BIND_SERVICE": 10,
    "CAP_NET_BROADCAST": 11,
    "CAP_NET_ADMIN": 12,
    "CAP_NET_RAW": 13,
    "CAP_IPC_LOCK": 14,
    "CAP_IPC_OWNER": 15,
    "CAP_SYS_MODULE": 16,
    "CAP_SYS_RAWIO": 17,
    "CAP_SYS_CHROOT": 18,
    "CAP_SYS_PTRACE": 19,
    "CAP_SYS_PACCT": 20,
    "CAP_SYS_ADMIN": 21,
    "CAP_SYS_BOOT": 22,
    "CAP_SYS_NICE": 23,
    "CAP_SYS_RESOURCE": 24,
    "CAP_SYS_TIME": 25,
    "CAP_SYS_TTY_CONFIG": 26,
    "CAP_MKNOD": 27,
    "CAP_LEASE": 28,
    "CAP_AUDIT_WRITE": 29,
    "CAP_AUDIT_CONTROL": 30,
    "CAP_SETFCAP": 31,
    "CAP_MAC_OVERRIDE": 32,
    "CAP_MAC_ADMIN": 33,
    "CAP_SYSLOG": 34,
    "CAP_WAKE_ALARM": 35,
    "CAP_BLOCK_SUSPEND": 36,
    "CAP_AUDIT_READ": 37,
    "CAP_PERFMON": 38,
    "CAP_BPF": 39,
    "CAP_CHECKPOINT_RESTORE": 40,
}


def check_host(spec: ContainerSpec, where: str) -> None:
    """Raise ContainerStartError for the first thing that this machine cannot provide. Changes nothing."""
    check_rlimits(spec, where)
    lacking = [] if spec.privileged else sorted(set(spec.add_capabilities) & _BITS.keys() - own_capabilities())
    if lacking:
        raise ContainerStartError(
            f"the capability {lacking[0]} cannot be given",
            where=where,
            why="zlayer itself lacks it on this node, or the kernel does not know it",
            fix="remove it from `capabilities`, or grant it to zlayer (CapabilityBoundingSet= in its unit)",
        )
    for device in spec.devices:
        find_host_devices(device, where)
    check_sysctls(spec.sysctls, where)


def has_recursive_ro() -> bool:
    """Return whether the kernel has mount_setattr(2), which makes all file systems below a mount read-only."""
    major, minor = re.findall(r"[0-9]+", os.uname().release)[:2]
    return (int(major), int(minor)) >= (5, 12)


@functools.cache
def own_capabilities() -> frozenset[str]:
    """Return the capabilities that this process can pass on: its bounding set (proc_pid_status(5))."""
    mask = read_capability_mask("CapBnd")
    return frozenset(name for name in ALL_CAPABILITIES if mask >> _BITS[name] & 1)


def find_host_devices(device: DeviceNode, where: str = "") -> tuple[HostDevice, ...]:
    """Return the device as it exists on the host, or all devices below a folder such as /dev/dri. Raises
    ContainerStartError when there is none."""
    path = Path(device.path)
    try:
        found = [path] if not path.is_dir() else sorted(one for one in path.rglob("*") if not one.is_symlink())
        devices = [_read_device(one, device.access) for one in found]
    except OSError as exc:
        raise ContainerStartError(
            f"the device {device.path} does not exist on this node",
            where=where,
            why=exc.strerror or "",
            fix="correct `devices`, load its driver there, or select a node that has it with `placement.node_selector`",
        ) from exc
    nodes = tuple(one for one in devices if one is not None)
    if not nodes:
        what = f"{device.path} {'has no devices' if path.is_dir() else 'is not a device'}"
        raise ContainerStartError(what, where=where, fix="mount a file or folder as a volume")
    return nodes


def _read_device(path: Path, access: str) -> HostDevice | None:
    """Return the device's numbers, mode and group, or None for any other file. Raises OSError."""
    status = path.stat()
    if not (stat.S_ISCHR(status.st_mode) or stat.S_ISBLK(status.st_mode)):
        return None
    kind = "c" if stat.S_ISCHR(status.st_mode) else "b"
    major, minor = os.major(status.st_rdev), os.minor(status.st_rdev)
    return HostDevice(str(path), kind, major, minor, stat.S_IMODE(status.st_mode), access, status.st_gid)


def check_rlimits(spec: ContainerSpec, where: str = "") -> None:
    """Raise ContainerStartError for a hard limit above what this process can grant."""
    for name, (_, hard) in spec.rlimits.items():
        highest, why, alternative = _highest_limit(name)
        if highest >= 0 and (hard < 0 or hard > highest):
            raise ContainerStartError(
                f"the limit {name} cannot be {'unlimited' if hard < 0 else hard}",
                where=where or spec.id,
                why=why,
                fix=f"ask for {highest} at most, or {alternative}",
            )


def _highest_limit(name: str) -> tuple[int, str, str]:
    """Return the highest hard limit that can be granted (negative: no limit), the reason, and how to raise it
    (setrlimit(2))."""
    if not read_capability_mask("CapEff") >> CAP_SYS_RESOURCE & 1:
        own = resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))[1] if _is_known(name) else -1
        why = f"zlayer's own hard limit is {own}, and it has no CAP_SYS_RESOURCE to exceed it"
        return own, why, "raise it for zlayer (LimitNOFILE= and the like in its unit)"
    if name == "nofile":
        most = int(NR_OPEN.read_text())
        return most, f"the kernel allows at most {most}", "raise the node's sysctl fs.nr_open"
    return -1, "", ""


def _is_known(name: str) -> bool:
    return hasattr(resource, f"RLIMIT_{name.upper()}")
