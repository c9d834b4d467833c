"""Restores the data of services: beside the running service, in its place, or as a test."""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Collection, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar
from weakref import WeakValueDictionary

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.data.backups.backup_loads import BackupLoads
from zlayer.data.backups.copies_core import started_deployment
from zlayer.data.backups.copy_room import yielding
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import (
    CLAIMED,
    choose_database,
    definition_of,
    find_missing_folders,
    find_missing_volumes,
    id_at,
    is_abandoned,
)
from zlayer.data.backups.data_exchanges import DataExchanges
from zlayer.data.backups.dump_restores import DumpRestore
from zlayer.data.backups.in_place_restores import InPlaceRestore, RestoreParts
from zlayer.data.backups.other_source_core import check_receiver
from zlayer.data.backups.proof_core import Verdict, describe_failure
from zlayer.data.backups.proof_start import ProofStart
from zlayer.data.backups.recovery_core import choose_recovery, choose_restore
from zlayer.data.backups.restore_facts import FactReader
from zlayer.data.backups.restore_switches import RestoreSwitchParts
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.backups.restored_starts import RestoredStarts
from zlayer.data.databases.keys import check_keys
from zlayer.data.databases.passwords import ReadValues
from zlayer.data.node_calls import check_orders, with_columns
from zlayer.data.volumes.lost_data import MissingData, is_waiting
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import (
    BackupTargetError,
    DataBackupError,
    InvalidError,
    NotFoundError,
    NotServedError,
    ZlayerError,
)
from zlayer.link import Nodes
from zlayer.link.work import (
    CheckSnapshots,
    ContainerRef,
    ReadBackupFile,
    RestoreTable,
    RestoreVolume,
)
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import (
    FILE_METHODS,
    DataBackup,
    DataPart,
    DataRestored,
    DataRestoreRequest,
    DumpLoaded,
    ExchangedVolume,
    Proof,
    Repository,
    RestoreRecord,
    TableRestored,
    is_proof,
    restored_name,
)
from zlayer.model.storage.host_folders import with_named_folders
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.store import Tables, WatchCache, service_key

log = logging.getLogger(__name__)
Result = TypeVar("Result")


