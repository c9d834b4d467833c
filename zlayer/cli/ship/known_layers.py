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
from zlayer.cli.images.local_images import LocalImage
from zlayer.cli.images.push import CONTENT_PATH
from zlayer.client.api_client import ApiClient

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")


class KnownLayers:
    """The layers of earlier builds. A `key` names one image for one platform."""

    def __init__(self, client: ApiClient) -> None:
        self._client = client

    def write_placeholders(self, key: str, layout: Path) -> None:
        """Write a sparse file into an OCI layout for each known layer that the node has. Raises ApiError.

        A placeholder is never sent: the node keeps a blob for an hour after it was asked for it.
        """
        try:
            sizes = msgspec.json.decode(cache_file(key).read_bytes(), type=dict[str, int])
        except (OSError, ValueError, RuntimeError):
            return
        paths = {
            digest: f"{CONTENT_PATH}/{digest}" for digest in sizes if _DIGEST.fullmatch(digest) and sizes[digest] > 0
        }
        with self._client.read_ahead("HEAD", paths.values()):
            stored = [digest for digest, path in paths.items() if self._client.exists(path)]
        for digest in stored:
            placeholder = layout / "blobs" / digest.replace(":", "/")
            placeholder.parent.mkdir(parents=True, exist_ok=True)
            with placeholder.open("wb") as file:
                file.truncate(sizes[digest])

    def note(self, key: str, image: LocalImage) -> None:
        """Remember the layers of a built image, if the cache can be written."""
        sizes = {blob.digest: blob.size_bytes for blob in image.blobs if blob.digest in image.layers}
        with contextlib.suppress(OSError, RuntimeError):
            file = cache_file(key)
            file.parent.mkdir(parents=True, exist_ok=True)
            write_atomically(file, msgspec.json.encode(sizes), is_durable=False)


def cache_file(key: str) -> Path:
    """Return the file of the user's cache for a key. Raises RuntimeError for a user without a home folder."""
    cache = Path(os.environ.get("XDG_CACHE_HOME", ""))
    folder = cache if cache.is_absolute() else Path.home() / ".cache"
    return folder / "zlayer" / "layers" / f"{hashlib.sha256(key.encode()).hexdigest()[:16]}.json"
