"""Advances the runs of jobs as jobs_core decides, with one guarded transaction for each run and turn. What an
interrupted turn left undone is derived again, and nothing is done twice.

A new run is written in one transaction with its job's record, which has the number of the newest run and the revision.
"""

import logging
from collections.abc import Mapping, Sequence

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.base.metrics import counter, histogram, remove_series_of_old_services
from zlayer.config import Config
from zlayer.control.admission.missing_data import list_missing
from zlayer.control.jobs.deploy_trigger_core import trigger_of
from zlayer.control.jobs.jobs_core import (
    RunStep,
    RunView,
    check_held_run,
    check_other_runs,
    expired_runs,
    new_run,
    next_run_step,
    with_result,
)
from zlayer.control.nodes.node_reports import read_reports
from zlayer.control.replicas.dependencies import DependencyGates
from zlayer.control.replicas.dependencies_core import OPEN
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.deployment import ImageSpec, Service
from zlayer.model.ids import run_allocation_id
from zlayer.model.jobs import JobRecord, RunRecord, has_runs, runs_on_deploy
from zlayer.model.node import NodeStats
from zlayer.model.records import Decision, DeploymentRecord, Level, RevisionRecord, decided
from zlayer.model.workload import fingerprint
from zlayer.store import (
    Compare,
    Found,
    Operation,
    Record,
    Tables,
    WatchCache,
    run_key,
    run_views,
    unchanged,
)

log = logging.getLogger(__name__)

_LABELS = ("deployment", "service")
_STARTED = counter("zlayer_job_runs_started", "Runs of jobs and crons that have started", _LABELS)
_ENDED = counter("zlayer_job_runs_ended", "Runs that have ended, by result", (*_LABELS, "state"))
_SECONDS = histogram(
    "zlayer_job_run_seconds",
    "Duration of runs",
    (1.0, 5.0, 15.0, 60.0, 300.0, 900.0, 3600.0, 14400.0, 86400.0),
    _LABELS,
)


class _Job(msgspec.Struct, frozen=True, kw_only=True):
    """One job or cron with all its records, at the cache's revision."""

    deployment: Record[DeploymentRecord]
    name: str
    spec: Service | None  # None: no longer declared, or its deployment is being deleted
    revisions: Mapping[int, RevisionRecord]
    stored: Found[JobRecord]
    runs: tuple[Record[RunRecord], ...]  # by number
    views: Mapping[str, list[AllocationView]]  # containers by run
    stats: tuple[NodeStats, ...]

    @property
    def record(self) -> JobRecord:
        return self.stored.value or JobRecord()


