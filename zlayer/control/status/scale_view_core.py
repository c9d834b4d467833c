"""Explains the number of replicas of a service, and compares its load with the targets. Pure."""

from collections.abc import Sequence

from zlayer.config import Config
from zlayer.control.scaling.autoscale_core import has_targets, is_held
from zlayer.control.scaling.load_core import Load, Measurements, compute_load
from zlayer.model.allocation import AllocationView
from zlayer.model.api import ScaleView, TargetView
from zlayer.model.deployment import AdaptiveScale, Service, Targets
from zlayer.model.records import ScaleRecord


def scale_view(
    service: Service,
    current: ScaleRecord | None,
    views: Sequence[AllocationView],
    measurements: Measurements,
    now: float,
    config: Config,
) -> ScaleView | None:
    """Return the service's scale as the API shows it; None: no number of replicas has been set yet."""
    if current is None:
        return None
    scale = service.scale
    if not isinstance(scale, AdaptiveScale):
        return ScaleView(mode=str(scale.__struct_config__.tag), by=current.by, reason=current.reason, at=current.at)
    holds = has_targets(scale) and current.wanted > 0 and is_held(current, scale, now)
    load = compute_load(service, views, measurements, config.autoscale.full_percent)
    return ScaleView(
        mode="adaptive",
        by=current.by,
        reason=current.reason,
        at=current.at,
        min=scale.min,
        max=scale.max,
        targets=tuple(_compare_targets(scale.targets, load)),
        held_until=current.at + scale.cooldown_s if holds else None,
    )


def _compare_targets(targets: Targets, load: Load) -> Sequence[TargetView]:
    def per_replica(total: float | None) -> float | None:
        return None if total is None or load.replicas == 0 else total / load.replicas

    rows = (
        ("cpu", targets.cpu_percent, load.cpu_percent),
        ("memory", targets.memory_percent, load.memory_percent),
        ("rps", targets.rps, per_replica(load.rps)),
        ("concurrency", targets.concurrency, per_replica(load.concurrency)),
    )
    return [
        TargetView(name=name, target=target, measured=None if measured is None else round(measured, 1))
        for name, target, measured in rows
        if target is not None
    ]
