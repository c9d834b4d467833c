"""Which commands dump and load the data of a service. Pure.

The commands run in the service's own container, because dumps need the tools of the server's own version.
"""

import re
from collections.abc import Collection, Iterable, Sequence

import msgspec

from zlayer.model.databases.owner_role import ADD_ADMIN
from zlayer.model.databases.recognition import find_engine
from zlayer.model.deployment import BackupMethod, ImageSpec, Service
from zlayer.model.storage.data import GLOBALS, DataPart
from zlayer.model.storage.database_logins import (
    ADMIN,
    MYSQL_SETTING,
    POSTGRES_ASK,
    POSTGRES_LOGIN,
    SETTING,
    connection_of,
    read_requirepass,
)
from zlayer.node.agent.data.mysql_dump_core import DUMP_MYSQL, MAX_PACKET

# Names that servers create: in the data folder, and where the log or a tablespace has its own volume
_DATABASE_FILE = re.compile(
    r"PG_VERSION|archive_status|PG_\d+_\d+"
    r"|ibdata1|ib_logfile0|#innodb_redo|undo_?001|.*bin(log)?\.index"
    r"|WiredTiger(Log\..+)?"
)
# TimescaleDB loads a dump only between two calls of its own, into exactly the same version. Citus keeps its shards in
# catalog tables.
NOT_DUMPED = ("timescaledb", "citus")
LOCK_WAIT = "--lock-wait-timeout=5min"  # a migration may lock a table for long
TOOL_MISSING = 127  # exit code of a shell that does not find a command

CHECKER = "zlayer_restore"  # an account of MySQL that exists only while a restored server is checked

