"""Chooses the versions of Node.js and of the package manager."""

from collections.abc import Mapping
from typing import NamedTuple

from zlayer.convert.apps.node.package_json import FILE, Package
from zlayer.convert.apps.project import Project, check_plain, find
from zlayer.convert.apps.versions import choose_version
from zlayer.errors import InvalidError

_LOCKS = {
    "pnpm-lock.yaml": "pnpm",
    "package-lock.json": "npm",
    "yarn.lock": "yarn",
    "bun.lock": "bun",
    "bun.lockb": "bun",
}
_MAJORS = ("24", "22", "20", "18", "16", "14", "12", "10", "26")
_LTS_NAMES = {"gallium": "16", "hydrogen": "18", "iron": "20", "jod": "22"}
_MAJORS_BY_YEAR = ((2022, "16"), (2023, "18"), (2024, "20"))  # the LTS release of most of that year
_PNPM_BY_FORMAT = {"5": "7", "6": "8"}
_YARN_BY_FORMAT = {"": "1", "4": "2", "5": "3", "6": "3"}


class Manager(NamedTuple):
    """A package manager. `lock`: the file that pins the packages, or nothing."""

    name: str
    version: str
    lock: str
    warnings: tuple[str, ...]

    @property
    def run(self) -> str:
        """The command that runs a script."""
        return "bun run" if self.name == "bun" else "npm run"


def find_major(project: Project, package: Package, env: Mapping[str, str], lock: str) -> tuple[int, str]:
    """Return the version of Node.js, and its origin. Raises InvalidError."""
    wishes = {name: find(r"^[ \t]*([^#\s]+)", project.read(name)) for name in (".nvmrc", ".node-version")}
    wishes["NODE_VERSION"] = env.get("NODE_VERSION", "")
    wishes[f"engines of {FILE}"] = package.find_engine("node")
    origin = next((name for name, wish in wishes.items() if wish), "the default")
    wish, year = wishes.get(origin, ""), project.find_year(lock) if lock and not project.is_established else 0
    # The native modules of an old lock file do not compile for a newer Node.js
    of_year = next((major for last_year, major in _MAJORS_BY_YEAR if 0 < year <= last_year), "")
    wish = _LTS_NAMES.get(wish.lower().removeprefix("lts/"), wish)
    major = choose_version(wish, (of_year, *_MAJORS) if of_year else _MAJORS, origin)
    return int(major), f"{lock} is from {year}" if of_year and not wish else origin


def name_images(major: int) -> tuple[str, str]:
    """Return the official images of a version: the one for the app, and the one with compilers."""
    if major < 18 or major == 19:  # the archives of their Debian have moved, so apt can add nothing to a slim one
        return f"node:{major}", f"node:{major}"
    release = "trixie" if major == 22 or major >= 24 else "bookworm"
    return f"node:{major}-{release}-slim", f"node:{major}-{release}"


def choose_manager(project: Project, package: Package) -> Manager:
    """Return the manager that package.json names, or that has written the lock file. Raises InvalidError."""
    name, version = package.find_manager()
    if name and name not in _LOCKS.values():
        raise InvalidError(f"{FILE} has an unknown packageManager", fix="write npm, pnpm, yarn or bun, and @VERSION")
    locks = [lock for lock in project.select(*_LOCKS) if name in ("", _LOCKS[lock])]
    lock = max(locks, key=project.find_year, default="")
    warnings = (f"there are {' and '.join(locks)}; {lock} counts",) if len(locks) > 1 else ()
    name = name or _LOCKS.get(lock, "npm")
    version = version or _find_version(project, package, name, lock)
    return Manager(name, check_plain(version, FILE), lock, warnings)


def _find_version(project: Project, package: Package, manager: str, lock: str) -> str:
    start = project.read_start(lock)[:1000]
    if manager == "yarn":
        return _YARN_BY_FORMAT.get(find(r"^__metadata:\s+version: (\d+)", start), "4")
    if manager != "pnpm":
        return "1"
    # pnpm 9 and 10 share a format, but 10 (of 2025) does not compile native modules unasked
    majors = ("9", "10") if lock and 0 < project.find_year(lock) < 2025 else ("10", "9")
    wished = choose_version(package.find_engine("pnpm"), majors, f"engines of {FILE}")
    return _PNPM_BY_FORMAT.get(find(r"lockfileVersion: ['\"]?(\d)", start), wished)
