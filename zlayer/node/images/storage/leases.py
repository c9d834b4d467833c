"""Keeps content that no reference needs from being removed: images of containers, and blobs that clients are uploading.

`Images.ensure` holds an image in memory until its holder releases it, or until the process ends. During the lifetime of
a container, links on the disk protect its layers: the container's bundle has a link to each of them
(zlayer/node/runtime/bundle/overlay.py).
"""

import asyncio
import contextlib
import os
from collections import Counter
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import ImageError
from zlayer.node.images.storage.content import hex_of


class Holds:
    """Digests and diff ids that garbage collection must keep, with a count for each."""

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self.lock = asyncio.Lock()  # held while garbage collection decides and removes
        # Number of running imports of archives; changed with `lock` held. During an import, garbage collection removes
        # nothing, because the blobs of an archive are only known at its end.
        self.imports = 0

    async def take(self, items: Iterable[str]) -> None:
        """Hold items, before checking whether they exist. Waits while garbage collection is removing."""
        async with self.lock:
            self._counts.update(items)

    def release(self, items: Iterable[str]) -> None:
        for item in items:
            self._counts[item] -= 1
            if self._counts[item] <= 0:
                del self._counts[item]

    def snapshot(self) -> frozenset[str]:
        return frozenset(self._counts)


class _Upload(NamedTuple):
    digest: str
    deployments: tuple[str, ...]


class UploadLeases:
    """Holds the blobs of uploads. If an upload is abandoned, its lease expires. If that is too early, the client has
    to upload again. Clients are told apart only by `deployments`, the names that they are limited to."""

    def __init__(self, holds: Holds, clock: Clock, limits: ImageLimits) -> None:
        self._holds = holds
        self._clock = clock
        self._limits = limits
        self._until: dict[_Upload, float] = {}

    async def keep(self, digest: str, deployments: tuple[str, ...] = ()) -> None:
        """Hold a blob for the next `upload_lease_s`, whether or not it is stored. Raises ManifestInvalidError for an
        invalid digest."""
        hex_of(digest)
        self.expire()
        lease = _Upload(digest, deployments)
        if lease not in self._until:
            await self._holds.take([digest])
            if lease in self._until:  # another client started to upload the same blob during the wait
                self._holds.release([digest])
        self._until[lease] = self._clock.now() + self._limits.upload_lease_s

    def end(self, *digests: str) -> None:
        """Release these blobs, because they belong to an image now."""
        self._release([lease for lease in self._until if lease.digest in digests])

    @contextlib.contextmanager
    def ending_on_refusal(self, deployments: tuple[str, ...]) -> Iterator[None]:
        """Release the blobs of an upload that the node cannot store: on a full disk, they would block the next upload.

        A blob does not name its image, so all leases with these `deployments` end.
        """
        try:
            yield
        except ImageError as exc:
            if exc.code == ImageError.code:  # after other errors, such as a missing blob, the client can continue
                self._release([lease for lease in self._until if lease.deployments == deployments])
            raise

    def expire(self) -> None:
        """Release the blobs whose lease has expired."""
        now = self._clock.now()
        self._release([lease for lease, until in self._until.items() if until <= now])

    def _release(self, leases: list[_Upload]) -> None:
        for lease in leases:
            del self._until[lease]
        self._holds.release(lease.digest for lease in leases)


class ImageLeases:
    """Holds the image that each holder needs."""

    def __init__(self, holds: Holds) -> None:
        self._holds = holds
        self._held: dict[str, list[str]] = {}

    async def take(self, holder: str, items: Iterable[str]) -> None:
        """Hold these digests and diff ids for `holder`, instead of its earlier ones. Check afterwards whether
        everything exists: garbage collection may have removed something before."""
        taken = list(items)
        await self._holds.take(taken)
        self.release(holder)
        self._held[holder] = taken

    def release(self, holder: str) -> None:
        """Release everything that `holder` holds. Idempotent."""
        self._holds.release(self._held.pop(holder, ()))


def layers_in_use(containers: Path) -> frozenset[str]:
    """Return the names of the layer folders that containers on this machine use, whichever process created them."""
    return frozenset(target.name for _, target in _links(containers))


def hold_other_layer(containers: Path, layer: Path, other: Path) -> bool:
    """Make every container that uses `layer` hold `other`, too. Return False if there is no such container. Raises
    OSError."""
    folders = {folder for folder, target in _links(containers) if target.name == layer.name}
    for folder in folders:
        # the container is being removed, or has this link already
        with contextlib.suppress(FileNotFoundError, FileExistsError):
            (folder / f"also-{other.name}").symlink_to(other)
    return bool(folders)


def _links(containers: Path) -> Iterator[tuple[Path, Path]]:
    for container in _entries(containers):
        for link in _entries(container / "layers"):
            with contextlib.suppress(OSError):  # the entry was removed meanwhile, or is not a link
                yield link.parent, link.readlink()


def _entries(folder: Path) -> list[Path]:
    try:
        # os.listdir, because the folder may disappear while it is read
        return [folder / name for name in os.listdir(folder)]  # noqa: PTH208
    except (FileNotFoundError, NotADirectoryError):
        return []
