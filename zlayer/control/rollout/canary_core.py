"""Tests a new revision on part of the requests before the other replicas are replaced, and holds rollouts that an
operator paused. Pure.

`next_rollout_step` knows neither canaries nor pauses: it decides the next step, and `apply_canary` removes the actions
that have to wait.

A canary is a group of new replicas, as many as `max_parallel` lets start beside all old ones, with `weight` percent of
the requests together. Where each replica's data is for its successor alone, canaries replace old replicas; a service
with one such replica cannot be tested this way. A canary fails when the proxy ejects one of its replicas, when one
exits, when its error rate or latency exceeds the limits, or when it clearly fails more requests than the old replicas:
then the rollout fails as usual. When too few requests came within `hold`, the canary stays until an operator decides.
"""

import math
from collections.abc import Iterable, Sequence

import msgspec

from zlayer.control.replicas.readiness_core import is_healthy, is_ready
from zlayer.control.rollout.comparison_core import count_failures, is_clearly_worse
from zlayer.control.rollout.rollout_core import Action, Create, Drain, Halt, RolloutStep, Yield
from zlayer.control.rollout.service_core import ServiceState
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Canary
from zlayer.model.edge.histogram import add_counts, quantile_us
from zlayer.model.edge.traffic import AllocationLatency, AllocationTraffic
from zlayer.model.ids import AllocationId, replica_name
from zlayer.model.node import NodeStats
from zlayer.model.records import CanaryRecord, Decision, RolloutRecord

EARLY_REQUESTS = 50  # enough for a verdict on errors before `hold` has passed, unless `min_requests` is set
SINGLE_REPLICA = (
    "no canary: the only replica has data that its successor takes over, so it has to stop first. With several "
    "replicas, one is replaced and tested before the others"
)
MIN_COMPARED = 100  # requests that new and old replicas must each have: with fewer, the p99 is a single request


def apply_canary(state: ServiceState, step: RolloutStep, now: float, *, wants_canary: bool) -> RolloutStep:
    """Return `step` without the actions that have to wait, and with the result of the canary. `wants_canary`: a rollout
    that starts now starts with one."""
    record = step.rollout or state.rollout
    if record is None or state.spec is None or step.roll_back or record.revision != state.revision:
        return step
    replicas = _Replicas(state)
    if record.state == "rolling" and (state.rollout is None or state.rollout.revision != record.revision):
        record = msgspec.structs.replace(record, canary=start_canary(state, now) if wants_canary else None)
    why = ""
    if record.canary is not None and record.canary.is_running and not state.others.is_data_changing:
        record, why = _evaluate_canary(state, record, record.canary, replicas, now)
    if why and _may_roll_back(state):
        return msgspec.structs.replace(step, actions=_finish_stops(step.actions), rollout=record, roll_back=why)
    actions: Sequence[Action] = step.actions
    if record.canary is not None and record.canary.is_running:
        new_allowed, old_allowed = record.canary.replicas - len(replicas.new), len(replicas.old) - state.wanted
        if record.paused_at is not None:  # also the canary of a changed variable has the paused version
            new_allowed = min(new_allowed, state.wanted - len(replicas.old) - len(replicas.new))
        successors = frozenset(view.allocation.replica for view in replicas.new if record.canary.is_in_place)
        actions = _limit_actions(actions, new_allowed, old_allowed, replicas, successors)
    elif record.paused_at is not None and record.state == "rolling":
        old_allowed = len(replicas.old) + sum(is_healthy(view) for view in replicas.new) - state.wanted
        actions = _limit_actions(actions, state.wanted - len(replicas.old) - len(replicas.new), old_allowed, replicas)
    return msgspec.structs.replace(
        step,
        actions=tuple(actions),
        rollout=record if record != state.rollout else None,
        wake_at=_earliest_after(step.wake_at, _hold_ends_at(record.canary, state.spec.update.canary), now),
    )


