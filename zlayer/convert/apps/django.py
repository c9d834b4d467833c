"""Gives a Django project its processes, its data, and a module with settings for production."""

import posixpath
import re

from zlayer.convert.apps.data import add_volume, find_driver, refer_to_database
from zlayer.convert.apps.project import DATA, OWN_URL, RELEASE, WEB, App, Project, check_plain, find, generate_secret
from zlayer.errors import InvalidError

_SETTINGS = '''\
"""Settings for production, on top of the project's own. `zlayer ship` wrote this file once; you can edit it."""

# ruff: noqa: F403, F405
import os
from urllib import parse as _parse

from {module} import *

_own = globals().get
_site = _parse.urlsplit(os.environ["ZLAYER_URL"])

DEBUG = False
SECRET_KEY = os.environ["{key}"]
ALLOWED_HOSTS = [*(_own("ALLOWED_HOSTS") or []), _site.netloc]

# The proxy ends TLS, and redirects to HTTPS
SECURE_PROXY_SSL_HEADER = ("HTTP_X_FORWARDED_PROTO", "https")
SECURE_SSL_REDIRECT = False
SESSION_COOKIE_SECURE = CSRF_COOKIE_SECURE = _site.scheme == "https"

DATABASES = _own("DATABASES", {{}})
{database}
for _name, _database in DATABASES.items():
    if _database.get("ENGINE", "").endswith("sqlite3"):  # without the volume, this fails and so loses nothing
        _database["NAME"] = "/data/db.sqlite3" if _name == "default" else f"/data/{{_name}}.sqlite3"

MEDIA_ROOT = "{media}"
STATIC_ROOT = "/home/app/static"
STATIC_URL = _own("STATIC_URL") or "/static/"
if not any("whitenoise" in name for name in MIDDLEWARE):
    MIDDLEWARE = [*MIDDLEWARE[:1], "whitenoise.middleware.WhiteNoiseMiddleware", *MIDDLEWARE[1:]]

# Without DEBUG, Django prints no traceback
LOGGING = _own("LOGGING") or {{
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {{"console": {{"class": "logging.StreamHandler"}}}},
    "root": {{"handlers": ["console"], "level": "WARNING"}},
}}
'''
_SERVER = """\
if "DATABASE_URL" in os.environ:
    _url, _default = _parse.urlsplit(os.environ["DATABASE_URL"]), DATABASES.setdefault("default", {{}})
    if "{mark}" not in (_default.get("ENGINE") or ""):
        _default["ENGINE"] = "django.db.backends.{backend}"
    _default.update(HOST=_url.hostname, PORT=_url.port, NAME=_url.path[1:], OPTIONS=dict(_parse.parse_qsl(_url.query)))
    _default.update(USER=_parse.unquote(_url.username or ""), PASSWORD=_parse.unquote(_url.password or ""))"""
_SQLITE = """\
if "sqlite" not in (DATABASES.get("default", {}).get("ENGINE") or ""):
    DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3"}"""
_JWT = """
# The project's settings have copied their own SECRET_KEY, which may be in git
_own("SIMPLE_JWT", {})["SIGNING_KEY"] = SECRET_KEY
"""
_READS_URL = r"DATABASE_URL|dj_database_url|env\.(dj_)?db|django_(on_)?heroku"


