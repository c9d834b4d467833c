"""Removes images after each rollout, when the disk is nearly full, and when other work needs space.

zlayer/node/images/maintenance/retention_core.py decides which images.
"""

import logging
from collections.abc import Callable

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.errors import ImageError
from zlayer.node.agent.events import NodeEvents
from zlayer.node.images import Images, ImageUse

log = logging.getLogger(__name__)

TRIM_EVERY_S = 3600.0  # images also leave the needed set without a rollout, as when their last container is removed
SETTLE_S = 1.0  # many deploys at once cause one collection


class ImageCollector:
    """Checks the disk in a loop. While there is enough space and nothing is deployed, a turn costs one statvfs(3)."""

    def __init__(
        self, images: Images, use: Callable[[], ImageUse], events: NodeEvents, clock: Clock, limits: ImageLimits
    ) -> None:
        self._images = images
        self._use = use
        self._events = events
        self._clock = clock
        self._limits = limits
        self._rolled_out = Wakeup()
        self._trimmed_at = clock.now()
        # Adds what only a server's store knows, such as the images of older revisions
        self.complete_use: Callable[[ImageUse], ImageUse] = lambda use: use

    def note_rollout(self) -> None:
        """Trim the cache soon, because the needed images have changed."""
        self._rolled_out.notify()

    async def turn(self) -> None:
        """Wait for a rollout, at most `collect_check_s`, then remove images if that is due."""
        if is_rolled_out := await self._rolled_out.wait(self._limits.collect_check_s):
            await self._clock.sleep(SETTLE_S)
        if is_rolled_out or self._clock.now() >= self._trimmed_at + TRIM_EVERY_S:
            self._trimmed_at = self._clock.now()
            await self._collect(0)
        await self.make_room(0)

    async def make_room(self, need_bytes: int) -> None:
        """Remove images that no service needs, until the disk has `need_bytes` free above its reserve, or none is left.
        The caller checks the disk afterwards."""
        while await self._images.maintenance.is_space_short(need_bytes) and await self._collect(need_bytes):
            pass  # the sizes of images are estimates, so one collection may free too little

    async def _collect(self, need_bytes: int) -> bool:
        """Trim the cache, and free space if it is short. Return whether an image was removed."""
        if not (use := self._use()).is_known:
            return False
        try:
            pruned = await self._images.maintenance.prune(
                self.complete_use(use), keeps_cache=True, need_bytes=need_bytes
            )
        except (ImageError, OSError) as exc:
            log.warning("images not collected", extra={"why": str(exc)})
            return False
        removed = f"{len(pruned.references)} unused images removed, {pruned.collected.freed_bytes >> 20} MiB freed"
        if pruned.references and pruned.was_space_short:
            self._events.note_node("images-collected", f"space on the disk was short: {removed}")
        elif pruned.references:
            log.info("image cache trimmed", extra={"result": removed})
        return bool(pruned.references)
