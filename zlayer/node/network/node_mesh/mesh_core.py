"""Computes the mesh of a node: (this node, other nodes) → addresses, routes and WireGuard peers. Pure.

A node's own mesh address is the first address of its subnet, which no container gets. Its proxy uses this address as
source for containers on other nodes, which distinguishes its packets from those of containers.
"""

import base64
from collections.abc import Collection, Iterable, Mapping
from ipaddress import IPv4Address, ip_address, ip_network
from typing import Literal

import msgspec

from zlayer.config import NetworkConfig
from zlayer.model.cluster import MeshPeer
from zlayer.model.ids import NodeId
from zlayer.node.network.addressing.ranges_core import ranges_in_config, subnet_numbers, subnets_of_node
from zlayer.node.network.layout import Layout
from zlayer.node.network.wireguard import KEY_BYTES, DeviceState, Peer, has_live_session

OVERHEAD_BYTES = 80  # of WireGuard in UDP over IPv6
LEAST_MTU = 1280  # minimum for IPv6 (RFC 8200)
USUAL_MTU = 1500
MOST_MTU = 9000  # links with a greater MTU do not lead to another machine


LinkKind = Literal["kernel", "wireguard-go"]


class Route(msgspec.Struct, frozen=True, order=True):
    """A route over the mesh's link, and the source address that this node uses for it."""

    prefix: str
    source: str
    mtu: int = 0  # path MTU if it is below the link's; 0: the link's


class MeshPlan(msgspec.Struct, frozen=True, kw_only=True):
    """The desired state of the mesh, without private key."""

    addresses: tuple[str, str]  # of this node, without prefix length
    routes: frozenset[Route] = frozenset()
    peers: tuple[Peer, ...] = ()
    refused: tuple[str, ...] = ()  # reasons for operators why nodes or endpoints were left out


class MeshLinkState(msgspec.Struct, frozen=True, kw_only=True):
    """The current state of the mesh's link."""

    kind: LinkKind
    is_up: bool
    mtu: int
    addresses: frozenset[str]
    routes: frozenset[Route]
    is_slow: bool = False  # wireguard-go receives single packets instead of batches


