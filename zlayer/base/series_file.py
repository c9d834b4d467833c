"""A file of fixed size with five numbers for each minute of the last hour, and for each 5 minutes of the last week.

Each of the two parts is a ring, in which a row begins with the number of its period since 1970: rows of an earlier turn
of the ring count as missing. The space is allocated when the file is created, so a full disk does not stop the writes.
Nothing is synced, and nothing stays in memory. All functions block. Nodes only import such files (node/history).
"""

import contextlib
import math
import os
import struct
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TypeAlias

import msgspec

from zlayer.base.clock import Clock, wall_step_s

MINUTE_S = 60
HOUR_S = 3600
WEEK_S = 7 * 86400
_ROW = struct.Struct("<I5f")

Row: TypeAlias = Sequence[float]  # five numbers; NaN: not measured
Merge: TypeAlias = Callable[[Sequence[float]], float]  # makes one value from those of up to 5 minutes


class _Ring(msgspec.Struct, frozen=True):
    every_s: int
    rows: int
    offset: int

    def place_of(self, period: int) -> int:
        return self.offset + period % self.rows * _ROW.size

    def row_of(self, data: bytes, period: int) -> Row | None:
        number, *values = _ROW.unpack_from(data, self.place_of(period))
        return values if number == period else None


_HOUR = _Ring(MINUTE_S, 60, 0)
_WEEK = _Ring(300, WEEK_S // 300, _HOUR.rows * _ROW.size)
FILE_BYTES = _WEEK.offset + _WEEK.rows * _ROW.size


class Series(msgspec.Struct, frozen=True):
    """Consecutive rows, the oldest first; None: not measured."""

    at: float  # start of the newest row's period, in Unix seconds; 0: there are no rows
    every_s: float
    rows: Sequence[Row | None] = ()


def mean(values: Sequence[float]) -> float:
    """Return the arithmetic mean, as a `Merge`."""
    return sum(values) / len(values)


def last_minute(clock: Clock) -> int:
    """Return the number since 1970 of the wall clock's last complete minute. A timer may fire up to a second early."""
    return int(clock.now() + wall_step_s(clock) + 1) // MINUTE_S - 1


async def wait_for_minute(clock: Clock) -> int:
    """Wait until the present minute of the wall clock ends, and return its number since 1970."""
    await clock.sleep(MINUTE_S + 1 - (clock.now() + wall_step_s(clock) + 1) % MINUTE_S)
    return last_minute(clock)


def write_minute(path: Path, minute: int, row: Row, merges: Sequence[Merge]) -> None:
    """Write the row of a minute, and update that of its 5 minutes, with a merge for each column. Raises OSError."""
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if os.fstat(descriptor).st_size < FILE_BYTES:
            os.posix_fallocate(descriptor, 0, FILE_BYTES)
        os.pwrite(descriptor, _ROW.pack(minute, *row), _HOUR.place_of(minute))
        hour, period = os.pread(descriptor, _WEEK.offset, 0), minute * MINUTE_S // _WEEK.every_s
        minutes = range(period * _WEEK.every_s // MINUTE_S, minute + 1)
        rows = filter(None, (_HOUR.row_of(hour, number) for number in minutes))
        columns = ([value for value in column if not math.isnan(value)] for column in zip(*rows, strict=True))
        merged = (merge(column) if column else math.nan for merge, column in zip(merges, columns, strict=True))
        os.pwrite(descriptor, _ROW.pack(period, *merged), _WEEK.place_of(period))
    finally:
        os.close(descriptor)


def read_series(path: Path, since_s: float, clock: Clock) -> Series:
    """Return the rows of the last `since_s` seconds, from the first to the last that was measured. Up to an hour, there
    is one for each minute. A missing or short file has no rows."""
    ring = _HOUR if since_s <= HOUR_S else _WEEK
    data = b""
    with contextlib.suppress(OSError):
        data = path.read_bytes()
    if len(data) < FILE_BYTES:
        return Series(0.0, ring.every_s)
    last = last_minute(clock) * MINUTE_S // ring.every_s
    periods = range(last - min(ring.rows, math.ceil(since_s / ring.every_s)) + 1, last + 1)
    rows = [ring.row_of(data, period) for period in periods]
    measured = [index for index, row in enumerate(rows) if row is not None]
    if not measured:
        return Series(0.0, ring.every_s)
    return Series(float(periods[measured[-1]] * ring.every_s), ring.every_s, rows[measured[0] : measured[-1] + 1])