def start_canary(state: ServiceState, now: float) -> CanaryRecord | None:
    """Return the canary that a rollout to `state` starts with, or a record of why it was `skipped`. None: there is
    nothing to compare with, or nothing to test."""
    replicas = _Replicas(state)
    if state.spec is None or state.spec.update.canary is None or state.rolled_back_from is not None:
        return None
    if state.spec.update.strategy != "rolling":
        return None  # no canary is possible: all old replicas stop before the first new one starts
    if not any(is_ready(view, state.stats) for view in replicas.old) or len(replicas.new) >= state.wanted:
        return None
    weight = state.spec.update.canary.weight_percent
    limit, in_place = state.spec.update.max_parallel, state.has_own_data
    if in_place:
        limit = min(limit, len(replicas.old) - 1)  # the others keep serving, and the canary is compared with them
    count = max(1, min(limit, math.ceil(state.wanted * weight / 100)), len(replicas.new))
    canary = CanaryRecord(
        workload=state.workload, weight_percent=weight, replicas=count, began_at=now, is_in_place=in_place
    )
    return msgspec.structs.replace(canary, replicas=0, passed_at=now, skipped=SINGLE_REPLICA) if limit < 1 else canary


def canary_decision(state: ServiceState, rollout: RolloutRecord, now: float) -> Decision | None:
    """Return the event to record when a canary starts, passes, or waits for a decision."""
    before = state.rollout.canary if state.rollout is not None else None
    after = rollout.canary
    if after is None or rollout.state != "rolling" or _event_text(before) == _event_text(after):
        return None
    kind, text = _event_text(after)
    return Decision(
        at=now,
        kind=kind,
        deployment=state.deployment,
        service=state.service,
        revision=rollout.revision,
        message=text or rollout.message,
        level="warning" if (after.is_waiting and after.is_running) or after.skipped else "info",
    )


def why_held(rollout: RolloutRecord | None, deployment: str, revision: int | None = None) -> tuple[str, bool]:
    """Return why a rollout does not continue, and whether an operator has to decide; empty: nothing holds it.

    `revision`: the deployment's; rollouts to earlier revisions are ignored. None: any.
    """
    if rollout is None or rollout.state != "rolling" or revision not in (None, rollout.revision):
        return "", False
    if rollout.paused_at is not None:
        return f"paused; to continue: zlayer rollout resume {deployment}", True
    if rollout.canary is not None and rollout.canary.is_running and rollout.canary.routed_at is not None:
        return rollout.message, rollout.canary.is_waiting
    return "", False


class _Replicas:
    """The live replicas of a service: `new` ones have the desired workload, `old` ones another."""

    def __init__(self, state: ServiceState) -> None:
        live = [
            view
            for view in state.views
            if view.allocation.desired != "stopped" and view.allocation.draining_since is None
            if view.allocation.node not in state.drained
        ]
        self.new = [view for view in live if view.allocation.workload == state.workload]
        self.old = [view for view in live if view.allocation.workload != state.workload]


# -- the result of a canary --------------------------------------------------------------------------------------------


def _evaluate_canary(
    state: ServiceState, record: RolloutRecord, canary: CanaryRecord, replicas: _Replicas, now: float
) -> tuple[RolloutRecord, str]:
    """Return the rollout record with the canary's results so far, and why the canary has just failed (empty: it has
    not)."""
    rules = state.spec.update.canary if state.spec is not None else None
    if rules is None or not replicas.old:
        return msgspec.structs.replace(record, canary=msgspec.structs.replace(canary, passed_at=now), message=""), ""
    new = {view.allocation.id for view in replicas.new}
    old = {view.allocation.id for view in replicas.old}
    canary = _add_traffic(_grow(canary, state, replicas), new, old, state.stats)
    if rules.max_p99_ratio is not None:
        canary = _add_latencies(canary, new, old, state.stats)
    if canary.routed_at is None and sum(is_ready(view, state.stats) for view in replicas.new) >= canary.replicas:
        canary = msgspec.structs.replace(canary, routed_at=now)
    is_over = canary.routed_at is not None and not now < canary.routed_at + rules.hold_s <= now + rules.hold_s
    why = _why_failed(state, canary, rules, replicas.new, is_over=is_over)
    if why and record.state == "rolling":
        return msgspec.structs.replace(record, canary=canary, state="failed", message=why), why
    if record.state != "rolling" or canary.routed_at is None:
        return msgspec.structs.replace(record, canary=canary), ""
    if is_over and record.paused_at is None and not canary.is_waiting:
        if not _missing_for_verdict(canary, rules):
            passed = msgspec.structs.replace(canary, passed_at=now)
            return msgspec.structs.replace(record, canary=passed, progress_at=now, message=""), ""
        canary = msgspec.structs.replace(canary, is_waiting=True)
    return msgspec.structs.replace(record, canary=canary, message=_describe_canary(canary, rules, state.deployment)), ""


