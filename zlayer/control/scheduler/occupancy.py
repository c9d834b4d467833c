"""Keeps the scheduler's index of nodes in step with the watch cache. A turn costs as much as has changed, plus one pass
over the nodes and over the services with volumes."""

import contextlib
from collections.abc import Collection, Iterable, Iterator, Mapping

from zlayer.config import SchedulerLimits
from zlayer.control.scheduler.kept_room import list_kept_room
from zlayer.control.scheduler.node_capacity_core import ReplicaIdentity
from zlayer.control.scheduler.node_index_core import NodeIndex, Reservation
from zlayer.control.scheduler.placement_core import requested_resources, takes_place
from zlayer.model.allocation import Allocation
from zlayer.model.editions import FIRST_EDITION, EditionRecord, find_edition_conflict
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import ARRIVING, NodeRecord
from zlayer.model.records import DeploymentRecord
from zlayer.store import CLUSTER, Record, Tables, WatchCache, allocation_spec

_Key = tuple[str, ...]


class Occupancy:
    """Builds and updates the index of nodes and their replicas."""

    def __init__(self, tables: Tables, cache: WatchCache, limits: SchedulerLimits) -> None:
        self._tables = tables
        self._cache = cache
        self._index = NodeIndex(limits)
        self._nodes: dict[_Key, tuple[NodeRecord, bool, str, bool]] = {}  # the arguments of `_put_node`
        self._applied_node_change = self._applied_report_change = 0  # the last changes that `_nodes` includes
        self._edition: EditionRecord = FIRST_EDITION
        self._allocations: dict[_Key, Record[Allocation]] = {}
        self._applied_change = 0  # the last change of the allocations table that the index includes
        self._reservations: dict[_Key, tuple[NodeId, Reservation]] = {}  # node and used resources of each allocation
        self._stopping: set[_Key] = set()  # allocations that are counted until their status reports `stopped`
        self._deployments: Mapping[_Key, Record[DeploymentRecord]] = {}
        self.lacking_room: list[tuple[NodeId, Reservation]] = []  # replicas with data that did not fit at `update`

    def update(self) -> NodeIndex:
        """Apply the cache's changes to the index and return the index."""
        self._index.release_kept()
        self._update_nodes()
        self._update_deployments()
        allocations = self._tables.allocations
        records, changed = (
            self._cache.snapshot(allocations),
            self._cache.changed_since(allocations, self._applied_change),
        )
        for key in changed if changed is not None else self._allocations.keys() | records.keys():
            record = records.get(key)
            if self._allocations.get(key) is record:
                continue
            self._remove_allocation(key)
            if record is None:
                del self._allocations[key]
            else:
                self._add_allocation(key, record.value)
                self._allocations[key] = record
        self._applied_change = self._cache.change_number(allocations)
        statuses = self._cache.snapshot(self._tables.status)
        for key in [key for key in self._stopping if (one := statuses.get(key)) and one.value.phase == "stopped"]:
            self._remove_allocation(key)
        self._keep_room()
        return self._index

    def _keep_room(self) -> None:
        """Keep the room of the replicas with data that are not counted on their nodes."""
        index, self.lacking_room = self._index, []
        for room in list_kept_room(self._cache, self._tables):
            node, name = index.nodes.get(room.node), room.service.name
            if node is None or node.has_service((room.deployment, name), room.replica):
                continue
            if node.has_service((room.heir_of, name)):  # the standby holds the room until it has stopped
                continue
            replica = ReplicaIdentity(deployment=room.deployment, service=name, replica=room.replica)
            resources = requested_resources(room.service, index.limits)
            if not index.keep(node, replica, resources):
                self.lacking_room.append((room.node, Reservation(replica, resources)))

    @contextlib.contextmanager
    def without(self, allocations: Iterable[AllocationId]) -> Iterator[NodeIndex]:
        """Yield the updated index as it would be without these allocations."""
        index = self.update()
        absent = [counted for key in allocations if (counted := self._reservations.get((key,))) is not None]
        for node, reservation in absent:
            index.remove(node, reservation)
        try:
            yield index
        finally:
            for node, reservation in absent:
                index.add(node, reservation)

    def is_preview(self, allocation: Allocation) -> bool:
        """Return whether the allocation belongs to a preview."""
        record = self._cache.snapshot(self._tables.deployments).get((allocation.deployment.lower(),))
        return record is not None and bool(record.value.spec.branch)

    def _put_node(self, record: NodeRecord, is_alive: bool, full_disk: str, is_arriving: bool) -> None:
        blocked_reason = find_edition_conflict(record.editions, self._edition) or (ARRIVING if is_arriving else "")
        self._index.put_node(record, is_alive=is_alive, blocked_reason=blocked_reason, full_disk=full_disk)

    def _update_nodes(self) -> None:
        nodes = self._cache.snapshot(self._tables.nodes)
        stats = self._cache.snapshot(self._tables.stats)
        edition = self._cache.snapshot(self._tables.edition).get((CLUSTER,))
        if edition is not None and edition.value != self._edition:
            self._edition = edition.value
            for node in self._nodes.values():  # the new edition may unblock a node, or block it
                self._put_node(*node)
        new_nodes = set()
        for key in self._take_changed_nodes(nodes):
            record, reported, known = nodes.get(key), stats.get(key), self._nodes.get(key)
            if record is None:
                if known is not None:
                    del self._nodes[key]
                    self._index.remove_node(known[0].id)
                continue
            findings = (reported.value.full_disk, reported.value.is_arriving) if reported is not None else ("", False)
            node = record.value, reported is not None, *findings
            if known is None or known[0] is not node[0] or known[1:] != node[1:]:
                self._nodes[key] = node
                self._put_node(*node)
                if known is None:
                    new_nodes.add(record.value.id)
        for id_, reservation in self._reservations.values() if new_nodes else ():
            if id_ in new_nodes:  # the allocation was in the cache before its node, or the node was removed meanwhile
                self._index.add(id_, reservation)

    def _take_changed_nodes(self, nodes: Mapping[_Key, Record[NodeRecord]]) -> Collection[_Key]:
        """Return the nodes whose record or report may have changed since the last call."""
        cache, tables = self._cache, self._tables
        records = cache.changed_since(tables.nodes, self._applied_node_change)
        reports = cache.changed_since(tables.stats, self._applied_report_change)
        self._applied_node_change = cache.change_number(tables.nodes)
        self._applied_report_change = cache.change_number(tables.stats)
        if records is None or reports is None:
            return (*nodes, *(self._nodes.keys() - nodes.keys()))
        return (*records, *reports)

    def _update_deployments(self) -> None:
        """Count the replicas of changed deployments again: new limits apply to allocations whose records stay."""
        before, self._deployments = self._deployments, self._cache.snapshot(self._tables.deployments)
        changed = {key[0] for key, record in self._deployments.items() if before.get(key) is not record}
        if changed and self._reservations:
            self._count_again(changed)

    def _count_again(self, deployments: Collection[str]) -> None:
        for key, (_, reservation) in list(self._reservations.items()):
            if reservation.replica.deployment.lower() in deployments:
                self._remove_allocation(key)
                self._add_allocation(key, self._allocations[key].value)

    def _add_allocation(self, key: _Key, allocation: Allocation) -> None:
        if allocation.node is None:
            return
        if allocation.desired == "stopped":
            status = self._cache.snapshot(self._tables.status).get(key)
            if status is not None and status.value.phase == "stopped":
                return
            self._stopping.add(key)
        service = allocation_spec(self._cache, self._tables, allocation)
        if service is None:  # the allocation's revision is no longer stored: the allocation is about to be removed
            return
        replica = ReplicaIdentity(
            deployment=allocation.deployment,
            service=allocation.service,
            replica=allocation.replica,
            workload=allocation.workload,
            is_exclusive=service.placement.mode == "exclusive",
        )
        resources = requested_resources(service, self._index.limits, is_preview=self.is_preview(allocation))
        reservation = Reservation(replica, resources, takes_place(allocation, service))
        self._reservations[key] = allocation.node, reservation
        self._index.add(allocation.node, reservation)

    def _remove_allocation(self, key: _Key) -> None:
        self._stopping.discard(key)
        reservation = self._reservations.pop(key, None)
        if reservation is not None:
            self._index.remove(*reservation)
