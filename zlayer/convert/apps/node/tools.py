"""Chooses the versions of Node.js and of the package manager."""

import re
from typing import NamedTuple

from zlayer.convert.apps.findings import Declared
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
_IN_LOCK = r"""(?m)(?:^|[\s"'/])(?:{})(?:"?:|@|/\d)"""  # a package's name, in the lock file of any manager
_FOR_NATIVE_MODULES = "node-sass|prebuild-install|node-pre-gyp"
_FIRST_WITH_FETCH = "18"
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


def find_major(project: Project, package: Package, declared: Declared, lock: str) -> tuple[int, str]:
    """Return the version of Node.js, and its origin. Raises InvalidError."""
    wishes = {name: find(r"^[ \t]*([^#\s]+)", project.read(name)) for name in (".nvmrc", ".node-version")}
    wishes["NODE_VERSION"] = declared.env.get("NODE_VERSION", "")
    wishes[f"engines of {FILE}"] = package.find_engine("node")
    origin = next((name for name, wish in wishes.items() if wish), "the default")
    wish = wishes.get(origin, "")
    wish = _LTS_NAMES.get(wish.lower().removeprefix("lts/"), wish)
    if of_replit := declared.versions.get("nodejs"):
        preferred, reason = of_replit, ".replit"
    else:
        preferred, reason = _find_major_of_lock(project, lock)
    major = choose_version(wish, (preferred, *_MAJORS) if preferred else _MAJORS, origin)
    return int(major), reason if preferred and not wish else origin


def _find_major_of_lock(project: Project, lock: str) -> tuple[str, str]:
    """Return the version for an old lock file whose native modules may not compile for a newer one, with the reason;
    or nothing."""
    year = project.find_year(lock) if lock and not project.is_established else 0
    major = next((major for last_year, major in _MAJORS_BY_YEAR if 0 < year <= last_year), "")
    if major and not project.keeps_guesses:
        if not _has_native_module(project.read_start(lock)):
            return "", ""
        if major < _FIRST_WITH_FETCH and project.locate(r"(?<![\w.])fetch\(", r"\.[cm]?[jt]s$") and _is_server(project):
            return _FIRST_WITH_FETCH, f"{lock} is from {year}, and the code calls fetch"
    return major, f"{lock} is from {year}"


def _is_server(project: Project) -> bool:
    """The pages of a site get `fetch` from the browser."""
    return not project.select("index.html", "public/index.html", "src/index.html") or bool(
        project.locate(r"\.listen\(")
    )


def _has_native_module(lock_text: str) -> bool:
    if re.search(_IN_LOCK.format(_FOR_NATIVE_MODULES), lock_text):
        return True
    # fsevents 1 needs nan, too, but is installed only on a Mac
    has_fsevents_1 = re.search(r"fsevents[-@/](npm:)?[\^~]?1\.", lock_text)
    return bool(re.search(_IN_LOCK.format("nan"), lock_text)) and not has_fsevents_1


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
