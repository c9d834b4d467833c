"""Reads this instance's links, routes and neighbours from the kernel, and executes operations on them.

No other module changes the links and routes of containers. `plan_core.py` decides which operations are needed. Every
call blocks: network thread only.
"""

import errno
import functools
import io
import socket
from collections.abc import Iterable, Sequence
from ipaddress import IPv4Network, IPv6Network, ip_address, ip_network
from pathlib import Path

from zlayer.base.host_routes import HostRoute
from zlayer.errors import NetworkError
from zlayer.model.network import UNTRUSTED_ADDRESS, Attachment
from zlayer.native import netlink
from zlayer.native.netlink import Entry
from zlayer.node.network.layout import GATEWAY4, GATEWAY6, HOST_MAC, INSIDE_LINK, ROUTE_PROTOCOL, Layout
from zlayer.node.network.linux import namespace, route_requests, socket_diag
from zlayer.node.network.linux.link_sysctls import LocalCongestion, prepare_link
from zlayer.node.network.linux.netlink_socket import Request, RouteSocket
from zlayer.node.network.plan_core import (
    AddLocalRoute,
    AddNeighbour,
    AddRoute,
    ConfigureInside,
    CreateNamespace,
    CreatePair,
    DeleteLinks,
    DeleteLocalRoute,
    DeleteRoute,
    KernelState,
    LinkOperation,
    LinkState,
    RaiseLink,
    RemoveNamespace,
    service_prefixes,
)

_GONE = frozenset({errno.ENODEV, errno.ENOENT, errno.ESRCH})
_FAMILIES = ((socket.AF_INET, 4), (socket.AF_INET6, 16))  # address family, length of an address in bytes


