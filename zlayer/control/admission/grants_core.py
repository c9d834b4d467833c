"""Decides which services have rights on the machine by an admin's consent. Pure.

A consent covers what the deployment asked for at that moment, on the nodes that it named. Later deploys keep it while
they ask for nothing else. Without it, each node's `allow_…` settings decide.
"""

import msgspec

from zlayer.control.admission.outside_names_core import OutsideName, find_outside_names
from zlayer.model.deployment import Deployment, MachineGrant, Service
from zlayer.model.machine_grants import grant_for


def with_consent(spec: Deployment) -> Deployment:
    """Return the spec with all rights that it asks for."""
    grant = grant_for(spec.services.values())
    return _with_grant(spec, grant, [name for name, service in spec.services.items() if _asks(service)])


def keep_consent(spec: Deployment, before: Deployment | None) -> Deployment:
    """Return the spec with the grant of `before` for each service that asks for nothing new."""
    granted = [service for service in before.services.values() if service.granted] if before is not None else []
    if not granted:
        return spec
    known = frozenset().union(*map(_machine_names, granted))
    asking = (service for service in spec.services.values() if service.granted is None and _asks(service))
    return _with_grant(spec, granted[0].granted, [one.name for one in asking if _machine_names(one) <= known])


def describe_consent(spec: Deployment) -> tuple[str, ...]:
    """Return a line for each service with a grant."""
    return tuple(
        f"{spec.name}/{name} may use on its nodes: {', '.join(sorted(one.name for one in names))}"
        for name, service in spec.services.items()
        if service.granted is not None and (names := _machine_names(service))
    )


def _with_grant(spec: Deployment, grant: MachineGrant | None, names: list[str]) -> Deployment:
    granted = {name: msgspec.structs.replace(spec.services[name], granted=grant) for name in names}
    return msgspec.structs.replace(spec, services=spec.services | granted)


def _asks(service: Service) -> bool:
    return grant_for([service]) != MachineGrant()


def _machine_names(service: Service) -> frozenset[OutsideName]:
    names = find_outside_names(Deployment(name="", services={service.name: service}))
    return frozenset(name for name, _ in names if name.kind == "machine" and name.name != "graphics cards")
