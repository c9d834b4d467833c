"""Decides which secret `zlayer env set` or `rm` changes for a name, or why it refuses. Pure.

A variable has one source: a name that the file gives never becomes a stored variable, too. For the names that a compose
project inserts, see inserted_changes_core.py.
"""

import difflib
import string
from collections.abc import Sequence

import msgspec

from zlayer.control.secrets.inserted_changes_core import choose_inserted, choose_unrecorded
from zlayer.control.secrets.insertions_core import is_database_setting, is_in_reserve
from zlayer.control.secrets.variable_state_core import SecretChoice, VariableState
from zlayer.control.secrets.variables_core import list_default_services
from zlayer.errors import ConflictError, InvalidError, NotFoundError
from zlayer.model.deployment import Service, env_source
from zlayer.model.previews import PREVIEW
from zlayer.model.security.insertions import list_names
from zlayer.model.security.secrets import EVERYONE, StoredVariable
from zlayer.model.security.variables import VariableOwner


def check_services(state: VariableState, services: Sequence[str]) -> None:
    """Raise NotFoundError for a service that the running deployments lack."""
    known = sorted({service.name for service in state.services})
    if known and (unknown := [name for name in services if name not in known]):
        raise NotFoundError(
            f"{state.owner.grantee} has no service {unknown[0][:100]}",
            why=f"its services: {', '.join(known)}",
            fix="name one of them",
        )


def choose_secret(state: VariableState, name: str, value: str, services: Sequence[str]) -> SecretChoice:
    """Return where the value of a variable is stored. `services`: those that the user has named.

    Raises ConflictError if the file gives the variable, and InvalidError if no service would get it.
    """
    if (inserted := choose_inserted(state, name, value, services)) is not None:
        if inserted.variable is not None or inserted.reserve is not None:
            _check_secret_is_free(state, name)
        return inserted
    owner, former = state.owner, state.find_stored(name)
    wanted = tuple(sorted(set(services))) or (former.services if former is not None else ())
    if not state.specs and former is None:
        _check_without_deployment(state, name)
    reach = former.reach if former is not None and not services else None
    receivers = wanted or (*_list_defaults(state), *(reach.added if reach is not None else ()))
    concerned = (one for one in state.services if one.name in receivers or not (wanted or former))
    if givers := [service for service in concerned if name in service.env]:
        return _choose_file_secret(state, name, givers)
    if former is None and (unrecorded := choose_unrecorded(state, name)) is not None:
        return unrecorded
    _check_secret_is_free(state, name)
    _check_receivers(state, name, receivers)
    dropped = sorted({one.name for one in state.services if name in one.stored_variables and one.name not in receivers})
    warning = f"{name} is removed from {', '.join(dropped)}: a stored variable has one value" if dropped else ""
    if former is None and (similar := _find_similar(state, name)):
        warning = f"{name} is a new variable. Did you mean {similar}?"
    return SecretChoice(
        secret=owner.name_secret(name),
        variable=StoredVariable(
            base=owner.base, environment=owner.environment, name=name, services=wanted, reach=reach
        ),
        warning=warning,
    )


def _find_similar(state: VariableState, name: str) -> str:
    """Return the known name of which this one may be a typing mistake. Numbered names are meant to differ."""
    known = {*state.uses, *(key for service in state.services for key in (*service.env, *service.variables))}
    others = sorted(key for key in known if key.rstrip(string.digits) != name.rstrip(string.digits))
    return "" if name in known else next(iter(difflib.get_close_matches(name, others, n=1, cutoff=0.9)), "")


def _check_secret_is_free(state: VariableState, name: str) -> None:
    owner, secret = state.owner, state.secrets.get(state.owner.name_secret(name))
    if secret is None or owner.owns(secret.variable):
        return
    if secret.variable is not None or secret.may_use != (owner.grantee,):
        why = "the variable's value would be stored under this name"
        raise ConflictError(f"the secret {secret.name} exists already", why=why, fix=f"zlayer secret rm {secret.name}")


def choose_removal(state: VariableState, name: str) -> SecretChoice:
    """Return the stored variable as removed. Its value stays for rollbacks. Raises NotFoundError, ConflictError."""
    stored = state.find_stored(name)
    givers = [service for service in state.services if name in service.env]
    if stored is not None and not is_in_reserve(stored, state.uses):
        warning = f"the file still gives {name} to {_name_all(givers)}" if givers else ""
        if uses := state.uses.get(name):
            warning = f"{name} has the value of the last deploy again in {', '.join(use.words for use in uses)}"
        variable = msgspec.structs.replace(stored, is_set=False)
        return SecretChoice(secret=state.owner.name_secret(name), variable=variable, warning=warning)
    if givers:
        fix = _describe_removal(state.owner, name, givers)
        raise ConflictError(f"{name} is in the file of {state.owner.grantee}", fix=fix)
    if uses := state.uses.get(name):
        raise ConflictError(
            f"the compose project inserts {name} in {uses[0].words}",
            fix=f"to change its value: zlayer env set {state.owner.words} {name}; to remove it, edit the compose file",
        )
    raise NotFoundError(f"{state.owner.grantee} has no variable {name}", fix=f"zlayer env ls {state.owner.words}")


