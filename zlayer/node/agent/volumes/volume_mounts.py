"""Creates, checks and mounts the folders that a container uses as volumes.

A volume with a size is a file system of its own: a disk image (sparse file) beside the folder, loop-mounted. The image
file appears only when it is complete, and is found by its name, so a kill or reboot loses nothing: the next container
that needs the volume mounts it. It stays mounted until the node is uninstalled or rebooted.
"""

import asyncio
import subprocess
import threading
import time
from collections.abc import Callable, Collection, Iterable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import TypeVar

from zlayer.base.files import make_folder, remove_quietly
from zlayer.base.paths import Paths
from zlayer.base.units import format_exact_size
from zlayer.base.volume_paths import list_volume
from zlayer.errors import ContainerStartError, HostError, VolumeRefusedError
from zlayer.model.storage.disks import DiskRecord
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent.volumes.disk_notes import (
    check_disk,
    forget_empty_start,
    note_disk,
    note_empty_start,
    note_filled,
    note_volume,
    read_empty_start,
)
from zlayer.node.agent.volumes.initial_content import fill_volume, is_fill_unfinished, mark_unfilled
from zlayer.node.images import ImageEntry, look_up, read_text
from zlayer.node.runtime import MAX_ACCOUNTS_BYTES, ContainerSpec, Mount, resolve_account

TOOL_TIMEOUT_S = 120.0  # e2fsck reads all tables of a large file system
RELEASE_S = 3.0  # how long the kernel may keep the loop device after the last container has exited
ENV = {"PATH": "/usr/local/sbin:/usr/sbin:/sbin:/usr/bin:/bin", "LC_ALL": "C"}
MOUNT_OPTIONS = "loop,discard,nosuid,nodev"

T = TypeVar("T")
FindFormer = Callable[[str], ImageEntry | None]  # returns what the replaced replica had at a path

volume_lock = threading.Lock()  # held while a volume is created, mounted or removed: two services may need the same one
_THREADS = ThreadPoolExecutor(16, thread_name_prefix="volumes")


async def run_in_volume_thread(work: Callable[..., T], *given: object) -> T:
    """Run blocking work on volumes and host folders in a separate thread pool.

    Checking a large volume takes minutes, and a folder on a dead file server never answers. Neither may block the event
    loop or the threads of other packages.
    """
    return await asyncio.get_running_loop().run_in_executor(_THREADS, work, *given)


def find_unknown_volumes(paths: Paths, known: Collection[VolumeKey]) -> list[VolumeKey]:
    """Return the volume folders on this node's disk that are not in `known`. Numbered subfolders are included, because
    they may be volumes per replica. Raises OSError."""
    keys: list[VolumeKey] = []
    for volume in sorted(paths.volumes.glob("*/*/")):
        key = (volume.parent.name, volume.name)
        if key in known or volume.name.startswith("."):
            continue
        numbers = [place.name for place in volume.iterdir() if place.name.isdecimal() and place.is_dir()]
        keys += [key, *((*key, number) for number in sorted(numbers))]
    return keys


def check_volumes(mounts: Iterable[Mount], paths: Paths) -> None:
    """Raise the error that `make_volumes` would raise for these mounts now, without creating anything. Usually
    quick, but call it by `run_in_volume_thread`. Raises VolumeRefusedError, DiskMissingError (a retry may succeed),
    HostError."""
    mounts = tuple(mounts)
    _find_disks(mounts, paths)
    for mount in mounts:
        if mount.source is None:
            continue
        try:
            if mount.source.is_relative_to(paths.volumes):
                _check_size(mount.source, disk_image_path(mount.source), mount.size_bytes)
            elif not mount.source.is_relative_to(paths.agent):
                _check_folder(mount.source)
        except OSError as exc:
            raise HostError("cannot check a volume", where=str(mount.source), why=exc.strerror or str(exc)) from exc


