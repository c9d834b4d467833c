"""The takeover of a PostgreSQL standby from a lost node.

A standby is a deployment of its own (`standby_deployment`). Its data becomes that of the service in these steps, which
the next leader can repeat:

1. `promoting`: one transaction stops the service's replica on the lost node and locks the volume. steps_core.py
   decides when.
2. The standby becomes a primary that no client knows, and stops (`switching`).
3. Its node makes its data that of the volume, and one transaction binds the volume to that node. The scheduler then
   starts the service there.

A drained node hands its database over in the same steps, see standby_switchover.py.

So at most one database acknowledges commits. The former data is put aside by `zlayer.data.volumes.former_copies`.
"""

from datetime import UTC, datetime

import msgspec

from zlayer.control.admission.missing_data import MissingWrites
from zlayer.data.node_calls import check_orders
from zlayer.data.standby.standby_core import (
    last_shutdown_command,
    promote_command,
)
from zlayer.data.standby.standby_records import COMMAND_S
from zlayer.data.standby.standby_switchover import LOCKED_S, Switchover
from zlayer.data.standby.steps_core import Facts, advise_start
from zlayer.errors import ConflictError, NotFoundError
from zlayer.link.work import (
    FinishCopy,
)
from zlayer.model.allocation import BY_THE_MACHINE
from zlayer.model.fencing_core import find_deadlines
from zlayer.model.ids import NodeId
from zlayer.model.storage.former_data import TAKEOVER_LEFT, FormerRecord, former_id
from zlayer.model.storage.standbys import StandbyRecord, describe_unreplicated
from zlayer.model.storage.volume_moves import MoveRecord
from zlayer.model.storage.volumes import TAKEN_OVER, TAKEOVER, VolumeRecord
from zlayer.store import Operation, Record, absent, replica_views


