"""Reads and changes files inside volumes, for backups and restores.

A container decides what a volume contains, and this code runs as root of the machine. So every file is opened below
the descriptor of its folder, and no link is followed: a link is copied as a link. All functions block.
"""

import contextlib
import os
import shutil
import stat
from collections.abc import Generator, Iterator, Mapping, Sequence
from functools import partial
from pathlib import Path

import msgspec

from zlayer.agent.data.storage_core import Storage, find_storage
from zlayer.agent.volumes.initial_content import TEMPORARY, copy_attributes
from zlayer.changed_blocks import FILE, FOLDER, open_folder
from zlayer.model.deployment import BackupMethod

SEARCH_DEPTH = 3  # PostgreSQL 18 keeps its files in VOLUME/18/docker
STORAGE_DEPTH = 8  # storage below that counts as ordinary files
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
    is_folder = _scan(folder)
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
        with contextlib.suppress(FileNotFoundError, NotADirectoryError), _opened(name, FOLDER, folder) as inner:
            _search(inner, (*path, name), method, layout)


def create_staging_folder(volume: Path) -> Path:
    """Return a new, empty folder in a volume that no container uses, for `merge_staged`. Raises OSError."""
    with open_folder(volume) as root:
        _remove(TEMPORARY, root)
        os.mkdir(TEMPORARY, 0o700, dir_fd=root)
    return volume / TEMPORARY


def merge_staged(volume: Path, name: str, storage: Sequence[Storage]) -> None:
    """Move the files from the subfolder `name` of the staging folder into the volume, and remove the staging folder.

    They replace entries of the same path, except the server's `storage`. Raises OSError.
    """
    with open_folder(volume) as root:
        with _opened(TEMPORARY, FOLDER, root) as staging, _opened(name, FOLDER, staging) as source:
            _merge(source, root, (), {one.path: one for one in storage})
        _remove(TEMPORARY, root)


def _merge(source: int, target: int, path: tuple[str, ...], storage: Mapping[tuple[str, ...], Storage]) -> None:
    status, present = os.fstat(source), _scan(target)
    for name, is_folder in _scan(source).items():
        if (path in storage and storage[path].has(name)) or (name == TEMPORARY and not path):
            continue
        if is_folder and present.get(name):
            with _opened(name, FOLDER, source) as inner_source, _opened(name, FOLDER, target) as inner_target:
                _merge(inner_source, inner_target, (*path, name), storage)
        elif not _leads_to_storage((*path, name), storage):
            _remove(name, target)
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
    if not _leads_to_storage(path, storage):  # otherwise the folder keeps the owner that the new server needs
        os.fchown(target, status.st_uid, status.st_gid)
        copy_attributes(source, target, status)


def _leads_to_storage(path: tuple[str, ...], storage: Mapping[tuple[str, ...], Storage]) -> bool:
    return any(other[: len(path)] == path for other in storage)


def list_names(volume: Path) -> set[str]:
    """Return the names of files and folders in the upper folders of a volume; none if the volume is missing."""
    with contextlib.suppress(FileNotFoundError), open_folder(volume) as root:
        return {name for _, names in _walk(root, SEARCH_DEPTH) for name in names}
    return set()


def lift_content(folder: Path, name: str) -> None:
    """Move the content of the folder's subfolder `name` up, with the subfolder's owner and attributes. Raises OSError,
    also if `name` is a link."""
    with open_folder(folder) as root:
        os.rename(name, TEMPORARY, src_dir_fd=root, dst_dir_fd=root)  # the content may have an entry `name`, too
        with _opened(TEMPORARY, FOLDER, root) as inner:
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
                    _copy_entry(name, before, after)


@contextlib.contextmanager
def _open_data_folder(volume: Path) -> Iterator[int | None]:
    """Yield the descriptor of PostgreSQL's data folder in a volume; None: the volume has none."""
    with open_folder(volume) as root, contextlib.closing(_walk(root, SEARCH_DEPTH)) as folders:
        yield next((folder for folder, names in folders if {"PG_VERSION", "global"} <= names), None)


def _walk(folder: int, depth: int) -> Generator[tuple[int, set[str]], None, None]:
    """Yield the descriptor and the entries of `folder`, and of its subfolders down to `depth` levels. A descriptor is
    valid until the next one is requested."""
    is_folder = _scan(folder)
    yield folder, set(is_folder)
    for name in sorted(name for name in is_folder if is_folder[name] and depth > 0):
        try:
            inner = os.open(name, FOLDER, dir_fd=folder)
        except (FileNotFoundError, NotADirectoryError):  # a container has removed or replaced the folder meanwhile
            continue
        try:
            yield from _walk(inner, depth - 1)
        finally:
            os.close(inner)


def _scan(folder: int) -> dict[str, bool]:
    """Return for each entry of a folder whether it is a folder."""
    with os.scandir(folder) as entries:
        return {entry.name: entry.is_dir(follow_symlinks=False) for entry in entries}


def _list_subfolder(folder: int, name: str) -> dict[str, bool]:
    with contextlib.suppress(FileNotFoundError, NotADirectoryError), _opened(name, FOLDER, folder) as inner:
        return _scan(inner)
    return {}


def _remove(name: str, folder: int) -> None:
    """Remove an entry of any kind, if it exists."""
    try:
        os.unlink(name, dir_fd=folder)
    except FileNotFoundError:
        return
    except IsADirectoryError:
        shutil.rmtree(name, dir_fd=folder)


def _copy_entry(name: str, source: int, target: int) -> None:
    """Copy a file or link from one folder to another, where a rename replaces the entry with that name. Other kinds of
    entries are skipped."""
    status = os.stat(name, dir_fd=source, follow_symlinks=False)
    _remove(TEMPORARY, target)  # a killed process may have left it
    if stat.S_ISLNK(status.st_mode):
        os.symlink(os.readlink(name, dir_fd=source), TEMPORARY, dir_fd=target)
        os.chown(TEMPORARY, status.st_uid, status.st_gid, dir_fd=target, follow_symlinks=False)
    elif stat.S_ISREG(status.st_mode):
        with (
            _opened(name, os.O_RDONLY | FILE, source) as original,
            _opened(TEMPORARY, os.O_WRONLY | os.O_CREAT | os.O_EXCL | FILE, target) as copy,
        ):
            with open(original, "rb", closefd=False) as reader, open(copy, "wb", closefd=False) as writer:
                shutil.copyfileobj(reader, writer)
            os.fchown(copy, status.st_uid, status.st_gid)
            copy_attributes(original, copy, status)
            os.fsync(copy)
    else:
        return
    os.rename(TEMPORARY, name, src_dir_fd=target, dst_dir_fd=target)


@contextlib.contextmanager
def _opened(name: str, flags: int, folder: int) -> Iterator[int]:
    descriptor = os.open(name, flags, 0o600, dir_fd=folder)
    try:
        yield descriptor
    finally:
        os.close(descriptor)