def make_volumes(
    spec: ContainerSpec, paths: Paths, find_former: FindFormer | None = None, left_for: Collection[Path] = ()
) -> tuple[str, ...]:
    """Create, mount and fill the volumes of a container. Return the mount points of new volumes that only the image
    declares. With `find_former`, an empty named volume starts with the files of the replaced replica; that of a
    `source` only if it is in `left_for`.

    Raises ContainerStartError when a host folder is missing, a volume cannot have its size, or the image's content does
    not fit; HostError when the disk reports an error.
    """
    notes = _find_disks(spec.mounts, paths)
    new_targets = []
    for mount in spec.mounts:
        if mount.source is None:
            continue
        try:
            if mount.source.is_relative_to(paths.volumes):
                make_folder(mount.source, mode=0o755)
                with volume_lock:
                    mount_disk(mount.source, mount.size_bytes)
                    if not (mount.read_only or list_volume(mount.source)):
                        note_empty_start(mount.source, paths.disks)
                    is_wanted = mount.is_filled or (find_former is not None and mount.source in left_for)
                    if is_wanted and (is_fill_unfinished(mount.source) or not list_volume(mount.source)):
                        keeps_owner = mount.read_only and _has_owner(mount.source, paths)
                        _fill_from_image(mount, spec, find_former, keeps_owner=keeps_owner)
            elif not mount.source.is_relative_to(paths.agent):
                _check_folder(mount.source)
            elif is_fill_unfinished(mount.source) or not mount.source.exists():
                make_folder(mount.source.parent)
                mark_unfilled(mount.source)
                make_folder(mount.source, mode=0o755)
                _fill_from_image(mount, spec)
                new_targets.append(mount.target)
        except OSError as exc:
            raise HostError("cannot create a volume", where=str(mount.source), why=exc.strerror or str(exc)) from exc
    with volume_lock:
        for note in notes:  # now that the folders exist: a folder that is missing later was lost
            note_disk(note, paths.disks)
    for mount in spec.mounts:
        if mount.source is not None and mount.size_bytes is not None:
            _note_volume(mount.source, paths)
    return tuple(new_targets)


def find_empty_start(folder: Path, paths: Paths, known: str) -> str:
    """See `FindEmptyStart`. Raises OSError."""
    with volume_lock:
        is_open = folder.is_mount() if disk_image_path(folder).exists() else folder.is_dir()
        has_files = is_open and bool(list_volume(folder))
        if is_open and not has_files:  # they were deleted since the last start
            note_empty_start(folder, paths.disks)
        start = read_empty_start(folder, paths.disks)
        if has_files and start == known:
            note_filled(folder, paths.disks)
        return start


def remember_volume(folder: Path, paths: Paths) -> None:
    """Note that a named volume has got data, so that no replica starts without it. Does nothing if there is no such
    volume. Raises OSError."""
    forget_empty_start(folder, paths.disks)
    _note_volume(folder, paths)


def _note_volume(folder: Path, paths: Paths) -> None:
    with volume_lock:
        has_image = disk_image_path(folder).exists()
        if folder.is_relative_to(paths.volumes) and (has_image or folder.exists()):
            note_volume(folder, paths.disks, has_image=has_image)


def _has_owner(folder: Path, paths: Paths) -> bool:
    """Return whether an empty volume has got its owner. Until then, it gets that of the first image, as with Docker."""
    return folder.stat().st_uid != 0 or bool(read_empty_start(folder, paths.disks))


def _fill_from_image(
    mount: Mount, spec: ContainerSpec, find_former: FindFormer | None = None, *, keeps_owner: bool = False
) -> None:
    """Fill the volume with what the image, or the replaced replica, has at the mount point."""

    def user() -> tuple[int, int]:
        if not mount.is_own:
            return 0, 0
        texts = (read_text(spec.layers, path, MAX_ACCOUNTS_BYTES) for path in ("/etc/passwd", "/etc/group"))
        account = resolve_account(spec.user, *texts)
        return account.uid, account.gid

    assert mount.source is not None  # noqa: S101 - narrowing
    entry = look_up(spec.layers, mount.target)[1] if find_former is None else find_former(mount.target)
    source = entry if entry is not None and entry.is_folder else None
    fill_volume(mount.source, source, None if keeps_owner else user, spec.first_user_id or 0)


def _find_disks(mounts: Iterable[Mount], paths: Paths) -> list[DiskRecord]:
    """Return which disk holds each mounted folder; folders of the agent are skipped. Raises DiskMissingError,
    HostError."""
    notes = []
    try:
        for mount in mounts:
            if mount.source is not None and not mount.source.is_relative_to(paths.agent):
                folder = _folder_on_disk(mount.source, paths)
                is_volume = folder == mount.source and folder.is_relative_to(paths.volumes)
                notes.append(check_disk(folder, paths.disks, read_only=mount.read_only, is_volume=is_volume))
    except OSError as exc:
        raise HostError("cannot check a disk", where=str(exc.filename or ""), why=exc.strerror or str(exc)) from exc
    return notes


def _folder_on_disk(folder: Path, paths: Paths) -> Path:
    """Return the folder whose disk counts: a volume with a disk image is a mount itself, so its parent counts."""
    return folder.parent if folder.is_relative_to(paths.volumes) and disk_image_path(folder).exists() else folder


def _check_folder(folder: Path) -> None:
    """Raise VolumeRefusedError if the host folder does not exist."""
    if not folder.is_dir():
        raise VolumeRefusedError(
            f"the folder {folder} does not exist", fix="create it on the node, or use a named volume"
        )


