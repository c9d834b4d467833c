"""Locks and releases named volumes."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Callable, Collection, Iterable, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import Config
from zlayer.control.admission.missing_data import MissingWrites
from zlayer.data.volumes.removed_nodes import RemovedVolumes
from zlayer.data.volumes.running_services import RunningServices
from zlayer.data.volumes.volume_views import VolumeViews
from zlayer.errors import ConflictError, NotFoundError, StoreError, TimedOutError, ZlayerError
from zlayer.model.allocation import Allocation
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision, decided
from zlayer.model.storage.former_data import FormerRecord, former_id
from zlayer.model.storage.generations import GenerationReason
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.missing_data_core import advise_restore
from zlayer.model.storage.volumes import (
    DATA_MISSING,
    LASTING,
    MOVE,
    VolumeKey,
    VolumeRecord,
    VolumeView,
    volume_name,
)
from zlayer.store import (
    Operation,
    Revision,
    Tables,
    VolumeClaims,
    WatchCache,
    allocation_spec,
    current_claim,
    unchanged,
)

log = logging.getLogger(__name__)

_MAX_TRIES = 5
LOCK_S = 60.0  # a lock that is not renewed for so long is void: its holder was killed
STOP_S = 600.0  # time for replicas to stop
_STOP_USERS = "stop what uses it first: zlayer stop, or zlayer down"


class VolumeLock:
    """A volume that an operation works on, and that no replica may use meanwhile."""

    def __init__(self, node: NodeId, key: VolumeKey, record: VolumeRecord) -> None:
        self.node = node
        self.key = key
        self.record = record
        self.deadlines = {record.busy_until}  # every `busy_until` that was written, or may have been written
        self.is_removed = False  # set by an operation that removed the data: the volume's record is then deleted, too
        self.is_filled = False  # set by an operation that wrote the data: the volume no longer counts as missing
        self.is_released = False  # set by `rebind`
        self.event = ""  # recorded for `zlayer events` when the operation is done


class Volumes(VolumeViews):
    """Lists, locks and releases volumes. The scheduler binds them to nodes when it places replicas."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, config: Config, server: NodeId = NodeId("")
    ) -> None:
        """`server`: this server, if its next process shall end the claims; only one object of a process may have it."""
        super().__init__(tables, cache, clock)
        self._config = config
        self.claims = VolumeClaims(tables, cache, clock, server)
        self.running = RunningServices(tables, cache, clock, config)

    @contextlib.asynccontextmanager
    async def lock(
        self,
        key: VolumeKey,
        activity: str,
        node: NodeId | None = None,
        *,
        may_be_used: bool = False,
        replaces: bool = False,
        claim: str = "",
        reason: GenerationReason = "",
        origin: int | None = None,
    ) -> AsyncIterator[VolumeLock]:
        """Let no replica that uses the volume be placed until the context ends. `activity`: "is being removed".

        With a `node`, a volume that does not exist or was released is created there; it stays when the context ends
        without an error. `may_be_used`: replicas that use the volume now may stop later; call `rebind` at the end.
        `replaces`: the volume may get other data, so that its standby is outdated. `claim`: the lock's holder; empty:
        the claim of this task. `reason`, `origin`: a new generation begins; see `Generation.next`.
        Raises NotFoundError, and ConflictError while a replica or another operation uses the volume.
        Also raises ConflictError at the end when a replica used the volume meanwhile: the lock lapses when the store
        does not answer for `LOCK_S`.
        """

        def change(record: VolumeRecord, now: float) -> VolumeRecord:
            generation = record.generation.next(reason, now, origin) if reason else record.generation
            replaced_at = now if replaces else record.replaced_at
            return msgspec.structs.replace(
                record, busy=activity, claim=claim or current_claim(), replaced_at=replaced_at, generation=generation
            )

        before, record = await self._lock_record(key, node, change, may_be_used=may_be_used)
        assert record.node is not None  # noqa: S101 - narrowing
        lock = VolumeLock(record.node, key, record)
        renewing = asyncio.create_task(self._keep_renewing(lock), name=f"volume {volume_name(key)}")
        final = before and msgspec.structs.replace(before, replaced_at=record.replaced_at, generation=record.generation)
        ignored: tuple[type[Exception], ...] = ()
        try:
            yield lock
            final = None if lock.is_removed else record.unlocked()
            if final is not None and lock.is_filled:
                final = msgspec.structs.replace(final, missing=None)
        except asyncio.CancelledError:
            ignored = (ZlayerError,)  # an error in its place would let the task go on; the lock lapses by itself
            raise
        finally:
            renewing.cancel()
            await asyncio.gather(renewing, return_exceptions=True)
            with contextlib.suppress(*ignored):
                was_exclusive = await asyncio.shield(self._release_lock(lock, final))
        if not was_exclusive:
            raise ConflictError(
                f"volume {volume_name(key)} was used by others at the same time",
                why=f"while it {activity}, the store did not answer for {LOCK_S:g} s, so that replicas could start",
                fix="check the data in it, then repeat the command if needed",
            )

    @contextlib.asynccontextmanager
    async def claim(
        self, key: VolumeKey, activity: str, node: NodeId | None = None, *, replaces: bool = False
    ) -> AsyncIterator[VolumeLock]:
        """Like `lock`, for an operation that consists of nothing else: it is refused while another one runs."""
        locking = self.lock(key, activity, node, replaces=replaces, reason="restore" if replaces else "")
        async with self.claims.hold([key], activity), locking as lock:
            yield lock
            lock.is_filled = replaces

    async def rebind(self, locks: Sequence[VolumeLock], node: NodeId, *writes: Operation) -> None:
        """Bind locked volumes to another node and release them, in one transaction with `writes`. Raises ConflictError
        when a replica uses one."""
        volumes = self._tables.volumes
        for _ in range(_MAX_TRIES):
            guards, puts = [], list(writes)
            for lock in locks:
                revision = await self._extend_lock(lock)
                if revision is None or self.users(lock.key):
                    raise _conflict_error(volume_name(lock.key))
                guards.append(unchanged(volumes.store_key(lock.key), revision))
                bound = msgspec.structs.replace(lock.record.unlocked(), node=node, at=self._clock.now())
                puts.append(volumes.op_put(lock.key, bound))
            if await self._cache.write(self._tables, guards, puts):
                for lock in locks:
                    lock.is_released = True
                return
        raise _conflict_error(volume_name(locks[0].key))

    async def unlock(self, keys: Iterable[VolumeKey], activity: str) -> None:
        """End the locks whose text starts with `activity`. Only for programs that were written for zlayer 0.2.0."""
        await self._end_locks(keys, lambda record: record.busy.startswith(activity))

    async def unlock_dead(self, keys: Iterable[VolumeKey], activity: str) -> None:
        """End the locks whose claim has ended, which otherwise last for a minute. `activity`: also end those without a
        claim whose text starts with it, as earlier releases wrote them."""

        def is_dead(record: VolumeRecord) -> bool:
            if not record.holder:
                return bool(activity) and record.busy.startswith(activity)
            claims, now = self._cache.snapshot(self._tables.volume_claims).values(), self._clock.now()
            return record.holder not in {MOVE, *(one.value.id for one in claims if now < one.value.until)}

        await self._end_locks(keys, is_dead)

    async def unlock_moved(self, keys: Iterable[VolumeKey]) -> None:
        """On the leader: end the locks that a killed leader has taken for a move."""
        await self._end_locks(keys, lambda record: record.holder == MOVE)

    async def _end_locks(self, keys: Iterable[VolumeKey], is_dead: Callable[[VolumeRecord], bool]) -> None:
        volumes = self._tables.volumes
        for key in keys:
            stored = await volumes.get(*key)
            if (record := stored.value) and record.busy_until and record.holder not in LASTING and is_dead(record):
                free = volumes.op_put(key, record.unlocked())
                await self._cache.write(self._tables, (volumes.compare(stored),), (free,))

    async def stop_users(self, keys: Sequence[VolumeKey], why: str) -> None:
        """Stop the replicas that use locked volumes, and wait until they have stopped. When the locks end, the
        scheduler places their successors. Raises ConflictError for a run, TimedOutError."""
        changed = self._cache.changed(self._tables.allocations, self._tables.status)
        deadline = self._clock.now() + STOP_S
        runs = [user.name for key in keys for user in self.users(key) if user.run]
        if runs:
            raise ConflictError(f"the run {runs[0]} uses the volume", fix="try again when it has ended")
        while users := {user.id: user for key in keys for user in self.users(key)}:
            for user in users.values():
                await self._drain(user, why)
            left_s = deadline - self._clock.now()
            if left_s <= 0 or not await changed.wait(timeout_s=left_s):
                names = ", ".join(user.name for user in users.values())
                raise TimedOutError(
                    f"{names} did not stop in {STOP_S / 60:g} minutes", fix=f"zlayer why {names.split(',')[0]}"
                )

    async def _drain(self, user: Allocation, why: str) -> None:
        """Let a replica finish its open requests and stop; the rollout controller does the rest."""
        record = self._cache.snapshot(self._tables.allocations).get((user.id,))
        if record is None or record.value.draining_since or record.value.desired == "stopped":
            return
        service, now = allocation_spec(self._cache, self._tables, user), self._clock.now()
        has_requests = service is not None and any(
            endpoint.protocol in ("http", "https") for endpoint in service.endpoints
        )
        drain_s = self._config.rollout.handover_s if has_requests else self._config.rollout.connections_handover_s
        draining = msgspec.structs.replace(record.value, draining_since=now, drain_s=drain_s)
        event = self._tables.op_put_decision(decided(draining, "draining", why, at=now))
        writes = (self._tables.allocations.op_put(user.id, draining), event)
        await self._cache.write(self._tables, (self._tables.allocations.compare(record),), writes)

    async def _lock_record(
        self,
        key: VolumeKey,
        node: NodeId | None,
        change: Callable[[VolumeRecord, float], VolumeRecord],
        *,
        may_be_used: bool,
    ) -> tuple[VolumeRecord | None, VolumeRecord]:
        """Lock the volume's record; return the record as it was, and as it is now."""
        volumes = self._tables.volumes
        for _ in range(_MAX_TRIES):
            stored = self._cache.find(volumes, *key)
            before = stored.value
            if before is None and node is None:
                self._find_record(key)  # raises NotFoundError with the volumes that exist
            if before is None:
                self._check_kind(key)
            self._check_free(key, before, may_be_used=may_be_used)
            home = before.node if before is not None and before.node is not None else node
            if home is None:
                raise ConflictError(f"volume {volume_name(key)} is bound to no node", fix="name the node: --node NAME")
            now = self._clock.now()
            record = change(before or VolumeRecord(node=home, at=now), now)
            record = msgspec.structs.replace(record, node=home, busy_until=now + LOCK_S)
            revision = await self._cache.write(self._tables, (volumes.compare(stored),), (volumes.op_put(key, record),))
            if not revision:
                continue
            try:
                self._check_free(
                    key, None, may_be_used=may_be_used
                )  # a replica may have been placed between the check and the write
            except ConflictError:
                await self._put_record(key, before, revision)
                raise
            return before, record
        raise _conflict_error(volume_name(key))

    def _check_kind(self, key: VolumeKey) -> None:
        """Raise ConflictError when the key names one replica's volume where all replicas share it, or the reverse."""
        lengths = {len(known) for known in self._cache.snapshot(self._tables.volumes) if known[:2] == key[:2]}
        record = self._cache.snapshot(self._tables.deployments).get((key[0],))
        for service in record.value.spec.services.values() if record is not None else ():
            lengths |= {3 if volume.per_replica else 2 for volume in service.volumes if volume.name == key[1]}
        if lengths and len(key) not in lengths:
            shared = volume_name(key[:2])
            if len(key) == 2:
                raise ConflictError(f"each replica has its own volume {shared}", fix=f"name one, such as {shared}/1")
            raise ConflictError(f"all replicas share the volume {shared}", fix=f"name it: {shared}")

    def _check_free(self, key: VolumeKey, record: VolumeRecord | None, *, may_be_used: bool) -> None:
        if record is not None and record.is_busy(self._clock.now()):
            raise ConflictError(f"volume {volume_name(key)} {record.busy}", fix="wait until this has finished")
        if not may_be_used and (users := self.users(key)):
            names = ", ".join(user.name for user in users)
            raise ConflictError(f"volume {volume_name(key)} is in use", why=f"{names} may write to it", fix=_STOP_USERS)

    async def _keep_renewing(self, lock: VolumeLock) -> None:
        while True:
            await self._clock.sleep(LOCK_S / 3)
            try:
                await self._extend_lock(lock)
            except StoreError as exc:
                log.warning("volume lock not renewed", extra={"volume": volume_name(lock.key), "why": str(exc)})

    async def _extend_lock(self, lock: VolumeLock) -> Revision | None:
        """Extend the lock and return the record's revision; None: another operation has the lock now."""
        volumes = self._tables.volumes
        while True:
            stored = await volumes.get(*lock.key)
            if stored.value is None or stored.value.busy_until not in lock.deadlines:
                return None
            extended = msgspec.structs.replace(lock.record, busy_until=self._clock.now() + LOCK_S)
            lock.deadlines.add(extended.busy_until)
            revision = await self._cache.write(
                self._tables, (volumes.compare(stored),), (volumes.op_put(lock.key, extended),)
            )
            if revision:  # else an earlier write of this operation arrived late, or another operation has the lock
                return revision

    async def _release_lock(self, lock: VolumeLock, final: VolumeRecord | None) -> bool:
        """Write the record `final`, which frees the volume; return whether nothing else used it. Where a replica did,
        the record stays, since the replica relies on it."""
        if lock.is_released:
            return True
        revision = await self._extend_lock(lock)
        if revision is None:
            return False
        users = self.users(lock.key)
        if users:
            final = lock.record.unlocked()
        await self._put_record(lock.key, final, revision, lock.event)
        return not users

    async def _put_record(
        self, key: VolumeKey, record: VolumeRecord | None, revision: Revision, event: str = ""
    ) -> None:
        """Write the record if it is still at `revision`."""
        volumes = self._tables.volumes
        writes: list[Operation] = [volumes.op_delete(key) if record is None else volumes.op_put(key, record)]
        if event:
            decision = Decision(at=self._clock.now(), kind="volume", deployment=key[0], message=event)
            writes.append(self._tables.op_put_decision(decision))
        await self._cache.write(self._tables, (unchanged(volumes.store_key(key), revision),), writes)

    async def rebind_lost(self, deployment: str, service: str) -> None:
        """See `RemovedVolumes.rebind`."""
        await RemovedVolumes(self._tables, self._cache, self._clock, self._config, deployment).rebind(service)

    async def release(self, name: str) -> VolumeView:
        """Unbind a volume from its node: the next replica that uses it may go to any node.

        The data stays where it is: on another node, the replica starts with an empty volume. Missing data is given up,
        unless a service waits for it: that service stays stopped until a restore or `start`. Raises NotFoundError, and
        ConflictError while a replica uses the volume, or if a lost volume has a copy.
        """
        parts = name.strip("/").split("/")
        key: VolumeKey = (parts[0].lower(), *parts[1:])
        self._find_record(key)
        async with self.claims.hold([key], "is being released"):
            return await self._release(key, name, parts[0])

    async def _release(self, key: VolumeKey, name: str, deployment: str) -> VolumeView:
        for _ in range(_MAX_TRIES):
            record = self._find_record(key)
            view = self._describe_volume(record, self.users(key))
            if record.value.is_busy(self._clock.now()):
                raise ConflictError(f"volume {name} {record.value.busy}", fix="wait until this has finished")
            is_lost = view.problem not in ("", DATA_MISSING)
            given_up = MissingWrites(self._cache, self._tables, deployment, self._clock.now())
            waiting = given_up.list_waiting(key) if record.value.missing is not None else []
            warnings = tuple(f"{service} stays stopped: {advise_restore(service)}" for service in waiting)
            if record.value.node is None and waiting:
                return msgspec.structs.replace(view, warnings=warnings)
            if record.value.node is None:
                given_up.unmark(key)
                if await given_up.commit():
                    return VolumeView(name=view.name, node="") if given_up.writes else view
                continue
            if view.users and not is_lost:
                raise ConflictError(
                    f"volume {name} is in use",
                    why=f"{', '.join(view.users)} on {view.node} may write to it",
                    fix=_STOP_USERS,
                )
            if (
                is_lost
                and view.standby is not None
                and view.standby.copied_at
                and view.standby.node not in ("", view.node)
            ):
                raise ConflictError(
                    f"volume {name} has a copy on {view.standby.node}",
                    why="its services would start without data",
                    fix=f"zlayer volume move {name} {view.standby.node} --from-standby; if that node is lost, too: "
                    f"zlayer node rm {view.standby.node} --force",
                )
            if is_lost and (standby := self._find_streaming_standby(key)):
                raise ConflictError(
                    f"volume {name} has a standby on {self._name_of(standby.node)}",
                    why="its service would start without data",
                    fix=f"let the standby take over, with `standby: {{}}` in the deployed file: zlayer node lost "
                    f"{view.node}; if its node is lost, too: zlayer node rm {self._name_of(standby.node)} --force",
                )
            now = self._clock.now()
            released = VolumeRecord(
                node=None,
                at=now,
                replaced_at=now,
                released_at=now,
                generation=record.value.generation,
                missing=record.value.missing if waiting else None,
            )
            event = Decision(
                at=now,
                kind="volume-released",
                deployment=deployment,
                message=f"volume {name} was released from {view.node}; its data is still there",
                level="warning",
            )
            left = FormerRecord(
                volume=key, node=record.value.node, id=former_id(now), at=now, why="its release", pending="keep volume"
            )
            writes = [self._tables.volumes.op_put(key, released), self._tables.op_put_decision(event)]
            for former in [] if is_host_folder(key) else [left, *self._formers_of(key)]:
                only = msgspec.structs.replace(former, is_only_copy=True)
                writes.append(self._tables.volume_formers.op_put(only.key, only))
            if await self._cache.write(self._tables, (self._tables.volumes.compare(record),), writes):
                return VolumeView(name=view.name, node="", warnings=warnings)
        raise _conflict_error(name)

    async def bind_used(self) -> None:
        """Bind released volumes again whose replica continues: its node came back before the replica was replaced."""
        volumes, stats = self._tables.volumes, self._cache.snapshot(self._tables.stats)
        for stored in [
            record
            for record in self._cache.snapshot(volumes).values()
            if record.value.node is None and record.value.missing is None
        ]:
            for user in self.users(stored.key):
                if user.desired == "running" and (user.node,) in stats:
                    bound = msgspec.structs.replace(stored.value, node=user.node, at=self._clock.now())
                    await self._cache.write(
                        self._tables, (volumes.compare(stored),), (volumes.op_put(stored.key, bound),)
                    )

    async def remove_formers(self, key: VolumeKey, former: str = "") -> None:
        """Order the deletion of a volume's former copy with this ID; empty: of all. Raises NotFoundError."""
        found = [one for one in self._formers_of(key) if former in ("", one.id) and not one.is_returning]
        if former and not found:
            raise NotFoundError(f"volume {volume_name(key)} has no former copy {former}", fix="zlayer volume ls")
        for one in found:
            ordered = self._tables.volume_formers.op_put(one.key, msgspec.structs.replace(one, is_ordered=True))
            await self._cache.write(self._tables, (), (ordered,))

    def _formers_of(self, key: VolumeKey) -> Sequence[FormerRecord]:
        formers = [record.value for record in self._cache.snapshot(self._tables.volume_formers).values()]
        return [former for former in formers if former.volume == key and not former.is_ordered]

    async def adopt(self, node: NodeId, list_folders: Callable[[Collection[VolumeKey]], Sequence[VolumeKey]]) -> None:
        """Write the missing records of volumes whose data is on the node's disk: the first release wrote none.

        `list_folders` returns the volumes on disk that are not in the given keys. Whether a folder is one volume, or
        has one for each replica, follows from the deployments. Call this before any placement; it reads the store, not
        the cache. Raises StoreError, OSError.
        """
        known = {record.key for record in await self._tables.volumes.all()}
        on_disk = await asyncio.to_thread(list_folders, known)
        if not on_disk:
            return
        kinds = {
            (revision.key[0], volume.name): volume.per_replica
            for revision in await self._tables.revisions.all()
            for service in revision.value.spec.services.values()
            for volume in service.volumes
            if volume.name is not None
        }
        missing = [
            key for key in on_disk if key not in known and kinds.get((key[0], key[1]), len(key) == 3) == (len(key) == 3)
        ]
        size = self._config.store.batch_operations
        for at in range(0, len(missing), size):
            record = VolumeRecord(node=node, at=self._clock.now())
            writes: list[Operation] = [self._tables.volumes.op_put(key, record) for key in missing[at : at + size]]
            await self._tables.store.txn((), writes)


def _conflict_error(name: str) -> ConflictError:
    return ConflictError(f"volume {name} was changed by others at the same time", fix="try again")
