"""Runs transactions on the write connection: compares, puts, deletes, leases, compaction. Synchronous, for one thread.

Several jobs share one SQLite transaction, a group. Each job has a savepoint and, if it changes something, its own
revision. The writer calls `begin`, `commit` and `roll_back`. No result is final before `commit` has returned.
"""

import contextlib
from collections.abc import Iterable, Sequence
from pathlib import Path
from typing import Any, TypeAlias

import apsw

from zlayer.errors import InvalidError, LeaseExpiredError
from zlayer.store.keys import prefix_end
from zlayer.store.protocol import (
    Compare,
    Delete,
    DeleteResult,
    Event,
    KeyValue,
    Operation,
    Put,
    PutResult,
    Range,
    RangeResult,
    Revision,
    TxnResult,
    WatchBatch,
)
from zlayer.store.sqlite_file import POSITION_BITS, first_change, open_writer, read_meta, write_meta
from zlayer.store.sqlite_reads import select_range, select_row, select_rows

_CHANGE = "INSERT INTO changes VALUES (?, ?, ?, ?, ?, ?, ?)"
_CREATED = "INSERT INTO live VALUES (?, ?, ?)"
_CHANGED = "UPDATE live SET id = ? WHERE key = ?"  # the usual case: the index of leases does not change
_LEASED = "UPDATE live SET id = ?, lease = ? WHERE key = ?"
_DELETED = "DELETE FROM live WHERE key = ?"
_MAX_CHANGES = 1 << POSITION_BITS
_FEW_KEYS = 4  # up to this many keys are read individually
_Row: TypeAlias = tuple[int | str | bytes, ...]


