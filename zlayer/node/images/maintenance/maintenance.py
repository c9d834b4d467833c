"""Maintenance of a node's images: removes unused ones, and repairs what has changed on the disk."""

import contextlib
import logging
from collections.abc import Collection, Mapping
from functools import partial
from pathlib import Path
from types import MappingProxyType
from typing import Protocol

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import DigestMismatchError, ImageError, ZlayerError
from zlayer.node.images.documents import Index, parse_config, parse_document
from zlayer.node.images.indexes import index_path
from zlayer.node.images.maintenance.garbage_collection import Collected, GarbageCollector
from zlayer.node.images.maintenance.verification import Fault, Verifier
from zlayer.node.images.shared_tasks import in_thread
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.layers import LayerStore, layer_ids
from zlayer.node.images.storage.leases import Holds
from zlayer.node.images.storage.references import ReferenceIndex, ReferenceRecord, parse_key, reference_key
from zlayer.spec import Reference
from zlayer.spec.reference import BUILT_REGISTRY

log = logging.getLogger(__name__)


class ImageService(Protocol):
    """The methods of zlayer.node.images.Images that Maintenance calls."""

    async def open(self) -> None: ...

    async def collect_garbage(self, in_use: Collection[str]) -> Collected: ...

    async def pull_again(self, key: str, pinned: Reference) -> None: ...


class Pruned(msgspec.Struct, frozen=True, kw_only=True):
    """What a prune has removed and freed; with `dry_run`, what it would."""

    references: tuple[str, ...]
    collected: Collected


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
        self._verifier = Verifier(content, layers, references, limits)

    async def prune(
        self,
        in_use: Collection[str],
        *,
        needed: Mapping[str, str] | None = MappingProxyType({}),
        unused_for_s: float = 0.0,
        max_references: int | None = None,
        keeps_uploads: bool = False,
        dry_run: bool = False,
        used_elsewhere: Collection[str] = (),
    ) -> Pruned:
        """Remove references that no container uses and that were not used for `unused_for_s`. Then collect the garbage.

        `needed`: images to keep in any case, as for `service_needing`; None: unknown, so all references stay.
        `max_references`: remove at most this many, those with the oldest use first. `keeps_uploads`: keep images that
        users uploaded here, unless their name means a newer image now; these are removed last. `used_elsewhere`:
        digests of uploaded images to keep, because other nodes use them. `dry_run`: remove nothing.

        Raises ImageError as `Images.collect_garbage` does.
        """
        await self._images.open()
        used, now = frozenset(in_use), self._clock.now()
        # a concurrent `ensure` holds its image before it checks whether the image is stored
        async with self._holds.lock:
            if self._holds.imports and not dry_run:  # during an import, garbage collection frees nothing
                return Pruned(references=(), collected=Collected(blobs=0, layers=0, freed_bytes=0))
            held = self._holds.snapshot()
            idle = [
                record
                for record in await in_thread(partial(self._list_unneeded, needed))
                if record.digest not in used | held
                and now - record.used_at >= unused_for_s
                and not (record.is_uploaded_here and not {record.digest, record.resolved}.isdisjoint(used_elsewhere))
                and not (record.is_uploaded_here and keeps_uploads and not record.has_lost_name)
            ]
            idle.sort(key=lambda record: (record.is_uploaded_here, record.used_at))
            keys = tuple(record.reference for record in idle[:max_references])
            if dry_run:
                plan = partial(self._garbage_collector.plan, used, held, frozenset(keys))
                blobs, layers, freed_bytes = await in_thread(plan)
                planned = Collected(blobs=len(blobs), layers=len(layers), freed_bytes=freed_bytes)
                return Pruned(references=keys, collected=planned)
            for key in keys:
                await in_thread(partial(self._references.remove, key))
        return Pruned(references=keys, collected=await self._images.collect_garbage(used))

    async def remove_replaced(
        self, reference: str, kept: Collection[str], needed: Mapping[str, str] = MappingProxyType({})
    ) -> None:
        """Remove the images that lost the name `reference` to a newer one, except for digests in `kept` and for
        `needed` images. A name that `zlayer ship` made replaces all earlier ones of its service.

        Images that were used recently are kept: a deploy that has just resolved the name may be about to need them.
        """
        await self._images.open()
        name, latest = parse_key(reference)[0], self._clock.now() - self._limits.upload_lease_s
        for record in await in_thread(partial(self._list_unneeded, needed)):
            former = reference_key(msgspec.structs.replace(name, digest=record.resolved))
            is_replaced = record.reference == former or _is_earlier_build(record, name)
            is_kept = not {record.digest, record.resolved}.isdisjoint(kept)
            if is_replaced and not is_kept and record.used_at <= latest:
                await in_thread(partial(self._references.remove, record.reference))

    def service_needing(self, record: ReferenceRecord, needed: Mapping[str, str]) -> str:
        """Return a service that needs the stored image; empty: none does. `needed`: services by the digest of their
        image, or by its name as in a deployment file."""
        return _find_service(record, _by_key(needed))

    def _list_unneeded(self, needed: Mapping[str, str] | None) -> list[ReferenceRecord]:
        if needed is None:
            return []
        services = _by_key(needed)
        return [record for record in self._references.list() if not _find_service(record, services)]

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


def _by_key(needed: Mapping[str, str]) -> dict[str, str]:
    """Return `needed`, with each name also in the normalized form of stored references."""
    services = dict(needed)
    for image, service in needed.items():
        if not image.startswith("sha256:"):
            with contextlib.suppress(ZlayerError):  # no image is stored under an invalid name
                services[parse_key(image)[1]] = service
    return services


def _find_service(record: ReferenceRecord, services: Mapping[str, str]) -> str:
    return services.get(record.resolved) or services.get(record.digest) or services.get(record.reference, "")


def _is_earlier_build(record: ReferenceRecord, name: Reference) -> bool:
    """Return whether `zlayer ship` built the image for the same service as `name`, under another tag."""
    if name.registry != BUILT_REGISTRY:
        return False
    other = parse_key(record.reference)[0]
    return (other.registry, other.repository) == (name.registry, name.repository) and other.tag != name.tag
