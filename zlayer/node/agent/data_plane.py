"""What the agent needs from the node's data plane. zlayer.node.dataplane implements it; zlayer.daemon passes it in."""

from collections.abc import Mapping
from typing import Protocol

from zlayer.model.edge.names import Names
from zlayer.model.edge.routing import LeftOut, Routing, RoutingApplied
from zlayer.model.edge.traffic import Arrivals, FirstRequest, RecentLatency, Traffic
from zlayer.model.ids import AllocationId
from zlayer.model.security.certificates import NodeCertificates


class Proxy(Protocol):
    """The node's data plane, as the agent uses it."""

    async def apply(self, routing: Routing, certificates: NodeCertificates, names: Names = Names()) -> RoutingApplied:
        """Return when every data thread serves the routing. Raises DataPlaneError when that cannot be confirmed."""

    def names_at(self) -> tuple[str, ...]:
        """Return the addresses where the DNS service listens; empty while it does not run."""

    def unbound(self) -> tuple[tuple[str, int, str], ...]:
        """Return the listeners of the applied routing that could not be bound yet: address, port, reason."""

    def left_out(self) -> tuple[LeftOut, ...]:
        """Return the endpoints of the applied routing that are not served because they are invalid."""

    async def has_former_worker(self) -> bool:
        """Return whether a replaced worker may still finish its connections."""

    def open_requests(self) -> Mapping[AllocationId, int]:
        """Return the number of open requests per allocation; allocations without any are missing."""

    def old_event_streams(self, allocation: AllocationId, age_s: float) -> int:
        """Return how many open requests of the replica are known to be event streams older than `age_s`."""

    def recent_latency(self, allocation: AllocationId) -> RecentLatency | None:
        """Return how fast the replica has last answered requests of this node; None: it has answered none."""

    def last_page_servers(self) -> frozenset[AllocationId]:
        """Return the draining replicas that have served pages whose files no other replica has."""

    def arrivals(self) -> Mapping[str, Arrivals]:
        """Return the requests of each endpoint whose service scales by them, by the endpoint's name."""

    def traffic(self) -> Traffic | None:
        """Return the traffic counters of every allocation; None while they cannot be read."""

    def first_request(self, allocation: AllocationId) -> FirstRequest | None:
        """Return the first request that was sent to the replica, if it is finished and still recorded."""

    def held_requests(self) -> int:
        """Return how many requests wait for a replica now."""
