"""Records which nodes do not report, do not apply new routing or have a broken disk, and when that ends."""

import logging

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.nodes.broken_disks_core import judge_disk
from zlayer.control.nodes.outages_core import TEXTS, RoutingLag, detect_outage, update_lag
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord, OutageRecord
from zlayer.model.records import Decision
from zlayer.store import Found, Record, Tables, WatchCache, absent, exists

log = logging.getLogger(__name__)

_ROUND_S = 0.002  # per node: how long it may take until all nodes have the new routing and have reported it


class OutageController:
    """The loop that watches the nodes."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._listening_since: float | None = None  # Unix seconds; None: the store is unreachable
        self._lags: dict[NodeId, RoutingLag] = {}
        self._changed: Wakeup = cache.changed(
            tables.nodes, tables.stats, tables.outages, tables.allocations, tables.status
        )

    async def turn(self) -> None:
        """Record what changed, then wait for a change, or until a node has been silent for long enough."""
        wake_at = await self.run_once()
        await self._changed.wait(None if wake_at is None else max(0.0, wake_at - self._clock.now()))

    async def run_once(self) -> float | None:
        """Check every node; return when to check again even if nothing changes."""
        cache, tables, now = self._cache, self._tables, self._clock.now()
        if cache.is_stale:
            # While the store is unreachable, nodes cannot report, so their silence does not count
            self._listening_since = None
            return None
        if self._listening_since is None:
            self._listening_since = now
        nodes, stats, outages = (cache.snapshot(table) for table in (tables.nodes, tables.stats, tables.outages))
        limits = self._config.nodes
        limits = msgspec.structs.replace(limits, follow_s=limits.follow_s + _ROUND_S * len(nodes))
        newest_revision = cache.memoize(
            "newest routing revision", (tables.allocations, tables.status), self._newest_revision
        )
        times = []
        for key, node in nodes.items():
            reported, before = stats.get(key), outages.get(key)
            lag = None
            if reported is not None:
                lag = update_lag(self._lags.get(node.value.id), reported.value.routing_revision, newest_revision, now)
            if lag is None:
                self._lags.pop(node.value.id, None)
            else:
                self._lags[node.value.id] = lag
            outage, wake_at = detect_outage(
                node.value,
                reported.value if reported is not None else None,
                lag,
                before.value if before is not None else None,
                now,
                self._listening_since,
                limits,
            )
            times.append(wake_at)
            if outage != (before.value if before is not None else None):
                await self._write_outage(node.value, before, outage, now)
            if node.value.broken_disk or (reported is not None and reported.value.failed_disk):
                await self._follow_disk(node)
        for key in outages.keys() - nodes.keys():  # the node was removed
            await tables.outages.delete(key)
        return min((at for at in times if at is not None), default=None)

    async def _follow_disk(self, node: Record[NodeRecord]) -> None:
        """Record whether the cluster avoids the node because of its disk."""
        tables = self._tables
        nodes, stats = self._cache.snapshot(tables.nodes), self._cache.snapshot(tables.stats)
        reporting = ((nodes[key].value, one.value) for key, one in stats.items() if key in nodes)
        why = judge_disk(node.value, self._cache.find(tables.stats, *node.key).value, reporting)
        if why == node.value.broken_disk:
            return
        text = f"{why}; it gets no new work and no visitors" if why else "it gets work and visitors again"
        event = Decision(
            at=self._clock.now(),
            kind="node-disk",
            deployment="",
            message=f"{node.value.name}: {text}",
            level="warning" if why else "info",
        )
        write = tables.nodes.op_put(node.key, msgspec.structs.replace(node.value, broken_disk=why))
        await self._cache.write(tables, (tables.nodes.compare(node),), (write, tables.op_put_decision(event)))

    def _newest_revision(self, _: object) -> int:
        """Return the last revision that changed the routing. Nodes report far more often than it changes."""
        return max(
            self._cache.newest_revision(self._tables.allocations), self._cache.newest_revision(self._tables.status)
        )

    async def _write_outage(
        self, node: NodeRecord, before: Record[OutageRecord] | None, outage: OutageRecord | None, now: float
    ) -> None:
        """Write the outage, or remove it. The write fails if the node has started or stopped reporting since it was
        checked."""
        tables, key = self._tables, (node.id,)
        reports = tables.stats.store_key(key)
        is_silent = outage is not None and outage.state != "behind"
        guards = (
            tables.outages.compare(before or Found(key, None, 0)),
            absent(reports) if is_silent else exists(reports),
        )
        write = tables.outages.op_put(key, outage) if outage is not None else tables.outages.op_delete(key)
        limits = self._config.nodes
        if outage is not None:
            text = TEXTS[outage.state].format(lost_s=limits.lost_s, gone_s=limits.gone_s)
        elif before is not None and before.value.state == "behind":
            text = "its proxy applies new routing again"
        else:
            text = f"it reports again, after {now - before.value.since if before is not None else 0.0:.0f} s"
        event = Decision(
            at=now,
            kind=f"node-{outage.state if outage is not None else 'back'}",
            deployment="",
            message=f"{node.name}: {text}",
            level="warning" if outage is not None else "info",
        )
        if await self._cache.write(tables, guards, (write, tables.op_put_decision(event))):
            log.warning("node changed", extra={"node": node.name, "what": event.kind})
