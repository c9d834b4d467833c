"""Opens a backup in a separate folder, as on a new machine, and checks its content.

Both the check after a backup and a restore use this code, so every backup proves that it can be restored.
"""

import contextlib
from collections.abc import Iterator, Sequence
from itertools import islice
from pathlib import Path
from typing import Any

import msgspec

from zlayer.base.aio import in_thread
from zlayer.base.clock import SteadyClock
from zlayer.base.files import make_folder, write_atomically
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.data.state.content import Digest, EndEntry, Entry, FileEntry, RecordEntry, read_entries
from zlayer.data.state.envelope import BackupReader, Header, backup_error
from zlayer.data.state.snapshot import read_records
from zlayer.errors import HostError, RecordUnreadableError, SealError
from zlayer.model.security.certificate_records import place_of
from zlayer.model.storage.roles import treatment_of
from zlayer.security.keys import KeyringFile, SealingKey
from zlayer.store import (
    FIRST_REVISION,
    SEAL_CHECK,
    KeyValue,
    Operation,
    Put,
    Records,
    Revision,
    SqliteStore,
    Store,
    Tables,
    create_store_file,
)

BATCH_ENTRIES = 500
BATCH_BYTES = 1 << 19
_DOUBTS = 3  # number of problems that a message lists; it only counts the others
_LIMITS = Config().store


class OpenedBackup(msgspec.Struct, frozen=True, kw_only=True):
    """A backup that was opened and is complete."""

    header: Header
    records: int
    deployments: tuple[str, ...]
    files: tuple[FileEntry, ...]
    doubt: str = ""  # content that may be unusable although the file is undamaged


def paths_in(folder: Path) -> Paths:
    """Return the node's folders below `folder`."""
    return Paths(folder / "data", folder / "run", folder / "config")


async def open_backup(
    file: Path, folder: Path, keys: Sequence[SealingKey], *, revision: Revision = FIRST_REVISION, epoch: int = 1
) -> OpenedBackup:
    """Create the node's files from a backup below `folder`, which must not exist. The caller removes it.

    The new store's revisions start above `revision`. Raises BackupBrokenError, SealingKeyMissingError,
    FormatTooNewError for a backup of a newer zlayer, HostError and StoreUnavailableError for faults of this machine.
    """
    paths = paths_in(folder)
    with _host_errors(file), contextlib.ExitStack() as stack:
        source = stack.enter_context(file.open("rb"))
        reader = await in_thread(BackupReader, source, str(file))
        entries = read_entries(reader, keys, str(file))
        batch = await in_thread(_next_batch, entries)  # reports a wrong key before any file is created
        make_folder(folder)
        make_folder(paths.data)
        await in_thread(lambda: create_store_file(paths.store, revision=revision, cluster_epoch=epoch))
        all_files: list[FileEntry] = []
        end: EndEntry | None = None
        async with SqliteStore(paths.store, SteadyClock(), _LIMITS) as store:
            while batch:
                records: list[Operation] = [
                    Put(entry.key, entry.value) for entry in batch if isinstance(entry, RecordEntry)
                ]
                if records:
                    await store.txn((), records)
                files = [entry for entry in batch if isinstance(entry, FileEntry)]
                await in_thread(_write_files, paths, files)
                all_files += files
                end = next((entry for entry in batch if isinstance(entry, EndEntry)), end)
                batch = await in_thread(_next_batch, entries)
            digest, deployments, doubts = await _check_records(store)
            if end is None or (end.files, end.records, end.digest) != (len(all_files), digest.count, digest.value()):
                raise backup_error(str(file), "its content does not match its checksum")
            await _check_keys(store, paths, str(file))
    return OpenedBackup(
        header=reader.header,
        records=digest.count,
        deployments=deployments,
        files=tuple(all_files),
        doubt=_summarize(doubts),
    )


def _next_batch(entries: Iterator[Entry]) -> list[Entry]:
    """Return the next entries, at most as many as fit in one transaction."""
    batch: list[Entry] = []
    size = 0
    for entry in islice(entries, BATCH_ENTRIES):
        batch.append(entry)
        size += len(entry.key) + len(entry.value) if isinstance(entry, RecordEntry) else 0
        if size >= BATCH_BYTES:
            break
    return batch


def _write_files(paths: Paths, files: Sequence[FileEntry]) -> None:
    for entry in files:
        root = paths.data if entry.folder == "data" else paths.config
        target = root / entry.path
        if not target.resolve().is_relative_to(root.resolve()):
            raise backup_error(entry.path, "it contains a file outside of its folder")
        make_folder(target.parent)
        write_atomically(target, entry.data, mode=entry.mode)


async def _check_records(store: Store) -> tuple[Digest, tuple[str, ...], list[str]]:
    """Return the digest of the store's records, the names of the deployments, and which records cannot be read."""
    digest, deployments, doubts = Digest(), [], []
    tables = Tables(store)
    tables_by_prefix = {table.prefix: table for table in vars(tables).values() if isinstance(table, Records)}
    async for page in read_records(store, await store.revision(), _LIMITS.list_page):
        for record in page:
            digest.add(record.key, record.value)
            if record.key.startswith(tables.deployments.prefix) and _is_listed(tables, record):
                deployments.append(tables.deployments.parts(record.key)[0])
        doubts += await in_thread(_find_unreadable, tables_by_prefix, page)
    return digest, tuple(deployments), doubts


def _is_listed(tables: Tables, record: RecordEntry) -> bool:
    """Return whether the record is that of a deployment that `zlayer status` lists."""
    try:
        return treatment_of(tables.deployments.decode(KeyValue(record.key, record.value, 0, 0, 0)).spec).is_listed
    except RecordUnreadableError:
        return True  # reported as a doubt


def _find_unreadable(tables_by_prefix: dict[str, Records[Any]], page: Sequence[RecordEntry]) -> list[str]:
    """Return a message for each record that cannot be decoded.

    Raises FormatTooNewError: an older zlayer must not run the state of a newer one.
    """
    messages = []
    for record in page:
        table = next((tables_by_prefix[prefix] for prefix in tables_by_prefix if record.key.startswith(prefix)), None)
        try:
            if table is not None:
                table.decode(KeyValue(record.key, record.value, 0, 0, 0))
        except RecordUnreadableError as exc:
            messages.append(exc.summary)
    return messages


async def _check_keys(store: Store, paths: Paths, where: str) -> None:
    """Raise BackupBrokenError unless the sealing keys in the backup open its secrets."""
    records = Tables(store).seal_check
    check = (await records.get(SEAL_CHECK)).value
    if check is not None:
        try:
            KeyringFile(paths.sealing_keys).load().unseal(check.check, place_of(records.store_key(SEAL_CHECK), "check"))
        except SealError as exc:
            raise backup_error(where, f"its secrets cannot be decrypted: {exc}") from exc


def _summarize(doubts: Sequence[str]) -> str:
    rest = f"; and {len(doubts) - _DOUBTS} more" if len(doubts) > _DOUBTS else ""
    return "; ".join(doubts[:_DOUBTS]) + rest


@contextlib.contextmanager
def _host_errors(file: Path) -> Iterator[None]:
    """Turn OSError into HostError."""
    try:
        yield
    except OSError as exc:
        path = str(exc.filename or file)
        fix = "check its path, owner and mode" if path == str(file) else "free space there, or repair that disk"
        raise HostError("cannot open the backup", where=path, why=exc.strerror or str(exc), fix=fix) from exc