# With a database's own `array_nulls = off`, a load would turn NULL in an array into the text "NULL"
_POSTGRES = f'{POSTGRES_LOGIN}export PGOPTIONS="$PGOPTIONS -c array_nulls=on"\nexec "$@"\n'
# $1: the end of the tool's name. $2: the password of CHECKER; empty: log in as root
_MYSQL = f"""\
{SETTING}tool=$1 user={CHECKER} password=$2
shift 2
if [ -z "$password" ]; then
  user=root password=${{MYSQL_PWD:-$(setting MARIADB_ROOT_PASSWORD)}}
  password=${{password:-$(setting MYSQL_ROOT_PASSWORD)}}
fi
export MYSQL_PWD="$password"
command -v "mariadb$tool" >/dev/null && exec "mariadb$tool" --user=$user "$@"
exec "mysql${{tool#-}}" --user=$user "$@"
"""
_DUMP_ALL_MYSQL = f"""\
{MYSQL_SETTING}{DUMP_MYSQL}export MYSQL_PWD="${{MYSQL_PWD:-$(either ROOT_PASSWORD)}}"
dump_mysql root '' --flush-privileges
"""
_MONGODB = f"""\
{SETTING}user=$(setting MONGO_INITDB_ROOT_USERNAME)
[ -z "$user" ] && exec "$@"
exec "$@" --username "$user" --authenticationDatabase admin --config /dev/fd/3 3<<end
password: '$(setting MONGO_INITDB_ROOT_PASSWORD | sed "s/'/''/g")'
end
"""
MONGODB_PROMPT = f"""\
{SETTING}user=$(setting MONGO_INITDB_ROOT_USERNAME)
[ -z "$user" ] || set -- -u "$user" -p "$(setting MONGO_INITDB_ROOT_PASSWORD)" --authenticationDatabase admin "$@"
exec "$(command -v mongosh || echo mongo)" --quiet "${{MONGO_INITDB_DATABASE:-test}}" "$@"
"""
_MONGODB_READY = 'for address in $(hostname -i); do (exec 3<>"/dev/tcp/$address/27017") && exit; done; exit 1'
# $1: the password in the server's command. $2: the variable that the command has in its place
REDIS_LOGIN = f"""\
{SETTING}password=$1
[ -z "$2" ] || password=$(setting "$2")
password=${{REDISCLI_AUTH:-${{password:-$(setting REDIS_PASSWORD)}}}}
[ -z "$password" ] || export REDISCLI_AUTH="$password"
cli=$(command -v redis-cli || command -v valkey-cli) || exit 127
"""
REDIS_SAVE = f"""\
{REDIS_LOGIN}started=$("$cli" bgsave)
case $started in *"saving started"* | *"already in progress"*) ;; *) echo "$started" >&2; exit 1 ;; esac
while "$cli" info persistence | grep -q rdb_bgsave_in_progress:1; do sleep 0.2; done
"$cli" info persistence | grep -q rdb_last_bgsave_status:ok
"""
# A server without a health check may not listen yet
_COUNT_KEYS = f"""\
{REDIS_LOGIN}tries=0 all=0 lasting=0
until answer=$("$cli" ping 2>&1) && [ "$answer" = PONG ]; do
  case $answer in *LOADING*) ;; *refused*) [ $((tries += 1)) -lt 100 ] || exit 1 ;; *) exit 1 ;; esac
  sleep 0.2
done
listed=$("$cli" info keyspace) && case $listed in *Keyspace*) ;; *) exit 1 ;; esac || exit 1
for line in $listed; do
  case $line in db*:keys=*) keys=${{line#*:keys=}} expires=${{line#*,expires=}} ;; *) continue ;; esac
  all=$((all + ${{keys%%,*}})) lasting=$((lasting + ${{keys%%,*}} - ${{expires%%,*}}))
done
echo $all $lasting
"""
# pg_restore empties the search path, so it cannot run a function that names a table without its schema. $1: a database
# to connect to first
_LOAD_WITH_SEARCH_PATH = """\
{ pg_restore --clean --if-exists --create -f - || kill $$; } |
LC_ALL=C sed "1,/^COPY /s/^SELECT pg_catalog.set_config('search_path', '', false);\\$/RESET search_path;/" |
psql --no-psqlrc -q -v ON_ERROR_STOP=1 -d "$1" >/dev/null
"""
# pg_restore starts each object with a comment, which sed keeps in its hold space. $1: the database
_LOAD_TYPES = """\
pg_restore --section=pre-data -f - |
LC_ALL=C sed -nE '/^-- Name: .*; Type: /h; x
/^$|; Type: (SCHEMA|EXTENSION|COLLATION|(SHELL )?TYPE|DOMAIN|FUNCTION);/{x;p;x;}; x' |
psql --no-psqlrc -q -d "$1" >/dev/null
"""
_QUOTED = re.compile(r'"(?:[^"]|"")+"')
_TABLE = re.compile(rf'(?:({_QUOTED.pattern}|[^."]+)\.)?({_QUOTED.pattern}|[^"]+)')
# The roles of a backup have the passwords of that time, which would lock the next commands out
_LOAD_ROLES = f"""\
{POSTGRES_LOGIN}{ADD_ADMIN}roles=$(cat)
case $roles in *"ALTER ROLE {ADMIN} WITH SUPERUSER"*) add_admin || exit ;; esac
printf '%s\\n' "create temp table login as select oid, rolpassword from pg_authid
    where rolname in (current_user, :'user');" "$roles" \\
    "update pg_authid set rolpassword = login.rolpassword from login where login.oid = pg_authid.oid;" |
psql --no-psqlrc -q -d postgres -v user="$app_user" -f -
"""  # noqa: S608 - only constants
# The dump replaces all accounts. MariaDB's image has generated one for its health check, with a new password.
KEEP_HEALTH_CHECK = """\
/*M!100400 create temporary table mysql.kept select * from mysql.global_priv where user = 'healthcheck' */;"""
RETURN_HEALTH_CHECK = "\n/*M!100400 replace into mysql.global_priv select * from mysql.kept */;\nflush privileges;"
_AFTER_MYSQL = f"""{RETURN_HEALTH_CHECK}
drop user if exists {CHECKER}@localhost;
create user {CHECKER}@localhost identified by '{{password}}';
grant all on *.* to {CHECKER}@localhost;"""
_AROUND_INPUT = 'before=$1 after=$2; shift 2; { echo "$before"; cat; echo "$after"; } | "$@"'
_MONGORESTORE = ("mongorestore", "--archive", "--drop")
_LIST_DATABASES = "select datname from pg_database where datallowconn and datname !~ '^template[01]$' order by datname"
# 16384 is the first number of an object that initdb has not made
_CHANGED_TEMPLATE = """\
select 'template1' where exists (select from pg_depend where objid >= 16384)
or exists (select from pg_namespace where oid >= 16384 and nspname !~ '^pg_') or exists (select from pg_default_acl)
or exists (select from pg_namespace join pg_init_privs on objoid = pg_namespace.oid and nspacl <> initprivs
  where classoid = 'pg_namespace'::regclass)"""
