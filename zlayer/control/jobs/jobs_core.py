"""Decides the next step of a run, and which old runs are removed. Pure: jobs.py writes the result.

A run is first waiting (for the run before it, or for a service that it depends on), then running, then ending (its
containers are being stopped), and at last succeeded, failed or cancelled. It never goes back, and nothing runs twice:
an attempt that may have started counts as used, however it ended, and another follows only if `job.retries` allows it.
An attempt that certainly never ran (its image or network was not available) is repeated without counting.
"""

from collections.abc import Collection, Sequence

import msgspec

from zlayer.config import JobLimits, RestartLimits
from zlayer.control.replicas.readiness_core import is_due, is_gone, why_not_ready, why_unknown
from zlayer.model.allocation import Allocation, AllocationView, ExitRecord, RunCommand
from zlayer.model.deployment import Service
from zlayer.model.jobs import JobRecord, Outcome, RunRecord, RunState, Trigger
from zlayer.model.node import NodeStats
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted
from zlayer.model.storage.volumes import VolumeKey

_MAX_DOUBLINGS = 16
KEEP_FAILED_S = 7 * 86400.0
_OUTCOMES: dict[RunState, Outcome] = {"succeeded": "succeeded", "failed": "failed", "cancelled": "failed"}


class RunView(msgspec.Struct, frozen=True, kw_only=True):
    """One run with its containers."""

    run: RunRecord
    spec: Service  # the service as declared in the run's revision
    views: tuple[AllocationView, ...] = ()
    stats: tuple[NodeStats, ...] = ()
    why_unwanted: str = ""  # why the run has to end; empty: it may continue
    why_blocked: str = ""  # what the run waits for before it starts
    why_hopeless: str = ""  # why the run can never start


class RunStep(msgspec.Struct, frozen=True, kw_only=True):
    """The changes that a run needs now, and the time of the next check if no record changes before."""

    run: RunRecord | None = None  # None: unchanged
    create: tuple[int, ...] = ()  # numbers of containers to create
    # Containers to restart, with the next attempt and the reason
    retry: tuple[tuple[AllocationView, Allocation, str], ...] = ()
    stop: tuple[AllocationView, ...] = ()
    wake_at: float | None = None


def new_run(
    job: JobRecord,
    deployment: str,
    service: str,
    revision: int,
    trigger: Trigger,
    now: float,
    *,
    request: str = "",
    scheduled_at: float | None = None,
    command: RunCommand | None = None,
) -> tuple[JobRecord, RunRecord]:
    """Return the next run of a job and the updated job record; both are written in one transaction."""
    run = RunRecord(
        deployment=deployment,
        service=service,
        run=job.runs + 1,
        revision=revision,
        trigger=trigger,
        request=request,
        scheduled_at=scheduled_at,
        created_at=now,
        command=command,
    )
    outcome: Outcome = "waiting" if trigger == "deploy" else job.outcome
    return msgspec.structs.replace(job, runs=run.run, outcome=outcome), run


def with_result(job: JobRecord, run: RunRecord, runs: Sequence[RunRecord] = ()) -> JobRecord:
    """Return the job's record after the end of `run`. `runs`: all runs of the job.

    Of the runs that deploys started, only the newest counts. The success of any other run clears a failure, and
    one with the job's own command makes up for missed runs.
    """
    if run.state == "succeeded" and run.command is None:
        job = msgspec.structs.replace(job, missed_at=0.0)
    has_successor = any(other.run > run.run and other.trigger == "deploy" for other in runs)
    if run.trigger == "deploy" and has_successor:  # the later deploy has its own migration
        return job
    if job.outcome == "succeeded" or (run.state != "succeeded" and run.trigger != "deploy"):
        return job
    return msgspec.structs.replace(job, outcome=_OUTCOMES.get(run.state, job.outcome))


