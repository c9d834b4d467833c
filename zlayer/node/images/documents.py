"""Parses and checks manifests, indexes and image configs. Pure.

Supports the OCI image specification 1.1 (manifest.md, image-index.md, config.md) and Docker's schema 2, whose documents
have the same structure. Schema 1 and artifacts are refused with their own messages.
"""

import contextlib
from typing import Annotated, Any, TypeVar

import msgspec

from zlayer.config import ImageLimits
from zlayer.errors import ImageNotFoundError, ManifestInvalidError
from zlayer.model.image import ImageCheck, ImageConfig
from zlayer.model.platform import Platform, rank

OCI_INDEX = "application/vnd.oci.image.index.v1+json"
OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
DOCKER_INDEX = "application/vnd.docker.distribution.manifest.list.v2+json"
DOCKER_MANIFEST = "application/vnd.docker.distribution.manifest.v2+json"
INDEXES = frozenset({OCI_INDEX, DOCKER_INDEX})
MANIFESTS = frozenset({OCI_MANIFEST, DOCKER_MANIFEST})
ACCEPT = ", ".join([OCI_INDEX, OCI_MANIFEST, DOCKER_INDEX, DOCKER_MANIFEST])

CONFIGS = frozenset({"application/vnd.oci.image.config.v1+json", "application/vnd.docker.container.image.v1+json"})
EARLY_DOCKER_CONFIG = "application/octet-stream"  # config type in images of Docker 1.10 and 1.11 (moby/moby#21949)
LAYERS = frozenset(
    {
        "application/vnd.oci.image.layer.v1.tar",
        "application/vnd.oci.image.layer.v1.tar+gzip",
        "application/vnd.oci.image.layer.v1.tar+zstd",
        "application/vnd.oci.image.layer.nondistributable.v1.tar",
        "application/vnd.oci.image.layer.nondistributable.v1.tar+gzip",
        "application/vnd.oci.image.layer.nondistributable.v1.tar+zstd",
        "application/vnd.docker.image.rootfs.diff.tar",
        "application/vnd.docker.image.rootfs.diff.tar.gzip",
        "application/vnd.docker.image.rootfs.diff.tar.zstd",
        "application/vnd.docker.image.rootfs.foreign.diff.tar.gzip",
    }
)
REF_NAME = "org.opencontainers.image.ref.name"  # annotation with the tag of an image in a layout's index.json

Digest = Annotated[str, msgspec.Meta(pattern="^sha256:[0-9a-f]{64}$")]
Size = Annotated[int, msgspec.Meta(ge=0)]
T = TypeVar("T")


class Descriptor(msgspec.Struct, frozen=True, rename="camel"):
    """Describes a blob by its type, its digest and its size in bytes."""

    media_type: str
    digest: Digest
    size: Size
    annotations: dict[str, str] | None = None
    platform: Platform | None = None
    artifact_type: str = ""  # only set in lists of referrers


class Manifest(msgspec.Struct, frozen=True, rename="camel"):
    """An image for one platform."""

    config: Descriptor
    layers: tuple[Descriptor, ...]
    media_type: str = ""  # OCI manifests may omit their media type


class Index(msgspec.Struct, frozen=True):
    """Several manifests, for example one for each platform."""

    manifests: tuple[Descriptor, ...]


class _Process(msgspec.Struct, frozen=True, rename="pascal"):
    """`config` of an image config. Go writes null for empty fields."""

    user: str | None = None
    exposed_ports: dict[str, Any] | None = None
    env: tuple[str, ...] | None = None
    entrypoint: tuple[str, ...] | None = None
    cmd: tuple[str, ...] | None = None
    working_dir: str | None = None
    volumes: Any = None  # a map by the specification; other types are ignored
    labels: dict[str, str] | None = None
    stop_signal: str | None = None
    healthcheck: Any = None  # Docker's extensions: an image runs even if they are invalid
    shell: Any = None


class _Healthcheck(msgspec.Struct, frozen=True, rename="pascal"):
    """Times are in nanoseconds."""

    test: tuple[str, ...]
    interval: Size = 0
    timeout: Size = 0
    start_period: Size = 0
    retries: Size = 0


class _RootFs(msgspec.Struct, frozen=True):
    diff_ids: tuple[Digest, ...]


class _Config(msgspec.Struct, frozen=True):
    rootfs: _RootFs
    architecture: str = ""
    os: str = ""
    config: _Process | None = None


class _Shape(msgspec.Struct, frozen=True, rename="camel"):
    """The fields that show what kind of document it is."""

    media_type: str = ""
    schema_version: int = 2
    manifests: Any = None
    layers: Any = None
    config: Any = None
    artifact_type: str | None = None


def media_type_of(body: bytes, name: str) -> str:
    """Return the media type of a manifest or an index. OCI documents may omit it. `name`: see `parse_document`.
    Raises ManifestInvalidError."""
    shape = _decode(body, _Shape, name)
    return shape.media_type or (OCI_MANIFEST if shape.manifests is None else OCI_INDEX)


