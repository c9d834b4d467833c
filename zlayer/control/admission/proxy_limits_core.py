"""Refuses deploys with more hosts or endpoints than the proxies can serve. Pure.

A proxy leaves out the endpoints that were changed last, so one deployment's surplus would later hit the others. A
deploy that adds nothing is never refused.
"""

from collections.abc import Callable, Sequence

from zlayer.errors import ConflictError
from zlayer.model.deployment import Deployment

# A snapshot has 65,536 hosts, and each counts for IPv4 and IPv6 at up to three listeners: http, https and internal.
MAX_HOSTS = 10_000
MAX_PUBLIC_ENDPOINTS = 4096  # ZL_COUNTERS_ENDPOINT_SLOTS: each node serves all of them
MAX_PORTS_OF_NODE = 1028  # ZL_SNAPSHOT_MAX_LISTENERS: a port takes at least one, at its service's IPv4 address

_FEWER_HOSTS = 'write a wildcard such as "*.example.com", or `tls: on_demand` for the domains of customers'


def check_hosts_and_endpoints(spec: Deployment, before: Deployment | None, others: Sequence[Deployment]) -> None:
    """Raise ConflictError when the deployment adds hosts or public endpoints to more than a proxy can serve."""
    specs = spec, before, others
    _check("hosts", _count_hosts, *specs, MAX_HOSTS, _FEWER_HOSTS)
    fix = "give one endpoint a list of hosts, or remove other deployments"
    _check("public endpoints", _count_public, *specs, MAX_PUBLIC_ENDPOINTS, fix)


def check_ports(spec: Deployment, before: Deployment | None, running: Sequence[Deployment], nodes: int) -> None:
    """Raise ConflictError when the deployment adds ports to more than all nodes can listen on. `running`: the other
    deployments that have replicas."""
    fix = "remove endpoints, stop other deployments, or add a node (zlayer token create)"
    _check("ports in endpoints", _count_ports, spec, before, running, nodes * MAX_PORTS_OF_NODE, fix)


def _check(
    what: str,
    count: Callable[[Deployment], int],
    spec: Deployment,
    before: Deployment | None,
    others: Sequence[Deployment],
    limit: int,
    fix: str,
) -> None:
    own = count(spec)
    if own > (count(before) if before is not None else 0) and (total := own + sum(map(count, others))) > limit:
        why = f"with its {own}, all deployments would have {total}; at most {limit} are allowed"
        raise ConflictError(f"deployment {spec.name} has too many {what}", why=why, fix=fix)


def _count_hosts(spec: Deployment) -> int:
    return sum(len(endpoint.hosts) for service in spec.services.values() for endpoint in service.endpoints)


def _count_public(spec: Deployment) -> int:
    return sum(endpoint.is_public for service in spec.services.values() for endpoint in service.endpoints)


def _count_ports(spec: Deployment) -> int:
    return sum(
        len({(endpoint.port, endpoint.protocol == "udp") for endpoint in service.inner_endpoints})
        for service in spec.services.values()
        if not service.network.host
    )
