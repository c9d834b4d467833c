"""Puts restored files into a host folder, which others may use meanwhile. All functions block, and raise OSError.

The folder is never renamed, and none of its files is deleted. The restored files wait in a subfolder, on the folder's
own disk, and then move to their places. A file that one of them replaces moves to the subfolder with the former files.
"""

import contextlib
import os
import stat
from collections.abc import Iterator
from pathlib import Path

from zlayer.base.volume_paths import FOLDER, open_entry, open_folder, open_path, remove_entry
from zlayer.native import sync_file_system
from zlayer.node.agent.data.dumps_core import has_database
from zlayer.node.agent.data.local_copy import LocalCopy
from zlayer.node.agent.data.volume_files import scan_folder
from zlayer.node.agent.volumes.folder_content import NOT_OF_USERS
from zlayer.node.agent.volumes.initial_content import CHUNK, TEMPORARY, copy_attributes

STAGED = "files"  # in the staging folder
_JOURNALS = ("-wal", "-shm", "-journal")  # SQLite would apply those of a later time to a restored database


def _list_entries(folder: int) -> dict[str, bool]:
    """Return the entries of users, and whether each is a folder."""
    entries = scan_folder(folder).items()
    return {name: kind for name, kind in entries if not name.startswith(NOT_OF_USERS)}


def open_staging(folder: Path) -> int:
    """Create an empty staging folder, and return its descriptor, which the caller closes."""
    with open_folder(folder) as root:
        remove_entry(TEMPORARY, root)
        os.mkdir(TEMPORARY, 0o700, dir_fd=root)
        with open_entry(TEMPORARY, FOLDER, root) as staging:
            return os.dup(staging)


def make_staged(staging: int) -> int:
    """Create the subfolder for the restored files, and return its descriptor, which the caller closes."""
    os.mkdir(STAGED, 0o700, dir_fd=staging)
    with open_entry(STAGED, FOLDER, staging) as staged:
        return os.dup(staged)


def name_staged(staging: int, path: tuple[str, ...]) -> None:
    """Declare the subfolder `path` to be the restored files."""
    with open_path(staging, path[:-1]) as parent:
        os.rename(path[-1], STAGED, src_dir_fd=parent, dst_dir_fd=staging)


def drop_staged(folder: Path) -> None:
    """Remove the staging folder, if there is one."""
    with contextlib.suppress(FileNotFoundError), open_folder(folder) as root:
        remove_entry(TEMPORARY, root)


def remove_files(folder: Path) -> None:
    """Empty a volume whose files have moved to another one."""
    with open_folder(folder) as root:
        for name in _list_entries(root):
            remove_entry(name, root)


def put_all_aside(folder: Path, former: str) -> None:
    """Move a volume's files to its new subfolder `former`, which gets the volume's owner and mode."""
    with open_folder(folder) as root, _make_path(root, (former,)) as aside:
        for name in _list_entries(root):
            os.rename(name, name, src_dir_fd=root, dst_dir_fd=aside)
        status = os.fstat(root)
        os.fchown(aside, status.st_uid, status.st_gid)
        copy_attributes(root, aside, status)


def place_staged(folder: Path, former: str, *, is_exact: bool = False) -> bool:
    """Move the restored files to their places. Return whether the subfolder `former` has got replaced files.

    Other files stay, except with `is_exact`, and in the folder of a database, which must not mix two points in time.
    """
    with open_folder(folder) as root:
        with open_path(root, (TEMPORARY, STAGED)) as staged:
            _merge(staged, root, root, (former,), is_exact=is_exact)
        remove_entry(TEMPORARY, root)
        return former in scan_folder(root)


def _merge(source: int, target: int, root: int, former: tuple[str, ...], *, is_exact: bool) -> None:
    """`former`: the path below `root` that gets the replaced entries of `target`."""
    status, restored, present = os.fstat(source), _list_entries(source), _list_entries(target)
    is_exact = is_exact or has_database(restored)
    journals = {name + suffix for name in restored for suffix in _JOURNALS if not restored[name]}
    for name in present.keys() - restored.keys():
        if is_exact or name in journals:
            _put_aside(name, target, root, former)
    for name, is_folder in restored.items():
        if is_folder and present.get(name):  # stays, since a container may have mounted it
            with open_entry(name, FOLDER, source) as inner_source, open_entry(name, FOLDER, target) as inner_target:
                if os.fstat(inner_target).st_dev == os.fstat(target).st_dev:
                    _merge(inner_source, inner_target, root, (*former, name), is_exact=is_exact)
                else:
                    _merge_into_disk(inner_source, inner_target, former[0], is_exact=is_exact)
        elif name not in present or is_exact or not _is_equal(name, source, target):
            if name in present:
                _put_aside(name, target, root, former)
            os.rename(name, name, src_dir_fd=source, dst_dir_fd=target)
    os.fchown(target, status.st_uid, status.st_gid)
    copy_attributes(source, target, status)


def _merge_into_disk(source: int, disk: int, former: str, *, is_exact: bool) -> None:
    """Like `_merge`, for a subfolder where another disk is mounted, which no rename reaches."""
    remove_entry(TEMPORARY, disk)
    os.mkdir(TEMPORARY, 0o700, dir_fd=disk)
    try:
        with open_entry(TEMPORARY, FOLDER, disk) as copy:
            LocalCopy(path_of(source), path_of(copy), ()).update(since_ns=0)
            sync_file_system(copy)
            _merge(copy, disk, disk, (former,), is_exact=is_exact)
    finally:
        remove_entry(TEMPORARY, disk)
    sync_file_system(disk)


def path_of(descriptor: int) -> Path:
    """Return a path to an open folder that stays valid when the folder is renamed, also for child processes."""
    return Path(f"/proc/{os.getpid()}/fd/{descriptor}")


def _is_equal(name: str, source: int, target: int) -> bool:
    """Return whether both folders have a regular file with the same owner, mode and content."""
    statuses = [os.stat(name, dir_fd=folder, follow_symlinks=False) for folder in (source, target)]
    if len({(one.st_mode, one.st_uid, one.st_gid, one.st_size) for one in statuses}) > 1:
        return False
    if not stat.S_ISREG(statuses[0].st_mode):
        return False
    with open_entry(name, os.O_RDONLY, source) as restored, open_entry(name, os.O_RDONLY, target) as present:
        return all(os.read(restored, CHUNK) == os.read(present, CHUNK) for _ in range(0, statuses[0].st_size, CHUNK))


def _put_aside(name: str, folder: int, root: int, former: tuple[str, ...]) -> None:
    with _make_path(root, former) as aside:
        os.rename(name, name, src_dir_fd=folder, dst_dir_fd=aside)


@contextlib.contextmanager
def _make_path(folder: int, names: tuple[str, ...]) -> Iterator[int]:
    with contextlib.ExitStack() as stack:
        for name in names:
            with contextlib.suppress(FileExistsError):
                os.mkdir(name, 0o700, dir_fd=folder)
            folder = stack.enter_context(open_entry(name, FOLDER, folder))
        yield folder
