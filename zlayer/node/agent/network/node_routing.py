"""Applies what determines the traffic of this node's containers: isolation rules, and the routing of the data plane.

One loop applies both, the rules first. They follow from the orders and from the attached containers. Containers can
reach a public port of the node from when the data plane has bound it until just before it closes it. Private ports and
direct paths change after the data plane, which must be ready for the connections that the kernel then leads to it.
"""

import logging
from collections.abc import Callable, Iterable, Mapping

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock, round_to_second
from zlayer.config import NodePolicy
from zlayer.model.allocation import Allocation
from zlayer.model.edge.direct_path import direct_ports
from zlayer.model.edge.names import NamedService, Names
from zlayer.model.edge.routing import Backend, Listener, Routing, RoutingApplied
from zlayer.model.edge.traffic import RecentLatency
from zlayer.model.edge.wide_ranges import Network
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.network import (
    DirectPath,
    MachinePort,
    Policy,
    PolicyContainer,
    PolicyService,
    PrivatePort,
    PublicPort,
    PublishedPort,
)
from zlayer.model.orders import NodeOrders
from zlayer.model.previews import PREVIEW
from zlayer.model.security.certificates import NodeCertificates, SealedCertificates
from zlayer.model.workload import closed_networks
from zlayer.node.agent.data_plane import Proxy
from zlayer.node.agent.network.allow_core import list_node_addresses, omit_containers
from zlayer.node.agent.network.direct_connections import DirectConnections
from zlayer.node.agent.network.dns import CHECK_EVERY_S, Attached, NodeDns
from zlayer.node.agent.network.endpoint_logins import EndpointLogins
from zlayer.node.agent.network.external_addresses import ExternalAddresses
from zlayer.node.agent.network.loopback_core import use_loopback
from zlayer.node.agent.network.machine_programs import machine_listeners, machine_ports
from zlayer.node.agent.network.metadata_attempts import MetadataAttempts
from zlayer.node.agent.network.paths_core import behind_vpn, direct_paths, published_ports
from zlayer.node.agent.network.private_ports import PrivatePorts
from zlayer.node.agent.network.reach_core import public_ports, unreachable_addresses
from zlayer.node.agent.network.sign_in_gate import SignInGate
from zlayer.node.agent.replica.replica import Replica
from zlayer.node.agent.reports import DRAIN_CHECK_S
from zlayer.node.network import NodeNetwork

log = logging.getLogger(__name__)


