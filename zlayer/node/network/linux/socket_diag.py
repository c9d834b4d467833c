"""Lists TCP listeners, and closes connections whose local address the node has lost, or whose server is on a lost node.

No answers arrive on those any more, and no error is reported: requests would hang until their timeout. Uses sock_diag
(sock_diag(7), linux/inet_diag.h; SOCK_DESTROY: Linux 4.5). Every call blocks.
"""

import errno
import socket
import struct
from collections.abc import Collection, Iterable
from ipaddress import IPv4Address, IPv4Network, IPv6Address

from zlayer.node.network.linux.netlink_socket import DUMP, NetlinkSocket, request

_NETLINK_SOCK_DIAG = 4
_BY_FAMILY, _DESTROY = 20, 21
_ALL_STATES, _LISTENING = 0xFFFFFFFF, 1 << 10  # TCP_LISTEN
_ID_AT, _ID_BYTES = 4, 48  # struct inet_diag_sockid in struct inet_diag_msg: ports, addresses, link, cookie
_SOURCE_AT, _TARGET_AT = _ID_AT + 4, _ID_AT + 20
_ANY_COOKIE = b"\xff" * 8  # INET_DIAG_NOCOOKIE
_IPV4_MAPPED = IPv6Address("::ffff:0:0").packed[:12]
_FINE = frozenset({errno.ENOENT, errno.EOPNOTSUPP})  # already closed; a kernel without SOCK_DESTROY


def end_connections(lost: Collection[str], containers: IPv4Network, timeout_s: float) -> int:
    """Close every TCP connection from one of the addresses to a container; return how many. Raises NetworkError."""
    sources = {IPv4Address(address).packed for address in lost}
    channel = NetlinkSocket(_NETLINK_SOCK_DIAG, timeout_s)
    try:
        destroys = [
            request(_DESTROY, 0, _diag_request(body[_ID_AT : _ID_AT + _ID_BYTES]), "end a connection of a lost address")
            for body in channel.dump(request(_BY_FAMILY, DUMP, _diag_request(bytes(_ID_BYTES)), "list the connections"))
            if body[_SOURCE_AT : _SOURCE_AT + 4] in sources
            and IPv4Address(body[_TARGET_AT : _TARGET_AT + 4]) in containers
        ]
        channel.apply(destroys, fine=_FINE)
        return len(destroys)
    finally:
        channel.close()


def destroy_sockets(
    ends: Iterable[tuple[tuple[str, int], tuple[str, int]]], timeout_s: float, namespace_fd: int = -1
) -> None:
    """Close the IPv4 connections with these local and remote ends, in a network namespace (-1: the node's). Their
    programs get ECONNABORTED. Raises NetworkError."""
    destroys = []
    for (address, port), (peer, peer_port) in ends:
        socket_id = struct.pack("!HH16s16sI", port, peer_port, socket.inet_aton(address), socket.inet_aton(peer), 0)
        destroys.append(request(_DESTROY, 0, _diag_request(socket_id + _ANY_COOKIE), "end a connection to", peer))
    channel = NetlinkSocket(_NETLINK_SOCK_DIAG, timeout_s, namespace_fd)
    try:
        channel.apply(destroys, fine=_FINE)
    finally:
        channel.close()


def list_reachable_ports(namespace_fd: int, timeout_s: float) -> set[int]:
    """Return the TCP ports that listen on other addresses than loopback. Raises NetworkError."""
    channel, ports = NetlinkSocket(_NETLINK_SOCK_DIAG, timeout_s, namespace_fd), set[int]()
    try:
        for family, prefix in ((socket.AF_INET, _IPV4_MAPPED), (socket.AF_INET6, b"")):
            asked = _diag_request(bytes(_ID_BYTES), family, _LISTENING)
            for body in channel.dump(request(_BY_FAMILY, DUMP, asked, "list the listeners")):
                address = IPv6Address((prefix + body[_SOURCE_AT:])[:16])
                if not (address.ipv4_mapped or address).is_loopback:
                    ports.add(int.from_bytes(body[_ID_AT : _ID_AT + 2]))
        return ports
    finally:
        channel.close()


def _diag_request(socket_id: bytes, family: int = socket.AF_INET, states: int = _ALL_STATES) -> bytes:
    """Return a struct inet_diag_req_v2."""
    return struct.pack("=BBBBI", family, socket.IPPROTO_TCP, 0, 0, states) + socket_id
