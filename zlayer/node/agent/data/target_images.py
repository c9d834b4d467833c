"""Stores uploaded images at a backup target, and brings them back.

They are in the repository of the cluster's state, as snapshots of an OCI layout, so restic stores each blob once. A
backup of the state needs the last of these snapshots before it.
"""

import asyncio
import contextlib
import hashlib
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import msgspec

from zlayer.base.aio import in_thread
from zlayer.base.files import make_folder, remove_tree
from zlayer.base.paths import Paths
from zlayer.errors import HostError
from zlayer.model.image import Upload
from zlayer.model.storage.data import Repository
from zlayer.node.agent.data.restic import Restic
from zlayer.node.agent.data.snapshots_core import IMAGES_TAG, expired_images, images_of_state
from zlayer.node.images import Images

LAYOUT = "images"  # the folder in each snapshot


class TargetImages:
    """Copies images between this node and targets, one copy at a time. Methods raise DataBackupError, ImageError,
    HostError and MissingToolError."""

    def __init__(self, images: Images, paths: Paths) -> None:
        """`images` must be open."""
        self._images = images
        self._cache = paths.backup_cache
        self._staging = paths.content / "backup"  # on the file system of the blobs, for hard links
        self._lock = asyncio.Lock()

    async def save(self, repository: Repository, uploads: Sequence[Upload]) -> None:
        """Store these images, unless the last snapshot has them, and remove snapshots that no state needs."""
        restic = Restic(repository, self._cache)
        snapshots = await restic.list()
        content = f"content:{hashlib.sha256(msgspec.json.encode(uploads)).hexdigest()[:32]}"
        own = (one for one in snapshots if IMAGES_TAG in one.tags and repository.lineage.is_own(one))
        last = max(own, key=lambda one: one.time, default=None)
        if content not in last.tags if last is not None else uploads:
            async with self._staged():
                await self._images.uploaded.write_layout(uploads, self._staging / LAYOUT)
                await restic.save_folder(self._staging / LAYOUT, (IMAGES_TAG, content), leave_out=(), is_live=False)
        expired = expired_images(snapshots)
        async with restic.unless_locked():  # the upload of the state waits for this
            await restic.forget({one.id: one for one in snapshots if one.id in expired}, locked_s=0.0)

    async def restore(self, repository: Repository, state: str = "") -> dict[Upload, str]:
        """Store the images of the snapshot `state`, by default the newest one, on this node. Return for each why it
        was not stored; empty: it was."""
        restic = Restic(repository, self._cache)
        listed = await restic.list()
        if (snapshot := images_of_state(listed, next((one for one in listed if one.id == state), None))) is None:
            return {}
        async with self._staged():
            await restic.run("restore", snapshot.id, "--target", str(self._staging))
            return await self._images.uploaded.read_layout(self._staging / LAYOUT)

    @contextlib.asynccontextmanager
    async def _staged(self) -> AsyncIterator[None]:
        async with self._lock:
            try:
                await in_thread(_empty_folder, self._staging)  # a killed process may have left files
                try:
                    yield
                finally:
                    await in_thread(remove_tree, self._staging)
            except OSError as exc:
                where = str(exc.filename or self._staging)
                raise HostError("images cannot be copied", where=where, why=exc.strerror or str(exc)) from exc


def _empty_folder(folder: Path) -> None:
    if folder.exists():
        remove_tree(folder)
    make_folder(folder)
