"""Gives a Django project its processes, its data, and a module with settings for production."""

import posixpath
import re
from collections.abc import Mapping, Set
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.convert.apps.findings import OWN_URL, RELEASE, WEB, Declared, Processes, with_process, without_web
from zlayer.convert.apps.project import Project, check_plain, find, generate_secret
from zlayer.convert.apps.python import django_settings
from zlayer.convert.apps.python.packages import Requirements
from zlayer.convert.apps.python.servers import Server
from zlayer.convert.apps.storage import DATA, Storage, find_driver, refer_to_database
from zlayer.errors import InvalidError

_MODULE = "DJANGO_SETTINGS_MODULE"
_READS_URL = r"DATABASE_URL|dj_database_url|env\.(dj_)?db|django_(on_)?heroku"
_READS_KEY = r"""^ *SECRET_KEY *= *[\w.]+[(\[]\s*["']([A-Z][A-Z_]+)["']"""
_NAMES_SETTINGS = re.compile("--settings|SETTINGS_MODULE")
_PREPARES = re.compile(r"[^;]*manage\.py (migrate|collectstatic)[^;]*")
_IGNORES_MIGRATIONS = re.compile(r"(?m)^(?![#!]|.*(pycache|\.pyc))(.*[/*])?migrations\b")
_BACKENDS = (("postgres", "postg", "postgresql"), ("mysql", "mysql", "mysql"))  # engine, a part of each name, backend


class Django(NamedTuple):
    """A Django project. `env` and `storage` include the declared ones."""

    server: Server
    env: Mapping[str, str]
    storage: Storage
    settings: str
    build: tuple[str, ...]
    warnings: tuple[str, ...]


class _Database(NamedTuple):
    storage: Storage
    url: str  # empty: the project reads none
    settings: str


def read_django(
    project: Project, requirements: Requirements, declared: Declared, processes: Processes
) -> Django | None:
    """Return None if it is no Django project. Raises InvalidError."""
    if not (manage := project.locate("django", r"(^|/)manage\.py$")):
        return None
    root = posixpath.dirname(check_plain(manage, manage))
    processes, warnings = _without_other_settings(project, processes)
    module = _find_settings(project, declared.env.get(_MODULE, ""), processes, root)
    processes = _with_migration(project, _with_server(project, requirements.packages, processes, root), manage)
    key = project.find(_READS_KEY) or "SECRET_KEY"
    env = {name: value for name, value in declared.env.items() if name != _MODULE}
    env |= {"ZLAYER_URL": OWN_URL, key: generate_secret(key)}
    database = _find_database(project, requirements, declared.storage)
    if database.url:
        env["DATABASE_URL"] = database.url
    storage, media = _find_media(project, database.storage, root)
    settings = django_settings.SETTINGS.format(module=module, key=key, database=database.settings, media=media)
    if project.locate(r"""["']SIGNING_KEY["']: *(settings\.)?SECRET_KEY"""):
        settings += django_settings.JWT
    build = (f"python {manage} collectstatic --noinput",) if project.locate(r"django\.contrib\.staticfiles") else ()
    return Django(Server("Django", root, processes), env, storage, settings, build, warnings)


def _without_other_settings(project: Project, processes: Processes) -> tuple[Processes, tuple[str, ...]]:
    """Drop the commands that would turn the settings for production off, and for which Django has a usual one."""
    dropped = [
        name for name in (WEB, RELEASE) if name in processes and _names_settings(project, processes[name].command)
    ]
    warnings = tuple(
        f"`{processes[name].command}` ({processes[name].origin}) is not used: it names other settings than those for "
        "production. Try: remove that from it, if it has further steps"
        for name in dropped
    )
    if project.is_established:
        return processes, tuple(warning.replace("is not used: it names", "names") for warning in warnings)
    return {name: process for name, process in processes.items() if name not in dropped}, warnings


def _names_settings(project: Project, command: str) -> bool:
    return _NAMES_SETTINGS.search(project.with_scripts(command)) is not None


def _with_server(project: Project, packages: Set[str], processes: Processes, root: str) -> Processes:
    if web := processes.get(WEB):  # `release` and the build do the other steps
        steps = (step.strip() for step in web.command.split("&&"))
        command = " && ".join(step for step in steps if not _PREPARES.fullmatch(step))
        processes = with_process(without_web(processes), WEB, command, web.origin)
    kind = "asgi" if "channels" in packages and project.locate("ASGI_APPLICATION") else "wsgi"
    if not (file := project.locate(r"^application\b", rf"{kind}\.py$")):
        return processes
    target = check_plain(file, file).removeprefix(f"{root}/").removesuffix(".py").replace("/", ".")
    asgi = "daphne -b 0.0.0.0 -p $PORT" if "daphne" in packages else "uvicorn --host 0.0.0.0 --port $PORT"
    return with_process(
        processes, WEB, f"{asgi if kind == 'asgi' else 'gunicorn --threads 4'} {target}:application", file
    )


