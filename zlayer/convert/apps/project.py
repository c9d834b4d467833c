"""The files of an app, and searches in its code."""

import json
import re
import tomllib
from collections.abc import Callable, Collection, Iterator, Sequence
from typing import Any, TypeVar

import msgspec

from zlayer.config import SpecLimits
from zlayer.errors import InvalidError
from zlayer.spec import Located, read_located

T = TypeVar("T")

MAX_FILE_CHARS = 1 << 20
_MAX_CODE_CHARS = 8 << 20
_MAX_LINE_CHARS = 500  # longer lines are generated, and would make searches slow
_NOT_CODE = re.compile(
    r"(^|/)(\.|(_*tests?_*|e2e|cypress|docs|examples?|static|staticfiles|vendor)/|test_|conftest|zlayer_|playwright\.)"
    r"|^cypress\.|^public/|[._](test|spec|min)\."
)
_PLAIN = re.compile(r"[\w@./][\w@./+-]{0,200}")


class Project:
    """The files that git does not ignore. All methods raise InvalidError with the name of a broken file."""

    def __init__(self, names: Sequence[str], read: Callable[[str], str], find_year: Callable[[str], int]) -> None:
        """`read` returns a file's start, with more than MAX_FILE_CHARS if it has them; nothing for a missing file.
        `find_year` returns the year of a file's last commit, or 0."""
        self.names = dict.fromkeys(sorted(names, key=lambda name: (name.count("/"), name)))
        self.read_start, self.find_year = read, find_year
        self.code: dict[str, str] = {}
        self.folder = ""  # of the app, below that of the whole project
        self.home = "/app"  # the app's folder in the image
        self.root = self  # the whole project
        self.is_member = False  # of the root's workspace, which the image then contains
        self.excluded: tuple[str, ...] = ()  # the folders of other apps
        # A deployment of an earlier release exists, so rules that would change its services or volumes do not apply
        self.is_established = False
        # A deployment of 0.6.0 or an earlier release exists, so the guesses that 0.7.0 has changed do not apply
        self.keeps_guesses = False

    def within(self, folder: str, *, is_member: bool) -> "Project":
        """Return the files of the app in a folder."""
        prefix = f"{folder}/"
        names = [name.removeprefix(prefix) for name in self.names if name.startswith(prefix)]
        inner = Project(names, lambda name: self.read_start(prefix + name), lambda name: self.find_year(prefix + name))
        inner.folder, inner.root, inner.is_member, inner.is_established = folder, self, is_member, self.is_established
        inner.home = f"/app/{folder}" if is_member else "/app"
        inner.keeps_guesses = self.keeps_guesses
        return inner

    def without(self, folders: Collection[str]) -> "Project":
        """Return the files of the root's app, if these folders have other apps."""
        prefixes = tuple(f"{folder}/" for folder in folders)
        rest = Project([name for name in self.names if not name.startswith(prefixes)], self.read_start, self.find_year)
        rest.root, rest.excluded, rest.is_established = self, tuple(folders), self.is_established
        rest.keeps_guesses = self.keeps_guesses
        return rest

    def select(self, *names: str) -> list[str]:
        """Return those of the files that exist."""
        return [name for name in names if name in self.names]

    def match(self, pattern: str) -> list[str]:
        """Return the paths in which the expression occurs, the topmost first."""
        return list(filter(re.compile(pattern).search, self.names))

    def read(self, name: str) -> str:
        """Return a whole text file; nothing if it is missing."""
        text = self.read_start(name)
        if len(text) > MAX_FILE_CHARS:
            raise InvalidError(f"{name} is too large", why="it has more than 1 MiB", fix="check its content")
        if "\0" in text:
            raise InvalidError(f"{name} is not a text file", fix="save it as UTF-8")
        return text

    def decode(self, name: str, shape: type[T]) -> T:
        """Return a file in JSON, TOML or YAML. A missing file counts as empty, and null as a missing key."""
        text = self.read(name) if name in self.names else ""
        try:
            if name.endswith(".yaml"):
                plain = _unwrap(read_located(text, source=name, limits=SpecLimits())) or {}
            elif name.endswith(".json") and name in self.names:
                plain = json.loads(text, object_hook=lambda pairs: {k: v for k, v in pairs.items() if v is not None})
                msgspec.json.encode(plain)  # refuses half of a surrogate pair, which no file can store
            else:
                plain = tomllib.loads(text)
            return msgspec.convert(plain, shape, strict=False)
        except (ValueError, RecursionError, msgspec.ValidationError) as exc:
            raise InvalidError(f"{name} cannot be read", why=str(exc)[:300], fix="correct the file") from exc

    def load_code(self, pattern: str) -> str:
        """Read the source files for `search`, without tests and lines of comments. Return the first file that exceeds
        the limit of their size, or nothing."""
        chars, self.code = 0, {}
        for name in (name for name in self.match(pattern) if not _NOT_CODE.search(name)):
            if chars > _MAX_CODE_CHARS:
                return name
            lines = (line for line in self.read_start(name).split("\n") if 0 < len(line.rstrip()) < _MAX_LINE_CHARS)
            self.code[name] = "\n".join(line for line in lines if not line.lstrip().startswith(("#", "//", "* ")))
            chars += len(self.code[name])
        return ""

    def search(self, pattern: str, files: str = "") -> Iterator[tuple[str, re.Match[str]]]:
        """Yield each match in the code with its file. `files`: an expression for their paths."""
        compiled = re.compile(pattern, re.MULTILINE)
        for name in filter(re.compile(files).search, self.code):
            yield from ((name, match) for match in compiled.finditer(self.code[name]))

    def locate(self, pattern: str, files: str = "") -> str:
        """Return the first file of the code with a match, or nothing."""
        return next((name for name, _ in self.search(pattern, files)), "")

    def find(self, pattern: str, files: str = "") -> str:
        """Return the first group of the first match in the code, or nothing."""
        return next((match[1] for _, match in self.search(pattern, files)), "")

    def with_scripts(self, command: str) -> str:
        """Return a command with the lines of the shell scripts that it names."""
        scripts = self.select(*(word.removeprefix("./") for word in command.split() if word.endswith(".sh")))
        return "\n".join([command, *(re.sub(r"(?m)^[ \t]*#.*", "", self.read(name)) for name in scripts)])


def find(pattern: str, text: str) -> str:
    """Return the first group of the first match, or nothing."""
    return match[1] if (match := re.search(pattern, text, re.MULTILINE)) else ""


def check_plain(text: str, origin: str) -> str:
    """Return a path or name that needs no quotes in a Dockerfile or shell. Raises InvalidError for others."""
    if not _PLAIN.fullmatch(text) or ".." in text.split("/"):
        fix = "use only letters, digits and . _ - / in it, or write a Dockerfile"
        raise InvalidError(f"{text[:80]!r} cannot be written into a Dockerfile", where=origin, fix=fix)
    return text


def generate_secret(variable: str) -> str:
    """Return the value in `env` for which the server generates a secret."""
    return "$R:" + variable.lower().replace("_", "-").strip("-")


def _unwrap(node: Located) -> Any:
    if isinstance(node.value, dict):
        return {key: _unwrap(inner) for key, inner in node.value.items() if inner.value is not None}
    return [*map(_unwrap, node.value)] if isinstance(node.value, list) else node.value
