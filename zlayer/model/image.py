"""Images as stored on a node: what a container is created from, independent of where the image came from."""

from collections.abc import Iterable
from pathlib import Path
from typing import Literal

import msgspec


class ImageCheck(msgspec.Struct, frozen=True, kw_only=True):
    """An image's HEALTHCHECK. 0: not set."""

    argv: tuple[str, ...]
    interval_s: float = 0.0
    timeout_s: float = 0.0
    start_grace_s: float = 0.0
    retries: int = 0


class ImageConfig(msgspec.Struct, frozen=True, kw_only=True):
    """The image's defaults for its process (OCI image specification, config.md). Missing values are empty."""

    entrypoint: tuple[str, ...] = ()
    cmd: tuple[str, ...] = ()
    env: dict[str, str] = {}
    user: str = ""  # uid|name[:gid|group]
    workdir: str = ""
    stop_signal: str = ""
    exposed_ports: tuple[str, ...] = ()  # ports such as `80/tcp`
    volumes: tuple[str, ...] = ()  # folders whose data should outlive the container, as written in the image
    labels: dict[str, str] = {}
    check: ImageCheck | None = None
    architecture: str
    os: str


class StoredImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image whose layers are unpacked on this node. The layers are lower folders of an overlayfs, lowest first,
    without duplicates."""

    reference: str  # the normalized name of the stored image
    digest: str  # digest of the manifest for this machine's platform
    layers: tuple[Path, ...]
    config: ImageConfig


class ServerImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image that a server provides, so that no registry needs to have it. It was uploaded there, or put into a
    folder."""

    digest: str  # what the image's name currently refers to on that server
    peer: str  # host:port from which other nodes download the image
    sent_at: float = 0.0  # when the image was uploaded, in Unix seconds; 0: it was put into a folder


class UploadedImage(msgspec.Struct, frozen=True, kw_only=True):
    """An image that was uploaded to one server, as reported to the other servers."""

    digest: str
    sent_at: float  # Unix seconds


LayerState = Literal["waiting", "fetching", "storing", "done"]


class LayerProgress(msgspec.Struct, frozen=True, kw_only=True):
    """Download progress of one layer, in compressed bytes."""

    digest: str
    size_bytes: int
    done_bytes: int = 0
    state: LayerState = "waiting"


class PullProgress(msgspec.Struct, frozen=True, kw_only=True):
    """Progress of a pull, in bytes of compressed layers. Layers that were already stored count as done."""

    reference: str
    layers: tuple[LayerProgress, ...] = ()  # layers of the image, lowest first
    layers_done: int
    layers_total: int
    bytes_done: int
    bytes_total: int


class NeededImage(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """An image that a service needs for its next start or for a roll-back, so that no node may delete it."""

    service: str  # DEPLOYMENT/SERVICE
    digest: str = ""
    name: str = ""  # only if the revision has no digest, like those of the first releases


def services_by_image(images: Iterable[NeededImage]) -> dict[str, str]:
    """Return one service for each image, by the image's digest, else by its name."""
    return {image.digest or image.name: image.service for image in images}


class RevisionImage(msgspec.Struct, frozen=True, order=True):
    """An image as a revision names it."""

    name: str  # as in the deployment file
    digest: str = ""  # empty in revisions of the first releases


class Upload(msgspec.Struct, frozen=True, kw_only=True):
    """An image of a revision that was uploaded to a server."""

    image: RevisionImage
    resolved: str  # its digest, even if the revision has none
    sent_at: float = 0.0  # Unix time of the upload; 0: unknown
    has_name: bool = False  # False: the name means a newer image by now


class UploadsRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`images/uploads/N/D`: the uploaded images of the kept revisions of a deployment, as a server knows them."""

    stored: tuple[Upload, ...] = ()
    lacking: tuple[Upload, ...] = ()  # not on this server


class ImageUpdate(msgspec.Struct, frozen=True, kw_only=True):
    """What the registry had at the last check of an image that a service runs."""

    image: RevisionImage
    tag_digest: str = ""  # what the image's tag named
    is_moved: bool = False  # the tag named another image for the leader's platform
    newer_tags: tuple[str, ...] = ()
    since: float = 0.0  # Unix time of the first check that found an update; 0: there is none


class UpdatesRecord(msgspec.Struct, frozen=True, kw_only=True):
    """`images/updates/own`: the result of the last check for newer images."""

    checked_at: float = 0.0  # Unix seconds
    images: tuple[ImageUpdate, ...] = ()
