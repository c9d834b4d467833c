"""Expands `db: {postgres: 17}` and its like to a service with image, login, endpoint, volume, check and backups.

The variables and paths are those of the official images.
"""

import re
from collections import abc
from urllib.parse import quote

import msgspec

from zlayer.spec.document import Mapping, Sequence
from zlayer.spec.expand.nodes import child, items_of, key_index, text_of, with_defaults, with_entries
from zlayer.spec.mistakes import Path, Report
from zlayer.spec.shapes import ParsedScalar
from zlayer.spec.tables import Field

URL_PARTS = ("host", "port", "user", "password", "database")
_VERSION = r"[1-9][0-9]?(?:\.[0-9]+){0,2}(?:-[a-z0-9][a-z0-9.-]{0,40})?"
_POSTGRES_IN_TAG = re.compile(r"(?:^|pg)([12][0-9])(?![0-9])")  # 17-3.5 (PostGIS), 0.8.0-pg17 (pgvector)
_POSTGRES_HOME = "/var/lib/postgresql"
_FIRST_WITH_HOME_VOLUME = 18  # earlier images have their volume at `data` below the home folder
_RESERVED_LOGINS = frozenset({"root", "mysql", "sys", "public", "none", "template0", "template1"})
_MAX_LOGIN_CHARS = 32  # of a user in MySQL
_WHOLE_REFERENCE = re.compile(r"\$([ESR]:.+)")
# The image's entrypoint drops root only for redis-server, so the shell calls it again. `command.args` are appended.
_START_REDIS = 'exec docker-entrypoint.sh redis-server --appendonly yes --requirepass "$REDIS_PASSWORD" "$@"'
# Without this variable, MariaDB's image leaves the system tables of an earlier version. Any value but 0 counts.
# The value `default` shows that zlayer, and not the deployment file, has set the variable.
AUTO_UPGRADE = ("MARIADB_AUTO_UPGRADE", "default")


class Engine(msgspec.Struct, frozen=True, kw_only=True):
    """A kind of database server. Its key in the file is the name of its image."""

    title: str
    example: str  # a version
    scheme: str
    endpoint: str
    port: int
    folder: str
    check: tuple[str, ...]  # fails while the image's temporary server creates the data: that has no TCP port
    password: str  # this and the following: names of variables
    user: str = ""
    database: str = ""
    root_password: str = ""  # dumps need it
    copies: abc.Mapping[str, str] = {}  # variables of the image's client → those whose value they get
    settings: tuple[tuple[str, str], ...] = ()  # further variables with their values
    other_prefix: str = ""  # the image also reads its variables with this prefix
    more: abc.Mapping[str, object] = {}  # further fields of the service


class Address(msgspec.Struct, frozen=True):
    """How clients reach a database server. Values are as in `env`; empty: the server needs none."""

    scheme: str
    host: str
    port: str
    user: str
    password: str | None  # None: the service's variables do not contain the password
    database: str

    def part(self, name: str) -> str:
        """Return one of URL_PARTS, with a reference in the place of a secret."""
        return _in_braces(getattr(self, name) or "")

    def url(self, scheme: str = "") -> str:
        """Return the URL. `scheme`: in place of the engine's; JDBC takes the login apart."""
        host, port, user, password, database = (_in_url(self.part(name)) for name in URL_PARTS)
        login = "" if scheme.startswith("jdbc:") or not user else f"{user}:{password}@"
        return f"{scheme or self.scheme}://{login}{host}:{port}/{database}"


