"""Decides when a service with `min: 0` sleeps and when it wakes. Pure: sleep.py writes the result.

A service falls asleep when it got no request for `idle`: its replicas are frozen and stay in the routing. A request
wakes its replica on the node at once, and the other replicas through this module. A service that has slept for
`stop_after` is stopped; requests are then held and start it again. A service can fall asleep only after its rollout has
finished and all its replicas are ready, so that each revision is known to work. A service that an operator stopped
stays stopped.

Unknown is not idle: without counts from every node no service falls asleep. Nor does any while a proxy does not apply
new routing: that proxy would send requests to frozen or stopped replicas without waking them. The history is in this
process only; after a restart, a service has to be idle for the whole of `idle` again.
"""

from collections.abc import Mapping, Sequence
from typing import TypeAlias

import msgspec

from zlayer.base.units import format_short_duration
from zlayer.control.replicas.readiness_core import is_due, is_ready
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import AdaptiveScale, Service
from zlayer.model.ids import AllocationId
from zlayer.model.node import NodeStats
from zlayer.model.records import RolloutRecord, ScaleRecord

_MAX_COUNT_AGE_S = 10.0  # maximum age of a node's request counts: its stats record expires then


class TrafficHistory(msgspec.Struct, frozen=True, kw_only=True):
    """The last counts of requests, and since when there was no request."""

    idle_since: float
    counted: Mapping[tuple[int, AllocationId], int] = {}  # requests per replica, by generation of the data plane


class SleepState(msgspec.Struct, frozen=True, kw_only=True):
    """The records and stats of one service, as sleep decisions need them."""

    deployment: str
    service: str
    revision: int  # of the deployment
    spec: Service | None  # None: no longer declared, or the deployment is being deleted
    workload: str = ""
    scale: ScaleRecord | None = None
    rollout: RolloutRecord | None = None
    views: tuple[AllocationView, ...] = ()
    stats: tuple[NodeStats, ...] = ()


class Sleep(msgspec.Struct, frozen=True):
    """Freeze the replicas until a request comes."""

    views: tuple[AllocationView, ...]
    why: str


class Wake(msgspec.Struct, frozen=True):
    """Wake the replicas."""

    views: tuple[AllocationView, ...]
    why: str


class Scale(msgspec.Struct, frozen=True):
    """Stop all replicas, or start as many as there were."""

    scale: ScaleRecord


Action: TypeAlias = Sleep | Wake | Scale


class SleepStep(msgspec.Struct, frozen=True, kw_only=True):
    """`history` None: the service does not sleep. `wake_at`: when to decide again even if nothing changes."""

    history: TrafficHistory | None = None
    action: Action | None = None
    wake_at: float | None = None


def next_sleep_step(state: SleepState, before: TrafficHistory | None, now: float) -> SleepStep:
    """Return the next step for the service; raises nothing. Unchanged records give the same step again."""
    current = [view for view in _live_replicas(state) if view.allocation.workload == state.workload]
    asleep = tuple(view for view in current if view.allocation.asleep_since is not None)
    rule, scale = _sleep_rule(state), state.scale
    if rule is None or rule.idle_s is None or scale is None:
        return SleepStep(action=Wake(asleep, "the service may no longer sleep") if asleep else None)
    if scale.wanted == 0:
        return SleepStep(history=TrafficHistory(idle_since=now), action=_start_for_requests(state, scale, now))
    history = _update_history(state, before, now)
    if not _is_complete(state, len(current)):
        busy = msgspec.structs.replace(history, idle_since=now)
        return SleepStep(history=busy, action=Wake(asleep, "its replicas are changing") if asleep else None)
    is_any_behind = any(node.is_behind for node in state.stats)
    if asleep:
        if unaware := _unaware_nodes(state, asleep):
            why = f"the proxy on {unaware} does not apply new routing"
            return SleepStep(history=msgspec.structs.replace(history, idle_since=now), action=Wake(asleep, why))
        return _step_asleep(rule, current, asleep, history, now, may_stop=not is_any_behind)
    if is_any_behind or not _has_counts(state) or not all(is_ready(view, state.stats) for view in current):
        return SleepStep(history=msgspec.structs.replace(history, idle_since=now))
    at = history.idle_since + rule.idle_s
    if now < at:
        return SleepStep(history=history, wake_at=at)
    why = f"no request for {format_short_duration(rule.idle_s)}"
    if rule.stop_after_s == 0:
        why = f"{why}; a request starts it again"
        stop = ScaleRecord(wanted=0, by="demand", reason=why, at=now, wakes_to=len(current))
        return SleepStep(history=history, action=Scale(stop))
    return SleepStep(history=history, action=Sleep(tuple(current), why))


