"""Decides how many replicas a service needs. Pure.

The need is the service's total cpu time, or its requests, divided by what one replica should take. It is smoothed,
since load is noisy. The number of replicas grows as soon as the need exceeds it by a tenth. It shrinks to the highest
need of a whole cooldown if that leaves a tenth to spare. Between the two limits nothing changes, however much the load
fluctuates. A surge of requests does not wait for the smoothing (surge_core.py), and load that comes in waves keeps its
replicas longer (waves_core.py).

Two kinds of load do not show the need. Replicas at their cpu limit hide how much more they would use: then the number
doubles. Memory often does not depend on the number of replicas: so it adds one replica at a time, and none after a
change that had no effect.
"""

import math

import msgspec

from zlayer.config import AutoscaleLimits
from zlayer.control.replicas.readiness_core import is_due
from zlayer.control.scaling.load_core import Load
from zlayer.control.scaling.surge_core import Need, Surge, follow_surge
from zlayer.control.scaling.waves_core import Peaks, Waves, add_peak, note_change, note_need, note_wave, remembered_need
from zlayer.model.deployment import AdaptiveScale, Targets
from zlayer.model.records import MemoryMark, ScaleRecord

_ROUNDED = 0.99  # a need of 2.01 replicas counts as 2: falling load approaches its final value slowly
# Share of the expected change of memory per replica; below that, memory does not depend on the number of replicas
_MOVED = 0.25
_MOMENT_S = 0.001


class LoadHistory(msgspec.Struct, frozen=True, kw_only=True):
    """What the autoscaler remembers of a service, in memory only: a new control process removes no replicas before it
    has observed a whole cooldown."""

    smoothed_since: float  # start of the smoothing
    stable_since: float  # since then there were no gaps in the measurements, and the number of replicas stayed
    updated_at: float
    load: Load | None = None  # smoothed
    full_since: float | None = None  # since then, without a break, most replicas are at their cpu limit
    peaks: Peaks = ()  # of the cooldown
    surge: Surge = Surge()
    waves: Waves = Waves()
    lacks_memory: bool = False  # the last decision would have added more replicas, if the nodes had the memory


class Change(msgspec.Struct, frozen=True):
    """A new number of replicas, with the reason."""

    wanted: int
    reason: str
    memory: MemoryMark | None = None


def start_history(now: float) -> LoadHistory:
    """Return the history of a service that is measured for the first time, or whose earlier load no longer counts."""
    return LoadHistory(smoothed_since=now, stable_since=now, updated_at=now)


def has_targets(scale: object) -> bool:
    """Return whether the service has targets to scale by. Without them the number of replicas stays."""
    return isinstance(scale, AdaptiveScale) and scale.targets != Targets()


def is_held(current: ScaleRecord, scale: AdaptiveScale, now: float) -> bool:
    """Return whether the number that an operator set still holds: for one cooldown."""
    return current.by == "operator" and not _has_passed(current.at, now, scale.cooldown_s)


def without_queue(load: Load, targets: Targets, count: int) -> Load:
    """Return the load without the open and held requests that exceed the targets of `count` replicas."""
    concurrency = load.concurrency
    if concurrency is not None and targets.concurrency is not None:
        concurrency = min(concurrency, count * targets.concurrency)
    return msgspec.structs.replace(load, concurrency=concurrency, held=0)


def decide_scale(
    history: LoadHistory,
    current: ScaleRecord,
    scale: AdaptiveScale,
    measured: Load,
    now: float,
    limits: AutoscaleLimits,
) -> tuple[LoadHistory, Change | None]:
    """Return the updated history, and the change to make. `current`: the desired number now."""
    history = _update_history(history, current, scale, measured, now, limits)
    load, count = history.load, current.wanted
    if load is None or count == 0 or is_held(current, scale, now):
        return msgspec.structs.replace(history, surge=Surge()), None
    surge, surging = follow_surge(history.surge, count, scale.targets, measured, now, limits)
    history = msgspec.structs.replace(history, surge=surge)
    if surge.since is not None and count == scale.clamp(count):
        return history, None  # the next measurement shows the whole need, which the average only begins to show
    proposal = _for_surge(surging) or _scale_up(history, current, scale, measured, now, limits)
    if proposal is None and (lower := _scale_down(history, current, scale, measured, now, limits)) is not None:
        history, proposal = _keep_for_waves(history, count, lower, now, limits)
    goal, why = proposal or (count, "")
    if current.is_yielding:
        goal = min(goal, max(count, current.room_for))
    goal = min(goal, scale.max)
    most = goal if measured.most_replicas is None else max(count, measured.most_replicas)
    history = msgspec.structs.replace(history, lacks_memory=goal > most)
    if goal > most:
        goal, why = most, f"{why}; the nodes' available memory holds no more"
    goal = max(1, scale.min, goal)
    if goal == count:
        return history, None
    waves = note_change(history.waves, count, goal, now, limits)
    next_history = msgspec.structs.replace(history, stable_since=now, peaks=(), waves=waves)
    # The load before a surge no longer counts, and replicas at their cpu limit hid the real load: measure again
    if surging is not None or history.full_since is not None:
        next_history = msgspec.structs.replace(next_history, smoothed_since=now, load=None)
    return next_history, Change(
        goal, why or f"its scale is from {scale.min} to {scale.max}", _memory_mark(current, load, scale.targets)
    )


