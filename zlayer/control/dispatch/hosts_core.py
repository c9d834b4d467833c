"""Lists the names in the /etc/hosts of each container. Pure. The file is written only when the list changes.

The services of its own deployment come first, with four names each; then, by the full name alone, services of other
deployments that are open to the cluster. Both are sorted by name, so that one more service moves no other line.

A service without endpoints has no virtual address that answers: its name leads to a replica, whose address changes. DNS
resolves such names. The file contains them only where `extra_hosts` gives the service another name, which DNS does not
know.
"""

from collections.abc import Iterable

import msgspec

from zlayer.control.dispatch.cluster_state_core import ClusterState, DeploymentIndexes, ServiceIndex
from zlayer.control.dispatch.dns_core import name_addresses
from zlayer.model.security.certificates import service_host

Lines = tuple[tuple[str, str], ...]  # (name, address)


class HostsLines(msgspec.Struct, frozen=True):
    """The lines that a deployment's services add to /etc/hosts."""

    deployment: str  # its key
    own: Lines = ()  # in containers of the deployment
    for_cluster: Lines = ()  # in all other containers


def hosts_lines(deployment: str, index: ServiceIndex) -> HostsLines:
    """Return the lines of one deployment's services. `deployment`: its key. `index`: its records."""
    own: list[tuple[str, str]] = []
    for_cluster: list[tuple[str, str]] = []
    extra_host_targets = _extra_host_targets(index.state, deployment)
    for key, address in sorted(index.state.addresses.items()):
        name, service, addresses = key[1], index.routed_services.get(key), (address.address4, address.address6)
        if service is not None:
            if not (service.endpoints or service.has_every_port) and name not in extra_host_targets:
                continue
            addresses = name_addresses(service, address, index.replicas.get(key, ()))
        own += _make_lines(deployment, name, *addresses, is_own=True)
        if service is not None and any(endpoint.for_cluster for endpoint in service.endpoints):
            for_cluster += _make_lines(deployment, name, *addresses, is_own=False)
    return HostsLines(deployment, tuple(own), tuple(for_cluster))


def lines_for(deployment: str, own: Lines, for_cluster: Iterable[HostsLines]) -> Lines:
    """Return (name, address) of each service that containers of the deployment may reach. `for_cluster`: the lines of
    all deployments that have such lines."""
    return (*own, *(line for lines in for_cluster if lines.deployment != deployment for line in lines.for_cluster))


def hosts_of(declared: ClusterState, deployment: str) -> Lines:
    """Return the lines for a single deployment."""
    lines = {key: hosts_lines(key, index) for key, index in DeploymentIndexes().update(declared).items()}
    return lines_for(deployment, lines[deployment].own if deployment in lines else (), lines.values())


def _extra_host_targets(state: ClusterState, deployment: str) -> frozenset[str]:
    """Return the targets in `extra_hosts` of the deployment's services: names of services, and addresses."""
    record = state.deployments.get(deployment)
    services = record.spec.services.values() if record is not None else ()
    return frozenset(entry.ip for service in services for entry in service.extra_hosts if not entry.deployment)


def _make_lines(deployment: str, service: str, address4: str, address6: str, *, is_own: bool) -> Lines:
    """Return the lines of one service, IPv4 before IPv6."""
    short = (service, f"{service}.service", f"{service}.global") if is_own else ()
    names = (service_host(deployment, service), *short)
    return tuple((name, address) for address in (address4, address6) if address for name in names)
