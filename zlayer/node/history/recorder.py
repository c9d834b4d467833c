"""Samples proxy, containers and machine every 5 seconds, and answers queries about them.

All work runs in one thread of its own, so a slow disk or a long query delays nothing but the history.
"""

import asyncio
import contextlib
import functools
import math
import struct
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from itertools import islice
from pathlib import Path
from typing import TypeVar

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock, wall_step_s
from zlayer.errors import HostError
from zlayer.model.allocation import Allocation, Assignment
from zlayer.model.edge.proxy import TrafficSeries
from zlayer.model.edge.results import FailingPath, TurnedAway
from zlayer.model.machine import MachineHistory, MachineUsage
from zlayer.model.node import AllocationUsage
from zlayer.model.orders import DeploymentVersion, NodeOrders
from zlayer.node.dataplane import DataPlane
from zlayer.node.history.file import FILE_NAME
from zlayer.node.history.ledger import Ledger
from zlayer.node.history.queries_core import HistoryQuery, NodeHistory
from zlayer.node.history.ring_files import ring_path, written_at
from zlayer.node.history.sampler import Cursor, Reading, Source, read_proxy
from zlayer.node.history.sums_core import HOUR_S, MACHINE, MINUTE_S, PERIOD_S, Sums, start_of

EVERY_S = 5.0
FRESH_S = 1.0  # a query takes a sample first, unless the last one is this young
ANSWER_S = 10.0
CLOSE_S = 3.0
MAX_REPORTED = 50  # failing paths in a report of the node
_EARLY_S = 0.05  # how much too early a timer may fire
Result = TypeVar("Result")


