"""Decides the next step of one service towards its desired state. Pure: rollout.py writes the result.

Rolling: new replicas start beside the old ones, at most `update.max_parallel` more than wanted. An old replica drains
only when enough good ones remain, and stops when it has drained; a long drain blocks no new one (leaving_core.py).
Recreate: all old replicas stop before the first new one starts, but not before every new one is prepared. Every step
follows from records alone, so that an interrupted step continues with the next call, also in another process.

A replica that writes to its own volume, or to one that its image declares, stops before its successor (the next replica
with the same number) starts, whatever the strategy. Rolling then replaces `update.max_parallel` replicas at a time,
each when its successor is prepared.

Where no other replica can take over, the time between the old replica's last new request and the successor's first is
a wait. There the old replica yields first: it keeps serving until no request is open, at most for `stop.drain`, and
then drains for `handover_s` only. Replicas behind TCP and UDP do not yield: such connections end when their clients
close them.

A replica on a lost node is replaced at once. It stays in the routing until others serve, since clients may still reach
it. If the node comes back before that, the healthy replica of each number stays and the other one stops.

A replica on a drained node is treated like one of an old revision: it stops when its successor on another node is
ready. It stops at once if it is unhealthy, if its data is on the node, or if no node accepts its successor.

The states of an allocation: (prepared →) live (→ yielding) → draining (`draining_since`) → stopping (`desired` is
stopped) → gone. It never goes back.
"""

from collections.abc import Sequence
from typing import TypeAlias

import msgspec

from zlayer.config import RolloutLimits
from zlayer.control.replicas.readiness_core import (
    available_at,
    drain_ends_at,
    drain_s,
    gone_at,
    has_yielded,
    is_drained,
    is_due,
    is_healthy,
    is_prepared,
    is_ready,
    is_serving,
    why_unknown,
    yield_ends_at,
)
from zlayer.control.rollout.leaving_core import count_free_places, list_pacing_ends, order_for_leaving
from zlayer.control.rollout.progress_core import deadline_of, update_progress
from zlayer.control.rollout.service_core import (
    Groups,
    Origin,
    ServiceState,
    is_available,
    is_stuck_on_full_disk,
    is_untried,
    leaves_broken_disk,
    must_wait,
)
from zlayer.model.allocation import AllocationView
from zlayer.model.records import RolloutRecord

_BROKEN_DISK = "the disk of its node does not work"
_MIGRATED = "`release` migrates its SQLite database"
_DRAINED = "its node is drained"  # reason for which a replica stops


class Create(msgspec.Struct, frozen=True):
    """Create an allocation for replica number `replica` of the current revision. `is_prepared`: it starts when it is
    released, since another replica still runs in its place, or it waits for something else. `copy_of`: it runs this
    earlier revision instead (stand_in_core.py)."""

    replica: int
    is_prepared: bool = False
    waits_for: str = ""
    copy_of: Origin | None = None


class Release(msgspec.Struct, frozen=True):
    """Let a prepared allocation start."""

    view: AllocationView
    why: str = "the replica that it replaces has stopped"
    is_warning: bool = False


class Await(msgspec.Struct, frozen=True):
    """Record what a prepared allocation waits for."""

    view: AllocationView
    why: str


class Yield(msgspec.Struct, frozen=True):
    """Let the replica keep serving until no request is open."""

    view: AllocationView
    why: str


class Drain(msgspec.Struct, frozen=True):
    """Send no new requests to the replica; open ones may finish within `within_s` (None: within `stop.drain`)."""

    view: AllocationView
    why: str
    within_s: float | None = None


class Halt(msgspec.Struct, frozen=True):
    """Stop the process. `was_idle`: it did not drain, because nothing ran when this was decided."""

    view: AllocationView
    why: str
    was_idle: bool = False


class Forget(msgspec.Struct, frozen=True):
    """Remove the records of an allocation that is gone."""

    view: AllocationView


Action: TypeAlias = Create | Release | Await | Yield | Drain | Halt | Forget


class RolloutStep(msgspec.Struct, frozen=True, kw_only=True):
    """The changes that a service needs now, and the time of the next decision if no record changes before."""

    actions: tuple[Action, ...] = ()
    rollout: RolloutRecord | None = None  # None: unchanged
    # Why the deployment rolls back to its last good revision, in the transaction that writes `rollout`
    roll_back: str = ""
    wake_at: float | None = None


