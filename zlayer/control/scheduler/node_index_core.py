"""Finds the best of many nodes for a replica. Pure.

The index follows replicas as they come and go. It keeps sorted lists of nodes between searches, and a search stops at
the first node that fits: the cost of a placement hardly grows with the number of nodes.
"""

import heapq
from bisect import bisect_left, insort
from collections.abc import Collection, Iterable, Sequence
from typing import TypeAlias

import msgspec

from zlayer.config import SchedulerLimits
from zlayer.control.scheduler.node_capacity_core import NodeCapacity, ReplicaIdentity, ResourceRequest
from zlayer.model.deployment import Placement
from zlayer.model.ids import NodeId
from zlayer.model.node import ARCHITECTURE_LABEL, NodeRecord, describe_mismatch

_SHOWN_NODES = 4  # nodes that a message lists with their reasons; of more nodes, the reasons are counted
_MAX_SORTED_LISTS = 64  # kept between searches
_MAX_RECHECKED_NODES = 64  # after more changes than this, a search starts again from the sorted list
_CHANGES_PER_NODE = 4  # length of the log of changes per node; sorted lists that need older changes are rebuilt

_SelectorKey: TypeAlias = tuple[object, ...]  # strategy and labels: they decide which nodes qualify, and their order
_KeptKey: TypeAlias = tuple[NodeId, str, str, int]  # node, deployment, service and number of a replica
_SortKey: TypeAlias = tuple[float, str]


class Reservation(msgspec.Struct, frozen=True):
    """One replica and what it takes of its node."""

    replica: ReplicaIdentity
    resources: ResourceRequest
    is_prepared: bool = False


class PlacementRequest(msgspec.Struct, frozen=True):
    """A replica that needs a node."""

    reservation: Reservation
    placement: Placement
    architectures: tuple[str, ...] = ()  # processors that the image is for; empty: any
    shares: str = ""  # service whose replica with the same number must be on the node

    @property
    def cache_key(self) -> tuple[object, ...]:
        """Return a key that is equal for replicas that fit the same nodes (anti-affinity aside)."""
        replica, resources = self.reservation.replica, self.reservation.resources
        own = (replica.deployment, replica.service, replica.workload, self.reservation.is_prepared)
        needs = (resources.cpu_millicores, resources.memory_bytes, resources.gpus)
        number = replica.replica if self.shares else 0
        return (*own, *needs, number, self.placement.mode, self.placement.near, *selector_key(self.placement))

    def why_rejected(self, node: NodeCapacity) -> str:
        """Return why the replica does not fit beside what is on the node; empty: it fits."""
        own = self.reservation
        processor = node.record.labels.get(ARCHITECTURE_LABEL)
        if self.architectures and processor and processor not in self.architectures:
            return f"has the processor {processor}: the image is for {' and '.join(self.architectures)}"
        if self.shares and not node.has_service((own.replica.deployment, self.shares), own.replica.replica):
            return f"does not run {self.shares}/{own.replica.replica}, whose network it shares"
        for service in self.placement.near:
            if not node.has_service((own.replica.deployment, service)):
                return f"has no replica of {service}, which placement.near requires"
        return node.why_rejected(own.replica, self.placement, own.resources, is_prepared=own.is_prepared)


def selector_key(placement: Placement) -> _SelectorKey:
    """Return the key under which placements share a sorted list of nodes."""
    if not placement.node_selector:  # the usual case; each placement computes this key three times
        return placement.strategy, placement.nodes
    return (placement.strategy, placement.nodes, *sorted(placement.node_selector.items()))


