"""Warns of lines that 0.6.0 has written, and that give a wrong result. No file is edited."""

import re
from collections.abc import Iterator

from zlayer.cli.ship.deployment_file import FILE
from zlayer.convert.apps.dockerfile_text import DOCKERFILE
from zlayer.convert.apps.node.tables import has_migration_folders
from zlayer.convert.apps.project import Project

# A RUN with its continued lines
_KEEPS_NEXT_CACHE = re.compile(r"(?m)^RUN .*type=cache,\S*target=(\S*\.next/cache)(?![\w/])(?:.*\\[ \t\r]*\n)*.*")


def warn_of_stale_cache(dockerfile: str) -> Iterator[str]:
    """Yield a warning if the build gets the answers that Next.js has fetched in earlier builds."""
    for step in _KEEPS_NEXT_CACHE.finditer(dockerfile):
        if "fetch-cache" not in step[0]:
            number = dockerfile.count("\n", 0, step.start()) + 1
            what = f"{DOCKERFILE} keeps what Next.js has fetched in earlier builds, so pages may show old content"
            yield f"{what}. Try: add this line below its line {number}:  rm -rf {step[1]}/fetch-cache && \\"


def warn_of_unused_migrations(project: Project, deployment_file: str) -> Iterator[str]:
    """Yield a warning if the schema is pushed although the app has migrations of Drizzle 1.0."""
    if re.search(r"(?m)^[^#\n]*timeout 240 drizzle-kit push", deployment_file) and has_migration_folders(project):
        yield (
            f"{FILE} pushes the schema, so the migrations of Drizzle never run; a new deployment would get "
            "`release: [drizzle-kit, migrate]`. That command fails at a migration whose tables exist already"
        )