def next_rollout_step(state: ServiceState, now: float, limits: RolloutLimits) -> RolloutStep:
    """Return the next step of `state`; raises nothing. Unchanged records give the same step again."""
    groups = Groups(state, now)
    goal = state.wanted if state.spec is not None else 0
    actions: list[Action] = [
        *(Halt(view, _why_halted(view, state)) for view in groups.draining if _has_drained(view, state, now)),
        *(Forget(view) for view in groups.gone if is_due(_kept_until(view, limits), now, limits.keep_stopped_s)),
    ]
    rollout, roll_back = update_progress(state, groups, goal, now)
    if not roll_back:
        actions += [Halt(view, why_unknown(view)) for view in groups.lost if _may_stop_lost(view, state, groups, goal)]
        stopping = [(view, _why_evicted(view, state)) for view in groups.evicted]
        stopping += [(view, f"replica {view.allocation.replica} runs on another node") for view in groups.duplicates]
        stopping += [(view, "no longer needed") for view in groups.unneeded]
        stopping += _select_stops(state, groups, goal, now)
        actions += _stop_actions(stopping, state, groups, goal, now, limits)
        actions += _release_actions(state, groups)
        actions += _new_replicas(state, groups, goal, now, limits)
    return RolloutStep(
        actions=tuple(actions),
        rollout=rollout if rollout != state.rollout else None,
        roll_back=roll_back,
        wake_at=_wake_at(state, groups, rollout, now, limits),
    )


def _may_stop_lost(view: AllocationView, state: ServiceState, groups: Groups, goal: int) -> bool:
    """Return whether a replica on a lost node may be stopped: it serves nobody, its successor can only start without
    it, or enough others are ready."""
    if state.spec is None or state.spec.takes_places or state.has_own_data or not is_serving(view):
        return True
    return sum(is_ready(other, state.stats) for other in groups.current) >= goal


def _release_actions(state: ServiceState, groups: Groups) -> list[Action]:
    """Return the actions that let prepared allocations start, or record what they wait for."""
    waiting = [view for view in groups.current if view.allocation.desired == "prepared"]
    if must_wait(state, groups):
        return [Await(view, state.gate.why) for view in waiting if view.allocation.waits_for != state.gate.why]
    actions: list[Action] = []
    for view in waiting:
        if not _may_start(view, state, groups):
            actions += [Await(view, "")] if view.allocation.waits_for else []
        elif view.allocation.waits_for:
            actions.append(Release(view, state.gate.why or "all its dependencies are met", state.gate.is_warning))
        else:
            actions.append(Release(view))
    return actions


def _has_drained(view: AllocationView, state: ServiceState, now: float) -> bool:
    return is_drained(view, state.stats, now, state.stop)


def _why_halted(view: AllocationView, state: ServiceState) -> str:
    if not is_serving(view):
        return "exited while it drained"
    if view.allocation.id in {key for node in state.stats for key in node.draining_open}:
        return f"open requests did not finish within {_drain_time_s(view, state):g} s"
    return "drained"


def _drain_time_s(view: AllocationView, state: ServiceState) -> float:
    """Return how long the replica's open requests could take, including the time while it was yielding."""
    allocation = view.allocation
    has_yielded_long = allocation.yielding_since is not None and (
        (allocation.draining_since or 0.0) >= yield_ends_at(view, state.stop)
    )
    return state.stop.drain_s if has_yielded_long else drain_s(view, state.stop)


def _stop_actions(
    stopping: Sequence[tuple[AllocationView, str]],
    state: ServiceState,
    groups: Groups,
    goal: int,
    now: float,
    limits: RolloutLimits,
) -> list[Action]:
    """Return the action with which each replica starts to stop."""
    stopping_ids = {view.allocation.id for view, _ in stopping}
    staying = [view for view in (*groups.current, *groups.old) if view.allocation.id not in stopping_ids]
    is_outage = goal > 0 and not any(is_ready(view, state.stats) for view in staying)
    yielding_ids = {view.allocation.id for view in groups.old} if is_outage else set()
    actions: list[Action] = []
    for view, why in stopping:
        if not is_serving(view):
            actions.append(Halt(view, why, was_idle=True))
        elif view.allocation.id not in yielding_ids:
            actions.append(Drain(view, why))
        elif not _has_requests(state):
            actions.append(Drain(view, why, limits.connections_handover_s))
        elif not _is_yielding(view, state):
            actions.append(Yield(view, why))
        elif has_yielded(view, state.stats, now, state.stop):
            actions.append(Drain(view, why, limits.handover_s))
    return actions


