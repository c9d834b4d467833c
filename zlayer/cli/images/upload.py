"""Uploads an image to a node: only the layers that the node lacks, and of those only the changes (docs/deltas.md)."""

import gzip
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import cached_property
from http import HTTPStatus
from typing import BinaryIO, cast

import msgspec

from zlayer.base.units import format_mib
from zlayer.cli.images.images import TRANSFER_TIMEOUT_S
from zlayer.cli.images.local_images import Blob, LocalImage, list_layers, read_document, replace_layers
from zlayer.cli.images.status_line import StatusLine
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.client.responses import decode_response
from zlayer.errors import ImageError
from zlayer.model.image_api import ImageView, ImportRequest, LayerLookup, StoredBlob, StoredLayers
from zlayer.spec.reference import tag_with_digest

LAYERS_PATH = "/api/v1/layers"
CONTENT_PATH = "/api/v1/content"
READ_BYTES = 1 << 20
MIN_COMPRESSED_BYTES = 1 << 16  # smaller blobs are sent as they are
_COMPRESSED = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")  # the first bytes of gzip and zstd
_GZIP = 16 + zlib.MAX_WBITS
_MAX_INLINE_BYTES = 1 << 16  # a config or manifest up to this size needs no request of its own
_RETRIED = (400, 404, 405, 409, 422, 500)  # refusals of a delta that a whole upload may not get
_NO_ROOM = f"urn:zlayer:problem:{ImageError.code}"


class SentImage(msgspec.Struct, frozen=True):
    """A stored image, and what was sent for it. Its blobs are layers, a configuration and a manifest."""

    name: str
    digest: str
    new_blobs: int
    existing: int  # number of blobs that the node had
    layers: int
    new_layers: int
    sent_bytes: int  # after compression
    whole_bytes: int  # size of the new layers as the builder wrote them; 0 unless one was sent as a delta


def look_up(client: ApiClient, lookup: LayerLookup) -> tuple[StoredLayers, bool]:
    """Return what the node has of an image, and whether the node accepts deltas. Raises ApiError."""
    with suppress(ApiError):  # of an older node; after another refusal, the upload gets the reason
        return client.send("POST", f"{LAYERS_PATH}/lookup", lookup, StoredLayers), True
    paths = {one: f"{CONTENT_PATH}/{one}" for one in (*(layer.digest for layer in lookup.layers), *lookup.documents)}
    with client.read_ahead("HEAD", paths.values()):
        return StoredLayers(blobs=[digest for digest, path in paths.items() if client.exists(path)]), False


def send_image(
    client: ApiClient, image: LocalImage, name: str, line: StatusLine, *, is_built: bool = False
) -> SentImage:
    """Upload what the node lacks of an image, and store the image as `name`. Raises ApiError.

    `is_built`: the node may compress the layers differently. That changes the digest, which becomes the tag of `name`.
    """
    layers = list_layers(image)
    others = tuple(blob.digest for blob in (*image.blobs, image.manifest) if blob.digest not in layers)
    lookup = LayerLookup(reference=name, layers=(*layers.values(),), documents=others, keeps_digests=not is_built)
    found, accepts_deltas = look_up(client, lookup)
    missing = [blob for blob in image.blobs if blob.digest in layers and blob.digest not in found.blobs]
    replaced = {
        one.digest: own for one in missing if is_built and (own := found.layers.get(layers[one.digest].diff_id))
    }
    missing = [blob for blob in missing if blob.digest not in replaced]
    deltas, sent_bytes = _DeltaSender(client, name, found.bases, line, compresses=is_built), 0
    # The node unpacks only the first platform, and may not recognize the others' layers. If their compression depended
    # on the bases, an unchanged image would get a new digest.
    unpacked = next(iter(image.platforms.values()), image).layers
    for number, blob in enumerate(missing, 1):
        position = f"{number} of {len(missing)}"
        diff_id = layers[blob.digest].diff_id
        may_rebuild = accepts_deltas and (blob.digest == diff_id or blob.digest in unpacked)
        if may_rebuild and (rebuilt := deltas.send(blob, diff_id, position)):
            replaced[blob.digest] = rebuilt
        else:
            sent_bytes += _send_blob(client, blob, position, line)
    if is_built:
        image = replace_layers(image, replaced, found.manifests)
        name = tag_with_digest(name, image.manifest.digest)
    documents = [blob for blob in (*image.blobs, image.manifest) if blob.digest not in (*layers, *found.blobs)]
    inline = []
    for number, blob in enumerate(documents, 1):
        if accepts_deltas and blob.size_bytes <= _MAX_INLINE_BYTES:
            inline.append(read_document(blob))
        else:
            sent_bytes += _send_blob(client, blob, f"{number} of {len(documents)}", line)
    line.show("the node unpacks the image", is_last=True)
    body = ImportRequest(reference=name, digest=image.manifest.digest, documents=tuple(inline))
    stored = client.send("POST", "/api/v1/images/import", body, ImageView, timeout_s=TRANSFER_TIMEOUT_S)
    return SentImage(
        name=name if is_built else stored.name,
        digest=stored.digest,
        new_blobs=len(missing) + len(documents),
        existing=len(image.blobs) + 1 - len(missing) - len(documents),
        layers=len(image.layers),
        new_layers=len(missing),
        sent_bytes=sent_bytes + deltas.sent_bytes + sum(map(len, inline)),
        whole_bytes=sum(blob.size_bytes for blob in missing) if deltas.has_used_bases else 0,
    )


