"""Distinguishes the replicas that a service needs from those that the autoscaler adds above `min`."""

from collections import Counter
from collections.abc import Iterable, Iterator, Sequence

from zlayer.control.scheduler.free_memory_core import FreeMemory, estimate_free_memory
from zlayer.control.scheduler.placement_core import PendingReplica
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.deployment import AdaptiveScale, Service, Targets
from zlayer.model.ids import AllocationId, NodeId
from zlayer.store import Tables, WatchCache, allocation_spec, replica_views, service_key


class Surplus:
    """Answers by the present content of the watch cache."""

    def __init__(self, tables: Tables, cache: WatchCache) -> None:
        self._tables = tables
        self._cache = cache

    def read_free_memory(self) -> FreeMemory:
        """Return what the replicas of autoscaled services use, and what the nodes have available."""
        views = replica_views(self._cache, self._tables)
        services = {key: views[key] for key, service in self._list_services() if key in views and _has_targets(service)}
        return estimate_free_memory(services, [one.value for one in self._cache.snapshot(self._tables.stats).values()])

    def select_added(self, pending: Iterable[PendingReplica]) -> set[AllocationId]:
        """Return the replicas that would exceed their service's `min`, and replace no other one."""
        counts, added = Counter[tuple[str, str]](), set[AllocationId]()
        replaced: dict[tuple[str, str], set[int]] = {}
        for replica in pending:
            key, floor = service_key(replica.deployment, replica.service.name), self._find_floor(replica.service)
            if floor is None:
                continue
            if key not in counts:
                counts[key], replaced[key] = len(self.list_placed(key)), self._list_replaced(key)
            counts[key] += 1
            if counts[key] > floor and replica.replica not in replaced[key]:
                added.add(replica.id)
        return added

    def list_spare(self, node: NodeId) -> Iterator[AllocationId]:
        """Yield the replicas on a node that could yield without taking their service below `min`."""
        for key, service in self._list_services():
            if (floor := self._find_floor(service)) is not None:
                placed = self.list_placed(key)
                yield from [one.id for one in placed if one.node == node][: max(0, len(placed) - floor)]

    def list_expected(self) -> Iterator[PendingReplica]:
        """Yield the replacements that services will need, up to their `min`, if silent nodes stay silent."""
        if not self._cache.snapshot(self._tables.outages):
            return
        for key, views in replica_views(self._cache, self._tables).items():
            silent = [view.allocation for view in views if _is_live(view) and view.silent_since and not view.is_lost]
            service = allocation_spec(self._cache, self._tables, silent[0]) if silent else None
            if service is None or any(volume.name for volume in service.volumes):
                continue
            floor = self._find_floor(service)
            count = len(silent) if floor is None else max(0, floor - len(self.list_placed(key)))
            for old in silent[:count]:
                yield PendingReplica(
                    id=old.id, deployment=old.deployment, service=service, replica=old.replica, workload=old.workload
                )

    def _list_services(self) -> Iterator[tuple[tuple[str, str], Service]]:
        for record in self._cache.snapshot(self._tables.deployments).values():
            spec = record.value.spec
            yield from (((spec.key, name), service) for name, service in spec.services.items())

    @staticmethod
    def _find_floor(service: Service) -> int | None:
        rule = service.scale
        return max(1, rule.initial_replicas) if isinstance(rule, AdaptiveScale) and _has_targets(service) else None

    def list_placed(self, key: tuple[str, str]) -> Sequence[Allocation]:
        """Return the replicas that stay, on nodes that report."""
        views = replica_views(self._cache, self._tables).get(key, ())
        return [view.allocation for view in views if _is_live(view) and view.silent_since is None]

    def _list_replaced(self, key: tuple[str, str]) -> set[int]:
        """Return the numbers that have had a node since the service was last scaled."""
        scale = self._cache.find(self._tables.scale, *key).value
        scaled_at = scale.at if scale is not None else 0.0
        placed = (view for view in replica_views(self._cache, self._tables).get(key, ()) if view.allocation.node)
        return {view.allocation.replica for view in placed if _is_live(view) or _left_at(view.allocation) > scaled_at}


def _has_targets(service: Service) -> bool:
    return isinstance(service.scale, AdaptiveScale) and service.scale.targets != Targets()


def _is_live(view: AllocationView) -> bool:
    allocation = view.allocation
    return allocation.node is not None and allocation.desired != "stopped" and allocation.draining_since is None


def _left_at(allocation: Allocation) -> float:
    return allocation.draining_since or allocation.stopped_at or 0.0
