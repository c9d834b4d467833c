"""Measures the load of each service that has targets, and writes the number of replicas that autoscale_core decides."""

import logging
import math
from collections.abc import Mapping
from functools import partial
from typing import TypeAlias

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock, round_to_second
from zlayer.base.metrics import counter
from zlayer.base.units import format_size
from zlayer.config import Config
from zlayer.control.scaling.autoscale_core import (
    Change,
    LoadHistory,
    decide_scale,
    has_targets,
    start_history,
    without_queue,
)
from zlayer.control.scaling.failovers import FailoverWatch
from zlayer.control.scaling.load_core import Attempt, Load, Measurements, attempt_of, compute_load, read_measurements
from zlayer.control.scaling.warm_up_core import find_warmed_up
from zlayer.control.scheduler.free_memory_core import FreeMemory
from zlayer.control.scheduler.surplus import Surplus
from zlayer.model.deployment import AdaptiveScale, Deployment, Service
from zlayer.model.node import describe_mismatch
from zlayer.model.records import Decision, DeploymentRecord, ScaleRecord
from zlayer.store import Record, Tables, WatchCache, replica_views

log = logging.getLogger(__name__)

_Key: TypeAlias = tuple[str, str]  # deployment's key, service
_Services: TypeAlias = Mapping[_Key, tuple[Record[DeploymentRecord], Service, AdaptiveScale]]
# Pause between two evaluations, for each node: every node reports, and an evaluation reads the reports of all
_PAUSE_S = 0.005
_LACK_REPORT_S = 600.0  # between two events about a service that lacks memory
_EVENTS = counter(
    "zlayer_scale_events", "Changes of the number of replicas by the autoscaler", ("deployment", "service", "direction")
)


