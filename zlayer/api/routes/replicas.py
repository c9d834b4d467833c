"""Routes for details of a service's replicas: resource usage, exits, ports, and limits that were reached."""

import asyncio
import contextlib

from litestar import get
from litestar.params import FromPath, FromQuery

from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.errors import UnreachableError, ZlayerError
from zlayer.link.work import ContainerRef, Measure, ReplicaUsage, SurveyPorts
from zlayer.model.allocation import AllocationStatus, AllocationView
from zlayer.model.api import ReplicaDetails
from zlayer.model.deployment import Service
from zlayer.model.ids import replica_name
from zlayer.model.why import PortSurvey

ANSWER_S = 2.0  # wait for a replica's node; without its answer, the usage is left out


@get(
    "/api/v1/deployments/{deployment:str}/services/{service:str}/replicas",
    tags=["Services"],
    responses=problems(404),
    opt={"role": "reader", "scope": "deployment"},
)
async def get_replicas(deployment: FromPath[str], service: FromPath[str], deps: Deps) -> list[ReplicaDetails]:
    """Read the image, last exits and resource usage of each replica."""
    visible = {view.allocation for view in deps.deployments.service(deployment, service).instances}
    specs_by_revision = {view.revision: view.spec.services for view in deps.deployments.history(deployment)}
    current = deps.deployments.record(deployment).spec.services
    views = [view for view in deps.deployments.allocations(deployment, service) if view.allocation.id in visible]
    specs = [specs_by_revision.get(view.allocation.revision, current).get(service, current[service]) for view in views]
    return await asyncio.gather(*(_details(view, spec, deps) for view, spec in zip(views, specs, strict=True)))


@get(
    "/api/v1/deployments/{deployment:str}/services/{service:str}/ports",
    tags=["Services"],
    responses=problems(404),
    opt={"role": "deployer", "scope": "deployment"},
)
async def get_ports(
    deployment: FromPath[str], service: FromPath[str], deps: Deps, http: FromQuery[bool] = False
) -> dict[str, PortSurvey]:
    """Read the TCP ports on which each running replica listens, by its allocation.

    With `http`, each port gets the request `GET /`, and the answer lists those that speak HTTP. A replica whose node
    does not answer is left out.
    """
    visible = {view.allocation for view in deps.deployments.service(deployment, service).instances}
    statuses = (view.status for view in deps.deployments.allocations(deployment, service))
    running = [status for status in statuses if status is not None and status.id in visible and status.pid]

    async def survey(status: AllocationStatus) -> PortSurvey | None:
        call = SurveyPorts(pid=status.pid, address=status.address4, asks_http=http)
        with contextlib.suppress(ZlayerError, TimeoutError):
            async with asyncio.timeout(ANSWER_S):
                return await deps.nodes.ask(status.node, call)
        return None

    surveys = await asyncio.gather(*map(survey, running))
    return {status.id: ports for status, ports in zip(running, surveys, strict=True) if ports is not None}


async def _details(view: AllocationView, service: Service, deps: ServerDeps) -> ReplicaDetails:
    allocation, status = view.allocation, view.status
    measured = await _measure(view, deps)
    usage = measured.usage
    return ReplicaDetails(
        name=replica_name(allocation.deployment, allocation.service, allocation.replica),
        allocation=allocation.id,
        image_digest=status.image_digest if status is not None else "",
        exit=status.exit if status is not None else None,
        last_exit=status.last_exit if status is not None else None,
        processes=usage.pids if usage is not None else None,
        max_processes=service.resources.pids,
        forks_refused=usage.forks_refused if usage is not None else 0,
        log=measured.log(service.logs.max_size_bytes * service.logs.max_files),
    )


async def _measure(view: AllocationView, deps: ServerDeps) -> ReplicaUsage:
    allocation, status = view.allocation, view.status
    attempt = allocation.attempt if status is None else status.attempt
    container = status.container if status is not None and status.phase == "running" else ""
    work = Measure(place=ContainerRef(container=container, allocation=allocation.id, attempt=attempt))
    try:
        async with asyncio.timeout(ANSWER_S):
            return await deps.nodes.ask(allocation.node or deps.nodes.own, work)
    except (UnreachableError, TimeoutError):  # return the other details without the replica's usage
        return ReplicaUsage(usage=None, log_bytes=0, is_log_cut=False)