class DataRestores:
    """Restores backups of services' data."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        backups: DataBackups,
        clock: Clock,
        nodes: Nodes,
        services: Admission,
        volumes: Volumes,
        server: NodeId,
        read_values: ReadValues | None = None,
    ) -> None:
        """`server`: this server. `read_values`: of secrets; None: restored databases keep their passwords."""
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._nodes = nodes
        self._volumes = volumes
        self._server = server
        self._read_values = read_values
        self._copies = RestoredCopies(tables, cache, backups, clock, nodes, services, volumes)
        self._loads = BackupLoads(tables, cache, backups, nodes, volumes, self._copies, server)
        self.missing = MissingData(tables, cache, clock, nodes, self._loads.find_service_node)
        self.facts = FactReader(tables, cache, backups, clock)
        switch_parts = RestoreSwitchParts(
            tables=tables,
            cache=cache,
            clock=clock,
            nodes=nodes,
            volumes=volumes,
            services=services,
            copies=self._copies,
            starts=RestoredStarts(tables, cache, self.facts, services, self.missing),
            restore_passwords=self._restore_passwords,
        )
        self._exchanges = DataExchanges(switch_parts, server)
        self.parts = RestoreParts(
            tables=tables,
            cache=cache,
            clock=clock,
            nodes=nodes,
            volumes=volumes,
            copies=self._copies,
            loads=self._loads,
            exchanges=self._exchanges,
            missing=self.missing,
        )
        self.start = ProofStart(tables, cache, nodes, volumes, self._copies)
        self._proofs: set[str] = set()  # deployments in which this process tests backups
        self._testing: WeakValueDictionary[tuple[str, ...], asyncio.Lock] = WeakValueDictionary()  # by service
        self._running: set[asyncio.Task[Any]] = set()

    @property
    def exchanges(self) -> DataExchanges:
        """The exchanges of data, which upgrades of PostgreSQL share with restores."""
        return self._exchanges

    @property
    def copies(self) -> RestoredCopies:
        """The temporary deployments, also of upgrades."""
        return self._copies

    async def restore(
        self,
        deployment: str,
        service: str,
        backup_id: str = "",
        *,
        is_beside: bool,
        replica: int = 0,
        overwrites_folders: bool = False,
        is_chosen: bool = False,
        spared: Collection[str] = (),
    ) -> DataRestored:
        """Restore a backup; empty `backup_id`: the newest one. Continues when the caller is cancelled.

        `replica`: replace only the volumes of this one; 0: those of all. `overwrites_folders`: also restore into
        host folders that have files. `is_chosen`: by zlayer, not by the user. `spared`: see `InPlaceRestore`. Raises
        NotFoundError, ConflictError when data of an earlier restore is in the way, InvalidError, DataBackupError,
        UnreachableError.
        """
        if is_beside:
            return await self.complete(self._restore_beside(deployment, service, backup_id))
        backup = self._find_backup(deployment, service, backup_id)
        self._check_target(deployment, service, backup)
        restore = InPlaceRestore(
            self.parts, deployment, self.find_service(deployment, service), backup, replica, spared=spared
        )
        if (is_chosen or not backup_id) and not replica and is_waiting(self._cache, self._tables, deployment, service):
            await restore.spare_intact_replicas()
        return await self.complete(restore.run(overwrites_folders=overwrites_folders))

    async def restore_from(
        self, deployment: str, service: str, request: DataRestoreRequest, spared: Collection[str] = ()
    ) -> DataRestored:
        """Replace the data of a service by a backup of `request.source`, which need not be deployed any more. A
        database keeps its own login. Raises as `restore`, and ForbiddenError for a preview."""
        spec = self.find_service(deployment, service)
        check_receiver(self._cache.snapshot(self._tables.deployments)[deployment.lower(),].value.spec)
        other, _, name = request.source.partition("/")
        backup = self._find_backup(other, name, request.backup)
        source = await self._loads.read_spec(backup)
        restore = InPlaceRestore(self.parts, deployment, spec, backup, request.replica, source, spared=spared)
        return await self.complete(restore.run(overwrites_folders=request.overwrites_folders))

    async def load(
        self, deployment: str, service: str, chunks: AsyncIterator[bytes], *, accepts_exposure: bool = True
    ) -> DumpLoaded:
        """Replace the application's database by a user's dump. Raises as `restore`."""
        spec = self.find_service(deployment, service)
        load = DumpRestore(self.parts, self._backups, deployment, spec, chunks, accepts_exposure=accepts_exposure)
        return await self.complete(load.run())

    async def undo(self, deployment: str, service: str, replica: int = 0, former: str = "") -> RestoreRecord:
        """Exchange the service's data and the data that the last restore replaced. Continues when the caller is
        cancelled. Raises as `DataExchanges.undo`."""
        return await self.complete(self._exchanges.undo(deployment, service, replica, former))

    async def _restore_passwords(self, deployment: str, service: str) -> Sequence[str]:
        read_values = self._read_values
        return await self._backups.restore_passwords(deployment, service, read_values) if read_values else ()

    async def complete(self, work: Coroutine[Any, Any, Result]) -> Result:
        """Run `work` to its end, even if the caller is cancelled because its client has disconnected."""
        task = asyncio.create_task(work, name="restore")
        self._running.add(task)
        task.add_done_callback(self._running.discard)
        return await asyncio.shield(task)

    async def prove(self, deployment: str, service: str, backup_id: str = "", query: str = "") -> DataBackup:
        """Restore a backup as a test, start the service on it, and remove the copy. Return the backup with the result.

        `query` must return true in the restored database. Raises NotFoundError, BackupTargetError, StoreError, and
        ConflictError while the service's node waits for a confirmation.
        """
        backup, now = self._find_backup(deployment, service, backup_id, is_test=True), self._clock.now()
        await check_orders(self._nodes, [self._find_service_node(backup)])
        present = self._backups.places.find_service(deployment, service)  # a restore would run this definition
        try:
            async with self.testing(deployment, service), self.temporary(deployment) as name:
                _, repository = await self._backups.targets.open(backup.target, deployment)
                spec = present or await self._loads.read_spec(backup)
                found, verdict = await self._test(backup, spec, name, query)
                await self._check_snapshots(repository, backup)
            proof = Proof(at=now, found=f"{found}; {verdict.text}", is_healthy=verdict.is_healthy)
        except BackupTargetError:  # reveals nothing about the backup
            raise
        except ZlayerError as exc:
            log.error("backup not proven", extra={"service": f"{deployment}/{service}", "why": str(exc)})
            proof = describe_failure(exc, now)
        definition = definition_of(present) if present is not None else backup.definition
        return await self._backups.note_proof(backup, msgspec.structs.replace(proof, definition=definition))

    def testing(self, deployment: str, service: str) -> asyncio.Lock:
        """Return the lock of a service's proofs: a small node has room for one copy."""
        return self._testing.setdefault(service_key(deployment, service), asyncio.Lock())

    @contextlib.asynccontextmanager
    async def temporary(self, deployment: str) -> AsyncIterator[str]:
        """Yield the name for a deployment with the label of proofs, and remove that with its volumes at the end."""
        names = (f"{deployment[:40]}-proof-{id_at(at)}" for at in itertools.count(self._clock.now()))
        name = next(one for one in names if one.lower() not in self._proofs and not self._exchanges.claims.is_held(one))
        self._proofs.add(name.lower())
        try:
            async with self._exchanges.claims.hold_copy(name, "is being tested"):
                try:
                    yield name
                finally:
                    await asyncio.shield(self._copies.remove(name))
        finally:
            self._proofs.discard(name.lower())

    async def _test(self, backup: DataBackup, spec: Service, name: str, query: str) -> tuple[str, Verdict]:
        """Restore a backup into the deployment `name`, and start the service on it. Return what was restored, and how
        the start ended. A host folder that does not fit, or is not in the backup, is empty in the copy."""
        if missing := find_missing_volumes(backup, spec):
            raise DataBackupError(f"the backup has no files of {', '.join(missing)}")
        backup = await self._loads.fit(backup, spec)
        empty = ", ".join(find_missing_folders(backup, spec))
        without = f", without the host folder {empty}" if empty else ""
        started = started_deployment(name, spec, proven_by=CLAIMED, source=backup.deployment)
        if backup.method not in FILE_METHODS:
            copy = self._loads.define_copy(backup.deployment, spec, name, proven_by=CLAIMED)
            sizes = dict.fromkeys(await self._copies.place(copy, spec.name), backup.loaded_bytes)
            async with self.yielding(backup, name, sizes):
                found = await self._loads.restore_database(backup, copy, query, is_proof=True)
                await self._copies.stop(name)
                await self._loads.add_files(backup, backup.files, self._copies.volumes_of(name))
                return found + without, await self.start.run(started, spec, is_dump=True, lacks_files=bool(empty))
        if not backup.parts:
            return "checked at the target", Verdict(text=f"health not tested: {empty} does not fit on the node's disk")
        copies = [
            ExchangedVolume(volume=part.volume, kept=(name.lower(), *part.volume), node=self._server)
            for part in backup.parts
        ]
        sizes = {}
        for part in backup.parts:
            node = self._loads.find_node(backup, part)
            sizes[node] = sizes.get(node, 0) + part.read_bytes
        async with (
            self._exchanges.loading(backup.deployment, backup.service, copies, backup.id, is_temporary=True),
            self.yielding(backup, name, sizes),
        ):
            volumes = await self._loads.restore_volumes(backup, spec, name)
            verdict = await self.start.run(started, spec, is_dump=False, lacks_files=bool(empty))
            if not empty:
                await check_keys(self._tables, self._cache, self._nodes, name, spec, backup)
        return f"all files of {', '.join(volume.partition('/')[2] for volume in volumes)}{without}", verdict

    def yielding(self, backup: DataBackup, name: str, sizes: Mapping[NodeId, int]) -> AbstractAsyncContextManager[None]:
        """See `copy_room.yielding`, for the temporary deployment `name` with a copy of the backup's service."""
        memory_bytes = self._copies.estimate_memory(backup.deployment, backup.service)
        return yielding(self._nodes, "the restore", (name,), sizes, memory_bytes)

    async def _check_snapshots(self, repository: Repository, backup: DataBackup) -> None:
        """Read from the target what a restore takes from restic's cache: a new machine has no such cache."""
        snapshots = (part.snapshot for part in (*backup.parts, *backup.files))
        call = CheckSnapshots(repository=repository, snapshots=(backup.content, *filter(None, snapshots)))
        with contextlib.suppress(NotServedError):  # the node is older
            await self._nodes.ask(self._find_service_node(backup), call)

    async def restore_table(self, deployment: str, service: str, backup_id: str, table: str) -> TableRestored:
        """Restore one table of PostgreSQL into the database `NAME_restored` of the running server.

        `table`: `[DATABASE/][SCHEMA.]TABLE`. Raises InvalidError, NotFoundError, ConflictError, DataBackupError.
        """
        backup = self._find_backup(deployment, service, backup_id)
        parts = {part.name: part for part in backup.parts if part.tables and backup.method == "postgres"}
        database, name = choose_database(f"{deployment}/{service}", list(parts), table)
        _, repository = await self._backups.targets.open(backup.target, deployment)
        replica, _ = self._backups.find_replica(deployment, service)
        call = RestoreTable(place=ContainerRef.of(replica), repository=repository, part=parts[database], table=name)
        rows = await self._nodes.ask(replica.node, call)
        restored = TableRestored(backup=backup, database=database, table=name, rows=rows)
        return await with_columns(self._nodes, replica, restored)

    async def read_file(self, deployment: str, service: str, backup_id: str, path: str) -> AsyncGenerator[bytes, None]:
        """Yield a file of a backup, or a folder as a tar archive. Raises InvalidError, NotFoundError,
        DataBackupError."""
        backup = self._find_backup(deployment, service, backup_id)
        parts = backup.parts if backup.method in FILE_METHODS else backup.files
        if not parts:
            raise InvalidError(
                f"the backup of {deployment}/{service} has no files",
                why=f"it is a dump by {backup.method}",
                fix=f"zlayer restore {deployment}/{service} --beside",
            )
        inner = self._in_volume(deployment, service, path).strip("/")
        part = next((part for part in parts if f"{inner}/".startswith(_folder(part))), None)
        inner = inner[len(_folder(part)) :] if part is not None else inner
        part = part or parts[0]
        _, repository = await self._backups.targets.open(backup.target, deployment)
        call = ReadBackupFile(repository=repository, snapshot=part.snapshot, path=f"{part.file}/{inner}".rstrip("/"))
        async with contextlib.aclosing(self._nodes.stream(self._nodes.own, call)) as pieces:
            async for piece in pieces:
                yield piece

    def _in_volume(self, deployment: str, service: str, path: str) -> str:
        """Return a path in the container as VOLUME/PATH; any other path as it is."""
        with contextlib.suppress(NotFoundError):
            volumes = with_named_folders(self.find_service(deployment, service)).volumes
            for volume in sorted(volumes, key=lambda volume: len(volume.target), reverse=True):
                if volume.name and not volume.per_replica and f"{path}/".startswith(f"{volume.target}/"):
                    return volume.name + path.removeprefix(volume.target)
        return path

    async def watch(self) -> None:
        """One turn of the leader's loop: end interrupted restores and proofs, and remove former data."""
        await self._cache.reached(1)
        await self.remove_proofs()
        await self._exchanges.watch()

    async def turn(self) -> None:
        """Do the same without waiting for the next change."""
        await self.remove_proofs()
        await self._exchanges.turn()

    async def remove_proofs(self) -> None:
        """Remove the copies of interrupted proofs."""
        claims = self._exchanges.claims
        await claims.drop_abandoned()
        for (name,), deployed in self._cache.snapshot(self._tables.deployments).items():
            copy = deployed.value.spec
            if is_proof(copy) and not claims.is_held(name) and is_abandoned(copy, self._server, self._clock.now()):
                await self._copies.remove(copy.name)

    async def _restore_beside(self, deployment: str, service: str, backup_id: str) -> DataRestored:
        started_at, name = self._clock.now(), restored_name(deployment)
        backup = self._find_backup(deployment, service, backup_id)
        self._copies.check_unused(name)
        await check_orders(self._nodes, [self._find_service_node(backup)])
        spec = await self._loads.read_spec(backup)
        fitting = await self._loads.fit(backup, spec)
        fitting = fitting if fitting.parts else backup  # the node then reports how much room is missing
        volumes: tuple[str, ...] = ()
        used: tuple[str, ...] = ()
        found = ""
        if backup.method in FILE_METHODS:
            try:
                volumes = await self._loads.restore_volumes(fitting, spec, name)
            except ZlayerError:
                await self._copies.remove(name)  # a part of the volumes would be in the way of the next attempt
                raise
        else:
            copy = self._loads.define_copy(backup.deployment, spec, name)
            found = await self._loads.restore_database(fitting, copy)
            if parts := [part for part in fitting.files if not part.is_settings]:
                await self._copies.stop(name)
                await self._loads.add_files(backup, parts, self._copies.volumes_of(name))
                await self._copies.start(copy, spec.name)
            used = tuple(volume_name(key) for key in self._copies.volumes_of(name))
        return DataRestored(
            backup=backup,
            deployment=name,
            service=service,
            took_s=self._clock.now() - started_at,
            found=found,
            volumes=volumes,
            used_volumes=used,
            unchanged_folders=tuple(find_missing_folders(fitting, spec)) if fitting != backup else (),
        )

    async def load_dump(self, backup: DataBackup, copy: Deployment) -> None:
        """Deploy `copy`, and load the backup's dump into it. The caller removes it. Raises as `restore`."""
        await self._loads.restore_database(backup, copy)

    async def load_files(self, backup: DataBackup, part: DataPart, volume: VolumeKey, node: NodeId) -> None:
        """Restore a part with files into an empty volume that nothing uses. Raises as `restore`."""
        await self._nodes.ask(node, RestoreVolume(repository=await self._loads.open(backup), part=part, volume=volume))

    def _find_backup(self, deployment: str, service: str, backup_id: str, *, is_test: bool = False) -> DataBackup:
        backups = self._backups.list(deployment, service)
        holdings = self._backups.holdings(deployment, service).without_moments()
        chosen = (choose_recovery if is_test else choose_restore)(holdings)
        backup = next((one for one in backups if (one.id == backup_id if backup_id else one == chosen)), None)
        if not backups and is_waiting(self._cache, self._tables, deployment, service):  # it cannot be backed up either
            raise NotFoundError(
                f"{deployment}/{service} has no backup",
                fix=f"add the target with its backups, or start it without data: zlayer start {deployment}/{service}",
            )
        if backup is None:
            raise NotFoundError(
                f"{deployment}/{service} has no backup {backup_id}".rstrip(),
                fix=f"zlayer backup {'ls' if backup_id else 'create'} {deployment}/{service}",
            )
        return backup

    def _check_target(self, deployment: str, service: str, backup: DataBackup) -> None:
        """Raise NotFoundError if the backup's target was removed, and another target has a backup. That one may have
        other data, so the user chooses."""
        targets = [view.name for view in self._backups.targets.list()]
        other = choose_recovery(self._backups.holdings(deployment, service).without_moments().at_targets(targets))
        if backup.target not in ("", *targets) and isinstance(other, DataBackup):
            raise NotFoundError(
                f"backup {backup.id} is at the target {backup.target}, which was removed",
                fix=f"zlayer backup target add {backup.target} ADDRESS; or take the last backup at {other.target}: "
                f"zlayer restore {deployment}/{service} --at {other.id}",
            )

    def find_service(self, deployment: str, service: str) -> Service:
        """Return the service as it is deployed. Raises NotFoundError."""
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        spec = record.value.spec.services.get(service) if record is not None else None
        if spec is None:
            raise NotFoundError(
                f"{deployment}/{service} is not deployed",
                fix=f"deploy it first, or restore beside: zlayer restore {deployment}/{service} --beside",
            )
        return spec

    def _find_service_node(self, backup: DataBackup) -> NodeId:
        return self._loads.find_service_node(backup.deployment, backup.service)


def _folder(part: DataPart) -> str:
    """Return the start of a path in the part's volume, as users write it."""
    return f"{'/'.join(part.volume)}/"