class Kernel:
    """One NETLINK_ROUTE socket in the node's namespace, and the folder that keeps the containers' namespaces."""

    def __init__(self, layout: Layout, folder: Path, timeout_s: float) -> None:
        """Raises NetworkError when the kernel refuses the socket."""
        self._layout = layout
        self._folder = folder
        self._timeout_s = timeout_s
        self._socket = RouteSocket(timeout_s)
        self._lists = RouteSocket(timeout_s)  # separate, so that long dumps and batches do not wait for each other
        self._previous_addresses: frozenset[str] = frozenset()
        self._last_entries: list[Entry] = []
        self._service_prefixes = service_prefixes(layout)
        self._congestion = LocalCongestion()

    def close(self) -> None:
        self._socket.close()
        self._lists.close()
        self._congestion.close()

    def read_container_state(self, container: str) -> KernelState:
        """Return the container's state, including its routes if it has a namespace or link. Cheap for a new
        container.
        """
        link = self._layout.host_link(container)
        is_kept = namespace.is_kept(self._folder / container)
        if not is_kept and _index_of(link) is None:
            return self.bare_container_state()
        return self.read_state()

    def bare_container_state(self, *namespaces: str) -> KernelState:
        """Return the state of a container that has nothing but these namespaces."""
        return KernelState(namespaces=frozenset(namespaces), is_addressless=self._is_addressless())

    def read_state(self) -> KernelState:
        """Return the kernel state of this instance."""
        links: dict[int, tuple[str, LinkState]] = {}
        for link in self._lists.find(Entry(netlink.LINK)):
            name = link.name.rstrip(b"\0").decode(errors="replace")
            if name.startswith(self._layout.link_prefix):
                up, carrier = bool(link.flags & route_requests.IFF_UP), bool(link.flags & route_requests.IFF_LOWER_UP)
                links[link.link] = (name, LinkState(up, carrier, link.mac.hex(":")))
        routes, sourced = set(), set()
        local = set()
        for prefix, route in self._routes(protocol=ROUTE_PROTOCOL):
            if route.link in links and route.type == route_requests.UNICAST:
                routes.add((str(prefix.network_address), links[route.link][0]))
                sourced |= {str(prefix.network_address)} if any(route.source) else set()
            elif self._is_own_local(prefix, route):
                local.add(str(prefix))
        mounted, unmounted = self._namespaces()
        return KernelState(
            namespaces=mounted,
            stray_files=unmounted,
            links=dict(links.values()),
            routes=frozenset(routes),
            sourced=frozenset(sourced),
            is_addressless=self._is_addressless(),
            neighbours=frozenset(self._neighbours({index: name for index, (name, _) in links.items()})),
            local_routes=frozenset(local),
        )

    def make_namespace(self, attachment: Attachment, first_user_id: int | None = None) -> bool:
        """Create the container's namespace. Return False if it, or a link of an earlier container, already exists."""
        if namespace.is_kept(self._folder / attachment.id) or _index_of(attachment.host_link) is not None:
            return False
        namespace.create(self._folder / attachment.id, first_user_id)
        return True

    def kept_namespaces(self) -> frozenset[str]:
        """Return the ids of containers whose namespace is kept."""
        return self._namespaces()[0]

    def own_addresses(self) -> frozenset[str]:
        """Return all addresses of this node, including loopback addresses."""
        return frozenset(
            str(prefix.network_address)
            for prefix, _ in self._routes(kind=route_requests.LOCAL)
            if prefix.prefixlen == prefix.max_prefixlen
        )

    def end_stale_connections(self) -> None:
        """Close the node's connections to containers from addresses that the node lost since the last call."""
        previous, self._previous_addresses = self._previous_addresses, self._addresses()
        if previous - self._previous_addresses:
            socket_diag.end_connections(previous - self._previous_addresses, self._layout.container4, self._timeout_s)

    def other_routes(self) -> list[HostRoute]:
        """Return the routes of other programs, except default routes."""
        names = dict(socket.if_nameindex())
        layout = self._layout
        own_links = {
            index for index, name in names.items() if name.startswith(layout.link_prefix) or name == layout.mesh_link
        }
        return [
            HostRoute(prefix, names.get(route.link, "?"), route.table == route_requests.TABLE_MAIN)
            for prefix, route in self._routes()
            if prefix.prefixlen > 0 and route.type in (route_requests.UNICAST, route_requests.LOCAL)
            if not self._is_own_local(prefix, route) and route.link not in own_links
        ]

    def execute(self, operations: Sequence[LinkOperation]) -> None:
        """Execute the operations in order. Raises NetworkError at the first failure."""
        batch: list[Request] = []
        indexes: dict[str, int] = {}
        congestion = self._congestion.read() if any(isinstance(step, AddRoute) for step in operations) else ""
        for operation in operations:
            match operation:
                case RaiseLink(link):
                    batch.append(route_requests.raise_link(link, HOST_MAC))
                case AddRoute() | AddNeighbour():
                    if operation.link not in indexes:
                        indexes[operation.link] = self._index(operation.link)
                        prepare_link(operation.link)
                    batch.append(_host_request(operation, indexes[operation.link], congestion))
                case _:
                    self._socket.apply(batch)
                    batch, indexes = [], {}
                    self._execute_alone(operation)
        self._socket.apply(batch)

    def _execute_alone(self, operation: LinkOperation) -> None:
        match operation:
            case CreateNamespace(name):
                namespace.create(self._folder / name)
            case CreatePair(name, link, mac, mtu):
                self._create_pair(name, link, mac, mtu)
            case ConfigureInside(name, address4, address6, mac):
                self._configure_inside(name, (address4, address6), mac)
            case DeleteRoute(address, link):
                index = self._index(link)
                self._socket.apply([route_requests.delete_route(index, address)], fine=_GONE)
            case DeleteLinks(links):
                self._delete_links(links)
            case RemoveNamespace(name):
                namespace.remove(self._folder / name)
            case AddLocalRoute(prefix):
                self._socket.apply([route_requests.local_route(prefix, self._index("lo"))])
            case DeleteLocalRoute(prefix):
                self._socket.apply([route_requests.local_route(prefix, self._index("lo"), delete=True)], fine=_GONE)
            case RaiseLink() | AddRoute() | AddNeighbour():
                self.execute([operation])

    def _open_namespace(self, name: str) -> io.FileIO:
        return io.FileIO(f"{self._folder}/{name}")

    def _create_pair(self, name: str, link: str, mac: str, mtu: int) -> None:
        with self._open_namespace(name) as namespace_file:
            self._socket.apply(
                route_requests.create_pair(link, HOST_MAC, mtu, INSIDE_LINK, mac, namespace_file.fileno())
            )

    def _configure_inside(self, name: str, addresses: Sequence[str], mac: str) -> None:
        """Configure the container's end of the pair. Links are raised before routes are added (ENETDOWN). Safe to
        repeat.
        """
        with self._open_namespace(name) as namespace_file:
            inside = RouteSocket(self._timeout_s, namespace_file.fileno())
        try:
            index = next((link.link for link in inside.find(Entry(netlink.LINK, name=INSIDE_LINK.encode()))), None)
            if index is None:
                raise NetworkError(f"the namespace has no link {INSIDE_LINK}", why="it was renamed or deleted inside")
            congestion = self._congestion.read()
            prefixes = (*(self._service_prefixes if congestion else ()), *self._source_prefix())
            inside.apply(
                [
                    route_requests.raise_link("lo"),
                    route_requests.raise_link(INSIDE_LINK, mac),
                    *(route_requests.add_address(index, address) for address in addresses),
                    *_local_network_requests(index, self._layout.overlay4),
                    *_gateway_requests(index, prefixes, congestion),
                ]
            )
        finally:
            inside.close()

    def _delete_links(self, links: Sequence[str]) -> None:
        """Delete the links in one request, by a device group. Missing links are ignored."""
        group = self._layout.removal_group
        indexes = [index for link in links if (index := _index_of(link)) is not None]
        self._socket.apply([route_requests.group_link(index, group) for index in indexes], fine=_GONE)
        self._socket.apply([route_requests.delete_group(group)], fine=_GONE)

    def _namespaces(self) -> tuple[frozenset[str], frozenset[str]]:
        """Return the ids of mounted namespaces, and of files without a mount."""
        try:
            names = [entry.name for entry in self._folder.iterdir()]
        except FileNotFoundError:
            return frozenset(), frozenset()
        mounted = frozenset(name for name in names if namespace.is_kept(self._folder / name))
        return mounted, frozenset(names) - mounted

    def _is_addressless(self) -> bool:
        return not self._addresses()

    def _addresses(self) -> frozenset[str]:
        """Return the node's IPv4 addresses that the kernel may choose as source address."""
        return frozenset(socket.inet_ntoa(entry.address[:4]) for entry in self._address_entries())

    def _address_entries(self) -> list[Entry]:
        addresses = self._lists.find(Entry(netlink.ADDRESS, family=socket.AF_INET))
        self._last_entries = [entry for entry in addresses if entry.scope < route_requests.SCOPE_LINK]
        return self._last_entries

    def _source_prefix(self) -> list[str]:
        """Return the address from which this node connects to its containers: that of the first link, because the
        containers' links have none (devinet.c, inet_select_addr).

        The addresses are those of the last reading of the state, on which the operations were planned.
        """
        entries = sorted(self._last_entries or self._address_entries(), key=lambda entry: entry.link)
        return [f"{socket.inet_ntoa(entry.address[:4])}/32" for entry in entries[:1]]

    def _routes(self, protocol: int = 0, kind: int = 0) -> Iterable[tuple[IPv4Network | IPv6Network, Entry]]:
        """Yield the routes of all tables with their prefixes; `protocol` and `kind` filter them."""
        for family, size in _FAMILIES:
            for route in self._lists.find(Entry(netlink.ROUTE, family=family, protocol=protocol, type=kind)):
                yield ip_network((route.address[:size], route.prefix_bits)), route

    def _neighbours(self, links: dict[int, str]) -> Iterable[tuple[str, str, str]]:
        """Yield (address, link, MAC) of the permanent neighbour entries on these links."""
        for family, size in _FAMILIES:
            for entry in self._lists.find(Entry(netlink.NEIGHBOUR, family=family)):
                if entry.link in links and entry.flags & route_requests.PERMANENT and any(entry.mac):
                    yield str(ip_address(entry.address[:size])), links[entry.link], entry.mac.hex(":")

    def _is_own_local(self, prefix: IPv4Network | IPv6Network, route: Entry) -> bool:
        is_own = route.type == route_requests.LOCAL and route.protocol == ROUTE_PROTOCOL
        return is_own and str(prefix) in self._service_prefixes

    def _index(self, link: str) -> int:
        index = _index_of(link)
        if index is None:
            raise NetworkError(
                f"the link {link} is missing",
                why="another program deleted it",
                fix="the next reconcile creates it again",
            )
        return index


