"""Asks registries regularly whether the services' images have updates. Only records them: nothing is updated."""

import asyncio
import contextlib
import logging
from collections.abc import Awaitable, Callable

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import ImageLimits
from zlayer.data.images.updates_core import find_newer_tags, is_version, list_pulled
from zlayer.data.images.uploads_core import known_uploads
from zlayer.errors import ImageError, ImageNotFoundError, ZlayerError
from zlayer.model.deployment import ImageSpec
from zlayer.model.image import ImageUpdate, RevisionImage, UpdatesRecord
from zlayer.node.images import Credential, Images
from zlayer.spec import parse_reference
from zlayer.store import CLUSTER, Tables, WatchCache

log = logging.getLogger(__name__)

FIRST_CHECK_S = 3600.0  # after a server has become the leader, so that a start contacts no registry
MAX_WAIT_S = 3600.0  # longest wait before the wall clock is read again
IMAGE_S = 60.0  # for all requests about one image


class ImageUpdates:
    """The leader runs `turn` in a loop."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        images: Images,
        find_credential: Callable[[ImageSpec], Awaitable[Credential | None]],
        clock: Clock,
        limits: ImageLimits,
    ) -> None:
        """`find_credential` returns the login of an image's pull secret."""
        self._tables = tables
        self._cache = cache
        self._images = images
        self._find_credential = find_credential
        self._clock = clock
        self._limits = limits
        self._started_at = clock.now()

    async def turn(self) -> None:
        """Check the images if that is due, else wait."""
        await self._cache.reached(1)
        stored, now = self._cache.find(self._tables.image_updates, CLUSTER).value, self._clock.now()
        every_s = self._limits.check_every_hours * 3600.0
        checked_at = stored.checked_at if stored is not None and stored.checked_at <= now else 0.0
        wait_s = max(self._started_at + FIRST_CHECK_S, checked_at + every_s) - now if every_s else MAX_WAIT_S
        if wait_s > 0:
            await self._clock.sleep(min(wait_s, MAX_WAIT_S))
        if wait_s <= 0 or (not every_s and stored is not None and stored.images):
            await self.check()

    async def check(self) -> None:
        """Ask the registries, and store the result; with the check turned off, only forget the last result."""
        records = self._tables.image_updates
        stored = await records.get(CLUSTER)
        before = {update.image: update for update in (stored.value.images if stored.value is not None else ())}
        results = []
        for key, image in self._list_images().items() if self._limits.check_every_hours else ():
            try:
                async with asyncio.timeout(IMAGE_S):
                    results.append(await self._ask(image, before.get(key) or ImageUpdate(image=key)))
            except (ZlayerError, OSError) as exc:  # what an earlier check has found stays true
                log.info("image not checked for updates", extra={"image": image.name, "why": str(exc)})
                results.append(before.get(key))
        record = UpdatesRecord(checked_at=self._clock.now(), images=tuple(filter(None, results)))
        await self._cache.write(self._tables, (records.compare(stored),), (records.op_put(CLUSTER, record),))

    def _list_images(self) -> dict[RevisionImage, ImageSpec]:
        specs = [record.value.spec for record in self._cache.snapshot(self._tables.deployments).values()]
        images = {RevisionImage(image.name, image.digest): image for _, image in list_pulled(specs, ())}
        records = (record.value for record in self._cache.snapshot(self._tables.image_uploads).values())
        return {key: images[key] for key in sorted(images.keys() - known_uploads(records, images).keys())}

    async def _ask(self, image: ImageSpec, before: ImageUpdate) -> ImageUpdate | None:
        """Return what the registry has now; None: the name belongs to an upload. Raises ZlayerError, OSError."""
        if await self._images.find_uploaded(image.name) is not None:
            return None
        credential, now = await self._find_credential(image), self._clock.now()
        # A known digest takes only a HEAD request, which registries do not count as a pull.
        digest = await self._images.digest_of(image.name, credential, known=(image.digest, before.tag_digest))
        is_moved = before.is_moved
        if digest != before.tag_digest:
            is_moved = digest != image.digest and await self._differs(image, digest, credential)
        tag, newer_tags = parse_reference(image.name).wanted, before.newer_tags
        if is_version(tag):
            with contextlib.suppress(ImageError):  # some registries list no tags
                newer_tags = find_newer_tags(tag, await self._images.tags(image.name, credential))
        since = (before.since or now) if is_moved or newer_tags else 0.0
        return msgspec.structs.replace(before, tag_digest=digest, is_moved=is_moved, newer_tags=newer_tags, since=since)

    async def _differs(self, image: ImageSpec, digest: str, credential: Credential | None) -> bool:
        """Compare the manifests of this node's platform: an index also changes for the sake of other platforms."""
        newest = await self._images.platform_digest(image.name, digest, credential)
        try:
            return newest != await self._images.platform_digest(image.name, image.digest, credential)
        except ImageNotFoundError:  # the registry has deleted the image that runs
            return True
