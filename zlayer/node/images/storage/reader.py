"""Reads stored images: finds the documents and unpacked layers of a reference's record. Blocks on the disk."""

from pathlib import Path

from zlayer.config import ImageLimits
from zlayer.errors import DigestMismatchError
from zlayer.model.image import ImageConfig, StoredImage
from zlayer.node.images.documents import Index, Manifest, parse_config, parse_document
from zlayer.node.images.storage.content import ContentStore
from zlayer.node.images.storage.layers import LayerStore, layer_ids
from zlayer.node.images.storage.references import ReferenceRecord


class ImageReader:
    """Reads the content store and the layer store, and changes neither."""

    def __init__(self, content: ContentStore, layers: LayerStore, limits: ImageLimits) -> None:
        self._content = content
        self._layers = layers
        self._limit = limits.max_manifest_bytes

    def load(self, record: ReferenceRecord) -> StoredImage | None:
        """Return the image; None: a part is missing."""
        documents = self.documents(record)
        if documents is None:
            return None
        config, diff_ids, _ = documents
        layers: list[Path] = []
        for layer_id in layer_ids(diff_ids):
            layer = self._layers.find(layer_id)
            if layer is None:
                return None
            if layer.record.is_root_opaque:
                layers.clear()
            elif layer.path in layers:
                # overlayfs refuses the same folder twice; the upper one hides the lower one anyway
                layers.remove(layer.path)
            layers.append(layer.path)
        return StoredImage(reference=record.reference, digest=record.digest, layers=tuple(layers), config=config)

    def list_layers(self, record: ReferenceRecord) -> list[tuple[str, int, Path]] | None:
        """Return digest, size and folder of each layer, the lowest first; None: a part is missing."""
        if (documents := self.documents(record)) is None:
            return None
        pairs = list(zip(documents[2].layers, map(self._layers.find, layer_ids(documents[1])), strict=True))
        layers = [(blob.digest, blob.size, layer.path) for blob, layer in pairs if layer is not None]
        return layers if len(layers) == len(pairs) else None

    def documents(self, record: ReferenceRecord) -> tuple[ImageConfig, tuple[str, ...], Manifest] | None:
        """Return the image's config, its diff ids (lowest first), and its manifest; None: one of them is missing."""
        try:
            body = self._content.read(record.digest, max_bytes=self._limit)
            if body is None:
                return None
            manifest = parse_document(body, record.reference)
            if isinstance(manifest, Index):
                return None
            config = self._content.read(manifest.config.digest, max_bytes=self._limit)
        except DigestMismatchError:
            return None  # the corrupt blob was deleted, so the image is no longer complete
        if config is None:
            return None
        return *parse_config(config, manifest, record.reference), manifest

    def has_blobs(self, record: ReferenceRecord) -> bool:
        """Whether every layer is stored, either unpacked or as a blob."""
        documents = self.documents(record)
        if documents is None:
            return False
        _, diff_ids, manifest = documents
        pairs = zip(layer_ids(diff_ids), manifest.layers, strict=True)
        return all(self._layers.find(layer_id) or self._content.has(layer.digest) for layer_id, layer in pairs)
