"""One pull: from a source to unpacked layers and a stored reference.

Layers and documents are stored first, the reference last. Each is either complete or absent. A pull that is killed
leaves complete layers, which the next pull uses, and temporary files, which are deleted later.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable
from contextlib import aclosing
from functools import partial
from typing import Any, NamedTuple

from zlayer.base.clock import Clock
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.config import ImageLimits
from zlayer.errors import DigestMismatchError, ImageError
from zlayer.model.image import LayerProgress, LayerState, PullProgress
from zlayer.model.platform import Platform
from zlayer.node.images.documents import (
    Descriptor,
    Manifest,
    check_manifest,
    check_platform,
    parse_config,
)
from zlayer.node.images.indexes import find_image
from zlayer.node.images.shared_tasks import SharedTasks, in_thread, run_all
from zlayer.node.images.sources import Resolved, Source, read_small
from zlayer.node.images.storage.content import BlobWriter, ContentStore, digest_of
from zlayer.node.images.storage.downloads import BlobDownloads
from zlayer.node.images.storage.group_commit import Gathering, GroupCommit, Ticket
from zlayer.node.images.storage.layer_writer import BATCH_BYTES, BatchQueue, LayerWriter, batches, stored_pieces
from zlayer.node.images.storage.layers import LayerId, LayerStore, PartialLayer, StoredLayer, layer_ids
from zlayer.node.images.storage.leases import Holds
from zlayer.node.images.storage.references import ReferenceIndex, ReferenceRecord

log = logging.getLogger(__name__)

OnProgress = Callable[[PullProgress], None]
# checks digests against the image policy, and returns ReferenceRecord.approved_by
Allow = Callable[[tuple[str, ...]], Awaitable[str]]
# checks that a blob unpacks to the stored layer with a diff id
CheckLayer = Callable[[str, str], None]


class WaitingLayer(NamedTuple):
    """An unpacked layer that still needs the attributes of some folders from the layers below it."""

    partial_layer: PartialLayer
    ticket: Ticket


class Puller:
    """Runs pulls, and has what they share: layers that are being unpacked, the limit on parallel downloads, and the
    content that garbage collection must keep."""

    def __init__(
        self,
        content: ContentStore,
        layers: LayerStore,
        references: ReferenceIndex,
        limits: ImageLimits,
        clock: Clock,
        platform: Platform,
        blob_downloads: BlobDownloads,
        guard: DiskGuard | None = None,
    ) -> None:
        self._guard = guard
        self.blob_downloads = blob_downloads
        self.content = content
        self.layers = layers
        self.references = references
        self.limits = limits
        self.clock = clock
        self.platform = platform
        self.holds = Holds()
        self.downloads = asyncio.Semaphore(limits.parallel_downloads)
        self.tasks: SharedTasks[str, None] = SharedTasks()
        self.group_commit = GroupCommit(content, layers)
        self.waiting_layers: dict[str, WaitingLayer] = {}  # diff id → layer that waits for the layers below it
        self.waiting_lock = asyncio.Lock()  # held while a pull commits waiting layers
        self._running: list[_Pull] = []
        # Held by `alone` while it acquires all download slots: two callers would each get some, and wait for ever.
        self._alone_lock = asyncio.Lock()

    async def pull(
        self,
        key: str,
        source: Source,
        on_progress: OnProgress | None = None,
        allow: Allow | None = None,
        *,
        check_layer: CheckLayer | None = None,
        with_blobs: bool = True,
        is_sent: bool = False,
        sent_at: float = 0.0,
        is_copy: bool = False,
        is_pinned: bool = False,
        awaits_deploy: bool = False,
    ) -> ReferenceRecord:
        """Pull the image, and store its record. `allow`: called with the digests that the reference names, may refuse
        the image.

        `check_layer`: called in a thread with diff id and blob of each layer that was stored already. `with_blobs`:
        also download blobs of layers that are unpacked already. `is_sent`, `sent_at`, `is_copy`,
        `is_pinned`, `awaits_deploy`: fields of the record. Raises ImageError, OSError; nothing incomplete remains.
        """
        origin_fields = {"is_sent": is_sent, "sent_at": sent_at, "is_copy": is_copy, "is_pinned": is_pinned}
        origin_fields["awaits_deploy"] = awaits_deploy
        create = partial(_Pull, self, key, source, on_progress, allow, with_blobs, origin_fields, check_layer)
        try:
            return await self._pull(create())
        except DigestMismatchError as exc:
            if not source.exclude_mirrors():
                raise
            log.warning("a mirror sent wrong content", extra={"reference": key, "error": str(exc)})
            return await self._pull(create())

    async def _pull(self, pull: "_Pull") -> ReferenceRecord:
        self._running.append(pull)
        try:
            return await pull.run()
        finally:
            self._running.remove(pull)
            self.holds.release(pull.held)
            held_by_others = {item for other in self._running for item in other.held}
            abandoned = [item for item in pull.held if item in self.waiting_layers and item not in held_by_others]
            for layer in [self.waiting_layers.pop(item) for item in dict.fromkeys(abandoned)]:
                await in_thread(layer.partial_layer.close)

    def guarding(self, work: str, size_bytes: int) -> contextlib.AbstractAsyncContextManager[None]:
        """Return a context that stops the work at the reserve of the disk, with an ImageError."""
        demand = Demand(work, size_bytes, error=ImageError)
        return self._guard.guarding(demand) if self._guard is not None else contextlib.nullcontext()

    async def fetch(self, source: Source, blob: Descriptor) -> None:
        """Download a single blob if it is not stored. The caller must hold it. Raises ImageError, OSError."""
        if not await in_thread(partial(self.content.has, blob.digest)):
            await self.tasks.run(f"blob {blob.digest}", partial(self._fetch, source, blob))

    async def _fetch(self, source: Source, blob: Descriptor) -> None:
        async with self.downloads, aclosing(source.blob(blob)) as pieces:
            await self.receive(blob.digest, blob.size, pieces)

    async def receive(
        self, digest: str, size_bytes: int, pieces: AsyncIterator[bytes], *, reads_all: bool = False
    ) -> None:
        """Store a blob from these bytes. Raises DigestMismatchError, OSError.

        If the blob is stored already, the bytes are only read and checked with `reads_all`.
        """
        if not reads_all and await in_thread(partial(self.content.has, digest)):
            return
        writer = await in_thread(partial(self.content.writer, digest, size_bytes))
        try:
            async for batch in batches(pieces):
                await in_thread(partial(writer.feed, batch))
            await in_thread(writer.commit)
        finally:
            await in_thread(writer.close)

    @contextlib.asynccontextmanager
    async def pause_downloads(self) -> AsyncIterator[None]:
        """Block while any layer is being downloaded or unpacked, and keep others from starting."""
        async with self._alone_lock, contextlib.AsyncExitStack() as stack:
            for _ in range(self.limits.parallel_downloads):
                await stack.enter_async_context(self.downloads)
            yield

    async def close(self) -> None:
        """Cancel all work on layers."""
        await self.tasks.close()


class _Pull:
    def __init__(
        self,
        shared: Puller,
        key: str,
        source: Source,
        on_progress: OnProgress | None,
        allow: Allow | None,
        with_blobs: bool,
        origin_fields: dict[str, Any],
        check_layer: CheckLayer | None,
    ) -> None:
        self.held: list[str] = []
        self._shared = shared
        self._key = key
        self._source = source
        self._on_progress = on_progress
        self._allow = allow
        self._with_blobs = with_blobs
        self._origin_fields = origin_fields
        self._check_layer = check_layer
        self._own_errors: dict[str, Exception] = {}  # diff id → error of work that this pull started
        self._stored_blobs: set[str] = set()  # digests of the layers' blobs that the last lookup found
        self._gathering = Gathering()
        self._progress: dict[str, LayerProgress] = {}  # layer digest → progress, lowest layer first

    async def run(self) -> ReferenceRecord:
        shared = self._shared
        previous = await in_thread(partial(shared.references.get, self._key))
        resolved = await self._resolve_unchanged(previous) or await self._source.resolve()
        await self._hold([resolved.digest])
        image = await find_image(resolved, self._key, shared.platform, self._document)
        document, digest = image.manifest, image.digests[-1]
        approved_by = previous.approved_by if previous is not None and previous.digest == digest else ""
        if self._allow is not None:
            approved_by = await self._allow(image.digests)
        check_manifest(document, self._key, shared.limits)
        config_body = await self._config(document)
        config, diff_ids = parse_config(config_body, document, self._key)
        check_platform(config, self._key, shared.platform)
        await run_all([self._layers_of(document, diff_ids), self._documents([*image.bodies, config_body])])
        record = ReferenceRecord(
            reference=self._key,
            digest=digest,
            resolved=resolved.digest,
            platform=str(shared.platform),
            pulled_at=shared.clock.now(),
            size_bytes=sum(layer.size for layer in document.layers),
            approved_by=approved_by,
            **self._origin_fields,
        )
        return await in_thread(partial(shared.references.put, record))

    async def _documents(self, bodies: list[bytes]) -> None:
        """Store manifests and config. This pull holds them, and nothing reads them before the reference is stored."""
        shared = self._shared
        ticket = shared.group_commit.begin()
        writers: list[BlobWriter] = []
        with contextlib.ExitStack() as stack:
            await in_thread(partial(self._write_documents, bodies, stack, writers))
            await shared.group_commit.commit(ticket, writers)

    def _write_documents(self, bodies: list[bytes], stack: contextlib.ExitStack, writers: list[BlobWriter]) -> None:
        for body in bodies:
            digest = digest_of(body)
            if not self._shared.content.has(digest):
                writer = stack.enter_context(self._shared.content.writer(digest, len(body)))
                writer.feed(body)
                writer.check()
                writers.append(writer)

    async def _hold(self, items: list[str]) -> None:
        await self._shared.holds.take(items)
        self.held += items

    async def _document(self, descriptor: Descriptor) -> bytes:
        """Return a manifest or index that an index lists."""
        await self._hold([descriptor.digest])
        stored = await self._stored(descriptor.digest)
        if stored is not None:
            return stored
        body = await self._source.manifest(descriptor)
        self._check_content(descriptor, body)
        return body

    async def _resolve_unchanged(self, previous: ReferenceRecord | None) -> Resolved | None:
        """Return what the reference named at the last pull, if it still names that, and it is stored.

        This takes a HEAD request, which registries with a limit on pulls, like Docker Hub, do not count ("Pull usage
        and limits").
        """
        if previous is None or await self._source.current() != previous.resolved:
            return None
        await self._hold([previous.resolved])
        body = await self._stored(previous.resolved)
        return None if body is None else Resolved(body, previous.resolved)

    async def _stored(self, digest: str) -> bytes | None:
        """Return a document from the content store; None: it is missing, or it was corrupt and is deleted now."""
        shared = self._shared
        try:
            return await in_thread(partial(shared.content.read, digest, max_bytes=shared.limits.max_manifest_bytes))
        except DigestMismatchError:
            return None

    async def _config(self, manifest: Manifest) -> bytes:
        shared = self._shared
        descriptor = manifest.config
        await self._hold([descriptor.digest])
        stored = await self._stored(descriptor.digest)
        if stored is not None:
            return stored
        body = await read_small(self._source, descriptor, shared.limits.max_manifest_bytes)
        self._check_content(descriptor, body)
        return body

    def _check_content(self, descriptor: Descriptor, body: bytes) -> None:
        if len(body) != descriptor.size or digest_of(body) != descriptor.digest:
            raise DigestMismatchError(
                f"cannot pull {self._key}: blob {descriptor.digest} has the wrong content",
                why=f"{descriptor.size} bytes were expected, {len(body)} came with the digest {digest_of(body)}",
                fix="push the image again",
            )

    async def _layers_of(self, manifest: Manifest, diff_ids: tuple[str, ...]) -> None:
        shared = self._shared
        ids = layer_ids(diff_ids)
        pairs = dict(zip(ids, manifest.layers, strict=True))
        await self._hold(
            [*{name for layer_id in ids for name in layer_id}, *{layer.digest for layer in manifest.layers}]
        )
        self._progress = {
            layer.digest: LayerProgress(digest=layer.digest, size_bytes=layer.size) for layer in manifest.layers
        }
        await self._make_missing(pairs)
        # another pull has committed or dropped a waiting layer that this one needs
        while missing := await self._commit_waiting(ids):
            await self._make_missing({layer_id: pairs[layer_id] for layer_id in missing})
        if self._with_blobs:  # a layer may have been unpacked from another image's blob, with another compression
            has = shared.content.has
            blobs = {layer.digest: layer for layer in manifest.layers}
            missing_blobs = await in_thread(lambda: [layer for digest, layer in blobs.items() if not has(digest)])
            await run_all([shared.fetch(self._source, layer) for layer in missing_blobs])

    async def _make_missing(self, pairs: dict[LayerId, Descriptor]) -> None:
        """Unpack the layers that are not stored. One thread call looks up all layers and blobs, because it costs more
        than a lookup."""
        find, has = self._shared.layers.find, self._shared.content.has

        def look_up() -> tuple[set[LayerId], set[str]]:
            blobs = {layer.digest for layer in pairs.values() if has(layer.digest)}
            return {layer_id for layer_id in pairs if find(layer_id) is not None}, blobs

        stored, self._stored_blobs = await in_thread(look_up)
        missing = [layer for layer_id, layer in pairs.items() if layer_id not in stored]
        size_bytes = sum(layer.size for layer in missing if layer.digest not in self._stored_blobs)
        # An image that is stored already needs no room: its service can restart on a full disk
        async with self._shared.guarding("storing the image", size_bytes) if missing else contextlib.nullcontext():
            await run_all([self._layer(layer_id, layer, layer_id in stored) for layer_id, layer in pairs.items()])

    async def _commit_waiting(self, ids: tuple[LayerId, ...]) -> list[LayerId]:
        """Commit the layers that waited for the layers below them. Return the layers that are still missing."""
        shared = self._shared

        def find_missing() -> list[LayerId]:
            return [layer_id for layer_id in ids if shared.layers.find(layer_id) is None]

        async with shared.waiting_lock:
            if not await in_thread(find_missing):
                return []
            taken: dict[str, WaitingLayer] = {}
            lower: list[StoredLayer] = []
            try:
                for layer_id in ids:
                    if (stored := await in_thread(partial(shared.layers.find, layer_id))) is not None:
                        lower.append(stored)
                        continue
                    waiting_layer = shared.waiting_layers.get(layer_id.diff_id)
                    if waiting_layer is None or layer_id.diff_id in taken:
                        break  # the layers above must wait until this one is unpacked
                    taken[layer_id.diff_id] = waiting_layer
                    await in_thread(
                        partial(shared.layers.add_folder_attributes, waiting_layer.partial_layer, layer_id, lower)
                    )
                    lower.append(
                        StoredLayer(waiting_layer.partial_layer.path, waiting_layer.partial_layer.complete_record)
                    )
                for ticket in {waiting_layer.ticket for waiting_layer in taken.values()}:
                    partial_layers = [
                        waiting_layer.partial_layer
                        for waiting_layer in taken.values()
                        if waiting_layer.ticket == ticket
                    ]
                    await shared.group_commit.commit(ticket, (), partial_layers)
            finally:
                for diff_id, waiting_layer in taken.items():
                    del shared.waiting_layers[diff_id]
                    await in_thread(waiting_layer.partial_layer.close)
            return await in_thread(find_missing)

    async def _layer(self, layer_id: LayerId, layer: Descriptor, is_stored: bool) -> None:
        diff_id = layer_id.diff_id
        is_started = False
        while not is_stored and diff_id not in self._shared.waiting_layers:
            try:
                _, is_started = await self._shared.tasks.run(diff_id, partial(self._make_layer, diff_id, layer))
            except (ImageError, OSError) as exc:
                if self._own_errors.get(diff_id) is exc:
                    raise
                # another pull started the work and failed: now this pull tries
            if is_started:
                break
            is_stored = await in_thread(partial(self._shared.layers.find, layer_id)) is not None
        if not is_started and self._check_layer is not None:
            async with self._shared.pause_downloads():
                await in_thread(partial(self._check_layer, diff_id, layer.digest))
        self._report_progress(layer, "done")

    async def _make_layer(self, diff_id: str, layer: Descriptor) -> None:
        shared = self._shared
        try:
            # Since the lookup, another pull may have deleted the blob as corrupt
            if layer.digest in self._stored_blobs and await in_thread(partial(shared.content.has, layer.digest)):
                try:
                    return await self._unpack(diff_id, layer, stored=True)
                except DigestMismatchError:
                    log.warning("stored blob is corrupt", extra={"digest": layer.digest})
                    await in_thread(partial(shared.content.delete, layer.digest))
            await self._unpack(diff_id, layer, stored=False)
        except (ImageError, OSError) as exc:
            self._own_errors[diff_id] = exc
            raise

    async def _unpack(self, diff_id: str, layer: Descriptor, *, stored: bool) -> None:
        """Unpack a layer from the content store, or from the source into both stores."""
        if not await self._receive_layer(diff_id, layer, stored=stored, alone=False):
            await self._receive_layer(diff_id, layer, stored=True, alone=True)

    async def _receive_layer(self, diff_id: str, layer: Descriptor, *, stored: bool, alone: bool) -> bool:
        """Return False if the blob is stored, but the layer takes so much memory that it must be unpacked alone."""
        shared = self._shared
        layer_writer = LayerWriter(shared.content, shared.layers, diff_id, layer, stored=stored, alone=alone)
        ticket = shared.group_commit.begin()
        tracking = contextlib.ExitStack()  # other nodes can read the download until the blob has its final name
        try:
            # The download slot is free again before the commit waits for the disk, so that many layers are synced at
            # once.
            async with self._gathering.member(), shared.pause_downloads() if alone else shared.downloads:
                await in_thread(layer_writer.open)
                if stored:
                    await self._feed(layer, layer_writer, stored_pieces(shared.content, layer))
                else:
                    blob = tracking.enter_context(shared.blob_downloads.track(layer.digest, layer.size))
                    blob.writer = layer_writer.writer
                    await self._feed(layer, layer_writer, self._source.blob(layer), blob.notify)
            self._report_progress(layer, "storing")
            await layer_writer.commit(shared.group_commit, ticket)
            if (partial_layer := layer_writer.take_waiting_layer()) is not None:
                shared.waiting_layers[diff_id] = WaitingLayer(partial_layer, ticket)
            return not layer_writer.is_too_large
        finally:
            tracking.close()
            await in_thread(layer_writer.close)

    async def _feed(
        self,
        layer: Descriptor,
        layer_writer: LayerWriter,
        pieces: AsyncGenerator[bytes, None],
        notify: Callable[[], None] = lambda: None,
    ) -> None:
        """Unpack the layer from its pieces, to its end."""
        async with aclosing(pieces), aclosing(batches(pieces)) as gathered:
            if layer.size <= BATCH_BYTES:  # for a single batch, a queue would take more time than the work
                content = b"".join([batch async for batch in gathered])
                await in_thread(partial(layer_writer.feed_all, content))
                self._report_progress(layer, "fetching", len(content))
                notify()
                return
            batch_queue = BatchQueue(layer_writer.feed, layer_writer.finish)
            try:
                async for batch in gathered:
                    await batch_queue.put(batch)
                    self._report_progress(layer, "fetching", len(batch))
                    notify()
                await batch_queue.end()
                notify()
            finally:
                await batch_queue.stop()

    def _report_progress(self, layer: Descriptor, state: LayerState, size_bytes: int = 0) -> None:
        """Update the progress of a layer, and report it to the listener."""
        previous = self._progress[layer.digest]
        done_bytes = layer.size if state == "done" else min(previous.done_bytes + size_bytes, layer.size)
        self._progress[layer.digest] = LayerProgress(
            digest=layer.digest, size_bytes=layer.size, done_bytes=done_bytes, state=state
        )
        if self._on_progress is not None:
            layers = tuple(self._progress.values())
            self._on_progress(
                PullProgress(
                    reference=self._key,
                    layers=layers,
                    layers_done=sum(progress.state == "done" for progress in layers),
                    layers_total=len(layers),
                    bytes_done=sum(progress.done_bytes for progress in layers),
                    bytes_total=sum(progress.size_bytes for progress in layers),
                )
            )