def _with_migration(project: Project, processes: Processes, manage: str) -> Processes:
    if project.locate(r"\(models\.Model\)") and not project.match(r"migrations/\d"):
        fix = f"python {manage} makemigrations APP"
        if file := _find_ignored_migrations(project):
            fix = f"remove the line for `migrations` from {file}; then type: {fix}, and commit them"
        raise InvalidError("the models have no migrations in git", fix=fix)
    migrate, release = f"python {manage} migrate --noinput", processes.get(RELEASE)
    if release is not None and "migrate" not in project.with_scripts(release.command):
        return {**processes, RELEASE: release._replace(command=f"{migrate} && {release.command}")}
    return with_process(processes, RELEASE, migrate, "Django")


def _find_ignored_migrations(project: Project) -> str:
    """Return the .gitignore that keeps migrations out of git, or nothing."""
    files = project.root.match(r"(^|/)\.gitignore$")
    return next((file for file in files if _IGNORES_MIGRATIONS.search(project.root.read(file))), "")


def _find_settings(project: Project, declared: str, processes: Processes, root: str) -> str:
    named = r"""DJANGO_SETTINGS_MODULE["'],\s*["']([\w.]+)"""
    module = declared or project.find(named, r"wsgi\.py$") or project.find(named)
    module = module or project.locate("^INSTALLED_APPS").removeprefix(f"{root}/")[:-3].replace("/", ".")
    in_commands = (
        one.origin
        for one in processes.values()
        if _NAMES_SETTINGS.search(one.command if project.is_established else project.with_scripts(one.command))
    )
    forced = project.locate(r"""DJANGO_SETTINGS_MODULE["']\] *=[^=]""", r"(sgi|manage)\.py$") or next(in_commands, "")
    if forced or not all(part.isidentifier() for part in module.split(".")):
        raise InvalidError(
            "Django's settings cannot be replaced by those for production",
            where=forced,
            fix='name them only by os.environ.setdefault("DJANGO_SETTINGS_MODULE", "…") in manage.py and wsgi.py',
        )
    package = re.sub(r"\.(dev|development|local)$", "", module)
    folder = posixpath.join(root, *package.split("."))
    return next(
        (f"{package}.{name}" for name in ("production", "prod") if f"{folder}/{name}.py" in project.names), module
    )


def _find_database(project: Project, requirements: Requirements, storage: Storage) -> _Database:
    file = project.locate(r"""["']HOST["']: *["'](?!127\.)[\w-]+\.""")
    if file and project.locate(r"DATABASE_ROUTERS|\.using\("):
        why = "only the database `default` is replaced by a new one"
        raise InvalidError(f"{file} has the address of an existing database", why=why, fix="read it from a variable")
    for engine, mark, backend in _BACKENDS:
        driver = find_driver(project, requirements.packages, engine)
        if driver and project.locate(rf"backends\.{mark}|(DB|SQL)_ENGINE|{_READS_URL}"):
            settings = django_settings.SERVER.format(mark=mark, backend=backend)
            return _Database(storage.with_database(engine, driver), refer_to_database(engine), settings)
    if not project.locate("sqlite") and (file := project.locate("""["']ENGINE["']""")):
        fix = f"add psycopg or mysqlclient to {requirements.lock}"
        raise InvalidError(f"the database in {file} has no known driver", fix=fix)
    storage = replace(storage.with_volume(project, DATA, "SQLite, Django"), has_sqlite=True)
    url = f"sqlite:///{DATA}/db.sqlite3" if project.locate(_READS_URL) else ""
    return _Database(storage, url, django_settings.SQLITE)


def _find_media(project: Project, storage: Storage, root: str) -> tuple[Storage, str]:
    """Return the storage and MEDIA_ROOT. The project's own folder is kept, because it often has default pictures."""
    parts = re.findall(r"""["']/?([a-z][\w/-]*)["']""", project.find(r"^ *MEDIA_ROOT *=(.*)"))
    folder = posixpath.normpath(posixpath.join(project.home, root, *(parts or ["media"])))
    if not (file := project.locate(r"(File|Image)Field|default_storage|FileSystemStorage|^ *MEDIA_ROOT")):
        return storage, folder
    try:
        storage = storage.with_volume(project, folder, file)
    except InvalidError:  # the folder contains code
        storage = storage.with_volume(project, folder := "/media", file)
    url = find(r"^/?(\w[\w/-]*?)/?$", project.find(r"""^ *MEDIA_URL *= *["'](.*)["']"""))
    if url not in ("", "static") and project.locate(r"static\(\s*settings\.MEDIA_URL"):
        storage = replace(storage, media=(f"/{url}", folder))
    return storage, folder
