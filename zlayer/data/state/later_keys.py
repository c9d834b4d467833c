"""Keeps the recovery keys that were created after a restored backup: the repositories of services' data need them."""

import logging
import shutil
from collections.abc import Iterable, Mapping
from pathlib import Path

import msgspec

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.base.files import make_folder, remove_tree
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.data.state.backups import FORMER
from zlayer.model.security.certificate_records import place_of
from zlayer.model.storage.backups import BackupKeyRecord
from zlayer.security.keys import KeyringFile, SealingKey
from zlayer.store import BACKUP_KEY, SqliteStore, Tables

log = logging.getLogger(__name__)

_Keys = Mapping[tuple[str, ...], tuple[BackupKeyRecord, bytes]]  # each record with its secret, by its key in the store


async def keep_later_keys(present: Paths, new: Paths, clock: Clock, *, is_foreign: bool = False) -> None:
    """Give the state in `new` the recovery keys of the present state, if that has replaced the key in `new`.
    `is_foreign`: the present state is of another branch, such as a drill, so its keys count only as former ones.

    Does nothing if the present state is missing, unreadable or of another cluster. Raises StoreError, SealError.
    """
    restored = (await _read_keys(new.store, new.sealing_keys, clock)).get((BACKUP_KEY,))
    later = await _read_present_keys(present, new.data / "present", clock)
    former_secrets = {secret for key, (_, secret) in later.items() if key != (BACKUP_KEY,)}
    if restored is None or restored[1] not in former_secrets:
        return
    if is_foreign:
        later = {
            (f"{FORMER}{SealingKey(secret=secret).id}",): (msgspec.structs.replace(record, made_at=0.0), secret)
            for record, secret in later.values()
            if secret != restored[1]
        }
    ring = KeyringFile(new.sealing_keys).load()
    async with SqliteStore(new.store, clock, Config().store) as store:
        records = Tables(store).backup_keys
        for key, (record, secret) in later.items():
            sealed = ring.seal(secret, place_of(records.store_key(key), "key"))
            await records.put(key, msgspec.structs.replace(record, key=sealed))


async def note_known_key(new: Paths, given: Iterable[SealingKey], clock: Clock) -> None:
    """Record that an operator has the recovery key of the state in `new`, if it is among the keys `given` for the
    restore. The state may be from before that key was shown. Raises StoreError, SealError."""
    record, secret = (await _read_keys(new.store, new.sealing_keys, clock)).get((BACKUP_KEY,), (None, b""))
    if record is not None and not record.shown_at and any(key.secret == secret for key in given):
        async with SqliteStore(new.store, clock, Config().store) as store:
            await Tables(store).backup_keys.put(BACKUP_KEY, msgspec.structs.replace(record, shown_at=clock.now()))


async def _read_present_keys(present: Paths, scratch: Path, clock: Clock) -> _Keys:
    """Read from a copy in `scratch`, because opening a store changes its files, and they may be damaged."""
    if not present.store.exists():
        return {}
    make_folder(scratch)
    try:
        for path in (present.store, present.store.with_name(f"{present.store.name}-wal")):
            if path.exists():
                await in_thread(shutil.copyfile, path, scratch / path.name)
        return await _read_keys(scratch / present.store.name, present.sealing_keys, clock)
    except Exception as exc:  # noqa: BLE001 - a damaged store can raise anything, and must not stop its restore
        log.info("the recovery key of the present state cannot be read", extra={"why": str(exc)})
        return {}
    finally:
        remove_tree(scratch)


async def _read_keys(store_path: Path, sealing_keys: Path, clock: Clock) -> _Keys:
    async with SqliteStore(store_path, clock, Config().store) as store:
        records = Tables(store).backup_keys
        stored = await records.all()
    if not stored:
        return {}
    ring = KeyringFile(sealing_keys).load()
    return {
        record.key: (record.value, ring.unseal(record.value.key, place_of(records.store_key(record.key), "key")))
        for record in stored
    }
