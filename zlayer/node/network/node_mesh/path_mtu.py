"""Measures the path MTU and the round trip to other nodes with ICMP echoes of several sizes.

A link on the way may have a smaller MTU than the links at both ends, and the ICMP error that reports this is often
filtered. Then small requests pass, but large answers are lost and connections hang.
"""

import contextlib
import secrets
import socket
import struct
import time
from collections.abc import Collection, Iterable, Iterator

import msgspec

TRIES = 3  # packets may also be lost for other reasons
_SMALLER = (8000, 4000, 2000, *range(1408, 1279, -16), 1200, 992, 576)  # WireGuard pads packets to 16 bytes
_HEADERS_BYTES = 28  # of IPv4 and ICMP
_ECHO, _ECHO_REPLY = 8, 0  # RFC 792
_MTU_DISCOVER, _PROBE = 10, 3  # ip(7), IP_MTU_DISCOVER: never fragment, ignore the known path MTU
_TIMESTAMP_NS = 35  # socket(7), SO_TIMESTAMPNS
_TIMESPEC = struct.Struct("@ll")


class Echo(msgspec.Struct, frozen=True):
    """What the answers of one address have shown."""

    size: int  # the largest packet that it answered
    round_trip_s: float  # the shortest


def measure(addresses: Collection[str], max_size: int, wait_s: float) -> dict[str, int]:
    """Return the largest size up to `max_size` that each address answered, as `send_echoes` finds it."""
    return {address: echo.size for address, echo in send_echoes(addresses, max_size, wait_s).items()}


def send_echoes(addresses: Collection[str], max_size: int, wait_s: float) -> dict[str, Echo]:
    """Return what echoes of up to `max_size` show of each address. Omits addresses that do not answer.

    Blocks for `wait_s`, or up to TRIES times that if packets are lost. Raises OSError without permission for raw
    sockets.
    """
    echoes: dict[str, Echo] = {}
    with socket.socket(socket.AF_INET, socket.SOCK_RAW, socket.IPPROTO_ICMP) as channel:
        channel.setsockopt(socket.IPPROTO_IP, _MTU_DISCOVER, _PROBE)
        channel.setsockopt(socket.SOL_SOCKET, _TIMESTAMP_NS, 1)
        for attempt in range(TRIES):
            pending = [address for address in addresses if address not in echoes or echoes[address].size != max_size]
            if not pending:
                break
            sizes = (max_size, *(size for size in _SMALLER if size < max_size)) if attempt else (max_size,)
            for address, echo in _answers(channel, pending, sizes, wait_s):
                before = echoes.get(address, echo)
                echoes[address] = Echo(max(echo.size, before.size), min(echo.round_trip_s, before.round_trip_s))
    return echoes


def _answers(
    channel: socket.socket, addresses: Iterable[str], sizes: Collection[int], wait_s: float
) -> Iterator[tuple[str, Echo]]:
    """Yield each answer that comes in time, with its sender. Stops early when all have answered the largest size."""
    identifier = secrets.randbits(16)
    sent_at: dict[tuple[str, int], float] = {}
    for address in addresses:
        for size in sizes:
            with contextlib.suppress(OSError):  # no route, or a firewall of this machine
                packet, now = _echo(identifier, size), time.time()
                channel.sendto(packet, (address, 0))
                sent_at[address, size] = now
    pending = {address for address, _ in sent_at}
    deadline = time.monotonic() + wait_s
    while pending and (remaining_s := deadline - time.monotonic()) > 0:
        channel.settimeout(remaining_s)
        try:
            answer, notes, _, (sender, _) = channel.recvmsg(1 << 16, socket.CMSG_SPACE(_TIMESPEC.size))
        except TimeoutError:
            break
        head = answer[(answer[0] & 0xF) * 4 :][:8]
        if len(head) < 8:
            continue
        kind, _, _, reply_identifier, size = struct.unpack("!BBHHH", head)
        if (kind, reply_identifier) == (_ECHO_REPLY, identifier) and (sender, size) in sent_at:
            round_trip_s = _arrived_at(notes) - sent_at[sender, size]
            yield sender, Echo(size, round_trip_s if round_trip_s >= 0 else wait_s)  # the clock may have been set back
            if size == max(sizes):
                pending.discard(sender)


def _arrived_at(notes: Iterable[tuple[int, int, bytes]]) -> float:
    """Return when the kernel received a packet, by the wall clock: this thread may read it much later."""
    for level, kind, data in notes:
        if (level, kind, len(data)) == (socket.SOL_SOCKET, _TIMESTAMP_NS, _TIMESPEC.size):
            seconds, nanoseconds = _TIMESPEC.unpack(data)
            return float(seconds + nanoseconds / 1e9)
    return time.time()


def _echo(identifier: int, size: int) -> bytes:
    """Return an ICMP echo request whose packet has `size` bytes. Its sequence number is the size."""
    body = struct.pack("!HH", identifier, size)
    total = (_ECHO << 8) + sum(struct.unpack("!HH", body))
    total = (total & 0xFFFF) + (total >> 16)
    return (
        struct.pack("!BBH", _ECHO, 0, ~((total & 0xFFFF) + (total >> 16)) & 0xFFFF)
        + body
        + bytes(size - _HEADERS_BYTES)
    )
