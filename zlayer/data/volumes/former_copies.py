"""Puts data aside as former copies, and deletes those. former_copies_core.py decides each step."""

import logging
from collections.abc import Collection, Sequence

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.node_calls import measure_volume
from zlayer.data.volumes.former_copies_core import Step, Surroundings, clearing_step, is_presumed_complete, next_step
from zlayer.errors import NotServedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import (
    FinishCopy,
    ShiftFormer,
)
from zlayer.model.ids import NodeId
from zlayer.model.problems import REPLACED_COPY
from zlayer.model.records import Decision
from zlayer.model.storage.deletion_core import Original
from zlayer.model.storage.former_data import (
    FIRST_START_ID,
    MAY_BE_NEWER,
    OTHER_BRANCH,
    OUTVOTED,
    FormerRecord,
    FormerStep,
    rank_stray,
)
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.store import Operation, Record, Tables, WatchCache

log = logging.getLogger(__name__)

COUNT_S = 600.0  # the running time is recorded in steps of this length
WATCHED_S = 2 * COUNT_S  # after its node's return, which may soon report that the takeover relied on an old state


async def read_original(cache: WatchCache, tables: Tables, nodes: Nodes, volume: VolumeKey) -> Original:
    """Return the state of a volume. Its node is asked: the records of a node that lost its power a moment ago still
    look good."""
    record = cache.find(tables.volumes, *volume).value
    if record is None:
        return "removed"
    if record.node is None or (record.node,) not in cache.snapshot(tables.stats):
        return "unknown"
    try:
        return "empty" if (await measure_volume(nodes, record.node, volume)).is_empty else "has data"
    except ZlayerError:
        return "unknown"


def find_way_back(cache: WatchCache, tables: Tables, volume: VolumeKey, *, since: float = 0.0) -> str:
    """Return the command that brings back the newest former copy on a node that reports; empty: there is none.
    `since`: earlier copies are outdated, unless a restored state did not know them."""
    formers = [
        former
        for former in (stored.value for stored in cache.snapshot(tables.volume_formers).values())
        if former.volume == volume and not former.is_ordered and (former.node,) in cache.snapshot(tables.stats)
    ]
    strays = sorted((one for one in formers if one.why in MAY_BE_NEWER), key=lambda one: rank_stray(one.why, one.at))
    recent = (former for former in formers if former.at >= since and former.id != FIRST_START_ID)
    newest = strays[0] if strays else max(recent, key=lambda former: former.at, default=None)
    node = cache.find(tables.nodes, newest.node).value if newest is not None else None
    return newest.command(node.name) if newest is not None and node is not None else ""


