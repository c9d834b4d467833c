"""Decides what a deploy does with a file or value from outside of git. Pure.

What a sender has is sent. What it lacks, the server keeps, unless this sender gave it and now takes it back.
`mounts/files_core.py` and `values/values_core.py` describe files and values in these terms.
"""

from typing import Literal, NamedTuple

# replace: send, but name it and ask a terminal first. ask: remove after a yes, and otherwise keep
Action = Literal["send", "replace", "keep", "remove", "ask"]


class Entry(NamedTuple):
    """The facts about one file or value."""

    is_here: bool = False  # the sender has a version that is no placeholder
    is_own: bool = False  # the server's version, if there is one, is this sender's to change
    is_obsolete: bool = False  # the project excludes it, or a newer build takes its place
    is_protected: bool = False  # its absence is probably an accident, or would lock the app out of its data
    needs_yes: bool = False  # its absence may be an accident


def decide(entry: Entry) -> Action:
    """Return what happens to the file or value."""
    if entry.is_here:
        return "send" if entry.is_own else "replace"
    if entry.is_obsolete:
        return "remove"
    if entry.is_protected or not entry.is_own:
        return "keep"
    return "ask" if entry.needs_yes else "remove"
