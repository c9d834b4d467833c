"""Reads the variables of a project from the shell and from files, and takes what the sender lacks from the origins of
the running revision.

The sender never gets a secret. The conversion runs with a placeholder, which becomes a reference again.
"""

import posixpath
import re
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from zlayer.base.redact import is_secret_name
from zlayer.convert.dotenv import Substitution, read_env_file, read_raw_env_file
from zlayer.convert.variables import Variables, is_secret_value
from zlayer.model.origins import Origins
from zlayer.model.text_references import fill_in, find_references

SHELL = "shell"
SERVER = "kept"
# `kept` and the name of a secret, or `lost` and that of a variable. No URL or shell needs quotes for these characters
PLACEHOLDER = re.compile(r"zlayer(kept|lost)((?:[0-9a-f]{2})+)z")

Values = dict[str, str | None]


class Git(NamedTuple):
    """What the sender's git says about an absolute path. Both are False without a repository."""

    is_tracked: Callable[[str], bool] = lambda _: False
    is_ignored: Callable[[str], bool] = lambda _: False


class Absent(NamedTuple):
    """A secret variable that has got the server's value, although the sender has its source."""

    source: str  # a file, or SHELL
    variable: str
    is_deleted: bool = False  # from an `env_file`, so that the service would not get the variable at all


class ValueSources:
    """The sources of one conversion. Files are named by their paths from `folder`."""

    def __init__(self, folder: str, origins: Origins, git: Git) -> None:
        self._folder, self._git = folder, git
        self.origins = origins
        self.files: dict[str, Values] = {}
        self.tracked: set[str] = set()
        self.lacking: set[str] = set()  # files that are absent or empty, and not because of a commit
        self.emptied: set[str] = set()  # secret variables of files that have got the server's value
        self.incomplete: set[str] = set()  # the files of these variables
        self.absent: set[Absent] = set()
        self.values: dict[str, str] = {}  # the variables of the compose files
        self.source_of: dict[str, str] = {}  # of each of `values`: a file, SHELL or SERVER
        self.dotenv = ""
        self.written_in: dict[tuple[str, str], str] = {}  # by file and variable: its text, if that inserts others

    @property
    def written(self) -> dict[str, str]:
        """The lines of `.env` that insert other variables, by name."""
        return {name: text for (file, name), text in self.written_in.items() if file == self.dotenv and text}

    def name_of(self, path: str) -> str:
        """Return the name of the file with this absolute path."""
        return posixpath.relpath(path, self._folder)

    def read_variables(
        self, path: str, text: str | None, shell: Mapping[str, str], on_substitution: Callable[[Substitution], None]
    ) -> Variables:
        """Return the variables of the compose files. `path`, `text`: those of `.env`. Raises SpecError."""
        self.dotenv = self.name_of(path)
        secrets = {name: with_placeholders(name, template) for name, template in self.origins.secrets.items()}
        scope = Variables(secrets | {name: value or secrets.get(name, "") for name, value in shell.items()})
        found = self.read_file(path, text, scope, on_substitution) or {}
        defined = {name: value for name, value in found.items() if value is not None}
        self.values = {**defined, **shell}
        self.source_of = dict.fromkeys(defined, self.dotenv) | dict.fromkeys(shell, SHELL)
        for name, value in secrets.items():
            is_from_record = name not in shell and (self.dotenv in self.lacking or name in self.emptied)
            if not self.values.get(name) or (is_from_record and self.values[name] != value):
                self.values[name], self.source_of[name] = value, SERVER
                if name in shell or self.dotenv not in self.lacking:
                    self.absent.add(Absent(SHELL if name in shell else self.dotenv, name))
        return Variables(self.values, scope.used | defined, scope.asked)

    def read_file(
        self,
        path: str,
        text: str | None,
        scope: Variables | None,
        on_substitution: Callable[[Substitution], None] = lambda _: None,
        defaults: Collection[str] = (),
        others: Collection[str] | None = None,
    ) -> Values | None:
        """Return the variables of a file; None: neither the sender nor the server has it.

        `text`: None if the file is absent. `scope`: None for `format: raw`. `defaults`: variables that an earlier file
        of git defines, whose values must not take the place of this file's secrets. `others`: for an `env_file`, the
        variables that its service gets elsewhere. Raises SpecError.
        """
        name = self.name_of(path)
        if text is None:
            is_source = name in self.origins.tracked and not self._git.is_ignored(path)
        elif is_source := self._git.is_tracked(path):
            self.tracked.add(name)
        recorded = {} if is_source else self.origins.files.get(name, {})

        def keep_secret(variable: str, *, is_deleted: bool = False) -> str:
            template = recorded.get(variable) or ""
            if not is_secret_template(variable, template):
                return ""
            self.absent.add(Absent(name, variable, is_deleted))
            self.emptied.add(variable)
            self.incomplete.add(name)
            return with_placeholders(variable, template)

        def note_written(variable: str, written: str) -> None:
            self.written_in[name, variable] = written

        if scope is None:
            values = {key: keep_secret(key) if one == "" else one for key, one in read_raw_env_file(text or "").items()}
        else:
            values = read_env_file(
                text or "", scope, name, on_substitution, if_empty=keep_secret, on_written=note_written
            )
        if not values and not is_source:
            self.lacking.add(name)
            values = {key: template and with_placeholders(key, template) for key, template in recorded.items()}
        if text is None and (is_source or name not in self.origins.files):
            return None
        values |= {key: kept for key in defaults if key not in values and (kept := keep_secret(key))}
        deleted = () if others is None else [key for key in recorded if key not in values and key not in others]
        values |= {key: kept for key in deleted if (kept := keep_secret(key, is_deleted=True))}
        self.files[name] = self.files.get(name, {}) | values
        return values


def is_secret_template(variable: str, template: str) -> bool:
    """Return whether a recorded variable has a secret."""
    return bool(find_references(template)) or (is_secret_name(variable) and is_secret_value(template))


def with_placeholders(variable: str, template: str) -> str:
    """Return the value that a recorded variable has in a conversion."""

    def write(source: str, name: str) -> str:
        return f"zlayerkept{name.encode().hex()}z" if source == "secret" else f"zlayerlost{variable.encode().hex()}z"

    return fill_in(template, write, is_value=False)


def name_in(placeholder: re.Match[str]) -> str:
    """Return the name of the secret or variable that a placeholder stands for."""
    return bytes.fromhex(placeholder[2]).decode(errors="replace")
