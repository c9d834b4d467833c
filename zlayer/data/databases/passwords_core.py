"""Which secrets are passwords inside a database, and how a value is tested and set. Pure.

The official images read their password variables only when they create the data. A new value in such a variable leaves
the database with the old password, and its clients with the new one.
"""

from collections.abc import Iterable, Iterator

import msgspec

from zlayer.model.deployment import Deployment, Service, env_source
from zlayer.model.storage.database_logins import POSTGRES_LOGIN, SETTING
from zlayer.model.storage.stored_passwords import stored_passwords

NEW_VALUE = "TESTED_PASSWORD"  # the variable with the value to test
WANTED_VALUE = "WANTED_PASSWORD"  # the variable with the value that replaces it

# $1: the container's address, since PostgreSQL's image trusts clients on the loopback address
_POSTGRES = f'{POSTGRES_LOGIN}PGPASSWORD=${NEW_VALUE} exec psql --no-psqlrc -w -h "$1" -d postgres -c "select 1"'
_MYSQL = f'MYSQL_PWD=${NEW_VALUE} exec "$(command -v mariadb || echo mysql)" -h 127.0.0.1 -u "$user" -e "select 1"'
_MYSQL_USER = f"{SETTING}user=$(setting MARIADB_USER); user=${{user:-$(setting MYSQL_USER)}}; "
_MONGODB = f"""\
{SETTING}exec mongodump --db admin --collection none --archive=/dev/null --authenticationDatabase admin \\
  --username "$(setting MONGO_INITDB_ROOT_USERNAME)" --config /dev/fd/3 3<<end
password: '$(printf %s "${NEW_VALUE}" | sed "s/'/''/g")'
end
"""
# The scripts that change a password log in with NEW_VALUE. The wanted one is in no argument and no log.
# The socket of PostgreSQL needs no password by default, so its password may be one that no secret has.
_CHANGE_POSTGRES = f"""\
{POSTGRES_LOGIN}PGPASSWORD=${NEW_VALUE}
psql --no-psqlrc -w -d postgres -c "select 1" || export PGHOST="$1"
exec psql --no-psqlrc -w -d postgres -v ON_ERROR_STOP=1 <<'end'
set log_statement = none; set log_min_duration_statement = -1; set log_min_error_statement = panic;
\\set wanted `printf %s "${WANTED_VALUE}"`
alter role current_user password :'wanted';
end
"""
_SEND_MYSQL = f"""\
wanted=$(printf %s "${WANTED_VALUE}" | sed "s/'/''/g")
MYSQL_PWD=${NEW_VALUE} exec "$(command -v mariadb || echo mysql)" -h 127.0.0.1 -u "$user" --binary-mode <<end
set sql_mode = 'NO_BACKSLASH_ESCAPES';
STATEMENT
end
"""
_CHANGE_MONGODB = f"""\
{SETTING}ROOT=$(setting MONGO_INITDB_ROOT_USERNAME) exec mongosh --quiet admin --eval \\
  'db.auth(process.env.ROOT, process.env.{NEW_VALUE})
  db.changeUserPassword(process.env.ROOT, process.env.{WANTED_VALUE})'
"""


class Account(msgspec.Struct, frozen=True):
    """An account whose password a variable sets."""

    login: str  # a shell script that exits with 0 if NEW_VALUE is the password
    change: str  # a shell script that replaces NEW_VALUE by WANTED_VALUE; STATEMENT stands for `statement`
    client: str  # the command that opens the server's prompt; USER stands for the account
    statement: str  # changes the password
    user_variables: tuple[str, ...] = ()
    default_user: str = "USER"


_ROOT = Account(
    f"user=root; {_MYSQL}",
    f"user=root; {_SEND_MYSQL}",
    "mysql -u root -p",
    "ALTER USER root@localhost IDENTIFIED BY 'NEW', root@'%' IDENTIFIED BY 'NEW';",
)
_USER = Account(
    _MYSQL_USER + _MYSQL, _MYSQL_USER + _SEND_MYSQL, "mysql -u USER -p", "SET PASSWORD = 'NEW';", ("MYSQL_USER",)
)
_ACCOUNTS = {
    "POSTGRES_PASSWORD": Account(
        _POSTGRES, _CHANGE_POSTGRES, "psql -U USER postgres", "\\password", ("POSTGRES_USER",), "postgres"
    ),
    "MYSQL_ROOT_PASSWORD": _ROOT,
    "MYSQL_PASSWORD": _USER,
    "MONGO_INITDB_ROOT_PASSWORD": Account(
        _MONGODB,
        _CHANGE_MONGODB,
        "mongosh -u USER admin",
        "db.changeUserPassword('USER', passwordPrompt())",
        ("MONGO_INITDB_ROOT_USERNAME",),
    ),
}


def find_accounts(spec: Service, secret: str) -> Iterator[Account]:
    """Yield the accounts whose password is the secret, with commands for this service."""
    files = {file.target for file in spec.files if file.secret == secret}
    env = {name.replace("MARIADB_", "MYSQL_"): value for name, value in spec.env.items()}
    for variable in _ACCOUNTS:
        if env.get(variable, "") in (f"$S:{secret}", f"${{S:{secret}}}") or env.get(f"{variable}_FILE") in files:
            yield define_account(spec, variable)


def define_account(spec: Service, variable: str) -> Account:
    """Return the account whose password the variable sets, with commands for this service."""
    account, env = _ACCOUNTS[variable], {name.replace("MARIADB_", "MYSQL_"): value for name, value in spec.env.items()}
    sources = [env_source(env[name]) for name in account.user_variables if name in env]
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
    for other in specs:
        users = (one for one in other.services.values() if not (one.follows or one.copy_of))
        if other.key != spec.key and any(secret in one.secrets for one in users):
            return f"{other.name} uses it, too, and would be locked out by a roll-back of {spec.name}"
    return ""
