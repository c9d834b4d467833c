"""Checks whether this process has the privileges that a node needs. The user ID does not decide that: root in an
ordinary container lacks them.

The Makefile runs this module with the system's Python before it installs anything, so it imports no other library.
Usage: python3 -m zlayer.base.privileges COMMAND   (the command that the message advises to repeat)
"""

import os
import sys
from pathlib import Path
from typing import NamedTuple

from zlayer.errors import PermissionLackingError

STATUS = Path("/proc/self/status")
CGROUP_ROOT = Path("/sys/fs/cgroup")
CAPABILITIES = {"CAP_SYS_ADMIN": 21, "CAP_NET_ADMIN": 12}  # with their bits, as in capabilities(7)
CONTAINER_MARKS = (Path("/.dockerenv"), Path("/run/.containerenv"))  # Docker and Podman create these files


class MissingPrivileges(NamedTuple):
    """The privileges of a node that this process lacks."""

    user_id: int
    names: tuple[str, ...]
    is_root_enough: bool  # root would get the capabilities: the bounding set has them
    is_in_container: bool

    def __str__(self) -> str:
        *others, last = self.names
        return f"uid {self.user_id} lacks {', '.join(others)}{' and ' if others else ''}{last}"

    def advise(self, command: str) -> str:
        """Return how to run `command` with the privileges."""
        if self.user_id != 0 and self.is_root_enough:
            return f"run {command} as root"
        if self.is_in_container:
            return f"run {command} as root, in a container started by: docker run --privileged --cgroupns=host"
        return (
            f"run {command} as root on the machine itself, or in a container with --privileged --cgroupns=host; in a "
            "systemd unit, remove CapabilityBoundingSet= and ProtectControlGroups="
        )


def find_missing_privileges() -> "MissingPrivileges | None":  # quoted for Debian 11's Python
    """Return what this process lacks to create namespaces, links and control groups. None: nothing."""
    names = _list_missing_capabilities("CapEff")
    # With cgroup v1, the root folder only holds the mount points, and systemd makes it read-only.
    is_v2 = (CGROUP_ROOT / "cgroup.controllers").exists()
    groups = CGROUP_ROOT if is_v2 else CGROUP_ROOT / "pids"
    if groups.exists() and not os.access(groups, os.W_OK, effective_ids=True):
        names.append(f"write access to {CGROUP_ROOT}")
    if not names:
        return None
    return MissingPrivileges(
        user_id=os.geteuid(),
        names=tuple(names),
        is_root_enough=not _list_missing_capabilities("CapBnd"),
        is_in_container=any(mark.exists() for mark in CONTAINER_MARKS),
    )


def check_privileges(command: str) -> None:
    """Raise PermissionLackingError if this process cannot run a node. The advice names `command`."""
    missing = find_missing_privileges()
    if missing is not None:
        raise PermissionLackingError(
            "only root can run a node" if missing.user_id != 0 else "a node needs all privileges of root",
            why=str(missing),
            fix=missing.advise(command),
        )


def read_capability_mask(field: str) -> int:
    """Return one of this process's sets of capabilities, such as `CapEff` (proc_pid_status(5)); 0 without /proc."""
    lines = STATUS.read_text(errors="replace").splitlines() if STATUS.exists() else []
    return next((int(line.split()[1], 16) for line in lines if line.startswith(f"{field}:")), 0)


def _list_missing_capabilities(field: str) -> list[str]:
    mask = read_capability_mask(field)
    return [name for name, bit in CAPABILITIES.items() if not mask >> bit & 1]


if __name__ == "__main__":
    try:
        check_privileges(f"`{' '.join(sys.argv[1:])}`")
    except PermissionLackingError as exc:
        sys.exit(str(exc))
