"""Deployments and volumes into which backups are restored, and the waiting for their replicas."""

import asyncio
import contextlib
import logging
from collections.abc import Callable, Collection, Sequence

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.proof_core import estimate_memory
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError, TimedOutError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import (
    RemoveVolume,
)
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.store import Tables, WatchCache, replica_views, service_key

log = logging.getLogger(__name__)

PLACE_S = 15.0  # a reason against all nodes that lasts so long is final
WAIT_S = 600.0  # time for a service to be placed, to pull its image and to start


class RestoredCopies:
    """Starts and removes copies of services."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        backups: DataBackups,
        clock: Clock,
        nodes: Nodes,
        services: Admission,
        volumes: Volumes,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._nodes = nodes
        self._services = services
        self._volumes = volumes

    async def start(self, copy: Deployment, service: str) -> AllocationStatus:
        """Deploy a copy, and return the status of its replica once it runs. Raises TimedOutError, and ConflictError
        when no node can run it."""
        await self.place(copy, service)
        return await self.wait_for_replica(copy.name, service)

    async def place(self, copy: Deployment, service: str) -> Collection[NodeId]:
        """Deploy a copy, and return the node of its replica once it has one. Raises as `start`."""
        await self._services.admit(copy)
        key = service_key(copy.name, service)

        def find_obstacle() -> str:
            views = replica_views(self._cache, self._tables).get(key, ())
            return next((view.allocation.unplaced for view in views if view.allocation.node is None), "")

        def is_decided() -> bool:
            views = replica_views(self._cache, self._tables).get(key, ())
            return any(view.allocation.node is not None or view.allocation.unplaced for view in views)

        await self.wait(is_decided, "/".join(key))
        try:
            async with asyncio.timeout(PLACE_S):
                await self.wait(lambda: not find_obstacle(), "/".join(key))
        except TimeoutError:
            raise ConflictError("no node can run the restored copy", why=find_obstacle()) from None
        return {
            view.allocation.node
            for view in replica_views(self._cache, self._tables).get(key, ())
            if view.allocation.node
        }

    def estimate_memory(self, deployment: str, service: str) -> int:
        """Return the memory that a temporary copy of the service needs, by what its largest replica uses."""
        views = replica_views(self._cache, self._tables).get(service_key(deployment, service), ())
        ids, reports = {view.allocation.id for view in views}, self._cache.snapshot(self._tables.stats).values()
        used = (one.memory_bytes for report in reports for one in report.value.usage if one.id in ids)
        return estimate_memory(max(used, default=0))

    async def stop(self, name: str) -> None:
        """Delete a deployment, and wait until its replicas have stopped. Its volumes stay. Raises TimedOutError."""
        await self._services.delete(name)
        await self.wait(lambda: (name.lower(),) not in self._cache.snapshot(self._tables.deployments), name)

    async def remove(self, name: str, event: str = "") -> bool:
        """Remove a deployment with restored data, and its volumes. Problems are only logged; then return False.
        `event`: for `zlayer events`."""
        try:
            with contextlib.suppress(NotFoundError):
                await self.stop(name)
            await self.remove_volumes(self.volumes_of(name), event)
        except ZlayerError as exc:
            log.warning("restored copy not removed", extra={"deployment": name, "why": str(exc)})
            return False
        return True

    async def remove_volumes(self, keys: Collection[VolumeKey], event: str = "") -> None:
        """Remove volumes of a copy that does not run. Raises ConflictError, UnreachableError."""
        for key in keys:
            async with self._volumes.lock(key, "is being removed") as lock:
                node = self._volumes.node_of(key)
                if (node,) in self._cache.snapshot(self._tables.nodes):  # the data of a removed node is gone
                    await self._nodes.ask(node, RemoveVolume(volume=key))
                lock.is_removed, lock.event = True, event

    def volumes_of(self, deployment: str) -> Sequence[VolumeKey]:
        """Return all volumes of a deployment."""
        return sorted(key for key in self._cache.snapshot(self._tables.volumes) if key[0] == deployment.lower())

    async def wait_for_replica(self, deployment: str, service: str) -> AllocationStatus:
        """Return the status of the service's replica once it runs. Raises TimedOutError."""
        await self.wait(lambda: self._backups.is_running(deployment, service), f"{deployment}/{service}")
        return self._backups.find_replica(deployment, service)[0]

    async def wait(self, condition: Callable[[], bool], name: str) -> None:
        """Wait until the condition is true. Raises TimedOutError that names the deployment or service `name`."""
        tables = self._tables
        changed = self._cache.changed(tables.deployments, tables.allocations, tables.status)
        deadline = self._clock.now() + WAIT_S
        while not condition():
            left_s = deadline - self._clock.now()
            if left_s <= 0 or not await changed.wait(timeout_s=left_s):
                raise TimedOutError(f"{name} was not ready in {WAIT_S / 60:g} minutes", fix=f"zlayer why {name}")

    def check_unused(self, name: str) -> None:
        """Raise ConflictError when an earlier restore is still there."""
        if (name.lower(),) in self._cache.snapshot(self._tables.deployments):
            raise ConflictError(
                f"there is a deployment {name} already", why="an earlier restore made it", fix=f"zlayer down {name}"
            )
        volumes = [volume_name(key) for key in self.volumes_of(name)]
        if volumes:
            raise ConflictError(
                f"there is data of an earlier restore in {', '.join(volumes)}",
                fix=f"zlayer volume rm {' '.join(volumes)}",
            )
