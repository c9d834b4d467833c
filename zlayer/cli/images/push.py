"""`zlayer push`: sends an image to a node without a registry, or from the node to a registry."""

import sys
import zlib
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from http import HTTPStatus
from pathlib import Path
from typing import BinaryIO

import click
import msgspec

from zlayer.base.units import format_mib
from zlayer.cli.connection import connect
from zlayer.cli.images.images import TRANSFER_TIMEOUT_S
from zlayer.cli.images.local_images import Blob, LocalImage, open_images
from zlayer.cli.images.piped_archive import piped_archive
from zlayer.cli.images.status_line import StatusLine
from zlayer.client.api_client import ApiClient, ApiError
from zlayer.errors import InvalidError
from zlayer.model.api import NodeView
from zlayer.model.image_api import ImageView, ImportRequest, PushRequest, PushResponse
from zlayer.model.platform import parse_platform

CONTENT_PATH = "/api/v1/content"
READ_BYTES = 1 << 20
MIN_COMPRESSED_BYTES = 1 << 16  # smaller blobs are sent as they are
_COMPRESSED = (b"\x1f\x8b", b"\x28\xb5\x2f\xfd")  # the first bytes of gzip and zstd
_GZIP = 16 + zlib.MAX_WBITS


@click.command()
@click.argument("image")
@click.argument("name", required=False)
@click.option("--tag", default="", help="The image to send, when the archive has several.")
@click.option(
    "--mount-from", multiple=True, help="A repository in the same registry that has blobs of the image already."
)
def push(image: str, name: str | None, tag: str, mount_from: tuple[str, ...]) -> None:
    """Send IMAGE to the node as NAME. Blobs that the node has already are not sent.

    IMAGE is a folder or archive with an OCI layout, or an archive of `docker save` or `podman save`; `-` is standard
    input. NAME is the name for deployment files; without it, all images of the archive keep their names. If IMAGE is
    the name of an image on the node, the node sends it to the registry of NAME.

    \b
    Examples:
      docker save my-app:v2 my-worker:v2 | zlayer push -
      podman save my-app:v2 | zlayer push - registry.local/my-app:v2
      zlayer push ./layout registry.local/my-app:v2
      zlayer push registry.local/my-app:v2 registry.example/team/my-app:v2
    """
    path, is_stdin = Path(image), image == "-"
    if is_stdin and sys.stdin.isatty():
        raise click.UsageError("nothing is piped into this: docker save IMAGE | zlayer push -")
    client = connect()
    if is_stdin or path.exists():
        platform = parse_platform(node_platforms(client)[0])
        with StatusLine() as line, ExitStack() as opened:
            file = None
            if is_stdin:
                path = Path("standard input")
                file = opened.enter_context(piped_archive(lambda size: line.show(f"read {format_mib(size)}")))
            images = opened.enter_context(open_images(path, platform, tag, file, is_one=name is not None))
            texts = [_send_named_image(client, image, name, line) for image in images]
        click.echo("\n".join(texts))
        return
    if name is None:
        raise click.UsageError(f"there is no file {image}; to send a stored image to a registry, add its new NAME")
    if image.startswith((".", "/")):  # no image has such a name
        raise click.UsageError(f"there is no file {image}")
    body = PushRequest(reference=image, target=name, mount_from=mount_from)
    response = client.send("POST", "/api/v1/images/push", body, PushResponse, timeout_s=TRANSFER_TIMEOUT_S)
    click.echo(
        f"{name}  {response.digest}  {response.blobs_sent} blobs sent, {response.blobs_there} were there already"
    )


def node_platforms(client: ApiClient) -> tuple[str, ...]:
    """Return the platform of the node's images. A caller who may not list the other nodes gets theirs after it.

    Raises ApiError.
    """
    try:
        return (client.get("/api/v1/node", NodeView).platform,)
    except ApiError as exc:
        if exc.status != HTTPStatus.FORBIDDEN:
            raise
    # The caller has access to some deployments only. Servers of earlier releases refuse this request, too.
    return tuple(client.get("/api/v1/images/platforms", list[str]))


class SentImage(msgspec.Struct, frozen=True):
    """A stored image, and what was sent for it. Its blobs are layers, a configuration and a manifest."""

    name: str
    digest: str
    sent: tuple[Blob, ...]
    existing: int  # number of blobs that the node had
    layers: int
    new_layers: int
    sent_bytes: int  # after compression


def send_image(client: ApiClient, image: LocalImage, name: str, line: StatusLine) -> SentImage:
    """Upload the blobs of an image that the node lacks, and store the image as `name`. Raises ApiError."""
    blobs = (*image.blobs, image.manifest)
    sent, sent_bytes = [], 0
    with client.read_ahead("HEAD", (f"{CONTENT_PATH}/{blob.digest}" for blob in blobs)):
        for number, blob in enumerate(blobs, 1):
            if not client.exists(f"{CONTENT_PATH}/{blob.digest}"):
                sent.append(blob)
                sent_bytes += _send_blob(client, blob, f"{number} of {len(blobs)}", line)
    body = ImportRequest(reference=name, digest=image.manifest.digest)
    stored = client.send("POST", "/api/v1/images/import", body, ImageView, timeout_s=TRANSFER_TIMEOUT_S)
    new_layers = sum(blob.digest in image.layers for blob in sent)
    existing = len(blobs) - len(sent)
    return SentImage(stored.name, stored.digest, tuple(sent), existing, len(image.layers), new_layers, sent_bytes)


def _send_named_image(client: ApiClient, image: LocalImage, name: str | None, line: StatusLine) -> str:
    """Upload one image, and return a line about it for the user. Raises InvalidError, ApiError."""
    reference = name or next((own_name for own_name in image.names if ":" in own_name or "/" in own_name), "")
    if not reference:
        raise InvalidError("the image has no name", why="the archive has none", fix="zlayer push FILE NAME:TAG")
    stored = send_image(client, image, reference, line)
    counts = f"{len(stored.sent)} blobs sent ({format_mib(stored.sent_bytes)}), {stored.existing} were there already"
    return f"{stored.name}  {stored.digest}  {counts}"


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
        self._read_bytes = 0

    def read(self, size: int = -1) -> bytes:
        piece = self._file.read(size)
        self._read_bytes += len(piece)
        self._on_progress(self._read_bytes)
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
