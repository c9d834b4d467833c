"""The volumes of seeds and of their fresh copies: which exist, which are current, and their removal.

Each of them has a `SeedMark` in its record before it has data, and only volumes with a mark are removed. An operation
claims them while it works, so the leader removes what a killed one has left.
"""

import asyncio
import contextlib
import logging
from collections import defaultdict
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from weakref import WeakValueDictionary

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission, Secrets
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import FUTURE_S
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.databases.seeds_core import find_recipes
from zlayer.data.node_calls import NodeImages
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import RemoveVolume
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.storage.roles import role_of
from zlayer.model.storage.volumes import SeedMark, VolumeKey, VolumeRecord
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

_REMOVING = "is being removed"


class SeedParts(msgspec.Struct, frozen=True, kw_only=True):
    """What seeds need of the rest of the server."""

    tables: Tables
    cache: WatchCache
    clock: Clock
    nodes: Nodes
    images: NodeImages
    admission: Admission
    secrets: Secrets
    volumes: Volumes
    backups: DataBackups
    restores: DataRestores


class SeedVolumes:
    """Creates, finds and removes the volumes with a mark."""

    def __init__(self, parts: SeedParts) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._claims = parts.restores.exchanges.claims
        self._turns: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)  # by production's key
        self._ending: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()  # by deployment

    @contextlib.asynccontextmanager
    async def claim(self, activity: str, *deployments: str) -> AsyncIterator[None]:
        """Claim all marked volumes of the deployments. The key is that of no volume, since a claim of a real one would
        keep its deployment from being deleted. Raises ConflictError."""
        await self._claims.drop_abandoned()
        async with self._claims.hold([(name, "*") for name in deployments], activity):
            yield

    @contextlib.asynccontextmanager
    async def reading(self, base: str, recipe: str) -> AsyncIterator[Mapping[VolumeKey, SeedMark]]:
        """Yield the volumes of the current seed, which stay until the context ends. Raises ConflictError."""
        async with self._turns[base]:
            seed = self.find_seed(recipe)
            async with self._claims.hold(list(seed), "is being copied"):
                yield seed

    async def create(self, keys: Sequence[VolumeKey], node: NodeId, mark: SeedMark) -> None:
        """Write the records of new volumes. Raises ConflictError if one exists."""
        volumes, record = self._tables.volumes, VolumeRecord(node=node, at=self._parts.clock.now(), seed=mark)
        found = [self._cache.find(volumes, *key) for key in keys]
        guards, puts = [volumes.compare(one) for one in found], [volumes.op_put(key, record) for key in keys]
        if any(one.value is not None for one in found) or not await self._cache.write(self._tables, guards, puts):
            raise ConflictError(f"{keys[0][0]} has volumes already", fix="try again")

    async def set_marks(self, marks: Mapping[VolumeKey, SeedMark | None]) -> None:
        """Replace the marks in one transaction. Raises ConflictError, also if a volume has none."""
        volumes, records = self._tables.volumes, self._cache.snapshot(self._tables.volumes)
        found = [records[key] for key in marks if key in records and records[key].value.seed is not None]
        guards = [volumes.compare(one) for one in found]
        puts = [volumes.op_put(one.key, msgspec.structs.replace(one.value, seed=marks[one.key])) for one in found]
        if len(found) != len(marks) or not await self._cache.write(self._tables, guards, puts):
            raise ConflictError(f"the volumes of {min(marks)[0]} were changed by others", fix="try again")

    async def discard(self, marks: Mapping[VolumeKey, SeedMark]) -> None:
        """Let no preview get these volumes any more. Raises ConflictError."""
        await self.set_marks({key: msgspec.structs.replace(mark, state="unfinished") for key, mark in marks.items()})

    def find_seed(self, recipe: str) -> Mapping[VolumeKey, SeedMark]:
        """Return the volumes of the newest complete seed whose node reports."""
        marks = {
            key: mark
            for key, mark in self._list_marks().items()
            if mark.state == "seed" and mark.recipe == recipe and self._is_reached(key)
        }
        latest = self._parts.clock.now() + FUTURE_S  # as with backups, a date in the future counts as the oldest
        ranks = [(mark.made_at <= latest, mark.made_at, key[0]) for key, mark in marks.items()]
        return {key: mark for key, mark in marks.items() if key[0] == max(ranks)[-1]}

    def is_needed(self, base: str, recipe: str) -> bool:
        """Return whether the present policy of production allows seeds of a recipe."""
        with contextlib.suppress(ConflictError):  # the policy has no source
            return any(one.id == recipe for one in find_recipes(base, self.list_specs()))
        return False

    def list_specs(self) -> Mapping[str, Deployment]:
        """Return the deployments by key, without deleted ones."""
        records = self._cache.snapshot(self._tables.deployments).values()
        return {record.value.spec.key: record.value.spec for record in records if not record.value.deleting}

    async def tidy_up(self, names: Iterable[str] | None = None) -> None:
        """Call `end` for these deployments; None: for all. Problems are only logged."""
        for name in sorted({key[0] for key in self._list_marks()} if names is None else names):
            try:
                await self.end(name)
            except ConflictError:  # an operation works on them
                continue
            except ZlayerError as exc:
                log.info("seed or copy not removed yet", extra={"deployment": name, "why": str(exc)})

    async def end(self, name: str) -> None:
        """Remove the marked volumes of a deployment, unless they are the current seed. A copy belongs to its preview
        once that exists. Raises ConflictError while an operation has them, UnreachableError, TimedOutError."""
        async with self._ending.setdefault(name, asyncio.Lock()):  # a deploy waits for the leader's removal
            await self._end(name)

    async def _end(self, name: str) -> None:
        marks = {key: mark for key, mark in self._list_marks().items() if key[0] == name}
        if not marks or any(self._is_current(key, mark) for key, mark in marks.items()):
            return
        async with self.claim(_REMOVING, name):
            if any(self._list_marks().get(key) != mark for key, mark in marks.items()):
                return
            record = self._cache.find(self._tables.deployments, name).value
            if record is not None and any(mark.state == "copy" for mark in marks.values()):
                await self.set_marks(dict.fromkeys(marks))
                return
            if (first := next(iter(marks.values()))).state == "seed":
                async with self._turns[first.base]:
                    await self.discard(marks)
            if record is not None and role_of(record.spec) == "temporary":
                with contextlib.suppress(NotFoundError):
                    await self._parts.admission.delete(name)
                    if all(map(self._is_reached, marks)):  # else the wait would hold up the other removals
                        await self._parts.restores.copies.stop(name)
            await self.remove(marks)

    async def remove(self, keys: Iterable[VolumeKey]) -> None:
        """Remove those of the volumes that have a mark. The caller has claimed their deployment. Raises as `end`."""
        volumes, nodes = self._parts.volumes, self._parts.nodes
        keys = sorted(self._list_marks().keys() & keys)
        async with self._claims.hold(keys, _REMOVING):
            await volumes.unlock_dead(keys, _REMOVING)  # of a killed process
            for key in keys:
                async with volumes.lock(key, _REMOVING, nodes.own) as lock:
                    if (lock.node,) in self._cache.snapshot(self._tables.nodes):  # the data of a removed node is gone
                        await nodes.ask(lock.node, RemoveVolume(volume=key))
                    await volumes.remove_formers(key)
                    lock.is_removed = True

    def _is_current(self, key: VolumeKey, mark: SeedMark) -> bool:
        """A seed whose node does not report stays until there is another one."""
        if mark.state != "seed" or not self.is_needed(mark.base, mark.recipe):
            return False
        seed = self.find_seed(mark.recipe)
        return key in seed or not seed

    def _is_reached(self, key: VolumeKey) -> bool:
        record = self._cache.find(self._tables.volumes, *key).value
        return record is not None and (record.node,) in self._cache.snapshot(self._tables.stats)

    def _list_marks(self) -> Mapping[VolumeKey, SeedMark]:
        records = {} if self._cache.is_stale else self._cache.snapshot(self._tables.volumes)
        return {key: record.value.seed for key, record in records.items() if record.value.seed is not None}
