"""The files of a checkout that are not in git: those that the server keeps, and the caller's .env."""

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.base.redact import is_secret_name
from zlayer.convert.dotenv import list_statements, without_names
from zlayer.errors import InvalidError

_MIN_SECRET_CHARS = 6  # hiding a shorter value would garble the log


class KeptFiles:
    """Adds the server's files to a checkout, and finds those that `ship` writes afterwards."""

    def __init__(self, folder: Path, kept: Mapping[str, str]) -> None:
        """A file of the commit wins over a kept one. Raises InvalidError."""
        self._folder = folder
        self.committed = _list_files(folder)
        for name, text in kept.items():
            if not os.path.lexists(path := folder / name) and path.parent.is_dir():
                _check_inside(path, folder)
                path.write_text(text)

    def list_written(self) -> dict[str, str]:
        """Return the texts of the files that the commit lacks, or has in another version."""
        names = [name for name, state in _list_files(self._folder).items() if self.committed.get(name) != state]
        paths = {name: self._folder / name for name in sorted(names)}
        return {name: path.read_text(errors="replace") for name, path in paths.items() if not path.is_symlink()}


class GivenValues:
    """The values of a .env that a person has given. The server keeps what the app needs of them. So later runs must not
    take the same names from a committed file."""

    def __init__(self, folder: Path, path: str, text: str | None, earlier: tuple[str, ...]) -> None:
        """`path`: of the .env, from `folder`. Raises SpecError."""
        self._folder, self._path, self._text, self._earlier = folder, path, text, earlier
        statements = list_statements(text or "", "the given .env")
        self._statements = "".join(f"{one.text}\n" for one in statements)
        self._own = tuple(one.name for one in statements)
        self.names = tuple(sorted({*earlier, *self._own}))
        values = (one.value for one in statements if is_secret_name(one.name) or "@" in one.value)
        self._hidden = sorted((value for value in values if len(value) >= _MIN_SECRET_CHARS), key=len, reverse=True)

    def hide(self, line: str) -> str:
        """Return a line of the log without the given secrets, which a build may print."""
        for value in self._hidden:
            line = line.replace(value, "***")
        return line

    @contextlib.contextmanager
    def present(self) -> Iterator[None]:
        """Let the checkout have the values during the block. Raises InvalidError, SpecError."""
        path, aside = self._folder / self._path, self._folder.with_name(".committed-env")
        is_committed = os.path.lexists(path)
        if self._text is None and not (is_committed and self._earlier):
            yield
            return
        _check_inside(path, self._folder)
        committed = decode_text(path.read_bytes(), errors="replace") if path.is_file() else ""
        lacking = [name for name in self._earlier if name not in self._own]
        committed = without_names(committed, self._own, lacking, self._path)
        if is_committed:
            path.rename(aside)
        else:
            self._ignore_in_git()
        try:
            path.touch(0o600)
            path.write_text(self._statements + committed)
            yield
        finally:
            path.unlink(missing_ok=True)
            if is_committed:
                aside.rename(path)

    def _ignore_in_git(self) -> None:
        if (own := self._folder / ".git").is_dir():
            (own / "info").mkdir(exist_ok=True)
            (own / "info" / "exclude").write_text(f"/{self._path}\n")


def _check_inside(path: Path, folder: Path) -> None:
    if not path.parent.resolve().is_relative_to(folder):
        raise InvalidError(f"{path.relative_to(folder)} is outside of the repository, by a link", fix="remove the link")


def _list_files(folder: Path) -> dict[str, tuple[int, int, int]]:
    """Return what changes when a file is written, by its path from `folder`."""
    files = {}
    for parent, folders, names in os.walk(folder):
        folders[:] = [name for name in folders if name != ".git"]
        for name in names:
            status = (path := Path(parent, name)).lstat()
            files[str(path.relative_to(folder))] = (status.st_ino, status.st_size, status.st_mtime_ns)
    return files
