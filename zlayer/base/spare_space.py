"""Disk space that a node holds back for its own writes, so that it can still repair a full disk.

The space is given up in small pieces, because the program that has filled the disk takes whatever is left over. It
consists of one file for the bytes, and of empty files for the inodes. All functions block, and raise nothing.
"""

import contextlib
import errno
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import TypeVar

import msgspec

from zlayer.base.disk_space import read_disk_space

FOLDER = "spare"  # below the data folder
SHARE = 1 / 100  # of the disk's bytes and inodes
MAX_BYTES, MAX_INODES = 64 << 20, 256
PIECE_BYTES = 32 << 10
START_BYTES, START_INODES = 256 << 10, 32  # the folders and files of a container, or of the start of the node
_BYTES_FILE = "bytes"

Result = TypeVar("Result")
_lock = threading.Lock()


class SpareSpace:
    """The spare space in one data folder. Any number of objects may refer to it."""

    def __init__(self, data: Path) -> None:
        self._data = data
        self._folder = data / FOLDER
        self._file = self._folder / _BYTES_FILE

    def take(self) -> None:
        """Take the missing part of the space, unless the disk would count as full afterwards."""
        with _lock, contextlib.suppress(OSError):
            space = read_disk_space(self._data)
            size_bytes = min(MAX_BYTES, int(space.total_bytes * SHARE))
            missing_bytes = max(0, size_bytes - (self._file.stat().st_size if self._file.exists() else 0))
            missing_inodes = max(0, min(MAX_INODES, int(space.total_inodes * SHARE)) - len(self._list_inodes()))
            after = msgspec.structs.replace(
                space, free_bytes=space.free_bytes - missing_bytes, free_inodes=space.free_inodes - missing_inodes
            )
            if not (missing_bytes or missing_inodes) or after.describe_shortage():
                return
            self._folder.mkdir(mode=0o700, exist_ok=True)
            with self._file.open("ab") as file:
                os.posix_fallocate(file.fileno(), 0, size_bytes)
            for _ in range(missing_inodes):
                (self._folder / os.urandom(6).hex()).touch()

    def give_up(self, attempt: int = 0) -> bool:
        """Free a piece after a write has failed: twice as much with each `attempt`. Return False if none is left."""
        with _lock, contextlib.suppress(OSError):
            space = read_disk_space(self._data)
            if space.total_inodes and not space.free_inodes:
                return self._free_inodes(2 << attempt)
            return self._free_bytes(PIECE_BYTES << attempt)
        return False

    def retrying(self, write: Callable[[], Result]) -> Result:
        """Call `write` again after each piece while it fails for lack of space. Raises its last error."""
        attempt = 0
        while True:
            try:
                return write()
            except OSError as exc:
                if exc.errno != errno.ENOSPC or not self.give_up(attempt):
                    raise
            attempt += 1

    def prepare_start(self) -> None:
        """Free what a start lacks, whose writes are too many to repeat each, or are those of other programs."""
        with _lock, contextlib.suppress(OSError):
            space = read_disk_space(self._data)
            if space.total_inodes and space.free_inodes < START_INODES:
                self._free_inodes(START_INODES - space.free_inodes)
            while space.free_bytes < START_BYTES and not self._can_write() and self._free_bytes(2 * PIECE_BYTES):
                pass

    def _can_write(self) -> bool:
        """Try it: statvfs(3) does not show how much root may write."""
        try:
            with os.fdopen(os.open(self._data, os.O_TMPFILE | os.O_WRONLY | os.O_CLOEXEC, 0o600), "wb") as file:
                os.posix_fallocate(file.fileno(), 0, START_BYTES)
        except OSError as exc:
            return exc.errno != errno.ENOSPC
        return True

    def _free_bytes(self, count: int) -> bool:
        size_bytes = self._file.stat().st_size
        os.truncate(self._file, max(0, size_bytes - count))
        return size_bytes > 0

    def _free_inodes(self, count: int) -> bool:
        names = self._list_inodes()[:count]
        for name in names:
            (self._folder / name).unlink()
        return bool(names)

    def _list_inodes(self) -> list[str]:
        names = os.listdir(self._folder) if self._folder.exists() else ()  # noqa: PTH208 - no objects are needed
        return [name for name in names if name != _BYTES_FILE]
