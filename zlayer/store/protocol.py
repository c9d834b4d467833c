"""The interface of the store: etcd's semantics with types. Both backends pass the same conformance tests.

One global revision counts all transactions that change something; an empty store is at revision 1. All changes of a
transaction get its revision. For a missing key, mod_revision, create_revision and version are 0. So a `Compare` with
mod_revision 0 means "create only".
"""

from collections.abc import Sequence
from types import TracebackType
from typing import Literal, Protocol, Self, TypeAlias

import msgspec

from zlayer.errors import StoreUnavailableError

Revision: TypeAlias = int
FIRST_REVISION: Revision = 1  # revision of an empty store, as in etcd


class KeyValue(msgspec.Struct, frozen=True):
    """One version of a key. In a delete event, the value is empty, the version is 0, and mod_revision is that of the
    delete."""

    key: str
    value: bytes
    create_revision: Revision
    mod_revision: Revision
    version: int  # number of changes since it was created
    lease: int = 0  # 0: the key has no lease


# -- transactions ------------------------------------------------------------------------------------------------------


class Compare(msgspec.Struct, frozen=True):
    """A guard of a transaction: compares `target` of `key` with `value`. With the target `value`, a missing key always
    fails."""

    key: str
    target: Literal["mod_revision", "create_revision", "version", "value", "exists"]
    op: Literal["==", "!=", "<", ">"]
    value: int | bytes | bool


def unchanged(key: str, mod_revision: Revision) -> Compare:
    """Require that the key was not written since `mod_revision`. With 0: that it does not exist."""
    return Compare(key, "mod_revision", "==", mod_revision)


def exists(key: str) -> Compare:
    return Compare(key, "exists", "==", True)


def absent(key: str) -> Compare:
    return Compare(key, "exists", "==", False)


class Put(msgspec.Struct, frozen=True, tag=True):
    """Write a key. Without `lease`, the key is detached from its previous lease."""

    key: str
    value: bytes
    lease: int = 0


class Delete(msgspec.Struct, frozen=True, tag=True):
    """Delete a key, or with `prefix` all keys that start with it. The empty prefix is refused."""

    key: str
    prefix: bool = False


class Range(msgspec.Struct, frozen=True, tag=True):
    """Read a key, or with `prefix` all keys that start with it, in key order. The result includes earlier writes of the
    same transaction."""

    key: str
    prefix: bool = False
    limit: int | None = None
    after: str | None = None  # return only keys after this one


Operation: TypeAlias = Put | Delete | Range


class PutResult(msgspec.Struct, frozen=True, tag=True):
    """A put was done. Its revision is that of the transaction."""


class DeleteResult(msgspec.Struct, frozen=True, tag=True):
    """The number of deleted keys. If it is 0, there is no event and no new revision."""

    deleted: int


class RangeResult(msgspec.Struct, frozen=True, tag=True):
    """Keys and values in key order. `revision` is the store's revision at the time of reading. `more`: the limit was
    reached."""

    items: tuple[KeyValue, ...]
    revision: Revision
    more: bool


class TxnResult(msgspec.Struct, frozen=True):
    """`responses` has one result per operation of the executed branch. `revision` is the store's revision
    afterwards."""

    succeeded: bool
    revision: Revision
    responses: tuple[PutResult | DeleteResult | RangeResult, ...]


# -- watching ----------------------------------------------------------------------------------------------------------


class Event(msgspec.Struct, frozen=True):
    """One change. `previous` is the previous version of the key, or None if the change created it. etcd never returns
    it: it would have to read it for every watcher."""

    kind: Literal["put", "delete"]
    kv: KeyValue
    previous: KeyValue | None


class WatchBatch(msgspec.Struct, frozen=True):
    """All changes of one revision below the watched prefix, in the order of the transaction's operations."""

    revision: Revision
    events: tuple[Event, ...]


