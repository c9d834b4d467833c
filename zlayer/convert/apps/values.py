"""Decides the value of each variable. The order: the app's new databases and own address, secrets on the server,
the project's declarations, generated keys, and last `.env`, which needs the user's consent."""

import re
from collections.abc import Callable, Collection, Iterator, Mapping
from typing import NamedTuple

from zlayer.base.redact import is_secret_name
from zlayer.convert.apps.data import Data
from zlayer.convert.apps.findings import OWN_HOST, OWN_URL, WEB, Runtime, Variables
from zlayer.convert.apps.project import Project, find, generate_secret
from zlayer.convert.apps.variables import (
    DATABASE_NAME,
    LOCAL_ADDRESS,
    NAME,
    NEVER_COPIED,
    OWN_ADDRESS,
    REFERENCE,
    Reads,
    is_public,
    is_remote_database,
    name_secret,
)

_OWN_KEY = re.compile(
    r"((DJANGO|FLASK|APP|JWT|SESSION|CSRF)_)?SECRET(_KEY)?|NUXT_SESSION_PASSWORD"
    r"|(AUTH|NEXTAUTH|BETTER_AUTH|COOKIE|PAYLOAD|JWT_(ACCESS|REFRESH)|REFRESH_TOKEN)_SECRET"
)
_HOSTS = re.compile(r"(DJANGO_)?ALLOWED_HOSTS|RENDER_EXTERNAL_HOSTNAME|RAILWAY_(PUBLIC_DOMAIN|STATIC_URL)")
_PLATFORM = {"RENDER": "true", "DYNO": "web.1"}  # apps test these to choose their settings for production
_FIXED_KEY = r"""(?:SECRET_KEY["'\]]* *=|secret_key *=|\bsecret:) *b?["'][^"'\n]+["']"""
# A laptop's .env of Laravel has dozens of these, which describe the laptop
_OF_LARAVEL = re.compile(r"(DB|REDIS|MEMCACHED|LOG|VITE)_\w+|\w+_(DRIVER|CONNECTION|STORE|MAILER)")
_ADMIN_KEY = re.compile(r"\w*(SERVICE_ROLE|SUPABASE_(SERVICE|SECRET)|FIREBASE_(ADMIN|PRIVATE|SERVICE))\w*")
_OF_THE_SERVER = ("$S:", "$R:", "${URL:db", "${URL:redis")  # such values must not get into a build


class Values(NamedTuple):
    """The values outside of the code, and the questions about them, which get names of variables."""

    deployment: str
    local: Mapping[str, str]  # of .env
    stored: Collection[str]  # the server's secrets that the deployment may use
    may_copy: Callable[[list[str]], bool]
    may_connect: Callable[[list[str]], bool]  # to existing databases
    inherited: Mapping[str, str] = {}  # of the whole project's .env; an app in a folder gets those that it reads
    fixed: Mapping[str, str] = {}  # the addresses of the project's other apps
    is_one_of_several: bool = False  # the stored secrets are for other apps, too


class _Consent(NamedTuple):
    """What the user has answered about `.env`."""

    names: list[str]  # the variables that the app gets
    replaced_databases: list[str]  # services
    refused: list[str]  # addresses of existing databases


def choose_values(project: Project, runtime: Runtime, data: Data, reads: Reads, values: Values) -> Variables:
    """Return the values of all variables, after asking about those of `.env`. Raises InvalidError."""
    env = {**_with_stored(runtime, _with_known(project, runtime, data, reads), reads, values), **values.fixed}
    local = {name: value for name, value in values.local.items() if not NEVER_COPIED.fullmatch(name)}
    if "laravel/framework" in runtime.packages:
        local = {name: value for name, value in local.items() if not _OF_LARAVEL.fullmatch(name)}
    consent = _ask_for_values(runtime, env, local, values)
    replaced = tuple(f"${{URL:{service}" for service in consent.replaced_databases)
    env, secrets = {name: value for name, value in env.items() if not value.startswith(replaced)}, {}
    for name in consent.names:
        if is_public(runtime, name):
            env[name] = local[name]
        else:
            secret = name_secret(values.deployment, name)
            env[name], secrets[secret] = f"$S:{secret}", local[name]
    env, args = _split_arguments(runtime, env, reads)
    notable = {name for name in reads.names if _is_notable(runtime, name)}
    missing = (notable | reads.wanted | local.keys()) - env.keys() - args.keys()
    if "laravel/framework" in runtime.packages:
        missing = {name for name in missing if not _OF_LARAVEL.fullmatch(name)}
    unset = tuple(sorted(name for name in missing if not NEVER_COPIED.fullmatch(name)))
    return Variables(
        env=env,
        args=args,
        unset=unset,
        declined={name for name in unset if local.get(name)},
        secrets=secrets,
        replaced_databases=frozenset(consent.replaced_databases),
        warnings=tuple(_warn(project, runtime, args, consent)),
    )


def _is_notable(runtime: Runtime, name: str) -> bool:
    return is_secret_name(name) or is_public(runtime, name) or DATABASE_NAME.search(name) is not None


