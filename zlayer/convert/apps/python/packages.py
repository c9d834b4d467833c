"""Finds the packages of an app for Python, and the version of Python that fits them."""

import posixpath
import re
from collections.abc import Mapping
from typing import Any, NamedTuple

import msgspec

from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.convert.apps.versions import choose_version

# Each version with the first year whose pinned packages have wheels for it
_YEARS = {"3.13": 2025, "3.12": 2024, "3.11": 2023, "3.10": 2022, "3.9": 2021, "3.8": 0}
_POETRY = "uvx poetry install --only main --no-root --no-cache --compile"
_INSTALLS = {  # by the first file that exists
    "uv.lock": "UV_PROJECT_ENVIRONMENT=/venv uv sync --frozen --no-dev --no-install-project",
    "poetry.lock": _POETRY,
    "requirements.txt": "uv pip install -r requirements.txt",
    "Pipfile.lock": "uvx pipenv requirements >/tmp/pins && uv pip install -r /tmp/pins",
    "pyproject.toml": "uv pip install -r pyproject.toml",
    "Pipfile": "uvx pipenv install --skip-lock",
}


class _Table(msgspec.Struct, rename="kebab"):
    """`project` or `tool.poetry`."""

    dependencies: list[str] | dict[str, Any] = []
    requires_python: str = ""
    scripts: dict[str, Any] = {}


class _Tools(msgspec.Struct):
    poetry: _Table = msgspec.field(default_factory=_Table)


class Pyproject(msgspec.Struct):
    """The fields of pyproject.toml that decide how an app is installed."""

    project: _Table = msgspec.field(default_factory=_Table)
    tool: _Tools = msgspec.field(default_factory=_Tools)
    packages: dict[str, Any] = {}  # of a Pipfile


class Requirements(NamedTuple):
    """What an app installs."""

    lock: str  # the file that counts
    files: list[str]  # those that the installation reads; none: the whole source
    lines: list[str]  # one for each package
    command: str
    meta: Pyproject

    @property
    def packages(self) -> set[str]:
        """The names of the packages. Extras count, too: celery[redis]."""
        starts = (find(r"^\s*(\w[\w.-]*(?:\[.*?\])?)", line).lower().replace("_", "-") for line in self.lines)
        names = {name for start in starts for name in re.findall(r"[\w.-]+", start)}
        return names | {"git"} if "git+" in "".join(self.lines) else names


def read_requirements(project: Project) -> Requirements:
    """Raises InvalidError."""
    meta, lock = project.decode("pyproject.toml", Pyproject), project.select(*_INSTALLS)[0]
    command = _POETRY if lock == "pyproject.toml" and meta.tool.poetry.dependencies else _INSTALLS[lock]
    return Requirements(lock, *_read_files(project, lock, meta), command, meta)


def find_version(project: Project, requirements: Requirements, env: Mapping[str, str]) -> tuple[str, str]:
    """Return the version of Python, and its origin. Raises InvalidError."""
    files = (".python-version", "runtime.txt", "Pipfile", ".venv/pyvenv.cfg", "venv/pyvenv.cfg")
    wishes = {"PYTHON_VERSION": env.get("PYTHON_VERSION", "")} | {name: project.read(name) for name in files}
    for origin, text in wishes.items():
        if version := find(r'(?i)^[ \t]*(?:c?python-|(?:python_)?version\w* = "?)?(3\.\d\d?)', text):
            return (version, origin) if int(version[2:]) >= 8 else ("3.8", f"the oldest for uv; {origin} has {version}")
    lock, meta = requirements.lock, requirements.meta
    is_pinned = "lock" in lock or "==" in "".join(requirements.lines)
    year, poetry = project.find_year(lock) if is_pinned else 0, meta.tool.poetry.dependencies
    wish = meta.project.requires_python or (str(poetry.get("python", "")) if isinstance(poetry, dict) else "")
    tags = [*(tag for tag, first in _YEARS.items() if not year or first <= year), *reversed(_YEARS), "3.14"]
    origin = f"{lock} is from {year}" if year else "pyproject.toml" if wish else "the default"
    return choose_version(wish, tags, "pyproject.toml"), origin


def _read_files(project: Project, lock: str, meta: Pyproject) -> tuple[list[str], list[str]]:
    declared = [*meta.project.dependencies, *meta.tool.poetry.dependencies]
    if lock.startswith("Pipfile"):
        return project.select("Pipfile", "Pipfile.lock"), [*project.decode("Pipfile", Pyproject).packages]
    if lock != "requirements.txt":
        is_local = bool(re.search(r"[{,] *(path|workspace) *=|dynamic *=", project.read("pyproject.toml")))
        return [] if is_local else sorted({"pyproject.toml", lock}), declared
    files, lines = [lock], list[str]()
    for file in files:  # the loop appends
        lines += (text := project.read(file)).split("\n")
        for name in re.findall(r"(?m)^(?:-[rc]|--requirement|--constraint)[ =]*(\S+)", text):
            path = check_plain(posixpath.normpath(posixpath.join(posixpath.dirname(file), name)), file)
            if path not in files and path in project.names:
                files.append(path)
    is_local = any(re.match(r"(-e +)?(\.|file:)", line) for line in lines)
    return ([], lines + declared) if is_local else (files, lines)
