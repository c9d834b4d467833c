"""Routes for runs of jobs and cron services: list, start, read, cancel."""

import asyncio
import contextlib
from typing import Annotated, Any

from litestar import Controller, Request, Response, get, post
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import check_deployment, visible_to
from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, Limits, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.streams.responses import while_connected
from zlayer.config import ApiLimits
from zlayer.errors import InvalidError
from zlayer.model.job_api import JobDetails, RunDetails, TriggerRequest
from zlayer.spec import parse_duration

Caller = Request[Any, Any, Any]


class JobRoutes(Controller):
    """`/api/v1/jobs`. A name is `deployment.service`, or `service` if only one deployment has it."""

    path = "/api/v1/jobs"
    tags = ["Jobs"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "reader", "scope": "job"}  # noqa: RUF012

    @get(responses=problems(404), opt={"role": "reader", "scope": "own"})
    async def list_jobs(self, deps: Deps, request: Caller, deployment: FromQuery[str] = "") -> list[JobDetails]:
        """List jobs and cron services by name, each with its newest run."""
        check_deployment(request, deployment)
        return [job for job in deps.jobs.list(deployment) if visible_to(request)(job.deployment)]

    @get("/{name:str}", responses=problems(400, 404))
    async def get_job(self, name: FromPath[str], deps: Deps) -> JobDetails:
        """Read one job or cron service with its newest run."""
        return deps.jobs.job(name)

    @post(
        "/{name:str}/trigger",
        status_code=202,
        responses=problems(400, 404, 409, 413, 415),
        opt={"role": "operator", "scope": "job"},
    )
    async def trigger_job(
        self,
        name: FromPath[str],
        deps: Deps,
        limits: Limits,
        request: Caller,
        data: JSONBody[TriggerRequest | None] = None,
        wait: FromQuery[str] = "",
    ) -> Response[RunDetails]:
        """Start a run.

        With `wait` (for example `1m`) the response comes with status 200 when the run has finished, or with 202 after
        that time.
        """
        wait_s = _parse_wait(wait, limits)
        data = data or TriggerRequest()
        release = deps.jobs.find_release(name) if data.command is None else None
        sqlite = deps.data.sqlite
        has_sqlite = release is not None and sqlite is not None and await sqlite.may_have_database(*release)
        run = await deps.jobs.trigger(name, data.request, data.command, stops_users=has_sqlite)
        log_write(request, "run", run.deployment, service=run.service, run=run.run)
        return await _wait_for_run(run, wait_s, deps, request)

    @get("/{name:str}/executions", responses=problems(400, 404))
    async def list_executions(
        self,
        name: FromPath[str],
        deps: Deps,
        limit: Annotated[int, QueryParameter(ge=1)] = 50,
        status: FromQuery[str] = "",
    ) -> list[RunDetails]:
        """List the stored runs of a job, the newest first, optionally only those with one `status`."""
        return [run for run in deps.jobs.runs(name) if status in ("", run.status)][:limit]

    @get("/{name:str}/status", responses=problems(400, 404))
    async def get_execution(
        self, name: FromPath[str], deps: Deps, limits: Limits, request: Caller, wait: FromQuery[str] = ""
    ) -> Response[RunDetails]:
        """Read one run, `deployment.service.run`.

        With `wait` the response comes when the run has finished, or after that time.
        """
        wait_s = _parse_wait(wait, limits)
        response = await _wait_for_run(deps.jobs.run(name), wait_s, deps, request)
        response.status_code = 200
        return response

    @post(
        "/{name:str}/cancel",
        status_code=200,
        responses=problems(400, 404, 409),
        opt={"role": "operator", "scope": "job"},
    )
    async def cancel_execution(self, name: FromPath[str], deps: Deps, request: Caller) -> RunDetails:
        """Stop a run with its stop signal and grace period. A finished run is not changed."""
        run = await deps.jobs.cancel(name)
        log_write(request, "cancel", run.deployment, service=run.service, run=run.run)
        return run


def _parse_wait(text: str, limits: ApiLimits) -> float:
    if not text:
        return 0.0
    try:
        return min(parse_duration(text), limits.exec_timeout_cap_s)
    except ValueError as exc:
        raise InvalidError(f"wait={text[:20]} is not a duration", why=str(exc), fix="use e.g. wait=1m") from exc


async def _wait_for_run(run: RunDetails, wait_s: float, deps: ServerDeps, request: Caller) -> Response[RunDetails]:
    """Return the run once it has finished, or after `wait_s`."""

    async def until_over() -> None:
        changed = deps.jobs.changed()
        while not deps.jobs.is_over(run.deployment, run.service, run.run):
            await changed.wait()

    if wait_s > 0:
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await while_connected(request.receive, until_over())
        run = deps.jobs.run(run.id)
    return Response(run, status_code=200 if run.completed_at is not None else 202)