class _DeltaSender:
    """Sends the layers of one image as deltas. A delta without bases is the whole layer, compressed by zstd.

    The encoder is imported late: most commands send no layer, and a Python may lack zstd.
    """

    def __init__(self, client: ApiClient, name: str, bases: list[str], line: StatusLine, *, compresses: bool) -> None:
        self._client = client
        self._name = name
        self._bases = ",".join(bases) if client.is_remote else ""
        self._line = line
        self._compresses = compresses
        self.sent_bytes = 0
        self.has_used_bases = False

    def send(self, blob: Blob, diff_id: str, position: str) -> StoredBlob | None:
        """Return the node's blob of the layer; None: the blob has to be sent as it is. Raises ApiError."""
        is_tar = blob.digest == diff_id
        with suppress(ImportError, gzip.BadGzipFile, EOFError, zlib.error):
            can_use_bases = self._bases and (is_tar or (self._compresses and _is_gzip(blob))) and self._numbers
            if can_use_bases and (stored := self._put(blob, diff_id, position, self._numbers)):
                self.has_used_bases = True
                return stored
            if is_tar and (self._compresses or self._client.is_remote):
                return self._put(blob, diff_id, position, {})
        return None

    @cached_property
    def _numbers(self) -> Mapping[bytes, int]:
        from zlayer.cli.images.delta import number_chunks

        self._line.show("comparing with the previous image", is_last=True)
        query: dict[str, object] = {"reference": self._name, "bases": self._bases}
        with suppress(ApiError):
            path = f"{LAYERS_PATH}/chunks"
            return number_chunks(self._client.raw("GET", path, query=query, timeout_s=TRANSFER_TIMEOUT_S))
        return {}

    def _put(self, blob: Blob, diff_id: str, position: str, numbers: Mapping[bytes, int]) -> StoredBlob | None:
        from zlayer.cli.images.delta import encode_delta

        is_tar = blob.digest == diff_id

        def encode(file: BinaryIO) -> Iterator[bytes]:
            reader = _ReportingReader(file, lambda _: None)
            tar = reader if is_tar else gzip.GzipFile(fileobj=cast("BinaryIO", reader), mode="rb")
            for piece in encode_delta(tar.read, numbers, is_remote=self._client.is_remote):
                yield piece
                self.sent_bytes += len(piece)
                done = f"{format_mib(reader.read_bytes)} of {format_mib(blob.size_bytes)}"
                self._line.show(f"layer {position}: read {done}, sent {format_mib(self.sent_bytes)}")

        try:
            with blob.open() as file:
                answer = self._client.upload(
                    f"{LAYERS_PATH}/{diff_id}",
                    encode(file),
                    timeout_s=TRANSFER_TIMEOUT_S,
                    reference=self._name,
                    bases=self._bases if numbers else "",
                    tar_bytes=blob.size_bytes if is_tar else 0,
                    compress=self._compresses,
                )
        except ApiError as exc:
            if exc.status not in _RETRIED or exc.problem_type == _NO_ROOM:
                raise
            self._bases = ""
            return None
        return decode_response(answer, StoredBlob, self._client.transport.where)


def _is_gzip(blob: Blob) -> bool:
    with blob.open() as file:
        return file.read(2) == _COMPRESSED[0]


def _send_blob(client: ApiClient, blob: Blob, position: str, line: StatusLine) -> int:
    """Upload a blob, and return the number of bytes sent. `position`: such as `2 of 5`.

    Docker's own image store exports layers uncompressed. They are compressed only for the transfer, so that their
    digests, by which the node finds the layers that it has, need no compression.
    """
    path = f"{CONTENT_PATH}/{blob.digest}"

    def show_progress(sent_bytes: int) -> None:
        line.show(f"blob {position}: sent {format_mib(sent_bytes)} of {format_mib(blob.size_bytes)}")

    if client.is_remote and _is_worth_compressing(blob):
        with blob.open() as file:
            body = _CompressedBody(_ReportingReader(file, show_progress))
            try:
                client.upload(path, body, timeout_s=TRANSFER_TIMEOUT_S, inflated_bytes=blob.size_bytes)
            except ApiError as exc:
                if exc.status != HTTPStatus.BAD_REQUEST:  # servers of earlier releases require Content-Length
                    raise
            else:
                return body.size_bytes
    with blob.open() as file:
        client.upload(
            path, _ReportingReader(file, show_progress), size_bytes=blob.size_bytes, timeout_s=TRANSFER_TIMEOUT_S
        )
    return blob.size_bytes


def _is_worth_compressing(blob: Blob) -> bool:
    if blob.size_bytes < MIN_COMPRESSED_BYTES:
        return False
    with blob.open() as file:
        return not file.read(4).startswith(_COMPRESSED)


class _ReportingReader:
    """A file that reports how many bytes were read."""

    def __init__(self, file: BinaryIO, on_progress: Callable[[int], None]) -> None:
        self._file = file
        self._on_progress = on_progress
        self.read_bytes = 0

    def read(self, size: int = -1) -> bytes:
        piece = self._file.read(size)
        self.read_bytes += len(piece)
        self._on_progress(self.read_bytes)
        return piece


class _CompressedBody:
    """The pieces of a file, compressed by gzip's fastest level. `size_bytes`: of the pieces so far."""

    def __init__(self, file: _ReportingReader) -> None:
        self._file = file
        self.size_bytes = 0

    def __iter__(self) -> Iterator[bytes]:
        compressor = zlib.compressobj(zlib.Z_BEST_SPEED, wbits=_GZIP)
        is_over = False
        while not is_over:
            content = self._file.read(READ_BYTES)
            is_over = not content
            piece = compressor.flush() if is_over else compressor.compress(content)
            self.size_bytes += len(piece)
            yield piece
