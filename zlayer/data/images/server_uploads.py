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
    join_records,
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
from zlayer.model.storage.roles import treatment_of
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
        lacking = await self._report()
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

    async def _report(self) -> Sequence[Upload]:
        """Write those of this server's records that have changed. Return the uploads that it lacks."""
        cache, tables = self._cache, self._tables
        named: dict[str, set[RevisionImage]] = {}  # by deployment
        for key, revision in cache.snapshot(tables.revisions).items():
            named.setdefault(key[0], set()).update(_images_of(revision.value.spec))
        for key, deployment in cache.snapshot(tables.deployments).items():
            named.setdefault(key[0], set()).update(_images_of(deployment.value.spec))
        images = set[RevisionImage]().union(*named.values())
        stored, known = await self._find_stored(images), known_uploads(self.records().values(), images)
        lacking = {image: upload for image, upload in known.items() if image not in stored}
        for name, own in named.items():
            report = UploadsRecord(
                stored=tuple(stored[image] for image in sorted(own & stored.keys())),
                lacking=tuple(lacking[image] for image in sorted(own & lacking.keys())),
            )
            await self._write((self._node, name), report)
        nodes = cache.snapshot(tables.nodes)
        for node, name in list(cache.snapshot(tables.image_uploads)):
            if name not in named or (node != self._node and (node,) not in nodes):  # deleted, or of a removed server
                await self._write((node, name), NO_UPLOADS)
        return tuple(lacking.values())

    async def _write(self, key: tuple[str, str], report: UploadsRecord) -> None:
        """Store a record, or delete an empty one. A concurrent change makes this fail, and causes another turn."""
        records = self._tables.image_uploads
        before = self._cache.find(records, *key)
        if report != (before.value or NO_UPLOADS):
            operation = records.op_put(key, report) if report != NO_UPLOADS else records.op_delete(key)
            await self._cache.write(self._tables, (records.compare(before),), (operation,))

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
        images = [
            {name: [*images_of_service(spec, name)][: 1 + len(one.sent_images)] for name, one in spec.services.items()}
            for spec in specs
        ]
        named = {image for one in images for own in one.values() for image in own}
        lost = find_lost(named, self.servers(), self.records())
        if lost:  # this server's record follows a push with a delay
            lost -= (await self._images.uploaded.find(lost)).keys()
        return [tuple(name for name, own in one.items() if not lost.isdisjoint(own)) for one in images]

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
            if treatment_of(record.spec).is_lasting
        )

    def servers(self) -> Sequence[NodeRecord]:
        """Return all servers, whether or not they answer."""
        return [one.value for one in self._cache.snapshot(self._tables.nodes).values() if one.value.role == "server"]

    def records(self) -> Mapping[str, UploadsRecord]:
        """Return the servers' records by node ID, each for all deployments together."""
        snapshot = self._cache.snapshot(self._tables.image_uploads)
        parts = ((key[0], record.value) for key, record in snapshot.items())
        return self._cache.memoize("uploaded images", (self._tables.image_uploads,), lambda _: join_records(parts))


def _images_of(spec: Deployment) -> set[RevisionImage]:
    return {image for name in spec.services for image in images_of_service(spec, name)}
