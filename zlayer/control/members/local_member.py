"""Selects this server's store, an SQLite file or an etcd member, and keeps the record of its member."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from pathlib import Path

import msgspec

from zlayer.base.clock import Clock
from zlayer.base.files import make_folder, remove_tree, write_atomically
from zlayer.base.formats import FileFormat
from zlayer.base.paths import Paths
from zlayer.config import Config, StoreLimits
from zlayer.control.members.authority import MemberAuthority
from zlayer.control.members.command_core import MemberFiles, initial_member
from zlayer.control.members.process import MemberProcess
from zlayer.errors import HostError, RecordUnreadableError
from zlayer.model.cluster import Enrolment, MemberInvitation, MemberRecord
from zlayer.model.security.sealed import Sealer
from zlayer.store import OwnStore, SqliteStore, Store, Tables

log = logging.getLogger(__name__)

MEMBER = FileFormat(MemberRecord)
OLD_SUFFIX = ".before-cluster"  # suffix of the SQLite files that etcd has replaced
Place = Callable[[MemberRecord], MemberRecord]  # blocking; returns the record with the current address


def select_store(paths: Paths, clock: Clock, config: Config) -> OwnStore:
    """Return this server's store, not opened yet. Raises RecordUnreadableError, FormatTooNewError."""
    record = read_member(paths)
    if record is None:
        return SqliteStore(paths.store, clock, config.store, config.loop)
    from zlayer.control.members.store import MemberStore  # imports gRPC, which a single server does not need

    return MemberStore(MemberFiles(paths.member), record, clock, config)


def read_member(paths: Paths) -> MemberRecord | None:
    """Return the record of this server's member. None: the store is an SQLite file. Raises RecordUnreadableError,
    FormatTooNewError."""
    path = MemberFiles(paths.member).record
    try:
        return MEMBER.decode_file(path.read_bytes(), path)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except (OSError, ValueError) as exc:
        raise RecordUnreadableError(
            "cannot determine where this server's state is",
            where=str(path),
            why=str(exc),
            fix="restore the file from a backup; or remove this server on another one, and join again",
        ) from exc


def write_member(path: Path, record: MemberRecord) -> None:
    """Save the record durably. From now on, this server's store is its etcd member. Raises OSError."""
    make_folder(path.parent)
    write_atomically(path, msgspec.json.encode(record) + b"\n")


async def finish_store_change(paths: Paths, limits: StoreLimits) -> None:
    """Clean up after a conversion of the store that was killed: delete an incomplete member, or rename the old SQLite
    file.

    Called at each start, while the caller holds the instance's lock.
    """
    files = MemberFiles(paths.member)
    if not files.folder.exists():
        return
    record = read_member(paths)
    if record is None or not (record.is_first or paths.enrolment.exists()):
        await MemberProcess(files, limits).end()
        await asyncio.to_thread(remove_tree, files.folder)
    elif paths.store.exists():
        # Rename the main file last: while it exists, the next start renames the files again
        for suffix in ("-wal", "-shm", ""):
            part = paths.store.with_name(paths.store.name + suffix)
            if part.exists():
                part.rename(paths.store.with_name(f"{paths.store.name}{OLD_SUFFIX}{suffix}"))


async def update_address(paths: Paths, limits: StoreLimits, place: Place) -> None:
    """Save this member's current address before it starts. Raises OSError, ProcessFailedError."""
    record = read_member(paths)
    if record is None:
        return
    try:
        placed = await asyncio.to_thread(place, record)
    except HostError as exc:
        log.warning("other servers may not reach this one", extra={"why": str(exc)})
        return
    if placed.host != record.host:
        report_move(record, placed)
        await stop_member(paths, limits)  # etcd may still be running with the old address
    if placed != record:
        await asyncio.to_thread(write_member, MemberFiles(paths.member).record, placed)


def with_host(record: MemberRecord, host: str) -> MemberRecord:
    """Return the record with another address, also in the list of initial members."""
    moved = msgspec.structs.replace(record, host=host)
    began_with = tuple(
        initial_member(moved) if entry.startswith(f"{record.node}=") else entry for entry in record.began_with
    )
    return msgspec.structs.replace(moved, began_with=began_with)


def report_move(before: MemberRecord, after: MemberRecord) -> None:
    log.warning("this server's address has changed", extra={"before": before.host, "now": after.host})


async def stop_member(paths: Paths, limits: StoreLimits) -> bool:
    """Stop this server's etcd. Return False when it has none. Raises ProcessFailedError."""
    files = MemberFiles(paths.member)
    if not files.folder.exists():
        return False
    await MemberProcess(files, limits).end()
    return True


async def leave_replaced_store(paths: Paths, limits: StoreLimits) -> None:
    """Stop this server's etcd before a backup replaces the shared state, and tell the other servers. Raises
    ProcessFailedError."""
    if paths.member.exists():
        from zlayer.control.members.replacement import (
            announce_replacement,  # imported here because gRPC takes 10 MB of memory
        )

        await announce_replacement(paths, limits)
        await stop_member(paths, limits)


def follow_authority(
    store: Store, tables: Tables, sealer: Sealer, clock: Clock, limits: StoreLimits
) -> MemberAuthority | None:
    """Return the object that renews the certificates of this server's member. None: the server has no member."""
    if isinstance(store, SqliteStore):
        return None
    from zlayer.control.members.store import MemberStore  # imported here because gRPC takes 10 MB of memory

    assert isinstance(store, MemberStore)  # noqa: S101  # the only other implementation
    return MemberAuthority(store, tables, sealer, clock, limits)


async def invite_server(
    store: Store, host: str, etcd: str, reached: Mapping[str, bool] | None = None
) -> MemberInvitation:
    """Prepare the store for a new member at this address, with this version of etcd.

    Raises JoinRefusedError, ConflictError, StoreError.
    """
    from zlayer.control.members.store import MemberStore  # imported here because gRPC takes 10 MB of memory

    assert isinstance(store, MemberStore)  # noqa: S101  # join tokens for servers exist only with a store in etcd
    return await store.invite_server(host, etcd, reached)


def accept_invitation(paths: Paths, enrolment: Enrolment, host: str) -> None:
    """Save what this server's member needs to start, replacing any previous files. Raises OSError."""
    from zlayer.control.members.credentials import write_authority  # imported here because gRPC takes 10 MB of memory

    invitation, files = enrolment.member, MemberFiles(paths.member)
    assert invitation is not None  # noqa: S101  # responses to servers always contain it
    write_authority(files, invitation.authority_pem, invitation.authority_key_pem.encode())
    record = MemberRecord(
        node=enrolment.node,
        cluster=enrolment.cluster,
        host=host,
        began_with=invitation.began_with,
        others=invitation.others,
    )
    write_member(
        files.record, msgspec.structs.replace(record, began_with=(*invitation.began_with, initial_member(record)))
    )
