"""Loads backups into new volumes and servers, beside the service. Restores, proofs and seeds share these steps."""

import contextlib
import secrets
from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.data.backups.copies_core import restored_deployment
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import BACKUP_CONTENT, folder_parts, without_parts
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError, NotServedError
from zlayer.link import Nodes
from zlayer.link.work import (
    AddFiles,
    CheckRoom,
    ContainerRef,
    CopyFiles,
    ReadBackup,
    RestoreData,
    RestoreOtherData,
    RestoreVolume,
)
from zlayer.model.deployment import BackupMethod, Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import (
    FILE_METHODS,
    DataBackup,
    DataPart,
    ExchangedVolume,
    Repository,
    RestoreRequest,
    SourceLogin,
)
from zlayer.model.storage.operations_core import RESTORING
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.store import Tables, WatchCache


class BackupLoads:
    """Reads backups into temporary deployments. Methods raise DataBackupError, ConflictError and UnreachableError."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        backups: DataBackups,
        nodes: Nodes,
        volumes: Volumes,
        copies: RestoredCopies,
        server: NodeId,
    ) -> None:
        """`server`: this server."""
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._nodes = nodes
        self._volumes = volumes
        self._copies = copies
        self._server = server

    async def open(self, backup: DataBackup) -> Repository:
        """Return the repository that has the backup."""
        return (await self._backups.targets.open(backup.target, backup.deployment))[1]

    async def read_spec(self, backup: DataBackup) -> Service:
        """Return the service as it was defined at the time of the backup."""
        call = ReadBackup(repository=await self.open(backup), snapshot=backup.content)
        encoded = await self._nodes.ask(self._nodes.own, call)
        return BACKUP_CONTENT.decode_file(encoded, f"backup {backup.content}").spec

    async def fit(self, backup: DataBackup, spec: Service) -> DataBackup:
        """Return the backup without its host folders if the disk of the volumes has no room for them: they may be on a
        larger one."""
        if folders := folder_parts(backup, spec):
            size_bytes = backup.read_bytes if backup.method in FILE_METHODS else backup.loaded_bytes
            node = self.find_service_node(backup.deployment, backup.service)
            try:
                with contextlib.suppress(NotServedError):  # the node is older
                    await self._nodes.ask(node, CheckRoom(work="the restore", disk_bytes=size_bytes))
            except ConflictError:
                return without_parts(backup, folders)
        return backup

    async def restore_volumes(
        self, backup: DataBackup, spec: Service, name: str, only: Mapping[VolumeKey, NodeId] | None = None
    ) -> tuple[str, ...]:
        """Restore files into new volumes of the deployment `name`, and return the volumes' names. `only`: the volumes
        to create, with their nodes; None: all in the backup, each on the node of the original."""
        repository = await self.open(backup)
        sizes = {volume.name: volume.size_bytes for volume in spec.volumes}
        restored: list[VolumeKey] = []
        for part in backup.parts:
            key = (name.lower(), *part.volume)
            if only is None or key in only:
                node = only[key] if only else self.find_node(backup, part)
                call = RestoreVolume(repository=repository, part=part, volume=key, size_bytes=sizes.get(part.name))
                async with self._volumes.lock(key, RESTORING, node):
                    await self._nodes.ask(node, call)
                restored.append(key)
        return tuple(volume_name(key) for key in restored)

    def define_copy(
        self, source: str, spec: Service, name: str, *, proven_by: str = "", is_temporary: bool = False
    ) -> Deployment:
        """Return the deployment `name`, into which a dump is loaded for the deployment `source`. It runs where the
        present service may: the nodes that an earlier `spec` names may be gone."""
        if (present := self._backups.places.find_service(source, spec.name)) is not None:
            spec = msgspec.structs.replace(spec, placement=present.placement)
        known = self._cache.snapshot(self._tables.secrets).values()
        usable = {record.value.name for record in known if record.value.lets(source.lower())}
        password = secrets.token_urlsafe(18)
        return restored_deployment(
            name, spec, password, proven_by=proven_by, source=source, usable=usable, is_temporary=is_temporary
        )

    async def restore_database(
        self,
        backup: DataBackup,
        copy: Deployment,
        query: str = "",
        *,
        is_proof: bool = False,
        source: SourceLogin | None = None,
    ) -> str:
        """Start a new server, load the dump, and return what it consists of. `source`: the dump is of another service,
        which had this login."""
        repository = await self.open(backup)
        replica = await self._copies.start(copy, next(iter(copy.services)))
        request = RestoreRequest(repository=repository, backup=backup, is_proof=is_proof, query=query)
        place = ContainerRef.of(replica)
        if source is not None:
            return await self._nodes.ask(replica.node, RestoreOtherData(place=place, request=request, source=source))
        return await self._nodes.ask(replica.node, RestoreData(place=place, request=request))

    async def add_files(self, backup: DataBackup, parts: Collection[DataPart], keys: Sequence[VolumeKey]) -> None:
        """Add these files of the backup to volumes into which its dump was loaded, and which nothing uses now."""
        for key in keys:
            for part in (part for part in parts if part.name == key[1]):
                call = AddFiles(repository=await self.open(backup), part=part, volume=key, method=backup.method)
                async with self._volumes.lock(key, RESTORING):
                    await self._nodes.ask(self._volumes.node_of(key), call)

    async def copy_present_files(self, one: ExchangedVolume, method: BackupMethod) -> None:
        """Add all present files that a dump by this method does not replace to the volume into which it was loaded."""
        await self._nodes.ask(one.node, CopyFiles(source=one.volume, volume=one.kept, method=method))

    def find_node(self, backup: DataBackup, part: DataPart) -> NodeId:
        """Return the node of the part's volume, else that of its replica."""
        with contextlib.suppress(NotFoundError, ConflictError):
            return self._volumes.node_of((backup.deployment.lower(), *part.volume))
        return self.find_service_node(backup.deployment, backup.service, part.replica)

    def find_service_node(self, deployment: str, service: str, replica: int | None = None) -> NodeId:
        """Return the node with the service's data, else one that may run the service, if possible this server."""
        with contextlib.suppress(NotFoundError, ConflictError):
            places = self._backups.places.find(deployment, service)
            return next((place for place in places if place.replica == replica), places[0]).node
        return self._backups.places.choose_node(deployment, service, self._server)
