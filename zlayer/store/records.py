"""Typed records on top of the store. Each type has a key prefix and a schema version.

Records are stored as JSON, `{"v": version, "d": data}`, compressed with zlib if they exceed the size limit of a value.
All earlier versions can be read through a chain of upgrades (formats.py). Newer versions are refused.
"""

import zlib
from collections.abc import Sequence
from typing import Generic, TypeAlias, TypeVar

import msgspec

from zlayer.base.formats import Format, Upgrade
from zlayer.config import StoreLimits
from zlayer.errors import RecordUnreadableError
from zlayer.store.keys import join_key, split_key
from zlayer.store.protocol import Compare, Delete, KeyValue, Put, Revision, Store, unchanged

T = TypeVar("T")
# larger records, such as deployments with hundreds of services, are compressed
_PLAIN_BYTES = StoreLimits().max_value_bytes
_MOST_BYTES = 64 << 20
_PAGE = StoreLimits().list_page
Key: TypeAlias = str | tuple[str, ...]  # a str is a key with one part; parts may contain any text, including `/`


class Found(msgspec.Struct, Generic[T], frozen=True):
    """The result of a read. `value` is None and `mod_revision` is 0 when the record does not exist."""

    key: tuple[str, ...]  # parts of the key
    value: T | None
    mod_revision: Revision


class Record(msgspec.Struct, Generic[T], frozen=True):
    """A record that exists."""

    key: tuple[str, ...]  # parts of the key
    value: T
    mod_revision: Revision


class Page(msgspec.Struct, Generic[T], frozen=True):
    """Records in key order. If `more` is set, continue with `after=page.items[-1].key, revision=page.revision`."""

    items: tuple[Record[T], ...]
    revision: Revision
    more: bool


class _Envelope(msgspec.Struct, frozen=True):
    v: int
    d: msgspec.Raw


class Records(Generic[T]):
    """All records of one type, below `prefix/`."""

    def __init__(
        self,
        store: Store,
        prefix: str,
        kind: type[T],
        *,
        upgrades: Sequence[Upgrade] = (),
        version: int = 1,
        upgrade: Upgrade | None = None,
        is_batched: bool = False,
        ignored: bytes = b"",
    ) -> None:
        """`version` and `upgrade` are an alternative to `upgrades`, for a type that can be read in its current version
        and the one before it. `is_batched`: the writer collects changes, so the watch cache need not.
        `ignored`: an invalid field that an earlier release may have written."""
        if version > 1:
            upgrades = (*[_refuse] * (version - 2), upgrade or _refuse)
        self.prefix = join_key(*split_key(prefix)) + "/"
        self.kind = kind
        self.is_batched = is_batched
        self._store = store
        self._ignored = ignored
        self._format = Format(kind, *upgrades)
        self._encoder = msgspec.json.Encoder()
        self._head = b'{"v":%d,"d":' % self._format.version
        self._envelopes = msgspec.json.Decoder(_Envelope)

    # -- reads: raise RecordUnreadableError or FormatTooNewError with the key ------------------------------------------

    async def get(self, *key: str) -> Found[T]:
        kv = await self._store.get(self.store_key(key))
        return Found(key, None, 0) if kv is None else Found(key, self.decode(kv), kv.mod_revision)

    async def list(
        self,
        *under: str,
        limit: int | None = None,
        after: tuple[str, ...] | None = None,
        revision: Revision | None = None,
    ) -> Page[T]:
        """Return records whose key starts with the parts `under`, in key order, after the record `after`."""
        prefix = self.store_key(under) + "/" if under else self.prefix
        behind = None if after is None else self.store_key(after)
        result = await self._store.range(prefix, limit=limit, after=behind, revision=revision)
        return Page(tuple(map(self.record, result.items)), result.revision, result.more)

    async def all(self) -> Sequence[Record[T]]:
        """Return all records at one revision, read in pages."""
        page = await self.list(limit=_PAGE)
        records = [*page.items]
        while page.more:
            page = await self.list(limit=_PAGE, after=page.items[-1].key, revision=page.revision)
            records += page.items
        return records

    # -- writes --------------------------------------------------------------------------------------------------------

    async def put(self, key: Key, value: T, *, if_revision: Revision | None = None, lease: int = 0) -> bool:
        """Write a record. With `if_revision`, only if that is its mod_revision. Return False if nothing was written."""
        return await self._store.put(self.store_key(key), self.encode(value), if_revision=if_revision, lease=lease)

    async def delete(self, key: Key, *, if_revision: Revision | None = None) -> bool:
        """Delete a record. Return False when it does not exist or `if_revision` does not match."""
        return await self._store.delete(self.store_key(key), if_revision=if_revision)

    # -- operations and guards for transactions ------------------------------------------------------------------------

    def op_put(self, key: Key, value: T, *, lease: int = 0) -> Put:
        return Put(self.store_key(key), self.encode(value), lease)

    def op_put_json(self, key: Key, data: bytes) -> Put:
        """Like `op_put`, for a value that is already encoded as JSON."""
        return Put(self.store_key(key), self._stored(data))

    def op_delete(self, key: Key) -> Delete:
        return Delete(self.store_key(key))

    def compare(self, found: Found[T] | Record[T]) -> Compare:
        """Return a guard that the record has not changed since it was read, or still does not exist."""
        return unchanged(self.store_key(found.key), found.mod_revision)

    # -- encoding ------------------------------------------------------------------------------------------------------

    def store_key(self, key: Key) -> str:
        return self.prefix + (join_key(key) if isinstance(key, str) else join_key(*key))

    def parts(self, store_key: str) -> tuple[str, ...]:
        """Return the record's key from a key in the store."""
        return split_key(store_key.removeprefix(self.prefix))

    def encode(self, value: T) -> bytes:
        """Raises ValueError if a field has the wrong type. Once stored, that would stop all readers of the table."""
        return self._stored(self._encoder.encode(value))

    def _stored(self, data: bytes) -> bytes:
        self._format.decode(data, self._format.version, self.prefix)
        data = self._head + data + b"}"
        return data if len(data) <= _PLAIN_BYTES else zlib.compress(data, 1)

    def record(self, kv: KeyValue) -> Record[T]:
        return Record(self.parts(kv.key), self.decode(kv), kv.mod_revision)

    def decode(self, kv: KeyValue) -> T:
        """Return the record's value. Raises RecordUnreadableError, or FormatTooNewError for a newer schema version."""
        try:
            envelope = self._envelopes.decode(kv.value if kv.value[:1] == b"{" else _unpacked(kv.value))
            data = bytes(envelope.d).replace(self._ignored, b"") if self._ignored else envelope.d
            return self._format.decode(data, envelope.v, f"the record {kv.key}")
        except (msgspec.MsgspecError, ValueError) as exc:
            raise RecordUnreadableError(
                f"cannot read the record {kv.key}",
                where=f"revision {kv.mod_revision}",
                why=str(exc) or type(exc).__name__,
                fix="restore an earlier state: zlayer backup restore --help",
            ) from exc


def _unpacked(data: bytes) -> bytes:
    """Decompress a record. Raises ValueError for other data."""
    unpacker = zlib.decompressobj()
    try:
        unpacked = unpacker.decompress(data, _MOST_BYTES)
    except zlib.error as exc:
        raise ValueError(str(exc)) from exc
    if not unpacker.eof:
        raise ValueError("it is truncated, or larger than any record")
    return unpacked


def _refuse(_: object) -> None:
    raise ValueError("its version is too old: first install a release in between")
