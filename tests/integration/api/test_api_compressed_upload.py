"""Uploads of blobs that are compressed only for the transfer."""

import asyncio
import contextlib
import gzip
import hashlib
import io
import random
from pathlib import Path

import pytest
from rig.api.remote import reached
from rig.control.control_plane import serving

from zlayer.cli.images.local_images import Blob
from zlayer.cli.images.status_line import StatusLine
from zlayer.cli.images.upload import _send_blob
from zlayer.client.api_client import ApiClient
from zlayer.client.transport import TlsTransport

pytestmark = pytest.mark.root

CONTENT = b"layer " * 500_000  # more than the server inflates at once
DIGEST = f"sha256:{hashlib.sha256(CONTENT).hexdigest()}"
PACKED = gzip.compress(CONTENT)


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


class WithoutInflatedBytes(ApiClient):
    """Drops the parameter that servers of earlier releases ignore. They then miss Content-Length."""

    def upload(self, path: str, body, /, *, inflated_bytes: int = 0, **options: object) -> None:
        super().upload(path, body, **options)


@pytest.mark.parametrize(("kind", "share"), [(ApiClient, 0.5), (WithoutInflatedBytes, 1.0)])
async def test_a_layer_is_sent_compressed_if_the_server_accepts_that(tmp_path: Path, kind: type, share: float) -> None:
    content = random.Random(1).randbytes(6 << 20) + bytes(6 << 20)  # more than the sockets' buffers hold
    blob = Blob(f"sha256:{hashlib.sha256(content).hexdigest()}", len(content), lambda: io.BytesIO(content))
    async with serving(tmp_path) as api, reached(api) as remote:
        transport = TlsTransport([("127.0.0.1", remote.port)], remote.authority_pem, await remote.token())
        with contextlib.closing(kind(transport)) as client:
            sent_bytes = await asyncio.to_thread(_send_blob, client, blob, "1 of 1", StatusLine())
            assert await asyncio.to_thread(client.exists, f"/api/v1/content/{blob.digest}")
    assert sent_bytes / len(content) == pytest.approx(share, abs=0.01)