def _has_requests(state: ServiceState) -> bool:
    """Return whether the service gets requests, which end soon, and not only long connections."""
    return state.spec is not None and any(endpoint.protocol in ("http", "https") for endpoint in state.spec.endpoints)


def _is_yielding(view: AllocationView, state: ServiceState) -> bool:
    """Return whether the replica started yielding in this rollout, not in an earlier one that was rolled back."""
    started_at = state.rollout.started_at if state.rollout is not None else 0.0
    return view.allocation.yielding_since is not None and view.allocation.yielding_since >= started_at


# -- which replicas stop, and which are created ------------------------------------------------------------------------


def _select_stops(state: ServiceState, groups: Groups, goal: int, now: float) -> list[tuple[AllocationView, str]]:
    """Return the live allocations that stop now, with the reason."""
    if goal == 0 and state.has_stopping_dependents:
        return []
    if state.spec is None:
        return [(view, "no longer declared") for view in groups.old]
    excess = len(groups.current) - goal
    current = order_for_leaving(groups.current, state) if excess > 0 else groups.current
    stopping = [(view, f"scaled to {goal}") for view in current[: max(0, excess)]]
    staying = current[max(0, excess) :]
    # With a node, a replica of the failed revision would start before its successor, and may convert the data
    failed = [view for view in groups.old if view.allocation.revision == state.rolled_back_from]
    if unplaced := [view for view in failed if view.allocation.node is None]:
        return stopping + [(view, _why_replaced(view, state)) for view in unplaced]
    if state.stops_for_release:  # the successors have their images first, which shortens the interruption
        are_prepared = goal == 0 or (bool(staying) and not any(_is_unprepared(view) for view in staying))
        started = [view for view in staying if view.allocation.desired != "prepared"]
        return stopping + [(view, _MIGRATED) for view in (*groups.old, *started) if are_prepared]
    is_blocked = must_wait(state, groups)  # new replicas may not start, so old ones must keep running
    if state.spec.update.strategy == "recreate":
        are_prepared = len(staying) == goal and not is_blocked and not any(_is_unprepared(view) for view in staying)
        return stopping + [(view, _why_replaced(view, state)) for view in groups.old if are_prepared]
    replaceable = _replaceable_replicas(state, groups, staying, goal, now)
    if state.has_own_data:
        if is_blocked:
            return stopping
        unprepared = {view.allocation.replica for view in staying if _is_unprepared(view)}
        unprepared |= set(_missing_numbers(groups, goal))
        replaceable = [view for view in replaceable if view.allocation.replica not in unprepared]
    return stopping + [(view, _why_replaced(view, state)) for view in replaceable]


def _why_evicted(view: AllocationView, state: ServiceState) -> str:
    if leaves_broken_disk(view, state):
        return _BROKEN_DISK
    if is_stuck_on_full_disk(view, state):
        return "the disk of its node is full"
    return _DRAINED if view.allocation.node in state.drained else "the replica with its network is on another node"


def _why_replaced(view: AllocationView, state: ServiceState) -> str:
    if leaves_broken_disk(view, state):
        return _BROKEN_DISK
    return _DRAINED if view.allocation.node in state.drained else f"replaced by revision {state.revision}"


def _replaceable_replicas(
    state: ServiceState, groups: Groups, staying: Sequence[AllocationView], goal: int, now: float
) -> Sequence[AllocationView]:
    """Return the old replicas that a rolling update may replace now."""
    if state.spec is None or not groups.old:
        return ()
    good = sum(view.allocation.desired == "frozen" or is_available(view, state, now) for view in staying)
    spare = good + len(groups.old) - goal
    if state.spec.needs_node_alone:  # such replicas may have no node until an old one has stopped
        spare += sum(view.allocation.node is None for view in staying)
    old = sorted(groups.old, key=lambda view: _stop_order(view, state))
    if state.has_own_data:  # successors use the same data, so they start only after these replicas have stopped
        return old[: max(0, spare + state.spec.update.max_parallel)]
    untried = [view for view in old if is_untried(view, state)]
    proven = [view for view in old if not is_untried(view, state)]
    if good + sum(is_ready(view, state.stats) for view in proven) < goal:
        return old[: max(0, spare)]
    return [*untried, *proven[: max(0, spare - len(untried))]]  # a faulty canary stops as soon as the others suffice


