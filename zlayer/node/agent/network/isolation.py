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
FAILURE_WINDOW_S = 75.0  # requests that have failed are reported for a minute, and counted at intervals
CUT_OFF = "it reaches no other node, and none of its sites works without them"
BROKEN_SERVER = "its disk does not work"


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
        # A node that visitors avoid gets no requests that could show its recovery. So a service counts as failing only
        # until one of the node's own requests does not fail
        self.read_failing: Callable[[], set[ServiceKey]] = set
        self.orders: NodeOrders | None = None
        self.reaches_any_node: Callable[[], Awaitable[bool]] = _reaches_any
        self._ready: set[tuple[AllocationId, float | None]] | None = None  # with their start of health; None: not noted
        self._forgiven_until: dict[str, float] = {}  # by deployment
        self.why_useless = ""  # why visitors should use other nodes; empty: they need not

    @property
    def is_useless(self) -> bool:
        """Whether visitors should use other nodes."""
        return bool(self.why_useless)

    async def turn(self) -> None:
        """Wait, and check once. Raises OSError."""
        await self._clock.sleep(round_to_second(CHECK_S))
        orders, now = self.orders, self._clock.now()
        if orders is None or not self._may_be_cut_off(orders) or await self.reaches_any_node():
            self._unanswered, self._ready, self._forgiven_until = 0, None, {}
            self.why_useless = BROKEN_SERVER if orders is not None and await self._is_broken_server(orders) else ""
            return
        self._unanswered += 1
        ready = {key: replica for key, replica in self._replicas.items() if replica.status().is_ready}
        self._note_ready(ready, now)
        assignments = [replica.state.assignment for replica in ready.values()]
        can_wake = self._servers.silent_s < SERVERS_SILENT_S
        serves_none = serves_no_site(orders.routing, assignments, self._list_failing(now), can_wake=can_wake)
        self.why_useless = CUT_OFF if self._unanswered >= UNANSWERED_CHECKS and serves_none else ""

    def _note_ready(self, ready: Mapping[AllocationId, Replica], now: float) -> None:
        """Forget the failed requests of a deployment of which a replica has become ready: they may have lacked it."""
        before = self._ready
        self._ready = {(key, replica.status().healthy_since) for key, replica in ready.items()}
        if before is None:
            return
        for key, _ in self._ready - before:
            deployment = ready[key].state.assignment.allocation.deployment.lower()
            self._forgiven_until[deployment] = now + FAILURE_WINDOW_S

    def _list_failing(self, now: float) -> set[ServiceKey]:
        return {key for key in self.read_failing() if self._forgiven_until.get(key[0], 0.0) < now}

    async def _is_broken_server(self, orders: NodeOrders) -> bool:
        """The store is on the broken disk, so the only server cannot record that the cluster should avoid it."""
        disk = self._stats.disk
        is_broken = self._is_server and disk is not None and bool(disk.problem)
        return is_broken and can_leave_visitors_to_workers(orders) and await self.reaches_any_node()

    def _may_be_cut_off(self, orders: NodeOrders) -> bool:
        are_all_silent = all(peer.node in orders.silent for peer in orders.peers)
        return bool(orders.peers) and (are_all_silent or self._servers.silent_s >= SERVERS_SILENT_S)
