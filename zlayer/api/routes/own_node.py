"""Routes for the node that answers: state, settings, draining and labels."""

from typing import Annotated, Any

from litestar import Request, get, post
from litestar.params import JSONBody, QueryParameter

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import MACHINE, Deps, OwnNode, ServerDeps
from zlayer.api.problems import problems
from zlayer.base.series_file import HOUR_S, WEEK_S
from zlayer.model.api import LabelRequest, NodeView, SettingView
from zlayer.model.machine import MachineHistory

Caller = Request[Any, Any, Any]


@get("/api/v1/node", tags=["Nodes"], responses=problems(), opt={"role": "reader"})
async def get_node(own_node: OwnNode) -> NodeView:
    """Read the node's own state."""
    return own_node.view()


@get(
    "/api/v1/node/history",
    tags=["Nodes"],
    responses=problems(400),
    sync_to_thread=True,
    opt={"role": "reader", MACHINE: True},
)
def get_node_history(
    own_node: OwnNode, since_s: Annotated[float, QueryParameter(gt=0, le=WEEK_S)] = HOUR_S
) -> MachineHistory:
    """Read the CPU time, memory and disk space that the machine used in the last `since_s` seconds.

    Up to an hour, there is a value for each minute; up to a week, for each 5 minutes.
    """
    return own_node.history() if since_s == HOUR_S else own_node.history(since_s)


@post("/api/v1/node/drain", status_code=200, tags=["Nodes"], responses=problems(404, 409), opt={"role": "admin"})
async def drain_node(deps: Deps, request: Caller) -> NodeView:
    """Stop the node's replicas gracefully and place no new ones there until `undrain`.

    The node stays drained after a restart. Deployments are not changed. It is empty when `containers` is 0.
    """
    return await _drain(deps, request, drained=True)


@post("/api/v1/node/undrain", status_code=200, tags=["Nodes"], responses=problems(404, 409), opt={"role": "admin"})
async def undrain_node(deps: Deps, request: Caller) -> NodeView:
    """Let the node accept replicas again. Replicas that waited for it start automatically."""
    return await _drain(deps, request, drained=False)


@post(
    "/api/v1/node/labels",
    status_code=200,
    tags=["Nodes"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "admin"},
)
async def label_node(data: JSONBody[LabelRequest], deps: Deps, request: Caller) -> NodeView:
    """Set labels of the node; null removes a label, and others stay.

    Labels affect where replicas are placed from now on.
    """
    await deps.node_changes.change(deps.node.id, data.labels)
    log_write(request, "label node", "", node=deps.node.view().node)
    return deps.node.view()


@get("/api/v1/settings", tags=["Nodes"], responses=problems(), opt={"role": "reader", MACHINE: True})
async def list_settings(own_node: OwnNode) -> list[SettingView]:
    """List the settings of this node with their values and origins, and which of them need a restart."""
    return list(own_node.settings())


async def _drain(deps: ServerDeps, request: Caller, *, drained: bool) -> NodeView:
    await deps.admission.drain_node(deps.node.id, drained=drained)
    log_write(request, "drain node" if drained else "undrain node", "", node=deps.node.view().node)
    return deps.node.view()


NODE_ROUTES: tuple[Any, ...] = (get_node, get_node_history, drain_node, undrain_node, label_node, list_settings)
