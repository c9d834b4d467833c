"""Decides which files of a volume a deploy replaces. Pure.

Three states are compared: the files that were sent last, those that are sent now, and those in the volume. Only what
has changed on the sender's machine is replaced, and all of it or nothing: files that belong together, as those of a
database do, are never mixed. Only files of git are removed: any other file may be data, which this sender lacks.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from typing import NamedTuple

FOLDER = "folder"
BLOCKED = "blocked"  # a device or pipe, or a path below something that is no folder
JOURNALS = ("-wal", "-shm", "-journal")  # SQLite appends them to the name of the database
EMPTY = "e3b0c44298fc1c149afbf4c8996fb924"  # the hash of an empty file


class Sent(NamedTuple):
    """A file, folder or link as it was sent."""

    content: str  # FOLDER, `link TARGET`, or a hash
    mode: int = 0
    is_tracked: bool | None = None  # see `SENT_TRACKED`; None: git does not know the path
    was_kept: bool = False  # it has stayed in the volume when a sender lacked it, and that was reported


class Changes(NamedTuple):
    """Paths in the volume, each list sorted. With conflicts, nothing may be changed."""

    written: list[str]
    new_modes: list[str]
    removed: list[str]
    kept: list[str]  # files that the sender lacks; each is listed once
    missing: list[str]  # files that were kept and then removed in the volume, and that the sender has again
    conflicts: list[str]
    known: dict[str, Sent]  # `before` of the next deploy


def plan_changes(
    before: Mapping[str, Sent],
    now: Mapping[str, Sent],
    tracked: Mapping[str, bool] | None,
    read_content: Callable[[str], str | None],
    has_other_files: Callable[[], bool],
) -> Changes:
    """Return what brings the volume from `before` to `now`.

    `tracked`: see `SENT_TRACKED`; None: the sender has no git. `read_content`: returns what the volume has at a path,
    as in `Sent`; None: nothing. `has_other_files`: whether it has paths that were never sent. Then nothing is removed:
    the folder has data of containers.
    """
    changes = Changes([], [], [], [], [], [], {})
    gone = {path: before[path] for path in sorted(before.keys() - now.keys())}
    staying = _plan_removals(changes, gone, tracked, read_content, has_other_files)
    for path in changes.removed:
        del gone[path]
    # What the sender lacks stays known, so a sender that has it does not undo changes and removals of containers
    for path, sent in gone.items():
        if all(now[folder].content == FOLDER for folder in _list_parents([path]) if folder in now):
            is_tracked = False if tracked is not None and tracked.get(path) is False else sent.is_tracked
            changes.known[path] = sent._replace(is_tracked=is_tracked, was_kept=path in staying)
    in_use, written = _list_parents(staying), set[str]()
    for path, sent in sorted(now.items()):
        former = before.get(path, Sent(""))
        is_tracked = former.is_tracked if tracked is None else tracked.get(path)
        changes.known[path] = sent._replace(is_tracked=is_tracked, was_kept=former.was_kept and not is_tracked)
        is_unchanged = (sent.content, sent.mode) == (former.content, former.mode)
        if is_unchanged and not former.was_kept:
            continue
        content = None if path.rpartition("/")[0] in written else read_content(path)
        if is_unchanged and not (content is None and is_tracked):
            if content is None:
                changes.known[path] = changes.known[path]._replace(was_kept=False)
                changes.missing.extend([path] if sent.content != FOLDER else [])
        elif content == sent.content:
            changes.new_modes.extend([path] if former.content == content else [])
        elif content is None or (
            content == former.content and (content != FOLDER or not (path in in_use or has_other_files()))
        ):
            written.add(path)
            changes.written.append(path)
        else:
            changes.conflicts.append(path)
    return changes


def guard_copies(changes: Changes, before: Mapping[str, Sent], copied: Mapping[str, Collection[str]]) -> None:
    """Adapt `changes` so that what a container wrote stays, also after a sender has sent a copy of it.

    `copied`: such files in the volume, each with the contents that were sent before, which a rollback sends again.
    Only a new version of a file of git replaces one.
    """
    outdated = set()
    for path in copied.keys() & changes.written:
        sent = changes.known[path]
        is_older = sent.content in copied[path]
        if is_older and not sent.is_tracked:
            outdated.add(path)
        elif is_older or not sent.is_tracked:
            changes.conflicts.append(path)
    changes.written[:] = [path for path in changes.written if path not in outdated]
    files = copied.keys() & changes.removed
    staying = (files | _list_parents(files)).intersection(changes.removed)
    changes.removed[:] = [path for path in changes.removed if path not in staying]
    changes.kept[:] = sorted({*changes.kept, *(path for path in files if not before[path].was_kept)})
    changes.known.update({path: before[path]._replace(was_kept=True) for path in staying})
    changes.conflicts[:] = sorted({*changes.conflicts, *_list_parents(files).intersection(changes.written)})


def guard_database(
    changes: Changes,
    parts: Collection[str],
    before: Mapping[str, Sent],
    now: Mapping[str, Sent],
    read_content: Callable[[str], str | None],
    copied: Collection[str],
) -> None:
    """Adapt `changes` so that a database is replaced as a whole, and only if no container has changed any of its files.

    `parts`: the paths of its files and journals, on either side. `copied`: see `guard_copies`.
    """
    touched = {*changes.written, *changes.removed}.intersection(parts)
    if not touched or changes.conflicts:
        return
    present = {path: content for path in sorted(parts) if (content := read_content(path)) not in (None, FOLDER)}
    for path, content in present.items():
        is_of_reader = path.endswith("-shm") or (path.endswith(JOURNALS) and content == EMPTY)
        # A killed update has written some files already
        is_sent = content in (before.get(path, Sent("")).content, now.get(path, Sent("")).content)
        if not is_of_reader and (path in copied or not is_sent):
            changes.conflicts.append(path)
            return
    stale = present.keys() - now.keys()  # an old journal would be applied to the new database
    changes.removed[:] = sorted({*changes.removed, *stale})
    changes.kept[:] = [path for path in changes.kept if path not in stale]
    for path in stale:
        changes.known.pop(path, None)


def _plan_removals(
    changes: Changes,
    gone: Mapping[str, Sent],
    tracked: Mapping[str, bool] | None,
    read_content: Callable[[str], str | None],
    has_other_files: Callable[[], bool],
) -> set[str]:
    """Fill `removed` and `kept`, and return the paths of `gone` that stay in the volume."""
    # Either sender's git must know the file as tracked, and neither as one that is meant to stay
    deleted = {
        path
        for path, sent in gone.items()
        if tracked is not None and {sent.is_tracked, tracked.get(path)} - {None} == {True}
    }
    deleted |= _list_parents(deleted) & gone.keys()
    # Kept files are not read again: they may be gigabytes of photos
    unread = {path for path, sent in gone.items() if sent.was_kept and path not in deleted}
    present = {path: content for path in gone.keys() - unread if (content := read_content(path)) not in (None, BLOCKED)}
    deleted &= present.keys()
    if deleted and (any(gone[path].content != present[path] for path in deleted) or has_other_files()):
        deleted.clear()
    staying = (unread | present.keys()) - deleted
    staying |= _list_parents(staying) & deleted
    changes.removed.extend(sorted(deleted - staying))
    changes.kept.extend(sorted(path for path in staying if not gone[path].was_kept and gone[path].content != FOLDER))
    return staying


def _list_parents(paths: Iterable[str]) -> set[str]:
    """Return all folders above the paths, except the volume's root."""
    return {path[:end] for path in paths for end, char in enumerate(path) if char == "/"}