ENGINES = {
    "postgres": Engine(
        title="PostgreSQL",
        example="17",
        scheme="postgres",
        endpoint="sql",
        port=5432,
        folder=f"{_POSTGRES_HOME}/data",
        check=("pg_isready", "-h", "127.0.0.1"),
        password="POSTGRES_PASSWORD",  # noqa: S106
        user="POSTGRES_USER",
        database="POSTGRES_DB",
        copies={"PGUSER": "POSTGRES_USER"},
        more={"shm_size": "256Mi"},
    ),
    "mysql": Engine(
        title="MySQL",
        example="8.4",
        scheme="mysql",
        endpoint="sql",
        port=3306,
        folder="/var/lib/mysql",
        check=("mysqladmin", "ping", "-h", "127.0.0.1"),
        password="MYSQL_PASSWORD",  # noqa: S106
        user="MYSQL_USER",
        database="MYSQL_DATABASE",
        root_password="MYSQL_ROOT_PASSWORD",  # noqa: S106
    ),
    "mariadb": Engine(
        title="MariaDB",
        example="11.4",
        scheme="mysql",
        endpoint="sql",
        port=3306,
        folder="/var/lib/mysql",
        check=("healthcheck.sh", "--connect", "--innodb_initialized"),
        password="MARIADB_PASSWORD",  # noqa: S106
        user="MARIADB_USER",
        database="MARIADB_DATABASE",
        root_password="MARIADB_ROOT_PASSWORD",  # noqa: S106
        settings=(AUTO_UPGRADE,),
        other_prefix="MYSQL_",
    ),
    "redis": Engine(
        title="Redis",
        example="7",
        scheme="redis",
        endpoint="redis",
        port=6379,
        folder="/data",
        check=("sh", "-c", '[ "$(redis-cli ping)" = PONG ]'),  # redis-cli exits with 0 while the server loads its data
        password="REDIS_PASSWORD",  # noqa: S106
        copies={"REDISCLI_AUTH": "REDIS_PASSWORD"},
        more={"command": {"entrypoint": ["sh", "-c", _START_REDIS, "sh"], "args": []}},
    ),
}

DATABASE_FIELDS = tuple(
    Field(
        key,
        ParsedScalar(
            f"a version, such as {engine.example} or {engine.example}-VARIANT",
            f"write e.g. `{engine.example}`",
            kinds=("str", "int", "float"),
            pattern=_VERSION,
            schema_types=("string", "number"),
        ),
        f"Makes the service a {engine.title} server of this version: the image `{key}:VERSION` with a generated "
        f"password, an internal endpoint on port {engine.port}, a volume, a health check and backups. Other services "
        "connect with `${URL:SERVICE}`. Fields beside it take precedence.",
        default_text="none",
        is_short_form=True,
    )
    for key, engine in ENGINES.items()
)


def engine_of(service: Mapping) -> str:
    """Return the service's first key in ENGINES, or ""."""
    return next((key for key in service.entries if key in ENGINES), "")


def expand_database(name: str, service: Mapping, app: str, report: Report) -> Mapping:
    """Return the service with the fields that its database line stands for. `app`: the file's `deployment`."""
    key, path = engine_of(service), ("services", name)
    if not key:
        return service
    engine, index, version = ENGINES[key], key_index(service, key), text_of(service, key)
    if not _check_kind(service, key, path, report):
        return service
    _check_variables(service, engine, path, report)
    is_valid = bool(re.fullmatch(_VERSION, version))  # else the field's own check reports it
    version, folder = version if is_valid else engine.example, engine.folder
    if key == "postgres" and is_valid:
        major = re.split(r"\D", version)[0]
        folder = _POSTGRES_HOME if int(major) >= _FIRST_WITH_HOME_VOLUME else folder
        _check_postgres_image(service, major, path, report)
    defaults: dict[str, object] = {
        "image": {} if child(service, "image", "build") else {"name": f"{key}:{version}"},
        "env": _variables(name, service, engine, app),
        "health": {"start_grace": "2m", "check": {"type": "command", "command": engine.check}},
        "stop": {"grace": "1m"},
        "backup": {},
        **engine.more,
    }
    service = with_defaults(service, defaults, index)
    endpoint = {"name": engine.endpoint, "protocol": "tcp", "port": engine.port}
    if not any(text_of(one, "port") == str(engine.port) for one in items_of(service, "endpoints")):
        service = _with_item(service, "endpoints", endpoint, "name", index)
    homes = {folder, engine.folder, _POSTGRES_HOME} if key == "postgres" else {folder}
    if not any(text_of(one, "target").rstrip("/") in homes for one in items_of(service, "volumes")):
        service = _with_item(service, "volumes", {"name": name, "target": folder}, "name", index)
    return service


