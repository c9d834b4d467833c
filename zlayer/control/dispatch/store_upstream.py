"""The servers' side for nodes in the same process, and behind the node link: reads orders from the watch cache and
writes reports to the store."""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import Any, TypeVar

import msgspec

from zlayer.base.aio import in_thread
from zlayer.config import Config
from zlayer.control.dispatch.app_purges import write_app_purges
from zlayer.control.dispatch.cluster_state_core import ClusterState, KeyedRecord
from zlayer.control.dispatch.orders_core import ClusterOrders, OrderMemos, with_cluster_settings
from zlayer.control.dispatch.publisher import OrdersPublisher
from zlayer.control.dispatch.stats_writer import StatsWriter
from zlayer.errors import ForbiddenError, LeaseExpiredError, StoreError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.cluster import ClusterSettings, JoinsRecord
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.ids import NodeId
from zlayer.model.node import ARCHITECTURE_LABEL, NodeRecord, NodeStats
from zlayer.model.orders import NodeOrders
from zlayer.model.records import Decision
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.certificates import SealedTickets
from zlayer.model.security.registry_secrets import SealedCredential
from zlayer.model.security.secrets import SealedSecret
from zlayer.store import (
    CLUSTER,
    TICKETS,
    Compare,
    Operation,
    Record,
    Records,
    Store,
    Tables,
    WatchCache,
    decision_key,
    exists,
    pull_secret,
    read_sealed_secret,
    unchanged,
    views_of,
    with_hold,
)

log = logging.getLogger(__name__)

T = TypeVar("T")

_MAX_TRIES = 8


