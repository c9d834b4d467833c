"""Compares the major version of a database's data with that of the image, before a revision is stored."""

import asyncio
import contextlib
import logging
from collections.abc import Collection, Sequence

import msgspec

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.databases.major_upgrades_core import (
    Server,
    VersionChange,
    find_change,
    find_server,
    may_change_version,
    refuse_unnamed,
)
from zlayer.data.databases.other_versions_core import (
    Series,
    find_image_series,
    find_series,
    find_series_change,
    has_moved_tag,
)
from zlayer.data.databases.running import find_running
from zlayer.data.databases.written import read_server
from zlayer.data.node_calls import NodeImages, measure_volume
from zlayer.errors import ConflictError, NotServedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import (
    CheckRoom,
    FindDataFolders,
)
from zlayer.model.databases.recognition import with_places_of
from zlayer.model.deployment import Deployment, Service
from zlayer.model.ids import NodeId
from zlayer.model.image import ImageConfig
from zlayer.model.storage.major_upgrades import UPGRADING, DataFolder, DataFolders
from zlayer.model.storage.volumes import VolumeKey
from zlayer.model.storage.written_data import Database, find_database, find_databases
from zlayer.store import Tables, WatchCache, find_written

log = logging.getLogger(__name__)

SEARCH_S = 10.0  # a node that does not answer must not hold up a deploy
IMAGE_S = 30.0