def parse_document(body: bytes, name: str, *, media_type: str = "") -> Manifest | Index:
    """Parse a manifest or an index. `name`: the image, for error messages; `media_type`: what the registry called it.

    The content determines the kind. A document that could be read as both kinds, or that contradicts the registry's
    media type, is refused: a reader and a signer could otherwise see two different images in it. Raises
    ManifestInvalidError.
    """
    shape = _decode(body, _Shape, name)
    registry_type = media_type.partition(";")[0].strip().lower()
    if shape.schema_version == 1 or registry_type.startswith("application/vnd.docker.distribution.manifest.v1"):
        raise _invalid(name, "it is a Docker schema 1 manifest, which no build since 2016 writes", "push it again")
    if shape.manifests is not None and (shape.layers is not None or shape.config is not None):
        raise _invalid(name, "it is a manifest and an index at once")
    if shape.manifests is None and shape.layers is None:
        raise _invalid(
            name, f"it has neither layers nor manifests (media type {registry_type or shape.media_type or 'unknown'})"
        )
    allowed = INDEXES if shape.manifests is not None else MANIFESTS
    for claimed in (shape.media_type, registry_type if registry_type in INDEXES | MANIFESTS else ""):
        if claimed and claimed not in allowed:
            raise _invalid(name, f"media type {claimed} does not fit what it holds")
    if shape.manifests is not None:
        return _decode(body, Index, name)
    return _decode(body, Manifest, name)


def check_manifest(manifest: Manifest, name: str, limits: ImageLimits) -> None:
    """Refuse a manifest that is not an image, or exceeds the limits. Raises ManifestInvalidError."""
    configs = CONFIGS | {EARLY_DOCKER_CONFIG} if manifest.media_type == DOCKER_MANIFEST else CONFIGS
    if manifest.config.media_type not in configs:
        raise _invalid(name, f"its config has media type {manifest.config.media_type}: it is an artifact, not an image")
    if manifest.config.size > limits.max_manifest_bytes:
        raise _invalid(name, f"its config has {manifest.config.size} bytes, more than {limits.max_manifest_bytes}")
    if not manifest.layers:
        raise _invalid(name, "it has no layers")
    if len(manifest.layers) > limits.max_layers:
        raise _invalid(name, f"it has {len(manifest.layers)} layers, more than {limits.max_layers}")
    for layer in manifest.layers:
        if layer.media_type not in LAYERS:
            raise _invalid(name, f"layer {layer.digest} has the unsupported media type {layer.media_type}")
        if not 0 < layer.size <= limits.max_layer_bytes:
            raise _invalid(name, f"layer {layer.digest} has {layer.size} bytes")


def check_platform(config: ImageConfig, name: str, platform: Platform) -> None:
    """Refuse an image that declares another platform than this machine's. Raises ImageNotFoundError."""
    offered = Platform(architecture=config.architecture, os=config.os or platform.os)
    if config.architecture and rank(offered, msgspec.structs.replace(platform, variant="")) is None:
        raise ImageNotFoundError(
            f"{name} has no image for {platform}",
            why=f"it is for {offered}",
            fix=f"build it for {platform}, or for both",
        )


def parse_config(body: bytes, manifest: Manifest, name: str) -> tuple[ImageConfig, tuple[str, ...]]:
    """Parse an image config. Return the settings for its process, and the diff ids of its layers, lowest first.

    Raises ManifestInvalidError, also if the number of layers differs from the manifest's.
    """
    document = _decode(body, _Config, name)
    if len(document.rootfs.diff_ids) != len(manifest.layers):
        raise _invalid(
            name, f"its config has {len(document.rootfs.diff_ids)} diff ids for {len(manifest.layers)} layers"
        )
    process = document.config or _Process()
    config = ImageConfig(
        entrypoint=process.entrypoint or (),
        cmd=process.cmd or (),
        env=dict(_variable(text) for text in process.env or ()),
        user=process.user or "",
        workdir=process.working_dir or "",
        stop_signal=process.stop_signal or "",
        exposed_ports=tuple(sorted(process.exposed_ports or ())),
        volumes=tuple(sorted(process.volumes)) if isinstance(process.volumes, dict) else (),
        labels=process.labels or {},
        check=_read_check(process),
        architecture=document.architecture,
        os=document.os,
    )
    return config, document.rootfs.diff_ids


def _read_check(process: _Process) -> ImageCheck | None:
    with contextlib.suppress(msgspec.ValidationError, OverflowError):
        check = msgspec.convert(process.healthcheck, _Healthcheck)
        shell = msgspec.convert(process.shell or ("/bin/sh", "-c"), tuple[str, ...])
        if len(check.test) > 1 and check.test[0] in ("CMD", "CMD-SHELL"):
            return ImageCheck(
                argv=(*(shell if check.test[0] == "CMD-SHELL" else ()), *check.test[1:]),
                interval_s=check.interval / 1e9,
                timeout_s=check.timeout / 1e9,
                start_grace_s=check.start_period / 1e9,
                retries=min(check.retries, 1000),
            )
    return None


def _variable(text: str) -> tuple[str, str]:
    name, _, value = text.partition("=")
    return name, value


def _decode(body: bytes, kind: type[T], name: str) -> T:
    try:
        return msgspec.json.decode(body, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as exc:
        raise _invalid(name, f"it does not decode: {exc}") from exc


def _invalid(name: str, why: str, fix: str = "") -> ManifestInvalidError:
    return ManifestInvalidError(f"the manifest of {name} cannot be used", why=why, fix=fix)
