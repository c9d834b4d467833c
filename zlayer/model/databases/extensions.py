"""Which extensions of PostgreSQL an owner role may create (owner_role.py), and the advice for others. Pure."""

import re
import shlex
from collections.abc import Iterable

from zlayer.model.storage.database_logins import ADMIN

# PostgreSQL lets an owner create most of its own extensions. These are the usual ones that it does not.
TRUSTED_EXTENSIONS = (
    *("vector", "pg_stat_statements", "earthdistance", "bloom", "moddatetime"),
    *("postgis", "postgis_raster", "postgis_sfcgal", "postgis_topology", "pgrouting"),
)
_REFUSED_EXTENSION = re.compile(r'permission denied to create extension \\?"([\w-]{1,63})\\?"')


def find_refused_extension(lines: Iterable[str]) -> str:
    """Return the extension that PostgreSQL has refused to create, by the log of a client; empty: none."""
    return next((found[1] for line in lines if (found := _REFUSED_EXTENSION.search(line))), "")


def advise_on_extension(extension: str, databases: Iterable[str]) -> str:
    """Return how to create an extension that only a superuser may. `databases`: each as DEPLOYMENT/SERVICE."""
    statement = f'create extension if not exists "{extension}" cascade'
    commands = (shlex.join(("zlayer", "db", "shell", name, "-U", ADMIN, "-c", statement)) for name in databases)
    return f"only a superuser may create the extension {extension}: {', or: '.join(commands)}"