class SqliteTransactions:
    """The write connection, and the state of the store as the current group sees it."""

    def __init__(self, path: Path) -> None:
        """Open the file and read its state. Raises the same errors as `open_writer`."""
        self._path = path
        self._connection = open_writer(path)
        self._group: list[WatchBatch] = []  # changes of the current group
        self._events: list[Event] = []  # changes of the current job
        # cache of rows that the current job has read or written
        self._rows: dict[str, tuple[int, KeyValue] | None] = {}
        self._pending: dict[str, list[_Row]] = {}  # pending rows by SQL statement; no two of them have the same key
        self._load()

    def _load(self) -> None:
        self.revision = read_meta(self._connection, "revision")
        self.compacted = read_meta(self._connection, "compacted")
        self.cluster_epoch = read_meta(self._connection, "cluster_epoch")
        self._committed = self.revision
        self._leases = {lease for lease, _ in self.leases()}

    # -- groups and jobs: called by the writer -------------------------------------------------------------------------

    def begin(self) -> None:
        self._connection.execute("BEGIN IMMEDIATE")

    def begin_job(self) -> None:
        self._connection.execute("SAVEPOINT job")

    def end_job(self) -> None:
        """Keep the changes of the job. They become the next revision."""
        self._write_pending()
        self._connection.execute("RELEASE job")
        if self._events:
            self.revision += 1
            self._group.append(WatchBatch(self.revision, tuple(self._events)))
        self._forget_job()

    def undo_job(self) -> None:
        self._connection.execute("ROLLBACK TO job")
        self._connection.execute("RELEASE job")
        self._forget_job()
        self._leases = {lease for lease, _ in self.leases()}

    def commit(self) -> list[WatchBatch]:
        """Make the group durable, and return its changes. An apsw.Error means that none of them was written."""
        if self.revision != self._committed:
            write_meta(self._connection, "revision", self.revision)
        self._connection.execute("COMMIT")
        self._committed = self.revision
        batches, self._group = self._group, []
        return batches

    def roll_back(self) -> None:
        """Undo the group after an error. If SQLite has already rolled back, only the state in memory is reset."""
        self._forget_job()
        self._group = []
        if self._connection.in_transaction:
            self._connection.execute("ROLLBACK")
        self._load()

    def rewind_log(self) -> None:
        """Move the log's content to the file, so that the next group overwrites the log instead of enlarging it."""
        with contextlib.suppress(apsw.FullError, apsw.BusyError):
            self._connection.wal_checkpoint(mode=apsw.SQLITE_CHECKPOINT_PASSIVE)

    def reopen(self) -> None:
        """Open a new connection, after an error that `roll_back` could not undo."""
        self._connection.close(True)
        self._connection = open_writer(self._path)
        self._forget_job()
        self._group = []
        self._load()

    def close(self) -> None:
        self._connection.close(True)

    def _forget_job(self) -> None:
        self._events = []
        self._rows.clear()
        self._pending = {}

    # -- jobs ----------------------------------------------------------------------------------------------------------

    def transact(self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation]) -> TxnResult:
        """Run a transaction that was checked by `check_txn`. Raises LeaseExpiredError when a put names an unknown
        lease."""
        self._load_rows(guard.key for guard in compare)
        succeeded = all(self._is_true(guard) for guard in compare)
        operations = then if succeeded else orelse
        self._load_rows(operation.key for operation in operations if isinstance(operation, Put))
        responses = tuple(map(self._apply, operations))
        return TxnResult(succeeded, self.revision + bool(self._events), responses)

    def grant(self, ttl_s: float) -> int:
        """Return the ID of a new lease. IDs are never reused (AUTOINCREMENT)."""
        self._connection.execute("INSERT INTO leases(ttl_s) VALUES (?)", (ttl_s,))
        lease = self._connection.last_insert_rowid()
        self._leases.add(lease)
        return lease

    def revoke(self, lease: int) -> None:
        """Delete the lease and its keys in one revision."""
        self._require_lease(lease)
        self._delete_all("SELECT key FROM live WHERE lease = ? ORDER BY key", (lease,))
        self._connection.execute("DELETE FROM leases WHERE id = ?", (lease,))
        self._leases.discard(lease)

    def leases(self) -> list[tuple[int, float]]:
        """Return all leases with their time to live in seconds."""
        rows: list[Any] = self._connection.execute("SELECT id, ttl_s FROM leases").fetchall()
        return rows

    def compact(self, target: Revision, step: int) -> bool:
        """Delete at most `step` revisions of history up to `target`. Return True when more remains.

        This removes deletes, and changes that were replaced up to that revision. The previous version in a later event
        is still live at `compacted`, so it is kept.
        """
        if target > self.revision:
            raise InvalidError(
                f"cannot compact up to revision {target}", why=f"the store is at {self.revision}", fix="ask for less"
            )
        last = min(target, self.compacted + step)
        if last <= self.compacted:
            return False
        bounds = (first_change(self.compacted + 1), first_change(last + 1))
        self._connection.execute(
            "DELETE FROM changes WHERE id IN (SELECT previous FROM changes WHERE id >= ? AND id < ?)", bounds
        )
        self._connection.execute("DELETE FROM changes WHERE id >= ? AND id < ? AND version = 0", bounds)
        write_meta(self._connection, "compacted", last)
        self.compacted = last  # after a failed group, `_load` restores it
        return last < target

    def raise_cluster_epoch(self) -> int:
        """Write and return the next epoch."""
        self.cluster_epoch += 1
        write_meta(self._connection, "cluster_epoch", self.cluster_epoch)
        return self.cluster_epoch

    # -- operations ----------------------------------------------------------------------------------------------------

    def _row(self, key: str) -> tuple[int, KeyValue] | None:
        if key not in self._rows:
            self._rows[key] = select_row(self._connection, key)
        return self._rows[key]

    def _load_rows(self, keys: Iterable[str]) -> None:
        """Read the rows of many keys with one query."""
        missing = [key for key in keys if key not in self._rows]
        if len(missing) > _FEW_KEYS:
            self._rows.update(dict.fromkeys(missing))
            self._rows.update(select_rows(self._connection, missing))

    def _write_pending(self) -> None:
        """Write all pending rows, so that queries by prefix see them."""
        for statement, rows in self._pending.items():
            self._connection.executemany(statement, rows)
        self._pending = {}

    def _queue_row(self, statement: str, *row: int | str | bytes) -> None:
        self._pending.setdefault(statement, []).append(row)

    def _is_true(self, guard: Compare) -> bool:
        row = self._row(guard.key)
        kv = None if row is None else row[1]
        current: int | bytes | bool
        match guard.target:
            case "exists":
                current = kv is not None
            case "value":
                if kv is None:
                    return False
                current = kv.value
            case "mod_revision":
                current = kv.mod_revision if kv else 0
            case "create_revision":
                current = kv.create_revision if kv else 0
            case "version":
                current = kv.version if kv else 0
        match guard.op:
            case "==":
                return current == guard.value
            case "!=":
                return current != guard.value
            case "<":
                return current < guard.value  # type: ignore[operator]  # `_check_compare` ensures equal types
            case ">":
                return current > guard.value  # type: ignore[operator]  # as above

    def _apply(self, operation: Operation) -> PutResult | DeleteResult | RangeResult:
        match operation:
            case Put():
                self._put(operation)
                return PutResult()
            case Delete(key, prefix=False):
                return DeleteResult(int(self._delete(key)))
            case Delete(prefix):
                sql = "SELECT key FROM live WHERE key >= ? AND key < ? ORDER BY key"
                return DeleteResult(self._delete_all(sql, (prefix, prefix_end(prefix))))
            case Range(key, prefix=False):
                row = self._row(key)
                items = () if row is None else (row[1],)
                return RangeResult(items, self.revision + bool(self._events), more=False)
            case Range(prefix, limit=limit, after=after):
                revision = self.revision + bool(self._events)
                self._write_pending()
                return select_range(self._connection, prefix, limit, after, revision)

    def _put(self, put: Put) -> None:
        if put.lease:
            self._require_lease(put.lease)
        row = self._row(put.key)
        replaced, old = (0, None) if row is None else row
        revision = self.revision + 1
        kv = KeyValue(
            put.key,
            put.value,
            old.create_revision if old else revision,
            revision,
            old.version + 1 if old else 1,
            put.lease,
        )
        change = self._record(kv, replaced)
        if old is None:
            self._queue_row(_CREATED, kv.key, change, kv.lease)
        elif old.lease == kv.lease:
            self._queue_row(_CHANGED, change, kv.key)
        else:
            self._queue_row(_LEASED, change, kv.lease, kv.key)
        self._rows[put.key] = (change, kv)
        self._events.append(Event("put", kv, old))

    def _delete(self, key: str) -> bool:
        row = self._row(key)
        if row is None:
            return False
        replaced, old = row
        kv = KeyValue(key, b"", 0, self.revision + 1, 0)
        self._record(kv, replaced)
        self._queue_row(_DELETED, key)
        self._rows[key] = None
        self._events.append(Event("delete", kv, old))
        return True

    def _delete_all(self, sql: str, bindings: tuple[int | str, ...]) -> int:
        self._write_pending()
        keys: list[Any] = self._connection.execute(sql, bindings).fetchall()
        return sum(self._delete(key) for (key,) in keys)

    def _record(self, kv: KeyValue, replaced: int) -> int:
        position = len(self._events)
        if position >= _MAX_CHANGES:
            raise InvalidError(
                "one transaction changes too many keys", why=f"more than {_MAX_CHANGES}", fix="delete a longer prefix"
            )
        change = first_change(kv.mod_revision) + position
        self._queue_row(_CHANGE, change, kv.key, kv.value, kv.create_revision, kv.version, kv.lease, replaced)
        return change

    def _require_lease(self, lease: int) -> None:
        if lease not in self._leases:
            raise lease_expired(lease)


def lease_expired(lease: int) -> LeaseExpiredError:
    return LeaseExpiredError(f"there is no lease {lease}", why="it ended or was revoked", fix="grant a new one")
