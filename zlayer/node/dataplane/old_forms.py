"""The history in ring files, only for programs that were written for earlier releases. Nodes use `node.history`."""

import asyncio
import logging
import math
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.base.files import make_folder
from zlayer.base.series_file import HOUR_S, MINUTE_S, Merge, Row, mean, read_series, wait_for_minute, write_minute
from zlayer.model.edge.histogram import Histogram, add_counts
from zlayer.model.edge.proxy import ProxyTop, TrafficSeries
from zlayer.model.edge.service_traffic import Traffic, measure_traffic
from zlayer.node.dataplane.plane import DataPlane
from zlayer.node.dataplane.views import proxy_top

log = logging.getLogger(__name__)

ALL = ""  # the name for all services together
# Columns: requests/s, errors/s, median and 99th percentile of the latency, memory. A peak stays visible in a week.
_MERGES: tuple[Merge, ...] = (mean, mean, mean, max, max)


class TrafficHistory:
    """The history of all services on this node. Its methods block."""

    def __init__(self, folder: Path, clock: Clock) -> None:
        self._folder = folder
        self._clock = clock
        self._before: ProxyTop | None = None
        self._is_failing = False

    def add(self, minute: int, top: ProxyTop | None, memory: Mapping[str, int | None]) -> None:
        """Write the traffic since the last call. `top`: None while the data plane is not connected. `memory`: bytes of
        each DEPLOYMENT/SERVICE of the cluster, None without a container here; the files of other services are removed.
        On a full disk, new services get no history."""
        traffic_of = {_file_name(name): traffic for name, traffic in measure_traffic(self._before, top).items()}
        self._before = top
        memory_of = {_file_name(name): size_bytes for name, size_bytes in memory.items()}
        used = [size_bytes for size_bytes in memory.values() if size_bytes is not None]
        traffic_of_all = _sum_up(traffic_of.values())
        rows = {name: _row(traffic_of.get(name), size_bytes) for name, size_bytes in memory_of.items()}
        rows[_file_name(ALL)] = _row(traffic_of_all, sum(used) if used else None)
        failure: OSError | None = None
        try:
            for path in make_folder(self._folder).iterdir():
                if path.name not in rows:
                    path.unlink()
        except OSError as exc:
            failure = exc
        for name, row in rows.items():
            try:
                if not all(map(math.isnan, row)):
                    write_minute(self._folder / name, minute, row, _MERGES)
            except OSError as exc:
                failure = exc
        if failure is not None and not self._is_failing:
            log.warning("history not written", extra={"why": str(failure)})
        self._is_failing = failure is not None

    def read(self, service: str, since_s: float = HOUR_S) -> TrafficSeries:
        """Return the values of DEPLOYMENT/SERVICE, or of all services together (ALL), the oldest first."""
        if "\0" in service:
            return TrafficSeries(at=0.0, every_s=MINUTE_S)
        series = read_series(self._folder / _file_name(service), since_s, self._clock)
        rate, errors, p50, p99, memory = (
            tuple(None if row is None or math.isnan(row[column]) else round(row[column], 4) for row in series.rows)
            for column in range(len(_MERGES))
        )
        return TrafficSeries(
            at=series.at, every_s=series.every_s, rate=rate, errors=errors, p50=p50, p99=p99, memory_bytes=memory
        )


async def record_history(
    plane: DataPlane, clock: Clock, take_memory: Callable[[], Mapping[str, int | None] | None] = lambda: None
) -> None:
    """Wait for the end of the minute, and add it to the history. `take_memory` returns the argument of
    `TrafficHistory.add`; None while the cluster's services are not known."""
    minute = await wait_for_minute(clock)
    if plane.history is not None and (memory := take_memory()) is not None:
        top = await asyncio.to_thread(proxy_top, plane, clock) if plane.counters is not None else None
        await in_thread(plane.history.add, minute, top, memory)


def _file_name(service: str) -> str:
    deployment, _, name = service.partition("/")
    return f"{deployment.lower()}@{name.replace('/', '@')}"


def _row(traffic: Traffic | None, memory_bytes: int | None) -> Row:
    values: tuple[float | None, ...] = (None, None, None, None)
    if traffic is not None:
        values = (traffic.rate, traffic.errors, traffic.latency.quantile_us(0.5), traffic.latency.quantile_us(0.99))
    return [math.nan if value is None else value for value in (*values, memory_bytes)]


def _sum_up(traffic: Iterable[Traffic]) -> Traffic | None:
    entries = list(traffic)
    if not entries:
        return None
    counts: tuple[int, ...] = ()
    for entry in entries:
        counts = add_counts(counts, entry.latency.counts)
    latency = Histogram(counts, sum(entry.latency.sum_us for entry in entries), entries[0].latency.steps)
    return Traffic(sum(entry.rate for entry in entries), sum(entry.errors for entry in entries), latency)
