"""Does for connections past the proxy what the proxy does for its own: lets a replica drain, and ends those to a lost
node."""

import logging
from collections.abc import Iterable

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.model.allocation import Assignment
from zlayer.model.edge.direct_path import direct_ports
from zlayer.model.ids import AllocationId
from zlayer.model.network import PolicyContainer
from zlayer.node.network import NodeNetwork

log = logging.getLogger(__name__)

COUNT_EVERY_S = 0.5  # polled: each listing walks the kernel's whole table, which takes about 11 ms
SETTLE_S = 0.5  # for other nodes to apply the same routing; until then, their containers may still connect
LOST_EVERY_S = 2.0


class _Leaving(msgspec.Struct):
    """A replica of this node that waits until its connections have ended."""

    reason: object  # changes with each step towards the stop
    revision: int  # of the first routing with this reason
    address4: str
    ports: tuple[int, ...]
    count_from: float | None = None  # None: the node does not use that routing yet
    is_idle: bool = False


class DirectConnections:
    """Watches the connections of one node's replicas and containers."""

    def __init__(self, network: NodeNetwork, clock: Clock) -> None:
        self._network = network
        self._clock = clock
        self._wake = Wakeup()
        self._leaving: dict[AllocationId, _Leaving] = {}
        self._remote: frozenset[str] = frozenset()  # addresses of containers on other nodes
        self._lost: frozenset[str] = frozenset()  # those on nodes that were given up
        self._removed: set[str] = set()  # former ones that were not checked yet
        self._databases: frozenset[str] = frozenset()  # remote ones with a standby
        self._replaced: set[str] = set()  # former ones whose connections were not ended yet
        self._lost_due_at = 0.0

    def set_replicas(self, replicas: Iterable[tuple[Assignment, str, tuple[int, ...]]], revision: int) -> None:
        """Set the node's replicas with their IPv4 addresses and seen ports, as of the routing `revision`."""
        leaving = {}
        for assignment, address4, seen in replicas:
            allocation = assignment.allocation
            if allocation.desired == "stopped" or not (allocation.is_leaving or allocation.yielding_since):
                continue
            # Seen ports count only in a short handover: a pool's idle connections would delay each other stop
            if ports := direct_ports(assignment.service) + seen * (allocation.drain_s is not None):
                reason, known = (allocation.is_leaving, allocation.yielding_since), self._leaving.get(allocation.id)
                is_known = known is not None and known.reason == reason
                leaving[allocation.id] = known if known and is_known else _Leaving(reason, revision, address4, ports)
        self._leaving = leaving

    def set_remote(self, containers: Iterable[PolicyContainer]) -> None:
        """Set the containers of the other nodes."""
        containers = tuple(containers)
        is_lost = {container.address4: container.is_lost for container in containers}
        self._replaced = (self._replaced | self._databases) - is_lost.keys()
        self._databases = frozenset(container.address4 for container in containers if container.has_standby)
        self._removed |= self._remote - is_lost.keys()
        self._remote, self._lost = frozenset(is_lost), frozenset(address for address, lost in is_lost.items() if lost)
        if self._removed or self._lost:
            self._wake.notify()

    def note_routing(self, revision: int) -> None:
        """Record that the kernel and the data plane of this node use the routing `revision`."""
        for replica in self._leaving.values():
            if replica.count_from is None and replica.revision <= revision:
                replica.count_from = self._clock.now() + (SETTLE_S if self._remote else 0.0)
                self._wake.notify()

    def has_open(self, allocation: AllocationId) -> bool:
        """Whether containers may still be connected to a replica that is about to stop."""
        replica = self._leaving.get(allocation)
        return replica is not None and not replica.is_idle

    async def turn(self) -> None:
        """Wait until something is due, then count and end connections. Raises NetworkError."""
        await self._wake.wait(COUNT_EVERY_S if self._leaving or self._lost or self._removed else None)
        now = self._clock.now()
        due = [replica for replica in self._leaving.values() if (replica.count_from or now + 1) <= now]
        if replaced := frozenset(self._replaced):
            await self._network.connections.end_all(replaced)
            self._replaced -= replaced
        if due:
            counts = await self._network.connections.count_from_containers({replica.address4 for replica in due})
            for replica in due:
                replica.is_idle = not any(counts.get((replica.address4, port)) for port in replica.ports)
        if (self._lost or self._removed) and not now < self._lost_due_at <= now + LOST_EVERY_S:
            self._lost_due_at, removed = now + LOST_EVERY_S, frozenset(self._removed)
            if count := await self._network.connections.end_unanswered(self._lost | removed):
                log.warning("connections to a lost node ended", extra={"connections": count})
            self._removed -= removed
