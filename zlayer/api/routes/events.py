"""Routes that say what happened and why: events, the history, and `zlayer why`."""

import asyncio
from collections.abc import Iterable
from typing import Annotated, Any

import msgspec
from litestar import Request, get
from litestar.params import FromPath, FromQuery, QueryParameter

from zlayer.api.auth.authorization import check_deployment, limits_of, visible_to
from zlayer.api.deps import Deps, Limits, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.streams.history import read_cluster_history, read_deployment_history
from zlayer.api.streams.logs import LogQuery, log_text
from zlayer.api.updates import find_way_back
from zlayer.base.redact import HIDDEN, hide_options
from zlayer.config import ApiLimits
from zlayer.control import find_error_line, with_cache_result
from zlayer.errors import InvalidError, NotFoundError, UnreachableError
from zlayer.model.databases.extensions import advise_on_extension, find_refused_extension
from zlayer.model.databases.owner_role import is_postgres_line
from zlayer.model.history import MONTH_S, HistoryView
from zlayer.model.jobs import has_runs
from zlayer.model.records import Decision
from zlayer.model.why import WhyView
from zlayer.node.dataplane import proxy_requests

Caller = Request[Any, Any, Any]
Since = Annotated[float, QueryParameter(gt=0, le=MONTH_S)]
Until = Annotated[float, QueryParameter(ge=0, le=MONTH_S)]

_MAX_EVENTS = 1000
_RECENT_REQUESTS = 10_000
_LINES = 8
_SEARCHED_LINES = 60  # for the error, which may be followed by a second traceback
_LINE_CHARS = 400


@get("/api/v1/events", tags=["Events"], responses=problems(400), opt={"role": "reader", "scope": "own"})
async def list_events(
    deps: Deps,
    request: Caller,
    deployment: FromQuery[str] = "",
    service: FromQuery[str] = "",
    limit: Annotated[int, QueryParameter(ge=1, le=_MAX_EVENTS)] = 50,
) -> list[Decision]:
    """List the newest events, the oldest first, optionally of one deployment or service."""
    if service and not deployment:
        raise InvalidError(f"the service {service} needs its deployment", fix="send deployment=NAME, too")
    check_deployment(request, deployment)
    is_visible = visible_to(request)
    events = await deps.decisions.list(deployment, service, limit=limit if is_visible("") else _MAX_EVENTS)
    return [event for event in events if is_visible(event.deployment)][-limit:]


@get("/api/v1/why", tags=["Events"], responses=problems(400, 404), opt={"role": "reader", "scope": "own"})
async def explain(
    target: Annotated[str, QueryParameter(min_length=1, max_length=4096)],
    deps: Deps,
    limits: Limits,
    request: Caller,
) -> WhyView:
    """Explain the state of DEPLOYMENT[/SERVICE[/REPLICA]] or a URL, for example why it does not run.

    `cause` is the most likely cause and `fix` how to fix it. Secrets are removed, also from log lines.
    """
    view = await deps.diagnostics.explain(target, lambda deployment: check_deployment(request, deployment))
    if any(fact.name == "cache" for fact in view.facts) and deps.node.proxy.watcher.has_recorder:
        requests = await asyncio.to_thread(proxy_requests, deps.node.proxy, deps.node.clock, limit=_RECENT_REQUESTS)
        view = with_cache_result(view, target, requests)
    lines = await _last_lines(view, deps, limits)
    view = msgspec.structs.replace(view, log=lines[-_LINES:], error_line=find_error_line(lines))
    view = hide_secrets(view, await _secret_values(view, deps))
    deployment = view.target.partition("/")[0]
    record = deps.admission.find_record(deployment.lower())
    if record is None:  # the target is a URL
        return view
    databases = [f"{deployment}/{name}" for name, one in record.spec.services.items() if is_postgres_line(one)]
    if databases and view.state != "ok" and (extension := find_refused_extension(lines)):
        view = msgspec.structs.replace(view, fix=f"{advise_on_extension(extension, databases)}. Then: {view.fix}")
    return msgspec.structs.replace(view, way_back=await find_way_back(deps, deployment))


