"""Collects the facts about a PostgreSQL standby, and carries out the step that steps_core.py returns."""

from collections.abc import Awaitable, Callable

import msgspec

from zlayer.data.node_calls import measure_volume
from zlayer.data.standby.standby_core import (
    probe_command,
)
from zlayer.data.standby.standby_parts import remove_copy, update_holds
from zlayer.data.standby.standby_records import StandbyRecords
from zlayer.data.standby.standby_takeover import Takeover
from zlayer.data.standby.standby_upkeep import Upkeep
from zlayer.data.standby.steps_core import Action, CopyState, Facts, Step, next_step
from zlayer.model.allocation import AllocationView
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.election import LeaderRecord
from zlayer.model.fencing_core import Stopped, find_deadlines, has_stopped
from zlayer.model.ids import NodeId
from zlayer.model.node import OutageRecord
from zlayer.model.storage.former_data import REJOINED
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.storage.volumes import TAKEOVER, VolumeRecord
from zlayer.store import LEADER, Record, allocation_spec, find_operation, replica_views, revision_key

CHECK_S = 10.0  # pause between two checks of a standby
BUSY_S = 2.0  # the same while it is built, or its primary fails
TAKEOVER_S = 0.25  # the same during a takeover; changes of the records end each pause
PROBE_S = 1.0
OFFER_S = 3.0  # a server that is named as the leader has so long to take the role
SUSPECT_S = 2.0  # the standby starts to probe when the leader has waited so long for the database's node
FRESH_S = 10.0  # an older probe proves nothing about the present
STRAY_S = 60.0  # stray_data.py has so long to record an unknown folder on the standby's node
_DISK_FAULTS = ("disk-missing", "state-unwritten")


