"""Answers what users ask of jobs: list, run, cancel. It writes records, and the loop in jobs.py acts on them."""

from collections.abc import Iterator, Sequence
from typing import TypeAlias

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock, WallClock
from zlayer.config import Config
from zlayer.control.admission.missing_data import list_missing
from zlayer.control.changes import Change, ChangeWriter, StoredState
from zlayer.control.jobs.cron import why_run_refused
from zlayer.control.jobs.cron_core import schedule_problem
from zlayer.control.jobs.job_status_core import is_obsolete
from zlayer.control.jobs.jobs import run_operations
from zlayer.control.jobs.jobs_core import check_other_runs, new_run
from zlayer.control.nodes.node_reports import read_reports
from zlayer.control.replicas.dependencies import DependencyGates
from zlayer.control.replicas.deploy_order_core import find_releases
from zlayer.control.replicas.readiness_core import why_not_ready
from zlayer.errors import ConflictError, InvalidError, NotFoundError
from zlayer.model.allocation import AllocationView, RunCommand
from zlayer.model.cron_times import next_time
from zlayer.model.deployment import PRODUCTION, Deployment, Service
from zlayer.model.job_api import CronDetails, JobDetails, RunDetails
from zlayer.model.jobs import JobRecord, RunRecord, has_runs
from zlayer.model.records import Decision, DeploymentRecord
from zlayer.model.storage.missing_data_core import RESTORE_ALL, describe_mount, select_mounted
from zlayer.store import Found, Record, Tables, WatchCache, run_key, service_key, views_of

_Containers: TypeAlias = dict[str, list[AllocationView]]  # containers by the name of their run
_MAX_REQUEST_CHARS = 200
_LIST_JOBS = "to list all: zlayer job ls"


