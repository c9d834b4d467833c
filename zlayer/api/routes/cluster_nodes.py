"""Routes for all nodes of the cluster. `/api/v1/node` is the node that answers."""

from typing import Any

from litestar import Controller, Request, delete, get, post
from litestar.params import FromPath, FromQuery, JSONBody

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.model.api import LabelRequest
from zlayer.model.cluster_api import NodeDetails, NodeSummary
from zlayer.model.ids import NodeId

Caller = Request[Any, Any, Any]


class NodeRoutes(Controller):
    """`/api/v1/nodes`. A node is given by its name or id."""

    path = "/api/v1/nodes"
    tags = ["Cluster"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "admin"}  # noqa: RUF012

    @get(responses=problems(), opt={"role": "reader"})
    async def list_nodes(self, deps: Deps) -> list[NodeSummary]:
        """List the nodes, servers first."""
        return list(deps.cluster_nodes.list())

    @get("/{node:str}", responses=problems(404), opt={"role": "reader"})
    async def read_node(self, node: FromPath[str], deps: Deps) -> NodeDetails:
        """Read one node with its replicas, volumes and problems."""
        return deps.cluster_nodes.get(node)

    @post("/{node:str}/drain", status_code=200, responses=problems(404, 409))
    async def drain(
        self, node: FromPath[str], deps: Deps, request: Caller, force: FromQuery[bool] = False
    ) -> NodeDetails:
        """Move a node's replicas to other nodes and place no new ones there until `undrain`.

        A replica serves until its successor or standby is ready; with `force` it is stopped at once. The node is empty
        when `replicas` is. Without `force`, 409 for the seconds in which a standby on the node takes over.
        """
        details = await _drain(deps, request, node, drained=True, is_forced=force)
        if not force:
            return details
        await deps.node_changes.drain_replicas(NodeId(details.node.id))
        log_write(request, "end replicas of node", "", node=details.node.name)
        return deps.cluster_nodes.get(details.node.id)

    @post("/{node:str}/undrain", status_code=200, responses=problems(404, 409))
    async def undrain(self, node: FromPath[str], deps: Deps, request: Caller) -> NodeDetails:
        """Let a drained or cordoned node accept replicas again."""
        return await _drain(deps, request, node, drained=False)

    @post("/{node:str}/cordon", status_code=200, responses=problems(404, 409))
    async def cordon(self, node: FromPath[str], deps: Deps, request: Caller) -> NodeDetails:
        """Place no new replicas on a node until `undrain`. Running ones continue."""
        details = await deps.cluster_nodes.cordon(node)
        log_write(request, "cordon node", "", node=details.node.name)
        return details

    @post("/{node:str}/labels", status_code=200, responses=problems(400, 404, 409, 413, 415))
    async def change_labels(
        self, node: FromPath[str], data: JSONBody[LabelRequest], deps: Deps, request: Caller
    ) -> NodeDetails:
        """Set labels of a node; null removes a label, and others stay.

        Labels affect where replicas are placed from now on.
        """
        record = deps.cluster_nodes.find(node)
        await deps.node_changes.change(record.id, data.labels)
        log_write(request, "label node", "", node=record.name)
        return deps.cluster_nodes.get(record.id)

    @post("/{node:str}/lost", status_code=200, responses=problems(404, 409))
    async def give_up(self, node: FromPath[str], deps: Deps, request: Caller) -> NodeDetails:
        """Declare that a silent node is switched off, so that all its replicas can be replaced at once.

        This includes replicas that must not run twice. 409 while the node still reports.
        """
        record = deps.cluster_nodes.find(node)
        await deps.admission.give_up_node(record.id)
        log_write(request, "give up node", "", node=record.name)
        return deps.cluster_nodes.get(record.id)

    @delete("/{node:str}", status_code=204, responses=problems(404, 409))
    async def remove(self, node: FromPath[str], deps: Deps, request: Caller, force: FromQuery[bool] = False) -> None:
        """Remove a node from the cluster, which then refuses its connections.

        A server has lost its vote when the response arrives. 409 for the only server and for a node that runs replicas.
        Without `force`, also 409 for a node that does not report, has the only copy of a volume, or is needed for the
        servers' majority.
        """
        record = await deps.cluster_nodes.remove(node, is_forced=force)
        log_write(request, "remove node", "", node=record.name, forced=force)


async def _drain(
    deps: ServerDeps, request: Caller, name: str, *, drained: bool, is_forced: bool = False
) -> NodeDetails:
    record = deps.cluster_nodes.find(name)
    await deps.admission.drain_node(record.id, drained=drained, is_forced=is_forced)
    log_write(request, "drain node" if drained else "undrain node", "", node=record.name)
    return deps.cluster_nodes.get(record.id)
