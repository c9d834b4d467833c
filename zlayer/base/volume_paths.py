"""Opens paths inside volumes. No other module may (`tools/volume_paths.py` checks it).

A container decides what a volume contains, and zlayer runs as root of the machine. So each entry is opened below the
descriptor of its folder, and no link is followed. All functions block, and raise OSError.
"""

import contextlib
import os
import shutil
from collections.abc import Iterable, Iterator
from pathlib import Path

FOLDER = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW | os.O_CLOEXEC
FILE = os.O_NOFOLLOW | os.O_NONBLOCK | os.O_CLOEXEC  # a container may have replaced the file by a pipe
NEW_FILE = os.O_WRONLY | os.O_CREAT | os.O_EXCL
_OPEN_TREE, _MOUNT_SETATTR = 428, 442  # system calls; their numbers are the same on all architectures
_OPEN_TREE_CLONE, _AT_EMPTY_PATH = 0x1, 0x1000
_MOUNT_ATTR_NODEV, _MOUNT_ATTR_NOSYMFOLLOW = 0x4, 0x200000


@contextlib.contextmanager
def open_folder(folder: Path) -> Iterator[int]:
    """Open the top of a volume. Links are followed here: an operator may have moved the volume by one."""
    root = os.open(folder, FOLDER & ~os.O_NOFOLLOW)
    try:
        yield root
    finally:
        os.close(root)


@contextlib.contextmanager
def open_entry(name: str | bytes, flags: int, folder: int) -> Iterator[int]:
    """Open an entry of a folder. A new file gets the mode 0600. Raises ValueError if `name` is a path."""
    descriptor = _open_entry(name, flags, folder)
    try:
        yield descriptor
    finally:
        os.close(descriptor)


def _open_entry(name: str | bytes, flags: int, folder: int) -> int:
    if (encoded := os.fsencode(name)) == b".." or b"/" in encoded:
        raise ValueError("a path leads out of the volume")
    return os.open(name, flags | FILE, 0o600, dir_fd=folder)


@contextlib.contextmanager
def open_path(root: int, names: Iterable[str | bytes]) -> Iterator[int]:
    """Open a folder below `root`, name by name. Raises ValueError for `..`."""
    folder = os.dup(root)
    try:
        for name in names:
            inner = _open_entry(name, FOLDER, folder)
            os.close(folder)
            folder = inner
        yield folder
    finally:
        os.close(folder)


@contextlib.contextmanager
def open_parent(root: int, path: bytes) -> Iterator[tuple[int, bytes]]:
    """Open the folder of `path` below `root`, and yield it with the last part of the path. Raises ValueError for a
    path that leads out of the volume."""
    *parents, last = path.split(b"/")
    if {b"", b".", b".."} & {*parents, last}:
        raise ValueError("the copy of a volume contains an invalid path")
    with open_path(root, parents) as folder:
        yield folder, last


@contextlib.contextmanager
def open_file(root: int, path: bytes, flags: int) -> Iterator[int]:
    """Open a file below `root`. Raises as `open_parent`."""
    with open_parent(root, path) as (folder, name), open_entry(name, flags, folder) as file:
        yield file


def mount_without_links(folder: int) -> int | None:
    """Mount a folder so that the kernel follows no link and opens no device in it, for programs that work by path.

    Return the descriptor of the mount, which is in no namespace and ends when the caller closes it. None: the kernel
    cannot do this, as before Linux 5.14 (mount_setattr(2)).
    """
    import ctypes  # slow to import

    call, word = ctypes.CDLL(None).syscall, ctypes.c_long
    mount = int(call(word(_OPEN_TREE), word(folder), b"", word(_OPEN_TREE_CLONE | _AT_EMPTY_PATH | os.O_CLOEXEC)))
    if mount == -1:
        return None
    flags = (ctypes.c_uint64 * 4)(_MOUNT_ATTR_NODEV | _MOUNT_ATTR_NOSYMFOLLOW)  # struct mount_attr
    if call(word(_MOUNT_SETATTR), word(mount), b"", word(_AT_EMPTY_PATH), flags, word(ctypes.sizeof(flags))) == -1:
        os.close(mount)
        return None
    return mount


def remove_entry(name: str, folder: int) -> None:
    """Remove an entry of any kind, with its content, if it exists."""
    try:
        os.unlink(name, dir_fd=folder)
    except FileNotFoundError:
        return
    except IsADirectoryError:
        shutil.rmtree(name, dir_fd=folder)


def find_folders_with(folder: Path, name: str, *, depth: int) -> Iterator[int]:
    """Yield the folders of a volume that have a file with this name, up to `depth` levels below its root."""
    with open_folder(folder) as root:
        for path, folders, files, descriptor in os.fwalk(".", dir_fd=root):
            if name in files:
                yield descriptor
            if path.count("/") >= depth:
                folders.clear()


def walk_folder(top: int) -> Iterator[str]:
    """Yield the relative paths of all entries below an open folder."""
    for path, folders, files, _ in os.fwalk(".", dir_fd=top):
        yield from (f"{path}/{name}".removeprefix("./") for name in (*folders, *files))


def list_volume(folder: Path) -> list[str]:
    """Return the names at the top of a volume."""
    with open_folder(folder) as root:
        return os.listdir(root)  # noqa: PTH208 - a descriptor


def file_bytes(folder: Path) -> int:
    """Return the sum of the lengths of a volume's files."""
    with open_folder(folder) as root:
        walked = os.fwalk(".", dir_fd=root)
        return sum(os.lstat(name, dir_fd=inner).st_size for _, _, files, inner in walked for name in files)


def used_bytes(folder: Path) -> int:
    """Return the disk space of all entries of a volume."""
    with open_folder(folder) as root:
        return sum(
            os.lstat(name, dir_fd=inner).st_blocks * 512
            for _, folders, files, inner in os.fwalk(".", dir_fd=root)
            for name in (*folders, *files)
        )
