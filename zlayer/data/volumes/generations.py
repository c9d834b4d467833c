"""Reads the generation of a service's data, and starts a new one when a replica has found its volume empty."""

import contextlib
from collections.abc import Mapping, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.errors import NotServedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import FindEmptyStart
from zlayer.model.storage.data import FILE_METHODS
from zlayer.model.storage.generations import Generation
from zlayer.model.storage.host_folders import data_volume_names
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord
from zlayer.model.storage.written_data import find_database
from zlayer.store import Record, Tables, WatchCache, replica_views, service_key

PAUSE_S = 0.5  # statuses of large clusters change often


class Generations:
    """The generations of all services. Methods may raise StoreError."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._followed: dict[tuple[str, ...], object] = {}  # by service: its containers when its nodes were asked

    def of_service(self, deployment: str, service: str) -> Generation:
        """Return the newest generation among a service's volumes."""
        generations = [stored.value.generation for stored in self.list_volumes(deployment, service)] or [Generation()]
        newest = max(generations, key=lambda one: one.id)
        return msgspec.structs.replace(newest, origin=max(one.origin for one in generations))

    def list_volumes(self, deployment: str, service: str) -> Sequence[Record[VolumeRecord]]:
        """Return the named volumes that a service writes to; of a database, the one with its storage."""
        deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
        if deployed is None or (spec := deployed.spec.services.get(service)) is None:
            return ()
        database = find_database(spec)
        names = {database.volume} if database is not None and database.volume else data_volume_names(spec)
        by_name = self._cache.memoize("volumes by name", (self._tables.volumes,), self._index_volumes)
        return [stored for name in sorted(names) for stored in by_name.get((deployed.spec.key, name), ())]

    def _index_volumes(self, _: object) -> Mapping[tuple[str, ...], Sequence[Record[VolumeRecord]]]:
        by_name: dict[tuple[str, ...], list[Record[VolumeRecord]]] = {}
        for key, stored in self._cache.snapshot(self._tables.volumes).items():
            by_name.setdefault(key[:2], []).append(stored)
        return by_name

    async def watch(self) -> None:
        """The leader's loop: follow the services with scheduled backups."""
        await self._cache.reached(1)
        plans = self._tables.data_plans
        planned, changed = self._cache.changed(plans), self._cache.changed(plans, self._tables.status)
        while True:
            for key in (keys := list(self._cache.snapshot(plans))):
                with contextlib.suppress(ZlayerError):  # the next backup asks again
                    await self.follow(key[0], key[1])
            await self._clock.sleep(PAUSE_S)
            await (changed if keys else planned).wait()

    async def follow(self, deployment: str, service: str, *, asks_again: bool = False) -> bool:
        """Ask a service's nodes for empty starts, if its containers have changed. Return whether the generation is that
        of the data now: during an operation on a volume, it is not. Raises UnreachableError, HostError."""
        key, volumes = service_key(deployment, service), self.list_volumes(deployment, service)
        statuses = (view.status for view in replica_views(self._cache, self._tables).get(key, ()))
        containers = {(one.id, one.attempt, one.health) for one in statuses if one and one.phase == "running"}
        if any(stored.value.is_busy(self._clock.now()) for stored in volumes):
            return False
        if asks_again or self._followed.get(key, set()) != containers:
            if not all([await self._follow_volume(key, stored) for stored in volumes]):
                return False
            self._followed[key] = containers
        return True

    async def _follow_volume(self, service: tuple[str, ...], stored: Record[VolumeRecord]) -> bool:
        record, volumes = stored.value, self._tables.volumes
        if record.node is None or (record.node,) not in self._cache.snapshot(self._tables.stats):
            return True  # no backup reads it
        known = record.generation.empty_start
        try:
            start = await self._nodes.ask(record.node, FindEmptyStart(volume=stored.key, known=known))
        except NotServedError:  # the node is older. A new or released volume is almost always empty
            start = f"assumed-{record.generation.id}" if record.generation.reason == "bound" else ""
        if start in ("", known):
            return True
        generation = record.generation
        if not self._was_empty(service, stored.key):
            generation = generation.next("empty", self._clock.now())
        generation = msgspec.structs.replace(generation, empty_start=start)
        write = volumes.op_put(stored.key, msgspec.structs.replace(record, generation=generation))
        await self._cache.write(self._tables, (volumes.compare(stored),), (write,))
        present = self._cache.snapshot(volumes).get(stored.key)
        # The second question tells the node that this start is recorded
        return (
            present is not None
            and present.value.generation.empty_start == start
            and await self._follow_volume(service, present)
        )

    def _was_empty(self, service: tuple[str, ...], volume: VolumeKey) -> bool:
        """Return whether the last backup shows that no data is missing: the volume was empty then, or was added to
        others since."""
        backups = (
            one.value for key, one in self._cache.snapshot(self._tables.data_backups).items() if key[:2] == service
        )
        last = max(backups, key=lambda one: one.made_at, default=None)
        sizes = {part.volume: part.read_bytes for part in last.parts} if last and last.method in FILE_METHODS else {}
        return not sizes.get(volume[1:]) and any(one.key[1:] in sizes for one in self.list_volumes(*service))
