"""Copies the volumes of services with `standby: {every: …}` to another node regularly, by the passes of a move.

The leader does it. The last pass of each copy runs while the replicas that use the volumes are paused, so the copy has
the data of one moment, like a disk after a power cut. `zlayer volume move --from-standby` starts a service from it.
"""

import asyncio
import logging
from collections.abc import Collection, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.data.volumes.former_copies import FormerCopies, find_way_back, read_original
from zlayer.data.volumes.move_plans import MovePlans
from zlayer.data.volumes.standby_copies_core import (
    RETRY_S,
    CopyGroup,
    continue_record,
    find_copy_groups,
    next_copy_at,
    why_kept,
)
from zlayer.data.volumes.transfer import Transfer, held, measure_volumes, prepare_copies
from zlayer.data.volumes.volume_moves import UNEXPECTED
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, HostError, InvalidError, NotFoundError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import (
    FinishCopy,
)
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.ids import NodeId
from zlayer.model.storage.deletion_core import DataCopy, decide_deletion
from zlayer.model.storage.former_data import STRAY_STANDBY, FormerRecord, former_id
from zlayer.model.storage.volume_copies import CopyRecord
from zlayer.model.storage.volume_moves import CopyPass
from zlayer.model.storage.volumes import CopyStep, VolumeKey, volume_name
from zlayer.store import Record, Tables, WatchCache

log = logging.getLogger(__name__)

PARALLEL = 2  # copies at a time
CHECK_S = 30.0  # pause between two searches for copies that are due


