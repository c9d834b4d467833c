"""Builds rtnetlink requests for links, addresses, routes and neighbours. Pure.

Fields: csrc/include/zl/netlink.h. Reasons for their values: csrc/netlink/message.c, rtnetlink(7).
"""

import socket
from ipaddress import IPv4Network

import msgspec

from zlayer.native import netlink
from zlayer.native.netlink import Entry, pack_entry
from zlayer.node.network.layout import ROUTE_PROTOCOL
from zlayer.node.network.linux.netlink_socket import Request

IFF_UP, IFF_LOWER_UP = 0x1, 0x10000
TABLE_MAIN, TABLE_LOCAL = 254, 255
UNICAST, LOCAL = 1, 2
PERMANENT = 0x80
SCOPE_LINK = 253  # the kernel chooses source addresses only of smaller scopes (devinet.c, in_dev_select_addr)

_SCOPE_HOST = 254
_PROTOCOL_BOOT = 3
_ONLINK = 4
_NODAD = 0x02
_FAMILIES = {False: (socket.AF_INET, 32, SCOPE_LINK), True: (socket.AF_INET6, 128, 0)}  # family, bits, scope of a route


def create_pair(link: str, host_mac: str, mtu: int, peer: str, peer_mac: str, namespace_fd: int) -> list[Request]:
    """Create a veth pair, both ends down. The host's end gets no link-local address, so it sends no router
    solicitations.
    """
    entry = Entry(
        netlink.PAIR,
        mtu=mtu,
        namespace_fd=namespace_fd,
        mac=_mac(host_mac),
        peer_mac=_mac(peer_mac),
        name=link.encode(),
        peer_name=peer.encode(),
    )
    no_link_local = Entry(netlink.LINK, no_link_local=1, name=link.encode())
    return [_request(entry, "create the link", link), _request(no_link_local, "set up the link", link)]


def raise_link(link: str, mac: str = "") -> Request:
    """Set a link up, and its MAC address if given."""
    return _request(Entry(netlink.LINK, flags=IFF_UP, mac=_mac(mac), name=link.encode()), "raise the link", link)


def group_link(index: int, group: int) -> Request:
    """Move a link into a device group."""
    return _request(Entry(netlink.LINK, link=index, group=group), "mark for removal the link", str(index))


def delete_group(group: int) -> Request:
    """Delete all links of a device group: 0.6 ms per link instead of 20 ms, because the kernel waits only once."""
    return _request(Entry(netlink.LINK, is_delete=1, group=group), "delete the links marked for removal", "")


def add_address(index: int, address: str) -> Request:
    """Add an address as /32 or /128. IPv6 skips duplicate address detection, which takes a second."""
    is_ipv6 = ":" in address
    family, bits, _ = _FAMILIES[is_ipv6]
    target = socket.inet_pton(family, address)
    flags = _NODAD if is_ipv6 else 0
    entry = Entry(netlink.ADDRESS, family=family, prefix_bits=bits, link=index, flags=flags, address=target)
    return _request(entry, "add the address", address)


def add_neighbour(index: int, address: str, mac: str) -> Request:
    """Add a permanent neighbour entry."""
    family = _FAMILIES[":" in address][0]
    target = socket.inet_pton(family, address)
    entry = Entry(netlink.NEIGHBOUR, family=family, link=index, flags=PERMANENT, mac=_mac(mac), address=target)
    return _request(entry, "add the neighbour", address)


def add_gateway_route(
    index: int, gateway: str, prefix: str = "", congestion: str = "", table: int = TABLE_MAIN
) -> Request:
    """Route a prefix by `gateway`, which needs no route of its own (onlink). Empty prefix: the default route.

    `congestion`: TCP congestion control of connections by this route; empty: the one of the namespace.
    """
    family = _FAMILIES[":" in gateway][0]
    address, _, length = prefix.partition("/")
    entry = Entry(
        netlink.ROUTE,
        family=family,
        prefix_bits=int(length or 0),
        table=table,
        protocol=_PROTOCOL_BOOT,
        type=UNICAST,
        link=index,
        flags=_ONLINK,
        address=socket.inet_pton(family, address) if address else b"",
        gateway=socket.inet_pton(family, gateway),
        name=congestion.encode(),
    )
    return _request(entry, f"add the route to {prefix or 'default'} by", gateway)


def add_link_route(index: int, network: IPv4Network) -> Request:
    """Route a network to a link without a gateway."""
    entry = _route(index, str(network.network_address))
    entry = msgspec.structs.replace(entry, prefix_bits=network.prefixlen, protocol=_PROTOCOL_BOOT)
    return _request(entry, "add the route to", str(network))


def add_route(index: int, address: str, source: str = "", congestion: str = "") -> Request:
    """Route one address to a link. `source`: the address to send from; empty: the kernel chooses. `congestion` as in
    `add_gateway_route`.
    """
    return _request(_route(index, address, source, congestion), "add the route to", address)


def delete_route(index: int, address: str) -> Request:
    return _request(msgspec.structs.replace(_route(index, address), is_delete=1), "delete the route to", address)


def local_route(prefix: str, loopback_index: int, *, delete: bool = False) -> Request:
    """Make every address of the prefix local to this node, like `ip route add local PREFIX dev lo`."""
    address, _, length = prefix.partition("/")
    is_ipv6 = ":" in address
    family = _FAMILIES[is_ipv6][0]
    entry = Entry(
        netlink.ROUTE,
        is_delete=int(delete),
        family=family,
        prefix_bits=int(length),
        table=TABLE_LOCAL,
        protocol=ROUTE_PROTOCOL,
        scope=0 if is_ipv6 else _SCOPE_HOST,
        type=LOCAL,
        link=loopback_index,
        address=socket.inet_pton(family, address),
    )
    return _request(entry, "delete the local route" if delete else "add the local route", prefix)


def _route(index: int, address: str, source: str = "", congestion: str = "") -> Entry:
    family, bits, scope = _FAMILIES[":" in address]
    target = socket.inet_pton(family, address)
    sent_from = socket.inet_pton(family, source) if source else b""
    return Entry(
        netlink.ROUTE,
        0,
        family,
        bits,
        TABLE_MAIN,
        ROUTE_PROTOCOL,
        scope,
        UNICAST,
        index,
        address=target,
        source=sent_from,
        name=congestion.encode(),
    )


def _request(entry: Entry, verb: str, name: str) -> Request:
    return Request(pack_entry(entry), verb, name)


def _mac(text: str) -> bytes:
    return bytes.fromhex(text.replace(":", ""))
