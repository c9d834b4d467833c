"""Finds how far the runs of a job or cron are, and how long a deploy waits for them. Pure."""

from collections.abc import Collection, Sequence

import msgspec

from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.jobs import JobRecord, Outcome, RunRecord
from zlayer.model.records import DeploymentRecord

_UNLIMITED_S = 10 * 365 * 86400.0


def list_held(runs: Sequence[RunRecord], views: Sequence[AllocationView]) -> Collection[int]:
    """Return the numbers of the open runs that have no container on a node. While their deployment lacks data, they
    may wait for a volume or a database until an operator acts, so no client waits for them."""
    placed = {view.allocation.run for view in views if view.allocation.node is not None}
    return {run.run for run in runs if not run.is_over and str(run.run) not in placed}


def is_obsolete(record: DeploymentRecord, job: JobRecord | None, run: RunRecord) -> bool:
    """Return whether the run failed in a deploy that a later deploy or undo has replaced, which needed no run."""
    is_replaced = run.trigger == "deploy" and run.revision not in (record.revision, record.rolled_back_from)
    return is_replaced and run.state == "failed" and job is not None and job.outcome == "succeeded"


class JobProgress(msgspec.Struct, frozen=True, kw_only=True):
    """The progress of the run that the newest deploy started."""

    outcome: Outcome = "waiting"
    # Start of the newest run; None: the run is waiting, or the deploy has not been processed
    begun_at: float | None = None
    why: str = ""  # why it failed
    has_open_run: bool = False  # a run of a deploy, or one with `stops_users`, waits or runs


def progress_of(revision: int, job: JobRecord | None, runs: Sequence[RunRecord]) -> JobProgress:
    """Return the progress of a job at `revision` of its deployment. `runs`: by number."""
    has_open_run = any((run.trigger == "deploy" or run.stops_users) and not run.is_over for run in runs)
    if job is None or job.is_due or job.revision < revision:  # the controller decides in a moment whether a run starts
        return JobProgress(has_open_run=has_open_run)
    last = runs[-1] if runs else None
    why = describe_failure(runs) if job.outcome == "failed" else ""
    begun_at = last.begun_at if last is not None else None
    return JobProgress(outcome=job.outcome, begun_at=begun_at, why=why, has_open_run=has_open_run)


def describe_failure(runs: Sequence[RunRecord]) -> str:
    """Return how the newest run that a deploy started failed; if that run is no longer kept, the newest failed run."""
    failed = [run for run in runs if run.state in ("failed", "cancelled")]
    newest = next((run for run in reversed(failed) if run.trigger == "deploy"), failed[-1] if failed else None)
    return f"run {newest.run} {newest.state}: {newest.message}" if newest is not None else "its run failed"


def max_wait_s(service: Service, runs: Sequence[RunRecord], held: Collection[int] = ()) -> float:
    """Return how long a deploy may wait for the run that it started; 0: it started none, or that one is held."""
    if not any(run.trigger == "deploy" and not run.is_over and run.run not in held for run in runs):
        return 0.0
    return service.job.timeout_s or _UNLIMITED_S