class StandbyCopies:
    """Makes the copies that are due."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, config: Config, volumes: Volumes, nodes: Nodes
    ) -> None:
        """`tables` and `volumes` have the store with the leader's guarded writes."""
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._volumes = volumes
        self._nodes = nodes
        self._plans = MovePlans(tables, cache, clock, config, volumes)
        self._formers = FormerCopies(tables, cache, clock, nodes)
        self._slots = asyncio.Semaphore(PARALLEL)
        self._changed = cache.changed(tables.deployments, tables.volume_copies, tables.volume_moves, tables.volumes)

    async def turn(self) -> None:
        """Make all copies when they are due, until cancelled."""
        await self._cache.reached(1)
        running: dict[tuple[VolumeKey, ...], asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while True:
                running = {volumes: task for volumes, task in running.items() if not task.done()}
                groups, pause_s = self._find_groups(), CHECK_S
                for group in groups:
                    # A copy that started before an edit of the file has other volumes, but the same record
                    others = [task for volumes, task in running.items() if {*volumes} & {*group.volumes}]
                    is_moving = self._is_moving(group.volumes)
                    for task in others:
                        if is_moving and not task.cancelling():
                            task.cancel()
                    if is_moving or others:
                        continue
                    record = self._find_record(group.volumes)
                    left_s = 0.0
                    if record is not None and not self._is_outdated(record):
                        left_s = next_copy_at(record, self._find_interval_s(group)) - self._clock.now()
                    if left_s > 0:
                        pause_s = min(pause_s, left_s)
                    elif self._reports(self._volumes.node_of(group.volumes[0])):
                        name = f"copy of volume {volume_name(group.volumes[0])}"
                        running[group.volumes] = tasks.create_task(self._copy(group), name=name)
                        running[group.volumes].add_done_callback(lambda _: self._changed.notify())
                await self._remove_others([*(group.volumes for group in groups), *running])
                await self._changed.wait(timeout_s=pause_s)

    # -- which volumes -------------------------------------------------------------------------------------------------

    def _find_groups(self) -> Sequence[CopyGroup]:
        volumes = self._cache.snapshot(self._tables.volumes)
        known = {key for key, record in volumes.items() if record.value.node is not None}
        return [
            group
            for key, record in self._cache.snapshot(self._tables.deployments).items()
            if any(service.standby is not None for service in record.value.spec.services.values())
            if not record.value.deleting
            for group in find_copy_groups(record.value.spec, self._plans.replica_numbers(key[0]), known)
        ]

    def _find_record(self, volumes: Sequence[VolumeKey]) -> CopyRecord | None:
        """Return the record with any of these volumes: a new revision of the deployment may group them differently."""
        records = self._records().values()
        return next((record.value for record in records if {*volumes} & {*record.value.volumes}), None)

    def _is_outdated(self, record: CopyRecord) -> bool:
        """Return whether the volume got other data since the last attempt, or the copy's node has it or was removed."""
        home = self._cache.find(self._tables.volumes, *record.volumes[0]).value
        if home is None or home.is_busy(self._clock.now()):
            return False
        if record.failures:
            return record.tried_at < home.replaced_at <= self._clock.now()
        return home.node == record.target or home.replaced_at != record.replaced_at or self._is_lost(record)

    def _find_interval_s(self, group: CopyGroup) -> float:
        """Return the time between two copies. It is short while a replica lacks its data: the next attempt then finds
        the volume empty, and offers the complete copy as the way back."""
        statuses = self._volumes.user_statuses(group.volumes)
        kinds = {read_message(status.message, status.reason)[1].kind for status in statuses}
        return min(group.every_s, RETRY_S) if "disk-missing" in kinds else group.every_s

    def _is_lost(self, record: CopyRecord) -> bool:
        return record.target is not None and (record.target,) not in self._cache.snapshot(self._tables.nodes)

    def _is_moving(self, volumes: Sequence[VolumeKey]) -> bool:
        moves = self._cache.snapshot(self._tables.volume_moves).values()
        return any({*volumes} & {*move.value.volumes} for move in moves if not move.value.has_ended)

    async def _remove_others(self, in_use: Sequence[Sequence[VolumeKey]]) -> None:
        """Give up the copies of removed volumes, and those whose services have no `standby` now. The copies of
        released volumes stay, and those of volumes that `zlayer down` has kept."""
        wanted = {volume for volumes in in_use for volume in volumes}
        deployments = self._cache.snapshot(self._tables.deployments)
        for key, stored in list(self._records().items()):
            deployed, record = deployments.get((key[0],)), stored.value
            is_down = deployed is None or deployed.value.deleting
            volume = self._cache.snapshot(self._tables.volumes).get(key)
            is_kept = volume is not None and (is_down or volume.value.node is None)
            if is_kept or wanted & {*record.volumes} or self._is_moving(record.volumes):
                continue
            if record.target is not None:
                original = await read_original(self._cache, self._tables, self._nodes, key)
                copy = DataCopy(kind="standby", original=original, is_usable=record.copied_at > 0)
                if decide_deletion(copy) == "keep":
                    continue
                record = await self._put_aside(record, "the end of its copies", is_ordered=original == "removed")
            if not await self._remove_copies({*record.leftovers}, record.volumes):
                await self._cache.write(self._tables, (), (self._tables.volume_copies.op_delete(key),))

    async def _put_aside(self, record: CopyRecord, why: str, *, is_ordered: bool = False) -> CopyRecord:
        """Make the complete copy a former one. Return the record, which has no target then."""
        assert record.target is not None  # noqa: S101 - checked by the callers
        if record.is_taken and self._reports(record.target):
            await self._finish(record.target, record.volumes, "return standby")
        leftovers = tuple(sorted({*record.leftovers, record.target}))
        fresh = CopyRecord(volumes=record.volumes, source=record.source, every_s=record.every_s, leftovers=leftovers)
        writes = [self._tables.volume_copies.op_put(record.volumes[0], fresh)]
        for volume in record.volumes if record.copied_at else ():
            former = FormerRecord(
                volume=volume,
                node=record.target,
                id=former_id(record.copied_at),
                at=record.copied_at,
                why=STRAY_STANDBY if record.is_survivor else why,
                pending="keep copy",
                contained_in=None if record.is_survivor else record.replaced_at,
                is_only_copy=record.is_survivor,
                is_ordered=is_ordered,
            )
            writes.append(self._tables.volume_formers.op_put(former.key, former))
        stored = self._cache.find(self._tables.volume_copies, *record.volumes[0])
        if stored.value != record or not await self._cache.write(
            self._tables, (self._tables.volume_copies.compare(stored),), writes
        ):
            raise ConflictError(f"the copy of volume {volume_name(record.volumes[0])} has just changed")
        return fresh

    async def _remove_copies(self, nodes: Collection[NodeId], volumes: Sequence[VolumeKey]) -> tuple[NodeId, ...]:
        """Remove copies; return the nodes that still have some."""
        left = []
        known = [record.value.id for record in self._cache.snapshot(self._tables.nodes).values()]
        for node in [node for node in known if node in nodes]:
            try:
                await self._formers.clear(node, volumes)
                await self._finish(node, volumes, "drop copy")
                await self._finish(node, volumes, "drop standby")
            except ZlayerError as exc:
                log.warning("copy of a volume not removed", extra={"node": node, "why": str(exc)})
                left.append(node)
        return tuple(sorted(left))

    # -- one copy ------------------------------------------------------------------------------------------------------

    async def _copy(self, group: CopyGroup) -> None:
        """Make one copy, and record the result. Raises nothing but CancelledError."""
        async with self._slots:
            try:
                record = await self._publish(await self._fill(await self._prepare(group)))
                log.info(
                    "volumes copied", extra={"volume": volume_name(group.volumes[0]), "held_s": round(record.held_s, 2)}
                )
                return
            except ZlayerError as exc:
                problem, fix = exc.summary, exc.fix
            except Exception:
                log.exception("copy failed", extra={"volume": volume_name(group.volumes[0])})
                problem, fix = UNEXPECTED, ""
            try:
                await self._note_failure(group, problem, fix)
            except ZlayerError as exc:
                log.warning("failure of a copy not recorded", extra={"why": str(exc)})
                await self._clock.sleep(CHECK_S)

    async def _prepare(self, group: CopyGroup) -> CopyRecord:
        """Choose the node, and create or reuse the next copy there. Return the record. Raises ConflictError."""
        source, known = self._volumes.node_of(group.volumes[0]), self._find_record(group.volumes)
        if known is not None and self._is_lost(known):
            known = await self._put_aside(known, "its node was removed")
        if known is not None and known.is_taken and known.target is not None:
            await self._finish(known.target, known.volumes, "return standby")
            known = await self._change(known, is_taken=False)
        if known is not None and known.is_complete:  # the former leader was killed
            known = await self._publish(known)
        uses = await measure_volumes(self._nodes, source, group.volumes)
        is_empty = all(use.is_empty for use in uses.values())
        replaced_at = self._cache.snapshot(self._tables.volumes)[group.volumes[0]].value.replaced_at
        if known is not None and (why := why_kept(known, replaced_at, is_empty=is_empty)):
            known = await self._put_aside(known, why)
        is_missing = is_empty and not self._volumes.running_users(group.volumes)
        if is_missing and (way_back := find_way_back(self._cache, self._tables, group.volumes[0])):
            raise ConflictError(f"volume {volume_name(group.volumes[0])} is empty", fix=way_back)
        target, services = self._choose_node(group, known, source)
        if known is not None and known.target is not None and (known.volumes, known.target) != (group.volumes, target):
            known = await self._put_aside(known, "its copy got another place")
        await self._formers.clear(target, group.volumes)
        await prepare_copies(self._nodes, target, uses)
        moves = [stored.value for stored in self._cache.snapshot(self._tables.volume_moves).values()]
        record = msgspec.structs.replace(
            continue_record(known, group, source, target, moves),
            services=services,
            tried_at=self._clock.now(),
            replaced_at=replaced_at,
            had_data=not is_empty,
            is_survivor=False,
        )
        if known is not None and known.volumes[0] != group.volumes[0]:
            await self._cache.write(self._tables, (), (self._tables.volume_copies.op_delete(known.volumes[0]),))
        await self._cache.write(self._tables, (), (self._tables.volume_copies.op_put(group.volumes[0], record),))
        return record

    def _choose_node(
        self, group: CopyGroup, known: CopyRecord | None, source: NodeId
    ) -> tuple[NodeId, tuple[str, ...]]:
        """Return the node for the copy, and the services that it is for. Prefers the node that has a copy already.

        Raises ConflictError when no node can run the services.
        """
        nodes, copies = self._cache.snapshot(self._tables.nodes), [one.value.target for one in self._records().values()]
        present = known.target if known is not None else None
        reporting = [one.value for one in nodes.values() if self._reports(one.value.id) and not one.value.is_drained]
        order = sorted(reporting, key=lambda node: (node.id != present, copies.count(node.id), node.name))
        problem: ZlayerError = ConflictError("there is no other node for the copy", fix="add one: zlayer token create")
        for node in order:
            if node.id == source:
                continue
            try:
                return node.id, self._plans.find(group.volumes[0], node.id).services
            except (ConflictError, InvalidError) as exc:
                problem = exc
        raise problem

    async def _fill(self, record: CopyRecord) -> CopyRecord:
        """Bring the next copy up to date. Return the changed record."""
        assert record.target is not None  # noqa: S101 - `_prepare` has chosen it

        async def save_pass(_: CopyPass, since: tuple[float, ...]) -> None:
            if (await self._change(record, since=since)).target != record.target:  # the services have started from it
                raise ConflictError(f"the copy of volume {volume_name(record.volumes[0])} has just changed")

        # Unlike a move, a copy does not wait for a lost node: an operator may start the services from the last copy
        transfer = Transfer(
            self._nodes, self._clock, record.volumes, record.source, record.target, record.since, on_pass=save_pass
        )
        await transfer.catch_up()
        await transfer.prepare_last_pass(self._volumes.running_users(record.volumes))
        users = {user.id for volume in record.volumes for user in self._volumes.users(volume)}
        async with held(self._nodes, record.source, sorted(users)):
            held_at = self._clock.now()
            await transfer.last_pass()
            held_s = self._clock.now() - held_at if users else 0.0
            # A first copy begins while the service creates its first files
            has_data = record.had_data or await self._has_files(record)
        different = await transfer.find_difference()
        if self._cache.snapshot(self._tables.volumes)[record.volumes[0]].value.replaced_at != record.replaced_at:
            raise ConflictError(f"volume {volume_name(record.volumes[0])} got other data during the copy")
        if different is not None:
            await self._change(record, since=())
            raise HostError(
                f"the copy of volume {volume_name(different)} differs from it",
                why="a program outside of zlayer may write to it",
            )
        return await self._change(record, is_complete=True, next_at=held_at, held_s=held_s, had_data=has_data)

    async def _has_files(self, record: CopyRecord) -> bool:
        uses = await measure_volumes(self._nodes, record.source, record.volumes)
        return not all(use.is_empty for use in uses.values())

    async def _publish(self, record: CopyRecord) -> CopyRecord:
        """Make the next copy the standby. Its predecessor becomes the next copy. Can be repeated."""
        assert record.target is not None  # noqa: S101 - `_prepare` has chosen it
        await self._finish(record.target, record.volumes, "keep as standby")
        return await self._change(
            record,
            copied_at=record.next_at,
            since=record.standby_since,
            standby_since=record.since,
            is_complete=False,
            failures=0,
            failed_since=0.0,
            problem="",
            fix="",
            leftovers=await self._remove_copies({*record.leftovers}, record.volumes),
        )

    async def _note_failure(self, group: CopyGroup, problem: str, fix: str) -> None:
        now, source = self._clock.now(), self._volumes.node_of(group.volumes[0])
        if not self._reports(source):
            return  # the message about the lost node is enough
        record = self._find_record(group.volumes)
        if record is None:
            record = CopyRecord(volumes=group.volumes, source=source, every_s=group.every_s)
            await self._cache.write(self._tables, (), (self._tables.volume_copies.op_put(group.volumes[0], record),))
        log.warning("volumes not copied", extra={"volume": volume_name(group.volumes[0]), "why": problem})
        await self._change(
            record,
            tried_at=now,
            failures=record.failures + 1,
            failed_since=record.failed_since or now,
            problem=problem,
            fix=fix,
        )

    # -- records -------------------------------------------------------------------------------------------------------

    def _records(self) -> Mapping[VolumeKey, Record[CopyRecord]]:
        return self._cache.snapshot(self._tables.volume_copies)

    async def _change(self, record: CopyRecord, **fields: object) -> CopyRecord:
        """Change fields of the stored record, whatever other writers do. Raises NotFoundError."""
        key, change = record.volumes[0], partial(msgspec.structs.replace, **fields)
        changed = await self._cache.update(self._tables, self._tables.volume_copies, key, change)
        if changed is None:
            raise NotFoundError(f"the record of the copy of volume {volume_name(key)} was removed")
        return changed

    async def _finish(self, node: NodeId, volumes: Sequence[VolumeKey], step: CopyStep) -> None:
        for volume in volumes:
            await self._nodes.ask(node, FinishCopy(volume=volume, step=step))

    def _reports(self, node: NodeId) -> bool:
        return (node,) in self._cache.snapshot(self._tables.stats)
