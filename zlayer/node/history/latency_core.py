"""Sparse histograms of latency, with the proxy's buckets. Unlike percentiles, they can be added. Pure."""

from bisect import bisect_left
from collections.abc import Iterable, Mapping, Sequence
from itertools import accumulate, pairwise
from typing import TypeAlias

from zlayer.model.edge.histogram import edge_us

STEPS = 8  # buckets for each power of two
Latency: TypeAlias = dict[int, int]  # counts above 0, by bucket


def bucket_of(took_us: int) -> int:
    """Return the bucket of a duration, like zl_latency_bucket."""
    shift = max(0, took_us.bit_length() - STEPS.bit_length())
    return shift * STEPS + (took_us >> shift)


def add_latencies(latencies: Iterable[Mapping[int, int]]) -> Latency:
    """Return the sum of histograms."""
    total: Latency = {}
    for latency in latencies:
        for bucket, count in latency.items():
            total[bucket] = total.get(bucket, 0) + count
    return total


def quantile_us(latency: Latency, quantile: float) -> float | None:
    """Return a quantile, interpolated within its bucket; None: the histogram is empty."""
    rank = quantile * sum(latency.values())
    for bucket, count in sorted(latency.items()):
        if count >= rank:
            low_us = edge_us(bucket, STEPS)
            return low_us + (edge_us(bucket + 1, STEPS) - low_us) * rank / count
        rank -= count
    return None


def thin_out(latency: Latency, cuts: Sequence[float]) -> Latency:
    """Return a smaller histogram: the requests between two quantiles of `cuts` move to the bucket of their median."""
    if len(latency) <= len(cuts) + 1:
        return latency
    buckets = sorted(latency)
    below = list(accumulate(map(latency.__getitem__, buckets)))
    bands = pairwise(sorted({round(cut * below[-1]) for cut in (0, *cuts, 1)}))
    return add_latencies({buckets[bisect_left(below, (low + high) / 2)]: high - low} for low, high in bands)
