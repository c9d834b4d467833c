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

# The superuser of data whose app has an owner role (databases/owner_role.py). Such data has a file of this name.
ADMIN = "zlayer_admin"
NEW_DATA_MARK = "# zlayer removes this line when the app has its own role"  # in postgresql.conf

# The running server has written its port into the fourth line of postmaster.pid
POSTGRES_APP_LOGIN = f"""\
{SETTING}{POSTGRES_TOOLS}PGUSER=${{PGUSER:-$(setting POSTGRES_USER)}}
PGUSER=${{PGUSER:-$(cat "$DB_USERNAME_FILE" 2>/dev/null)}}  # Immich
PGPASSWORD=${{PGPASSWORD:-$(setting POSTGRES_PASSWORD)}}
PGPORT=${{PGPORT:-$(sed -n 4p "$PGDATA/postmaster.pid" 2>/dev/null)}}
export PGUSER="${{PGUSER:-postgres}}" PGPASSWORD PGPORT
app_user=$PGUSER
"""

# The same for a superuser. A base backup of new data may lack the file, although its log creates the role.
POSTGRES_LOGIN = f"""\
{POSTGRES_APP_LOGIN}if [ -e "$PGDATA/{ADMIN}" ] || {{ grep -qsx '{NEW_DATA_MARK}' "$PGDATA/postgresql.conf" &&
    psql -Xw -U {ADMIN} -d postgres -c ''; }} </dev/null >/dev/null 2>&1; then PGUSER={ADMIN}; fi
"""

# `ask ARGUMENTS` runs psql in $ask_database up to its first error, also while the app holds every connection. An app
# that is a superuser takes the reserved ones, too. But a replication connection counts against max_wal_senders, and
# accepts SQL. In every language, psql exits with 2 and starts with "psql: " if it could not connect, and read no input.
POSTGRES_ASK = """\
ask_database=postgres
ask_once() { PGDATABASE=$ask_database psql -XqAtw -v ON_ERROR_STOP=1 "$@"; }
ask() {
    ask_code=0
    { ask_error=$(ask_once "$@" 2>&1 >&3) || ask_code=$?; } 3>&1
    case $ask_code$ask_error in
    "2psql: "*)
        ask_once -d replication=database "$@" && return
        ask_code=$?
        [ $ask_code = 2 ] || return $ask_code ;;
    esac
    [ -z "$ask_error" ] || printf '%s\\n' "$ask_error" >&2
    return $ask_code
}
"""

# POSTGRES_LOGIN and POSTGRES_ASK, but PGUSER becomes a superuser that the data has, whatever the variables name. The
# socket needs no password by default, and global/1260 is the table of roles. `admin` is empty if none can log in.
POSTGRES_ADMIN = f"""\
{POSTGRES_LOGIN}{POSTGRES_ASK}admin=
is_admin() {{ [ "$(ask -U "$1" -c 'show is_superuser' 2>/dev/null)" = on ] && admin=$1; }}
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
