"""The commands that copy all databases from one PostgreSQL server to another with a newer major version. Pure.

Each command runs in the container of its server, with the tools of that version. Queries return JSON, because names may
contain any character.
"""

import re
from collections.abc import Mapping

import msgspec

from zlayer.model.storage.database_logins import POSTGRES_LOGIN

# The user's own defaults, for a role or a database, must not end or refuse these commands
_SESSION = (
    "-c statement_timeout=0 -c lock_timeout=0 -c idle_in_transaction_session_timeout=0 -c role=none "
    "-c default_transaction_read_only=off -c search_path=pg_catalog"
)
_SCRIPT = f"""{POSTGRES_LOGIN}unset PGDATABASE
export PGOPTIONS="{_SESSION} $1" PGCLIENTENCODING="$2"
[ -n "$2" ] || unset PGCLIENTENCODING
shift 2
exec "$@"
"""
_LOADING = "-c maintenance_work_mem=128MB -c array_nulls=on"
_LOCK_WAIT = "--lock-wait-timeout=30s"  # the trial reads the running server, where a migration may lock a table

_DESCRIBE = """\
select json_build_object(
'major', current_setting('server_version_num')::int / 10000,
'login', quote_ident(current_user),
'databases', array(select datname from pg_database where datallowconn and datname <> 'template0' order by 1),
'closed', array(select datname from pg_database where not datallowconn and datname !~ '^template[01]$'),
'tablespaces', array(select spcname from pg_tablespace where spcname !~ '^pg_'),
'prepared', array(select gid from pg_prepared_xacts),
'written', array(select distinct lower(name) from pg_file_settings where name !~ '[.]'),
'known', array(select lower(name) from pg_settings))"""
# Tables of extensions are left out: another version of an extension may come with other rows
_COUNT = """\
select json_object_agg(name, (xpath('/row/n/text()',
  query_to_xml('select count(*) as n from only ' || name, false, true, '')))[1]::text::bigint)
from (select format('%I.%I', nspname, relname) as name from pg_class c join pg_namespace n on n.oid = relnamespace
  where relkind = 'r' and nspname <> 'information_schema' and nspname !~ '^pg_' and not exists
    (select 1 from pg_depend where classid = 'pg_class'::regclass and objid = c.oid and deptype = 'e')
  union all select 'pg_catalog.pg_largeobject_metadata') as tables"""
LARGE_OBJECTS = "pg_catalog.pg_largeobject_metadata"
# Removes what the image's first start, or a trial, has created
EMPTY_SERVER = """\
update pg_database set datistemplate = false where datname <> 'template0';
select format('drop database %I', datname) from pg_database where datname not in ('template0', 'postgres') \\gexec
create database template1 template template0 is_template true;
\\connect template1
drop database postgres;
create database postgres template template0;
select format('drop owned by %I', rolname), format('drop role %I', rolname) from pg_roles
  where rolname !~ '^pg_' and rolname <> current_user \\gexec
"""
# pg_restore empties the search path, so it cannot run a function that names a table without its schema
_WITH_SEARCH_PATH = """\
{ pg_restore --clean --if-exists --create -f - || kill $$; } |
LC_ALL=C sed "1,/^COPY /s/^SELECT pg_catalog.set_config('search_path', '', false);\\$/SET search_path = public;/" |
psql --no-psqlrc -qw -v ON_ERROR_STOP=1 -d "$1" >/dev/null
"""
_RESTRICT = re.compile(rb"^\\(un)?restrict \w+\n", re.MULTILINE)  # earlier minor versions of psql do not know it
_GRANTOR = re.compile(rb"^(GRANT .*) GRANTED BY .*;$", re.MULTILINE)


class ServerFacts(msgspec.Struct, frozen=True):
    """What `describe_server` prints."""

    major: int
    login: str  # as an identifier of SQL
    databases: tuple[str, ...]
    closed: tuple[str, ...]  # databases that allow no connections
    tablespaces: tuple[str, ...]
    prepared: tuple[str, ...]  # transactions that wait for their second phase
    written: tuple[str, ...]  # settings in the configuration files, except those of extensions
    known: frozenset[str]  # all settings of this version


def describe_server() -> tuple[str, ...]:
    """Return the command that prints the ServerFacts."""
    return _query("postgres", _DESCRIBE)


