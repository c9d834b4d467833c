"""The commands of `zlayer db`, which log in to the application's database inside its container. Pure."""

from collections.abc import Sequence

from zlayer.model.storage.database_logins import MYSQL_SETTING, POSTGRES_APP_LOGIN, POSTGRES_LOGIN, SETTING
from zlayer.model.storage.written_data import Engine
from zlayer.node.agent.data.dumps_core import (
    LOCK_WAIT,
    MONGODB_PROMPT,
    NOT_DUMPED,
    OWN_DATABASE,
    REDIS_LOGIN,
    REDIS_SAVE,
    find_extension_obstacle,
    redis_script,
    with_mongodb,
)
from zlayer.node.agent.data.mysql_dump_core import DUMP_MYSQL

# Root, unless the image has generated its password and printed it once
_MYSQL = f"""\
{MYSQL_SETTING}user=root password=${{MYSQL_PWD:-$(either ROOT_PASSWORD)}} database=$(either DATABASE)
[ -z "$(either RANDOM_ROOT_PASSWORD)" ] || user=$(either USER) password=$(either PASSWORD)
export MYSQL_PWD="$password"
"""
# $1: the database. The rest: options of mysqldump. Only root may read the tablespaces
MYSQL_DUMP = f'{DUMP_MYSQL}dump_mysql "$user" "$@" --no-tablespaces\n'
NEEDS_DATABASE = '[ -n "$database" ] || { echo "the service has no MYSQL_DATABASE" >&2; exit 1; }\n'
REDIS_FILE = """\
read_config() { "$cli" --raw config get "$1" | sed -n 2p; }
cd "$(read_config dir)" && file=$(read_config dbfilename) && [ -n "$file" ] || { echo "CONFIG is refused" >&2; exit 1; }
"""
_WARN_OF_EXTENSIONS = " union all ".join(
    f"select 'warning: {find_extension_obstacle([name])}; `zlayer backup create` saves everything' "  # noqa: S608
    f"from pg_extension where extname = '{name}'"
    for name in NOT_DUMPED
)
_PRINT = r"printf '%s\0'"


def with_postgres(script: str, *arguments: str) -> tuple[str, ...]:
    """Return the command that runs a script with a superuser and the application's database in libpq's variables."""
    return ("sh", "-c", POSTGRES_LOGIN + OWN_DATABASE + script, "sh", *arguments)


def _as_postgres_app(script: str) -> tuple[str, ...]:
    return ("sh", "-c", POSTGRES_APP_LOGIN + OWN_DATABASE + script, "sh")


def with_mysql(script: str, *arguments: str) -> tuple[str, ...]:
    """Return the command that runs a script with `client`, `user`, `database` and MYSQL_PWD."""
    return ("sh", "-c", _MYSQL + script, "sh", *arguments)


def open_prompt(engine: Engine, command: Sequence[str]) -> tuple[str, ...]:
    """Return the command that starts the engine's client; further words are its arguments. `command`: that of the
    service, which may contain the password."""
    match engine:
        case "postgres":
            return _as_postgres_app('exec psql "$@"')  # the app must own what is created there
        case "mysql":
            options = '--user="$user" --default-character-set=utf8mb4 ${database:+"--database=$database"}'
            return with_mysql(f'exec "$client" {options} "$@"')
        case "mongodb":
            return ("sh", "-c", MONGODB_PROMPT, "sh")
        case "redis":
            return redis_script(f'{REDIS_LOGIN}shift 2; exec "$cli" "$@"', command)


def print_dump(engine: Engine, command: Sequence[str]) -> tuple[str, ...]:
    """Return the command that prints the application's data: as SQL, else in the engine's own format."""
    match engine:
        case "postgres":
            return with_postgres(f'psql -XqAtw -c "$1" >&2; exec pg_dump {LOCK_WAIT}', _WARN_OF_EXTENSIONS)
        case "mysql":
            return with_mysql(f'{NEEDS_DATABASE}set -- "$database"\n{MYSQL_DUMP}')
        case "mongodb":
            return with_mongodb("mongodump", "--archive", "--quiet")
        case "redis":
            return redis_script(f'{REDIS_SAVE}[ $? = 0 ] || exit\n{REDIS_FILE}exec cat "./$file"', command)


def print_login(engine: Engine, command: Sequence[str]) -> tuple[str, ...]:
    """Return the command that prints the application's user, password, database and port, each followed by a NUL."""
    match engine:
        case "postgres":
            return _as_postgres_app(f'{_PRINT} "$PGUSER" "$PGPASSWORD" "$PGDATABASE" "${{PGPORT:-5432}}"')
        case "mysql":
            port = '"$("$client" --user="$user" -NBe "select @@port" || echo 3306)"'
            own = '[ -z "$(either USER)" ] || user=$(either USER) password=$(either PASSWORD)'
            return with_mysql(f'port={port}; {own}; {_PRINT} "$user" "$password" "$database" "$port"')
        case "mongodb":
            login = '"$(setting MONGO_INITDB_ROOT_USERNAME)" "$(setting MONGO_INITDB_ROOT_PASSWORD)"'
            return ("sh", "-c", f'{SETTING}{_PRINT} {login} "$MONGO_INITDB_DATABASE" 27017')
        case "redis":
            return redis_script(f'{REDIS_LOGIN}{_PRINT} "${{password:+default}}" "$password" 0 6379', command)
