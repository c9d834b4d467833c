"""Removes unused images when the disk is nearly full.

Above `collect_above`, images that no replica of this node uses and no service needs are removed, the longest unused
first. Images that were sent to this node stay while they have their name: no registry could provide them again.
"""

import asyncio
import logging
import shutil
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import ImageError
from zlayer.node.agent.events import NodeEvents
from zlayer.node.images import Images

log = logging.getLogger(__name__)

_RESERVE_SHARE = 0.05


class ImageUse(msgspec.Struct, frozen=True):
    """Which images the replicas of this node need. While `is_known` is False the replicas are not known yet, and no
    image may be removed."""

    replicas: dict[str, list[str]]  # names of replicas, by the digest of their image
    is_known: bool
    # The needed images of the last orders, as from `services_by_image`. None: no orders yet, so any image may be needed
    needed: Mapping[str, str] | None = {}

    @property
    def digests(self) -> frozenset[str]:
        return frozenset(self.replicas)


class ImageCollector:
    """Checks the disk in a loop. While there is enough space, a turn costs one statvfs(3)."""

    def __init__(
        self,
        images: Images,
        folder: Path,
        use: Callable[[], ImageUse],
        events: NodeEvents,
        clock: Clock,
        limits: ImageLimits,
    ) -> None:
        self._images = images
        self._folder = folder
        self._use = use
        self._events = events
        self._clock = clock
        self._limits = limits

    async def turn(self) -> None:
        """Wait `collect_check_s`, then remove images if the disk is fuller than `collect_above`."""
        await self._clock.sleep(self._limits.collect_check_s)
        share = await asyncio.to_thread(used_share, self._folder)
        if share >= self._limits.collect_above and self._use().is_known:
            await self.collect(share)

    async def make_room(self, need_bytes: int) -> None:
        """Remove images that no service needs, until the disk has `need_bytes` free above its reserve, or none is left.
        The caller checks the disk afterwards."""
        try:
            while await asyncio.to_thread(_is_short, self._folder, need_bytes) and (use := self._use()).is_known:
                pruned = await self._images.maintenance.prune(
                    use.digests, needed=use.needed, max_references=1, keeps_uploads=True
                )
                if not pruned.references:
                    return
        except (ImageError, OSError) as exc:
            log.warning("images not collected", extra={"why": str(exc)})

    async def collect(self, share: float) -> None:
        """Remove blobs that no image needs, then unused images one by one until the disk is below `collect_until`.
        Removes nothing when it cannot be determined which images are in use."""
        used, removed, freed_bytes, limit = share, 0, 0, 0
        try:
            while used >= self._limits.collect_until:
                use = self._use()
                pruned = await self._images.maintenance.prune(
                    use.digests, needed=use.needed, max_references=limit, keeps_uploads=True
                )
                removed += len(pruned.references)
                freed_bytes += pruned.collected.freed_bytes
                if limit > 0 and not pruned.references:
                    break
                limit = 1
                used = await asyncio.to_thread(used_share, self._folder)
        except ImageError as exc:
            log.warning("images not collected", extra={"why": str(exc)})
        if freed_bytes > 0:
            text = f"disk {share:.0%} full: {removed} unused images removed, {freed_bytes / (1 << 20):.0f} MiB freed"
            self._events.note_node("images-collected", text)


def used_share(folder: Path) -> float:
    """Return how full the folder's file system is for users other than root, as df(1) computes it."""
    usage = shutil.disk_usage(folder)
    return usage.used / max(1, usage.used + usage.free)


def _is_short(folder: Path, need_bytes: int) -> bool:
    usage = shutil.disk_usage(folder)
    return usage.free < need_bytes + _RESERVE_SHARE * (usage.used + usage.free)