# template1 may be dropped, or closed for connections
_LIST_BOTH = f"""\
{POSTGRES_ASK}ask -0 -c "$1" || exit
ask_database=template1
ask -0 -c "$2" 2>/dev/null || :"""


_USER_TABLES = """\
from pg_class join pg_namespace on pg_namespace.oid = relnamespace where relkind = 'r' and relpersistence <> 't'
and nspname not in ('pg_catalog', 'information_schema') and nspname !~ '^pg_'"""
_COUNT_TABLES = f"select count(*) {_USER_TABLES}"
COUNT_POSTGRES = f"""\
select count(*), coalesce(sum((xpath('/row/n/text()', query_to_xml(
format('select count(*) as n from %I.%I', nspname, relname), false, true, '')))[1]::text::bigint), 0) {_USER_TABLES}"""  # noqa: S608
# `table_rows` is only an estimate, and 0 for a new small table
COUNT_MYSQL = """\
set sql_mode = '', group_concat_max_len = 1073741824;
select concat('select count(*) - 1, sum(n) from (select 0 as n', coalesce(group_concat(
  ' union all select count(*) from `', replace(table_schema, '`', '``'), '`.`', replace(table_name, '`', '``'), '`'
  separator ''), ''), ') as counts') into @counting
from information_schema.tables where table_type = 'BASE TABLE'
and table_schema not in ('mysql', 'information_schema', 'performance_schema', 'sys');
prepare counting from @counting; execute counting"""
# The database of the official image's variables, in which the application's tables are
OWN_DATABASE = """\
PGDATABASE=${PGDATABASE:-$(setting POSTGRES_DB)}
export PGDATABASE="${PGDATABASE:-$app_user}"
"""


class Dump(msgspec.Struct, frozen=True):
    """A command whose output is one part of a backup."""

    part: DataPart
    argv: tuple[str, ...]


class Load(msgspec.Struct, frozen=True):
    """A command of a restore."""

    part: DataPart | None  # the command's input
    argv: tuple[str, ...]
    may_fail: bool = False  # its exit code is no sign of success
    fallback: tuple[str, ...] = ()  # a slower command that is tried when `argv` fails


def find_method(files: Collection[str], image: str) -> BackupMethod:
    """Return how to back up an image's data. `files`: names of files in its volumes."""
    return find_engine(Service(name="", image=ImageSpec(name=image)), files) or "files"


def find_dump_obstacle(method: BackupMethod, command: Sequence[str]) -> str:
    """Return why a dump would not bring the server back as it is; empty: it would. `command`: that of the service."""
    if method == "mongodb" and any("--replSet" in word for word in command):
        return "a dump does not contain the configuration of a replica set"
    return ""


def find_extension_obstacle(extensions: Iterable[str]) -> str:
    """Return why the dump of a PostgreSQL database with these extensions would not bring it back; empty: it would."""
    name = next((name for name in extensions if name in NOT_DUMPED), "")
    return name and f"a dump does not contain all that the extension {name} needs"


def find_history() -> tuple[str, ...]:
    """Return the command that prints a system-versioned table of MariaDB, if there is one."""
    query = "select table_name from information_schema.tables where table_type = 'SYSTEM VERSIONED' limit 1"
    return _mysql_query(query, "")


