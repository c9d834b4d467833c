"""Imports the week that releases up to 0.4.0 have stored in ring files. The files stay until they are outdated, for a
rollback of zlayer."""

import contextlib
import math
from itertools import groupby
from pathlib import Path

from zlayer.base.clock import ManualClock
from zlayer.base.series_file import WEEK_S, Row, read_series
from zlayer.node.history.file import HistoryFile
from zlayer.node.history.sums_core import HOUR_S, MACHINE, MINUTE_S, PERIOD_S, Sums, add_over_time, start_of

_PART_BYTES = 1 << 24  # the disk's size has two columns, since a value has only 24 significant bits


def ring_path(folder: Path, series: str) -> Path:
    """Return the ring file of a series."""
    return folder / "machine" if series == MACHINE else folder / "services" / (series.replace("/", "@") or "@")


def written_at(path: Path) -> float:
    """Return when a file was last written; 0: it does not exist."""
    with contextlib.suppress(OSError):
        return path.stat().st_mtime
    return 0.0


def import_ring(path: Path, series: str, file: HistoryFile, now: float) -> None:
    """Add the rows of periods that `file` lacks."""
    convert = _machine_sums if series == MACHINE else _service_sums
    for since_s, every_s in ((HOUR_S, MINUTE_S), (WEEK_S, PERIOD_S)):
        ring = read_series(path, since_s, ManualClock(now))
        starts = range(int(ring.at), 0, -every_s)
        rows = {at: row for at, row in zip(starts, reversed(ring.rows), strict=False) if row and _is_sound(row)}
        present = file.sums.read(series, every_s, 0, int(now))
        new = {at: convert(rows[at], every_s) for at in sorted(rows.keys() - present.keys())}
        file.sums.write(series, every_s, new)
    changed = {start_of(at, HOUR_S) for at in new}
    hours = groupby(sorted((present | new).items()), lambda item: start_of(item[0], HOUR_S))
    file.sums.write(series, HOUR_S, {at: add_over_time([row for _, row in own]) for at, own in hours if at in changed})


def _is_sound(row: Row) -> bool:
    return all(math.isnan(value) or 0 <= value < 2**50 for value in row)


def _service_sums(row: Row, every_s: int) -> Sums:
    rate, errors, p50_us, p99_us, memory = (None if math.isnan(value) else value for value in row)
    return Sums(
        counted_s=0 if rate is None else every_s,
        requests=round((rate or 0) * every_s),
        errors=round((errors or 0) * every_s),
        memory_bytes=None if memory is None else int(memory),
        p50_us=p50_us,
        p99_us=p99_us,
    )


def _machine_sums(row: Row, every_s: int) -> Sums:
    memory_bytes, disk_bytes, parts, rest_bytes = (0 if math.isnan(value) else int(value) for value in row[1:])
    return Sums(
        counted_s=0 if math.isnan(row[0]) else every_s,
        cpu_s=None if math.isnan(row[0]) else row[0] / 1000 * every_s,
        memory_bytes=memory_bytes,
        disk_bytes=disk_bytes,
        disk_total_bytes=min(2**62, parts * _PART_BYTES + rest_bytes),
    )
