"""Reads images on this machine: OCI layouts in folders and archives, and archives of `docker save`.

Uses the standard library only. Unpacks nothing: a blob is a range of the archive.
"""

import hashlib
import io
import json
import tarfile
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import IO, Any, BinaryIO

import msgspec

from zlayer.errors import ImageError, ImageNotFoundError, ManifestInvalidError
from zlayer.model.image_api import OfferedLayer, StoredBlob
from zlayer.model.platform import Platform, parse_platform, rank

OCI_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
OCI_CONFIG = "application/vnd.oci.image.config.v1+json"
OCI_LAYER = "application/vnd.oci.image.layer.v1.tar"
INDEXES = ("application/vnd.oci.image.index.v1+json", "application/vnd.docker.distribution.manifest.list.v2+json")
REF_NAME = "org.opencontainers.image.ref.name"
FULL_NAME = "io.containerd.image.name"  # `docker save` writes the full name here, and only the tag in ref.name
SUBJECT = "io.containerd.manifest.subject"  # marks a signature or an attestation of another entry
MAX_DOCUMENT_BYTES = 4 << 20


class Blob(msgspec.Struct, frozen=True):
    """A blob that can be uploaded."""

    digest: str
    size_bytes: int
    open: Callable[[], BinaryIO]


class LocalImage(msgspec.Struct, frozen=True):
    """An image with its blobs, of which the manifest must be uploaded last. `names`: its names in the archive."""

    manifest: Blob
    blobs: tuple[Blob, ...]  # first the configuration, then layers; for several platforms, their manifests are last
    names: tuple[str, ...]
    layers: frozenset[str] = frozenset()  # digests
    platforms: "Mapping[str, LocalImage]" = {}  # the images of an index


@contextmanager
def open_images(
    path: Path, platform: Platform, tag: str = "", file: IO[bytes] | None = None, *, is_one: bool = False
) -> Iterator[list[LocalImage]]:
    """Yield the images in a layout folder or archive: only those for `platform`, and with `tag` only the one of that
    name.

    `is_one`: raise an error if there are several. `file`: the opened archive; `path` is then only its name for
    messages. Raises ImageNotFoundError, ManifestInvalidError, ImageError.
    """
    try:
        if file is None and path.is_dir():
            folder = _Folder(path)
            yield [
                _from_layout(folder, platform, name, path) for name in _select_names(folder, tag, path, is_one=is_one)
            ]
            return
        with tarfile.open(path if file is None else None, "r:*", file) as archive:
            files = _Archive(archive)
            names = _select_names(files, tag, path, is_one=is_one)
            is_layout = _is_layout(files, path)
            yield [
                _from_layout(files, platform, name, path) if is_layout else _from_docker(files, name, path)
                for name in names
            ]
    except (OSError, tarfile.TarError, EOFError) as exc:
        raise ImageError("the image cannot be read", where=str(path), why=str(exc)) from exc
    except (ValueError, KeyError, TypeError, IndexError, AttributeError) as exc:
        raise ManifestInvalidError(
            "the image cannot be understood", where=str(path), why=f"{type(exc).__name__}: {exc}"
        ) from exc


class _Folder:
    def __init__(self, root: Path) -> None:
        self._root = root

    def __contains__(self, name: str) -> bool:
        return (self._root / name).is_file()

    def size(self, name: str) -> int:
        return (self._root / name).stat().st_size

    def open(self, name: str) -> BinaryIO:
        return (self._root / name).open("rb")


class _Archive:
    def __init__(self, archive: tarfile.TarFile) -> None:
        self._archive = archive
        self._members = {member.name.removeprefix("./"): member for member in archive}

    def __contains__(self, name: str) -> bool:
        return name in self._members

    def size(self, name: str) -> int:
        return self._target(name).size

    def open(self, name: str) -> BinaryIO:
        file = self._archive.extractfile(self._target(name))
        if file is None:
            raise ManifestInvalidError(f"{name} is not a file in the archive")
        return file  # type: ignore[return-value]  # it has all methods of BinaryIO

    def _target(self, name: str) -> tarfile.TarInfo:
        """Resolve a symbolic link: `docker save` stores a shared layer once, and links to it."""
        member = self._members[name]
        if member.issym():
            parts: list[str] = name.split("/")[:-1]
            for part in member.linkname.split("/"):
                if part == "..":
                    parts.pop()
                elif part != ".":
                    parts.append(part)
            member = self._members["/".join(parts)]
        return member


_Files = _Folder | _Archive


