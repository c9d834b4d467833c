"""Which commands load a user's dump into a new server, and bring over what else the present server has. Pure."""

import json
import re
from collections.abc import Sequence

from zlayer.model.storage.data import DataPart
from zlayer.model.storage.database_logins import connection_of
from zlayer.model.storage.dump_formats_core import DumpFormat
from zlayer.model.storage.written_data import Engine
from zlayer.node.agent.data.client_commands_core import (
    MYSQL_DUMP,
    NEEDS_DATABASE,
    REDIS_FILE,
    open_prompt,
    with_mysql,
    with_postgres,
)
from zlayer.node.agent.data.dumps_core import (
    COUNT_MYSQL,
    COUNT_POSTGRES,
    KEEP_HEALTH_CHECK,
    REDIS_LOGIN,
    RETURN_HEALTH_CHECK,
    Dump,
    Load,
    dump_commands,
    last_commands,
    load_commands,
    redis_script,
    with_mongodb,
)
from zlayer.node.agent.data.mysql_dump_core import MAX_PACKET

PSQL = 'psql -XqAtw -v ON_ERROR_STOP=1 -v app="$PGDATABASE" -v user="$app_user"'
# The image's scripts may have created tables and further databases
_EMPTY_POSTGRES = f"""exec {PSQL} -d template1 <<'end'
select format('drop database %I', datname) from pg_database where not datistemplate \\gexec
select distinct format('create database %I template template0', name)
from unnest(array[:'app', 'postgres']) name \\gexec
end
"""  # noqa: S608 - only constants
_RENAME_POSTGRES = f"""exec {PSQL} -d template1 -v loaded="$1" <<'end'
drop database :"app";
alter database :"loaded" rename to :"app";
select 'create database postgres template template0'
where not exists (select from pg_database where datname = 'postgres') \\gexec
end
"""  # noqa: S608
_MYSQL = f'"$client" --user="$user" --binary-mode --default-character-set=utf8mb4 --max-allowed-packet={MAX_PACKET}'
_IF_ROOT = '[ "$user" = root ] || exit 0\n'  # without its password, nobody has created further accounts
_QUOTED_DATABASE = """name=$(printf '`%s`' "$(printf %s "$database" | sed 's/`/``/g')")\n"""
_EMPTY_MYSQL = f"""{NEEDS_DATABASE}{_QUOTED_DATABASE}\
[ "$user" != root ] || {_MYSQL} -e 'set global max_allowed_packet = {MAX_PACKET}' || exit
exec {_MYSQL} -e "drop database if exists $name; create database $name"
"""
_OTHER_MYSQL = """select schema_name from information_schema.schemata
where schema_name not in ('mysql', 'sys', 'information_schema', 'performance_schema', database())"""
_MONGODB_NAMES = "db.getMongo().getDBNames().filter(n => !['admin', 'config', 'local'].includes(n)).join('\\n')"
# The server must not write its own, empty data over the file
_LOAD_RDB = f"""\
{REDIS_LOGIN}{REDIS_FILE}"$cli" config set save '' >/dev/null; "$cli" config set appendonly no >/dev/null
logs=$(read_config appenddirname) log=$(read_config appendfilename)
rm -rf "./${{logs:-appendonlydir}}" "./${{log:-appendonly.aof}}"
cat >"./$file" && chown "$(stat -c %u:%g .)" "./$file" || exit
checked=$("$(command -v redis-check-rdb || echo valkey-check-rdb)" "./$file") || {{ echo "$checked" >&2; exit 1; }}
echo "$checked" >&2
"""
ARCHIVE_AS_SQL = with_postgres("exec pg_restore -f -")
# An archive has the settings of its database, and pg_restore prints them only with the statement that creates it
ARCHIVE_DEFINITIONS = with_postgres("exec pg_restore --create --schema-only -f -")
ARCHIVE_HEAD_BYTES = 8 << 20  # the table of contents, which has all definitions, comes first
_SETTING = re.compile(r"""^ALTER DATABASE (?:"(?:[^"\n]|"")+"|\S+) (SET .*;)$""", re.MULTILINE)
_PRINT_SETTINGS = """\
select format('insert into pg_db_role_setting select d.oid, r.oid, %L from pg_database d,
    (select oid from pg_roles where rolname = %L union all select 0 where %L) r
    where datname = current_database()
    and not exists (select from pg_db_role_setting where (setdatabase, setrole) = (d.oid, r.oid));',
    setconfig, rolname, setrole = 0)
from pg_db_role_setting left join pg_roles on pg_roles.oid = setrole
where setdatabase = (select oid from pg_database where datname = current_database())"""
WRITING = """\
export PGOPTIONS='-c default_transaction_read_only=off -c role=none -c statement_timeout=0' PGCLIENTENCODING=UTF8
"""
_NOT_OF_EXTENSIONS = (
    "and pg_class.oid not in (select objid from pg_depend where classid = 'pg_class'::regclass and deptype = 'e')"
)
LOCKED = "locked"
LOCK_WAIT_S = 30
_LOCK_MYSQL = f"""set lock_wait_timeout = {LOCK_WAIT_S}, wait_timeout = 86400;
flush tables with read lock;
select '{LOCKED}';
"""
# Writers take their locks in another order. An attempt gives up before a writer's check for deadlocks, which comes
# after a second. The catalogs stand for new tables and for large objects.
_LOCK_POSTGRES = f"""\
select set_config(name, '0', false) from pg_settings where name ~ 'transaction_(session_)?timeout';
begin;
set lock_timeout = '500ms';
do $$ begin loop
    begin
        execute (select format('lock %s in share mode', string_agg(oid::regclass::text, ', ' order by random()))
            from pg_class where relkind = 'r' and relpersistence <> 't'
            and (oid >= 16384 or relname in ('pg_attribute', 'pg_largeobject', 'pg_largeobject_metadata')));
        return;
    exception when lock_not_available or deadlock_detected then
        if clock_timestamp() > now() + '{LOCK_WAIT_S}s' then raise; end if;
    end;
end loop; end $$;
select '{LOCKED}';
"""  # noqa: S608


