"""Routes for the cluster as a whole: its servers, and the names of everything in it."""

import contextlib
from typing import Any

import msgspec
from litestar import Request, get, post
from litestar.params import FromQuery

from zlayer.api.auth.authorization import visible_to
from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps
from zlayer.api.problems import problems
from zlayer.errors import StoreUnavailableError
from zlayer.model.api import KnownNames
from zlayer.model.cluster_api import ClusterView, LeaderMove


@get("/api/v1/cluster", tags=["Cluster"], responses=problems(400), opt={"role": "reader"})
async def read_cluster(deps: Deps, dependents: FromQuery[bool] = False) -> ClusterView:
    """Read where the cluster's state is, which servers have it, and how many of them may fail.

    With `dependents`, the response also lists for each node what would happen if it failed.
    """
    view = await deps.cluster()
    if dependents and view.may_fail >= 0:
        with contextlib.suppress(StoreUnavailableError):  # the servers' state matters most during an outage
            return msgspec.structs.replace(view, dependents=await deps.cluster_nodes.list_dependents(view))
    return view


@post(
    "/api/v1/cluster/rotate-ca",
    status_code=202,
    tags=["Cluster"],
    responses=problems(409, 422),
    opt={"role": "admin"},
)
async def rotate_authority(deps: Deps, request: Request[Any, Any, Any]) -> ClusterView:
    """Replace the authority by which the servers trust each other, one server at a time.

    `authority` in the response shows the progress. 409 while a replacement is under way, and on a single server.
    """
    await deps.rotate_authority()
    log_write(request, "rotate the servers' authority", "")
    return await deps.cluster()


@post(
    "/api/v1/cluster/move-leader",
    status_code=200,
    tags=["Cluster"],
    responses=problems(409, 422),
    opt={"role": "admin"},
)
async def move_leader(deps: Deps, request: Request[Any, Any, Any]) -> LeaderMove:
    """Hand the leadership to another server. 409 when no other server can take it."""
    moved = await deps.move_leader()
    log_write(request, "move leader", "", before=moved.before, now=moved.now)
    return moved


@get("/api/v1/names", tags=["Cluster"], responses=problems(400), opt={"role": "reader", "scope": "own"})
async def list_names(deps: Deps, request: Request[Any, Any, Any], ids: FromQuery[bool] = False) -> KnownNames:
    """List the names of deployments, services, replicas, volumes and nodes, as commands accept them.

    With `ids`, the response also maps allocation ids to replicas, including those that ended within the last hour.
    """
    return deps.deployments.names(visible_to(request), with_ids=ids)


CLUSTER_ROUTES: tuple[Any, ...] = (read_cluster, move_leader, rotate_authority, list_names)
