"""Decides who owns the objects of a loaded PostgreSQL dump, and finds the roles that its row security restricts. Pure.

A dump names roles without their rights. A role that neither the server nor the dump defines becomes a *placeholder*: it
cannot log in, and it is a superuser while the temporary server loads the dump. Afterwards the application's user gets
its objects, because views, triggers and routines run with their owner's rights. A comment marks placeholders, so that a
second load treats them like the first.
"""
# ruff: noqa: S608 - the statements consist of constants

from collections.abc import Sequence

from zlayer.model.databases.owner_role import ADMIN_ROUTINES, RENAME_IN_POLICIES
from zlayer.node.agent.data.client_commands_core import with_postgres
from zlayer.node.agent.data.foreign_load_core import PSQL, WRITING, run_in_database

_MARK = "'named by a dump of zlayer db load'"
_PLACEHOLDERS = f"""(select oid, rolname, rolsuper from pg_roles
where not rolcanlogin and shobj_description(oid, 'pg_authid') = {_MARK})"""
_LOADING = f"(select oid from {_PLACEHOLDERS} p where rolsuper)"
# An option reaches the server as text, also with quotes in it
_FOR_EACH_ROLE = (
    f'{WRITING}sql=$1; shift; for role; do printf %s "$sql" | {PSQL} -d postgres -v role="$role" || exit; done'
)
_IF_MISSING = "where not exists (select from pg_roles where rolname = :'role') \\gexec\n"
_CREATE_DEFINED = f"select format('create role %I', :'role') {_IF_MISSING}"
# A placeholder that has got members is in use, like one that has got a login
_CREATE_PLACEHOLDER = f"""\
select format('create role %1$I; comment on role %1$I is %2$L', :'role', {_MARK}) {_IF_MISSING}\
select format('alter role %I superuser', rolname) from {_PLACEHOLDERS} p
where rolname = :'role' and oid not in (select roleid from pg_auth_members) \\gexec
"""
# An owner role also gets the objects of superusers that the dump has created, who lose nothing by that
_YIELDING = f"""(select oid from {_LOADING} l union select oid from pg_roles
where current_user <> :'user' and rolsuper and oid >= 16384 and rolname <> :'user')"""
_SECURED = """(select oid, relowner, relacl, relforcerowsecurity from pg_class
where relrowsecurity and oid in (select polrelid from pg_policy))"""
# The roles that policies are evidently meant for, the clearest first. Providers also grant rights to administrators,
# which own tables.
_RESTRICTED = f"""(select relowner as role, 2 as rank from {_SECURED} t where relforcerowsecurity
union select unnest(polroles), 1 from pg_policy
union select grantee, 3 from {_SECURED} t, aclexplode(relacl)
    where grantee not in (select relowner from pg_class where relkind in ('r', 'p')))"""
