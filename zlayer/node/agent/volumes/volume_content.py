"""Measures, replaces or removes the whole content of a volume that no container uses.

New content is prepared beside the volume and swapped in by one rename, so a kill or a full disk leaves the old content.
A volume with a size gets a new disk image of that size, since the old one may not have space for both.
"""

import contextlib
import os
import subprocess
import time
from collections.abc import Sequence
from itertools import islice
from pathlib import Path

from zlayer.base.files import exchange_paths, make_folder, remove_quietly, remove_tree, sync_folder
from zlayer.base.paths import Paths
from zlayer.base.volume_paths import list_volume, open_folder
from zlayer.errors import ConflictError
from zlayer.model.storage.volumes import VolumeUse
from zlayer.native import sync_file_system
from zlayer.node.agent.volumes.disk_notes import forget_disk
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.initial_content import clear_fill_marker
from zlayer.node.agent.volumes.volume_mounts import (
    ENV,
    MOUNT_OPTIONS,
    disk_image_path,
    growing_marker,
    make_disk,
    mount_disk,
    run_tool,
    volume_lock,
)

MEASURE_S = 5.0  # time for measuring all requested volumes together
MAX_LISTED_FILES = 200


def measure_volumes(folders: Sequence[Path]) -> tuple[VolumeUse, ...]:
    """Return the disk usage of each volume; a volume that could not be measured in time has no `used_bytes`."""
    deadline = time.monotonic() + MEASURE_S
    return tuple(_measure(folder, deadline - time.monotonic()) for folder in folders)


def list_top_files(folder: Path) -> tuple[str, ...]:
    """Return the printable names of the first regular files at the top of a volume. Raises OSError."""
    with open_folder(folder) as root, os.scandir(root) as entries:
        names = (one.name for one in entries if one.is_file(follow_symlinks=False) and one.name.isprintable())
        return tuple(sorted(islice(names, MAX_LISTED_FILES)))


def _measure(folder: Path, within_s: float) -> VolumeUse:
    disk = disk_image_path(folder)
    try:
        if disk.exists():
            size_bytes = disk.stat().st_size
            if not folder.is_mount():
                return VolumeUse(folder=str(folder), used_bytes=disk.stat().st_blocks * 512, size_bytes=size_bytes)
            status = os.statvfs(folder)
            used_bytes = (status.f_blocks - status.f_bfree) * status.f_frsize
            return VolumeUse(folder=str(folder), used_bytes=used_bytes, size_bytes=size_bytes)
        if not folder.exists():
            return VolumeUse(folder=str(folder), used_bytes=0, is_empty=True)
        command = ["du", "--summarize", "--one-file-system", "--dereference-args", "--block-size=1", "--", str(folder)]
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=max(0.0, within_s), env=ENV, check=False
        )  # du exits with 1 when files disappear meanwhile
        is_empty = not has_files(folder)
        return VolumeUse(folder=str(folder), used_bytes=int(result.stdout.split()[0]), is_empty=is_empty)
    except (OSError, subprocess.TimeoutExpired, IndexError, ValueError):
        return VolumeUse(folder=str(folder))


def open_volume(folder: Path) -> bool:
    """Mount the volume if it has a disk image that is not mounted yet. Return False if there is no volume. Raises
    HostError."""
    with volume_lock:
        if disk_image_path(folder).exists():
            make_folder(folder, mode=0o755)
            mount_disk(folder, None)
        return folder.is_dir()


def remove_volume(folder: Path, paths: Paths) -> None:
    """Remove a volume that no container uses, with its data. A missing volume is no error.

    Raises ConflictError when an operator mounted a disk there, HostError, OSError.
    """
    with volume_lock:
        disk = disk_image_path(folder)
        check_no_foreign_disk(folder)
        if folder.is_mount():
            run_tool("umount", str(folder))
        place, removed = folder.resolve(), sibling_folder(folder, "removed")
        if removed.exists():
            remove_tree(removed)
        if place.exists():
            place.rename(removed)  # by one rename: a partly deleted volume would look like a complete one
        for leftover in (disk, growing_marker(disk), exchanged_marker(folder)):
            remove_quietly(leftover)
        if folder.is_symlink():
            folder.unlink()
        clear_fill_marker(folder)
        forget_disk(folder, paths.disks)
    if removed.exists():
        remove_tree(removed)
    remove_empty_parents(folder, paths)


def remove_empty_parents(folder: Path, paths: Paths) -> None:
    """Remove the folders above a removed volume, unless they have others."""
    with contextlib.suppress(OSError):  # the deployment's folder still has other volumes
        for parent in folder.parents:
            if parent in (paths.volumes, paths.image_volumes):
                break
            parent.rmdir()


