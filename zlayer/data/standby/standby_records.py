"""Reads and writes the records that the steps of a PostgreSQL standby decide on."""

import asyncio
from collections.abc import Mapping, Sequence

import msgspec

from zlayer.base.aio import Wakeup, cancel_and_wait
from zlayer.control.scheduler.node_capacity_core import ReplicaIdentity
from zlayer.control.scheduler.occupancy import Occupancy
from zlayer.control.scheduler.placement_core import requested_resources
from zlayer.control.scheduler.surplus import Surplus
from zlayer.data.node_calls import run_command
from zlayer.data.standby.commits_core import Stall
from zlayer.data.standby.standby_core import read_unreplicated, unreplicated_command
from zlayer.data.standby.standby_parts import StandbyParts
from zlayer.data.volumes.former_copies import find_way_back, read_original
from zlayer.errors import ConflictError, UnreachableError, ZlayerError
from zlayer.model.allocation import AllocationStatus, AllocationView
from zlayer.model.deployment import Service
from zlayer.model.fencing_core import has_fence
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeRecord, describe_mismatch
from zlayer.model.records import Decision, Level
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.storage.standbys import TAKING_OVER, StandbyRecord
from zlayer.model.storage.volumes import VolumeKey, VolumeRecord
from zlayer.store import Found, Operation, Record, node_name, replica_views, revision_key, service_key

COMMAND_S = 90.0  # limit for a command in a container
WATCH_S = 10.0  # the same for a regular check


