"""Reads the folder of an app, and decides which of its files stay out of the image."""

import hashlib
import os
import posixpath
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from zlayer.base.files import decode_text
from zlayer.cli.ship.ignore_core import IgnoreRules
from zlayer.cli.ship.private_files import KEY_CONTENT, KEY_FIELD, SQLITE_CONTENT
from zlayer.cli.ship.repository import ask_git, find_root, list_ignored
from zlayer.convert.apps.dockerfile_text import DOCKERFILE
from zlayer.convert.apps.dotenv import read_dotenv
from zlayer.convert.apps.project import MAX_FILE_CHARS, Project
from zlayer.convert.apps.variables import NAME
from zlayer.errors import InvalidError

IGNORE_FILE, SETTINGS_FILE = f"{DOCKERFILE}.dockerignore", "zlayer_settings.py"
FIRST_WORDS = "# Written by zlayer "
_ENV_FILES = (".env", ".env.local", ".env.production", ".env.production.local")  # later ones win
_OF_TOOLS = (".git", "node_modules", ".venv", "__pycache__", ".next", ".nuxt", ".svelte-kit", ".DS_Store")
_PRIVATE = (
    ".env .env.* .env-* *.env .envrc .flaskenv .dev.vars *.secrets secrets.toml .netrc .pypirc .ssh .aws id_rsa "
    "id_ed25519 *.pem *.key *.p12 *.pfx *.db *.db-* *.sqlite *.sqlite-* *.sqlite3 *.sqlite3-* *.dump *.rdb"
)
_PRIVATE_CONTENT = re.compile(b"|".join((SQLITE_CONTENT, KEY_CONTENT, KEY_FIELD)))
_MAX_FILES = 200_000


