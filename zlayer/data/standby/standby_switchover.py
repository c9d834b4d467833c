"""The start of a takeover, and the switchover: a takeover from a drained node, which loses no transaction.

The primary shuts down. The standby is promoted only after it has replayed the checkpoint of that shutdown. If it has
not after SWITCHOVER_S, the drain is taken back, and the primary starts again.
"""

import asyncio
import contextlib
from collections.abc import Sequence
from typing import Literal

import msgspec

from zlayer.control.replicas.readiness_core import is_gone
from zlayer.data.node_calls import run_command
from zlayer.data.standby.standby_core import last_shutdown_command, shut_down_command
from zlayer.data.standby.standby_records import StandbyRecords
from zlayer.errors import ZlayerError
from zlayer.link.work import HoldChanges
from zlayer.model.ids import NodeId
from zlayer.model.storage.volumes import TAKEN_OVER, TAKEOVER, VolumeRecord
from zlayer.store import Compare, Operation, Record, find_operation, replica_views

LOCKED_S = 30 * 86400.0  # the volume stays locked until the standby has taken over, also without a leader
SWITCHOVER_S = 20.0
COMMAND_S = 10.0
CLOCKS_S = 30.0  # the shutdown's time is that of the primary's clock, and the drain may have caused it earlier


class Switchover(StandbyRecords):
    """The steps of one standby before its promotion."""

    async def _begin_takeover(
        self,
        home: Record[VolumeRecord],
        node: NodeId,
        further_guards: Sequence[Compare],
        event: Operation,
        *,
        is_silent: bool = False,
        switchover: Literal["", "stopping"] = "",
        quiet_position: int | None = None,
    ) -> bool:
        """Lock the volume and stop the service's replica, in one transaction. Return whether that was written.
        `is_silent`: the node may not report the stop."""
        now, tables = self._now(), self._tables
        guards: list[Compare] = [
            *further_guards,
            tables.volumes.compare(home),
            tables.volume_moves.compare(self._cache.find(tables.volume_moves, *self._volume)),
            tables.volume_claims.compare(self._cache.find(tables.volume_claims, *self._volume)),
            tables.standbys.compare(self._stored),
        ]
        locked = msgspec.structs.replace(home.value, busy=TAKEN_OVER, claim=TAKEOVER, busy_until=now + LOCKED_S)
        record = msgspec.structs.replace(
            self._record,
            state="promoting",
            since=now,
            lost_node=node,
            switchover=switchover,
            quiet_position=quiet_position,
            problem="",
            fix="",
        )
        writes: list[Operation] = [
            tables.volumes.op_put(self._volume, locked),
            tables.standbys.op_put(self._key, record),
        ]
        allocations = self._cache.snapshot(tables.allocations)
        for view in replica_views(self._cache, tables).get(self._key, ()):
            allocation = view.allocation
            # The rollout would wait for the node's report, also for a replica that was told to stop earlier
            if is_silent and not is_gone(view, (), now, self._spec.stop):
                guards.append(tables.allocations.compare(allocations[allocation.id,]))
                writes += [tables.allocations.op_delete(allocation.id), tables.status.op_delete(allocation.id)]
            elif allocation.desired != "stopped":
                guards.append(tables.allocations.compare(allocations[allocation.id,]))
                stopped = msgspec.structs.replace(allocation, desired="stopped", stopped_at=now)
                writes.append(tables.allocations.op_put(stopped.id, stopped))
        return bool(await self._cache.write(tables, guards, [*writes, event]))

    def _find_operation(self) -> str:
        """Return what another operation does with the volume; empty: there is none. A takeover ends a restore or an
        upgrade whose node is lost."""
        operation = find_operation(self._cache, self._tables, self._volume, self._now())
        is_active = operation is not None and (operation.refuses_others or operation.kind in ("move", "lock"))
        is_locked = (home := self._cache.find(self._tables.volumes, *self._volume).value) and home.is_busy(self._now())
        return f"the volume {operation.activity}" if operation is not None and (is_active or is_locked) else ""

    def _can_switch_over(self, node: NodeId) -> bool:
        """Return whether the database's node is drained, and a current standby runs on a node that accepts replicas."""
        nodes, copy = self._tables.nodes, self._find_running_copy()
        own = self._cache.find(nodes, node).value
        if own is None or not own.is_drained or copy is None or self._record.state != "streaming":
            return False
        other = self._cache.find(nodes, copy.allocation.node or "").value
        return other is not None and not (
            other.is_drained or other.is_cordoned or other.broken_disk or self._find_operation()
        )

    async def _begin_switchover(self, home: Record[VolumeRecord], node: NodeId) -> None:
        primary = self._find_ready(node)
        if primary and self._key in self._cache.snapshot(self._tables.data_continuous):
            with contextlib.suppress(ZlayerError, TimeoutError):  # then its history ends up to `every` earlier
                async with asyncio.timeout(COMMAND_S):
                    await self._nodes.ask(primary.node, HoldChanges(allocation=primary.id, most_s=0.0))
        if primary and not await self._change(unreplicated=await self._list_unreplicated(primary)):
            return
        text = f"the standby on {self._name_of(self._record.node)} takes over: {self._name_of(node)} is drained"
        if not self._can_switch_over(node):  # a node was drained or undrained meanwhile
            return
        nodes = self._tables.nodes
        guards = [nodes.compare(self._cache.find(nodes, one)) for one in (node, self._record.node) if one]
        if await self._begin_takeover(home, node, guards, self._event(text, "info"), switchover="stopping") and primary:
            with contextlib.suppress(ZlayerError, TimeoutError):  # its stop signal was first
                await run_command(self._nodes, primary, shut_down_command(), {}, COMMAND_S)

    async def _await_shutdown(self, home: Record[VolumeRecord], node: NodeId) -> None:
        """Allow the promotion once the standby has everything, or give up."""
        copy, shutdown_at = self._find_running_copy(), 0.0
        if copy is not None and copy.status is not None:
            with contextlib.suppress(ZlayerError, TimeoutError):
                shutdown_at = float(await run_command(self._nodes, copy.status, last_shutdown_command(), {}, COMMAND_S))
        if shutdown_at > self._record.since - CLOCKS_S:
            await self._change(switchover="complete")
        elif self._now() > self._record.since + SWITCHOVER_S:
            await self._take_drain_back(home, node)

    async def _take_drain_back(self, home: Record[VolumeRecord], node: NodeId) -> None:
        tables, stored_node = self._tables, self._cache.find(self._tables.nodes, node)
        problem = f"the standby did not get the database's last changes within {SWITCHOVER_S:g} s"
        record = msgspec.structs.replace(
            self._record, state="interrupted", since=self._now(), lost_node=None, switchover="", problem=problem
        )
        writes = [
            tables.volumes.op_put(self._volume, home.value.unlocked()),
            tables.standbys.op_put(self._key, record),
            self._event(f"{problem}; {self._name_of(node)} is no longer drained, and starts it again", "warning"),
        ]
        if stored_node.value is not None:
            writes.append(tables.nodes.op_put(node, msgspec.structs.replace(stored_node.value, is_drained=False)))
        guards = (
            tables.volumes.compare(home),
            tables.standbys.compare(self._stored),
            tables.nodes.compare(stored_node),
        )
        await self._cache.write(tables, guards, writes)
