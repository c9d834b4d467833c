"""The parts of the module with Django's settings for production."""

SETTINGS = '''\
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
if "ZLAYER_PATH" in os.environ:  # the proxy removes this path from each request, so links and redirects need it
    FORCE_SCRIPT_NAME = os.environ["ZLAYER_PATH"]
    STATIC_URL = STATIC_URL if "//" in STATIC_URL else f"{{FORCE_SCRIPT_NAME}}/{{STATIC_URL.lstrip('/')}}"
if not any("whitenoise" in name for name in MIDDLEWARE):
    MIDDLEWARE = [*MIDDLEWARE[:1], "whitenoise.middleware.WhiteNoiseMiddleware", *MIDDLEWARE[1:]]
# Packages such as cloudinary_storage replace collectstatic by a command that may copy nothing
if "django.contrib.staticfiles" in INSTALLED_APPS and not os.path.isdir(STATIC_ROOT):
    WHITENOISE_USE_FINDERS = True

# Without DEBUG, Django prints no traceback
LOGGING = _own("LOGGING") or {{
    "version": 1,
    "disable_existing_loggers": False,
    "handlers": {{"console": {{"class": "logging.StreamHandler"}}}},
    "root": {{"handlers": ["console"], "level": "WARNING"}},
}}
'''
SERVER = """\
if "DATABASE_URL" in os.environ:
    _url, _default = _parse.urlsplit(os.environ["DATABASE_URL"]), DATABASES.setdefault("default", {{}})
    if "{mark}" not in (_default.get("ENGINE") or ""):
        _default["ENGINE"] = "django.db.backends.{backend}"
    _default.update(HOST=_url.hostname, PORT=_url.port, NAME=_url.path[1:], OPTIONS=dict(_parse.parse_qsl(_url.query)))
    _default.update(USER=_parse.unquote(_url.username or ""), PASSWORD=_parse.unquote(_url.password or ""))"""
SQLITE = """\
if "sqlite" not in (DATABASES.get("default", {}).get("ENGINE") or ""):
    DATABASES["default"] = {"ENGINE": "django.db.backends.sqlite3"}"""
JWT = """
# The project's settings have copied their own SECRET_KEY, which may be in git
_own("SIMPLE_JWT", {})["SIGNING_KEY"] = SECRET_KEY
"""
