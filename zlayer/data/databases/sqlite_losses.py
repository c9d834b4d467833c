"""Finds the SQLite databases that an app would lose sight of when it gains or loses a volume."""

import asyncio
import contextlib
from collections.abc import Sequence
from pathlib import PurePosixPath

from zlayer.data.node_calls import measure_volume
from zlayer.errors import ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import FindSqlite
from zlayer.model.deployment import Deployment, Service, Volume
from zlayer.model.ids import NodeId
from zlayer.model.plan import Loss
from zlayer.model.storage.own_files import POSTGRES_LOCK, added_volumes
from zlayer.model.storage.volumes import VolumeKey
from zlayer.store import Tables, WatchCache, replica_views, service_key

ASK_S = 10.0  # a lost node must not hold up a deploy


class SqliteLosses:
    """Compares two specs of a deployment. Asks a node only about a volume that one of them lacks."""

    def __init__(self, tables: Tables, cache: WatchCache, nodes: Nodes) -> None:
        self._tables = tables
        self._cache = cache
        self._nodes = nodes

    async def find(self, before: Deployment, after: Deployment, *, is_undo: bool) -> Sequence[Loss]:
        """Return the losses. A user who removes a volume from the file knows that; one who types an undo may not."""
        losses: list[Loss] = []
        used = {volume.name for service in after.services.values() for volume in service.volumes}
        for name in sorted(before.services.keys() & after.services.keys()):
            old, new = before.services[name], after.services[name]
            for volume in added_volumes(old, new):
                losses += await self._find_hidden(after, old, volume)
            for volume in added_volumes(new, old) if is_undo else ():
                losses += await self._find_left(after, old, volume) if volume.name not in used else ()
        return losses

    async def may_have_database(self, spec: Deployment, service: Service) -> bool:
        """Return whether the service can write to SQLite in a volume. A host folder, and a volume whose node does not
        answer, count as having it."""
        for volume in service.volumes:
            if volume.read_only or volume.tmpfs:
                continue
            if volume.host:
                return True
            for key, node in self._find_places(spec, volume):
                try:
                    async with asyncio.timeout(ASK_S):
                        if await self._nodes.ask(node, FindSqlite(volume=key)):
                            return True
                except (ZlayerError, TimeoutError):
                    return True
        return False

    async def _find_hidden(self, spec: Deployment, service: Service, volume: Volume) -> Sequence[Loss]:
        """Only an empty volume starts with the container's files."""
        views = replica_views(self._cache, self._tables).get(service_key(spec.name, service.name), ())
        statuses = (view.status for view in views if view.status and view.allocation.desired != "stopped")
        paths = (path for status in statuses for path in status.unmounted_databases)
        hidden = next((path for path in paths if PurePosixPath(path).is_relative_to(volume.target)), "")
        for key, node in self._find_places(spec, volume) if hidden else ():
            with contextlib.suppress(ZlayerError, TimeoutError):
                async with asyncio.timeout(ASK_S):
                    if (await measure_volume(self._nodes, node, key)).is_empty:
                        continue
            name = f"{spec.name}/{service.name}"
            lost = "PostgreSQL data" if hidden.endswith(POSTGRES_LOCK) else f"SQLite database {hidden}"
            what = f"{name} would lose its {lost}: the volume {volume.name} has earlier data"
            fix = f"to keep that database, give the volume a new name; to save it: zlayer cp {name}:{volume.target} ."
            return [Loss(kind="volume", name=volume.name or "", what=what, fix=fix, confirmed_by="accepts_losses")]
        return []

    async def _find_left(self, spec: Deployment, service: Service, volume: Volume) -> Sequence[Loss]:
        for key, node in self._find_places(spec, volume):
            with contextlib.suppress(ZlayerError, TimeoutError):
                async with asyncio.timeout(ASK_S):
                    found = await self._nodes.ask(node, FindSqlite(volume=key))
                if found:
                    what = f"{spec.name}/{service.name} would start empty, without the database in the volume {key[1]}"
                    fix = "that revision has no such volume; to keep the data, deploy its file with the volume"
                    return [Loss(kind="volume", name=key[1], what=what, fix=fix, confirmed_by="accepts_losses")]
        return []

    def _find_places(self, spec: Deployment, volume: Volume) -> Sequence[tuple[VolumeKey, NodeId]]:
        records = self._cache.snapshot(self._tables.volumes).items()
        return [(key, one.value.node) for key, one in records if key[:2] == (spec.key, volume.name) and one.value.node]
