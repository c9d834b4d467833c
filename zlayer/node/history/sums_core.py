"""The sums of a series in a period, and how they add up over time and across nodes. Pure.

A series is DEPLOYMENT/SERVICE in lower case, ALL or MACHINE. The records are stored and sent as arrays, so new fields
belong at their end.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import zip_longest

import msgspec

from zlayer.node.history.latency_core import Latency, add_latencies, quantile_us, thin_out

ALL = ""  # all services together
MACHINE = "@"  # all programs of the machine
MINUTE_S, PERIOD_S, HOUR_S, DAY_S = 60, 300, 3600, 86400
# By the length of a row's period: how long such rows answer queries
SUMS_KEPT_S = {MINUTE_S: HOUR_S + MINUTE_S, PERIOD_S: 7 * DAY_S, HOUR_S: 30 * DAY_S}
PATHS_KEPT_S = {PERIOD_S: 2 * DAY_S, HOUR_S: 30 * DAY_S}
# The median and the 99th percentile are each in the middle of a band
_STORED_CUTS = (0.2, 0.35, 0.45, 0.55, 0.65, 0.8, 0.9, 0.95, 0.975, 0.987, 0.993, 0.998)


class Sums(msgspec.Struct, frozen=True, kw_only=True, array_like=True, gc=False):
    """What a series had in a period. None: not measured."""

    counted_s: float = 0.0  # how long requests were counted; of MACHINE: its CPU time
    requests: int = 0
    errors: int = 0
    latency: Latency = {}
    cpu_s: float | None = None
    peak_millicores: int = 0  # of the busiest minute
    memory_bytes: int | None = None  # the peak
    pressure: tuple[int, ...] = ()  # the peaks for CPU, memory and I/O, in percent
    disk_bytes: int | None = None  # the peak
    disk_total_bytes: int = 0
    revision: int = 0  # the newest one that ran
    note: str = ""
    # The mean of the minutes' medians, and the highest of their 99th percentiles. Imported rows have no histogram.
    p50_us: float | None = None
    p99_us: float | None = None
    oom_kills: int = 0

    def quantile_us(self, quantile: float) -> float | None:
        """Return a quantile of the histogram; None: no request was timed."""
        return quantile_us(self.latency, quantile)


def add_over_time(rows: Sequence[Sums]) -> Sums:
    """Return the sums of consecutive periods, the oldest first."""
    return _add(rows, durations=sum, peaks=max)


def add_side_by_side(rows: Sequence[Sums]) -> Sums:
    """Return the sums of several services or nodes in one period."""
    return _add(rows, durations=max, peaks=sum)


def _add(
    rows: Sequence[Sums], durations: Callable[[Iterable[float]], float], peaks: Callable[[Iterable[int]], int]
) -> Sums:
    if len(rows) <= 1:
        return rows[0] if rows else Sums()
    cpu = [row.cpu_s for row in rows if row.cpu_s is not None]
    memory = [row.memory_bytes for row in rows if row.memory_bytes is not None]
    medians = [row.p50_us for row in rows if row.p50_us is not None]
    newest = max(rows, key=lambda row: row.revision)
    return Sums(
        counted_s=durations(row.counted_s for row in rows),
        requests=sum(row.requests for row in rows),
        errors=sum(row.errors for row in rows),
        latency=add_latencies(row.latency for row in rows),
        cpu_s=sum(cpu) if cpu else None,
        peak_millicores=peaks(row.peak_millicores for row in rows),
        memory_bytes=peaks(memory) if memory else None,
        pressure=tuple(map(max, zip_longest(*(row.pressure for row in rows), fillvalue=0))),
        disk_bytes=max((row.disk_bytes for row in rows if row.disk_bytes is not None), default=None),
        disk_total_bytes=rows[-1].disk_total_bytes,
        revision=newest.revision,
        note=newest.note,
        p50_us=sum(medians) / len(medians) if medians else None,
        p99_us=max((row.p99_us for row in rows if row.p99_us is not None), default=None),
        oom_kills=sum(row.oom_kills for row in rows),
    )


def sum_minute(samples: Sequence[Sums]) -> Sums:
    """Return the sums of a minute, with the values from which longer periods take their peaks."""
    row = add_over_time(samples)
    return msgspec.structs.replace(
        row,
        peak_millicores=round((row.cpu_s or 0.0) * 1000 / MINUTE_S),
        p50_us=row.quantile_us(0.5),
        p99_us=row.quantile_us(0.99),
    )


def sum_period(rows: Iterable[Sums]) -> Sums:
    """Return the row to store for 5 minutes or an hour."""
    row = add_over_time(list(rows))
    return msgspec.structs.replace(row, latency=thin_out(row.latency, _STORED_CUTS))


def start_of(at: float, every_s: int) -> int:
    """Return the start of the period that contains a time."""
    return int(at // every_s) * every_s


def round_outwards(since: float, until: float, every_s: int) -> tuple[int, int]:
    """Return the shortest range of whole periods that contains a range."""
    return start_of(since, every_s), math.ceil(until / every_s) * every_s


def cover(since: int, until: int, lengths: Sequence[int]) -> Iterator[tuple[int, int, int]]:
    """Split a range into the fewest periods, and yield length, start and end of each run of them. `lengths`: ascending;
    the range consists of whole periods of the first."""
    *shorter, every_s = lengths
    first, last = math.ceil(since / every_s) * every_s, start_of(until, every_s)
    if not shorter:
        yield every_s, since, until
    elif first >= last:
        yield from cover(since, until, shorter)
    else:
        yield from cover(since, first, shorter)
        yield every_s, first, last
        yield from cover(last, until, shorter)
