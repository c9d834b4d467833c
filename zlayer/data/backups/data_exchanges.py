"""Exchanges the data of services with restored data, and back.

The replicas are stopped for that, since their volumes are locked. A service with several volumes must never run with
data of different times: `RestoreRecord.is_mixed` is stored before the first exchange, and the scheduler starts no
replica until the leader has repaired what a killed process or a lost node has left.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import id_at, restore_record, restored_name
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.node_calls import check_orders
from zlayer.data.volumes.former_copies import RunningTime, read_original
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import (
    ConflictError,
    DataBackupError,
    HostError,
    NotFoundError,
    NotServedError,
    TimedOutError,
    ZlayerError,
)
from zlayer.link import Nodes
from zlayer.link.work import (
    ExchangeVolumes,
    IdentifyVolume,
)
from zlayer.model.deployment import Service
from zlayer.model.ids import NodeId
from zlayer.model.records import Decision
from zlayer.model.storage.data import ExchangedVolume, RestoreRecord
from zlayer.model.storage.deletion_core import KEPT_S, DataCopy, decide_deletion
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.store import Tables, VolumeClaims, WatchCache, node_name, replica_views, service_key

log = logging.getLogger(__name__)

HEALTHY_S = 60.0  # time for a service to become healthy after the exchange of its data
ABANDONED_S = 120.0  # an exchange by another server whose locks have ended was interrupted
LOADING_S = 86400.0  # a restore that another server began so long ago was interrupted
RETRY_S = 5.0  # pause between two attempts to repair an exchange, for example until a node answers
TIDY_S = 600.0
RESTORING = "is being restored"  # what locked volumes are reported to do


class DataExchanges:
    """Replaces the data of services, and undoes that."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        backups: DataBackups,
        clock: Clock,
        nodes: Nodes,
        services: Admission,
        volumes: Volumes,
        copies: RestoredCopies,
        server: NodeId,
    ) -> None:
        """`server`: this server."""
        self._tables = tables
        self._cache = cache
        self._name_of = partial(node_name, cache, tables)
        self._backups = backups
        self._clock = clock
        self._nodes = nodes
        self._services = services
        self._volumes = volumes
        self._copies = copies
        self._server = server
        self._claims = VolumeClaims(tables, cache, clock, server)
        self._running = RunningTime(clock)
        self._active: set[tuple[str, ...]] = set()  # services whose data this process replaces
        self._loading: set[str] = set()  # copies into which this process restores backups
        self._changed = cache.changed(tables.data_restores)

    @property
    def claims(self) -> VolumeClaims:
        """The claims that end with this process. Another object with this server's ID would drop those of this one."""
        return self._claims

    @contextlib.asynccontextmanager
    async def reserved(
        self, deployment: str, service: str, volumes: Sequence[VolumeKey], activity: str = RESTORING
    ) -> AsyncIterator[None]:
        """Refuse all other operations on these volumes of a service until the context ends.

        Raises ConflictError while another one runs, or if a volume's node was removed or waits for a confirmation.
        """
        key = service_key(deployment, service)
        if key in self._active:
            raise ConflictError(f"{deployment}/{service} is being restored", fix="wait until this has finished")
        self._active.add(key)
        try:
            await self._claims.drop_abandoned()
            async with self._claims.hold(volumes, activity):
                named = [key for key in volumes if not is_host_folder(key)]
                self._check_nodes(named)
                await check_orders(self._nodes, map(self._volumes.node_of, named))
                yield
        finally:
            self._active.discard(key)

    def name_copy(self, deployment: str, now: float) -> str:
        """Return an unused name for the deployment with the `kept` volumes."""
        while (name := f"{restored_name(deployment)}-{id_at(now)}").lower() in self._loading or (
            self._copies.volumes_of(name)
        ):
            now += 1.0  # an ID stands for a second
        return name

    @contextlib.asynccontextmanager
    async def loading(
        self,
        deployment: str,
        service: str,
        exchanges: Sequence[ExchangedVolume],
        backup: str,
        *,
        is_temporary: bool = False,
    ) -> AsyncIterator[None]:
        """Record that a backup is restored into the `kept` volumes. After an error, and always if `is_temporary`, they
        are removed at the end; after a kill, `turn` does it."""
        record = restore_record(exchanges, backup, self._clock.now())
        record = msgspec.structs.replace(record, is_loading=True, server=self._server)
        copy, is_removed, cause = record.kept[0], True, ""
        self._loading.add(copy)
        try:
            await self._put(deployment, service, record)
            yield
            is_removed = is_temporary
        except ZlayerError as exc:
            cause = exc.what
            raise
        finally:
            if is_removed:
                await asyncio.shield(self._give_up(deployment, service, record, cause))
            self._loading.discard(copy)

    def _check_nodes(self, volumes: Iterable[VolumeKey]) -> None:
        for key in volumes:
            name = volume_name(key)
            if (self._volumes.node_of(key),) not in self._cache.snapshot(self._tables.nodes):
                fix = f"zlayer volume release {name}, and repeat this when the service runs"
                raise ConflictError(f"the node of volume {name} was removed", fix=fix)

    async def replace(
        self,
        deployment: str,
        service: str,
        record: RestoreRecord,
        prepare: Callable[[], Awaitable[None]],
        *,
        keeps_settings: bool,
    ) -> float:
        """Give a service the restored data, as `exchange` does. A service that was healthy, and does not become healthy
        with that data, gets its former data back. Raises DataBackupError then."""
        name, was_healthy = f"{deployment}/{service}", self._is_healthy(deployment, service)
        spec = self._check_unchanged(deployment, service, record)
        healthy_s = spec.update.healthy_deadline_s if was_healthy else HEALTHY_S
        started_at = self._clock.now()
        used = await self._exchange(deployment, service, record, prepare, keeps_settings=keeps_settings)
        if await self._wait_until_healthy(deployment, service, used, healthy_s) or not was_healthy:
            return self._clock.now() - started_at
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        messages = [view.status.message for view in views if view.status and view.allocation.desired != "stopped"]
        await self.exchange(deployment, service, msgspec.structs.replace(record, is_former=True))
        raise DataBackupError(
            f"{name} has its former data again: it was not healthy with that of {record.backup}",
            why=next(filter(None, messages), f"it did not become healthy in {healthy_s:g} s"),
            fix=f"zlayer logs {name}; to use the data of the backup all the same: zlayer restore {name} --undo",
        )

    async def restart(self, deployment: str, service: str, fill: Callable[[], Awaitable[None]]) -> float:
        """Start a service after `fill` has stopped it, and changed its host folders. Return the seconds for both."""
        started_at = self._clock.now()
        await fill()
        await self._services.start(deployment, service)
        await self._wait_until_healthy(deployment, service, (), HEALTHY_S)
        return self._clock.now() - started_at

    async def exchange(self, deployment: str, service: str, record: RestoreRecord) -> float:
        """Stop the replicas, give them other data, and start them again. Return for how many seconds they were stopped.

        `record.is_former`: whether they get the former data or that of the backup. After an error, all volumes have the
        same data as before.
        """
        started_at = self._clock.now()
        used = await self._exchange(deployment, service, record)
        await self._wait_until_healthy(deployment, service, used, HEALTHY_S)  # an undo stands, healthy or not
        return self._clock.now() - started_at

    def _check_unchanged(self, deployment: str, service: str, record: RestoreRecord) -> Service:
        """Return the service. Raises ConflictError if it was removed, or a volume has left the node of the record."""
        deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
        spec = deployed.spec.services.get(service) if deployed is not None and not deployed.deleting else None
        what = f"the data of {deployment}/{service} was not replaced"
        if spec is None:
            raise ConflictError(what, why="the service is not deployed any more", fix="deploy it, and repeat this")
        if len(self._present(record)) < len(record.exchanges):
            raise ConflictError(what, why="a volume has left its node meanwhile", fix="repeat this")
        return spec

    async def _wait_until_healthy(
        self, deployment: str, service: str, used: Sequence[VolumeKey], timeout_s: float
    ) -> bool:
        """Return whether the service has become healthy, with replicas on all `used` volumes."""
        with contextlib.suppress(TimeoutError, TimedOutError):
            async with asyncio.timeout(timeout_s):
                await self._copies.wait(
                    lambda: all(map(self._volumes.users, used)) and self._is_healthy(deployment, service),
                    f"{deployment}/{service}",
                )
            return True
        return False

    async def _exchange(
        self,
        deployment: str,
        service: str,
        record: RestoreRecord,
        prepare: Callable[[], Awaitable[None]] | None = None,
        *,
        keeps_settings: bool = False,
    ) -> Sequence[VolumeKey]:
        """Do the exchange, start the service, and return the volumes that replicas used before.

        `keeps_settings`: see `NodeData.exchange`. `prepare` runs while the service is stopped.
        """
        self._check_unchanged(deployment, service, record)
        started_at = self._clock.now()
        switching = msgspec.structs.replace(record, is_switching=True, at=started_at, server=self._server)
        await self._put(deployment, service, switching)
        async with self._locked(switching, may_be_used=True):
            self._check_unchanged(deployment, service, record)
            keys = [one.volume for one in record.exchanges]
            used = [key for key in keys if self._volumes.users(key)]
            await self._volumes.stop_users(keys, "its data is being replaced by `zlayer restore`")
            if prepare is not None:
                await prepare()
            if record.others:
                await self._put(deployment, service, msgspec.structs.replace(switching, is_mixed=True))
            try:
                for one in record.exchanges:
                    await self._give(one, is_former=record.is_former, keeps_settings=keeps_settings)
            except ZlayerError as exc:
                if record.others:
                    await self._take_back(deployment, service, switching, exc)
                raise
            await self._put(deployment, service, switching)
        # Not before the locks have ended: after a kill, `turn` ends the locks of unsettled restores
        settled = msgspec.structs.replace(record, at=started_at, kept_s=0.0)
        await self._put(deployment, service, settled, *self._describe_exchange(record))
        await self._services.start(deployment, service)
        return used

    async def undo(self, deployment: str, service: str, replica: int = 0, former: str = "") -> RestoreRecord:
        """Exchange the service's data and the data that the last restore replaced. `replica`: the last restore that
        concerned this one; 0: any. `former`: the ID of an earlier restore. Raises NotFoundError, ConflictError, and as
        `exchange`."""
        name = f"{deployment}/{service}{f'/{replica}' if replica else ''}"
        key = service_key(deployment, service)
        records = [record for stored, record in self._records().items() if stored[:2] == key and not record.is_loading]
        found = [record for record in records if not replica or _concerns(record, replica)]
        if former and not (found := [record for record in found if record.id == former]):
            raise NotFoundError(f"there is no former data {former} of {name}", fix="zlayer volume ls")
        if not found:
            raise NotFoundError(
                f"there is no former data of {name}",
                why=f"no restore has replaced it in the last {KEPT_S / 86400:g} days",
            )
        record = max(found, key=lambda record: record.at)
        volumes = {one.volume for one in record.exchanges}
        for later in () if former else records:
            if later.at > record.at and not later.is_former and volumes & {one.volume for one in later.exchanges}:
                raise ConflictError(
                    f"a later restore has replaced data of {deployment}/{service}",
                    fix=f"undo that first: zlayer restore {deployment}/{service} --undo",
                )
        for one in record.exchanges:
            if self._volumes.node_of(one.volume) != one.node:
                raise ConflictError(
                    f"the former data of {name} is on another node",
                    why=f"volume {volume_name(one.volume)} was moved after the restore",
                    fix=f"move it back first: zlayer volume move {volume_name(one.volume)} {self._name_of(one.node)}",
                )
        is_former = record.is_switching or not record.is_former  # an interrupted switch is undone, too
        wanted = msgspec.structs.replace(record, is_switching=False, is_mixed=False, is_former=is_former)
        async with self.reserved(deployment, service, [one.volume for one in record.exchanges]):
            if not record.is_switching:
                await self._check_not_empty(name, record)
                wanted = msgspec.structs.replace(await self._identify_again(wanted), has_served=True)
            await asyncio.shield(self.exchange(deployment, service, wanted))
        return wanted

    async def _check_not_empty(self, name: str, record: RestoreRecord) -> None:
        """Raise NotFoundError if the kept volumes are empty, as after a restore on a new machine."""
        kept = {await read_original(self._cache, self._tables, self._nodes, one.kept) for one in record.exchanges}
        if kept == {"empty"}:
            raise NotFoundError(f"there is no former data of {name}", why="its volumes were empty before that restore")

    async def _identify_again(self, wanted: RestoreRecord) -> RestoreRecord:
        """Return the record with the IDs of the present folders: other restores may have replaced one side."""
        exchanges = []
        for one in wanted.exchanges:
            restored_id = one.restored_id
            with contextlib.suppress(HostError, NotServedError):  # a missing folder, or an older node
                call = IdentifyVolume(volume=one.volume if wanted.is_former else one.kept)
                restored_id = await self._nodes.ask(one.node, call)
            exchanges.append(msgspec.structs.replace(one, restored_id=restored_id))
        return msgspec.structs.replace(wanted, restored_id=exchanges[0].restored_id, others=tuple(exchanges[1:]))

    async def watch(self) -> None:
        """One turn of the leader's loop: repair and tidy up, then wait."""
        await self._cache.reached(1)
        await self.turn()
        is_waiting = any(record.is_switching or record.is_loading for record in self._records().values())
        await self._changed.wait(timeout_s=RETRY_S if is_waiting else TIDY_S)

    async def turn(self) -> None:
        """End interrupted restores, and remove former data after some days."""
        await self._claims.drop_abandoned()
        passed_s = self._running.take()
        for (deployment, service, _), record in self._records().items():
            try:
                await self._tidy_up(deployment, service, record, passed_s)
            except ZlayerError as exc:  # for example, the service was deleted, or its node does not answer
                log.warning("restore not tidied up", extra={"service": f"{deployment}/{service}", "why": str(exc)})

    async def _tidy_up(self, deployment: str, service: str, record: RestoreRecord, passed_s: float) -> None:
        now, is_own = self._clock.now(), record.server == self._server
        if (deployment, service) in self._active or record.kept[0] in self._loading:
            return
        if is_own and (record.is_loading or record.is_switching):  # else locks last for a minute after a kill
            await self._volumes.unlock([one.kept for one in record.exchanges], "is being")
        if is_own and record.is_switching:
            await self._volumes.unlock([one.volume for one in record.exchanges], RESTORING)
        if record.is_loading:
            if is_own or now > record.at + LOADING_S:
                await self._give_up(deployment, service, record)
        elif record.is_switching:
            if is_own or now > record.at + ABANDONED_S:
                await self._repair(deployment, service, record)
        elif await self._may_delete(record):
            event = f"former data of {deployment}/{service} was removed"
            await self._remove_copy(deployment, service, record, event)
        elif passed_s:
            key, restores = (*service_key(deployment, service), record.kept[0]), self._tables.data_restores
            stored, counted = (
                self._cache.find(restores, *key),
                msgspec.structs.replace(record, kept_s=record.kept_s + passed_s),
            )
            if stored.value == record:
                await self._cache.write(self._tables, (restores.compare(stored),), (restores.op_put(key, counted),))

    async def _may_delete(self, record: RestoreRecord) -> bool:
        copy = DataCopy(kind="former", original="has data", kept_s=record.kept_s)
        for one in record.exchanges:
            if decide_deletion(copy) == "delete":  # only then its node is asked
                original = await read_original(self._cache, self._tables, self._nodes, one.volume)
                copy = msgspec.structs.replace(copy, original=original)
        return decide_deletion(copy) == "delete"

    async def _repair(self, deployment: str, service: str, record: RestoreRecord) -> None:
        """End an interrupted exchange: all volumes get data of the same time."""
        log.warning("interrupted restore", extra={"service": f"{deployment}/{service}"})
        if record.is_mixed:
            async with self._locked(record):
                if len({await self._has_former(one, record) for one in self._present(record)}) > 1:
                    for one in self._present(record):
                        await self._give(one, is_former=not record.is_former)
                record = msgspec.structs.replace(record, is_mixed=False)
                await self._put(deployment, service, record)
        present = self._present(record)
        has_former = await self._has_former(present[0], record) if present else record.is_former
        settled = msgspec.structs.replace(record, is_switching=False, is_former=has_former)
        if has_former and not record.is_former and not record.has_served:
            unused = msgspec.structs.replace(settled, is_loading=True)  # after another kill, `turn` removes the copy
            await self._put(deployment, service, unused)
            event = f"the data of a failed restore of {deployment}/{service} was removed"
            await self._give_up(deployment, service, unused, event=event)
        elif has_former == record.is_former:
            await self._put(deployment, service, settled, *self._describe_exchange(record))
        else:
            await self._put(deployment, service, settled, self._describe_failure(deployment, service, "the undo", ""))

    def _describe_exchange(self, record: RestoreRecord) -> Sequence[Decision]:
        """Return the events of a completed exchange."""
        now = self._clock.now()
        return [
            Decision(
                at=now,
                kind="volume",
                deployment=one.volume[0],
                message=f"volume {volume_name(one.volume)} got other data by `zlayer restore`",
            )
            for one in self._present(record)
        ]

    def _describe_failure(self, deployment: str, service: str, action: str, cause: str) -> Decision:
        """Return the event of a restore or an undo that has changed no data."""
        message = f"{action} did not finish, and the data was not replaced{f': {cause}' if cause else ''}"
        now = self._clock.now()
        return Decision(
            at=now, kind="not-restored", deployment=deployment, service=service, message=message, level="warning"
        )

    async def _give_up(
        self, deployment: str, service: str, record: RestoreRecord, cause: str = "", event: str = ""
    ) -> None:
        """Remove restored data that the service never got. Unless it was for a proof, record that the restore failed.
        If the removal fails, `turn` tries it again."""
        if await self._copies.remove(record.kept[0], event):
            delete = self._tables.data_restores.op_delete((*service_key(deployment, service), record.kept[0]))
            failure = self._describe_failure(deployment, service, f"the restore of {record.backup}", cause)
            is_restore = record.kept[0] == f"{restored_name(deployment)}-{record.id}".lower()
            events = (self._tables.op_put_decision(failure),) if is_restore else ()
            await self._cache.write(self._tables, (), (delete, *events))

    async def _take_back(self, deployment: str, service: str, record: RestoreRecord, cause: ZlayerError) -> None:
        """Give all volumes the data that they had before a failed exchange. If that fails, `turn` tries it again."""
        try:
            for one in record.exchanges:
                await self._give(one, is_former=not record.is_former)
            await self._put(deployment, service, record)
        except ZlayerError as exc:
            log.warning("exchange not taken back", extra={"service": f"{deployment}/{service}", "why": str(exc)})
            raise ConflictError(
                f"the data of {deployment}/{service} was not replaced: {cause.what}",
                why=f"{exc.what}; until that works, the service stays stopped, and then gets its present data back",
                fix=f"zlayer why {deployment}/{service}",
            ) from cause

    async def _give(self, one: ExchangedVolume, *, is_former: bool, keeps_settings: bool = False) -> None:
        """Exchange the data of a volume, unless the service already has the wanted one."""
        if not one.restored_id or await self._has_backup(one) == is_former:
            await self._nodes.ask(
                one.node, ExchangeVolumes(one=one.volume, other=one.kept, keeps_settings=keeps_settings)
            )

    async def _has_backup(self, one: ExchangedVolume) -> bool:
        """Return whether the service has the data of the backup. After an interrupted exchange, only the node knows."""
        return await self._nodes.ask(one.node, IdentifyVolume(volume=one.kept)) != one.restored_id

    async def _has_former(self, one: ExchangedVolume, record: RestoreRecord) -> bool:
        return not await self._has_backup(one) if one.restored_id else record.is_former

    @contextlib.asynccontextmanager
    async def _locked(self, record: RestoreRecord, *, may_be_used: bool = False) -> AsyncIterator[None]:
        """Lock all volumes of a restore."""
        async with contextlib.AsyncExitStack() as stack:
            for one in self._present(record):
                await stack.enter_async_context(
                    self._volumes.lock(one.volume, RESTORING, may_be_used=may_be_used, replaces=True)
                )
                await stack.enter_async_context(self._volumes.lock(one.kept, RESTORING))
            yield

    def _present(self, record: RestoreRecord) -> Sequence[ExchangedVolume]:
        """Return the volumes that are still on the node of the restore: an operator may have removed or moved some."""
        volumes, nodes = self._cache.snapshot(self._tables.volumes), self._cache.snapshot(self._tables.nodes)
        return [
            one
            for one in record.exchanges
            if one.volume in volumes and volumes[one.volume].value.node == one.node and (one.node,) in nodes
        ]

    async def _remove_copy(self, deployment: str, service: str, record: RestoreRecord, event: str) -> None:
        """Remove the other data. If that fails, `turn` tries it again."""
        if await self._copies.remove(record.kept[0], event):
            await self._tables.data_restores.delete((*service_key(deployment, service), record.kept[0]))

    def _is_healthy(self, deployment: str, service: str) -> bool:
        """Return whether the service's health check passes; True if it has none."""
        with contextlib.suppress(ConflictError):
            return self._backups.find_replica(deployment, service)[0].health in ("healthy", "unknown")
        return False

    def _records(self) -> Mapping[tuple[str, ...], RestoreRecord]:
        return {key: record.value for key, record in self._cache.snapshot(self._tables.data_restores).items()}

    async def _put(self, deployment: str, service: str, record: RestoreRecord, *events: Decision) -> None:
        key = (*service_key(deployment, service), record.kept[0])
        writes = (self._tables.data_restores.op_put(key, record), *map(self._tables.op_put_decision, events))
        await self._cache.write(self._tables, (), writes)


def _concerns(record: RestoreRecord, replica: int) -> bool:
    """Return whether a restore replaced the volumes of this replica."""
    return any(one.volume[2:] in ((), (str(replica),)) for one in record.exchanges)
