"""The kinds of variables, by their names and values, and those that an app's code reads."""

import re
from collections.abc import Set
from typing import NamedTuple

from zlayer.convert.apps.findings import Runtime
from zlayer.convert.apps.project import Project
from zlayer.model.security.secrets import generated_prefix

STAND_IN = "unset-during-build"
NAME = re.compile(r"[A-Za-z][A-Za-z0-9_]{0,99}")
PUBLIC = re.compile(r"(?:VITE|REACT_APP|VUE_APP|NG_APP|GATSBY|(?:NEXT_|NUXT_|EXPO_)?PUBLIC)_\w+")
# The image sets these, or a laptop's value would turn on a mode for development
NEVER_COPIED = re.compile(
    r"(\w+_)?DEBUG(_MODE)?|((NODE|FLASK|APP|DJANGO)_)?ENV(IRONMENT)?|PORT|HOST(NAME)?|PATH|HOME|DJANGO_SETTINGS_MODULE"
)
OWN_ADDRESS = re.compile(
    r"(\w*PUBLIC_|VITE_)?(SITE|APP|NEXTAUTH|BETTER_AUTH|RENDER_EXTERNAL)_URL|(DJANGO_)?CSRF_TRUSTED_ORIGINS"
)
_READS = (
    r"""(?:\benv\.|(?:environ(?:\.get)?|[gG]etenv|LookupEnv|\benv(?:\.\w+)?|\bconfig(?=\()|Service\.get\w*(?:<\w+>)?)"""
    r"""[(\[]\s*["'])([A-Z][A-Z0-9_]+)\b"""
)
_REQUIRED = r"""(?:environ\[|\b(?:env(?:\.\w+)?|config)\()["']([A-Z][A-Z0-9_]+)["'](?:, *cast=\w+)?[\])](?! *=)"""
# Of zod and Joi, or of envalid and envsafe
_IN_SCHEMA = (
    r"^ +([A-Z][A-Z0-9_]+): (?:(?:z|Joi)\.(?!.*default)|(?:str|num|bool|port|host|url)\((?![^)]{0,300}default))"
)
# Without arguments, these drivers read the variables of libpq
_READS_LIBPQ = r"\b(new (pg\.)?(Pool|Client)|postgres|(psycopg|asyncpg)\.(connect|create_pool))\(\)"
_UNPACKED = r"""\{([\w\s,='"]{1,500})\} *(?:= *process\.env\b|from ["']\$env/)"""
REFERENCE = re.compile(r"\$\{?(?:[ESR]|URL|HOST):|\$\{\{")  # of zlayer, and of Railway
LOCAL_ADDRESS = re.compile(r"\b(localhost|127\.0\.0\.1|0\.0\.0\.0|host\.docker\.internal)\b|\[::1\]")
DATABASE_URL = r"\b(postgres|mysql|mariadb|mongo|redis|amqp|libsql|mssql|sqlserver|prisma)[\w+]{0,20}://"
DATABASE_NAME = re.compile(
    r"(?i)(?:^|_)(DATABASE|DB|PG|POSTGRES|MYSQL|MONGO|ATLAS|REDIS|KV|BROKER|SUPABASE|TURSO)\w*"
    r"(URL|URI|HOST|HOSTNAME|SERVER|DSN|STRING)$"
)


class Reads(NamedTuple):
    """The variables of an app."""

    names: Set[str]  # all that it reads
    wanted: Set[str]  # those that it declares, or reads without a default


def name_secret(deployment: str, variable: str) -> str:
    """Return the name of a variable's secret, such as `shop.STRIPE_KEY`, which `secret import` accepts, too."""
    return f"{generated_prefix(deployment)[:-1]}.{variable}"


def is_remote_database(name: str, value: str) -> bool:
    """Return whether a variable may lead to a database on another machine."""
    is_address = re.search(DATABASE_URL, value) or DATABASE_NAME.search(name) or "dbname=" in value
    return (
        bool(is_address and value)
        and not LOCAL_ADDRESS.search(value)
        and not value.startswith(("file:", "sqlite", "."))
    )


def is_public(runtime: Runtime, name: str) -> bool:
    """Return whether the build compiles a variable into the code for browsers."""
    return runtime.is_bundled and PUBLIC.fullmatch(name) is not None


def list_variables(project: Project, packages: Set[str], declared: Set[str]) -> Reads:
    """Return the variables that the code reads, and the declared ones."""
    names = {match[1] for _, match in project.search(_READS)}
    names |= {name for _, match in project.search(_UNPACKED) for name in re.findall(r"\b[A-Z]\w+", match[1])}
    names |= {match[1] for _, match in project.search(r"\bprocess\.env\.([a-z]\w+)\b") if match[1][:4] != "npm_"}
    wanted = {*declared, *(match[1] for pattern in (_REQUIRED, _IN_SCHEMA) for _, match in project.search(pattern))}
    if project.locate(_READS_LIBPQ) and {"pg", "postgres", "psycopg", "asyncpg"} & packages:
        names |= {"PGHOST", "PGPORT", "PGUSER", "PGPASSWORD", "PGDATABASE"}
    if project.locate(r"\bdj_database_url\.config\(|\benv\.db(_url)?\(\)"):
        names.add("DATABASE_URL")
    for _, body in project.search(r"\(BaseSettings\):((?:\n .*)+)"):  # pydantic reads a variable for each field
        for name, rest in re.findall(r"(?m)^ {2,4}([A-Za-z]\w*) *: (.*)", body[1]):
            (names if "=" in rest else wanted).add(name.upper())
    return Reads({*filter(NAME.fullmatch, names | wanted)} - {"PUBLIC_URL"}, wanted)  # Create React App sets it
