"""Decides whether a surge of requests needs more replicas at once. Pure.

This is the autoscaler's short window: it uses the newest report of each proxy, and only scales up. A surge is more
demand than chance explains, in two measurements in a row. Real traffic has spikes, such as the files of one page: after
a surge that was over within a moment, a similar one must last longer.
"""

import math

import msgspec

from zlayer.config import AutoscaleLimits
from zlayer.control.scaling.load_core import Load
from zlayer.model.deployment import Targets

HELD_PER_REPLICA = 10  # without `concurrency`, as ZL_RELEASE_DEFAULT_LIMIT of the proxy
_CATCH_UP_S = 5.0  # with `rps`, the replicas should answer the held requests within this time
_DEVIATIONS = 3.0
# For a while after a surge, less evidence is enough: not every node may have reported its whole new rate yet
_CORRECTING_S = 8.0
_LIKELY_DEVIATIONS = 2.0
_SIMILAR = 3.0  # a surge of up to this many times a recent spike may be another spike
_SPIKE_MEMORY_S = 900.0


class Surge(msgspec.Struct, frozen=True, kw_only=True):
    """What the short window remembers of a service."""

    since: float | None = None  # time of the first measurement of a surge that is not confirmed yet
    need: float = 0.0  # its highest need, in replicas
    confirmed_at: float = -math.inf  # of the last surge
    spike_at: float = -math.inf  # when the last surge ended without being confirmed
    spike_need: float = 0.0  # the highest need of the recent ones


class Need(msgspec.Struct, frozen=True, order=True):
    """A number of replicas, and the measurement that asks for it."""

    replicas: float
    why: str


def follow_surge(
    surge: Surge, count: int, targets: Targets, load: Load, now: float, limits: AutoscaleLimits
) -> tuple[Surge, Need | None]:
    """Return the updated memory, and the need of a confirmed surge. `count`: the desired number of replicas."""
    is_correcting = now < surge.confirmed_at + _CORRECTING_S
    need = max(_surging_needs(count, targets, load, limits, is_likely=is_correcting), default=None)
    is_doubtful = need is None
    if is_doubtful and surge.since is not None:  # one measurement that is lower by chance must not end a surge
        need = max(_surging_needs(count, targets, load, limits, is_likely=True), default=None)
    spike_need = surge.spike_need if now < surge.spike_at + _SPIKE_MEMORY_S else 0.0
    over = msgspec.structs.replace(surge, since=None, need=0.0)
    # What began with less evidence was only noise
    if need is None and (surge.since is None or surge.since < surge.confirmed_at + _CORRECTING_S):
        return over, None
    if need is None:
        return msgspec.structs.replace(over, spike_at=now, spike_need=max(spike_need, surge.need)), None
    since = load.measured_at if surge.since is None else min(surge.since, load.measured_at)
    may_be_spike = need.replicas <= _SIMILAR * spike_need and load.held == 0
    if load.measured_at < since + (limits.spike_s if may_be_spike or is_doubtful else limits.surge_s):
        return msgspec.structs.replace(surge, since=since, need=max(surge.need, need.replicas)), None
    return msgspec.structs.replace(over, confirmed_at=now), need


def _surging_needs(count: int, targets: Targets, load: Load, limits: AutoscaleLimits, *, is_likely: bool) -> list[Need]:
    """Return the need by each target that the load exceeds beyond doubt. `is_likely`: less evidence is enough."""
    room, needs = count * (1 + limits.surge_margin), []
    waiting = f", {load.held} waiting" if load.held else ""
    if targets.rps is not None and load.rps is not None:
        demand = load.rps + load.held / _CATCH_UP_S
        replicas, deviations = (count, _LIKELY_DEVIATIONS) if is_likely else (room, _DEVIATIONS)
        if _exceeds(demand * load.over_s, replicas * targets.rps * load.over_s, deviations):
            why = f"a surge to {load.rps:.0f} requests/s{waiting}, target {targets.rps} each"
            needs.append(Need(demand / targets.rps, why))
    concurrency = targets.concurrency
    if concurrency is not None and load.concurrency is not None and _exceeds(load.concurrency, room * concurrency):
        why = f"a surge to {load.concurrency:.0f} open requests{waiting}, target {concurrency} each"
        needs.append(Need(load.concurrency / concurrency, why))
    if not targets.counts_requests and _exceeds(load.held, room * HELD_PER_REPLICA):
        needs.append(Need(load.held / HELD_PER_REPLICA, f"{load.held} requests are waiting"))
    return needs


def _exceeds(requests: float, expected: float, deviations: float = _DEVIATIONS) -> bool:
    """Return whether chance hardly explains the count: the variance of a Poisson distribution equals its mean."""
    return requests > expected + deviations * math.sqrt(expected)
