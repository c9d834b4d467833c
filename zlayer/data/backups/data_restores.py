"""Restores the data of services, beside the running service or in its place.

A restore in place first restores beside, and then exchanges the two volumes. So the service is stopped only for
seconds, and the former data is still there for `undo`.
"""

import asyncio
import contextlib
import logging
import secrets
from collections.abc import AsyncGenerator, Coroutine, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Any, TypeVar

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.data.backups.copies_core import restored_deployment, started_deployment
from zlayer.data.backups.copy_room import yielding
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import (
    BACKUP_CONTENT,
    definition_of,
    find_missing_volumes,
    id_at,
    is_abandoned,
    present_volumes,
    replaced_folders,
    restore_record,
    restored_name,
    restored_volumes,
)
from zlayer.data.backups.data_exchanges import DataExchanges
from zlayer.data.backups.proof_core import Verdict
from zlayer.data.backups.proof_start import ProofStart
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.databases.keys import check_keys
from zlayer.data.node_calls import check_orders, measure_volume, write_checkpoints
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import (
    BackupTargetError,
    ConflictError,
    DataBackupError,
    HostError,
    InvalidError,
    NotFoundError,
    NotServedError,
    StoreError,
    UnreachableError,
    ZlayerError,
)
from zlayer.link import Nodes
from zlayer.link.work import (
    AddFiles,
    CheckFolder,
    CheckSnapshots,
    ContainerRef,
    FindDatabases,
    IdentifyVolume,
    ReadBackup,
    ReadBackupFile,
    RestoreData,
    RestoreTable,
    RestoreVolume,
)
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import (
    FILE_METHODS,
    NOT_TESTED,
    WITHOUT_DATA,
    DataBackup,
    DataPart,
    DataRestored,
    ExchangedVolume,
    Proof,
    Repository,
    RestoreRecord,
    RestoreRequest,
    TableRestored,
    is_proof,
)
from zlayer.model.storage.host_folders import data_folders, with_named_folders
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord, volume_name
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
    ) -> None:
        """`server`: this server."""
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._nodes = nodes
        self._volumes = volumes
        self._server = server
        parts = (tables, cache, backups, clock, nodes, services, volumes)
        self._copies = RestoredCopies(*parts)
        self._exchanges = DataExchanges(*parts, self._copies, server)
        self._start = ProofStart(tables, cache, nodes, volumes, self._copies)
        self._proofs: set[str] = set()  # deployments in which this process tests backups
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
        self, deployment: str, service: str, backup_id: str = "", *, is_beside: bool, replica: int = 0
    ) -> DataRestored:
        """Restore a backup; empty `backup_id`: the newest one. Continues when the caller is cancelled.

        `replica`: replace only the volumes of this one; 0: those of all. Raises NotFoundError, ConflictError when data
        of an earlier restore is in the way, InvalidError, DataBackupError, UnreachableError.
        """
        if is_beside:
            return await self._complete(self._restore_beside(deployment, service, backup_id))
        return await self._complete(self._replace(deployment, service, backup_id, replica))

    async def undo(self, deployment: str, service: str, replica: int = 0, former: str = "") -> RestoreRecord:
        """Exchange the service's data and the data that the last restore replaced. Continues when the caller is
        cancelled. Raises as `DataExchanges.undo`."""
        return await self._complete(self._exchanges.undo(deployment, service, replica, former))

    async def _complete(self, work: Coroutine[Any, Any, Result]) -> Result:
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
        backup, now = self._find_backup(deployment, service, backup_id), self._clock.now()
        await check_orders(self._nodes, [self._find_service_node(backup)])
        present = self._backups.places.find_service(deployment, service)  # a restore would run this definition
        name = f"{deployment[:40]}-proof-{id_at(now)}"
        while name.lower() in self._proofs:  # of another service
            now += 1.0
            name = f"{deployment[:40]}-proof-{id_at(now)}"
        self._proofs.add(name.lower())
        try:
            _, repository = await self._backups.targets.open(backup.target, deployment)
            spec = present or await self._read_spec(repository, backup)
            found, verdict = await self._test(backup, spec, name, query)
            await self._check_snapshots(repository, backup)
            proof = Proof(at=now, found=f"{found}; {verdict.text}", is_healthy=verdict.is_healthy)
        except BackupTargetError:  # reveals nothing about the backup
            raise
        except ZlayerError as exc:
            log.error("backup not proven", extra={"service": f"{deployment}/{service}", "why": str(exc)})
            is_of_node = isinstance(exc, ConflictError | HostError | UnreachableError | StoreError)
            proof = Proof(at=now, problem=f"{NOT_TESTED}: {exc.summary}" if is_of_node else exc.summary)
        finally:
            await asyncio.shield(self._copies.remove(name))
            self._proofs.discard(name.lower())
        definition = definition_of(present) if present is not None else backup.definition
        return await self._backups.note_proof(backup, msgspec.structs.replace(proof, definition=definition))

    async def _test(self, backup: DataBackup, spec: Service, name: str, query: str) -> tuple[str, Verdict]:
        """Restore a backup into the deployment `name`, and start the service on it. Return what was restored, and how
        the start ended."""
        if missing := find_missing_volumes(backup, spec):
            raise DataBackupError(f"the backup has no files of {', '.join(missing)}")
        started = started_deployment(name, spec, proven_by=self._server, source=backup.deployment)
        if backup.method not in FILE_METHODS:
            copy = self._define_copy(backup, spec, name, proven_by=self._server)
            sizes = dict.fromkeys(await self._copies.place(copy, spec.name), backup.loaded_bytes)
            async with self._yielding(backup, name, sizes):
                found = await self._restore_database(backup, copy, query, is_proof=True)
                await self._add_files(backup, backup.files, copy)
                return found, await self._start.run(started, spec, is_dump=True)
        copies = [
            ExchangedVolume(volume=part.volume, kept=(name.lower(), *part.volume), node=self._server)
            for part in backup.parts
        ]
        sizes = {}
        for part in backup.parts:
            node = self._find_node((backup.deployment.lower(), *part.volume), backup)
            sizes[node] = sizes.get(node, 0) + part.read_bytes
        async with (
            self._exchanges.loading(backup.deployment, backup.service, copies, backup.id, is_temporary=True),
            self._yielding(backup, name, sizes),
        ):
            volumes = await self._restore_volumes(backup, spec, name)
            verdict = await self._start.run(started, spec, is_dump=False)
            await check_keys(self._tables, self._cache, self._nodes, name, spec, backup)
        return f"all files of {', '.join(volume.partition('/')[2] for volume in volumes)}", verdict

    def _yielding(
        self, backup: DataBackup, name: str, sizes: Mapping[NodeId, int]
    ) -> AbstractAsyncContextManager[None]:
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
        database, _, name = table.rpartition("/")
        parts = [part for part in backup.parts if part.tables and database in ("", part.name)]
        if backup.method != "postgres" or len(parts) != 1 or not name:
            names = ", ".join(part.name for part in parts)
            raise InvalidError(
                f"the table {table} cannot be restored alone",
                why=f"several databases have tables: {names}" if names else "this works only for PostgreSQL's tables",
                fix="write DATABASE/TABLE" if names else f"zlayer restore {deployment}/{service} --beside",
            )
        _, repository = await self._backups.targets.open(backup.target, deployment)
        replica, _ = self._backups.find_replica(deployment, service)
        call = RestoreTable(place=ContainerRef.of(replica), repository=repository, part=parts[0], table=name)
        rows = await self._nodes.ask(replica.node, call)
        return TableRestored(backup=backup, database=parts[0].name, table=name, rows=rows)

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
            volumes = with_named_folders(self._find_service(deployment, service)).volumes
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
        for (name,), deployed in self._cache.snapshot(self._tables.deployments).items():
            copy = deployed.value.spec
            if name not in self._proofs and is_proof(copy) and is_abandoned(copy, self._server, self._clock.now()):
                await self._copies.remove(copy.name)

    async def _restore_beside(self, deployment: str, service: str, backup_id: str) -> DataRestored:
        started_at, name = self._clock.now(), restored_name(deployment)
        backup = self._find_backup(deployment, service, backup_id)
        self._copies.check_unused(name)
        await check_orders(self._nodes, [self._find_service_node(backup)])
        _, repository = await self._backups.targets.open(backup.target, deployment)
        spec = await self._read_spec(repository, backup)
        volumes: tuple[str, ...] = ()
        used: tuple[str, ...] = ()
        found = ""
        if backup.method in FILE_METHODS:
            volumes = await self._restore_volumes(backup, spec, name)
        else:
            copy = self._define_copy(backup, spec, name)
            found = await self._restore_database(backup, copy)
            if parts := [part for part in backup.files if not part.is_settings]:
                await self._add_files(backup, parts, copy)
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
        )

    async def _replace(self, deployment: str, service: str, backup_id: str, replica: int) -> DataRestored:
        backup = self._find_backup(deployment, service, backup_id)
        # The present definition, not that of the backup: the running image has to read the new files
        spec = self._find_service(deployment, service)
        await self._bind_folders(backup, spec)
        present = present_volumes(deployment, spec, self._cache.snapshot(self._tables.volumes), replica)
        async with self._exchanges.reserved(deployment, service, present):
            return await self._replace_reserved(deployment, spec, backup, present)

    async def _replace_reserved(
        self, deployment: str, spec: Service, backup: DataBackup, present: Sequence[VolumeKey]
    ) -> DataRestored:
        started_at, service = self._clock.now(), spec.name
        copy = self._exchanges.name_copy(deployment, started_at)
        exchanges: Sequence[ExchangedVolume] = [
            ExchangedVolume(volume=key, kept=(copy.lower(), *end), node=self._volumes.node_of(key))
            for key, end in restored_volumes(backup, present, data_folders(spec)).items()
        ]
        spec = await self._with_sizes(spec, exchanges)
        found, is_dump = "", backup.method not in FILE_METHODS
        async with self._exchanges.loading(deployment, service, exchanges, backup.id):
            if is_dump:
                found = await self._restore_files_of_database(backup, spec, copy, exchanges)
            else:
                await self._restore_volumes(backup, spec, copy, exchanges)
            exchanges = await self._identify(exchanges, backup)
        if backup.method == "postgres":
            await write_checkpoints(self._nodes, self._volumes.user_statuses([exchanges[0].volume]))
        record = restore_record(exchanges, backup.id, started_at)
        # The dump of an earlier release has no files: those beside the database stay as they are
        keeps_files = backup.method if is_dump and not backup.files else None
        stopped_s = await self._exchanges.replace(
            deployment, service, record, keeps_settings=backup.method == "postgres", keeps_files=keeps_files
        )
        undo = f"to go back: zlayer restore {deployment}/{service} --undo"
        await check_keys(self._tables, self._cache, self._nodes, deployment, spec, backup, undo)
        exchanged = [one.volume for one in exchanges]
        return DataRestored(
            backup=backup,
            deployment=deployment,
            service=service,
            took_s=self._clock.now() - started_at,
            found=found,
            stopped_s=stopped_s,
            unchanged_volumes=tuple(volume_name(key) for key in present if key not in exchanged),
        )

    async def _bind_folders(self, backup: DataBackup, spec: Service) -> None:
        """Give the service's host folders records as volumes have. Raises InvalidError if one cannot be replaced."""
        for key in replaced_folders(backup, spec):
            node = self._find_node(key, backup)
            await self._nodes.ask(node, CheckFolder(volume=key))
            volumes = self._tables.volumes
            stored = self._cache.find(volumes, *key)
            if stored.value is None or stored.value.node is None:
                bound = volumes.op_put(key, VolumeRecord(node=node, at=self._clock.now()))
                await self._cache.write(self._tables, (volumes.compare(stored),), (bound,))

    async def _with_sizes(self, spec: Service, exchanges: Sequence[ExchangedVolume]) -> Service:
        """Return the definition with the present sizes of the volumes. The file may omit that of a volume with a disk
        image, but a kill cannot interrupt an exchange only if both volumes have such an image, or none."""
        sizes: dict[str | None, int] = {}
        for one in exchanges:
            use = await measure_volume(self._nodes, one.node, one.volume)
            sizes[one.volume[1]] = max(use.size_bytes or 0, sizes.get(one.volume[1], 0))
        volumes = tuple(
            msgspec.structs.replace(volume, size_bytes=sizes.get(volume.name) or volume.size_bytes)
            for volume in spec.volumes
        )
        return msgspec.structs.replace(spec, volumes=volumes)

    async def _restore_files_of_database(
        self, backup: DataBackup, spec: Service, copy: str, exchanges: Sequence[ExchangedVolume]
    ) -> str:
        """Load a dump into a new server, and stop that. Its volumes have the files then. Return what they contain."""
        for one in exchanges:
            async with self._volumes.lock(one.kept, "is being created", one.node):
                pass  # binds the copy to the node that has the present data
        defined = self._define_copy(backup, spec, copy, is_temporary=True)
        found = await self._restore_database(backup, defined)
        if backup.method == "postgres":
            await write_checkpoints(self._nodes, self._volumes.user_statuses([exchanges[0].kept]))
        await self._add_files(backup, backup.files, defined)
        return found

    async def _add_files(self, backup: DataBackup, parts: Sequence[DataPart], copy: Deployment) -> None:
        """Stop the server into which the dump was loaded, and add these files of the backup to its volumes."""
        await self._copies.stop(copy.name)
        _, repository = await self._backups.targets.open(backup.target, backup.deployment)
        for key in self._copies.volumes_of(copy.name):
            for part in (part for part in parts if part.name == key[1]):
                call = AddFiles(repository=repository, part=part, volume=key, method=backup.method)
                async with self._volumes.lock(key, "is being restored"):
                    await self._nodes.ask(self._volumes.node_of(key), call)

    async def _identify(self, exchanges: Sequence[ExchangedVolume], backup: DataBackup) -> Sequence[ExchangedVolume]:
        """Return the volumes to exchange, with the identity of their restored files. After a dump, these are the
        volumes with the database, and those whose files the backup has. Raises DataBackupError, NotServedError."""
        try:
            if backup.method not in FILE_METHODS:
                search = FindDatabases(volumes=tuple(one.kept for one in exchanges))
                databases = await self._nodes.ask(exchanges[0].node, search)
                if not databases:
                    raise DataBackupError(
                        "the new database server wrote to none of the service's named volumes",
                        fix=f"zlayer restore {backup.deployment}/{backup.service} --beside",
                    )
                names = {part.name for part in backup.files}
                exchanges = [one for one in exchanges if one.kept in databases or one.kept[1] in names]
            return [await self._identify_one(one) for one in exchanges]
        except NotServedError:  # the node is older
            if len(exchanges) > 1:
                raise
            return exchanges

    async def _identify_one(self, one: ExchangedVolume) -> ExchangedVolume:
        restored_id = await self._nodes.ask(one.node, IdentifyVolume(volume=one.kept))
        return msgspec.structs.replace(one, restored_id=restored_id)

    async def _restore_volumes(
        self, backup: DataBackup, spec: Service, name: str, only: Sequence[ExchangedVolume] | None = None
    ) -> tuple[str, ...]:
        """Restore files into new volumes of the deployment `name`, each on the node of the original, and return the
        volumes' names. `only`: the volumes to replace; None: all in the backup."""
        _, repository = await self._backups.targets.open(backup.target, backup.deployment)
        sizes = {volume.name: volume.size_bytes for volume in spec.volumes}
        restored: list[VolumeKey] = []
        for part in backup.parts:
            key = (name.lower(), *part.volume)
            nodes = {one.kept: one.node for one in only or ()}
            if only is None or key in nodes:
                node = nodes.get(key) or self._find_node((backup.deployment.lower(), *part.volume), backup)
                call = RestoreVolume(repository=repository, part=part, volume=key, size_bytes=sizes.get(part.name))
                async with self._volumes.lock(key, "is being restored", node):
                    await self._nodes.ask(node, call)
                restored.append(key)
        return tuple(volume_name(key) for key in restored)

    def _define_copy(
        self, backup: DataBackup, spec: Service, name: str, *, proven_by: str = "", is_temporary: bool = False
    ) -> Deployment:
        """Return the deployment `name`, into which the dump is loaded."""
        source, known = backup.deployment, self._cache.snapshot(self._tables.secrets).values()
        usable = {record.value.name for record in known if record.value.lets(source.lower())}
        password = secrets.token_urlsafe(18)
        return restored_deployment(
            name, spec, password, proven_by=proven_by, source=source, usable=usable, is_temporary=is_temporary
        )

    async def load_dump(self, backup: DataBackup, copy: Deployment) -> None:
        """Deploy `copy`, and load the backup's dump into it. The caller removes it. Raises as `restore`."""
        await self._restore_database(backup, copy)

    async def load_files(self, backup: DataBackup, part: DataPart, volume: VolumeKey, node: NodeId) -> None:
        """Restore a part with files into an empty volume that nothing uses. Raises as `restore`."""
        _, repository = await self._backups.targets.open(backup.target, backup.deployment)
        await self._nodes.ask(node, RestoreVolume(repository=repository, part=part, volume=volume))

    async def _restore_database(
        self, backup: DataBackup, copy: Deployment, query: str = "", *, is_proof: bool = False
    ) -> str:
        """Start a new server, load the dump, and return what it consists of."""
        _, repository = await self._backups.targets.open(backup.target, backup.deployment)
        replica = await self._copies.start(copy, backup.service)
        request = RestoreRequest(repository=repository, backup=backup, is_proof=is_proof, query=query)
        return await self._nodes.ask(replica.node, RestoreData(place=ContainerRef.of(replica), request=request))

    async def _read_spec(self, repository: Repository, backup: DataBackup) -> Service:
        """Return the service as it was defined at the time of the backup."""
        encoded = await self._nodes.ask(self._nodes.own, ReadBackup(repository=repository, snapshot=backup.content))
        return BACKUP_CONTENT.decode_file(encoded, f"backup {backup.content}").spec

    def _find_backup(self, deployment: str, service: str, backup_id: str) -> DataBackup:
        backups = self._backups.list(deployment, service)
        backup = next((backup for backup in backups if backup_id in ("", backup.id)), None)
        scale = self._cache.find(self._tables.scale, *service_key(deployment, service)).value
        if not backups and scale is not None and scale.reason == WITHOUT_DATA:  # it cannot be backed up either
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

    def _find_service(self, deployment: str, service: str) -> Service:
        """Return the service as it is deployed. Raises NotFoundError."""
        record = self._cache.snapshot(self._tables.deployments).get((deployment.lower(),))
        spec = record.value.spec.services.get(service) if record is not None else None
        if spec is None:
            raise NotFoundError(
                f"{deployment}/{service} is not deployed",
                fix=f"deploy it first, or restore beside: zlayer restore {deployment}/{service} --beside",
            )
        return spec

    def _find_node(self, volume: VolumeKey, backup: DataBackup) -> NodeId:
        """Return the volume's node, else the node with the service's data, else this server."""
        with contextlib.suppress(NotFoundError, ConflictError):
            return self._volumes.node_of(volume)
        return self._find_service_node(backup)

    def _find_service_node(self, backup: DataBackup) -> NodeId:
        with contextlib.suppress(NotFoundError, ConflictError):
            return self._backups.places.find(backup.deployment, backup.service)[0].node
        return self._server


def _folder(part: DataPart) -> str:
    """Return the start of a path in the part's volume, as users write it."""
    return f"{'/'.join(part.volume)}/"
