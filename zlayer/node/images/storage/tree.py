"""The files of an image as its containers see them: the unpacked layers are merged without a mount.

The rules are those of overlayfs (kernel documentation): the topmost file counts, folders are merged, and a device 0:0
or an opaque folder hides what is below. Symbolic links are resolved inside the image, never on this machine.
"""

import errno
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from zlayer.base.files import read_small_file

OPAQUE = "trusted.overlay.opaque"
MAX_LINKS = 40  # limit on symbolic links in one path, as in the kernel


class Entry(msgspec.Struct, frozen=True):
    """A file or folder in an image. `path`: its path in the image, without links."""

    path: str
    places: tuple[Path, ...]  # paths on the disk, topmost layer first; only a folder can have several

    @property
    def place(self) -> Path:
        """The path on the disk that has its content, owner and mode."""
        return self.places[0]

    @property
    def name(self) -> str:
        """The last part of `path`."""
        return self.path.rpartition("/")[2]

    @property
    def is_folder(self) -> bool:
        return stat.S_ISDIR(self.place.lstat().st_mode)

    def entries(self) -> Iterator["Entry"]:
        """Yield the content of a folder, sorted by name. Raises OSError."""
        names = {name for folder in self.places for name in os.listdir(folder)}  # noqa: PTH208 - names, not paths
        for name in sorted(names):
            entry = self.entry(name)
            if entry is not None:
                yield entry

    def entry(self, name: str) -> "Entry | None":
        """Return the entry with this name in the folder, or None. Raises OSError."""
        paths: list[Path] = []
        for folder in self.places:
            path = folder / name
            try:
                status = path.lstat()
            except OSError as exc:
                # a symbolic link can contain any text, so the path may be too long
                if exc.errno in (errno.ENOENT, errno.ENAMETOOLONG):
                    continue
                raise
            is_folder = stat.S_ISDIR(status.st_mode)
            if is_folder or not (paths or _is_whiteout(status)):
                paths.append(path)
            if not is_folder or _is_opaque(path):
                break
        return Entry(f"{self.path.rstrip('/')}/{name}", tuple(paths)) if paths else None


def look_up(layers: Sequence[Path], path: str) -> tuple[str, Entry | None]:
    """Resolve `path` in an image with these layers (lowest first). Return the path without links, and its entry; None:
    it does not exist.

    Links are resolved as by the kernel, with the image as the root. Missing parts of the path stay as they are written.
    Raises OSError, with ELOOP for circular links.
    """
    entries: list[Entry | None] = [Entry("/", tuple(reversed(layers))) if layers else None]
    names: list[str] = []
    remaining, links = path.split("/")[::-1], 0
    while remaining:
        name = remaining.pop()
        if name in ("", "."):
            continue
        if name == "..":
            if names:
                names.pop()
                entries.pop()
            continue
        parent = entries[-1]
        entry = parent.entry(name) if parent is not None and parent.is_folder else None
        if entry is not None and entry.place.is_symlink():
            links += 1
            if links > MAX_LINKS:
                raise OSError(errno.ELOOP, os.strerror(errno.ELOOP), path)
            target = os.fsdecode(entry.place.readlink())
            if target.startswith("/"):
                del names[:], entries[1:]
            remaining += target.split("/")[::-1]
            continue
        names.append(name)
        entries.append(entry)
    return "/" + "/".join(names), entries[-1]


def read_text(layers: Sequence[Path], path: str, most_bytes: int) -> str:
    """Return the first `most_bytes` of a file in the image; empty: there is no such file. Raises OSError."""
    _, entry = look_up(layers, path)
    if entry is None or not stat.S_ISREG(entry.place.lstat().st_mode):
        return ""
    return read_small_file(entry.place, most_bytes).decode(errors="replace")


def _is_whiteout(status: os.stat_result) -> bool:
    return stat.S_ISCHR(status.st_mode) and status.st_rdev == 0


def _is_opaque(folder: Path) -> bool:
    try:
        return os.getxattr(folder, OPAQUE, follow_symlinks=False) == b"y"
    except OSError as exc:
        if exc.errno in (errno.ENODATA, errno.ENOTSUP):
            return False
        raise
