"""Decides when replicas above `min` yield to their own deployment's deploys and runs. Pure: room.py writes the result.

The autoscaler may fill a node. If a new version or a run then fits nowhere, its deployment makes room in two steps:
replicas that wait for a node are given up, since they would take the room; then one running replica leaves, and another
only if that was not enough. The first replica of a service that has none gets room in the same way, and a database by
database_room_core.py.

Until the deploy has ended, the autoscaler adds to such a service only replicas for which room is left over: replicas
without a node would take the room of the deploy's next step, and keep the rollout from ending.
"""

from collections.abc import Callable, Mapping, Sequence

import msgspec

from zlayer.control.replicas.readiness_core import is_healthy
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
    workload: str = ""  # of the current revision
    is_rolling: bool = False
    has_canary: bool = False  # a running one
    is_paused: bool = False  # of the rollout
    floor: int | None = None  # replicas that never yield; None: the autoscaler does not decide their number now

    @property
    def is_waiting(self) -> bool:
        """Return whether the service has yielded, or has a deploy, a run or its start without a node."""
        return (self.scale is not None and self.scale.is_yielding) or bool(_list_claims(self))

    @property
    def live(self) -> list[Allocation]:
        """Return the replicas that are not leaving, with a node or without."""
        return [view.allocation for view in self.views if not view.is_lost and _is_live(view.allocation)]

    @property
    def placed(self) -> list[Allocation]:
        """Return the replicas that take room on a node, and are not leaving."""
        return [one for one in self.live if one.node is not None and one.desired != "prepared"]

    def count_spare(self, *, must_be_healthy: bool = False) -> int:
        """Return how many placed replicas may yield. Those on silent nodes do not count towards `min`."""
        if self.floor is None or self.scale is None:
            return 0
        placed = {one.id for one in self.placed}
        views = (view for view in self.views if view.allocation.id in placed and view.silent_since is None)
        working = sum(is_healthy(view) or not must_be_healthy for view in views)
        return min(self.scale.wanted, working) - self.floor


FindFit = Callable[[Allocation, Sequence[Allocation]], bool]  # whether the first fits without the others
CountRoom = Callable[[Allocation], int]  # how many further replicas like this one fit, up to the service's `max`


def plan_room(
    services: Sequence[ServiceRoom], fits: FindFit, count_room: CountRoom, now: float
) -> Mapping[str, ScaleRecord]:
    """Return the new scale records of one deployment, by service."""
    claims = [claim for service in services for claim in _list_claims(service)]
    is_needed = False
    for claim in claims:
        if fits(claim, ()):
            is_needed = True  # the scheduler is about to place it
            continue
        donor = _find_donor(claim, services, fits)
        has_surplus = any(one.name == claim.service and count_surplus(one) > 0 for one in services)
        if donor is None and not has_surplus:
            continue
        reason = _describe_claim(claim, services)
        if trimmed := _give_up_waiting(services, reason, now):
            return trimmed
        if donor is None or any(map(is_shrinking, services)):
            return _offer_room(services, None)  # one at a time: the leaving replica may be enough
        service, scale, node = donor
        return {service.name: lower_scale(scale, scale.wanted - 1, reason, node, now)}
    if is_needed or any(map(_expects_replica, services)):
        return _offer_room(services, None)
    if any(service.is_rolling for service in services):
        return _offer_room(services, count_room)
    return {
        service.name: msgspec.structs.replace(service.scale, is_yielding=False, yields_on=None, room_for=0)
        for service in services
        if service.scale is not None and service.scale.is_yielding
    }


def _expects_replica(service: ServiceRoom) -> bool:
    """Return whether the rollout is between two steps: free room is for the replica that it creates next."""
    if not service.is_rolling or service.scale is None or service.is_paused or service.has_canary:
        return False
    live = service.live
    if any(one.run for one in live):
        return False
    has_old = any(one.workload != service.workload for one in live)
    return has_old and sum(one.node is not None for one in live) <= service.scale.wanted


def _offer_room(services: Sequence[ServiceRoom], count_room: CountRoom | None) -> dict[str, ScaleRecord]:
    """Return the yielding services whose `room_for` changes. Without `count_room`, no room is left over."""
    changed = {}
    for service in services:
        scale, live = service.scale, service.live
        if scale is None or not scale.is_yielding:
            continue
        free = 0
        if count_room is not None and len(live) >= scale.wanted and all(one.node is not None for one in live):
            # A further replica may run either revision
            free = min(map(count_room, {one.workload: one for one in live}.values()), default=0)
        room_for = scale.wanted + free if free else 0
        if room_for != scale.room_for:
            changed[service.name] = msgspec.structs.replace(scale, room_for=room_for)
    return changed


