"""Fills a new volume with what the image has at the mount point: files, owners and modes, as Docker does.

The copy is made in a temporary folder inside the volume, synced, and then moved up, so a kill never leaves half of it.
A marker file beside the volume records the progress for the next start. Another container may already use the volume
and change anything in it, so all paths are opened from the volume's root without following links.
"""

import contextlib
import errno
import os
import stat
from collections.abc import Callable
from contextlib import AbstractContextManager
from pathlib import Path

from zlayer.base import folder_passes
from zlayer.base.files import remove_quietly, write_atomically
from zlayer.base.volume_paths import FOLDER, NEW_FILE, open_entry, open_folder, open_path, remove_entry
from zlayer.errors import VolumeRefusedError
from zlayer.native import sync_file_system
from zlayer.node.images import ImageEntry

TEMPORARY = folder_passes.TEMPORARY
COPYING, WHOLE = b"copying\n", b"whole\n"
CHUNK = 1 << 26  # bytes per sendfile(2) call
Owner = tuple[int, int]


def fill_volume(volume: Path, source: ImageEntry | None, user: Callable[[], Owner] | None, first_id: int = 0) -> None:
    """Copy the image's folder `source` into `volume` if that is empty; complete or undo an interrupted copy.

    A volume with data is left unchanged. A folder that belongs to root in the image is given to `user`, so that the
    service can write there; None: the volume keeps its owner and mode. `first_id`: the root of the container's user
    namespace, whose files have shifted owners. Raises VolumeRefusedError when the copy does not fit, OSError.
    """
    marker, progress = _marker_path(volume), _read_marker(volume)
    with open_folder(volume) as root:
        if progress and progress != WHOLE:
            remove_entry(TEMPORARY, root)
        if progress != WHOLE and not _names(root) and source is not None:
            write_atomically(marker, COPYING)
            _copy(root, source, volume, first_id)
            write_atomically(marker, WHOLE)
            progress = WHOLE
        if progress == WHOLE:
            _move_up(root, user)
        remove_quietly(marker)


def mark_unfilled(volume: Path) -> None:
    """Write the marker before a volume is created that is filled only once, even if it is emptied later. Raises
    OSError."""
    write_atomically(_marker_path(volume), COPYING)


def is_fill_unfinished(volume: Path) -> bool:
    """Whether filling the volume was interrupted."""
    return _marker_path(volume).exists()


def clear_fill_marker(volume: Path) -> None:
    """Delete the marker: the volume's content was replaced."""
    remove_quietly(_marker_path(volume))


def _read_marker(volume: Path) -> bytes:
    marker = _marker_path(volume)
    return marker.read_bytes() if marker.exists() else b""


def _marker_path(volume: Path) -> Path:
    return volume.with_name(f".{volume.name}.filling")


def _copy(root: int, source: ImageEntry, volume: Path, first_id: int) -> None:
    os.mkdir(TEMPORARY, 0o700, dir_fd=root)
    try:
        with open_entry(TEMPORARY, FOLDER, root) as temporary:
            if _Copier(temporary, first_id).copy(source):
                sync_file_system(temporary)
    except OSError as exc:
        remove_entry(TEMPORARY, root)
        remove_quietly(_marker_path(volume))
        if exc.errno not in (errno.ENOSPC, errno.EDQUOT):
            raise
        raise VolumeRefusedError(
            f"the volume {volume.name} is too small for what the image has in {source.path}",
            where=str(volume),
            why=exc.strerror or "",
            fix="increase its size, or free space on that disk",
        ) from exc


def _move_up(root: int, user: Callable[[], Owner] | None) -> None:
    """Move the temporary folder's entries, owner and mode to the volume's root. Can be repeated."""
    with contextlib.ExitStack() as stack:
        try:
            temporary = stack.enter_context(open_entry(TEMPORARY, FOLDER, root))
        except (FileNotFoundError, NotADirectoryError):
            return  # an earlier process moved all files, and was killed before it removed the marker
        for name in _names(temporary):
            # If a container that shares the volume has written the file, keep its version
            if not _exists_in(name, root):
                os.rename(name, name, src_dir_fd=temporary, dst_dir_fd=root)
        if user is not None:
            status = os.fstat(temporary)
            owner = (status.st_uid, status.st_gid)
            os.fchown(root, *(user() if owner == (0, 0) else owner))
            copy_attributes(temporary, root, status)
        remove_entry(TEMPORARY, root)


def _names(folder: int) -> list[str]:
    return os.listdir(folder)


def _exists_in(name: str, folder: int) -> bool:
    try:
        os.lstat(name, dir_fd=folder)
    except FileNotFoundError:
        return False
    return True