class NodeIndex:
    """All nodes with their usage."""

    def __init__(self, limits: SchedulerLimits) -> None:
        self.limits = limits
        self.nodes: dict[NodeId, NodeCapacity] = {}
        self._full_disks: list[NodeId] = []
        self._sorted: dict[_SelectorKey, _SortedNodes] = {}
        self._changed: list[NodeCapacity] = []  # log of nodes whose usage changed, oldest first
        self._kept: dict[_KeptKey, ResourceRequest] = {}  # room of replicas that do not run now; see `keep`
        self._start_batch()

    def _start_batch(self) -> None:
        self._used_kept: dict[_KeptKey, ResourceRequest] = {}  # kept room in which this batch has placed its replica
        self._reserved: list[tuple[NodeCapacity, Reservation]] = []  # capacity that this batch has reserved
        # By `PlacementRequest.cache_key`, until the batch ends:
        self._full: dict[object, set[NodeId]] = {}  # nodes without space for an equal replica
        self._rejections: dict[object, str] = {}  # why no node has space for an equal replica
        # Nodes that run the service already; used when no others are left
        self._siblings: dict[object, _SiblingNodes] = {}
        self._last_packed: dict[
            object, tuple[NodeCapacity, int]
        ] = {}  # the last node found, and the length of `_changed` then
        self._too_large: dict[ResourceRequest, bool] = {}

    # -- nodes and replicas --------------------------------------------------------------------------------------------

    def put_node(self, record: NodeRecord, *, is_alive: bool, blocked_reason: str = "", full_disk: str = "") -> None:
        """Add a node, or update it and keep its usage. `blocked_reason`: why it accepts no replicas."""
        node = self.nodes.get(record.id)
        if node is None:
            self.nodes[record.id] = NodeCapacity(record, self.limits, is_alive=is_alive, blocked_reason=blocked_reason)
        else:
            node.update(record, self.limits, is_alive=is_alive, blocked_reason=blocked_reason)
        self.nodes[record.id].full_disk = full_disk
        self._full_disks = sorted({*self._full_disks, record.id} - (set() if full_disk else {record.id}))
        self._forget_sorted()

    def has_architecture(self, architectures: Collection[str]) -> bool:
        """Return whether a node has one of these processors, or an unknown one."""
        return any(
            node.record.labels.get(ARCHITECTURE_LABEL, architecture) == architecture
            for node in self.nodes.values()
            for architecture in architectures
        )

    def remove_node(self, node_id: NodeId) -> None:
        """Remove a node with its usage."""
        self.release_kept()
        self.nodes.pop(node_id, None)
        self._full_disks = [id_ for id_ in self._full_disks if id_ != node_id]
        self._forget_sorted()

    def add(self, node_id: NodeId, reservation: Reservation) -> None:
        """Count a replica on its node. Replicas on unknown nodes are ignored."""
        node = self.nodes.get(node_id)
        if node is not None:
            self._count_replica(node, reservation)

    def remove(self, node_id: NodeId, reservation: Reservation) -> None:
        """Remove a replica that `add` counted."""
        node = self.nodes.get(node_id)
        if node is not None:
            self._uncount_replica(node, reservation)

    def _count_replica(self, node: NodeCapacity, reservation: Reservation) -> None:
        replica = reservation.replica
        service = (replica.deployment, replica.service)
        node.add_usage(service, reservation.resources, is_prepared=reservation.is_prepared)
        node.add_replica(replica)
        self._changed.append(node)

    def _uncount_replica(self, node: NodeCapacity, reservation: Reservation) -> None:
        replica = reservation.replica
        service = (replica.deployment, replica.service)
        node.add_usage(service, reservation.resources, is_prepared=reservation.is_prepared, count=-1)
        node.remove_replica(replica)
        self._changed.append(node)

    # -- room that replicas keep ---------------------------------------------------------------------------------------

    def keep(self, node: NodeCapacity, replica: ReplicaIdentity, resources: ResourceRequest) -> bool:
        """Keep room on the node that only this replica may take. Return False if the node lacks it: a replica that does
        not fit must not block the node, or the deploy that would let it fit."""
        if has_room := node.has_room(replica, resources):
            self._add_kept((node.record.id, replica.deployment, replica.service, replica.replica), resources)
        return has_room

    def release_kept(self) -> None:
        """Free all room that `keep` has taken."""
        for key in list(self._kept):
            self._remove_kept(key)

    def hand_over_kept(self, node: NodeCapacity, replica: ReplicaIdentity) -> None:
        """Free the room that a replica keeps on the node until the batch ends, because the replica is placed there."""
        key = (node.record.id, replica.deployment, replica.service, replica.replica)
        if key in self._kept:
            self._used_kept[key] = self._remove_kept(key)

    def _add_kept(self, key: _KeptKey, resources: ResourceRequest) -> None:
        self._kept[key] = resources
        self.nodes[key[0]].add_usage(key[1:3], resources, is_prepared=False)
        self._changed.append(self.nodes[key[0]])

    def _remove_kept(self, key: _KeptKey) -> ResourceRequest:
        resources = self._kept.pop(key)
        self.nodes[key[0]].add_usage(key[1:3], resources, is_prepared=False, count=-1)
        self._changed.append(self.nodes[key[0]])
        return resources

    # -- one batch of placements ---------------------------------------------------------------------------------------

    def reserve(self, node: NodeCapacity, request: PlacementRequest) -> None:
        """Count the replica on the node until the batch ends."""
        self._count_replica(node, request.reservation)
        self._reserved.append((node, request.reservation))

    def end_batch(self) -> None:
        """Undo the reservations of this batch: its placements count when the store has them."""
        for node, reservation in self._reserved:
            self._uncount_replica(node, reservation)
        for key, resources in self._used_kept.items():
            self._add_kept(key, resources)
        self._start_batch()

    def find_node(self, request: PlacementRequest) -> NodeCapacity | None:
        """Return the best node for the replica; None: it fits nowhere, see `describe_rejections`.

        Spread: the node with the fewest replicas of the service, not counting those about to be replaced; among equals
        the one with the fewest of these, then the least loaded. Pack: the most loaded node that the replica fits on.
        """
        if request.placement.replicas_per_node is not None:
            # With anti-affinity, a node may reject one replica of a service and accept another: nothing is cached.
            if request.reservation.replica.is_alone and (home := self._find_predecessor(request)) is not None:
                return home
            return self._search_nodes(request, set())
        key = request.cache_key
        if key in self._rejections:
            return None
        if (siblings := self._siblings.get(key)) is not None:
            return siblings.find_node(request)
        node = self._find_packed(request, key) or self._search_nodes(request, self._full.setdefault(key, set()))
        if node is not None and request.placement.strategy == "pack":
            self._last_packed[key] = node, len(self._changed)
        return node

    def find_full_node(self, request: PlacementRequest) -> NodeCapacity | None:
        """Return a node with a full disk that has the replica's predecessor: replacing that may free the disk."""
        own = request.reservation.replica
        nodes = (self.nodes[id_] for id_ in self._full_disks)
        return next(
            (
                node
                for node in nodes
                if node.has_service((own.deployment, own.service), own.replica)
                if not self.why_rejected(node, request, is_only_choice=True)
            ),
            None,
        )

    def _find_predecessor(self, request: PlacementRequest) -> NodeCapacity | None:
        """Return the node of the replica that this one replaces, if it fits there. On another node, it could take the
        place that the next replica needs."""
        own = request.reservation.replica
        return next(
            (
                node
                for _, _, node in self.sorted_nodes(request.placement).entries
                if node.has_service((own.deployment, own.service), own.replica) and not request.why_rejected(node)
            ),
            None,
        )

    def _search_nodes(self, request: PlacementRequest, full: set[NodeId]) -> NodeCapacity | None:
        replica, siblings = request.reservation.replica, []
        own, is_spread = (replica.deployment, replica.service), request.placement.strategy == "spread"
        for _, _, node in self.sorted_nodes(request.placement).entries:
            if node.record.id in full:
                continue
            if is_spread and own in node.services:
                siblings.append(node)
            elif not request.why_rejected(node):
                return node
            else:
                full.add(node.record.id)
        sibling_nodes = _SiblingNodes(siblings, replica)
        if request.placement.replicas_per_node is None and not sibling_nodes.has_outdated:
            self._siblings[request.cache_key] = sibling_nodes
        return sibling_nodes.find_node(request)

    def _find_packed(self, request: PlacementRequest, key: object) -> NodeCapacity | None:
        """Return the node that the last equal replica got, or one that has become fuller since; None: search all."""
        sorted_nodes = self.sorted_nodes(request.placement)
        best, length = self._last_packed.get(key, (None, 0))
        if best is None or len(self._changed) - length > _MAX_RECHECKED_NODES or request.why_rejected(best):
            return None
        for node in self._changed[length:]:
            if sorted_nodes.is_before(node, best) and not request.why_rejected(node):
                best = node
        return best

    def describe_rejections(self, request: PlacementRequest) -> str:
        """Return why each node rejects the replica; of many nodes, each reason with the number of nodes."""
        key = request.cache_key
        if key not in self._rejections:
            self._rejections[key] = self._format_rejections(request)
        return self._rejections[key]

    def is_too_large(self, request: PlacementRequest) -> bool:
        """Return whether the replica would fit on no node, were it empty. Nodes that do not report count: they may come
        back."""
        resources = request.reservation.resources
        if resources not in self._too_large:
            self._too_large[resources] = all(node.is_too_small_for(resources) for node in self.nodes.values())
        return self._too_large[resources]

    def why_rejected(self, node: NodeCapacity, request: PlacementRequest, *, is_only_choice: bool = False) -> str:
        """Return why the node cannot run the replica; empty: it can. `is_only_choice`: a full disk is no reason."""
        return why_excluded(node, request.placement, is_only_choice=is_only_choice) or request.why_rejected(node)

    def sorted_nodes(self, placement: Placement) -> "_SortedNodes":
        """Return the nodes whose state and labels allow the placement, whatever their free capacity, best first."""
        if len(self._changed) > _CHANGES_PER_NODE * len(self.nodes) + _MAX_SORTED_LISTS:
            self._forget_sorted()
        key = selector_key(placement)
        sorted_nodes = self._sorted.pop(key, None)
        if sorted_nodes is None:
            allowed = [node for node in self.nodes.values() if not why_excluded(node, placement)]
            sorted_nodes = _SortedNodes(allowed, is_pack=placement.strategy == "pack")
        else:
            for node in self._changed[sorted_nodes.applied_changes :]:
                sorted_nodes.update(node)
        sorted_nodes.applied_changes = len(self._changed)
        self._sorted[key] = sorted_nodes  # now the last entry: the least recently used one is dropped first
        if len(self._sorted) > _MAX_SORTED_LISTS:
            del self._sorted[next(iter(self._sorted))]
        return sorted_nodes

    def _forget_sorted(self) -> None:
        self._sorted.clear()
        self._changed.clear()
        self._last_packed.clear()

    def _format_rejections(self, request: PlacementRequest) -> str:
        rejections = [(self.nodes[id_], self.why_rejected(self.nodes[id_], request)) for id_ in sorted(self.nodes)]
        if len(rejections) <= _SHOWN_NODES:
            return "; ".join(f"{node.record.name} {why}" for node, why in rejections)
        kinds: dict[str, list[tuple[str, str]]] = {}
        for node, why in rejections:
            kinds.setdefault(why.partition(":")[0].partition(" is ")[0], []).append((node.record.name, why))
        counted = sorted(kinds.values(), key=len, reverse=True)
        parts = [_first_and_count(kind) for kind in counted]
        return "; ".join(parts[:_SHOWN_NODES])


