"""Copies of uploaded images, which no registry may have: from other servers, and to and from an OCI layout."""

import contextlib
import os
from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.files import make_folder
from zlayer.config import ImageLimits
from zlayer.errors import ImageError, ImageNotFoundError
from zlayer.model.image import RevisionImage, ServerImage, Upload
from zlayer.node.images.documents import INDEXES, REF_NAME, Index, Manifest, media_type_of, parse_document
from zlayer.node.images.layouts import INDEX_FILE, StoredSource
from zlayer.node.images.maintenance.garbage_collection import GarbageCollector
from zlayer.node.images.peers.peers import Peers
from zlayer.node.images.pull import Puller
from zlayer.node.images.shared_tasks import in_thread
from zlayer.node.images.source_selection import SourceSelector
from zlayer.node.images.sources import Source
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.references import ReferenceRecord, parse_key, reference_key

UPLOAD_ANNOTATION = "dev.zlayer.upload"  # of an entry of a layout's index: the `Upload` as JSON


class UploadedImages:
    """The part of `Images` that servers use to keep every uploaded image. The image folders must be open."""

    def __init__(
        self, puller: Puller, sources: SourceSelector, peers: Peers, collector: GarbageCollector, limits: ImageLimits
    ) -> None:
        self._puller = puller
        self._content = puller.content
        self._sources = sources
        self._peers = peers
        self._garbage_collector = collector
        self._limits = limits

    async def find(self, images: Iterable[RevisionImage]) -> dict[RevisionImage, ReferenceRecord]:
        """Return the records of those images that a replica would find on this node."""
        return await in_thread(partial(self._find, images))

    def _find(self, images: Iterable[RevisionImage]) -> dict[RevisionImage, ReferenceRecord]:
        records = {record.reference: record for record in self._puller.references.list()}
        return {
            image: records[key]
            for image in images
            for key in reversed(_keys_of(image.name, image.digest))
            if key in records and image.digest in ("", records[key].resolved)
        }

    async def fetch(self, upload: Upload) -> None:
        """Copy an image from another server. Raises ImageError, OSError."""
        remotes = [ServerImage(digest=upload.resolved, peer=one) for one in await self._peers.having(upload.resolved)]
        error: ImageError = ImageNotFoundError(f"no server that answers has {upload.image.name}")
        for remote in remotes:
            try:
                async with self._sources.open(parse_key(upload.image.name)[0], None, remote) as source:
                    return await self._store(upload, source)
            except ImageError as exc:
                error = exc
        raise error

    async def write_layout(self, uploads: Sequence[Upload], folder: Path) -> None:
        """Write stored images to a new OCI layout on the same file system. Its blobs are hard links, which take no
        space. Raises ImageError, OSError."""
        async with self._puller.holds.lock:
            await in_thread(partial(self._write_layout, uploads, folder))

    def _write_layout(self, uploads: Sequence[Upload], folder: Path) -> None:
        records, layout = self._find(upload.image for upload in uploads), ContentStore(folder)
        make_folder(layout.folder)
        entries = []
        for upload in uploads:
            record, name = records.get(upload.image), upload.image.name
            body = self._content.read(upload.resolved, max_bytes=self._limits.max_manifest_bytes)
            if record is None or body is None:
                raise ImageNotFoundError(f"{name} is not stored on this server", fix="push or ship it again")
            for digest in self._garbage_collector.parts_of(record):
                if self._content.has(digest) and not layout.has(digest):
                    os.link(self._content.path(digest), layout.path(digest))
            annotations = {REF_NAME: name, UPLOAD_ANNOTATION: msgspec.json.encode(upload).decode()}
            entry = {"mediaType": media_type_of(body, name), "digest": upload.resolved, "size": len(body)}
            entries.append({**entry, "annotations": annotations})
        (folder / "oci-layout").write_text('{"imageLayoutVersion":"1.0.0"}')
        (folder / INDEX_FILE).write_bytes(msgspec.json.encode({"schemaVersion": 2, "manifests": entries}))

    async def read_layout(self, folder: Path) -> dict[Upload, str]:
        """Store the images of a layout from `write_layout`. Return for each why it was not stored; empty: it was.

        Raises OSError.
        """
        index = msgspec.json.decode(await in_thread((folder / INDEX_FILE).read_bytes), type=Index)
        problems = {}
        for entry in index.manifests:
            upload = msgspec.json.decode((entry.annotations or {})[UPLOAD_ANNOTATION], type=Upload)
            record = ReferenceRecord(
                reference=upload.image.name, digest=entry.digest, resolved=entry.digest, platform="", pulled_at=0.0
            )
            try:
                await self._store(upload, StoredSource(folder, record, self._limits))
                problems[upload] = ""
            except ImageError as exc:
                problems[upload] = exc.summary
        return problems

    async def _store(self, upload: Upload, source: Source) -> None:
        """Store the image as an upload. It gets its name, unless that means a newer image here or at its source."""
        named_key, *_, pinned_key = _keys_of(upload.image.name, upload.resolved)
        named = await in_thread(partial(self._puller.references.get, named_key))
        is_newest = named is None or named.resolved == upload.resolved or named.since < upload.sent_at
        key = named_key if upload.has_name and is_newest else pinned_key
        allow = self._sources.allow(parse_key(upload.image.name)[0], None)
        held: list[str] = []
        try:
            await self._copy_other_platforms(upload, source, held)
            await self._puller.pull(key, source, allow=allow, is_sent=True, sent_at=upload.sent_at)
        finally:
            self._puller.holds.release(held)

    async def _copy_other_platforms(self, upload: Upload, source: Source, held: list[str]) -> None:
        """Store the blobs of all images of an index, for nodes with other processors. Adds them to `held`."""
        resolved, name = await source.resolve(), upload.image.name
        index = parse_document(resolved.body, name, media_type=resolved.media_type)
        for entry in index.manifests if isinstance(index, Index) else ():
            with contextlib.suppress(ImageNotFoundError):  # an upload may have only some of the images of its index
                manifest = None if entry.media_type in INDEXES else parse_document(await source.manifest(entry), name)
                for blob in (entry, manifest.config, *manifest.layers) if isinstance(manifest, Manifest) else ():
                    await self._puller.holds.take([blob.digest])
                    held.append(blob.digest)
                    await self._puller.fetch(source, blob)


def _keys_of(name: str, digest: str) -> tuple[str, ...]:
    """Return the keys under which an image can be stored: its name, then NAME@DIGEST if the digest is known."""
    reference, key = parse_key(name)
    return (key, reference_key(msgspec.structs.replace(reference, digest=digest))) if digest else (key,)