class NodeRouting:
    """Routing and isolation rules of one node. `replicas`: all replicas of this node; the agent updates the mapping."""

    def __init__(
        self,
        node: NodeId,
        replicas: Mapping[AllocationId, Replica],
        network: NodeNetwork,
        proxy: Proxy,
        dns: NodeDns,
        clock: Clock,
        unseal: Callable[[SealedCertificates], NodeCertificates],
        on_applied: Callable[[int], None],
        advertised: Iterable[str] = (),
        logins: EndpointLogins | None = None,
        gate: SignInGate | None = None,
        allowed: NodePolicy = NodePolicy(),
    ) -> None:
        """`on_applied` is called with the revision of each applied routing. `advertised`: addresses and names at which
        other machines reach this node. `allowed`: what containers may use of the machine."""
        self._node = node
        self._replicas = replicas
        self._network = network
        self._proxy = proxy
        self._dns = dns
        self._clock = clock
        self._unseal = unseal
        self._on_applied = on_applied
        self._wake = Wakeup()
        self._vips: tuple[PolicyService, ...] = ()
        self._remote_containers: tuple[PolicyContainer, ...] = ()
        self._is_policy_stale = False
        # Public ports that the data plane has bound; None: not reported yet
        self._public: frozenset[PublicPort] | None = None
        self._external = ExternalAddresses(advertised, clock)
        self._named: tuple[NamedService, ...] = ()
        self._names: Names | None = None  # names that the data plane serves
        self._routing: Routing | None = None
        self._certificates = SealedCertificates()
        self._logins = logins
        self._gate = gate
        self._allowed = allowed
        self.is_rehearsal = False  # containers reach only each other
        self._machine_listen: dict[int, int] = {}  # see `machine_ports`
        self._machine: tuple[Listener, ...] = ()  # applied listeners for programs of the machine
        self._ports = PrivatePorts()
        self._is_resend_due = False  # the listeners have changed, though the routing has not
        # For the policy; None: not known yet
        self._private: tuple[PrivatePort, ...] | None = None
        self._direct: tuple[DirectPath, ...] | None = None
        self._published: dict[PublishedPort, AllocationId] | None = None
        self._behind_vpn: frozenset[AllocationId] = frozenset()
        self._conditions: tuple[frozenset[AllocationId], bool, bool] | None = None  # `_read_conditions`, as applied
        self._node_addresses: tuple[Network, ...] = ()  # of the other nodes
        self._narrowed: set[str] = set()  # keys of the deployments that have routes with `allow_omits_containers`
        self._own_addresses: dict[str, list[str]] = {}  # `_read_own_addresses`, as applied
        self._allows_metadata = allowed.metadata  # as in the last policy
        self.metadata_attempts = MetadataAttempts(network.list_refused_links)
        self._is_drained = False
        self._far_nodes: dict[str, float] = {}
        self.can_serve: Callable[[], bool] = lambda: True  # False: visitors should use other nodes
        self.connections = DirectConnections(network, clock)
        self.applied: RoutingApplied | None = None
        self.problem = ""  # why the newest routing is not applied; it is retried

    def set_orders(self, orders: NodeOrders) -> None:
        """Store the parts of the orders that concern traffic; the next turn applies them."""
        remote_containers = tuple(
            item for node, containers in sorted(orders.containers.items()) if node != self._node for item in containers
        )
        if self._routing is None or (orders.services, remote_containers) != (self._vips, self._remote_containers):
            self._vips, self._remote_containers = orders.services, remote_containers
            self.connections.set_remote(remote_containers)
            self.update_policy_soon()
        networks = {
            name for item in orders.assignments if item.allocation.desired != "stopped" for name in item.networks
        }
        self._named = orders.names
        self._is_drained = self._node in orders.drained
        self._routing = msgspec.structs.replace(
            use_loopback(orders.routing, orders.assignments),
            unreached=unreachable_addresses(orders.services, networks),
        )
        self._certificates = orders.certificates
        routes = (route for listener in orders.routing.listeners for route in listener.routes)
        self._narrowed = {route.deployment.lower() for route in routes if route.allow_omits_containers}
        node_addresses = list_node_addresses(orders.peers) if self._narrowed else ()
        if node_addresses != self._node_addresses:
            self._node_addresses = node_addresses
            self._resend()
        contained = {item.allocation.id for item in orders.assignments if not item.service.network.host}
        published = published_ports(self._routing.listeners, contained)
        self._behind_vpn = behind_vpn(orders.assignments)
        if published != self._published:
            self._published = published
            self.update_policy_soon()
        addresses = {
            key: (replica.attachment.address4, replica.state.ports or ())
            for key, replica in self._replicas.items()
            if replica.attachment
        }
        self.connections.set_replicas(
            ((item, *addresses[item.allocation.id]) for item in orders.assignments if item.allocation.id in addresses),
            orders.routing.revision,
        )
        self._wake.notify()

    def set_far_nodes(self, round_trips_s: Mapping[str, float]) -> None:
        """Store `Routing.far_nodes`; the next turn applies them."""
        self._far_nodes = dict(round_trips_s)
        self._resend()

    def update_policy_soon(self) -> None:
        """Let the next turn update the isolation rules."""
        self._is_policy_stale = True
        self._wake.notify()

    # -- called by replicas ---------------------------------------------------------------------------------------

    def policy_for_new_container(self) -> Policy:
        """Return the isolation rules for a container that is being attached. The DNS service gets the container's name,
        too."""
        self._wake.notify()
        return self._policy()

    def is_served(self, address: str, port: int) -> bool:
        """Whether a connection to this address will reach a replica: the proxy accepts connections to a virtual address
        even before a replica runs. A sleeping service counts as served, since the connection wakes it."""
        listeners = self._routing.listeners if self._routing is not None else ()
        virtual_listeners = [
            listener
            for listener in listeners
            if listener.internal and (listener.address, listener.port) == (address, port)
        ]
        routes = [route for listener in virtual_listeners for route in listener.routes]
        return not virtual_listeners or any(
            (route.holds and not route.awaits_successor)
            or any(not (backend.draining or backend.is_failing) for backend in route.backends)
            for route in routes
        )

    def recent_latency(self, allocation: AllocationId) -> RecentLatency | None:
        """Return how fast the replica has last answered requests of this node; None: it has answered none."""
        return self._proxy.recent_latency(allocation)

    def find_other_backend(self, allocation: Allocation, endpoint: str) -> Backend | None:
        """Return another replica that serves an endpoint of the allocation's service; None: there is none."""
        key = allocation.deployment.lower(), allocation.service, endpoint
        backends = [
            backend
            for listener in (self._routing.listeners if self._routing is not None else ())
            for route in listener.routes
            if (route.deployment.lower(), route.service, route.endpoint) == key
            for backend in route.backends
            if backend.allocation != allocation.id and not (backend.draining or backend.is_failing)
        ]
        return min(backends, key=lambda other: (other.asleep, other.allocation not in self._replicas), default=None)

    def wake_other_backend(self, allocation: Allocation, endpoint: str) -> Backend | None:
        """Return the result of `find_other_backend`, and wake that replica if it sleeps on this node."""
        backend = self.find_other_backend(allocation, endpoint)
        if backend is not None and backend.asleep and backend.allocation in self._replicas:
            self._replicas[backend.allocation].wake()
            return msgspec.structs.replace(backend, asleep=False)
        return backend

    async def wait_until_idle(self, allocation: AllocationId) -> None:
        """Return when the data plane serves the newest routing and the allocation has no open request."""
        newest = 0 if self._routing is None else self._routing.revision
        while (
            self.applied is None
            or self.applied.revision < newest
            or self._proxy.open_requests().get(allocation, 0) > 0  # polled: counters in shared memory have no event
            or self.connections.has_open(allocation)
        ):
            await self._clock.sleep(DRAIN_CHECK_S)

    # -- loops -----------------------------------------------------------------------------------------------------

    async def follow_names(self) -> None:
        """Poll for changes that have no event: the machine's resolvers, whether containers reach the DNS service,
        external addresses, and listeners that the data plane has bound meanwhile."""
        while True:
            if await self._external.refresh():
                self.update_policy_soon()
            if self._allowed.metadata != self._allows_metadata:  # the settings were reloaded
                self.update_policy_soon()
            self.metadata_attempts.refresh(self._attached(), is_allowed=self._allowed.metadata)
            self._refresh_bound_ports()
            if self.applied is not None and await self._ports.release_former(self._has_former_worker):
                self._is_resend_due = True
            if self._lacks_logins() or self._is_resend_due or self._conditions not in (None, self._read_conditions()):
                self._wake.notify()
            if await self._dns.refresh(self._attached()):
                self._wake.notify()
                for replica in self._replicas.values():
                    replica.refresh_names()
            if self._routing is not None and await self._dns.refresh_own_hosts(self._routing.listeners):
                self._wake.notify()
            await self._clock.sleep(round_to_second(CHECK_EVERY_S))

    async def _has_former_worker(self) -> bool:
        return await self._proxy.has_former_worker()

    async def turn(self) -> None:
        """Wait for a change, then apply rules and routing."""
        await self._wake.wait()
        await self._apply_policy()
        routing = self._routing
        if routing is None or (self.applied is not None and routing.revision < self.applied.revision):
            return
        await self._dns.refresh_own_hosts(routing.listeners)  # a new site may call its own URL when it starts
        names = self._dns.names(self._named, self._attached())
        machine = machine_listeners(self._dns.address, self._machine_ports())
        is_applied = self.applied is not None and routing.revision == self.applied.revision
        conditions = transparent, may_forward, is_ready = self._read_conditions()
        own = self._read_own_addresses()
        is_same = (names, machine, conditions, own) == (
            self._names,
            self._machine,
            self._conditions,
            self._own_addresses,
        )
        if is_applied and is_same and not self._lacks_logins() and not self._is_resend_due:
            return
        if self._logins is not None:
            routing = await self._logins.complete(routing)
        if self._public is not None:  # another program may bind a port as soon as the data plane closes it
            self._open_ports(self._public & public_ports(routing.listeners, (), ()))
            await self._apply_policy()
        self._is_resend_due = False
        try:
            complete = await self._ports.translate(routing, self._network.private_ports)
            complete = msgspec.structs.replace(
                complete,
                listeners=(*complete.listeners, *machine),
                transparent=transparent,
                is_ready=is_ready,
                far_nodes=self._far_nodes,
            )
            if self._narrowed:
                complete = omit_containers(complete, self._network.ranges, self._node_addresses, own)
            certificates = self._unseal(self._certificates)
            if self._gate is not None:
                complete = self._gate.complete(complete, certificates, self._dns.address)
            applied = await self._proxy.apply(complete, certificates, names)
            if self._ports.avoid(applied.failed):
                self._resend()
                return
            await self._apply_paths(routing, may_forward=may_forward)
        except BaseException as exc:
            self.problem, self._is_resend_due = str(exc), True
            self._wake.notify()  # retried after the pause of `supervise`, with the newest orders
            raise
        self.applied, self._names, self._machine, self.problem = applied, names, machine, ""
        self._conditions = conditions
        self._own_addresses = own
        self._open_ports(public_ports(routing.listeners, self.applied.failed, self.applied.left_out))
        self._dns.note_applied()
        for address, port, reason in self.applied.failed:
            log.error("listener not bound", extra={"address": address, "port": port, "reason": reason})
        self.connections.note_routing(self.applied.revision)
        self._on_applied(self.applied.revision)
        self._note_routed_replicas(routing)

    def _read_conditions(self) -> tuple[frozenset[AllocationId], bool, bool]:
        """Return the replicas that can see their public clients' addresses, whether the machine's firewall lets
        containers connect to each other, and whether the node should get visitors."""
        replicas = (self._published or {}).values() if self._network.keeps_client_addresses else ()
        is_ready = not self._is_drained and self.can_serve()
        return frozenset(replicas) - self._behind_vpn, not self._network.firewall_problem, is_ready

    def _read_own_addresses(self) -> dict[str, list[str]]:
        """Return the addresses of the containers that `omit_containers` must keep, by deployment."""
        addresses: dict[str, list[str]] = {}
        for assignment, attachment in self._attached() if self._narrowed else ():
            if (deployment := assignment.allocation.deployment.lower()) in self._narrowed:
                addresses.setdefault(deployment, []).extend((attachment.address4, attachment.address6))
        return addresses

    def _resend(self) -> None:
        self._is_resend_due = True
        self._wake.notify()

    async def _apply_paths(self, routing: Routing, *, may_forward: bool) -> None:
        """Let the kernel lead to the data plane's private ports, and past it where the routing allows that."""
        local = {assignment.allocation.id: attachment for assignment, attachment in self._attached()}
        paths = self._ports.assigned, tuple(direct_paths(routing.listeners, local)) if may_forward else ()
        if paths != (self._private, self._direct):
            self._private, self._direct = paths
            self._is_policy_stale = True
        await self._apply_policy()

    def _lacks_logins(self) -> bool:
        """Whether endpoints refuse people who may enter, which may end with the next try."""
        return (self._logins is not None and self._logins.is_incomplete) or (
            self._gate is not None and self._gate.is_down
        )

    async def _apply_policy(self) -> None:
        if self._is_policy_stale:
            self._is_policy_stale = False
            try:
                await self._network.apply_policy(self._policy)
            except BaseException:  # also on cancellation: the update is still needed
                self.update_policy_soon()
                raise

    def _refresh_bound_ports(self) -> None:
        """Update the public ports: the data plane retries ports that another program had bound, and binds all ports
        after a restart."""
        unbound = self._proxy.unbound()
        if self._routing is not None and self.applied is not None and unbound != self.applied.failed:
            self.applied = msgspec.structs.replace(self.applied, failed=unbound)
            if self._ports.avoid(unbound):
                self._resend()
            # Else a newer routing is not applied yet, and the next turn updates the ports
            if self._routing.revision == self.applied.revision:
                self._open_ports(public_ports(self._routing.listeners, unbound, self.applied.left_out))

    def _machine_ports(self) -> tuple[MachinePort, ...]:
        return () if self.is_rehearsal else machine_ports(self._attached(), self._allowed, self._machine_listen)

    def _open_ports(self, ports: frozenset[PublicPort]) -> None:
        if ports != self._public:
            self._public = ports
            self.update_policy_soon()

    def _note_routed_replicas(self, routing: Routing) -> None:
        waiting = {allocation: replica for allocation, replica in self._replicas.items() if replica.awaits_routing}
        if not waiting:
            return  # usually no replica waits, and the routing of many nodes is long
        for listener in routing.listeners:
            for route in listener.routes:
                for backend in route.backends:
                    if not backend.draining and backend.allocation in waiting:
                        waiting[backend.allocation].note_routed()

    def _attached(self) -> list[Attached]:
        return [
            (replica.state.assignment, replica.attachment)
            for replica in self._replicas.values()
            if replica.attachment is not None and not replica.state.assignment.service.network.share
        ]

    def _policy(self) -> Policy:
        self._allows_metadata = self._allowed.metadata
        self.metadata_attempts.note(self._attached())
        own = [
            PolicyContainer(
                id=attachment.id,
                address4=attachment.address4,
                address6=attachment.address6,
                networks=assignment.networks,
                is_offline=assignment.service.is_offline,
                is_enclosed=self.is_rehearsal or not assignment.service.network.internet,
                closed_to=closed_networks(assignment.allocation.deployment, assignment.service),
                is_preview=assignment.environment == PREVIEW,
                reaches_metadata=self._allowed.metadata and assignment.environment != PREVIEW,
                direct_ports=() if assignment.allocation.run else direct_ports(assignment.service),
            )
            for assignment, attachment in self._attached()
        ]
        containers = sorted((*self._remote_containers, *own), key=lambda entry: entry.id)
        return Policy(
            containers=tuple(containers),
            services=(*self._vips, self._dns.policy()),
            public=None if self._public is None else tuple(sorted(self._public)),
            fronts=self._external.addresses,
            machine=self._machine_ports(),
            private=self._private,
            direct=self._direct,
            published=None if self._published is None else tuple(self._published),
            is_partial=self._routing is None,
        )
