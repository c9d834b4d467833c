"""What happened to a load, and the figures that follow from that. Real runs and models are judged alike. Pure."""

import itertools
from collections.abc import Sequence

import msgspec

from benchmarks.scaling.loads import THREADS, Load, Request


class Count(msgspec.Struct, frozen=True):
    """The replicas of the service from a moment on."""

    at: float
    wanted: int
    serving: int


class Outcome(msgspec.Struct, frozen=True, kw_only=True):
    """The figures of one run."""

    short_s: float  # the longest time in which the serving replicas could answer fewer requests than arrived
    above_capacity: float  # requests that arrived beyond what the serving replicas could answer
    failed: int  # requests without status 200 within their client's patience
    answered_share: float  # of the judged requests
    changes: int  # of the desired number of replicas
    replica_s: float  # the desired number of replicas, summed over time
    most_replicas: int


def judge(load: Load, counts: Sequence[Count], requests: Sequence[Request], answered: Sequence[bool]) -> Outcome:
    """Return the figures. `counts`: several per second, from the start of the load to its end."""
    short_s = longest_s = above_capacity = replica_s = 0.0
    phases = load.phases_at([count.at for count in counts])
    for (count, following), phase in zip(itertools.pairwise(counts), phases, strict=False):
        length_s = following.at - count.at
        missing_rps = phase.rps - count.serving * THREADS / phase.work_s
        short_s = short_s + length_s if missing_rps > 0 else 0.0
        longest_s = max(longest_s, short_s)
        above_capacity += max(0.0, missing_rps) * length_s
        replica_s += count.wanted * length_s
    judged = [is_answered for request, is_answered in zip(requests, answered, strict=True) if request.is_judged]
    return Outcome(
        short_s=longest_s,
        above_capacity=above_capacity,
        failed=len(answered) - sum(answered),
        answered_share=sum(judged) / max(1, len(judged)),
        changes=sum(before.wanted != after.wanted for before, after in itertools.pairwise(counts)),
        replica_s=replica_s,
        most_replicas=max(count.wanted for count in counts),
    )
