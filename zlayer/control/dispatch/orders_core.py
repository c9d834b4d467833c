"""Builds the orders of each node from the cluster's state. Pure."""

from collections.abc import Iterable, Mapping
from functools import partial
from ipaddress import IPv4Network
from typing import Literal

import msgspec

from zlayer.config import Config
from zlayer.control.dispatch.certificates_core import (
    CertificateNeeds,
    certificate_needs,
    certificate_sources,
    certificates_of,
)
from zlayer.control.dispatch.cluster_state_core import ClusterState, DeploymentIndexes, ServiceIndex, ServiceKey
from zlayer.control.dispatch.dns_core import callable_replicas, dns_services
from zlayer.control.dispatch.hosts_core import HostsLines, Lines, hosts_lines, lines_for
from zlayer.control.dispatch.memo import Memo
from zlayer.control.dispatch.routing_core import Router
from zlayer.control.replicas.readiness_core import is_about_to_listen
from zlayer.control.rollout.images_core import needed_images
from zlayer.errors import StoreError
from zlayer.model.allocation import AllocationView, Assignment
from zlayer.model.cluster import LINK_PORT, SHARED, ClusterSettings, MeshPeer
from zlayer.model.deployment import Service
from zlayer.model.edge.names import NamedService
from zlayer.model.fencing_core import has_streaming_standby
from zlayer.model.ids import NodeId, container_id
from zlayer.model.image import NeededImage
from zlayer.model.network import MACHINE_NAMES, PolicyContainer, PolicyEndpoint, PolicyService
from zlayer.model.node import NodeRecord
from zlayer.model.orders import DeploymentVersion, NodeOrders
from zlayer.model.records import VirtualAddress
from zlayer.model.security.certificates import SealedCertificates
from zlayer.model.workload import closed_networks, networks_of


class _DeploymentOrders(msgspec.Struct, frozen=True):
    """What the orders contain about one deployment, apart from its routes and allocations."""

    policies: tuple[PolicyService, ...]
    names: tuple[NamedService, ...]
    hosts: HostsLines
    needs: CertificateNeeds
    images: tuple[NeededImage, ...]
    declared: tuple[tuple[str, str], ...]
    versions: tuple[DeploymentVersion, ...]


class OrderMemos:
    """Memoized parts of the orders: a part that has not changed is the same object in the next orders."""

    def __init__(self, config: Config) -> None:
        self.indexes = DeploymentIndexes()
        self.deployments: Memo[str, _DeploymentOrders] = Memo()
        self.router = Router(config)
        self.service_prefix4 = config.network.service_prefix4
        self.policies: Memo[ServiceKey, PolicyService] = Memo()
        self.names: Memo[ServiceKey, NamedService] = Memo()
        self.certificates: Memo[str, SealedCertificates] = Memo()
        self.cluster_hosts: Memo[str, tuple[HostsLines, ...]] = Memo()
        self.hosts: Memo[str, Lines] = Memo()
        self.images: Memo[str, tuple[NeededImage, ...]] = Memo()
        self.containers: Memo[NodeId, tuple[PolicyContainer, ...]] = Memo()
        self.assignments: Memo[NodeId, tuple[Assignment, ...]] = Memo()
        self.mesh: Memo[str, _MeshPeers] = Memo()
        self.peers: Memo[NodeId, tuple[MeshPeer, ...]] = Memo()

    def keep(self, state: ClusterState) -> None:
        """Forget the parts for nodes, deployments and services that `state` does not contain."""
        nodes, deployments = {node.id for node in state.nodes}, self.indexes.update(state)
        for of_services in (self.policies, self.names):
            of_services.keep(state.addresses)
        for of_deployments in (self.deployments, self.hosts, self.images):
            of_deployments.keep(deployments)
        for of_nodes in (self.containers, self.assignments, self.peers):
            of_nodes.keep(nodes)