def find_obstacle(old: ServerFacts, new: ServerFacts, *, is_trial: bool) -> tuple[str, str] | None:
    """Return what a dump would lose or the new server would refuse, and how to fix that; None: nothing."""
    if old.closed:
        return f"the database {old.closed[0]} allows no connections", "allow them, or drop the database"
    if old.tablespaces:
        return f"it has the tablespace {old.tablespaces[0]}", "move its tables to pg_default, and drop it"
    if old.prepared and not is_trial:
        return f"the prepared transaction {old.prepared[0]} is open", "commit it, or roll it back"
    if removed := [name for name in old.written if name in old.known and name not in new.known]:
        return (
            f"PostgreSQL {new.major} no longer has the setting {', '.join(removed)}",
            "remove it from postgresql.conf, or by ALTER SYSTEM RESET",
        )
    if old.login != new.login:
        return f"POSTGRES_USER changes from {old.login} to {new.login}", "keep the name until the upgrade is done"
    return None


def dump_roles() -> tuple[str, ...]:
    """Return the command that prints all roles, with their passwords, as SQL."""
    return _command("pg_dumpall", "-w", "--roles-only")


def adapt_roles(dump: bytes, old: ServerFacts) -> bytes:
    """Return the output of `dump_roles` for a server that has only the login's role."""
    dump = _RESTRICT.sub(b"", dump).replace(f"\nCREATE ROLE {old.login};\n".encode(), b"\n", 1)
    # From 16 on, a grantor must have the ADMIN option, which earlier versions did not demand of superusers
    return _GRANTOR.sub(rb"\1;", dump) if old.major < 16 else dump


def run_script() -> tuple[str, ...]:
    """Return the command that runs the SQL of its input, and stops at the first error."""
    return _command("psql", "--no-psqlrc", "-qw", "-v", "ON_ERROR_STOP=1", "-d", "postgres", "-f", "-")


def dump_database(database: str, *, is_trial: bool) -> tuple[str, ...]:
    """Return the command that prints the dump of a database; for a trial, without rows."""
    only = ("--schema-only", _LOCK_WAIT) if is_trial else ()
    return _command("pg_dump", "-w", "-Fc", "-Z0", *only, "--dbname", _connection(database))


def load_database(database: str, *, has_search_path: bool) -> tuple[str, ...]:
    """Return the command that replaces a database by the dump in its input. `has_search_path`: slower, for functions
    that name objects without their schema."""
    other = "template1" if database == "postgres" else "postgres"  # no server drops a database that is connected
    if has_search_path:
        return _command("sh", "-c", _WITH_SEARCH_PATH, "sh", other, options=_LOADING)
    words = ("-w", "--exit-on-error", "--clean", "--if-exists", "--create", "-d", other)
    return _command("pg_restore", *words, options=_LOADING)


def count_rows(database: str) -> tuple[str, ...]:
    """Return the command that prints the number of rows of each table, as a JSON object."""
    return _query(database, _COUNT)


def find_difference(old: Mapping[str, int], new: Mapping[str, int]) -> str:
    """Return the first table that has another number of rows in the new server; empty: there is none."""
    for table, rows in sorted(old.items()):
        if new.get(table) != rows:
            return f"{table} has {new.get(table, 'no')} rows instead of {rows}"
    return ""


def analyze(database: str) -> tuple[str, ...]:
    """Return the command that collects the planner's statistics, which a dump does not contain."""
    return _query(database, "analyze")


def without_large_objects(counts: Mapping[str, int]) -> list[int]:
    """Return the numbers of rows of the user's tables."""
    return [rows for table, rows in counts.items() if table != LARGE_OBJECTS]


def _query(database: str, query: str) -> tuple[str, ...]:
    return _command("psql", "--no-psqlrc", "-qAtw", "-d", _connection(database), "-c", query, encoding="UTF8")


def _connection(database: str) -> str:
    """Return a connection string: a plain name with `=` in it would be read as one."""
    escaped = database.replace("\\", "\\\\").replace("'", "\\'")
    return f"dbname='{escaped}'"


def _command(*argv: str, options: str = "", encoding: str = "") -> tuple[str, ...]:
    return ("sh", "-c", _SCRIPT, "sh", options, encoding, *argv)
