"""The databases and volumes of an app, and the table of database servers."""

import posixpath
import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from zlayer.convert.apps.project import Project, check_plain
from zlayer.errors import InvalidError

DATA = "/data"  # the volume for SQLite
URL_PARTS = ("host", "user", "password", "database", "port")
CODE_FILE = r"\.(py|go|[cm]?[jt]sx?|prisma|sql|css|html)$"
CONTENT_FILE = r"\w\.(?!db|sqlite|md)\w+$"


class Engine(NamedTuple):
    """A database server. `prefix`: an expression for the start of its variables' names."""

    title: str
    service: str
    version: object
    prefix: str
    drivers: str


_SQL = "DATABASE|DB|SQL|SQLALCHEMY_DATABASE"
ENGINES = {
    "postgres": Engine(
        "PostgreSQL",
        "db",
        17,
        f"{_SQL}|PG|POSTGRES(?:QL|_PRISMA)?|DIRECT",
        "pg postgres pg-promise @prisma/adapter-pg @prisma/orm-postgres prisma:postgresql psycopg psycopg2 "
        "psycopg2-binary psycopg-binary asyncpg django-heroku django-on-heroku lib/pq jackc/pgx",
    ),
    "mysql": Engine(
        "MySQL",
        "db",
        8.4,
        f"{_SQL}|MYSQL|JAWSDB",
        "mysql2 prisma:mysql mysqlclient pymysql aiomysql mysql-connector-python",
    ),
    "redis": Engine(
        "Redis",
        "redis",
        7,
        "REDIS(?:_TLS|CLOUD|TOGO)?|(?:CELERY_)?(?:BROKER|RESULT)",
        "redis ioredis bull bullmq rq django-rq django-redis channels-redis arq redis/go-redis",
    ),
}
_NEWER_DRIVERS = ("@prisma/orm-postgres", "mysql-connector-python")  # 0.5.0 gave them no database
# Debian's package ssl-cert makes these files in the official image
_TLS = "ssl=on ssl_cert_file=/etc/ssl/certs/ssl-cert-snakeoil.pem ssl_key_file=/etc/ssl/private/ssl-cert-snakeoil.key"
_GRANT = r"GRANT ALL ON `${URL:db.database}\_%`.* TO '${URL:db.user}'@'%';"


class Database(NamedTuple):
    """A new database. `origin`: the file or package that needs it."""

    engine: str
    origin: str
    has_tls: bool = False
    has_siblings: bool = False  # the app creates further databases in MySQL, whose names start with the first one's

    def describe_service(self) -> dict[str, object]:
        """Return the fields of its service."""
        fields = {self.engine: ENGINES[self.engine].version}
        if self.has_tls:
            fields["command"] = {"args": [word for option in _TLS.split() for word in ("-c", option)]}
        if self.has_siblings:
            fields["files"] = [{"target": "/docker-entrypoint-initdb.d/grant.sql", "mode": "0444", "content": _GRANT}]
        return fields


class Storage(msgspec.Struct, frozen=True, kw_only=True):
    """Where an app keeps its data. Paths are absolute."""

    databases: Mapping[str, Database] = {}  # by service
    volumes: Mapping[str, str] = {}  # the file or package behind each path
    links: Mapping[str, str] = {}  # SQLite files among the code, each with its target
    has_sqlite: bool = False
    media: tuple[str, str] | None = None  # URL path and folder of public uploads

    def with_database(self, engine: str, origin: str) -> "Storage":
        """Add a database, unless its service exists."""
        service = ENGINES[engine].service
        if service in self.databases:
            return self
        return replace(self, databases={**self.databases, service: Database(engine, origin)})

    def with_volume(self, project: Project, path: str, origin: str) -> "Storage":
        """Add a volume, unless another one contains the path. Raises InvalidError if it would hide new code."""
        path = posixpath.normpath(posixpath.join(project.home, check_plain(path, origin)))
        if has_files(project, path, CODE_FILE):
            raise InvalidError(
                f"the app keeps data in {path}, among its code",
                where=origin,
                why="without a volume, each ship would delete the data; a volume there would hide each new version",
                fix="give the data its own folder, such as uploads/",
            )
        return self.with_own_volume(path, origin)

    def with_own_volume(self, path: str, origin: str) -> "Storage":
        """Add a volume for a folder that is known to have only data, unless another one contains the path."""
        if self.keeps(path):
            return self
        outside = {other: source for other, source in self.volumes.items() if not other.startswith(f"{path}/")}
        return replace(self, volumes=outside | {path: origin})

    def keeps(self, path: str) -> bool:
        """Return whether a path is in a volume."""
        return any(f"{path}/".startswith(f"{volume}/") for volume in self.volumes)

    def find_database(self, engine: str) -> Database | None:
        """Return the new database of this engine."""
        database = self.databases.get(ENGINES[engine].service)
        return database if database is not None and database.engine == engine else None


def refer_to_database(engine: str, part: str = "") -> str:
    """Return the value in `env` for a part of a new database's URL, or else for the whole."""
    service = ENGINES[engine].service
    if part in URL_PARTS:
        return f"${{URL:{service}.{part}}}"
    return f"${{URL:{service}:postgresql}}" if engine == "postgres" else f"${{URL:{service}}}"


def find_driver(project: Project, packages: Collection[str], engine: str) -> str:
    """Return the app's package for a database server, or nothing."""
    drivers = (name for name in ENGINES[engine].drivers.split() if name in packages)
    return next((name for name in drivers if not (project.is_established and name in _NEWER_DRIVERS)), "")


def find_hosted_driver(project: Project) -> str:
    """Return the driver that the code imports, and that reaches only the databases of one provider; or nothing."""
    if project.is_established or project.locate(r"""(from|require\() *["'](pg|postgres|@prisma/adapter-pg)["']"""):
        return ""
    return project.find(r"""(?:from|require\() *["'](@neondatabase/serverless|@vercel/postgres)["']""")


def has_files(project: Project, folder: str, files: str) -> bool:
    """Return whether a folder of the image contains the app, or files of the project that match the expression."""
    if f"{project.home}/".startswith(f"{folder.rstrip('/')}/"):
        return True
    return bool(project.match(rf"^{re.escape(folder.removeprefix(f'{project.home}/'))}/.*{files}"))
