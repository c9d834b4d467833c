"""Encrypts ("seals") and decrypts the secrets in the store, with the sealing keys in a file of this machine.

In a cluster, all servers have the same sealing keys and change them together (key_distribution.py).

If the store has sealed secrets but this machine lacks their key, no new key is created, because that would hide the
loss. The SecretSealer then stays closed, reports the reason, and opens as soon as the right key file is back.
"""

import asyncio
import contextlib
import logging
from collections.abc import Iterator
from typing import Any, Final

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import StoreLimits
from zlayer.control.certificates.key_distribution import KeyDistribution
from zlayer.errors import ConflictError, SealError, SealingKeyMissingError, ZlayerError
from zlayer.model.security.certificate_records import HostRecord, SealCheck, place_of
from zlayer.model.security.sealed import Sealed
from zlayer.security.keys import Keyring, KeyringFile, SealingKey, new_key
from zlayer.store import SEAL_CHECK, Record, Records, Tables, unchanged

log = logging.getLogger(__name__)

RETRY_S = 10.0
RESEAL_EVERY_S = 60.0
DISTRIBUTION_TIMEOUT_S = 10.0  # a rotation waits so long for other servers to store the new key
RETIRE_AFTER_S = 3600.0  # longer than a sealed value takes to reach the store (minutes, in an ACME order)
ACME: Final = "acme"
_CHECK = b"zlayer"


def acme_key_place(tables: Tables, host: str) -> str:
    """Return the place (record and field) for which the private key of a host's ACME certificate is sealed. It is
    the same during the order."""
    return place_of(tables.certificates.store_key((ACME, host)), "key")


