"""Bodies of the API for images and registries."""

from typing import Annotated

import msgspec

from zlayer.model.image import PullProgress


class ImageView(msgspec.Struct, frozen=True, kw_only=True):
    """A stored image."""

    name: str  # the complete reference
    digest: str
    platform: str
    size_bytes: int  # size of the compressed layers
    pulled_at: float
    used_at: float
    in_use: bool


class ImageDetails(msgspec.Struct, frozen=True, kw_only=True):
    """A stored image with its defaults for processes."""

    name: str
    digest: str
    resolved: str  # the digest that the reference names: of an index, or of the image itself
    platform: str
    size_bytes: int
    pulled_at: float
    used_at: float
    in_use: bool
    layers: list[str]  # diff ids, lowest first
    entrypoint: list[str]
    cmd: list[str]
    env: dict[str, str]
    user: str
    workdir: str
    labels: dict[str, str]
    ports: list[str] = []  # that the image exposes, such as `80/tcp`
    volumes: list[str] = []  # folders that the image declares for data


class PruneRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Which unused images to delete."""

    unused_for_s: float = 0.0
    dry_run: bool = False


class PruneResponse(msgspec.Struct, frozen=True, kw_only=True):
    """References, blobs and layers that were deleted, or would be deleted without `dry_run`."""

    references: list[str]
    blobs: int
    layers: int
    freed_bytes: int
    dry_run: bool


class VerifyRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Whether to delete corrupt images and download them again."""

    repair: bool = True


class ImageFault(msgspec.Struct, frozen=True, kw_only=True):
    """Corrupt data in the image storage. `kind` is blob, layer or reference."""

    kind: str
    name: str
    why: str
    repaired: bool


class PullRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Download an image, even if it is already stored."""

    reference: str


class PushRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Upload a stored image to a registry under another name.

    `mount_from` names other repositories in that registry which may already have its blobs.
    """

    reference: str
    target: str
    mount_from: tuple[str, ...] = ()


class PushResponse(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a push."""

    digest: str
    blobs_sent: int
    blobs_there: int
    bytes_sent: int


class ReferrerView(msgspec.Struct, frozen=True, kw_only=True):
    """An object in a registry that refers to an image: a signature, an attestation or a software bill of materials."""

    digest: str
    artifact_type: str
    size_bytes: int


class RemovedView(msgspec.Struct, frozen=True, kw_only=True):
    """An image that was deleted from a registry."""

    digest: str


class ImportRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True, omit_defaults=True):
    """Give a name to an uploaded manifest. All blobs that it refers to must have been uploaded."""

    reference: str
    digest: str
    documents: Annotated[tuple[bytes, ...], msgspec.Meta(max_length=16)] = ()  # small blobs, which are stored first


class OfferedLayer(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """A layer that a client has."""

    diff_id: str  # digest of the tar file
    digest: str  # digest of the client's blob, which may be compressed
    size_bytes: int  # of that blob


class LayerLookup(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The parts of an image that a client is about to upload."""

    reference: str  # the image's name; its tag does not matter
    layers: Annotated[tuple[OfferedLayer, ...], msgspec.Meta(max_length=1024)] = ()
    documents: Annotated[tuple[str, ...], msgspec.Meta(max_length=16)] = ()  # digests of configs and manifests
    keeps_digests: bool = False  # the client will not replace a blob by another one with the same diff id


class StoredBlob(msgspec.Struct, frozen=True, kw_only=True):
    """The node's blob of a layer, as a manifest describes it."""

    digest: str
    size_bytes: int
    media_type: str


class StoredLayers(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has of an image."""

    blobs: list[str] = []  # digests
    layers: dict[str, StoredBlob] = {}  # by diff id
    manifests: dict[str, bytes] = {}  # of equal images in the same repository, by the digest of their config
    bases: list[str] = []  # layers that probably have most bytes of the missing ones


class LoginRequest(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """Credentials for a registry. An identity token replaces user name and password.

    With `secret`, they are stored under this name for services with the same `image.pull_secret`. Otherwise, this node
    uses them.
    """

    username: str = ""
    password: str = ""
    identity_token: str = ""
    secret: str = ""


class PullSecretView(msgspec.Struct, frozen=True, kw_only=True):
    """A pull secret without its credentials."""

    name: str
    registry: str
    username: str
    made_at: float


class PullLine(msgspec.Struct, frozen=True, kw_only=True):
    """One line in the response of a followed pull. The last line contains the image or an error."""

    progress: PullProgress | None = None
    image: ImageView | None = None
    error: dict[str, str] | None = None  # code, what, where, why, fix
