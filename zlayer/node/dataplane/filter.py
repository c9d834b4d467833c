"""Selects the endpoints of a routing that the data plane accepts, so that a refused one does not block the others.

Validation and admission refuse invalid endpoints first. This filter handles those that they miss, or that were stored
before they knew the rule.
"""

from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator, Sequence
from typing import TypeAlias

import msgspec

from zlayer.model.deployment import Monitors
from zlayer.model.edge.http_rules import NO_RULES
from zlayer.model.edge.routing import LeftOut, Listener, Route, Routing

Key: TypeAlias = tuple[str, str, str]  # deployment, service, endpoint
CheckRouting: TypeAlias = Callable[[Routing], Awaitable[str]]  # returns the reason for a refusal; empty: accepted


def fit_listeners(routing: Routing, max_listeners: int) -> tuple[Routing, tuple[LeftOut, ...]]:
    """Return the routing reduced to `max_listeners`, and the endpoints that were left out.

    Leaves out, in this order: virtual addresses that no container of this node can reach (not reported); IPv6 virtual
    addresses whose service also has an IPv4 one; endpoints of the most recently changed deployments.
    """
    if len(routing.listeners) <= max_listeners:
        return routing, ()
    unreached = frozenset(routing.unreached)
    reached = tuple(
        listener for listener in routing.listeners if not (listener.internal and listener.address in unreached)
    )
    reached = _without_ipv6_twins(reached, len(reached) - max_listeners, routing.longest_unchanged)
    routing = msgspec.structs.replace(routing, listeners=reached)
    if len(reached) <= max_listeners:
        return routing, ()
    listeners_of: dict[Key, set[int]] = {}
    used = set()  # listeners that serve without an endpoint
    for index, listener in enumerate(reached):
        if listener.redirects or not listener.routes:
            used.add(index)
        for route in listener.routes:
            listeners_of.setdefault(_key(route), set()).add(index)
    surplus = []
    for key in _by_age(routing, listeners_of):
        if len(used | listeners_of[key]) > max_listeners:
            surplus.append(key)
        else:
            used |= listeners_of[key]
    why = f"a node can serve at most {max_listeners} pairs of address and port"
    return close_endpoints(routing, surplus), tuple(
        LeftOut(deployment=deployment, service=service, endpoint=endpoint, why=why)
        for deployment, service, endpoint in surplus
    )


def _without_ipv6_twins(
    listeners: tuple[Listener, ...], surplus: int, longest_unchanged: Sequence[str]
) -> tuple[Listener, ...]:
    """Leave out up to `surplus` IPv6 virtual addresses whose service has an IPv4 one, most recently changed deployments
    first.
    """
    ranks = {deployment: rank for rank, deployment in enumerate(longest_unchanged)}
    served_by_ipv4 = {_served(listener) for listener in listeners if listener.internal and ":" not in listener.address}
    twins = [
        (ranks.get(listener.routes[0].deployment, len(ranks)), index)
        for index, listener in enumerate(listeners)
        if listener.internal and ":" in listener.address and listener.routes and _served(listener) in served_by_ipv4
    ]
    dropped = {index for _, index in sorted(twins, reverse=True)[: max(0, surplus)]}
    return tuple(listener for index, listener in enumerate(listeners) if index not in dropped)


def _served(listener: Listener) -> tuple[object, ...]:
    return listener.port, listener.kind, *(_key(route) for route in listener.routes)


async def find_refused_endpoints(routing: Routing, check: CheckRouting) -> tuple[LeftOut, ...]:
    """Return the endpoints that must be left out for the data plane to accept the routing.

    Returns nothing if it refuses the routing even without any endpoint. Of two endpoints in conflict, the one whose
    deployment changed last is left out. Calls `check` about log₂(endpoints) times per refused endpoint (binary search).
    """
    order = _by_age(routing, {_key(route) for listener in routing.listeners for route in listener.routes})
    left_out: dict[Key, str] = {}
    if await check(without_endpoints(routing, order)):
        return ()
    good = 0  # the first `good` endpoints are accepted, except those in `left_out`
    while why := await check(without_endpoints(routing, left_out)):
        low, high = good, len(order)
        while high - low > 1:
            middle = (low + high) // 2
            reason = await check(without_endpoints(routing, {*left_out, *order[middle:]}))
            low, high, why = (low, middle, reason) if reason else (middle, high, why)
        left_out[order[low]] = why
        good = low
    return tuple(
        LeftOut(deployment=deployment, service=service, endpoint=endpoint, why=why)
        for (deployment, service, endpoint), why in left_out.items()
    )


def find_newer_endpoints(routing: Routing) -> tuple[LeftOut, ...]:
    """Return the endpoints that a worker of an older release would serve without their hidden paths and HTTP rules."""
    endpoints = sorted({_key(route) for route in _routes(routing) if route.hidden or route.has_rules})
    why = "the running proxy is too old for `hidden` and HTTP rules: run zlayer proxy upgrade"
    return tuple(
        LeftOut(deployment=deployment, service=service, endpoint=endpoint, why=why)
        for deployment, service, endpoint in endpoints
    )


