"""Compares mounted file systems (proc_pid_mountinfo(5)) with planned ones (fstab(5)), without accessing any of them."""

import contextlib
import os
import subprocess
from collections.abc import Sequence
from pathlib import Path

import msgspec

from zlayer.base.files import unescape_mount_path
from zlayer.errors import DiskMissingError

MOUNTS, PLANNED = Path("/proc/self/mountinfo"), Path("/etc/fstab")
WAITS_FOR = "waiting for the disk of"  # earlier releases recognize this error by these words in a replica's message
OVERLAY_FIX = "put the data folder on ext4, XFS or Btrfs: `--data-dir`, or a volume if zlayer runs in a container"
ANSWER_S = 5.0  # a working file server answers within milliseconds
KILL_S = 1.0
# File systems that another program or machine serves. When that one is gone, accessing them blocks.
REMOTE = ("nfs", "cifs", "smb", "9p", "ceph", "fuse", "afs", "lustre", "gfs", "ocfs", "glusterfs", "autofs")


class MountEntry(msgspec.Struct, frozen=True):
    """One mounted file system. `kind` is its type, as in filesystems(5)."""

    place: Path
    kind: str
    is_read_only: bool = False

    @property
    def is_remote(self) -> bool:
        return self.kind.startswith(REMOTE)


def read_mounts(path: Path = MOUNTS) -> tuple[MountEntry, ...]:
    """Return all mounts, in the order of mounting."""
    mounts = []
    for line in path.read_text(errors="surrogateescape").splitlines():
        fields, _, source = line.partition(" - ")
        fields_before, (kind, _, super_options) = fields.split(" "), source.split(" ", 2)
        is_read_only = "ro" in (*fields_before[5].split(","), *super_options.split(","))
        mounts.append(MountEntry(unescape_mount_path(fields_before[4]), kind, is_read_only))
    return tuple(mounts)


def find_mount(path: Path, mounts: Sequence[MountEntry]) -> MountEntry:
    """Return the mount that contains an absolute path without symbolic links: the innermost one, and the last one when
    several have the same mount point."""
    containing = [mount for mount in mounts if path.is_relative_to(mount.place)]
    return max(reversed(containing), key=lambda mount: len(mount.place.parts), default=MountEntry(Path("/"), "rootfs"))


def describe_overlay_folder(folder: Path) -> str:
    """Return why containers cannot write below the folder, if it is on overlayfs: the kernel refuses that as the upper
    layer of another overlay. Empty for other file systems."""
    real = folder.resolve()
    is_overlay = find_mount(real, read_mounts()).kind == "overlay"
    return f"the folder {real} is on overlayfs, which cannot hold the files that containers write" if is_overlay else ""


def find_unmounted_disk(path: Path, mounts: Sequence[MountEntry], table: Path = PLANNED) -> Path | None:
    """Return the mount point of a disk that fstab(5) lists and that would contain `path`, but is not mounted. None: all
    is mounted as listed."""
    mounted = {mount.place for mount in mounts}
    try:
        lines = table.read_text(errors="surrogateescape").splitlines()
    except OSError:
        return None
    for line in lines:
        fields = line.split()
        if len(fields) < 3 or fields[0].startswith("#"):
            continue
        mount_point, options = unescape_mount_path(fields[1]), fields[3].split(",") if len(fields) > 3 else []
        if (
            mount_point.is_absolute()
            and path.is_relative_to(mount_point)
            and mount_point not in mounted
            and "noauto" not in options
        ):
            return mount_point
    return None


def is_disk_missing(before: Path, real: Path, mount: MountEntry) -> bool:
    """Whether the folder `real`, which now lies on the mount `here`, was on a disk mounted at `before` that is missing
    now.

    A folder on another disk that is mounted at the same place, or below it, was moved there on purpose.
    """
    return before != mount.place and before.is_relative_to(mount.place) and real.is_relative_to(before)


def check_fstab_disk(path: Path, mounts: Sequence[MountEntry], table: Path = PLANNED) -> None:
    """Raise DiskMissingError for an empty or missing folder for which fstab(5) lists a disk that is not mounted."""
    planned = find_unmounted_disk(path, mounts, table)
    if planned is not None and not (path.is_dir() and any(path.iterdir())):
        raise disk_missing_error(path, f"{table} has a disk for {planned}, where none is mounted", f"mount {planned}")


def check_file_server(path: Path, mounts: Sequence[MountEntry]) -> None:
    """Raise DiskMissingError when the file server behind `path` does not answer. Does nothing when no remote file
    system is mounted.

    A child process accesses the path, because a thread that waits for a file server cannot be stopped.
    """
    if not any(mount.is_remote for mount in mounts):
        return
    child = subprocess.Popen(
        ["stat", "-L", "--", os.fspath(path)],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.DEVNULL,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        child.wait(ANSWER_S)
    except subprocess.TimeoutExpired as exc:
        child.kill()
        # the process may hang even after SIGKILL; then it is reaped when the next Popen starts
        with contextlib.suppress(subprocess.TimeoutExpired):
            child.wait(KILL_S)
        why, fix = f"its file server did not answer within {ANSWER_S:g} s", "check that file server, or unmount it"
        raise disk_missing_error(path, why, fix) from exc


def disk_missing_error(folder: Path, why: str, fix: str) -> DiskMissingError:
    """Return the error for a folder whose disk is missing."""
    return DiskMissingError(f"{WAITS_FOR} {folder}", why=why, fix=fix)
