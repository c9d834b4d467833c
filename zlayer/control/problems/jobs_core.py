"""Finds jobs whose last run failed, and crons whose runs are missed, skipped or overdue. Pure."""

from collections.abc import Iterator, Sequence
from datetime import datetime
from functools import partial
from itertools import islice
from zoneinfo import ZoneInfo

from zlayer.base.units import format_duration
from zlayer.control.jobs.cron_core import schedule_problem
from zlayer.control.jobs.job_status_core import is_obsolete
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Good, Problem, Undecided, problem_id
from zlayer.model.cron_times import scheduled_times
from zlayer.model.deployment import Service
from zlayer.model.jobs import OVERRUNS, JobRecord, RunRecord, has_runs
from zlayer.model.records import DeploymentRecord

TIMES = 3  # scheduled times without a success
LEAST_S = 30.0  # a schedule of seconds reaches three times while one container starts
RECENT_RUNS = 10  # among which overruns count
SLOW_FACTOR = 2  # a run hangs only if it lasts this much longer than the longest one that succeeded


def find_failed_jobs(status: ClusterStatus, now: float) -> Iterator[Finding]:
    """Yield the problems of all jobs and crons."""
    for observed in status.records.values():
        for service in observed.record.spec.services.values():
            is_off = status.is_rehearsal and service.rtype == "cron"
            if has_runs(service) and not (observed.record.deleting or is_off):
                runs = [run for run in observed.runs.get(service.name, ()) if run.command is None]
                yield from _judge_job(observed.record, service, observed.jobs.get(service.name), runs, now)
                yield from _find_abandoned(observed.record, runs)


def _find_abandoned(record: DeploymentRecord, runs: Sequence[RunRecord]) -> Iterator[Problem]:
    """Yield the runs of a deploy that was taken back. They continue: half a migration may do more harm."""
    for run in runs if record.restores is not None else ():
        if (run.state, run.trigger) == ("running", "deploy") and run.revision < record.revision:
            name = f"{record.spec.name}/{run.service}/{run.run}"
            yield Problem(
                kind="run",
                subject=name,
                summary=f"the run {name} continues, although revision {run.revision} was taken back",
                cause="it may hold locks in a database, and the next deploy waits for it",
                command=f"wait for it, or: zlayer job cancel {name}",
                deployment=record.spec.name,
                services=tuple(f"{record.spec.name}/{service}" for service in record.spec.services),
            )


def _judge_job(
    record: DeploymentRecord, service: Service, job: JobRecord | None, runs: Sequence[RunRecord], now: float
) -> Iterator[Finding]:
    """`runs`: by number, without those of another command."""
    deployment = record.spec.name
    name = f"{deployment}/{service.name}"
    problem = partial(Problem, kind="job", subject=name, deployment=deployment, services=(name,))
    yield Good("job", name)
    last = next((run for run in reversed(runs) if run.state in ("succeeded", "failed")), None)
    failed = last if last is not None and last.state == "failed" and not is_obsolete(record, job, last) else None
    cause = f"run {failed.run}: {failed.message}" if failed is not None and failed.message else ""
    logs = f"zlayer job logs {name}/{failed.run}" if failed is not None else ""
    if service.rtype == "cron" and job is not None and job.is_enabled and not record.spec.branch:
        if why := schedule_problem(service):
            yield problem(severity="error", summary=f"the cron {name} starts no runs", cause=why, occurrence="schedule")
            return
        summary = f"the cron {name} has not succeeded for {TIMES} scheduled times"
        overdue = partial(problem, severity="error", summary=summary, occurrence="overdue")
        if (hanging := _find_hanging(service, runs, now)) is not None:
            lasted = format_duration(now - hanging.created_at)
            cause = f"run {hanging.run} has been {hanging.state} for {lasted}; `job.timeout` ends such runs"
            yield overdue(cause=cause, command=f"zlayer job cancel {name}/{hanging.run}")
            return
        if _is_overdue(record, service, job, runs, now):
            yield overdue(cause=cause or "its runs were missed or cancelled", command=logs or f"zlayer why {name}")
            return
        yield from _find_lost_times(deployment, service, job)
    if failed is not None:
        part_of = problem_id("deploy", deployment) if failed.trigger == "deploy" else ""
        yield problem(summary=f"the job {name} failed", cause=cause, command=logs, part_of=part_of)
    elif runs and runs[-1].state != "succeeded" and last is not runs[-1]:
        yield Undecided("job", name)