class JobRequests:
    """Reads jobs and runs, and accepts changes. Every call may raise StoreUnavailableError, and NotFoundError for an
    unknown name.

    A job is named `deployment.service`, or just `service` if only one deployment has it; a run by its job and number:
    `deployment.service.N`.
    """

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._wall = WallClock()  # the clock of schedules
        self._tables = tables
        self._cache = cache
        self._changes = ChangeWriter(tables, cache, clock, config)
        self._gates = DependencyGates(tables, cache, clock)

    # -- reading -------------------------------------------------------------------------------------------------------

    def list(self, deployment: str = "") -> Sequence[JobDetails]:
        """Return every job and cron, by name; with `deployment`, those of one deployment."""
        views = self._containers_by_run()
        deployments = self._cache.snapshot(self._tables.deployments)
        if deployment and (deployment.lower(),) not in deployments:
            raise NotFoundError(f"there is no deployment {deployment}", fix=_LIST_JOBS)
        return [
            self._describe_job(record.value, service, views)
            for key, record in sorted(deployments.items())
            if deployment.lower() in ("", key[0])
            for _, service in sorted(record.value.spec.services.items())
            if has_runs(service)
        ]

    def job(self, name: str) -> JobDetails:
        """Return one job or cron."""
        record, service = self._find_job(name)
        return self._describe_job(record.value, service, self._containers_by_run())

    def runs(self, name: str) -> Sequence[RunDetails]:
        """Return the kept runs of a job, the newest first."""
        record, service = self._find_job(name, has_command=True)
        runs, views = self._runs_of(record.value.spec.key, service.name), self._containers_by_run()
        if not runs:
            self._find_job(name)  # refuses a service, which has no runs
        return [self._describe_run(run.value, runs, service, views) for run in reversed(runs)]

    def run(self, name: str) -> RunDetails:
        """Return one run."""
        record, service, run = self._find_run(name)
        return self._describe_run(
            run.value, self._runs_of(record.value.spec.key, service.name), service, self._containers_by_run()
        )

    def crons(self) -> Sequence[CronDetails]:
        """Return every cron, by name."""
        return [self.cron(job.name) for job in self.list() if job.rtype == "cron"]

    def cron(self, name: str) -> CronDetails:
        """Return one cron. Raises InvalidError for a job, which has no schedule."""
        record, service = self._find_job(name)
        _require_schedule(record, service)
        job = self._job_record(record.value.spec.key, service.name).value or JobRecord()
        runs = self._runs_of(record.value.spec.key, service.name)
        last = runs[-1].value if runs else None
        is_preview = bool(record.value.spec.branch)
        trigger = f"zlayer cron trigger {record.value.spec.name}/{service.name}"
        problem = f"previews follow no schedule: {trigger}" if is_preview else schedule_problem(service)
        next_at = None
        if job.is_enabled and not problem:
            next_at = next_time(service.schedule or "", service.timezone, max(self._wall.now(), job.scheduled_at))
        return CronDetails(
            name=f"{record.value.spec.name}.{service.name}",
            schedule=service.schedule or "",
            timezone=service.timezone,
            enabled=job.is_enabled and not is_preview,
            last_run=last.created_at if last is not None else None,
            last_status=last.state if last is not None else "",
            next_run=next_at,
            problem=problem,
        )

    def newest(self, deployment: str, service: str) -> int:
        """Return the number of the newest run that is kept; 0: there is none."""
        runs = self._runs_of(deployment.lower(), service)
        return runs[-1].value.run if runs else 0

    def is_over(self, deployment: str, service: str, run: int) -> bool:
        """Return whether the run has ended, or is no longer known."""
        record = self._cache.snapshot(self._tables.runs).get(run_key(deployment, service, run))
        return record is None or record.value.is_over

    def changed(self) -> Wakeup:
        """Return a new Wakeup, which is notified of every change in the store."""
        return self._cache.changed()

    # -- writing -------------------------------------------------------------------------------------------------------

    def find_release(self, name: str) -> tuple[Deployment, Service] | None:
        """Return the job with its deployment, if it is a `release`. Raises NotFoundError, InvalidError."""
        record, job = self._find_job(name)
        spec = record.value.spec
        return (spec, job) if any(one.service == job.name for one in find_releases(spec.services)) else None

    async def trigger(
        self, name: str, request: str = "", command: RunCommand | None = None, *, stops_users: bool = False
    ) -> RunDetails:
        """Start a run now. Repeated calls with the same `request` return the same run. `command` replaces the service's
        for this run. `stops_users`: see `RunRecord`.

        Raises InvalidError (a service has replicas, not runs), ConflictError (the deployment is being deleted, or too
        many runs).
        """
        if len(request) > _MAX_REQUEST_CHARS:
            raise InvalidError(f"the name of the request has more than {_MAX_REQUEST_CHARS} characters")
        return await self._changes.change(
            name, lambda stored: self._decide_trigger(stored, name, request, command, stops_users=stops_users)
        )

    def _decide_trigger(
        self, stored: StoredState, name: str, request: str, command: RunCommand | None, *, stops_users: bool
    ) -> Change[RunDetails]:
        tables, now = stored.tables, stored.now
        record, service = self._find_job(name, has_command=command is not None)
        deployment = record.value
        if deployment.deleting:
            raise ConflictError(
                f"deployment {deployment.spec.name} is being deleted",
                fix="wait until it is deleted, then deploy it again",
            )
        spec = deployment.spec
        production = stored.find(tables.deployments, (spec.base or spec.name).lower()).value
        policy = production.spec.previews if production is not None else None
        if policy is not None and policy.is_prepared_by(spec.environment or PRODUCTION, service.name):
            raise ConflictError(
                f"{spec.name}.{service.name} would change the real data",
                why="it is the job `prepare` of the previews, which zlayer runs on a copy",
                fix="try it in a preview: zlayer ship --preview",
            )
        runs = self._runs_of(deployment.spec.key, service.name)
        existing = next((run.value for run in runs if request and run.value.request == request), None)
        if existing is not None:
            return Change(answer=self._describe_run(existing, runs, service, self._containers_by_run()))
        why = why_run_refused(
            [run.value for run in runs if not run.value.is_over], service, stored.config.jobs.open_runs
        )
        if why:
            fix = "wait for it, or stop it: zlayer job cancel"
            raise ConflictError(f"{deployment.spec.name}.{service.name} cannot run now", why=why, fix=fix)
        if not has_runs(service) and service.placement.singleton:
            raise ConflictError(
                f"{deployment.spec.name}.{service.name} cannot have a second container",
                why="placement.singleton allows one",
                fix=f"run the command inside it: zlayer exec {deployment.spec.name}/{service.name}",
            )
        job = self._job_record(deployment.spec.key, service.name)
        if command is not None and (service.job.parallelism > 1 or service.job.retries):
            command = msgspec.structs.replace(command, is_streamed=False)  # a session reads one container
        identity = (deployment.spec.name, service.name, deployment.revision)
        updated, run = new_run(job.value or JobRecord(), *identity, "operator", now, request=request, command=command)
        run = msgspec.structs.replace(run, stops_users=stops_users)
        guards, writes = run_operations(tables, run, "started by an operator", now)
        return Change(
            answer=self._describe_run(run, (), service, {}),
            guards=[tables.deployments.compare(record), tables.jobs.compare(job), *guards],
            writes=[tables.jobs.op_put(job.key, updated), *writes],
        )

    async def cancel(self, name: str) -> RunDetails:
        """Stop a run with the stop signal and grace period of its service. A run that has ended stays as it is."""
        return self.run(await self._changes.change(name, lambda stored: self._decide_cancel(stored, name)))

    def _decide_cancel(self, stored: StoredState, name: str) -> Change[str]:
        _, _, run = self._find_run(name)
        if run.value.is_over or run.value.ending is not None:
            return Change(answer=run.value.name)
        ending = msgspec.structs.replace(run.value, ending="cancelled", message="cancelled by an operator")
        return Change(
            answer=run.value.name,
            guards=[stored.tables.runs.compare(run)],
            writes=[stored.tables.runs.op_put(run.key, ending)],
        )

    async def enable(self, name: str, *, enabled: bool) -> CronDetails:
        """Let a cron's schedule start runs, or stop doing so. Raises InvalidError for a job, which has no schedule."""
        await self._changes.change(name, lambda stored: self._decide_enable(stored, name, enabled=enabled))
        return self.cron(name)

    def _decide_enable(self, stored: StoredState, name: str, *, enabled: bool) -> Change[None]:
        record, service = self._find_job(name)
        _require_schedule(record, service)
        job = self._job_record(record.value.spec.key, service.name)
        before = job.value or JobRecord()
        if before.is_enabled == enabled:
            return Change(answer=None)
        # Scheduled times before now do not count
        changed = msgspec.structs.replace(before, is_enabled=enabled, scheduled_at=0.0)
        event = Decision(
            at=stored.now,
            kind="enabled" if enabled else "disabled",
            deployment=record.value.spec.name,
            service=service.name,
            revision=record.value.revision,
            message=f"its schedule {'starts runs again' if enabled else 'starts no more runs'}",
        )
        return Change(
            answer=None,
            guards=[stored.tables.deployments.compare(record), stored.tables.jobs.compare(job)],
            writes=[stored.tables.jobs.op_put(job.key, changed)],
            decisions=[event],
        )

    # -- finding -------------------------------------------------------------------------------------------------------

    def _find_job(self, name: str, *, has_command: bool = False) -> tuple[Record[DeploymentRecord], Service]:
        """`has_command`: also return a service without runs, which can then have one."""
        deployment, dot, service = name.partition(".")
        if not dot:
            deployment, service = "", name
        matches = [match for match in self._jobs_named(service) if deployment.lower() in ("", match[0].value.spec.key)]
        if len(matches) == 1:
            record, spec = matches[0]
            if not has_command and not has_runs(spec):
                target = f"{record.value.spec.name}/{service}"
                raise InvalidError(
                    f"{record.value.spec.name}.{service} is a service",
                    why="it has replicas, not runs",
                    fix=f"write `rtype: job` in its file, or run one command: zlayer run {target} -- COMMAND",
                )
            return matches[0]
        if matches:
            names = ", ".join(f"{record.value.spec.name}.{service}" for record, _ in matches)
            raise InvalidError(f"several deployments have a job {service}", why=names, fix="name one of them")
        raise NotFoundError(f"there is no job {name}", fix=_LIST_JOBS)

    def _jobs_named(self, service: str) -> Iterator[tuple[Record[DeploymentRecord], Service]]:
        for _, record in sorted(self._cache.snapshot(self._tables.deployments).items()):
            spec = record.value.spec.services.get(service)
            if spec is not None:
                yield record, spec

    def _find_run(self, name: str) -> tuple[Record[DeploymentRecord], Service, Record[RunRecord]]:
        job, _, number = name.rpartition(".")
        if not job or not (number.isascii() and number.isdigit()):
            raise NotFoundError(f"there is no run {name}", why="runs are named deployment.service.NUMBER")
        record, service = self._find_job(job, has_command=True)
        for run in self._runs_of(record.value.spec.key, service.name):
            if run.value.run == int(number):
                return record, service, run
        why = f"job.keep keeps the last {service.job.keep}"
        raise NotFoundError(f"there is no run {number} of {job}", why=why, fix=f"zlayer job ls {job.replace('.', '/')}")

    def _job_record(self, deployment: str, service: str) -> Found[JobRecord]:
        return self._changes.read().find(self._tables.jobs, *service_key(deployment, service))

    def _runs_of(self, deployment: str, service: str) -> tuple[Record[RunRecord], ...]:
        """Return the runs of a job by number."""
        runs = self._cache.snapshot(self._tables.runs)
        return tuple(run for key, run in sorted(runs.items()) if key[:2] == (deployment, service))

    def _containers_by_run(self) -> _Containers:
        containers: _Containers = {}
        for view in views_of(self._cache, self._tables).values():
            allocation = view.allocation
            if allocation.run:
                name = f"{allocation.deployment}.{allocation.service}.{allocation.run}"
                containers.setdefault(name, []).append(view)
        return containers

    # -- showing -------------------------------------------------------------------------------------------------------

    def _describe_job(self, record: DeploymentRecord, service: Service, views: _Containers) -> JobDetails:
        runs = self._runs_of(record.spec.key, service.name)
        job = self._cache.find(self._tables.jobs, *service_key(record.spec.key, service.name)).value
        return JobDetails(
            name=f"{record.spec.name}.{service.name}",
            deployment=record.spec.name,
            service=service.name,
            rtype=service.rtype,
            image=service.image.name,
            open_runs=sum(not run.value.is_over for run in runs),
            last_run=self._describe_run(runs[-1].value, runs, service, views) if runs else None,
            is_failure_obsolete=bool(runs) and is_obsolete(record, job, runs[-1].value),
        )

    def _describe_run(
        self,
        run: RunRecord,
        runs: Sequence[Record[RunRecord]],
        service: Service,
        views: _Containers,
    ) -> RunDetails:
        containers = views.get(run.name, [])
        stats = read_reports(self._cache, self._tables)
        message = run.message
        if run.ending is not None and not run.is_over:
            message = f"stopping: {message}"
        elif run.state == "waiting":
            message = check_other_runs(run, [other.value for other in runs], service)[1]
            message = message or self._gates.gate_for(run.deployment, service, run.created_at).why
        elif run.state == "running":
            waiting = [
                view
                for view in containers
                if view.silent_since is not None or view.status is None or view.status.phase != "running"
            ]
            message = why_not_ready(waiting[0], stats) if waiting else ""
        started = [view.status.started_at for view in containers if view.status is not None and view.status.started_at]
        missing = select_mounted(service, list_missing(self._cache, self._tables, run.deployment))
        if missing and not (started or run.is_over or run.ending):
            message = f"waits until {describe_mount(missing[0])} has its data: {RESTORE_ALL}"
        return RunDetails(
            id=run.name,
            execution_id=run.name,
            deployment=run.deployment,
            service=run.service,
            run=run.run,
            status=run.state,
            trigger=run.trigger,
            revision=run.revision,
            created_at=run.created_at,
            scheduled_at=run.scheduled_at,
            started_at=min(started, default=None),
            completed_at=run.ended_at,
            exit_code=run.code,
            containers=len(containers),
            message=message,
            args=run.command.args if run.command is not None else None,
            is_streamed=run.command is not None and run.command.is_streamed,
        )


def _require_schedule(record: Record[DeploymentRecord], service: Service) -> None:
    if service.rtype != "cron":
        subject = f"{record.value.spec.name}.{service.name} is a {service.rtype}"
        raise InvalidError(subject, why="it has no schedule", fix="write `rtype: cron` and `schedule` in its file")