def close_endpoints(routing: Routing, left_out: Collection[Key]) -> Routing:
    """Return the routing without these endpoints. The paths of those with HTTP rules get status 503 where other
    endpoints have the same address.

    Otherwise a less specific endpoint would get these requests: perhaps one of the same container, without the password
    that the rules require.
    """
    closed = {_key(route) for route in _routes(routing) if route.has_rules}.intersection(left_out)
    guarded = {_key(route)[:2] for route in _routes(routing) if route.rules.is_guarded and _key(route) in closed}
    # The first release takes //admin for a path of another endpoint, so all endpoints of the service are closed.
    closed |= {_key(route) for route in _routes(routing) if _key(route)[:2] in guarded}
    listeners = []
    for listener in without_endpoints(routing, frozenset(left_out) - closed).listeners:
        routes = tuple(_closed(route) if _key(route) in closed else route for route in listener.routes)
        if listener.redirects or not routes or any(_key(route) not in closed for route in routes):
            listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners))


def _closed(route: Route) -> Route:
    return msgspec.structs.replace(
        route, backends=(), rules=NO_RULES, maintenance=None, hidden=(), holds=False, paused=False
    )


def without_endpoints(routing: Routing, left_out: Collection[Key]) -> Routing:
    """Return the routing without these endpoints, and without listeners that then serve nothing."""
    removed = frozenset(left_out)
    listeners = []
    for listener in routing.listeners:
        routes = tuple(route for route in listener.routes if _key(route) not in removed)
        if routes or listener.redirects or not listener.routes:
            listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners))


def without_backend_details(routing: Routing) -> Routing:
    """Return the routing without the backends' workloads, clients' addresses and caches, which earlier data planes
    refuse."""
    if not routing.transparent and not any(
        route.cache or any(backend.workload for backend in route.backends) for route in _routes(routing)
    ):
        return routing
    listeners = []
    for listener in routing.listeners:
        routes = tuple(
            msgspec.structs.replace(
                route,
                backends=tuple(
                    msgspec.structs.replace(backend, workload="", has_last_files=False) for backend in route.backends
                ),
                rules=msgspec.structs.replace(route.rules, cache=None),
                cache=None,
            )
            for route in listener.routes
        )
        listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners), transparent=frozenset())


def without_balancing_hints(routing: Routing) -> Routing:
    """Return the routing without distances and hints for a release. Earlier data planes refuse them, and serve the same
    requests without them."""
    if not routing.far_nodes and not any(route.release_limit or route.is_growing for route in _routes(routing)):
        return routing
    listeners = []
    for listener in routing.listeners:
        routes = tuple(msgspec.structs.replace(route, release_limit=0, is_growing=False) for route in listener.routes)
        listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners), far_nodes={})


def without_switches(routing: Routing) -> Routing:
    """Return the routing without `buffering: false` and `load_shedding: false`. Earlier data planes refuse them, and do
    neither."""
    if all(route.buffering and route.load_shedding for route in _routes(routing)):
        return routing
    listeners = []
    for listener in routing.listeners:
        routes = tuple(msgspec.structs.replace(route, buffering=True, load_shedding=True) for route in listener.routes)
        listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners))


def without_http3(routing: Routing) -> Routing:
    """Return the routing without HTTP/3, for a data plane that does not have it."""
    if not any(listener.offers_http3 for listener in routing.listeners):
        return routing
    listeners = []
    for listener in routing.listeners:
        routes = tuple(msgspec.structs.replace(route, http3=False) for route in listener.routes)
        listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners))


def for_first_release(routing: Routing) -> Routing:
    """Return the routing in the form that the first release's data plane accepts: without sleeping replicas, without
    protocol settings per replica, and without monitors.
    """
    listeners = []
    for listener in routing.listeners:
        routes = tuple(
            msgspec.structs.replace(
                route,
                monitors=Monitors(),
                backends=tuple(
                    msgspec.structs.replace(backend, dialect=None) for backend in route.backends if not backend.asleep
                ),
            )
            for route in listener.routes
        )
        listeners.append(msgspec.structs.replace(listener, routes=routes))
    return msgspec.structs.replace(routing, listeners=tuple(listeners))


def _by_age(routing: Routing, keys: Iterable[Key]) -> list[Key]:
    """Sort endpoints by the time of their deployment's last change, longest unchanged first."""
    ranks = {deployment: rank for rank, deployment in enumerate(routing.longest_unchanged)}
    return sorted(keys, key=lambda key: (ranks.get(key[0], len(ranks)), key))


def _routes(routing: Routing) -> Iterator[Route]:
    return (route for listener in routing.listeners for route in listener.routes)


def _key(route: Route) -> Key:
    return route.deployment, route.service, route.endpoint