class RunningTime:
    """Measures how long this process has been the leader, in steps. A jump of the clock counts as one step."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._counted_at: float | None = None

    def take(self) -> float:
        """Return the seconds since the last step, or 0 if the next step has not ended yet."""
        now = self._clock.now()
        if self._counted_at is None or now < self._counted_at:
            self._counted_at = now
        passed_s = now - self._counted_at
        if passed_s < COUNT_S:
            return 0.0
        self._counted_at = now
        return min(passed_s, 2 * COUNT_S)


class FormerCopies:
    """The former copies of all volumes."""

    def __init__(self, tables: Tables, cache: WatchCache, clock: Clock, nodes: Nodes) -> None:
        self._tables = tables
        self._cache = cache
        self._clock = clock
        self._nodes = nodes
        self._running = RunningTime(clock)

    async def clear(self, node: NodeId, volumes: Collection[VolumeKey]) -> None:
        """Let a node put aside what it still has in the folders of these volumes. Call this before anything else is
        written there. Raises UnreachableError, HostError."""
        for stored in self._records():
            if stored.value.pending and stored.value.node == node and stored.value.volume in volumes:
                await self._do(clearing_step(stored.value, self._observe(stored.value)), stored)

    async def clear_foreign(self, volumes: Collection[VolumeKey]) -> None:
        """Like `clear`, for the folders of another branch. Also raises ConflictError."""
        for stored in self._records():
            if stored.value.pending and stored.value.why == OTHER_BRANCH and stored.value.volume in volumes:
                await self._put_aside(stored)

    async def tidy_up(self) -> bool:
        """Do what is due for each former copy. Return whether something has to be tried again soon."""
        passed_s, is_waiting = self._running.take(), False
        for key in [stored.key for stored in self._records()]:
            stored = self._cache.snapshot(self._tables.volume_formers).get(key)
            try:
                if stored is not None:
                    await self._tidy_up(stored, passed_s)
                    is_waiting |= self._is_watched(stored.value)
            except ZlayerError as exc:
                log.warning("former copy not handled", extra={"former": "/".join(key), "why": str(exc)})
                is_waiting = True
        return is_waiting

    async def _tidy_up(self, stored: Record[FormerRecord], passed_s: float) -> None:
        former = stored.value
        step = next_step(former, self._observe(former))
        if step == "measure":
            original = await read_original(self._cache, self._tables, self._nodes, former.volume)
            step = next_step(former, self._observe(former, original))
        await self._do(step, stored, passed_s)

    def _is_watched(self, former: FormerRecord) -> bool:
        reports = (former.node,) in self._cache.snapshot(self._tables.stats)
        return reports and is_presumed_complete(former) and former.kept_s < WATCHED_S

    def _observe(self, former: FormerRecord, original: Original | None = None) -> Surroundings:
        cache, tables, node = self._cache, self._tables, (former.node,)
        is_known, stats = node in cache.snapshot(tables.nodes), cache.find(tables.stats, *node).value
        formers = (stored.value for stored in self._records() if stored.key != former.key)
        standby = cache.snapshot(tables.volumes).get(former.standby or ())
        return Surroundings(
            node="removed" if not is_known else "silent" if stats is None else "reports",
            home=cache.find(tables.volumes, *former.volume).value,
            others=[other for other in formers if (other.volume, other.node) == (former.volume, former.node)],
            has_standby=standby is not None and standby.value.node == former.node,
            original=original,
            is_outvoted=stats is not None and any(check.name == REPLACED_COPY for check in stats.checks),
        )

    async def _do(self, step: Step, stored: Record[FormerRecord], passed_s: float = 0.0) -> None:
        former, replace = stored.value, msgspec.structs.replace
        match step:
            case "keep":
                await self._write(stored, replace(former, why=OUTVOTED, is_only_copy=True))
            case "put aside":
                await self._put_aside(stored)
            case "follow standby":
                call = ShiftFormer(volume=former.volume, former=former.id, step="keep volume", standby=former.standby)
                is_ordered = not await self._nodes.ask(former.node, call) or former.is_ordered
                await self._write(stored, replace(former, pending="", standby=None, is_ordered=is_ordered))
            case "count" if passed_s:
                await self._write(stored, replace(former, kept_s=former.kept_s + passed_s))
            case "order":
                text = f"the former copy {former.id} of volume {volume_name(former.volume)} was removed"
                event = Decision(at=self._clock.now(), kind="volume", deployment=former.volume[0], message=text)
                await self._write(stored, replace(former, is_ordered=True), self._tables.op_put_decision(event))
            case "drop":
                await self._shift(former, "drop")
                await self._write(stored, None)
            case "drop plain":
                await self._nodes.ask(former.node, FinishCopy(volume=former.volume, step="drop former"))
                await self._write(stored, None)
            case "forget":
                await self._write(stored, None)
            case "wait" | "count" | "measure":
                pass

    async def _put_aside(self, stored: Record[FormerRecord]) -> None:
        former = stored.value
        assert former.pending  # noqa: S101 - only then `clearing_step` is asked
        aside = msgspec.structs.replace(former, pending="")
        try:
            has_data = await self._shift(former, former.pending)
        except NotServedError:  # an older node has one folder for former data, and none for a regular copy
            if former.pending == "keep copy":
                return
            await self._nodes.ask(former.node, FinishCopy(volume=former.volume, step="retire"))
            has_data, aside = True, msgspec.structs.replace(aside, has_plain_name=True)
        await self._write(stored, aside if has_data else msgspec.structs.replace(aside, is_ordered=True))

    async def _shift(self, former: FormerRecord, step: FormerStep) -> bool:
        return await self._nodes.ask(former.node, ShiftFormer(volume=former.volume, former=former.id, step=step))

    async def _write(self, stored: Record[FormerRecord], former: FormerRecord | None, *more: Operation) -> None:
        formers = self._tables.volume_formers
        write = formers.op_delete(stored.key) if former is None else formers.op_put(stored.key, former)
        await self._cache.write(self._tables, (formers.compare(stored),), (write, *more))

    def _records(self) -> Sequence[Record[FormerRecord]]:
        return list(self._cache.snapshot(self._tables.volume_formers).values())