def disk_image_path(folder: Path) -> Path:
    """Return the path of the volume's disk image."""
    return folder.with_name(f".{folder.name}.ext4")


def _check_size(folder: Path, disk: Path, size_bytes: int | None) -> None:
    """Raise VolumeRefusedError if the volume cannot have this size."""
    if size_bytes is None:
        return
    if disk.exists():
        now_bytes = disk.stat().st_size
        if size_bytes < now_bytes:
            raise VolumeRefusedError(
                f"the volume {folder.name} cannot shrink",
                where=str(folder),
                why=f"its size is {format_exact_size(now_bytes)}, and the file says {format_exact_size(size_bytes)}",
                fix="declare its present size, or use another name",
            )
    elif folder.exists() and list_volume(folder):
        raise VolumeRefusedError(
            f"the volume {folder.name} cannot be given a size",
            where=str(folder),
            why="it was created without one and has data",
            fix="omit `size`, or use another name and copy the data there",
        )


def mount_disk(folder: Path, size_bytes: int | None) -> None:
    """Mount the volume's disk image, creating or enlarging it for `size_bytes`. Does nothing for a volume without a
    size. The caller holds `volume_lock`.

    Raises VolumeRefusedError, ContainerStartError, HostError, OSError.
    """
    disk = disk_image_path(folder)
    _check_size(folder, disk, size_bytes)
    if not disk.exists():
        if size_bytes is None:
            return
        make_disk(disk, size_bytes)
    now_bytes = disk.stat().st_size
    wanted_bytes = now_bytes if size_bytes is None else size_bytes
    if wanted_bytes > now_bytes or growing_marker(disk).exists():
        _grow(folder, disk, wanted_bytes)
    if not folder.is_mount():
        run_tool("mount", "-o", MOUNT_OPTIONS, str(disk), str(folder))


def make_disk(disk: Path, size_bytes: int) -> None:
    """Create an empty ext4 file system in a sparse file. Raises HostError, OSError."""
    partial = disk.with_suffix(".tmp")
    remove_quietly(partial)  # a killed process may have left an unfinished disk image
    with partial.open("xb") as file:
        file.truncate(size_bytes)
    partial.chmod(0o600)
    run_tool("mkfs.ext4", "-q", "-m", "0", "-E", "lazy_itable_init=1,nodiscard", str(partial))
    _remove_lost_and_found(partial)
    partial.replace(disk)


def _remove_lost_and_found(disk: Path) -> None:
    """Remove the folder `lost+found`, which some programs mistake for data. Each e2fsck creates it again. A folder with
    files in it stays."""
    run_tool("debugfs", "-w", "-R", "rmdir lost+found", str(disk))


def growing_marker(disk: Path) -> Path:
    """Return the path of a marker file, which exists while the file system may be smaller than its image."""
    return disk.with_suffix(".growing")


def _grow(folder: Path, disk: Path, size_bytes: int) -> None:
    """Enlarge the file system, unmounted: growing a mounted one needs CAP_SYS_RESOURCE, which nodes in containers
    lack."""
    if folder.is_mount():
        run_tool("umount", str(folder))
    deadline = time.monotonic() + RELEASE_S
    while run_tool("losetup", "-j", str(disk)):  # a container that has just exited may still hold the loop device
        if time.monotonic() > deadline:
            run_tool("mount", "-o", MOUNT_OPTIONS, str(disk), str(folder))
            raise ContainerStartError(
                f"the volume {folder.name} cannot grow now",
                where=str(folder),
                why="another container uses it",
                fix="stop the services that use it, and deploy again",
            )
        time.sleep(0.05)
    run_tool("e2fsck", "-f", "-p", str(disk), ok_codes=(0, 1))
    growing_marker(disk).touch()
    with disk.open("r+b") as file:
        file.truncate(size_bytes)
    run_tool("resize2fs", str(disk))
    _remove_lost_and_found(disk)
    remove_quietly(growing_marker(disk))


def run_tool(*argv: str, ok_codes: tuple[int, ...] = (0,)) -> str:
    """Run a program and return its output. Raises HostError."""
    try:
        result = subprocess.run(
            argv,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=TOOL_TIMEOUT_S,
            env=ENV,
            start_new_session=True,
            check=False,
        )
    except (FileNotFoundError, subprocess.TimeoutExpired) as exc:
        raise HostError(f"{argv[0]} cannot be run", where=" ".join(argv), why=str(exc), fix="zlayer setup") from exc
    if result.returncode not in ok_codes:
        raise HostError(
            f"{argv[0]} failed", where=" ".join(argv), why=result.stderr.decode(errors="replace").strip()[-500:]
        )
    return result.stdout.decode(errors="replace").strip()