def read_django(project: Project, app: App) -> str | None:
    """Fill the app, and return the folder of manage.py; None: it is no Django project. Raises InvalidError."""
    if not (manage := project.locate("django", r"(^|/)manage\.py$")):
        return None
    root = posixpath.dirname(check_plain(manage, manage))
    module = _find_settings(project, app, root)
    steps = [step.strip() for step in app.processes.pop(WEB, "").split("&&")]
    kept = [step for step in steps if not re.fullmatch(r"[^;]*manage\.py (migrate|collectstatic)[^;]*", step)]
    app.add_process(WEB, " && ".join(kept), app.origins.get(WEB, ""))
    kind = "asgi" if "channels" in app.packages and project.locate("ASGI_APPLICATION") else "wsgi"
    if file := project.locate(r"^application\b", rf"{kind}\.py$"):
        target = check_plain(file, file).removeprefix(f"{root}/").removesuffix(".py").replace("/", ".")
        asgi = "daphne -b 0.0.0.0 -p $PORT" if "daphne" in app.packages else "uvicorn --host 0.0.0.0 --port $PORT"
        app.add_process(WEB, f"{asgi if kind == 'asgi' else 'gunicorn --threads 4'} {target}:application", file)
    migrate = f"python {manage} migrate --noinput"
    app.add_process(RELEASE, migrate, "Django")
    if "migrate" not in project.with_scripts(app.processes[RELEASE]):
        app.processes[RELEASE] = f"{migrate} && {app.processes[RELEASE]}"
    if project.locate(r"\(models\.Model\)") and not project.match(r"migrations/\d"):
        raise InvalidError("the models have no migrations in git", fix=f"python {manage} makemigrations APP")
    if project.locate(r"django\.contrib\.staticfiles"):
        app.build.append(f"python {manage} collectstatic --noinput")
    key = project.find(r"""^ *SECRET_KEY *= *[\w.]+[(\[]\s*["']([A-Z][A-Z_]+)["']""") or "SECRET_KEY"
    app.env |= {"ZLAYER_URL": OWN_URL, key: generate_secret(key)}
    if file := project.locate(r"""["']HOST["']: *["'](?!127\.)[\w-]+\.""") * bool(
        project.locate("DATABASE_ROUTERS|\\.using\\(")
    ):
        why = "only the database `default` is replaced by a new one"
        raise InvalidError(f"{file} has the address of an existing database", why=why, fix="read it from a variable")
    database, media = _add_database(project, app), _add_media(project, app, root)
    app.settings = _SETTINGS.format(module=module, key=key, database=database, media=media)
    app.settings += _JWT * bool(project.locate(r"""["']SIGNING_KEY["']: *(settings\.)?SECRET_KEY"""))
    return root


def _find_settings(project: Project, app: App, root: str) -> str:
    named = r"""DJANGO_SETTINGS_MODULE["'],\s*["']([\w.]+)"""
    module = app.env.pop("DJANGO_SETTINGS_MODULE", "") or project.find(named, r"wsgi\.py$") or project.find(named)
    module = module or project.locate("^INSTALLED_APPS").removeprefix(f"{root}/")[:-3].replace("/", ".")
    forced = project.locate(r"""DJANGO_SETTINGS_MODULE["']\] *=[^=]""", r"(sgi|manage)\.py$")
    forced = forced or next(
        (app.origins[name] for name, text in app.processes.items() if re.search("--settings|SETTINGS_MODULE", text)), ""
    )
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


def _add_database(project: Project, app: App) -> str:
    for engine, mark, backend in (("postgres", "postg", "postgresql"), ("mysql", "mysql", "mysql")):
        if (driver := find_driver(app, engine)) and project.locate(rf"backends\.{mark}|(DB|SQL)_ENGINE|{_READS_URL}"):
            app.env["DATABASE_URL"] = refer_to_database(app, engine, "", driver)
            return _SERVER.format(mark=mark, backend=backend)
    if not project.locate("sqlite") and (file := project.locate("""["']ENGINE["']""")):
        raise InvalidError(
            f"the database in {file} has no known driver", fix=f"add psycopg or mysqlclient to {app.lock}"
        )
    app.has_sqlite = True
    add_volume(project, app, DATA, "SQLite, Django")
    if project.locate(_READS_URL):
        app.env["DATABASE_URL"] = f"sqlite:///{DATA}/db.sqlite3"
    return _SQLITE


def _add_media(project: Project, app: App, root: str) -> str:
    """Return MEDIA_ROOT. The project's own folder is kept, because it often has default pictures."""
    parts = re.findall(r"""["']/?([a-z][\w/-]*)["']""", project.find(r"^ *MEDIA_ROOT *=(.*)"))
    folder = posixpath.normpath(posixpath.join("/app", root, *(parts or ["media"])))
    if file := project.locate(r"(File|Image)Field|default_storage|FileSystemStorage|^ *MEDIA_ROOT"):
        try:
            add_volume(project, app, folder, file)
        except InvalidError:  # the folder contains code
            add_volume(project, app, folder := "/media", file)
        url = find(r"^/?(\w[\w/-]*?)/?$", project.find(r"""^ *MEDIA_URL *= *["'](.*)["']"""))
        if url not in ("", "static") and project.locate(r"static\(\s*settings\.MEDIA_URL"):
            app.media = f"/{url}", folder
    return folder
