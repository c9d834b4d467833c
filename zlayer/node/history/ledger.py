"""A node's history: the present minute in memory, and the earlier ones in the file. Blocks; for one thread.

Each minute, one transaction stores the new sums together with the cursor up to which they count. A process that is
killed loses no request, since the next one reads the proxy's counters from that cursor on.
"""

import contextlib
import logging
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path

import msgspec

from zlayer.base.series_file import WEEK_S
from zlayer.errors import HostError
from zlayer.model.edge.results import FailingPath, TurnedAway
from zlayer.model.edge.routing import Listener
from zlayer.model.orders import DeploymentVersion
from zlayer.node.history.breaks_core import MAX_TRIALS, Trial, Trials, keep_frequent
from zlayer.node.history.file import HistoryFile, open_history
from zlayer.node.history.paths_core import (
    LEADERS_IN_MEMORY,
    MAX_PATHS,
    OTHER,
    Paths,
    PathSums,
    add_paths,
    keep_leaders,
    sum_paths,
)
from zlayer.node.history.queries_core import HistoryQuery, NodeHistory, add_by_key, group_values
from zlayer.node.history.ring_files import import_ring, ring_path, written_at
from zlayer.node.history.sampler import Cursor, Reading
from zlayer.node.history.sums_core import (
    ALL,
    HOUR_S,
    MACHINE,
    MINUTE_S,
    PERIOD_S,
    Sums,
    add_over_time,
    add_side_by_side,
    cover,
    start_of,
    sum_minute,
    sum_period,
)
from zlayer.node.history.visitors_core import Audience

log = logging.getLogger(__name__)

CURRENT_S = 10.0
REPORTED_PATHS = 5  # of a service


class _State(msgspec.Struct):
    """What is stored beside the rows."""

    cursor: Cursor | None = None
    owners: dict[str, float] = {}  # by series: when its deployment was created; 0: not known
    removed: set[str] = set()  # series whose stored rows belong to a former owner
    trials: dict[str, Trials] = {}
    imported: dict[str, float] = {}  # by series: when its ring file was last written