def empty_database(engine: Engine) -> tuple[str, ...]:
    """Return the command that leaves the application's database without tables; empty: none is needed."""
    return {"postgres": with_postgres(_EMPTY_POSTGRES), "mysql": with_mysql(_EMPTY_MYSQL)}.get(engine, ())


def read_dump(engine: Engine, kind: DumpFormat, command: Sequence[str]) -> tuple[str, ...]:
    """Return the command whose input is the dump; for an archive of PostgreSQL, the output of ARCHIVE_AS_SQL."""
    if kind == "rdb":
        return redis_script(_LOAD_RDB, command)
    if kind == "mongorestore":
        return with_mongodb("mongorestore", "--archive", "--drop", "--stopOnError", "--nsExclude=admin.*")
    if engine == "mysql":
        return with_mysql(f'exec {_MYSQL} --comments --database="$database"')
    return with_postgres("LC_ALL=C PGCLIENTENCODING=UTF8 exec psql -Xqw --echo-errors -v VERBOSITY=verbose -f -")


def advise_collation(messages: str) -> str:
    """Return what to do if MySQL or MariaDB has refused a collation of the other product; empty: it has not."""
    found = re.search(r"Unknown collation: '((utf8mb[34])\w*_(0900|uca1400)_\w+)'", messages)
    if found is None:
        return ""
    product = "MySQL 8 (`mysql: 8.4`)" if found[3] == "0900" else "MariaDB 11 (`mariadb: 11.4`)"
    similar = f"{found[2]}_{'unicode_520_ci' if found[1].endswith('_ci') else 'bin'}"
    return f"deploy {product}; or accept another sort order: sed s/{found[1]}/{similar}/g FILE | zlayer db load …"


def copy_settings() -> tuple[Dump, Load]:
    """Return the commands that print the settings of PostgreSQL's application database, and that give them to another
    server's, unless its dump had some."""
    part = DataPart(name="the settings", file="")
    printing = with_postgres(f'{WRITING}exec {PSQL} -c "$1"', _PRINT_SETTINGS)
    return Dump(part, printing), Load(part, with_postgres(f"{WRITING}exec {PSQL} -f -"))


def apply_settings(definitions: str) -> tuple[str, ...]:
    """Return the command that gives the application's database the settings in the output of ARCHIVE_DEFINITIONS. One
    that this server does not know is left out."""
    script = "".join(f'alter database :"app" {setting}\n' for setting in _SETTING.findall(definitions))
    return with_postgres(f'{WRITING}printf %s "$1" | {PSQL} -v ON_ERROR_STOP=0 -d postgres -f -', script)


