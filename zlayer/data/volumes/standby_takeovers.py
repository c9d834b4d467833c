"""Starts the services of a lost node from the regular copies of their volumes, when an operator asks for it.

One transaction binds the volumes to the copy's node, and stops the replicas of the lost node. So that node does not
start them when it is back; its data is then put aside, as after a move.
"""

from collections.abc import Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.admission.missing_data import MissingWrites
from zlayer.data.volumes.former_copies import FormerCopies
from zlayer.data.volumes.move_plans import MovePlan, MovePlans
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError
from zlayer.link import Nodes
from zlayer.link.work import (
    FinishCopy,
)
from zlayer.model.fencing_core import can_be_gone, has_stopped
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision
from zlayer.model.storage.former_data import FormerRecord, former_id
from zlayer.model.storage.missing_data_core import RESTORE_ALL
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord, volume_name
from zlayer.store import Compare, Operation, Tables, WatchCache, absent, check_ended, node_name, unchanged


class StandbyTakeovers:
    """Binds volumes to the nodes with their copies."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, volumes: Volumes, plans: MovePlans, nodes: Nodes
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._name_of = partial(node_name, cache, tables)
        self._clock = clock
        self._volumes = volumes
        self._plans = plans
        self._nodes = nodes

    async def start(self, volume: VolumeKey, node: NodeId) -> None:
        """Give a volume of a lost node the data of its regular copy, with the other volumes of its services.

        The services then start on the copy's node.

        Raises NotFoundError, InvalidError, ConflictError, UnreachableError.
        """
        name, copies = volume_name(volume), self._tables.volume_copies
        stored = next((one for one in self._cache.snapshot(copies).values() if volume in one.value.volumes), None)
        if stored is None or not stored.value.copied_at or stored.value.target is None:
            raise NotFoundError(
                f"volume {name} has no complete copy on another node", fix="zlayer restore brings back its last backup"
            )
        source = self._volumes.node_of(volume)
        if stored.value.target != node:
            where = self._name_of(stored.value.target)
            raise ConflictError(
                f"the copy of volume {name} is on {where}", fix=f"zlayer volume move {name} {where} --from-standby"
            )
        if (source,) in self._cache.snapshot(self._tables.stats):
            raise ConflictError(
                f"{self._name_of(source)} answers, and its data is newer than the copy",
                fix=f"zlayer volume move {name} {self._name_of(node)}",
            )
        plan, outage = self._plans.find(volume, node), self._cache.find(self._tables.outages, source).value
        check_stopped(self._cache, self._tables, self._volumes, plan)
        if missing := {*plan.volumes} - {*stored.value.volumes}:
            raise ConflictError(f"the copy lacks volume {volume_name(min(missing))}", why="it is newer than the copy")
        check_ended(self._cache, self._tables, plan.volumes, self._clock.now(), ("move",))
        await FormerCopies(self._tables, self._cache, self._clock, self._nodes).clear(node, stored.value.volumes)
        taken = msgspec.structs.replace(stored.value, is_taken=True)
        revision = await self._cache.write(
            self._tables, (copies.compare(stored),), (copies.op_put(taken.volumes[0], taken),)
        )
        if not revision:
            raise ConflictError(f"the copy of volume {name} has just changed", fix="try again")
        # After an error the data stays where it is, because the transaction may have succeeded all the same.
        # Otherwise `is_taken` lets an operator repeat the command, or the leader undo these steps before the next copy.
        guard = unchanged(copies.store_key(taken.volumes[0]), revision)
        try:
            for step in ("keep as standby", "use standby") if taken.is_complete else ("use standby",):
                for key in taken.volumes:
                    await self._nodes.ask(node, FinishCopy(volume=key, step=step))
        except NotFoundError as exc:
            missing_copy = msgspec.structs.replace(taken, copied_at=0.0, is_complete=False)
            await self._cache.write(self._tables, (guard,), (copies.op_put(taken.volumes[0], missing_copy),))
            is_known = (source,) in self._cache.snapshot(self._tables.nodes)
            removal = f"zlayer node rm {self._name_of(source)} --force"
            fix = f"if its node does not come back: {removal}, and then: {RESTORE_ALL}" if is_known else RESTORE_ALL
            raise NotFoundError(f"the copy of volume {name} is missing", where=exc.where, fix=fix) from exc
        await self._bind(volume, plan, taken, guard, outage.since if outage is not None else 0.0)

    async def _bind(
        self, volume: VolumeKey, plan: MovePlan, copy: CopyRecord, is_unchanged: Compare, lost_at: float
    ) -> None:
        """Bind the volumes to the copy's node, and stop the replicas of the lost node, in one transaction.

        `is_unchanged`: guards the record of the copy. Raises ConflictError.
        """
        assert copy.target is not None  # noqa: S101 - checked by the caller
        tables, now, moves = self._tables, self._clock.now(), self._tables.volume_moves
        stored = self._cache.find(moves, *volume)
        record = MoveRecord(
            volumes=(volume, *(key for key in copy.volumes if key != volume)),
            services=plan.services,
            source=plan.source,
            target=copy.target,
            started_at=now,
            state="starting",
            stopped_at=lost_at or now,
            formers=stored.value.formers if stored.value is not None else (),
        )
        name = self._name_of(copy.target)
        text = f"volume {volume_name(volume)} is restored from its copy on {name}: {self._name_of(plan.source)} is lost"
        event = Decision(at=now, kind="volume", deployment=volume[0], message=text, level="warning")
        used = msgspec.structs.replace(
            copy, target=None, copied_at=0.0, is_taken=False, is_complete=False, leftovers=(copy.target,)
        )
        guards = [
            absent(tables.stats.store_key(plan.source)),  # the lost node still does not report
            moves.compare(stored),
            is_unchanged,
        ]
        writes: list[Operation] = [
            moves.op_put(volume, record),
            tables.volume_copies.op_put(copy.volumes[0], used),
            tables.op_put_decision(event),
        ]
        for key in copy.volumes:
            home = self._cache.find(tables.volumes, *key)
            guards.append(tables.volumes.compare(home))
            left = FormerRecord(
                volume=key, node=plan.source, id=former_id(now), at=now, why="a takeover", pending="keep volume"
            )
            taken = (home.value or VolumeRecord(node=None)).replaced_on(copy.target, "takeover", now)
            writes.append(tables.volumes.op_put(key, taken))
            writes.append(tables.volume_formers.op_put(left.key, left))
        more_guards, stops = stop_lost_users(self._cache, tables, self._volumes, copy.volumes, now)
        starts = MissingWrites(self._cache, tables, volume[0], now)
        starts.start_users(copy.volumes)
        guards, writes = [*guards, *more_guards, *starts.guards], [*writes, *stops, *starts.writes]
        if not await self._cache.write(tables, guards, writes):
            raise ConflictError(f"volume {volume_name(volume)} was changed by others at the same time", fix="try again")


def check_stopped(cache: WatchCache, tables: Tables, volumes: Volumes, plan: MovePlan) -> None:
    """Raise ConflictError while a node that does not report may still run a singleton of the plan."""
    singletons = {service.name: service for service, _ in plan.replicas if service.placement.singleton}
    for user in (user for key in plan.volumes for user in volumes.users(key)):
        node, outage = (
            cache.find(tables.nodes, user.node or "").value,
            cache.find(tables.outages, user.node or "").value,
        )
        if user.service not in singletons or node is None:
            continue
        stopped = has_stopped(node, singletons[user.service], outage)
        standby = cache.find(tables.standbys, plan.deployment.lower(), user.service).value
        if stopped != "yes" and (stopped != "unless replicating" or (standby is not None and standby.has_data)):
            waiting = "wait 2 minutes, or " if stopped == "later" and can_be_gone(node) else ""
            raise ConflictError(
                f"{node.name} may still run {plan.deployment}/{user.service}",
                why="that service must never run twice (placement.singleton)",
                fix=f"{waiting}switch the node off and type: zlayer node lost {node.name}",
            )


def stop_lost_users(
    cache: WatchCache, tables: Tables, volumes: Volumes, keys: Sequence[VolumeKey], now: float
) -> tuple[list[Compare], list[Operation]]:
    """Return the guards and writes that stop the replicas which use these volumes, without waiting for their node."""
    allocations = cache.snapshot(tables.allocations)
    users = [allocations[name,] for name in sorted({user.id for key in keys for user in volumes.users(key)})]
    stopped = [msgspec.structs.replace(user.value, desired="stopped", stopped_at=now) for user in users]
    return list(map(tables.allocations.compare, users)), [tables.allocations.op_put(one.id, one) for one in stopped]
