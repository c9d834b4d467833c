"""Lists and deletes conntrack entries, for example so that the next owner of an address receives no packets of old
connections.

Uses ctnetlink (nfnetlink, subsystem 1): one dump, then one delete per entry. Every dump walks the kernel's whole hash
table (11 ms for 262,144 buckets). A small table is therefore listed once for all addresses. For a big one, the kernel
filters: one dump per address and direction (CTA_FILTER, Linux 5.8). Older kernels ignore the filter, so each entry is
checked here again. Every call blocks: network thread only.
"""

import errno
import socket
import struct
from collections.abc import Collection, Iterable
from ipaddress import ip_address
from pathlib import Path

import msgspec

from zlayer.model.network import PrivatePort
from zlayer.node.network.linux.netlink_socket import DUMP, NetlinkSocket, Request, attribute, attributes_of, request

_COUNT = Path("/proc/sys/net/netfilter/nf_conntrack_count")
_LISTED_PER_ADDRESS = 2048  # entries; listing this many costs about as much as two filtered dumps
_NETLINK_NETFILTER = 12
_GET, _DELETE = (1 << 8) | 1, (1 << 8) | 2
_NESTED = 0x8000
_FIXED_BYTES = 4  # struct nfgenmsg
_CTA_TUPLE_ORIG, _CTA_TUPLE_REPLY, _CTA_ID, _CTA_ZONE, _CTA_FILTER = 1, 2, 12, 18, 25
_SIDES = (_CTA_TUPLE_ORIG, _CTA_TUPLE_REPLY)
_CTA_PROTOINFO = 4
_CTA_TUPLE_IP, _CTA_TUPLE_PROTO = 1, 2
_CTA_PROTO_NUM, _CTA_PROTO_SRC_PORT, _CTA_PROTO_DST_PORT = 1, 2, 3
_CTA_PROTOINFO_TCP = _CTA_PROTOINFO_TCP_STATE = 1
_ESTABLISHED = b"\x03"  # enum tcp_conntrack
_CTA_IP_SRC = {4: 1, 16: 3}  # by bytes of the address; the next number is the destination's
_FAMILY = {4: socket.AF_INET, 16: socket.AF_INET6}
_CTA_FILTER_ORIG_FLAGS, _CTA_FILTER_REPLY_FLAGS = 1, 2
_FLAG_IP_SRC = 1
_GONE = frozenset({errno.ENOENT})


class Flow(msgspec.Struct, frozen=True):
    """The entry of a TCP or UDP connection. Each end is an address and a port."""

    client: tuple[str, int]
    called: tuple[str, int]  # the destination that the client chose
    server: tuple[str, int]  # the destination after DNAT
    is_udp: bool
    is_established: bool  # TCP: neither side has closed the connection
    delete: Request


def delete_entries(addresses: Iterable[str], timeout_s: float) -> int:
    """Delete every conntrack entry that the addresses opened or answer; return how many. Raises NetworkError.

    Returns 0 for a kernel without connection tracking.
    """
    packed_addresses = {ip_address(address).packed for address in addresses}
    deletes = (_delete_request(body, packed_addresses) for body in _list(packed_addresses, _SIDES, timeout_s))
    unique = {delete.data: delete for delete in deletes if delete is not None}
    _delete(list(unique.values()), timeout_s)
    return len(unique)


def find_flows(servers: Collection[str], timeout_s: float) -> list[Flow]:
    """Return the connections that these addresses answer. Raises NetworkError."""
    packed_addresses = {ip_address(address).packed for address in servers}
    flows = (_flow_of(body, packed_addresses) for body in _list(packed_addresses, (_CTA_TUPLE_REPLY,), timeout_s))
    return list({flow.delete.data: flow for flow in flows if flow is not None}.values())


def delete_flows(flows: Iterable[Flow], timeout_s: float) -> None:
    """Delete the entries that still exist. Raises NetworkError."""
    _delete([flow.delete for flow in flows], timeout_s)


def delete_untranslated(ports: Collection[PrivatePort], timeout_s: float) -> None:
    """Delete the UDP entries for these ports that lead to another port than the private one. Raises NetworkError."""
    listen = {(str(ip_address(port.address)), port.port): port.listen for port in ports}
    flows = [flow for flow in find_flows({port.address for port in ports}, timeout_s) if flow.is_udp]
    delete_flows((flow for flow in flows if listen.get(flow.called) not in (None, flow.server[1])), timeout_s)


def delete_udp_paths(paths: Collection[tuple[str, str]], timeout_s: float) -> None:
    """Delete the UDP entries that lead from the first address of a path to its second. Raises NetworkError."""
    flows = find_flows({server for _, server in paths}, timeout_s)
    delete_flows((flow for flow in flows if flow.is_udp and (flow.called[0], flow.server[0]) in paths), timeout_s)


