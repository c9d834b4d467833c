"""Lists, cordons and removes the nodes of the cluster."""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from contextlib import nullcontext
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.admission.missing_data import MissingWrites
from zlayer.control.changes import Change, ChangeWriter, StoredState
from zlayer.control.nodes.cluster_nodes_core import (
    ObservedNode,
    check_removable,
    describe_node,
    find_node,
    summarize_node,
)
from zlayer.control.nodes.dependents import HostLookups, list_hosts, read_facts
from zlayer.control.nodes.dependents_core import list_dependents
from zlayer.control.rollout.deployment_snapshot import awaits_switchover
from zlayer.model.allocation import AllocationView
from zlayer.model.cluster import ClusterSettings, JoinsRecord
from zlayer.model.cluster_api import ClusterView, Dependent, NodeDetails, NodeSummary
from zlayer.model.editions import FIRST_EDITION
from zlayer.model.node import NodeRecord
from zlayer.model.records import Decision
from zlayer.model.storage.missing_data_core import list_folder_keys
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import NODE_REMOVED, VolumeKey, bound_volumes, volume_name
from zlayer.store import (
    CLUSTER,
    LEADER,
    Tables,
    WatchCache,
    allocation_spec,
    replica_views,
    service_key,
    views_of,
)


class ClusterNodes:
    """The nodes of the cluster, for operators. Every call may raise StoreUnavailableError."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        clock: Clock,
        config: Config,
        range_of: Callable[[ClusterSettings, int], str],
    ) -> None:
        """`range_of`: returns the address range of a node's containers."""
        self._range_of = range_of
        self._lookups = HostLookups()
        self._store = tables.store
        self._changes = ChangeWriter(tables, cache, clock, config)

    def list(self) -> Sequence[NodeSummary]:
        """Return every node, servers first, then by name."""
        stored = self._changes.read()
        nodes = sorted(_all_nodes(stored), key=lambda node: (node.role, node.name))
        return [summarize_node(_read_node(stored, node)) for node in nodes]

    def get(self, name: str) -> NodeDetails:
        """Return one node, by name or id. Raises NotFoundError."""
        stored = self._changes.read()
        record = find_node(_all_nodes(stored), name)
        settings = stored.find(stored.tables.settings, CLUSTER).value
        return describe_node(_read_node(stored, record), self._range_of(settings, record.slice) if settings else "")

    async def list_dependents(self, servers: ClusterView) -> dict[str, tuple[Dependent, ...]]:
        """Return what suffers if a node fails, by the name of each node that reports."""
        stored = self._changes.read()
        nodes, names = _all_nodes(stored), {host for host, is_auto in list_hosts(stored).items() if not is_auto}
        addresses = {host for node in nodes for host in node.mesh_hosts}
        resolved = await self._lookups.resolve([*addresses, *names]) if names and len(nodes) > 1 else {}
        facts, found = read_facts(self._changes.read(), servers, resolved), {}
        for node in sorted(facts.nodes.values(), key=lambda node: (node.role, node.name)):
            found[node.name] = list_dependents(facts, node.id)
            await asyncio.sleep(0)  # a large cluster must not delay the nodes' reports
        return found

    def find(self, name: str) -> NodeRecord:
        """Return the record of a node. Raises NotFoundError."""
        return find_node(_all_nodes(self._changes.read()), name)

    async def cordon(self, name: str) -> NodeDetails:
        """Place no more replicas on a node until `undrain`; its replicas keep running. Raises NotFoundError."""
        await self._changes.change(f"node {name}", lambda stored: _cordon_node(stored, name))
        return self.get(name)

    async def remove(self, name: str, *, is_forced: bool = False) -> NodeRecord:
        """Remove a node from the cluster: it cannot connect any more, and its replicas are replaced.

        Raises NotFoundError, and ConflictError for the only server, for a node that runs replicas, and, unless
        `is_forced`, for one that does not report or has the only data of a volume. A server has lost its vote
        on return; raises as `MemberStore.removing`.
        """
        decide = partial(_remove_node, name=name, is_forced=is_forced)
        record = decide(self._changes.read()).answer
        removing = getattr(self._store, "removing", None)  # importing MemberStore would load gRPC
        async with removing(record, is_forced=is_forced) if removing and record.role == "server" else nullcontext():
            return await self._changes.change(f"node {name}", decide)


def _cordon_node(stored: StoredState, name: str) -> Change[None]:
    record = find_node(_all_nodes(stored), name)
    if record.is_cordoned:
        return Change(answer=None)
    nodes, why = stored.tables.nodes, f"{record.name}: it gets no new replicas, and those that it has keep running"
    return Change(
        answer=None,
        guards=[nodes.compare(stored.find(nodes, record.id))],
        writes=[nodes.op_put(record.id, msgspec.structs.replace(record, is_cordoned=True))],
        decisions=[Decision(at=stored.now, kind="node-cordoned", deployment="", message=why)],
    )


