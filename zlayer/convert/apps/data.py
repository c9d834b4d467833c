"""Finds where an app keeps data: database servers, SQLite files, and folders for uploads."""

import posixpath
import re
from collections.abc import Collection, Mapping
from typing import NamedTuple

from zlayer.convert.apps.project import DATA, App, Project, check_plain, find
from zlayer.errors import InvalidError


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
        "pg postgres pg-promise @prisma/adapter-pg prisma:postgresql psycopg psycopg2 psycopg2-binary psycopg-binary "
        "asyncpg django-heroku django-on-heroku lib/pq jackc/pgx",
    ),
    "mysql": Engine("MySQL", "db", 8.4, f"{_SQL}|MYSQL|JAWSDB", "mysql2 prisma:mysql mysqlclient pymysql aiomysql"),
    "redis": Engine(
        "Redis",
        "redis",
        7,
        "REDIS(?:_TLS|CLOUD|TOGO)?|(?:CELERY_)?(?:BROKER|RESULT)",
        "redis ioredis bull bullmq rq django-rq django-redis channels-redis arq redis/go-redis",
    ),
}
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
    "mysql": {"mysqlclient": "", "pymysql": "+pymysql", "aiomysql": "+aiomysql"},
}
# Debian's package ssl-cert makes these files in the official image
_TLS = "ssl=on ssl_cert_file=/etc/ssl/certs/ssl-cert-snakeoil.pem ssl_key_file=/etc/ssl/private/ssl-cert-snakeoil.key"
_DEMANDS_TLS = r"""sslmode\W+require|ssl_require *= *True|rejectUnauthorized|ssl: *["']require"""
_SQLITE_FILE = r"(?:sqlite(?:\+\w+)?:(?:///?)?|file:)?([\w./-]*\w\.(?:db|sqlite3?))(?:\?[\w=&()-]*)?"
_JOINED = r"""((?:["'][\w./-]+["'] *[,/] *){0,4})"""  # the earlier arguments of path.join
_QUOTE = r"""["'`}]"""
_UPLOADS = (
    rf"{_JOINED}{_QUOTE}((?:[\w./-]*/)?uploads?)(?:/[\w/]*)?[\"'`${{]",
    rf"(?:UPLOAD\w*_(?:FOLDER|DIR|PATH|DEST)\W* =|upload(?:s?Dir|Path) *[=:]|\bdest(?:ination)?:|\bcb\(null,)"
    rf"[^\n\"']*{_JOINED}[\"']([\w./-]+)[\"'][ ),;}}]*$",
)
_TAKES_FILES = r"(?i)multer|formidable|busboy|fileupload|multipart|request\.files|(Upload|Form|write)File|FileField"
# A folder before the name of an uploaded file, or as multer's destination
_BEFORE_NAME = rf"""{_JOINED}["']([\w./-]*\w)(?:/?["'] *,|/["'] *\+) *[\w.(]+\.(?:[fF]ile|original|)name\b"""
_IN_CALLBACK = r"""destination[^"']*cb\(null, *()["']([\w./-]+)["']\)"""
_BESIDE_SOURCE = re.compile(r"(?i)__dirname|__file__|import\.meta|base_?dir|root_path")
_CONTENT = r"\w\.(?!db|sqlite|md)\w+$"
_CODE_FILE = r"\.(py|go|[cm]?[jt]sx?|prisma|sql|css|html)$"


def add_database(app: App, engine: str, origin: str) -> str:
    """Add a database line, and return its service."""
    row = ENGINES[engine]
    app.databases.setdefault(row.service, {engine: row.version})
    app.origins.setdefault(engine, origin)
    return row.service


def refer_to_database(app: App, engine: str, part: str, origin: str) -> str:
    """Add a database line, and return the value in `env` for a part of its URL, or else for the whole."""
    form = f".{part}" if part and part in _PARTS.values() else ":postgresql" * (engine == "postgres")
    return f"${{URL:{add_database(app, engine, origin)}{form}}}"


def find_driver(app: App, engine: str) -> str:
    """Return the app's package for a database server, or nothing."""
    return next((name for name in ENGINES[engine].drivers.split() if name in app.packages), "")


