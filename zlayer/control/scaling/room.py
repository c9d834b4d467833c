"""Lowers the number of autoscaled replicas for deploys, runs and databases that do not fit, as room_core and
database_room_core decide."""

import logging
from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.scaling.autoscale import scaled_services
from zlayer.control.scaling.autoscale_core import has_targets, is_held
from zlayer.control.scaling.database_room_core import DataClaim, plan_database_room
from zlayer.control.scaling.room_core import ServiceRoom, plan_room
from zlayer.control.scheduler.node_index_core import Reservation
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement import pending_replica
from zlayer.control.scheduler.placement_core import PendingReplica, place_on
from zlayer.model.allocation import Allocation
from zlayer.model.deployment import AdaptiveScale, Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.records import Decision, DeploymentRecord, ScaleRecord
from zlayer.model.workload import fingerprint
from zlayer.store import (
    Compare,
    Operation,
    Record,
    Tables,
    WatchCache,
    allocation_spec,
    replica_views,
    run_views,
    service_key,
)

log = logging.getLogger(__name__)

RECHECK_S = 1.0  # while a deployment waits for room: the end of a replica or a rollout changes no allocation


class RoomController:
    """The loop that lets replicas above `min` yield to their deployment's deploys and runs, and to all databases."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, config: Config) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._occupancy = Occupancy(tables, cache, config.scheduler)  # filled when it is first needed
        self._changed: Wakeup = cache.changed(
            tables.allocations, tables.deployments, tables.scale, tables.rollouts, tables.volume_moves, tables.outages
        )

    async def turn(self) -> None:
        """Check all deployments with targets, then wait for a change."""
        is_waiting = await self.run_once()
        await self._changed.wait(RECHECK_S if is_waiting else None)

    async def run_once(self) -> bool:
        """Advance each deployment by one step; return whether one of them yields, or deploys or runs without a node."""
        if self._cache.is_stale:
            return False  # the store's state is unknown, not empty; the cache wakes this loop when it is known again
        records = {key[0]: record for key, (record, _, _) in scaled_services(self._cache, self._tables).items()}
        if await self._yield_to_databases(records):
            return True
        is_waiting = False
        for record in records.values():
            now = self._clock.now()
            services = [self._read_service(record.value, one, now) for one in record.value.spec.services.values()]
            if any(service.is_waiting for service in services):
                is_waiting = True
                await self._write_scales(record, plan_room(services, self._fits, self._count_room, now), now)
        return is_waiting

    async def _yield_to_databases(self, records: Mapping[str, Record[DeploymentRecord]]) -> bool:
        """Return whether replicas yield to a database. The deployments' own claims wait meanwhile."""
        now, scaled = self._clock.now(), scaled_services(self._cache, self._tables)
        claims = self._list_data_claims() if scaled else []
        if not claims:
            return False
        services = {key: self._read_service(record.value, service, now) for key, (record, service, _) in scaled.items()}
        scales = plan_database_room(claims, services, now)
        for deployment in sorted({key[0] for key in scales or ()}):
            own = {key[1]: scale for key, scale in (scales or {}).items() if key[0] == deployment}
            await self._write_scales(records[deployment], own, now)
        return scales is not None

    def _list_data_claims(self) -> list[DataClaim]:
        """Return the replicas with data that do not fit on their nodes, and then the standbys that fit on none."""
        tables, cache, index = self._tables, self._cache, self._occupancy.update()
        scaled, claims = scaled_services(cache, tables), []
        for node, reservation in self._occupancy.lacking_room:
            home, replica = index.nodes[node], reservation.replica
            own = scaled.get(service_key(replica.deployment, replica.service))
            is_surplus = own is not None and replica.replica > own[2].initial_replicas
            if home.is_alive and not (home.record.is_drained or home.record.is_cordoned or is_surplus):
                name = f"{replica.deployment}/{replica.service}"
                claims.append(DataClaim(name, partial(self._has_room, node, reservation)))
        if any(outage.value.state == "unknown" for outage in cache.snapshot(tables.outages).values()):
            return claims  # the replacements of a silent node come before a standby, and would take its room
        for key, record in cache.snapshot(tables.standbys).items():
            for view in replica_views(cache, tables).get(service_key(record.value.copy, key[1]), ()):
                standby = view.allocation
                if standby.node is None and standby.desired == "running" and not self._fits(standby, ()):
                    claims.append(DataClaim(f"the standby of {'/'.join(key)}", partial(self._fits, standby)))
        return claims

    def _has_room(self, node: NodeId, reservation: Reservation, without: Sequence[Allocation]) -> bool:
        with self._occupancy.without(allocation.id for allocation in without) as index:
            return index.nodes[node].has_room(reservation.replica, reservation.resources)

    def _read_service(self, record: DeploymentRecord, service: Service, now: float) -> ServiceRoom:
        tables, cache, key = self._tables, self._cache, (record.spec.key, service.name)
        scale, rollout = cache.find(tables.scale, *key).value, cache.find(tables.rollouts, *key).value
        rule, floor = service.scale, None
        if isinstance(rule, AdaptiveScale) and has_targets(rule) and scale and not is_held(scale, rule, now):
            floor = rule.initial_replicas
        rolling = rollout if rollout is not None and rollout.state == "rolling" else None
        return ServiceRoom(
            name=service.name,
            scale=scale,
            views=replica_views(cache, tables).get(key) or run_views(cache, tables).get(key, ()),
            workload=fingerprint(service),
            is_rolling=rolling is not None,
            has_canary=rolling is not None and rolling.canary is not None and rolling.canary.is_running,
            is_paused=rolling is not None and rolling.paused_at is not None,
            floor=floor,
        )

    def _fits(self, claim: Allocation, without: Sequence[Allocation]) -> bool:
        """Return whether the scheduler would find a node for the allocation if these replicas had left."""
        service = allocation_spec(self._cache, self._tables, claim)
        if service is None:
            return False
        pending = pending_replica(claim, service, is_preview=self._occupancy.is_preview(claim))
        return self._count_placed([pending], without) > 0

    def _count_room(self, replica: Allocation) -> int:
        """Return how many further replicas like this one the scheduler would find a node for."""
        tables, cache, key = self._tables, self._cache, service_key(replica.deployment, replica.service)
        service, scaled = allocation_spec(cache, tables, replica), scaled_services(cache, tables).get(key)
        if service is None or scaled is None:
            return 0
        first = 1 + max(view.allocation.replica for view in replica_views(cache, tables)[key])
        running = msgspec.structs.replace(replica, desired="running", inherits_data=False)
        pending = pending_replica(running, service, is_preview=self._occupancy.is_preview(replica))
        numbers = range(first, first + scaled[2].max)
        copies = [msgspec.structs.replace(pending, id=AllocationId(f"{replica.id}+{n}"), replica=n) for n in numbers]
        return self._count_placed(copies, ())

    def _count_placed(self, pending: Sequence[PendingReplica], without: Sequence[Allocation]) -> int:
        records = self._cache.snapshot(self._tables.volumes)
        volumes = {key: record.value.node for key, record in records.items() if record.value.node is not None}
        with self._occupancy.without(allocation.id for allocation in without) as index:
            return sum(result.node is not None for result in place_on(index, pending, volumes, {}))

    async def _write_scales(
        self,
        record: Record[DeploymentRecord],
        scales: Mapping[str, ScaleRecord],
        now: float,
    ) -> None:
        """Write one transaction. If another writer was first, the next turn decides again."""
        tables, spec = self._tables, record.value.spec
        guards: list[Compare] = [tables.deployments.compare(record)]
        writes: list[Operation] = []
        for name, scale in scales.items():
            before = self._cache.snapshot(tables.scale)[spec.key, name]
            guards.append(tables.scale.compare(before))
            writes.append(tables.scale.op_put(before.key, scale))
            if scale.wanted != before.value.wanted:
                message = f"{before.value.wanted} → {scale.wanted}: {scale.reason}"
                revision = record.value.revision
                event = Decision(
                    at=now, kind="scaled", deployment=spec.name, service=name, revision=revision, message=message
                )
                writes.append(tables.op_put_decision(event))
        if writes and await self._cache.write(tables, guards, writes):
            log.info("room changed", extra={"deployment": spec.key, "services": ", ".join(scales)})
