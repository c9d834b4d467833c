"""What a network of `allow` or `trusted_proxy` means if it contains the containers' whole range, as 10.0.0.0/8 does.
Pure.

Such a network is meant for people or load balancers. The network of all addresses is not: it also has the containers.
"""

from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_network
from typing import TypeAlias

from zlayer.config import NetworkConfig

Network: TypeAlias = IPv4Network | IPv6Network


def container_ranges(config: NetworkConfig) -> tuple[Network, ...]:
    """Return the ranges of the containers and services of all nodes."""
    return ip_network(config.overlay_prefix4), ip_network(config.overlay_prefix6)


def is_wide(text: str, ranges: Sequence[Network]) -> bool:
    """Return whether a network contains one of the containers' `ranges`, and more."""
    bits = int(text.partition("/")[2] or 128)
    family = (one for one in ranges if (one.version == 6) == (":" in text))
    return any(0 < bits < one.prefixlen and one.network_address in ip_network(text) for one in family)


def narrow_allow(
    allow: Sequence[str], ranges: Sequence[Network], nodes: Iterable[Network] = (), own: Iterable[Network] = ()
) -> tuple[str, ...]:
    """Return `allow` without the containers that only its wide networks admit, except those with the addresses `own`.

    `nodes`: the addresses of the other nodes, from which their containers arrive.
    """
    wide = [text for text in allow if is_wide(text, ranges)]
    networks = parts = [ip_network(text) for text in wide]
    for hole in (*ranges, *nodes):
        parts = [rest for part in parts for rest in _exclude(part, hole)]
    kept = (address for address in own if any(address.network_address in network for network in networks))
    return (*(text for text in allow if text not in wide), *map(str, (*parts, *kept)))


def _exclude(network: Network, hole: Network) -> list[Network]:
    if network.network_address in hole and network.prefixlen >= hole.prefixlen:
        return []
    if hole.network_address not in network:
        return [network]
    return [rest for half in network.subnets() for rest in _exclude(half, hole)]
