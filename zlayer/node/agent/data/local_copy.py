"""Copies a volume to the node's disk, so that paused replicas never wait for a target. All functions block.

The first pass runs while the replicas write. The second one, during the pause, copies only what has changed.
"""

import os
import stat
import time
from collections.abc import Sequence
from pathlib import Path

import msgspec

from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.volume_paths import open_entry, open_folder
from zlayer.model.databases import MARKERS
from zlayer.node.agent.data.volume_files import (
    Entry,
    copy_attributes_of,
    copy_entry,
    link_entry,
    remove_place,
    walk_volume,
)
from zlayer.node.agent.volumes.volume_content import VolumeReplacement, open_volume

CLOCK_NS = 2 * 10**9  # time stamps of files may be that much older than the change
COPY = "the copy"  # as work for the disk's guard
_READ_BYTES = 1 << 20
_Place = tuple[str, ...]


class Survey(msgspec.Struct):
    """What a volume contains. Any change of a file or folder makes a later survey differ."""

    entries: int = 0
    used_bytes: int = 0
    changed_ns: int = 0  # the latest change
    checksum: int = 0


def survey_volume(volume: Path, leave_out: Sequence[str]) -> Survey:
    """Return a survey of all entries, except those that match the patterns `leave_out`. Raises OSError."""
    survey = Survey()
    for entry in walk_volume(volume, leave_out):
        status = entry.status
        survey.entries += 1
        survey.used_bytes += status.st_blocks * 512
        survey.changed_ns = max(survey.changed_ns, status.st_ctime_ns)
        survey.checksum += hash((status.st_ino, status.st_ctime_ns, status.st_size))
    return survey


class LocalCopy:
    """The copy of one volume. Its folder must exist, and be out of the containers' reach."""

    def __init__(self, volume: Path, folder: Path, leave_out: Sequence[str], guard: DiskGuard | None = None) -> None:
        self._guard = guard or DiskGuard(folder)
        self._volume = volume
        self.folder = folder
        self._leave_out = leave_out
        self._copied: dict[_Place, tuple[int, int] | None] = {}  # inode and ctime; None: a folder, or changed lately

    def update(self, *, since_ns: int, deadline: float = float("inf")) -> None:
        """Make the copy equal to the volume. A file that changed after `since_ns` is copied in the next pass again.

        Raises TimeoutError after the `deadline` (monotonic), ConflictError at the reserve of the disk, OSError.
        """
        before, self._copied = self._copied, {}
        linked: dict[tuple[int, int], _Place] = {}
        folders: list[Entry] = []
        with open_folder(self.folder) as root:
            for entry in walk_volume(self._volume, self._leave_out):
                if time.monotonic() > deadline:
                    raise TimeoutError
                status, known = entry.status, before.pop(entry.place, None)
                stamp, first = (status.st_ino, status.st_ctime_ns), entry.place
                if stat.S_ISDIR(status.st_mode):
                    folders.append(entry)
                elif status.st_nlink > 1:
                    first = linked.setdefault((status.st_dev, status.st_ino), entry.place)
                if first != entry.place:
                    link_entry(root, first, entry.place)
                elif known != stamp and not self._copy(entry, root, deadline):
                    linked.pop((status.st_dev, status.st_ino), None)
                    before[entry.place] = None
                    continue
                is_settled = status.st_ctime_ns < since_ns - CLOCK_NS and not stat.S_ISDIR(status.st_mode)
                self._copied[entry.place] = stamp if is_settled else None
            for place in before:
                remove_place(root, place)
            for entry in folders:  # at the end, because each new entry changes its folder's time
                copy_attributes_of(entry, self._volume, root)

    def _copy(self, entry: Entry, root: int, deadline: float) -> bool:
        self._guard.check(Demand(COPY, entry.status.st_blocks * 512, 1))
        return copy_entry(entry, root, deadline)


def copy_to_new_volume(source: Path, volume: Path, size_bytes: int | None, guard: DiskGuard) -> None:
    """Copy a mounted volume that nothing uses. After an error or a kill, the new one has no data. Raises
    ConflictError, HostError, OSError."""
    replacement = VolumeReplacement(volume, size_bytes, is_replaced=False)
    try:
        LocalCopy(source, replacement.folder, (), guard).update(since_ns=0)
    except BaseException:
        replacement.drop()
        raise
    replacement.keep()


def find_secret(volume: Path, values: Sequence[tuple[str, bytes]]) -> str:
    """Return a sentence about the first file that has one of the values, or belongs to a database server; empty: there
    is none. `values`: each with the name of its secret. Raises HostError, OSError."""
    open_volume(volume)
    for entry in walk_volume(volume, ()):
        if not stat.S_ISREG(entry.status.st_mode):
            continue
        path = ascii("/".join(entry.place))
        if entry.place[-1] in MARKERS:
            return f"its file {path} belongs to a database, which has passwords"
        if values and (name := _search_file(entry, values)):
            return f"its file {path} has the secret {name}"
    return ""


def _search_file(entry: Entry, values: Sequence[tuple[str, bytes]]) -> str:
    overlap, text = max(len(value) for _, value in values), b""
    with open_entry(entry.place[-1], os.O_RDONLY, entry.folder) as file:
        while piece := os.read(file, _READ_BYTES):
            text = text[-overlap:] + piece
            if name := next((name for name, value in values if value in text), ""):
                return name
    return ""
