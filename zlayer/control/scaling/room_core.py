"""Decides when replicas above `min` yield to their own deployment's deploys and runs. Pure: room.py writes the result.

The autoscaler may fill a node. If a new version or a run then fits nowhere, its deployment makes room in two steps:
replicas that wait for a node are given up, since they would take the room; then one running replica leaves, and another
only if that was not enough. The autoscaler adds no replica to such a service until the deploy or run has what it needs.
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from zlayer.control.rollout.steady_core import has_stopped
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.ids import NodeId
from zlayer.model.records import ScaleRecord


class ServiceRoom(msgspec.Struct, frozen=True, kw_only=True):
    """The records of one service or job of a deployment."""

    name: str
    scale: ScaleRecord | None = None
    views: Sequence[AllocationView] = ()  # replicas, or the containers of runs
    is_rolling: bool = False
    floor: int | None = None  # replicas that never yield; None: the autoscaler does not decide their number now

    @property
    def is_waiting(self) -> bool:
        """Return whether the service has yielded, or has a deploy or a run without a node."""
        return (self.scale is not None and self.scale.is_yielding) or bool(_list_claims(self))

    @property
    def placed(self) -> list[Allocation]:
        """Return the replicas that take room on a node, and are not leaving."""
        allocations = (view.allocation for view in self.views if not view.is_lost)
        return [one for one in allocations if one.node is not None and _is_live(one) and one.desired != "prepared"]


FindFit = Callable[[Allocation, Sequence[Allocation]], bool]  # whether the first fits without the others


def plan_room(services: Sequence[ServiceRoom], fits: FindFit, now: float) -> Mapping[str, ScaleRecord]:
    """Return the new scale records of one deployment, by service."""
    claims = [claim for service in services for claim in _list_claims(service)]
    is_needed = any(service.is_rolling for service in services)
    for claim in claims:
        if fits(claim, ()):
            is_needed = True  # the scheduler is about to place it
            continue
        donor = _find_donor(claim, services, fits)
        has_surplus = any(one.name == claim.service and _count_surplus(one) > 0 for one in services)
        if donor is None and not has_surplus:
            continue
        if trimmed := _give_up_waiting(claim, services, now):
            return trimmed
        if donor is None or any(map(_is_shrinking, services)):
            return {}  # one at a time: the leaving replica may be enough
        service, scale, node = donor
        return {service.name: _lower(scale, scale.wanted - 1, claim, node, now)}
    if is_needed:
        return {}
    return {
        service.name: msgspec.structs.replace(service.scale, is_yielding=False, yields_on=None)
        for service in services
        if service.scale is not None and service.scale.is_yielding
    }


def _list_claims(service: ServiceRoom) -> list[Allocation]:
    """Return the allocations of runs and deploys for which the scheduler has found no node."""
    allocations = (view.allocation for view in service.views)
    waiting = [one for one in allocations if one.node is None and one.desired != "stopped" and one.unplaced]
    waiting = [one for one in waiting if not one.is_too_large and not _waits_for_lock(one)]
    # With more replicas than wanted, an update proceeds: an old one leaves when its successor is ready
    is_stuck = service.is_rolling and service.scale is not None and len(service.placed) <= service.scale.wanted
    return [one for one in waiting if one.run or is_stuck][:1]


def _waits_for_lock(allocation: Allocation) -> bool:
    """Return whether a move or a restore keeps the allocation from its volume. More room would not help it."""
    _, reason = read_message(allocation.unplaced, allocation.unplaced_reason)
    return reason.kind in ("volume-locked", "volume-missing")


def _count_surplus(service: ServiceRoom) -> int:
    """Return how many replicas above `min` the service wants that have no node."""
    if service.floor is None or service.scale is None:
        return 0
    # A prepared replica has the room of the one that it replaces
    prepared = sum(one.allocation.desired == "prepared" and one.allocation.node is not None for one in service.views)
    return max(0, service.scale.wanted - max(service.floor, len(service.placed), prepared))


def _give_up_waiting(claim: Allocation, services: Sequence[ServiceRoom], now: float) -> dict[str, ScaleRecord]:
    return {
        service.name: _lower(service.scale, service.scale.wanted - surplus, claim, None, now)
        for service in services
        if service.scale is not None and (surplus := _count_surplus(service)) > 0
    }


def _find_donor(
    claim: Allocation, services: Sequence[ServiceRoom], fits: FindFit
) -> tuple[ServiceRoom, ScaleRecord, NodeId] | None:
    """Return the service that gives up a replica, and the node. None: the claim fits on no node, even without all the
    replicas that could yield there."""
    spare: dict[NodeId, list[tuple[ServiceRoom, ScaleRecord, list[Allocation]]]] = {}
    for service in services:
        placed, scale = service.placed, service.scale
        if service.floor is None or scale is None or (count := min(scale.wanted, len(placed)) - service.floor) <= 0:
            continue
        for node in sorted({one.node for one in placed if one.node is not None}):
            spare.setdefault(node, []).append((service, scale, [one for one in placed if one.node == node][:count]))
    for node, donors in spare.items():
        if fits(claim, [allocation for _, _, allocations in donors for allocation in allocations]):
            # A service's own replica is what its successor needs; else the service with the most to spare gives one
            service, scale, _ = max(donors, key=lambda donor: (donor[0].name == claim.service, len(donor[2])))
            return service, scale, node
    return None


def _lower(scale: ScaleRecord, wanted: int, claim: Allocation, node: NodeId | None, now: float) -> ScaleRecord:
    what = f"a run of {claim.service}" if claim.run else f"the deploy of {claim.service}"
    reason = f"makes room for {what}, which fits on no node"
    return ScaleRecord(
        wanted=wanted, by="autoscale", reason=reason, at=now, memory=scale.memory, is_yielding=True, yields_on=node
    )


def _is_live(allocation: Allocation) -> bool:
    return allocation.desired != "stopped" and allocation.draining_since is None


def _is_shrinking(service: ServiceRoom) -> bool:
    """Return whether a replica that the autoscaler manages is leaving, or about to."""
    if service.floor is None or service.scale is None:
        return False
    return len(service.placed) > service.scale.wanted or any(map(_is_leaving, service.views))


def _is_leaving(view: AllocationView) -> bool:
    """Return whether the replica still takes room that will be free soon."""
    is_running = view.allocation.node is not None and view.silent_since is None and view.status is not None
    return is_running and not _is_live(view.allocation) and not has_stopped(view)
