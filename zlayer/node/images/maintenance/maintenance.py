"""Maintenance of a node's images: removes unused ones, and repairs what has changed on the disk."""

import asyncio
import contextlib
import logging
import os
from collections.abc import Callable, Collection
from functools import partial
from pathlib import Path
from typing import Protocol

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import DigestMismatchError, ImageError
from zlayer.node.images.documents import Index, parse_config, parse_document
from zlayer.node.images.indexes import index_path
from zlayer.node.images.maintenance.garbage_collection import NOTHING, Collected, GarbageCollector
from zlayer.node.images.maintenance.retention_core import (
    Disk,
    ImageUse,
    Retention,
    Space,
    cache_limit,
    find_shortage,
    select_removals,
)
from zlayer.node.images.maintenance.verification import Fault, Verifier
from zlayer.node.images.shared_tasks import in_thread
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.layers import LayerStore, layer_ids
from zlayer.node.images.storage.leases import Holds
from zlayer.node.images.storage.references import ReferenceIndex, ReferenceRecord, parse_key
from zlayer.spec import Reference

log = logging.getLogger(__name__)


class ImageService(Protocol):
    """The methods of zlayer.node.images.Images that Maintenance calls."""

    on_change: Callable[[], None]

    async def open(self) -> None: ...

    async def collect_garbage(self, in_use: Collection[str]) -> Collected: ...

    async def pull_again(self, key: str, pinned: Reference) -> None: ...


class Pruned(msgspec.Struct, frozen=True, kw_only=True):
    """What a prune has removed and freed; with `dry_run`, what it would."""

    references: tuple[str, ...]
    collected: Collected
    was_space_short: bool = False


