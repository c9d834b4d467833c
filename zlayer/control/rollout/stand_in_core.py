"""Lets a service grow while its new revision may not take the load. Pure.

During a canary or a pause, and until the first new replica is available, missing replicas are *stand-ins*: replicas of
the proven revision that served last. The rollout replaces them later, as any other old replica.
"""

import itertools

import msgspec

from zlayer.control.replicas.readiness_core import is_healthy, is_serving
from zlayer.control.rollout.rollout_core import Create, RolloutStep
from zlayer.control.rollout.service_core import Groups, Origin, ServiceState
from zlayer.model.deployment import Service
from zlayer.model.records import RolloutRecord


def allows_stand_ins(service: Service) -> bool:
    """Return whether a replica can start beside any other, and needs nothing that belongs to its number."""
    return not (service.takes_places or service.needs_node_alone or service.network.share)


def add_stand_ins(state: ServiceState, step: RolloutStep, now: float) -> RolloutStep:
    """Return `step` with stand-ins for the missing replicas, instead of further replicas of the new revision."""
    record, spec = step.rollout or state.rollout, state.spec
    if record is None or spec is None or step.roll_back or record.state not in ("rolling", "failed"):
        return step
    if not allows_stand_ins(spec) or state.has_own_data or state.is_network_shared:
        return step
    groups = Groups(state, now)
    if any(view.allocation.desired == "frozen" for view in groups.current):
        return step  # the rollout counts these as available, and would stop each stand-in again
    original = _find_original(state, groups, spec)
    counts = _count_new_replicas(state, record, groups, spec)
    if original is None or counts is None:
        return step
    serving, allowed = counts
    creations = [action for action in step.actions if isinstance(action, Create)]
    creations = creations[: max(0, allowed - len(groups.current))]
    free_places = state.wanted + spec.update.max_parallel - len(groups.old) - len(groups.current) - len(creations)
    missing = min(state.wanted - len(groups.old) - serving, free_places)
    if missing <= 0:
        return step
    # The ID of an allocation contains its number, so one transaction cannot create a number twice
    used = {view.allocation.replica for view in (*groups.old, *groups.current)} | {one.replica for one in creations}
    numbers = itertools.islice((number for number in itertools.count(1) if number not in used), missing)
    others = (action for action in step.actions if not isinstance(action, Create))
    stand_ins = (Create(number, copy_of=original) for number in numbers)
    return msgspec.structs.replace(step, actions=(*others, *creations, *stand_ins))


def _find_original(state: ServiceState, groups: Groups, spec: Service) -> Origin | None:
    """Return the newest proven revision that runs; it need not be healthy, as it may be overloaded. A stopped service
    has none. If it needs more replicas than a rollout tries at once, its last good revision serves."""
    origins = [Origin(view.allocation.revision, view.allocation.workload) for view in groups.old if is_serving(view)]
    if not origins and state.last_good is not None and state.wanted > spec.update.max_parallel:
        origins = [state.last_good]
    proven = (one for one in origins if one.workload != state.workload and one.workload in state.repeatable)
    return max(proven, key=lambda origin: origin.revision, default=None)


def _count_new_replicas(
    state: ServiceState, record: RolloutRecord, groups: Groups, spec: Service
) -> tuple[int, int] | None:
    """Return how many new replicas take a full share of the load, and how many may exist. None: the service grows with
    the new revision."""
    if record.canary is not None and record.canary.is_running:
        return 0, record.canary.replicas
    if state.workload in state.proven:
        return None  # an undo or a roll-back
    if record.paused_at is not None:
        return sum(map(is_healthy, groups.current)), 0
    # A number from the file or from an operator is meant for the new revision; only load cannot wait
    return (0, spec.update.max_parallel) if state.is_autoscaled and record.available == 0 else None
