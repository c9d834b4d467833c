"""Gives allocations without a node one, as placement_core decides, or records once why no node fits."""

import logging
from collections import deque
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.nodes.node_reports import read_reports
from zlayer.control.replicas.readiness_core import is_gone
from zlayer.control.scheduler.free_memory_core import FreeMemory
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, PlacementResult, place_on, takes_place
from zlayer.control.scheduler.restore_room import RestoreRoom
from zlayer.control.scheduler.surplus import Surplus
from zlayer.control.scheduler.update_room import UpdateRoom
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import describe_mismatch
from zlayer.model.records import decided
from zlayer.model.storage.own_files import added_volumes
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord, bound_volumes, volume_keys
from zlayer.store import (
    Compare,
    Found,
    Put,
    Record,
    Store,
    Tables,
    WatchCache,
    allocation_spec,
    find_operation,
    replica_views,
    service_key,
    unchanged,
)

log = logging.getLogger(__name__)

RETRY_S = 0.2  # pause before the next try while a replica fits on no node
# Times the usual size of a transaction: thousands of replicas may need a node at once, and each transaction costs
_BATCH_FACTOR = 4


class PlacementDecision(msgspec.Struct, frozen=True):
    """An allocation that needs a node, its service, and the result."""

    allocation: Record[Allocation]
    service: Service
    result: PlacementResult


class _WaitingAllocations(msgspec.Struct, frozen=True):
    """The allocations without a node, after the table's change number `change`."""

    change: int
    allocations: dict[AllocationId, Record[Allocation]]


def pending_replica(allocation: Allocation, service: Service, *, is_preview: bool) -> PendingReplica:
    """Return what placement_core needs to know of an allocation without a node."""
    return PendingReplica(
        id=allocation.id,
        deployment=allocation.deployment,
        service=service,
        is_prepared=takes_place(allocation, service),
        replica=allocation.replica,
        workload=allocation.workload,
        inherits_data=allocation.inherits_data,
        is_preview=is_preview,
    )


def _expect_memory(replica: PendingReplica, memory: FreeMemory) -> PendingReplica:
    expected_bytes = memory.replica_bytes.get(service_key(replica.deployment, replica.service.name), 0)
    return msgspec.structs.replace(replica, expected_bytes=expected_bytes)


