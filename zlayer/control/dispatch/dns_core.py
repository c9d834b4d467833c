"""Lists what each node's DNS service answers about the services of the cluster. Pure.

Each service has its virtual address, its endpoints, and the replicas that can be called: healthy, awake, not draining,
on a node that reports. While none is healthy, the running ones are listed, so that a cluster's members find each other.
The data plane listens on a virtual address only at the ports of endpoints, so the name of a service without endpoints
leads to its first replica instead. With `like_docker`, the kernel leads the address's other ports to these replicas.
"""

from collections.abc import Iterable
from functools import partial

import msgspec

from zlayer.control.dispatch.cluster_state_core import ServiceIndex, ServiceKey
from zlayer.control.dispatch.memo import Memo
from zlayer.control.dispatch.unready_core import is_running
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.edge.direct_path import direct_ports
from zlayer.model.edge.names import NamedPort, NamedReplica, NamedService
from zlayer.model.records import VirtualAddress
from zlayer.model.workload import networks_of

_MAX_NAME_CHARS = 63


def dns_services(index: ServiceIndex, memo: Memo[ServiceKey, NamedService]) -> Iterable[NamedService]:
    """Yield every service that has a virtual address, by deployment and name; then their further names."""
    named = []
    for key, service in index.routed_services.items():
        address, views = index.state.addresses[key], index.replicas.get(key, [])
        entry = memo.get(key, (service, address, views), partial(_dns_service, key[0], service, address, views))
        named.append((service, entry))
        yield entry
    used = {entry.service for _, entry in named}
    for alias in (alias for service, entry in named for alias in _further_names(service, entry)):
        if alias.service not in used and len(alias.service) <= _MAX_NAME_CHARS:
            used.add(alias.service)
            yield alias


def _further_names(service: Service, entry: NamedService) -> Iterable[NamedService]:
    """Yield the aliases, and Compose's names of containers. That of an only replica is as stable as the service's."""
    if not (service.network.aliases or service.like_docker):
        return
    named = partial(msgspec.structs.replace, entry, ports=(), replicas=(), unhealthy=())
    yield from (named(service=alias.lower()) for alias in service.network.aliases)
    prefix, replicas = f"{entry.deployment}-{service.name}", (*entry.replicas, *entry.unhealthy)
    if service.like_docker and all(replica.number == 1 for replica in replicas):
        yield named(service=f"{prefix}-1")
    elif service.like_docker:
        yield from (named(service=f"{prefix}-{one.number}", address4=one.address4, address6="") for one in replicas)


def _dns_service(
    deployment: str, service: Service, address: VirtualAddress, views: Iterable[AllocationView]
) -> NamedService:
    ports = {
        NamedPort(endpoint.name, endpoint.port, endpoint.protocol == "udp", endpoint.for_cluster): None
        for endpoint in service.inner_endpoints
    }
    address4, address6 = name_addresses(service, address, views)
    replicas = callable_replicas(views)
    listed = {replica.number for replica in replicas}
    return NamedService(
        deployment=deployment,
        service=service.name,
        address4=address4,
        address6=address6,
        networks=networks_of(deployment, service),
        ports=tuple(ports),
        replicas=replicas,
        unhealthy=tuple(replica for replica in _running_replicas(views) if replica.number not in listed),
    )


def name_addresses(service: Service, address: VirtualAddress, views: Iterable[AllocationView]) -> tuple[str, str]:
    """Return the IPv4 and the IPv6 address that the service's name resolves to."""
    if service.has_every_port:  # only IPv4 is translated: many servers do not listen on IPv6
        return address.address4, ""
    if service.endpoints:  # glibc prefers IPv6, which always leads to the proxy
        return address.address4, "" if direct_ports(service) else address.address6
    target = next(iter(callable_replicas(views)), address)
    return target.address4, target.address6


def callable_replicas(views: Iterable[AllocationView]) -> tuple[NamedReplica, ...]:
    """Return the healthy replicas, or else those that run."""
    healthy = [view for view in views if view.status is not None and view.status.is_ready]
    return _running_replicas(healthy) or _running_replicas(views)


def _running_replicas(views: Iterable[AllocationView]) -> tuple[NamedReplica, ...]:
    running = sorted(filter(is_running, views), key=lambda view: (view.allocation.replica, view.allocation.id))
    statuses = {view.allocation.replica: view.status for view in running if view.status is not None}
    return tuple(NamedReplica(number, status.address4, status.address6) for number, status in statuses.items())
