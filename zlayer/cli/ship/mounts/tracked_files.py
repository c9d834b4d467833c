"""Asks git which files of a mounted folder are the project's source. A deploy removes no others from a volume."""

import os
from collections.abc import Collection, Iterable
from pathlib import Path

from zlayer.cli.ship.repository import ask_git, find_root, list_ignored


class TrackedFiles:
    """The files of git in `top`, a folder of the project in `folder`. Names start at `top`."""

    def __init__(self, folder: Path, top: Path) -> None:
        # Git never runs in `top`, where a stranger's branch could have put a repository whose settings name programs
        self._folder, self._top = folder, top
        self._prefix = "".join(f"{part}/" for part in top.relative_to(os.path.realpath(folder)).parts)
        self._paths = ("--", f":(literal)./{self._prefix}")
        index = self._ask("ls-files", "-z", "-t", *self._paths)
        self.has_git = index is not None
        self.knows_ignored = self.has_git or any(
            (one / ".gitignore").is_file() for one in (top, folder, find_root(folder))
        )
        self.names = {line[2:].removeprefix(self._prefix) for line in index or ()}
        self._sparse = {line[2:].removeprefix(self._prefix) for line in index or () if line.startswith("S")}

    def list_checkout(self) -> set[str] | None:
        """Return the tracked files, with those of submodules; None: there is no repository. `top` may be a file, whose
        name is then empty."""
        path = self._prefix.rstrip("/")
        index = self._ask("ls-files", "-z", "--recurse-submodules", "--", f":(literal)./{path}")
        return None if index is None else {"" if name == path else name.removeprefix(self._prefix) for name in index}

    def find_ignored(self, names: Iterable[str]) -> set[str]:
        """Return the names that git ignores; they need not exist. That of a file `top` is empty."""
        # git refuses a path inside a submodule, which is one entry of the index
        asked = {
            f"./{self._prefix}{name}".rstrip("/"): name
            for name in names
            if self.knows_ignored and name not in self.names and self.names.isdisjoint(list_parents([name]))
        }
        return {asked[path] for path in list_ignored(self._folder, asked) if path in asked}

    def describe(self, sent: Collection[str]) -> dict[str, bool] | None:
        """Return the content of `SENT_TRACKED` for an image with the files `sent`; None: there is no repository.

        The history names deleted files that were last sent before their first commit. A shallow clone has none.
        """
        if not self.has_git:
            return None
        log = self._ask("log", "-z", "--format=", "--name-only", "--no-renames", "--relative", *self._paths)
        former = {name.removeprefix(self._prefix) for name in log or ()} - self.names
        tracked = {name: name in self.names for name in (*self.names, *former) if name in sent}
        tracked |= {name: True for name in sent if f"{self._prefix}{name}".startswith(".git/")}  # packs would pile up
        lacking = {name for name in (*self.names, *former) if name not in sent}
        # After `git rm --cached`, the history has a deletion although the file is meant to stay
        ignored = self._ask("check-ignore", "-z", "--stdin", names=lacking) if lacking else ()
        spared = lacking if ignored is None else {name.removeprefix(f"./{self._prefix}") for name in ignored}
        for name in lacking:
            tracked[name] = not (name in spared or name in self._sparse or os.path.lexists(self._top / name))
        return {name: tracked[name] for name in sorted(tracked) if is_utf8(name)}

    def _ask(self, *words: str, names: Iterable[str] = ()) -> list[str] | None:
        return ask_git(self._folder, *words, paths=(f"./{self._prefix}{name}" for name in names))


def list_parents(names: Iterable[str]) -> set[str]:
    """Return all folders above the names, except the top."""
    return {name[:end] for name in names for end, char in enumerate(name) if char == "/"}


def is_utf8(name: str) -> bool:
    """Return whether a file's name is UTF-8 on the disk. Python turns other bytes into surrogates."""
    return name.isascii() or not any("\ud800" <= char <= "\udfff" for char in name)
