"""Decides whether a canary clearly fails more requests than the old replicas. Pure.

The canary is judged after each report of a node, so chance gets many attempts. Its share of failures must therefore be
higher by a factor, by a number of percentage points, and beyond what chance explains.
"""

import math
from collections.abc import Sequence
from typing import NamedTuple

from zlayer.model.edge.traffic import AllocationTraffic

TOLERATED_FACTOR = 1.5
MIN_EXCESS = 0.01  # of all requests, at the end of `hold`
MIN_EARLY_EXCESS = 0.1  # the same before that end: a replica with cold caches may recover
MAX_CHANCE = 0.001  # that a canary with TOLERATED_FACTOR has so many of the failures


class Failures(NamedTuple):
    """The requests of one revision."""

    failed: int
    requests: int


def count_failures(traffic: Sequence[AllocationTraffic], *, has_errors: bool) -> Failures:
    """Return the sums of some replicas. `has_errors`: a status of 5xx counts, like a request without a response."""
    requests = sum(one.requests for one in traffic)
    failed = sum(one.unanswered for one in traffic)
    if has_errors:
        failed += sum(one.errors for one in traffic)
    return Failures(min(failed, requests), requests)


def is_clearly_worse(new: Failures, old: Failures, *, is_final: bool) -> bool:
    """Return whether `new` fails the comparison. Without requests on both sides, it does not."""
    if not (new.requests and old.requests):
        return False
    excess = new.failed / new.requests - old.failed / old.requests
    if excess < (MIN_EXCESS if is_final else MIN_EARLY_EXCESS):
        return False
    weight = TOLERATED_FACTOR * new.requests
    return _bound_chance(new.failed, old.failed, weight / (weight + old.requests)) < MAX_CHANCE


def _bound_chance(hits: int, misses: int, share: float) -> float:
    """Return Chernoff's upper bound for the chance of at least `hits`, if each trial is a hit with `share`."""
    trials = hits + misses
    if hits <= trials * share:
        return 1.0
    outcomes = ((hits, share), (misses, 1 - share))
    return math.exp(sum(count * math.log(trials * chance / count) for count, chance in outcomes if count))
