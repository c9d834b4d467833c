"""Garbage collection: removes what no stored reference, no container and no running pull needs.

If a manifest that must be read cannot be read, nothing is removed at all.

All methods block on the disk: call them in a thread, with `Holds.lock` held.
"""

from collections.abc import Collection, Iterable
from functools import partial

import msgspec

from zlayer.config import ImageLimits
from zlayer.errors import ImageError
from zlayer.node.images.documents import INDEXES, Index, Manifest, parse_config, parse_document
from zlayer.node.images.indexes import index_path
from zlayer.node.images.maintenance.retention_core import Footprints, Space
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.layers import LayerStore, layer_ids
from zlayer.node.images.storage.references import ReferenceIndex, ReferenceRecord


class Collected(msgspec.Struct, frozen=True, kw_only=True):
    """What a collection has removed. `freed_bytes`: size of blobs and file contents, without the file system's
    overhead."""

    blobs: int
    layers: int
    freed_bytes: int

    def __add__(self, other: "Collected") -> "Collected":
        blobs, layers = self.blobs + other.blobs, self.layers + other.layers
        return Collected(blobs=blobs, layers=layers, freed_bytes=self.freed_bytes + other.freed_bytes)


NOTHING = Collected(blobs=0, layers=0, freed_bytes=0)
ENTRY_BYTES = 2048  # on average, a file leaves half of its last block unused


class GarbageCollector:
    """Finds and removes content that is not needed."""

    def __init__(
        self, content: ContentStore, layers: LayerStore, references: ReferenceIndex, limits: ImageLimits
    ) -> None:
        self._content = content
        self._layers = layers
        self._references = references
        self._limits = limits

    def plan(
        self, in_use: Collection[str], held: Collection[str], forgotten: Collection[str] = ()
    ) -> tuple[list[str], list[str], int]:
        """Return the blobs and layer folders that are not needed, and their size in bytes. Layers that a container uses
        are always needed.

        `in_use`: manifest digests of containers; `held`: what pulls and leases hold; `forgotten`: references that count
        as removed.

        Raises ImageError if it cannot determine what is needed.
        """
        needed = set(held)
        for digest in in_use:
            needed |= self._needs_of(digest, is_required=True)
        for record in self._references.list():
            if record.reference not in forgotten:
                needed |= self.parts_of(record)
        blobs = [digest for digest in self._content.digests() if digest not in needed]
        layers = self._layers.unused(needed)
        records = [self._layers.record(f"sha256:{name}") for name in layers if "." not in name]
        size_bytes = sum(self._content.size_bytes(digest) for digest in blobs)
        return blobs, layers, size_bytes + sum(record.file_bytes for record in records if record is not None)

    def collect(self, in_use: Collection[str], held: Collection[str]) -> Collected:
        """Remove everything that is not needed.

        Returns what was removed. Delete the layers' files afterwards with `LayerStore.delete_next_removed`, without
        holding the lock. Raises ImageError as `plan` does; nothing is removed then.
        """
        blobs, layers, freed_bytes = self.plan(in_use, held)
        for digest in blobs:
            self._content.delete(digest)
        removed_layers = sum(self._layers.remove(name) for name in layers)
        return Collected(blobs=len(blobs), layers=removed_layers, freed_bytes=freed_bytes)

    def parts_of(self, record: ReferenceRecord) -> set[str]:
        """Return the digests and layer IDs of everything that a stored image keeps, whether or not it is stored."""
        own = self._needs_of(record.digest, is_required=False)
        return own | self._indexes_of(record) | self._other_platforms_of(record)

    def measure(self, records: Iterable[ReferenceRecord], in_use: Collection[str], held: Collection[str]) -> Footprints:
        """Return the parts of the images, and their estimated sizes. Raises ImageError as `plan` does."""
        parts = {record.reference: self.parts_of(record) for record in records}
        pinned = set(held).union(*(self._needs_of(digest, is_required=True) for digest in in_use))
        sizes = {part: self._size_of(part) for part in set[str]().union(*parts.values()) - pinned}
        return Footprints(parts, sizes, pinned)

    def _size_of(self, part: str) -> Space:
        """The digest of an uncompressed layer names both its blob and its folder."""
        blob_bytes, layer = self._content.size_bytes(part), self._layers.record(part)
        if layer is None:
            return Space(blob_bytes, int(blob_bytes > 0))
        return Space(blob_bytes + layer.file_bytes + ENTRY_BYTES * layer.entries, layer.entries + 2)

    def _indexes_of(self, record: ReferenceRecord) -> set[str]:
        """Return the digests of the indexes through which the image was found. Other nodes need them to pull it from
        here."""
        read = partial(self._content.read, max_bytes=self._limits.max_manifest_bytes)
        try:
            indexes = index_path(record.digest, record.resolved, read)
        except ImageError:  # an index is corrupt or missing: the next pull repairs that
            indexes = None
        return {record.resolved, *(indexes or ())}

    def _other_platforms_of(self, record: ReferenceRecord) -> set[str]:
        """Return the digests of the images for other platforms that were uploaded with this one. Nodes with another
        processor pull them from here."""
        if not record.is_uploaded_here or record.digest == record.resolved:
            return set()
        body = self._content.read(record.resolved, max_bytes=self._limits.max_manifest_bytes)
        index = None if body is None else parse_document(body, record.resolved)
        entries = index.manifests if isinstance(index, Index) else ()
        images = (entry.digest for entry in entries if entry.media_type not in INDEXES)
        return set[str]().union(*(self._needs_of(digest, is_required=False) for digest in images))

    def _needs_of(self, digest: str, *, is_required: bool) -> set[str]:
        """Return the digests and diff ids of everything that a manifest needs. `is_required`: raise ImageError if a
        document is missing; else that is no error, because the next pull repairs the reference."""
        manifest_body = self._content.read(digest, max_bytes=self._limits.max_manifest_bytes)
        needed = {digest}
        if manifest_body is None:
            if is_required:
                raise ImageError(
                    "images cannot be collected", why=f"manifest {digest}, which a container uses, is not stored"
                )
            return needed
        manifest = parse_document(manifest_body, digest)
        if isinstance(manifest, Index) or not isinstance(manifest, Manifest):
            raise ImageError("images cannot be collected", why=f"{digest} is an index, not an image")
        needed |= {manifest.config.digest, *(layer.digest for layer in manifest.layers)}
        config_body = self._content.read(manifest.config.digest, max_bytes=self._limits.max_manifest_bytes)
        if config_body is None:
            if is_required:
                raise ImageError("images cannot be collected", why=f"the config of {digest} is not stored")
            return needed
        _, diff_ids = parse_config(config_body, manifest, digest)
        return needed.union(*layer_ids(diff_ids))
