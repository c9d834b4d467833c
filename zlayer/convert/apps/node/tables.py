"""Finds the command that creates the tables of an app for Node.js."""

from collections.abc import Collection
from typing import NamedTuple

from zlayer.convert.apps.findings import RELEASE, Processes, with_process
from zlayer.convert.apps.project import Project


class _Tool(NamedTuple):
    package: str
    files: tuple[str, ...]  # expressions for the files that `migrate` needs
    migrate: str


_TOOLS = (
    _Tool("prisma", (r"migrations/.*\.sql$",), "prisma migrate deploy"),
    _Tool("drizzle-kit", (r"meta/_journal\.json$",), "drizzle-kit migrate"),
    _Tool("knex", ("migrations/", r"^knexfile\."), "knex migrate:latest"),
    _Tool("sequelize-cli", ("migrations/",), "sequelize-cli db:migrate"),
)


def find_release(project: Project, packages: Collection[str], processes: Processes) -> tuple[Processes, list[str]]:
    """Return the processes with RELEASE, and warnings."""
    warnings = []
    for tool in (tool for tool in _TOOLS if tool.package in packages):
        if all(map(project.match, tool.files)):
            processes = with_process(processes, RELEASE, tool.migrate, tool.package)
        elif RELEASE not in processes:
            warnings.append(
                f"no migrations of {tool.package} were found, so nothing creates tables. Try: add `release`"
            )
    return processes, warnings