def next_run_step(run_view: RunView, now: float, restart: RestartLimits, limits: JobLimits) -> RunStep:
    """Return the next step of a run; raises nothing. Unchanged records give the same step again."""
    run = run_view.run
    if run.is_over:
        return RunStep()
    if run.ending is None:
        run = _with_verdict(run_view, now, limits)
    if run.ending is not None:
        return _finish_run(run_view, run, now)
    if run.state == "waiting":
        if run_view.why_blocked:
            return RunStep()
        run = msgspec.structs.replace(run, state="running", begun_at=now)
    existing = {view.allocation.replica for view in run_view.views}
    retries = [
        (view, *_next_attempt(view, now, restart))
        for view in run_view.views
        if _has_ended(view) and not _has_succeeded(view)
    ]
    return RunStep(
        run=run if run != run_view.run else None,
        create=tuple(number for number in range(1, run_view.spec.job.parallelism + 1) if number not in existing),
        retry=tuple(retries),
        wake_at=_run_deadline(run, run_view.spec),
    )


def expired_runs(runs: Sequence[RunRecord], keep: int, now: float, limits: JobLimits) -> list[RunRecord]:
    """Return the ended runs that are no longer kept. The newest one stays for a while in any case, since a client may
    wait for its result. The newest failed one stays for a week unless `keep` is 0, so that its logs can be read."""
    ended = sorted((run for run in runs if run.is_over), key=lambda run: run.run, reverse=True)
    failed = next((run for run in ended if run.state == "failed" and run.command is None), None)
    surplus = ended[keep:]
    if keep and failed is not None and now < (failed.ended_at or 0.0) + KEEP_FAILED_S:
        surplus = [run for run in surplus if run is not failed]
    return [run for run in surplus if now >= (run.ended_at or 0.0) + limits.linger_s or run is not ended[0]]


def check_other_runs(run: RunRecord, others: Sequence[RunRecord], spec: Service) -> tuple[str, str]:
    """Return why the run has to end, and what it has to wait for, because of other runs; empty: nothing.

    A run that a deploy started waits for earlier runs, as do singletons.
    """
    is_replaced = spec.rtype == "cron" and spec.concurrency == "replace"
    if is_replaced or (run.trigger == "deploy" and run.state == "waiting"):
        later = next((other for other in others if other.run > run.run and other.trigger == run.trigger), None)
        if later is not None:
            return f"run {later.run} replaces it", ""
    if run.trigger == "deploy" or spec.placement.singleton or is_replaced:
        earlier = next((other for other in others if other.run < run.run and not other.is_over), None)
        if earlier is not None:
            return "", f"run {earlier.run} has not finished"
    return "", ""


def check_held_run(
    run_view: RunView, others: Sequence[RunRecord], present: Service, missing: Collection[VolumeKey]
) -> str:
    """Return why a run that gets no node, because a volume lacks its data, has to end; empty: it continues to wait.
    Otherwise it would block later runs, possibly for ever. `present`: the job as it is deployed now."""
    run, held_by = run_view.run, select_mounted(run_view.spec, missing)
    if not held_by or any(view.allocation.node is not None for view in run_view.views):
        return ""
    later = next((other for other in others if other.run > run.run and other.trigger == "deploy"), None)
    if later is not None and run.trigger == "deploy":
        return f"run {later.run} replaces it"
    dropped = sorted({*held_by} - {*select_mounted(present, missing)})
    return f"it waited for the data of {describe_mount(dropped[0])}, which is no longer mounted" if dropped else ""


# -- the state of a run ------------------------------------------------------------------------------------------------


def _with_verdict(run_view: RunView, now: float, limits: JobLimits) -> RunRecord:
    """Return the run, with `ending` set when it has to end now."""
    run, job = run_view.run, run_view.spec.job
    if run_view.why_unwanted:
        return _with_ending(run, "cancelled", run_view.why_unwanted)
    if run_view.why_hopeless and run.state == "waiting":
        return _with_ending(run, "failed", run_view.why_hopeless)
    for view in run_view.views:
        if view.allocation.node is None and view.allocation.is_too_large:
            return _with_ending(run, "failed", why_not_ready(view, run_view.stats))
        if _has_ended(view) and not _has_succeeded(view) and not _may_retry(view, job.retries, limits):
            return _with_ending(run, "failed", _describe_exit(view), _exit_of(view).code)
    if len(run_view.views) >= job.parallelism and all(_has_succeeded(view) for view in run_view.views):
        return _with_ending(run, "succeeded", "", 0)
    deadline = _run_deadline(run, run_view.spec)
    if deadline is not None and is_due(deadline, now, job.timeout_s or 0.0):
        return _with_ending(run, "failed", f"it did not finish within {job.timeout_s:g} s (job.timeout)")
    return run