class Scheduler:
    """The loop that places replicas; runs on the leader."""

    def __init__(self, store: Store, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        """`store` must be the store of `tables`."""
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._occupancy = Occupancy(tables, cache, config.scheduler)
        self._surplus = Surplus(tables, cache)
        self._restore_room = RestoreRoom(tables, cache, self._occupancy)
        self._update_room = UpdateRoom(tables, cache, self._occupancy)
        self._has_waiting = False
        self._changed: Wakeup = cache.changed(
            tables.allocations,
            tables.deployments,
            tables.nodes,
            tables.stats,
            tables.status,
            tables.volumes,
            tables.data_upgrades,
            tables.volume_formers,
            tables.volume_moves,
        )

    async def turn(self) -> None:
        """Place allocations without a node, then wait for a change."""
        await self.run_once()
        # Each node reports every few seconds, and every report would start another attempt at once.
        if self._has_waiting:
            await self._clock.sleep(RETRY_S)
        await self._changed.wait()

    async def run_once(self) -> None:
        """Place every allocation that can be placed now."""
        if self._cache.is_stale:
            return
        await self._restore_room.stop_waiters(self._clock.now())
        decisions = self.decide()
        self._has_waiting = any(decision.result.node is None for decision in decisions)
        if self._has_waiting and any(node.is_arriving for node in read_reports(self._cache, self._tables)):
            # That node may take them within seconds, and a drain stops a replica whose successor has no node
            decisions = [decision for decision in decisions if decision.result.node is not None]
        elif self._has_waiting:
            await self._restore_room.first_replicas.stop_spares(self._clock.now())
        updates = ((decision, self._updated_allocation(decision)) for decision in decisions)
        due = deque((decision, updated) for decision, updated in updates if updated != decision.allocation.value)
        while due:
            guards, writes = self._next_batch(due)
            if not await self._cache.write(self._tables, guards, writes):
                return  # another writer was first: its change starts the next turn

    def decide(self) -> Sequence[PlacementDecision]:
        """Return where each allocation without a node would go now. Writes nothing. Raises StoreUnavailableError."""
        # Nodes report all the time: a turn without waiting allocations must cost nothing.
        waiting = self._cache.memoize("unplaced", (self._tables.allocations,), self._waiting_allocations).allocations
        pending = [
            pending_replica(allocation, service, is_preview=self._occupancy.is_preview(allocation))
            for allocation in (record.value for record in waiting.values())
            if (service := allocation_spec(self._cache, self._tables, allocation)) is not None
        ]
        if not pending:
            return ()
        # The room that a deployment's replicas have yielded is for that deployment
        yielding = self._cache.memoize("yielding deployments", (self._tables.scale,), self._yielding_deployments)
        if yielding:
            pending.sort(key=lambda replica: replica.deployment.lower() not in yielding)
        # After the replicas that they need
        pending.sort(key=lambda replica: bool(replica.service.placement.near or replica.service.network.share))
        records, now = self._cache.snapshot(self._tables.volumes), self._clock.now()
        volumes = {key: record.value.node for key, record in records.items() if record.value.node is not None}
        volumes = self._find_predecessors(pending) | volumes
        operations = {key: find_operation(self._cache, self._tables, key, now) for key in records}
        busy = {key: one.closed_by for key, one in operations.items() if one is not None and one.closed_by}
        busy |= self._find_handed_over({replica.deployment for replica in pending if replica.service.volumes})
        added = self._surplus.select_added(pending)
        memory = self._surplus.read_free_memory() if added else FreeMemory()
        batch = [_expect_memory(one, memory) if one.id in added else one for one in pending]
        batch = [msgspec.structs.replace(one, is_heir=True) if self._is_heir(one) else one for one in batch]
        batch = self._order_by_need(batch, added, volumes)
        place = partial(place_on, volumes=volumes, busy=busy, available_bytes=memory.node_bytes)
        results = self._restore_room.place(batch, waiting, place, now)
        results = self._update_room.explain(batch, results, place, now)
        return [
            PlacementDecision(waiting[replica.id], replica.service, result)
            for replica, result in zip(batch, results, strict=True)
            if replica.id in waiting
        ]

    def _is_heir(self, replica: PendingReplica) -> bool:
        """Return whether the replica is the first one on the data that a standby has handed over."""
        if replica.service.standby is None or replica.is_prepared:
            return False
        for key in replica.volumes:
            volume = self._cache.find(self._tables.volumes, *key).value
            move = self._cache.find(self._tables.volume_moves, *key).value
            if volume and move and volume.generation.reason == "takeover" and move.state == "starting":
                return True
        return False

    def _order_by_need(
        self, pending: Sequence[PendingReplica], added: Collection[AllocationId], volumes: Mapping[VolumeKey, NodeId]
    ) -> list[PendingReplica]:
        """Return first what the apps need, also once a silent node is lost; then new standbys; and last the
        autoscaler's additions. Those two would otherwise take the room of the lost node's replicas."""
        standbys = {one.id for one in pending if one.service.follows and volumes.keys().isdisjoint(one.volumes)}
        if not (standbys or added):
            return list(pending)
        batch = [*pending, *self._surplus.list_expected()]
        return sorted(batch, key=lambda one: (one.id in added, one.id in standbys))

    def _yielding_deployments(self, _: object) -> frozenset[str]:
        scales = self._cache.snapshot(self._tables.scale)
        return frozenset(key[0] for key, record in scales.items() if record.value.is_yielding)

    def _find_predecessors(self, pending: Sequence[PendingReplica]) -> dict[VolumeKey, NodeId]:
        """Return the nodes for volumes that an update adds: they start with the files of the replaced replica."""
        tables, nodes = self._tables, dict[VolumeKey, NodeId]()
        for replica in (one for one in pending if one.service.volumes):
            for view in replica_views(self._cache, tables).get(
                service_key(replica.deployment, replica.service.name), ()
            ):
                allocation = view.allocation
                is_predecessor = allocation.replica == replica.replica and allocation.desired != "stopped"
                if not is_predecessor or allocation.node is None or view.silent_since is not None:
                    continue
                node = self._cache.find(tables.nodes, allocation.node).value
                before = allocation_spec(self._cache, tables, allocation)
                if before is None or node is None or node.is_drained or node.is_cordoned:
                    continue
                if not describe_mismatch(node, replica.service.placement):
                    added = msgspec.structs.replace(replica.service, volumes=added_volumes(before, replica.service))
                    nodes |= dict.fromkeys(volume_keys(added, replica.deployment, replica.replica), node.id)
        return nodes

    def _find_handed_over(self, deployments: Collection[str]) -> dict[VolumeKey, str]:
        """Return the volumes that a removed service still writes to. After a rename, two servers would run on them."""
        busy: dict[VolumeKey, str] = {}
        for key, views in replica_views(self._cache, self._tables).items() if deployments else ():
            deployed = self._cache.find(self._tables.deployments, key[0]).value
            if deployed is None or deployed.spec.name not in deployments or key[1] in deployed.spec.services:
                continue
            for view in views:
                spec = allocation_spec(self._cache, self._tables, view.allocation)
                if spec and not is_gone(view, read_reports(self._cache, self._tables), self._clock.now(), spec.stop):
                    written = {volume.name for volume in spec.volumes if not volume.read_only}
                    keys = (one for one in volume_keys(spec, key[0], view.allocation.replica) if one[1] in written)
                    busy |= dict.fromkeys(keys, f"is still in use by {key[1]}")
        return busy

    def _waiting_allocations(self, before: _WaitingAllocations | None) -> _WaitingAllocations:
        """Return allocations that need a node, the oldest first."""
        allocations, waiting = self._tables.allocations, {}
        records, changed = self._cache.snapshot(allocations), None
        if before is not None and (changed := self._cache.changed_since(allocations, before.change)) is not None:
            waiting = dict(before.allocations)
        for key in records if changed is None else changed:
            record = records.get(key)
            if record is not None and record.value.node is None and record.value.desired != "stopped":
                waiting[record.value.id] = record
            else:
                waiting.pop(AllocationId(key[0]), None)
        oldest = sorted(
            waiting.values(), key=lambda record: (record.value.created_at, record.value.replica, record.value.id)
        )
        return _WaitingAllocations(
            self._cache.change_number(allocations), {record.value.id: record for record in oldest}
        )

    def _updated_allocation(self, decision: PlacementDecision) -> Allocation:
        """Return the allocation with its node, or with why it has none. "Too large" is recorded with the revision whose
        limits it is about: a later revision may ask for less."""
        allocation, result = decision.allocation.value, decision.result
        if result.node is not None:
            return msgspec.structs.replace(
                allocation, node=result.node, unplaced="", unplaced_reason=None, is_too_large=False
            )
        revision = self._revision_of_service(decision) if result.is_too_large else allocation.revision
        return msgspec.structs.replace(
            allocation,
            revision=revision,
            unplaced=result.why,
            unplaced_reason=result.reason,
            is_too_large=result.is_too_large,
        )

    def _revision_of_service(self, decision: PlacementDecision) -> int:
        """Return the revision that declares the service that the allocation would run."""
        allocation = decision.allocation.value
        record = self._cache.snapshot(self._tables.deployments).get((allocation.deployment.lower(),))
        if record is None:
            return allocation.revision
        is_current = record.value.spec.services.get(allocation.service) is decision.service
        return record.value.revision if is_current else allocation.revision

    def _next_batch(self, due: deque[tuple[PlacementDecision, Allocation]]) -> tuple[Sequence[Compare], Sequence[Put]]:
        """Take as many updates from `due` as fit into one transaction; return their guards and writes."""
        limits, volumes = self._config.store, self._cache.snapshot(self._tables.volumes)
        guards: dict[str, Compare] = {}  # by the record's key, because replicas may share a volume
        writes: dict[str, Put] = {}
        size_bytes = 0
        while due and len(writes) < _BATCH_FACTOR * limits.batch_operations and size_bytes < limits.max_txn_bytes // 2:
            decision, updated = due.popleft()
            update_guards, update_writes = self._operations_of(decision, updated, volumes)
            guards |= {part.key: part for part in update_guards}
            writes |= {part.key: part for part in update_writes}
            size_bytes += sum(len(put.value) for put in update_writes)
        return tuple(guards.values()), tuple(writes.values())

    def _operations_of(
        self, decision: PlacementDecision, updated: Allocation, volumes: Mapping[VolumeKey, Record[VolumeRecord]]
    ) -> tuple[list[Compare], list[Put]]:
        record, service, result = decision.allocation, decision.service, decision.result
        allocation, now = record.value, self._clock.now()
        put = self._tables.allocations.op_put(allocation.id, updated)
        guards, writes = [unchanged(put.key, record.mod_revision)], [put]
        if result.node is None:
            event = decided(updated, "unplaced", result.why, at=now, level="warning")
        else:
            event = decided(allocation, "placed", f"on {result.name}: {result.why}", at=now)
            for key in bound_volumes(service, allocation.deployment, allocation.replica, volumes):
                guard, bound = self._bind_volume(key, volumes.get(key), result.node, now)
                guards.append(guard)
                writes += [bound] if bound is not None else []
        return guards, [*writes, self._tables.op_put_decision(event)]

    def _bind_volume(
        self, key: VolumeKey, record: Record[VolumeRecord] | None, node: NodeId, now: float
    ) -> tuple[Compare, Put | None]:
        """Return a guard on the volume's record, and its new record when the volume was bound to no node."""
        volumes = self._tables.volumes
        guard = volumes.compare(record or Found(key, None, 0))
        if record is not None and record.value.node == node:
            return guard, None
        return guard, volumes.op_put(key, (record.value if record else VolumeRecord(node=None)).bound_to(node, now))
