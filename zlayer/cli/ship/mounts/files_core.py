"""Applies `senders_core.decide` to the files of a mounted path that git ignores, and records who gave them. Pure.

Names start at the mounted path; that of a single file is empty.
"""

import re
from collections.abc import Collection, Iterable, Mapping, Set
from typing import NamedTuple

from zlayer.cli.ship.mounts.build_output import CONTENT_HASH, find_built
from zlayer.cli.ship.senders_core import Action, Entry, decide
from zlayer.model.origins import short_hash

LITTER = re.compile(r"(?:^|/)(?:\.DS_Store|Thumbs\.db|__pycache__/.*)$")  # ignored files that any checkout may get
_STRAY = re.compile(r"(?:~|\.(?:log|sw[op]|bak|orig|tmp))$")  # editors and tools leave them in any checkout
_JOURNAL = re.compile(r"-(?:wal|shm|journal)$")
_DOTENV = re.compile(r"\.env[^/]*/?$")
_MAX_GIVEN = 300  # paths in a record, which is stored with each revision


class PathFacts(NamedTuple):
    """The ignored files of one path."""

    source: str
    local: Set[str]
    running: Set[str]  # the server's
    given: Set[str] = frozenset()  # those of the server that this checkout gave
    empty: Set[str] = frozenset()  # local files
    unfit: Set[str] = frozenset()  # the local version lacks a secret, or is production's in an environment
    excluded: Set[str] = frozenset()  # by `.zlayerignore`, or by another local entry in their place
    added: Collection[str] = ()  # see `SentPath`
    is_written: bool = False  # a volume has the files, and a node removes no ignored file from there
    is_cleaned: bool = False  # the path itself or the project's `.env` is missing, as after `git clean`


def decide_files(facts: PathFacts) -> dict[str, Action]:
    """Return the action for each ignored file of the sender and of the server."""
    names, foreign = facts.local | facts.running, facts.running - facts.given
    built = find_built(facts.source, names)
    dotenvs = {name for name in names if _DOTENV.search(f"{facts.source}/{name}")}
    blank = dotenvs.intersection(facts.empty)
    placeholders = blank if facts.local <= blank else blank.intersection(facts.running)
    here = facts.local - facts.unfit - placeholders - ((facts.empty & foreign) - built.keys())
    wanted = {name for name in here if not _STRAY.search(name)}
    builds: dict[str, set[str]] = {}
    for name, folder in (dict.fromkeys(names, "") if facts.is_written else built).items():
        builds.setdefault(folder, set()).add(name)
    outdated, unbuilt = set[str](), set[str]()
    for folder, files in builds.items():
        outdated |= _find_outdated(files.intersection(facts.running), files & wanted, facts.added)
        if files.isdisjoint(wanted):  # a single page, such as maintenance.html, is no build
            unbuilt |= {name for name in files if folder or facts.is_written or not name.endswith(".html")}
    held = dotenvs.union(facts.unfit, facts.local - here)
    is_cleaned = not wanted and (facts.is_cleaned or not facts.given.isdisjoint(unbuilt | dotenvs))

    def describe(name: str) -> Entry:
        if name in here:
            return Entry(is_here=True, is_own=name not in foreign or name in built)
        is_replaced = name in outdated or _JOURNAL.sub("", name) in here  # a journal goes with its database
        return Entry(
            is_own=name in facts.given,
            is_obsolete=name in facts.excluded or (is_replaced and name not in held),
            is_protected=is_cleaned or name in held or name in unbuilt,
            needs_yes=not wanted,
        )

    return {name: decide(describe(name)) for name in names}


def _find_outdated(running: set[str], own: Iterable[str], added: Collection[str]) -> set[str]:
    """Return the server's files of a build that the sender's replace. A version of one file replaces them all, but one
    of a file in `added` replaces only those."""
    versions = {CONTENT_HASH.sub("", name) for name in own}
    if not (shared := {name for name in running if CONTENT_HASH.sub("", name) in versions}):
        return set()
    later = {name for name in running if short_hash(name) in added}
    return later if shared <= later else running


def pack_given(given: Mapping[str, Set[str]], files: Set[str]) -> dict[str, tuple[str, ...]]:
    """Return `SentPath.given` for an image with these files. If there are too many paths, the deepest are left out."""
    tops = set[tuple[int, str, str]]()
    for checkout, names in given.items():
        mixed = {path for name in files - names for path in _list_above(name)}
        for name in names:
            top = next(path for path in _list_above(name) if path not in mixed)
            tops.add((top.count("/"), top, checkout))
    kept = sorted(tops)[:_MAX_GIVEN]
    packed = {checkout: tuple(top for _, top, giver in kept if giver == checkout) for checkout in given}
    return {checkout: paths for checkout, paths in packed.items() if paths}


def unpack_given(given: Mapping[str, Collection[str]], files: Collection[str]) -> dict[str, set[str]]:
    """Return the files of an image that `SentPath.given` stands for, by checkout."""
    tops = {checkout: set(paths) for checkout, paths in given.items()}
    return {checkout: {one for one in files if not tops[checkout].isdisjoint(_list_above(one))} for checkout in tops}


def _list_above(name: str) -> list[str]:
    """Return the paths from the top down to the file."""
    parts = name.split("/")
    return ["/".join(parts[:count]) for count in range(len(parts) + 1)]
