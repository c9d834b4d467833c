"""Finds the command that creates the tables of an app for Node.js."""

import posixpath
import re
from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.findings import RELEASE, Process, Processes, Schema, with_process
from zlayer.convert.apps.node.package_json import Package
from zlayer.convert.apps.project import Project, find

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
    "|| { echo 'The schema was not applied'; "
    "grep -qi 'data.loss' /tmp/push && echo 'A change that drops data needs a migration'; exit 1; }"
)
_ENGINES = {"postgresql": "postgres", "pg": "postgres", "mysql2": "mysql", "turso": "sqlite", "better-sqlite": "sqlite"}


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
    schema: Schema | None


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
    push, schema, warnings = None, None, []
    for tool in _select_tools(package):
        has_folders = tool.package == "drizzle-kit" and not project.keeps_guesses and has_migration_folders(project)
        if has_folders or all(map(project.match, tool.migrations)):
            if RELEASE not in processes:
                schema = _read_schema(project, tool)
            processes = with_process(processes, RELEASE, tool.migrate, tool.package)
        elif tool.push and project.match(tool.schema):
            push = Process(tool.push, "drizzle-kit push" if tool.push == _DRIZZLE_PUSH else tool.push)
            if RELEASE not in processes:
                schema = _read_schema(project, tool)
        elif RELEASE not in processes:
            what = f"no migrations of {tool.package} were found, so nothing creates tables"
            warnings.append(f"{what}. Try: add `release`")
    return Tables(processes, push, warnings, schema)


def has_migration_folders(project: Project) -> bool:
    """Return whether the app has migrations of Drizzle 1.0, which keeps no journal."""
    folders = map(posixpath.dirname, project.match(r"/migration\.sql$"))
    return any(f"{folder}/snapshot.json" in project.names for folder in folders)


def _read_schema(project: Project, tool: _Tool) -> Schema | None:
    if tool.package == "prisma":
        for file, source in project.search(r'\bdatasource\b[^}]*?provider *= *"(\w+)"', r"\.prisma$"):
            return Schema(tool.package, file, _ENGINES.get(source[1], source[1]))
    if tool.package != "drizzle-kit" or not (files := project.match(tool.schema)):
        return None
    text = project.code.get(files[0]) or project.read(files[0])
    # A driver beside the dialect reaches a provider's database, or one inside the process
    kinds = [find(rf"""\b{key}["']?: *["']([\w-]+)""", text) for key in ("driver", "dialect")]
    engine = next(filter(None, kinds), "")
    has_default = re.search(r"""(\|\||\?\?) *["'`]""", text) and _ENGINES.get(engine, engine) == "sqlite"
    variables = set() if has_default else {*re.findall(r"""\benv(?:\.|\[["'])([A-Z][A-Z0-9_]+)""", text)}
    return Schema(tool.package, files[0], _ENGINES.get(engine, engine), variables)


def _select_tools(package: Package) -> list[_Tool]:
    chosen: dict[str, _Tool] = {}
    for tool in _TOOLS:
        major = package.find_major(tool.package)
        if tool.package in package.versions and (_NEWEST if major is None else major) >= tool.least_major:
            chosen.setdefault(tool.package, tool)
    return [*chosen.values()]
