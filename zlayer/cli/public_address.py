"""The addresses of services as this machine reaches them.

Behind NAT, as at many providers, a server only knows its private address. The command line reaches its API at another
one, and shows that: a public endpoint listens on all addresses unless the deployment file or a setting names one.
"""

from collections.abc import Sequence
from functools import cache
from typing import TYPE_CHECKING

import click

from zlayer.cli.output import is_terminal

if TYPE_CHECKING:  # importing records is slow, and the commands that print them import them anyway
    from zlayer.model.api import EndpointView, ServiceDetails

_MAX_OTHER_URLS = 3  # in one line of a table; `zlayer status DEPLOYMENT` lists all
_PROXIES = ("proxyjump", "proxycommand")  # with these, only another machine reaches the host


def public_addresses(service: "ServiceDetails") -> list[str]:
    """Return the URL of each public endpoint, or host:port where a browser cannot open it."""
    return [address for endpoint in service.endpoints if (address := public_address(endpoint))]


def list_table_addresses(service: "ServiceDetails") -> list[str]:
    """Return `public_addresses`, and at a terminal also the first few URLs of further hosts. Scripts read one URL for
    each endpoint."""
    others = [url for endpoint in service.endpoints for url in endpoint.other_urls] if is_terminal() else []
    return [*public_addresses(service), *others[:_MAX_OTHER_URLS]]


def public_address(endpoint: "EndpointView") -> str:
    """Return the URL of an endpoint, or host:port where a browser cannot open it; empty if it is not public."""
    address = endpoint.url or endpoint.public_address
    context = click.get_current_context(silent=True)
    client = (context.find_root().obj or {}).get("client") if context is not None else None
    if not address or endpoint.is_address_fixed or client is None or not client.is_remote:
        return address
    return address_from_here(address, client.transport.where)


def address_from_here(address: str, api: str) -> str:
    """Return a service's URL or host:port with the host of `api` in place of a private IP address.

    `api`: `ssh://…` or `https://…`, of which only the first counts.
    """
    from ipaddress import ip_address  # slow, and only remote commands need it
    from urllib.parse import urlsplit

    shown = urlsplit(address if "://" in address else f"//{address}").hostname or ""
    try:
        if ip_address(shown).is_global:
            return address
    except ValueError:  # a name
        return address
    reached = host_from_here(api)
    if not reached:
        return address
    brackets = f"[{shown}]" if ":" in shown else shown
    return address.replace(brackets, reached, 1)


def host_from_here(api: str) -> str:
    """Return the host at which this machine reaches an API, as in a URL; empty for one that is local or behind a
    forwarded port."""
    from ipaddress import ip_address
    from urllib.parse import urlsplit

    reached = _ssh_host(api) if api.startswith("ssh://") else urlsplit(api.partition(",")[0]).hostname or ""
    try:
        is_local = ip_address(reached).is_loopback
    except ValueError:
        is_local = reached in ("", "localhost")
    if is_local:
        return ""
    return f"[{reached}]" if ":" in reached else reached


def api_places_from_here(places: Sequence[str], api: str) -> tuple[str, ...]:
    """Return where other machines may reach the API (ADDRESS:PORT): also at the host at which this machine does."""
    return tuple(dict.fromkeys([*(address_from_here(place, api) for place in places), *places]))


@cache
def _ssh_host(url: str) -> str:
    """Return the host to which ssh connects, which may have another name in ~/.ssh/config; empty if only a jump host
    reaches it."""
    from zlayer.client.ssh_login import read_ssh_settings
    from zlayer.client.ssh_transport import parse_ssh_url

    options = dict(read_ssh_settings(parse_ssh_url(url)))
    return "" if any(name in options for name in _PROXIES) else options.get("hostname", "")
