"""Stores the events that `zlayer events` shows: what was decided and why, for each deployment and service. The newest
ones are kept, and repeats become one record with a count."""

import builtins
import logging
from collections.abc import AsyncIterator, Sequence

import msgspec

from zlayer.base.clock import Clock, wall_step_s
from zlayer.config import RolloutLimits, StoreLimits
from zlayer.control.status.repeats_core import find_repeats, fold
from zlayer.model.records import Decision
from zlayer.store import Delete, KeyValue, Put, Store, Tables, unchanged

log = logging.getLogger(__name__)

_PAGE = 500
SETTLE_S = 600.0  # younger events stay single records while there is room: traces and `events --follow` read each one


class Decisions:
    """Appends, lists and trims decision records."""

    def __init__(self, store: Store, tables: Tables, clock: Clock, limits: RolloutLimits, store_limits: StoreLimits):
        self._store = store
        self._tables = tables
        self._clock = clock
        self._limits = limits
        self._store_limits = store_limits

    async def append(self, *decisions: Decision) -> None:
        """Store decisions; equal decisions are one record."""
        size = self._store_limits.batch_operations
        for at in range(0, len(decisions), size):
            puts = {put.key: put for put in map(self._tables.op_put_decision, decisions[at : at + size])}
            await self._store.txn((), [*puts.values()])

    async def list(self, deployment: str = "", service: str = "", *, limit: int = 200) -> builtins.list[Decision]:
        """Return the newest `limit` decisions, oldest first: all, those of a deployment with its services, or those of
        one service."""
        records = self._tables.decisions
        under = tuple(part for part in (deployment.lower(), service) if part)
        prefix = records.store_key(under) + "/" if under else records.prefix
        newest = await self._store.newest(prefix, limit)
        return [records.decode(item) for item in sorted(newest, key=_time_key)]

    async def list_steady(self, deployment: str = "", service: str = "", *, limit: int = 200) -> Sequence[Decision]:
        """Like `list`, with the times of the steady clock, to compare them with those of other records."""
        decisions = await self.list(deployment, service, limit=limit)
        return [msgspec.structs.replace(event, at=event.steady_at, clock_step_s=0.0) for event in decisions]

    async def trim(self) -> int:
        """Fold repeats, and delete decisions beyond the limits of number and age; return how many of those. Safe beside
        writers, which only add keys."""
        now = self._clock.now() + wall_step_s(self._clock)
        oldest = f"{int((now - self._limits.keep_decisions_s) * 1e6):017d}"
        expired: list[str] = []
        async for items in self._by_service():
            young = [item for item in items if _time_key(item)[0] >= oldest]
            expired += [item.key for item in items[: len(items) - len(young)]]
            folded = await self._fold_repeats(young, now)
            kept = [item.key for item in young if item.key not in folded]
            expired += kept[: max(0, len(kept) - self._limits.keep_decisions)]
        unread = self._tables.repo_decisions  # a writer reads its own only after a lost response
        expired += [unread.store_key(one.key) for one in await unread.all() if one.value.at < now - SETTLE_S]
        size = self._store_limits.batch_operations
        for at in range(0, len(expired), size):
            await self._store.txn((), [Delete(key) for key in expired[at : at + size]])
        if expired:
            log.debug("decisions trimmed", extra={"count": len(expired)})
        return len(expired)

    async def turn(self) -> None:
        """Delete old decisions, then wait for the next time. Called in a loop."""
        await self.trim()
        await self._clock.sleep(self._limits.trim_every_s)

    async def _by_service(self) -> AsyncIterator[Sequence[KeyValue]]:
        """Yield the records of each service, the oldest first."""
        items: list[KeyValue] = []
        after = None
        while True:
            page = await self._store.range(self._tables.decisions.prefix, limit=_PAGE, after=after)
            for item in page.items:
                if items and items[0].key.rpartition("/")[0] != item.key.rpartition("/")[0]:
                    yield items
                    items = []
                items.append(item)
            if not page.more:
                break
            after = page.items[-1].key
        yield items

    async def _fold_repeats(self, items: Sequence[KeyValue], now: float) -> set[str]:
        """Give the newest record of each series the count of its repeats, and delete those. Return their keys."""
        records, size = self._tables.decisions, self._store_limits.batch_operations
        events = [records.decode(item) for item in items]
        if len(events) <= self._limits.keep_decisions:
            events = [event for event in events if event.at < now - SETTLE_S]
        deleted: set[str] = set()
        for positions in find_repeats(events):
            newest, sum_up = items[positions[-1]], events[positions[-1]]
            revision = newest.mod_revision
            for end in range(len(positions) - 1, 0, 1 - size):  # each transaction keeps the sum of all counts
                batch = positions[max(0, end + 1 - size) : end]
                sum_up = fold([*(events[position] for position in batch), sum_up])
                writes: list[Put | Delete] = [Delete(items[position].key) for position in batch]
                writes.append(Put(newest.key, records.encode(sum_up)))
                result = await self._store.txn((unchanged(newest.key, revision),), writes)
                if not result.succeeded:
                    break
                revision = result.revision
                deleted.update(items[position].key for position in batch)
        return deleted


def _time_key(item: KeyValue) -> tuple[str, str]:
    """Return a sort key over all deployments and services: the time in the item's key, then the key."""
    return item.key.rpartition("/")[2].partition("-")[0], item.key
