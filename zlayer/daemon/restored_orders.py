"""After a restore: delays the restored orders until they cannot stop replicas that the restored state does not know.

Until then containers, proxy and names stay as they are, as on a worker whose server was restored. A machine that runs
nothing, or nothing that the backup lacks, does not wait.
"""

import logging
from collections.abc import AsyncIterator, Mapping

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.base.files import remove_quietly
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.control.dispatch import StoreUpstream
from zlayer.daemon.addresses import ranked, with_port
from zlayer.errors import ConflictError, RecordUnreadableError
from zlayer.model.allocation import Allocation
from zlayer.model.cluster import LINK_PORT
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats
from zlayer.model.orders import NodeOrders
from zlayer.model.storage.backups import RestoredMark
from zlayer.node.agent import StateFolder, doubt_departures
from zlayer.node.network import ranges_in_config, subnets_of_node
from zlayer.store import Record, Store, Tables, WatchCache

log = logging.getLogger(__name__)

MARK = FileFormat(RestoredMark)
REPORT_TIMEOUT_S = 15.0  # time for the agent to report all replicas; then the orders apply even without a report
_NAMED = 5


class RestoredOrders:
    """`wait` returns when the restored orders may apply; at once if there was no restore."""

    def __init__(self, tables: Tables, cache: WatchCache, node: NodeId, config: Config, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._node = node
        self._paths = Paths.of(config)
        self._clock = clock
        self._begun_at = clock.now()  # distinguishes this process's reports from older ones in the backup
        self._changed: Wakeup | None = None  # wakes `wait`; None while nothing waits
        self._is_confirmed = False
        self.problem = ""  # what an operator must confirm; empty: nothing

    async def wait(self) -> None:
        """Called by the agent before its first orders. Raises RecordUnreadableError, FormatTooNewError."""
        if self._read() is None:
            return
        doubt_departures(self._paths.disks)
        changed = self._changed = self._cache.changed(self._tables.allocations, self._tables.status)
        folder = StateFolder(self._paths.agent / "allocations", self._paths.logs)
        own = {key: state.assignment.allocation for key, state in folder.load().items() if state.phase != "stopped"}
        until = self._clock.now() + REPORT_TIMEOUT_S
        while True:
            if self._cache.revision > 0 and not self._cache.is_stale:
                before, self.problem = self.problem, "" if self._is_confirmed else self._describe_unknown_replicas(own)
                if not self.problem and (self._is_caught_up(own) or self._clock.now() >= until):
                    break
                if self.problem and self.problem != before:
                    log.error("restored orders are not applied", extra={"why": self.problem})
            await changed.wait(timeout_s=None if self.problem else 1.0)
        self._changed = None
        remove_quietly(self._paths.restored)
        log.warning("restored orders are applied", extra={"replicas": len(own)})

    def confirm(self) -> str:
        """Accept the restored state; return the problem that was confirmed. Raises ConflictError if there is none."""
        why = self.problem
        if not why or self._changed is None:
            raise ConflictError("there is nothing to confirm", why="this node follows its own state")
        self._is_confirmed = True
        self._changed.notify()
        return why

    def _read(self) -> RestoredMark | None:
        path = self._paths.restored
        try:
            return MARK.decode_file(path.read_bytes(), path)
        except FileNotFoundError:
            return None
        except ValueError as exc:
            raise RecordUnreadableError(
                "cannot determine whether the state was restored",
                where=str(path),
                why=str(exc),
                fix="remove that file; replicas that are not in the state are then stopped",
            ) from exc

    def _describe_unknown_replicas(self, own: Mapping[AllocationId, Allocation]) -> str:
        known = self._cache.snapshot(self._tables.allocations)
        unknown = sorted(allocation.name for key, allocation in own.items() if not self._is_here(known.get((key,))))
        if not unknown:
            return ""
        more = f" and {len(unknown) - _NAMED} more" if len(unknown) > _NAMED else ""
        names = f"{', '.join(unknown[:_NAMED])}{more}"
        return f"the restored state does not contain {names}: all keeps running until `zlayer node confirm` stops them"

    def _is_here(self, record: Record[Allocation] | None) -> bool:
        return record is not None and record.value.node == self._node

    def _is_caught_up(self, own: Mapping[AllocationId, Allocation]) -> bool:
        """Whether the state contains current reports of all replicas here; otherwise the proxy would briefly lose their
        addresses."""
        allocations = self._cache.snapshot(self._tables.allocations)
        statuses = self._cache.snapshot(self._tables.status)
        return all(
            (status := statuses.get((key,))) is not None
            and status.value.at >= self._begun_at
            and allocations[(key,)].value.attempt >= status.value.attempt
            for key in own
            if (key,) in allocations
        )


class OwnUpstream(StoreUpstream):
    """The upstream of a server's own node. It waits after a restore, while other nodes decide for themselves. It also
    tells all servers which server the node follows, and the nodes all addresses of all servers."""

    def __init__(
        self, store: Store, tables: Tables, cache: WatchCache, config: Config, restored: RestoredOrders, node: NodeId
    ) -> None:
        super().__init__(store, tables, cache, config)
        self._restored = restored
        self._own = node
        self._ranges = ranges_in_config(config.network)

    async def orders(self, node: NodeId) -> AsyncIterator[NodeOrders]:
        if node == self._own:
            await self._restored.wait()
        async for orders in super().orders(node):
            nodes = self._tables.nodes
            servers = self._cache.memoize("server links", (nodes,), lambda _: self._links())
            yield msgspec.structs.replace(orders, servers=servers)

    def _links(self) -> tuple[str, ...]:
        """Return where nodes can reach the servers' links, as address:port.

        Mesh addresses come last. They lead to a server that has moved: WireGuard learns its new address from the
        packets that the server sends to the node.
        """
        servers_ = [
            node.value for node in self._cache.snapshot(self._tables.nodes).values() if node.value.role == "server"
        ]
        servers = [node for node in sorted(servers_, key=lambda node: node.slice) if node.mesh_endpoints]
        in_mesh = [str(subnets_of_node(self._ranges, node.slice)[0].network_address + 1) for node in servers]
        return tuple(with_port(host, LINK_PORT) for host in (*ranked(*(node.mesh_hosts for node in servers)), *in_mesh))

    async def report_stats(self, stats: NodeStats) -> None:
        await super().report_stats(msgspec.structs.replace(stats, server=self._own))
