"""What a server asks each node about its history, and how it adds up the answers. Pure."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec

from zlayer.model.history import HistoryPoint, HistoryView, PathFigures, PathHistory, ServiceUsage
from zlayer.model.node import NodeRecord
from zlayer.node.history.paths_core import Paths, PathSums, add_paths, keep_leaders
from zlayer.node.history.sums_core import (
    ALL,
    DAY_S,
    HOUR_S,
    MINUTE_S,
    PATHS_KEPT_S,
    PERIOD_S,
    SUMS_KEPT_S,
    Sums,
    add_over_time,
    add_side_by_side,
    round_outwards,
)

MAX_POINTS = 600  # of 5 minutes; a longer range has hours
LEADERS_SHOWN = 15
Key = TypeVar("Key")
Value = TypeVar("Value")


class HistoryQuery(msgspec.Struct, frozen=True, kw_only=True):
    """A range of whole periods, of one service, one deployment or all."""

    since: int
    until: int
    every_s: int
    deployment: str = ""  # in lower case
    created_at: float = 0.0  # of the deployment: a deleted one with the same name had other readers
    service: str = ""
    path_ranges: tuple[tuple[int, int], ...] = ()
    has_all_usage: bool = False  # also the usage of other deployments
    has_machine: bool = False


class NodeHistory(msgspec.Struct, frozen=True, kw_only=True):
    """One node's answer. Keys are starts of periods, or series."""

    points: dict[int, Sums] = {}
    machine: dict[int, Sums] = {}
    current: dict[str, Sums] = {}
    current_s: float = 0.0  # the time that `current` covers
    usage: dict[str, Sums] = {}
    usage_s: float = 0.0  # the part of the range in which the node has recorded
    paths: tuple[dict[str, Paths], ...] = ()  # for each of `path_ranges`


def plan_query(since: float, until: float, now: float, *, has_paths: bool) -> HistoryQuery:
    """Return a query with the shortest periods that the nodes still have."""
    every_s = next((length for length in (MINUTE_S, PERIOD_S) if now - since <= SUMS_KEPT_S[length]), HOUR_S)
    if until - since > MAX_POINTS * PERIOD_S:
        every_s = HOUR_S
    shifts_s = () if not has_paths else (0, DAY_S) if until - since <= DAY_S else (0,)
    paths_every_s = PERIOD_S if now - since + max(shifts_s, default=0) <= PATHS_KEPT_S[PERIOD_S] else HOUR_S
    path_ranges = tuple(round_outwards(since - shift_s, until - shift_s, paths_every_s) for shift_s in shifts_s)
    first, last = round_outwards(since, until, every_s)
    return HistoryQuery(since=first, until=last, every_s=every_s, path_ranges=path_ranges)


def group_values(mappings: Iterable[Mapping[Key, Value]]) -> dict[Key, list[Value]]:
    """Return all values of each key."""
    groups = defaultdict(list)
    for mapping in mappings:
        for key, value in mapping.items():
            groups[key].append(value)
    return groups


def add_by_key(mappings: Iterable[Mapping[Key, Sums]]) -> dict[Key, Sums]:
    """Return the sums of several services or nodes for each key."""
    return {key: add_side_by_side(rows) for key, rows in group_values(mappings).items()}


def add_answers(query: HistoryQuery, by_node: Sequence[tuple[NodeRecord, NodeHistory]], now: float) -> HistoryView:
    """Return the history of these nodes together."""
    answers = [answer for _, answer in by_node]
    points = sorted(add_by_key(answer.points for answer in answers).items())
    machine = sorted(add_by_key(answer.machine for answer in answers).items())
    current = add_by_key(answer.current for answer in answers)
    current[ALL] = add_side_by_side(list(current.values()))
    current_s = max((answer.current_s for answer in answers), default=0.0)
    until = min(query.until, now)
    paths_since, paths_until = query.path_ranges[0] if query.path_ranges else (0, 0)
    usage = (_usage(series, node, answer) for node, answer in by_node for series in answer.usage)
    return HistoryView(
        since=query.since,
        until=until,
        every_s=query.every_s,
        total=_point(query.since, add_over_time([row for _, row in points]), until - points[0][0] if points else 0),
        points=tuple(_point(at, row, min(query.every_s, now - at)) for at, row in points),
        current={series: _point(now - current_s, row, current_s) for series, row in current.items()},
        machine=tuple(_point(at, row, row.counted_s) for at, row in machine),
        paths_since=paths_since,
        paths_until=min(paths_until, now),
        paths=tuple(sorted(_paths(answers), key=lambda path: (-path.errors, -path.total_us, path.path))),
        usage=tuple(sorted(usage, key=lambda used: (-used.cpu_millicores, -used.memory_bytes))),
    )


def _point(at: float, row: Sums, length_s: float) -> HistoryPoint:
    p50_us, p99_us = row.quantile_us(0.5) or row.p50_us, row.quantile_us(0.99) or row.p99_us
    return HistoryPoint(
        at=at,
        requests=row.requests,
        errors=row.errors,
        rate=round(row.requests / row.counted_s, 4) if row.counted_s else None,
        error_rate=round(row.errors / row.counted_s, 4) if row.counted_s else None,
        p50_us=None if p50_us is None else round(p50_us),
        p99_us=None if p99_us is None else round(p99_us),
        cpu_millicores=None if row.cpu_s is None or length_s < 1 else round(1000 * row.cpu_s / length_s),
        memory_bytes=row.memory_bytes,
        disk_bytes=row.disk_bytes,
    )


def _usage(series: str, node: NodeRecord, answer: NodeHistory) -> ServiceUsage:
    row = answer.usage[series]
    average = round(1000 * (row.cpu_s or 0.0) / max(MINUTE_S, answer.usage_s))
    return ServiceUsage(
        service=series,
        node=node.name,
        node_millicores=node.cpu_millicores,
        cpu_millicores=average,
        peak_millicores=max(average, row.peak_millicores),
        memory_bytes=row.memory_bytes or 0,
        oom_kills=row.oom_kills,
        **dict(zip(("cpu_pressure", "memory_pressure", "io_pressure"), row.pressure, strict=False)),
    )


def _paths(answers: Sequence[NodeHistory]) -> Iterator[PathHistory]:
    earlier = group_values(answer.paths[1] for answer in answers if len(answer.paths) > 1)
    for series, tables in group_values(answer.paths[0] for answer in answers if answer.paths).items():
        before = add_paths(earlier.get(series, ()))
        for path, row in keep_leaders(add_paths(tables), LEADERS_SHOWN).items():
            yield PathHistory(
                service=series,
                path=path,
                failed_revisions=row.failed_revisions,
                denied=row.denied,
                limited=row.limited,
                first_errors=dict(row.first_errors),
                day_before=_figures(before[path]) if path in before else None,
                **msgspec.structs.asdict(_figures(row)),
            )


def _figures(row: PathSums) -> PathFigures:
    return PathFigures(
        requests=row.requests,
        errors=row.errors,
        p95_us=row.quantile_us(0.95),
        total_us=row.total_us,
        is_estimate=row.sampled < row.requests,
    )
