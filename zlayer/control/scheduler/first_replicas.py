"""Gives each service of a restored state one replica before any of them gets a second one.

The order of a batch is not enough. A service may ask for its room late, after it has waited for its database, and the
replicas of the restored server keep their node without any placement. So spare replicas also stop.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence

from msgspec.structs import replace

from zlayer.control.replicas.readiness_core import is_healthy, is_serving
from zlayer.control.scheduler.node_index_core import NodeIndex
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, PlacementResult
from zlayer.model.allocation import Allocation, AllocationView
from zlayer.model.deployment import Deployment, PerNodeScale, Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import decided
from zlayer.model.storage.roles import treatment_of
from zlayer.store import CLUSTER, Record, Tables, WatchCache, replica_views, revision_key, service_key

PlaceBatch = Callable[[NodeIndex, Sequence[PendingReplica]], list[PlacementResult]]

RECOVERY_S = 7 * 86400.0  # after the restore of the state; later, no replica stops for another service
_DRAIN_S = 5.0  # short, because the other service is down meanwhile

_Key = tuple[str, str]


class FirstReplicas:
    """Decides in `select` and `make_room`, and writes in `stop_spares`."""

    def __init__(self, tables: Tables, cache: WatchCache, occupancy: Occupancy) -> None:
        self._tables, self._cache, self._occupancy = tables, cache, occupancy
        self._due: list[tuple[AllocationView, str]] = []  # spare replicas, each with the service that gets its room

    def select(self, allocations: Mapping[AllocationId, Record[Allocation]], now: float) -> set[AllocationId]:
        """Return one of the waiting `allocations` for each recovered service that has no replica on a live node."""
        lineage = self._cache.find(self._tables.lineage, CLUSTER).value
        if lineage is None or now >= lineage.writers[-1].since + RECOVERY_S:
            return set()
        recovered, views = self._read_recovered(), replica_views(self._cache, self._tables)
        newest: dict[_Key, AllocationId] = {}
        waiting = (record.value for record in allocations.values())
        for allocation in sorted(waiting, key=lambda one: (-one.revision, one.replica)):
            if not allocation.run:
                newest.setdefault(service_key(allocation.deployment, allocation.service), allocation.id)
        return {
            first for key, first in newest.items() if key in recovered and not any(map(_is_staying, views.get(key, ())))
        }

    def make_room(
        self,
        batch: Sequence[PendingReplica],
        results: Sequence[PlacementResult],
        firsts: Collection[AllocationId],
        place: PlaceBatch,
    ) -> list[PlacementResult]:
        """Choose the spare replicas without which one more of the `firsts` fits. Until they have stopped, their node
        takes no later replica of the batch that has no data. Return the results with these changes."""
        self._due = []
        lacking = {result.id for result in results if result.id in firsts and result.node is None}
        if not lacking:
            return list(results)
        front = batch[: 1 + max(at for at, replica in enumerate(batch) if replica.id in firsts)]
        views = (view for own in replica_views(self._cache, self._tables).values() for view in own)
        leaving = [view for view in views if _has_live_node(view) and not _is_staying(view)]

        def find_gain(spares: Sequence[AllocationView]) -> set[AllocationId]:
            with self._occupancy.without(view.allocation.id for view in (*leaving, *spares)) as index:
                placed = {one.id for one in place(index, front) if one.id in firsts and one.node is not None}
            return placed & lacking if len(placed) > len(firsts) - len(lacking) else set()

        spares = [] if find_gain(()) else _choose_spares(list(self._list_spares()), find_gain)
        gain = find_gain(spares)
        if not gain:
            return list(results)
        names = ", ".join(sorted(f"{one.deployment}/{one.service.name}" for one in batch if one.id in gain))
        self._due = [(view, names) for view in spares]
        nodes = {view.allocation.node for view in (*leaving, *spares)}
        later = zip(batch[len(front) :], results[len(front) :], strict=True)
        held = (replica.id for replica, result in later if result.node in nodes and not replica.volumes)
        waits = dict.fromkeys(held, f"leaves the room to {names}") | dict.fromkeys(gain, "waits for replicas to stop")
        reason = Reason(kind="not-placed")
        return [
            PlacementResult(id=one.id, node=None, why=waits[one.id], reason=reason) if one.id in waits else one
            for one in results
        ]

    async def stop_spares(self, now: float) -> None:
        """Stop the replicas that `make_room` has chosen. The rollout creates them again. Raises StoreError."""
        tables, due, self._due = self._tables, self._due, []
        for view, names in due:
            allocation, why = view.allocation, f"makes room for the first replica of {names}"
            stored = self._cache.find(tables.allocations, allocation.id)
            if stored.value != allocation:
                continue  # its change starts the next turn
            if is_serving(view):
                kind, leaving = "draining", replace(allocation, draining_since=now, drain_s=_DRAIN_S)
            else:
                kind, leaving = "stopping", replace(allocation, desired="stopped", stopped_at=now)
            event = decided(allocation, kind, why, at=now)
            writes = (tables.allocations.op_put(allocation.id, leaving), tables.op_put_decision(event))
            await self._cache.write(tables, (tables.allocations.compare(stored),), writes)

    def _read_recovered(self) -> frozenset[_Key]:
        """Return the services of the apps that came with the restored state."""

        def read(_: object) -> frozenset[_Key]:
            revisions = (record.value for record in self._cache.snapshot(self._tables.revisions).values())
            specs = (one.spec for one in revisions if one.is_recovered and treatment_of(one.spec).is_recovered)
            return frozenset((spec.key, name) for spec in specs for name in spec.services)

        return self._cache.memoize("recovered services", (self._tables.revisions,), read)

    def _list_spares(self) -> Iterator[AllocationView]:
        """Yield the replicas that their services can do without; within a service, the most valuable first."""
        cache, tables = self._cache, self._tables
        for key in sorted(self._read_recovered()):
            record = cache.find(tables.deployments, key[0]).value
            if record is None or key[1] not in record.spec.services:
                continue
            revision = cache.find(tables.revisions, *revision_key(key[0], record.revision)).value
            if revision is None or not (revision.is_recovered or revision.good):
                continue  # without its room, a later deploy would fail and be rolled back
            views = sorted(filter(_is_staying, replica_views(cache, tables).get(key, ())), key=_rank)
            if len(views) < 2 or _is_tied(record.spec, record.spec.services[key[1]], views):
                continue
            # In a rollout, an old replica serves until the first one of the new revision is healthy
            serving = next(filter(is_healthy, views), views[0])
            yield from (view for view in views[1:] if view is not serving and view.allocation.desired != "frozen")


def _choose_spares(
    spares: Sequence[AllocationView], is_enough: Callable[[Sequence[AllocationView]], object]
) -> list[AllocationView]:
    """Return spare replicas of one node that are enough, and of which none can be left out. Empty: there are none."""
    by_node: dict[NodeId | None, list[AllocationView]] = {}
    for view in spares if spares and is_enough(spares) else ():
        by_node.setdefault(view.allocation.node, []).append(view)
    needed = next(filter(is_enough, by_node.values()), [])
    for view in tuple(needed):
        if is_enough(others := [other for other in needed if other is not view]):
            needed = others
    return needed


def _is_tied(spec: Deployment, service: Service, views: Sequence[AllocationView]) -> bool:
    """Return whether each replica has a task that no other one can do: for its data, its node, or a shared network."""
    has_image_data = any(view.allocation.inherits_data or (view.status and view.status.keeps_data) for view in views)
    has_data = has_image_data or any(volume.name for volume in service.volumes) or service.writes_to_host
    is_shared = bool(service.network.share) or any(one.network.share == service.name for one in spec.services.values())
    return has_data or is_shared or isinstance(service.scale, PerNodeScale)


def _rank(view: AllocationView) -> tuple[int, bool, int]:
    return -view.allocation.revision, not is_healthy(view), view.allocation.replica


def _has_live_node(view: AllocationView) -> bool:
    return view.allocation.node is not None and view.silent_since is None


def _is_staying(view: AllocationView) -> bool:
    return _has_live_node(view) and view.allocation.desired != "stopped" and view.allocation.draining_since is None
