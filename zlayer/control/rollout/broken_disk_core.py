"""Decides which replicas leave a node with a broken disk, and whose stop is no longer awaited there. Pure."""

from collections.abc import Sequence

from zlayer.control.replicas.readiness_core import gone_at, is_due
from zlayer.control.rollout.startup_core import has_image_volume
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import PerNodeScale, Service


def is_untied(view: AllocationView, spec: Service, views: Sequence[AllocationView]) -> bool:
    """Return whether a replica has no data or other tie on its node. `views`: all replicas of its service."""
    if isinstance(spec.scale, PerNodeScale) or spec.network.share or spec.replaces_in_place:
        return False
    has_volume = any(volume.name for volume in spec.volumes) or spec.writes_to_host or has_image_volume(views)
    return not (has_volume or view.allocation.inherits_data)


def is_abandoned(view: AllocationView, spec: Service, views: Sequence[AllocationView], now: float) -> bool:
    """Return whether nobody waits any longer for the stop of a replica whose node has a broken disk: with a hung disk,
    the node cannot stop it. A replica that must not run beside its successor is still awaited."""
    if view.allocation.desired != "stopped" or spec.placement.singleton or spec.update.strategy == "recreate":
        return False
    return is_untied(view, spec, views) and is_due(gone_at(view, spec.stop), now, spec.stop.grace_s)
