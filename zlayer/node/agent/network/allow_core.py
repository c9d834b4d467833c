"""Removes the containers of other deployments from the wide networks of `allow` (model/edge/wide_ranges.py). Pure."""

import contextlib
from collections.abc import Iterable, Mapping, Sequence
from ipaddress import ip_network

from msgspec.structs import replace

from zlayer.model.cluster import MeshPeer
from zlayer.model.edge.routing import Route, Routing
from zlayer.model.edge.wide_ranges import Network, narrow_allow


def list_node_addresses(peers: Iterable[MeshPeer]) -> tuple[Network, ...]:
    """Return the known addresses of the other nodes."""
    addresses: dict[Network, None] = {}
    for place in (place for peer in peers for place in peer.endpoints):
        with contextlib.suppress(ValueError):  # a name
            addresses[ip_network(place.rpartition(":")[0].strip("[]"))] = None
    return tuple(addresses)


def omit_containers(
    routing: Routing, ranges: Sequence[Network], nodes: Sequence[Network], own: Mapping[str, Sequence[str]]
) -> Routing:
    """Return the routing for the data plane. `own`: the addresses of this node's containers, by deployment's key."""

    def narrow(route: Route) -> Route:
        if not route.allow_omits_containers:
            return route
        allow = narrow_allow(route.rules.allow, ranges, nodes, map(ip_network, own.get(route.deployment.lower(), ())))
        return replace(route, rules=replace(route.rules, allow=allow))

    listeners = tuple(
        replace(listener, routes=tuple(map(narrow, listener.routes)))
        if any(route.allow_omits_containers for route in listener.routes)
        else listener
        for listener in routing.listeners
    )
    return replace(routing, listeners=listeners)