def list_extensions(database: str) -> tuple[str, ...]:
    """Return the command that prints the extensions of a PostgreSQL database."""
    return _postgres(
        "psql", "--no-psqlrc", "-qAt", "-d", connection_of(database), "-c", "select extname from pg_extension"
    )


def has_database(names: Iterable[str]) -> bool:
    """Return whether a volume belongs to a database server. `names`: of the files and folders in it."""
    return any(map(_DATABASE_FILE.fullmatch, names))


def list_databases() -> tuple[str, ...]:
    """Return the command that prints the names of all PostgreSQL databases, each followed by a NUL; `template1` only if
    a user has changed it."""
    return _postgres("sh", "-c", _LIST_BOTH, "sh", _LIST_DATABASES, _CHANGED_TEMPLATE)


def save_command(method: BackupMethod, command: Sequence[str] = ()) -> tuple[str, ...]:
    """Return the command that makes a server write its data to its volume; empty: none is needed. `command`: that of
    the service, which may contain the password."""
    return redis_script(REDIS_SAVE, command) if method == "redis" else ()


def count_keys(command: Sequence[str]) -> tuple[str, ...]:
    """Return the command that prints how many keys Redis has, and how many of them never expire."""
    return redis_script(_COUNT_KEYS, command)


def redis_script(script: str, command: Sequence[str]) -> tuple[str, ...]:
    """Return the command that runs a script which starts with REDIS_LOGIN. `command`: that of the service."""
    return ("sh", "-c", script, "sh", *read_requirepass(command))


def dump_commands(method: BackupMethod, databases: Iterable[str] = ()) -> tuple[Dump, ...]:
    """Return the commands that dump a server's data; none if its files are copied. `databases`: those of
    PostgreSQL."""
    match method:
        case "postgres":
            return _postgres_dumps(databases)
        case "mysql":
            return (Dump(DataPart(name="all databases", file="all.sql"), ("sh", "-c", _DUMP_ALL_MYSQL)),)
        case "mongodb":
            argv = with_mongodb("mongodump", "--archive")
            return (Dump(DataPart(name="all databases", file="all.archive"), argv),)
        case _:
            return ()


def load_commands(method: BackupMethod, parts: Iterable[DataPart], password: str = "") -> tuple[Load, ...]:
    """Return the commands that load the parts into a new server. Existing databases of the same name are replaced.

    The checks can log in after them, whatever passwords the backup has: for MySQL with `password`, which must have only
    letters, digits and hyphens. `last_commands` end that.
    """
    match method:
        case "postgres":
            return tuple(map(_postgres_load, parts))
        case "mysql":
            client = _mysql("", f"--max-allowed-packet={MAX_PACKET}")
            argv = ("sh", "-c", _AROUND_INPUT, "sh", KEEP_HEALTH_CHECK, _AFTER_MYSQL.format(password=password), *client)
            allow_packets = Load(None, _mysql("", "--execute", f"set global max_allowed_packet = {MAX_PACKET}"))
            return (allow_packets, *(Load(part, argv) for part in parts))
        case "mongodb":  # without the users: mongorestore loads them before the indexes, which ends its own login
            return tuple(Load(part, with_mongodb(*_MONGORESTORE, "--nsExclude=admin.*")) for part in parts)
        case _:
            return ()


def last_commands(method: BackupMethod, parts: Iterable[DataPart], password: str = "") -> tuple[Load, ...]:
    """Return the commands that leave a checked server with the accounts of the backup."""
    match method:
        case "postgres":
            return tuple(Load(part, _psql("-f", "-"), may_fail=True) for part in parts if part.file == GLOBALS)
        case "mysql":
            return (Load(None, _mysql("", "--execute", f"drop user {CHECKER}@localhost", password=password)),)
        case "mongodb":
            return tuple(Load(part, with_mongodb(*_MONGORESTORE, "--nsInclude=admin.*")) for part in parts)
        case _:
            return ()


