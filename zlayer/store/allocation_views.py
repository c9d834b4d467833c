"""Combines records that are read together: allocations with their status, and nodes with their outages."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from types import MappingProxyType
from typing import TypeAlias

import msgspec

from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.deployment import Service
from zlayer.model.fencing_core import outage_for
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeStats, OutageRecord, can_be_replaced
from zlayer.model.storage.standby_holds import find_hold
from zlayer.model.storage.volumes import bound_volumes
from zlayer.model.workload import select_spec
from zlayer.store.cache import WatchCache
from zlayer.store.tables import Tables, revision_key

ServiceKey: TypeAlias = tuple[str, str]  # a deployment's name in lower case, and a service
# stands for the outage of a node that was removed from the cluster
_REMOVED = OutageRecord(state="gone", since=0.0, is_confirmed=True)


class _AllViews(msgspec.Struct, frozen=True, kw_only=True):
    """All views, and the numbers of the tables' last changes when the views were made."""

    changes: tuple[int, ...]
    views: MappingProxyType[AllocationId, AllocationView] = MappingProxyType({})
    replicas: MappingProxyType[ServiceKey, tuple[AllocationView, ...]] = MappingProxyType({})
    runs: MappingProxyType[ServiceKey, tuple[AllocationView, ...]] = MappingProxyType({})
    # on nodes that do not report: their views also depend on deployments, revisions and volumes
    silent: tuple[AllocationId, ...] = ()


def views_of(cache: WatchCache, tables: Tables) -> Mapping[AllocationId, AllocationView]:
    """Return every allocation with its status, by ID, at the cache's revision.

    An unchanged view is the same object as before, so that callers can compare views quickly.
    """
    return _current_views(cache, tables).views


def replica_views(cache: WatchCache, tables: Tables) -> Mapping[ServiceKey, Sequence[AllocationView]]:
    """Return the views of replicas by service. While none of a service's views changes, its tuple is the same
    object."""
    return _current_views(cache, tables).replicas


def run_views(cache: WatchCache, tables: Tables) -> Mapping[ServiceKey, Sequence[AllocationView]]:
    """Return the views of runs' containers by job. Unchanged tuples stay the same object."""
    return _current_views(cache, tables).runs


def _current_views(cache: WatchCache, tables: Tables) -> _AllViews:
    viewed = (tables.allocations, tables.status, tables.nodes, tables.outages)
    # These decide whether an allocation of a lost node may be replaced.
    replacement = (tables.deployments, tables.revisions, tables.volumes)
    views: _AllViews = cache.memoize("views", (*viewed, *replacement), partial(_update_views, cache, tables))
    return views


def _update_views(cache: WatchCache, tables: Tables, before: _AllViews | None) -> _AllViews:
    """Return the views of `before`, updated with all changes since then."""
    before = before or _AllViews(changes=())
    nodes = cache.change_number(tables.nodes), cache.change_number(tables.outages)
    changes = cache.change_number(tables.allocations), cache.change_number(tables.status), *nodes
    build_view = _ViewBuilder(cache, tables).build_view
    views, silent = before.views.copy(), dict.fromkeys(before.silent)
    changed_views: dict[tuple[bool, ServiceKey], dict[AllocationId, AllocationView | None]] = {}
    for id_ in _changed_allocations(cache, tables, before, changes):
        known = views.get(id_)
        view = build_view(id_, known)
        if view is not None and view.silent_since is not None:
            silent[id_] = None
        else:
            silent.pop(id_, None)
        if view is known:
            continue
        if view is not None:
            views[id_] = view
        else:
            del views[id_]
        allocation = (view or known).allocation  # type: ignore[union-attr]  # at least one of them is not None
        service_key = (allocation.deployment.lower(), allocation.service)
        changed_views.setdefault((bool(allocation.run), service_key), {})[id_] = view
    groups = before.replicas.copy(), before.runs.copy()
    for (is_run, service_key), changed in changed_views.items():
        views_by_service = groups[is_run]
        group = {view.allocation.id: view for view in views_by_service.get(service_key, ())} | changed
        remaining = tuple(view for view in group.values() if view is not None)
        if remaining:
            views_by_service[service_key] = remaining
        else:
            views_by_service.pop(service_key, None)
    if not changed_views:
        return msgspec.structs.replace(before, changes=changes, silent=tuple(silent))
    replicas, runs = map(MappingProxyType, groups)
    return _AllViews(changes=changes, views=MappingProxyType(views), replicas=replicas, runs=runs, silent=tuple(silent))


def _changed_allocations(
    cache: WatchCache, tables: Tables, before: _AllViews, changes: tuple[int, ...]
) -> Iterable[AllocationId]:
    """Return the allocations whose views may have changed: all of them after a change of a node, or after too many
    changes."""
    if before.changes[2:] == changes[2:]:
        allocations = cache.changed_since(tables.allocations, before.changes[0])
        statuses = cache.changed_since(tables.status, before.changes[1])
        if allocations is not None and statuses is not None:
            return dict.fromkeys((*(AllocationId(key[0]) for key in (*allocations, *statuses)), *before.silent))
    return dict.fromkeys((*before.views, *(AllocationId(key[0]) for key in cache.snapshot(tables.allocations))))


