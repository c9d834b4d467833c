"""Which secrets are passwords inside a database. Pure.

The official images read their password variables only when they create the data. A new value in such a variable leaves
the database with the old password, and its clients with the new one.
"""

from collections.abc import Iterable, Iterator

import msgspec

from zlayer.model.databases import ACCOUNTS, ENGINES
from zlayer.model.databases.traits import Account
from zlayer.model.deployment import Deployment, Service, env_source
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.stored_passwords import stored_passwords
from zlayer.model.storage.written_data import find_database_mount


def find_accounts(spec: Service, secret: str) -> Iterator[Account]:
    """Yield the accounts whose password is the secret, with commands for this service."""
    files = {file.target for file in spec.files if file.secret == secret}
    env = {name.replace("MARIADB_", "MYSQL_"): value for name, value in spec.env.items()}
    for variable in ACCOUNTS:
        if env.get(variable, "") in (f"$S:{secret}", f"${{S:{secret}}}") or env.get(f"{variable}_FILE") in files:
            yield define_account(spec, variable)


def define_account(spec: Service, variable: str) -> Account:
    """Return the account whose password the variable sets, with commands for this service."""
    account, env = ACCOUNTS[variable], {name.replace("MARIADB_", "MYSQL_"): value for name, value in spec.env.items()}
    users = (traits.user_variable for traits in ENGINES.values() if variable in traits.accounts)
    sources = [env_source(env[name]) for name in users if name in env]
    user = next((text if kind == "text" else "USER" for kind, text in sources), account.default_user)
    client, statement = account.client.replace("USER", user), account.statement.replace("'USER'", f"'{user}'")
    if "mariadb" in spec.image.name:
        client, statement = client.replace("mysql", "mariadb", 1), statement.replace("= 'NEW'", "= PASSWORD('NEW')")
    change = account.change.replace("STATEMENT", statement.replace("'NEW'", "'$wanted'"))
    return msgspec.structs.replace(account, change=change, client=client, statement=statement)


def why_not_changed(spec: Deployment, service: Service, secret: str, value: bytes, specs: Iterable[Deployment]) -> str:
    """Return why zlayer does not set this password in the database itself; empty: it does. `specs`: all deployments."""
    if secret not in stored_passwords(spec, service).values():
        return "the database keeps the password that it was created with, so its clients would be refused"
    if not (value.isascii() and value.decode().isprintable()):  # clients and shells may alter other characters
        return "zlayer sets only passwords of printable ASCII characters"
    for other in (one for one in specs if treatment_of(one).has_own_settings):
        if other.key != spec.key and any(secret in one.secrets for one in other.services.values()):
            return f"{other.name} uses it, too, and would be locked out by a roll-back of {spec.name}"
    return ""


def advise_recognition(spec: Deployment, service: Service, secret: str) -> str:
    """Return a further sentence of advice for a database that an earlier release did not recognize, else nothing."""
    is_generated = secret in spec.generated and f"$S:{secret}" in service.env.values()
    if not is_generated or service.data_place or find_database_mount(service):
        return ""
    return (
        f". Or add any variable to `env` of {service.name}, and deploy: zlayer then restarts it, "
        "finds its data folder, and can change this password itself"
    )