class SecretSealer:
    """Holds the sealing keys of this machine. Call `open` first; until that succeeds, all other methods raise its
    error."""

    def __init__(
        self,
        tables: Tables,
        file: KeyringFile,
        distribution: KeyDistribution,
        clock: Clock,
        limits: StoreLimits,
    ) -> None:
        self._distribution = distribution
        self._stored_id = ""  # id of the keyring in the key file
        # Unix time of the last key change in this process; other servers may still seal with an older key for a while
        self._changed_at = 0.0
        self.opened = asyncio.Event()
        self._tables = tables
        self._file = file
        self._clock = clock
        self._limits = limits
        self._ring: Keyring | None = None
        self._lock = asyncio.Lock()
        self.error: ZlayerError = SealError("the sealing keys were not read yet", fix="try again")

    @property
    def is_open(self) -> bool:
        return self._ring is not None

    @property
    def problem(self) -> str:
        """Why the sealing keys are missing; empty: they are not."""
        return "" if self.is_open else str(self.error)

    @property
    def keys(self) -> tuple[tuple[str, float], ...]:
        """Id and creation time of each sealing key, the current one first."""
        return tuple((key.id, key.made_at) for key in self._get_keyring().keys)

    def seal(self, secret: bytes, place: str) -> Sealed:
        """Encrypt a secret for `place`, the record and field that will hold it. Raises SealError while closed."""
        return self._get_keyring().seal(secret, place)

    def unseal(self, sealed: Sealed, place: str) -> bytes:
        """Decrypt a secret that was sealed for `place`. Raises SealError."""
        return self._keyring_with(sealed).unseal(sealed, place)

    def rewrap(self, sealed: Sealed, place: str, key: SealingKey) -> Sealed:
        """Reseal a secret with a node's own key, without decrypting the secret itself. Raises SealError."""
        return self._keyring_with(sealed).rewrap(sealed, place, key)

    def _keyring_with(self, sealed: Sealed) -> Keyring:
        """Return the keyring. If it lacks the key of `sealed`, try the keyring that another server has just
        distributed."""
        ring = self._get_keyring()
        if all(key.id != sealed.key for key in ring.keys):
            self._ring = ring = (
                self._distribution.cached_copy() or ring
            )  # the next turn writes the keyring to the key file
        return ring

    # -- start and background work ---------------------------------------------------------------------------------

    async def open(self) -> None:
        """Read the sealing keys. Creates the first one if nothing was ever sealed in this store. Raises SealError."""
        try:
            async with self._lock:
                self._ring = await self._load_keyring()
                self.opened.set()
        except ZlayerError as exc:
            self.error = exc
            raise

    async def turn(self) -> None:
        """Run one turn of a loop: try to open what is still closed, and complete an interrupted rotation."""
        if not self.is_open:
            try:
                await self.open()
                log.info("sealing keys loaded", extra={"key": self._get_keyring().current.id})
            except SealError as exc:
                log.error("secrets cannot be decrypted", extra={"why": str(exc)})
        if self.is_open:
            await self._synchronize()
        if self.is_open and len(self.keys) > 1:
            await self.reseal()
            await self._distribution.changed.wait(RESEAL_EVERY_S)
            return
        await self._distribution.changed.wait(RETRY_S)

    async def _synchronize(self) -> None:
        """Adopt keys that another server distributed, record that this server has them, and pass them to servers
        that lack them."""
        async with self._lock:
            ring = self._distribution.cached_copy() or self._get_keyring()
            if ring.id != self._stored_id:
                await self._store_keyring(ring)
            if not self._distribution.is_registered(ring):
                await self._distribution.register(ring)
            if self._distribution.has_outdated_servers(ring):
                await self._distribution.replace(ring, before=ring)

    async def _store_keyring(self, ring: Keyring) -> None:
        await asyncio.to_thread(self._file.keep, ring)
        self._ring, self._stored_id, self._changed_at = ring, ring.id, self._clock.now()

    async def _load_keyring(self) -> Keyring:
        stored = await self._tables.seal_check.get(SEAL_CHECK)
        place = self._check_place
        if stored.value is not None:
            copy = await self._distribution.read_copy()
            try:
                ring = copy if copy is not None else await asyncio.to_thread(self._file.load)
                ring.unseal(stored.value.check, place)
            except SealingKeyMissingError as exc:
                await self._distribution.register(None)
                if await self._distribution.read_has_others():
                    raise self._not_distributed_yet() from exc
                raise
            self._stored_id = ring.id if copy is None else ""
            return ring
        now = self._clock.now()
        exists = await asyncio.to_thread(self._file.exists)
        ring = await asyncio.to_thread(self._file.load if exists else lambda: self._file.create(now))
        check = SealCheck(check=ring.seal(_CHECK, place), made_at=now)
        if not await self._tables.seal_check.put(SEAL_CHECK, check, if_revision=0):
            return await self._load_keyring()  # another server created the first key: use that
        self._stored_id = ring.id
        return ring

    def _not_distributed_yet(self) -> SealingKeyMissingError:
        return SealingKeyMissingError(
            "this server does not have the sealing keys yet",
            where=str(self._file.path),
            why="the other servers distribute them as soon as one of them runs",
            fix="start another server of the cluster",
        )

    @property
    def _check_place(self) -> str:
        return place_of(self._tables.seal_check.store_key(SEAL_CHECK), "check")

    # -- rotation --------------------------------------------------------------------------------------------------

    async def rotate(self) -> int:
        """Create a new sealing key, and reseal every record with it. Return the number of records.

        A crash loses nothing: the old key stays in the key file until long after the last record was resealed, because
        a value that was sealed before may still be on its way to the store.

        In a cluster, every server gets the new key before any of them seals with it. A server that is down finds the
        new key in its own record when it starts. Raises ConflictError if another server changes the keys at the same
        time.
        """
        async with self._lock:
            ring, key = self._get_keyring(), new_key(self._clock.now())
            if self._distribution.has_others:
                distributed = Keyring(keys=(ring.current, key, *ring.keys[1:]))
                await self._replace_keyring(ring, distributed)
                await self._distribution.wait_until_distributed(distributed, DISTRIBUTION_TIMEOUT_S)
                ring, old = distributed, ring.keys
            else:
                old = ring.keys
            await self._replace_keyring(ring, Keyring(keys=(key, *old)))
            log.warning("sealing key rotated", extra={"old": old[0].id, "new": key.id})
        return await self.reseal()

    async def _replace_keyring(self, old: Keyring, ring: Keyring) -> None:
        if not await self._distribution.replace(ring, before=old):
            raise ConflictError("another server changes the sealing keys", fix="try again in a minute")
        await self._store_keyring(ring)
        if not self._distribution.is_registered(ring):
            await self._distribution.register(ring)

    async def reseal(self) -> int:
        """Reseal every record with the current key, and return how many used an older one. Deletes older keys once
        no record uses them, and no value that they sealed can still be on its way to the store."""
        count = 0
        async with self._lock:
            ring = self._get_keyring()
            for records in self._sealed_tables():
                for record in (await records.list()).items:
                    count += await self._reseal(records, record, ring)
            age_s = self._clock.now() - max(ring.current.made_at, self._changed_at)
            if (
                count == 0
                and len(ring.keys) > 1
                and age_s >= RETIRE_AFTER_S
                and self._distribution.is_distributed(ring)
            ):
                with contextlib.suppress(ConflictError):  # another server has deleted the older keys
                    await self._replace_keyring(ring, Keyring(keys=(ring.current,)))
                    log.info("older sealing keys deleted", extra={"key": ring.current.id})
        if count:
            log.info("secrets resealed", extra={"records": count, "key": ring.current.id})
        return count

    async def _reseal(self, records: Records[Any], record: Record[Any], ring: Keyring) -> int:
        """Reseal one record, guarded by its revision. If it was changed at the same time, try again with the new
        value. Return 1 if the record was written, else 0."""
        while True:
            store_key = records.store_key(record.key)
            value = record.value
            for field, sealed, owner in _sealed_fields(value):
                place = place_of(store_key, field)
                if isinstance(value, HostRecord):
                    place = acme_key_place(self._tables, value.host)
                value = _replaced(value, owner, field, ring.reseal(sealed, place))
            if value == record.value:
                return 0
            result = await self._tables.store.txn(
                (unchanged(store_key, record.mod_revision),), (records.op_put(record.key, value),)
            )
            if result.succeeded:
                return 1
            stored = await records.get(*record.key)
            if stored.value is None:
                return 0
            record = Record(stored.key, stored.value, stored.mod_revision)

    async def reset(self) -> int:
        """Delete everything that was sealed, and create a new first key. Return the number of deleted records. For
        lost keys only."""
        async with self._lock:
            count = 0
            for records in (*self._sealed_tables(), self._tables.server_keys):
                for item in (await self._tables.store.range(records.prefix)).items:
                    count += await self._tables.store.delete(item.key)
            ring = await asyncio.to_thread(self._file.create, self._clock.now())
            check = SealCheck(check=ring.seal(_CHECK, self._check_place), made_at=self._clock.now())
            await self._tables.seal_check.put(SEAL_CHECK, check)
            self._ring, self._stored_id = ring, ring.id
            self.opened.set()
        log.warning("sealing keys reset", extra={"key": ring.current.id, "deleted": count})
        return count

    def _sealed_tables(self) -> tuple[Records[Any], ...]:
        """Every table whose records have a sealed field. The last one is `seal_check`: once it is resealed, all
        others are, too."""
        tables = self._tables
        return (
            tables.certificates,
            tables.hosts,
            tables.challenges,
            tables.accounts,
            tables.authority,
            tables.tickets,
            tables.registry_secrets,
            tables.secret_values,
            tables.signing_keys,
            tables.node_keys,
            tables.access_signing,
            tables.access_providers,
            tables.access_sessions,
            tables.backup_keys,
            tables.data_targets,
            tables.authority_change,
            tables.notice_targets,
            tables.repos,
            tables.seal_check,
        )

    def _get_keyring(self) -> Keyring:
        if self._ring is None:
            error = self.error
            raise type(error)(error.what, where=error.where, why=error.why, fix=error.fix)
        return self._ring


def _sealed_fields(value: Any) -> Iterator[tuple[str, Sealed, str]]:
    """Yield the name, the value, and the enclosing struct's field (empty: the record itself) of each sealed field,
    one level deep."""
    for name in value.__struct_fields__:
        inner = getattr(value, name)
        if isinstance(inner, Sealed):
            yield name, inner, ""
        elif isinstance(inner, msgspec.Struct):
            for inner_name in inner.__struct_fields__:
                inner_value = getattr(inner, inner_name)
                if isinstance(inner_value, Sealed):
                    yield f"{name}.{inner_name}", inner_value, name


def _replaced(value: Any, owner: str, field: str, sealed: Sealed) -> Any:
    if not owner:
        return msgspec.structs.replace(value, **{field: sealed})
    inner = msgspec.structs.replace(getattr(value, owner), **{field.partition(".")[2]: sealed})
    return msgspec.structs.replace(value, **{owner: inner})