class AppFolder:
    """`ignored`: the topmost paths that git ignores, and virtual environments. Raises InvalidError, OSError."""

    def __init__(self, path: Path) -> None:
        self.path, self._root = path, find_root(path)
        self.ignored: list[str] = []
        self.project = Project(self._list_files(), self._read_text, self._find_year)

    def open(self, folder: str) -> "AppFolder":
        """Return the folder of an app below this one; this one itself for an empty path."""
        return AppFolder(self.path / folder) if folder else self

    def read_variables(self, environment: str = "", folder: str = "") -> tuple[dict[str, str], str]:
        """Return the local values for production or an environment, and the names of their files."""
        names = (posixpath.join(folder, name) for name in ([f".env.{environment}"] if environment else _ENV_FILES))
        files = [name for name in names if self.project.read(name)]
        values: dict[str, str] = {}
        for file in files:
            pairs = read_dotenv(self.project.read(file), file).items()
            values |= {name: value for name, value in pairs if NAME.fullmatch(name)}
        return values, " and ".join(files)

    def describe_inputs(self) -> dict[str, str]:
        """Return the facts from which the Dockerfile is written, and which it does not follow later."""
        read = self.project.read
        versions = [*map(read, (".nvmrc", ".node-version", ".python-version", "runtime.txt"))]
        versions += re.findall(r'"(?:node|packageManager)": *"[^"]*', read("package.json"))
        locks = self.project.match(r"^(\w+[.-]lock(b|\.json|\.yaml)?|requirements\.txt|go\.sum)$")
        return {
            "lock": ",".join(locks) or "none",
            "versions": _hash(" ".join(versions)),
            "Procfile": _hash(read("Procfile")),
        }

    def write_ignore_file(self, secret_files: Iterable[str], other_apps: Iterable[str]) -> str:
        """Return the text of IGNORE_FILE. `other_apps`: their folders."""
        project = self.project
        lines = [*dict.fromkeys(line for file in project.match(r"(^|/)\.gitignore$") for line in self._translate(file))]
        rules = IgnoreRules("\n".join(lines))
        # Git has further sources of patterns, lets no exception into an ignored folder, and keeps what it tracks
        is_open = any(line.startswith("!") and "*" in line for line in lines)
        lines += [
            escape(name)
            for name in self.ignored
            if not rules.excludes(name) or (is_open and (self.path / name).is_dir())
        ]
        lines += [f"!{escape(name)}" for name in dict.fromkeys([*project.names, SETTINGS_FILE]) if rules.excludes(name)]
        private = [f"**/{pattern}" for pattern in _PRIVATE.split()]
        private += map(escape, [*secret_files, *self.list_private(IgnoreRules("\n".join(private)))])
        certificates = (name for name in project.match(r"\.pem$") if "PRIVATE" not in project.read_start(name))
        private += [f"!{escape(name)}" for name in (*certificates, *project.select(".env.example"))]
        sections = {
            "What git ignores": lines,
            "Variables, keys and local databases, even if git tracks them": private,
            "What the app does not need, or the build makes again": [
                *(f"**/{name}" for name in _OF_TOOLS),
                "zlayer.yaml",
                f"**/{DOCKERFILE}*",
            ],
            "Other apps": [*map(escape, other_apps)],
        }
        return "\n".join("\n".join([f"# {title}", *body, ""]) for title, body in sections.items() if body)

    def list_private(self, rules: IgnoreRules) -> list[str]:
        """Return the private keys and SQLite databases that the rules would let into the image."""
        names = self.project.match(r"^(?!.*\.(py|go|[jt]sx?|s?css|html|md|png|jpg|svg|webp)$)")
        return [name for name in names if _PRIVATE_CONTENT.search(self._read(name, 1000)) and not rules.excludes(name)]

    def _translate(self, file: str) -> Iterator[str]:
        """Yield the patterns of a .gitignore for Docker, whose patterns all start at the top folder."""
        for line in map(str.strip, self.project.read(file).split("\n")):
            pattern = line.removeprefix("!").rstrip("/").replace("[!", "[^")
            # Builders refuse a malformed pattern, which git skips
            if re.fullmatch(r"(?!#)([\w .*?/~@#,=-]|\[\^?(\w|\.|a-z|A-Z|0-9)+\]){1,200}", pattern) and pattern.strip(
                "./"
            ):
                anchored = pattern.lstrip("/") if "/" in pattern else f"**/{pattern}"
                yield ("!" if line.startswith("!") else "") + escape(file.removesuffix(".gitignore")) + anchored

    def _list_files(self) -> list[str]:
        """Walk one level at a time, so that no ignored folder is entered."""
        files, level = list[str](), [""]
        while level:
            entries: dict[str, bool] = {}
            for parent in level:
                with os.scandir(self.path / parent) as listing:
                    entries |= {
                        parent + one.name: one.is_dir(follow_symlinks=False)
                        for one in listing
                        if one.name not in _OF_TOOLS
                    }
            if len(files) + len(entries) > _MAX_FILES:
                raise InvalidError(f"{self.path} has more than {_MAX_FILES} files", fix="list data in .gitignore")
            ignored = {name[2:] for name in list_ignored(self.path, [f"./{name}" for name in entries])}
            ignored.discard(SETTINGS_FILE)
            ignored |= {name for name in entries if entries[name] and os.path.lexists(self.path / name / "pyvenv.cfg")}
            self.ignored += sorted(ignored)
            files += [name for name, is_folder in entries.items() if not is_folder and name not in ignored]
            level = [f"{name}/" for name, is_folder in entries.items() if is_folder and name not in ignored]
        return files

    def _read(self, name: str, size_bytes: int) -> bytes:
        """A link in a foreign repository must not bring other files of this machine to the server."""
        path = self.path / name
        if not path.is_file() or (path.is_symlink() and not path.resolve().is_relative_to(self._root)):
            return b""
        with path.open("rb") as file:
            return file.read(size_bytes)

    def _read_text(self, name: str) -> str:
        return decode_text(self._read(name, 4 * MAX_FILE_CHARS + 4), errors="replace")

    def _find_year(self, name: str) -> int:
        date = "".join(ask_git(self.path, "log", "-1", "--no-show-signature", "--format=%ai", "--", name) or ())
        return int(date[:4] or 0)


def escape(path: str) -> str:
    """Return a pattern for a path. Builders differ in their escapes, so ? stands for each special character."""
    return re.sub(r"[^\w./@ -]|^ | $", "?", path)


def _hash(text: str) -> str:
    return hashlib.sha256(" ".join(text.split()).encode()).hexdigest()[:8] if text.strip() else "none"
