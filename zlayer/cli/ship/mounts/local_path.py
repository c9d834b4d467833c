"""A mounted path as the sender has it, and its record."""

import stat
from collections.abc import Collection, Mapping, Sequence
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from zlayer.cli.ship.mounts.build_output import find_built
from zlayer.cli.ship.mounts.files_core import LITTER
from zlayer.cli.ship.mounts.local_files import IGNORE_FILE, LocalFile
from zlayer.cli.ship.mounts.tracked_files import list_parents
from zlayer.cli.ship.repository import name_checkout
from zlayer.cli.spec.files import read_if_exists
from zlayer.model.origins import SentPath, short_hash
from zlayer.model.storage.volumes import list_some

_SHOWN_FILES = 9


class LocalPath(NamedTuple):
    """Names start at `top`."""

    source: str
    top: Path
    files: dict[str, LocalFile]  # the entries to send
    ignored: set[str]  # by git
    withheld: set[str]  # production's files, which an environment does not get
    inner: Sequence[str]  # the mounted paths inside this one

    @property
    def own(self) -> set[str]:
        """The ignored files to send, except those that any checkout may get."""
        return {name for name in self.ignored & self._outside_git().keys() if not LITTER.search(name)}

    @property
    def is_plain(self) -> bool:
        """Whether modes and owners are those of a new checkout."""
        source = (
            one for name, one in self._outside_git().items() if not (name in self.ignored or stat.S_ISLNK(one.mode))
        )
        return all(stat.S_IMODE(one.mode) | stat.S_IWGRP in (0o664, 0o775) and one.is_own for one in source)

    def describe(self, folder: Path) -> SentPath:
        """Return the record without an image. `folder`: the project's."""
        files = self._outside_git()
        leaves = list_leaves(files)
        source = {name: (files[name].content, files[name].mode & stat.S_IXUSR) for name in leaves - self.ignored}
        ignored = {name: files[name].identity for name in self.own}
        empty = sorted(files.keys() - leaves - list_parents(files) - {""})
        return SentPath(
            image="",
            source=short_hash(source, self.inner, read_if_exists(str(folder / IGNORE_FILE))),
            ignored=short_hash(ignored) if ignored else "",
            empty_folders=short_hash(empty) if empty else "",
            checkout=name_checkout(folder),
        )

    def name_files(self, names: Collection[str]) -> str:
        """Return the first paths for a message: settings and data before the files of builds."""
        built = find_built(self.source, names)
        ordered = sorted(names, key=lambda name: (name in built, name))
        return list_paths([str(PurePosixPath(self.source, name)) for name in ordered])

    def _outside_git(self) -> dict[str, LocalFile]:
        return {name: file for name, file in self.files.items() if ".git" not in name.split("/")}


def list_leaves(files: Mapping[str, LocalFile]) -> set[str]:
    """Return the entries that are no folders."""
    return {name for name, file in files.items() if not stat.S_ISDIR(file.mode)}


def list_paths(paths: Sequence[str]) -> str:
    """Return the first paths, and the number of the others."""
    shown = min(len(paths) - 1, _SHOWN_FILES)
    return ", ".join((*paths[:shown], list_some(paths[shown:])))
