"""Lets commits wait for the standby, and ends that, as commits_core.py decides."""

import secrets

import msgspec

from zlayer.data.standby.commits_core import (
    BARRIER_COMMAND,
    CHANGE_COMMAND,
    READ_COMMAND,
    STALLED_S,
    STUCK_S,
    Commits,
    follow_flush,
    follow_stall,
    names_of,
    next_step,
)
from zlayer.data.standby.standby_positions import Positions
from zlayer.data.standby.standby_records import StandbyRecords
from zlayer.errors import UnreachableError, ZlayerError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.records import Level
from zlayer.model.storage.standbys import TAKING_OVER
from zlayer.model.workload import fingerprint

CHECK_S = 2.0
CHANGING_S = 0.5  # the same while waiting begins; PostgreSQL reloads its settings meanwhile
BARRIER_S = 240.0
EXHAUSTED_S = 30.0
STRAY_S = 60.0  # the same for an asynchronous standby: a restored state may not know that commits wait


class CommitsStep(Positions):
    """One check of whether commits wait."""

    async def run(self) -> float:
        """Ask the primary, and do what follows. Return the time until the next check."""
        record, memory, home = self._record, self._memory, self._cache.find(self._tables.volumes, *self._volume).value
        pause_s = CHECK_S if self._wants_synchronous or record.waiting_volume else STRAY_S
        if record.state in TAKING_OVER or home is None or home.node is None:
            return pause_s
        is_replaced = home.is_busy(self._now()) or bool(record.copy and self._is_outdated(home))
        if is_replaced and not await self._change(period=""):
            return CHANGING_S
        primary = self._find_primary(home.node)
        if primary is None:
            memory.unanswered_since = None
        commits = await self._read(primary) if primary is not None else None
        read_at = self._now()
        if commits is not None:  # before any write: the store may have lost its leader with the standby's machine
            memory.stall = follow_stall(memory.stall, commits, read_at)
        if not await self._may_serve(home, primary, commits):  # the standby cannot connect, which is no stall
            memory.stall = None
            return CHECK_S if self._record.is_behind else CHANGING_S
        if await self._is_flush_late(commits if primary is not None else Commits()):
            pause_s = CHECK_S
        if primary is None or commits is None:
            memory.stall = None
            return pause_s
        stalled_s = read_at - memory.stall.since if memory.stall is not None else 0.0
        step, why = next_step(
            self._record,
            commits,
            obstacle="the database's volume is being changed" if is_replaced else self._find_obstacle(),
            stalled_s=stalled_s,
            barrier=memory.barriers.get(record.period),
            earlier=min(memory.position or commits.position, commits.position),
        )
        memory.position = commits.position
        await self._note_connections(commits)
        if self._record.is_ending and not commits.own_names:
            await self._report_one_copy()
        match step:
            case "begin":
                period = secrets.token_hex(8)
                if await self._change(
                    period=period, last_period=period, waiting_volume=self._volume[1], why_one_copy=""
                ):
                    await self._run(primary, CHANGE_COMMAND, {"FROM_NAMES": "", "TO_NAMES": names_of(period)})
            case "note barrier":
                memory.barrier_for = (record.period, primary)
                memory.barrier_wanted.notify()
            case "confirm":
                await self._change(self._event("commits wait for the standby", "info"), is_synchronous=True)
            case "end":
                await self._end(primary, commits, why)
            case "wait":
                waiting_volume = record.waiting_volume if self._record.period else ""
                await self._change(why_one_copy=why if self._wants_synchronous else "", waiting_volume=waiting_volume)
                return min(pause_s, STALLED_S - stalled_s) if self._record.period else pause_s
        return CHANGING_S

    async def _note_connections(self, commits: Commits) -> None:
        """Record whether the connections are exhausted. Each one that is closed is free for a moment."""
        memory, now = self._memory, self._now()
        if commits.is_exhausted:
            memory.exhausted_until = now + EXHAUSTED_S
        await self._change(is_exhausted=now < memory.exhausted_until)

    async def _report_one_copy(self) -> None:
        level: Level = "warning" if self._wants_synchronous else "info"
        why = self._record.why_one_copy or "the standby catches up"
        await self._change(self._event(f"commits have one copy: {why}", level), is_ending=False)

    async def _is_flush_late(self, commits: Commits | None) -> bool:
        """Record whether the primary's log is stuck. Return whether it may be. Without an answer, nothing changes."""
        memory, now = self._memory, self._now()
        if commits is not None:
            stall = memory.flush_stall = follow_flush(memory.flush_stall, commits, now)
            await self._change(is_log_stuck=stall is not None and now >= stall.since + STUCK_S)
        return memory.flush_stall is not None

    async def _read(self, primary: AllocationStatus) -> Commits | None:
        memory = self._memory
        memory.unanswered_since = memory.unanswered_since or self._now()
        try:
            output = await self._run(primary, READ_COMMAND)
        except (UnreachableError, TimeoutError):
            return None
        except ZlayerError:  # the node answers, but PostgreSQL starts or stops
            output = ""
        memory.unanswered_since, memory.has_answered = None, True
        return msgspec.json.decode(output, type=Commits) if output else None

    async def _end(self, primary: AllocationStatus, commits: Commits, why: str) -> None:
        ended = msgspec.structs.replace(
            self._record,
            period="",
            is_synchronous=False,
            is_ending=self._record.is_synchronous or self._record.is_ending,
            why_one_copy=why or self._record.why_one_copy,
            waiting_volume=self._volume[1],
        )
        if commits.own_names:
            ended = msgspec.structs.replace(ended, last_period=commits.own_names.removeprefix(names_of("")))
        # Also written if it is unchanged: that proves that the observed period is not a later leader's
        if await self._write(ended) and commits.own_names:
            await self._run(primary, CHANGE_COMMAND, {"FROM_NAMES": commits.own_names, "TO_NAMES": ""})

    def _find_obstacle(self) -> str:
        """Return why commits must not wait, by the records; empty: they may."""
        record, copy = self._record, self._find_copy()
        if not self._wants_synchronous:
            return "the standby is asynchronous"
        if not (record.build and record.has_data) or record.survivor or record.is_only_copy:
            return "the standby is not ready"
        if self._is_indispensable(record.node):
            return f"the cluster cannot decide without {self._name_of(record.node)}; add a node for the standby"
        own, node = self._find_deployed(), self._cache.find(self._tables.nodes, record.node or "").value
        if copy is None or copy.status is None or copy.status.phase != "running" or own is None or node is None:
            return "the standby does not run"
        if node.broken_disk:
            return f"the disk of {node.name} does not work"
        is_stopping = node.is_drained or copy.allocation.is_leaving or copy.allocation.workload != fingerprint(own)
        return "the standby is being stopped" if is_stopping else ""


class BarrierStep(StandbyRecords):
    """Notes a period's barrier. Its checkpoint may take minutes, during which `CommitsStep` must go on."""

    async def run(self) -> float:
        """Run the command if `CommitsStep` has asked for it. Return the time until the next check."""
        wanted, self._memory.barrier_for = self._memory.barrier_for, None
        if wanted is not None and wanted[0] not in self._memory.barriers:
            self._memory.barriers = {wanted[0]: int(await self._run(wanted[1], BARRIER_COMMAND, {}, BARRIER_S))}
        return STRAY_S
