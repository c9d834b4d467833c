"""Decides from the proxy's counters whether one replica hangs while others of its service answer. Pure.

The default health check only connects, and the proxy ejects no replica for clients that give up. So a replica that is
deadlocked keeps its requests. A silence starts with a request that has ended without a good answer, and any good answer
ends it. Open requests never count: an app may hold them on purpose.

A silence of a minute is a hang with one of two proofs:
- The node's own requests fail at this replica, and succeed at another one.
- Many requests have failed at this replica while another one had almost no failures. That needs a balancer that ignores
  the client, because one client may well abandon all its requests.
"""

from collections.abc import Mapping
from typing import NamedTuple

import msgspec
from msgspec.structs import replace

from zlayer.model.ids import AllocationId
from zlayer.node.dataplane.results_core import ASK_SHARE, SHORT_SILENCE_S, Counts

LEAST_OWN_FAILURES = 3  # in a row
LEAST_LONE_FAILURES = 10
LEAST_ANSWERS = 5  # in a minute, for a replica to show that such requests get answers
ANSWERS_PER_FAILURE = 10  # of such a replica
FEW_FAILURES = 2  # in a minute: they do not show that a replica with little traffic is in trouble


class Reading(NamedTuple):
    """The counters of one backend."""

    ended: int  # requests that are no longer open
    started: int  # responses that have begun, including streams that are still open
    good: int  # ended with a status below 500
    errors: int  # ended with a status 5xx

    def since(self, before: "Reading") -> Counts:
        """Return the results since an earlier reading. The proxy has no counter for clients that gave up."""
        ended, started, good, errors = (max(0, now - then) for now, then in zip(self, before, strict=True))
        return Counts(max(good, started - errors), errors, max(0, ended - good - errors))


class Silence(msgspec.Struct, frozen=True):
    """A time in which requests to a replica have failed, and none got a good answer. Times are Unix seconds."""

    since: float
    last_at: float  # of the last failure, also of an own request
    total: Counts = Counts()
    lone_failures: int = 0  # failures while another replica had almost none
    own_failures: int = 0  # own requests in a row that only this replica has failed
    asked_at: float = 0.0
    is_excused: bool = False  # the replica has answered an own request, and no request has failed since


class ReplicaResults(msgspec.Struct, frozen=True):
    """What the requests of this node got from one replica."""

    recent: tuple[tuple[float, Counts], ...] = ()  # the samples of the last minute, with their times
    silence: Silence | None = None

    @property
    def total(self) -> Counts:
        """The sums of `recent`."""
        return Counts(*map(sum, zip(*(counts for _, counts in self.recent), strict=True)))


Replicas = Mapping[AllocationId, ReplicaResults]  # of one service, which run the same version


def add_samples(
    replicas: Replicas, samples: Mapping[AllocationId, Counts], now: float, after_s: float
) -> dict[AllocationId, ReplicaResults]:
    """Return the results of the replicas in `samples`, after their new requests. `after_s`: the length of a hang."""
    updated = {}
    for key, counts in samples.items():
        before = replicas.get(key, ReplicaResults())
        recent = tuple(sample for sample in before.recent if sample[0] > now - after_s)
        updated[key] = replace(before, recent=(*recent, (now, counts)) if any(counts) else recent)
    for key, counts in samples.items():
        silence = updated[key].silence
        if counts.answered or (silence is not None and now - silence.last_at > SHORT_SILENCE_S):
            updated[key] = replace(updated[key], silence=None)
        elif silence is not None or counts.failed:
            witness = find_witness(updated, key)
            other = updated[witness].total if witness is not None else None
            updated[key] = replace(updated[key], silence=_continue(silence or Silence(now, now), counts, other, now))
    return updated


def find_witness(replicas: Replicas, suspect: AllocationId) -> AllocationId | None:
    """Return the other replica that does best; None: all fail most requests, as in an overload or without a
    database."""
    totals = {key: results.total for key, results in replicas.items() if key != suspect}
    working = (key for key, total in totals.items() if total.failed <= max(total.answered, FEW_FAILURES))
    return max(working, key=lambda key: totals[key].answered - totals[key].failed, default=None)


def must_ask(silence: Silence, now: float, after_s: float) -> bool:
    """Return whether own requests to the replica and its witness are due."""
    return not silence.is_excused and now >= max(silence.since, silence.asked_at) + ASK_SHARE * after_s


def add_own_results(silence: Silence, now: float, *, has_answered: bool, has_witness_answered: bool) -> Silence:
    """Return the silence after an own request to the replica and to its witness."""
    if has_witness_answered and not has_answered:
        return replace(silence, asked_at=now, last_at=now, own_failures=silence.own_failures + 1)
    return replace(silence, asked_at=now, own_failures=0, is_excused=has_answered)


def is_hung(silence: Silence, after_s: float, *, has_affinity: bool) -> bool:
    """Return whether the silence proves a hang. `has_affinity`: each client stays with one replica."""
    is_alone = silence.lone_failures >= LEAST_LONE_FAILURES and not has_affinity
    return silence.last_at - silence.since >= after_s and (is_alone or silence.own_failures >= LEAST_OWN_FAILURES)


def _continue(silence: Silence, counts: Counts, witness: Counts | None, now: float) -> Silence:
    """Return the silence after a sample without a good answer. `witness`: the recent results of that replica."""
    if counts.failed:
        silence = replace(silence, last_at=now, total=silence.total.plus(counts), is_excused=False)
    if witness is None:
        return replace(silence, lone_failures=0, own_failures=0)
    is_alone = witness.answered >= max(LEAST_ANSWERS, ANSWERS_PER_FAILURE * witness.failed)
    return replace(silence, lone_failures=silence.lone_failures + counts.failed) if is_alone else silence
