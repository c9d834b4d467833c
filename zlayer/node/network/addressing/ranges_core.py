"""Derives all prefixes from the address ranges that an operator chooses, and checks them. Pure."""

from collections.abc import Collection
from ipaddress import IPv4Network, IPv6Network, ip_network

import msgspec

from zlayer.base.host_routes import SUGGESTED4, SUGGESTED6, HostRoute, choose_free_range, find_conflicts
from zlayer.config import NetworkConfig
from zlayer.errors import ConfigError, PrefixOverlapError

ADDRESS_RANGE, SERVICE_RANGE, ULA_PREFIX = "--address-range", "--service-range", "--ula-prefix"
UNIQUE_LOCAL = IPv6Network("fc00::/7")  # RFC 4193
UNUSABLE = tuple(map(IPv4Network, ("0.0.0.0/8", "127.0.0.0/8", "169.254.0.0/16", "224.0.0.0/3")))

_SERVICES6 = 0xFFF0  # number of the services' /64 in the /48


class Ranges(msgspec.Struct, frozen=True):
    """The address ranges of containers and services: the content of `agent/ranges.json`."""

    address_range: str
    service_range: str  # within `address_range`
    ula_prefix: str  # the same for IPv6
    version: int = 1


def ranges_in_config(config: NetworkConfig) -> Ranges:
    """Return the ranges of a configuration."""
    return Ranges(config.overlay_prefix4, config.service_prefix4, config.overlay_prefix6)


def choose_ranges(before: Ranges, address_range: str, service_range: str, ula_prefix: str) -> Ranges:
    """Return the ranges after a change; empty arguments keep the current ones. Raises ConfigError."""
    overlay = _parse4(ADDRESS_RANGE, address_range or before.address_range)
    if not 8 <= overlay.prefixlen <= 22:
        raise ConfigError(
            f"the size of {overlay} is not supported",
            where=ADDRESS_RANGE,
            why="each node's containers take 256 addresses of it, services a sixteenth",
            fix="use a prefix of 8 to 22 bits; 16 is usual",
        )
    if service_range:
        service = _parse4(SERVICE_RANGE, service_range)
    elif str(overlay) == before.address_range:
        service = IPv4Network(before.service_range)
    else:
        *_, service = overlay.subnets(prefixlen_diff=4)
    container = _container(overlay)
    if not service.subnet_of(overlay) or service.overlaps(container) or service.prefixlen > 28:
        raise ConfigError(
            f"{service} does not fit into {overlay}",
            where=SERVICE_RANGE,
            why=f"it must be in {ADDRESS_RANGE}, outside the containers' {container}, with at least 16 addresses",
            fix=f"omit {SERVICE_RANGE}: zlayer then uses the last sixteenth of the range",
        )
    return Ranges(str(overlay), str(service), str(_parse6(ula_prefix or before.ula_prefix)))


def check_routes(ranges: Ranges, routes: Collection[HostRoute]) -> None:
    """Raise PrefixOverlapError, with a free range as advice, if a route takes addresses of the ranges."""
    for flag, text, suggested in (
        (ADDRESS_RANGE, ranges.address_range, SUGGESTED4),
        (ULA_PREFIX, ranges.ula_prefix, SUGGESTED6),
    ):
        if conflicts := find_conflicts(text, routes):
            free = choose_free_range(suggested, routes)
            raise PrefixOverlapError(
                f"{flag} {text} overlaps the host's route {conflicts[0]}",
                why="containers would get addresses that already belong to this route",
                fix=f"zlayer serve {flag} {'NETWORK' if find_conflicts(free, routes) else free}, or remove the route",
            )


def derive_config(config: NetworkConfig, ranges: Ranges, number: int = 1) -> NetworkConfig:
    """Return the configuration of the node with this subnet number, with every prefix derived from the ranges."""
    container4, container6 = subnets_of_node(ranges, number)
    return msgspec.structs.replace(
        config,
        overlay_prefix4=ranges.address_range,
        service_prefix4=ranges.service_range,
        container_prefix4=str(container4),
        overlay_prefix6=ranges.ula_prefix,
        container_prefix6=str(container6),
        service_prefix6=str(_subnet6(IPv6Network(ranges.ula_prefix), _SERVICES6)),
    )


def subnets_of_node(ranges: Ranges, number: int) -> tuple[IPv4Network, IPv6Network]:
    """Return the subnets of one node's containers. The first address of each is the node's own in the mesh."""
    overlay = IPv4Network(ranges.address_range)
    return _container(overlay, number), _subnet6(IPv6Network(ranges.ula_prefix), number)


def subnet_numbers(ranges: Ranges) -> tuple[int, ...]:
    """Return the possible subnet numbers of nodes, starting from 1: one for each /24 outside the services' range."""
    overlay, service = IPv4Network(ranges.address_range), IPv4Network(ranges.service_range)
    count = min(overlay.num_addresses // 256, _SERVICES6)
    return tuple(number for number in range(1, count) if not _container(overlay, number).overlaps(service))


def _container(overlay: IPv4Network, number: int = 1) -> IPv4Network:
    return IPv4Network((int(overlay.network_address) + 256 * number, 24))


def _subnet6(ula: IPv6Network, number: int) -> IPv6Network:
    return IPv6Network((int(ula.network_address) + (number << 64), 64))


def _parse4(flag: str, text: str) -> IPv4Network:
    network = _parse(flag, text, "10.83.0.0/16")
    if not isinstance(network, IPv4Network) or any(network.overlaps(reserved) for reserved in UNUSABLE):
        raise ConfigError(
            f"{network} cannot be used for containers", where=flag, fix="use a private range: 10.83.0.0/16"
        )
    return network


def _parse6(text: str) -> IPv6Network:
    network = _parse(ULA_PREFIX, text, "fd12:3456:789a::/48")
    if not isinstance(network, IPv6Network) or network.prefixlen != 48 or not network.subnet_of(UNIQUE_LOCAL):
        raise ConfigError(
            f"{network} is not a unique local prefix",
            where=ULA_PREFIX,
            why="a unique local prefix has 48 bits and starts with fd (RFC 4193)",
            fix="write it as fd12:3456:789a::/48",
        )
    return network


def _parse(flag: str, text: str, example: str) -> IPv4Network | IPv6Network:
    try:
        return ip_network(text)
    except ValueError as exc:
        raise ConfigError(f"{text!r} is not a network", where=flag, why=str(exc), fix=f"write it as {example}") from exc
