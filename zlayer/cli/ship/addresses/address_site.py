"""HTTPS for an app without a host name: at the server's IP address, if an authority can certify that.

The plain endpoint stays. So the app works when the authority refuses, and at the server's other addresses.
"""

from collections.abc import Collection
from typing import Any

from zlayer.cli.public_address import host_from_here, public_address
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.model.api import NodeView, ServiceDetails
from zlayer.model.edge.address_hosts import address_of, is_public_address, url_host

ENDPOINT = "https-address"
_PRIVATE = "the app gets plain HTTP: the server has no public IP address, only {}. HTTPS needs a host name"


def add_address_site(client: ApiClient, endpoints: list[dict[str, Any]]) -> tuple[str, ...]:
    """Add an HTTPS endpoint beside a new service's plain one, or return a remark if the address is private. Nothing
    changes without ACME."""
    if "host" in endpoints[0]:
        return ()
    try:
        node = client.get("/api/v1/node", NodeView)
    except ApiError:  # the caller's role does not include the node
        return ()
    if not node.has_acme:
        return ()
    reached = host_from_here(client.transport.where) if client.is_remote else ""
    # Behind NAT, the server knows only its private address
    address = next(filter(is_public_address, (reached, node.public_host)), "")
    if not address:
        return (_PRIVATE.format(node.public_host),)
    host = url_host(str(address_of(address)))
    endpoints.append({**endpoints[0], "name": ENDPOINT, "protocol": "https", "host": host, "redirect_https": False})
    return ()


def working_addresses(service: ServiceDetails, certified: Collection[str]) -> list[str]:
    """Return the service's public URLs. Of the two at the server's address, that is HTTPS if its endpoint is in
    `certified` (`deployment/service/endpoint`), else plain HTTP."""
    endpoints = list(service.endpoints)
    secure = next((endpoint for endpoint in endpoints if endpoint.name == ENDPOINT), None)
    plain = next((one for one in endpoints if secure and (one.protocol, one.port) == ("http", secure.port)), None)
    if secure is not None and plain is not None:
        endpoints.remove(plain if f"{service.deployment}/{service.name}/{ENDPOINT}" in certified else secure)
    return [address for endpoint in endpoints if (address := public_address(endpoint))]
