"""Finds the public hosts for which the machine's resolver answers with a loopback address (see own_hosts_core.py).

The resolver is asked only for hosts of /etc/hosts: it would remember for long that another host has no record yet.
"""

import asyncio
import importlib
import socket
from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path

from zlayer.base.clock import Clock
from zlayer.model.edge.names import OwnHost
from zlayer.model.edge.routing import Listener
from zlayer.node.agent.network.own_hosts_core import (
    choose_address,
    find_served_hosts,
    list_loopback_names,
    replace_loopback,
)

HOSTS_FILE = Path("/etc/hosts")
ASK_EVERY_S = 10.0  # a resolver reads a changed file with a delay, and the node's address may change
QUERY_TIMEOUT_S = 1.0
# Addresses for documentation (RFC 5737, RFC 3849), which only the default route covers. Nothing is sent there.
_FAR_AWAY = {4: (socket.AF_INET, "203.0.113.255"), 6: (socket.AF_INET6, "2001:db8:ffff::1")}


class OwnHosts:
    """The answers that the DNS service gives to containers in place of the resolver's."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._asked: object = None  # hosts and resolvers of the last queries
        self._asked_at = 0.0
        self.hosts: tuple[OwnHost, ...] = ()

    async def refresh(self, listeners: Sequence[Listener], resolvers: Sequence[str]) -> None:
        """Ask the resolvers, if that is due."""
        names = [name for name in _read_loopback_names() if "." in name]
        served = find_served_hosts(names, listeners) if names else {}
        now = self._clock.now()
        if self._asked == (served, resolvers) and 0 <= now - self._asked_at < ASK_EVERY_S:
            return
        self._asked = served, resolvers
        self._asked_at = now
        checks = (self._check(host, version, served, resolvers) for host in served for version in _FAR_AWAY)
        self.hosts = tuple(host for host in await asyncio.gather(*checks) if host is not None)

    async def _check(
        self, host: str, version: int, served: Mapping[str, frozenset[str]], resolvers: Sequence[str]
    ) -> OwnHost | None:
        answer = await _ask_resolvers(host, version, resolvers)
        if answer is None:  # the last answer stays while the resolver restarts
            return next((own for own in self.hosts if (own.host, own.version) == (host, version)), None)
        addresses = replace_loopback(answer, choose_address(served[host], version, _find_main_address(version)))
        return None if addresses is None else OwnHost(host, version, addresses)


async def _ask_resolvers(host: str, version: int, resolvers: Sequence[str]) -> list[str] | None:
    """Return the addresses that containers would get; None: no resolver answers."""
    # Imported here: it takes megabytes and tenths of a second, and most servers are not named like a site.
    await asyncio.to_thread(importlib.import_module, "dns.asyncresolver")
    import dns.asyncresolver
    import dns.exception
    import dns.resolver

    resolver = dns.asyncresolver.Resolver(configure=False)
    resolver.nameservers = list(resolvers)
    try:
        records = await resolver.resolve(f"{host}.", "A" if version == 4 else "AAAA", lifetime=QUERY_TIMEOUT_S)
    except (dns.resolver.NXDOMAIN, dns.resolver.NoAnswer):
        return []
    except (dns.exception.DNSException, OSError):
        return None
    return sorted(record.to_text() for record in records)


def _find_main_address(version: int) -> str:
    """Return the source address of the default route; empty without one."""
    family, address = _FAR_AWAY[version]
    try:
        with socket.socket(family, socket.SOCK_DGRAM) as channel:
            channel.connect((address, 9))  # only chooses the route (udp(7))
            return str(channel.getsockname()[0])
    except OSError:
        return ""


def _read_loopback_names() -> frozenset[str]:
    """Reads the file only after a change, because it is polled."""
    try:
        status = HOSTS_FILE.stat()
        return _names_of(status.st_dev, status.st_ino, status.st_size, status.st_mtime_ns)
    except OSError:
        return frozenset()


@lru_cache(1)
def _names_of(*_: int) -> frozenset[str]:
    return list_loopback_names(HOSTS_FILE.read_text(errors="replace"))