def _for_surge(need: Need | None) -> tuple[int, str] | None:
    return None if need is None else (math.ceil(need.replicas * _ROUNDED), need.why)


def _keep_for_waves(
    history: LoadHistory, count: int, lower: tuple[int, str], now: float, limits: AutoscaleLimits
) -> tuple[LoadHistory, tuple[int, str] | None]:
    """Return the history, and what remains of a scale-down when the need of recent waves is kept."""
    need = remembered_need(history.waves, now, limits)
    goal = math.ceil(need * _ROUNDED)
    if goal <= lower[0]:
        return history, lower
    history = msgspec.structs.replace(history, waves=note_wave(history.waves, now))
    if goal >= count or need > count * (1 - limits.spare):
        return history, None
    return history, (goal, f"the highest need of the last {limits.wave_memory_s:g} s, because the load comes in waves")


def _has_passed(at: float, now: float, span_s: float) -> bool:
    return is_due(at + span_s, now, span_s)


# -- the history -------------------------------------------------------------------------------------------------------


def _update_history(
    history: LoadHistory,
    current: ScaleRecord,
    scale: AdaptiveScale,
    measured: Load,
    now: float,
    limits: AutoscaleLimits,
) -> LoadHistory:
    passed_s = max(0.0, now - history.updated_at)
    weight = max(1 - math.exp(-passed_s / limits.smooth_s), passed_s / max(now - history.smoothed_since, _MOMENT_S))
    # A plain mean at first, so that no sample counts for more than the others
    load = _smooth_load(history.load, measured, min(1.0, weight))
    full_since = history.full_since
    if measured.cpu_total_percent is not None:
        full_since = (now if full_since is None else full_since) if measured.is_full else None
    is_gap = not history.updated_at <= now <= history.updated_at + limits.settle_s
    if is_gap or not _is_known(measured, scale.targets) or history.stable_since < current.at <= now:
        return msgspec.structs.replace(
            history, stable_since=now, updated_at=now, load=load, full_since=full_since, peaks=()
        )
    # Cpu time that may be a warm-up adds no replica, but keeps one: it may be work as well
    all_cpu = (load.cpu_total_percent or 0.0) + measured.warm_up_percent
    need, _ = _needed_replicas(msgspec.structs.replace(load, cpu_total_percent=all_cpu), scale.targets)
    peaks, waves = add_peak(history.peaks, need, now, scale.cooldown_s), history.waves
    if now >= history.smoothed_since + limits.settle_s:  # the mean of the first samples is too noisy to be kept
        waves = note_need(waves, need, now, limits)
    return msgspec.structs.replace(history, updated_at=now, load=load, full_since=full_since, peaks=peaks, waves=waves)


def _is_known(load: Load, targets: Targets) -> bool:
    wanted = (
        (targets.cpu_percent, load.cpu_total_percent),
        (targets.memory_percent, load.memory_percent),
        (targets.rps, load.rps),
        (targets.concurrency, load.concurrency),
    )
    return load.replicas > 0 and all(target is None or value is not None for target, value in wanted)


def _smooth_load(before: Load | None, load: Load, weight: float) -> Load:
    def mean(old: float | None, new: float | None) -> float | None:
        return old if new is None else new if old is None else old + weight * (new - old)

    if before is None:
        return load
    return Load(
        replicas=load.replicas,
        cpu_total_percent=mean(before.cpu_total_percent, load.cpu_total_percent),
        memory_percent=mean(before.memory_percent, load.memory_percent),
        rps=mean(before.rps, load.rps),
        concurrency=mean(before.concurrency, load.concurrency),
    )


# -- the need ----------------------------------------------------------------------------------------------------------


