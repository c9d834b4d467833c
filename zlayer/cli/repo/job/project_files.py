"""The files of a checkout that are not in git: those that the server keeps, and the caller's .env."""

import contextlib
import hashlib
import os
import posixpath
from collections.abc import Iterator, Mapping
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.base.redact import is_secret_name
from zlayer.cli.repo.job.errors import NeedsPersonError
from zlayer.cli.ship.repository import ask_git
from zlayer.convert.dotenv import read_env_file, with_line_feeds, without_names, write_env_line
from zlayer.errors import InvalidError
from zlayer.model.origins import Origins
from zlayer.model.text_references import fill_in, find_references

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
    """The .env of the project, as `ship` reads it.

    A person's values win over those of a committed file. The server keeps what the app needs of both, as for
    a colleague who lacks the file. So later runs hide the committed file, which would bring its own values back.
    """

    def __init__(self, folder: Path, path: str, text: str | None, hidden: str | None, name: str) -> None:
        """`path`: of the .env, from `folder`. `hidden`: see `RepoRecord`. Raises SpecError, InvalidError."""
        self._folder, self._path, self._text = folder, path, text
        _check_inside(folder / path, folder)
        content = (folder / path).read_bytes() if (folder / path).is_file() else b""
        self._committed = decode_text(content, errors="replace")
        own = hashlib.sha256(content).hexdigest()
        if text is None and hidden not in (None, own):
            raise NeedsPersonError(
                f"the committed {path} has changed",
                why="values that were given by --env-file win over it, and the server cannot give them back",
                fix=f"zlayer repo deploy {name} --env-file FILE; with an empty file, only the committed one counts",
            )
        values = read_env_file(text or "", source="the given .env")
        self._names = set(values)
        self._is_committed_new = hidden != own
        self.hidden = hidden if text is None else own if values else None
        secrets = (value for key, value in values.items() if value and (is_secret_name(key) or "@" in value))
        self._secrets = sorted((one for one in secrets if len(one) >= _MIN_SECRET_CHARS), key=len, reverse=True)

    def find_omitted(self, origins: Origins) -> dict[str, str]:
        """Return the server's values that a compose project would lose, because the given file lacks their names.
        `ship` itself keeps secrets, and all values if the file is empty."""
        name = posixpath.normpath(posixpath.join(posixpath.dirname(origins.compose_file), ".env"))
        if not self._names or name in origins.tracked:
            return {}
        committed = read_env_file(self._committed, source=self._path)
        # The record does not say which of its values were committed ones, and a new commit may have changed these
        skipped = self._names.union(committed if self._is_committed_new else ())
        values = {
            key: fill_in(template, lambda *_: "")
            for key, template in origins.files.get(name, {}).items()
            if template and key not in skipped and not find_references(template)
        }
        return {key: value for key, value in values.items() if value != committed.get(key)}

    def add(self, values: Mapping[str, str]) -> None:
        """Treat these values as given. They come first, because a given one may refer to them."""
        lines = "".join(write_env_line(name, value) for name, value in values.items())
        self._text = lines + with_line_feeds(self._text or "")
        self._names |= values.keys()

    def hide(self, line: str) -> str:
        """Return a line of the log without the given secrets, which a build may print."""
        for value in self._secrets:
            line = line.replace(value, "***")
        return line

    @contextlib.contextmanager
    def present(self) -> Iterator[None]:
        """During the block, the checkout has the given values in a file that git ignores, or no such file."""
        if self.hidden is None:
            yield
            return
        path, aside = self._folder / self._path, self._folder.with_name(".committed-env")
        with contextlib.ExitStack() as undo:
            if os.path.lexists(path):
                path.rename(aside)
                undo.callback(aside.rename, path)
            self._ignore_in_git(undo)
            if self._text is not None:
                given = with_line_feeds(self._text)
                undo.callback(path.unlink, missing_ok=True)
                path.touch(0o600)
                # The given values come first, because a committed one may refer to them
                path.write_text(f"{given}\n{without_names(self._committed, self._names, self._path)}")
            yield

    def _ignore_in_git(self, undo: contextlib.ExitStack) -> None:
        if not (index := self._folder / ".git" / "index").is_file():
            return
        (index.parent / "info").mkdir(exist_ok=True)
        (index.parent / "info" / "exclude").write_text(f"/{self._path}\n")
        undo.callback(index.write_bytes, index.read_bytes())
        ask_git(self._folder, "update-index", "--force-remove", "--", self._path)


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
