"""Decides whether the login of a new definition fits a database's data. Pure."""

import json
import re
from collections.abc import Iterable, Mapping
from typing import Literal
from urllib.parse import quote

from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment, Service
from zlayer.model.storage.database_logins import MYSQL_SETTING, read_requirepass
from zlayer.model.storage.written_data import Database, Login, secret_in

# refused: the server has no such login. absent: it does not listen yet. unknown: such as a rule against this address
Answer = Literal["accepted", "refused", "absent", "unknown"]

# For an unknown user, MySQL pretends any plugin, also one that is not loaded
_REFUSED = re.compile(
    r"authentication ?failed|permitted to log in|does not exist|access denied|unknown database|plugin", re.IGNORECASE
)
_ABSENT = re.compile(r"can't connect|connection refused|the database system is|lost connection", re.IGNORECASE)

PRINT_VARIABLE = f'{MYSQL_SETTING}case $1 in MYSQL_*) either "${{1#MYSQL_}}" ;; *) setting "$1" ;; esac'  # $1: its name
_OWN_NAMES = re.compile(r"database (postgres|mysql|sys|\w+_schema)|user (root|healthcheck|(mysql|mariadb)\..*|PUBLIC|)")


def read_answer(error: str) -> Answer:
    """Return what the error of a client means; empty: it has logged in."""
    if not error:
        return "accepted"
    return "absent" if _ABSENT.search(error) else "refused" if _REFUSED.search(error) else "unknown"


def find_new_names(login: Login, former: Login) -> set[str]:
    """Return the names that the data must have and may lack, as in `Traits.list_names`. Secrets do not count."""
    pairs = {"user": (login.user, former.user), "database": (login.database, former.database)}
    return {f"{kind} {new}" for kind, (new, old) in pairs.items() if new and new != old and "$" not in new + old}


def describe_names(listed: str) -> str:
    """Return the output of `Traits.list_names` for users, without what every server has."""
    names = [line for line in listed.splitlines() if not _OWN_NAMES.fullmatch(line)]
    return f"; its data has {', '.join(sorted(names)[:8])}" if names else ""


def write_variables(database: Database, values: Mapping[str, str]) -> str:
    """Return the line of the file that gives the service these variables."""
    is_mariadb = any(name.startswith("MARIADB_") for name in database.service.env)
    names = {name.replace("MYSQL_", "MARIADB_") if is_mariadb else name: value for name, value in values.items()}
    pairs = (f"{name}: {value if value.isidentifier() else json.dumps(value)}" for name, value in names.items())
    return f"`env: {{{', '.join(pairs)}}}`"


def refuse_names(deployment: str, database: Database, former: Login, missing: Iterable[str]) -> ConflictError:
    """Return the error for a definition with a user or database that the data lacks."""
    names = {database.traits.user_variable: former.user, database.traits.database_variable: former.database}
    kept = {variable: value for variable, value in names.items() if variable and value}
    keep = f"write {write_variables(database, kept)}; or create" if kept else "create"
    return ConflictError(
        f"the data of {deployment}/{database.service.name} has no {' and no '.join(sorted(missing, reverse=True))}",
        where=f"services.{database.service.name}.env",
        why=f"the image creates a login only in an empty volume, and the volume {database.volume} has data",
        fix=f"{keep} the new login in the running database first. {_without_data(database)}",
    )


def refuse_engine(deployment: str, database: Database, had: str, new: str) -> ConflictError:
    """Return the error for a server that cannot read the data of another kind of server."""
    return ConflictError(
        f"{deployment}/{database.service.name} has data of {had}, which {new} cannot read",
        where=f"services.{database.service.name}",
        fix=f"keep {had}. {_without_data(database)}, and load a dump into it",
    )


def refuse_generated(deployment: str, database: Database, variable: str) -> ConflictError:
    """Return the error for a new secret as the password of data that only its present password can change."""
    name, secret = database.service.name, secret_in(database.passwords[variable])
    former = write_variables(database, {variable: f"$S:FORMER/{secret.rpartition('/')[2]}"})
    return ConflictError(
        f"{deployment}/{name} cannot get a generated password",
        where=f"services.{name}.env",
        why=f"the database in its volume {database.volume} has a password that zlayer does not know",
        fix=f"store the present one: zlayer secret set {secret} --grant {deployment}; or, for the data of the "
        f"deployment FORMER, grant its secret and write {former}. {_without_data(database)}",
    )


def check_clients(asked: Deployment, database: Database, former: Mapping[str, str]) -> None:
    """Raise ConflictError if a service keeps a password that the database gives up. `former`: as in `env`."""
    for variable, old in former.items():
        if variable not in database.passwords or old in database.passwords.values():
            continue
        secret = secret_in(old)
        for other in asked.services.values():
            has_text = any(
                f":{old}@" in value or (value == old and "PASS" in name) for name, value in other.env.items()
            )
            is_client = any(one.service == database.service.name for one in other.depends) or any(
                re.search(rf"(^|[@/=]){re.escape(database.service.name)}($|[:/; ])", value)
                for value in other.env.values()
            )
            if other is not database.service and is_client and (secret in other.secret_places or has_text):
                keep = f"write {write_variables(database, {variable: old})}" if secret else f"keep {variable}"
                raise ConflictError(
                    f"{asked.name}/{other.name} would be locked out of {database.service.name}",
                    where=f"services.{other.name}",
                    why=f"the database gets another password, and {other.name} keeps {secret or 'the former one'}",
                    fix=f"give {other.name} the new password, too; or {keep} for {database.service.name}",
                )


def check_redis_clients(asked: Deployment, database: Database, before: Service) -> None:
    """Raise ConflictError if Redis gets another password, and a service has its URL but that password nowhere."""
    name, password = database.service.name, _find_redis_password(database.service)
    if not password or password == _find_redis_password(before):
        return
    url, secret = re.compile(rf"\brediss?://([^/@\s]*@)?{re.escape(name)}(?![\w-])"), secret_in(password)
    for other in (other for other in asked.services.values() if other.name != name):
        texts = (*other.env.values(), *(file.content or "" for file in other.files), *other.command.words)
        forms = (password.removeprefix("$"), quote(password, safe=""))  # `$E:NAME` is `${E:NAME}` in a URL
        has_password = (
            secret in other.secret_places if secret else any(form in text for form in forms for text in texts)
        )
        if not has_password and any(map(url.search, texts)):
            is_generated = secret in asked.generated
            raise ConflictError(
                f"{asked.name}/{other.name} would be locked out of {name}",
                where=f"services.{other.name}",
                why=f"{name} gets a new password, and {other.name} has its URL without that",
                fix=f'write `"${{URL:{name}}}"` in place of that URL'
                if is_generated
                else f"give {other.name} the password",
            )


def _find_redis_password(service: Service) -> str:
    """Return the password in the server's command, as in `env`; empty: it has none."""
    password, variable = read_requirepass(service.command.words)
    return Database(service=service, engine="redis", volume="").find_variable(variable) if variable else password


def _without_data(database: Database) -> str:
    target = next(volume.target for volume in database.service.volumes if volume.name == database.volume)
    return f"To start without the data, write `volumes: [{{name: {database.volume}-2, target: {target}}}]`"