class HistoryRecorder:
    """The history of this node."""

    def __init__(
        self,
        folder: Path,
        plane: DataPlane,
        clock: Clock,
        read_usage: Callable[[], Iterable[AllocationUsage]],
        read_machine: Callable[[], MachineUsage | None],
        take_oom_kills: Callable[[], Iterable[Allocation]] = tuple,
    ) -> None:
        """`read_usage`: of the containers that run now. `read_machine`: with the average CPU since its last call.
        `take_oom_kills`: an allocation for each kill since its last call."""
        self._take_oom_kills = take_oom_kills
        self._folder = folder
        self._plane = plane
        self._clock = clock
        self._read_usage = read_usage
        self._read_machine = read_machine
        self._thread = ThreadPoolExecutor(1, "history")
        self._orders: NodeOrders | None = None
        self._applied: NodeOrders | None = None  # the orders that the ledger knows
        self._started_at = self._sampled_at = self._averaged_at = clock.now()
        self._rings_checked_at = -math.inf
        self._due = Wakeup()
        self._is_first = True
        self._is_closing = False
        self.failing_paths: tuple[FailingPath, ...] = ()
        self.turned_away: tuple[TurnedAway, ...] = ()
        # When an earlier process last wrote, at most a minute before its end
        self.earlier_at = max(written_at(folder / FILE_NAME), written_at(ring_path(folder, MACHINE))) or None

    def note_orders(self, orders: NodeOrders) -> None:
        """Set the cluster's services. The history of all others is deleted."""
        if self._orders is None or len(orders.versions) < len(self._orders.versions):
            self._due.notify()  # a new deployment with the same name must not get the last requests of a removed one
        self._orders = orders

    async def turn(self) -> None:
        """Take a sample, and wait for the next multiple of 5 seconds on the wall clock."""
        await self.sample()
        await self._due.wait(EVERY_S + _EARLY_S - (self._wall() + _EARLY_S) % EVERY_S)

    async def close(self) -> None:
        """Store the present minute. Call this while the proxy's counters are still open."""
        self._is_closing = True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(CLOSE_S):
                await self.sample()
        self._thread.shutdown(wait=False, cancel_futures=True)

    async def read(self, query: HistoryQuery) -> NodeHistory:
        """Return this node's share of the history, up to now. Raises HostError."""
        if self._clock.now() >= self._sampled_at + FRESH_S or self._orders is not self._applied:
            await self.sample()
        return await self._in_thread(lambda: self._ledger.read(query))

    def read_traffic(self, service: str, since_s: float = HOUR_S) -> TrafficSeries:
        """Return the complete minutes of DEPLOYMENT/SERVICE; empty: of all services. Blocks."""
        deployment, slash, name = service.partition("/")
        at, every_s, rows = self._read_rows(f"{deployment.lower()}/{name}" if deployment or slash else "", since_s)

        def column(read: Callable[[Sums], float | None]) -> tuple[float | None, ...]:
            return tuple(
                None if row is None or (value := read(row)) is None else round(float(value), 4) for row in rows
            )

        return TrafficSeries(
            at=at,
            every_s=every_s,
            rate=column(lambda row: row.requests / row.counted_s if row.counted_s else None),
            errors=column(lambda row: row.errors / row.counted_s if row.counted_s else None),
            p50=column(lambda row: row.p50_us),
            p99=column(lambda row: row.p99_us),
            memory_bytes=column(lambda row: row.memory_bytes),
        )

    def read_machine(self, since_s: float = HOUR_S) -> MachineHistory:
        """Return the complete minutes of the machine. Blocks."""
        at, every_s, rows = self._read_rows(MACHINE, since_s)
        return MachineHistory(at=at, every_s=every_s, usage=tuple(None if row is None else _usage(row) for row in rows))

    def _read_rows(self, series: str, since_s: float) -> tuple[float, int, Sequence[Sums | None]]:
        """Return the start of the newest row, the length of each, and all from the first to the last measured one."""
        every_s = MINUTE_S if since_s <= HOUR_S else PERIOD_S
        until = start_of(self._wall() + _EARLY_S - MINUTE_S, every_s) + every_s
        since = until - math.ceil(since_s / every_s) * every_s
        rows: Mapping[int, Sums] = {}
        with contextlib.suppress(HostError, TimeoutError):
            rows = self._thread.submit(lambda: self._ledger.read_stored(series, every_s, since, until)).result(ANSWER_S)
        last = max(rows, default=0)
        return float(last), every_s, [rows.get(at) for at in range(min(rows, default=1), last + 1, every_s)]

    def _wall(self) -> float:
        return self._clock.now() + wall_step_s(self._clock)

    async def _in_thread(self, work: Callable[[], Result]) -> Result:
        return await asyncio.get_running_loop().run_in_executor(self._thread, work)

    async def sample(self) -> None:
        """Record what has happened since the last sample."""
        plane, orders, now, wall = self._plane, self._orders, self._clock.now(), self._wall()
        length_s, self._sampled_at = min(MINUTE_S, now - self._sampled_at), now
        sums = list(_container_sums(self._read_usage(), orders.assignments if orders is not None else (), length_s))
        sums += [(_series_of(allocation), Sums(oom_kills=1)) for allocation in self._take_oom_kills()]
        if (machine := self._read_machine()) is not None:
            sums.append((MACHINE, _machine_sums(machine, min(MINUTE_S, now - self._averaged_at))))
            self._averaged_at = self._averaged_at if machine.cpu_millicores is None else now
        source = None
        if plane.counters is not None and plane.routing_revision and orders is not None:
            series = {slot: f"{names[0].lower()}/{names[1]}" for names, slot in plane.endpoint_slots.items()}
            source = Source(
                plane.counters, plane.watcher.recorder, series, plane.watcher.backend_revision, plane.listeners
            )
        await self._in_thread(lambda: self._record(orders, source, sums, wall, length_s))

    # -- in the thread ---------------------------------------------------------------------------------------------

    @functools.cached_property
    def _ledger(self) -> Ledger:
        return Ledger(self._folder)

    def _record(
        self,
        orders: NodeOrders | None,
        source: Source | None,
        sums: list[tuple[str, Sums]],
        wall: float,
        length_s: float,
    ) -> None:
        ledger = self._ledger
        if orders is not None and orders is not self._applied:
            ledger.set_services(_list_services(orders))
            self._applied = orders
        if orders is not None and self._clock.now() > self._rings_checked_at + HOUR_S:
            self._rings_checked_at = self._clock.now()
            for _ in ledger.import_rings(wall):
                if self._is_closing:
                    break
        if self._is_first and not self._is_closing:  # a new node has a complete minute at once
            self._is_first = False
            ledger.add(wall - MINUTE_S, 0.0, [part for part in sums if part[0] == MACHINE], None)
        middle = wall - min(length_s, EVERY_S) / 2
        ledger.add(middle, length_s, sums, self._read_proxy(source) if source is not None else None)
        if source is not None:  # after the sample, which began with the former routing
            ledger.set_listeners(source.listeners, middle)
        self.turned_away = tuple(islice(ledger.turned_away(middle), MAX_REPORTED))
        if self._is_closing or start_of(wall + _EARLY_S, MINUTE_S) > middle:
            ledger.store()
        broken = sorted(ledger.failing_paths(), key=lambda path: not path.worked_in)
        stopped = sorted(ledger.stopped_paths(), key=lambda path: -path.failed_at)
        self.failing_paths = (*broken[:MAX_REPORTED], *stopped[:MAX_REPORTED])

    def _read_proxy(self, source: Source) -> Reading | None:
        """Return None if the proxy was replaced meanwhile: the source's descriptors may then belong to other files."""
        cursor = self._ledger.cursor or Cursor(at=self._started_at)
        if self._plane.was_down:
            cursor = msgspec.structs.replace(cursor, at=max(cursor.at, self._started_at))
        try:
            reading = read_proxy(source, cursor, self._clock.now())
        except (OSError, struct.error):
            return None
        if source.counters is not self._plane.counters or source.recorder is not self._plane.watcher.recorder:
            return None
        is_age_known = self._ledger.cursor is not None or self._plane.was_down  # else the counts may be months old
        return reading if is_age_known else Reading(reading.cursor, [], [], [])


