"""Decides when a node reports its traffic early, and over which time the reported rates are averaged. Pure.

A node reports every few seconds. When requests surge, it reports every second instead, so that the autoscaler learns
the new rate undiluted and can confirm it. Steady traffic, and a node without traffic, cause no further reports.
"""

import math
from collections.abc import Mapping

import msgspec

from zlayer.model.edge.traffic import Arrivals, Traffic, with_request_rates

SHORTEST_RATE_S = 0.5  # a rate over a shorter time is mostly chance
USUAL_S = 10.0  # time constant of the moving averages with which a second is compared
FOLLOW_S = 2.5  # reports continue for this time after a surge, so that they also show its end
_MARGIN = 1.25
_DEVIATIONS = 3.0


class _Usual(msgspec.Struct, frozen=True):
    """An endpoint's last count of requests, and its moving averages."""

    total: int
    rps: float = 0.0
    open: float = 0.0


class SurgeWatch:
    """Compares the requests of each endpoint in the last second with those of the seconds before."""

    def __init__(self) -> None:
        self._usual: dict[str, _Usual] = {}
        self._observed_at = 0.0
        self._surged_at = -math.inf

    def observe(self, arrivals: Mapping[str, Arrivals], now: float) -> bool:
        """Take the present counts by endpoint; return whether a report is due."""
        passed_s, self._observed_at = now - self._observed_at, now
        before, self._usual = self._usual, {}
        for name, counts in arrivals.items():
            usual = before.get(name)
            if usual is None or counts.total < usual.total or passed_s <= 0:
                self._usual[name] = _Usual(counts.total)
                continue
            fresh, weight = counts.total - usual.total, 1 - math.exp(-passed_s / USUAL_S)
            if _is_far_above(fresh, usual.rps * passed_s) or _is_far_above(counts.open, usual.open):
                self._surged_at = now
            self._usual[name] = _Usual(
                counts.total,
                usual.rps + weight * (fresh / passed_s - usual.rps),
                usual.open + weight * (counts.open - usual.open),
            )
        return self._surged_at <= now < self._surged_at + FOLLOW_S


def _is_far_above(count: int, usual: float) -> bool:
    """Return whether chance hardly explains the count: the variance of a Poisson distribution equals its mean."""
    expected = max(1.0, usual * _MARGIN)
    return count > expected + _DEVIATIONS * math.sqrt(expected)


class RateWindow:
    """Adds request rates to a data plane's counters: since the reading before, unless that was a moment ago."""

    def __init__(self) -> None:
        self._start: Traffic | None = None
        self._next_start: Traffic | None = None

    def add_rates(self, counters: Traffic) -> Traffic:
        """Return the counters with their rates; without rates if no earlier reading can be compared."""
        following = self._next_start
        if following is None or not following.at <= counters.at < following.at + SHORTEST_RATE_S:
            self._start, self._next_start = following, counters
        return with_request_rates(self._start, counters)
