"""Reads and writes the records that the steps of a PostgreSQL standby decide on."""

import msgspec

from zlayer.data.standby.standby_parts import StandbyParts
from zlayer.data.volumes.former_copies import find_way_back
from zlayer.errors import ConflictError
from zlayer.model.allocation import AllocationStatus, AllocationView
from zlayer.model.deployment import Service
from zlayer.model.ids import NodeId
from zlayer.model.node import describe_mismatch
from zlayer.model.records import Decision, Level
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord
from zlayer.model.storage.volumes import VolumeKey
from zlayer.store import Found, Operation, Record, node_name, replica_views, revision_key, service_key


class StandbyRecords:
    """A snapshot of one standby's records, taken at the start of a step."""

    def __init__(
        self,
        parts: StandbyParts,
        key: tuple[str, str],
        deployment: str,
        spec: Service,
        revision: int,
        stored: Record[StandbyRecord],
    ) -> None:
        self._parts = parts
        self._tables = parts.tables
        self._cache = parts.cache
        self._nodes = parts.nodes
        self._now = parts.clock.now
        self._key = key
        self._name = f"{deployment}/{spec.name}"
        self._deployment = deployment
        self._spec = spec
        self._revision = revision
        self._stored: Record[StandbyRecord] | Found[StandbyRecord] = stored
        self._record = stored.value
        volume = self._find_volume_name()
        self._volume: VolumeKey = (deployment.lower(), volume)
        self._copy_volume: VolumeKey = (self._record.copy.lower(), volume)

    def _find_volume_name(self) -> str:
        """A service with a standby has one volume. But a takeover also ends if a deploy has changed that meanwhile."""
        spec = self._spec
        if self._record.state in TAKING_OVER:
            key = revision_key(self._key[0], self._record.revision)
            followed = self._cache.find(self._tables.revisions, *key).value
            spec = followed.spec.services.get(spec.name, spec) if followed is not None else spec
        return next((volume.name for volume in spec.volumes if volume.name is not None), "")

    def _find_nodes(self, home: NodeId) -> tuple[str, ...]:
        """Return the names of the nodes that may run the standby. Raises ConflictError when there are none."""
        placement = self._spec.placement
        nodes = [record.value for record in self._cache.snapshot(self._tables.nodes).values()]
        others = sorted(node.name for node in nodes if node.id != home and not describe_mismatch(node, placement))
        if not others:
            raise ConflictError(
                "there is no node for the standby",
                why="the cluster has one node" if len(nodes) == 1 else "`placement` allows no other node",
                fix="add a node: zlayer token create",
            )
        return tuple(others)

    def _find_replica(self, home: NodeId) -> AllocationStatus:
        """Return the running database. Raises ConflictError."""
        if status := self._find_ready(home):
            return status
        way_back = find_way_back(self._cache, self._tables, self._volume)
        fix = f"zlayer why {self._name}{f'; if its data is lost: {way_back}' if way_back else ''}"
        raise ConflictError(f"{self._name} is not ready", fix=fix)

    def _find_ready(self, home: NodeId) -> AllocationStatus | None:
        for view in replica_views(self._cache, self._tables).get(self._key, ()):
            status = view.status
            if status is not None and status.is_ready and status.node == home and view.silent_since is None:
                return status
        return None

    def _find_running_copy(self) -> AllocationView | None:
        """Return the standby's replica if it runs, and its node reports."""
        copy = self._find_copy()
        is_running = copy is not None and copy.status is not None and copy.status.phase == "running"
        return copy if copy is not None and is_running and copy.silent_since is None else None

    def _find_copy(self) -> AllocationView | None:
        """Return the standby's replica."""
        views = replica_views(self._cache, self._tables).get(service_key(self._record.copy, self._spec.name), ())
        return next((view for view in views if view.allocation.desired != "stopped"), None)

    async def note_problem(self, problem: str, fix: str) -> None:
        """Record why there is no progress."""
        state = "interrupted" if self._record.state == "streaming" else self._record.state
        await self._change(state=state, problem=problem, fix=fix)

    async def _change(self, **fields: object) -> StandbyRecord | None:
        """Change fields of the record. Return None when another writer has changed it."""
        changed = msgspec.structs.replace(self._record, **fields)
        if changed == self._record:
            return changed
        if changed.state != self._record.state:
            changed = msgspec.structs.replace(changed, since=self._now())
        records = self._tables.standbys
        put = records.op_put(self._key, changed)
        if not await self._cache.write(self._tables, (records.compare(self._stored),), (put,)):
            return None
        self._stored = self._cache.find(records, *self._key)
        self._record = changed
        return changed

    async def _note_event(self, text: str, level: Level) -> None:
        await self._cache.write(self._tables, (), (self._event(text, level),))

    def _event(self, text: str, level: Level) -> Operation:
        event = Decision(
            at=self._now(),
            kind="standby",
            deployment=self._deployment,
            service=self._spec.name,
            message=text,
            level=level,
        )
        return self._tables.op_put_decision(event)

    def _reports(self, node: NodeId) -> bool:
        return (node,) in self._cache.snapshot(self._tables.stats)

    def _is_known(self, node: NodeId) -> bool:
        return (node,) in self._cache.snapshot(self._tables.nodes)

    def _name_of(self, node: NodeId | None) -> str:
        return node_name(self._cache, self._tables, node) if node else "?"