def _select_names(files: _Files, tag: str, path: Path, *, is_one: bool) -> list[str]:
    """Return the names of the images to read: `tag`, else all names; an empty name stands for the only image."""
    if tag or is_one:
        return [tag]
    if _is_layout(files, path):
        entries = _list_entries(files, path)
        # An image with two names has two entries.
        images_and_names = [(entry["digest"], _names(entry)[:1]) for entry in entries]
    else:
        entries = _document(files, "manifest.json", path)
        images_and_names = [(number, entry.get("RepoTags") or []) for number, entry in enumerate(entries)]
    names = sorted({name for _, image_names in images_and_names for name in image_names})
    unnamed_images = {image for image, _ in images_and_names} - {
        image for image, image_names in images_and_names if image_names
    }
    return names if len(names) > 1 and not unnamed_images else [""]


def _is_layout(files: _Files, path: Path) -> bool:
    """Return whether index.json lists the images. Docker may list an image without a name only in manifest.json."""
    return "index.json" in files and ("manifest.json" not in files or bool(_list_entries(files, path)))


def _list_entries(files: _Files, path: Path) -> list[dict[str, Any]]:
    """Return the images in index.json. Since Docker 29.1, `docker save` also lists their signatures there."""
    entries = _document(files, "index.json", path)["manifests"] or ()
    return [entry for entry in entries if _names(entry) or SUBJECT not in (entry.get("annotations") or {})]


def _document(files: _Files, name: str, path: Path) -> Any:
    if name not in files:
        raise ImageNotFoundError("this is not an image", where=str(path), why=f"it has no {name}")
    if files.size(name) > MAX_DOCUMENT_BYTES:
        raise ManifestInvalidError(f"{name} is too large", where=str(path))
    with files.open(name) as file:
        return json.loads(file.read())


def _blob(files: _Files, digest: str) -> Blob:
    algorithm, _, value = digest.partition(":")
    name = f"blobs/{algorithm}/{value}"
    if name not in files:
        raise ImageNotFoundError("the image is incomplete", why=f"the blob {digest} is missing")
    return Blob(digest, files.size(name), lambda: files.open(name))


def _from_layout(files: _Files, platform: Platform, tag: str, path: Path) -> LocalImage:
    entries = _list_entries(files, path)
    matching = [entry for entry in entries if not tag or tag in _names(entry)]
    if not matching:
        raise ImageNotFoundError(f"the archive has no {tag or 'image'}", where=str(path), why=_available_names(entries))
    if len({entry["digest"] for entry in matching}) > 1 and not tag:
        raise ImageNotFoundError(
            "the archive has several images", where=str(path), why=_available_names(entries), fix="--tag"
        )
    entry = matching[0]
    while entry["mediaType"] in INDEXES:
        algorithm, _, value = entry["digest"].partition(":")
        entry = _for_platform(_document(files, f"blobs/{algorithm}/{value}", path)["manifests"], platform, path)
    manifest = _blob(files, entry["digest"])
    with manifest.open() as file:
        document = json.loads(file.read(MAX_DOCUMENT_BYTES))
    layers = dict.fromkeys(blob["digest"] for blob in document["layers"])
    blobs = tuple(_blob(files, digest) for digest in {document["config"]["digest"]: None, **layers})
    return LocalImage(manifest, blobs, tuple(_names(matching[0])), frozenset(layers))


def _for_platform(entries: list[dict[str, Any]], platform: Platform, path: Path) -> dict[str, Any]:
    offers = [msgspec.convert(entry["platform"], Platform) if entry.get("platform") else platform for entry in entries]
    ranked = [
        (preference, index)
        for index, offered in enumerate(offers)
        if (preference := rank(offered, platform)) is not None
    ]
    if not ranked:
        platforms = ", ".join(sorted(map(str, offers))) or "nothing"
        raise ImageNotFoundError(
            "the image is not for the node", where=str(path), why=f"the node is {platform}, the image has {platforms}"
        )
    return entries[min(ranked)[1]]


def _names(entry: dict[str, Any]) -> list[str]:
    annotations = entry.get("annotations") or {}
    return [annotations[key] for key in (FULL_NAME, REF_NAME) if annotations.get(key)]


def _available_names(entries: list[dict[str, Any]]) -> str:
    names = sorted({name for entry in entries for name in _names(entry)})
    return f"it has {', '.join(names) or 'images without a name'}"


