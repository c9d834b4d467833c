"""Decides whether a service is in a steady state, so that the rollout can skip it until a record changes. Pure."""

from collections.abc import Sequence

from zlayer.control.replicas.readiness_core import is_ready
from zlayer.control.rollout.rollout_core import RolloutStep
from zlayer.control.rollout.service_core import ServiceState
from zlayer.model.allocation import AllocationView
from zlayer.model.node import NodeStats


def is_steady(state: ServiceState, next_step: RolloutStep) -> bool:
    """Return whether `step` will give the same result until `next_step.wake_at`, if nothing but the nodes' stats
    changes.

    Every wanted replica is ready, and every other one is gone. Later stats of the same nodes say the same, since the
    revision of their routing only grows, and dependencies no longer matter.
    """
    if next_step.actions or next_step.rollout is not None or next_step.roll_back:
        return False
    rollout = state.rollout
    if state.spec is None or rollout is None or rollout.state not in ("done", "rolled-back"):
        return False
    live = [view for view in state.views if view.allocation.desired != "stopped"]
    is_complete = len(live) == state.wanted and all(_is_staying(view, state.stats) for view in live)
    return is_complete and all(has_stopped(view) for view in state.views if view.allocation.desired == "stopped")


def _is_staying(view: AllocationView, stats: Sequence[NodeStats]) -> bool:
    return view.allocation.yielding_since is None and (view.is_completed or is_ready(view, stats))


def has_stopped(view: AllocationView) -> bool:
    """Return whether an allocation that has to stop has done so, and cannot start again."""
    status = view.status
    return status is not None and status.phase == "stopped" and status.attempt >= view.allocation.attempt
