"""Writes the next attempt of allocations whose attempt has ended, as restart_core decides, guarded by their records."""

import logging
import math
from collections.abc import Sequence

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.replicas.dependencies import DependencyGates
from zlayer.control.replicas.restart_core import Restart, late_restart_at, next_attempt
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.deployment import Service
from zlayer.model.records import Level, decided
from zlayer.model.workload import fingerprint
from zlayer.store import Store, Tables, WatchCache, allocation_spec, replica_views, service_key, unchanged

log = logging.getLogger(__name__)

_RUNNING_STATES = {("running", "healthy"), ("running", "starting"), ("running", "unknown")}


class RestartController:
    """The loop that restarts replicas. Nodes start each attempt at its `start_at`."""

    def __init__(self, store: Store, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        """`store` must be the store of `tables`."""
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._gates = DependencyGates(tables, cache, clock)
        self._checked: dict[tuple[str, str], object] = {}  # by service: the records for which no restart was due
        self._due_at: dict[tuple[str, str], float] = {}  # by service: when an unhealthy replica is restarted
        self._changed: Wakeup = cache.changed(tables.status, tables.allocations, tables.deployments, tables.rollouts)

    async def turn(self) -> None:
        """Restart the replicas that are due, then wait for a changed record or the next restart."""
        await self.run_once()
        due_in_s = min(self._due_at.values(), default=math.inf) - self._clock.now()
        await self._changed.wait(None if due_in_s == math.inf else max(due_in_s, self._config.restart.first_s))

    async def run_once(self) -> None:
        """Write the next attempt of every allocation whose attempt has ended. Containers of runs are restarted by
        jobs.py."""
        if self._cache.is_stale:
            return
        tables, checked, self._checked = self._tables, self._checked, {}
        due_at, self._due_at, now = self._due_at, {}, self._clock.now()
        deployments, rollouts = self._cache.snapshot(tables.deployments), self._cache.snapshot(tables.rollouts)
        for key, views in replica_views(self._cache, tables).items():
            records = views, deployments.get(key[:1]), rollouts.get(key)
            next_at = due_at.get(key, math.inf)
            if checked.get(key) != records or next_at <= now:
                next_at = await self._restart_ended(views)
            if next_at < math.inf:
                self._due_at[key] = next_at
            self._checked[key] = records  # if a restart was written, the records differ in the next turn

    async def _restart_ended(self, views: Sequence[AllocationView]) -> float:
        """Write the attempts that are due, and return when the next one is; infinity: not without a change."""
        next_at = math.inf
        for view in views:
            allocation = view.allocation
            if view.status is not None and view.status.attempt > allocation.attempt:
                await self._adopt_attempt(view, view.status.attempt)
                continue
            if view.status is None or (view.status.phase, view.status.health) in _RUNNING_STATES:
                continue
            service = self._service_of(allocation)
            if service is None:
                continue  # the service was removed and drains: nothing of it starts again
            now = self._clock.now()
            restart = next_attempt(view, service, now, self._config.restart, deployed_at=self._deployed_at(allocation))
            if restart is None:
                due_at = late_restart_at(view, service, self._config.restart)
                next_at = min(next_at, due_at) if due_at is not None and due_at > now else next_at
                continue
            restart = self._check_dependencies(restart, service, now)
            when = f"in {restart.delay_s:g} s" if restart.delay_s else "at once"
            why = f"attempt {restart.allocation.attempt} {when}: {restart.why}"
            is_interruption = restart.allocation.interruptions > allocation.interruptions
            level: Level = "info" if is_interruption else "warning"
            event = decided(allocation, "restarted", why, at=now, level=level)
            put = self._tables.allocations.op_put(allocation.id, restart.allocation)
            status = unchanged(self._tables.status.store_key(allocation.id), view.status_revision)
            guards = (unchanged(put.key, view.mod_revision), status)
            if await self._cache.write(self._tables, guards, (put, self._tables.op_put_decision(event))):
                log.info(
                    "allocation restarts",
                    extra={"allocation": allocation.id, "attempt": restart.allocation.attempt, "why": restart.why},
                )
        return next_at

    async def _adopt_attempt(self, view: AllocationView, attempt: int) -> None:
        """Record the attempt that the node reports. It is later than the stored one when the state was restored from a
        backup and the node has restarted the replica since."""
        put = self._tables.allocations.op_put(
            view.allocation.id, msgspec.structs.replace(view.allocation, attempt=attempt)
        )
        await self._cache.write(self._tables, (unchanged(put.key, view.mod_revision),), (put,))

    def _deployed_at(self, allocation: Allocation) -> float:
        key = service_key(allocation.deployment, allocation.service)
        rollout = self._cache.find(self._tables.rollouts, *key).value
        return rollout.started_at if rollout is not None else 0.0

    def _check_dependencies(self, restart: Restart, service: Service, now: float) -> Restart:
        """Return the restart as it is if the dependencies are met, else with a prepared allocation, which the rollout
        releases later."""
        allocation = restart.allocation
        if allocation.desired != "running" or fingerprint(service) != allocation.workload:
            return restart  # the replica is being replaced: it restarts without a check
        gate = self._gates.gate_for_attempt(allocation, service)
        if gate.is_open:
            return restart
        prepared = msgspec.structs.replace(allocation, desired="prepared", waits_for=gate.why, waits_since=now)
        return msgspec.structs.replace(restart, allocation=prepared, why=f"{restart.why}; it {gate.why}")

    def _service_of(self, allocation: Allocation) -> Service | None:
        """Return the service that the allocation runs; None: it is no longer declared."""
        record = self._cache.snapshot(self._tables.deployments).get((allocation.deployment.lower(),))
        if record is None or allocation.service not in record.value.spec.services:
            return None
        return allocation_spec(self._cache, self._tables, allocation)
