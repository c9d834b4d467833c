"""Decides whether visitors should avoid a node that no server can judge. Pure."""

from collections.abc import Container, Iterable

from zlayer.model.allocation import Assignment
from zlayer.model.edge.routing import Route, Routing
from zlayer.model.orders import NodeOrders

ServiceKey = tuple[str, str]  # a deployment's name in lower case, and a service


def serves_no_site(
    routing: Routing, ready: Iterable[Assignment], failing: Container[ServiceKey], *, can_wake: bool = False
) -> bool:
    """Return whether there are public endpoints, and none of them works with this node's replicas alone.

    `ready`: the node's healthy replicas. `failing`: services whose requests fail here. `can_wake`: the node reaches the
    servers, so a request would start a service that has stopped for lack of visitors.
    """
    public = [route for listener in routing.listeners if not listener.internal for route in listener.routes]
    served = {_key_of(route) for listener in routing.listeners for route in listener.routes}
    needs = {
        (one.allocation.deployment.lower(), one.service.name): {
            (one.allocation.deployment.lower(), other.service) for other in one.service.depends
        }
        & served  # a job, such as a migration, is needed only for the start
        for one in ready
    }
    if can_wake:
        routes = (route for listener in routing.listeners for route in listener.routes)
        needs = {_key_of(route): set[ServiceKey]() for route in routes if _is_stopped(route)} | needs
    working = {key for key in needs if key not in failing}
    while lacking := {key for key in working if not needs[key] <= working}:
        working -= lacking
    return bool(public) and not any(_key_of(route) in working for route in public)


def can_leave_visitors_to_workers(orders: NodeOrders) -> bool:
    """Return whether all other nodes are workers, and one of them took visitors at the time of the orders."""
    servers = {place.rpartition(":")[0] for place in orders.servers}
    has_other_server = any(place.rpartition(":")[0] in servers for peer in orders.peers for place in peer.endpoints)
    avoided = {*orders.drained, *orders.silent}
    return not has_other_server and any(peer.node not in avoided for peer in orders.peers)


def _is_stopped(route: Route) -> bool:
    return route.holds and not (route.backends or route.awaits_successor)


def _key_of(route: Route) -> ServiceKey:
    return route.deployment.lower(), route.service
