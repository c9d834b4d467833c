"""Gives the app of a new database line a role that is no superuser, so that row-level security applies to it. Pure.

The official image makes POSTGRES_USER the superuser that owns the catalogs, and PostgreSQL cannot demote that role. So
it is renamed to ADMIN, and a new *owner role* gets its name, its password and its objects. The definition of the
service does not change: only the data says whether it has an owner role, and so do its copies and dumps.
"""
# ruff: noqa: S608 - the statements consist of constants

import shlex

from zlayer.model.deployment import Service
from zlayer.model.storage.database_logins import ADMIN, NEW_DATA_MARK, POSTGRES_LOGIN

EDITION = 8  # an earlier leader would run its commands as the owner role
STARTING = 71  # an exit code of SET_UP

# `owner_sql DATABASE` runs its input, whatever settings the user has made. `each_database SQL` skips templates.
_SQL = """\
owner_sql() {
    PGDATABASE=$1 PGCLIENTENCODING=UTF8 PGOPTIONS='-c role=none -c search_path=pg_catalog -c statement_timeout=0
        -c default_transaction_read_only=off' psql -XqAtw -v ON_ERROR_STOP=1 -v user="$app_user"
}
each_database() {
    names=$(echo 'select datname from pg_database where datallowconn and not datistemplate' | owner_sql postgres) &&
    printf '%s\\n' "$names" | while IFS= read -r name; do printf '%s\\n' "$1" | owner_sql "$name" || exit; done
}
"""
_ONLY_WITH_OWNER = f'{POSTGRES_LOGIN}[ "$PGUSER" != "$app_user" ] || exit 0\n{_SQL}'
# `add_admin` renames the superuser of a new server, whose OID is 10. ALTER ROLE refuses that for the session's user.
# ADMIN keeps the password only if the socket needs one, so that the app's password does not log in as a superuser.
ADD_ADMIN = f"""\
{_SQL}add_admin() {{
    if [ "$PGUSER" != {ADMIN} ]; then
        kept=rolpassword
        if PGPASSWORD= psql -Xw -d postgres -c '' 2>/dev/null; then kept=null; fi
        owner_sql postgres <<end || return
begin;
update pg_authid set rolname = '{ADMIN}' where oid = 10;
create role :"user" login createdb createrole;
update pg_authid set rolpassword = (select rolpassword from pg_authid where oid = 10) where rolname = :'user';
update pg_authid set rolpassword = $kept where oid = 10;
update pg_db_role_setting set setrole = (select oid from pg_authid where rolname = :'user') where setrole = 10;
commit;
end
        PGUSER={ADMIN}
    fi
    echo "copy (select) to :'file'" | psql -Xqw -d postgres -v ON_ERROR_STOP=1 -v file="$PGDATA/{ADMIN}"
}}
"""

# For the roles in the array :former
RENAME_IN_POLICIES = """\
select format('alter policy %I on %s to %s', polname, polrelid::regclass, (select string_agg(distinct
    case when role = any(:'former') then quote_ident(:'user') else role::regrole::text end, ', ')
    from unnest(polroles) role))
from pg_policy where polroles && :'former' \\gexec
"""
# Providers and images install event triggers that grant rights on new extensions, with helpers in a separate schema
ADMIN_ROUTINES = """(select oid from pg_proc where prosecdef and (oid in (select evtfoid from pg_event_trigger)
    or pronamespace in (select pronamespace from pg_event_trigger join pg_proc p on p.oid = evtfoid
        where pronamespace is distinct from to_regnamespace('public'))))"""
_OWNER_COLUMNS = (
    *("nspowner from pg_namespace", "typowner from pg_type", "collowner from pg_collation"),
    *("conowner from pg_conversion", "oprowner from pg_operator", "opcowner from pg_opclass"),
    *("opfowner from pg_opfamily", "cfgowner from pg_ts_config", "dictowner from pg_ts_dict"),
    *("stxowner from pg_statistic_ext", "srvowner from pg_foreign_server", "pubowner from pg_publication"),
    f"proowner from pg_proc where oid not in {ADMIN_ROUTINES}",
    "relowner from pg_class where relkind in ('r', 'p', 'v', 'm', 'S', 'f')",
)
_OWNED = " union all ".join(f"select tableoid, oid, {column}" for column in _OWNER_COLUMNS)
# No dump has the owner of an extension, and no statement changes it. Before version 15, the same holds for `public`.
_TAKE_EXTENSIONS = """\
select datdba as owner, oid as database, datdba <> 10 as has_owner from pg_database
where datname = current_database() \\gset
\\if :has_owner
with taken as (update pg_extension set extowner = :owner where extowner = 10 and oid >= 16384 returning tableoid, oid)
insert into pg_shdepend select :database, tableoid, oid, 0, 'pg_authid'::regclass, :owner, 'o' from taken;
select format('alter schema public owner to %s', :owner::regrole) from pg_namespace
where nspname = 'public' and nspowner = 10 \\gexec
\\endif
"""
# REASSIGN OWNED refuses the role 10. 16384 is the first OID that initdb has not used. A part of an extension (e) or of
# another object (i) stays with that, and the sequence of a column follows its table.
_HAND_OVER = f"""\
set session_replication_role = replica; -- disables event triggers
select format('alter database %I owner to %I', datname, :'user') from pg_database
where datname = current_database() and datdba = 10 and (datname <> 'postgres' or datname = :'app') \\gexec
select format('alter %s %s owner to %I', case when class = 'pg_proc'::regclass then 'routine'
    when type = 'statistics object' then 'statistics' else type end, identity, :'user')
from ({_OWNED}) objects(class, id, role), pg_identify_object(class, id, 0)
where role = 10 and id >= 16384 and coalesce(schema, name, '') !~ '^pg_(toast_)?temp_' and not exists (
    select from pg_depend where (classid, objid, objsubid) = (class, id, 0) and deptype in ('e', 'i'))
order by type = 'sequence' \\gexec
select format('alter large object %s owner to %I', oid, :'user')
from pg_largeobject_metadata where lomowner = 10 \\gexec
select format('alter default privileges for role %I %s grant %s on %s to %s', :'user',
    'in schema ' || nullif(defaclnamespace, 0)::regnamespace, privilege_type,
    case defaclobjtype when 'r' then 'tables' when 'S' then 'sequences' else 'functions' end,
    coalesce(nullif(grantee, 0)::regrole::text, 'public'))
from pg_default_acl, aclexplode(defaclacl)
where defaclrole = 10 and grantee <> 10 and defaclobjtype in ('r', 'S', 'f') \\gexec
\\set former {{10}}
{RENAME_IN_POLICIES}{_TAKE_EXTENSIONS}"""
# From version 16 on, CREATEROLE covers only the roles for which a role has the admin option
_ADMINISTER_ROLES = """\
select format('grant %I to %I with admin true, inherit false, set false', rolname, :'user') from pg_roles
where current_setting('server_version_num')::int >= 160000 and oid >= 16384 and not (rolsuper or rolreplication)
and not pg_has_role(oid, :'user', 'member')
and oid not in (select roleid from pg_auth_members where member = to_regrole(quote_ident(:'user'))) \\gexec
"""
_KEEP_MEMBERSHIPS = """\
select format('grant %s to %I with admin option', roleid::regrole, :'user') from pg_auth_members where member = 10
\\gexec
"""
_APP = """\\set app `printf %s "$POSTGRES_DB"`\n"""

