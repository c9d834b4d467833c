"""Lets the scheduler try what would have to fit on the other nodes if one were lost. Nothing is written."""

from collections.abc import Sequence, Set
from functools import partial

import msgspec

from zlayer.control.changes import StoredState
from zlayer.control.nodes.dependents_core import ServiceFacts
from zlayer.control.scheduler.node_index_core import NodeIndex
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, PlacementResult, place_on
from zlayer.control.scheduler.surplus import Surplus
from zlayer.model.deployment import Placement
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import describe_mismatch

_NEW = AllocationId("new")


class RoomAfterLoss:
    """The answers for `ClusterFacts`."""

    def __init__(self, stored: StoredState) -> None:
        self._stored = stored
        self._occupancy = Occupancy(stored.tables, stored.cache, stored.config.scheduler)
        self._surplus = Surplus(stored.tables, stored.cache)
        self._index = self._occupancy.update()

    def find_unplaced(self, lost: NodeId, services: Sequence[ServiceFacts]) -> Set[str]:
        """Return the services of which a replica on the node would fit on no other one."""
        pending = _list_replacements(lost, services)
        results = zip(pending, _place_without(self._index, lost, pending), strict=True)
        return {f"{one.deployment}/{one.service.name}" for one, result in results if not result.node}

    def has_standby_room(self, lost: NodeId, services: Sequence[ServiceFacts], database: ServiceFacts) -> bool:
        """Return whether a new standby would fit if the replicas above `min` yielded. Also True if no node is left for
        it: that is no matter of room."""
        taken = {lost, *database.homes, database.standby and database.standby.node}
        nodes = (node.record for node in self._index.nodes.values() if node.is_alive and node.record.id not in taken)
        allowed = [node for node in nodes if not describe_mismatch(node, database.spec.placement)]
        if not (allowed := [node for node in allowed if not (node.is_drained or node.is_cordoned)]):
            return True
        spec = msgspec.structs.replace(database.spec, placement=Placement(nodes=tuple(node.name for node in allowed)))
        standby = PendingReplica(id=_NEW, deployment=f"standby of {database.deployment}", service=spec, replica=1)
        spare = {replica for node in (lost, *(one.id for one in allowed)) for replica in self._surplus.list_spare(node)}
        needed = [one for one in _list_replacements(lost, services) if one.id not in spare]
        with self._occupancy.without(spare) as index:
            return _place_without(index, lost, [*needed, standby])[-1].node is not None


def _list_replacements(lost: NodeId, services: Sequence[ServiceFacts]) -> list[PendingReplica]:
    return [
        PendingReplica(
            id=own.id, deployment=own.deployment, service=service.spec, replica=own.replica, workload=own.workload
        )
        for service in sorted(services, key=lambda one: bool(one.spec.placement.near or one.spec.network.share))
        for own in (view.allocation for view in service.replicas)
        if own.node == lost
    ]


def _place_without(index: NodeIndex, node: NodeId, pending: Sequence[PendingReplica]) -> list[PlacementResult]:
    """Place the replicas on the other nodes, and leave the index as it was."""
    lost = index.nodes[node]
    put = partial(index.put_node, lost.record, blocked_reason=lost.blocked_reason, full_disk=lost.full_disk)
    put(is_alive=False)
    results = place_on(index, pending, {}, {})
    put(is_alive=True)
    return results