def load_table(database: str, table: str) -> tuple[tuple[str, ...], Load, tuple[str, ...]]:
    """Return the commands that create the database `DATABASE_restored`, load one table of a dump into it, and print its
    kind and rows. `table`: may start with a schema and a dot; a name with a dot is in double quotes."""
    (schema, name), new, quoted = _split_table(table), f"{database}_restored", _quote_table(table)
    prepare = f"create schema if not exists {_identifier(schema)}" if schema else "select 1"
    words = ("psql", "--no-psqlrc", "-qAt", "-v", "ON_ERROR_STOP=1")
    # The database may exist from an earlier restore
    script = 'psql --no-psqlrc -q -d postgres -c "$1" 2>/dev/null; shift; exec "$@"'
    make = f"create database {_identifier(new)}"
    create = _postgres("sh", "-c", script, "sh", make, *words, "-d", connection_of(new), "-c", prepare)
    only = ("--schema", schema) if schema else ()
    load = _postgres("pg_restore", "--clean", "--if-exists", "-d", connection_of(new), *only, "--table", name)
    kind = f"select relkind from pg_class where oid = {_table_oid(table)}"  # noqa: S608 - quoted
    count = _postgres(*words, "-d", connection_of(new), "-c", f"select ({kind}), count(*) from {quoted}")  # noqa: S608
    return create, Load(DataPart(name=database, file=""), load), count


def describe_table(database: str, table: str) -> tuple[str, ...]:
    """Return the command that prints the quoted name of a table in `DATABASE_restored`, the list of the columns that
    take values, and the session's user, with NULs between them."""
    query = f"""select format('%I.%I', nspname, relname), (select string_agg(quote_ident(attname), ', ' order by attnum)
    from pg_attribute a where attrelid = c.oid and attnum > 0 and not attisdropped
    and coalesce(to_json(a)->>'attgenerated', '') = ''), current_user
    from pg_class c join pg_namespace n on n.oid = relnamespace where c.oid = {_table_oid(table)}"""  # noqa: S608
    return _postgres("psql", "--no-psqlrc", "-qAtz", "-d", connection_of(f"{database}_restored"), "-c", query)


def load_types(database: str) -> tuple[str, ...]:
    """Return the command that loads the types and functions of a dump, which columns may need, into the database
    `DATABASE_restored`. It fails for those that exist."""
    return _postgres("sh", "-c", _LOAD_TYPES, "sh", connection_of(f"{database}_restored"))


def ready_command(method: BackupMethod) -> tuple[str, ...]:
    """Return the command that exits with 0 once the server accepts connections.

    The official images first start a temporary server, which listens only on a unix socket, or for MongoDB on the
    loopback address.
    """
    match method:
        case "postgres":
            return _postgres("pg_isready", "-q", "-h", "127.0.0.1")
        case "mysql":
            return _mysql("-admin", "ping", "--silent", "--host=127.0.0.1")
        case _:
            return ("bash", "-c", _MONGODB_READY)


def count_tables(database: str) -> tuple[str, ...]:
    """Return the command that prints the number of tables in a PostgreSQL database."""
    return _postgres("psql", "--no-psqlrc", "-qAt", "-d", connection_of(database), "-c", _COUNT_TABLES)


def count_rows(method: BackupMethod, part: DataPart, password: str = "") -> tuple[str, ...]:
    """Return the command that prints the numbers of tables and rows that were loaded from a part; empty: there is
    none."""
    if method == "postgres" and part.file != GLOBALS:
        return _postgres("psql", "--no-psqlrc", "-qAt", "-d", connection_of(part.name), "-c", COUNT_POSTGRES)
    options = ("--default-character-set=utf8mb4", "--skip-column-names", "--batch")  # names of tables in any script
    return _mysql("", *options, "--execute", COUNT_MYSQL, password=password) if method == "mysql" else ()


def describe_size(tables: int, rows: int) -> str:
    """Return the result of `count_rows` for users."""
    return f"{_count(tables, 'table')}, {_count(rows, 'row')}"


def _count(number: int, noun: str) -> str:
    return f"{number} {noun}" if number == 1 else f"{number} {noun}s"