def _check_without_deployment(state: VariableState, name: str) -> None:
    """Raise ConflictError if the file, which would win, may give the name. Environments inherit production's."""
    owner = state.owner
    if state.production is None:
        raise ConflictError(
            f"{owner.base} is not deployed",
            why=f"so it is unknown whether its file gives {name}",
            fix="deploy it first. If the file gives a secret, change that: zlayer secret ls, zlayer secret rotate NAME",
        )
    if givers := [service for service in state.production.services.values() if name in service.env]:
        raise ConflictError(
            f"the file gives {name} to {_name_all(givers)}, and {owner.environment} inherits that line by default",
            why="a variable has one source",
            fix=f"{_describe_removal(owner, name, givers)}; then repeat this command",
        )


def check_environment(state: VariableState, *, is_declared: bool) -> None:
    """Raise NotFoundError for an environment that may be a typing mistake. `is_declared`: the sender's file has it."""
    owner, production = state.owner, state.production
    has_previews = owner.environment == PREVIEW and production is not None and production.previews is not None
    has_variables = any(owner.owns(secret.variable) for secret in state.secrets.values())
    if owner.environment and not (state.specs or is_declared or has_previews or has_variables):
        raise NotFoundError(
            f"{owner.base} has no environment {owner.environment}",
            fix="check the name. Before its first ship, type this in the folder whose zlayer.yaml declares it",
        )


def _list_defaults(state: VariableState) -> tuple[str, ...]:
    return tuple(sorted({name for spec in state.specs for name in list_default_services(spec, state.production, spec)}))


def _check_receivers(state: VariableState, name: str, receivers: Sequence[str]) -> None:
    if state.specs and not receivers:
        similar = _find_similar(state, name)
        question = f"did you mean {similar}? Otherwise " if similar else ""
        raise InvalidError(
            f"no service of {state.owner.grantee} would get {name}",
            why="by default, only services get it that run an image which `zlayer ship` has built",
            fix=f"{question}add --service with one of {_name_all(state.services)}",
        )
    if databases := [one for one in state.services if one.name in receivers and is_database_setting(one, name)]:
        raise InvalidError(
            f"{name} of the database {databases[0].name} must be in the file",
            why="backups and upgrades read it there",
            fix=f"write it below services.{databases[0].name}.env",
        )


def _choose_file_secret(state: VariableState, name: str, givers: Sequence[Service]) -> SecretChoice:
    """Return the secret by which the file gives the variable, if nothing else depends on that secret."""
    sources = {env_source(service.env[name]) for service in givers}
    kind, text = min(sources)
    removal = _describe_removal(state.owner, name, givers)
    secret = state.secrets.get(text) if (kind, len(sources)) == ("secret", 1) else None
    inserted = _list_inserted(state, name, givers)
    if inserted and (secret is None or any(name in service.replaced for service in givers)):
        raise ConflictError(
            f"the file gives {name} to {_name_all(givers)}",
            why=f"the compose project makes it of {', '.join(inserted)}",
            fix=f"zlayer env set {state.owner.words} {inserted[0] if len(inserted) == 1 else 'NAME'}; or {removal}",
        )
    if secret is None:
        others = sorted(set(_list_defaults(state)) - {service.name for service in givers})
        narrower = f"; to give it only to other services: --service {others[0]}" if others else ""
        is_unrecorded = any(one.compose_file and one.insertions is None for one in state.origins.values())
        ship = f"if the compose file has ${{{name}}} there, type zlayer ship once, and repeat this command. Otherwise "
        raise ConflictError(
            f"the file gives {name} to {_name_all(givers)}",
            why="a variable has one source",
            fix=f"{ship if is_unrecorded else ''}change its value there; or {removal}, and then repeat this command"
            f"{narrower}",
        )
    if secret.may_use != (state.owner.grantee,):
        users = ", ".join("all deployments" if user == EVERYONE else user for user in secret.may_use)
        raise ConflictError(
            f"{name} is the secret {secret.name}, which is not only for {state.owner.grantee}",
            why=f"it is granted to {users}",
            fix=f"for a separate value, {removal}; then repeat this command. To change it for {users}: "
            f"zlayer secret rotate {secret.name}",
        )
    further = [one for one in state.services if secret.name in one.secret_places and one not in givers]
    warning = f"{name} is the secret {secret.name}, which changes for {_name_all(further)}, too" if further else ""
    return SecretChoice(secret=secret.name, warning=warning)


def _list_inserted(state: VariableState, key: str, givers: Sequence[Service]) -> list[str]:
    """Return the names that a compose project inserts into a variable of these services."""
    uses = (use for found in state.uses.values() for use in found if use.key == key and use.service in givers)
    return list(dict.fromkeys(name for use in uses for name in list_names(use.parts)))


def _describe_removal(owner: VariableOwner, name: str, givers: Sequence[Service]) -> str:
    """Return the edit after which the file no longer gives the variable. That of an environment leaves production's
    line alone."""
    names = sorted({service.name for service in givers})
    if owner.environment:
        services = ", ".join(f"{service}: {{env: {{{name}: null}}}}" for service in names)
        ship = "--preview" if owner.environment == PREVIEW else f"--env {owner.environment}"
        return f"write `services: {{{services}}}` below environments.{owner.environment}, and type zlayer ship {ship}"
    if givers[0].like_docker:
        return f"delete {name} in the compose file or its env_file, and type zlayer ship"
    return f"delete services.{names[0]}.env.{name} in the deployment file, and ship or deploy it"


def _name_all(services: Sequence[Service]) -> str:
    return ", ".join(sorted({service.name for service in services}))