def _with_known(project: Project, runtime: Runtime, data: Data, reads: Reads) -> dict[str, str]:
    env, has_sqlite = dict(data.env), data.storage.has_sqlite
    is_served = WEB in runtime.processes or runtime.site is not None
    for name in sorted(reads.names):
        if is_served and (OWN_ADDRESS.fullmatch(name) or _HOSTS.fullmatch(name)):
            env[name] = OWN_HOST if _HOSTS.fullmatch(name) else OWN_URL
        elif _OWN_KEY.fullmatch(name) and runtime.site is None:
            env.setdefault(name, generate_secret(name))
        elif runtime.settings and name in ("DEBUG", "DJANGO_DEBUG") and name in reads.wanted:
            env[name] = "0"
        elif name in ("FLASK_ENV", "APP_ENV", "ENVIRONMENT") and name in reads.wanted and not has_sqlite:
            env[name] = "production"
    if WEB in runtime.processes and not has_sqlite:  # with these, an app expects the platform's database
        env |= {name: value for name, value in _PLATFORM.items() if project.locate(rf"""["'.]{name}\b""")}
    return env


def _with_stored(runtime: Runtime, env: Mapping[str, str], reads: Reads, values: Values) -> dict[str, str]:
    env, prefix = dict(env), name_secret(values.deployment, "")
    for name in (secret.removeprefix(prefix) for secret in sorted(values.stored) if secret.startswith(prefix)):
        is_own = env.get(name, "").startswith("${") or NEVER_COPIED.fullmatch(name) or is_public(runtime, name)
        is_meant = name in reads.names or (name.isupper() and not values.is_one_of_several)
        if NAME.fullmatch(name) and is_meant and not is_own:
            env[name] = f"$S:{prefix}{name}"
    return env


def _ask_for_values(runtime: Runtime, env: Mapping[str, str], local: Mapping[str, str], values: Values) -> _Consent:
    is_server = runtime.site is None
    usable = [
        name for name, value in local.items() if _is_usable(runtime, name, value) and env.get(name, "")[:3] != "$S:"
    ]
    usable = [name for name in usable if name not in values.fixed]
    addresses = [name for name in usable if is_remote_database(name, local[name]) and is_server]
    remote = [name for name in addresses if not _is_called_by_browsers(runtime, name, local[name])]
    # A host without a dot is a container on the laptop
    asked = [name for name in remote if re.search(r"[.\[]", local[name].rpartition("@")[2])]
    if remote != addresses:  # the app gets such an address without this question, so its admin key needs the answer
        admin_keys = [name for name in usable if _ADMIN_KEY.fullmatch(name)]
        remote, asked = [*remote, *admin_keys], [*asked, *admin_keys]
    taken = asked if asked and values.may_connect(asked) else []
    refused = [] if taken else asked
    replaced = sorted({find(r"^\$\{URL:(db|redis)", env.get(name, "")) for name in taken} - {""})
    for service in replaced:
        parts = (name for name, value in env.items() if value.startswith(f"${{URL:{service}"))
        taken = [*taken, *(name for name in parts if name in usable and name not in taken)]
    others = [name for name in usable if name not in {*remote, *taken} and name not in env]
    return _Consent([*taken, *(others if others and values.may_copy(others) else ())], replaced, refused)


def _is_called_by_browsers(runtime: Runtime, name: str, value: str) -> bool:
    """Return whether an address is that of a database's public API, as at Supabase and Firebase. It gives the app no
    access beyond that of its visitors, and the pages stay blank without it."""
    return is_public(runtime, name) and value.startswith("https://") and "@" not in value


def _is_usable(runtime: Runtime, name: str, value: str) -> bool:
    if not value:
        return False
    if is_public(runtime, name):
        return not REFERENCE.search(value)
    return runtime.site is None and not LOCAL_ADDRESS.search(value)


def _split_arguments(runtime: Runtime, all_values: Mapping[str, str], reads: Reads) -> tuple[dict[str, str], ...]:
    """Return the variables of the containers, and those of the build."""
    env, args = {}, {}
    for name, value in all_values.items():
        if (is_public(runtime, name) or runtime.site is not None) and not value.startswith(_OF_THE_SERVER):
            args[name] = value
            continue
        env[name] = value
        if runtime.is_bundled and value == OWN_URL and name in reads.names:  # pages that the build renders may have it
            args[name] = value
    return env, args


def _warn(project: Project, runtime: Runtime, args: Mapping[str, str], consent: _Consent) -> Iterator[str]:
    if not runtime.settings and runtime.site is None and (file := project.locate(_FIXED_KEY)):
        yield f"{file} has a fixed secret key: its readers can forge logins. Try: read it from a variable"
    if consent.refused:
        yield f"the app does not get the existing database in {', '.join(consent.refused)} of .env"
    for name, value in args.items():
        if LOCAL_ADDRESS.search(value):
            yield f"{name} leads visitors to their own machine. Try: correct it in zlayer.yaml"