def _remove_node(stored: StoredState, name: str, *, is_forced: bool) -> Change[NodeRecord]:
    tables = stored.tables
    record = find_node(_all_nodes(stored), name)
    node = _read_node(stored, record)
    check_removable(node, is_forced=is_forced)
    joins = stored.find(tables.joins, CLUSTER)
    why = f"{record.name}: removed from the cluster{', though it did not report' if node.stats is None else ''}"
    marks = list(_mark_lost_folders(stored, node))
    return Change(
        answer=record,
        guards=[
            tables.joins.compare(joins),
            tables.nodes.compare(stored.find(tables.nodes, record.id)),
            *(guard for one in marks for guard in one.guards),
        ],
        writes=[
            tables.joins.op_put(CLUSTER, JoinsRecord(last=record.id)),
            tables.nodes.op_delete(record.id),
            tables.node_keys.op_delete(record.id),
            tables.server_keys.op_delete(record.id),
            tables.stats.op_delete(record.id),
            *(write for one in marks for write in one.writes),
        ],
        decisions=[Decision(at=stored.now, kind="node-removed", deployment="", message=why, level="warning")],
    )


def _mark_lost_folders(stored: StoredState, node: ObservedNode) -> Iterator[MissingWrites]:
    """Mark the bind mounts that were lost together with the cluster, by deployment. No record ties them to the node,
    so their services would start elsewhere with empty folders."""
    cache, tables = stored.cache, stored.tables
    lineage = stored.find(tables.lineage, CLUSTER).value
    if (
        lineage is None
        or node.record.started_at >= lineage.writers[-1].since
        or not cache.snapshot(tables.data_targets)
    ):
        return
    lost: dict[str, set[VolumeKey]] = {}
    for key, one in {
        service_key(view.allocation.deployment, view.allocation.service): view for view in node.replicas
    }.items():
        spec, views = allocation_spec(cache, tables, one.allocation), replica_views(cache, tables).get(key, ())
        nodes = {view.allocation.node for view in views if view.allocation.desired != "stopped"}
        if spec is not None and nodes - {None} == {node.record.id}:
            lost.setdefault(key[0], set()).update(list_folder_keys(spec, key[0], stored.find(tables.scale, *key).value))
    for deployment, folders in lost.items():
        marks = MissingWrites(cache, tables, deployment, stored.now)
        for folder in sorted(folders):
            marks.mark(folder, NODE_REMOVED)
        marks.stop_users(folders)
        yield marks


def _all_nodes(stored: StoredState) -> list[NodeRecord]:
    return [node.value for node in stored.cache.snapshot(stored.tables.nodes).values()]


def _read_node(stored: StoredState, record: NodeRecord) -> ObservedNode:
    tables = stored.tables
    views = views_of(stored.cache, tables).values()
    volumes = stored.cache.snapshot(tables.volumes).items()
    leader, servers = (
        stored.find(tables.leader, LEADER).value,
        [node for node in _all_nodes(stored) if node.role == "server"],
    )
    replicas = [view for view in views if view.allocation.node == record.id and not _has_stopped(view)]
    switching = [view.allocation for view in replicas if awaits_switchover(stored.cache, tables, view)]
    return ObservedNode(
        record=record,
        leads=leader is not None and leader.holder == record.id and len(servers) > 1,
        stats=stored.find(tables.stats, record.id).value,
        outage=stored.find(tables.outages, record.id).value,
        replicas=replicas,
        switching=sorted({f"{one.deployment}/{one.service}" for one in switching}),
        switching_volumes={
            volume_name(key)
            for one in switching
            if (spec := allocation_spec(stored.cache, tables, one)) is not None
            for key in bound_volumes(spec, one.deployment, one.replica, stored.cache.snapshot(tables.volumes))
        },
        spare_volumes=set(_list_spare_volumes(stored)),
        volumes=sorted(volume_name(key) for key, volume in volumes if volume.value.node == record.id),
        unreached=_unreachable_nodes(stored, record),
        edition=stored.find(tables.edition, CLUSTER).value or FIRST_EDITION,
        is_only_server=sum(node.role == "server" for node in _all_nodes(stored)) < 2,
    )


def _list_spare_volumes(stored: StoredState) -> Iterator[str]:
    """Yield the volumes of the standbys whose database is ready, so that they can be built again."""
    cache, tables = stored.cache, stored.tables
    copies = {
        standby.value.copy.lower()
        for key, standby in cache.snapshot(tables.standbys).items()
        if not (standby.value.is_only_copy or standby.value.survivor or standby.value.state in TAKING_OVER)
        for view in replica_views(cache, tables).get((key[0], key[1]), ())
        if view.status is not None and view.status.is_ready and view.silent_since is None
    }
    return (volume_name(key) for key in cache.snapshot(tables.volumes) if key[0] in copies)


def _unreachable_nodes(stored: StoredState, record: NodeRecord) -> list[str]:
    """Return the names of nodes that report but do not answer this node in the mesh. Nodes that do not report at all
    have another problem."""
    stats = stored.cache.snapshot(stored.tables.stats)
    nodes = {node.id: node.name for node in _all_nodes(stored)}
    own_stats = stats.get((record.id,))
    return sorted(
        nodes[id_] for id_ in (own_stats.value.unreached if own_stats else ()) if id_ in nodes and (id_,) in stats
    )


def _has_stopped(view: AllocationView) -> bool:
    has_stopped = view.status is None or view.status.phase == "stopped"
    return view.allocation.desired == "stopped" and has_stopped
