"""Decides which services get the variables of `zlayer env`, and what a rollback does to them. Pure; sees no values.

Invariant: the current revision has exactly the variables that the records of secrets list as set. A deploy adds them
by `with_variables`, and a rollback changes the records by `restore_variables`.
"""

import re
from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from zlayer.model.deployment import Deployment, Service, env_source
from zlayer.model.records import RevisionRecord
from zlayer.model.security.secrets import SecretRecord, StoredVariable
from zlayer.model.security.variables import VariableOwner, VariableView
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.written_data import find_database
from zlayer.spec import describe_variables
from zlayer.spec.reference import BUILT_REGISTRY

# See `built_image_name`. In a plan before the build, the name has no tag.
_BUILT_IMAGE = re.compile(rf"{re.escape(BUILT_REGISTRY)}/[^/]+/[^/:]+(?::[0-9a-f]{{12}})?")


def list_stored(owner: VariableOwner, secrets: Iterable[SecretRecord]) -> dict[str, StoredVariable]:
    """Return the variables that are set, by name."""
    variables = (secret.variable for secret in secrets if owner.owns(secret.variable))
    by_name = {variable.name: variable for variable in variables if variable is not None and variable.is_set}
    return dict(sorted(by_name.items()))


def list_default_services(spec: Deployment, production: Deployment | None) -> list[str]:
    """Return the services that get a variable unless it names others: those that run the app's own code. The job that
    masks data for previews is left out, because it must not reach production's outside services."""
    policy = spec.previews or (production.previews if production is not None else None)
    masking_job = policy.prepare if policy is not None else ""
    return [name for name, service in spec.services.items() if name != masking_job and _runs_own_code(service)]


def _runs_own_code(service: Service) -> bool:
    is_built = _BUILT_IMAGE.fullmatch(service.image.name) is not None
    return is_built and service.static is None and find_database(service) is None


def with_variables(spec: Deployment, secrets: Iterable[SecretRecord], production: Deployment | None) -> Deployment:
    """Return `spec` with the stored variables. A variable of the file wins. `production`: the deployed spec of `base`.

    Standbys and restored copies keep the variables of the service that they were made from.
    """
    if not treatment_of(spec).has_own_settings:
        return spec
    owner = VariableOwner.of(spec)
    stored = list_stored(owner, secrets)
    defaults = list_default_services(spec, production) if stored else []
    services = {}
    for key, service in spec.services.items():
        names = (name for name, variable in stored.items() if key in (variable.services or defaults))
        variables = {name: owner.name_secret(name) for name in names if name not in service.env}
        services[key] = msgspec.structs.replace(service, variables=variables)
    listed = {name: variable.services for name, variable in stored.items()}
    return msgspec.structs.replace(spec, services=services, variables=listed)


def list_overridden(spec: Deployment, secrets: Iterable[SecretRecord], production: Deployment | None) -> Iterator[str]:
    """Yield a warning for each stored variable that a service gets from its file instead."""
    owner = VariableOwner.of(spec)
    for name, variable in list_stored(owner, secrets).items():
        wanted = variable.services or list_default_services(spec, production)
        givers = [key for key in wanted if key in spec.services and name in spec.services[key].env]
        if givers:
            yield (
                f"{name} of {', '.join(givers)} comes from the file, and no longer from `zlayer env`. "
                f"Try: zlayer env rm {owner.words} {name}, or remove it from the file"
            )
        if lacking := [key for key in variable.services if key not in spec.services]:
            yield (
                f"the variable {name} is stored for {', '.join(lacking)}, which the file lacks. "
                f"Try: zlayer env set {owner.words} {name} --service NAME, or zlayer env rm {owner.words} {name}"
            )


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
        if secret is None or undone == wanted.get(name) or any(one.variables.get(name) == undone for one in siblings):
            continue
        variable = StoredVariable(
            base=owner.base,
            environment=owner.environment,
            name=name,
            services=wanted.get(name, ()),
            is_set=name in wanted,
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
    owner: VariableOwner, specs: Sequence[Deployment], secrets: Iterable[SecretRecord]
) -> list[VariableView]:
    """Return the variables of the owner's deployments by name: one entry for each source and value."""
    users: dict[VariableView, dict[str, None]] = {
        VariableView(name=name, source="stored", services=(), secret=owner.name_secret(name)): {}
        for name in list_stored(owner, secrets)
    }
    for service in (service for spec in specs for service in spec.services.values()):
        for name, shown in describe_variables(service).env.items():
            users.setdefault(_describe_source(service, name, shown), {})[service.name] = None
    views = (msgspec.structs.replace(view, services=tuple(sorted(names))) for view, names in users.items())
    return sorted(views, key=lambda view: (view.name, view.services))


def _describe_source(service: Service, name: str, shown: str) -> VariableView:
    if name in service.variables:
        return VariableView(name=name, source="stored", services=(), secret=service.variables[name])
    kind, text = env_source(service.env[name])
    if kind == "secret":
        return VariableView(name=name, source="secret", services=(), secret=text)
    return VariableView(name=name, source="node" if kind == "node" else "file", services=(), value=shown)
