"""Finds where an app keeps data: database servers, SQLite files, and folders for uploads."""

import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.data_files import find_sqlite, find_uploads
from zlayer.convert.apps.findings import Runtime
from zlayer.convert.apps.project import Project
from zlayer.convert.apps.storage import ENGINES, Storage, find_driver, find_hosted_driver, refer_to_database

# The part of a database's URL, by the end of a variable's name
_PARTS = {
    **dict.fromkeys(("URL", "URI", "DSN", "BACKEND", "CONNECTION_STRING", "URL_NON_POOLING", "URL_UNPOOLED"), ""),
    **dict.fromkeys(("HOST", "HOSTNAME", "SERVER"), "host"),
    **dict.fromkeys(("USER", "USERNAME"), "user"),
    **dict.fromkeys(("PASS", "PASSWORD"), "password"),
    **dict.fromkeys(("NAME", "DATABASE", "DB"), "database"),
    "PORT": "port",
}
# SQLAlchemy takes its driver from the scheme; the first installed one counts
_SCHEMES = {
    "postgres": {"psycopg2": "", "psycopg2-binary": "", "psycopg": "+psycopg", "asyncpg": "+asyncpg"},
    "mysql": {
        "mysqlclient": "",
        "pymysql": "+pymysql",
        "aiomysql": "+aiomysql",
        "mysql-connector-python": "+mysqlconnector",
    },
}
_DEMANDS_TLS = r"""sslmode\W+require|ssl_require *= *True|rejectUnauthorized|ssl: *["']require"""


class Data(NamedTuple):
    """All storage of an app, and its variables with those that lead there."""

    storage: Storage
    env: Mapping[str, str]
    warnings: tuple[str, ...] = ()


def find_data(project: Project, runtime: Runtime, names: Collection[str], examples: Mapping[str, str]) -> Data:
    """Return the app's data. `names`: the variables that it reads; `examples`: values on a laptop."""
    storage, env, warnings = _find_servers(project, runtime, names)
    if runtime.own_image is not None:  # the paths in its image are unknown; the running app shows them
        return Data(storage, env, warnings)
    if re.search("sqlite|libsql", " ".join(runtime.packages)) or project.locate("sqlite"):
        values = {name: examples.get(name, "") for name in sorted(names)}
        storage, env = find_sqlite(project, runtime, storage, env, values)
    if not runtime.settings:  # Django's settings have decided
        storage, env = find_uploads(project, storage, env, examples)
    return Data(storage, env, warnings)


def _find_servers(project: Project, runtime: Runtime, names: Collection[str]) -> Data:
    storage, env, warnings = runtime.storage, dict(runtime.env), []
    for engine, row in ENGINES.items():
        driver = find_driver(project, runtime.packages, engine)
        is_decided_by_django = runtime.settings and row.service == "db" and "db" not in storage.databases
        if not driver or is_decided_by_django or (engine == "postgres" and find_hosted_driver(project)):
            continue
        matches = (re.fullmatch(rf"(?:{row.prefix})_?({'|'.join(_PARTS)})", name) for name in sorted(names))
        parts = {match[0]: _PARTS[match[1]] for match in matches if match}
        is_free = row.service not in storage.databases or storage.find_database(engine) is not None
        if is_free and {"", "host"} & {*parts.values()}:
            storage = storage.with_database(engine, driver)
            for name, part in parts.items():
                env[name] = refer_to_database(engine, part) if part else _choose_url(project, runtime, engine)
        elif row.service not in storage.databases:
            example = "REDIS_URL" if engine == "redis" else "DATABASE_URL"
            warnings.append(f"the app has {driver}, but gets no {row.title}. Try: let the code read {example}")
    postgres = storage.find_database("postgres")
    if postgres is not None and not runtime.settings and project.locate(_DEMANDS_TLS):
        storage = replace(storage, databases={**storage.databases, "db": postgres._replace(has_tls=True)})
    return Data(storage, env, tuple(warnings))


def _choose_url(project: Project, runtime: Runtime, engine: str) -> str:
    """Return the whole URL in the form that the app's driver accepts."""
    packages, url = runtime.packages, refer_to_database(engine)
    if engine == "redis":
        return url
    if {"sqlalchemy", "flask-sqlalchemy", "sqlmodel"} & packages and not runtime.settings:
        drivers = [suffix for name, suffix in _SCHEMES[engine].items() if name in packages] or [""]
        driver = drivers[-1 if project.locate("create_async_engine") else 0]
        return f"${{URL:db:{'postgresql' if engine == 'postgres' else engine}{driver}}}"
    return f"{url}?sslmode=disable" if "lib/pq" in packages else url