class Takeover(Switchover):
    """The steps by which one standby becomes the database."""

    async def _take_over(self, home: Record[VolumeRecord], node: NodeId, facts: Facts, why: str) -> None:
        tables, outage = self._tables, self._cache.find(self._tables.outages, node)
        guards = []
        if facts.outage is not None:
            if self._is_known(node) and outage.value != facts.outage:
                return
            guards = [tables.outages.compare(outage), absent(tables.stats.store_key(node))]
        relies_on_quiet = facts.stopped == "unless replicating" and not self._record.is_synchronous
        await self._begin_takeover(
            home,
            node,
            guards,
            self._event(f"the standby on {facts.other} takes over: {why}", "warning"),
            is_silent=not (self._record.is_behind if facts.outage is None else facts.outage.is_confirmed),
            quiet_position=facts.received if relies_on_quiet else None,
        )

    def _may_still_run(self, lost: NodeId) -> bool:
        """Return whether the former primary may still run, because it reached the standby just before the promotion."""
        outage, memory = self._cache.find(self._tables.outages, lost).value, self._memory
        if self._record.quiet_position is None or not self._is_known(lost) or (outage and outage.is_confirmed):
            return False
        memory.promoted_at = memory.promoted_at or self._now()
        return self._now() < memory.promoted_at + find_deadlines(self._parts.limits).quiet_s

    async def _inherit(self, home: Record[VolumeRecord], node: NodeId) -> None:
        """After a restore of the state: take over from a database whose volume is lost. Raises ConflictError."""
        name, copy = self._name_of(self._record.node), self._find_copy()
        status = copy.status if copy is not None else None
        ended = status and (status.exit or status.last_exit)
        fix = f"to let it take over, type on {name}: zlayer node confirm"
        if self._record.node is None or not self._reports(self._record.node):
            raise ConflictError(f"{name} does not report", fix=fix)
        try:
            await check_orders(self._nodes, [self._record.node])
        except ConflictError as exc:
            raise ConflictError(f"{name} does not follow the restored state yet", fix=fix) from exc
        if problem := self._find_operation():
            raise ConflictError(f"the standby takes over later: {problem}", fix="zlayer volume ls")
        if status is not None and self._find_running_copy():
            # The status may be that of the restored state
            await self._run(status, last_shutdown_command())
            text = f"the standby on {name} takes over: the database's volume is lost"
            await self._begin_takeover(home, node, (), self._event(text, "warning"))
        elif copy is None or (ended and ended.cause not in BY_THE_MACHINE) or await self._is_empty(self._copy_volume):
            await self._build_again("it does not run, so any data of it is kept as a former copy")

    async def _promote(self, lost: NodeId) -> None:
        """Make the standby a primary, which no client knows yet."""
        copy = self._find_running_copy()
        if copy is None or copy.status is None:
            await self._give_up(lost, is_final=await self._is_empty(self._copy_volume))
            return
        output = await self._run(copy.status, promote_command(), {}, COMMAND_S)
        transaction_at, received = output.split()
        quiet_position, self._memory.promoted_at = self._record.quiet_position, None
        await self._change(
            state="switching",
            transaction_at=float(transaction_at),
            promoted_with=int(received),
            node=copy.allocation.node,
            quiet_position=None if quiet_position == int(received) else quiet_position,
        )

    async def _give_up(self, lost: NodeId, *, is_final: bool = False) -> None:
        """Let the database start on its node if that is back, because the standby does not answer. No client has
        written to the standby until then. `is_final`: the standby has no data. Raises ConflictError while both
        nodes are lost."""
        node = self._record.node
        if not (self._reports(lost) or is_final) and node is not None and self._is_known(node):
            fix = self._logs if self._reports(node) else advise_start(self._name_of(lost), self._name_of(node))
            raise ConflictError("neither the database's node nor the standby answers", fix=fix)
        home = self._cache.find(self._tables.volumes, *self._volume)
        record = msgspec.structs.replace(
            self._record, state="interrupted", since=self._now(), lost_node=None, build="", problem="it is built again"
        )
        record = msgspec.structs.replace(record, period="", is_synchronous=False)
        before = home.value or VolumeRecord(node=None)
        free = VolumeRecord(
            node=lost,
            at=self._now(),
            replaced_at=self._record.replaced_at,
            generation=before.generation,
            missing=before.missing,
        )
        state = "is back and continues" if self._reports(lost) else "keeps the volume"
        writes = [
            self._tables.volumes.op_put(self._volume, free),
            self._tables.standbys.op_put(self._key, record),
            self._event(f"{self._name_of(lost)} {state}, because the standby's node is lost", "warning"),
        ]
        if self._record.state == "switching" and node is not None:  # its folder may have the volume's name already
            writes.append(self._leave_behind(node, "a failed takeover"))
        guards = (self._tables.volumes.compare(home), self._tables.standbys.compare(self._stored))
        await self._cache.write(self._tables, guards, writes)

    async def _switch(self, home: Record[VolumeRecord], lost: NodeId) -> None:
        """Stop the former standby, and give its data to the service."""
        tables, record, now = self._tables, self._record, self._now()
        if record.node is None or not self._reports(record.node):
            await self._give_up(lost)
            return
        if self._may_still_run(lost):
            return
        deployed = self._cache.snapshot(tables.deployments).get((record.copy.lower(),))
        if deployed is not None:
            if not deployed.value.deleting:
                await self._parts.services.delete(record.copy)
            return
        formers = [stored.value for stored in self._cache.snapshot(tables.volume_formers).values()]
        if any(
            one.pending and not one.standby and (one.volume, one.node) == (self._volume, record.node) for one in formers
        ):
            return  # the node first puts aside what it has of this volume
        try:
            call = FinishCopy(volume=self._volume, step="take over", standby=self._copy_volume)
            await self._nodes.ask(record.node, call)
        except NotFoundError:
            await self._give_up(lost, is_final=True)
            return
        moves = self._cache.find(tables.volume_moves, *self._volume)
        outage = self._cache.snapshot(tables.outages).get((lost,))
        moved = MoveRecord(
            volumes=(self._volume,),
            services=(self._name,),
            source=lost,
            target=record.node,
            started_at=record.since,
            state="starting",
            stopped_at=outage.value.since if outage is not None else record.since,
            formers=moves.value.formers if moves.value is not None else (),
        )
        last = datetime.fromtimestamp(record.transaction_at, UTC).strftime("%Y-%m-%d %H:%M:%S UTC")
        known = (
            f"its last transaction is of {last}; any later ones are lost"
            if record.transaction_at
            else "it has received no transaction since its start; any that it missed are lost"
        )
        # Without an heir, an operator has chosen the standby's data, and either side may have had more
        is_chosen = record.mark is not None and (record.mark.is_behind and not record.mark.has_heir)
        has_lost = record.mark is not None and record.promoted_with < record.mark.flushed
        is_complete = bool(record.switchover) or (record.is_synchronous and not (is_chosen or has_lost))
        known = "it has all transactions" if is_complete else known
        text = f"the standby on {self._name_of(record.node)} has taken over from {self._name_of(lost)}: {known}"
        text += describe_unreplicated(record.unreplicated)
        failover = (record.failover, record.failover_at) if record.switchover else (text, now)
        fresh = StandbyRecord(
            since=now,
            transaction_at=record.transaction_at,
            failover=failover[0],
            failover_at=failover[1],
            crash_takeover_at=record.crash_takeover_at,
        )
        copied = self._cache.find(tables.volumes, *self._copy_volume)
        starts = MissingWrites(self._cache, tables, self._volume[0], now)
        starts.start_users([self._volume])
        guards = (
            *starts.guards,
            tables.volumes.compare(home),
            tables.volumes.compare(copied),
            tables.volume_moves.compare(moves),
            tables.standbys.compare(self._stored),
        )
        writes = (
            tables.volumes.op_put(self._volume, home.value.replaced_on(record.node, "takeover", now)),
            self._leave_behind(lost, TAKEOVER_LEFT, is_only_copy=not is_complete),
            tables.volumes.op_delete(self._copy_volume),
            tables.volume_moves.op_put(self._volume, moved),
            tables.standbys.op_put(self._key, fresh),
            *starts.writes,
            self._event(text, "info" if record.switchover else "warning"),
        )
        await self._cache.write(tables, guards, writes)

    def _leave_behind(self, node: NodeId, why: str, *, is_only_copy: bool = False) -> Operation:
        """Return the write that makes the volume's folder on a node a former copy."""
        now = self._now()
        former = FormerRecord(
            volume=self._volume,
            node=node,
            id=former_id(now),
            at=now,
            why=why,
            pending="keep volume",
            is_only_copy=is_only_copy,
        )
        return self._tables.volume_formers.op_put(former.key, former)

    async def _lock_again(self, home: Record[VolumeRecord], node: NodeId) -> None:
        """Lock the volume again, because another operation has unlocked it. If the database was started on its node
        meanwhile, it continues there."""
        views = replica_views(self._cache, self._tables).get(self._key, ())
        if any(view.allocation.node == node and view.allocation.desired != "stopped" for view in views):
            await self._change(state="interrupted", build="", problem="it is built again")
            return
        locked = msgspec.structs.replace(home.value, busy=TAKEN_OVER, claim=TAKEOVER, busy_until=self._now() + LOCKED_S)
        write = self._tables.volumes.op_put(self._volume, locked)
        await self._cache.write(self._tables, (self._tables.volumes.compare(home),), (write,))
