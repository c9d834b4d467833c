"""Counts requests by path, in bounded memory. Pure.

A path's name has only the method, lower-case letters, digits and `/*_.-`, whatever a visitor has sent.
"""

import heapq
import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from http import HTTPStatus
from operator import attrgetter
from typing import TypeAlias

import msgspec

from zlayer.node.history.latency_core import Latency, add_latencies, bucket_of, quantile_us, thin_out

OTHER = "(other)"
NOT_FOUND = "(not found)"
MAX_PATHS = 500  # of a service, in memory
LEADERS_IN_MEMORY = 50  # by each measure
LEADERS_STORED = 8
SEGMENTS = 4
_STORED_CUTS = (0.5, 0.8, 0.92, 0.98)  # the 95th percentile is in the middle of a band
_is_word = re.compile(rb"[a-z_.-]{0,24}|v\d\d?").fullmatch
_MEASURES = tuple(map(attrgetter, ("requests", "errors", "total_us", "denied", "limited")))


class PathSums(msgspec.Struct, array_like=True, gc=False):
    """The requests for one path. New fields belong at the end."""

    requests: int = 0
    errors: int = 0
    total_us: int = 0
    sampled: int = 0  # how many of the requests were read
    max_us: int = 0
    latency: Latency = {}
    failed_revisions: tuple[int, ...] = ()
    denied: int = 0
    limited: int = 0
    first_errors: dict[int, float] = {}  # as in `PathHistory`

    def count(self, status: int, weight: int, took_us: int | None, *, is_error: bool, revision: int) -> None:
        """Add a request that stands for `weight` requests. `revision` 0: no replica got it."""
        self.requests += weight
        self.sampled += 1
        if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            self.denied += weight
        elif status == HTTPStatus.TOO_MANY_REQUESTS:
            self.limited += weight
        elif is_error:
            self.errors += weight
            if revision and revision not in self.failed_revisions:
                self.failed_revisions += (revision,)
        if took_us is not None:
            bucket = bucket_of(took_us)
            self.latency[bucket] = self.latency.get(bucket, 0) + weight
            self.total_us += took_us * weight
            self.max_us = max(self.max_us, took_us)

    def quantile_us(self, quantile: float) -> int | None:
        """Return a quantile of the latency; None: no request was timed."""
        value_us = quantile_us(self.latency, quantile)
        return None if value_us is None else min(self.max_us, round(value_us))


Paths: TypeAlias = dict[str, PathSums]


def name_path(method: str, target: bytes, *, is_cut: bool) -> str:
    """Return the name under which a request is counted. `is_cut`: `target` is only the start of the real one."""
    path, has_query, _ = target.partition(b"?")
    if is_cut and not has_query:
        path += b"*"
    if not path.startswith(b"/"):  # the absolute form, RFC 9112 §3.2.2
        path = b"/" + path.partition(b"//")[2].partition(b"/")[2]
    segments = [part if _is_word(part) else b"*" for part in path.split(b"/")[: SEGMENTS + 1]]
    return f"{method} {b'/'.join(segments).decode()}"


def add_paths(tables: Iterable[Mapping[str, PathSums]]) -> Paths:
    """Return the sums of several periods or nodes. They may share rows with `tables`."""
    return _regroup((item for table in tables for item in table.items()), str)


def keep_leaders(paths: Paths, count: int, least_sampled: int = 2) -> Paths:
    """Return the first `count` paths by each measure, with the same totals: the others join PARENT/*, and
    then OTHER. By default, a path that was requested once is not named."""
    leaders = _find_leaders(paths, count, least_sampled)
    paths = _regroup(paths.items(), lambda name: name if name in leaders else _parent_of(name))
    leaders = _find_leaders(paths, count, least_sampled)
    return _regroup(paths.items(), lambda name: name if name in leaders else OTHER)


def sum_paths(tables: Iterable[Mapping[str, PathSums]]) -> Paths:
    """Return the paths to store for a period."""
    leaders = keep_leaders(add_paths(tables), LEADERS_STORED).items()
    return {
        name: msgspec.structs.replace(row, latency=dict(thin_out(row.latency, _STORED_CUTS))) for name, row in leaders
    }


def _find_leaders(paths: Paths, count: int, least_sampled: int) -> set[str]:
    named = [(name, row) for name, row in paths.items() if row.sampled >= least_sampled or name == NOT_FOUND]
    ranks = (heapq.nlargest(count, [(measure(row), name) for name, row in named]) for measure in _MEASURES)
    return {name for rank in ranks for value, name in rank if value}


def _parent_of(name: str) -> str:
    return f"{name.rstrip('/').rpartition('/')[0]}/*" if "/" in name.rstrip("/") else name


def _regroup(rows: Iterable[tuple[str, PathSums]], rename: Callable[[str], str]) -> Paths:
    groups = defaultdict(list)
    for name, row in rows:
        groups[rename(name)].append(row)
    return {name: _add(group) if len(group) > 1 else group[0] for name, group in groups.items()}


def _add(rows: Sequence[PathSums]) -> PathSums:
    requests, errors, total_us, sampled, max_us, latencies, failed, denied, limited, firsts = zip(
        *map(msgspec.structs.astuple, rows), strict=True
    )
    latest_first = sorted((item for first_errors in firsts for item in first_errors.items()), reverse=True)
    return PathSums(
        requests=sum(requests),
        errors=sum(errors),
        total_us=sum(total_us),
        sampled=sum(sampled),
        max_us=max(max_us),
        latency=add_latencies(latencies),
        failed_revisions=tuple(sorted(set().union(*failed))),
        denied=sum(denied),
        limited=sum(limited),
        first_errors=dict(latest_first),  # keeps the earliest time of each revision
    )