def _list_claims(service: ServiceRoom) -> list[Allocation]:
    """Return the allocations of runs, deploys and first replicas for which the scheduler has found no node."""
    allocations = (view.allocation for view in service.views)
    waiting = [one for one in allocations if one.node is None and one.desired != "stopped" and one.unplaced]
    waiting = [one for one in waiting if not one.is_too_large and not _waits_for_lock(one)]
    # With more replicas than wanted, an update proceeds: an old one leaves when its successor is ready
    wanted = service.scale.wanted if service.scale is not None else 0
    lacks_new = sum(one.workload == service.workload for one in service.placed) < wanted
    is_stuck = service.is_rolling and lacks_new and len(service.placed) <= wanted
    is_down = not service.placed  # it wakes up, or has lost its node
    return [one for one in waiting if one.run or ((is_stuck or is_down) and one.workload == service.workload)][:1]


def _describe_claim(claim: Allocation, services: Sequence[ServiceRoom]) -> str:
    is_deploy = any(service.name == claim.service and service.is_rolling for service in services)
    what = "a run" if claim.run else "the deploy" if is_deploy else "the start"
    return f"makes room for {what} of {claim.service}, which fits on no node"


def _waits_for_lock(allocation: Allocation) -> bool:
    """Return whether a move or a restore keeps the allocation from its volume. More room would not help it."""
    _, reason = read_message(allocation.unplaced, allocation.unplaced_reason)
    return reason.kind in ("volume-locked", "volume-missing")


def count_surplus(service: ServiceRoom) -> int:
    """Return how many replicas above `min` the service wants that have no node."""
    if service.floor is None or service.scale is None:
        return 0
    # A prepared replica has the room of the one that it replaces
    prepared = sum(one.allocation.desired == "prepared" and one.allocation.node is not None for one in service.views)
    return max(0, service.scale.wanted - max(service.floor, len(service.placed), prepared))


def _give_up_waiting(services: Sequence[ServiceRoom], reason: str, now: float) -> dict[str, ScaleRecord]:
    return {
        service.name: lower_scale(service.scale, service.scale.wanted - surplus, reason, None, now)
        for service in services
        if service.scale is not None and (surplus := count_surplus(service)) > 0
    }


def _find_donor(
    claim: Allocation, services: Sequence[ServiceRoom], fits: FindFit
) -> tuple[ServiceRoom, ScaleRecord, NodeId] | None:
    """Return the service that gives up a replica, and the node. None: the claim fits on no node, even without all the
    replicas that could yield there."""
    spare: dict[NodeId, list[tuple[ServiceRoom, ScaleRecord, list[Allocation]]]] = {}
    for service in services:
        placed, scale = service.placed, service.scale
        if scale is None or (count := service.count_spare()) <= 0:
            continue
        for node in sorted({one.node for one in placed if one.node is not None}):
            spare.setdefault(node, []).append((service, scale, [one for one in placed if one.node == node][:count]))
    for node, donors in spare.items():
        if fits(claim, [allocation for _, _, allocations in donors for allocation in allocations]):
            # A service's own replica is what its successor needs; else the service with the most to spare gives one
            service, scale, _ = max(donors, key=lambda donor: (donor[0].name == claim.service, len(donor[2])))
            return service, scale, node
    return None


def lower_scale(scale: ScaleRecord, wanted: int, reason: str, node: NodeId | None, now: float) -> ScaleRecord:
    """Return the record of a service that yields. `node`: where its replicas have to leave."""
    return ScaleRecord(
        wanted=wanted, by="autoscale", reason=reason, at=now, memory=scale.memory, is_yielding=True, yields_on=node
    )


def _is_live(allocation: Allocation) -> bool:
    return allocation.desired != "stopped" and allocation.draining_since is None


def is_shrinking(service: ServiceRoom) -> bool:
    """Return whether a replica that the autoscaler manages is leaving, or about to."""
    if service.floor is None or service.scale is None:
        return False
    placed = service.placed
    new = {one.id for one in placed if one.workload == service.workload}
    # No old replica leaves for a new one that is a canary, or not healthy
    on_trial = sum(view.allocation.id in new and (service.has_canary or not is_healthy(view)) for view in service.views)
    return max(len(new), len(placed) - on_trial) > service.scale.wanted or any(map(is_leaving, service.views))


def is_leaving(view: AllocationView) -> bool:
    """Return whether the replica still takes room that will be free soon."""
    is_running = view.allocation.node is not None and view.silent_since is None and view.status is not None
    return is_running and not _is_live(view.allocation) and not has_stopped(view)
