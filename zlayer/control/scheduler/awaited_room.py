"""Finds the replicas that cannot be placed until a restore has brought their data back, and those that wait with them.

Such a replica has no allocation that counts on a node, so the replacements of the lost machines' other replicas would
take its room. The scheduler therefore places a placeholder for it in each batch, and stores no result for that.
"""

from collections.abc import Collection, Iterator, Sequence
from typing import NamedTuple

from msgspec.structs import replace

from zlayer.control.replicas.deploy_order_core import plan_order, with_order
from zlayer.control.scheduler.node_capacity_core import ServiceKey
from zlayer.control.scheduler.placement_core import PendingReplica
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import Deployment, Network, Service
from zlayer.model.ids import AllocationId
from zlayer.model.node import NodeRecord
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import bound_volumes, is_image_volume
from zlayer.store import CLUSTER, Tables, WatchCache, allocation_spec, replica_views, service_key


class AwaitedReplica(NamedTuple):
    """A replica that runs again after a restore."""

    deployment: str
    service: Service
    replica: int
    home: NodeRecord | None  # the node of its volumes; None: the restore chooses one
    is_certain: bool  # False: it needs a restore only while `home` does not report

    @property
    def name(self) -> str:
        return f"{self.deployment}/{self.service.name}"

    @property
    def placeholder(self) -> PendingReplica:
        """Return a replica of the same size. It has another name, so that `placement.near` of others ignores it."""
        placement = replace(self.service.placement, near=())
        if self.home is not None and self.is_certain:
            placement = replace(placement, nodes=(self.home.name,))
        name = f"{self.service.name} (after its restore)"
        service = replace(self.service, name=name, volumes=(), placement=placement, network=Network())
        key = AllocationId(f"{self.name}/{self.replica}")
        return PendingReplica(id=key, deployment=self.deployment, service=service, replica=self.replica)


def list_awaited(cache: WatchCache, tables: Tables) -> Sequence[AwaitedReplica]:
    """Return the replicas whose data is missing, or on a removed node, or on a silent node that has not started since
    the state was restored. Those that can run on only one node come first."""
    read = (tables.deployments, tables.scale, tables.volumes, tables.nodes, tables.lineage)
    candidates = cache.memoize("awaited replicas", read, lambda _: list(_list_candidates(cache, tables)))
    awaited = (one for one in candidates if _needs_restore(cache, tables, one))
    return sorted(awaited, key=lambda one: one.home is None or not one.is_certain)


def is_idle_waiter(allocation: Allocation, service: Service) -> bool:
    """Return whether a replica has never run, waits for a dependency, and has no data that binds it to a node."""
    has_data = allocation.inherits_data or any(volume.name for volume in service.volumes)
    return allocation.desired == "prepared" and bool(allocation.waits_for) and not (allocation.run or has_data)


def find_dependents(cache: WatchCache, tables: Tables, awaited: Sequence[AwaitedReplica]) -> set[ServiceKey]:
    """Return the services that start after an awaited one, also by way of other services or of a release job."""
    dependents: set[ServiceKey] = set()
    for deployment in {one.deployment for one in awaited}:
        record = cache.find(tables.deployments, deployment.lower()).value
        services = record.spec.services if record is not None else {}
        order = plan_order(services)
        needs = {name: {need.service for need in with_order(one, order).depends} for name, one in services.items()}
        blocked = {one.service.name for one in awaited if one.deployment == deployment}
        while more := {name for name in needs.keys() - blocked if needs[name] & blocked}:
            blocked |= more
            dependents.update((deployment, name) for name in more)
    return dependents


def list_placed_waiters(cache: WatchCache, tables: Tables, services: Collection[ServiceKey]) -> Iterator[Allocation]:
    """Yield the replicas of these services that take room on a node only to wait there."""
    for key in sorted(services):
        for allocation in (view.allocation for view in replica_views(cache, tables).get(service_key(*key), ())):
            service = allocation_spec(cache, tables, allocation)
            if allocation.node is not None and service is not None and is_idle_waiter(allocation, service):
                yield allocation


def _list_candidates(cache: WatchCache, tables: Tables) -> Iterator[AwaitedReplica]:
    volumes, lineage = cache.snapshot(tables.volumes), cache.find(tables.lineage, CLUSTER).value
    restored_at = lineage.writers[-1].since if lineage is not None else 0.0
    for spec, service in cache.memoize("restorable services", (tables.deployments,), lambda _: _list(cache, tables)):
        scale = cache.find(tables.scale, spec.key, service.name).value
        if scale is None:
            continue
        is_waiting = waits_for_data(scale)
        for replica in range(1, (max(1, scale.stopped) if is_waiting else scale.wanted) + 1):
            keys = (key for key in bound_volumes(service, spec.key, replica, volumes) if not is_image_volume(key))
            node = next((volumes[key].value.node for key in keys if key in volumes and volumes[key].value.node), None)
            home = cache.find(tables.nodes, node).value if node is not None else None
            if is_waiting or (node is not None and home is None):
                yield AwaitedReplica(spec.name, service, replica, home, is_certain=True)
            elif home is not None and 0.0 < home.started_at < restored_at:
                yield AwaitedReplica(spec.name, service, replica, home, is_certain=False)


def _list(cache: WatchCache, tables: Tables) -> list[tuple[Deployment, Service]]:
    records = (record.value for _, record in sorted(cache.snapshot(tables.deployments).items()))
    return [
        (record.spec, service)
        for record in records
        if not record.deleting and treatment_of(record.spec).is_recovered
        for service in record.spec.services.values()
        if service.rtype == "service" and service.volumes
    ]


def _needs_restore(cache: WatchCache, tables: Tables, awaited: AwaitedReplica) -> bool:
    """A standby that can take over already has the room."""
    reports = cache.snapshot(tables.stats)
    if not awaited.is_certain and awaited.home is not None and (awaited.home.id,) in reports:
        return False
    standby = cache.find(tables.standbys, awaited.deployment.lower(), awaited.service.name).value
    return standby is None or not standby.has_data or (standby.node,) not in reports
