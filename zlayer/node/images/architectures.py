"""Finds out which processors an image is for, and what its configuration is, without pulling it."""

from zlayer.config import ImageLimits
from zlayer.model.image import ImageConfig
from zlayer.model.platform import Platform
from zlayer.node.images.documents import Index, parse_config, parse_document
from zlayer.node.images.indexes import find_image
from zlayer.node.images.sources import Source, read_small


async def read_architectures(source: Source, name: str, limits: ImageLimits) -> tuple[str, ...]:
    """Return the processors as named in image indexes, sorted; empty: unknown. `name`: the image, for error messages.

    Raises ImageError.
    """
    resolved = await source.resolve()
    document = parse_document(resolved.body, name, media_type=resolved.media_type)
    if isinstance(document, Index):
        platforms = [entry.platform for entry in document.manifests]
        if None in platforms:  # a nested index may have images for any processor
            return ()
        return tuple(sorted({one.architecture for one in platforms if one is not None and one.os == "linux"}))
    config, _ = parse_config(await read_small(source, document.config, limits.max_manifest_bytes), document, name)
    return (config.architecture,) if config.architecture else ()


async def read_config(source: Source, name: str, platform: Platform, limits: ImageLimits) -> ImageConfig:
    """Return the configuration of the image for `platform`. Raises ImageError."""
    manifest = (await find_image(await source.resolve(), name, platform, source.manifest)).manifest
    return parse_config(await read_small(source, manifest.config, limits.max_manifest_bytes), manifest, name)[0]


async def read_platform_digest(source: Source, name: str, platform: Platform) -> str:
    """Return the digest of the manifest for `platform`. Raises ImageError."""
    return (await find_image(await source.resolve(), name, platform, source.manifest)).digests[-1]