def _from_docker(files: _Files, tag: str, path: Path) -> LocalImage:
    """Read an archive of `docker save` before version 25: it has a config and uncompressed layers, but no manifest."""
    entries = _document(files, "manifest.json", path)
    matching = [entry for entry in entries if not tag or tag in (entry.get("RepoTags") or ())]
    if len(matching) != 1:
        names = ", ".join(name for entry in entries for name in entry.get("RepoTags") or ()) or "images without a name"
        raise ImageNotFoundError("name one of the images", where=str(path), why=f"the archive has {names}", fix="--tag")
    entry = matching[0]
    config = _hash_blob(files, entry["Config"])
    layers = [_hash_blob(files, name) for name in entry["Layers"]]
    document = {
        "schemaVersion": 2,
        "mediaType": OCI_MANIFEST,
        "config": {"mediaType": OCI_CONFIG, "digest": config.digest, "size": config.size_bytes},
        "layers": [{"mediaType": OCI_LAYER, "digest": layer.digest, "size": layer.size_bytes} for layer in layers],
    }
    manifest = _memory_blob(json.dumps(document).encode())
    unique = {blob.digest: blob for blob in (config, *layers)}
    own_names = (tag,) if tag else tuple(entry.get("RepoTags") or ())
    return LocalImage(manifest, tuple(unique.values()), own_names, frozenset(layer.digest for layer in layers))


def join_platforms(images: Mapping[str, LocalImage]) -> LocalImage:
    """Return images for several platforms, such as linux/arm64, as one image: an index (OCI image specification,
    image-index.md)."""
    entries = []
    for name, image in images.items():
        with image.manifest.open() as file:
            kind = json.loads(file.read(MAX_DOCUMENT_BYTES)).get("mediaType") or OCI_MANIFEST
        platform = {key: value for key, value in msgspec.to_builtins(parse_platform(name)).items() if value}
        entry = {"mediaType": kind, "digest": image.manifest.digest, "size": image.manifest.size_bytes}
        entries.append({**entry, "platform": platform})
    body = json.dumps({"schemaVersion": 2, "mediaType": INDEXES[0], "manifests": entries}).encode()
    blobs = {blob.digest: blob for image in images.values() for blob in image.blobs}
    blobs |= {image.manifest.digest: image.manifest for image in images.values()}
    layers = frozenset[str]().union(*(image.layers for image in images.values()))
    return LocalImage(_memory_blob(body), tuple(blobs.values()), (), layers, images)


def read_document(blob: Blob) -> bytes:
    """Return the content of a manifest or config."""
    with blob.open() as file:
        return file.read(MAX_DOCUMENT_BYTES)


def list_layers(image: LocalImage) -> dict[str, OfferedLayer]:
    """Return the layers by digest; none of an invalid image, which the node will refuse with the reason."""
    layers: dict[str, OfferedLayer] = {}
    sizes = {blob.digest: blob.size_bytes for blob in image.blobs}
    for part in image.platforms.values() or (image,):
        with suppress(ValueError, KeyError, TypeError):
            diff_ids = json.loads(read_document(part.blobs[0]))["rootfs"]["diff_ids"]
            digests = [layer["digest"] for layer in json.loads(read_document(part.manifest))["layers"]]
            pairs = zip(digests, diff_ids, strict=True)
            layers |= {one: OfferedLayer(diff_id=diff_id, digest=one, size_bytes=sizes[one]) for one, diff_id in pairs}
    return layers


def replace_layers(image: LocalImage, stored: Mapping[str, StoredBlob], manifests: Mapping[str, bytes]) -> LocalImage:
    """Return the image with manifests that name the node's blobs. `stored`: these blobs, by the digest of the local
    ones. `manifests`: the node's, by the digest of their config; with them, an unchanged image keeps its digest."""
    if image.platforms:
        return join_platforms({name: replace_layers(one, stored, manifests) for name, one in image.platforms.items()})
    body = manifests.get(image.blobs[0].digest)
    if body is None and not image.layers.isdisjoint(stored):
        document = json.loads(read_document(image.manifest))
        # Docker's own manifest format has no layers with zstd
        document["mediaType"], document["config"]["mediaType"] = OCI_MANIFEST, OCI_CONFIG
        for layer in document["layers"]:
            if blob := stored.get(layer["digest"]):
                layer.clear()  # annotations describe the former blob
                layer.update(mediaType=blob.media_type, digest=blob.digest, size=blob.size_bytes)
            compression = layer["mediaType"][-4:]
            layer["mediaType"] = f"{OCI_LAYER}+{compression}" if compression in ("gzip", "zstd") else OCI_LAYER
        body = json.dumps(document, sort_keys=True).encode()
    return image if body is None else msgspec.structs.replace(image, manifest=_memory_blob(body))


def _memory_blob(body: bytes) -> Blob:
    return Blob(f"sha256:{hashlib.sha256(body).hexdigest()}", len(body), lambda: io.BytesIO(body))


def _hash_blob(files: _Files, name: str) -> Blob:
    hash_ = hashlib.sha256()
    with files.open(name) as file:
        while piece := file.read(1 << 20):
            hash_.update(piece)
    return Blob(f"sha256:{hash_.hexdigest()}", files.size(name), lambda: files.open(name))
