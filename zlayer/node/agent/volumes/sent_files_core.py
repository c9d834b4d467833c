"""Decides which files of a volume a deploy replaces. Pure.

Three states are compared: the files that were sent last, those that are sent now, and those in the volume. Only what
has changed on the sender's machine is replaced, and all of it or nothing: files that belong together, as those of a
database do, are never mixed.
"""

from collections.abc import Callable, Mapping
from typing import NamedTuple

FOLDER = "folder"
BLOCKED = "blocked"  # a device or pipe, or a path below something that is no folder


class Sent(NamedTuple):
    """A file, folder or link as it was sent."""

    content: str  # FOLDER, `link TARGET`, or a hash
    mode: int = 0


class Changes(NamedTuple):
    """Paths in the volume, each list sorted. With conflicts, nothing may be changed."""

    written: list[str]
    new_modes: list[str]
    removed: list[str]
    kept: list[str]  # the sender has removed them
    conflicts: list[str]


def plan_changes(
    before: Mapping[str, Sent],
    now: Mapping[str, Sent],
    read_content: Callable[[str], str | None],
    has_other_files: Callable[[], bool],
) -> Changes:
    """Return what brings the volume from `before` to `now`.

    `read_content`: returns what the volume has at a path, as in `Sent`; None: nothing. `has_other_files`: whether it
    has paths that were never sent. Then nothing is removed: the folder has data, which another sender may lack.
    """
    changes = Changes([], [], [], [], [])
    gone = {path: read_content(path) for path in sorted(before.keys() - now.keys())}
    gone = {path: content for path, content in gone.items() if content not in (None, BLOCKED)}
    is_data = bool(gone) and (any(before[path].content != gone[path] for path in gone) or has_other_files())
    (changes.kept if is_data else changes.removed).extend(gone)
    written: set[str] = set()
    for path in sorted(path for path in now if now[path] != before.get(path)):
        content = None if path.rpartition("/")[0] in written else read_content(path)
        former = before[path].content if path in before else None
        if content == now[path].content:
            changes.new_modes.extend([path] if former == content else [])
        elif content is None or (content == former and (content != FOLDER or not (is_data or has_other_files()))):
            written.add(path)
            changes.written.append(path)
        else:
            changes.conflicts.append(path)
    return changes