class Autoscaler:
    """The autoscaler's loop. Its measurements are in memory only; its decisions are stored."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._histories: dict[_Key, LoadHistory] = {}
        self._warmed_up: dict[_Key, frozenset[Attempt]] = {}
        self._failovers = FailoverWatch(tables, cache)
        self._surplus = Surplus(tables, cache)
        self._lack_reported_at: dict[_Key, float] = {}
        self._reported: Wakeup = cache.changed(tables.stats)

    async def turn(self) -> None:
        """Evaluate all services once, then wait: for `every_s`, or until a proxy reports requests that may surge."""
        await self.run_once()
        every_s = self._config.autoscale.every_s
        due_at = self._clock.now() + round_to_second(every_s)
        services = {} if self._cache.is_stale else scaled_services(self._cache, self._tables)
        if not any(_can_surge(scale) for _, _, scale in services.values()):
            await self._clock.sleep(round_to_second(every_s))
            return
        await self._clock.sleep(min(every_s, _PAUSE_S * len(self._cache.snapshot(self._tables.stats))))
        while (left_s := due_at - self._clock.now()) > 0 and await self._reported.wait(min(left_s, every_s)):
            if self._cache.is_stale or self._has_requests():
                return

    def _has_requests(self) -> bool:
        reports = (record.value.traffic for record in self._cache.snapshot(self._tables.stats).values())
        return any(
            any(one.rps or one.open for one in traffic.allocations) or any(one.open for one in traffic.held)
            for traffic in reports
            if traffic is not None
        )

    async def run_once(self) -> None:
        """Set the number of replicas of each service that has targets."""
        if self._cache.is_stale:
            return  # the store's state is unknown, not empty
        services = scaled_services(self._cache, self._tables)
        self._histories = {key: history for key, history in self._histories.items() if key in services}
        self._warmed_up = {key: replicas for key, replicas in self._warmed_up.items() if key in services}
        self._lack_reported_at = {key: at for key, at in self._lack_reported_at.items() if key in services}
        if not services:
            return
        tables, cache, now = self._tables, self._cache, self._clock.now()
        stats = [record.value for record in cache.snapshot(tables.stats).values()]
        measurements = read_measurements(
            stats, {record.value.id: record.value for record in cache.snapshot(tables.nodes).values()}
        )
        scales = cache.snapshot(tables.scale)
        memory = self._surplus.read_free_memory()
        for key, (record, service, scale) in services.items():
            current = scales.get(key)
            if current is None:
                continue
            load = self._measure(key, service, measurements, now)
            load = msgspec.structs.replace(load, most_replicas=self._count_most(key, service, memory))
            decision = self._decide(record.value.spec, service.name, current.value, scale, load, now)
            if decision is None:
                continue
            history, change = decision
            if change is None or await self._write_scale(record, service.name, current, change, now):
                self._histories[key] = history
            if change is None and history.lacks_memory:
                await self._report_lack(
                    record.value, service.name, current.value.wanted, memory.replica_bytes[key], now
                )

    def _decide(
        self, spec: Deployment, name: str, current: ScaleRecord, scale: AdaptiveScale, load: Load, now: float
    ) -> tuple[LoadHistory, Change | None] | None:
        """Return what `decide_scale` does, but add no replica for requests that wait for a failover. None: that is not
        known yet."""
        history = self._histories.get((spec.key, name)) or start_history(now)
        decide = partial(decide_scale, history, current, scale, now=now, limits=self._config.autoscale)
        calm = without_queue(load, scale.targets, current.wanted)
        decision = decide(calm if self._failovers.is_failing_over(spec, now) else load)
        wanted = _wanted(decision[1], current)
        is_for_queue = wanted > current.wanted and calm != load and wanted > _wanted(decide(calm)[1], current)
        if is_for_queue and not self._failovers.are_databases_alive(spec, name):
            return None
        self._failovers.forget_question(spec, name)
        return decision

    def _count_most(self, key: _Key, service: Service, memory: FreeMemory) -> int | None:
        """Return how many replicas the nodes' available memory holds, with the present ones; None: not known."""
        if key not in memory.replica_bytes:
            return None
        reporting = self._cache.snapshot(self._tables.stats)
        nodes = (one.value for name, one in self._cache.snapshot(self._tables.nodes).items() if name in reporting)
        usable = (node for node in nodes if not (node.is_drained or node.is_cordoned))
        room = memory.count_room(key, (node.id for node in usable if not describe_mismatch(node, service.placement)))
        return None if room is None else len(self._surplus.list_placed(key)) + room

    async def _report_lack(
        self, record: DeploymentRecord, service: str, count: int, each_bytes: int, now: float
    ) -> None:
        key = (record.spec.key, service)
        if now < self._lack_reported_at.get(key, -math.inf) + _LACK_REPORT_S:
            return
        self._lack_reported_at[key] = now
        event = Decision(
            at=now,
            kind="scale-limit",
            deployment=record.spec.name,
            service=service,
            revision=record.revision,
            message=f"stays at {count} replicas, although its load asks for more: each uses about "
            f"{format_size(each_bytes)}, and no node has that much memory available. Add memory, or a node",
            level="warning",
        )
        await self._cache.write(self._tables, (), (self._tables.op_put_decision(event),))

    def _measure(self, key: _Key, service: Service, measurements: Measurements, now: float) -> Load:
        limits, views = self._config.autoscale, replica_views(self._cache, self._tables).get(key, ())
        before = self._warmed_up.get(key, frozenset())
        self._warmed_up[key] = find_warmed_up(before, service, views, measurements, now, limits)
        warming = set(map(attempt_of, views)) - self._warmed_up[key]
        pause = self._cache.find(self._tables.pauses, *key).value
        is_paused = pause is not None and pause.hold_s > 0
        return compute_load(service, views, measurements, limits.full_percent, warming=warming, is_paused=is_paused)

    async def _write_scale(
        self, record: Record[DeploymentRecord], service: str, current: Record[ScaleRecord], change: Change, now: float
    ) -> bool:
        """Write the new number. Returns False when another writer changed the service first: its change takes
        precedence."""
        tables, before = self._tables, current.value.wanted
        wanted = ScaleRecord(
            wanted=change.wanted,
            by="autoscale",
            reason=change.reason,
            at=now,
            memory=change.memory,
            is_yielding=current.value.is_yielding,
        )
        decision = Decision(
            at=now,
            kind="scaled",
            deployment=record.value.spec.name,
            service=service,
            revision=record.value.revision,
            message=f"{before} → {change.wanted}: {change.reason}",
        )
        guards = (tables.deployments.compare(record), tables.scale.compare(current))
        if not await self._cache.write(
            tables, guards, (tables.scale.op_put(current.key, wanted), tables.op_put_decision(decision))
        ):
            return False
        direction = "up" if change.wanted > before else "down"
        _EVENTS.labels(record.value.spec.name, service, direction).inc()
        log.info("service scaled", extra={"deployment": record.key[0], "service": service, "why": decision.message})
        return True


def scaled_services(cache: WatchCache, tables: Tables) -> _Services:
    """Return each service that has targets, with its deployment and its scale."""

    def find(_: object) -> _Services:
        return {
            (record.key[0], name): (record, service, service.scale)
            for record in cache.snapshot(tables.deployments).values()
            for name, service in record.value.spec.services.items()
            if not record.value.deleting and isinstance(service.scale, AdaptiveScale) and has_targets(service.scale)
        }

    return cache.memoize("scaled services", (tables.deployments,), find)


def _wanted(change: Change | None, current: ScaleRecord) -> int:
    return current.wanted if change is None else change.wanted


def _can_surge(scale: AdaptiveScale) -> bool:
    """Return whether the proxies' counts can add replicas: by a target, or as held requests."""
    return scale.targets.counts_requests or scale.min == 0
