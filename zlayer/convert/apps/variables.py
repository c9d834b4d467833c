"""Decides the value of each variable. The order: the app's new databases and own address, secrets on the server,
the project's declarations, generated keys, and last `.env`, which needs the user's consent."""

import re
from collections.abc import Callable, Collection, Mapping
from typing import NamedTuple

from zlayer.base.redact import is_secret_name
from zlayer.convert.apps.project import OWN_HOST, OWN_URL, WEB, App, Project, find, generate_secret
from zlayer.errors import InvalidError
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
_OWN_KEY = re.compile(
    r"((DJANGO|FLASK|APP|JWT|SESSION|CSRF)_)?SECRET(_KEY)?|NUXT_SESSION_PASSWORD"
    r"|(AUTH|NEXTAUTH|BETTER_AUTH|COOKIE|PAYLOAD|JWT_(ACCESS|REFRESH)|REFRESH_TOKEN)_SECRET"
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
_REFERENCE = re.compile(r"\$\{?(?:[ESR]|URL|HOST):|\$\{\{")  # of zlayer, and of Railway
LOCAL_ADDRESS = re.compile(r"\b(localhost|127\.0\.0\.1|0\.0\.0\.0|host\.docker\.internal)\b|\[::1\]")
_DATABASE_URL = r"\b(postgres|mysql|mariadb|mongo|redis|amqp|libsql|mssql|sqlserver|prisma)[\w+]{0,20}://"
_DATABASE_NAME = re.compile(
    r"(?i)(?:^|_)(DATABASE|DB|PG|POSTGRES|MYSQL|MONGO|ATLAS|REDIS|KV|BROKER|SUPABASE|TURSO)\w*"
    r"(URL|URI|HOST|HOSTNAME|SERVER|DSN|STRING)$"
)
_CONFIGURATION = (
    r"^(Procfile|alembic\.ini|(config/)?(ormconfig|config|database|default|production)\.(json|ya?ml|toml|ini))$"
)
# Apps test these to choose their settings for production
_PLATFORM = {"RENDER": "true", "DYNO": "web.1"}
_HOSTS = re.compile(r"(DJANGO_)?ALLOWED_HOSTS|RENDER_EXTERNAL_HOSTNAME|RAILWAY_(PUBLIC_DOMAIN|STATIC_URL)")


class Values(NamedTuple):
    """The values outside of the code, and the questions about them, which get names of variables."""

    deployment: str
    local: Mapping[str, str]  # of .env
    stored: Collection[str]  # the server's secrets that the deployment may use
    may_copy: Callable[[list[str]], bool]
    may_connect: Callable[[list[str]], bool]  # to existing databases


def name_secret(deployment: str, variable: str) -> str:
    """Return the name of a variable's secret, such as `shop.STRIPE_KEY`, which `secret import` accepts, too."""
    return f"{generated_prefix(deployment)[:-1]}.{variable}"


def is_remote_database(name: str, value: str) -> bool:
    """Return whether a variable may lead to a database on another machine."""
    is_address = re.search(_DATABASE_URL, value) or _DATABASE_NAME.search(name) or "dbname=" in value
    return (
        bool(is_address and value)
        and not LOCAL_ADDRESS.search(value)
        and not value.startswith(("file:", "sqlite", "."))
    )


def declare_variable(app: App, name: str, value: str, file: str) -> bool:
    """Take a variable of another platform's file. Return False if the app must not get it."""
    is_mode = NEVER_COPIED.fullmatch(name) and not re.fullmatch(r"(?i)prod\w*|false|0", value)
    if not NAME.fullmatch(name) or (is_mode and name != "DJANGO_SETTINGS_MODULE"):
        app.warnings.append(f"no effect in {file}: the variable {name[:100]}")
        return False
    app.wanted.add(name)
    if is_remote_database(name, value) or _REFERENCE.search(value):
        app.warnings.append(f"no effect in {file}: the value of {name}, which refers to something outside of the app")
    elif value and app.env.setdefault(name, value) != value:
        app.warnings.append(f"no effect in {file}: the second value of {name}; all processes share their variables")
    return True


def list_variables(project: Project, app: App) -> set[str]:
    """Return the variables that the code reads. Those without a default become wanted."""
    names = {match[1] for _, match in project.search(_READS)}
    names |= {name for _, match in project.search(_UNPACKED) for name in re.findall(r"\b[A-Z]\w+", match[1])}
    app.wanted |= {match[1] for _, match in project.search(_REQUIRED)}
    app.wanted |= {match[1] for _, match in project.search(_IN_SCHEMA)}
    if project.locate(_READS_LIBPQ) and {"pg", "postgres", "psycopg", "asyncpg"} & app.packages:
        names |= {"PGHOST", "PGPORT", "PGUSER", "PGPASSWORD", "PGDATABASE"}
    for _, body in project.search(r"\(BaseSettings\):((?:\n .*)+)"):  # pydantic reads a variable for each field
        for name, rest in re.findall(r"(?m)^ {2,4}([A-Za-z]\w*) *: (.*)", body[1]):
            (names if "=" in rest else app.wanted).add(name.upper())
    return {*filter(NAME.fullmatch, names | app.wanted)} - {"PUBLIC_URL"}  # Create React App sets it


def choose_values(project: Project, app: App, names: set[str], values: Values) -> dict[str, str]:
    """Fill `env`, `args` and `unset`, and return the secrets to store. Raises InvalidError."""
    _add_known(project, app, names)
    prefix = name_secret(values.deployment, "")
    for name in (secret.removeprefix(prefix) for secret in sorted(values.stored) if secret.startswith(prefix)):
        is_own = app.env.get(name, "").startswith("${") or NEVER_COPIED.fullmatch(name) or _is_public(app, name)
        if NAME.fullmatch(name) and (name.isupper() or name in names) and not is_own:
            app.env[name] = f"$S:{prefix}{name}"
    local = {name: value for name, value in values.local.items() if not NEVER_COPIED.fullmatch(name)}
    secrets = {}
    for name in _ask_for_values(app, local, values):
        if _is_public(app, name):
            app.env[name] = local[name]
        else:
            app.env[name], secrets[prefix + name] = f"$S:{prefix}{name}", local[name]
    for name, value in list(app.env.items()):
        if (_is_public(app, name) or app.site) and not value.startswith(("$S:", "$R:", "${URL:db", "${URL:redis")):
            app.args[name] = app.env.pop(name)
            if LOCAL_ADDRESS.search(value):
                app.warnings.append(f"{name} leads visitors to their own machine. Try: correct it in zlayer.yaml")
        elif app.is_bundled and value == OWN_URL and name in names:  # pages that the build renders may contain it
            app.args[name] = value
    notable = {name for name in names if is_secret_name(name) or _is_public(app, name) or _DATABASE_NAME.search(name)}
    missing = (notable | app.wanted | local.keys()) - app.env.keys() - app.args.keys()
    app.unset = sorted(name for name in missing if not NEVER_COPIED.fullmatch(name))
    app.declined = {name for name in app.unset if local.get(name)}
    if not app.site:
        _check_databases(project, app, values.deployment)
    return secrets


def choose_stand_ins(app: App, examples: Mapping[str, str]) -> None:
    """Give the build a value of the right form for each variable without which the code may not load."""
    later = (name for name in app.unset if (is_secret_name(name) if app.is_bundled else name in app.wanted))
    for name, value in (dict.fromkeys(later, "$") | app.env).items():
        example = examples.get(name, "")
        if (
            name in app.args
            or _is_public(app, name)
            or not NAME.fullmatch(name)
            or (app.is_bundled and value == OWN_URL)
        ):
            continue
        if re.fullmatch(r"[\w ./:,@=*+-]*", value):
            app.stand_ins[name] = value
        elif name.endswith("PORT") or re.fullmatch(r"\d{1,6}", example):
            app.stand_ins[name] = "1"
        elif example.lower() in ("true", "false") or "USE_" in name:
            app.stand_ins[name] = "false"
        elif re.fullmatch(r"\$\{URL:[^.]*", value) or name.endswith(("URL", "URI", "DSN")):
            scheme = find(r"URL:(?:db:|(?=redis))([\w+]+)", value.replace("db}", "db:mysql"))
            scheme = scheme or find(r"^([a-z]+)(?:\+srv)?://", example) or "https"
            rest = "" if value == OWN_URL else "/0"
            app.stand_ins[name] = f"{scheme}://{'key@' * name.endswith('DSN')}{STAND_IN}.invalid{rest}"
        else:
            app.stand_ins[name] = f"{STAND_IN}-0123456789abc"  # libraries demand keys of 32 characters


def _is_public(app: App, name: str) -> bool:
    return app.is_bundled and PUBLIC.fullmatch(name) is not None


def _add_known(project: Project, app: App, names: set[str]) -> None:
    for name in sorted(names):
        if (WEB in app.processes or app.site) and (OWN_ADDRESS.fullmatch(name) or _HOSTS.fullmatch(name)):
            app.env[name] = OWN_HOST if _HOSTS.fullmatch(name) else OWN_URL
        elif _OWN_KEY.fullmatch(name) and not app.site:
            app.env.setdefault(name, generate_secret(name))
        elif app.settings and name in ("DEBUG", "DJANGO_DEBUG") and name in app.wanted:
            app.env[name] = "0"
        elif name in ("FLASK_ENV", "APP_ENV", "ENVIRONMENT") and name in app.wanted and not app.has_sqlite:
            app.env[name] = "production"
    if WEB in app.processes and not app.has_sqlite:  # with these, an app expects the platform's database
        app.env |= {name: value for name, value in _PLATFORM.items() if project.locate(rf"""["'.]{name}\b""")}
    fixed = r"""(?:SECRET_KEY["'\]]* *=|secret_key *=|\bsecret:) *b?["'][^"'\n]+["']"""
    if not app.settings and not app.site and (file := project.locate(fixed)):
        app.warnings.append(
            f"{file} has a fixed secret key: its readers can forge logins. Try: read it from a variable"
        )


def _ask_for_values(app: App, local: Mapping[str, str], values: Values) -> list[str]:
    """Return the variables of `.env` that the app gets. Removes new databases that existing ones replace."""
    usable = [
        name
        for name, value in local.items()
        if value and not app.env.get(name, "").startswith("$S:")
        if (not _REFERENCE.search(value) if _is_public(app, name) else not app.site and not LOCAL_ADDRESS.search(value))
    ]
    remote = [name for name in usable if is_remote_database(name, local[name]) and not app.site]
    # A host without a dot is a container on the laptop
    asked = [name for name in remote if re.search(r"[.\[]", local[name].rpartition("@")[2])]
    taken = asked if asked and values.may_connect(asked) else []
    if asked and not taken:
        app.warnings.append(f"the app does not get the existing database in {', '.join(asked)} of .env")
    for service in sorted({find(r"^\$\{URL:(db|redis)", app.env.get(name, "")) for name in taken} - {""}):
        del app.databases[service]
        parts = [name for name, value in app.env.items() if value.startswith(f"${{URL:{service}")]
        app.env = {name: value for name, value in app.env.items() if name not in parts}
        taken = [*taken, *(name for name in parts if name in usable and name not in taken)]
    others = [name for name in usable if name not in {*remote, *taken} and name not in app.env]
    return [*taken, *(others if others and values.may_copy(others) else ())]


def _check_databases(project: Project, app: App, deployment: str) -> None:
    """Stop if the app would start without its database, or with one whose address is in the code."""
    addresses = [name for name in app.env if _DATABASE_NAME.search(name)]
    is_needed = {"mongoose", "mongodb", "pymongo", "motor", "mongoengine", "prisma:mongodb"} & app.packages
    lacking = [name for name in app.unset if re.search(r"(MONGO|ATLAS|DB|DATABASE)\w*(UR[IL]|STRING)", name)]
    if is_needed and lacking and all(app.env[name].startswith("${") for name in addresses):
        raise InvalidError(
            f"{lacking[0]} is not set",
            why=f"the app uses MongoDB ({min(is_needed)}), which `zlayer ship` does not add",
            fix=f"zlayer secret set {name_secret(deployment, lacking[0])} --grant {deployment}",
        )
    in_url = rf"""{_DATABASE_URL}[^\s"'@{{$<]+@[\w-]+\.[\w.-]+"""
    host, database = r"""\bhost["']? *[:=] *["'][\w-]+\.[\w.-]+["']""", r"""\b(?:database|dbname)["']? *[:=]"""
    pattern = re.compile(rf"{in_url}|{host}[^}})]{{0,200}}{database}|{database}[^{{}})]{{0,200}}{host}")
    texts = {
        name: re.sub(r"(?m)^ *[#;].*|^.{500,}", "", project.read_start(name)) for name in project.match(_CONFIGURATION)
    }
    for file, match in ((file, one) for file, text in (texts | project.code).items() for one in pattern.finditer(text)):
        other = "${URL:db" if match[1] in ("redis", "amqp") else "${URL:redis"
        is_replaced = any(name in project.code.get(file, "") for name in addresses if other not in app.env[name])
        is_replaced |= bool(app.settings) and "settings" in file and match[1] in ("postgres", "mysql")
        if not is_replaced and not LOCAL_ADDRESS.search(match[0]) and "example." not in match[0]:
            raise InvalidError(
                f"{file} has the address of an existing database",
                why="the new app, its workers and its migrations would change that database",
                fix="let the code read the address from a variable, such as DATABASE_URL",
            )