class StandbyStep(Takeover):
    """One step of one standby, decided on the records at its start."""

    async def run(self) -> float:
        """Do the next step. Return the time until the next check."""
        home = self._cache.snapshot(self._tables.volumes).get(self._volume)
        if home is None or home.value.node is None:
            await self.note_problem("the database was not started yet", "")
            return CHECK_S
        facts = await self._collect(home.value, home.value.node)
        step = next_step(self._record, facts, self._parts.limits)
        await self._carry_out(step, facts, home, home.value.node)
        record = self._cache.find(self._tables.standbys, *self._key).value or self._record
        if record.state in TAKING_OVER:
            return TAKEOVER_S if record == self._initial.value else 0.0
        if facts.is_disk_suspect:  # the node's next report may start a takeover
            return PROBE_S
        is_new = record.state != "streaming" and self._now() < record.since + 3 * CHECK_S
        return BUSY_S if is_new or facts.faulty_s or self._memory.exiting_since else CHECK_S

    async def _carry_out(self, step: Step, facts: Facts, home: Record[VolumeRecord], node: NodeId) -> None:
        upkeep = Upkeep(
            self._parts, self._key, self._deployment, self._spec, self._revision, self._initial, self._memory
        )
        actions: dict[Action, Callable[[], Awaitable[None]]] = {
            "wait": lambda: self.note_problem(step.why, step.fix),
            "build": lambda: upkeep.build(node),
            "deploy": lambda: upkeep.deploy(node),
            "watch": lambda: upkeep.watch(node),
            "build again": lambda: self._build_again(step.why),
            "remove": lambda: self._remove(node),
            "inherit": lambda: self._inherit(home, node),
            "hold": lambda: self._hold(step),
            "switch over": lambda: self._begin_switchover(home, node),
            "pass the lead": lambda: self._pass_lead(node, step.why),
            "take over": lambda: self._take_over(home, node, facts, step.why),
            "replace exiting": lambda: self._replace_exiting(home, node, facts, step.why),
            "lock again": lambda: self._lock_again(home, node),
            "await shutdown": lambda: self._await_shutdown(home, node),
            "promote": lambda: self._promote(node),
            "switch": lambda: self._switch(home, node),
        }
        await actions[step.action]()

    async def _replace_exiting(self, home: Record[VolumeRecord], node: NodeId, facts: Facts, why: str) -> None:
        self._record = msgspec.structs.replace(self._record, crash_takeover_at=self._now())  # stored with the takeover
        await self._take_over(home, node, facts, why)

    async def _hold(self, step: Step) -> None:
        """Take the clients off a database that lacks commits."""
        if (mark := self._record.mark) is not None:
            event = self._event(f"the database gets no clients: {step.why}", "error")
            behind = msgspec.structs.replace(mark, is_behind=True, has_heir=False)
            await self._change(event, mark=behind, state="interrupted", problem=step.why, fix=step.fix)
            await update_holds(self._parts, self._key)

    def _find_next_leader(self, home: NodeId) -> NodeId | None:
        """Return another server that reports; best a third one, which may reach both sides."""
        leader = self._cache.find(self._tables.leader, LEADER).value
        nodes = (one.value for one in self._cache.snapshot(self._tables.nodes).values())
        servers = {one.id for one in nodes if one.role == "server" and self._reports(one.id)}
        others = servers - {leader.holder, self._record.node} if leader is not None else set()
        return min(others, key=lambda one: (one == home, one), default=None)

    async def _pass_lead(self, home: NodeId, why: str) -> None:
        """Name another server in the leader's record, which it then takes over (store/election.py)."""
        if (other := self._find_next_leader(home)) is not None:
            lease = await self._tables.store.lease_grant(OFFER_S)
            offer = self._tables.leader.op_put(LEADER, LeaderRecord(holder=other, since=self._now()), lease=lease)
            await self._write(self._record, offer, self._event(f"{self._name_of(other)} leads now: {why}", "warning"))

    async def _remove(self, home: NodeId) -> None:
        can_move = bool(self._find_ready(home) and self._list_free_nodes(home))
        if await remove_copy(self._parts, self._record, self._deployment, leaves_silent=can_move):
            await self._change(state="waiting", copy="", node=None)

    async def _collect(self, home: VolumeRecord, node: NodeId) -> Facts:
        record, memory = self._record, self._memory
        is_home_empty = is_copy_empty = False
        stats = self._cache.find(self._tables.stats, node).value
        is_disk_suspect = stats is not None and stats.is_disk_suspect
        # A disk that hangs would delay this step, and one with errors may look empty
        if record.has_data and record.build and not is_disk_suspect:
            is_home_empty = not self._find_ready(node) and await self._is_empty(self._volume)
            is_copy_empty = self._find_running_copy() is None and await self._is_empty(self._copy_volume)
        memory.empty_since = (memory.empty_since or self._now()) if is_copy_empty else None
        has_taken_over, way_back = await self._find_forgotten_takeover() if is_copy_empty else (False, "")
        now, fault = self._now(), self._find_machine_fault(node) if record.is_synchronous else ""
        memory.faulty_since = (memory.faulty_since or now) if fault else None
        outage, stopped = self._find_outage(node)
        scale = self._cache.find(self._tables.scale, *self._key).value
        operation = find_operation(self._cache, self._tables, self._volume, now)
        is_probed = now < memory.probed_at + FRESH_S
        return Facts(
            home=self._name_of(node),
            other=self._name_of(record.node),
            logs=self._logs,
            is_locked=home.holder == TAKEOVER,
            is_outdated=self._is_outdated(home),
            is_home_empty=is_home_empty,
            is_copy_empty=is_copy_empty,
            has_taken_over=has_taken_over,
            way_back=way_back,
            copy=self._describe_copy(),
            outage=outage,
            stopped=stopped,
            must_lose_nothing=self._wants_synchronous and not self._is_indispensable(record.node),
            is_scaled_to_zero=scale is not None and scale.wanted == 0,
            operation=self._find_operation(),
            is_moving=operation is not None and operation.kind == "move",
            can_switch_over=self._can_switch_over(node),
            unanswered_s=now - (memory.unanswered_since or now),
            may_pass_lead=memory.has_answered and self._find_next_leader(node) is not None,
            unreached_s=memory.unreached_s if is_probed else 0.0,
            received=memory.received,
            quiet_s=memory.probed_at - memory.received_since if is_probed else 0.0,
            machine_fault=fault,
            exiting_s=self._measure_exiting(node),
            since_crash_takeover_s=abs(now - record.crash_takeover_at),  # another leader's clock may have been ahead
            is_disk_suspect=is_disk_suspect,
            disk_fault=self._find_disk_fault(node),
            is_running=self._is_running(node),
            faulty_s=now - (memory.faulty_since or now),
        )

    async def _find_forgotten_takeover(self) -> tuple[bool, str]:
        """Return whether the standby's node has the database's own folder, and the command that uses it. There is none
        until stray_data.py has made that folder a former copy."""
        record = self._record
        if record.node is None or record.survivor:  # a restored state has its own rules
            return False, ""
        # Before the records are read, because a former copy has its record before its folder is renamed
        has_folder = not (await measure_volume(self._nodes, record.node, self._volume)).is_empty
        for stored in self._cache.snapshot(self._tables.volume_formers).values():
            former = stored.value
            is_newer = former.why == REJOINED and former.at > record.current_at and not former.is_ordered
            if is_newer and (former.volume, former.node) == (self._volume, record.node):
                return True, former.command(self._name_of(record.node))
        return has_folder and self._now() < (self._memory.empty_since or 0.0) + STRAY_S, ""

    def _describe_copy(self) -> CopyState:
        node = self._record.node
        if node is not None and not self._is_known(node):
            return "removed"
        if self._find_copy() is None:
            return "undeployed"
        if node is not None and not self._reports(node):
            return "silent"
        return "running" if self._find_running_copy() else "stopped"

    def _find_outage(self, node: NodeId) -> tuple[OutageRecord | None, Stopped]:
        lost = self._cache.find(self._tables.nodes, node).value
        outage = self._cache.find(self._tables.outages, node).value
        if lost is None:
            return OutageRecord(state="gone", since=self._now(), is_confirmed=True), "yes"
        if outage is None or outage.state == "behind":
            return None, "later"
        # The node fences by the definition that it runs
        specs = (allocation_spec(self._cache, self._tables, view.allocation) for view in self._list_replicas(node))
        is_overdue = self._now() >= outage.since + find_deadlines(self._parts.limits).elsewhere_s
        return outage, has_stopped(lost, next(filter(None, specs), self._spec), outage, is_overdue=is_overdue)

    def _is_running(self, node: NodeId) -> bool:
        statuses = (view.status for view in replica_views(self._cache, self._tables).get(self._key, ()))
        return self._reports(node) and any(one and one.node == node and one.phase != "stopped" for one in statuses)

    def _find_disk_fault(self, node: NodeId) -> str:
        """Return why the database cannot write its log; empty: it can, or the standby's node would do no better. A
        drain does not wait until a late write counts as a failure."""
        stats, own = self._cache.find(self._tables.stats, node).value, self._cache.find(self._tables.nodes, node).value
        if stats is None or own is None or not (stats.is_disk_suspect or self._record.is_log_stuck):
            return ""
        if all(other.id != self._record.node for other in self._list_free_nodes(node)):
            return ""
        if stats.is_disk_recovering:
            return ""
        if stats.failed_disk:
            return f"the disk of {own.name} does not work: {stats.failed_disk}"
        if self._record.is_log_stuck:
            return f"the database on {own.name} cannot write its log"
        return f"{own.name} is drained, and its disk does not answer" if own.is_drained else ""

    def _could_run_elsewhere(self, node: NodeId) -> bool:
        """Return whether the database should run but is not ready, and its standby's node would probably do better: the
        standby gets a definition only after the database was ready with it. `zlayer restart` changes no definition."""
        cache, tables, record = self._cache, self._tables, self._record
        followed = cache.find(tables.revisions, *revision_key(self._key[0], record.revision)).value
        proven = followed.spec.services.get(self._spec.name) if followed is not None else None
        if proven is None or msgspec.structs.replace(proven, restarts=self._spec.restarts) != self._spec:
            return False
        scale = cache.find(tables.scale, *self._key).value
        if self._find_ready(node) or self._find_operation() or (scale is not None and scale.wanted == 0):
            return False
        return self._reports(node) and any(other.id == record.node for other in self._list_free_nodes(node))

    def _measure_exiting(self, node: NodeId) -> float:
        """Return `Facts.exiting_s`. The time starts with the second exit, since the first may cause a long recovery."""
        memory, now = self._memory, self._now()
        if not (self._record.is_synchronous and self._could_run_elsewhere(node)):
            memory.exiting_since = None
            return 0.0
        replicas = self._list_replicas(node)
        if any(map(_keeps_exiting, replicas)):
            memory.exiting_since = memory.exiting_since or now
        is_running = any(view.status is not None and view.status.phase == "running" for view in replicas)
        return 0.0 if is_running or memory.exiting_since is None else now - memory.exiting_since

    def _find_machine_fault(self, node: NodeId) -> str:
        """Return why the node cannot run the database, if the other node could; empty: a deploy may be the cause."""
        stats, own = self._cache.find(self._tables.stats, node).value, self._cache.find(self._tables.nodes, node).value
        if stats is None or own is None or not self._could_run_elsewhere(node):
            return ""
        statuses = [view.status for view in self._list_replicas(node) if view.status is not None]
        ends = (status.exit or status.last_exit for status in statuses if status.phase != "running")
        messages = [(status.message, status.reason) for status in statuses]
        messages += [(ended.reason, ended.meaning) for ended in ends if ended]
        faults = (text for text, stored in messages if read_message(text, stored)[1].kind in _DISK_FAULTS)
        disk = next(faults, stats.full_disk)
        return disk or ("it is drained" if own.is_drained else "")


