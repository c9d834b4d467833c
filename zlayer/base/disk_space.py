"""Defines how much of a disk zlayer's own work leaves to the services, and when a disk counts as full."""

import os
from pathlib import Path

import msgspec

RESERVE_SHARE = 1 / 20  # of bytes and of inodes; pushes, proofs and other work of zlayer stop there
MAX_RESERVE_BYTES = 5 << 30
LEAST_FREE_BYTES = 64 << 20  # etcd reserves this much disk space for each segment of its log
LEAST_FREE_SHARE = 1 / 20  # on small disks, where the other limit would always report a full disk
BYTES_PER_INODE = 16 << 10  # the default of mke2fs(8); converts the limits above to inodes
_MIN_LOG_BYTES = 64 << 10


class DiskSpace(msgspec.Struct, frozen=True, kw_only=True):
    """The space of a file system as df(1) shows it: without the blocks that only root may use."""

    total_bytes: int
    free_bytes: int
    total_inodes: int = 0  # 0: the file system has no fixed number, as btrfs
    free_inodes: int = 0

    @property
    def used_bytes(self) -> int:
        return self.total_bytes - self.free_bytes

    @property
    def byte_percent(self) -> int:
        """The used share of the bytes."""
        return round(100 * self.used_bytes / self.total_bytes) if self.total_bytes else 0

    @property
    def inode_percent(self) -> int:
        """The used share of the inodes."""
        return round(100 - 100 * self.free_inodes / self.total_inodes) if self.total_inodes else 0

    @property
    def reserve_bytes(self) -> int:
        return min(int(self.total_bytes * RESERVE_SHARE), MAX_RESERVE_BYTES)

    @property
    def reserve_inodes(self) -> int:
        return min(int(self.total_inodes * RESERVE_SHARE), MAX_RESERVE_BYTES // BYTES_PER_INODE)

    @property
    def usable_bytes(self) -> int:
        """The free bytes above the reserve; negative when the services have used a part of the reserve."""
        return self.free_bytes - self.reserve_bytes

    def describe_shortage(self) -> str:
        """Return what the disk has run out of; empty: it is not full."""
        if self.free_bytes < min(LEAST_FREE_BYTES, self.total_bytes * LEAST_FREE_SHARE):
            return f"{self.free_bytes >> 20} MiB are free"
        if self.free_inodes < min(LEAST_FREE_BYTES // BYTES_PER_INODE, self.total_inodes * LEAST_FREE_SHARE):
            return f"{self.free_inodes} of {self.total_inodes} inodes are free, and each file needs one"
        return ""


def read_disk_space(folder: Path) -> DiskSpace:
    """Return the space of the disk that has the folder, or will have it once it is created. Raises OSError."""
    try:
        status = os.statvfs(folder)
    except FileNotFoundError:
        if folder.parent == folder:
            raise
        return read_disk_space(folder.parent)
    return DiskSpace(
        total_bytes=(status.f_blocks - status.f_bfree + status.f_bavail) * status.f_frsize,
        free_bytes=status.f_bavail * status.f_frsize,
        total_inodes=status.f_files,
        free_inodes=status.f_favail if status.f_files else 0,
    )


def describe_full_disk(folder: Path) -> str:
    """Return a message for users when the disk of `folder` is nearly full, else an empty string. Raises nothing."""
    try:
        shortage = read_disk_space(folder).describe_shortage()
    except OSError:  # the code that needs the folder reports that
        return ""
    return f"the disk of {folder} is full: {shortage}" if shortage else ""


def limit_log_bytes(log: Path, most_bytes: int, share: float) -> int:
    """Return the size at which a log is rotated: `most_bytes`, or this share of a small disk. Raises nothing."""
    try:
        return min(most_bytes, max(_MIN_LOG_BYTES, int(read_disk_space(log.parent).total_bytes * share)))
    except OSError:
        return most_bytes
