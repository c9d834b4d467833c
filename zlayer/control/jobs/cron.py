"""Starts the runs of crons when their schedules are due, each in one transaction with its job's record.

Schedules follow the wall clock, and its jumps are noticed within seconds. Everything else about a run is in jobs.py.
"""

from datetime import datetime
from zoneinfo import ZoneInfo

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.jobs.cron_core import ScheduleCheck, check_schedule, schedule_problem
from zlayer.control.jobs.jobs import run_operations
from zlayer.control.jobs.jobs_core import new_run
from zlayer.model.deployment import Service
from zlayer.model.jobs import OVERRUNS, JobRecord, RunRecord
from zlayer.model.records import Decision, DeploymentRecord
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.store import Compare, Operation, Record, Tables, WatchCache, service_key


class CronController:
    """The loop that starts scheduled runs."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, wall: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._wall = wall
        self._config = config
        self._changed: Wakeup = cache.changed(tables.deployments, tables.jobs, tables.scale)

    async def turn(self) -> None:
        """Start the runs that are due, then wait for a change or for the next scheduled time."""
        wake_at = await self.run_once()
        limit_s = self._config.rollout.resync_s
        wait_s = limit_s if wake_at is None else min(limit_s, max(0.0, wake_at - self._wall.now()))
        await self._changed.wait(wait_s)

    async def run_once(self) -> float | None:
        """Start the runs that are due; return the next scheduled time of any cron."""
        if self._cache.is_stale:
            return None
        times = []
        jobs = self._cache.snapshot(self._tables.jobs)
        for record in self._cache.snapshot(self._tables.deployments).values():
            for name, service in record.value.spec.services.items():
                job = jobs.get(service_key(record.value.spec.name, name)) if service.rtype == "cron" else None
                if job is None or record.value.deleting or job.value.revision != record.value.revision:
                    continue  # jobs.py has to process the new revision first; its write wakes this loop
                if record.value.spec.branch or self._config.is_rehearsal:
                    continue  # previews and rehearsals follow no schedule
                if self._waits_for_data(record.value):
                    continue  # as while zlayer does not run: `catch_up` decides afterwards
                if not job.value.is_enabled or schedule_problem(service):
                    continue  # status and `zlayer cron ls` report the problem
                check = check_schedule(service, job.value.scheduled_at, self._wall.now())
                if check.scheduled_at != job.value.scheduled_at:
                    await self._apply_check(record, service, job, check)
                times.append(check.next_at)
        return min((at for at in times if at is not None), default=None)

    def _waits_for_data(self, deployed: DeploymentRecord) -> bool:
        scales = (
            self._cache.find(self._tables.scale, deployed.spec.key, name).value for name in deployed.spec.services
        )
        return any(map(waits_for_data, scales))

    async def _apply_check(
        self, record: Record[DeploymentRecord], service: Service, job: Record[JobRecord], check: ScheduleCheck
    ) -> None:
        tables, now = self._tables, self._clock.now()
        deployment, revision = record.value.spec.name, record.value.revision
        updated = msgspec.structs.replace(job.value, scheduled_at=check.scheduled_at)
        if not job.value.scheduled_at:
            updated = msgspec.structs.replace(updated, schedule_since=check.scheduled_at, overruns=())
        guards: list[Compare] = [tables.deployments.compare(record), tables.jobs.compare(job)]
        writes: list[Operation] = []
        open_runs = self._list_open_runs(deployment, service)
        why = why_run_refused(open_runs, service, self._config.jobs.open_runs)
        if check.due_at is not None and not why:
            updated, run = new_run(
                updated, deployment, service.name, revision, "schedule", now, scheduled_at=check.due_at
            )
            more_guards, writes = run_operations(
                tables, run, f"scheduled for {_local_time(check.due_at, service)}", now
            )
            guards += more_guards
        elif check.due_at is not None or check.missed_at is not None:
            at = check.due_at or check.missed_at or 0.0
            if check.due_at is None:
                updated = msgspec.structs.replace(updated, missed_at=updated.missed_at or at)
            else:
                overruns = sorted({*updated.overruns, open_runs[0].run})
                updated = msgspec.structs.replace(updated, overruns=tuple(overruns[-OVERRUNS:]))
            why = why or "zlayer was not running then, or the clock was set forward (catch_up: none)"
            event = Decision(
                at=now,
                kind="skipped" if check.due_at is not None else "missed",
                deployment=deployment,
                service=service.name,
                revision=revision,
                message=f"no run at {_local_time(at, service)}: {why}",
                level="warning",
            )
            writes = [tables.op_put_decision(event)]
        await self._cache.write(tables, guards, [tables.jobs.op_put(job.key, updated), *writes])

    def _list_open_runs(self, deployment: str, service: Service) -> list[RunRecord]:
        job = service_key(deployment, service.name)
        return [
            run.value
            for key, run in self._cache.snapshot(self._tables.runs).items()
            if key[:2] == job and not run.value.is_over
        ]


def why_run_refused(open_runs: list[RunRecord], service: Service, limit: int) -> str:
    """Return why another run may not start: `concurrency`, or the limit of unfinished runs; empty: it may."""
    if open_runs and service.rtype == "cron" and service.concurrency == "forbid":
        return f"run {open_runs[0].run} has not finished (concurrency: forbid)"
    return f"{len(open_runs)} runs have not finished, which is the limit" if len(open_runs) >= limit else ""


def _local_time(at: float, service: Service) -> str:
    """Return the time in the schedule's time zone."""
    return datetime.fromtimestamp(at, ZoneInfo(service.timezone)).isoformat(sep=" ", timespec="seconds")
