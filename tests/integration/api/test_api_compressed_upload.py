"""Uploads of blobs that are compressed only for the transfer."""

import gzip
import hashlib
import io
from pathlib import Path
from types import SimpleNamespace

import pytest
from rig.control_plane import serving
from rig.remote import reached

from zlayer.cli.images.local_images import Blob, LocalImage
from zlayer.cli.images.push import send_image
from zlayer.cli.images.status_line import StatusLine
from zlayer.client.api_client import ApiError

CONTENT = b"layer " * 500_000  # more than the server inflates at once
DIGEST = f"sha256:{hashlib.sha256(CONTENT).hexdigest()}"
PACKED = gzip.compress(CONTENT)


@pytest.mark.root
async def test_a_compressed_body_must_inflate_to_exactly_the_blob(tmp_path: Path) -> None:
    async with serving(tmp_path) as api, reached(api) as remote:
        token, path = await remote.token(), f"/api/v1/content/{DIGEST}"

        async def put(body: bytes, size_bytes: object = len(CONTENT)) -> int:
            return (await remote.request("PUT", f"{path}?inflated_bytes={size_bytes}", body, token=token)).status

        assert [await put(body) for body in (b"not gzip", PACKED[:-9], PACKED + b"a", b"")] == [400] * 4
        assert [await put(PACKED, size) for size in (10, len(CONTENT) + 1, -1)] == [422, 422, 400]
        assert await put(gzip.compress(CONTENT.upper())) == 422
        assert (await remote.request("HEAD", path, token=token)).status == 404
        assert await put(PACKED) == 201
        assert (await remote.request("HEAD", path, token=token)).status == 200


def test_a_server_that_requires_a_length_gets_the_blob_as_it_is() -> None:
    received = []

    def upload(path: str, body, *, size_bytes: int | None = None, **_: object) -> None:
        if size_bytes is None:
            raise ApiError(400, {"message": "a blob needs its length"})
        received.append(body.read())

    stored = SimpleNamespace(name="a", digest=DIGEST)
    client = SimpleNamespace(is_remote=True, exists=lambda _: False, upload=upload, send=lambda *_, **__: stored)
    image = LocalImage(Blob(DIGEST, len(CONTENT), lambda: io.BytesIO(CONTENT)), (), ())
    assert send_image(client, image, "a", StatusLine()).sent_bytes == len(CONTENT)
    assert received == [CONTENT]
