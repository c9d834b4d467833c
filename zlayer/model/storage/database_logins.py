"""Shell code that finds the login of a database server in its own container, by the variables of the official images.

Variables that the tools read themselves take precedence.
"""

import re
from collections.abc import Sequence

# `setting NAME` prints the variable NAME, or the file that NAME_FILE names
SETTING = """\
setting() { eval "value=\\$$1 file=\\$$1_FILE"; if [ -n "$value" ]; then printf %s "$value"; else cat "$file" 2>/dev/null || :; fi; }
"""  # noqa: E501

# `either NAME` prints the setting MARIADB_NAME, else MYSQL_NAME
MYSQL_SETTING = f"""\
{SETTING}either() {{ found=$(setting "MARIADB_$1"); printf %s "${{found:-$(setting "MYSQL_$1")}}"; }}
client=$(command -v mariadb || echo mysql)
"""

POSTGRES_TOOLS = """\
for folder in /usr/lib/postgresql/*/bin; do newest=$folder:$newest; done  # Debian's tools are not in PATH
PATH=$PATH:$newest
"""

# The running server has written its port into the fourth line of postmaster.pid
POSTGRES_LOGIN = f"""\
{SETTING}{POSTGRES_TOOLS}PGUSER=${{PGUSER:-$(setting POSTGRES_USER)}}
PGUSER=${{PGUSER:-$(cat "$DB_USERNAME_FILE" 2>/dev/null)}}  # Immich
PGPASSWORD=${{PGPASSWORD:-$(setting POSTGRES_PASSWORD)}}
PGPORT=${{PGPORT:-$(sed -n 4p "$PGDATA/postmaster.pid" 2>/dev/null)}}
export PGUSER="${{PGUSER:-postgres}}" PGPASSWORD PGPORT
"""

# Like POSTGRES_LOGIN, but PGUSER becomes a superuser that the data has, whatever the variables name. The socket needs
# no password by default, and global/1260 is the table of roles. `admin` is empty if no superuser can log in.
POSTGRES_ADMIN = f"""\
{POSTGRES_LOGIN}admin=
is_admin() {{ [ "$(psql -XqAtw -U "$1" -d postgres -c 'show is_superuser' 2>/dev/null)" = on ] && admin=$1; }}
roles() {{ tr '\\0' '\\n' <"$PGDATA/global/1260" | LC_ALL=C grep -aE '^[A-Za-z_][A-Za-z0-9_-]+$' | grep -v ^pg_; }}
is_admin "$PGUSER" || for role in $(roles 2>/dev/null | head -n 30); do is_admin "$role" && break; done
PGUSER=${{admin:-$PGUSER}}
"""
_REQUIREPASS = re.compile(r"""--requirepass[ =]+(?:"([^"]*)"|'([^']*)'|([^\s;]+))""")
_VARIABLE = re.compile(r"\$\{?([A-Za-z_]\w*)\}?", re.ASCII)


def connection_of(database: str) -> str:
    """Return a connection string of PostgreSQL: a plain name with `=` in it would be read as one."""
    escaped = database.replace("\\", "\\\\").replace("'", "\\'")
    return f"dbname='{escaped}'"


def read_requirepass(command: Sequence[str]) -> tuple[str, str]:
    """Return the password in the command of a Redis server, or else the variable that a script has in its place."""
    if "--requirepass" in command[:-1]:
        return command[command.index("--requirepass") + 1], ""
    found = _REQUIREPASS.search("\n".join(command))
    password = "".join(found.groups("")) if found else ""
    variable = _VARIABLE.fullmatch(password)
    return ("", variable[1]) if variable else (password, "")