class Observations(msgspec.Struct, kw_only=True):
    """What this leader has seen of one standby over time. Times are of its own clock, so the next leader starts
    again."""

    stall: Stall | None = None
    position: int = 0  # of the primary, at the last check of its commits
    barriers: dict[str, int] = {}  # by period, see commits_core.py
    barrier_for: tuple[str, AllocationStatus] | None = None  # a period without one, and the primary
    barrier_wanted: Wakeup = msgspec.field(default_factory=Wakeup)
    unanswered_since: float | None = None  # the database's node does not answer the leader
    has_answered: bool = False  # that node has answered this leader
    unreached_since: float | None = None  # the database does not answer the standby
    probed: Wakeup = msgspec.field(default_factory=Wakeup)  # notified after each probe
    received: int = -1  # the standby's position at its last probe
    received_since: float = 0.0
    probed_at: float = 0.0  # the start of that probe
    unreached_s: float = 0.0
    faulty_since: float | None = None  # the database's machine cannot run it
    misplaced_since: float | None = None  # the store needs the standby's node
    empty_since: float | None = None  # the standby's folder is missing
    unconnected_since: float | None = None  # the standby answers, but neither replays nor connects
    replay_stall: Stall | None = None
    follow_at: dict[int, int] = {}  # by revision: a position of the primary after its start with that revision
    promoted_at: float | None = None
    held_since: float | None = None  # the database waits for its standby's position
    flush_stall: Stall | None = None  # of the primary's own log
    exhausted_until: float = 0.0  # the database's connections count as exhausted until then
    exiting_since: float | None = None  # the database has exited, and was not ready since
    surveyed_at: float | None = None  # when `StandbyRecord.unreplicated` was last read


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
        memory: Observations,
    ) -> None:
        self._memory = memory
        self._wants_synchronous = spec.standby is not None and spec.standby.synchronous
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
        self._initial = stored
        self._record = stored.value
        self._logs = f"zlayer logs {self._record.copy}/{spec.name}"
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
        own, copy = self._find_deployed(), self._find_copy()
        placed = self._find_copy_home() or (copy.allocation.node if copy is not None else None) or self._record.node
        if own is not None and self._name_of(placed) in others:
            return tuple(dict.fromkeys((*own.placement.nodes, self._name_of(placed))))  # another list would restart it
        occupied = self._list_occupied_nodes()
        if not (allowed := [name for name in others if name not in occupied]):
            why = f"{others[0]} has not put the data of an earlier standby aside yet"
            raise ConflictError("there is no node for the standby", why=why, fix=f"zlayer node describe {others[0]}")
        if not self._wants_synchronous:
            return tuple(allowed)
        preferred = sorted(node.name for node in self._list_synchronous_nodes(home) if node.name in allowed)
        return tuple(preferred or allowed)

    def _find_copy_home(self) -> NodeId | None:
        """Return the node to which the standby's volume is bound."""
        volume = self._cache.find(self._tables.volumes, *self._copy_volume).value
        return volume.node if volume is not None else None

    def _list_synchronous_nodes(self, home: NodeId) -> list[NodeRecord]:
        """Return the free nodes on which a standby could be synchronous, and fits once replicas above `min` yield."""
        nodes = [node for node in self._list_free_nodes(home) if has_fence(node)]
        if not nodes:
            return []
        surplus, limits = Surplus(self._tables, self._cache), self._parts.scheduler
        spare = [replica for node in nodes for replica in surplus.list_spare(node.id)]
        standby = ReplicaIdentity(deployment=self._record.copy, service=self._spec.name)
        resources = requested_resources(self._spec, limits)
        with Occupancy(self._tables, self._cache, limits).without(spare) as index:
            return [node for node in nodes if index.nodes[node.id].has_room(standby, resources)]

    def _list_occupied_nodes(self) -> set[str]:
        """Return the names of the nodes on which a former copy is still in the folder that a new standby would fill."""
        formers = (stored.value for stored in self._cache.snapshot(self._tables.volume_formers).values())
        return {
            self._name_of(one.node) for one in formers if one.pending and one.standby and one.volume == self._volume
        }

    def _list_free_nodes(self, home: NodeId) -> list[NodeRecord]:
        """Return the nodes that would accept a new standby now."""
        stats = self._cache.snapshot(self._tables.stats)
        return [
            node
            for node in (record.value for record in self._cache.snapshot(self._tables.nodes).values())
            if node.id != home and (node.id,) in stats
            if not (stats[node.id,].value.full_disk or stats[node.id,].value.is_disk_suspect)
            if not (
                node.is_drained or node.is_cordoned or node.service or describe_mismatch(node, self._spec.placement)
            )
        ]

    def _is_indispensable(self, node: NodeId | None) -> bool:
        """Return whether the store needs the node. If it were lost, no leader could end the commits' wait for it."""
        record = self._cache.find(self._tables.nodes, node or "").value
        return record is not None and not has_fence(record)

    def _find_deployed(self) -> Service | None:
        """Return the standby's own service."""
        deployed = self._cache.find(self._tables.deployments, self._record.copy.lower()).value
        return deployed.spec.services.get(self._spec.name) if deployed is not None else None

    def _list_replicas(self, home: NodeId) -> list[AllocationView]:
        """Return the service's replicas that should run on the node."""
        views = replica_views(self._cache, self._tables).get(self._key, ())
        return [view for view in views if view.allocation.node == home and view.allocation.desired == "running"]

    def _find_primary(self, home: NodeId) -> AllocationStatus | None:
        """Return the running database, also if it is not ready: its health check may wait for a commit."""
        statuses = (view.status for view in self._list_replicas(home) if view.silent_since is None)
        return next((status for status in statuses if status is not None and status.phase == "running"), None)

    async def _run(
        self,
        replica: AllocationStatus,
        argv: Sequence[str],
        env: Mapping[str, str] | None = None,
        timeout_s: float = WATCH_S,
    ) -> str:
        """Like `run_command`, but raise UnreachableError once the node's lease has expired: a failover must not wait
        for the timeout."""
        changed = self._cache.changed(self._tables.stats)
        running = asyncio.create_task(run_command(self._nodes, replica, argv, env or {}, timeout_s), name=self._name)
        running.add_done_callback(lambda _: changed.notify())
        try:
            while not running.done():
                if not self._reports(replica.node):
                    raise UnreachableError(f"{self._name_of(replica.node)} does not report", fix="zlayer node ls")
                await changed.wait()
            return running.result()
        finally:
            await cancel_and_wait(running)

    def _find_replica(self, home: NodeId) -> AllocationStatus:
        """Return the running database. Raises ConflictError."""
        if status := self._find_ready(home):
            return status
        scale = self._cache.find(self._tables.scale, *self._key).value
        if scale is not None and scale.wanted == 0 and not waits_for_data(scale):  # nothing suggests a loss of data
            raise ConflictError(f"{self._name} is stopped", fix=f"zlayer start {self._name}")
        volume = self._cache.find(self._tables.volumes, *self._volume).value
        taken_over_at = volume.replaced_at if volume is not None and volume.generation.reason == "takeover" else 0.0
        streamed_at = self._record.current_at if self._record.has_data else 0.0
        way_back = find_way_back(self._cache, self._tables, self._volume, since=max(taken_over_at, streamed_at))
        fix = f"zlayer why {self._name}{f'; if its data is lost: {way_back}' if way_back else ''}"
        raise ConflictError(self._not_ready, fix=fix)

    @property
    def _not_ready(self) -> str:
        return f"{self._name} is not ready"

    def _find_ready(self, home: NodeId) -> AllocationStatus | None:
        for view in replica_views(self._cache, self._tables).get(self._key, ()):
            status = view.status
            if status is not None and status.is_ready and status.node == home and view.silent_since is None:
                return status
        return None

    async def _list_unreplicated(self, primary: AllocationStatus) -> tuple[str, ...]:
        """Return what a takeover would lose; what was last known if the database does not answer."""
        self._memory.surveyed_at = self._now()
        try:
            return read_unreplicated(await self._run(primary, unreplicated_command()))
        except (ZlayerError, TimeoutError):
            return self._record.unreplicated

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

    async def _change(self, *events: Operation, **fields: object) -> StandbyRecord | None:
        """Change fields of the record. Return None when another writer has changed it."""
        changed = msgspec.structs.replace(self._record, **fields)
        if not (changed.build and changed.period):
            changed = msgspec.structs.replace(changed, period="", is_synchronous=False)
        if changed == self._record:
            return changed
        if changed.state != self._record.state:
            changed = msgspec.structs.replace(changed, since=self._now())
        return changed if await self._write(changed, *events) else None

    async def _write(self, record: StandbyRecord, *events: Operation) -> bool:
        """Replace the record. Return False when another writer has changed it."""
        records = self._tables.standbys
        writes = (records.op_put(self._key, record), *events)
        revision = await self._cache.write(self._tables, (records.compare(self._stored),), writes)
        if revision:  # the cache may have a later change already
            self._stored, self._record = Found(self._key, record, revision), record
        return bool(revision)

    async def _build_again(self, reason: str) -> None:
        """Give up the standby, which then never takes over. Its data becomes a former copy."""
        state = "interrupted" if self._record.has_data else self._record.state
        event = self._event(f"the standby is built again: {reason}", "warning")
        await self._change(event, state=state, build="", problem="it is built again", fix="")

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

    def _is_outdated(self, home: VolumeRecord) -> bool:
        """Return whether the service's data was replaced after the standby was built."""
        return home.replaced_at != self._record.replaced_at or self._restored_at() > self._record.restored_at

    async def _is_empty(self, volume: VolumeKey) -> bool:
        return await read_original(self._cache, self._tables, self._nodes, volume) == "empty"

    def _restored_at(self) -> float:
        """Return when a restore, or its undo, last replaced the service's data; 0: not in the last days."""
        restores = self._cache.snapshot(self._tables.data_restores).items()
        times = [record.value.at for key, record in restores if key[:2] == self._key and not record.value.is_loading]
        return max(times, default=0.0)
