"""Moves volumes to another node: copies them while their services run, and again after these have stopped.

The leader does it. While the last pass runs, the volumes are locked, so the scheduler places no replica that uses them.
One transaction then binds them to the new node. Before it, every failure, also a crash, ends the lock, and the
scheduler starts the services where they were. So the services never run on two nodes.
"""

import asyncio
import contextlib
import logging
from collections.abc import Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.data.node_calls import Pull, check_orders
from zlayer.data.volumes.first_start_copies import FirstStartCopies
from zlayer.data.volumes.former_copies import FormerCopies
from zlayer.data.volumes.former_returns import FormerReturns
from zlayer.data.volumes.move_plans import MovePlan, MovePlans
from zlayer.data.volumes.running_services import Expected
from zlayer.data.volumes.standby_takeovers import StandbyTakeovers
from zlayer.data.volumes.stray_data import StrayData
from zlayer.data.volumes.transfer import Transfer, measure_volumes, prepare_copies
from zlayer.data.volumes.volume_moves_core import formers_of_earlier_release, is_forgotten, steps_to_drop_copy
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import (
    ConflictError,
    NotFoundError,
    ZlayerError,
)
from zlayer.link import Nodes
from zlayer.link.work import (
    FinishCopy,
)
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision, Level, PauseRecord
from zlayer.model.storage.deletion_core import KEPT_S
from zlayer.model.storage.former_data import FormerRecord, former_id
from zlayer.model.storage.volume_moves import CopyPass, MoveRecord, MoveView
from zlayer.model.storage.volumes import MOVE, VolumeKey, volume_name
from zlayer.store import (
    Operation,
    Record,
    Tables,
    WatchCache,
    absent,
    check_ended,
    node_name,
    service_key,
)

log = logging.getLogger(__name__)

WAIT_S = 600.0  # time for a service to start
TIDY_S = 600.0  # pause between two checks of the former copies
MAX_UNREACHABLE = 24  # tries in two minutes
RETRY_S = 5.0
ENDING_S = 60.0  # after a move has ended, the programs of its last pass may still write into the copy
HOLD_S = 30.0  # how long a request waits for the service
PAUSE_S = 1.0  # after a failure of the store
UNEXPECTED = "an unexpected error; the log of the leader says more"