@get(
    "/api/v1/deployments/{name:str}/history",
    tags=["Deployments"],
    responses=problems(400, 404),
    opt={"role": "reader", "scope": "name"},
)
async def get_deployment_history(
    name: FromPath[str],
    deps: Deps,
    request: Request[Any, Any, Any],
    service: FromQuery[str] = "",
    since_s: Since = 3600.0,
    until_s: Until = 0.0,
) -> HistoryView:
    """Read requests, paths, CPU and memory of a deployment, or of one `service`, from all nodes.

    `since_s` and `until_s` are ages in seconds, up to 30 days. `usage` lists all services of the deployment, and those
    of other deployments unless the caller is limited to some. `outages` includes those of needed services and of nodes.
    """
    return await read_deployment_history(
        name, service, since_s, until_s, deps, has_all_usage=not limits_of(request), is_visible=visible_to(request)
    )


@get("/api/v1/history", tags=["Nodes"], responses=problems(400, 404), opt={"role": "reader"})
async def get_cluster_history(
    deps: Deps, node: FromQuery[str] = "", since_s: Since = 3600.0, until_s: Until = 0.0
) -> HistoryView:
    """Read requests, CPU and memory of all services together, from all nodes.

    With `node`, read those of one node, and also its `machine` and the `usage` of each service.
    """
    return await read_cluster_history(node, since_s, until_s, deps)


def hide_secrets(view: WhyView, secrets: Iterable[str]) -> WhyView:
    """Return the view with the `secrets` replaced in all texts: a program or an error may have printed them."""
    values = sorted(secrets, key=len, reverse=True)  # longest first: one may contain another

    def hide(text: str) -> str:
        for value in values:
            text = text.replace(value, HIDDEN)
        return text

    if not values:
        return view
    facts = [
        msgspec.structs.replace(fact, text=hide(fact.text), cause=hide(fact.cause), fix=hide(fact.fix))
        for fact in view.facts
    ]
    return msgspec.structs.replace(
        view,
        cause=hide(view.cause),
        fix=hide(view.fix),
        facts=tuple(facts),
        decisions=tuple(msgspec.structs.replace(fact, message=hide(fact.message)) for fact in view.decisions),
        log=tuple(map(hide, view.log)),
        error_line=hide(view.error_line),
    )


async def _secret_values(view: WhyView, deps: ServerDeps) -> set[str]:
    """Return the secrets of the services that the view quotes, in all stored revisions, because replicas may run an
    older one."""
    values: set[str] = set()
    deployment, _, service_and_replica = view.log_of.partition("/")
    own = service_and_replica.partition("/")[0]
    quotes_others = any(fact.name in ("needs", "requests") for fact in view.facts)
    for revision in deps.deployments.history(deployment) if deployment else ():
        for service in revision.spec.services.values():
            if quotes_others or service.name == own:
                values |= await deps.secret_values(service)
    return values


async def _last_lines(view: WhyView, deps: ServerDeps, limits: ApiLimits) -> tuple[str, ...]:
    if not view.log_of:
        return ()
    deployment, service, number = view.log_of.split("/")
    spec = deps.deployments.record(deployment).spec.services.get(service)
    is_run = spec is not None and has_runs(spec)
    replicas = (
        one for one in deps.deployments.allocations(deployment, service) if one.allocation.id == view.allocation
    )
    query = LogQuery(
        deployment=deployment,
        service=service,
        lines=_SEARCHED_LINES,
        follow=False,
        replica=0 if is_run else int(number),
        run=int(number) if is_run else 0,
        allocation=view.log_allocation or view.allocation,
        since=None,
        previous=any(one.status is not None and one.status.attempt > view.attempt > 0 for one in replicas),
        timestamps=True,
    )
    try:
        text = b"".join([chunk async for chunk in await log_text(query, deps, limits)])
    except (NotFoundError, UnreachableError):  # the replica never ran, or its node does not answer
        return ()
    return tuple(hide_options(line)[:_LINE_CHARS] for line in text.decode(errors="replace").splitlines())


EVENT_ROUTES: tuple[Any, ...] = (list_events, explain, get_deployment_history, get_cluster_history)