class _ViewBuilder:
    """Combines the records of single allocations into views."""

    def __init__(self, cache: WatchCache, tables: Tables) -> None:
        self._cache = cache
        self._tables = tables
        self._allocations = cache.snapshot(tables.allocations)
        self._statuses = cache.snapshot(tables.status)
        self._nodes = cache.snapshot(tables.nodes)
        self._outages = cache.snapshot(tables.outages)

    def build_view(self, id_: AllocationId, known: AllocationView | None) -> AllocationView | None:
        """Return the view of an allocation, or `known` itself if it has not changed. None: the allocation does not
        exist."""
        record = self._allocations.get((id_,))
        if record is None:
            return None
        allocation, status = record.value, self._statuses.get((id_,))
        place = (allocation.node or "",)
        node, outage = self._nodes.get(place), None
        if allocation.node is not None and node is None:
            outage = _REMOVED
        elif self._outages and (outage_record := self._outages.get(place)) is not None:
            outage = outage_record.value if outage_record.value.state != "behind" else None
        name = node.value.name if node is not None else ""
        last_status = status.value if status is not None else None
        if known is not None and outage is None and _is_current(known, allocation, last_status, name):
            return known  # the usual case: nothing has changed
        view = AllocationView(
            allocation=allocation,
            status=last_status,
            mod_revision=record.mod_revision,
            status_revision=status.mod_revision if status is not None else 0,
            routed_from=_routed_from(known, allocation, last_status) if outage is None else 0,
            node_name=name,
            silent_since=outage.since if outage is not None else None,
            is_lost=outage is not None and _can_be_replaced(self._cache, self._tables, allocation, outage),
            is_node_lost=outage is not None and outage.state in ("lost", "gone"),
        )
        return known if known == view else view


def _is_current(known: AllocationView, allocation: Allocation, status: AllocationStatus | None, node_name: str) -> bool:
    """Whether a view is still current. Comparing identity is enough, because records are replaced, never modified."""
    is_old = known.allocation is allocation and known.status is status and known.node_name == node_name
    return is_old and known.silent_since is None and not known.is_lost


def _routed_from(known: AllocationView | None, allocation: Allocation, status: AllocationStatus | None) -> int:
    """Return the revision from which the replica is routed, if the change of its status does not affect that. Otherwise
    each report, such as that of a sleep, would make it unready until all proxies have confirmed the next routing."""
    if known is None or known.status is None or status is None or known.silent_since is not None:
        return 0
    before = known.status
    is_same_period = (before.attempt, before.healthy_since) == (status.attempt, status.healthy_since)
    is_routed = before.is_ready and status.is_ready and not (known.allocation.is_leaving or allocation.is_leaving)
    if not (is_same_period and is_routed):
        return 0
    return known.routed_from or (known.status_revision if before != status else 0)


def _can_be_replaced(cache: WatchCache, tables: Tables, allocation: Allocation, outage: OutageRecord) -> bool:
    if outage.state == "unknown":
        return False
    service, volumes = allocation_spec(cache, tables, allocation), cache.snapshot(tables.volumes)
    place = (allocation.deployment, allocation.replica)
    keys = bound_volumes(service, *place, volumes) if service is not None else ()
    has_data = any(key in volumes and volumes[key].value.node == allocation.node for key in keys)
    if service is not None and (node := cache.find(tables.nodes, allocation.node or "").value) is not None:
        outage = outage_for(node, service, outage)
    return outage is _REMOVED or can_be_replaced(allocation, service, outage, has_data=has_data)


def node_stats(cache: WatchCache, tables: Tables) -> tuple[NodeStats, ...]:
    """Return the last statistics of each node that reports. The result is the same object until one of them changes."""
    return cache.memoize("stats", (tables.stats, tables.outages), lambda _: _stats(cache, tables))


def _stats(cache: WatchCache, tables: Tables) -> tuple[NodeStats, ...]:
    outages = cache.snapshot(tables.outages)
    all_stats = tuple(record.value for record in cache.snapshot(tables.stats).values())
    if not outages:
        return all_stats
    behind = {key[0] for key, outage in outages.items() if outage.value.state == "behind"}
    return tuple(
        msgspec.structs.replace(stats, is_behind=True) if stats.node in behind else stats for stats in all_stats
    )


def allocation_spec(cache: WatchCache, tables: Tables, allocation: Allocation) -> Service | None:
    """Return the service definition that an allocation runs (see `model.workload.select_spec`). None: it is no longer
    stored."""
    record = cache.snapshot(tables.deployments).get((allocation.deployment.lower(),))
    current = record.value.spec.services.get(allocation.service) if record is not None else None
    revision = cache.snapshot(tables.revisions).get(revision_key(allocation.deployment, allocation.revision))
    own = revision.value.spec.services.get(allocation.service) if revision is not None else None
    return select_spec(allocation.workload, current, own)


def with_hold(cache: WatchCache, tables: Tables, allocation: Allocation, status: AllocationStatus) -> AllocationStatus:
    """Return the status with the `hold` that follows from the record of the service's standby."""
    key = (allocation.deployment.lower(), allocation.service)
    standby = None if allocation.run else cache.find(tables.standbys, *key).value
    deployed = cache.find(tables.deployments, key[0]).value if standby is not None else None
    hold = find_hold(standby, deployed.spec.services.get(key[1]) if deployed is not None else None, status)
    return status if hold == status.hold else msgspec.structs.replace(status, hold=hold)


def node_name(cache: WatchCache, tables: Tables, node: NodeId) -> str:
    """Return a node's name; for a node that was removed, its ID."""
    record = cache.find(tables.nodes, node).value
    return record.name if record is not None else node
