"""The leader's loops for previews: their workers follow their sleep, and nothing stays after their end.

The record of a deleted preview stays until its volumes, images, certificates and secrets are gone, so an interrupted
removal continues. Names alone would not do: an unrelated deployment may be called like a preview.
"""

import contextlib
import logging
from collections import Counter
from collections.abc import AsyncIterator, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Admission
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError, NotFoundError, PreconditionFailedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import RemoveImages, RemoveVolume
from zlayer.model.deployment import AdaptiveScale, Deployment, FixedScale
from zlayer.model.records import DeploymentRecord
from zlayer.model.security.secrets import generated_prefix
from zlayer.model.storage.volumes import is_image_volume
from zlayer.spec import parse_reference
from zlayer.store import Delete, Record, Tables, WatchCache, service_key

log = logging.getLogger(__name__)

_CHECK_S = 60.0  # between two checks for expired previews, and two tries of a removal
_ASLEEP = "the preview is asleep; a request starts it again"


class Previews:
    """Acts on the deployments that are previews."""

    def __init__(
        self, tables: Tables, cache: WatchCache, clock: Clock, admission: Admission, volumes: Volumes, nodes: Nodes
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._admission = admission
        self._volumes = volumes
        self._nodes = nodes
        self._deploying = Counter[str]()  # open requests, by the preview's key
        self._ended = cache.changed(tables.deployments, tables.allocations)
        self._scaled = cache.changed(tables.scale)

    @contextlib.asynccontextmanager
    async def deploying(self, preview: Deployment) -> AsyncIterator[None]:
        """Remove the built images of a new preview if the context refuses it: no expiry would find them."""
        self._deploying[preview.key] += 1
        try:
            yield
        except ZlayerError:
            is_new = not self._cache.is_stale and (preview.key,) not in self._cache.snapshot(self._tables.deployments)
            if is_new and self._deploying[preview.key] == 1:
                await self._remove_images(preview.key)
            raise
        finally:
            self._deploying -= Counter([preview.key])

    async def watch_ends(self) -> None:
        """One turn of the loop that removes previews."""
        await self._cache.reached(1)
        await self.remove_ended()
        await self._ended.wait(_CHECK_S)

    async def watch_sleep(self) -> None:
        """One turn of the loop that stops and starts their workers."""
        await self._cache.reached(1)
        for record in self._list():
            with contextlib.suppress(ConflictError, NotFoundError):  # it was deleted or changed meanwhile
                await self._follow_sleep(record.value.spec)
        await self._scaled.wait(_CHECK_S)

    async def remove_ended(self) -> None:
        """Delete the expired previews, and remove what the deleted ones have left."""
        for record in self._list():
            name = record.value.spec.name
            try:
                if record.value.deleting:
                    await self._clear(record)
                elif self._is_expired(record.value):
                    with contextlib.suppress(NotFoundError, PreconditionFailedError):
                        await self._admission.delete(name, if_revision=record.value.revision, why="it has expired")
            except ZlayerError as exc:
                log.warning("preview not removed yet", extra={"deployment": name, "why": str(exc)})

    def _list(self) -> Sequence[Record[DeploymentRecord]]:
        records = () if self._cache.is_stale else self._cache.snapshot(self._tables.deployments).values()
        return [record for record in records if record.value.spec.branch and not record.value.is_cleared]

    def _is_expired(self, preview: DeploymentRecord) -> bool:
        production = self._cache.find(self._tables.deployments, preview.spec.base.lower()).value
        return self._clock.now() >= preview.expires_at(production)

    async def _follow_sleep(self, spec: Deployment) -> None:
        """Run the services that no request can wake only while a public one runs; without any, while another one
        does. A worker's own connections keep its queue and its database awake."""
        scales = {
            name: self._cache.find(self._tables.scale, *service_key(spec.key, name)).value for name in spec.services
        }
        services = [one for one in spec.services.values() if one.rtype == "service" and not one.network.share]
        woken = [one for one in services if isinstance(one.scale, AdaptiveScale)]
        public = [one for one in woken if any(endpoint.is_public for endpoint in one.endpoints)]
        sleepers = [scales[one.name] for one in public or woken]
        is_asleep = bool(sleepers) and all(scale is not None and scale.wanted == 0 for scale in sleepers)
        for service in services:
            scale = scales[service.name]
            if scale is None or not isinstance(service.scale, FixedScale):
                continue
            if is_asleep and scale.wanted:
                await self._admission.scale(spec.name, service.name, 0, _ASLEEP)
            elif not is_asleep and scale.reason == _ASLEEP:
                await self._admission.scale(spec.name, service.name, 1, "the preview is awake")

    async def _clear(self, record: Record[DeploymentRecord]) -> None:
        tables, key = self._tables, record.value.spec.key
        if any(one.value.deployment.lower() == key for one in self._cache.snapshot(tables.allocations).values()):
            return
        await self._remove_volumes(key)
        for stored in [one for at, one in self._cache.snapshot(tables.data_restores).items() if at[0] == key]:
            if (stored.value.kept[0],) in self._cache.snapshot(tables.deployments):  # a load still runs
                return
            await self._remove_volumes(stored.value.kept[0])
            await self._cache.write(tables, (), (tables.data_restores.op_delete(stored.key),))
        await self._remove_images(key)
        unchanged = tables.deployments.compare(record)
        for (name,), secret in self._cache.snapshot(tables.secrets).items():
            if name.startswith(generated_prefix(key)) and set(secret.value.may_use) <= {key}:
                values = Delete(tables.secret_values.store_key(name) + "/", prefix=True)
                guards = (unchanged, tables.secrets.compare(secret))
                if not await self._cache.write(tables, guards, (tables.secrets.op_delete(name), values)):
                    return
        cleared = msgspec.structs.replace(record.value, is_cleared=True)
        await self._cache.write(tables, (unchanged,), (tables.deployments.op_put(record.key, cleared),))

    async def _remove_volumes(self, deployment: str) -> None:
        for key, volume in self._cache.snapshot(self._tables.volumes).items():
            if key[0] != deployment or is_image_volume(key):
                continue
            node = volume.value.node
            async with self._volumes.claim(key, "is being removed", None if node else self._nodes.own) as lock:
                if node and (node,) in self._cache.snapshot(self._tables.nodes):  # the data of a removed node is gone
                    await self._nodes.ask(node, RemoveVolume(volume=key))
                await self._volumes.remove_formers(key)
                lock.is_removed = True

    async def _remove_images(self, deployment: str) -> None:
        """Nodes that do not answer keep their copies, until they prune unused images."""
        others = (one.value.spec for one in self._cache.snapshot(self._tables.deployments).values())
        names = {one.image.name for spec in others if spec.key != deployment for one in spec.services.values()}
        if any(parse_reference(name).deployment == deployment for name in names):
            return
        for node in self._cache.snapshot(self._tables.nodes).values():
            try:
                await self._nodes.ask(node.value.id, RemoveImages(deployment=deployment))
            except ZlayerError as exc:
                log.warning("images of a preview not removed", extra={"node": node.value.name, "why": str(exc)})
