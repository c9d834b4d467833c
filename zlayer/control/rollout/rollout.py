"""Carries out what rollout_core and deployment_core decide, with one guarded transaction per service and turn.

A turn reads the watch cache at one revision. Each transaction requires that the deployment, the scale, the rollout and
the changed allocations are still as they were read. What an interrupted turn left undone is derived again.
"""

import asyncio
import logging
import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import TypeAlias

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.admission.admission import Admission
from zlayer.control.admission.revived_core import advise_undo
from zlayer.control.nodes.node_reports import Liveness, read_reports
from zlayer.control.replicas.dependencies import progress_of_jobs
from zlayer.control.replicas.dependencies_core import Dependencies, dependencies_of, gate_of_passwords
from zlayer.control.replicas.deploy_order_core import Order, plan_order
from zlayer.control.rollout.canary_core import apply_canary, canary_decision
from zlayer.control.rollout.deployment_core import find_recovered, last_good, newly_good, upkeep, wants_canary
from zlayer.control.rollout.deployment_snapshot import DeploymentSnapshot, snapshot_deployments
from zlayer.control.rollout.images_core import services_without_image
from zlayer.control.rollout.rollout_core import (
    Action,
    Await,
    Create,
    Drain,
    Forget,
    Halt,
    Release,
    RolloutStep,
    Yield,
    next_rollout_step,
)
from zlayer.control.rollout.service_core import ServiceState
from zlayer.control.rollout.service_inputs import (
    find_release,
    gate_of_service,
    list_active_services,
    read_startups,
    rollout_event,
    state_of_service,
    with_release,
)
from zlayer.control.rollout.stand_in_core import add_stand_ins
from zlayer.control.rollout.startup_core import Startup, others_of
from zlayer.control.rollout.steady_core import has_stopped, is_steady
from zlayer.errors import AddressesExhaustedError, ConflictError, StoreError, TooLargeError, ZlayerError
from zlayer.model.allocation import Allocation, AllocationView, find_ports
from zlayer.model.ids import AllocationId, allocation_id
from zlayer.model.records import (
    AdmissionRecord,
    Decision,
    Level,
    RolloutRecord,
    decided,
)
from zlayer.model.storage.volumes import IMAGE_VOLUMES, VolumeRecord, image_volume_key
from zlayer.store import (
    ADMISSION,
    Compare,
    Delete,
    Found,
    Operation,
    Store,
    Tables,
    WatchCache,
    revision_key,
    service_key,
    unchanged,
)

log = logging.getLogger(__name__)

_MAX_GUARDED = 50  # number of rollouts that one transaction may be guarded by
# Transactions of a deployment's services that are sent at once: they share a commit, and wake other loops only once
_CONCURRENT_WRITES = 32

_Write: TypeAlias = Callable[[], Awaitable[None]]


class _SteadyDeployment(msgspec.Struct, frozen=True):
    """A deployment without due actions before `until`, while its records stay the same."""

    snapshot: DeploymentSnapshot
    liveness: Liveness
    until: float  # Unix seconds

    def holds(self, snapshot: DeploymentSnapshot, liveness: Liveness, now: float) -> bool:
        return self.snapshot is snapshot and self.liveness == liveness and now < self.until


