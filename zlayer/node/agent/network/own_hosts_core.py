"""Decides which public hosts get the node's address in the answers for containers. Pure.

A server that is named like its site has that name in /etc/hosts, with 127.0.1.1. systemd-resolved and dnsmasq answer
from that file. In a container, such an address leads to the container itself.
"""

import contextlib
from collections.abc import Iterable, Sequence
from ipaddress import ip_address

from zlayer.model.edge.routing import Listener

MAX_HOSTS = 32  # each costs two queries; a file that blocks advertising has thousands of names
MAX_HOST_CHARS = 63  # the table of names stores a host as one label
_ANY_ADDRESS = ("0.0.0.0", "::")  # noqa: S104


def list_loopback_names(hosts_text: str) -> frozenset[str]:
    """Return the names that have a loopback address in /etc/hosts (hosts(5)), in lower case."""
    names: set[str] = set()
    for line in hosts_text.removeprefix("\ufeff").splitlines():
        address, *aliases = line.partition("#")[0].split() or [""]
        with contextlib.suppress(ValueError):
            if ip_address(address).is_loopback:
                names.update(alias.lower().rstrip(".") for alias in aliases)
    return frozenset(names)


def find_served_hosts(names: Iterable[str], listeners: Iterable[Listener]) -> dict[str, frozenset[str]]:
    """Return those of the names that public endpoints have as hosts, each with the addresses of its listeners."""
    addresses: dict[str, set[str]] = {}
    for listener in listeners:
        for route in () if listener.internal else listener.routes:
            for host in route.hosts:
                addresses.setdefault(host, set()).add(listener.address)
    served: dict[str, frozenset[str]] = {}
    for name in sorted(names):
        wildcards = (f"*{name[index:]}" for index, char in enumerate(name) if char == ".")
        found = next((addresses[host] for host in (name, *wildcards) if host in addresses), None)
        if found and len(name) <= MAX_HOST_CHARS and len(served) < MAX_HOSTS:
            served[name] = frozenset(found)
    return served


def choose_address(listening: Iterable[str], version: int, main_address: str) -> str:
    """Return where containers reach listeners by one IP version; empty: nowhere. `main_address`: the node's own."""
    addresses = sorted(address for address in listening if ip_address(address).version == version)
    if any(address in _ANY_ADDRESS for address in addresses):
        return main_address
    return next((address for address in addresses if not ip_address(address).is_loopback), "")


def replace_loopback(answer: Sequence[str], own_address: str) -> tuple[str, ...] | None:
    """Return a resolver's addresses with `own_address` in place of loopback addresses; None: it has no such address."""
    others = [address for address in answer if not ip_address(address).is_loopback]
    if len(others) == len(answer):
        return None
    return tuple(dict.fromkeys(filter(None, (own_address, *others))))
