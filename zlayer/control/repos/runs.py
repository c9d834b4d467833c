"""Executes a run on the leader: starts its job, watches it, and stores its end."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import NamedTuple

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.control.admission.admission import Admission
from zlayer.control.jobs.job_requests import JobRequests
from zlayer.control.repos.access import RepoSecrets
from zlayer.control.repos.heads import list_missing_programs
from zlayer.control.repos.job_machine import prepare_machine
from zlayer.control.repos.job_spec_core import RUN_S, define_job, name_job
from zlayer.control.repos.run_session import RunSession
from zlayer.errors import NotFoundError, StoreError, ZlayerError
from zlayer.model.job_api import RunDetails
from zlayer.model.repos.git_core import describe_missing_programs
from zlayer.model.repos.job import End
from zlayer.model.repos.records import JOB_SERVICE, RepoRecord, Run, Trouble
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

LOG_EVERY_S = 0.5
QUIET_START_S = 5.0  # a job that has not started by then reports why
INTERRUPTED = 130


class RunParts(NamedTuple):
    """What a leader needs for runs."""

    tables: Tables  # with the leader's guarded writes
    cache: WatchCache
    clock: Clock
    admission: Admission
    jobs: JobRequests
    sealed: RepoSecrets
    node: str
    image_layout: Path
    serve: Callable[[RunSession], AbstractAsyncContextManager[None]]  # the API on the session's socket


async def execute_run(parts: RunParts, repo: RepoRecord, run: Run) -> End:
    """Return the result, after the log was stored. Raises StoreError."""
    session = RunSession(repo, run, parts.tables, parts.cache, parts.clock, parts.sealed, parts.node)
    await session.store_log()
    try:
        end = await _run_job(parts, session, repo, run)
    except StoreError:
        raise
    except (ZlayerError, OSError) as exc:
        why = exc.summary if isinstance(exc, ZlayerError) else str(exc)
        end = _fail(Trouble(what="the run's job cannot be started", why=why, is_temporary=True))
    if session.end is None and end.trouble is not None:
        parts_of_error = (("zlayer", end.trouble.what), ("  why", end.trouble.why), ("  try", end.trouble.fix))
        session.add_output("".join(f"{name}: {text}\n" for name, text in parts_of_error if text))
    await session.store_log()
    log.info("run of a repository ended", extra={"deployment": repo.name, "run": run.number, "state": end.state})
    return end


async def _run_job(parts: RunParts, session: RunSession, repo: RepoRecord, run: Run) -> End:
    if repo.url and (missing := list_missing_programs()):
        trouble = describe_missing_programs(parts.node, missing)
        return _fail(Trouble(what=trouble.what, fix=trouble.fix, is_temporary=True))
    machine = await in_thread(prepare_machine, parts.node, parts.image_layout)
    name = name_job(repo.id, run.number)
    async with parts.serve(session):
        await parts.admission.admit(define_job(name, machine, session.socket, session.code))
        try:
            async with asyncio.timeout(RUN_S):
                return await _watch_job(parts, session, repo.id, name)
        except TimeoutError:
            what = "has taken more than an hour" if session.has_begun else "has waited for an hour"
            return _fail(Trouble(what=f"the run {what}", is_temporary=not session.has_begun))


async def _watch_job(parts: RunParts, session: RunSession, repo_id: str, name: str) -> End:
    begun_at, waits = parts.clock.now(), ""
    while session.end is None:
        repo = parts.cache.find(parts.tables.repos, repo_id).value
        if repo is None or repo.run is None or repo.run.is_cancelled:
            return End(state="declined", exit_code=INTERRUPTED, trouble=Trouble(what="the run was cancelled"))
        job = _find_job(parts.jobs, name)
        if job is not None and job.completed_at is not None:
            why = job.message or f"exit code {job.exit_code}"
            return _fail(Trouble(what="the run's job has ended early", why=why, is_temporary=not session.has_begun))
        is_late = not session.has_begun and parts.clock.now() > begun_at + QUIET_START_S
        if (reason := job.message if job is not None and is_late else "") != waits:
            waits = reason
            session.add_output(f"waiting   for the run's job: {waits}\n" if waits else "")
            await session.change_run(waits=waits)
        await session.store_log()
        await session.changed.wait(LOG_EVERY_S)
    return session.end


def _find_job(jobs: JobRequests, deployment: str) -> RunDetails | None:
    try:
        return jobs.job(f"{deployment}.{JOB_SERVICE}").last_run
    except NotFoundError:
        return None


def _fail(trouble: Trouble) -> End:
    return End(state="failed", exit_code=1, trouble=trouble)