def database_address(name: str, service: Mapping) -> Address:
    """Return the address of an expanded database."""
    engine = ENGINES[engine_of(service)]
    user, password, database = (text_of(service, "env", one) for one in (engine.user, engine.password, engine.database))
    own = (text_of(one, "port") for one in items_of(service, "endpoints") if text_of(one, "name") == engine.endpoint)
    return Address(engine.scheme, name, next(own, str(engine.port)), user or "default", password, database or "0")


def _in_braces(value: str) -> str:
    return f"${{{reference[1]}}}" if (reference := _WHOLE_REFERENCE.fullmatch(value)) else value


def _in_url(value: str) -> str:
    parts = re.split(r"(\$\{[ESR]:[^{}]+\})", value)
    return "".join(part if place % 2 else quote(part, safe="") for place, part in enumerate(parts))


def _variables(name: str, service: Mapping, engine: Engine, app: str) -> dict[str, str]:
    login = app.lower()[:_MAX_LOGIN_CHARS]
    login = "app" if login in _RESERVED_LOGINS else login
    secret = name.lower() if re.fullmatch(r"[A-Za-z0-9-]{1,63}", name) else "db"  # an invalid name is reported anyway
    values = {engine.user: login, engine.database: login, engine.password: f"$R:{secret}"}
    values[engine.root_password] = f"$R:{secret}.root"  # no service has a dot in its name
    values |= {copy: text_of(service, "env", source) or values[source] for copy, source in engine.copies.items()}
    return {variable: value for variable, value in values.items() if variable} | dict(engine.settings)


def _with_item(service: Mapping, key: str, item: dict[str, object], name: str, index: int) -> Mapping:
    """Return the service with the item in its list `key`, unless a written one has the same `name`. Written lists do
    not replace it: a mount for init scripts must not take the data's volume away."""
    written = child(service, key)
    if not isinstance(written, Sequence | None) or any(text_of(one, name) == item[name] for one in items_of(written)):
        return service
    return with_entries(service, {key: [*items_of(written), item]}, index)


def _check_kind(service: Mapping, key: str, path: Path, report: Report) -> bool:
    """Report a second database in the service, and a job. Return whether it is no job."""
    for other in (other for other in service.entries if other in ENGINES and other != key):
        text = f"found {other} beside {key}, but a service runs one server"
        report.error(key_index(service, other), (*path, other), text, f"move {other} into a service of its own")
    if (rtype := text_of(service, "rtype")) in ("job", "cron"):
        fix = f"remove rtype; to use the image's tools, write image instead of {key}"
        report.error(key_index(service, key), (*path, key), f"{key} is a server, but this is a {rtype}", fix)
        return False
    return True


def _check_variables(service: Mapping, engine: Engine, path: Path, report: Report) -> None:
    """Report other forms of the variables that the expansion sets: the image would refuse or ignore them."""
    env = child(service, "env")
    if not isinstance(env, Mapping):
        return
    for own in filter(None, (engine.user, engine.database, engine.password, engine.root_password)):
        names = [own, engine.other_prefix + own.partition("_")[2]] if engine.other_prefix else [own]
        for other in (*names[1:], *(f"{name}_FILE" for name in names)):
            if other in env.entries:
                text, fix = f"{other} conflicts with {own}, which the service gets", f"write {own} instead"
                report.error(key_index(env, other), (*path, "env", other), text, fix)


def _check_postgres_image(service: Mapping, major: str, path: Path, report: Report) -> None:
    """Report an image of another major version: the version decides where the volume is mounted."""
    name = text_of(service, "image", "name").partition("@")[0].rpartition("/")[2]
    found = _POSTGRES_IN_TAG.search(name.partition(":")[2])
    if found is not None and found[1] != major:
        text = f"found {major}, but the image's tag names version {found[1]}"
        fix = f"write `{found[1]}`, or an image of version {major}"
        report.error(service.entries["postgres"][1].index, (*path, "postgres"), text, fix)