def exchange_volumes(one: Path, other: Path) -> None:
    """Exchange the data of two volumes that no container uses. Raises ConflictError, HostError, OSError."""
    with volume_lock:
        for folder in (one, other):
            check_no_foreign_disk(folder)
            if folder.is_mount():
                run_tool("umount", str(folder))
        exchange_paths(one.resolve(), other.resolve())
        disks = [disk_image_path(folder) for folder in (one, other)]
        existing = [disk for disk in disks if disk.exists()]
        if len(existing) == len(disks):
            exchange_paths(*disks)
        elif existing:
            existing[0].rename(next(disk for disk in disks if disk != existing[0]))
        for folder in (one, other):
            sync_folder(folder.resolve().parent)


class VolumeReplacement:
    """New content for a volume, prepared beside it. `keep` swaps it in, `drop` discards it. All methods block."""

    def __init__(self, volume: Path, size_bytes: int | None, *, is_replaced: bool) -> None:
        """`size_bytes` None: the volume's present size, if it has one. Raises ConflictError when the volume has data
        and `is_replaced` is False."""
        self._volume = volume
        self._disk = disk_image_path(volume)
        self.folder = sibling_folder(volume, "restored")
        self._new_disk = self.folder.with_name(f"{self.folder.name}.ext4")
        self.drop()  # a killed process may have left an unfinished replacement
        with volume_lock:
            check_no_foreign_disk(volume)
            if self._disk.exists():
                size_bytes = self._disk.stat().st_size if size_bytes is None else size_bytes
                make_folder(volume, mode=0o755)
                mount_disk(volume, None)
            if not is_replaced and volume.is_dir() and list_volume(volume):
                raise ConflictError("the volume already has data", fix="--replace deletes the present data")
            make_folder(self.folder, mode=0o755)
            if size_bytes is not None:
                make_disk(self._new_disk, size_bytes)
                run_tool("mount", "-o", MOUNT_OPTIONS, str(self._new_disk), str(self.folder))

    def keep(self) -> None:
        """Make this the volume's content; from then on it survives a crash. Raises HostError, OSError."""
        with open_folder(self.folder) as root:
            sync_file_system(root)
        with volume_lock:
            if self._new_disk.exists():
                run_tool("umount", str(self.folder))
                if self._volume.is_mount():
                    run_tool("umount", str(self._volume))
                self._new_disk.replace(self._disk)
                sync_folder(self._disk.parent)
                # The volume was a plain folder before: move its old content away
                if self._volume.is_dir() and list_volume(self._volume):
                    exchange_paths(self.folder, self._volume.resolve())
            else:
                place = self._volume.resolve()
                if place.exists():
                    exchange_paths(self.folder, place)
                else:
                    self.folder.rename(place)
                sync_folder(place.parent)
            remove_quietly(growing_marker(self._disk))
            clear_fill_marker(self._volume)
        self.drop()

    def drop(self) -> None:
        """Remove the prepared content, or after `keep` the replaced content. Raises HostError, OSError."""
        if self.folder.is_mount():
            run_tool("umount", str(self.folder))
        remove_quietly(self._new_disk)
        if self.folder.exists():
            remove_tree(self.folder)


def sibling_folder(volume: Path, purpose: str) -> Path:
    """Return a folder beside the volume, on the same disk, even if an operator moved the volume by a link."""
    place = volume.resolve()
    return place.with_name(f".{place.name}.{purpose}")


def exchanged_marker(volume: Path) -> Path:
    """Return the path of a file that each exchange by a copy creates or deletes: the folder's inode stays the same."""
    return volume.with_name(f".{volume.name}.exchanged")


def has_foreign_disk(folder: Path) -> bool:
    """Return whether something other than the volume's own disk image is mounted there."""
    return folder.is_mount() and not disk_image_path(folder).exists()


def occupied_disk_error(folder: Path) -> ConflictError:
    """Return the error for a volume whose files would have to become a former copy, but are on a mounted disk."""
    return ConflictError(
        "another disk is mounted at the volume's folder, and has files",
        why="zlayer cannot keep them as a former copy",
        fix=f"move everything but lost+found out of {folder}, and repeat this",
    )


def check_no_foreign_disk(folder: Path) -> None:
    """Raise ConflictError if something other than the volume's own disk image is mounted there."""
    if has_foreign_disk(folder):
        raise ConflictError(
            "another disk is mounted at the volume's folder",
            where=str(folder),
            fix="manage its files there, or unmount it",
        )
