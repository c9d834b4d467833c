"""What the machine and the services used in each minute, for the charts of a week (base/series_file.py)."""

import contextlib
import logging
import math
from collections import Counter
from collections.abc import Collection
from operator import itemgetter
from pathlib import Path

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.base.files import make_folder
from zlayer.base.series_file import (
    HOUR_S,
    MINUTE_S,
    Merge,
    Row,
    last_minute,
    mean,
    read_series,
    wait_for_minute,
    write_minute,
)
from zlayer.model.allocation import Allocation
from zlayer.model.ids import AllocationId
from zlayer.model.machine import MachineHistory, MachineUsage
from zlayer.node.agent.machine_meter import MachineMeter

log = logging.getLogger(__name__)

# Columns: CPU, memory, used disk, and the disk's size in two parts, since a value has only 24 significant bits
_MERGES: tuple[Merge, ...] = (mean, max, max, itemgetter(-1), itemgetter(-1))
_PART_BYTES = 1 << 24


class MachineRecorder:
    """Writes the machine's CPU, memory and disk to a file."""

    def __init__(self, path: Path, meter: MachineMeter, clock: Clock) -> None:
        self._path = path
        self._meter = meter
        self._clock = clock
        self._has_started = False
        self.earlier_at: float | None = None  # when an earlier process last wrote, at most a minute before its end
        with contextlib.suppress(OSError):
            self.earlier_at = path.stat().st_mtime

    async def turn(self) -> None:
        """Wait for the end of the minute, and write its values. The first turn does not wait, so that a new node has
        a value at once."""
        minute = await wait_for_minute(self._clock) if self._has_started else last_minute(self._clock)
        is_known = not self._has_started and bool((await in_thread(self.read, MINUTE_S)).usage)
        self._has_started = True
        if (usage := self._meter.read_average()) is not None and not is_known:
            await in_thread(self.add, minute, usage)

    def add(self, minute: int, usage: MachineUsage) -> None:
        """Write the values of a minute. A disk that is too full to create the file is no error. Blocks."""
        cpu = math.nan if usage.cpu_millicores is None else usage.cpu_millicores
        row = (cpu, usage.memory_bytes, usage.disk_bytes, *divmod(usage.disk_total_bytes, _PART_BYTES))
        try:
            make_folder(self._path.parent)
            write_minute(self._path, minute, row, _MERGES)
        except OSError as exc:
            log.debug("history not written", extra={"why": str(exc)})

    def read(self, since_s: float = HOUR_S) -> MachineHistory:
        """Return the values of the last `since_s` seconds. Blocks."""
        series = read_series(self._path, since_s, self._clock)
        usage = tuple(None if row is None else _usage(row) for row in series.rows)
        return MachineHistory(at=series.at, every_s=series.every_s, usage=usage)


class MemoryPeaks:
    """The highest memory use of each container since the last `take`."""

    def __init__(self) -> None:
        self._peaks: dict[AllocationId, tuple[tuple[str, str], int]] = {}
        self.services: Collection[tuple[str, str]] | None = None  # deployment's key and service; None: not known yet

    def note(self, allocation: Allocation, memory_bytes: int) -> None:
        """Record one sample."""
        service, peak_bytes = self._peaks.get(allocation.id) or ((allocation.deployment.lower(), allocation.service), 0)
        self._peaks[allocation.id] = service, max(peak_bytes, memory_bytes)

    def take(self) -> dict[str, int | None] | None:
        """Return the sum for each DEPLOYMENT/SERVICE of the cluster, None for one without a container on this node.
        Return None before the first orders."""
        sums: Counter[tuple[str, str]] = Counter()
        for service, peak_bytes in self._peaks.values():
            sums[service] += peak_bytes
        self._peaks = {}
        if self.services is None:
            return None
        return {"/".join(service): sums.get(service) for service in self.services}


def _usage(row: Row) -> MachineUsage:
    cpu, memory_bytes, disk_bytes, parts, rest_bytes = row
    return MachineUsage(
        cpu_millicores=None if math.isnan(cpu) else round(cpu),
        memory_bytes=int(memory_bytes),
        disk_bytes=int(disk_bytes),
        disk_total_bytes=int(parts) * _PART_BYTES + int(rest_bytes),
    )