def _grow(canary: CanaryRecord, state: ServiceState, replicas: _Replicas) -> CanaryRecord:
    """Return the canary with its share of the places that a scale-up has added, since its share of requests stays."""
    if canary.is_in_place or state.spec is None:
        return canary
    places = state.wanted + state.spec.update.max_parallel - len(replicas.old)
    count = min(places, math.ceil(state.wanted * canary.weight_percent / 100))
    return msgspec.structs.replace(canary, replicas=count) if count > canary.replicas else canary


def _why_failed(
    state: ServiceState, canary: CanaryRecord, rules: Canary, new: Sequence[AllocationView], *, is_over: bool
) -> str:
    """Return why the canary has failed; empty: it has not, as far as the figures show."""
    counts = {traffic.id: traffic for traffic in canary.counted}
    for view in new:
        name = replica_name(state.deployment, state.service, view.allocation.replica)
        traffic = counts.get(view.allocation.id)
        if traffic is not None and traffic.ejections:
            failed = f"{traffic.errors} of {traffic.requests} requests failed"
            return f"the proxy sends no more requests to canary {name}: {failed}"
        if view.status is None or canary.routed_at is None:
            continue
        if view.status.health == "unhealthy":
            return f"canary {name} became unhealthy: {view.status.message}"
        exited = view.status.exit or view.status.last_exit
        if exited is not None and exited.cause == "ended" and exited.at > canary.routed_at:
            return f"canary {name} exited: {exited.reason}"
    enough = 1 if is_over else rules.min_requests or EARLY_REQUESTS
    if rules.max_error_ratio is not None and canary.requests >= enough:
        ratio = canary.errors / canary.requests
        if ratio > rules.max_error_ratio:
            failed = f"{canary.errors} of {canary.requests} requests ({ratio:.2%})"
            return f"the canary answered {failed} with an error; {rules.max_error_ratio:.2%} are allowed"
    if canary.requests >= enough and (why := _why_worse(canary, rules, is_over=is_over)):
        return why
    if rules.max_p99_ratio is not None and is_over and not _missing_for_verdict(canary, rules):
        steps = canary.last_latency[0].steps
        mine, theirs = (quantile_us(buckets, 0.99, steps) or 0.0 for buckets in (canary.latency, canary.latency_before))
        if mine > rules.max_p99_ratio * theirs:
            compared = f"{mine / 1000:.1f} ms, and that of the old replicas {theirs / 1000:.1f} ms"
            return f"the canary's p99 is {compared}; at most {rules.max_p99_ratio:g} times that is allowed"
    return ""


def _why_worse(canary: CanaryRecord, rules: Canary, *, is_over: bool) -> str:
    """Return how the canary clearly fails more requests than the old replicas; empty: it does not."""
    has_errors = rules.max_error_ratio is None  # a written limit replaces the comparison of errors
    new = count_failures(canary.counted, has_errors=has_errors)
    old = count_failures(canary.counted_old, has_errors=has_errors)
    if not is_clearly_worse(new, old, is_final=is_over):
        return ""
    result = "an error or no response" if has_errors else "no response"
    return (
        f"{new.failed} of {new.requests} requests to the canary got {result}, "
        f"but only {old.failed} of {old.requests} to the old replicas"
    )


