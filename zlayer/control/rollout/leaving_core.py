"""Decides which replicas leave when a service has too many, and how long leaving ones delay new ones. Pure."""

import math
from collections.abc import Mapping, Sequence

from zlayer.config import RolloutLimits
from zlayer.control.replicas.readiness_core import is_due, is_healthy
from zlayer.control.rollout.service_core import Groups, ServiceState
from zlayer.model.allocation import AllocationView
from zlayer.model.ids import AllocationId

_BUSY_CPU_REQUESTS = 10  # a replica that uses all its cpu time is as busy as one with this many open requests
_CORE_MILLICORES = 1000


def order_for_leaving(views: Sequence[AllocationView], state: ServiceState) -> list[AllocationView]:
    """Return the replicas in the order in which a scale-down removes them: those that serve nobody first, then the
    least busy, and of equal ones the highest number. Scripts name replica 1, so it is the last of the equally healthy
    ones, unless the room on its node is needed.

    Only the number decides after an operator's `scale`, and where a number stands for a volume or a network."""
    if not state.is_autoscaled or state.has_own_data or state.is_network_shared:
        return sorted(views, key=lambda view: (is_healthy(view), -view.allocation.replica, -view.allocation.created_at))
    work = _measure_work(state)

    def order(view: AllocationView) -> tuple[bool, bool, bool, bool, int, int]:
        allocation = view.allocation
        is_elsewhere = state.yields_on not in (None, allocation.node)
        is_placed = allocation.node is not None
        is_first = allocation.replica == 1
        return is_placed, is_elsewhere, is_healthy(view), is_first, work.get(allocation.id, 0), -allocation.replica

    return sorted(views, key=order)


def _measure_work(state: ServiceState) -> Mapping[AllocationId, int]:
    """Return how busy each replica is: its open requests and streams at all proxies, plus its cpu usage."""
    work = {view.allocation.id: 0 for view in state.views}
    limit = (state.spec.resources.cpu_millicores if state.spec is not None else None) or _CORE_MILLICORES
    for node in state.stats:
        for traffic in node.traffic.allocations if node.traffic is not None else ():
            if traffic.id in work:
                work[traffic.id] += traffic.open
        for usage in node.usage:
            if usage.id in work:
                work[usage.id] += round(_BUSY_CPU_REQUESTS * usage.cpu_millicores / limit)
    return work


def count_free_places(state: ServiceState, groups: Groups, goal: int, now: float, limits: RolloutLimits) -> int:
    """Return how many replicas a service with `rolling` may create now.

    Leaving replicas never keep the service below `goal`. They only pace an update: a replica that the running rollout
    has replaced counts towards `max_parallel` for at most `leaving_s`."""
    if state.spec is None:
        return 0
    # Evicted replicas and duplicates start to leave in this step
    live = len(groups.current) + len(groups.old) + len(groups.evicted) + len(groups.duplicates)
    pacing = sum(not is_due(until, now, limits.leaving_s) for until in list_pacing_ends(state, groups, now, limits))
    return max(goal - live, goal + state.spec.update.max_parallel - live - pacing)


def list_pacing_ends(state: ServiceState, groups: Groups, now: float, limits: RolloutLimits) -> list[float]:
    """Return for each replica that the running rollout has replaced until when it counts towards `max_parallel`."""
    rollout = state.rollout
    started_at = rollout.started_at if rollout is not None and rollout.revision == state.revision else now
    ends = []
    for allocation in (view.allocation for view in (*groups.draining, *groups.stopping)):
        left_at = allocation.draining_since or allocation.stopped_at or 0.0
        killed_at = math.inf if allocation.stopped_at is None else allocation.stopped_at + state.stop.grace_s
        if left_at >= started_at:
            ends.append(min(left_at + limits.leaving_s, killed_at + limits.stop_margin_s))
    return ends