def _keeps_exiting(view: AllocationView) -> bool:
    ended = (view.status.exit or view.status.last_exit) if view.status is not None else None
    return ended is not None and ended.cause == "ended" and view.allocation.failures > 1


class ProbeStep(StandbyRecords):
    """Lets the standby call a primary that may be lost. It starts before the node's lease has expired."""

    async def run(self) -> float:
        """Probe if that is needed. Return the time until the next probe."""
        record, memory, copy, begun_at = self._record, self._memory, self._find_running_copy(), self._now()
        home = self._cache.find(self._tables.volumes, *self._volume).value
        is_silent = home is not None and home.node is not None and not self._reports(home.node)
        is_suspect = record.is_synchronous and begun_at > (memory.unanswered_since or begun_at) + SUSPECT_S
        if not (is_silent or is_suspect) or not record.has_data or copy is None or copy.status is None:
            memory.probed_at, memory.unreached_since, memory.received = 0.0, None, -1
            return PROBE_S if record.is_synchronous else CHECK_S
        env = {"PRIMARY_HOST": record.address, "PRIMARY_PORT": str(record.port)}
        is_reached, received = map(int, (await self._run(copy.status, probe_command(), env)).split())
        if received != memory.received:
            is_reached |= memory.received >= 0
            memory.received, memory.received_since = received, self._now()
        memory.unreached_since = None if is_reached else memory.unreached_since or begun_at
        memory.unreached_s = 0.0 if memory.unreached_since is None else self._now() - memory.unreached_since
        memory.probed_at = begun_at
        memory.probed.notify()
        return PROBE_S if record.is_synchronous else BUSY_S