def _list(packed_addresses: set[bytes], sides: tuple[int, ...], timeout_s: float) -> list[bytes]:
    """Return at least the entries whose source address, in a tuple of `sides`, is in `packed_addresses`."""
    try:
        count = int(_COUNT.read_text())
    except FileNotFoundError:
        return []
    if count == 0 or not packed_addresses:
        return []
    conntrack = NetlinkSocket(_NETLINK_NETFILTER, timeout_s)
    try:
        bodies = (body for dump in _dumps(packed_addresses, sides, count) for body in conntrack.dump(dump))
        return [body for body in bodies if any(packed in body for packed in packed_addresses)]  # cheaper than parsing
    finally:
        conntrack.close()


def _delete(deletes: list[Request], timeout_s: float) -> None:
    if deletes:
        conntrack = NetlinkSocket(_NETLINK_NETFILTER, timeout_s)
        try:
            conntrack.apply(deletes, fine=_GONE)  # _GONE: the connection ended meanwhile
        finally:
            conntrack.close()


def _flow_of(body: bytes, servers: set[bytes]) -> Flow | None:
    attributes = attributes_of(body, _FIXED_BYTES)
    original, reply = (attributes.get(side, b"") for side in _SIDES)
    ports, reply_ports = (
        attributes_of(attributes_of(side, 0).get(_CTA_TUPLE_PROTO, b""), 0) for side in (original, reply)
    )
    server = _source_of(reply)
    delete = _delete_request(body, servers) if server in servers and _CTA_PROTO_SRC_PORT in ports else None
    if delete is None:
        return None
    called = attributes_of(attributes_of(original, 0)[_CTA_TUPLE_IP], 0)[_CTA_IP_SRC[len(server)] + 1]
    tcp = attributes_of(attributes.get(_CTA_PROTOINFO, b""), 0).get(_CTA_PROTOINFO_TCP, b"")
    return Flow(
        client=_end_of(_source_of(original), ports[_CTA_PROTO_SRC_PORT]),
        called=_end_of(called, ports[_CTA_PROTO_DST_PORT]),
        server=_end_of(server, reply_ports[_CTA_PROTO_SRC_PORT]),
        is_udp=ports[_CTA_PROTO_NUM][0] == socket.IPPROTO_UDP,
        is_established=attributes_of(tcp, 0).get(_CTA_PROTOINFO_TCP_STATE) == _ESTABLISHED,
        delete=delete,
    )


def _end_of(packed: bytes, port: bytes) -> tuple[str, int]:
    return socket.inet_ntop(_FAMILY[len(packed)], packed), int.from_bytes(port, "big")


def _dumps(packed_addresses: set[bytes], sides: tuple[int, ...], count: int) -> list[Request]:
    if count <= _LISTED_PER_ADDRESS * len(packed_addresses):
        return [request(_GET, DUMP, _fixed(socket.AF_UNSPEC), "list the connections")]
    return [_filtered_dump(packed, side) for packed in sorted(packed_addresses) for side in sides]


def _filtered_dump(packed: bytes, side: int) -> Request:
    flags = _CTA_FILTER_ORIG_FLAGS if side == _CTA_TUPLE_ORIG else _CTA_FILTER_REPLY_FLAGS
    source = attribute(_CTA_IP_SRC[len(packed)], packed)
    tuple_ = attribute(side | _NESTED, attribute(_CTA_TUPLE_IP | _NESTED, source))
    only = attribute(_CTA_FILTER | _NESTED, attribute(flags, struct.pack("=I", _FLAG_IP_SRC)))
    fixed = _fixed(_FAMILY[len(packed)])
    return request(_GET, DUMP, fixed + tuple_ + only, "list the connections of", str(ip_address(packed)))


def _delete_request(body: bytes, packed_addresses: set[bytes]) -> Request | None:
    """Return the request that deletes this entry, or None if none of the addresses is involved.

    The original source opened the connection; the reply source accepted it, also behind DNAT.
    """
    attributes = attributes_of(body, _FIXED_BYTES)
    sources = {_source_of(attributes.get(side, b"")) for side in _SIDES} & packed_addresses
    if not sources:
        return None
    identifying = [(_CTA_TUPLE_ORIG | _NESTED, attributes[_CTA_TUPLE_ORIG])]
    identifying += [(kind, attributes[kind]) for kind in (_CTA_ID, _CTA_ZONE) if kind in attributes]
    encoded = b"".join(attribute(kind, value) for kind, value in identifying)
    address = sources.pop()
    return request(_DELETE, 0, _fixed(body[0]) + encoded, "forget a connection of", str(ip_address(address)))


def _fixed(family: int) -> bytes:
    return struct.pack("=BBH", family, 0, 0)


def _source_of(tuple_: bytes) -> bytes:
    addresses = attributes_of(attributes_of(tuple_, 0).get(_CTA_TUPLE_IP, b""), 0)
    return next((addresses[kind] for kind in _CTA_IP_SRC.values() if kind in addresses), b"")