class StoreUpstream:
    """Serves any number of nodes from one store and its cache."""

    def __init__(self, store: Store, tables: Tables, cache: WatchCache, config: Config) -> None:
        self._store = store
        self._tables = tables
        self._cache = cache
        self._config = config
        self._leases: dict[NodeId, int] = {}
        self._stats = StatsWriter(store, tables, config.store)
        self._order_tables = (
            tables.deployments,
            tables.revisions,
            tables.vips,
            tables.allocations,
            tables.status,
            tables.pauses,
            tables.purges,
            tables.rollouts,
            tables.scale,  # decides whether requests wait where no replica runs
            tables.certificates,
            tables.hosts,  # hosts with certificates on demand, which no deployment names
            tables.challenges,
            tables.tickets,
            tables.access_providers,  # people sign in to endpoints with them
            tables.identity,
            tables.settings,
            tables.edition,
            tables.nodes,  # addresses of the mesh
            tables.outages,  # names do not resolve to replicas on silent nodes
        )
        self._publisher = OrdersPublisher(cache, self._order_tables, tables.allocations, self._build_orders)
        self._newest_orders: tuple[ClusterState, ClusterOrders] | None = None
        self._memos = OrderMemos(config)
        self._settings: ClusterSettings | None = None  # the settings that `_memos` were computed with
        self._build_lock = asyncio.Lock()

    async def register(self, node: NodeRecord) -> None:
        """Write the node's record. `is_drained`, `is_cordoned` and the labels that operators set stay as they are; an
        earlier lease expires.

        Raises ForbiddenError for a worker that was removed from the cluster: it has to join again.
        """
        for _ in range(_MAX_TRIES):
            stored = await self._tables.nodes.get(node.id)
            record = node
            if stored.value is not None:
                labels = {**node.labels, **stored.value.labels}
                if ARCHITECTURE_LABEL in node.labels:
                    labels[ARCHITECTURE_LABEL] = node.labels[ARCHITECTURE_LABEL]
                record = msgspec.structs.replace(
                    node,
                    is_drained=stored.value.is_drained,
                    is_cordoned=stored.value.is_cordoned,
                    broken_disk=stored.value.broken_disk,
                    service=stored.value.service,
                    labels=labels,
                    mesh_key=node.mesh_key or stored.value.mesh_key,
                    mesh_endpoints=node.mesh_endpoints or stored.value.mesh_endpoints,
                    mesh_heard_at=stored.value.mesh_heard_at,
                )
            elif node.role == "worker":
                raise ForbiddenError(f"node {node.name} was removed from the cluster", fix="zlayer join TOKEN")
            if record == stored.value:
                return
            writes: list[Operation] = [self._tables.nodes.op_put(node.id, record)]
            if stored.value is not None and stored.value.editions != record.editions:
                joins = JoinsRecord(last=node.id)  # daemon/cluster/editions.py guards its decision by this record
                writes.append(self._tables.joins.op_put(CLUSTER, joins))
            if (await self._store.txn((self._tables.nodes.compare(stored),), writes)).succeeded:
                return
        raise StoreError(
            f"node {node.id} could not register",
            why=f"its record was changed by others at the same time, {_MAX_TRIES} times in a row",
            fix="wait: the node tries again",
        )

    def orders(self, node: NodeId) -> AsyncIterator[NodeOrders]:
        """Yield the newest orders, and new ones after each change of the records that they follow from.

        Yields nothing while the store cannot be read: the node keeps what it has. Raises RecordUnreadableError for a
        record that does not decode: call again later.
        """
        return self._publisher.subscribe(node)

    async def report_status(self, statuses: Sequence[AllocationStatus]) -> None:
        """Write each status whose allocation is on that node, unless its (attempt, phase) is behind the stored one.

        Raises StoreError after too many conflicts with other writers; nothing is lost, report again.
        """
        if self._cache.revision == 0:  # the server has just started, and its cache has not read the store yet
            changed = self._cache.changed()
            while self._cache.revision == 0:
                await changed.wait()
        size = self._config.store.batch_operations // 2
        for at in range(0, len(statuses), size):
            await self._write_statuses(statuses[at : at + size])

    async def report_stats(self, stats: NodeStats) -> None:
        """Renew the node's leased record, and write the purges that its apps have asked for."""
        await self._renew_stats(msgspec.structs.replace(stats, purges=()))
        await write_app_purges(self._tables, self._cache, stats.purges, stats.at)

    async def _renew_stats(self, stats: NodeStats) -> None:
        """Grants a new lease when the old one has expired."""
        for _ in range(_MAX_TRIES):
            lease = self._leases.get(stats.node)
            if lease is None:
                lease = self._leases[stats.node] = await self._store.lease_grant(self._config.nodes.lease_s)
            try:
                await self._store.lease_keep(lease)
                await self._stats.write(stats, lease)
            except LeaseExpiredError:
                del self._leases[stats.node]
                continue
            return
        raise LeaseExpiredError(
            f"the lease of node {stats.node} expires as soon as it is granted",
            why=f"it was granted {_MAX_TRIES} times",
            fix="check that the clock of this machine runs",
        )

    async def registry_secret(self, name: str) -> SealedCredential | None:
        """Return the login that deployment files name as `pull_secret`; None: it does not exist."""
        return await pull_secret(self._tables, name)

    async def secret(self, name: str, version: int) -> SealedSecret | None:
        """Return a version of a secret that services name in `env` or `files`; None: it was removed."""
        return await read_sealed_secret(self._tables, name, version)

    async def record(self, decisions: Sequence[Decision]) -> None:
        """Append decision records; equal decisions are one record."""
        size = self._config.store.batch_operations
        for at in range(0, len(decisions), size):
            puts = {decision_key(decision): decision for decision in decisions[at : at + size]}
            await self._store.txn((), [self._tables.decisions_of(one).op_put(key, one) for key, one in puts.items()])

    async def _build_orders(self, nodes: Collection[NodeId]) -> Mapping[NodeId, NodeOrders | StoreError]:
        """Build the orders of some nodes in a thread, so that the event loop can serve requests meanwhile."""
        async with self._build_lock:
            state = self._cache.memoize("cluster state", self._order_tables, lambda _: self._read_state())
            if state.settings != self._settings:  # the configuration of `_memos` never changes
                self._settings = state.settings
                self._memos = OrderMemos(with_cluster_settings(self._config, state.settings))
            return await in_thread(self._build_for_nodes, state, nodes)

    def _build_for_nodes(
        self, state: ClusterState, nodes: Collection[NodeId]
    ) -> Mapping[NodeId, NodeOrders | StoreError]:
        # Status reports do not change the state that orders depend on
        if self._newest_orders is None or self._newest_orders[0] is not state:
            self._newest_orders = state, ClusterOrders(state, self._config, self._memos)
        return self._newest_orders[1].for_nodes(nodes)

    def _read_state(self) -> ClusterState:
        cache, tables = self._cache, self._tables
        return ClusterState(
            revision=cache.revision,
            deployments=self._by_key(tables.deployments, lambda record: (record.key[0], record.value)),
            revisions=self._by_key(
                tables.revisions, lambda record: ((record.key[0], record.value.revision), record.value)
            ),
            addresses=self._by_key(tables.vips, lambda record: (record.key, record.value)),
            views=tuple(views_of(cache, tables).values()),
            pauses=self._by_key(tables.pauses, lambda record: (record.key, record.value)),
            purges=self._by_key(tables.purges, lambda record: (record.key, record.value)),
            canaries={
                (key[0], key[1]): record.value.canary
                for key, record in cache.snapshot(tables.rollouts).items()
                if record.value.canary is not None and record.value.canary.is_running
            },
            scales=self._by_key(tables.scale, lambda record: (record.key, record.value)),
            certificates=self._by_key(
                tables.certificates,
                lambda record: (record.key, KeyedRecord(tables.certificates.store_key(record.key), record.value)),
            ),
            challenges=tuple(
                KeyedRecord(tables.challenges.store_key(key), record.value)
                for key, record in sorted(cache.snapshot(tables.challenges).items())
            ),
            on_demand=tuple(
                key[0] for key, record in cache.snapshot(tables.hosts).items() if record.value.is_on_demand
            ),
            tickets=self._ticket_keys(),
            providers={
                key[0]: KeyedRecord(tables.access_providers.store_key(key), record.value)
                for key, record in cache.snapshot(tables.access_providers, partial=True).items()
            },
            identity=cache.find(tables.identity, CLUSTER).value,
            settings=cache.find(tables.settings, CLUSTER).value,
            nodes=tuple(record.value for record in cache.snapshot(tables.nodes).values()),
            silent=tuple(
                NodeId(key[0]) for key, one in cache.snapshot(tables.outages).items() if one.value.state != "behind"
            ),
            edition=cache.find(tables.edition, CLUSTER).value or FIRST_EDITION,
        )

    def _by_key(self, records: Records[T], entry: Callable[[Record[T]], tuple[Any, Any]]) -> Mapping[Any, Any]:
        """Return the records of one table with the keys of `ClusterState`. While none of them changes, the result is
        the same object."""
        return self._cache.memoize(
            f"orders: {records.prefix}", (records,), lambda _: dict(map(entry, self._cache.snapshot(records).values()))
        )

    def _ticket_keys(self) -> SealedTickets | None:
        record = self._cache.snapshot(self._tables.tickets).get((TICKETS,))
        if record is None:
            return None
        return SealedTickets(keys=record.value.keys, place=place_of(self._tables.tickets.store_key(record.key), "keys"))

    async def _write_statuses(self, statuses: Sequence[AllocationStatus]) -> None:
        """Write the statuses in one transaction. Its guards require that each allocation exists, so that a removed one
        does not come back."""
        tables = self._tables
        for _ in range(_MAX_TRIES):
            allocations, known = self._cache.snapshot(tables.allocations), self._cache.snapshot(tables.status)
            guards: list[Compare] = []
            writes: list[Operation] = []
            for status in statuses:
                allocation, stored = allocations.get((status.id,)), known.get((status.id,))
                if allocation is None or allocation.value.node != status.node:
                    log.info("status of an unknown allocation dropped", extra={"allocation": status.id})
                    continue
                newest = status if stored is None else stored.value.with_report(status)
                if newest is None:
                    log.info("stale status dropped", extra={"allocation": status.id, "order": status.order})
                    continue
                put = tables.status.op_put(status.id, with_hold(self._cache, tables, allocation.value, newest))
                guards += [
                    exists(tables.allocations.store_key(status.id)),
                    unchanged(put.key, stored.mod_revision if stored is not None else 0),
                ]
                writes.append(put)
            if not writes:
                return
            if await self._cache.write(tables, guards, writes):
                return
        raise StoreError(
            "cannot write the reported statuses",
            where=", ".join(status.id for status in statuses),
            why=f"their records were changed by others at the same time, {_MAX_TRIES} times in a row",
            fix="report them again",
        )
