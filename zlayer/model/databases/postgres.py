"""PostgreSQL."""

from zlayer.model.databases.traits import NEW_VALUE, WANTED_VALUE, Account, Traits
from zlayer.model.storage.database_logins import ADMIN, POSTGRES_ADMIN, POSTGRES_APP_LOGIN, POSTGRES_ASK, POSTGRES_LOGIN

# Not by the loopback address, whose clients the image trusts
_LOGIN = f'{POSTGRES_APP_LOGIN}PGPASSWORD=${NEW_VALUE} exec psql --no-psqlrc -w -h "$1" -d postgres -c "select 1"'
# Input for psql, which needs the variables `user` and `wanted`. ADMIN has the app's password, or none.
SET_PASSWORD = f"""\
set log_statement = none; set log_min_duration_statement = -1; set log_min_error_statement = panic;
begin;
alter role :"user" password :'wanted';
select format('alter role {ADMIN} password %L', :'wanted') from pg_authid
where rolname = '{ADMIN}' and rolpassword is not null \\gexec
commit;
"""  # noqa: S608 - only constants
# The socket of PostgreSQL needs no password by default, so its password may be one that no secret has.
_CHANGE = f"""\
{POSTGRES_LOGIN}PGPASSWORD=${NEW_VALUE}
psql --no-psqlrc -w -d postgres -c "select 1" || export PGHOST="$1"
exec psql --no-psqlrc -w -d postgres -v ON_ERROR_STOP=1 -v user="$app_user" <<'end'
\\set wanted `printf %s "${WANTED_VALUE}"`
{SET_PASSWORD}end
"""
# Gives $ROLE the password NEW_VALUE, unless it is the service's own user. Its errors are those of the last login.
SET_CLIENT_PASSWORD = f"""\
{POSTGRES_LOGIN}[ "$ROLE" != "$app_user" ] || exit 0
for _ in 1 2 3 4 5 6 7 8 9 10; do pg_isready -q -h "$1" && break; sleep 2; done
log_in() {{ PGPASSWORD=${NEW_VALUE} psql -Xw -h "$1" -U "$ROLE" -d postgres -c ''; }}
log_in "$1" 2>/dev/null && exit
psql -Xqw -d postgres -v ON_ERROR_STOP=1 -v role="$ROLE" 2>/dev/null <<'end'
set log_statement = none; set log_min_duration_statement = -1; set log_min_error_statement = panic;
\\set wanted `printf %s "${NEW_VALUE}"`
alter role :"role" password :'wanted';
end
log_in "$1"
"""
_NAMES = "user=$(setting POSTGRES_USER); user=${user:-postgres}; name=$(setting POSTGRES_DB)\n"
# For the data of another deployment: adds the user, and renames the application's database if there is only one.
# The user succeeds that deployment's owner role, if it had one.
ADOPT_POSTGRES = f"""\
{POSTGRES_ADMIN}{_NAMES}\
ask -v user="$user" -v name="${{name:-$user}}" <<'end'
set search_path = pg_catalog;
select not exists (select from pg_roles where rolname = :'user') as is_foreign \\gset
\\if :is_foreign
begin;
create role :"user" login;
select case current_user when '{ADMIN}' then format('alter role %I createdb createrole', :'user')
    else format('alter role %I superuser', :'user') end \\gexec
select distinct format('grant %I to %I', rolname, :'user') from pg_database join pg_roles on pg_roles.oid = datdba
where current_user = '{ADMIN}' and not rolsuper \\gexec
select format('alter database %I rename to %I', min(datname::text), :'name') from pg_database
where not datistemplate and datname <> 'postgres'
having count(*) = 1 and :'name' not in (select datname from pg_database) \\gexec
commit;
\\echo adopted
\\endif
end
"""  # noqa: S608 - only constants
_SORT_ORDER = "select concat_ws(' ', datcollate, to_jsonb(d)->>'datcollversion') from pg_database d where oid = 1"

TRAITS = Traits(
    product="PostgreSQL",
    port=5432,
    images={
        **dict.fromkeys(("postgres", "postgresql", "postgis", "pgvector", "timescaledb"), ""),
        "timescaledb-ha": "/home/postgres/pgdata/data",
    },
    folder="/var/lib/postgresql",
    owns_folder=True,
    marker="PG_VERSION",
    user_variable="POSTGRES_USER",
    database_variable="POSTGRES_DB",
    accounts={"POSTGRES_PASSWORD": Account(_LOGIN, _CHANGE, "psql -U USER postgres", "\\password", "postgres")},
    describe=f'{POSTGRES_LOGIN}{POSTGRES_ASK}postgres -V && {{ ask -c "{_SORT_ORDER}" || :; }}',
    log_in=f"""{POSTGRES_APP_LOGIN}{_NAMES}\
PGPASSWORD=$TESTED_PASSWORD PGDATABASE=${{name:-$user}} exec psql -Xw -h "$1" -U "$user" -c 'select 1'""",
    list_names=f"""{POSTGRES_ADMIN}ask -c "select 'user ' || rolname from pg_roles
where rolcanlogin union all select 'database ' || datname from pg_database where not datistemplate" """,  # noqa: S608
)
