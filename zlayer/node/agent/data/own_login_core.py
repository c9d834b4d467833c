"""Which commands give a server the login of its own variables, after it has loaded the dump of another service. Pure.

The application's database gets the name that the server's variables have. The other service's user remains, since views
and grants may name it, but can no longer log in.
"""

from collections.abc import Sequence

import msgspec

from zlayer.model.deployment import BackupMethod
from zlayer.model.storage.data import GLOBALS, DataPart, SourceLogin
from zlayer.model.storage.database_logins import MYSQL_SETTING, POSTGRES_LOGIN
from zlayer.node.agent.data.dumps_core import CHECKER, Load, last_commands
from zlayer.node.agent.data.mysql_dump_core import DUMP_MYSQL, MAX_PACKET

# $1, $2: the other service's user and database. The rest: all databases of the dump
_POSTGRES = f"""\
{POSTGRES_LOGIN}set -e
old=$1 from=$2 to=${{PGDATABASE:-$(setting POSTGRES_DB)}} is_dumped=false
to=${{to:-$app_user}}
shift 2
sql() {{
  PGDATABASE=$1 psql --no-psqlrc -q -v ON_ERROR_STOP=1 -v old="$old" -v from="$from" -v to="$to" \\
    -v is_dumped=$is_dumped -v user="$app_user"
}}
for name; do
  [ "$name" != "$to" ] || is_dumped=true
  sql "$name" <<'end'
select format('reassign owned by %I to %I', rolname, :'user') from pg_roles
where rolname = :'old' and rolname <> :'user' \\gexec
select format('alter role %I in database %I set search_path = "$user", %I, public', :'user', current_database(), nspname)
from pg_namespace where nspname = :'old' and nspname <> :'user' \\gexec
end
done
sql template1 <<'end'
select format('alter role %I nologin password null', rolname) from pg_roles
where rolname = :'old' and rolname <> :'user' \\gexec
-- An owner role needs the policies and grants that name its predecessor
select format('grant %I to %I', rolname, :'user') from pg_roles
where rolname = :'old' and not rolsuper and not pg_has_role(:'user', oid, 'usage') \\gexec
end
[ -z "$from" ] || [ "$from" = "$to" ] || sql template1 <<'end'
select case when :is_dumped then format('alter database %I rename to %I', datname, datname || '_of_source')
else format('drop database %I', datname) end from pg_database where datname = :'to' \\gexec
alter database :"from" rename to :"to";
select 'create database postgres template template0'
where not exists (select from pg_database where datname = 'postgres') \\gexec
end
"""  # noqa: S608, E501 - only constants are inserted
# $1, $2: the same. $3: the password of CHECKER, which may change accounts, but grant nothing
_MYSQL = f"""\
{MYSQL_SETTING}{DUMP_MYSQL}set -e
text() {{ printf "'%s'" "$(printf %s "$1" | sed "s/'/''/g")"; }}
name() {{ printf '`%s`' "$(printf %s "$1" | sed 's/`/``/g')"; }}
sql() {{ {{ echo "set sql_mode = 'NO_BACKSLASH_ESCAPES';"; cat; }} | "$client" --user="${{1:-root}}" --binary-mode -N; }}
old=$1 from=$2 user=$(either USER) to=$(either DATABASE) root=${{MYSQL_PWD:-$(either ROOT_PASSWORD)}}
remote="alter user if exists root@'%' identified by $(text "$root")"
[ -n "$root" ] || remote="drop user if exists root@'%'"
export MYSQL_PWD="$3"
sql {CHECKER} <<end
alter user root@localhost identified by $(text "$root"); $remote;
end
export MYSQL_PWD="$root"
if [ -n "$to" ] && [ -n "$from" ] && [ "$from" != "$to" ]; then
  collation=$("$client" --user=root -Ne 'select @@collation_database' "$from")
  printf '%s\\n' "create database if not exists $(name "$to"); alter database $(name "$to") collate $collation;" | sql
  {{ dump_mysql root "$from" || kill $$; }} | "$client" --user=root --max-allowed-packet={MAX_PACKET} "$to"
  printf '%s\\n' "drop database $(name "$from");" | sql
fi
for account in "$old" "$user"; do
  [ -n "$account" ] || continue
  state="account lock"
  [ "$account" != "$user" ] || state="identified by $(text "$(either PASSWORD)")"
  sql <<end
create user if not exists $(text "$account")@'%' $state; alter user $(text "$account")@'%' $state;
end
  [ -z "$to" ] || printf '%s\\n' "grant all on $(name "$to").* to $(text "$account")@'%';" | sql
done
echo "drop user {CHECKER}@localhost;" | sql
"""  # noqa: E501


def own_login_commands(
    method: BackupMethod, parts: Sequence[DataPart], source: SourceLogin, password: str
) -> Sequence[Load]:
    """Return the commands that replace `last_commands` after the dump of another service. `password`: of CHECKER."""
    match method:
        case "postgres":
            names = (part.name for part in parts if part.file != GLOBALS)
            return [Load(None, ("sh", "-c", _POSTGRES, "sh", source.user, source.database, *names))]
        case "mysql":
            return [Load(None, ("sh", "-c", _MYSQL, "sh", source.user, source.database, password))]
        case _:  # MongoDB adds the users of the dump, and keeps those that it has
            return [
                msgspec.structs.replace(load, argv=tuple(word for word in load.argv if word != "--drop"))
                for load in last_commands(method, parts, password)
            ]