def add_volume(project: Project, app: App, path: str, origin: str) -> None:
    """Add a volume, unless another one contains the path. Raises InvalidError if it would hide new versions of code."""
    path = posixpath.normpath(posixpath.join("/app", check_plain(path, origin)))
    if _has_code(project, path):
        raise InvalidError(
            f"the app keeps data in {path}, among its code",
            where=origin,
            why="without a volume, each ship would delete the data; a volume there would hide each new version",
            fix="give the data its own folder, such as uploads/",
        )
    if not _is_kept(app, path):
        app.volumes = [*(other for other in app.volumes if not other.startswith(f"{path}/")), path]
        app.origins[path] = origin
        if _has_code(project, path, _CONTENT):
            app.warnings.append(f"the volume for {path} starts with your files there; later ships do not update them")


def find_data(project: Project, app: App, names: Collection[str], examples: Mapping[str, str]) -> None:
    """Add databases and volumes. `names`: the variables that the app reads; `examples`: values on a laptop."""
    for engine, row in ENGINES.items():
        matches = (re.fullmatch(rf"(?:{row.prefix})_?({'|'.join(_PARTS)})", name) for name in sorted(names))
        parts = {match[0]: _PARTS[match[1]] for match in matches if match}
        driver, is_free = find_driver(app, engine), engine in app.databases.get(row.service, {engine: 0})
        if app.settings and row.service == "db" and "db" not in app.databases:
            continue  # Django's settings have decided
        if driver and is_free and {"", "host"} & {*parts.values()}:
            for name, part in parts.items():
                app.env[name] = _adapt_url(project, app, engine, refer_to_database(app, engine, part, driver))
        elif driver and row.service not in app.databases:
            example = "REDIS_URL" if engine == "redis" else "DATABASE_URL"
            app.warnings.append(f"the app has {driver}, but gets no {row.title}. Try: let the code read {example}")
    if "postgres" in app.databases.get("db", ()) and not app.settings and project.locate(_DEMANDS_TLS):
        app.databases["db"]["command"] = {"args": [word for option in _TLS.split() for word in ("-c", option)]}
    if re.search("sqlite|libsql", " ".join(app.packages)) or project.locate("sqlite"):
        _find_sqlite(project, app, {name: examples.get(name, "") for name in sorted(names)})
    _find_uploads(project, app, examples)


def _adapt_url(project: Project, app: App, engine: str, value: str) -> str:
    if "." in value or engine == "redis":
        return value
    if {"sqlalchemy", "flask-sqlalchemy", "sqlmodel"} & app.packages and not app.settings:
        drivers = [suffix for name, suffix in _SCHEMES[engine].items() if name in app.packages] or [""]
        driver = drivers[-1 if project.locate("create_async_engine") else 0]
        return f"${{URL:db:{'postgresql' if engine == 'postgres' else engine}{driver}}}"
    return value + "?sslmode=disable" * ("lib/pq" in app.packages)


def _find_sqlite(project: Project, app: App, variables: Mapping[str, str]) -> None:
    origins = []
    for name, example in variables.items():
        value = app.env.get(name, example)
        if not value and name == "DATABASE_URL" and {"prisma:sqlite", "@libsql/client"} & app.packages:
            value = "file:app.db"
        if match := re.fullmatch(_SQLITE_FILE, value):
            app.has_sqlite = True
            if name not in app.env or not _is_kept(app, posixpath.join("/app", match[1])):
                app.env[name] = f"{value[: match.start(1)]}{DATA}/{name.lower()}.db"
                origins.append(name)
    for file, match in project.search(r"^.*\.(?:db|sqlite3?)[\"'`?].*"):
        is_default = "db" in app.databases and re.search("sqlite.*:///|knexfile|config", match[0] + file)
        literal = re.search(rf"{_JOINED}{_QUOTE}{_SQLITE_FILE}[\"'`]", match[0])
        if not literal or is_default or (app.settings and re.search("settings|django", file + match[0])):
            continue
        app.has_sqlite, path = True, _resolve(project, file, literal)
        base, folder = posixpath.basename(path), posixpath.dirname(path)
        if not _has_code(project, folder, _CONTENT) and not folder.startswith("/tmp"):  # noqa: S108 - a path in the container
            add_volume(project, app, folder, file)
        elif path.startswith("/app/") and not _is_kept(app, path):
            # Libraries differ in the folder at which a bare name starts, so each candidate gets a link
            places = [path, f"/app/{base}", posixpath.join("/app", posixpath.dirname(file), base)]
            places += [f"/app/instance/{base}"] * ("flask" in app.packages)
            places += [f"/app/{name}" for name in project.match(rf"/{re.escape(base)}$")]
            app.links |= {check_plain(place, file): f"{DATA}/{base}" for place in places}
            origins.append(file)
    if "flask" in app.packages and project.locate("instance_path") and not _has_code(project, "/app/instance"):
        add_volume(project, app, "instance", "flask")
    if origins:
        add_volume(project, app, DATA, f"SQLite, {origins[0]}")