def _find_lost_times(deployment: str, cron: Service, job: JobRecord) -> Iterator[Problem]:
    """Yield warnings about scheduled times at which no run started."""
    name = f"{deployment}/{cron.name}"
    warning = partial(Problem, subject=name, deployment=deployment, services=(name,))
    if job.missed_at:
        at = datetime.fromtimestamp(job.missed_at, ZoneInfo(cron.timezone))
        yield warning(
            kind="missed-run",
            summary=f"the cron {name} missed its run at {at:%Y-%m-%d %H:%M %Z}",
            cause="zlayer could not start it then; `catch_up: once` makes up for such runs",
            command=f"zlayer job run {name}",
        )
    is_frequent = len(job.overruns) >= OVERRUNS and job.runs - job.overruns[0] < RECENT_RUNS
    if is_frequent and cron.concurrency == "forbid":
        yield warning(
            kind="skipped-runs",
            summary=f"the cron {name} skips runs again and again",
            cause=f"the runs {', '.join(map(str, job.overruns))} were still active at the next scheduled time",
            command=f"write `concurrency: allow` or a less frequent `schedule` into {cron.name}, and deploy",
        )


def _since_success(runs: Sequence[RunRecord]) -> Sequence[RunRecord]:
    """Return the runs after the last one that succeeded."""
    return runs[max((index + 1 for index, run in enumerate(runs) if run.state == "succeeded"), default=0) :]


def _find_hanging(service: Service, runs: Sequence[RunRecord], now: float) -> RunRecord | None:
    """Return the run that has outlasted its own scheduled time and the next two, and takes much longer than usual."""
    run = next((run for run in _since_success(runs) if not run.is_over), None)
    if run is None:
        return None
    took_s = (good.ended_at - good.created_at for good in runs if good.state == "succeeded" and good.ended_at)
    is_slow = now - run.created_at > max(LEAST_S, SLOW_FACTOR * max(took_s, default=0.0))
    return run if is_slow and _has_passed(service, TIMES - 1, run.created_at, now) else None


def _is_overdue(
    record: DeploymentRecord, service: Service, job: JobRecord, runs: Sequence[RunRecord], now: float
) -> bool:
    """Return whether the runs of three scheduled times have failed, were cancelled or never started."""
    recent = _since_success(runs)
    if sum(run.state == "failed" and run.trigger == "schedule" for run in recent) >= TIMES:
        return True
    if job.runs and not runs:  # `job.keep` keeps none, so their results are not known
        return False
    ended_at = max((run.ended_at or run.created_at for run in runs if run.state == "succeeded"), default=None)
    known_since = ended_at or (runs[0].created_at - 1 if runs else 0.0)
    since = max(known_since, job.schedule_since or record.updated_at)
    # The time of an unfinished run has no result yet
    until = min((run.scheduled_at or run.created_at for run in recent if not run.is_over), default=now)
    return _has_passed(service, TIMES, since, min(until - 1, now - LEAST_S))


def _has_passed(service: Service, count: int, after: float, until: float) -> bool:
    """Return whether the schedule has `count` times between `after` and `until`."""
    if until <= after:
        return False
    times = (at for at in scheduled_times(service.schedule or "", service.timezone, after) if at > after)
    return next(islice(times, count - 1, None), until + 1) <= until
