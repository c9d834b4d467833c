"""The copy of uploaded images to a target, while a deployment and its image are removed."""

from unittest.mock import AsyncMock, MagicMock

import pytest

from zlayer.data.backups.state_uploads import StateUploads
from zlayer.errors import ImageNotFoundError


def create_uploads(stored, save):
    """Return the copies of a server that has the images `stored`, and saves them with `save`."""
    images = MagicMock(list_stored_needed=AsyncMock(side_effect=lambda: tuple(stored))), MagicMock(save=save)
    targets = MagicMock(open=AsyncMock(return_value=(None, "repository")))
    return StateUploads(MagicMock(), MagicMock(), MagicMock(), targets, MagicMock(), MagicMock(), "n1", images)


async def test_an_image_that_is_removed_during_the_copy_is_no_failure():
    stored, saved = ["shop", "test-site"], []

    async def save(_, uploads):
        stored[:] = ["shop"]
        if "test-site" in uploads:
            raise ImageNotFoundError("test-site is not stored on this server")
        saved.append(uploads)

    assert await create_uploads(stored, save)._copy_images("offsite", is_due=False)
    assert saved == [("shop",)]


async def test_a_listed_image_that_cannot_be_read_is_a_failure():
    save = AsyncMock(side_effect=ImageNotFoundError("shop is not stored on this server"))
    with pytest.raises(ImageNotFoundError):
        await create_uploads(["shop"], save)._copy_images("offsite", is_due=False)
    assert save.await_count == 1