class RepairResult(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a repair."""

    kind: LinkKind
    done: tuple[str, ...]  # empty: nothing differed
    device: DeviceState  # its state before the repair
    mtu: int = 0  # of the link
    is_slow: bool = False  # see `MeshLinkState`


def plan_mesh(config: NetworkConfig, others: Iterable[MeshPeer]) -> MeshPlan:
    """Return the mesh's desired state. A node with impossible data is left out, to protect the others: see
    `refused`.
    """
    layout, ranges = Layout.of(config, ""), ranges_in_config(config)
    source_addresses = str(layout.container4.network_address + 1), str(layout.container6.network_address + 1)
    free_subnets = {
        number for number in subnet_numbers(ranges) if subnets_of_node(ranges, number)[0] != layout.container4
    }
    routes: set[Route] = set()
    peers: dict[str, Peer] = {}
    refused = []
    for node in sorted(others, key=lambda node: node.slice):
        if not _is_key(node.public_key) or node.public_key in peers:
            refused.append(f"{node.name}: its key {node.public_key!r} is invalid or belongs to another node")
            continue
        if node.slice not in free_subnets:
            refused.append(f"{node.name}: its subnet number {node.slice} is invalid or belongs to another node")
            continue
        free_subnets.remove(node.slice)
        prefixes = [str(prefix) for prefix in subnets_of_node(ranges, node.slice)]
        routes |= {Route(prefix, source) for prefix, source in zip(prefixes, source_addresses, strict=True)}
        endpoints = {text: _endpoint(text) for text in (*node.endpoints, *filter(None, [node.heard_at]))}
        refused += [
            f"{node.name}: {text!r} is not ADDRESS:PORT" for text, endpoint in endpoints.items() if not endpoint
        ]
        peers[node.public_key] = Peer(
            public_key=node.public_key,
            prefixes=frozenset(prefixes),
            endpoints=tuple(endpoint for endpoint in endpoints.values() if endpoint),
        )
    return MeshPlan(
        addresses=source_addresses, routes=frozenset(routes), peers=tuple(peers.values()), refused=tuple(refused)
    )


def observed_endpoints(others: Iterable[MeshPeer], device: DeviceState, now: float) -> dict[NodeId, str]:
    """Return the endpoints of the nodes that answer; empty where the node announces the endpoint itself."""
    endpoints = {}
    for node in others:
        peer = device.peers.get(node.public_key)
        if peer is not None and has_live_session(peer, now):
            endpoints[node.node] = peer.endpoint if peer.endpoint not in map(_endpoint, node.endpoints) else ""
    return endpoints


def unreachable_nodes(others: Iterable[MeshPeer], device: DeviceState, now: float) -> tuple[NodeId, ...]:
    """Return the nodes that do not answer."""
    return tuple(
        node.node
        for node in others
        if (peer := device.peers.get(node.public_key)) is not None and not has_live_session(peer, now)
    )


def mesh_addresses(plan: MeshPlan) -> dict[str, str]:
    """Return the mesh address (IPv4) of each other node by its public key."""
    return {peer.public_key: _first_address(peer) for peer in plan.peers}


def container_ranges(plan: MeshPlan) -> dict[str, str]:
    """Return the IPv4 range of each other node's containers by the node's public key."""
    return {peer.public_key: _range4(peer) for peer in plan.peers}


def with_path_mtus(plan: MeshPlan, sizes: Mapping[str, int] | None, existing: Iterable[Route]) -> MeshPlan:
    """Return the plan with the path MTU of each route where it is below the link's. `sizes`: path MTUs by public key.

    `sizes` None: not measured yet, so the MTUs of the existing routes stay.
    """
    if sizes is None:
        mtus = {route.prefix: route.mtu for route in existing if route.mtu}
    else:
        mtus = {prefix: sizes.get(peer.public_key, 0) for peer in plan.peers for prefix in peer.prefixes}
        mtus = {prefix: mtu for prefix, mtu in mtus.items() if mtu}
    if not mtus:
        return plan
    routes = (
        msgspec.structs.replace(route, mtu=_allowed(route.prefix, mtus[route.prefix]))
        if route.prefix in mtus
        else route
        for route in plan.routes
    )
    return msgspec.structs.replace(plan, routes=frozenset(routes))


def list_addresses(config: NetworkConfig, others: Iterable[MeshPeer]) -> tuple[str, ...]:
    """Return the other nodes' IPv4 addresses in the mesh."""
    return tuple(str(subnets_of_node(ranges_in_config(config), node.slice)[0].network_address + 1) for node in others)


def mesh_address(config: NetworkConfig) -> str:
    """Return this node's IPv4 address in the mesh."""
    return str(Layout.of(config, "").container4.network_address + 1)


def next_addresses(config: NetworkConfig, others: Iterable[MeshPeer], count: int) -> tuple[str, ...]:
    """Return the mesh addresses of the next `most` nodes after this one, in a ring ordered by address."""
    own_address = IPv4Address(mesh_address(config))
    addresses = sorted(
        map(IPv4Address, list_addresses(config, others)), key=lambda address: (address < own_address, address)
    )
    return tuple(map(str, addresses[:count]))


def compute_mtu(underlay_mtus: Collection[int]) -> int:
    """Return the mesh's MTU: encrypted packets must fit into the links to all other nodes."""
    smallest = min((mtu for mtu in underlay_mtus if mtu <= MOST_MTU), default=USUAL_MTU)
    return max(smallest - OVERHEAD_BYTES, LEAST_MTU)


def _first_address(peer: Peer) -> str:
    return str(ip_network(_range4(peer)).network_address + 1)


def _range4(peer: Peer) -> str:
    [prefix] = (text for text in peer.prefixes if ":" not in text)
    return prefix


def _allowed(prefix: str, mtu: int) -> int:
    return max(mtu, LEAST_MTU) if ":" in prefix else mtu


def _is_key(text: str) -> bool:
    try:
        key = base64.b64decode(text, validate=True)
    except ValueError:
        return False
    # Only the canonical spelling, so that keys can be compared as text.
    return len(key) == KEY_BYTES and base64.b64encode(key).decode() == text


def _endpoint(text: str) -> str:
    """Return the endpoint in WireGuard's spelling, for comparison with the device's state; empty: invalid."""
    address, _, port = text.rpartition(":")
    try:
        ip = ip_address(address.removeprefix("[").removesuffix("]"))
        if not (port.isascii() and port.isdigit() and 0 < int(port) < 65536):
            return ""
    except ValueError:
        return ""
    return f"[{ip}]:{port}" if ip.version == 6 else f"{ip}:{port}"