class MajorVersions:
    """Finds the services of a deployment whose image cannot read their data."""

    def __init__(
        self, tables: Tables, cache: WatchCache, backups: DataBackups, nodes: Nodes, images: NodeImages
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._nodes = nodes
        self._images = images

    async def find_changes(self, asked: Deployment, unbuilt: Collection[str] = ()) -> Sequence[VersionChange]:
        """Return the services whose data has another major version than the image in `asked`.

        `unbuilt`: services whose images do not exist yet. Raises ConflictError during an upgrade of the deployment, and
        for such data outside of named volumes.
        """
        for deployment, service in self._cache.snapshot(self._tables.data_upgrades):
            if deployment == asked.key:
                raise ConflictError(f"{asked.name}/{service} {UPGRADING}", fix="wait until this has finished")
        record = self._cache.find(self._tables.deployments, asked.key).value
        current = with_places_of(record.spec, asked).services if record is not None and not record.deleting else {}
        others = {one.service.name: one for one in find_databases(asked).values() if one.engine != "postgres"}
        changes = await asyncio.gather(
            *(
                self._find_other_change(asked.name, current.get(name), others[name])
                if name in others
                else self._find_change(asked.name, current.get(name), service)
                for name, service in sorted(asked.services.items())
                if name not in unbuilt and may_change_version(service, current.get(name))
            )
        )
        return [change for change in changes if change is not None]

    async def find_moved_tags(self, asked: Deployment) -> Sequence[VersionChange]:
        """Return the databases, except PostgreSQL, whose image has its deployed name, but now a newer series."""
        record = self._cache.find(self._tables.deployments, asked.key).value
        current = with_places_of(record.spec, asked).services if record is not None and not record.deleting else {}
        changes = [
            await self._find_other_change(asked.name, before, database, checks_room=False)
            for database in find_databases(asked).values()
            if database.engine != "postgres" and (before := current.get(database.service.name)) is not None
            if has_moved_tag(before, database.service)
        ]
        return [change for change in changes if change and change.before and not change.is_downgrade]

    async def _find_change(self, deployment: str, before: Service | None, after: Service) -> VersionChange | None:
        node, found = await self._search_volumes(deployment, after)
        if node is None:
            if before is not None:
                await self._check_unnamed(deployment, before, after)
            return None
        new = await self._find_server(node, after)
        if new is None:
            return None
        old = await self._find_server(node, before) if before is not None else None
        change = find_change(deployment, old, new, found.folders)
        if change is None:
            return None
        use = await measure_volume(self._nodes, node, change.data.volume)
        return msgspec.structs.replace(change, used_bytes=use.used_bytes or 0, free_bytes=found.free_bytes)

    async def _find_other_change(
        self, deployment: str, before: Service | None, after: Database, *, checks_room: bool = True
    ) -> VersionChange | None:
        key = (deployment.lower(), after.volume)
        volume = self._cache.find(self._tables.volumes, *key).value
        if volume is None or volume.node is None or (volume.node,) not in self._cache.snapshot(self._tables.stats):
            return None
        deployed = find_database(before) if before is not None else None
        deployed = deployed if deployed is not None and deployed.volume == after.volume else None
        data = await self._find_written_series(key, volume.node, deployed)
        image = await self._find_series(volume.node, after.service) if data is not None else None
        change = find_series_change(deployment, deployed, after, data, image) if data and image else None
        if change is None:
            return None
        use = await measure_volume(self._nodes, volume.node, key)
        if checks_room and not change.is_downgrade:
            room = CheckRoom(work=f"the upgrade of {change.name}", disk_bytes=use.used_bytes or 0)
            with contextlib.suppress(NotServedError):  # the node is older; a full disk then ends the copy
                await self._nodes.ask(volume.node, room)
        return None if use.is_empty else msgspec.structs.replace(change, used_bytes=use.used_bytes or 0)

    async def _find_written_series(self, key: VolumeKey, node: NodeId, deployed: Database | None) -> Series | None:
        """Return the series that wrote the data: by the running server, else the record, else the deployed image."""
        written = find_written(self._tables, self._cache, key)
        if deployed is not None:
            running = find_running(self._tables, self._cache, key[0], deployed.service, is_current=False)
            for replica in [one for one in running if one.is_ready][:1]:
                with contextlib.suppress(ZlayerError, TimeoutError):
                    written = await read_server(self._nodes, replica, deployed.engine)
        series = find_series(written.product, written.version) if written is not None else None
        return series or (await self._find_series(node, deployed.service) if deployed is not None else None)

    async def _find_series(self, node: NodeId, spec: Service) -> Series | None:
        config = await self._read_config(node, spec)
        return find_image_series(spec, config) if config is not None else None

    async def _search_volumes(self, deployment: str, spec: Service) -> tuple[NodeId | None, DataFolders]:
        """Return the data folders in the service's writable volumes, and a node that has some; None: none has."""
        names = {volume.name for volume in spec.volumes if volume.name is not None and not volume.read_only}
        reporting, keys = self._cache.snapshot(self._tables.stats), dict[NodeId, list[VolumeKey]]()
        for key, record in self._cache.snapshot(self._tables.volumes).items() if names else ():
            node = record.value.node
            if key[0] == deployment.lower() and key[1] in names and node is not None and (node,) in reporting:
                keys.setdefault(node, []).append(key)
        home, free_bytes, folders = None, 0, list[DataFolder]()
        for node, volumes in keys.items():
            with contextlib.suppress(ZlayerError, TimeoutError):  # the node is older, or was just lost
                async with asyncio.timeout(SEARCH_S):
                    found = await self._nodes.ask(node, FindDataFolders(volumes=tuple(volumes)))
                if found.folders:
                    home, free_bytes = node, found.free_bytes
                    folders += found.folders
        return home, DataFolders(tuple(folders), free_bytes)

    async def _find_server(self, node: NodeId, spec: Service) -> Server | None:
        config = await self._read_config(node, spec)
        return find_server(spec, config) if config is not None else None

    async def _read_config(self, node: NodeId, spec: Service) -> ImageConfig | None:
        """Return None if the image cannot be read: the rollout then fails at the pull, before anything stops."""
        try:
            async with asyncio.timeout(IMAGE_S):
                return await self._images.read_config(node, spec.image)
        except (ZlayerError, TimeoutError) as exc:
            log.warning("version of an image not read", extra={"image": spec.image.name, "why": str(exc)})
            return None

    async def _check_unnamed(self, deployment: str, before: Service, after: Service) -> None:
        """Raise ConflictError if the running server has its data in no named volume, and would get an image of another
        version on the same mounts."""
        if not any(name.startswith("POSTGRES_") for name in before.env):
            return
        if not self._backups.is_running(deployment, before.name):
            return
        replica, _ = self._backups.find_replica(deployment, before.name)
        if not (replica.keeps_data or before.writes_to_host):
            return
        old, new = await self._find_server(replica.node, before), await self._find_server(replica.node, after)
        if old is None or new is None or old.major == new.major:
            return
        hosts = {volume.host for volume in after.volumes if volume.host is not None}
        if new.mount is not None and new.mount.host not in hosts.intersection((old.mount.host,) if old.mount else ()):
            return  # the user gives it a new place
        if old.mount is None or old.mount.host in hosts:
            raise refuse_unnamed(deployment, old.major, old, new)