# A restricted role keeps its objects: the views and routines of a superuser would show all rows to every login.
# For the same reason, the superuser does not get the default privileges of an owner whom the policies restrict.
# An owner role is restricted like the former owner of a secured table, so it takes that one's place, also in policies.
# REASSIGN OWNED locks all objects in one transaction, so the numerous kinds go first, one at a time.
_HAND_OVER = f"""\
set session_replication_role = replica; -- disables event triggers
set synchronous_commit = off;
select array(select oid from {_YIELDING} l where oid not in (select role from {_RESTRICTED} r)
    or current_user <> :'user' and oid in (select relowner from {_SECURED} t)) as former \\gset
select format('alter default privileges for role %I %s grant %s on %s to %s', :'user',
    'in schema ' || nullif(defaclnamespace, 0)::regnamespace, privilege_type,
    case defaclobjtype when 'r' then 'tables' when 'S' then 'sequences' else 'functions' end,
    coalesce(nullif(grantee, 0)::regrole::text, 'public'))
from pg_default_acl, aclexplode(defaclacl)
where (defaclrole in {_LOADING} or defaclrole in (select role from {_RESTRICTED} r))
and (defaclrole = any(:'former') or defaclrole not in (select relowner from {_SECURED} t where relforcerowsecurity))
and defaclobjtype in ('r', 'S', 'f') and grantee <> defaclrole
and exists (select from pg_class where relowner = defaclrole and defaclnamespace in (0, relnamespace)) \\gexec
-- Such an owner runs the migrations, which it could do at the source as the owner of the database
select distinct format('grant usage, create on schema %s to %s', relnamespace::regnamespace, relowner::regrole)
from pg_class where relforcerowsecurity and relowner <> all(:'former') \\gexec
-- Only a superuser may own these, or no backup of them could be restored
select format('alter %s %I owner to current_user', kind, name) from (
    select 'event trigger', evtname, evtowner from pg_event_trigger
    union all select 'foreign data wrapper', fdwname, fdwowner from pg_foreign_data_wrapper
    union all select 'subscription', subname, subowner from pg_subscription
        where subdbid = (select oid from pg_database where datname = current_database())
) objects(kind, name, role) where role in {_YIELDING} \\gexec
select format('alter routine %s owner to current_user', oid::regprocedure)
from pg_proc where proowner = any(:'former') and oid in {ADMIN_ROUTINES} \\gexec
select format('alter large object %s owner to %I', oid, :'user')
from pg_largeobject_metadata where lomowner = any(:'former') \\gexec
select format('alter table %s owner to %I', oid::regclass, :'user')
from pg_class where relowner = any(:'former') and relkind in ('r', 'p', 'v', 'm') \\gexec
select format('reassign owned by %s to %I', role::regrole, :'user') from unnest(:'former'::oid[]) role \\gexec
{RENAME_IN_POLICIES}\
-- A role that the server or the dump defines keeps its tables, so an owner role needs to be its member
select format('grant %I to %I', rolname, :'user') from pg_roles
where current_user <> :'user' and oid >= 16384 and not rolsuper
and not pg_has_role(:'user', oid, 'usage') and not pg_has_role(oid, :'user', 'member') and oid in (
    select relowner from pg_class where relkind in ('r', 'p')
    union select datdba from pg_database where datname = current_database()) \\gexec
"""
_DEMOTE = f"select format('alter role %s nosuperuser', oid::regrole) from {_LOADING} l \\gexec"
_DROP_UNUSED = f"""select format('drop role %I', rolname) from {_PLACEHOLDERS} p
where oid not in (select refobjid from pg_shdepend union all select unnest(array[roleid, member]) from pg_auth_members)
\\gexec"""
# An owner sees all rows of a table without FORCE. It only counts if a policy names it and there is no other role.
# A role for staff, whose own policy lifts the others, comes last.
# Nothing is exposed by a table whose policies are forced, and meant for everybody or for the app's owner role.
_ROW_SECURITY = f"""\
with app as (select oid, not (rolsuper or rolbypassrls) as is_owner from pg_roles where rolname = :'user'),
exposed as (select t.oid from {_SECURED} t, app where not (is_owner and relforcerowsecurity)
    or exists (select from pg_policy, unnest(polroles) role
        where polrelid = t.oid and case role when 0 then false else not pg_has_role(app.oid, role, 'usage') end)),
candidates as (
    select rolname, rolcanlogin, min(rank) as rank, exists (select from {_SECURED} t
        where not relforcerowsecurity and pg_has_role(rolname, relowner, 'usage')) as is_exempt,
    exists (select from pg_policy own join pg_policy other using (polrelid)
        where to_regrole(quote_ident(rolname)) = any(own.polroles) and not other.polroles && own.polroles
        and pg_get_expr(own.polqual, polrelid) = 'true' and other.polpermissive and other.polcmd in ('*', 'r')
    ) as is_staff
    from pg_roles left join {_RESTRICTED} r on oid = role
    where (role is not null or rolcanlogin and exists (select from {_SECURED} t
        where has_table_privilege(rolname, t.oid, 'select') and not pg_has_role(rolname, relowner, 'usage')))
    and not (rolsuper or rolbypassrls) and rolname !~ '^pg_' and rolname <> :'user' group by 1, 2),
restricted as (
    select *, row_number() over (order by is_staff, not rolcanlogin, rank, rolname) as place
    from candidates where not is_exempt or rank = 1 and true = all(select is_exempt from candidates))
select json_build_object(
    'user', :'user', 'is_owner', (select is_owner from app),
    'tables', array(select oid::regclass::text from exposed order by 1 limit 100),
    'roles', array(select quote_ident(rolname) from restricted order by place limit 10),
    'empty_groups', array(select quote_ident(rolname) from pg_roles where not rolcanlogin
        and oid in (select unnest(polroles) from pg_policy where not polpermissive)
        and oid not in (select roleid from pg_auth_members) order by 1 limit 10),
    'has_login', exists (select from restricted where rolcanlogin and place = 1))
where exists (select from exposed)"""


def create_roles(roles: Sequence[str], *, is_defined: bool) -> tuple[str, ...]:
    """Return the command that creates the missing roles. `is_defined`: the dump sets their attributes."""
    return with_postgres(_FOR_EACH_ROLE, _CREATE_DEFINED if is_defined else _CREATE_PLACEHOLDER, *roles)


def hand_over_objects(database: str) -> tuple[str, ...]:
    """Return the command that gives the placeholders' objects and default privileges to the application's user."""
    return run_in_database(database, _HAND_OVER)


def demote_placeholders() -> tuple[str, ...]:
    """Return the command after which no placeholder is a superuser."""
    return run_in_database("postgres", _DEMOTE)


def drop_unused_placeholders() -> tuple[str, ...]:
    """Return the command that removes the placeholders that no object, grant or policy names."""
    return run_in_database("postgres", _DROP_UNUSED)


def print_row_security(database: str) -> tuple[str, ...]:
    """Return the command that prints a RowSecurity as JSON, or nothing if the app's user is subject to all policies."""
    return run_in_database(database, _ROW_SECURITY)