class Watch(Protocol):
    """An open watch: `async with store.watch(…) as batches: async for batch in batches`. For one task at a time.

    Iterating raises CompactedError when the required history is deleted, or when the reader is too slow for the limited
    queue. Then list again, and watch from the list's revision + 1. Iterating raises StoreUnavailableError when the
    store fails or is closed.
    """

    async def __aenter__(self) -> Self: ...
    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None: ...
    def __aiter__(self) -> Self: ...
    async def __anext__(self) -> WatchBatch: ...


# -- the store ---------------------------------------------------------------------------------------------------------


class UnconfirmedWriteError(StoreUnavailableError):
    """A write was sent to an etcd member, and got no response. It may have run, or may still run."""


class Store(Protocol):
    """Every method can raise StoreUnavailableError. After that, the result of a write is unknown: read before trying
    again.

    Keys, values and transactions that exceed StoreLimits raise InvalidError or TooLargeError before anything is
    written.
    """

    async def get(self, key: str) -> KeyValue | None: ...

    async def range(
        self, prefix: str, *, limit: int | None = None, after: str | None = None, revision: Revision | None = None
    ) -> RangeResult:
        """Return keys that start with `prefix` (may be empty), in key order, after the key `after`, at most `limit`.

        `revision` reads an earlier state, so that several pages are consistent. Raises CompactedError when it is
        deleted, InvalidError when it is in the future.
        """

    async def newest(self, prefix: str, limit: int) -> Sequence[KeyValue]:
        """Return the `limit` keys below `prefix` whose last parts (after the last `/`) sort last, in any order.

        For records whose last part is a time. All keys below `prefix` must have the same number of parts.
        """

    async def txn(
        self, compare: Sequence[Compare], then: Sequence[Operation], orelse: Sequence[Operation] = ()
    ) -> TxnResult:
        """Run `then` when all guards in `compare` hold, else `orelse`. The transaction is atomic, and durable when this
        returns.

        A branch may write each key once (else InvalidError). Raises LeaseExpiredError when a put names an unknown
        lease.
        """

    async def put(self, key: str, value: bytes, *, if_revision: Revision | None = None, lease: int = 0) -> bool:
        """Write a key. With `if_revision`, only if that is the key's mod_revision (0: it does not exist). Return False
        if nothing was written."""

    async def delete(self, key: str, *, if_revision: Revision | None = None) -> bool:
        """Delete a key. Return False when it does not exist or `if_revision` does not match."""

    def watch(self, prefix: str, *, from_revision: Revision) -> Watch:
        """Watch changes below `prefix`, without gaps, starting at `from_revision` (at least 1, may be in the
        future)."""

    async def lease_grant(self, ttl_s: float) -> int:
        """Create a lease. Its keys are deleted, in one revision, `ttl_s` seconds after the last `lease_keep`.

        After a restart of the store, the whole time starts again.
        """

    async def lease_keep(self, lease: int) -> None:
        """Renew the lease. Raises LeaseExpiredError when it does not exist."""

    async def lease_revoke(self, lease: int) -> None:
        """Revoke the lease and delete its keys. Raises LeaseExpiredError when it does not exist."""

    async def compact(self, revision: Revision) -> None:
        """Delete history before `revision`. Current values stay. Does nothing when that history is already deleted."""

    async def revision(self) -> Revision:
        """Return the revision of the last change."""

    async def close(self) -> None:
        """End watches with StoreUnavailableError, finish queued writes, and release the file. Can be called
        repeatedly."""


class OwnStore(Store, Protocol):
    """The store of a server, which opens it and counts how often it was restored from a backup."""

    async def open(self) -> None:
        """Open the store. Raises AlreadyRunningError, StoreCorruptError, FormatTooNewError, StoreUnavailableError."""

    @property
    def problem(self) -> str:
        """What an operator has to fix; empty: nothing."""

    @property
    def cluster_epoch(self) -> int:
        """Increases when a backup is restored. Nodes store it, to recognize a restored state."""

    async def raise_cluster_epoch(self) -> int:
        """Start the next epoch, and return it. It is durable when this returns."""