def _stop_order(view: AllocationView, state: ServiceState) -> tuple[bool, ...]:
    """Sort key for old replicas: those that serve nobody stop first, then those with a number above the wanted
    count; equal ones in order of their numbers."""
    node = view.allocation.node
    is_elsewhere = state.yields_on not in (None, node)
    is_on_good_node = node not in state.drained | state.broken
    is_wanted = view.allocation.replica <= state.wanted
    return node is not None, is_healthy(view), not is_untried(view, state), is_on_good_node, is_elsewhere, is_wanted


def _is_unprepared(view: AllocationView) -> bool:
    return view.allocation.desired == "prepared" and not is_prepared(view)


def _may_start(view: AllocationView, state: ServiceState, groups: Groups) -> bool:
    """Return whether the prepared allocation may start: every replica that has to stop before it has stopped."""
    if view.allocation.desired != "prepared" or state.spec is None:
        return False
    others = [*groups.old, *groups.evicted, *groups.duplicates, *groups.draining, *groups.stopping]
    if state.spec.update.strategy == "recreate":
        return not others
    return not state.has_own_data or view.allocation.replica not in {other.allocation.replica for other in others}


def _missing_numbers(groups: Groups, goal: int) -> list[int]:
    """Return the lowest replica numbers that the current workload lacks."""
    existing = {view.allocation.replica for view in groups.current}
    missing = [number for number in range(1, goal + len(existing) + 1) if number not in existing]
    return missing[: max(0, goal - len(existing))]


def _new_replicas(
    state: ServiceState, groups: Groups, goal: int, now: float, limits: RolloutLimits
) -> Sequence[Create]:
    """Return the replicas to create now. Their images are pulled even while they wait for dependencies."""
    creations = _replicas_to_create(state, groups, goal, now, limits)
    if not must_wait(state, groups):
        return creations
    return [Create(creation.replica, is_prepared=True, waits_for=state.gate.why) for creation in creations]


def _replicas_to_create(
    state: ServiceState, groups: Groups, goal: int, now: float, limits: RolloutLimits
) -> Sequence[Create]:
    """Return the missing replicas that may be created now, in order of their numbers."""
    if state.spec is None:
        return ()
    numbers = _missing_numbers(groups, goal)
    missing = goal - len(groups.current)
    if state.spec.update.strategy == "recreate":
        stopping = [*groups.evicted, *groups.draining, *groups.stopping]
        if groups.old or any(view.allocation.workload != state.workload for view in stopping):
            return [Create(number, is_prepared=True) for number in numbers]
        missing -= len(stopping)  # with `recreate`, a successor is created only after its predecessor has stopped
    else:
        missing = min(missing, count_free_places(state, groups, goal, now, limits))
    successors: list[Create] = []
    if state.has_own_data:
        others = [*groups.old, *groups.evicted, *groups.duplicates, *groups.draining, *groups.stopping]
        occupied_numbers = {view.allocation.replica for view in others}
        replaceable = {
            view.allocation.replica for view in _replaceable_replicas(state, groups, groups.current, goal, now)
        }
        successors = [Create(number, is_prepared=True) for number in numbers if number in replaceable]
        numbers = [number for number in numbers if number not in occupied_numbers]
    return [*successors, *(Create(number) for number in numbers[: max(0, missing)])]


def _kept_until(view: AllocationView, limits: RolloutLimits) -> float:
    if view.allocation.node is None:
        return 0.0  # an allocation without a node never ran, so it has no logs to keep
    return (view.allocation.stopped_at or 0.0) + limits.keep_stopped_s


# -- time --------------------------------------------------------------------------------------------------------------


def _wake_at(
    state: ServiceState, groups: Groups, rollout: RolloutRecord | None, now: float, limits: RolloutLimits
) -> float | None:
    """Return the first time after `now` at which the step can change without a change of records."""
    times = [drain_ends_at(view, state.stop) for view in groups.draining]
    times += [yield_ends_at(view, state.stop) for view in groups.old if view.allocation.yielding_since is not None]
    times += [gone_at(view, state.stop) for view in groups.stopping]
    times += list_pacing_ends(state, groups, now, limits)
    times += [_kept_until(view, limits) for view in groups.gone]
    times += [state.gate.ask_at] if state.gate.ask_at is not None else []
    if state.spec is not None:
        good = [available_at(view, state.spec.update.min_healthy_time_s) for view in groups.current]
        times += [at for at in good if at is not None]
        if rollout is not None and rollout.state == "rolling":
            times += [deadline_of(view, state, rollout, now) for view in groups.current]
    return min((at for at in times if at > now), default=None)
