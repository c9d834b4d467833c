"""What a CI job's runner needs for this cluster: a processor that can build its images, and a way to its API."""

import socket
from collections.abc import Collection, Sequence

import click

from zlayer.client.api_client import ApiClient
from zlayer.client.transport import parse_api_url
from zlayer.model.edge.address_hosts import is_public_address
from zlayer.model.platform import parse_platform
from zlayer.model.security.access import NewTrust

GITHUB_ISSUER = "https://token.actions.githubusercontent.com"  # other issuers have their own runners


def read_processors(client: ApiClient) -> frozenset[str]:
    """Return the processors of the cluster's nodes, such as `arm64`. Raises ApiError."""
    platforms = client.get("/api/v1/images/platforms", list[str])
    return frozenset(parse_platform(platform).architecture for platform in platforms)


def warn_of_runners(created: NewTrust, processors: Collection[str]) -> None:
    """Print a warning if the provider's usual runners cannot build the cluster's images, or do not reach its API."""
    rule = created.rule
    if rule.provider == "gitlab" and "arm64" in processors:
        fix = "install qemu-user-static on the runner's machine"
        if len(processors) == 1:
            fix = "give the job the tag of an arm64 runner; at gitlab.com, `tags: [saas-linux-small-arm64]`"
        click.echo(f"warning: an x86-64 runner cannot build for the cluster's arm64 nodes. Try: {fix}", err=True)
    hosts = [parse_api_url(place)[0] for place in created.places]
    addresses = [address for host in hosts for address in _resolve(host)]
    if warning := explain_unreached(addresses, has_ipv6=rule.issuer != GITHUB_ISSUER):
        click.echo(f"warning: {warning}", err=True)


def explain_unreached(addresses: Sequence[str], *, has_ipv6: bool) -> str:
    """Return why a runner on the internet reaches none of the API's addresses; empty: it may reach one."""
    public = [address for address in addresses if is_public_address(address)]
    if addresses and not public:
        return f"{addresses[0]} is a private address, so only a runner in that network reaches it"
    if public and not has_ipv6 and all(":" in address for address in public):
        return (
            f"GitHub's runners have no IPv6, so they do not reach {public[0]}. Try: give the server a public IPv4 "
            "address and repeat this command, or write your own runner into `runs-on`"
        )
    return ""


def _resolve(host: str) -> list[str]:
    """Return the addresses of a name or address; none if this machine does not know them."""
    try:
        return [str(entry[4][0]) for entry in socket.getaddrinfo(host.strip("[]"), None, type=socket.SOCK_STREAM)]
    except (OSError, UnicodeError):
        return []