def _list_services(orders: NodeOrders) -> dict[str, DeploymentVersion]:
    named = ((name.deployment.lower(), name.service) for name in orders.names)
    versions = {version.key: version for version in orders.versions}
    declared = named if orders.declared is None else orders.declared
    return {f"{key}/{service}": versions.get(key, DeploymentVersion(key)) for key, service in declared}


def _container_sums(
    usages: Iterable[AllocationUsage], assignments: Iterable[Assignment], length_s: float
) -> Iterator[tuple[str, Sums]]:
    by_id = {assignment.allocation.id: assignment for assignment in assignments}
    for usage in usages:
        if (assignment := by_id.get(usage.id)) is not None:
            allocation = assignment.allocation
            pressure = (usage.cpu_pressure, usage.memory_pressure, usage.io_pressure)
            row = Sums(
                cpu_s=usage.cpu_millicores / 1000 * length_s,
                memory_bytes=usage.memory_bytes,
                pressure=tuple(round(percent or 0) for percent in pressure),
                revision=allocation.revision,
                note=assignment.note,
            )
            yield _series_of(allocation), row


def _series_of(allocation: Allocation) -> str:
    return f"{allocation.deployment.lower()}/{allocation.service}"


def _machine_sums(usage: MachineUsage, length_s: float) -> Sums:
    return Sums(
        counted_s=0.0 if usage.cpu_millicores is None else length_s,
        cpu_s=None if usage.cpu_millicores is None else usage.cpu_millicores / 1000 * length_s,
        memory_bytes=usage.memory_bytes,
        disk_bytes=usage.disk_bytes,
        disk_total_bytes=usage.disk_total_bytes,
    )


def _usage(row: Sums) -> MachineUsage:
    return MachineUsage(
        cpu_millicores=round(1000 * (row.cpu_s or 0.0) / row.counted_s) if row.counted_s else None,
        memory_bytes=row.memory_bytes or 0,
        disk_bytes=row.disk_bytes or 0,
        disk_total_bytes=row.disk_total_bytes,
    )
