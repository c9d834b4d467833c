"""Decides which routes of other programs take addresses from containers, and which address ranges are free. Pure."""

from collections.abc import Collection, Iterable, Mapping, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import Any

import msgspec

from zlayer.base.firewall_rules import RANGE4, RANGE6

# In the order of preference. Rarely used in homes, offices and clouds.
SUGGESTED4 = (RANGE4, "172.29.0.0/16", "10.83.0.0/16", "172.23.0.0/16", "192.168.224.0/20", "100.115.0.0/16")
SUGGESTED6 = (RANGE6, "fd7a:6c61:7966::/48", "fd7a:6c61:7967::/48")
OWN_ROUTES, OWN_LINKS = "99", ("zlv", "zlm")  # as in zlayer/node/network/layout.py
UNICAST, LOCAL = "1", "2"  # types of routes (rtnetlink(7)), as `ip -N` prints them
MAIN = "254"  # the main routing table, in the same form


class HostRoute(msgspec.Struct, frozen=True):
    """A route of another program, other than a default route."""

    prefix: IPv4Network | IPv6Network
    link: str
    is_in_main_table: bool

    def __str__(self) -> str:
        return f"{self.prefix} dev {self.link}"


def select_other_routes(routes: Iterable[Mapping[str, Any]]) -> list[HostRoute]:
    """Return the routes of programs other than zlayer, except default routes. `routes`: as `ip -N -j route` lists."""
    return [
        HostRoute(ip_network(route["dst"], strict=False), route.get("dev", "?"), route.get("table", MAIN) == MAIN)
        for route in routes
        if route["dst"] != "default" and route.get("type", UNICAST) in (UNICAST, LOCAL)
        if route.get("protocol") != OWN_ROUTES and not route.get("dev", "").startswith(OWN_LINKS)
    ]


def find_conflicts(address_range: str, routes: Collection[HostRoute]) -> list[HostRoute]:
    """Return the routes that can take packets for the range away from zlayer's routes.

    In the main table, a wider route loses against zlayer's narrower ones. Other tables, such as those of VPNs, are
    usually searched before the main table (ip-rule(8)).
    """
    bits = ip_network(address_range).prefixlen
    overlapping = _find_overlaps(address_range, routes)
    return [route for route in overlapping if route.prefix.prefixlen >= bits or not route.is_in_main_table]


def choose_free_range(candidates: Sequence[str], routes: Collection[HostRoute]) -> str:
    """Return the first range that no route overlaps, since containers would hide machines behind a wider route. Else
    return the first without a conflict, else the first."""
    return min(candidates, key=lambda text: (bool(find_conflicts(text, routes)), bool(_find_overlaps(text, routes))))


def _find_overlaps(address_range: str, routes: Collection[HostRoute]) -> list[HostRoute]:
    network = ip_network(address_range)
    return [route for route in routes if route.prefix.version == network.version and route.prefix.overlaps(network)]
