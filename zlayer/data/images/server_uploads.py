"""Keeps the uploaded images of the needed set on this server, so that they survive the loss of any other one."""

import logging
from collections.abc import Collection, Mapping, Sequence

from zlayer.control import needed_specs
from zlayer.data.images.uploads_core import (
    NO_UPLOADS,
    Need,
    Needs,
    find_lacking,
    find_lost,
    images_of_service,
    known_uploads,
    list_needs,
    stored_images,
)
from zlayer.errors import ImageError
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.image import RevisionImage, Upload, UploadsRecord
from zlayer.model.node import NodeRecord
from zlayer.model.records import RevisionRecord
from zlayer.model.storage.data import is_temporary
from zlayer.node.images import Images
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

RETRY_FIRST_S = 1.0  # a server that has just joined reaches the others a moment later
RETRY_CAP_S = 300.0


class ServerUploads:
    """Every server runs `turn` in a loop. The other methods read the watch cache, and raise StoreUnavailableError."""

    def __init__(self, tables: Tables, cache: WatchCache, images: Images, node: NodeId) -> None:
        self._tables = tables
        self._cache = cache
        self._images = images
        self._node = node
        self._changed = cache.changed(tables.deployments, tables.revisions, tables.image_uploads, tables.nodes)
        self._retry_s = RETRY_FIRST_S

    async def turn(self) -> None:
        """Report which uploads this server has, copy those that it lacks, and wait for a change."""
        self._images.on_change = self._changed.notify
        await self._cache.reached(1)
        lacking = (await self._report()).lacking
        servers, records = self.servers(), self.records()
        own = next((server for server in servers if server.id == self._node), None)
        if own is None or len(servers) == 1 or not lacking:
            await self._changed.wait()
            return
        needs = self.needs()
        lost = find_lost(needs, servers, records)
        wanted = [one for one in lacking if one.image in needs and one.image not in lost and needs[one.image].fits(own)]
        # Current revisions first. A server of an earlier release may be the only one with the image.
        wanted.sort(key=lambda upload: (not needs[upload.image].is_current, -upload.sent_at))
        results = [await self._fetch(upload) for upload in wanted]
        if all(results):
            self._retry_s = RETRY_FIRST_S
            await self._changed.wait()
        elif not await self._changed.wait(self._retry_s):
            self._retry_s = min(2 * self._retry_s, RETRY_CAP_S)

    async def _fetch(self, upload: Upload) -> bool:
        try:
            await self._images.uploaded.fetch(upload)
        except (ImageError, OSError) as exc:
            log.warning("uploaded image not copied", extra={"image": upload.image.name, "why": str(exc)})
            return False
        self._changed.notify()
        return True

    async def _report(self) -> UploadsRecord:
        """Write this server's record if it has changed, and return it."""
        revisions = (record.value.spec for record in self._cache.snapshot(self._tables.revisions).values())
        current = (record.value.spec for record in self._cache.snapshot(self._tables.deployments).values())
        named = {image for spec in (*revisions, *current) for image in _images_of(spec)}
        stored = await self._find_stored(named)
        known = known_uploads(self.records().values(), named)
        lacking = tuple(known[image] for image in sorted(known.keys() - stored.keys()))
        report, records = UploadsRecord(stored=tuple(stored.values()), lacking=lacking), self._tables.image_uploads
        before = self._cache.find(records, self._node)
        if report != (before.value or NO_UPLOADS):
            await self._cache.write(self._tables, (records.compare(before),), (records.op_put(self._node, report),))
        return report

    async def _find_stored(self, images: Collection[RevisionImage]) -> dict[RevisionImage, Upload]:
        """Return those of the images that are uploads and on this server's disk, sorted."""
        await self._images.open()
        found, known = await self._images.uploaded.find(images), known_uploads(self.records().values(), images)
        return {
            image: Upload(image=image, resolved=one.resolved, sent_at=one.since, has_name=not one.has_lost_name)
            for image, one in sorted(found.items())
            if one.is_uploaded_here or image in known
        }

    async def list_stored_needed(self) -> Sequence[Upload]:
        """Return the needed uploads that this server has."""
        return tuple((await self._find_stored(self.needs())).values())

    async def find_lost_services(self, specs: Sequence[Deployment]) -> list[tuple[str, ...]]:
        """Return for each revision the services whose uploaded image no server has any more."""
        images = [{name: next(images_of_service(spec, name)) for name in spec.services} for spec in specs]
        lost = find_lost({image for one in images for image in one.values()}, self.servers(), self.records())
        if lost:  # this server's record follows a push with a delay
            lost -= (await self._images.uploaded.find(lost)).keys()
        return [tuple(name for name, image in one.items() if image in lost) for one in images]

    def find_lacking(self) -> Mapping[str, tuple[Need, ...]]:
        """Return `uploads_core.find_lacking` for the servers that report."""
        stats, records = self._cache.snapshot(self._tables.stats), self.records()
        live = [server for server in self.servers() if (server.id,) in stats]
        return find_lacking(self.needs(), live, records) if len(live) > 1 and stored_images(records.values()) else {}

    def needs(self) -> Needs:
        """Return the needed images, whether or not they are uploads."""
        return self._cache.memoize("needed images", (self._tables.deployments, self._tables.revisions), self._needs)

    def _needs(self, _: Needs | None) -> Needs:
        histories: dict[str, dict[int, RevisionRecord]] = {}
        for revision in self._cache.snapshot(self._tables.revisions).values():
            histories.setdefault(revision.value.spec.key, {})[revision.value.revision] = revision.value
        records = (record.value for record in self._cache.snapshot(self._tables.deployments).values())
        return list_needs(
            (needed_specs(record, histories.get(record.spec.key, {})), record.updated_at)
            for record in records
            if not is_temporary(record.spec)
        )

    def servers(self) -> Sequence[NodeRecord]:
        """Return all servers, whether or not they answer."""
        return [one.value for one in self._cache.snapshot(self._tables.nodes).values() if one.value.role == "server"]

    def records(self) -> Mapping[str, UploadsRecord]:
        """Return the servers' records by node ID."""
        return {key[0]: record.value for key, record in self._cache.snapshot(self._tables.image_uploads).items()}


def _images_of(spec: Deployment) -> set[RevisionImage]:
    return {image for name in spec.services for image in images_of_service(spec, name)}