class VolumeMoves:
    """Starts, lists and cancels moves, and on the leader carries them out."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        clock: Clock,
        config: Config,
        volumes: Volumes,
        nodes: Nodes,
        pull: Pull,
    ) -> None:
        """On the leader, `tables` and `volumes` have the store with the leader's guarded writes."""
        self._tables = tables
        self._cache = cache
        self._name_of = partial(node_name, cache, tables)
        self._clock = clock
        self._config = config
        self._volumes = volumes
        self._nodes = nodes
        self._pull = pull
        self._plans = MovePlans(tables, cache, clock, config, volumes)
        self._takeovers = StandbyTakeovers(tables, cache, clock, volumes, self._plans, nodes)
        self._formers = FormerCopies(tables, cache, clock, nodes)
        self._strays = StrayData(tables, cache, clock, nodes)
        self._first_starts = FirstStartCopies(tables, cache, clock, nodes)
        self._returns = FormerReturns(tables, cache, clock, volumes, self._plans, nodes)
        self._changed = cache.changed(tables.volume_moves, tables.outages)  # a node that is back has a copy
        self._formers_changed = cache.changed(tables.volume_formers, tables.outages, tables.volumes, tables.nodes)

    # -- for the API ---------------------------------------------------------------------------------------------------

    def list(self) -> Sequence[MoveView]:
        """Return the moves, also those of the last days that have ended. Raises StoreUnavailableError."""
        return [self._describe(record.value) for _, record in sorted(self._records().items())]

    def get(self, volume: VolumeKey) -> MoveView:
        """Return the last move of a volume. Raises NotFoundError."""
        return self._describe(self._find(volume).value)

    async def start(self, volume: VolumeKey, node: NodeId) -> MoveView:
        """Check everything that can be checked before, and order the move. Returns at once.

        Raises NotFoundError, InvalidError, ConflictError, UnreachableError.
        """
        plan = self._plans.find(volume, node)
        async with self._volumes.claims.hold(plan.volumes, f"is being moved to {self._name_of(node)}"):
            return await self._start(volume, node, self._plans.find(volume, node))

    async def _start(self, volume: VolumeKey, node: NodeId, plan: MovePlan) -> MoveView:
        check_ended(self._cache, self._tables, plan.volumes, self._clock.now(), ("move", "restore"))
        await check_orders(self._nodes, (plan.source, node))
        stored = self._cache.find(self._tables.volume_moves, *volume)
        if stored.value is not None:
            await self._note_formers(volume, stored.value)
        await self._formers.clear(node, plan.volumes)
        await prepare_copies(self._nodes, node, await measure_volumes(self._nodes, plan.source, plan.volumes))
        stored = self._cache.find(self._tables.volume_moves, *volume)
        now = self._clock.now()
        record = MoveRecord(
            volumes=(volume, *(key for key in plan.volumes if key != volume)),
            services=plan.services,
            source=plan.source,
            target=node,
            started_at=now,
            since=(0.0,) * len(plan.volumes),
            has_copy=True,
        )
        text = f"volume {volume_name(volume)} is being moved from {self._name_of(plan.source)} to {self._name_of(node)}"
        writes = (self._tables.volume_moves.op_put(volume, record), self._event(record, text))
        if not await self._cache.write(self._tables, (self._tables.volume_moves.compare(stored),), writes):
            raise ConflictError(f"another move of volume {volume_name(volume)} was started", fix="zlayer volume ls")
        return self._describe(record)

    async def start_from_standby(self, volume: VolumeKey, node: NodeId) -> MoveView:
        """Start the services of a lost node from the regular copy of their volumes. Raises as `start`."""
        volumes = next((copy.volumes for copy in self._volumes.copies() if volume in copy.volumes), ())
        async with self._volumes.claims.hold(volumes, "is being taken over by its copy"):
            await self._takeovers.start(volume, node)
        return self.get(volume)

    async def start_from_former(self, volume: VolumeKey, node: NodeId, former: str) -> MoveView:
        """Start the services of a volume from one of its former copies. Raises as `start`."""
        stored = self._cache.find(self._tables.volume_moves, *volume).value
        if stored is not None:
            await self._note_formers(volume, stored)
        await self._returns.start(volume, node, former)
        return self.get(volume)

    async def cancel(self, volume: VolumeKey) -> MoveView:
        """Order the end of a move. Raises NotFoundError, ConflictError when the service starts on the new node."""
        record = self._find(volume).value
        if record.has_ended or record.state == "starting":
            raise ConflictError(
                f"volume {volume_name(volume)} is not being moved",
                why=f"its last move has ended: {record.state}" if record.has_ended else "its new node already has it",
                fix=f"to move it back: zlayer volume move {volume_name(volume)} {self._name_of(record.source)}",
            )
        return self._describe(await self._change(volume, is_cancelled=True))

    # -- on the leader -------------------------------------------------------------------------------------------------

    async def turn(self) -> None:
        """Carry out all moves, until cancelled."""
        await self._cache.reached(1)
        running: dict[VolumeKey, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as group:
            group.create_task(self._keep_formers(), name="former copies")
            group.create_task(self._strays.run(), name="stray data")
            group.create_task(self._first_starts.run(), name="copies of first starts")
            while True:
                running = {key: task for key, task in running.items() if not task.done()}
                for key, record in self._records().items():
                    if record.value.has_ended and key not in running:
                        await self._tidy_up(key, record.value)
                    elif not record.value.has_ended and key not in running:
                        running[key] = group.create_task(self._run(key), name=f"move of volume {volume_name(key)}")
                        running[key].add_done_callback(lambda _: self._changed.notify())
                    elif record.value.is_cancelled and not running[key].cancelling():
                        running[key].cancel()
                await self._changed.wait(timeout_s=RETRY_S if self._has_recent_copy() else TIDY_S)

    def _has_recent_copy(self) -> bool:
        """Return whether a move has just ended, and its copy could not be removed yet."""
        moves, since = (stored.value for stored in self._records().values()), self._clock.now() - ENDING_S
        return any(move.has_ended and move.has_copy and move.ended_at > since for move in moves)

    async def _keep_formers(self) -> None:
        while True:
            await self._volumes.bind_used()
            is_waiting = await self._returns.finish() | await self._formers.tidy_up()
            await self._formers_changed.wait(timeout_s=RETRY_S if is_waiting else TIDY_S)

    async def _run(self, key: VolumeKey) -> None:
        """Do what is left of one move. Raises nothing but CancelledError."""
        try:
            if self._find(key).value.state != "starting":
                await self._copy(key)
            await self._complete(key)
        except asyncio.CancelledError:
            if not self._find(key).value.is_cancelled:
                raise  # this server no longer leads: the next leader continues
            await self._abandon(key, "an operator cancelled it", "", is_cancelled=True)
        except ZlayerError as exc:
            await self._abandon(key, exc.summary, exc.fix)
        except Exception:
            log.exception("move failed", extra={"volume": volume_name(key)})
            await self._abandon(key, UNEXPECTED, "")

    async def _copy(self, key: VolumeKey) -> None:
        """Copy the volumes, and bind them to the new node."""
        record = self._find(key).value
        if record.state == "switching":  # the former leader was killed: start the services again, then continue
            await self._volumes.unlock_moved(record.volumes)
            await self._forward_requests(record)
            for volume in record.volumes:
                await self._nodes.ask(record.target, FinishCopy(volume=volume, step="disown"))
            record = await self._change(key, state="copying", stopped_at=0.0)
        plan = self._plans.find(key, record.target)
        transfer = self._create_transfer(key, record)
        pulling = asyncio.create_task(self._pull_images(plan, record.target), name="images for a move")
        try:
            await transfer.catch_up()
            await pulling
        finally:
            pulling.cancel()
            await asyncio.gather(pulling, return_exceptions=True)
        plan = self._plans.find(key, record.target)  # again: the deployment or the nodes may have changed
        if {*plan.volumes} != {*record.volumes}:
            raise ConflictError("the deployment changed meanwhile, and needs other volumes there", fix="try again")
        await transfer.prepare_last_pass(self._volumes.running_users(record.volumes))
        await self._switch(key, plan, transfer)

    def _create_transfer(self, key: VolumeKey, record: MoveRecord) -> Transfer:
        """Return the transfer that continues the passes of the record, and stores its own there."""

        async def save_pass(done: CopyPass, since: tuple[float, ...]) -> None:
            await self._change(key, since=since, passes=(*self._find(key).value.passes, done), sent_bytes=0)

        return Transfer(
            self._nodes,
            self._clock,
            record.volumes,
            record.source,
            record.target,
            record.since,
            on_pass=save_pass,
            on_progress=lambda sent_bytes: self._change(key, sent_bytes=sent_bytes),
            passes=len(record.passes),
            max_unreachable=MAX_UNREACHABLE,
        )

    async def _switch(self, key: VolumeKey, plan: MovePlan, transfer: Transfer) -> None:
        """Stop the replicas, copy the rest, and bind the volumes to the new node."""
        record = self._find(key).value
        activity = f"is being moved to {self._name_of(record.target)}"
        async with contextlib.AsyncExitStack() as stack:
            locks = [
                await stack.enter_async_context(self._volumes.lock(volume, activity, may_be_used=True, claim=MOVE))
                for volume in record.volumes
            ]
            stopped_at = self._clock.now() if any(map(self._volumes.users, record.volumes)) else 0.0
            record = await self._change(key, state="switching", stopped_at=stopped_at)
            await self._hold_requests(plan, stopped_at)
            await self._volumes.stop_users(record.volumes, f"its volume {activity}")
            await transfer.last_pass()
            if (different := await transfer.find_difference()) is not None:
                raise ConflictError(
                    f"the copy of volume {volume_name(different)} differs from it",
                    why="a program outside of zlayer may write to it",
                    fix="end that program, and try again",
                )
            for volume in record.volumes:
                await self._nodes.ask(record.target, FinishCopy(volume=volume, step="adopt"))
            stored = await self._tables.volume_moves.get(*key)
            assert stored.value is not None  # noqa: S101 - only this task removes it
            if stored.value.is_cancelled:
                raise ConflictError("an operator cancelled it")
            moved = msgspec.structs.replace(stored.value, state="starting", has_copy=False)
            writes = [self._tables.volume_moves.op_put(key, moved)]
            for lock in locks:
                left = FormerRecord(
                    volume=lock.key,
                    node=record.source,
                    id=former_id(record.started_at),
                    at=self._clock.now(),
                    why="a move",
                    pending="keep volume",
                    contained_in=lock.record.replaced_at,
                )
                writes.append(self._tables.volume_formers.op_put(left.key, left))
            await self._volumes.rebind(locks, record.target, *writes)

    async def _hold_requests(self, plan: MovePlan, now: float) -> None:
        """Let requests to http endpoints wait while the services are stopped."""
        pauses = self._tables.pauses
        for service in {service.name: service for service, _ in plan.replicas}.values():
            if now and any(endpoint.protocol in ("http", "https") for endpoint in service.endpoints):
                key = service_key(plan.deployment, service.name)
                writes = (pauses.op_put(key, PauseRecord(at=now, hold_s=HOLD_S)),)
                await self._cache.write(self._tables, (absent(pauses.store_key(key)),), writes)

    async def _forward_requests(self, record: MoveRecord) -> None:
        """End what `_hold_requests` has started. A pause by an operator stays: it has another time."""
        pauses = self._tables.pauses
        for name in record.services if record.stopped_at else ():
            deployment, _, service = name.partition("/")
            stored = await pauses.get(*service_key(deployment, service))
            if stored.value == PauseRecord(at=record.stopped_at, hold_s=HOLD_S):
                await self._cache.write(self._tables, (pauses.compare(stored),), (pauses.op_delete(stored.key),))

    async def _complete(self, key: VolumeKey) -> None:
        """Wait until the services run on the new node."""
        record = await self._note_formers(key, self._find(key).value)
        problem, fix = await self._wait_until_running(record, replica=int(key[2]) if len(key) > 2 else None)
        await self._forward_requests(record)
        now = self._clock.now()
        stopped_s = now - record.stopped_at if record.stopped_at else 0.0
        record = await self._change(key, state="done", stopped_s=stopped_s, ended_at=now, problem=problem, fix=fix)
        stopped = f"; it was stopped for {stopped_s:.0f} s" if stopped_s else ""
        text = f"volume {volume_name(key)} is on {self._name_of(record.target)}{stopped}"
        await self._write((self._event(record, text),))

    async def _wait_until_running(self, record: MoveRecord, replica: int | None) -> tuple[str, str]:
        """Return why a service does not run, and what to type; both are empty if all run. `replica`: the only one that
        moved. Requests wait meanwhile, so a first answer is enough."""
        changed, deadline = self._cache.changed(self._tables.volume_formers), self._clock.now() + WAIT_S
        formers = partial(self._cache.snapshot, self._tables.volume_formers)
        while any(one.value.is_returning and one.value.volume in record.volumes for one in formers().values()):
            if not await changed.wait(timeout_s=max(0.0, deadline - self._clock.now())):
                return f"{self._name_of(record.target)} has not put the former copy in place yet", "zlayer volume ls"
        for name in record.services if record.stopped_at else ():
            deployment, _, service = name.partition("/")
            expected = Expected(deployment=deployment, service=service, replica=replica, is_confirmed=False)
            if (await self._volumes.running.wait(expected, deadline - self._clock.now())).state != "good":
                return f"{name} is not ready on its new node", f"zlayer why {name}"
        return "", ""

    async def _abandon(self, key: VolumeKey, problem: str, fix: str, *, is_cancelled: bool = False) -> None:
        """Record the failure and remove the copy; the services run where they were. Problems are only logged."""
        try:
            stored = await self._tables.volume_moves.get(*key)
            if stored.value is None or stored.value.state == "starting":
                return  # the transaction succeeded after all: the next turn completes the move
            await self._forward_requests(stored.value)
            record = await self._change(
                key,
                state="cancelled" if is_cancelled else "failed",
                ended_at=self._clock.now(),
                problem=problem,
                fix=fix,
            )
            text = f"volume {volume_name(key)} stays on {self._name_of(record.source)}: {problem}"
            await self._write((self._event(record, text, "info" if is_cancelled else "warning"),))
            await self._tidy_up(key, record)
        except ZlayerError as exc:
            log.warning("move not ended", extra={"volume": volume_name(key), "why": str(exc)})
            await self._clock.sleep(PAUSE_S)  # then the next turn of the loop continues

    async def _tidy_up(self, key: VolumeKey, record: MoveRecord) -> None:
        """Remove copies that are no longer needed, and at the end the record. What fails is tried again later."""
        is_gone = (record.target,) not in self._cache.snapshot(self._tables.nodes)
        if record.has_copy and (is_gone or await self._drop_copy(record)):
            record = await self._change(key, has_copy=False)
        record = await self._note_formers(key, record)
        if is_forgotten(record, self._cache.snapshot(self._tables.volumes), self._clock.now()):
            await self._write((self._tables.volume_moves.op_delete(key),))

    async def _note_formers(self, key: VolumeKey, record: MoveRecord) -> MoveRecord:
        """Record the former copies of a move that an earlier release has made, which kept them in its own record."""
        if not (record.formers or record.has_original):
            return record
        for former in formers_of_earlier_release(record, self._homes(record)):
            await self._write((self._tables.volume_formers.op_put(former.key, former),))
        return await self._change(key, formers=(), has_original=False)

    def _homes(self, record: MoveRecord) -> Mapping[VolumeKey, NodeId | None]:
        """Return the node that has each volume's data. None: it was released. Removed volumes are left out."""
        volumes = self._cache.snapshot(self._tables.volumes)
        return {volume: volumes[volume].value.node for volume in record.volumes if volume in volumes}

    async def _drop_copy(self, record: MoveRecord) -> bool:
        """Let the target remove its copies. Return whether that succeeded."""
        for volume, step in steps_to_drop_copy(record, self._homes(record)):
            try:
                await self._nodes.ask(record.target, FinishCopy(volume=volume, step=step))
            except ZlayerError as exc:
                extra = {"node": record.target, "step": step, "why": str(exc)}
                log.warning("copy of a volume not handled", extra=extra)
                return False
        return True

    async def _pull_images(self, plan: MovePlan, node: NodeId) -> None:
        """Pull the images before the services stop. A failure only costs time later."""
        for image in dict.fromkeys(service.image for service, _ in plan.replicas):
            try:
                await self._pull(node, image)
            except ZlayerError as exc:
                log.warning("image not pulled before a move", extra={"image": image.name, "why": str(exc)})

    # -- records -------------------------------------------------------------------------------------------------------

    def _records(self) -> Mapping[VolumeKey, Record[MoveRecord]]:
        return self._cache.snapshot(self._tables.volume_moves)

    def _find(self, volume: VolumeKey) -> Record[MoveRecord]:
        record = self._records().get(volume)
        if record is None:
            raise NotFoundError(f"volume {volume_name(volume)} was not moved in the last days", fix="zlayer volume ls")
        return record

    async def _change(self, key: VolumeKey, **fields: object) -> MoveRecord:
        """Change fields of the record, whatever other writers do. Raises NotFoundError."""
        change = partial(msgspec.structs.replace, **fields)
        changed = await self._cache.update(self._tables, self._tables.volume_moves, key, change)
        if changed is None:
            raise NotFoundError(f"the move of volume {volume_name(key)} was removed")
        return changed

    async def _write(self, writes: Sequence[Operation]) -> None:
        await self._cache.write(self._tables, (), writes)

    def _event(self, record: MoveRecord, text: str, level: Level = "info") -> Operation:
        volume = record.volumes[0]
        event = Decision(at=self._clock.now(), kind="volume", deployment=volume[0], message=text, level=level)
        return self._tables.op_put_decision(event)

    def _describe(self, record: MoveRecord) -> MoveView:
        volume = record.volumes[0]
        key = (volume[0], record.source, former_id(record.started_at), *volume[1:])
        former = self._cache.find(self._tables.volume_formers, *key).value
        return MoveView(
            volumes=tuple(map(volume_name, record.volumes)),
            services=record.services,
            source=self._name_of(record.source),
            target=self._name_of(record.target),
            started_at=record.started_at,
            state=record.state,
            passes=record.passes,
            sent_bytes=record.sent_bytes,
            stopped_s=record.stopped_s,
            problem=record.problem,
            fix=record.fix,
            kept_until=max(record.ended_at, record.retired_at) + KEPT_S if record.state == "done" else 0.0,
            is_former_kept=former is not None and former.is_only_copy,
        )
