"""Lets a Compose project that publishes the nodes' HTTP port share that port with other sites. Pure.

`ports: ["80:8080"]` becomes a `tcp` endpoint, which needs the whole port. Where sites already use the port, the project
gets the HTTP requests for all other hosts instead.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from zlayer.config import Config
from zlayer.model.deployment import Deployment, Endpoint
from zlayer.spec import claims_of

REQUEST_S = 3600.0  # as `convert` writes it for HTTP endpoints: Docker's ports have no such limit


def share_http_port(
    spec: Deployment, others: Iterable[Deployment], config: Config
) -> tuple[Deployment, tuple[str, ...]]:
    """Return the deployment, adapted if `others` serve HTTP on the port that it publishes, and a warning if so."""
    for name, service in spec.services.items():
        published = next((one for one in service.endpoints if _takes_port(one, config.http_port)), None)
        if published is None or not service.like_docker or not _has_sites(others, config):
            continue
        shared = replace(published, protocol="http", timeouts=replace(published.timeouts, request_s=REQUEST_S))
        endpoints = tuple(shared if endpoint is published else endpoint for endpoint in service.endpoints)
        warning = (
            f"{spec.name}/{name}: other sites use port {config.http_port}, so {name} gets only the HTTP requests for "
            "other hosts. The app sees the node's address, and finds the client's in X-Forwarded-For"
        )
        return replace(spec, services=spec.services | {name: replace(service, endpoints=endpoints)}), (warning,)
    return spec, ()


def _takes_port(endpoint: Endpoint, port: int) -> bool:
    is_plain = endpoint.protocol == "tcp" and endpoint.proxy_protocol == "none" and not endpoint.listen_address
    return is_plain and endpoint.is_public and endpoint.listen == port


def _has_sites(deployments: Iterable[Deployment], config: Config) -> bool:
    return any(
        (claim.listen, claim.transport) == (config.http_port, "http")
        for spec in deployments
        for claim in claims_of(spec, http_port=config.http_port, https_port=config.https_port)
    )
