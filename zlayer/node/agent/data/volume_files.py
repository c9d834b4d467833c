"""Reads and changes files inside volumes, for backups and restores.

No link is followed (`zlayer.base.volume_paths`): a link is copied as a link. All functions block.
"""

import contextlib
import errno
import fcntl
import math
import os
import stat
import time
from collections.abc import Generator, Iterator, Mapping, Sequence
from fnmatch import fnmatchcase
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from zlayer.base.volume_paths import FOLDER, NEW_FILE, open_entry, open_folder, open_path, remove_entry
from zlayer.model.deployment import BackupMethod
from zlayer.node.agent.data.storage_core import Storage, find_storage
from zlayer.node.agent.volumes.initial_content import CHUNK, TEMPORARY, copy_attributes

SEARCH_DEPTH = 3  # PostgreSQL 18 keeps its files in VOLUME/18/docker
STORAGE_DEPTH = 8  # storage below that counts as ordinary files
FICLONE = 0x40049409  # ioctl_ficlone(2)
SETTINGS_FILES = ("postgresql.conf", "postgresql.auto.conf", "pg_hba.conf", "pg_ident.conf")


class VolumeLayout(msgspec.Struct):
    """What a volume of a database server contains."""

    storage: list[Storage] = []
    has_other_files: bool = False  # outside of the server's folders; hidden files, such as a shell's history, aside


def read_layout(volume: Path, method: BackupMethod) -> VolumeLayout:
    """Return where the server has its files in a volume. Raises OSError."""
    layout = VolumeLayout()
    with open_folder(volume) as root:
        _search(root, (), method, layout)
    return layout


def _search(folder: int, path: tuple[str, ...], method: BackupMethod, layout: VolumeLayout) -> None:
    is_folder = scan_folder(folder)
    folders = [name for name in is_folder if is_folder[name] and name not in (TEMPORARY, "lost+found")]
    storage = find_storage(method, path, is_folder, folders, partial(_list_subfolder, folder))
    if storage is not None:
        layout.storage.append(storage)
        if storage.is_data_folder:
            return
    others = [name for name in is_folder if storage is None or not storage.has(name)]
    layout.has_other_files |= any(not is_folder[name] and not name.startswith(".") for name in others)
    for name in set(folders).intersection(others):
        if len(path) >= STORAGE_DEPTH:
            layout.has_other_files = True
            return
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), open_entry(name, FOLDER, folder) as inner:
            _search(inner, (*path, name), method, layout)


class Entry(NamedTuple):
    """A file, folder or link in a volume."""

    place: tuple[str, ...]  # its path; empty: the volume itself
    status: os.stat_result
    folder: int  # descriptor of its folder, valid until the next entry is requested


def walk_volume(volume: Path, leave_out: Sequence[str]) -> Iterator[Entry]:
    """Yield the volume and its entries, each folder before its content. `leave_out`: patterns of paths, as in
    fnmatch(3). Sockets, and entries that disappear meanwhile, are left out too. Raises OSError, RecursionError."""
    with open_folder(volume) as root:
        yield Entry((), os.fstat(root), root)
        yield from _walk_entries(root, (), [pattern.split("/") for pattern in leave_out])


def _walk_entries(folder: int, path: tuple[str, ...], patterns: Sequence[Sequence[str]]) -> Iterator[Entry]:
    for name in sorted(scan_folder(folder)):
        matching = [pattern[1:] for pattern in patterns if fnmatchcase(name, pattern[0])]
        if not all(matching):
            continue
        with contextlib.ExitStack() as stack:
            try:
                status = os.stat(name, dir_fd=folder, follow_symlinks=False)
                inner = stack.enter_context(open_entry(name, FOLDER, folder)) if stat.S_ISDIR(status.st_mode) else None
            except (FileNotFoundError, NotADirectoryError):
                continue
            if not stat.S_ISSOCK(status.st_mode):
                yield Entry((*path, name), status, folder)
            if inner is not None:
                yield from _walk_entries(inner, (*path, name), matching)


def copy_entry(entry: Entry, root: int, deadline: float) -> bool:
    """Copy an entry to the same path below `root`; of a folder, neither content nor attributes. Return False if the
    entry has disappeared. Raises TimeoutError after the `deadline` (monotonic), OSError."""
    status = entry.status
    if not entry.place:
        return True
    *parents, name = entry.place
    with open_path(root, parents) as target:
        if stat.S_ISDIR(status.st_mode):
            with contextlib.suppress(FileNotFoundError, IsADirectoryError):
                os.unlink(name, dir_fd=target)
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=target)
            return True
        remove_entry(name, target)
        try:
            _copy_as(name, entry, target, deadline)
        except FileNotFoundError:
            return False
    return True


