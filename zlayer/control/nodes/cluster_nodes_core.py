"""Describes nodes for the API and decides whether a node may be removed. Pure."""

from collections.abc import Sequence, Set

import msgspec

from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.allocation import AllocationView
from zlayer.model.cluster import MESH_PORT
from zlayer.model.cluster_api import NodeDetails, NodeState, NodeSummary, check_no_only_data
from zlayer.model.editions import FIRST_EDITION, EditionRecord, find_edition_conflict
from zlayer.model.node import ARRIVING, NodeRecord, NodeStats, OutageRecord

_MESSAGES = {
    "joined": "the node has joined but not started: run `zlayer serve` on it",
    "behind": "the node's proxy does not apply new routing: see `zlayer status` and the log of `zlayer serve` there",
    "unknown": "the node does not report; its replicas may still run",
    "lost": "the node does not report; its replicas were replaced on other nodes where possible",
    "gone": "the node does not report; if it will not return: zlayer node rm {name} --force",
}
_MAX_NAMES = 5
WRONG_CLOCK_S = 5.0  # smaller differences may come from delayed reports
MESH_FIX = (
    f"Open udp port {MESH_PORT} on one of the two nodes; behind NAT, forward the port to it, write its public address "
    "as `advertise: [ADDRESS]` into its /etc/zlayer/config.yaml, and restart zlayer there"
)


class ObservedNode(msgspec.Struct, frozen=True, kw_only=True):
    """A node with the records and stats that describe it."""

    record: NodeRecord
    stats: NodeStats | None  # None: the node does not report
    outage: OutageRecord | None = None
    replicas: Sequence[AllocationView] = ()  # replicas that are to run there
    volumes: Sequence[str] = ()
    spare_volumes: Set[str] = frozenset()  # of standbys that can be built again
    switching: Sequence[str] = ()  # see `NodeDetails`
    switching_volumes: Set[str] = frozenset()
    leads: bool = False  # the node is the leader
    unreached: Sequence[str] = ()  # names of nodes that report, but do not answer this node in the mesh
    is_only_server: bool = True  # relevant for servers only
    edition: EditionRecord = FIRST_EDITION  # the cluster's edition


def find_node(nodes: Sequence[NodeRecord], name: str) -> NodeRecord:
    """Return the node with this name, in any case, or this id. Raises NotFoundError, which lists the nodes."""
    match = next((node for node in nodes if name.lower() in (node.name.lower(), node.id.lower())), None)
    if match is None:
        names = ", ".join(sorted(node.name for node in nodes))
        raise NotFoundError(f"there is no node {name}", why=f"the cluster has {names or 'none'}", fix="zlayer node ls")
    return match


def summarize_node(node: ObservedNode) -> NodeSummary:
    """Return the node's row in `zlayer node ls`."""
    record, outage = node.record, node.outage
    state: NodeState
    if outage is not None:
        state = outage.state
    elif node.stats is not None:
        state = "behind" if node.stats.is_arriving else "ready"
    else:
        state = "unknown" if record.started_at else "joined"
    return NodeSummary(
        name=record.name,
        id=record.id,
        role=record.role,
        is_leader=node.leads,
        state=state,
        since=outage.since if outage is not None else None,
        version=record.version,
        replicas=len(node.replicas),
        is_drained=record.is_drained,
        is_cordoned=record.is_cordoned,
        labels=record.labels,
        cpu_millicores=record.cpu_millicores,
        memory_bytes=record.memory_bytes,
        gpus=record.gpus,
        service=record.service,
        message=find_edition_conflict(record.editions, node.edition)
        or next(iter(_machine_problems(node.stats)), "")
        or (ARRIVING if node.stats is not None and node.stats.is_arriving else "")
        or _MESSAGES.get(state if record.started_at or node.stats is not None else "joined", "").format(
            name=record.name
        )
        or describe_unreached(node.unreached),
        editions=record.editions,
        usage=node.stats.machine if node.stats is not None else None,
    )


def _machine_problems(stats: NodeStats | None) -> list[str]:
    """Return the problems of the machine that the node's last report names."""
    if stats is None:
        return []
    problems = [text for text in (stats.failed_disk, stats.full_disk) if text]
    if abs(stats.clock_behind_s) >= WRONG_CLOCK_S:
        direction = "behind" if stats.clock_behind_s > 0 else "ahead"
        problems.append(
            f"its clock is {abs(stats.clock_behind_s):.0f} s {direction}: correct it, then restart zlayer serve there"
        )
    return problems


def describe_unreached(names: Sequence[str]) -> str:
    """Return a text about nodes that do not answer this node; empty: all do."""
    return f"does not reach {_join_names(names)} in the mesh" if names else ""


def describe_node(node: ObservedNode, container_range: str) -> NodeDetails:
    """Return all details of the node, for `zlayer describe node`."""
    record, stats = node.record, node.stats
    problems: list[str] = []
    if stats is not None:
        problems += _machine_problems(stats)
        problems += [f"cannot listen on {address} port {port}: {why}" for address, port, why in stats.unbound]
        problems += [
            f"does not serve {endpoint.deployment}.{endpoint.service}.{endpoint.endpoint}: {endpoint.why}"
            for endpoint in stats.left_out
        ]
    if node.unreached:
        problems.append(f"{describe_unreached(node.unreached)}. {MESH_FIX}")
    return NodeDetails(
        node=summarize_node(node),
        started_at=record.started_at or None,
        container_range=container_range,
        addresses=(*record.mesh_endpoints, *([record.mesh_heard_at] if record.mesh_heard_at else ())),
        replicas=tuple(_replica_names(node)),
        volumes=tuple(node.volumes),
        problems=tuple(problems),
        switching=tuple(node.switching),
        only_volumes=tuple(sorted({*node.volumes} - node.spare_volumes - node.switching_volumes)),
    )


def check_removable(node: ObservedNode, *, is_forced: bool) -> None:
    """Raise ConflictError for a node that the cluster still needs, or whose state is not known."""
    name = node.record.name
    if node.record.role == "server" and node.is_only_server:
        raise ConflictError(
            f"node {name} cannot be removed",
            why="it is the only server, and has the cluster's state",
            fix="to remove the whole cluster: zlayer uninstall, on that node",
        )
    if node.stats is not None and node.replicas:
        count = len(node.replicas)
        raise ConflictError(
            f"node {name} runs {count} replica{'' if count == 1 else 's'}",
            why=_join_names(_replica_names(node))
            + (", as it reported seconds ago; if it has been switched off, wait half a minute" if is_forced else ""),
            fix=f"zlayer node drain {name}",
        )
    if node.stats is None and node.record.started_at and not is_forced:
        raise ConflictError(
            f"node {name} does not report",
            why="its replicas may still run, and would then run twice",
            fix=f"switch it off, then: zlayer node rm {name} --force",
        )
    if not is_forced:
        check_no_only_data(name, [volume for volume in node.volumes if volume not in node.spare_volumes])


def _replica_names(node: ObservedNode) -> list[str]:
    allocations = [view.allocation for view in node.replicas]
    return sorted(f"{allocation.deployment}/{allocation.service}/{allocation.replica}" for allocation in allocations)


def _join_names(names: Sequence[str]) -> str:
    return ", ".join(names[:_MAX_NAMES]) + (f" and {len(names) - _MAX_NAMES} more" if len(names) > _MAX_NAMES else "")