class ClusterOrders:
    """The orders of every node at one revision of the store. What all nodes share is built once."""

    def __init__(self, state: ClusterState, config: Config, memos: OrderMemos | None = None) -> None:
        """Raises StoreError when a needed record is missing: nodes would stop what incomplete orders leave out."""
        memos = self._memos = memos or OrderMemos(with_cluster_settings(config, state.settings))
        self._indexes = memos.indexes.update(state)
        self._deployments = {
            key: memos.deployments.get(key, index, partial(_deployment_orders, key, index, memos))
            for key, index in self._indexes.items()
        }
        deployments, identity = self._deployments.values(), state.identity
        needs = [deployment.needs for deployment in deployments]
        hosts = tuple(deployment.hosts for deployment in deployments if deployment.hosts.for_cluster)
        # Memoized so that it stays the same object while it is equal: the comparisons below are then quick.
        self._cluster_hosts = memos.cluster_hosts.get("", hosts, lambda: hosts)
        self._mesh = memos.mesh.get("", state.nodes, partial(_MeshPeers, state.nodes))
        self._views = _views_by_node(state)
        first = IPv4Network(memos.service_prefix4).network_address  # the DNS service's, see MachinePort
        self._machine_hosts = tuple((name, str(first)) for name in MACHINE_NAMES)
        self._shared = NodeOrders(
            revision=state.revision,
            assignments=(),
            routing=memos.router.build(state, self._indexes),
            services=tuple(policy for deployment in deployments for policy in deployment.policies),
            certificates=memos.certificates.get(
                "", (needs, certificate_sources(state)), partial(certificates_of, state, needs)
            ),
            names=tuple(name for deployment in deployments for name in deployment.names),
            cluster=identity.id if identity is not None else "",
            epoch=identity.epoch if identity is not None else 0,
            settings=state.settings,
            containers=self._running_containers() if len(state.nodes) > 1 else {},
            servers=_server_addresses(state),
            edition=state.edition,
            images=tuple(image for deployment in deployments for image in deployment.images),
            declared=tuple(service for deployment in deployments for service in deployment.declared),
            versions=tuple(version for deployment in deployments for version in deployment.versions),
            drained=tuple(node.id for node in state.nodes if node.is_drained or node.broken_disk),
            silent=state.silent,
        )
        memos.keep(state)

    def for_node(self, node: NodeId) -> NodeOrders:
        """Return the orders of `node`, sorted by names. Raises StoreError as the constructor does.

        Stopped allocations stay in the orders as long as their records exist, since nodes keep the logs for as long.
        """
        views = self._views.get(node, [])
        sources = views, self._specs_of(views, with_hosts=True)
        return msgspec.structs.replace(
            self._shared,
            assignments=self._memos.assignments.get(node, sources, partial(self._make_assignments, views)),
            peers=self._memos.peers.get(node, self._mesh, partial(self._mesh.peers_of, node)),
        )

    def for_nodes(self, nodes: Iterable[NodeId]) -> dict[NodeId, NodeOrders | StoreError]:
        """Return the orders of several nodes, or the error for a node whose orders cannot be built."""
        orders: dict[NodeId, NodeOrders | StoreError] = {}
        for node in nodes:
            try:
                orders[node] = self.for_node(node)
            except StoreError as exc:
                orders[node] = exc
        return orders

    def _specs_of(self, views: Iterable[AllocationView], *, with_hosts: bool) -> object:
        """Return everything besides the allocations themselves that decides what they run, to detect changes."""
        deployments = {view.allocation.deployment.lower() for view in views}
        states = [self._indexes[deployment].state for deployment in sorted(deployments)]
        hosts = [self._deployments[deployment].hosts.own for deployment in sorted(deployments)] if with_hosts else []
        return [(state.deployments, state.revisions) for state in states], hosts, with_hosts and self._cluster_hosts

    def _make_assignments(self, views: Iterable[AllocationView]) -> tuple[Assignment, ...]:
        assignments = []
        for allocation in sorted((view.allocation for view in views), key=lambda allocation: allocation.id):
            deployment = allocation.deployment.lower()
            service = self._indexes[deployment].service_of(allocation)
            if allocation.command is not None:
                service = allocation.command.apply_to(service)
            own = self._deployments[deployment].hosts.own
            make_lines = partial(lines_for, deployment, own, self._cluster_hosts)
            hosts = self._memos.hosts.get(deployment, (own, self._cluster_hosts), make_lines)
            hosts += self._machine_hosts if service.network.host_ports else ()
            networks = networks_of(deployment, service)
            state = self._indexes[deployment].state
            record, revision = state.deployments.get(deployment), state.revisions.get((deployment, allocation.revision))
            assignments.append(
                Assignment(
                    allocation=allocation,
                    service=service,
                    hosts=hosts,
                    networks=networks,
                    note=revision.note if revision is not None else "",
                    environment=record.spec.environment if record is not None else "",
                    deployment_created_at=record.created_at if record is not None else 0.0,
                )
            )
        return tuple(assignments)

    def _running_containers(self) -> dict[NodeId, tuple[PolicyContainer, ...]]:
        """Return the running containers of each node: firewalls of the other nodes admit them."""
        memo, containers = self._memos.containers, {}
        for node, views in sorted(self._views.items(), key=lambda item: item[0]):
            sources = views, self._specs_of(views, with_hosts=False)
            containers[node] = memo.get(node, sources, partial(_containers_of, views, self._indexes))
        return {node: of_node for node, of_node in containers.items() if of_node}


def with_cluster_settings(config: Config, settings: ClusterSettings | None) -> Config:
    """Return `config` with the settings that all nodes share, so that every server sends the same orders. `settings`
    None: not known yet."""
    return msgspec.structs.replace(config, **{name: getattr(settings, name) for name in SHARED if settings is not None})


def orders_of(declared: ClusterState, node: NodeId, config: Config) -> NodeOrders:
    """Return the orders of a single node."""
    return ClusterOrders(declared, config).for_node(node)


class _MeshPeers:
    """Every node of the mesh. Compares by identity: comparing the peers of each node would cost the square of the
    number of nodes."""

    def __init__(self, nodes: Iterable[NodeRecord]) -> None:
        self._peers = tuple(
            MeshPeer(
                node=node.id,
                name=node.name,
                slice=node.slice,
                public_key=node.mesh_key,
                endpoints=node.mesh_endpoints,
                heard_at=node.mesh_heard_at,
            )
            for node in sorted(nodes, key=lambda node: node.slice)
            if node.mesh_key
        )

    def peers_of(self, node: NodeId) -> tuple[MeshPeer, ...]:
        return tuple(peer for peer in self._peers if peer.node != node)


