"""Finds the command that creates the tables of an app for Node.js."""

import re
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.findings import RELEASE, Process, Processes, with_process
from zlayer.convert.apps.node.package_json import Package
from zlayer.convert.apps.project import Project

_NEWEST = 1000  # for a range such as `latest`, without a lock file
_LOCKED_PRISMA = re.compile(
    r""""node_modules/prisma": *\{\s*"version": *"(\d+)"""  # npm
    r"|^ +/?prisma@(\d+)\."  # pnpm
    r"""|^"?prisma@.*:\s+version:? "?(\d+)"""  # Yarn
    r"""|\["prisma@(\d+)\.""",  # Bun
    re.MULTILINE,
)
_PRISMA_OF_EARLIER_RELEASES = "7"  # its row has the commands that 0.5.0 wrote for each version
# drizzle-kit exits with 0 after an error, and if nobody answers whether it may drop data. Only its output shows success
_DRIZZLE_PUSH = (
    "timeout 240 drizzle-kit push </dev/null 2>&1 | tee /tmp/push; "
    "grep -qE 'Changes applied|No changes detected' /tmp/push "
    "|| { echo 'The schema was not applied. A change that drops data needs a migration'; exit 1; }"
)


class _Tool(NamedTuple):
    package: str
    least_major: int
    migrations: tuple[str, ...]  # expressions for the files that `migrate` needs
    migrate: str
    schema: str = ""  # an expression for the file that `push` needs
    push: str = ""  # without a terminal, it fails before it drops data
    generate: str = ""  # a step of the build


_SQL_FILES = (r"migrations/.*\.sql$",)
# The first row of a package whose version the app has counts
_TOOLS = (
    _Tool(
        "prisma",
        8,
        (r"migrations/.*\.json$",),
        "prisma db migrate",
        "prisma",
        "prisma db update",
        "prisma contract emit",
    ),
    _Tool("prisma", 7, _SQL_FILES, "prisma migrate deploy", r"\.prisma$", "prisma db push", "prisma generate"),
    _Tool(
        "prisma",
        0,
        _SQL_FILES,
        "prisma migrate deploy",
        r"\.prisma$",
        "prisma db push --skip-generate",
        "prisma generate",
    ),
    _Tool("drizzle-kit", 0, (r"meta/_journal\.json$",), "drizzle-kit migrate", r"^drizzle\.config\.", _DRIZZLE_PUSH),
    _Tool("knex", 0, ("migrations/", r"^knexfile\."), "knex migrate:latest"),
    _Tool("sequelize-cli", 0, ("migrations/",), "sequelize-cli db:migrate"),
)


class Tables(NamedTuple):
    """The processes with RELEASE, or else the command that applies the schema."""

    processes: Processes
    push: Process | None
    warnings: Sequence[str]


def with_locked_prisma(project: Project, package: Package, lock: str) -> Package:
    """Return the package with the major version of Prisma that is installed for a range such as `latest`. `project`:
    the folder with the lock file."""
    if "prisma" not in package.versions or package.find_major("prisma") is not None:
        return package
    if locked := _LOCKED_PRISMA.search(project.read_start(lock)):
        major = "".join(locked.groups(""))
    elif project.is_established:
        major = _PRISMA_OF_EARLIER_RELEASES
    else:
        return package
    return replace(package, dev_dependencies={**package.dev_dependencies, "prisma": major})


def list_generators(package: Package) -> list[str]:
    """Return the commands that generate the code of the app's database client."""
    return [tool.generate for tool in _select_tools(package) if tool.generate]


def find_tables(project: Project, package: Package, processes: Processes) -> Tables:
    """Return how the tables are created."""
    push, warnings = None, []
    for tool in _select_tools(package):
        if all(map(project.match, tool.migrations)):
            processes = with_process(processes, RELEASE, tool.migrate, tool.package)
        elif tool.push and project.match(tool.schema):
            push = Process(tool.push, "drizzle-kit push" if tool.push == _DRIZZLE_PUSH else tool.push)
        elif RELEASE not in processes:
            what = f"no migrations of {tool.package} were found, so nothing creates tables"
            warnings.append(f"{what}. Try: add `release`")
    return Tables(processes, push, warnings)


def _select_tools(package: Package) -> list[_Tool]:
    chosen: dict[str, _Tool] = {}
    for tool in _TOOLS:
        major = package.find_major(tool.package)
        if tool.package in package.versions and (_NEWEST if major is None else major) >= tool.least_major:
            chosen.setdefault(tool.package, tool)
    return [*chosen.values()]
