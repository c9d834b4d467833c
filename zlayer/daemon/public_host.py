"""The host at which people reach this machine: the first public host of `--advertise`, else its first one, else the
address of the default route.

Reads /proc and uses ioctl(2), because the full list of addresses (`zlayer.daemon.addresses`) takes a second.
"""

import fcntl
import ipaddress
import socket
import struct
import time
from collections.abc import Callable, Iterable
from pathlib import Path

from zlayer.config import Config
from zlayer.model.edge.address_hosts import address_of, is_public_address

LOOPBACK = "127.0.0.1"
KEPT_S = 10.0  # how long an address is cached; the machine may get a new one
SIOCGIFADDR = 0x8915  # netdevice(7)
_NAME_BYTES = 16  # IFNAMSIZ
_UP_GATEWAY = 0x3  # RTF_UP, RTF_GATEWAY
_GLOBAL_SCOPE = "00"


class PublicHost:
    """Finds the host at which people reach this machine. Cached, because each view of a deployment needs it."""

    def __init__(self, config: Config, find: Callable[[], str] | None = None) -> None:
        public = [host for host in config.advertise if address_of(host) is None or is_public_address(host)]
        self._advertised = next(iter(public or config.advertise), "").strip("[]")
        self._find = find or default_route_address
        self._found, self._until = "", 0.0

    def host(self) -> str:
        """Return an address, or the name that an operator configured; the loopback address for a machine without a
        network."""
        if self._advertised:
            return self._advertised
        now = time.monotonic()
        if now >= self._until:
            self._found, self._until = self._find() or LOOPBACK, now + KEPT_S
        return self._found


def default_route_address() -> str:
    """Return the address of the default route's link; empty if there is none."""
    try:
        if name := default_link(Path("/proc/net/route").read_text().splitlines()[1:]):
            return _address_of(name)
        return first_global(Path("/proc/net/if_inet6").read_text().splitlines())
    except (OSError, IndexError, ValueError):
        return ""


def default_link(routes: Iterable[str]) -> str:
    """Return the link of the IPv4 default route with the lowest metric (proc_pid_net(5)); empty if there is none."""
    fields = [line.split() for line in routes]
    links = [
        (int(columns[6]), columns[0])
        for columns in fields
        if len(columns) > 7 and columns[1] == columns[7] == "00000000" and int(columns[3], 16) & _UP_GATEWAY
    ]
    return min(links)[1] if links else ""


def first_global(addresses: Iterable[str]) -> str:
    """Return the first global IPv6 address, for a machine without IPv4; empty if there is none."""
    for line in addresses:
        digits, _, _, scope, _, name = line.split()
        if scope == _GLOBAL_SCOPE and not name.startswith("zl"):
            return str(ipaddress.IPv6Address(int(digits, 16)))
    return ""


def _address_of(link: str) -> str:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as any_socket:
        request = struct.pack("256s", link.encode()[: _NAME_BYTES - 1])
        return socket.inet_ntoa(fcntl.ioctl(any_socket.fileno(), SIOCGIFADDR, request)[20:24])
