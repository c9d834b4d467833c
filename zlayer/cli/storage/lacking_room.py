"""Finds the services for which `zlayer restore --all` would wait in vain, because no node has room for them."""

from collections.abc import Sequence

from zlayer.model.api import ServiceDetails
from zlayer.model.diagnosis.conditions import Condition

_NO_ROOM = ("no-room", "too-large", "volume-node-unfit")  # kinds of conditions
_ADD_NODE = "add a node: zlayer token create"


def advise_room(services: Sequence[ServiceDetails], name: str) -> str:
    """Return what to do if only more room can make the service ready, or a service that it needs. Otherwise return an
    empty text. `services`: all of one deployment."""
    by_name = {service.name: service for service in services}
    if name not in by_name or any(one.is_leaving and one.node for service in services for one in service.instances):
        return ""  # a replica is about to free its room
    service = by_name[name]
    needs = (need for need in service.depends if need in by_name and not by_name[need].replicas)
    if advice := next(filter(None, (advise_room(services, need) for need in needs)), ""):
        return advice
    condition = next((one for one in service.conditions if one.kind in _NO_ROOM), None)
    # By number, because the lost predecessors of these replicas are listed, too
    settled = {one.replica for one in service.instances if one.is_ready or not one.node}
    is_starting = len(settled) < service.desired_replicas and any(
        one.replica not in settled for one in service.instances
    )
    return "" if condition is None or is_starting else _advise(service, condition)


def _advise(service: ServiceDetails, condition: Condition) -> str:
    if condition.kind != "no-room":
        return condition.fix
    ready = {one.replica for one in service.instances if one.is_ready}
    lacks_successor = any(not one.node and one.replica in ready for one in service.instances)
    if ready and not lacks_successor:
        name = f"{service.deployment}/{service.name}"
        return f"{_ADD_NODE}; or keep the replicas that fit: zlayer scale {name} {len(ready)}"
    return f"{_ADD_NODE}; or make room: {condition.fix}"
