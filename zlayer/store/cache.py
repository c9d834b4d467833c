"""An in-memory copy of records that follows the store: it lists at revision R, watches from R + 1, and lists again when
it falls behind.

Unknown is not empty. While the store fails, the last known state stays and `is_stale` is true. A record that cannot be
decoded makes `snapshot` of its table raise an error; it does not look deleted.
"""

import asyncio
import copy
import logging
import math
import weakref
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Generic, TypeAlias, TypeVar, cast

from zlayer.base.aio import Wakeup, supervise
from zlayer.base.clock import Clock
from zlayer.config import LoopLimits, StoreLimits
from zlayer.errors import CompactedError, FormatTooNewError, RecordUnreadableError, StoreUnavailableError
from zlayer.store.exactly_once import write_exactly_once
from zlayer.store.pacing_core import next_wakeup_at
from zlayer.store.protocol import Compare, KeyValue, Operation, Put, Revision, Store, WatchBatch
from zlayer.store.records import Found, Record, Records
from zlayer.store.tables import Tables

log = logging.getLogger(__name__)

T = TypeVar("T")
_REMEMBERED_CHANGES = 4096  # changes remembered per table, for readers that process only what has changed
_MIN_REMEMBERED = 256  # a small table remembers fewer, because reading all its records is cheap
Unreadable: TypeAlias = RecordUnreadableError | FormatTooNewError


class _Table(Generic[T]):
    """The cached records of one type. A snapshot shares the dict, which is copied before the next change."""

    def __init__(self, records: Records[T]) -> None:
        self._records = records
        self._items: dict[tuple[str, ...], Record[T]] = {}
        self._is_shared = False
        self.changes = 0
        self._log: deque[tuple[int, tuple[str, ...]]] = deque(
            maxlen=_REMEMBERED_CHANGES
        )  # number and key of each change
        self.newest: Revision = 0
        self._listed_at = 0  # number of the last complete list; earlier changes are not known
        self.unreadable: dict[tuple[str, ...], Unreadable] = {}

    @property
    def paced_records(self) -> int:
        """The number of records that count for the pace of wake-ups."""
        return 0 if self._records.is_batched else len(self._items)

    def snapshot(self) -> Mapping[tuple[str, ...], Record[T]]:
        self._is_shared = True
        return MappingProxyType(self._items)

    def freeze(self) -> "_Table[T]":
        """Return an immutable copy."""
        self._is_shared = True
        copied = copy.copy(self)
        copied.unreadable = dict(self.unreadable)
        copied._log = self._log.copy()
        return copied

    def changed_since(self, change: int) -> Sequence[tuple[str, ...]] | None:
        """Return the keys of later changes, oldest first. None: too many changes were made to remember them."""
        if change < self._listed_at or (self._log and self._log[0][0] > change + 1):
            return None
        keys: dict[tuple[str, ...], None] = {}
        for number, key in reversed(self._log):
            if number <= change:
                break
            keys[key] = None
        return tuple(reversed(keys))

    def replace(self, items: Sequence[KeyValue]) -> bool:
        """Replace all records by the result of a list. Return whether anything changed."""
        old, self._items, self._is_shared = self._items, {}, False
        self.changes += 1
        self._listed_at = self.changes
        old_unreadable, self.unreadable = self.unreadable, {}
        for kv in items:
            key = self._records.parts(kv.key)
            self._decode(key, kv)  # also at the same revision: the old record may be from a diverged member of etcd
            if key in old and old[key] == self._items.get(key):
                self._items[key] = old[key]  # readers recognize an unchanged record by its identity
        self.newest = max((kv.mod_revision for kv in items), default=0)
        return old != self._items or old_unreadable.keys() != self.unreadable.keys()

    def apply(self, kv: KeyValue, *, is_delete: bool) -> None:
        if self._is_shared:
            self._items, self._is_shared = dict(self._items), False
        self.changes += 1
        key = self._records.parts(kv.key)
        self._log.append((self.changes, key))
        if len(self._log) > _MIN_REMEMBERED + 4 * len(self._items):
            self._log.popleft()
        self.newest = kv.mod_revision
        self.unreadable.pop(key, None)
        self._items.pop(key, None)
        if not is_delete:
            self._decode(key, kv)

    def _decode(self, key: tuple[str, ...], kv: KeyValue) -> None:
        try:
            self._items[key] = Record(key, self._records.decode(kv), kv.mod_revision)
        except (RecordUnreadableError, FormatTooNewError) as exc:
            self.unreadable[key] = exc
            log.error("record unreadable", extra={"key": kv.key, "error": str(exc)})


