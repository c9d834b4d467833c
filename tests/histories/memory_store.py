"""A store in memory, without leases, and the connection to it of a process that can be killed."""

import asyncio
import operator
from collections import defaultdict
from collections.abc import Sequence

from zlayer.config import StoreLimits
from zlayer.errors import StoreUnavailableError
from zlayer.store import (
    Compare,
    Delete,
    DeleteResult,
    Event,
    KeyValue,
    Operation,
    Put,
    PutResult,
    RangeResult,
    TxnResult,
    WatchBatch,
    unchanged,
)
from zlayer.store.watches import HubWatch, WatchHub

_OPERATORS = {"==": operator.eq, "!=": operator.ne, "<": operator.lt, ">": operator.gt}
WRITE_S = 0.002


class Records:
    """What the store contains."""

    def __init__(self) -> None:
        self.items: dict[str, KeyValue] = {}
        self.batches: list[WatchBatch] = []
        self.written_at: defaultdict[str, list[float]] = defaultdict(list)  # by key
        self.hub = WatchHub(1, self._history, StoreLimits())

    async def _history(self, prefix: str, first: int, last: int) -> list[WatchBatch]:
        return [batch for batch in self.batches if first <= batch.revision <= last]


class MemoryStore:
    """Implements `zlayer.store.Store`. After `is_killed` is set, nothing is written any more."""

    def __init__(self, records: Records) -> None:
        self._records = records
        self.is_killed = False

    async def get(self, key: str) -> KeyValue | None:
        return self._records.items.get(key)

    async def range(
        self, prefix: str, *, limit: int | None = None, after: str | None = None, revision: int | None = None
    ) -> RangeResult:
        return self._range(prefix, limit, after)

    async def newest(self, prefix: str, limit: int) -> Sequence[KeyValue]:
        return sorted(self._range(prefix, None, None).items, key=lambda item: item.key.rpartition("/")[2])[-limit:]

    async def txn(self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation] = ()):
        await asyncio.sleep(WRITE_S)
        if self.is_killed:
            raise StoreUnavailableError("the process was killed")
        is_met, hub = all(map(self._holds, compare)), self._records.hub
        events: list[Event] = []
        responses = tuple(self._apply(one, hub.published + 1, events) for one in (then if is_met else orelse))
        assert len({event.kv.key for event in events}) == len(events), "a transaction may write each key once"
        if events:
            self._records.batches.append(WatchBatch(hub.published + 1, tuple(events)))
            hub.publish(self._records.batches[-1:])
        return TxnResult(is_met, hub.published, responses)

    async def return_to(self, values: dict[str, bytes]) -> None:
        """Replace the contents. Unlike after a real snapshot, the revisions go on."""
        items = self._records.items
        changed = [Put(key, value) for key, value in values.items() if key not in items or items[key].value != value]
        await self.txn((), (*changed, *map(Delete, sorted(items.keys() - values.keys()))))

    async def put(self, key: str, value: bytes, *, if_revision: int | None = None, lease: int = 0) -> bool:
        guards = () if if_revision is None else (unchanged(key, if_revision),)
        return (await self.txn(guards, (Put(key, value),))).succeeded

    async def delete(self, key: str, *, if_revision: int | None = None) -> bool:
        guards = () if if_revision is None else (unchanged(key, if_revision),)
        return (await self.txn(guards, (Delete(key),))).responses == (DeleteResult(1),)

    def watch(self, prefix: str, *, from_revision: int) -> HubWatch:
        return HubWatch(self._records.hub, prefix, from_revision)

    async def lease_grant(self, ttl_s: float) -> int:
        """No record expires here."""
        return 0

    async def revision(self) -> int:
        return self._records.hub.published

    async def compact(self, revision: int) -> None:
        self._records.batches = [batch for batch in self._records.batches if batch.revision >= revision]

    def _range(self, prefix: str, limit: int | None, after: str | None) -> RangeResult:
        items = self._records.items
        keys = sorted(key for key in items if key.startswith(prefix) and key > (after or ""))
        found = tuple(items[key] for key in keys[:limit])
        return RangeResult(found, self._records.hub.published, len(found) < len(keys))

    def _holds(self, guard: Compare) -> bool:
        item = self._records.items.get(guard.key)
        if item is None and guard.target == "value":
            return False
        value = item is not None if guard.target == "exists" else getattr(item, guard.target, 0)
        return _OPERATORS[guard.op](value, guard.value)

    def _apply(self, operation: Operation, revision: int, events: list[Event]):
        items, key = self._records.items, operation.key
        if isinstance(operation, Put):
            self._records.written_at[key].append(asyncio.get_running_loop().time())
            before = items.get(key)
            created, version = (before.create_revision, before.version) if before else (revision, 0)
            items[key] = KeyValue(key, operation.value, created, revision, version + 1)
            events.append(Event("put", items[key], before))
            return PutResult()
        if isinstance(operation, Delete):
            keys = [one for one in items if one.startswith(key)] if operation.prefix else [key][: key in items]
            events += [Event("delete", KeyValue(one, b"", 0, revision, 0), items.pop(one)) for one in keys]
            return DeleteResult(len(keys))
        if operation.prefix:
            return self._range(key, operation.limit, operation.after)
        return RangeResult((items[key],) if key in items else (), self._records.hub.published, False)
