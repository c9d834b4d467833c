"""Reads each deployment with all its records for the rollout. Snapshots are rebuilt only when a record has changed:
every few seconds each node's report wakes the rollout."""

from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from zlayer.control.nodes.node_reports import NodeReports
from zlayer.control.replicas.release_stops_core import list_stopping
from zlayer.model.allocation import AllocationView
from zlayer.model.ids import NodeId
from zlayer.model.node import list_standby_nodes
from zlayer.model.records import DeploymentRecord, RevisionRecord, RolloutRecord, ScaleRecord
from zlayer.model.storage.volumes import VolumeKey, image_volume_key
from zlayer.store import Record, Tables, WatchCache, replica_views, run_views


class DeploymentSnapshot(msgspec.Struct, frozen=True, kw_only=True):
    """One deployment with all its records, at the cache's revision. While the records stay the same, so does the
    object, except for `stats` and `base`, which change every few seconds."""

    record: Record[DeploymentRecord]
    revisions: Mapping[int, Record[RevisionRecord]]
    scales: Mapping[str, Record[ScaleRecord]]
    rollouts: Mapping[str, Record[RolloutRecord]]
    services_with_address: frozenset[str]
    views: Mapping[str, Sequence[AllocationView]]  # replicas by service
    runs: Mapping[str, Sequence[AllocationView]]  # containers of runs by service; jobs.py manages them
    drained: frozenset[NodeId]  # nodes that replicas have to leave
    # The node of data in volumes that only images declare and that have no record yet
    unrecorded_volumes: Mapping[VolumeKey, NodeId]
    switching: frozenset[str] = frozenset()  # databases that leave a drained node only by a switchover
    broken: frozenset[NodeId] = frozenset()  # nodes that replicas without data have to leave, because of their disks
    stopping_jobs: frozenset[str] = frozenset()  # see `list_stopping`
    stats: NodeReports = NodeReports()
    base: int = 0  # the cache's revision, which new allocation ids contain

    @property
    def key(self) -> str:
        return self.record.value.spec.key

    @property
    def names(self) -> list[str]:
        """Return the services that are declared or still have an allocation."""
        return sorted(self.record.value.spec.services.keys() | self.views.keys())

    def records_of(self, name: str) -> object:
        """Return everything that the rollout of a service depends on, except what the nodes measured."""
        declared = self.record.value.spec.services.get(name)
        parts = (
            self.views.get(declared.network.share or "") if declared is not None else None,
            self.scales.get(name),
            self.rollouts.get(name),
            self.views.get(name),
            self.drained,
            self.broken,
            name in self.switching,
            self.stats.liveness,
        )
        return (self.record, self.revisions, *parts)

    @property
    def specs(self) -> dict[int, RevisionRecord]:
        return {number: one.value for number, one in self.revisions.items()}


def snapshot_deployments(cache: WatchCache, tables: Tables) -> Mapping[str, DeploymentSnapshot]:
    """Return every deployment by key."""
    tables_read = (
        tables.deployments,
        tables.revisions,
        tables.scale,
        tables.rollouts,
        tables.vips,
        tables.allocations,
        tables.status,
        tables.nodes,
        tables.outages,
        tables.volumes,
        tables.runs,
    )
    return cache.memoize("deployment snapshots", tables_read, partial(_build_snapshots, cache, tables))


def _build_snapshots(
    cache: WatchCache, tables: Tables, before: Mapping[str, DeploymentSnapshot] | None
) -> Mapping[str, DeploymentSnapshot]:
    views, runs = (
        _by_deployment(views_of_all) for views_of_all in (replica_views(cache, tables), run_views(cache, tables))
    )
    revisions: dict[str, dict[int, Record[RevisionRecord]]] = {}
    for revision in cache.snapshot(tables.revisions).values():
        revisions.setdefault(revision.key[0], {})[revision.value.revision] = revision
    scales: dict[str, dict[str, Record[ScaleRecord]]] = {}
    for scale in cache.snapshot(tables.scale).values():
        scales.setdefault(scale.key[0], {})[scale.key[1]] = scale
    rollouts: dict[str, dict[str, Record[RolloutRecord]]] = {}
    for rollout in cache.snapshot(tables.rollouts).values():
        rollouts.setdefault(rollout.key[0], {})[rollout.key[1]] = rollout
    addresses: dict[str, set[str]] = {}
    for key in cache.snapshot(tables.vips):
        addresses.setdefault(key[0], set()).add(key[1])
    volumes = cache.snapshot(tables.volumes)
    drained = frozenset(node.value.id for node in cache.snapshot(tables.nodes).values() if node.value.is_drained)
    broken = frozenset(node.value.id for node in cache.snapshot(tables.nodes).values() if node.value.broken_disk)
    stopping = [run.value for run in cache.snapshot(tables.runs).values() if run.value.stops_users]
    snapshots = {}
    for key, record in sorted(cache.snapshot(tables.deployments).items()):
        name = key[0]
        replicas = views.get(name, {})
        snapshot = DeploymentSnapshot(
            record=record,
            revisions=revisions.get(name, {}),
            scales=scales.get(name, {}),
            rollouts=rollouts.get(name, {}),
            services_with_address=frozenset(addresses.get(name, ())),
            views=replicas,
            runs=runs.get(name, {}),
            drained=drained,
            broken=broken,
            stopping_jobs=list_stopping(stopping, name),
            switching=frozenset(
                service
                for service, own in (replicas.items() if drained else ())
                if any(view.allocation.node in drained and awaits_switchover(cache, tables, view) for view in own)
            ),
            unrecorded_volumes={
                volume: node for volume, node in _image_volumes(record.value, replicas).items() if volume not in volumes
            },
        )
        previous = before.get(name) if before is not None else None
        snapshots[name] = previous if previous is not None and previous == snapshot else snapshot
    return snapshots


def awaits_switchover(cache: WatchCache, tables: Tables, view: AllocationView) -> bool:
    """Return whether the replica is a database that keeps serving during a drain, until its standby takes over."""
    allocation = view.allocation
    record = cache.find(tables.deployments, allocation.deployment.lower()).value
    spec = record.spec.services.get(allocation.service) if record is not None else None
    if spec is None or spec.standby is None or allocation.node is None or allocation.run:
        return False
    gone = {NodeId(key[0]) for key, outage in cache.snapshot(tables.outages).items() if outage.value.is_confirmed}
    nodes = (node.value for node in cache.snapshot(tables.nodes).values())
    return bool(list_standby_nodes(spec, allocation.node, nodes, gone))


def _by_deployment(
    views_by_service: Mapping[tuple[str, str], Sequence[AllocationView]],
) -> Mapping[str, Mapping[str, Sequence[AllocationView]]]:
    services: dict[str, dict[str, Sequence[AllocationView]]] = {}
    for (deployment, service), views in views_by_service.items():
        services.setdefault(deployment, {})[service] = views
    return services


def _image_volumes(record: DeploymentRecord, views: Mapping[str, Sequence[AllocationView]]) -> dict[VolumeKey, NodeId]:
    """Return the nodes of data in volumes that only images declare, so that the next replicas with the same numbers
    find it."""
    return {
        image_volume_key(record.spec.key, name, view.allocation.replica): view.allocation.node
        for name, service_views in views.items()
        for view in service_views
        if view.status is not None and view.status.keeps_data and view.allocation.node is not None
        if view.allocation.desired != "stopped" and name in record.spec.services
    }