class WatchCache:
    """A cache of several tables. All of them are at the same revision, so decisions that use several tables are
    consistent."""

    def __init__(
        self, store: Store, tables: Sequence[Records[Any]], clock: Clock, limits: StoreLimits, loop_limits: LoopLimits
    ) -> None:
        self._store = store
        self._records = tables
        self._clock = clock
        self._limits = limits
        self._loop_limits = loop_limits
        self._tables: dict[str, _Table[Any]] = {records.prefix: _Table(records) for records in tables}
        self._watched = _common_prefix([records.prefix for records in tables])
        self._revision: Revision = 0
        self._is_stale = True
        self._wakeups: dict[frozenset[str], weakref.WeakSet[Wakeup]] = {}  # key: the prefixes whose changes wake them
        self._unannounced: set[str] = set()  # prefixes of changed tables whose readers were not woken yet
        self._wakeup_at = -math.inf  # earliest time of the next wake-up, by the event loop's clock
        self._wakeup_timer: asyncio.TimerHandle | None = None
        self._moved = asyncio.Event()
        self._derived: dict[str, tuple[object, object]] = {}

    def freeze(self) -> "WatchCache":
        """Return an immutable copy for a reader in another thread.

        Only the event loop may read the cache itself. Another thread could read it during a change, and store an
        incomplete derived value that all later readers would get.
        """
        copied = copy.copy(self)
        copied._tables = {prefix: table.freeze() for prefix, table in self._tables.items()}
        copied._derived = dict(self._derived)
        return copied

    # -- for readers ---------------------------------------------------------------------------------------------------

    @property
    def revision(self) -> Revision:
        """The revision of the newest list or change in the snapshots; 0 before the first list."""
        return self._revision

    @property
    def is_stale(self) -> bool:
        """True before the first list and while the store cannot be read. Then no missing record counts as deleted."""
        return self._is_stale

    def snapshot(self, records: Records[T], *, partial: bool = False) -> Mapping[tuple[str, ...], Record[T]]:
        """Return the table's records by key at `revision`. The result does not change later.

        Raises StoreUnavailableError before the first list. Raises the first decoding error, unless `partial` is set:
        then unreadable records are left out, and `unreadable` names them.
        """
        table: _Table[T] = self._tables[records.prefix]
        if self._revision == 0:
            raise StoreUnavailableError(
                "the state is not known yet", where=records.prefix, why="the store was not read yet", fix="try again"
            )
        if table.unreadable and not partial:
            # raise a new instance: each raise would extend the traceback of a stored one
            first = next(iter(table.unreadable.values()))
            raise type(first)(first.what, where=first.where, why=first.why, fix=first.fix)
        return table.snapshot()

    def find(self, records: Records[T], *key: str) -> Found[T]:
        """Return one record of the `snapshot`, or an empty result. Both can be guarded with `records.compare`."""
        record = self.snapshot(records).get(key)
        return Found(key, None, 0) if record is None else Found(key, record.value, record.mod_revision)

    def unreadable(self, records: Records[T]) -> Mapping[tuple[str, ...], Unreadable]:
        """Return the table's records that cannot be decoded, with the errors."""
        return MappingProxyType(dict(self._tables[records.prefix].unreadable))

    def changed(self, *tables: Records[Any]) -> Wakeup:
        """Return a new wake-up for changes in these tables, or in all tables if none are given, and for changes of
        `is_stale`.

        The wake-up is released when the caller drops its last reference. In a long series of changes, several changes
        share one notification, which comes at most a second later (pacing_core.py).
        """
        wakeup = Wakeup()
        prefixes = frozenset(records.prefix for records in tables or self._records)
        self._wakeups.setdefault(prefixes, weakref.WeakSet()).add(wakeup)
        return wakeup

    def memoize(self, name: str, of: tuple[Records[Any], ...], make: Callable[[T | None], T]) -> T:
        """Return the memoized result of `make`. After one of the tables has changed, call `make` again with its
        previous result.

        Many readers need the same derived value after every change. Each `name` belongs to one function `make`.
        """
        at = tuple(self._tables[records.prefix].changes for records in of)
        memoized = self._derived.get(name)
        if memoized is None or memoized[0] != at:
            memoized = self._derived[name] = at, make(cast("T | None", memoized[1] if memoized is not None else None))
        return cast("T", memoized[1])

    def newest_revision(self, records: Records[Any]) -> Revision:
        """Return the revision of the table's last change; 0: the table has been empty since the last list."""
        return self._tables[records.prefix].newest

    def change_number(self, records: Records[Any]) -> int:
        """Return the number of the table's last change."""
        return self._tables[records.prefix].changes

    def changed_since(self, records: Records[Any], change: int) -> Sequence[tuple[str, ...]] | None:
        """Return the keys that were written or deleted after the change with this number, oldest first. None: they are
        not remembered, so any record may have changed."""
        return self._tables[records.prefix].changed_since(change)

    async def reached(self, revision: Revision) -> None:
        """Wait until the snapshots contain the change with this revision, which must be in one of the tables.

        Raises StoreUnavailableError after a timeout: the write may have gone to another etcd member than the watch.
        """
        try:
            async with asyncio.timeout(self._limits.call_timeout_s):
                while self._revision < revision:
                    await self._moved.wait()
        except TimeoutError:
            raise StoreUnavailableError(
                "the change was written, but this server has not received it yet",
                where=f"revision {revision}, known is {self._revision}",
                why=f"the store did not report it within {self._limits.call_timeout_s:g} s",
                fix="do not repeat the command; check zlayer status",
            ) from None

    # -- for writers ---------------------------------------------------------------------------------------------------

    async def write(
        self,
        tables: Tables,
        guards: Sequence[Compare],
        writes: Sequence[Operation],
        *,
        must_show: bool = True,
        receipt: Put | None = None,
    ) -> Revision:
        """Write if all guards hold, and wait until the snapshots contain the change, so that the next decision takes it
        into account.

        Return the store's revision after the write. 0: a guard failed, so nothing was written, and the snapshots
        contain the conflicting change.

        The write goes to the store of `tables`, not to the followed one: a leader has its own Store, which refuses
        writes after it has lost the election. Raises StoreError; see `reached` for a timeout. With `must_show=False`, a
        timeout is only logged: for callers that can report the result only once. With a `receipt`, which is one of the
        `writes`, a write whose response was lost is repeated (exactly_once.py).
        """
        if receipt is None:
            result = await tables.store.txn(guards, writes)
        else:
            since, timeout_s = self._revision, self._limits.call_timeout_s
            result = await write_exactly_once(
                tables.store, guards, writes, receipt=receipt, since=since, timeout_s=timeout_s
            )
        try:
            await self.reached(result.revision)
        except StoreUnavailableError as exc:
            if must_show:
                raise
            log.warning("change not received in time", extra={"revision": result.revision, "why": str(exc)})
        return result.revision if result.succeeded else 0

    async def update(
        self, tables: Tables, records: Records[T], key: tuple[str, ...], change: Callable[[T], T | None]
    ) -> T | None:
        """Store what `change` makes of a record, and return that. Reads the store, and starts again when another writer
        was faster. None: the record does not exist, or `change` has returned None. Raises as `write`."""
        while (stored := await records.get(*key)).value is not None and (changed := change(stored.value)) is not None:
            if await self.write(tables, (records.compare(stored),), (records.op_put(key, changed),)):
                return changed
        return None

    # -- following the store -------------------------------------------------------------------------------------------

    async def run(self) -> None:
        """Follow the store until cancelled. Run it as a task of the owner's TaskGroup."""
        await supervise("watch cache", self._follow, self._clock, self._loop_limits)

    async def _follow(self) -> None:
        try:
            while True:
                try:
                    await self._list()
                    await self._watch()
                except CompactedError as exc:
                    log.info("watch cache lists again", extra={"revision": self._revision, "why": str(exc)})
        except Exception:  # `supervise` logs the error and calls this again
            self._set_stale(True)
            raise

    async def _list(self) -> None:
        """Read all tables at one revision. A store at an older revision than before (restored from an old backup) is
        refused."""
        items_by_prefix: dict[str, list[KeyValue]] = {}
        revision: Revision | None = None
        for prefix in self._tables:
            items_by_prefix[prefix] = []
            after: str | None = None
            while True:
                page = await self._store.range(prefix, limit=self._limits.list_page, after=after, revision=revision)
                revision = page.revision if revision is None else revision
                items_by_prefix[prefix].extend(page.items)
                if not page.more:
                    break
                after = page.items[-1].key
        if revision is None:
            return
        if revision < self._revision:
            raise StoreUnavailableError(
                "the store is older than before",
                where=f"revision {revision}, before it was {self._revision}",
                why="an old backup was restored, or the store was replaced by another one",
                fix="restart zlayer serve, which then reads the whole store",
            )
        self._revision = revision
        self._notify({prefix for prefix, items in items_by_prefix.items() if self._tables[prefix].replace(items)})
        self._set_stale(False)

    async def _watch(self) -> None:
        async with self._store.watch(self._watched, from_revision=self._revision + 1) as batches:
            async for batch in batches:
                if batch.revision > self._revision:  # skips duplicates
                    self._apply(batch)

    def _apply(self, batch: WatchBatch) -> None:
        touched: set[str] = set()
        for event in batch.events:
            prefix = self._prefix_of(event.kv.key)
            if prefix is not None:
                self._tables[prefix].apply(event.kv, is_delete=event.kind == "delete")
                touched.add(prefix)
        self._revision = batch.revision
        self._notify(touched)

    def _prefix_of(self, key: str) -> str | None:
        """Return the prefix of the table that contains the key. None: no table does."""
        end = key.find("/") + 1
        while end:
            if key[:end] in self._tables:
                return key[:end]
            end = key.find("/", end) + 1
        return None

    def _set_stale(self, is_stale: bool) -> None:
        if self._is_stale != is_stale:
            self._is_stale = is_stale
            self._notify(set(self._tables))

    def _notify(self, touched: set[str]) -> None:
        self._moved.set()
        self._moved = asyncio.Event()
        self._unannounced |= touched
        if self._unannounced and self._wakeup_timer is None:
            loop = asyncio.get_running_loop()
            if (pause_s := self._wakeup_at - loop.time()) > 0:
                self._wakeup_timer = loop.call_later(pause_s, self._wake_readers)
            else:
                self._wake_readers()

    def _wake_readers(self) -> None:
        touched, self._unannounced, self._wakeup_timer = self._unannounced, set(), None
        records = max(self._tables[prefix].paced_records for prefix in touched)
        self._wakeup_at = next_wakeup_at(self._wakeup_at, asyncio.get_running_loop().time(), records)
        for prefixes, wakeups in self._wakeups.items():
            if not prefixes.isdisjoint(touched):
                for wakeup in wakeups:
                    wakeup.notify()


def _common_prefix(prefixes: Sequence[str]) -> str:
    first, last = min(prefixes), max(prefixes)
    length = next(
        (index for index, (left, right) in enumerate(zip(first, last, strict=False)) if left != right), len(first)
    )
    return first[:length]
