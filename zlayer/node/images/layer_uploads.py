"""Uploads of layers by their diff ids: which ones the node has, the bases for the others, and their deltas.

Only uploaded images count: a registry's image may name a diff id that its blob does not have (docs/deltas.md).
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from zlayer.errors import ConflictError, DigestMismatchError, ImageError, InvalidError, NotFoundError, TooLargeError
from zlayer.model.image_api import LayerLookup, StoredBlob, StoredLayers
from zlayer.node.images.documents import Index, Manifest, parse_document
from zlayer.node.images.limited_uploads import LimitedUploads, UploadScope, is_mount
from zlayer.node.images.pull import Puller
from zlayer.node.images.shared_tasks import in_thread
from zlayer.node.images.storage.chunks import RebuiltBlob, drop_indexes, read_hashes
from zlayer.node.images.storage.content import hex_of
from zlayer.node.images.storage.layers import StoredLayer, layer_ids
from zlayer.node.images.storage.leases import UploadLeases
from zlayer.node.images.storage.reader import ImageReader
from zlayer.node.images.storage.references import ReferenceRecord, parse_key
from zlayer.spec import Reference

MAX_BASES = 48  # ZL_DELTA_BASES_MAX
MAX_CHUNKS = 1 << 20  # of all bases together; a sender needs about 130 bytes of memory for each
_CHUNK_BYTES = 16 << 10  # on average, in large files
_MISSING_BYTES_PER_CHUNK = 160  # so the hashes take at most 5 % of the size of the missing layers
_MIN_MISSING_BYTES = 64 << 10  # smaller layers take less time than the request for hashes
_MAX_RECENT = 4096
_TAR = "application/vnd.oci.image.layer.v1.tar"


class Sender(NamedTuple):
    """A client that uploads an image."""

    reference: Reference  # the image's name; its tag does not matter
    deployments: tuple[str, ...]  # the names that the client is limited to, in lower case; empty: no limit
    may_read_mounts: bool  # False for a client that may deploy only previews, which do not get all mounted files

    @property
    def scope(self) -> UploadScope:
        """The images that the client may read."""
        return UploadScope(self.deployments, self.may_read_mounts)


class _Image(NamedTuple):
    reference: Reference
    digest: str
    diff_ids: tuple[str, ...]
    manifest: Manifest


class LayerUploads:
    """The part of `Images` behind `/api/v1/layers`."""

    def __init__(
        self,
        puller: Puller,
        reader: ImageReader,
        leases: UploadLeases,
        limited: LimitedUploads,
        open_store: Callable[[], Awaitable[None]],
    ) -> None:
        self._puller = puller
        self._content = puller.content
        self._limits = puller.limits
        self._reader = reader
        self._leases = leases
        self._limited = limited
        self._open_store = open_store
        self._indexing = asyncio.Lock()  # limits the memory: an index is built there
        # Blobs that a client was told of, and that may be in no image: it continues an interrupted upload with them
        self._recent: dict[tuple[object, ...], StoredBlob] = {}

    async def look_up(self, sender: Sender, lookup: LayerLookup) -> StoredLayers:
        """Return what the node has of an image, and keep that for the upload. Raises ManifestInvalidError."""
        await self._open_store()
        images = await in_thread(partial(self._list_images, sender))
        known = {
            diff_id: StoredBlob(digest=blob.digest, size_bytes=blob.size, media_type=blob.media_type)
            for image in reversed(images)
            for diff_id, blob in zip(image.diff_ids, image.manifest.layers, strict=True)
        }
        diff_ids = [layer.diff_id for layer in lookup.layers]
        layers = {one: blob for one in diff_ids if (blob := known.get(one) or self._recent.get(_key(sender, one)))}
        own = [image for image in images if _distance(sender.reference, image.reference) == 0]
        equal = [image for image in own if image.manifest.config.digest in lookup.documents]
        digests = {*lookup.documents, *(blob.digest for blob in lookup.layers)}
        digests |= {blob.digest for blob in layers.values()}
        digests |= {blob.digest for image in equal for blob in image.manifest.layers}
        digests = await in_thread(partial(self._select_stored, sender, digests))
        for digest in digests:
            await self._leases.keep(digest, sender.deployments)
        stored = await in_thread(lambda: set(filter(self._content.has, digests)))  # a collection may have come between
        layers = {diff_id: blob for diff_id, blob in layers.items() if blob.digest in stored}
        for diff_id, blob in layers.items():
            self._remember(sender, diff_id, blob)
        manifests: dict[str, bytes] = {}
        for image in reversed(equal):
            body = await in_thread(partial(self._content.read, image.digest, max_bytes=self._limits.max_manifest_bytes))
            if body is not None and all(blob.digest in stored for blob in image.manifest.layers):
                manifests[image.manifest.config.digest] = body
        present = {layer.diff_id for layer in lookup.layers if layer.digest in stored}
        present |= set() if lookup.keeps_digests else layers.keys()
        bases = await in_thread(partial(self._choose_bases, sender, images, lookup, present))
        return StoredLayers(blobs=sorted(stored), layers=layers, manifests=manifests, bases=bases)

    async def list_chunks(self, sender: Sender, bases: Sequence[str]) -> bytes:
        """Return the hashes of the first chunks of the bases. Raises NotFoundError, InvalidError, OSError."""
        hashes = b""
        async with self._holding(sender, bases) as folders, self._indexing:
            for folder in folders:
                if len(hashes) < 8 * MAX_CHUNKS:
                    hashes += await in_thread(partial(read_hashes, folder))
        return hashes[: 8 * MAX_CHUNKS]

    async def receive(
        self,
        sender: Sender,
        diff_id: str,
        size_bytes: int,
        bases: Sequence[str],
        delta: AsyncIterator[bytes],
        *,
        compresses: bool,
    ) -> StoredBlob:
        """Store the layer that a delta describes. `size_bytes`: of its tar file; 0: not known.

        Raises InvalidError, TooLargeError, NotFoundError, ConflictError, ImageError, OSError; nothing is stored then.
        """
        if size_bytes > (max_bytes := self._limits.max_layer_bytes):
            raise TooLargeError(f"a layer may have {max_bytes} bytes, not {size_bytes}", fix="split the layer")
        rebuilt = RebuiltBlob(self._content, diff_id)
        with self._leases.ending_on_refusal(sender.deployments):
            # The guard comes first, so that it may delete the bases to make room
            async with self._puller.guarding("the push", size_bytes), self._holding(sender, bases) as folders:
                try:
                    async with self._indexing if folders else contextlib.nullcontext():
                        await in_thread(partial(rebuilt.open, folders, size_bytes or max_bytes, compresses=compresses))
                    async for piece in delta:
                        rest: memoryview | None = memoryview(piece)
                        while rest is not None:
                            rest = await in_thread(partial(rebuilt.step, rest))
                    digest, blob_bytes = await in_thread(rebuilt.end)
                    await self._leases.keep(digest, sender.deployments)
                    await in_thread(partial(rebuilt.commit, digest))
                except (ConflictError, DigestMismatchError):
                    await in_thread(partial(drop_indexes, folders))
                    raise
                finally:
                    await in_thread(rebuilt.close)
        if sender.deployments:
            self._limited.note_sent(sender.scope, digest)
        blob = StoredBlob(digest=digest, size_bytes=blob_bytes, media_type=f"{_TAR}+zstd" if compresses else _TAR)
        self._remember(sender, diff_id, blob)
        return blob

    def _remember(self, sender: Sender, diff_id: str, blob: StoredBlob) -> None:
        self._recent.pop(_key(sender, diff_id), None)
        self._recent[_key(sender, diff_id)] = blob
        if len(self._recent) > _MAX_RECENT:
            del self._recent[next(iter(self._recent))]

    @contextlib.asynccontextmanager
    async def _holding(self, sender: Sender, bases: Sequence[str]) -> AsyncIterator[list[Path]]:
        """Yield the folders of the bases. One of another deployment gets the same error as a missing one."""
        if len(bases) > MAX_BASES:
            raise InvalidError(f"a delta may have {MAX_BASES} bases, not {len(bases)}")
        await self._open_store()
        folders = [self._puller.layers.folder / hex_of(base) for base in bases]

        def check_bases() -> None:
            images = self._list_images(sender) if bases else ()
            allowed = {name for image in images for layer in layer_ids(image.diff_ids) for name in layer}
            for base in bases:
                if base not in allowed or self._puller.layers.record(base) is None:
                    raise NotFoundError(f"layer {base} is not stored on this node", fix="send the layer without bases")

        await self._puller.holds.take(bases)
        try:
            await in_thread(check_bases)
            yield folders
        finally:
            self._puller.holds.release(bases)

    def _select_stored(self, sender: Sender, digests: set[str]) -> set[str]:
        usable = self._limited.select_usable(sender.scope, digests) if sender.deployments else digests
        return set(filter(self._content.has, usable))

    def _list_images(self, sender: Sender) -> list[_Image]:
        """Return the uploaded images that the sender may read: the closest relatives first, then the newest."""
        images = []
        for record in sorted(self._puller.references.list(), key=lambda record: -record.since):
            reference = parse_key(record.reference)[0]
            if not (record.is_sent and sender.scope.may_read(reference)):
                continue
            with contextlib.suppress(ImageError):  # a damaged image must not stop the upload of another one
                # Layers for other processors are not unpacked here, so nothing has checked their diff ids
                is_trusted = not sender.deployments and _distance(sender.reference, reference) == 0
                for digest in (record.digest, *(self._list_other_platforms(record) if is_trusted else ())):
                    if documents := self._reader.documents(msgspec.structs.replace(record, digest=digest)):
                        images.append(_Image(reference, digest, *documents[1:]))
        return sorted(images, key=lambda image: _distance(sender.reference, image.reference))

    def _list_other_platforms(self, record: ReferenceRecord) -> Iterator[str]:
        body = self._content.read(record.resolved, max_bytes=self._limits.max_manifest_bytes)
        if body is not None and isinstance(index := parse_document(body, record.reference), Index):
            yield from (entry.digest for entry in index.manifests if entry.digest != record.digest)

    def _choose_bases(self, sender: Sender, images: list[_Image], lookup: LayerLookup, present: set[str]) -> list[str]:
        """Return the layers of the previous images that the new image replaces, as far as their hashes can pay."""
        missing_bytes = sum(layer.size_bytes for layer in lookup.layers if layer.diff_id not in present)
        if missing_bytes < _MIN_MISSING_BYTES or not images or _distance(sender.reference, images[0].reference) > 2:
            return []
        in_use = {f"sha256:{name}" for name in self._puller.layers.list_in_use()}
        # After a rollback or a failed deploy, the running image is not the newest one
        stacks = [
            layer_ids(one.diff_ids) for one in images if one.reference.repository == images[0].reference.repository
        ]
        running = next((stack for stack in stacks if all(map(in_use.intersection, stack))), ())
        # The image of a mounted folder keeps its layers, and adds one with the changed files
        ids = [one for one in (*running, *stacks[0]) if one.diff_id not in present or is_mount(sender.reference)]
        layers: Iterator[StoredLayer] = filter(None, map(self._puller.layers.find, reversed(ids)))
        bases, left_chunks = [], missing_bytes // _MISSING_BYTES_PER_CHUNK
        for folder, record in dict(layers).items():
            if (chunks := record.entries + record.file_bytes // _CHUNK_BYTES) <= left_chunks:
                bases.append(f"sha256:{folder.name}")
                left_chunks -= chunks
        return bases[:MAX_BASES]


def _key(sender: Sender, diff_id: str) -> tuple[object, ...]:
    return sender.scope, sender.reference.repository, diff_id


def _distance(new: Reference, stored: Reference) -> int:
    """Rank a stored image as a base for the new image. 0: same repository; 1: same service, across production and an
    environment; 2: same deployment; 3: unrelated."""
    if (new.registry, new.repository) == (stored.registry, stored.repository):
        return 0
    shorter, longer = sorted((new.deployment, stored.deployment), key=len)
    if longer.startswith(f"{shorter}-") and new.repository.partition("/")[2] == stored.repository.partition("/")[2]:
        return 1
    return 2 if longer and shorter == longer and not is_mount(new) and not is_mount(stored) else 3