def run_in_database(database: str, statements: str) -> tuple[str, ...]:
    """Return the command that runs a script of psql, whatever settings the dump has given the database."""
    return with_postgres(f'{WRITING}printf %s "$2" | {PSQL} -d "$1" -f -', connection_of(database), statements)


def count_own_rows(database: str) -> tuple[str, ...]:
    """Return the command that prints the numbers of tables and rows in PostgreSQL, without those of extensions."""
    return run_in_database(database, f"{COUNT_POSTGRES} {_NOT_OF_EXTENSIONS}")


def block_writes(engine: Engine, database: str) -> tuple[tuple[str, ...], bytes]:
    """Return a client, and its input after which it prints LOCKED. Writes then wait until the client exits, so a crash
    leaves no lock behind. MySQL's lock covers all databases."""
    if engine == "mysql":
        only_root = f'[ "$user" = root ] || exec echo {LOCKED}\n'  # no other user may take the lock
        return with_mysql(f"{only_root}exec {_MYSQL} -NB --unbuffered"), _LOCK_MYSQL.encode()
    return with_postgres(f'{WRITING}exec {PSQL} -d "$1"', connection_of(database)), _LOCK_POSTGRES.encode()


def rename_to_application(loaded: str) -> tuple[str, ...]:
    """Return the command that makes a database of PostgreSQL the application's."""
    return with_postgres(_RENAME_POSTGRES, loaded)


def count_mysql_rows() -> tuple[str, ...]:
    """Return the command that prints the numbers of tables and rows in the application's database."""
    query = COUNT_MYSQL.replace("table_schema not in", "table_schema = database() and table_schema not in")
    return with_mysql(f'exec {_MYSQL} --database="$database" -NBe "$1"', query)


def list_other_databases(engine: Engine) -> tuple[str, ...]:
    """Return the command that prints a line for each database of MySQL except the application's, or of MongoDB."""
    if engine == "mysql":
        return with_mysql(f'exec {_MYSQL} --database="$database" -NBre "$1"', _OTHER_MYSQL)
    return (*open_prompt(engine, ()), "--eval", f"print({_MONGODB_NAMES})")


def drop_mongodb(name: str) -> tuple[str, ...]:
    """Return the command that removes a database of MongoDB."""
    return (*open_prompt("mongodb", ()), "--eval", f"db.getSiblingDB({json.dumps(name)}).dropDatabase()")


def copy_accounts(engine: Engine, *, is_last: bool) -> tuple[Dump, Load]:
    """Return the commands that print the accounts of a server, and that give them to another one. Until `is_last`,
    PostgreSQL keeps the password of its variables."""
    part = DataPart(name="the accounts", file="")
    if engine == "postgres":
        dump = dump_commands(engine)[0]
        return dump, (last_commands if is_last else load_commands)(engine, [dump.part])[0]
    if engine == "mysql":
        dump_argv = with_mysql(_IF_ROOT + MYSQL_DUMP, "mysql", "--databases")
        script = f'{_IF_ROOT}{{ echo "$1"; cat; echo "$2"; }} | {_MYSQL}'
        return Dump(part, dump_argv), Load(part, with_mysql(script, KEEP_HEALTH_CHECK, RETURN_HEALTH_CHECK))
    return Dump(part, with_mongodb("mongodump", "--archive", "--db=admin")), last_commands(engine, [part])[0]


def copy_database(engine: Engine, name: str) -> tuple[Dump, Load]:
    """Return the commands that print a database, and that load it into another server."""
    if engine == "postgres":
        dump = dump_commands(engine, [name])[1]
        return dump, load_commands(engine, [dump.part])[0]
    part = DataPart(name=name, file="")
    if engine == "mysql":
        dump_argv = with_mysql(MYSQL_DUMP, name, "--add-drop-database", "--databases")
        return Dump(part, dump_argv), Load(part, with_mysql(f"exec {_MYSQL}"))
    load_argv = with_mongodb("mongorestore", "--archive", "--drop", "--stopOnError")
    return Dump(part, with_mongodb("mongodump", "--archive", f"--db={name}")), Load(part, load_argv)