def _missing_for_verdict(canary: CanaryRecord, rules: Canary) -> str:
    """Return what is missing for a verdict once `hold` has passed; empty: nothing."""
    if canary.requests < (rules.min_requests or 0):
        return f"min_requests is {rules.min_requests}"
    if rules.max_p99_ratio is not None and min(sum(canary.latency), sum(canary.latency_before)) < MIN_COMPARED:
        return f"a p99 needs {MIN_COMPARED} requests on either side"
    return ""


def _add_traffic(
    canary: CanaryRecord, new: set[AllocationId], old: set[AllocationId], stats: Sequence[NodeStats]
) -> CanaryRecord:
    """Return the canary with the requests since the last call. Those of old replicas count only for the time in which
    the canary has served, too."""
    read = _read_traffic(new, stats)
    counted = _add_increase(canary.counted, canary.last_read, read)
    read_old = _read_traffic(old, stats)
    counted_old = canary.counted_old
    if counted and canary.last_read_old:
        counted_old = _add_increase(counted_old, canary.last_read_old, read_old)
    return msgspec.structs.replace(
        canary,
        counted=counted,
        last_read=_update_traffic(canary.last_read, read),
        counted_old=counted_old,
        last_read_old=_update_traffic(canary.last_read_old or map(AllocationTraffic, old), read_old),
    )


def _read_traffic(ids: set[AllocationId], stats: Iterable[NodeStats]) -> Sequence[AllocationTraffic]:
    """Return the counters of each of these allocations that had a request, summed over the nodes."""
    sums: dict[AllocationId, AllocationTraffic] = {}
    for traffic in (traffic for node in stats if node.traffic is not None for traffic in node.traffic.allocations):
        if traffic.id in ids:
            sums[traffic.id] = _add_counts(sums.get(traffic.id), traffic)
    return tuple(sums.values())


def _add_increase(
    counted: Sequence[AllocationTraffic], before: Iterable[AllocationTraffic], now: Iterable[AllocationTraffic]
) -> tuple[AllocationTraffic, ...]:
    """Return `counted` with the increase of the counters. When a counter is lower than before, its data plane
    restarted: it counts in full."""
    totals = {traffic.id: traffic for traffic in counted}
    read = {traffic.id: traffic for traffic in before}
    increases = (_subtract_counts(read.get(traffic.id), traffic) for traffic in now)
    return _update_traffic(counted, (_add_counts(totals.get(more.id), more) for more in increases))


def _update_traffic(
    before: Iterable[AllocationTraffic], changed: Iterable[AllocationTraffic]
) -> tuple[AllocationTraffic, ...]:
    by_id = {traffic.id: traffic for traffic in (*before, *changed)}
    return tuple(by_id[key] for key in sorted(by_id))


def _add_latencies(
    canary: CanaryRecord, new: set[AllocationId], old: set[AllocationId], stats: Iterable[NodeStats]
) -> CanaryRecord:
    """Return the canary with the latencies of new and old replicas since the last call. What an old replica served
    before the first call does not count."""
    read: dict[AllocationId, AllocationLatency] = {}
    for latency in (latency for node in stats if node.traffic is not None for latency in node.traffic.latencies):
        if latency.id in new or latency.id in old:
            before = read.get(latency.id)
            counts = add_counts(before.counts, latency.counts) if before is not None else latency.counts
            read[latency.id] = AllocationLatency(latency.id, latency.steps, counts)
    last = {latency.id: latency.counts for latency in canary.last_latency}
    if all(last.get(key) == latency.counts for key, latency in read.items()):
        return canary
    new_latency, old_latency = canary.latency, canary.latency_before
    for key, latency in read.items():
        if key in new:
            new_latency = add_counts(new_latency, _count_increase(last.get(key, ()), latency.counts))
        elif key in last:
            old_latency = add_counts(old_latency, _count_increase(last[key], latency.counts))
    return msgspec.structs.replace(
        canary, latency=new_latency, latency_before=old_latency, last_latency=tuple(read[key] for key in sorted(read))
    )


def _count_increase(before: Sequence[int], now: Sequence[int]) -> Sequence[int]:
    """Return the increase of the counters since `before`; their whole values when they restarted from 0."""
    increase = add_counts(now, [-count for count in before])
    return now if min(increase, default=0) < 0 else increase


