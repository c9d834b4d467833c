"""Remembers which disk (file system) holds the data of each mounted folder.

If a disk is not mounted, or mounted late, its mount point is an empty folder. A service that started there would write
a second set of data, which the disk would hide later. So the service waits, and its status names the missing disk.

The note of a volume that has left the node is only put aside. A restored state may still have the volume here, so that
note counts again from then on, until the leader has said which volumes belong here.
"""

import hashlib
import os
import secrets
from collections.abc import Collection
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder, remove_quietly, write_atomically
from zlayer.base.mounts import (
    check_file_server,
    check_fstab_disk,
    disk_missing_error,
    find_mount,
    is_disk_missing,
    read_mounts,
)
from zlayer.errors import RecordUnreadableError
from zlayer.model.storage.disks import DiskRecord

LEFT = ".left"  # suffix of a note that was put aside
EMPTY = ".empty"  # suffix of the note that a replica has started on the empty volume
FILLED = ".filled"  # the same once the servers know that, and the volume has files. An older state may not know it


def check_disk(folder: Path, notes: Path, *, read_only: bool, is_volume: bool = False) -> DiskRecord:
    """Return which disk holds `folder` now. Raises DiskMissingError when the disk with its data is not mounted or
    became read-only, or when the folder of a volume has disappeared; RecordUnreadableError."""
    check_file_server(folder, read_mounts())
    mounts = read_mounts()  # read again: the access above may have triggered an automount
    real = folder.resolve()
    current = find_mount(real, mounts)
    note_path = _path(folder, notes)
    previous = _read(note_path) or DiskRecord(folder=str(folder), place=str(current.place))
    if is_disk_missing(Path(previous.place), real, current):
        why = f"its data is on a disk at {previous.place}, and no disk is mounted there now"
        fix = f"mount the disk, and the service starts; to use {current.place} from now on, remove {note_path}"
        raise disk_missing_error(folder, why, fix)
    check_fstab_disk(real, mounts)
    if previous.is_volume and not real.exists():
        why = "the volume had data on this node, and its folder is missing"
        fix = (
            "put the folder back, restore a backup: zlayer restore, or choose a former copy: zlayer volume ls; "
            f"to start without data: mkdir -p {real}"
        )
        raise disk_missing_error(folder, why, fix)
    if previous.is_written and current.is_read_only and not read_only:
        why, fix = f"{current.place} is mounted read-only now", f"see dmesg, and: mount -o remount,rw {current.place}"
        raise disk_missing_error(folder, why, fix)
    is_written = previous.is_written or not (read_only or current.is_read_only)
    return DiskRecord(folder=str(folder), place=str(current.place), is_written=is_written, is_volume=is_volume)


def note_disk(note: DiskRecord, notes: Path) -> None:
    """Save which disk holds the folder. Raises OSError."""
    note_path = _path(Path(note.folder), notes)
    if _read(note_path) != note:
        make_folder(notes)
        write_atomically(note_path, msgspec.json.encode(note) + b"\n")
    remove_quietly(note_path.with_suffix(LEFT))


def has_disk_note(folder: Path, notes: Path) -> bool:
    """Return whether a container on this machine has mounted the folder. Raises OSError."""
    return _path(folder, notes).exists()


def note_volume(folder: Path, notes: Path, *, has_image: bool) -> None:
    """Save that a volume has data here. `has_image`: the data is in a disk image beside it. Raises OSError."""
    place = find_mount((folder.parent if has_image else folder).resolve(), read_mounts()).place
    note_disk(DiskRecord(folder=str(folder), place=str(place), is_written=True, is_volume=True), notes)


def forget_disk(folder: Path, notes: Path) -> None:
    """Delete the note: the folder's data was removed."""
    forget_empty_start(folder, notes)
    remove_quietly(_path(folder, notes).with_suffix(FILLED))
    remove_quietly(_path(folder, notes))
    remove_quietly(_path(folder, notes).with_suffix(LEFT))


def note_empty_start(folder: Path, notes: Path) -> None:
    """Save that a replica starts on an empty volume, unless that has been empty before. Raises OSError."""
    if not _path(folder, notes).with_suffix(EMPTY).exists():
        make_folder(notes)
        write_atomically(_path(folder, notes).with_suffix(EMPTY), secrets.token_hex(4).encode())
        remove_quietly(_path(folder, notes).with_suffix(FILLED))


def read_empty_start(folder: Path, notes: Path) -> str:
    """Return the random ID of the noted start; empty: there is none. Raises OSError."""
    found = (_path(folder, notes).with_suffix(suffix) for suffix in (EMPTY, FILLED))
    return next((note.read_text(errors="replace") for note in found if note.exists()), "")


def note_filled(folder: Path, notes: Path) -> None:
    """Let the next empty start get another ID. Raises OSError."""
    if (note := _path(folder, notes).with_suffix(EMPTY)).exists():
        note.rename(note.with_suffix(FILLED))


def forget_empty_start(folder: Path, notes: Path) -> None:
    """Delete the note of an empty start after which no files were seen."""
    remove_quietly(_path(folder, notes).with_suffix(EMPTY))


def note_departure(folder: Path, notes: Path) -> None:
    """Put the note aside: the folder's data has another name now. Raises OSError."""
    forget_empty_start(folder, notes)
    remove_quietly(_path(folder, notes).with_suffix(FILLED))
    if (note_path := _path(folder, notes)).exists():
        remove_quietly(note_path.with_suffix(LEFT))
        note_path.rename(note_path.with_suffix(LEFT))


def doubt_departures(notes: Path) -> None:
    """Let no replica start without a volume that has left. Call this before the orders of a restored state apply.
    Raises OSError."""
    for left in notes.glob(f"*{LEFT}"):
        if not left.with_suffix(".json").exists():
            os.link(left, left.with_suffix(".json"))  # needs no free space


def settle_departures(own: Collection[Path], notes: Path) -> set[Path]:
    """End the doubt for all folders but `own`, and return those of `own` whose volume has left. Raises OSError."""
    folders = {_path(folder, notes): folder for folder in own}
    doubted = [left.with_suffix(".json") for left in notes.glob(f"*{LEFT}")]
    for note_path in doubted:
        if note_path not in folders:
            remove_quietly(note_path)
    return {folders[note_path] for note_path in doubted if note_path in folders and note_path.exists()}


def _path(folder: Path, notes: Path) -> Path:
    return notes / f"{folder.name[:40]}-{hashlib.sha256(str(folder).encode()).hexdigest()[:8]}.json"


def _read(note: Path) -> DiskRecord | None:
    try:
        return msgspec.json.decode(note.read_bytes(), type=DiskRecord)
    except FileNotFoundError:
        return None
    except msgspec.DecodeError as exc:
        raise RecordUnreadableError(
            "cannot determine which disk holds the data", where=str(note), why=str(exc), fix="remove that file"
        ) from exc
