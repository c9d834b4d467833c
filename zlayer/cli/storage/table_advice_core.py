"""The commands that bring a restored table back into the present database. Pure.

psql must stop at the first error: after one in a COPY, it would run the rows as SQL.
"""

import shlex
from collections.abc import Iterator

from zlayer.model.storage.data import TableRestored, restored_name
from zlayer.model.storage.database_logins import ADMIN, connection_of

_STRICT = ("-1", "-v", "ON_ERROR_STOP=1")


def advise_table(name: str, restored: TableRestored, at: str) -> Iterator[str]:
    """Yield the lines after a restore of a table of the service `name`. `at`: the backup's ID, or the moment."""
    table, columns, copy = restored.sql_name, restored.columns, f"{restored.database}_restored"
    if not table:  # the server is older
        return

    login = ("-U", ADMIN) if restored.has_owner_role else ()

    def shell(database: str, *options: str) -> str:
        return shlex.join(("zlayer", "db", "shell", name, "--", *login, "-d", _connection(database), *options))

    reading = shell(copy, "-c", f"copy {table} ({columns}) to stdout")
    present = f"select {columns} from {table}"  # noqa: S608 - PostgreSQL has quoted the names
    statements = (
        f"create temp table zlayer_rows as {present} limit 0",
        "copy zlayer_rows from stdin",
        f"insert into {table} ({columns}) overriding system value select * from zlayer_rows r where not exists "  # noqa: S608
        f"(select from ({present}) p where row(p.*)::text = row(r.*)::text) on conflict do nothing",
    )
    adding = shell(restored.database, *_STRICT, *(word for statement in statements for word in ("-c", statement)))
    yield f"add its rows to the present table: {reading} | {adding}"
    yield "  that adds the missing rows, and changes none; rows that a cascade has deleted are in other tables"
    deployment, _, service = name.partition("/")
    options = shlex.join((*login, "--strict-names", "--table", table, "-d", _connection(restored.database)))
    script = f'PGUSER="${{PGUSER:-${{POSTGRES_USER:-postgres}}}}" pg_dump {options} || echo "pg_dump has failed;"'
    dumping = shlex.join(("zlayer", "exec", f"{restored_name(deployment)}/{service}", "--", "sh", "-c", script))
    yield (
        f"if it was dropped, take it with its keys from a whole copy: zlayer restore {name} --beside --at {at} && "
        f"{dumping} | {shell(restored.database, *_STRICT, '-f', '-')}"
    )
    quoted = copy.replace('"', '""')
    yield "remove the restored table: " + shell(restored.database, "-c", f'drop database "{quoted}"')


def _connection(database: str) -> str:
    """Return the shortest form that psql takes for this database."""
    return connection_of(database) if "=" in database else database