def _start_for_requests(state: SleepState, scale: ScaleRecord, now: float) -> Scale | None:
    """Return the start of a service that sleep has stopped, when requests are held."""
    held = _held_requests(state, scale.at) if scale.by == "demand" else 0
    if held == 0:
        return None
    why = f"{held} requests are waiting" if held > 1 else "a request is waiting"
    return Scale(ScaleRecord(wanted=max(1, scale.wakes_to), by="demand", reason=why, at=now))


def _step_asleep(
    rule: AdaptiveScale,
    current: Sequence[AllocationView],
    asleep: tuple[AllocationView, ...],
    history: TrafficHistory,
    now: float,
    *,
    may_stop: bool,
) -> SleepStep:
    was_woken = any(view.status and view.status.roused_from == view.allocation.asleep_since for view in asleep)
    since = min(view.allocation.asleep_since or 0.0 for view in asleep)
    # Some replicas are awake: a request woke them, or an earlier step was incomplete
    if was_woken or len(asleep) < len(current):
        busy = msgspec.structs.replace(history, idle_since=now)
        why = (
            f"a request came after {format_short_duration(max(0.0, now - since))}"
            if was_woken
            else "other replicas of the service are awake"
        )
        return SleepStep(history=busy, action=Wake(asleep, why))
    if rule.stop_after_s is None or not may_stop:
        return SleepStep(history=history)
    if not is_due(since + rule.stop_after_s, now, rule.stop_after_s):
        return SleepStep(history=history, wake_at=since + rule.stop_after_s)
    why = f"asleep for {format_short_duration(rule.stop_after_s)}; a request starts it again"
    return SleepStep(
        history=history, action=Scale(ScaleRecord(wanted=0, by="demand", reason=why, at=now, wakes_to=len(asleep)))
    )


def _unaware_nodes(state: SleepState, asleep: Sequence[AllocationView]) -> str:
    """Return the nodes whose proxies are behind and use a routing from before these replicas fell asleep."""
    newest = max(view.mod_revision for view in asleep)
    return ", ".join(node.shown for node in state.stats if node.is_behind and node.routing_revision < newest)


def _sleep_rule(state: SleepState) -> AdaptiveScale | None:
    scale = state.spec.scale if state.spec is not None else None
    return scale if isinstance(scale, AdaptiveScale) and scale.min == 0 else None


def _live_replicas(state: SleepState) -> Sequence[AllocationView]:
    return [
        view
        for view in state.views
        if view.allocation.desired == "running" and view.allocation.draining_since is None and not view.allocation.run
    ]


def _is_complete(state: SleepState, current: int) -> bool:
    """Return whether the rollout has finished, and exactly the wanted replicas exist."""
    rollout, wanted = state.rollout, state.scale.wanted if state.scale is not None else 0
    is_finished = (
        rollout is not None and rollout.revision == state.revision and rollout.state in ("done", "rolled-back")
    )
    return is_finished and current == len(_live_replicas(state)) == wanted


def _has_counts(state: SleepState) -> bool:
    return bool(state.stats) and all(node.traffic is not None for node in state.stats)


def _update_history(state: SleepState, before: TrafficHistory | None, now: float) -> TrafficHistory:
    """Return the history with the requests since the last step. Open requests count as sent now."""
    replicas = {view.allocation.id for view in state.views}
    counted = dict(before.counted) if before is not None else {}
    is_busy = before is None
    for node in state.stats:
        for traffic in node.traffic.allocations if node.traffic is not None else ():
            if traffic.id not in replicas:
                continue
            key = (node.traffic.generation if node.traffic is not None else 0, traffic.id)
            requests = traffic.requests - traffic.monitored
            is_busy = is_busy or traffic.open > 0 or counted.get(key, 0) != requests
            counted[key] = requests
    counted = {key: count for key, count in counted.items() if key[1] in replicas}
    idle_since = now if is_busy or before is None else min(before.idle_since, now)  # the clock may have been set back
    return TrafficHistory(idle_since=idle_since, counted=counted)


def _held_requests(state: SleepState, stopped_at: float) -> int:
    """Return the number of held requests. Counts from before the stop are ignored: those requests may have finished."""
    key = (state.deployment.lower(), state.service)
    return sum(
        held.open
        for node in state.stats
        if node.traffic is not None and not stopped_at - _MAX_COUNT_AGE_S <= node.traffic.at <= stopped_at
        for held in node.traffic.held
        if (held.deployment.lower(), held.service) == key
    )