def _host_request(operation: AddRoute | AddNeighbour, index: int, congestion: str) -> Request:
    if isinstance(operation, AddRoute):
        return route_requests.add_route(index, operation.address, operation.source, congestion)
    return route_requests.add_neighbour(index, operation.address, operation.mac)


@functools.lru_cache(maxsize=8)  # the arguments are the same for nearly all containers
def _gateway_requests(index: int, node_prefixes: tuple[str, ...], congestion: str) -> tuple[Request, ...]:
    """Return a container's neighbours and routes: the default routes, and routes to its node that name `congestion`.

    After a change of the node's addresses, connections from the new one use BBR until the container is replaced.
    """
    return (
        *(route_requests.add_neighbour(index, gateway, HOST_MAC) for gateway in (GATEWAY4, GATEWAY6)),
        *(route_requests.add_gateway_route(index, gateway) for gateway in (GATEWAY4, GATEWAY6)),
        *(
            route_requests.add_gateway_route(index, GATEWAY6 if ":" in prefix else GATEWAY4, prefix, congestion)
            for prefix in node_prefixes
        ),
    )


@functools.lru_cache(maxsize=8)
def _local_network_requests(index: int, overlay: IPv4Network) -> tuple[Request, ...]:
    """Return routes that show the address range as a local network, as a bridge would. VPN clients such as gluetun
    block everything else, and send it into their tunnel. Packets follow the routes for the halves of the range.

    The same holds for the address that stands for public clients.
    """
    return (
        *(route_requests.add_gateway_route(index, GATEWAY4, str(half)) for half in overlay.subnets()),
        route_requests.add_link_route(index, overlay),
        route_requests.add_gateway_route(index, GATEWAY4, f"{UNTRUSTED_ADDRESS}/32"),
        route_requests.add_link_route(index, IPv4Network(f"{UNTRUSTED_ADDRESS}/31")),
    )


def _index_of(link: str) -> int | None:
    try:
        return socket.if_nametoindex(link)
    except OSError:
        return None