def _views_by_node(state: ClusterState) -> dict[NodeId, list[AllocationView]]:
    """Return the placed allocations of each node."""
    views: dict[NodeId, list[AllocationView]] = {}
    for view in state.views:
        if view.allocation.node is not None:
            views.setdefault(view.allocation.node, []).append(view)
    return views


def _server_addresses(state: ClusterState) -> tuple[str, ...]:
    """Return address:port of every server's node link, which listens on the addresses of the mesh. Empty with a single
    server: nodes know its address."""
    servers = [node for node in sorted(state.nodes, key=lambda node: node.slice) if node.role == "server"]
    hosts = [endpoint.rpartition(":")[0] for server in servers for endpoint in server.mesh_endpoints]
    return tuple(f"{host}:{LINK_PORT}" for host in dict.fromkeys(hosts)) if len(servers) > 1 else ()


def _containers_of(views: Iterable[AllocationView], indexes: Mapping[str, ServiceIndex]) -> tuple[PolicyContainer, ...]:
    containers = []
    for view in sorted(views, key=lambda view: view.allocation.id):
        allocation, status = view.allocation, view.status
        if status is None or status.phase not in ("running", "stopping") or not status.address4:
            continue
        service = indexes[allocation.deployment.lower()].service_of(allocation)
        if service.network.has_own:  # else its address belongs to the node, or a container
            containers.append(
                PolicyContainer(
                    id=container_id(allocation.id, status.attempt),
                    address4=status.address4,
                    address6=status.address6,
                    networks=networks_of(allocation.deployment, service),
                    is_lost=view.is_node_lost,
                    has_standby=has_streaming_standby(service),
                    closed_to=closed_networks(allocation.deployment, service),
                )
            )
    return tuple(containers)


def _deployment_orders(deployment: str, index: ServiceIndex, memos: OrderMemos) -> _DeploymentOrders:
    state = index.state
    return _DeploymentOrders(
        policies=tuple(_policy_services(index, memos.policies)),
        names=tuple(dns_services(index, memos.names)),
        declared=tuple((key, name) for key, record in state.deployments.items() for name in record.spec.services),
        versions=tuple(DeploymentVersion(key, own.created_at, own.revision) for key, own in state.deployments.items()),
        hosts=hosts_lines(deployment, index),
        needs=certificate_needs(index),
        images=memos.images.get(deployment, (state.deployments, state.revisions), partial(_images, deployment, state)),
    )


def _images(deployment: str, state: ClusterState) -> tuple[NeededImage, ...]:
    """`state`: the records of this deployment alone."""
    record = state.deployments.get(deployment)
    history = {revision.revision: revision for revision in state.revisions.values()}
    return () if record is None else needed_images(record, history)


def _policy_services(index: ServiceIndex, memo: Memo[ServiceKey, PolicyService]) -> Iterable[PolicyService]:
    """Yield the firewall rules of each service's virtual address. Services without endpoints are included: nothing else
    may answer at their address."""
    for key, service in index.routed_services.items():
        address, former = index.state.addresses[key], index.former_ports(key[0], service)
        views = [view for view in index.replicas.get(key, ()) if not is_about_to_listen(view)]
        callable_ = callable_replicas(views) if service.has_every_port else ()
        replicas4 = tuple(replica.address4 for replica in callable_ if replica.address4)
        make = partial(_policy_service, key[0], service, address, former, replicas4)
        yield memo.get(key, (service, address, former, replicas4), make)


def _policy_service(
    deployment: str,
    service: Service,
    address: VirtualAddress,
    former_ports: Iterable[tuple[str, int]],
    replicas4: tuple[str, ...],
) -> PolicyService:
    return PolicyService(
        address4=address.address4,
        address6=address.address6,
        networks=networks_of(deployment, service),
        endpoints=_policy_endpoints(service, former_ports),
        replicas4=replicas4,
        closed_to=closed_networks(deployment, service),
    )


def _policy_endpoints(service: Service, former_ports: Iterable[tuple[str, int]]) -> tuple[PolicyEndpoint, ...]:
    """Return each port once: several endpoints may share a port, which is open to the cluster if one of them is."""
    ports: dict[tuple[Literal["tcp", "udp"], int], bool] = {}
    inner = {endpoint.name: endpoint for endpoint in service.inner_endpoints}
    for name, number in (*((name, endpoint.port) for name, endpoint in inner.items()), *former_ports):
        if (endpoint := inner.get(name)) is None:
            continue
        port: tuple[Literal["tcp", "udp"], int] = ("udp" if endpoint.protocol == "udp" else "tcp", number)
        ports[port] = ports.get(port, False) or endpoint.for_cluster
    return tuple(PolicyEndpoint(*port, for_cluster) for port, for_cluster in sorted(ports.items()))
