"""Restores a backup on this machine: either completely, or the machine stays unchanged.

The new state is created and verified in a folder beside the present one. It gets a new epoch, and its revisions
continue above all earlier ones. So nodes can distinguish it from the former state, and do not mistake its orders for
old ones.
"""

import time
from collections.abc import Awaitable, Callable, Collection, Sequence
from pathlib import Path

import msgspec

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.base.files import make_folder, remove_quietly, remove_tree, sync_folder, write_atomically
from zlayer.base.paths import Paths
from zlayer.data.state.adapt_state import adapt_state, read_servers
from zlayer.data.state.content import FileEntry
from zlayer.data.state.envelope import Header
from zlayer.data.state.install_state import DRAFT, KEPT, READY, finish_restore, remove_partial_restores
from zlayer.data.state.later_keys import keep_later_keys, note_known_key
from zlayer.data.state.sandbox import open_backup, paths_in
from zlayer.data.state.storage import read_header
from zlayer.data.state.succession import Succession
from zlayer.data.state.succession_core import StateSource
from zlayer.errors import ConflictError, HostError
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.storage.backups import BackupRecord, RestoredMark
from zlayer.security.keys import SealingKey, own_node
from zlayer.store import Revision, read_position

AHEAD: Revision = 10**9  # more revisions than are written between a backup and its restore


async def _nothing_to_release() -> None:
    """The default `release_state`: nothing else uses the present state."""


class Restored(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a restore."""

    header: Header
    deployments: tuple[str, ...]
    doubt: str
    kept: Path | None  # folder with the former state; None: there was none
    services_without_data: tuple[str, ...]  # DEPLOYMENT/SERVICE of each service with missing volumes
    servers: tuple[str, ...]  # names of the cluster's other servers
    workers: tuple[str, ...]
    settings_left: tuple[str, ...]  # settings files that differ from the backup: existing ones are kept
    has_foreign_folders: bool = False  # see `MissingParts`, also for the next fields
    moved_target: str = ""
    with_other_files: tuple[str, ...] = ()


async def restore(
    file: Path,
    paths: Paths,
    keys: Sequence[SealingKey],
    clock: Clock,
    known: Collection[AllocationId],
    *,
    release_state: Callable[[], Awaitable[object]] = _nothing_to_release,
    source: StateSource | None = None,
    is_rehearsal: bool = False,
) -> Restored:
    """Replace this machine's state by that of the backup. The caller holds the instance's lock.

    A machine that is a server in the backup keeps its identity. Any other machine takes the identity of the server that
    created the backup.

    `known`: allocations that this machine has or had.
    `release_state`: stops what uses the present state; called once the new state is complete. `source`: the
    target that had the file.

    Raises as `open_backup`, and ConflictError when this machine is another node that has containers.
    """
    stamp = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(clock.now()))
    draft, ready = (paths.data / f"{begin}{stamp}" for begin in (DRAFT, READY))
    try:
        await finish_restore(paths, release_state)  # a restore that was interrupted
        header = await in_thread(read_header, file)
        make_folder(paths.data)
        remove_partial_restores(paths)
        revision, epoch = read_position(paths.store)
        opened = await open_backup(
            file,
            draft,
            keys,
            revision=max(revision, header.revision) + AHEAD,
            # At least the current time, so that two restores of one backup have different epochs.
            epoch=max(epoch + 1, header.epoch + 1, int(clock.now())),
        )
        new = paths_in(draft)
        node = _choose_node(new, paths, await read_servers(new.store, clock), known)
        backup = BackupRecord(name=file.name, made_at=header.made_at, tried_at=header.made_at, version=header.zlayer)
        succession = Succession(
            present=paths, new=new, epoch=epoch, header=header, source=source, is_rehearsal=is_rehearsal
        )
        missing = await adapt_state(new.store, clock, node, frozenset(known), succession, backup)
        await keep_later_keys(paths, new, clock, is_foreign=missing.has_foreign_folders)
        await note_known_key(new, keys, clock)
        mark = RestoredMark(made_at=header.made_at, restored_at=clock.now())
        make_folder(new.agent)
        write_atomically(new.restored, msgspec.json.encode(mark))
        write_atomically(new.later_backups, b"")
        differing_settings = tuple(
            entry.path for entry in opened.files if entry.folder == "config" and _differs(paths.config, entry)
        )
        if missing.has_foreign_folders and paths.change_targets.exists():  # or the other branch would go on uploading
            remove_tree(paths.change_targets)
        await in_thread(_finish_draft, draft, ready)
        await finish_restore(paths, release_state)
    except OSError as exc:
        raise HostError(
            "the backup was not restored, and nothing has changed",
            where=str(exc.filename or paths.data),
            why=exc.strerror or str(exc),
            fix="free space there, or repair that disk",
        ) from exc
    finally:
        if draft.exists():
            remove_tree(draft)
    former_state = paths.data / f"{KEPT}{stamp}"
    return Restored(
        header=header,
        deployments=opened.deployments,
        doubt=opened.doubt,
        kept=former_state if former_state.exists() else None,
        services_without_data=missing.services_without_data,
        servers=missing.servers,
        workers=missing.workers,
        settings_left=differing_settings,
        has_foreign_folders=missing.has_foreign_folders,
        moved_target=missing.moved_target,
        with_other_files=missing.with_other_files,
    )


def _choose_node(new: Paths, paths: Paths, servers: Collection[NodeId], known: Collection[AllocationId]) -> NodeId:
    """Return the node id that this machine has with the state in `new`."""
    backup_node, own_node_id = own_node(new) or NodeId(""), own_node(paths)
    if own_node_id is None or own_node_id == backup_node:
        return backup_node
    if own_node_id in servers:
        for path in (new.node_id, new.enrolment, new.mesh_key):
            remove_quietly(path)
        return own_node_id
    if known or paths.enrolment.exists():
        raise ConflictError(
            "this machine is not a node of the backup",
            where=str(paths.data),
            why=f"it is {own_node_id}, which is no server in the backup of {backup_node or 'an unknown node'}",
            fix="restore on a machine without zlayer, or remove this node first: zlayer uninstall",
        )
    return backup_node


def _differs(folder: Path, entry: FileEntry) -> bool:
    path = folder / entry.path
    return path.exists() and path.read_bytes() != entry.data


def _finish_draft(draft: Path, ready: Path) -> None:
    """Sync the folder and give it its final name. From here on an interrupted restore is completed by the next
    start."""
    for folder in (draft, *(path for path in draft.rglob("*") if path.is_dir())):
        sync_folder(folder)
    draft.replace(ready)
    sync_folder(ready.parent)