class _Copier:
    """Copies a folder of the image into an open folder."""

    def __init__(self, target: int, first_id: int) -> None:
        self._target = target
        self._first_id = first_id
        # By device and inode: the first copied path of files with several hard links
        self._linked: dict[tuple[int, int], str] = {}

    def copy(self, source: ImageEntry) -> int:
        """Copy the tree, and return the number of entries. Raises OSError."""
        count = 0
        folders: list[tuple[ImageEntry, str]] = [(source, ".")]
        for folder, path in folders:  # the list grows during the loop: a tree may be deeper than Python's stack allows
            with self._open(path) as target:
                for entry in folder.entries():
                    name = entry.name
                    inner = f"{path}/{name}"
                    if entry.is_folder:
                        os.mkdir(name, 0o700, dir_fd=target)
                        folders.append((entry, inner))
                    else:
                        self._copy_entry(entry.place, name, target, inner)
                    count += 1
        # Set the folders' times at the end, because writing into a folder changes them
        for folder, path in reversed(folders):
            with self._open(path) as target:
                status = folder.place.lstat()
                os.fchown(target, *self._owner(status))
                copy_attributes(folder.place, target, status)
        return count

    def _owner(self, status: os.stat_result) -> Owner:
        uid, gid = (one - self._first_id if one >= self._first_id else one for one in (status.st_uid, status.st_gid))
        return uid, gid

    def _open(self, path: str) -> AbstractContextManager[int]:
        return open_path(self._target, path.split("/")[1:])

    def _copy_entry(self, source: Path, name: str, folder: int, path: str) -> None:
        status = source.lstat()
        if status.st_nlink > 1 and not stat.S_ISDIR(status.st_mode):
            first = self._linked.setdefault((status.st_dev, status.st_ino), path)
            if first != path:
                with self._open(first.rpartition("/")[0]) as other:
                    os.link(first.rpartition("/")[2], name, src_dir_fd=other, dst_dir_fd=folder, follow_symlinks=False)
                return
        if stat.S_ISLNK(status.st_mode):
            os.symlink(source.readlink(), name, dir_fd=folder)
            os.chown(name, *self._owner(status), dir_fd=folder, follow_symlinks=False)
            os.utime(name, ns=_times(status), dir_fd=folder, follow_symlinks=False)
        elif stat.S_ISREG(status.st_mode):
            with open_entry(name, NEW_FILE, folder) as written:
                copy_content(source, written, status.st_size)
                os.fchown(written, *self._owner(status))
                copy_attributes(source, written, status)
        elif stat.S_ISFIFO(status.st_mode):
            os.mkfifo(name, 0o600, dir_fd=folder)
            with open_entry(name, os.O_RDONLY, folder) as fifo:
                os.fchown(fifo, *self._owner(status))
                os.fchmod(fifo, stat.S_IMODE(status.st_mode))


def copy_content(source: Path, target: int, size: int) -> None:
    """Copy the data, and keep holes as holes."""
    origin = os.open(source, os.O_RDONLY | os.O_NOFOLLOW | os.O_CLOEXEC)
    try:
        at = 0
        while at < size:
            try:
                begin = os.lseek(origin, at, os.SEEK_DATA)
            except OSError as exc:
                if exc.errno == errno.ENXIO:  # a hole up to the end of the file
                    break
                raise
            end = os.lseek(origin, begin, os.SEEK_HOLE)
            os.lseek(origin, begin, os.SEEK_SET)
            os.lseek(target, begin, os.SEEK_SET)
            while begin < end:
                copied = os.sendfile(target, origin, None, min(CHUNK, end - begin))
                if copied == 0:
                    raise OSError(errno.EIO, "the file was truncated during the copy", str(source))
                begin += copied
            at = end
        os.ftruncate(target, size)
    finally:
        os.close(origin)


def copy_attributes(source: Path | int, target: int, status: os.stat_result) -> None:
    """Copy mode, times and extended attributes. Call it after the owner is set, since chown(2) clears some of them."""
    os.fchmod(target, stat.S_IMODE(status.st_mode))
    for name in os.listxattr(source):
        if not name.startswith(("trusted.", "security.selinux")):
            try:
                os.setxattr(target, name, os.getxattr(source, name))
            except OSError as exc:
                # The volume's file system does not support this attribute
                if exc.errno not in (errno.ENOTSUP, errno.EPERM):
                    raise
    os.utime(target, ns=_times(status))


def _times(status: os.stat_result) -> tuple[int, int]:
    return status.st_atime_ns, status.st_mtime_ns