class _SiblingNodes:
    """The nodes that run replicas of the same service already, for one batch: the node with the fewest comes first."""

    def __init__(self, nodes: Iterable[NodeCapacity], replica: ReplicaIdentity) -> None:
        self._heap = [(node.count_siblings(replica), node.load, node.record.id, node) for node in nodes]
        heapq.heapify(self._heap)
        # While replicas are being replaced, the order depends on the replica's number, so only `replica` can use it.
        self.has_outdated = any(outdated for (_, outdated), *_ in self._heap)

    def find_node(self, request: PlacementRequest) -> NodeCapacity | None:
        """Return the first node that the replica fits on."""
        heap = self._heap
        while heap:
            siblings, load, id_, node = heap[0]
            now = node.count_siblings(request.reservation.replica)
            # The heap's entry is out of date; both values only grow within a batch
            if (now, node.load) != (siblings, load):
                heapq.heapreplace(heap, (now, node.load, id_, node))
            elif request.why_rejected(node):
                heapq.heappop(heap)
            else:
                return node
        return None


class _SortedNodes:
    """The nodes that a placement allows, by load: the least loaded first, or the most loaded first to pack them."""

    def __init__(self, nodes: Sequence[NodeCapacity], *, is_pack: bool) -> None:
        self._sign = -1.0 if is_pack else 1.0
        self._keys = {node.record.id: self._sort_key(node) for node in nodes}
        # The ids differ, so comparisons of entries never reach the nodes, and need no key function
        self.entries = sorted((*self._keys[node.record.id], node) for node in nodes)
        self.applied_changes = 0  # how much of the index's log of changes is in `entries`

    def _sort_key(self, node: NodeCapacity) -> _SortKey:
        return self._sign * node.load, node.record.id

    def is_before(self, node: NodeCapacity, other: NodeCapacity) -> bool:
        """Return whether the placement allows `node` and sorts it before `other`."""
        return node.record.id in self._keys and self._sort_key(node) < self._sort_key(other)

    def update(self, node: NodeCapacity) -> None:
        """Move the node to where its present load belongs."""
        before = self._keys.get(node.record.id)
        if before is None or before == (key := self._sort_key(node)):
            return
        del self.entries[bisect_left(self.entries, before)]
        self._keys[node.record.id] = key
        insort(self.entries, (*key, node))


def why_excluded(node: NodeCapacity, placement: Placement, *, is_only_choice: bool = False) -> str:
    """Return why the node's state or labels rule it out, whatever its free capacity; empty: they do not."""
    if node.record.is_drained:
        return f"is drained; to undo: zlayer node undrain {node.record.name}"
    if node.record.is_cordoned:
        return f"is cordoned; to undo: zlayer node undrain {node.record.name}"
    if not node.is_alive:
        return "does not report: its lease has expired"
    if node.record.broken_disk:
        return f"accepts no replicas: {node.record.broken_disk}"
    if node.blocked_reason:
        return f"accepts no replicas: {node.blocked_reason}"
    if node.full_disk and not is_only_choice:
        return f"accepts no replicas: {node.full_disk}"
    return describe_mismatch(node.record, placement)


def _first_and_count(nodes: Sequence[tuple[str, str]]) -> str:
    """Return the first node's name and reason, and how many more nodes have a reason of that kind."""
    (name, why), *others = nodes
    return f"{name} {why}" + (f" (likewise {len(others)} more node{'s' if len(others) > 1 else ''})" if others else "")