# Runs before the first client gets a new server, and can be repeated after an interruption. The image's temporary
# server, which runs the init scripts, has no address.
SET_UP = f"""\
grep -qsx '{NEW_DATA_MARK}' "$PGDATA/postgresql.conf" && [ ! -e "$PGDATA/standby.signal" ] || exit 0
{POSTGRES_LOGIN}{ADD_ADMIN}pg_isready -q || exit {STARTING}
set -e
addresses=$(echo 'show listen_addresses' | owner_sql postgres)
[ -n "$addresses" ] || exit {STARTING}
add_admin
each_database {shlex.quote(_APP + _HAND_OVER)}
owner_sql postgres <<'end'
{_KEEP_MEMBERSHIPS}{_ADMINISTER_ROLES}checkpoint;
end
sync "$PGDATA/{ADMIN}" "$PGDATA"
sed -i '/^{NEW_DATA_MARK}$/d' "$PGDATA/postgresql.conf"
sync "$PGDATA/postgresql.conf" "$PGDATA"
"""
# An exempt owner has filled its materialized views with rows that policies hide. A view whose policy needs the app's
# own settings stays unpopulated until the app refreshes it.
_REFRESH_VIEWS = """\
do $$ declare view regclass; begin
    for view in select oid from pg_class where relkind = 'm' and relispopulated
        and exists (select from pg_class where relrowsecurity) order by oid
    loop
        begin execute format('refresh materialized view %s', view);
        exception when others then execute format('refresh materialized view %s with no data', view);
        end;
    end loop;
end $$;
"""
_LIFT = """\
with lifted as (update pg_authid set rolbypassrls = true
    where not rolbypassrls and (rolname = :'user' or rolcanlogin and rolcreatedb and rolcreaterole) returning rolname)
select format('alter role %I nobypassrls;', rolname) from lifted
"""
# Exempts owner roles from row security, and prints the statements that undo this. A dump refreshes materialized views
# as their owner, which fails for a table with forced policies. And a job that masks data must see all rows.
LIFT_OWNERS = ("sh", "-c", f"{_ONLY_WITH_OWNER}owner_sql postgres <<'end'\n{_LIFT}end\n")


def is_postgres_line(service: Service) -> bool:
    """Return whether the service has the fields of `postgres: 17`. Records do not have the line itself."""
    env = service.env
    has_login = {"POSTGRES_USER", "POSTGRES_PASSWORD", "POSTGRES_DB", "PGUSER"} <= env.keys()
    has_fields = service.rtype == "service" and service.shm_size_bytes is not None and not service.like_docker
    return has_login and has_fields and env["PGUSER"] == env["POSTGRES_USER"] != ADMIN


def add_admin() -> tuple[str, ...]:
    """Return the command that prepares a new server for the roles of one that has an owner role."""
    return ("sh", "-c", f"{POSTGRES_LOGIN}{ADD_ADMIN}add_admin")


def restrict_owners(lifted: str, *, is_from_before_16: bool = False) -> tuple[str, ...]:
    """Return the command that undoes LIFT_OWNERS, whose output is `lifted`, and gives the owners their extensions."""
    statements = lifted + "\n" + (_ADMINISTER_ROLES if is_from_before_16 else "")
    script = f'{_ONLY_WITH_OWNER}printf %s "$1" | owner_sql postgres && each_database "$2"'
    return ("sh", "-c", script, "sh", statements, _TAKE_EXTENSIONS + _REFRESH_VIEWS)


def hand_over(database: str) -> tuple[str, ...]:
    """Return the command that gives the owner role, if there is one, what ADMIN has created in a database."""
    return ("sh", "-c", f'{_ONLY_WITH_OWNER}printf %s "$2" | owner_sql "$1"', "sh", database, _APP + _HAND_OVER)