def _copy_as(name: str, entry: Entry, target: int, deadline: float = math.inf) -> None:
    """Copy an entry that is no folder to the new entry `name` of the folder `target`."""
    status = entry.status
    if stat.S_ISREG(status.st_mode):
        with (
            open_entry(entry.place[-1], os.O_RDONLY, entry.folder) as original,
            open_entry(name, NEW_FILE, target) as copy,
        ):
            _copy_content(original, copy, deadline)
            os.fchown(copy, status.st_uid, status.st_gid)
            copy_attributes(original, copy, status)
        return
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(entry.place[-1], dir_fd=entry.folder), name, dir_fd=target)
    else:
        os.mknod(name, status.st_mode, status.st_rdev, dir_fd=target)
        os.chmod(name, stat.S_IMODE(status.st_mode), dir_fd=target)
    os.chown(name, status.st_uid, status.st_gid, dir_fd=target, follow_symlinks=False)
    os.utime(name, ns=(status.st_atime_ns, status.st_mtime_ns), dir_fd=target, follow_symlinks=False)


def _copy_content(source: int, target: int, deadline: float) -> None:
    """Copy a file's data: by a reflink where the file system has them, else without its holes."""
    with contextlib.suppress(OSError):
        fcntl.ioctl(target, FICLONE, source)
        return
    size, at = os.fstat(source).st_size, 0
    while at < size:
        try:
            at = os.lseek(source, at, os.SEEK_DATA)
            end = os.lseek(source, at, os.SEEK_HOLE)
        except OSError as exc:
            if exc.errno != errno.ENXIO:  # a hole up to the end of the file
                raise
            break
        if time.monotonic() > deadline:
            raise TimeoutError
        os.lseek(target, at, os.SEEK_SET)
        at += os.sendfile(target, source, at, min(CHUNK, end - at)) or size  # 0: the file was truncated meanwhile
    os.ftruncate(target, size)


def link_entry(root: int, first: tuple[str, ...], place: tuple[str, ...]) -> None:
    """Make `place` a hard link to `first`, both below `root`. Raises OSError."""
    with open_path(root, first[:-1]) as source, open_path(root, place[:-1]) as target:
        remove_entry(place[-1], target)
        os.link(first[-1], place[-1], src_dir_fd=source, dst_dir_fd=target, follow_symlinks=False)


def remove_place(root: int, place: tuple[str, ...]) -> None:
    """Remove an entry of any kind below `root`, if it exists. Raises OSError."""
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), open_path(root, place[:-1]) as folder:
        remove_entry(place[-1], folder)


def copy_attributes_of(entry: Entry, volume: Path, root: int) -> None:
    """Give the copy of a volume's folder below `root` the owner and attributes of the original. Raises OSError."""
    with (
        contextlib.suppress(FileNotFoundError, NotADirectoryError),
        open_folder(volume) as top,
        open_path(top, entry.place) as source,
        open_path(root, entry.place) as target,
    ):
        os.fchown(target, entry.status.st_uid, entry.status.st_gid)
        copy_attributes(source, target, entry.status)


def create_staging_folder(volume: Path) -> Path:
    """Return a new, empty folder in a volume that no container uses, for `merge_staged`. Raises OSError."""
    with open_folder(volume) as root:
        remove_entry(TEMPORARY, root)
        os.mkdir(TEMPORARY, 0o700, dir_fd=root)
    return volume / TEMPORARY


def merge_staged(volume: Path, name: str, storage: Sequence[Storage]) -> None:
    """Move the files from the subfolder `name` of the staging folder into the volume, and remove the staging folder.

    They replace entries of the same path, except the server's `storage`. Raises OSError.
    """
    with open_folder(volume) as root:
        with open_entry(TEMPORARY, FOLDER, root) as staging, open_entry(name, FOLDER, staging) as source:
            _merge(source, root, (), {one.path: one for one in storage})
        remove_entry(TEMPORARY, root)


def _merge(source: int, target: int, path: tuple[str, ...], storage: Mapping[tuple[str, ...], Storage]) -> None:
    status, present = os.fstat(source), scan_folder(target)
    for name, is_folder in scan_folder(source).items():
        if path in storage and name in storage[path].databases:
            if is_folder:
                _add_missing(source, target, name)
            continue
        if (path in storage and storage[path].has(name)) or (name == TEMPORARY and not path):
            continue
        if is_folder and present.get(name):
            with open_entry(name, FOLDER, source) as inner_source, open_entry(name, FOLDER, target) as inner_target:
                _merge(inner_source, inner_target, (*path, name), storage)
        elif not _leads_to_storage((*path, name), storage):
            remove_entry(name, target)
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
    if not _leads_to_storage(path, storage):  # otherwise the folder keeps the owner that the new server needs
        os.fchown(target, status.st_uid, status.st_gid)
        copy_attributes(source, target, status)


