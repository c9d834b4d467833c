"""Finds data of a volume on another node than its record names, and keeps it as a former copy.

A restored state lacks the moves and takeovers since its backup, so that node may have the newest data.
"""

import logging
from collections.abc import Collection, Set

from zlayer.base.clock import Clock
from zlayer.errors import ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import MeasureVolumes
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import is_temporary
from zlayer.model.storage.former_data import STRAY, FormerRecord, former_id
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord, is_image_volume
from zlayer.store import Record, Tables, WatchCache

log = logging.getLogger(__name__)

RETRY_S = 10.0


class StrayData:
    """Asks each node about each volume of the other nodes: once, and again after the node was away."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._changed = cache.changed(tables.volumes, tables.nodes, tables.outages, tables.deployments)
        self._asked: dict[NodeId, Set[VolumeKey]] = {}

    async def run(self) -> None:
        """On the leader: search until cancelled. Raises StoreError."""
        while True:
            is_waiting = await self._search()
            await self._clock.sleep(RETRY_S)
            if not is_waiting:
                await self._changed.wait()

    async def _search(self) -> bool:
        """Return whether a question is left for later."""
        cache, tables = self._cache, self._tables
        known = [record.value.id for record in cache.snapshot(tables.nodes).values()]
        self._asked = {node: self._asked.get(node, set()) for node in known if (node,) in cache.snapshot(tables.stats)}
        is_waiting = len(self._asked) < len(known)
        for node, asked in self._asked.items():
            due = [stored for stored in self._list_others(node) if stored.key not in asked]
            # An operation may have the data on both nodes for a moment
            resting = [stored for stored in due if not stored.value.is_busy(self._clock.now())]
            try:
                done = await self._ask(node, resting) if resting else set()
            except ZlayerError as exc:
                log.warning("node not asked for volumes", extra={"node": node, "why": str(exc)})
                done = set()
            self._asked[node] = {key for key in asked | done if key in cache.snapshot(tables.volumes)}
            is_waiting |= len(done) < len(due)
        return is_waiting

    def _list_others(self, node: NodeId) -> list[Record[VolumeRecord]]:
        """Return the volumes of deployments for which the node should have no folder."""
        cache, tables = self._cache, self._tables
        volumes, deployments = cache.snapshot(tables.volumes).values(), cache.snapshot(tables.deployments)
        formers = (stored.value for stored in cache.snapshot(tables.volume_formers).values())
        # By name: the folder of a replica's volume is inside that of a shared one
        own = {stored.key[:2] for stored in volumes if stored.value.node in (node, None)}
        own |= {former.volume[:2] for former in formers if former.node == node and former.pending}
        moves = (stored.value for stored in cache.snapshot(tables.volume_moves).values())
        own |= {key[:2] for move in moves if move.target == node and not move.has_ended for key in move.volumes}
        lasting = {key for key, stored in deployments.items() if not is_temporary(stored.value.spec)}
        return [
            stored
            for stored in volumes
            if stored.key[:1] in lasting and stored.key[:2] not in own and not is_image_volume(stored.key)
        ]

    async def _ask(self, node: NodeId, volumes: Collection[Record[VolumeRecord]]) -> set[VolumeKey]:
        """Record the node's data of these volumes, and return those that did not change meanwhile."""
        tables, now = self._tables, self._clock.now()
        uses = await self._nodes.ask(node, MeasureVolumes(volumes=tuple(stored.key for stored in volumes)))
        done = set()
        for stored, use in zip(volumes, uses, strict=True):
            if not use.is_empty:
                former = FormerRecord(
                    volume=stored.key,
                    node=node,
                    id=former_id(now),
                    at=now,
                    why=STRAY,
                    pending="keep volume",
                    is_only_copy=True,
                )
                writes = (tables.volume_formers.op_put(former.key, former),)
                if not await self._cache.write(tables, (tables.volumes.compare(stored),), writes):
                    continue
            done.add(stored.key)
        return done
