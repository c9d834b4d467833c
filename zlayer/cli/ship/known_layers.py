"""Spares Docker the export of layers that the node has already.

Buildx writes no blob that exists in its target folder, and neither does a push to `layout_registry`. So the folder
gets a placeholder for each layer of the previous build that the node still has. A cache file lists these layers;
without it, all layers are exported.
"""

import contextlib
import hashlib
import os
import re
from pathlib import Path

import msgspec

from zlayer.base.files import write_atomically
from zlayer.cli.images.local_images import LocalImage, list_layers
from zlayer.cli.images.upload import look_up
from zlayer.client.api_client import ApiClient
from zlayer.model.image_api import LayerLookup, OfferedLayer

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


class KnownLayers:
    """The layers of earlier builds. A `key` names one image for one platform."""

    def __init__(self, client: ApiClient) -> None:
        self._client = client
        self._accepts_deltas: bool | None = None

    def accepts_deltas(self, reference: str) -> bool:
        """Return whether the node accepts deltas. An older node would store uncompressed layers as they are."""
        if self._accepts_deltas is None:
            _, self._accepts_deltas = look_up(self._client, LayerLookup(reference=reference))
        return self._accepts_deltas

    def write_placeholders(self, key: str, reference: str, layout: Path) -> None:
        """Write a sparse file into an OCI layout for each known layer that the node has. Raises ApiError.

        A placeholder is never sent: the node keeps a blob for an hour after it was asked for it.
        """
        try:
            layers = msgspec.json.decode(cache_file(key).read_bytes(), type=tuple[OfferedLayer, ...])
        except (OSError, ValueError, RuntimeError):
            return
        layers = tuple(layer for layer in layers if _DIGEST.fullmatch(layer.digest) and layer.size_bytes > 0)
        found, self._accepts_deltas = look_up(self._client, LayerLookup(reference=reference, layers=layers))
        for layer in layers:
            if layer.digest not in found.blobs and layer.diff_id not in found.layers:
                continue
            placeholder = layout / "blobs" / layer.digest.replace(":", "/")
            placeholder.parent.mkdir(parents=True, exist_ok=True)
            with placeholder.open("wb") as file:
                file.truncate(layer.size_bytes)

    def note(self, key: str, image: LocalImage) -> None:
        """Remember the layers of a built image, if the cache can be written."""
        with contextlib.suppress(OSError, RuntimeError):
            file = cache_file(key)
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, msgspec.json.encode([*list_layers(image).values()]), is_durable=False)


def cache_file(key: str) -> Path:
    """Return the file of the user's cache for a key. Raises RuntimeError for a user without a home folder."""
    cache = Path(os.environ.get("XDG_CACHE_HOME", ""))
    folder = cache if cache.is_absolute() else Path.home() / ".cache"
    return folder / "zlayer" / "layers" / f"{hashlib.sha256(key.encode()).hexdigest()[:16]}.json"