class JobController:
    """The loop that advances runs."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._config = config
        self._services: set[tuple[str, str]] = set()  # that may have series of metrics
        self._gates = DependencyGates(tables, cache, clock)
        self._changed: Wakeup = cache.changed(
            tables.deployments,
            tables.scale,
            tables.jobs,
            tables.runs,
            tables.allocations,
            tables.status,
            tables.stats,
            tables.outages,
        )

    async def turn(self) -> None:
        """Advance all runs, then wait for a changed record or the next deadline."""
        wake_at = await self.run_once()
        limit_s = self._config.rollout.resync_s
        wait_s = limit_s if wake_at is None else min(limit_s, max(0.0, wake_at - self._clock.now()))
        await self._changed.wait(wait_s)

    async def run_once(self) -> float | None:
        """Advance every run by one step; return when to check again even if nothing changes."""
        if self._cache.is_stale:
            return None
        self._remove_old_series()
        times: list[float | None] = []
        for job in self._read_jobs():
            is_behind = job.record.is_due or job.record.revision < job.deployment.value.revision
            if job.spec is not None and has_runs(job.spec) and is_behind:
                await self._process_deploys(job, job.spec)
                continue  # this has changed the job's records, which starts the next turn
            times += [await self._advance_run(job, run) for run in job.runs if not run.value.is_over]
            await self._remove_old_runs(job)
        return min((at for at in times if at is not None), default=None)

    def _remove_old_series(self) -> None:
        """Remove the series of removed services from `/metrics`: each preview would leave its own."""
        records = self._cache.snapshot(self._tables.deployments)
        services = {(key[0], name) for key, record in records.items() for name in ("", *record.value.spec.services)}
        services |= {(key[0], key[1]) for key in self._cache.snapshot(self._tables.runs)}  # may still be counted
        if self._services - services:
            remove_series_of_old_services(lambda deployment, service: (deployment.lower(), service) in services)
        self._services = services

    # -- reading -------------------------------------------------------------------------------------------------------

    def _read_jobs(self) -> list[_Job]:
        tables, cache = self._tables, self._cache
        runs: dict[tuple[str, ...], list[Record[RunRecord]]] = {}
        for key, run in sorted(cache.snapshot(tables.runs).items()):
            runs.setdefault(key[:2], []).append(run)
        keys = cache.snapshot(tables.jobs).keys() | runs.keys()
        deployments = cache.snapshot(tables.deployments)
        keys |= {
            (key[0], name)
            for key, record in deployments.items()
            for name, spec in record.value.spec.services.items()
            if has_runs(spec)
        }
        if not keys:
            return []
        views: dict[tuple[str, ...], dict[str, list[AllocationView]]] = {}
        for key, containers in run_views(cache, tables).items():
            by_run = views.setdefault(key, {})
            for view in containers:
                by_run.setdefault(view.allocation.run, []).append(view)
        revisions: dict[str, dict[int, RevisionRecord]] = {}
        for key, revision in cache.snapshot(tables.revisions).items():
            revisions.setdefault(key[0], {})[revision.value.revision] = revision.value
        stats = read_reports(cache, tables)
        jobs = []
        for key in sorted(keys):
            record = deployments.get((key[0],))
            if record is None:
                continue  # the deployment is being removed, with these records
            spec = None if record.value.deleting else record.value.spec.services.get(key[1])
            if spec is not None and not has_runs(spec) and not any(run.value.command for run in runs.get(key, ())):
                spec = None
            jobs.append(
                _Job(
                    deployment=record,
                    name=key[1],
                    spec=spec,
                    revisions=revisions.get(key[0], {}),
                    stored=cache.find(tables.jobs, *key),
                    runs=tuple(runs.get(key, ())),
                    views=views.get(key, {}),
                    stats=stats,
                )
            )
        return jobs

    # -- a deploy ------------------------------------------------------------------------------------------------------

    async def _process_deploys(self, job: _Job, spec: Service) -> None:
        """Decide once whether the new revisions start a run."""
        tables, record, now = self._tables, job.deployment.value, self._clock.now()
        trigger = trigger_of(job.name, job.record.revision, record.revision, job.revisions)
        trigger = "run" if job.record.is_due and trigger == "same" else trigger
        updated = msgspec.structs.replace(job.record, revision=record.revision, is_due=False)
        writes: list[Operation] = []
        guards: list[Compare] = [tables.deployments.compare(job.deployment), tables.jobs.compare(job.stored)]
        if _schedule_of(job.revisions.get(job.record.revision), job.name) != (spec.schedule, spec.timezone):
            updated = msgspec.structs.replace(updated, scheduled_at=0.0)  # the new schedule counts from now on
        if trigger == "restored" and updated.outcome != "none":
            updated = msgspec.structs.replace(updated, outcome="succeeded")
        elif trigger == "run" and runs_on_deploy(spec):
            updated, run = new_run(updated, record.spec.name, job.name, record.revision, "deploy", now)
            run_guards, writes = run_operations(tables, run, f"for revision {record.revision}", now)
            guards += run_guards
        await self._cache.write(tables, guards, [tables.jobs.op_put(job.stored.key, updated), *writes])

    # -- a run ---------------------------------------------------------------------------------------------------------

    async def _advance_run(self, job: _Job, stored: Record[RunRecord]) -> float | None:
        run, others = stored.value, [one.value for one in job.runs if one is not stored]
        record, is_waiting = job.deployment.value, run.state == "waiting"
        if is_waiting and run.trigger == "schedule" and job.spec is not None:
            run = msgspec.structs.replace(run, revision=record.revision)  # its own may have been rolled back meanwhile
        own = job.revisions.get(run.revision)
        spec = own.spec.services.get(job.name) if own is not None else None
        if spec is None:  # the run has waited for so long that its revision was removed
            spec = job.spec or Service(name=job.name, image=ImageSpec(name=""))
            run = msgspec.structs.replace(run, revision=job.deployment.value.revision)
        why_unwanted, why_blocked = check_other_runs(run, others, spec)
        gate = OPEN
        if is_waiting and not why_blocked:
            is_automatic = run.trigger in ("deploy", "schedule")
            ordered = self._gates.in_deploy_order(record, job.revisions, spec) if is_automatic else spec
            gate = self._gates.gate_for(run.deployment, ordered, run.created_at)
            if gate.is_open and (run.trigger == "deploy" or run.stops_users):
                gate = self._gates.gate_for_release(record, job.revisions, job.name)
            elif gate.is_open and spec.rtype == "cron":
                gate = self._gates.gate_for_cron(record, job.revisions, job.name)
        if is_waiting and run.trigger == "deploy" and record.restores is not None and run.revision < record.revision:
            why_unwanted = why_unwanted or f"revision {run.revision} was taken back"
        if job.spec is None:
            is_deleting = job.deployment.value.deleting
            why_unwanted = "the deployment is being deleted" if is_deleting else "the job is no longer declared"
        elif not has_runs(job.spec) and run.command is None:
            why_unwanted = "the job became a service"
        run_view = RunView(
            run=run,
            spec=spec,
            views=tuple(job.views.get(str(run.run), ())),
            stats=job.stats,
            why_unwanted=why_unwanted,
            why_blocked=why_blocked or ("" if gate.is_open else gate.why),
            why_hopeless=gate.why if gate.state == "failed" else "",
        )
        if job.spec is not None and not why_unwanted:
            missing = list_missing(self._cache, self._tables, run.deployment)
            run_view = msgspec.structs.replace(
                run_view, why_unwanted=check_held_run(run_view, others, job.spec, missing)
            )
        next_step = next_run_step(run_view, self._clock.now(), self._config.restart, self._config.jobs)
        if next_step.run is not None or next_step.create or next_step.retry or next_step.stop:
            await self._write_step(job, stored, run_view, next_step)
        return min((at for at in (next_step.wake_at, gate.ask_at) if at is not None), default=None)

    async def _write_step(self, job: _Job, stored: Record[RunRecord], run_view: RunView, next_step: RunStep) -> None:
        tables, now = self._tables, self._clock.now()
        run = next_step.run or run_view.run
        guards: list[Compare] = [tables.runs.compare(stored)]
        writes: list[Operation] = []
        parts = [self._create_container(run, number, run_view.spec, now) for number in next_step.create]
        parts += [self._retry_container(view, allocation, why, now) for view, allocation, why in next_step.retry]
        parts += [self._stop_container(view, now) for view in next_step.stop]
        limit = (self._config.store.batch_operations - 6) // 2
        if len(parts) > limit and run.is_over:  # the remaining containers are stopped first
            run = msgspec.structs.replace(run, state="running", ended_at=None)
        for part_guards, part_writes in parts[:limit]:  # the remaining parts are decided again after this write
            guards += part_guards
            writes += part_writes
        if run != stored.value:
            writes.append(tables.runs.op_put(stored.key, run))
        if run.state != stored.value.state:
            writes.append(self._run_event(run, now))
        if run.is_over:
            guards.append(tables.jobs.compare(job.stored))
            writes.append(
                tables.jobs.op_put(job.stored.key, with_result(job.record, run, [other.value for other in job.runs]))
            )
        if await self._cache.write(tables, guards, writes) and run.state != stored.value.state:
            _count_run(run)
            log.info("run changed", extra={"run": run.name, "state": run.state, "why": run.message})

    def _create_container(
        self, run: RunRecord, number: int, spec: Service, now: float
    ) -> tuple[list[Compare], list[Operation]]:
        allocation = Allocation(
            id=run_allocation_id(run.name, run.created_at, number),
            deployment=run.deployment,
            service=run.service,
            replica=number,
            revision=run.revision,
            workload=fingerprint(spec),
            created_at=now,
            run=str(run.run),
            command=run.command,
        )
        put = self._tables.allocations.op_put(allocation.id, allocation)
        return [unchanged(put.key, 0)], [put]

    def _retry_container(
        self, view: AllocationView, allocation: Allocation, why: str, now: float
    ) -> tuple[list[Compare], list[Operation]]:
        tables = self._tables
        event = decided(allocation, "restarted", why, at=now, level="warning")
        status = unchanged(tables.status.store_key(allocation.id), view.status_revision)
        own = unchanged(tables.allocations.store_key(allocation.id), view.mod_revision)
        put = tables.allocations.op_put(allocation.id, allocation)
        return [own, status], [put, tables.op_put_decision(event)]

    def _stop_container(self, view: AllocationView, now: float) -> tuple[list[Compare], list[Operation]]:
        stopped = msgspec.structs.replace(view.allocation, desired="stopped", stopped_at=now)
        put = self._tables.allocations.op_put(stopped.id, stopped)
        return [unchanged(put.key, view.mod_revision)], [put]

    def _run_event(self, run: RunRecord, now: float) -> Operation:
        texts = {"running": "started", "succeeded": "exited with code 0"}
        message = f"run {run.run}: {run.message or texts.get(run.state, run.state)}"
        level: Level = "error" if run.state == "failed" else "info"
        event = Decision(
            at=now,
            kind=f"run-{run.state}",
            deployment=run.deployment,
            service=run.service,
            revision=run.revision,
            message=message,
            level=level,
        )
        return self._tables.op_put_decision(event)

    # -- old runs ------------------------------------------------------------------------------------------------------

    async def _remove_old_runs(self, job: _Job) -> None:
        """Remove the records of runs that are no longer kept. Containers come first: after a crash in between, the run
        is still there and this starts again."""
        if job.deployment.value.deleting:
            return  # rollout.py removes all records of the deployment once its containers have stopped
        tables, now = self._tables, self._clock.now()
        runs = [run.value for run in job.runs]
        if job.spec is not None:
            expired = expired_runs(runs, job.spec.job.keep, now, self._config.jobs)
        else:  # runs of a removed job are kept as long as stopped replicas of a removed service
            expired = [
                run
                for run in runs
                if run.is_over and now >= (run.ended_at or 0.0) + self._config.rollout.keep_stopped_s
            ]
        numbers = {run.run for run in expired}
        size = self._config.store.batch_operations // 2
        for stored in job.runs:
            if stored.value.run not in numbers:
                continue
            writes: list[Operation] = []
            for view in job.views.get(str(stored.value.run), ()):
                writes += [
                    tables.allocations.op_delete(view.allocation.id),
                    tables.status.op_delete(view.allocation.id),
                ]
            writes.append(tables.runs.op_delete(stored.key))
            for at in range(0, len(writes), size):
                await self._cache.write(tables, (tables.runs.compare(stored),), writes[at : at + size])
        if job.spec is None and not job.runs and job.stored.value is not None:
            await self._cache.write(
                tables, (tables.jobs.compare(job.stored),), (tables.jobs.op_delete(job.stored.key),)
            )


def _count_run(run: RunRecord) -> None:
    """Count a run that has just started or ended, for `/metrics`."""
    if run.state == "running":
        _STARTED.labels(run.deployment, run.service).inc()
    elif run.is_over:
        _ENDED.labels(run.deployment, run.service, run.state).inc()
        if run.begun_at is not None and run.ended_at is not None:
            _SECONDS.labels(run.deployment, run.service).observe(max(0.0, run.ended_at - run.begun_at))


def _schedule_of(revision: RevisionRecord | None, service: str) -> tuple[str | None, str] | None:
    spec = revision.spec.services.get(service) if revision is not None else None
    return (spec.schedule, spec.timezone) if spec is not None else None


def run_operations(tables: Tables, run: RunRecord, why: str, now: float) -> tuple[Sequence[Compare], list[Operation]]:
    """Return guards and writes of a new run, beside those of its job's record."""
    put = tables.runs.op_put(run_key(run.deployment, run.service, run.run), run)
    event = Decision(
        at=now,
        kind="triggered",
        deployment=run.deployment,
        service=run.service,
        revision=run.revision,
        message=f"run {run.run}: {why}",
    )
    return [unchanged(put.key, 0)], [put, tables.op_put_decision(event)]
