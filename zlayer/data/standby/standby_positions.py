"""Compares a database's log with its standby's, and keeps clients away meanwhile, as positions_core.py decides."""

import contextlib

import msgspec

from zlayer.data.standby.commits_core import Commits
from zlayer.data.standby.positions_core import (
    ADMIT_COMMAND,
    POSITION_COMMAND,
    REFUSE_COMMAND,
    WAIT_S,
    StandbyLog,
    Start,
    Verdict,
    advance,
    judge,
)
from zlayer.data.standby.standby_parts import update_holds
from zlayer.data.standby.standby_records import StandbyRecords
from zlayer.errors import ZlayerError
from zlayer.model.allocation import AllocationStatus
from zlayer.model.editions import FIRST_EDITION, INTRODUCED_IN
from zlayer.model.storage.standbys import LogMark
from zlayer.model.storage.volumes import VolumeRecord
from zlayer.store import CLUSTER, find_operation


class Positions(StandbyRecords):
    """The comparison of one database's log."""

    async def _may_serve(self, home: VolumeRecord, primary: AllocationStatus | None, commits: Commits | None) -> bool:
        """Compare what `primary` has answered, and record the result. Return whether it gets clients."""
        mark = self._record.mark
        if mark is not None and self._is_replaced(mark, home, commits) and not await self._change(mark=None):
            return False
        is_serving = True
        if primary is not None:
            is_serving = await self._judge(home, primary, commits)
        await update_holds(self._parts, self._key)
        return is_serving

    def _is_replaced(self, mark: LogMark, home: VolumeRecord, commits: Commits | None) -> bool:
        """Return whether the mark is of other data. A new, empty database has a rule of its own (standby_upkeep.py)."""
        if home.replaced_at != mark.replaced_at or self._restored_at() > mark.restored_at:
            return True
        operation = find_operation(self._cache, self._tables, self._volume, self._now())
        if operation is not None and operation.kind in ("restore", "upgrade"):
            return True
        return commits is not None and commits.system_id not in ("", mark.system_id)

    async def _judge(self, home: VolumeRecord, primary: AllocationStatus, commits: Commits | None) -> bool:
        record, mark = self._record, self._record.mark
        if mark is None:
            if commits is not None and commits.system_id and self._can_mark(home):
                await self._change(mark=self._make_mark(home, primary, commits))
            return True
        is_new_boot = primary.boot != mark.boot
        is_compared = is_new_boot or mark.is_behind or mark.uncompared is not None
        waited_s = self._count_wait(primary, is_new_boot=is_new_boot)
        if commits is None:
            if is_new_boot and waited_s >= WAIT_S and not mark.is_behind:  # zlayer's login must not decide on an outage
                return bool(await self._change(mark=msgspec.structs.replace(mark, boot=primary.boot)))
            return not (is_new_boot or mark.is_behind)
        has_copy = record.has_data and bool(record.build) and record.system_id == commits.system_id
        standby = await self._read_standby() if is_compared and has_copy else None
        verdict = judge(mark, commits, standby, Start(is_new_boot, has_copy, waited_s))
        return await self._carry_out_verdict(verdict, mark, primary, commits)

    async def _carry_out_verdict(
        self, verdict: Verdict, mark: LogMark, primary: AllocationStatus, commits: Commits
    ) -> bool:
        replace, events = msgspec.structs.replace, []
        match verdict:
            case "wait":
                return False
            case "replace" | "keep both":
                if not mark.is_behind:
                    text = f"{self._name_of(primary.node)} has returned with old data, so the database gets no clients"
                    events.append(self._event(text, "error"))
                await self._change(*events, mark=replace(mark, is_behind=True, has_heir=verdict == "replace"))
                return False
            case "serve uncompared" if mark.uncompared is None:
                if not await self._run_as_leader(primary, REFUSE_COMMAND):
                    return False
                mark = replace(mark, uncompared=commits.started_at or commits.position)
            case "serve" if primary.boot != mark.boot or mark.uncompared is not None:
                if not await self._run_as_leader(primary, ADMIT_COMMAND):
                    return False
                mark = replace(mark, uncompared=None)
        mark = advance(mark, commits, self._now(), is_synchronous=self._record.is_synchronous)
        return bool(await self._change(mark=replace(mark, boot=primary.boot)))

    async def _run_as_leader(self, primary: AllocationStatus, argv: tuple[str, ...]) -> bool:
        """Run a command after a write has proved that no later leader has decided otherwise. Return whether it ran."""
        if is_current := await self._write(self._record):
            await self._run(primary, argv)
        return is_current

    def _count_wait(self, primary: AllocationStatus, *, is_new_boot: bool) -> float:
        """Return for how long a healthy database has waited since its boot. Its crash recovery does not count."""
        memory = self._memory
        is_waiting = is_new_boot and primary.health == "healthy"
        memory.held_since = (memory.held_since or self._now()) if is_waiting else None
        return self._now() - (memory.held_since or self._now())

    async def _read_standby(self) -> StandbyLog | None:
        if (copy := self._find_running_copy()) is not None and copy.status is not None:
            with contextlib.suppress(ZlayerError, TimeoutError, msgspec.DecodeError):  # it starts, or does not answer
                return msgspec.json.decode(await self._run(copy.status, POSITION_COMMAND), type=StandbyLog)
        return None

    def _can_mark(self, home: VolumeRecord) -> bool:
        edition = (self._cache.find(self._tables.edition, CLUSTER).value or FIRST_EDITION).edition
        is_changing = find_operation(self._cache, self._tables, self._volume, self._now()) is not None
        return edition >= INTRODUCED_IN["StandbyRecord.mark"] and not (is_changing or home.is_busy(self._now()))

    def _make_mark(self, home: VolumeRecord, primary: AllocationStatus, commits: Commits) -> LogMark:
        mark = LogMark(
            system_id=commits.system_id,
            replaced_at=home.replaced_at,
            restored_at=self._restored_at(),
            boot=primary.boot,
        )
        return advance(mark, commits, self._now(), is_synchronous=False)