def _add_counts(total: AllocationTraffic | None, more: AllocationTraffic) -> AllocationTraffic:
    if total is None:
        return _counters_only(more)
    return AllocationTraffic(
        more.id,
        total.requests + more.requests,
        total.errors + more.errors,
        total.ejections + more.ejections,
        unanswered=total.unanswered + more.unanswered,
    )


def _subtract_counts(before: AllocationTraffic | None, now: AllocationTraffic) -> AllocationTraffic:
    if before is None or now.requests < before.requests:
        return now
    return AllocationTraffic(
        now.id,
        now.requests - before.requests,
        max(0, now.errors - before.errors),
        max(0, now.ejections - before.ejections),
        unanswered=max(0, now.unanswered - before.unanswered),
    )


def _counters_only(traffic: AllocationTraffic) -> AllocationTraffic:
    """Return the traffic without the fields that change even when nothing is counted."""
    return AllocationTraffic(
        traffic.id, traffic.requests, traffic.errors, traffic.ejections, unanswered=traffic.unanswered
    )


def _describe_canary(canary: CanaryRecord, rules: Canary, deployment: str) -> str:
    figures = f"{canary.requests} requests, {canary.errors} errors"
    if canary.is_waiting:
        details = f"{figures} in {rules.hold_s:g} s, and {_missing_for_verdict(canary, rules) or 'they came too late'}"
        commands = f"zlayer rollout promote {deployment}, or: zlayer rollout undo {deployment}"
        return f"the canary waits for a decision ({details}): {commands}"
    return f"the canary gets {canary.weight_percent} % of the requests for {rules.hold_s:g} s: {figures}"


def _event_text(canary: CanaryRecord | None) -> tuple[str, str]:
    """Return the kind and text of the event for the canary's present stage. Empty text: the rollout's message."""
    if canary is None:
        return "", ""
    if canary.skipped:
        return "canary-skipped", canary.skipped
    if not canary.is_running:
        return (
            "canary-passed",
            f"{canary.requests} requests, {canary.errors} errors: the other replicas are replaced now",
        )
    if canary.is_waiting:
        return "canary-waits", ""
    return "canary", f"{canary.weight_percent} % of the requests go to new replicas first ({canary.replicas})"


def _may_roll_back(state: ServiceState) -> bool:
    return state.spec is not None and state.spec.update.auto_rollback and state.can_roll_back


# -- actions that have to wait -----------------------------------------------------------------------------------------


def _limit_actions(
    actions: Iterable[Action],
    new_allowed: int,
    old_allowed: int,
    replicas: _Replicas,
    successors: frozenset[int] = frozenset(),
) -> Sequence[Action]:
    """Return the actions with at most `new_allowed` new replicas and `old_allowed` stops of old ones. Old replicas that
    make place for `successors` do not count; all other actions stay."""
    old = {view.allocation.id for view in replicas.old}
    kept: list[Action] = []
    for action in actions:
        if isinstance(action, Create):
            new_allowed -= 1
            if new_allowed < 0:
                continue
        elif isinstance(action, Yield | Drain | Halt) and action.view.allocation.id in old:
            if action.view.allocation.replica in successors:
                kept.append(action)
                continue
            old_allowed -= 1
            if old_allowed < 0:
                continue
        kept.append(action)
    return kept


def _finish_stops(actions: Iterable[Action]) -> tuple[Action, ...]:
    """Return the actions that a roll-back keeps: those that stop replicas which drain already."""
    return tuple(
        action for action in actions if isinstance(action, Halt) and action.view.allocation.draining_since is not None
    )


def _hold_ends_at(canary: CanaryRecord | None, rules: Canary | None) -> float | None:
    if canary is None or rules is None or canary.routed_at is None or not canary.is_running or canary.is_waiting:
        return None
    return canary.routed_at + rules.hold_s


def _earliest_after(first: float | None, second: float | None, now: float) -> float | None:
    return min((at for at in (first, second) if at is not None and at > now), default=None)