class RolloutController:
    """The loop that makes allocations follow the desired state."""

    def __init__(
        self, store: Store, tables: Tables, cache: WatchCache, admission: Admission, clock: Clock, config: Config
    ) -> None:
        """`store` must be the store of `tables`."""
        self._tables = tables
        self._cache = cache
        self._admission = admission
        self._clock = clock
        self._config = config
        self._started_at = clock.now()
        # By deployment and service: the state that was steady, and until when
        self._steady_services: dict[tuple[str, str], tuple[object, float | None]] = {}
        self._steady_deployments: dict[str, _SteadyDeployment] = {}  # by key
        self._changed: Wakeup = cache.changed(
            tables.deployments,
            tables.revisions,
            tables.scale,
            tables.rollouts,
            tables.jobs,
            tables.runs,
            tables.allocations,
            tables.status,
            tables.stats,
            tables.nodes,
            tables.outages,
            tables.volumes,
        )

    async def turn(self) -> None:
        """Advance all rollouts, then wait for a changed record or the next deadline."""
        wake_at = await self.run_once()
        limit_s = self._config.rollout.resync_s
        wait_s = limit_s if wake_at is None else min(limit_s, max(0.0, wake_at - self._clock.now()))
        if not await self._changed.wait(wait_s):
            self._steady_services.clear()
            self._steady_deployments.clear()

    async def run_once(self) -> float | None:
        """Advance every deployment by one step; return when to check again even if nothing changes."""
        if self._cache.is_stale:
            return None  # the store's state is unknown, not empty; the cache wakes this loop when it is known again
        times: list[float] = []
        stats = read_reports(self._cache, self._tables)
        liveness, snapshots = stats.liveness, snapshot_deployments(self._cache, self._tables)
        self._steady_deployments = {key: steady for key, steady in self._steady_deployments.items() if key in snapshots}
        for key, snapshot in snapshots.items():
            steady = self._steady_deployments.pop(key, None)
            if steady is not None and steady.holds(snapshot, liveness, self._clock.now()):
                self._steady_deployments[key] = steady
                times.append(steady.until)
                continue
            current = msgspec.structs.replace(snapshot, stats=stats, base=self._cache.revision)
            try:
                wake_times = await self._step_deployment(current)
                times += wake_times
                if self._is_steady(current):
                    self._steady_deployments[key] = _SteadyDeployment(
                        snapshot, liveness, min(wake_times, default=math.inf)
                    )
            except StoreError:
                raise  # an error of the store affects all deployments
            except ZlayerError as exc:  # one failing deployment must not stop the rollouts of others
                log.error("rollout step failed", extra={"deployment": current.key, "error": str(exc)})
        wake_at = min(times, default=math.inf)
        return wake_at if wake_at < math.inf else None

    def _is_steady(self, snapshot: DeploymentSnapshot) -> bool:
        """Return whether only a changed record, or a point in time, can make anything due in the whole deployment."""
        runs = [view for views in snapshot.runs.values() for view in views if view.allocation.desired == "stopped"]
        is_settled = all((snapshot.key, name) in self._steady_services for name in snapshot.names)
        return is_settled and not snapshot.unrecorded_volumes and all(map(has_stopped, runs))

    async def _step_deployment(self, snapshot: DeploymentSnapshot) -> list[float]:
        """Advance all services of a deployment; return the times at which to check again."""
        record, scales = snapshot.record.value, {name: scale.value for name, scale in snapshot.scales.items()}
        rollouts = {name: rollout.value for name, rollout in snapshot.rollouts.items()}
        jobs = progress_of_jobs(self._cache, self._tables, record)
        dependencies = dependencies_of(record, scales, snapshot.views, snapshot.stats, self._started_at, jobs)
        failed = (name for name, one in rollouts.items() if (one.state, one.revision) == ("failed", record.revision))
        dependencies = msgspec.structs.replace(dependencies, failed=frozenset(failed))
        missing = services_without_image(record, scales, rollouts, snapshot.views)
        startups = read_startups(snapshot, self._clock.now())
        order = {} if record.deleting else plan_order(record.spec.services)
        times: list[float | None] = []
        writes: list[_Write] = []
        for name in snapshot.names:
            times.append(await self._step_service(snapshot, name, dependencies, order, missing, startups, writes))
            if len(writes) == _CONCURRENT_WRITES:
                await _write_together(writes)
        await _write_together(writes)
        await self._do_upkeep(snapshot)
        return [at for at in times if at is not None]

    # -- one service ---------------------------------------------------------------------------------------------------

    async def _step_service(
        self,
        snapshot: DeploymentSnapshot,
        name: str,
        dependencies: Dependencies,
        order: Order,
        missing: Sequence[str],
        startups: Mapping[str, Startup],
        writes: list[_Write],
    ) -> float | None:
        """Decide the service's next step, and add its transaction to `writes`. Return when to check again."""
        now, key, records = self._clock.now(), (snapshot.key, name), snapshot.records_of(name)
        release = find_release(snapshot, name)
        steady = None if release else self._steady_services.get(key)
        if steady is not None and steady[0] == records and (steady[1] is None or now < steady[1]):
            return steady[1]
        self._steady_services.pop(key, None)
        state = state_of_service(snapshot, name, self._started_at)
        gate = gate_of_service(state, dependencies, missing, now, order)
        if gate.is_open and state.spec is not None:
            passwords = gate_of_passwords(snapshot.record.value, state.spec)
            gate = gate if passwords.is_open else passwords
        state = msgspec.structs.replace(state, gate=gate, others=others_of(name, startups))
        if release:
            state = with_release(state, release, dependencies)
        wants_canary_now = wants_canary(name, snapshot.record.value, snapshot.specs)
        next_step = apply_canary(
            state, next_rollout_step(state, now, self._config.rollout), now, wants_canary=wants_canary_now
        )
        next_step = add_stand_ins(state, next_step, now)
        if next_step.roll_back and next_step.rollout is not None:
            await _write_together(writes)  # the roll-back changes the deployment, which guards these writes
            problem = await self._roll_back(snapshot, state, next_step)
            if not problem:
                return None
            message = f"{next_step.rollout.message}; roll-back to the earlier revision is not possible: {problem}"
            failed = msgspec.structs.replace(next_step.rollout, message=message)
            next_step = msgspec.structs.replace(next_step, rollout=failed)
        if next_step.actions or next_step.rollout is not None:
            writes.append(partial(self._write_step, snapshot, state, next_step))
        elif not release and is_steady(state, next_step):
            self._steady_services[key] = records, next_step.wake_at
        return next_step.wake_at

    async def _roll_back(self, snapshot: DeploymentSnapshot, state: ServiceState, next_step: RolloutStep) -> str:
        """Roll the deployment back. Return why that is not possible, so that the rollout stays failed; else an empty
        text."""
        good = last_good(snapshot.record.value, snapshot.specs)
        if good is None or next_step.rollout is None:
            return "there is none"
        if recovered := find_recovered(snapshot.record.value, snapshot.specs):
            command = f"zlayer rollout undo {state.deployment} --to {good.revision}"
            undo = advise_undo(command, snapshot.record.value.spec, good.spec)
            return f"revision {recovered} came with the restored state, and may have been in use before. {undo}"
        key, rollout = service_key(snapshot.key, state.service), snapshot.rollouts.get(state.service)
        guard = self._tables.rollouts.compare(rollout or Found(key, None, 0))
        failed = self._tables.rollouts.op_put(key, next_step.rollout)
        reason = next_step.rollout.reason
        try:
            extra = (guard, failed, *self._unmark_good(snapshot))
            await self._admission.roll_back(snapshot.record, good, next_step.roll_back, extra, state.service, reason)
        except (ConflictError, AddressesExhaustedError, TooLargeError) as exc:
            log.warning("roll back not possible", extra={"deployment": snapshot.key, "why": str(exc)})
            return str(exc)
        return ""  # also if another writer was first: its change starts the next turn

    def _unmark_good(self, snapshot: DeploymentSnapshot) -> tuple[Compare | Operation, ...]:
        """Return the writes that unmark the current revision as good. It was marked while the failed service had no
        replicas."""
        revision = snapshot.revisions.get(snapshot.record.value.revision)
        if revision is None or not revision.value.good:
            return ()
        unmarked = msgspec.structs.replace(revision.value, good=False)
        return self._tables.revisions.compare(revision), self._tables.revisions.op_put(revision.key, unmarked)

    async def _write_step(self, snapshot: DeploymentSnapshot, state: ServiceState, next_step: RolloutStep) -> None:
        tables = self._tables
        key = service_key(snapshot.key, state.service)
        scale, rollout = snapshot.scales.get(state.service), snapshot.rollouts.get(state.service)
        guards: list[Compare] = [
            tables.deployments.compare(snapshot.record),
            tables.scale.compare(scale or Found(key, None, 0)),
            tables.rollouts.compare(rollout or Found(key, None, 0)),
        ]
        writes: list[Operation] = []
        if next_step.rollout is not None:
            writes.append(tables.rollouts.op_put(key, next_step.rollout))
            now = self._clock.now()
            events = (rollout_event(state, next_step.rollout, now), canary_decision(state, next_step.rollout, now))
            writes += [tables.op_put_decision(event) for event in events if event is not None]
            mark_guards, mark_writes = self._mark_good(snapshot, state.service, next_step.rollout)
            guards += mark_guards
            writes += mark_writes
        limit = (self._config.store.batch_operations - len(guards) - len(writes)) // 2
        for action in next_step.actions[:limit]:  # the remaining actions are decided again after this write
            action_guards, action_writes = self._operations_of(snapshot, state, action)
            guards += action_guards
            writes += action_writes
        if not await self._cache.write(tables, guards, writes):
            log.debug(
                "rollout step conflicted with another writer",
                extra={"deployment": snapshot.key, "service": state.service},
            )

    def _mark_good(
        self, snapshot: DeploymentSnapshot, service: str, rollout: RolloutRecord
    ) -> tuple[list[Compare], list[Operation]]:
        """Return guards and writes that mark the revision as good if this was its last service. They belong to the same
        transaction: as soon as a client sees the rollout done, the next deploy can be rolled back to this revision."""
        tables = self._tables
        others = {name: other for name, other in snapshot.rollouts.items() if name != service}
        after = {name: other.value for name, other in others.items()} | {service: rollout}
        marked = newly_good(snapshot.record.value, snapshot.specs, after)
        if marked is None or len(others) > _MAX_GUARDED:
            return [], []  # too many guards for one transaction: `_do_upkeep` marks the revision in the next turn
        revision = snapshot.revisions[marked.revision]
        guards = [tables.revisions.compare(revision), *(tables.rollouts.compare(other) for other in others.values())]
        return guards, [tables.revisions.op_put(revision.key, marked)]

    def _operations_of(
        self, snapshot: DeploymentSnapshot, state: ServiceState, action: Action
    ) -> tuple[list[Compare], list[Operation]]:
        """Return the guards and writes of one action: at most two of each."""
        tables, now = self._tables, self._clock.now()
        if isinstance(action, Create):
            key = allocation_id(state.deployment, state.service, action.replica, snapshot.base)
            image_data = image_volume_key(state.deployment, state.service, action.replica)
            source = state if action.copy_of is None else action.copy_of
            allocation = Allocation(
                id=key,
                deployment=state.deployment,
                service=state.service,
                replica=action.replica,
                revision=source.revision,
                workload=source.workload,
                desired="prepared" if action.is_prepared else "running",
                created_at=now,
                waits_for=action.waits_for,
                waits_since=now if action.waits_for else 0.0,
                inherits_data=image_data in self._cache.snapshot(tables.volumes),
                expected_ports=find_ports(state.views) if state.spec is not None and state.spec.has_seen_ports else (),
            )
            put = tables.allocations.op_put(key, allocation)
            text = f"of revision {source.revision}" + (f"; it {action.waits_for}" if action.waits_for else "")
            if action.copy_of is not None:
                text += f", because revision {state.revision} may not take the load yet"
            return [unchanged(put.key, 0)], [put, self._allocation_event(allocation, "created", text, now)]
        view = action.view
        own = unchanged(tables.allocations.store_key(view.allocation.id), view.mod_revision)
        status = unchanged(tables.status.store_key(view.allocation.id), view.status_revision)
        match action:
            case Release(_, why, is_warning):
                released = msgspec.structs.replace(
                    view.allocation, desired="running", released_at=now, waits_for="", waits_since=0.0
                )
                return [own], self._put_allocation(released, "released", why, now, "warning" if is_warning else "info")
            case Await(_, why):
                since = (view.allocation.waits_since or now) if why else 0.0
                waiting = msgspec.structs.replace(view.allocation, waits_for=why, waits_since=since)
                return [own], self._put_allocation(waiting, "waiting", why or "waits for its turn", now)
            case Yield(_, why):
                yielding = msgspec.structs.replace(view.allocation, yielding_since=now)
                return [own], self._put_allocation(
                    yielding, "yielding", f"keeps serving until no request is open: {why}", now
                )
            case Drain(_, why, within_s):
                draining = msgspec.structs.replace(view.allocation, draining_since=now, drain_s=within_s)
                return [own], self._put_allocation(draining, "draining", why, now)
            case Halt(_, why, was_idle):
                stopped = msgspec.structs.replace(view.allocation, desired="stopped", stopped_at=now)
                return [own, status] if was_idle else [own], self._put_allocation(stopped, "stopping", why, now)
            case Forget(_):
                return [own], _delete_allocation(tables, view.allocation.id)

    def _put_allocation(
        self, allocation: Allocation, kind: str, why: str, now: float, level: Level = "info"
    ) -> list[Operation]:
        event = self._allocation_event(allocation, kind, why, now, level)
        return [self._tables.allocations.op_put(allocation.id, allocation), event]

    def _allocation_event(
        self, allocation: Allocation, kind: str, why: str, now: float, level: Level = "info"
    ) -> Operation:
        event = decided(allocation, kind, why, at=now, level=level)
        return self._tables.op_put_decision(event)

    # -- the whole deployment ------------------------------------------------------------------------------------------

    async def _do_upkeep(self, snapshot: DeploymentSnapshot) -> None:
        tables, record = self._tables, snapshot.record.value
        now = self._clock.now()
        by_service = (*snapshot.views.items(), *snapshot.runs.items())
        everything = [view for _, views in by_service for view in views]
        active = list_active_services(snapshot, now)
        recorded = snapshot.scales.keys() | snapshot.rollouts.keys() | snapshot.services_with_address
        rollouts = {name: rollout.value for name, rollout in snapshot.rollouts.items()}
        due = upkeep(record, snapshot.specs, rollouts, everything, active, frozenset(recorded), self._config.rollout)
        if due.is_over:
            await self._remove_deployment(snapshot, everything)
            return
        guards: list[Compare] = [tables.deployments.compare(snapshot.record)]
        writes: list[Operation] = []
        if due.marked is not None:
            stored = snapshot.revisions[due.marked.revision]
            guards.append(tables.revisions.compare(stored))
            writes.append(tables.revisions.op_put(stored.key, due.marked))
        writes += [tables.revisions.op_delete(revision_key(snapshot.key, number)) for number in due.prune]
        volumes, unrecorded = self._cache.snapshot(tables.volumes), snapshot.unrecorded_volumes.items()
        writes += [
            tables.volumes.op_put(key, VolumeRecord(node=node, at=now))
            for key, node in unrecorded
            if key not in volumes
        ]
        if due.emptied:  # conflicts with deploys that have read these records; they are tried again
            last = AdmissionRecord(deployment=record.spec.name, at=now)
            writes.append(tables.admission.op_put(ADMISSION, last))
        for name in due.emptied:
            key = service_key(snapshot.key, name)
            writes += [
                tables.scale.op_delete(key),
                tables.pauses.op_delete(key),
                tables.purges.op_delete(key),
                tables.rollouts.op_delete(key),
                tables.vips.op_delete(key),
                Delete(f"{tables.volumes.store_key(image_volume_key(snapshot.key, name, 1)[:2])}/", prefix=True),
            ]
        if writes:
            await self._cache.write(tables, guards, writes[: self._config.store.batch_operations])

    async def _remove_deployment(self, snapshot: DeploymentSnapshot, views: Sequence[AllocationView]) -> None:
        """Remove a deployment: its allocations first, the deployment's record last, so that a removal that was
        interrupted continues."""
        tables = self._tables
        own = tables.deployments.compare(snapshot.record)
        size = self._config.store.batch_operations // 2
        for at in range(0, len(views), size):
            batch = views[at : at + size]
            guards = [unchanged(tables.allocations.store_key(view.allocation.id), view.mod_revision) for view in batch]
            removals = [part for view in batch for part in _delete_allocation(tables, view.allocation.id)]
            if not await self._cache.write(tables, [own, *guards], removals):
                return  # another writer changed one of the records: the next turn tries again
        if snapshot.record.value.spec.branch and not snapshot.record.value.is_cleared:
            return  # zlayer.data.previews removes its data first
        event = Decision(
            at=self._clock.now(),
            kind="deleted",
            deployment=snapshot.record.value.spec.name,
            revision=snapshot.record.value.revision,
            message="all its replicas have stopped",
        )
        writes: list[Operation] = [
            *(Delete(prefix, prefix=True) for prefix in self._record_prefixes(snapshot.key)),
            tables.deployments.op_delete(snapshot.record.key),
            tables.op_put_decision(event),
        ]
        if await self._cache.write(tables, [own], writes):
            log.info("deployment removed", extra={"deployment": snapshot.key})

    def _record_prefixes(self, key: str) -> list[str]:
        """Return the prefixes of all records below a deployment's key, except its allocations."""
        tables = self._tables
        tables_below = (
            tables.vips,
            tables.scale,
            tables.rollouts,
            tables.pauses,
            tables.purges,
            tables.jobs,
            tables.runs,
            tables.revisions,
        )
        return [*(f"{table.prefix}{key}/" for table in tables_below), tables.volumes.store_key((key, IMAGE_VOLUMES))]


async def _write_together(writes: list[_Write]) -> None:
    """Run the writes concurrently and empty the list. When all have ended, raise the first error."""
    if not writes:
        return
    errors = await asyncio.gather(*(write() for write in writes), return_exceptions=True)
    writes.clear()
    for error in errors:
        if error is not None:
            raise error


def _delete_allocation(tables: Tables, key: AllocationId) -> list[Operation]:
    return [tables.allocations.op_delete(key), tables.status.op_delete(key)]
