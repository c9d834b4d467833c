"""Gives the replicas that wait for a restore their room before other replicas get any, as the scheduler's part of
"Databases come first" in docs/scaling.md."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

from msgspec.structs import replace

from zlayer.control.scheduler.awaited_room import (
    AwaitedReplica,
    find_dependents,
    is_idle_waiter,
    list_awaited,
    list_placed_waiters,
)
from zlayer.control.scheduler.first_replicas import FirstReplicas
from zlayer.control.scheduler.node_capacity_core import ServiceKey
from zlayer.control.scheduler.node_index_core import NodeIndex
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, PlacementResult, place_on
from zlayer.control.scheduler.room_advice import advise_stops, find_services_to_stop
from zlayer.model.allocation import Allocation
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.ids import AllocationId
from zlayer.model.records import decided
from zlayer.model.storage.data import TEMPORARY_LABEL
from zlayer.model.storage.missing_data_core import RESTORE_ALL
from zlayer.store import CLUSTER, Record, Tables, WatchCache

Place = Callable[[NodeIndex, Sequence[PendingReplica]], list[PlacementResult]]

_ADVICE_S = 5.0  # the search for services to stop costs a placement per service, so its result is reused


class RestoreRoom:
    """Wraps the placements of one scheduler."""

    def __init__(self, tables: Tables, cache: WatchCache, occupancy: Occupancy) -> None:
        self._tables, self._cache, self._occupancy = tables, cache, occupancy
        # Services whose waiting replicas get no node. They stay here until the restores end: otherwise a replica
        # could be placed and stopped in turns.
        self._held: set[ServiceKey] = set()
        self._stops: dict[AllocationId, tuple[float, Sequence[str]]] = {}  # search time, services to stop
        self.first_replicas = FirstReplicas(tables, cache, occupancy)

    async def stop_waiters(self, now: float) -> None:
        """If an awaited replica does not fit, stop the replicas that only wait for the services with missing data.
        The rollout creates them again. Raises StoreError."""
        cache, tables = self._cache, self._tables
        awaited = list_awaited(cache, tables)
        dependents = find_dependents(cache, tables, awaited)
        self._held &= dependents
        if self._held != dependents:
            results = place_on(self._occupancy.update(), [one.placeholder for one in awaited], {}, {})
            if any(result.node is None for result in results):
                self._held = dependents
        for allocation in list(list_placed_waiters(cache, tables, self._held)):
            stored = cache.find(tables.allocations, allocation.id)
            if stored.value != allocation:
                continue  # it has changed during an earlier write, which starts the next turn
            stopped = replace(allocation, desired="stopped", stopped_at=now)
            event = decided(allocation, "stopping", f"makes room for the restore of {_name(awaited)}", at=now)
            writes = (tables.allocations.op_put(allocation.id, stopped), tables.op_put_decision(event))
            await cache.write(tables, (tables.allocations.compare(stored),), writes)

    def place(
        self,
        batch: Sequence[PendingReplica],
        allocations: Mapping[AllocationId, Record[Allocation]],
        place: Place,
        now: float,
    ) -> list[PlacementResult]:
        """Return the result for each replica, in the order of `batch`. Replicas with data are placed first, such as the
        server that loads a restore, then the placeholders of the awaited replicas, then all others. After a
        recovery, those start with the runs and the first replica of each service."""
        awaited, firsts = list_awaited(self._cache, self._tables), self.first_replicas.select(allocations, now)
        place_batch = partial(self._place_around, awaited, allocations, place) if awaited else place
        ordered = batch
        if firsts:
            urgent = firsts | {key for key, record in allocations.items() if record.value.run}
            ordered = sorted(batch, key=lambda replica: replica.id not in urgent)
        placed = place_batch(self._occupancy.update(), ordered)
        results = {result.id: result for result in self.first_replicas.make_room(ordered, placed, firsts, place_batch)}
        self._stops = {key: found for key, found in self._stops.items() if now < found[0] + _ADVICE_S}
        for replica in batch:
            if self._lacks_room(replica, results[replica.id], awaited, is_first=replica.id in firsts):
                results[replica.id] = self._add_advice(replica, results[replica.id], place, now)
        return [results[replica.id] for replica in batch]

    def _place_around(
        self,
        awaited: Sequence[AwaitedReplica],
        allocations: Mapping[AllocationId, Record[Allocation]],
        place: Place,
        index: NodeIndex,
        batch: Sequence[PendingReplica],
    ) -> list[PlacementResult]:
        first, last, results = list[PendingReplica](), list[PendingReplica](), dict[AllocationId, PlacementResult]()
        for replica in batch:
            allocation = allocations[replica.id].value if replica.id in allocations else None
            is_held = (replica.deployment, replica.service.name) in self._held
            if allocation and is_held and is_idle_waiter(allocation, replica.service):
                why = f"{allocation.waits_for.partition(':')[0]}, and leaves the room to {_name(awaited)}"
                reason = Reason(kind="volume-missing", fix=RESTORE_ALL)
                results[replica.id] = PlacementResult(id=replica.id, node=None, why=why, reason=reason)
            elif allocation and _has_data(replica) and not allocation.waits_for:
                first.append(replica)
            else:
                last.append(replica)
        placed = place(index, [*first, *(one.placeholder for one in awaited), *last])
        results |= {result.id: result for result in placed}
        kept = [one for one, result in zip(awaited, placed[len(first) :], strict=False) if result.node is not None]
        for result in (results[replica.id] for replica in last) if kept else ():
            if result.node is None and not (result.reason.kind or result.is_too_large):
                results[result.id] = replace(result, why=f"{result.why}; room is kept for the restore of {_name(kept)}")
        return [results[replica.id] for replica in batch]

    def _lacks_room(
        self, replica: PendingReplica, result: PlacementResult, awaited: Sequence[AwaitedReplica], *, is_first: bool
    ) -> bool:
        """Return whether a service of a recovery, or the server that loads its data, is too large for the free room."""
        if result.node is not None or result.is_too_large or result.reason.kind not in ("", "volume-node-unfit"):
            return False
        service = replica.service
        if TEMPORARY_LABEL in service.labels:
            return any(one.name.lower() == f"{service.copy_of.lower()}/{service.name}" for one in awaited)
        if is_first and not _has_data(replica):
            return not awaited  # else the free room may be kept for a restore
        lineage = self._cache.find(self._tables.lineage, CLUSTER).value
        is_recovered = lineage is not None and f"{replica.deployment.lower()}/{service.name}" in lineage.apart
        return is_recovered and _has_data(replica) and not replica.is_prepared

    def _add_advice(
        self, replica: PendingReplica, result: PlacementResult, place: Place, now: float
    ) -> PlacementResult:
        def fits(index: NodeIndex) -> bool:
            return place(index, [replica])[0].node is not None

        if replica.id not in self._stops:
            self._stops[replica.id] = now, find_services_to_stop(self._cache, self._tables, self._occupancy, fits)
        services = self._stops[replica.id][1]
        if not services or f"{replica.deployment}/{replica.service.name}" in services:
            return result
        if not _has_data(replica) and any(map(self._has_volumes, services)):
            return result  # a database does not give up its room to a service without data
        fix = advise_stops(services, RESTORE_ALL) if replica.service.copy_of else advise_stops(services)
        reason = replace(result.reason, kind=result.reason.kind or "no-room", fix=fix)
        return replace(result, why=f"{result.why}. Try: {fix}", reason=reason)

    def _has_volumes(self, name: str) -> bool:
        deployment, _, service = name.partition("/")
        record = self._cache.find(self._tables.deployments, deployment.lower()).value
        spec = record.spec.services.get(service) if record is not None else None
        return spec is not None and any(volume.name for volume in spec.volumes)


def _has_data(replica: PendingReplica) -> bool:
    return bool(replica.volumes) and not (replica.service.follows or replica.is_preview or replica.expected_bytes)


def _name(awaited: Sequence[AwaitedReplica]) -> str:
    return ", ".join(sorted({one.name for one in awaited}))