class Ledger:
    """Times are those of the wall clock. Only reading raises HostError; a failed write loses its minute."""

    def __init__(self, folder: Path) -> None:
        self._folder = folder
        self._state = _State()
        with contextlib.suppress(HostError), open_history(folder) as file:
            self._state = file.read_state(_State) or _State()
        self._versions: Mapping[str, DeploymentVersion] = {}
        self._minute = 0  # its start
        self._samples: dict[str, list[Sums]] = defaultdict(list)  # of that minute, not yet stored
        self._paths: dict[str, Paths] = {}  # of its 5 minutes
        self._earlier_paths: dict[str, Paths] = {}  # what the file had for those 5 minutes before
        self._recent: deque[tuple[float, Mapping[str, Sums]]] = deque()  # the last samples with their lengths
        self._is_failing = False
        self._audience = Audience(self._has_worked)

    @property
    def cursor(self) -> Cursor | None:
        """How far the proxy's counters are included; None: they were never read."""
        return self._state.cursor

    def set_services(self, versions: Mapping[str, DeploymentVersion]) -> None:
        """Set the cluster's services by series, and forget all others."""
        state, self._versions = self._state, versions
        owners = {series: version.created_at or state.owners.get(series, 0.0) for series, version in versions.items()}
        gone = {series for series, at in state.owners.items() if series not in owners or at not in (0, owners[series])}
        state.owners = owners
        state.removed |= gone
        for series in gone:
            for by_series in (self._samples, self._paths, self._earlier_paths, state.trials, state.imported):
                by_series.pop(series, None)
            with contextlib.suppress(OSError):
                ring_path(self._folder, series).unlink()
        self._audience.set_revisions({series: version.revision for series, version in versions.items()}, gone)
        if gone:
            self._recent.clear()

    def import_rings(self, now: float) -> Iterator[None]:
        """Import the ring files that have changed, and delete outdated ones. Yields after each import."""
        rings = {ring_path(self._folder, series): series for series in (MACHINE, ALL, *self._versions)}
        for path in (ring_path(self._folder, MACHINE), *self._folder.glob("services/*")):
            at, series = written_at(path), rings.get(path)
            with contextlib.suppress(HostError, OSError):
                if series is None or at < now - WEEK_S:
                    path.unlink()
                elif at != self._state.imported.get(series):
                    with open_history(self._folder) as file:
                        import_ring(path, series, file, now)
                    self._state.imported[series] = at
            yield

    def add(self, at: float, length_s: float, sums: Iterable[tuple[str, Sums]], reading: Reading | None) -> None:
        """Add a sample of `length_s` seconds. `sums`: the usage of each container, and of the machine."""
        if (minute := start_of(at, MINUTE_S)) != self._minute:
            self.store()
            if start_of(minute, PERIOD_S) != start_of(self._minute, PERIOD_S):
                self._paths, self._earlier_paths = {}, {}
            self._minute = minute
        parts = (*sums, *(reading.sums if reading is not None else ()))
        sample = add_by_key({series: row} for series, row in parts if series in self._versions)
        self._recent.append((length_s, sample))
        while sum(length_s for length_s, _ in self._recent) - self._recent[0][0] >= CURRENT_S - 1:
            self._recent.popleft()
        totals = [(ALL, add_side_by_side(list(sample.values())))] if sample else []
        for series, row in (*sample.items(), *totals, *(part for part in parts if part[0] == MACHINE)):
            self._samples[series].append(row)
        if reading is not None:
            self._state.cursor = reading.cursor
            self._count_paths(reading, at)
            self._audience.add(reading.visits, reading.unrouted, at)

    def set_listeners(self, listeners: Sequence[Listener], at: float) -> None:
        """Set what the proxy serves."""
        self._audience.set_listeners(listeners, at)

    def turned_away(self, at: float) -> Iterator[TurnedAway]:
        """Yield the visitors who get nothing from a service, although it has no errors."""
        return self._audience.report(at)

    def _has_worked(self, series: str, path: str) -> bool:
        trial = self._state.trials.get(series, {}).get(path)
        return trial is not None and bool(trial.answered_in or trial.worked_in)

    def _count_paths(self, reading: Reading, at: float) -> None:
        trials = self._state.trials
        # The order within a sample is unknown, so good answers prove a revision only if no error came with them
        failed = {visit[:2] for visit in reading.visits if visit.is_evidence and visit.is_error}
        for visit in reading.visits:
            if visit.series not in self._versions:
                continue
            row = self._row_of(visit.series, visit.path)
            row.count(visit.status, visit.weight, visit.took_us, is_error=visit.is_error, revision=visit.revision)
            if visit.is_evidence:
                trial = trials.setdefault(visit.series, {}).setdefault(visit.path, Trial())
                current, is_clean = self._versions[visit.series].revision, visit[:2] not in failed
                trial.count(visit.status, visit.weight, visit.revision, current, is_clean=is_clean, at=at)
                if visit.is_error and trial.is_failing and trial.first_error_at and trial.revision == visit.revision:
                    row.first_errors[trial.revision] = trial.first_error_at
        for series, count, is_error in reading.unread:
            if series in self._versions:
                other = self._row_of(series, OTHER)
                other.requests += count
                other.errors += count * is_error
        for series, paths in self._paths.items():
            if len(paths) > MAX_PATHS:
                self._paths[series] = keep_leaders(paths, LEADERS_IN_MEMORY, least_sampled=1)
            if len(trials.get(series, ())) > MAX_TRIALS:
                trials[series] = keep_frequent(trials[series])

    def _row_of(self, series: str, path: str) -> PathSums:
        paths = self._paths.setdefault(series, {})
        return paths.get(path) or paths.setdefault(path, PathSums())

    def failing_paths(self) -> Iterator[FailingPath]:
        """Yield the worst paths of each service's newest revisions. The server decides with the counts of all nodes."""
        for series, trials in self._state.trials.items():
            failing = [(path, trial) for path, trial in trials.items() if trial.is_failing]
            failing.sort(key=lambda item: (not item[1].worked_in, -item[1].revision, -item[1].errors))
            for path, trial in failing[:REPORTED_PATHS]:
                yield FailingPath(
                    series,
                    path,
                    trial.revision,
                    trial.worked_in,
                    trial.requests,
                    trial.errors,
                    trial.failed_at,
                    trial.failed_before,
                )

    def stopped_paths(self) -> Iterator[FailingPath]:
        """Yield the paths of each service that have most recently stopped working, with whichever revision."""
        for series, trials in self._state.trials.items():
            stopped = [(path, trial) for path, trial in trials.items() if trial.has_stopped_working]
            stopped.sort(key=lambda item: (-item[1].failed_at, -item[1].failed_in_row))
            for path, trial in stopped[:REPORTED_PATHS]:
                yield FailingPath(series, path, trial.revision, 0, 0, 0, trial.failed_at, 0, trial.failed_in_row)

    def store(self) -> None:
        """Write the samples that are only in memory."""
        samples, self._samples = self._samples, defaultdict(list)
        if not samples:
            return
        try:
            try:
                self._write(samples)
            except HostError:  # a damaged file is gone now
                self._write(samples)
            self._is_failing = False
        except HostError as exc:
            if not self._is_failing:
                log.warning("history not written", extra={"why": exc.why})
            self._is_failing = True

    def _write(self, samples: Mapping[str, Sequence[Sums]]) -> None:
        self._remove_former_rows()
        with open_history(self._folder) as file:
            file.make_room()
            for series in (MACHINE, ALL, *self._versions):
                file.expire(series, self._minute)
            for series, rows in samples.items():
                self._store_series(file, series, rows)
            named = {
                series: {path: trial for path, trial in trials.items() if trial.sampled > 1}
                for series, trials in self._state.trials.items()
            }
            file.write_state(msgspec.structs.replace(self._state, trials=named))

    def _remove_former_rows(self) -> None:
        for series in sorted(self._state.removed):
            with open_history(self._folder) as file:
                file.remove(series)
            self._state.removed.remove(series)

    def _store_series(self, file: HistoryFile, series: str, samples: Sequence[Sums]) -> None:
        minute, period, hour = (start_of(self._minute, every_s) for every_s in (MINUTE_S, PERIOD_S, HOUR_S))
        before = file.sums.read(series, MINUTE_S, minute, minute + 1).values()
        file.sums.write(series, MINUTE_S, {minute: sum_minute([*before, *samples])})
        for part_s, every_s, start in ((MINUTE_S, PERIOD_S, period), (PERIOD_S, HOUR_S, hour)):
            parts = file.sums.read(series, part_s, start, start + every_s).values()
            file.sums.write(series, every_s, {start: sum_period(parts)})
        if series in self._paths:
            file.paths.write(series, PERIOD_S, {period: self._present_paths(file, series)})
            tables = file.paths.read(series, PERIOD_S, hour, hour + HOUR_S).values()
            file.paths.write(series, HOUR_S, {hour: sum_paths(tables)})

    def _present_paths(self, file: HistoryFile, series: str) -> Paths:
        """Return the paths of the present 5 minutes, as they are stored."""
        if series not in self._earlier_paths:
            period = start_of(self._minute, PERIOD_S)
            self._earlier_paths[series] = file.paths.read(series, PERIOD_S, period, period + 1).get(period, {})
        return sum_paths((self._earlier_paths[series], self._paths.get(series, {})))

    def read_stored(self, series: str, every_s: int, since: int, until: int) -> dict[int, Sums]:
        """Return the rows of a series in the file."""
        self._remove_former_rows()
        with open_history(self._folder) as file:
            return file.sums.read(series, every_s, since, until)

    def read(self, query: HistoryQuery) -> NodeHistory:
        """Answer a query from file and memory."""
        owners, prefix = self._state.owners, f"{query.deployment}/"
        own = [series for series, at in owners.items() if series.startswith(prefix) and at in (0, query.created_at)]
        chosen = [series for series in own if query.service in ("", series.removeprefix(prefix))]
        recent = group_values(sample for _, sample in self._recent)
        span = (query.every_s, query.since, query.until)
        self._remove_former_rows()
        with open_history(self._folder) as file:
            usage = {series: self._total(file, series, query) for series in (owners if query.has_all_usage else own)}
            return NodeHistory(
                points=add_by_key(
                    self._sums(file, series, *span) for series in (chosen if query.deployment else [ALL])
                ),
                machine=self._sums(file, MACHINE, *span) if query.has_machine else {},
                current={
                    series: add_over_time(rows)
                    for series, rows in recent.items()
                    if not query.deployment or series in chosen
                },
                current_s=sum(length_s for length_s, _ in self._recent),
                usage={series: row for series, row in usage.items() if row.memory_bytes is not None or row.oom_kills},
                usage_s=self._total(file, MACHINE, query).counted_s if usage else 0.0,
                paths=tuple(
                    {series: add_paths(self._path_tables(file, series, *limits)) for series in chosen}
                    for limits in query.path_ranges
                ),
            )

    def _sums(self, file: HistoryFile, series: str, every_s: int, since: int, until: int) -> dict[int, Sums]:
        rows = file.sums.read(series, every_s, since, until)
        if series in self._samples and since <= (at := start_of(self._minute, every_s)) < until:
            rows[at] = add_over_time([rows.get(at, Sums()), sum_minute(self._samples[series])])
        return rows

    def _total(self, file: HistoryFile, series: str, query: HistoryQuery) -> Sums:
        spans = cover(query.since, query.until, (MINUTE_S, PERIOD_S, HOUR_S))
        rows = (row for span in spans for row in self._sums(file, series, *span).values())
        return add_over_time([msgspec.structs.replace(row, latency={}) for row in rows])

    def _path_tables(self, file: HistoryFile, series: str, since: int, until: int) -> Iterator[Paths]:
        period, ranges = start_of(self._minute, PERIOD_S), [(since, until)]
        if since <= period < until:
            yield self._present_paths(file, series)
            ranges = [(since, period), (period + PERIOD_S, until)]
        for span in (span for limits in ranges for span in cover(*limits, (PERIOD_S, HOUR_S))):
            yield from file.paths.read(series, *span).values()
