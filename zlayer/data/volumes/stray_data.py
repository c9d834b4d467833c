"""Compares the nodes' disks with the records of volumes.

A restored state lacks the moves and takeovers since its backup. Data that it does not know may be the newest, and is
kept as a former copy. The services of a volume that has left the node of its record wait for their data. A node
that was removed and joins again also brings unknown data, but the volume has continued without that.
"""

import logging
from collections.abc import Collection, Set

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.admission.missing_data import MissingWrites
from zlayer.errors import ConflictError, NotServedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import MeasureVolumes, ShiftFormer, SurveyVolumes
from zlayer.model.ids import NodeId
from zlayer.model.storage.former_data import (
    FIRST_START_ID,
    REJOINED,
    STRAY,
    STRAY_FORMER,
    STRAY_STANDBY,
    FormerRecord,
    first_start_copy,
    former_id,
    former_time,
)
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.volumes import LEFT_NODE, VolumeKey, VolumeRecord, is_image_volume
from zlayer.store import CLUSTER, Record, Tables, WatchCache, absent

log = logging.getLogger(__name__)

RETRY_S = 10.0
UNCONFIRMED_S = 1.0  # the same for a node that waits for `zlayer node confirm`: `restore --all` may follow at once


class StrayData:
    """Asks each node about each volume: once, and again after the node was away."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._changed = cache.changed(tables.volumes, tables.nodes, tables.outages, tables.deployments)
        self._asked: dict[NodeId, Set[VolumeKey]] = {}
        self._surveyed: set[NodeId] = set()

    async def run(self) -> None:
        """On the leader: search until cancelled. Raises StoreError."""
        while True:
            retry_s = await self._search()
            await self._clock.sleep(retry_s or RETRY_S)
            if retry_s is None:
                await self._changed.wait()

    async def _search(self) -> float | None:
        """Return when to ask what is left for later; None: nothing is."""
        cache, tables = self._cache, self._tables
        known = [record.value.id for record in cache.snapshot(tables.nodes).values()]
        self._asked = {node: self._asked.get(node, set()) for node in known if (node,) in cache.snapshot(tables.stats)}
        self._surveyed &= self._asked.keys()
        is_left, pause_s = len(self._asked) < len(known), RETRY_S
        for node, asked in self._asked.items():
            due = [stored for stored in self._list_others(node) if stored.key not in asked]
            # An operation may have the data on both nodes for a moment
            resting = [stored for stored in due if not stored.value.is_busy(self._clock.now())]
            done: set[VolumeKey] = set()
            try:
                if node not in self._surveyed and await self._survey(node):
                    self._surveyed.add(node)
                done = await self._ask(node, resting) if resting else done
            except ZlayerError as exc:
                if isinstance(exc, ConflictError) and node not in self._surveyed:
                    pause_s = UNCONFIRMED_S
                else:
                    log.warning("node not asked for volumes", extra={"node": node, "why": str(exc)})
            self._asked[node] = {key for key in asked | done if key in cache.snapshot(tables.volumes)}
            is_left |= len(done) < len(due) or node not in self._surveyed
        return pause_s if is_left else None

    def _list_lasting(self) -> list[Record[VolumeRecord]]:
        """Return the named volumes of deployments that are not temporary."""
        deployments = self._cache.snapshot(self._tables.deployments)
        lasting = {key for key, stored in deployments.items() if treatment_of(stored.value.spec).is_lasting}
        volumes = self._cache.snapshot(self._tables.volumes).items()
        return [one for key, one in volumes if key[:1] in lasting and not (is_image_volume(key) or is_host_folder(key))]

    def _list_others(self, node: NodeId) -> list[Record[VolumeRecord]]:
        """Return the volumes of deployments for which the node should have no folder."""
        cache, tables = self._cache, self._tables
        volumes = cache.snapshot(tables.volumes).values()
        formers = (stored.value for stored in cache.snapshot(tables.volume_formers).values())
        # By name: the folder of a replica's volume is inside that of a shared one
        own = {stored.key[:2] for stored in volumes if stored.value.node in (node, None)}
        own |= {
            key[:2] for one in formers if one.node == node and one.pending for key in (one.volume, one.standby) if key
        }
        moves = (stored.value for stored in cache.snapshot(tables.volume_moves).values())
        own |= {key[:2] for move in moves if move.target == node and not move.has_ended for key in move.volumes}
        return [stored for stored in self._list_lasting() if stored.key[:2] not in own]

    async def _ask(self, node: NodeId, volumes: Collection[Record[VolumeRecord]]) -> set[VolumeKey]:
        """Record the node's data of these volumes, and return those that did not change meanwhile."""
        uses = await self._nodes.ask(node, MeasureVolumes(volumes=tuple(stored.key for stored in volumes)))
        return {one.key for one, use in zip(volumes, uses, strict=True) if use.is_empty or await self._keep(node, one)}

    async def _keep(self, node: NodeId, stored: Record[VolumeRecord]) -> bool:
        """Make the node's folder of a volume a former copy; that of a standby becomes one of its database. Return
        False if the volume has changed."""
        tables, now = self._tables, self._clock.now()
        standbys = self._cache.snapshot(tables.standbys).items()
        source = next((key[0] for key, one in standbys if one.value.copy.lower() == stored.key[0]), None)
        volume = (source or stored.key[0], *stored.key[1:])
        former = FormerRecord(
            volume=volume,
            node=node,
            id=former_id(now),
            at=now,
            why=REJOINED if self._has_continued(volume) else STRAY_STANDBY if source else STRAY,
            pending="" if source else "keep volume",
            is_only_copy=True,
        )
        guards = [tables.volumes.compare(stored)]
        if source:  # if the record is not written afterwards, the next leader's survey finds the folder
            if self._cache.find(tables.volumes, *stored.key).value != stored.value:
                return False
            call = ShiftFormer(volume=former.volume, former=former.id, step="keep volume", standby=stored.key)
            guards, former = [], msgspec.structs.replace(former, is_ordered=not await self._nodes.ask(node, call))
        return bool(await self._cache.write(tables, guards, (tables.volume_formers.op_put(former.key, former),)))

    async def _survey(self, node: NodeId) -> bool:
        """Record the node's unknown former copies, and mark the volumes that have left it. Return whether that is
        complete."""
        cache, tables, formers = self._cache, self._tables, self._tables.volume_formers
        volumes = {stored.key: stored for stored in self._list_lasting()}
        own = tuple(key for key, stored in cache.snapshot(tables.volumes).items() if stored.value.node == node)
        known = set(cache.snapshot(formers))  # before the question: a copy may be deleted meanwhile
        try:
            call = SurveyVolumes(volumes=tuple(volumes), own=tuple(key for key in own if not is_host_folder(key)))
            survey = await self._nodes.ask(node, call)
        except NotServedError:  # the node is older
            return True
        for key, name in survey.formers:
            at = min(former_time(name), self._clock.now())
            why = REJOINED if key not in survey.left and self._has_continued(key, at) else STRAY_FORMER
            former = FormerRecord(volume=key, node=node, id=name, at=at, why=why, is_only_copy=True)
            if name == FIRST_START_ID:
                former = first_start_copy(key, node, at)
            if former.key not in known:
                unknown = absent(formers.store_key(former.key))
                await cache.write(tables, (unknown,), (formers.op_put(former.key, former),))
        return all([await self._mark_left(volumes[key]) for key in survey.left if key in volumes])

    def _has_continued(self, volume: VolumeKey, since: float = 0.0) -> bool:
        """Return whether a volume is in service, and this state knows all its moves and takeovers since that time."""
        cache, tables = self._cache, self._tables
        home = cache.find(tables.volumes, *volume).value
        if home is None or home.missing is not None or (home.node,) not in cache.snapshot(tables.nodes):
            return False
        lineage, identity = cache.find(tables.lineage, CLUSTER).value, cache.find(tables.identity, CLUSTER).value
        if lineage is not None and len(lineage.writers) > 1:
            return since > lineage.writers[-1].since
        return identity is None or identity.epoch == 1  # `force-leader` and earlier releases' restores note no time

    async def _mark_left(self, stored: Record[VolumeRecord]) -> bool:
        """Mark a volume's data as missing. Return False if an operation works on the volume, or has changed it."""
        now = self._clock.now()
        marks = MissingWrites(self._cache, self._tables, stored.key[0], now)
        marks.guards.append(self._tables.volumes.compare(stored))
        marks.mark(stored.key, LEFT_NODE)
        marks.stop_users([stored.key])
        return not stored.value.is_busy(now) and await marks.commit()
