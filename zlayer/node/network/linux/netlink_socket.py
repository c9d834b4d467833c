"""Netlink sockets that send batches of requests and read lists. Every call blocks: network thread only.

A socket belongs to the network namespace of the thread that opened it, or of a descriptor. A batch is sent in few
system calls, but is not a transaction: after an error the kernel continues with the next request (netlink(7)). If the
answer is lost, it is unknown which requests succeeded; the next reconcile checks.
"""

import os
import socket
import struct
from collections.abc import Collection, Iterable, Iterator, Sequence

import msgspec

from zlayer.errors import NetworkError
from zlayer.native.netlink import Entry, Fault, NetlinkChannel

DUMP = 0x300

_REQUEST = 0x1
_HEADER = struct.Struct("=IHHII")  # length, type, flags, sequence, port


class Request(msgspec.Struct, frozen=True, gc=False):
    """An encoded netlink request. `verb` and `name` describe it in error messages."""

    data: bytes
    verb: str
    name: str = ""


class NetlinkSocket:
    """A socket of one netlink family, for encoded messages (`request`)."""

    def __init__(self, family: int, timeout_s: float, namespace_fd: int = -1) -> None:
        """Raises NetworkError."""
        try:
            self._channel = NetlinkChannel(family, timeout_s, namespace_fd)
        except OSError as exc:
            fix = "run zlayer as root (CAP_NET_ADMIN)"
            raise NetworkError("cannot open a netlink socket", why=str(exc.strerror), fix=fix) from exc

    def close(self) -> None:
        self._channel.close()

    def apply(self, requests: Sequence[Request], *, fine: Collection[int] = ()) -> None:
        """Send all requests. Raises NetworkError for the first one that failed with an errno not in `fine`."""
        if not requests:
            return
        try:
            faults = self._send(b"".join([request.data for request in requests]))
        except OSError as exc:
            raise _error(requests[0], f"no complete answer from the kernel: {exc.strerror}") from exc
        for fault in faults:
            if fault.errno not in fine:
                why = os.strerror(fault.errno) + (f": {fault.text}" if fault.text else "")
                raise _error(requests[fault.at], why)

    def send_request(self, request: Request) -> bytes:
        """Return the messages that answer the request, concatenated. Raises NetworkError."""
        try:
            return self._channel.send_request(request.data)
        except OSError as exc:
            raise _error(request, str(exc.strerror)) from exc

    def dump(self, request: Request) -> list[bytes]:
        """Return the messages that answer the request, without their headers. Raises NetworkError."""
        return [message[_HEADER.size :] for message in messages_in(self.send_request(request))]

    def _send(self, data: bytes) -> Sequence[Fault]:
        return self._channel.send(data)


class RouteSocket(NetlinkSocket):
    """A socket for links, addresses, routes and neighbours, whose requests are packed entries (`route_requests`)."""

    def __init__(self, timeout_s: float, namespace_fd: int = -1) -> None:
        super().__init__(socket.NETLINK_ROUTE, timeout_s, namespace_fd)

    def find(self, like: Entry) -> Iterable[Entry]:
        """Return all objects of this kind whose fields match those set in `like`. Raises NetworkError."""
        try:
            return self._channel.find(like)
        except OSError as exc:
            raise NetworkError("cannot read links and routes", why=str(exc.strerror), fix="zlayer doctor") from exc

    def _send(self, data: bytes) -> Sequence[Fault]:
        return self._channel.apply(data)


def messages_in(data: bytes) -> Iterator[bytes]:
    """Yield each message from a concatenation."""
    offset = 0
    while offset < len(data):
        length: int = _HEADER.unpack_from(data, offset)[0]
        yield data[offset : offset + length]
        offset += (length + 3) & ~3


def request(kind: int, flags: int, body: bytes, verb: str, name: str = "") -> Request:
    """Return a message of this type. `body`: its fixed part and its attributes."""
    return Request(_HEADER.pack(_HEADER.size + len(body), kind, _REQUEST | flags, 0, 0) + body, verb, name)


def attribute(kind: int, value: bytes) -> bytes:
    """Return one attribute, padded to four bytes. `value` may consist of attributes."""
    return struct.pack("=HH", 4 + len(value), kind) + value + bytes(-len(value) % 4)


def attributes_of(body: bytes, fixed_bytes: int) -> dict[int, bytes]:
    """Return the attributes after a message's fixed part by type, without the flags for nesting and byte order."""
    return dict(list_attributes(body, fixed_bytes))


def list_attributes(body: bytes, fixed_bytes: int) -> Iterator[tuple[int, bytes]]:
    """Yield type and value of each attribute, as in `attributes_of`. The entries of a list all have the same type."""
    offset = fixed_bytes
    while offset + 4 <= len(body):
        length, kind = struct.unpack_from("=HH", body, offset)
        if length < 4:
            break
        yield kind & 0x3FFF, body[offset + 4 : offset + length]
        offset += (length + 3) & ~3


def _error(request: Request, why: str) -> NetworkError:
    return NetworkError(f"cannot {request.verb} {request.name}".rstrip(), why=why, fix="zlayer doctor")
