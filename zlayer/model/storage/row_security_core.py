"""Describes the row security of a PostgreSQL dump, which does not restrict the application's user. Pure."""

import shlex

import msgspec

from zlayer.model.storage.database_logins import ADMIN

_NEW_LOGIN = "app_limited"
_SHOWN_TABLES = 3


class RowSecurity(msgspec.Struct, frozen=True, kw_only=True):
    """The tables with policies in the application's database."""

    user: str  # of the service's variables
    is_owner: bool = False  # `user` is no superuser, but the policies are not forced, or are meant for other roles
    tables: tuple[str, ...]
    roles: tuple[str, ...] = ()  # that the policies restrict, quoted for SQL; the app's most likely login first
    has_login: bool = False  # the first of `roles` can log in
    empty_groups: tuple[str, ...] = ()  # roles of restrictive policies without a login or a member, quoted for SQL


def describe_exposure(security: RowSecurity) -> str:
    """Return what an application with the service's own login would see."""
    tables = ", ".join(security.tables[:_SHOWN_TABLES]) + (" and others" if security.tables[_SHOWN_TABLES:] else "")
    why = (
        "is their owner, for whom the policies are not meant"
        if security.is_owner
        else "is a superuser and sees all rows"
    )
    return f"the dump has row security for {tables}, but {security.user} {why}"


def advise_login(security: RowSecurity, name: str) -> str:
    """Return how to get a login that the policies restrict, before or after the load. `name`: DEPLOYMENT/SERVICE."""
    role = security.roles[0] if security.roles else _NEW_LOGIN
    shell = ("zlayer", "db", "shell", name, *(("-U", ADMIN) if security.is_owner else ()))
    groups = ", ".join(one for one in security.empty_groups if one != role)
    lost = groups and f". Restrictive policies apply only to members of {groups}, and a dump has no memberships"
    if security.has_login and groups:
        grant = "; ".join((*map(_create_role, security.empty_groups), f"grant {groups} to {role}"))
        lost += f". If {role} was a member: {shlex.join((*shell, '-c', grant))}"
    if security.has_login:
        return f"let the app connect as {role}, and never by ${{URL:{name.partition('/')[2]}}}{lost}"
    statements = [_create_role(role), f"alter role {role} login"]
    if security.roles:
        remark = f" (or another of {', '.join(security.roles)})" if security.roles[1:] else ""
    else:  # the dump has no owners and grants
        statements.append(f"grant pg_read_all_data, pg_write_all_data to {role}")
        remark = f" (views of {security.user} still show all rows)"
    command = shlex.join((*shell, "-c", "; ".join(statements), "-c", f"\\password {role}"))
    return f"let the app connect as {role}{remark}{lost}. To give that role a login: {command}"


def _create_role(role: str) -> str:
    body = f"begin create role {role}; exception when duplicate_object then end".replace("'", "''")
    return f"do '{body}'" if "$" in body or "'" in body else f"do $${body}$$"
