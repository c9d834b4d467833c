"""Finds the rollouts that get no room by waiting, and the services whose stop lets them finish.

A rolling update starts a new replica beside the old ones. Full nodes have no room for that, although the new replicas
may fit in place of the old ones. The scheduler only records this in `Reason.stops`: an outage is the operator's choice.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from zlayer.control.scheduler.awaited_room import list_awaited
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import PendingReplica, PlacementResult, takes_place
from zlayer.control.scheduler.restore_room import Place
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import Deployment, Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.ids import AllocationId
from zlayer.model.workload import fingerprint
from zlayer.store import Tables, WatchCache, replica_views, run_views, service_key

_REUSE_S = 5.0  # a search reads all allocations, and the scheduler retries five times a second


class UpdateRoom:
    """Adds `Reason.stops` to the placements of one scheduler."""

    def __init__(self, tables: Tables, cache: WatchCache, occupancy: Occupancy) -> None:
        self._tables, self._cache, self._occupancy = tables, cache, occupancy
        self._found: dict[AllocationId, tuple[float, tuple[str, ...] | None]] = {}  # search time, `Reason.stops`

    def explain(
        self, batch: Sequence[PendingReplica], results: Sequence[PlacementResult], place: Place, now: float
    ) -> list[PlacementResult]:
        """Return the results of `batch`, with a reason for each replica of a rollout that gets no room by waiting."""
        blocked: dict[str, list[PendingReplica]] = {}
        for replica, result in zip(batch, results, strict=True):
            lacks_room = result.node is None and not (result.is_too_large or result.reason.kind or result.reason.fix)
            is_replica = replica.service.rtype == "service" and self._is_stored(replica.id)
            if lacks_room and is_replica and self._is_in_rollout(replica.deployment, replica.service.name):
                blocked.setdefault(replica.deployment, []).append(replica)
        ids = [replica.id for replicas in blocked.values() for replica in replicas]
        self._found = {key: self._found[key] for key in ids if key in self._found}
        # The cache lacks the placements of this batch, whose writes start the next turn
        is_complete = not any(result.node is not None and self._is_stored(result.id) for result in results)
        for replicas in blocked.values() if is_complete else ():
            if any(one.id not in self._found or now >= self._found[one.id][0] + _REUSE_S for one in replicas):
                stops = self._find_stops(replicas, batch, place)
                self._found |= {replica.id: (now, stops) for replica in replicas}
        lasting = {key: stops for key, (_, stops) in self._found.items() if stops is not None}
        return [
            replace(result, reason=Reason(kind="no-room", stops=lasting[result.id])) if result.id in lasting else result
            for result in results
        ]

    def _find_stops(
        self, blocked: Sequence[PendingReplica], batch: Sequence[PendingReplica], place: Place
    ) -> tuple[str, ...] | None:
        """Return `Reason.stops` for the waiting replicas of one deployment."""
        deployment = blocked[0].deployment
        record = self._cache.find(self._tables.deployments, deployment.lower()).value
        leaving = set(self._list_leaving(deployment))
        with self._occupancy.without(leaving) as index:
            if record is None or any(result.node is not None for result in place(index, blocked)):
                return None
        needs = {name: _list_needs(record.spec, service) for name, service in record.spec.services.items()}
        names = {replica.service.name for replica in blocked} & needs.keys()
        # The rollout of a dependent service fails if its dependency has no replicas, so that service stops, too
        names |= {name for name in needs if needs[name] & names and self._is_in_rollout(deployment, name)}
        placed = {name: self._list_placed(deployment, name) for name in names}
        if not any(placed.values()) or list_awaited(self._cache, self._tables):  # a restore would get the room
            return ()
        # Replicas that have waited longer get the room first. Those of other updates give it back
        rivals = [one for one in batch if one not in blocked and self._is_missing(one)]
        successors = [
            PendingReplica(
                id=AllocationId(f"{name}/{number}"),
                deployment=deployment,
                service=record.spec.services[name],
                replica=number,
                workload=fingerprint(record.spec.services[name]),
                is_preview=blocked[0].is_preview,
            )
            for name in sorted(names)
            for number in range(1, self._wanted(deployment, name) + 1)
        ]
        with self._occupancy.without(leaving.union(one.id for own in placed.values() for one in own)) as index:
            results = place(index, [*rivals, *successors])[len(rivals) :]
        if any(result.node is None for result in results):
            return ()
        # `zlayer start` waits for the dependencies, and a service has more of them than each of its dependencies has
        return tuple(sorted((name for name in names if placed[name]), key=lambda name: (len(needs[name]), name)))

    def _list_leaving(self, deployment: str) -> Iterator[AllocationId]:
        """Yield the allocations that free their room for the deployment without an operator: those that stop or are
        being replaced, the runs of its jobs, and its replicas that yield (scaling/room_core.py)."""
        cache, tables = self._cache, self._tables
        for key, views in replica_views(cache, tables).items():
            record, scale = cache.find(tables.deployments, key[0]).value, cache.find(tables.scale, *key).value
            service = record.spec.services.get(key[1]) if record is not None else None
            allocations = [view.allocation for view in views if view.allocation.node is not None]
            if service is None or scale is None:
                yield from (one.id for one in allocations)
                continue
            yield from (one.id for one in allocations if not _is_live(one))
            is_own = key[0] == deployment.lower()
            may_yield = is_own and scale.by == "autoscale"
            staying = min(scale.wanted, max(1, service.initial_replicas)) if may_yield else scale.wanted
            live = [one for one in allocations if _is_live(one) and not takes_place(one, service)]
            if is_own:  # a replica that waits for a blocked service, or for its image, replaces nothing
                live = [one for one in live if not (one.desired == "prepared" and one.waits_for)]
            yield from (one.id for one in sorted(live, key=lambda one: -one.created_at)[staying:])
        record = cache.find(tables.deployments, deployment.lower()).value
        for service in record.spec.services.values() if record is not None else ():
            if service.rtype == "job":
                runs = run_views(cache, tables).get(service_key(deployment, service.name), ())
                yield from (view.allocation.id for view in runs)

    def _is_stored(self, allocation: AllocationId) -> bool:
        """Return False for a placeholder, such as the expected replacement of a replica on a silent node."""
        return (allocation,) in self._cache.snapshot(self._tables.allocations)

    def _is_in_rollout(self, deployment: str, service: str) -> bool:
        """Return whether the service has a rollout that has not finished."""
        rollout = self._cache.find(self._tables.rollouts, *service_key(deployment, service)).value
        return rollout is not None and rollout.state in ("rolling", "failed")

    def _is_missing(self, replica: PendingReplica) -> bool:
        """Return whether the replica's service has fewer replicas with a node than it should."""
        key = replica.deployment, replica.service.name
        return len(self._list_placed(*key)) < self._wanted(*key)

    def _list_placed(self, deployment: str, service: str) -> list[Allocation]:
        """Return the service's replicas that have a node, and are not leaving."""
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        return [view.allocation for view in views if view.allocation.node is not None and _is_live(view.allocation)]

    def _wanted(self, deployment: str, service: str) -> int:
        """Return the desired number of replicas; 0 for a job."""
        scale = self._cache.find(self._tables.scale, *service_key(deployment, service)).value
        return scale.wanted if scale is not None else 0


def _list_needs(spec: Deployment, service: Service) -> set[str]:
    """Return the names of the service's direct and indirect dependencies."""
    needs, unvisited = set[str](), [service]
    while unvisited:
        names = {one.service for one in unvisited.pop().depends} - needs
        needs |= names
        unvisited += [spec.services[name] for name in names if name in spec.services]
    return needs


def _is_live(allocation: Allocation) -> bool:
    return allocation.desired != "stopped" and allocation.draining_since is None