class Maintenance:
    """Prunes and verifies images. Both can run during pulls, because they leave alone what a pull holds."""

    def __init__(
        self,
        images: ImageService,
        content: ContentStore,
        layers: LayerStore,
        references: ReferenceIndex,
        collector: GarbageCollector,
        holds: Holds,
        clock: Clock,
        limits: ImageLimits,
    ) -> None:
        self._images = images
        self._content = content
        self._layers = layers
        self._references = references
        self._garbage_collector = collector
        self._holds = holds
        self._clock = clock
        self._limits = limits
        self._pruning = asyncio.Lock()
        self._verifier = Verifier(content, layers, references, limits)

    async def prune(
        self,
        use: ImageUse,
        *,
        keeps_cache: bool = False,
        need_bytes: int = 0,
        unused_for_s: float = 0.0,
        dry_run: bool = False,
    ) -> Pruned:
        """Remove the images that `retention_core` selects, then collect the garbage.

        `keeps_cache`: only trim the cache to its limit. `need_bytes`: space that other work is about to take.
        `unused_for_s`: keep images that were used more recently. `dry_run`: remove nothing.

        Raises ImageError as `Images.collect_garbage` does, OSError.
        """
        await self._images.open()
        async with self._pruning:  # a second caller must measure the disk after the first one's files are deleted
            garbage = NOTHING
            if not dry_run and await self.is_space_short(need_bytes):  # garbage may be enough to end the shortage
                garbage = await self._images.collect_garbage(use.digests)
            disk = await in_thread(partial(measure_disk, self._content.folder))
            shortage, cache = find_shortage(disk, self._limits, need_bytes), cache_limit(disk) if keeps_cache else None
            # a concurrent `ensure` holds its image before it checks whether the image is stored
            async with self._holds.lock:
                if self._holds.imports and not dry_run:  # during an import, garbage collection frees nothing
                    return Pruned(references=(), collected=garbage)
                held = self._holds.snapshot()
                keys = await in_thread(partial(self._select, use, held, shortage, cache, unused_for_s))
                if dry_run:
                    plan = partial(self._garbage_collector.plan, use.digests, held, frozenset(keys))
                    blobs, layers, freed_bytes = await in_thread(plan)
                    planned = Collected(blobs=len(blobs), layers=len(layers), freed_bytes=freed_bytes)
                    return Pruned(references=keys, collected=planned)
                for key in keys:
                    await in_thread(partial(self._references.remove, key))
            if keys:
                self._images.on_change()
            collected = garbage + await self._images.collect_garbage(use.digests)
            await in_thread(partial(self._note_deploys, use))
        return Pruned(references=keys, collected=collected, was_space_short=any(shortage))

    async def is_space_short(self, need_bytes: int = 0) -> bool:
        """Return whether the disk is nearly full, or lacks `need_bytes` above its reserve. Raises OSError."""
        await self._images.open()
        disk = await in_thread(partial(measure_disk, self._content.folder))
        return any(find_shortage(disk, self._limits, need_bytes))

    def find_users(self, record: ReferenceRecord, use: ImageUse) -> tuple[str, ...]:
        """Return the replicas that need a stored image, else one service that does; empty: none."""
        return Retention(use, self._clock.now(), self._limits).find_users(record)

    def _select(
        self, use: ImageUse, held: Collection[str], shortage: Space, cache: Space | None, unused_for_s: float
    ) -> tuple[str, ...]:
        now, records = self._clock.now(), self._references.list()
        retention = Retention(use, now, self._limits, held)
        kinds = [(record, retention.classify(record)) for record in records if now - record.used_at >= unused_for_s]
        if not any(kind == "cache" or (kind == "former" and any(shortage)) for _, kind in kinds):
            return ()
        return select_removals(kinds, self._garbage_collector.measure(records, use.digests, held), shortage, cache)

    def _note_deploys(self, use: ImageUse) -> None:
        """Record which uploads were deployed: they must not count as fresh again when their revisions have expired."""
        retention = Retention(use, self._clock.now(), self._limits)
        for record in self._references.list():
            if record.awaits_deploy and retention.find_users(record):
                with contextlib.suppress(OSError):  # the disk is full: the next prune tries again
                    self._references.amend(msgspec.structs.replace(record, awaits_deploy=False))

    async def verify(self, *, repair: bool = True) -> list[Fault]:
        """Read everything, and find what has changed on the disk. With `repair`, delete it, and get it again where
        possible.

        Returns the faults found; `repaired` marks those that are fixed. A container that runs on a corrupt layer keeps
        it until the container is replaced; the new layer is stored beside the old one. Raises ImageError, OSError.
        """
        await self._images.open()
        faults = await in_thread(self._verifier.blobs)
        corrupt = frozenset(fault.name for fault in faults)
        if repair:
            for digest in corrupt:  # corrupt blobs must not be used any more
                await in_thread(partial(self._content.delete, digest))
            corrupt = frozenset()
        faults += await in_thread(partial(self._verifier.references, corrupt))
        if repair and faults:
            for record in await in_thread(self._references.list):
                await self._restore(record)
            faults = [
                msgspec.structs.replace(fault, repaired=await in_thread(partial(self._is_whole, fault)))
                for fault in faults
            ]
        checked: set[Path] = set()
        for origin in await in_thread(partial(self._verifier.origins, corrupt)):
            needed = [origin.blob, *(name for layer_id in origin.places for name in layer_id)]
            await self._holds.take(needed)
            try:
                fault = await in_thread(partial(self._verifier.layer, origin, checked, repair=repair))
            finally:
                self._holds.release(needed)
            faults += [] if fault is None else [fault]
        for fault in faults:
            log.warning(
                "stored image data has changed", extra={"kind": fault.kind, "fault": fault.name, "why": fault.why}
            )
        return faults

    async def _restore(self, record: ReferenceRecord) -> None:
        """Get the missing parts of an image from its source. A failure is logged, and the fault remains."""
        if await in_thread(partial(self._has_all, record)):
            return
        parsed = parse_key(record.reference)[0]
        if not parsed.is_local:
            parsed = msgspec.structs.replace(parsed, tag=None, digest=record.resolved)
        try:
            await self._images.pull_again(record.reference, parsed)
        except (ImageError, OSError) as exc:
            log.warning("image cannot be repaired", extra={"reference": record.reference, "error": str(exc)})

    def _has_all(self, record: ReferenceRecord) -> bool:
        limit = self._limits.max_manifest_bytes
        if not self._content.has(record.resolved):
            return False
        try:
            if index_path(record.digest, record.resolved, partial(self._content.read, max_bytes=limit)) is None:
                return False
            body = self._content.read(record.digest, max_bytes=limit)
            manifest = None if body is None else parse_document(body, record.reference)
            if manifest is None or isinstance(manifest, Index):
                return False
            config = self._content.read(manifest.config.digest, max_bytes=limit)
        except DigestMismatchError:
            return False
        if config is None:
            return False
        _, diff_ids = parse_config(config, manifest, record.reference)
        pairs = zip(layer_ids(diff_ids), manifest.layers, strict=True)
        return all(self._layers.find(layer_id) and self._content.has(layer.digest) for layer_id, layer in pairs)

    def _is_whole(self, fault: Fault) -> bool:
        if fault.kind == "blob":
            return self._content.has(fault.name)
        return any(record.reference == fault.name and self._has_all(record) for record in self._references.list())


def measure_disk(folder: Path) -> Disk:
    """Return the size and free space of the folder's file system for users other than root, as df(1) counts them."""
    stats = os.statvfs(folder)
    total_bytes = (stats.f_blocks - stats.f_bfree + stats.f_bavail) * stats.f_frsize
    return Disk(Space(total_bytes, stats.f_files), Space(stats.f_bavail * stats.f_frsize, stats.f_favail))
