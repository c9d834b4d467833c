"""Decides which replicas are still warming up. Pure.

Some programs use all their cpu time for a while after they are ready, for example a JVM that compiles its code. If that
counted as load, each new replica would cause the next. A replica has warmed up when its cpu usage was below the target
once, or after `warm_up_s`.
"""

from collections.abc import Sequence, Set

from zlayer.config import AutoscaleLimits
from zlayer.control.scaling.load_core import Attempt, Measurements, attempt_of, cpu_since_ready
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import AdaptiveScale, Service


def find_warmed_up(
    before: Set[Attempt],
    service: Service,
    views: Sequence[AllocationView],
    measurements: Measurements,
    now: float,
    limits: AutoscaleLimits,
) -> frozenset[Attempt]:
    """Return the replicas of `views` that have warmed up. `before`: the last result."""
    target = service.scale.targets.cpu_percent if isinstance(service.scale, AdaptiveScale) else None

    def has_warmed_up(view: AllocationView) -> bool:
        if target is None or attempt_of(view) in before:
            return True
        since = view.status.healthy_since if view.status is not None else None
        if since is not None and now >= since + limits.warm_up_s:
            return True
        percent = cpu_since_ready(service, view, measurements)
        if since is None:  # a replica that fails its check because requests queue up has real load
            return view.status is not None and view.status.is_overloaded
        return percent is not None and percent <= target

    return frozenset(attempt_of(view) for view in views if has_warmed_up(view))