def _find_uploads(project: Project, app: App, examples: Mapping[str, str]) -> None:
    if not app.settings and project.locate(_TAKES_FILES):
        for name in filter(re.compile(r"UPLOADS?_(FOLDER|DIR|PATH)").fullmatch, examples):
            add_volume(project, app, app.env.setdefault(name, "/app/uploads"), name)
        for file, line in project.search(r"^.*(?:upload|UPLOAD|dest|cb\(null).*"):
            if "upload" not in line[0].lower() and "multer" not in project.code[file]:
                continue  # build tools have a `dest`, too
            named, assigned = (re.search(pattern, line[0]) for pattern in _UPLOADS)
            is_path = re.search(r"(?i)join\(|resolve\(|path\b|dir|folder|dest|save\(|\.mv\(|open\(|write", line[0])
            if match := assigned or (
                named if is_path and not re.search(r"require\([^)]*upload|import |redirect", line[0]) else None
            ):
                path = _resolve(project, file, match)
                if not path.startswith("/app/") or "." in posixpath.basename(path):
                    continue  # a URL, or a file's name
                if assigned or not _has_code(project, path):
                    add_volume(project, app, path, file)
        for file, line in project.search(r"^.*(?:\.[fF]ilename|\.originalname|\.mv\(|cb\(null).*"):
            match = re.search(_BEFORE_NAME, line[0]) or re.search(_IN_CALLBACK, line[0])
            is_stored = re.search(r"join\(|[sS]ave\w*\(|\.mv\(|destination", line[0])
            if (
                match
                and is_stored
                and (path := _resolve(project, file, match)).startswith("/app/")
                and not _has_code(project, path)
            ):
                add_volume(project, app, path, file)


def _resolve(project: Project, file: str, literal: re.Match[str]) -> str:
    """Return the absolute path that a line of code means. The match has the joined folders, and the last part."""
    line = literal.string
    folders = [
        part for part in re.findall(r"[\w.-][\w./-]*", literal[1]) if not part.isupper() and "sqlite" not in part
    ]
    path = "/".join([*(folders or filter(None, [find(r"""\bdir: *["']([\w./-]+)""", line)])), literal[2]])
    if (base := find(r"(?i)\b(\w*base_?dir)\b", line)) and not re.search(rf"\b{base} *=", project.code[file]):
        file = project.locate(rf"\b{base} *=") or file  # a global or imported variable has its own file's folder
    if _BESIDE_SOURCE.search(line) or file.endswith(".prisma"):
        path = f"./{posixpath.dirname(file)}/{'../' * max(0, line.count('.parent') - 1)}{path}"
    elif literal[0].startswith("}") or "cwd()" in line:
        path = f"./{path}"
    return posixpath.normpath(posixpath.join("/app", path))


def _is_kept(app: App, path: str) -> bool:
    return any(f"{path}/".startswith(f"{volume}/") for volume in app.volumes)


def _has_code(project: Project, folder: str, files: str = _CODE_FILE) -> bool:
    return folder in ("/", "/app") or bool(project.match(rf"^{re.escape(folder.removeprefix('/app/'))}/.*{files}"))