def check_files(method: BackupMethod) -> tuple[str, ...]:
    """Return the command that checks the structure of all tables and indexes; empty: there is none."""
    return _postgres("pg_amcheck", "--all", "--install-missing") if method == "postgres" else ()


def update_statistics(method: BackupMethod) -> tuple[str, ...]:
    """Return the command that computes the query planner's statistics, which no dump contains; empty: there is none."""
    return _postgres("vacuumdb", "--all", "--analyze-only", "--quiet") if method == "postgres" else ()


def user_query(method: BackupMethod, query: str, password: str = "") -> tuple[str, ...]:
    """Return the command that runs the user's query in the application's database."""
    if method == "mysql":
        argv = _mysql_query(query, password)
        return (*argv[:2], argv[2].replace('"$@"', '"$@" "${MARIADB_DATABASE:-$MYSQL_DATABASE}"'), *argv[3:])
    if method == "mongodb":
        return ("sh", "-c", MONGODB_PROMPT, "sh", "--eval", query)
    argv = _postgres("psql", "--no-psqlrc", "-qAt", "-v", "ON_ERROR_STOP=1", "-c", query)
    return (*argv[:2], argv[2].replace('exec "$@"', f'{OWN_DATABASE}exec "$@"'), *argv[3:])


def _postgres_dumps(databases: Iterable[str]) -> tuple[Dump, ...]:
    dumps = [Dump(DataPart(name="roles", file=GLOBALS), _postgres("pg_dumpall", "--globals-only", LOCK_WAIT))]
    for number, database in enumerate(databases, start=1):
        # Not compressed, so that restic can deduplicate
        command = _postgres("pg_dump", "-Fc", "-Z0", LOCK_WAIT, "--dbname", connection_of(database))
        safe_name = "".join(character if character.isalnum() else "-" for character in database)[:80]
        dumps.append(Dump(DataPart(name=database, file=f"{number}-{safe_name}.dump"), command))
    return tuple(dumps)


def _postgres_load(part: DataPart) -> Load:
    if part.file == GLOBALS:  # creating the role that the new server already has fails
        return Load(part, ("sh", "-c", _LOAD_ROLES), may_fail=True)
    other = "template1" if part.name == "postgres" else "postgres"  # no server drops a database that is connected
    argv = _postgres("pg_restore", "--clean", "--if-exists", "--create", "-d", other)
    return Load(part, argv, fallback=_postgres("sh", "-c", _LOAD_WITH_SEARCH_PATH, "sh", other))


def _split_table(table: str) -> tuple[str, ...]:
    parts = _TABLE.fullmatch(table)
    return tuple(map(_unquoted, parts.groups("") if parts else ("", table)))


def _quote_table(table: str) -> str:
    return ".".join(_identifier(part) for part in _split_table(table) if part)


def _table_oid(table: str) -> str:
    return "E'" + _quote_table(table).replace("\\", "\\\\").replace("'", "''") + "'::regclass"


def _identifier(name: str) -> str:
    """Return a quoted identifier of SQL."""
    return '"' + name.replace('"', '""') + '"'


def _unquoted(name: str) -> str:
    return name[1:-1].replace('""', '"') if _QUOTED.fullmatch(name) else name


def _postgres(*argv: str) -> tuple[str, ...]:
    return ("sh", "-c", _POSTGRES, "sh", *argv)


def _psql(*argv: str) -> tuple[str, ...]:
    return _postgres("psql", "--no-psqlrc", "-q", "-d", "postgres", *argv)


def _mysql(tool: str, *argv: str, password: str = "") -> tuple[str, ...]:
    """`tool`: the end of a program's name, such as `-admin`. With a `password`, CHECKER logs in, else root."""
    return ("sh", "-c", _MYSQL, "sh", tool, password, *argv)


def _mysql_query(query: str, password: str) -> tuple[str, ...]:
    return _mysql("", "--skip-column-names", "--batch", "--execute", query, password=password)


def with_mongodb(*argv: str) -> tuple[str, ...]:
    """Return the command that runs a tool of MongoDB as the root user."""
    return ("sh", "-c", _MONGODB, "sh", *argv)
