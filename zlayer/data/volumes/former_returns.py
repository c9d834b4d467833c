"""Makes a former copy the volume again, when an operator asks for it. The present data becomes a former copy.

One transaction binds the volumes to the copy's node, and locks them for good. The leader then lets that node rename
the folders, which can be repeated, and ends the lock.
"""

import contextlib
import logging
from collections.abc import Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.admission.missing_data import MissingWrites
from zlayer.data.volumes.former_copies import FormerCopies
from zlayer.data.volumes.move_plans import MovePlan, MovePlans
from zlayer.data.volumes.standby_takeovers import check_stopped, stop_lost_users
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import (
    ShiftFormer,
)
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision
from zlayer.model.storage.former_data import (
    MAY_BE_NEWER,
    OLD_DATABASE,
    STRAY_FORMER,
    FormerRecord,
    former_id,
    rank_stray,
)
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import RETURN, RETURNING, VolumeKey, VolumeRecord, volume_name
from zlayer.store import Record, Tables, WatchCache, service_key

log = logging.getLogger(__name__)

LOCKED_S = 30 * 86400.0  # for servers of an earlier release, which know only locks that end


class FormerReturns:
    """Brings former copies back."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, volumes: Volumes, plans: MovePlans, nodes: Nodes
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._volumes = volumes
        self._plans = plans
        self._nodes = nodes
        self._formers = FormerCopies(tables, cache, clock, nodes)

    async def start(self, volume: VolumeKey, node: NodeId, former: str) -> None:
        """Order that a former copy on a node becomes the volume, with those of the other volumes of its services.
        One of these may have none, since it was empty or did not exist: it stays on that node, or starts empty there.

        Raises NotFoundError, InvalidError, ConflictError, UnreachableError.
        """
        self._find(volume, node, former)
        plan = self._plans.find(volume, node, is_return=True)
        async with self._volumes.claims.hold(plan.volumes, RETURNING), contextlib.AsyncExitStack() as stack:
            await self._formers.clear(node, plan.volumes)
            for key in (returning := [key for key in plan.volumes if key == volume or self._has(key, node, former)]):
                folder = _folder_id(self._find(key, node, former).value)
                if not await self._nodes.ask(node, ShiftFormer(volume=key, former=folder, step="check")):
                    await self._volumes.remove_formers(key, former)
                    raise NotFoundError(f"the folder of the former copy {former} is missing", fix="zlayer volume ls")
            locks, home = [], self._home(volume).node
            if (home,) in self._cache.snapshot(self._tables.stats):
                for key in plan.volumes:
                    locks.append(await stack.enter_async_context(self._volumes.lock(key, _STOPPING, may_be_used=True)))
                await self._volumes.stop_users(plan.volumes, f"its volume {RETURNING}")
            else:
                check_stopped(self._cache, self._tables, self._volumes, plan)
            await self._bind(volume, node, plan, [self._find(key, node, former) for key in returning])
            for lock in locks:
                lock.is_released = True

    async def finish(self) -> bool:
        """On the leader: rename the folders, and end the locks. Return whether that has to be tried again."""
        is_waiting = False
        for stored in list(self._cache.snapshot(self._tables.volume_formers).values()):
            try:
                if stored.value.is_returning:
                    await self._finish(stored)
            except ZlayerError as exc:
                log.warning("former copy not brought back", extra={"former": "/".join(stored.key), "why": str(exc)})
                is_waiting = True
        return is_waiting

    async def _finish(self, stored: Record[FormerRecord]) -> None:
        former, tables = stored.value, self._tables
        if (former.node,) in self._cache.snapshot(tables.nodes):
            await self._formers.clear(former.node, [former.volume])
            call = ShiftFormer(volume=former.volume, former=_folder_id(former), step="use")
            await self._nodes.ask(former.node, call)
        home = self._cache.snapshot(tables.volumes)[former.volume]
        free = home.value.unlocked()
        writes = (tables.volume_formers.op_delete(stored.key), tables.volumes.op_put(former.volume, free))
        await self._cache.write(tables, (tables.volume_formers.compare(stored), tables.volumes.compare(home)), writes)

    async def _bind(
        self, volume: VolumeKey, node: NodeId, plan: MovePlan, formers: Sequence[Record[FormerRecord]]
    ) -> None:
        tables, now, name = self._tables, self._clock.now(), formers[0].value.id
        guards, writes = stop_lost_users(self._cache, tables, self._volumes, plan.volumes, now)
        found, emptied = {stored.value.volume: stored for stored in formers}, ""
        is_behind = self._has_old_database(plan)
        starts = MissingWrites(self._cache, tables, volume[0], now)
        starts.start_users(found.keys())
        guards += starts.guards
        writes += starts.writes
        for key in plan.volumes:
            home, bound = self._cache.find(tables.volumes, *key), self._home(key).replaced_on(node, "return", now)
            guards.append(tables.volumes.compare(home))
            if (stored := found.get(key)) is not None:
                bound = msgspec.structs.replace(bound, busy=RETURNING, claim=RETURN, busy_until=now + LOCKED_S)
                returning = msgspec.structs.replace(stored.value, is_returning=True)
                guards.append(tables.volume_formers.compare(stored))
                writes.append(tables.volume_formers.op_put(stored.key, returning))
                for older in self._list_older_strays(stored.value):
                    ordinary = msgspec.structs.replace(older.value, why="a recovery", is_only_copy=False)
                    guards.append(tables.volume_formers.compare(older))
                    writes.append(tables.volume_formers.op_put(older.key, ordinary))
            elif home.value is not None and home.value.node == node:
                writes.append(tables.volumes.op_put(key, home.value.unlocked()))
                continue
            elif (mark := self._home(key).missing) is not None:
                bound = msgspec.structs.replace(bound, missing=mark)
            else:
                emptied += f"; {volume_name(key)} has no such copy, and starts empty"
            writes.append(tables.volumes.op_put(key, bound))
            if home.value is not None and home.value.node is not None:
                present = FormerRecord(
                    volume=key,
                    node=home.value.node,
                    id=former_id(now),
                    at=now,
                    why=OLD_DATABASE if is_behind else f"the return of {name}",
                    is_only_copy=is_behind,
                    pending="keep volume",
                    is_replaced=home.value.node == node,
                )
                writes.append(tables.volume_formers.op_put(present.key, present))
        move = MoveRecord(
            volumes=(volume, *(key for key in plan.volumes if key != volume)),
            services=plan.services,
            source=plan.source,
            target=node,
            started_at=now,
            state="starting",
            stopped_at=now,
        )
        text = f"volume {volume_name(volume)} gets the data of its former copy {name}{emptied}"
        event = Decision(at=now, kind="volume", deployment=volume[0], message=text, level="warning")
        writes += [tables.volume_moves.op_put(volume, move), tables.op_put_decision(event)]
        if not await self._cache.write(tables, guards, writes):
            raise ConflictError(f"volume {volume_name(volume)} was changed by others at the same time", fix="try again")

    def _has_old_database(self, plan: MovePlan) -> bool:
        """Return whether the volumes have a database that lacks commits. It may have acknowledged others since."""
        keys = (service_key(*name.split("/")) for name in plan.services)
        standbys = (self._cache.find(self._tables.standbys, *key).value for key in keys)
        return any(standby is not None and standby.is_behind for standby in standbys)

    def _list_older_strays(self, chosen: FormerRecord) -> list[Record[FormerRecord]]:
        """Return the former copies that a survey found, and that are older than the `chosen` stray copy."""
        return [
            stored
            for stored in self._cache.snapshot(self._tables.volume_formers).values()
            if (stored.value.volume, stored.value.why) == (chosen.volume, STRAY_FORMER) and chosen.why in MAY_BE_NEWER
            if rank_stray(stored.value.why, stored.value.at) > rank_stray(chosen.why, chosen.at)
        ]

    def _home(self, volume: VolumeKey) -> VolumeRecord:
        return self._cache.find(self._tables.volumes, *volume).value or VolumeRecord(node=None)

    def _has(self, volume: VolumeKey, node: NodeId, former: str) -> bool:
        stored = self._cache.find(self._tables.volume_formers, volume[0], node, former, *volume[1:]).value
        return stored is not None and not stored.is_ordered

    def _find(self, volume: VolumeKey, node: NodeId, former: str) -> Record[FormerRecord]:
        stored = self._cache.snapshot(self._tables.volume_formers).get((volume[0], node, former, *volume[1:]))
        if stored is None or stored.value.is_ordered:
            raise NotFoundError(
                f"volume {volume_name(volume)} has no former copy {former} on that node",
                fix="zlayer volume ls lists the former copies, each with its command",
            )
        if stored.value.standby is not None:
            raise ConflictError(f"the former copy {former} is being put aside", fix="try again when its node reports")
        return stored


_STOPPING = "is stopped for its former data"


def _folder_id(former: FormerRecord) -> str:
    return "" if former.has_plain_name else former.id
