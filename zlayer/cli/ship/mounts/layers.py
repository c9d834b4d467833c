"""Writes the layers of a mounted path's image."""

import stat
import tarfile
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path, PurePosixPath

import msgspec

from zlayer.cli.images.folder_image import read_file
from zlayer.cli.ship.mounts.local_files import WHITEOUT, LocalFile, place_of
from zlayer.cli.ship.mounts.tracked_files import list_parents
from zlayer.model.deployment import SENT_PATH, SENT_TRACKED


def find_changed(before: Mapping[str, LocalFile], now: Mapping[str, LocalFile]) -> list[str]:
    """Return the new and changed entries, and the topmost removed ones."""
    changed = [name for name in now if name not in before or before[name].identity != now[name].identity]
    parents = {name: now.get(name.rpartition("/")[0]) for name in before.keys() - now.keys()}
    return changed + [name for name, parent in parents.items() if parent is not None and stat.S_ISDIR(parent.mode)]


def write_layer(top: Path, files: Mapping[str, LocalFile], changed: Sequence[str]) -> Iterator[bytes]:
    """Yield a tar archive of the changed entries and their folders."""
    for name in sorted({"", *list_parents(changed), *changed}):
        path, file = PurePosixPath(SENT_PATH, name), files.get(name)
        if file is None:
            path, file = path.with_name(f"{WHITEOUT}{path.name}"), LocalFile(stat.S_IFREG, (0, 0))
        info = tarfile.TarInfo(str(path))
        info.mode, (info.uid, info.gid), info.size = stat.S_IMODE(file.mode), file.owner, file.size_bytes
        info.mtime = max(0, file.modified_ns // 10**9)  # web servers make their ETags of it
        if not stat.S_ISREG(file.mode):
            info.type, info.linkname = tarfile.DIRTYPE if stat.S_ISDIR(file.mode) else tarfile.SYMTYPE, file.content
        yield info.tobuf(tarfile.GNU_FORMAT, "utf-8", "surrogateescape")
        if file.size_bytes:
            yield from read_file(place_of(top, name, file), file.size_bytes)
            yield bytes(-file.size_bytes % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


def write_tracked(tracked: Mapping[str, bool]) -> Iterator[bytes]:
    """Yield a tar archive with the file SENT_TRACKED."""
    info, content = tarfile.TarInfo(SENT_TRACKED), msgspec.json.encode(tracked)
    info.size = len(content)
    yield info.tobuf(tarfile.GNU_FORMAT) + content + bytes(-len(content) % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE)
