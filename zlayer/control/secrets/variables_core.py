"""Decides which services get the variables of `zlayer env`, and what a rollback does to them. Pure; sees no values.

Invariant: the current revision has exactly the variables that the records of secrets list as set. A deploy adds them
by `with_variables`, and a rollback changes the records by `restore_variables`.
"""

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

import msgspec

from zlayer.control.secrets.insertions_core import Use, find_rotated, is_in_reserve, list_uses, replace_entry
from zlayer.model.deployment import Deployment, Service, env_source
from zlayer.model.records import RevisionRecord
from zlayer.model.security.insertions import Insertions, Part, Reach, list_sliced
from zlayer.model.security.secrets import SecretRecord, StoredVariable
from zlayer.model.security.variables import VariableOwner, VariableView
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.written_data import find_database
from zlayer.spec import describe_variables
from zlayer.spec.reference import BUILT_REGISTRY

# See `built_image_name`. In a plan before the build, the name has no tag.
_BUILT_IMAGE = re.compile(rf"{re.escape(BUILT_REGISTRY)}/[^/]+/[^/:]+(?::[0-9a-f]{{12}})?")


class Context(NamedTuple):
    """What decides, beside a spec and the secrets, how its services get the stored variables."""

    production: Deployment | None = None  # the deployed spec of `base`
    before: Deployment | None = None  # the deployment's last spec, also from before `zlayer down`
    insertions: Insertions = Insertions()
    overridden: tuple[str, ...] = ()  # see `Deployment`


def list_stored(owner: VariableOwner, secrets: Iterable[SecretRecord]) -> dict[str, StoredVariable]:
    """Return the variables that are set, by name."""
    variables = (secret.variable for secret in secrets if owner.owns(secret.variable))
    by_name = {variable.name: variable for variable in variables if variable is not None and variable.is_set}
    return dict(sorted(by_name.items()))


def list_default_services(spec: Deployment, production: Deployment | None, before: Deployment | None) -> list[str]:
    """Return the services that get a variable unless it names others: those that run the app's own code, or have got a
    variable that way in `before`. The job that masks data for previews is left out, because it must not reach
    production's outside services."""
    policy = spec.previews or (production.previews if production is not None else None)
    masking_job = policy.prepare if policy is not None else ""
    return [
        name
        for name, service in spec.services.items()
        if is_built(service) or (before is not None and _has_default_variable(before, name))
        if name != masking_job and service.static is None and find_database(service) is None
    ]


def is_built(service: Service) -> bool:
    """Return whether `zlayer ship` has built the service's image."""
    return _BUILT_IMAGE.fullmatch(service.image.name) is not None


def _has_default_variable(spec: Deployment, service: str) -> bool:
    names = spec.services[service].stored_variables if service in spec.services else {}
    return any(
        spec.variables.get(name) == () and service not in spec.reaches.get(name, Reach()).added for name in names
    )


def list_receivers(variable: StoredVariable, defaults: Sequence[str]) -> tuple[str, ...]:
    """Return the services that a variable is stored for."""
    return variable.services or (*defaults, *(variable.reach or Reach()).added)


def with_variables(spec: Deployment, secrets: Mapping[str, SecretRecord], context: Context) -> Deployment:
    """Return `spec` with the stored variables. A variable of the file wins, unless it only inserts the stored name.

    Standbys and restored copies keep the variables of the service that they were made from.
    """
    if not treatment_of(spec).has_own_settings:
        return spec
    owner = VariableOwner.of(spec)
    stored = list_stored(owner, secrets.values())
    defaults = list_default_services(spec, context.production, context.before) if stored else []
    uses = list_uses(spec, context.insertions)
    rotated = find_rotated(uses, secrets)
    entries: dict[str, dict[str, Use]] = {}
    for name in uses.keys() & (stored.keys() | rotated.keys()):
        for use in uses[name]:
            entries.setdefault(use.service.name, {})[use.key] = use
    overridden = tuple(name for name in context.overridden if name in stored and name in uses)
    unused = {*overridden, *(name for name, variable in stored.items() if is_in_reserve(variable, uses))}
    services = {}
    for key, service in spec.services.items():
        own = {name: one for name, one in stored.items() if key in list_receivers(one, defaults)}
        inserted = {name for name in own if any(use.service is service for use in uses.get(name, ()))}
        plain = [name for name in own if name not in service.env and _is_plain(own[name], key, inserted)]
        values = {name: owner.name_secret(name) for name in inserted if name not in unused}
        replaced = {
            name: replacement
            for name, use in sorted(entries.get(key, {}).items())
            if (replacement := replace_entry(use, values, rotated, secrets)) is not None
        }
        variables = {name: owner.name_secret(name) for name in plain}
        services[key] = msgspec.structs.replace(service, variables=variables, replaced=replaced)
    return msgspec.structs.replace(
        spec,
        services=services,
        variables={name: variable.services for name, variable in stored.items()},
        reaches={name: variable.reach for name, variable in stored.items() if variable.reach is not None},
        overridden=overridden,
    )


