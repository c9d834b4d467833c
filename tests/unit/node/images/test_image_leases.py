"""Leases of uploaded blobs."""

import asyncio

import pytest

from zlayer.base.clock import ManualClock
from zlayer.config import ImageLimits
from zlayer.errors import ImageError, ImageNotFoundError
from zlayer.node.images.storage.leases import Holds, UploadLeases

DIGEST = f"sha256:{'0' * 64}"


async def test_two_concurrent_uploads_of_a_blob_share_one_lease() -> None:
    holds, clock, limits = Holds(), ManualClock(), ImageLimits()
    leases = UploadLeases(holds, clock, limits)
    async with holds.lock:
        senders = [asyncio.create_task(leases.keep(DIGEST)) for _ in range(2)]
        await asyncio.sleep(0)
    await asyncio.gather(*senders)
    assert holds.snapshot() == {DIGEST}
    clock.advance(limits.upload_lease_s)
    leases.expire()
    assert holds.snapshot() == frozenset()


@pytest.mark.parametrize(("error", "is_released"), [(ImageError, True), (ImageNotFoundError, False)])
async def test_a_refusal_releases_only_what_no_other_client_uploads(error: type[ImageError], is_released: bool) -> None:
    holds, own = Holds(), f"sha256:{'1' * 64}"
    leases = UploadLeases(holds, ManualClock(), ImageLimits())
    await leases.keep(DIGEST)
    for digest in (DIGEST, own):
        await leases.keep(digest, ("shop",))
    with pytest.raises(error), leases.ending_on_refusal(("shop",)):
        raise error("the push was not done")
    assert holds.snapshot() == ({DIGEST} if is_released else {DIGEST, own})