def _add_missing(source: int, target: int, name: str) -> None:
    """Move the entries of a subfolder that the target's subfolder of that name lacks."""
    with open_entry(name, FOLDER, source) as inner_source, open_entry(name, FOLDER, target) as inner_target:
        for entry in scan_folder(inner_source).keys() - scan_folder(inner_target).keys():
            os.rename(entry, entry, src_dir_fd=inner_source, dst_dir_fd=inner_target)


def _leads_to_storage(path: tuple[str, ...], storage: Mapping[tuple[str, ...], Storage]) -> bool:
    return any(other[: len(path)] == path for other in storage)


def list_names(volume: Path, depth: int = SEARCH_DEPTH) -> set[str]:
    """Return the names of files and folders in the upper folders of a volume; none if the volume is missing."""
    with contextlib.suppress(FileNotFoundError), open_folder(volume) as root:
        return {name for _, names in _walk(root, depth) for name in names}
    return set()


def lift_content(folder: Path, name: str) -> None:
    """Move the content of the folder's subfolder `name` up, with the subfolder's owner and attributes. Raises OSError,
    also if `name` is a link."""
    with open_folder(folder) as root:
        os.rename(name, TEMPORARY, src_dir_fd=root, dst_dir_fd=root)  # the content may have an entry `name`, too
        with open_entry(TEMPORARY, FOLDER, root) as inner:
            status = os.fstat(inner)
            for entry in os.listdir(inner):  # noqa: PTH208 - a descriptor
                os.rename(entry, entry, src_dir_fd=inner, dst_dir_fd=root)
            os.rmdir(TEMPORARY, dir_fd=root)
            os.fchown(root, status.st_uid, status.st_gid)
            copy_attributes(inner, root, status)


def copy_settings(source: Path, target: Path) -> None:
    """Copy PostgreSQL's configuration files from the data folder in one volume to that in another. Raises OSError."""
    with _open_data_folder(source) as before, _open_data_folder(target) as after:
        if before is not None and after is not None:
            for name in SETTINGS_FILES:
                with contextlib.suppress(FileNotFoundError):
                    _replace_entry(name, before, after)


@contextlib.contextmanager
def _open_data_folder(volume: Path) -> Iterator[int | None]:
    """Yield the descriptor of PostgreSQL's data folder in a volume; None: the volume has none."""
    with open_folder(volume) as root, contextlib.closing(_walk(root, SEARCH_DEPTH)) as folders:
        yield next((folder for folder, names in folders if {"PG_VERSION", "global"} <= names), None)


def _walk(folder: int, depth: int) -> Generator[tuple[int, set[str]], None, None]:
    """Yield the descriptor and the entries of `folder`, and of its subfolders down to `depth` levels. A descriptor is
    valid until the next one is requested."""
    is_folder = scan_folder(folder)
    yield folder, set(is_folder)
    for name in sorted(name for name in is_folder if is_folder[name] and depth > 0):
        # A container may have removed or replaced the folder meanwhile
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), open_entry(name, FOLDER, folder) as inner:
            yield from _walk(inner, depth - 1)


def scan_folder(folder: int) -> dict[str, bool]:
    """Return for each entry of a folder whether it is a folder."""
    with os.scandir(folder) as entries:
        return {entry.name: entry.is_dir(follow_symlinks=False) for entry in entries}


def _list_subfolder(folder: int, name: str) -> dict[str, bool]:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), open_entry(name, FOLDER, folder) as inner:
        return scan_folder(inner)
    return {}


def _replace_entry(name: str, source: int, target: int) -> None:
    """Copy a file or link from one folder to another, where a rename replaces the entry with that name. Other kinds of
    entries are skipped."""
    status = os.stat(name, dir_fd=source, follow_symlinks=False)
    remove_entry(TEMPORARY, target)  # a killed process may have left it
    if not (stat.S_ISLNK(status.st_mode) or stat.S_ISREG(status.st_mode)):
        return
    _copy_as(TEMPORARY, Entry((name,), status, source), target)
    if stat.S_ISREG(status.st_mode):
        with open_entry(TEMPORARY, os.O_RDONLY, target) as copy:
            os.fsync(copy)
    os.rename(TEMPORARY, name, src_dir_fd=target, dst_dir_fd=target)
