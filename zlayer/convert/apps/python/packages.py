"""Finds the packages of an app for Python, and the version of Python that fits them."""

import posixpath
import re
from collections.abc import Iterable, Iterator
from typing import Any, NamedTuple

import msgspec

from zlayer.convert.apps.findings import Declared
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.convert.apps.versions import choose_version

# Each version with the first year whose pinned packages have wheels for it
_YEARS = {"3.13": 2025, "3.12": 2024, "3.11": 2023, "3.10": 2022, "3.9": 2021, "3.8": 0}
# For common packages with compiled code: the first release with a wheel for each version of Python
_FIRST_WHEELS: dict[str, dict[str, tuple[int, ...]]] = {
    "pydantic": {"3.12": (1, 10, 15), "3.13": (2, 8)},
    "pydantic-core": {"3.12": (2, 6), "3.13": (2, 20)},
    "psycopg2-binary": {"3.11": (2, 9, 5), "3.12": (2, 9, 9), "3.13": (2, 9, 10)},
    "psycopg2": {"3.13": (2, 9, 10)},  # psycopg2 has no Linux wheels, and earlier versions do not compile
    "asyncpg": {"3.11": (0, 27), "3.12": (0, 29), "3.13": (0, 30)},
    "greenlet": {"3.11": (1, 1, 3), "3.12": (3,), "3.13": (3, 1)},
    "sqlalchemy": {"3.13": (2, 0, 31)},  # earlier ones fail at their import
    "numpy": {"3.10": (1, 21, 2), "3.11": (1, 23, 2), "3.12": (1, 26), "3.13": (2, 1)},
    "pandas": {"3.10": (1, 3, 3), "3.11": (1, 5), "3.12": (2, 1, 1), "3.13": (2, 2, 3)},
    "scipy": {"3.11": (1, 9, 2), "3.12": (1, 11, 2), "3.13": (1, 14, 1)},
    "scikit-learn": {"3.11": (1, 1, 3), "3.12": (1, 3, 1), "3.13": (1, 5, 2)},
    "pillow": {"3.11": (9, 2), "3.12": (10,), "3.13": (10, 4)},
    "aiohttp": {"3.11": (3, 8, 2), "3.12": (3, 9), "3.13": (3, 10, 4)},
    "lxml": {"3.11": (4, 9, 1), "3.12": (4, 9, 3), "3.13": (5, 3)},
}
_POETRY = "uvx poetry install --only main --no-root --compile"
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
    warnings: tuple[str, ...]

    @property
    def packages(self) -> set[str]:
        """The names of the packages. Extras count, too: celery[redis]."""
        return _list_names(self.lines)


def read_requirements(project: Project) -> Requirements:
    """Raises InvalidError."""
    meta, lock, warnings = project.decode("pyproject.toml", Pyproject), project.select(*_INSTALLS)[0], []
    if lock.endswith(".lock") and "requirements.txt" in project.names and not project.is_established:
        locked = _list_names(_read_locked(project, lock))
        wished = (
            _list_names([line.partition("[")[0]])
            for line in project.read("requirements.txt").split("\n")
            if ";" not in line
        )
        lacking = sorted(set[str]().union(*wished) - locked)
        # Templates bring a lock file that nobody updates
        if locked and lacking and project.find_year("requirements.txt") >= project.find_year(lock):
            warnings.append(f"{lock} lacks {lacking[0]}, so requirements.txt counts")
            lock = "requirements.txt"
    command = _POETRY if lock == "pyproject.toml" and meta.tool.poetry.dependencies else _INSTALLS[lock]
    return Requirements(lock, *_read_files(project, lock, meta), command, meta, tuple(warnings))


def list_indirect(project: Project, requirements: Requirements) -> set[str]:
    """Return all packages of the lock file."""
    return _list_names(_read_locked(project, requirements.lock))


def find_pin(project: Project, requirements: Requirements, package: str) -> tuple[int, ...]:
    """Return the release of a package that the lock file or a requirement fixes, or nothing."""
    return dict(_list_pins([*requirements.lines, *_read_locked(project, requirements.lock)])).get(package, ())


def name_images(version: str) -> tuple[str, str]:
    """Return the official images of a version: the one for the app, and the one with compilers."""
    release = "bookworm" if version == "3.8" else "trixie"
    return f"python:{version}-slim-{release}", f"python:{version}-{release}"


def find_version(project: Project, requirements: Requirements, declared: Declared) -> tuple[str, str]:
    """Return the version of Python, and its origin. Raises InvalidError."""
    files = (".python-version", "runtime.txt", "Pipfile", ".venv/pyvenv.cfg", "venv/pyvenv.cfg")
    wishes = {"PYTHON_VERSION": declared.env.get("PYTHON_VERSION", "")} | {name: project.read(name) for name in files}
    for origin, text in wishes.items():
        if version := find(r'(?i)^[ \t]*(?:c?python-|(?:python_)?version\w* = "?)?(3\.\d\d?)', text):
            return (version, origin) if int(version[2:]) >= 8 else ("3.8", f"the oldest for uv; {origin} has {version}")
    lock, meta = requirements.lock, requirements.meta
    is_pinned = "lock" in lock or "==" in "".join(requirements.lines)
    year, poetry = project.find_year(lock) if is_pinned else 0, meta.tool.poetry.dependencies
    wish = meta.project.requires_python or (str(poetry.get("python", "")) if isinstance(poetry, dict) else "")
    tags = [*(tag for tag, first in _YEARS.items() if not year or first <= year), *reversed(_YEARS), "3.14"]
    origin = f"{lock} is from {year}" if year else "pyproject.toml" if wish else "the default"
    if (of_replit := declared.versions.get("python")) and choose_version(wish, [of_replit, *tags], lock) == of_replit:
        return of_replit, ".replit"
    pins = [*requirements.lines, *_read_locked(project, lock)]
    usual = choose_version(wish, tags, "pyproject.toml")
    if project.is_established or not (old := _find_without_wheel(pins, usual)):
        return usual, origin
    fitting = [tag for tag in tags if not _find_without_wheel(pins, tag)]
    return choose_version(wish, [*fitting, *tags], "pyproject.toml"), f"the pin of {old} needs it"


def _find_without_wheel(pins: Iterable[str], version: str) -> str:
    """Return a package whose pinned release is too old for a version of Python, or nothing."""
    for name, release in _list_pins(pins):
        firsts = _FIRST_WHEELS.get(name, {}).items()
        if any(release < first for python, first in firsts if int(python[2:]) <= int(version[2:])):
            return name
    return ""


def _list_pins(lines: Iterable[str]) -> Iterator[tuple[str, tuple[int, ...]]]:
    for line in lines:
        if match := re.match(r"\s*([\w.-]+)(?:\[.*?\])? *== *(\d{1,4}(?:\.\d{1,4})*)", line):
            yield match[1].lower().replace("_", "-"), (*map(int, match[2].split(".")), 0, 0)


def _list_names(lines: Iterable[str]) -> set[str]:
    starts = (find(r"^\s*(\w[\w.-]*(?:\[.*?\])?)", line).lower().replace("_", "-") for line in lines)
    return {name for start in starts for name in re.findall(r"[\w.-]+", start)}


def _read_locked(project: Project, lock: str) -> list[str]:
    """Return NAME==VERSION for each package in uv.lock or poetry.lock."""
    text = project.read_start(lock) if lock.endswith(".lock") else ""
    return [f"{name}=={version}" for name, version in re.findall(r'(?m)^name = "(.+)"\s+version = "(.+)"', text)]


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
