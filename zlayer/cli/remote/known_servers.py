"""Keeps a context's list of servers in step with the cluster."""

import socket
from collections.abc import Iterable
from contextlib import suppress

import click
import msgspec

from zlayer.cli.connection import find_context_name
from zlayer.cli.public_address import host_from_here
from zlayer.client.contexts import edit_contexts, read_contexts
from zlayer.errors import ConfigError


def add_servers(name: str, urls: Iterable[str]) -> None:
    """Add servers to a context. Raises ConfigError, NotFoundError."""
    with edit_contexts() as contexts:
        context = contexts.get(name)
        contexts.put(name, msgspec.structs.replace(context, hosts=tuple(dict.fromkeys((*context.hosts, *urls)))))


def forget_server(places: Iterable[str], url: str) -> None:
    """Remove a server from the context in use, unless it is the last one. `places`: its ADDRESS:PORT. `url`: its entry,
    if that is known."""
    if not (name := find_context_name()):
        return
    addresses = {place.rpartition(":")[0].strip("[]") for place in places}
    removed = {one for one in read_contexts().get(name).hosts if one == url or addresses & _find_addresses(one)}
    with suppress(ConfigError), edit_contexts() as contexts:  # the node is removed, also if the file is read-only
        context = contexts.get(name)
        if hosts := tuple(one for one in context.hosts if one not in removed):
            contexts.put(name, msgspec.structs.replace(context, hosts=hosts))


def warn_of_unknown_servers(count: int) -> None:
    """Print how to complete the context in use if it has fewer addresses than the cluster has servers."""
    if (name := find_context_name()) and len(hosts := read_contexts().get(name).hosts) < count:
        fix = f"zlayer ctx add {name} {' '.join(hosts)} ssh://root@HOST"
        if not hosts[0].startswith("ssh://"):
            fix = "`api_listen` on each server, and a new `zlayer ctx invite`"
        click.echo(f"the context {name} does not know all {count} servers. Try: {fix}", err=True)


def _find_addresses(url: str) -> set[str]:
    host = host_from_here(url).strip("[]")
    with suppress(OSError, UnicodeError):
        return {host, *(str(entry[4][0]) for entry in socket.getaddrinfo(host, None))}
    return {host}