def _with_ending(run: RunRecord, state: RunState, message: str, code: int | None = None) -> RunRecord:
    return msgspec.structs.replace(run, ending=state, message=message, code=code)


def _finish_run(run_view: RunView, run: RunRecord, now: float) -> RunStep:
    """Stop the remaining containers; end the run when none runs any more."""
    running = tuple(view for view in run_view.views if view.allocation.desired != "stopped")
    stop = run_view.spec.stop
    have_stopped = all(
        _has_ended(view) or view.allocation.node is None or is_gone(view, run_view.stats, now, stop)
        for view in run_view.views
    )
    if have_stopped and run.ending is not None:
        run = msgspec.structs.replace(run, state=run.ending, ended_at=now)
    times = [(view.allocation.stopped_at or now) + stop.grace_s for view in run_view.views] if not have_stopped else []
    return RunStep(
        run=run if run != run_view.run else None,
        stop=running,
        wake_at=min((at for at in times if at > now), default=None),
    )


def _run_deadline(run: RunRecord, spec: Service) -> float | None:
    return run.begun_at + spec.job.timeout_s if run.begun_at is not None and spec.job.timeout_s is not None else None


# -- one container -----------------------------------------------------------------------------------------------------


def _has_ended(view: AllocationView) -> bool:
    """Return whether the current attempt has ended, or counts as ended since its node was given up."""
    return view.is_lost or _has_reported_end(view)


def _has_reported_end(view: AllocationView) -> bool:
    status = view.status
    return status is not None and status.phase == "stopped" and status.attempt >= view.allocation.attempt


def _exit_of(view: AllocationView) -> ExitRecord:
    if not _has_reported_end(view):
        return ExitRecord(reason=why_unknown(view), cause="gone")
    exited = view.status.exit if view.status is not None else None
    return (
        exited if exited is not None else ExitRecord(reason="it exited, and its exit code is not known", cause="gone")
    )


def _has_succeeded(view: AllocationView) -> bool:
    exited = _exit_of(view)
    return _has_ended(view) and exited.code == 0 and exited.cause in ("ended", "")


def _never_ran(exited: ExitRecord) -> bool:
    return exited.cause in ("never-started", "init")


def _may_retry(view: AllocationView, retries: int, limits: JobLimits) -> bool:
    allocation, exited = view.allocation, _exit_of(view)
    if _never_ran(exited):
        return exited.temporary and allocation.interruptions + 1 < limits.start_tries
    if allocation.command is not None and allocation.command.is_interactive:
        return False  # its command came with a session, which has ended
    return allocation.attempt - allocation.interruptions <= retries


def _describe_exit(view: AllocationView) -> str:
    exited, allocation = _exit_of(view), view.allocation
    tries = allocation.attempt - allocation.interruptions
    count = f" ({tries} tries)" if tries > 1 and not _never_ran(exited) else ""
    container = f"container {allocation.replica}: " if allocation.replica > 1 else ""
    return f"{container}{exited.reason or 'it exited'}{count}"


def _next_attempt(view: AllocationView, now: float, restart: RestartLimits) -> tuple[Allocation, str]:
    """Return the allocation with its next attempt, after a delay that doubles as for services."""
    allocation, exited = view.allocation, _exit_of(view)
    never_ran = _never_ran(exited)
    repeats = allocation.interruptions if never_ran else allocation.failures
    delay_s = min(restart.first_s * 2.0 ** min(repeats, _MAX_DOUBLINGS), restart.cap_s)
    updated = msgspec.structs.replace(
        allocation,
        attempt=allocation.attempt + 1,
        start_at=now + delay_s,
        failures=allocation.failures + (not never_ran),
        interruptions=allocation.interruptions + never_ran,
        node=None if view.is_lost else allocation.node,
    )
    return updated, f"attempt {updated.attempt} in {delay_s:g} s: {_describe_exit(view)}"
