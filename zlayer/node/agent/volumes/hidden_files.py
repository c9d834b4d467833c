"""Finds the changes of a new image that a volume hides: a volume gets the image's files only while it is empty."""

import contextlib
import os
import stat
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

from zlayer.base.volume_paths import open_folder, open_parent
from zlayer.model.storage.data_files_core import is_code, is_placeholder, make_printable
from zlayer.node.agent.volumes.data_files import read_start
from zlayer.node.images import ImageEntry, look_up

SEARCH_S = 2.0
MAX_NAMED = 3
_MAX_COMPARED_BYTES = 4 << 20  # of larger files, the size and this start are compared


def find_hidden_changes(
    volume: Path, target: str, layers: Sequence[Path], former_layers: Sequence[Path] | None
) -> list[str]:
    """Return some files below `target` that the image has changed, added or removed, and that the volume does not have
    in their new form. Blocks for about SEARCH_S at most.

    `former_layers` None: the earlier image is unknown. Then only programs count that the volume has in another form,
    since the app itself may have changed other files.
    """
    hidden: list[str] = []
    with contextlib.suppress(OSError), open_folder(volume) as root:
        top, new = look_up(layers, target)
        old = None if former_layers is None else look_up(former_layers, target)[1]
        for path, entry in _list_changes(old, new, time.monotonic() + SEARCH_S):
            is_program = is_code(path) and not path.endswith((".html", ".htm"))  # web servers bring a start page
            if former_layers is None and not is_program:
                continue
            present = _read_in_volume(root, path.removeprefix(f"{top}/"))
            if (present is not None or former_layers is not None) and present != _read_in_image(entry):
                hidden.append(make_printable(path))
            if len(hidden) > MAX_NAMED:
                break
    return hidden


def describe_hidden_changes(name: str, target: str, hidden: Sequence[str]) -> str:
    """Return the warning about the result of `find_hidden_changes`."""
    paths = ", ".join(hidden[:MAX_NAMED]) + (" and more" if len(hidden) > MAX_NAMED else "")
    return (
        f"the volume {name} at {target} hides the new image's changes of {paths}: the service still has the earlier "
        "files. Try: keep only data in that volume, and mount it at a folder without the image's files; or copy the "
        "new files into it by `zlayer cp`"
    )


def _list_changes(
    old: ImageEntry | None, new: ImageEntry | None, deadline: float
) -> Iterator[tuple[str, ImageEntry | None]]:
    """Yield the path of each file that differs between two folders, with its new entry. Upper levels come first."""
    pending = [(old, new)]
    for old_folder, new_folder in pending:  # the list grows during the loop
        before, after = _list_folder(old_folder), _list_folder(new_folder)
        for name in sorted(before.keys() | after.keys()):
            was, now = before.get(name), after.get(name)
            if time.monotonic() > deadline:
                return
            if is_placeholder(name) or name == "__pycache__" or (was and now and was.places == now.places):
                continue
            if any(entry is not None and entry.is_folder for entry in (was, now)):
                pending.append((was, now))
            elif was is None or now is None or _read_in_image(was) != _read_in_image(now):
                yield (now or before[name]).path, now


def _list_folder(folder: ImageEntry | None) -> dict[str, ImageEntry]:
    return {entry.name: entry for entry in folder.entries()} if folder is not None and folder.is_folder else {}


def _read_in_image(entry: ImageEntry | None) -> tuple[int, bytes] | None:
    if entry is None:
        return None
    with open_folder(entry.place.parent) as folder:
        return _read_file(entry.name, folder)


def _read_in_volume(root: int, path: str) -> tuple[int, bytes] | None:
    try:
        with open_parent(root, os.fsencode(path)) as (folder, name):
            return _read_file(os.fsdecode(name), folder)
    except (OSError, ValueError):  # the volume lacks the file, or has a link in place of a folder
        return None


def _read_file(name: str, folder: int) -> tuple[int, bytes] | None:
    """Return the size and the start of a regular file; None for other entries."""
    status = os.lstat(name, dir_fd=folder)
    if not stat.S_ISREG(status.st_mode):
        return None
    return status.st_size, read_start(name, folder, min(status.st_size, _MAX_COMPARED_BYTES))