def _needed_replicas(load: Load, targets: Targets) -> tuple[float, str]:
    """Return the number of replicas that cpu time or requests need, and the target that decides; 0 without a target."""
    needs, each = [(0.0, "")], max(1, load.replicas)
    if targets.cpu_percent is not None and load.cpu_total_percent is not None:
        why = f"cpu {load.cpu_total_percent / each:.0f}% of its limit, target {targets.cpu_percent}%"
        needs.append((load.cpu_total_percent / targets.cpu_percent, why))
    if targets.rps is not None and load.rps is not None:
        needs.append((load.rps / targets.rps, f"{load.rps / each:.3g} requests/s each, target {targets.rps}"))
    if targets.concurrency is not None and load.concurrency is not None:
        why = f"{load.concurrency / each:.3g} open requests each, target {targets.concurrency}"
        needs.append((load.concurrency / targets.concurrency, why))
    return max(needs)


def _scale_up(
    history: LoadHistory,
    current: ScaleRecord,
    scale: AdaptiveScale,
    measured: Load,
    now: float,
    limits: AutoscaleLimits,
) -> tuple[int, str] | None:
    """Return a higher number of replicas; None: none is due."""
    load, count, targets = history.load, current.wanted, scale.targets
    if load is None or not _has_passed(max(history.smoothed_since, current.at), now, limits.settle_s):
        return None
    if load.concurrency is not None and measured.concurrency is not None:
        # A queue that has been worked off stays in the average for a while, but needs no replicas
        load = msgspec.structs.replace(load, concurrency=min(load.concurrency, measured.concurrency))
    need, why = _needed_replicas(load, targets)
    is_full = history.full_since is not None and _has_passed(history.full_since, now, limits.settle_s)
    if targets.cpu_percent is not None and is_full and measured.is_full and measured.replicas >= count:
        return 2 * count, "cpu at its limit"
    if need > count * (1 + limits.spare):
        return min(math.ceil(need * _ROUNDED), 2 * count), why
    target, used = targets.memory_percent, load.memory_percent
    if target is None or used is None or used <= target * (1 + limits.spare) or _is_flat(current, load):
        return None
    if measured.replicas < count or not _has_passed(current.at, now, scale.cooldown_s):
        return None  # the effect of the last change does not show yet
    return count + 1, _describe_memory(used, target)


def _describe_memory(used: float, target: int) -> str:
    return f"memory {used:.0f}% of its limit, target {target}%"


def _scale_down(
    history: LoadHistory,
    current: ScaleRecord,
    scale: AdaptiveScale,
    measured: Load,
    now: float,
    limits: AutoscaleLimits,
) -> tuple[int, str] | None:
    """Return a lower number of replicas that suffices for the load of the last cooldown; None: none is due."""
    load = history.load
    if load is None or not history.peaks or now < history.stable_since + scale.cooldown_s or measured.is_full:
        return None
    need, (_, why) = max(peak[1] for peak in history.peaks), _needed_replicas(load, scale.targets)
    target, used = scale.targets.memory_percent, load.memory_percent
    if target is not None and used is not None:
        by_memory = load.replicas * used / target / (1 + limits.spare)
        if _is_flat(current, load):
            why = why or f"memory {used:.0f}%, whatever the number of replicas"
        elif by_memory > need:
            need, why = by_memory, _describe_memory(used, target)
    goal = math.ceil(need * _ROUNDED)
    if goal >= current.wanted or need > current.wanted * (1 - limits.spare):
        return None
    return max(1, goal), f"{why}, for {scale.cooldown_s:g} s"


# -- does memory depend on the number of replicas? ---------------------------------------------------------------------


def _is_flat(current: ScaleRecord, load: Load) -> bool:
    """Return whether memory per replica stayed the same when the number changed. If it has grown since, another change
    is worth a try."""
    mark, used = current.memory, load.memory_percent
    if mark is None or used is None or load.replicas == 0 or mark.percent == 0:
        return False
    if load.replicas >= mark.replicas and used > mark.percent * 1.1:
        return False
    if mark.is_flat or load.replicas == mark.replicas:
        return mark.is_flat
    shared_out = mark.percent * mark.replicas / load.replicas
    return (used - mark.percent) / (shared_out - mark.percent) < _MOVED


def _memory_mark(current: ScaleRecord, load: Load, targets: Targets) -> MemoryMark | None:
    """Return the present memory usage, for comparison in the next scaling decision."""
    if not load.memory_percent or targets.memory_percent is None:
        return None
    if current.memory is not None and _is_flat(current, load):
        return msgspec.structs.replace(current.memory, is_flat=True)
    return MemoryMark(percent=round(load.memory_percent, 1), replicas=load.replicas)