def _is_plain(variable: StoredVariable, service: str, inserted: Collection[str]) -> bool:
    """Return whether a receiver gets the variable under its own name. `inserted`: the names that the service inserts.
    One that no longer inserts the name, as in another kind of project, keeps the value that way."""
    reach = variable.reach or Reach()
    if not reach.inserted_in and service not in reach.added:
        return True
    return variable.name not in inserted and service in (*reach.inserted_in, *reach.added, *variable.services)


def with_rotation(spec: Deployment, secret: str, secrets: Mapping[str, SecretRecord], context: Context) -> Deployment:
    """Return `spec` after an operator has changed one of its secrets. If that is the own secret of an inserted name, it
    is newer than a stored value of the name, and each entry follows it. The versions of other secrets stay."""
    uses = list_uses(spec, context.insertions)
    names = [name for name in uses if any(part.secret == secret for use in uses[name] for part in use.find_parts(name))]
    if not names and not any(secret in list_sliced(use.parts) for found in uses.values() for use in found):
        return spec
    context = context._replace(overridden=tuple(sorted({*context.overridden, *names})))
    after = with_variables(spec, secrets, context)
    services = {}
    for key, service in after.services.items():
        used = [name for name in service.secret_places if name in service.secrets or name in secrets]
        versions = {name: service.secrets.get(name) or secrets[name].version for name in used}
        services[key] = msgspec.structs.replace(service, secrets=versions)
    return msgspec.structs.replace(after, services=services)


def restore_variables(
    before: Deployment, earlier: RevisionRecord, secrets: Mapping[str, SecretRecord], others: Iterable[Deployment]
) -> Iterator[SecretRecord]:
    """Yield the records that set and remove variables as in an earlier revision, when it replaces `before`. A change
    stays while another preview among the `others` runs with it."""
    owner, wanted = VariableOwner.of(before), earlier.spec.variables
    siblings = [other for other in others if other.key != before.key and VariableOwner.of(other) == owner]
    versions = {name: one for service in earlier.spec.services.values() for name, one in service.secrets.items()}
    for name in sorted(before.variables.keys() | wanted.keys()):
        undone, secret = before.variables.get(name), secrets.get(owner.name_secret(name))
        is_same = undone == wanted.get(name) and before.reaches.get(name) == earlier.spec.reaches.get(name)
        if secret is None or is_same or any(one.variables.get(name) == undone for one in siblings):
            continue
        variable = StoredVariable(
            base=owner.base,
            environment=owner.environment,
            name=name,
            services=wanted.get(name, ()),
            is_set=name in wanted,
            reach=earlier.spec.reaches.get(name),
            former=secret.variable.former if secret.variable is not None else (),
        )
        secret = msgspec.structs.replace(secret, variable=variable)
        has_value = secret.name in versions and secret.made_at <= earlier.created_at  # else it was deleted since
        if has_value and not siblings:
            secret = msgspec.structs.replace(secret, version=versions[secret.name], rolled=versions[secret.name])
        yield secret


def describe_undone(before: Deployment, after: Deployment) -> tuple[str, ...]:
    """Return warnings about the stored variables that an undo from `before` to `after` removes or sets again."""
    words, warnings = VariableOwner.of(after).words, []
    if removed := " ".join(sorted(before.variables.keys() - after.variables.keys())):
        warnings.append(f"that revision lacks the variables {removed}. To set them again: zlayer env set {words} NAME")
    if returned := " ".join(sorted(after.variables.keys() - before.variables.keys())):
        warnings.append(f"the removed variables {returned} are set again. Try: zlayer env rm {words} {returned}")
    return tuple(warnings)


def list_views(
    owner: VariableOwner,
    specs: Sequence[Deployment],
    secrets: Iterable[SecretRecord],
    uses: Mapping[str, Sequence[Use]],
) -> list[VariableView]:
    """Return the variables of the owner's deployments by name: one entry for each source and value."""
    users: dict[VariableView, dict[str, None]] = {
        VariableView(name=name, source="stored", services=(), secret=owner.name_secret(name)): {}
        for name, variable in list_stored(owner, secrets).items()
        if not is_in_reserve(variable, uses)
    }
    for service in (service for spec in specs for service in spec.services.values()):
        for name, shown in describe_variables(service).env.items():
            users.setdefault(_describe_source(service, name, shown), {})[service.name] = None
        for name, secret in service.stored_variables.items():
            users.setdefault(VariableView(name=name, source="stored", services=(), secret=secret), {})[service.name] = (
                None
            )
    views = (msgspec.structs.replace(view, services=tuple(sorted(names))) for view, names in users.items())
    return sorted(views, key=lambda view: (view.name, view.services))


def _describe_source(service: Service, name: str, shown: str) -> VariableView:
    if name in service.replaced:
        replacement = service.replaced[name]
        if name in replacement.stored and replacement.list_pieces() == [Part(secret=replacement.stored[name])]:
            return VariableView(name=name, source="stored", services=(), secret=replacement.stored[name])
        return VariableView(name=name, source="file", services=(), value=shown, inserted=tuple(replacement.stored))
    if name in service.variables:
        return VariableView(name=name, source="stored", services=(), secret=service.variables[name])
    kind, text = env_source(service.env[name])
    if kind == "secret":
        return VariableView(name=name, source="secret", services=(), secret=text)
    return VariableView(name=name, source="node" if kind == "node" else "file", services=(), value=shown)
