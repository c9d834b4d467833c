"""Decides whether visitors should avoid the node in the cases that no server can judge: the node is cut off from all
other nodes, or it is the only server and its disk is broken."""

from collections.abc import Awaitable, Callable, Mapping

from zlayer.base.clock import Clock, round_to_second
from zlayer.model.ids import AllocationId
from zlayer.model.orders import NodeOrders
from zlayer.node.agent.fence import Fence
from zlayer.node.agent.network.isolation_core import ServiceKey, can_leave_visitors_to_workers, serves_no_site
from zlayer.node.agent.replica.replica import Replica
from zlayer.node.agent.reports import StatsReporter

CHECK_S = 5.0
SERVERS_SILENT_S = 10.0
UNANSWERED_CHECKS = 3  # in a row
# A node that visitors avoid gets no requests that could show its recovery, so it tries again after this time
FAILURE_KEPT_S = 300.0


async def _reaches_any() -> bool:
    return True


class Isolation:
    """The loop that pings the other nodes while the servers or all other nodes are silent."""

    def __init__(
        self,
        replicas: Mapping[AllocationId, Replica],
        clock: Clock,
        servers: Fence,
        stats: StatsReporter,
        *,
        is_server: bool = False,
    ) -> None:
        self._is_server = is_server
        self._replicas = replicas
        self._clock = clock
        self._servers = servers
        self._stats = stats
        self._unanswered = 0
        self._failed_at: dict[ServiceKey, float] = {}
        self.orders: NodeOrders | None = None
        self.reaches_any_node: Callable[[], Awaitable[bool]] = _reaches_any
        self.is_useless = False  # visitors should use other nodes

    async def turn(self) -> None:
        """Wait, and check once. Raises OSError."""
        await self._clock.sleep(round_to_second(CHECK_S))
        orders, now = self.orders, self._clock.now()
        if orders is None or not self._may_be_cut_off(orders) or await self.reaches_any_node():
            self._unanswered, self._failed_at = 0, {}
            self.is_useless = orders is not None and await self._is_broken_server(orders)
            return
        self._unanswered += 1
        self._failed_at |= {(one.deployment.lower(), one.service): now for one in self._stats.read_failing() or ()}
        failing = {key for key, at in self._failed_at.items() if now < at + FAILURE_KEPT_S}
        ready = [replica.state.assignment for replica in self._replicas.values() if replica.status().is_ready]
        self.is_useless = self._unanswered >= UNANSWERED_CHECKS and serves_no_site(orders.routing, ready, failing)

    async def _is_broken_server(self, orders: NodeOrders) -> bool:
        """The store is on the broken disk, so the only server cannot record that the cluster should avoid it."""
        disk = self._stats.disk
        is_broken = self._is_server and disk is not None and bool(disk.problem)
        return is_broken and can_leave_visitors_to_workers(orders) and await self.reaches_any_node()

    def _may_be_cut_off(self, orders: NodeOrders) -> bool:
        are_all_silent = all(peer.node in orders.silent for peer in orders.peers)
        return bool(orders.peers) and (are_all_silent or self._servers.silent_s >= SERVERS_SILENT_S)
