"""A server's backups: created on a schedule or on request, and verified by opening them again.

With several servers, the leader creates them. The server that has the last good one checks it regularly for damage.
"""

import asyncio
import contextlib
import logging
import os
from collections.abc import AsyncGenerator, Iterator, Sequence
from pathlib import Path
from typing import BinaryIO

import msgspec

from zlayer import __version__
from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock
from zlayer.base.files import make_folder, remove_tree, sync_folder
from zlayer.base.paths import Paths
from zlayer.base.process import run
from zlayer.config import BackupConfig, Config
from zlayer.data.state.content import EntryWriter
from zlayer.data.state.envelope import CHUNK_BYTES, Header
from zlayer.data.state.recovery_key import write_key
from zlayer.data.state.sandbox import open_backup
from zlayer.data.state.schedule_core import names_to_remove, next_backup_at, next_check_at, overdue_s
from zlayer.data.state.snapshot import read_node_files, read_records
from zlayer.data.state.storage import GONE, BackupStorage, find_damage, partial_path, read_view
from zlayer.errors import BackupBrokenError, CompactedError, ConflictError, HostError, StoreError, ZlayerError
from zlayer.model.editions import FIRST_EDITION, newest_common_edition
from zlayer.model.ids import NodeId
from zlayer.model.name_lists import first_names
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.model.storage.backups import BackupKey, BackupKeyRecord, BackupRecord, BackupView
from zlayer.model.storage.lineage_core import Lineage
from zlayer.security.keys import KeyringFile, SealingKey, new_key
from zlayer.store import BACKUP_KEY, CLUSTER, LAST_BACKUP, Operation, Tables, WatchCache

log = logging.getLogger(__name__)

MAX_ATTEMPTS = 3  # attempts while the store is compacted or the sealing key changes during the backup
MAX_WAIT_S = 3600.0  # longest wait before the wall clock is read again
COPY_S = 600.0
UPGRADE_S = 15.0  # after an upgrade, the start waits this long for the backup of the old state
IN_MEMORY_BYTES = 8 << 20  # larger backups are verified on disk, because the run folder is in memory
NEW_KEY_S = 30.0  # a new recovery key is shown after this time, even if its backup is not finished
COPY_DELAYED = "it waits until the node has started"
NO_BACKUP = BackupRecord()
FORMER = "former-"  # start of the keys of earlier recovery keys in the store


def is_key_known(tables: Tables, cache: WatchCache) -> bool:
    """Return whether an operator has got the recovery key. Raises StoreError while the state is not known."""
    record = cache.snapshot(tables.backup_keys, partial=True).get((BACKUP_KEY,))
    return record is not None and record.value.shown_at > 0


class Backups:
    """Creates backups, one at a time. The leader runs `turn` in a loop, and every server runs `check_last`."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        sealer: Sealer,
        clock: Clock,
        config: Config,
        node: NodeId,
        name: str,
    ) -> None:
        """`clock` is the wall clock. `name` is the node's name."""
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._config = config
        self._node = node
        self._name = name
        self._paths = Paths.of(config)
        self._started_at = clock.now()
        self._create_lock = asyncio.Lock()
        self._schedule_changed = cache.changed(tables.backups)
        self._result_changed = cache.changed(tables.backups)
        # The result of the last backup, if the store did not accept it
        self._unsaved_result: BackupRecord | None = None

    # -- state ---------------------------------------------------------------------------------------------------------

    @property
    def last(self) -> BackupRecord:
        """The result of the last attempt. Raises StoreError while the state is not known."""
        record = self._cache.snapshot(self._tables.backups, partial=True).get((LAST_BACKUP,))
        return self._latest_result(record.value if record is not None else NO_BACKUP)

    def _latest_result(self, stored: BackupRecord) -> BackupRecord:
        """Return the record that the store did not accept, unless another server has tried since."""
        unsaved = self._unsaved_result
        return stored if unsaved is None or unsaved.tried_at < stored.tried_at else unsaved

    @property
    def place(self) -> str:
        """Where the last good backup is, as NODE:PATH; empty: unknown. Raises as `last`."""
        last = self.last
        node = self._cache.snapshot(self._tables.nodes, partial=True).get((last.node,))
        return f"{node.value.name if node is not None else last.node}:{last.path}" if last.path else ""

    def overdue_s(self) -> float:
        """Return for how many seconds a newer backup has been missing. Raises as `last`."""
        schedule = {"created_at": self._created_at, "every_s": self._every_s, "now": self._clock.now()}
        return overdue_s(self.last, **schedule)

    def problem(self) -> str:
        """Return what an operator should fix before a backup is needed, or an empty string."""
        if self._cache.revision == 0:
            return ""
        last = self.last
        if last.problem:
            return f"the last attempt failed: {last.problem}"
        if last.damage:
            return f"the last one is damaged: {last.damage}: zlayer backup create"
        if last.copy_problem:
            return f"backup_command failed: {last.copy_problem}"
        if last.doubt:
            return f"the last one contains unreadable data: {last.doubt}"
        return "the last one is older than it should be: zlayer backup create" if self.overdue_s() else ""

    async def list(self) -> Sequence[BackupView]:
        """List this node's backups, the newest first. Raises HostError."""
        with _host_errors(self._storage.folder):
            return await in_thread(self._storage.views)

    async def read(self, name: str) -> AsyncGenerator[bytes, None]:
        """Yield the content of a backup's file. Raises NotFoundError, InvalidError, HostError."""
        path = self._storage.find(name)
        with _host_errors(path), path.open("rb") as file:
            while chunk := await in_thread(file.read, CHUNK_BYTES):
                yield chunk

    async def read_current(self) -> AsyncGenerator[bytes, None]:
        """Yield a backup of the state as it is now, which is not kept on this node. Raises as `create`."""
        with _host_errors(self._storage.folder):
            async with self._create_lock:
                await in_thread(make_folder, self._storage.folder)
                partial = partial_path(await in_thread(self._storage.new_path, self._clock.now()))
                try:
                    await self._write_and_verify(partial)
                    file = partial.open("rb")
                finally:
                    partial.unlink(missing_ok=True)
            with file:
                while chunk := await in_thread(file.read, CHUNK_BYTES):
                    yield chunk

    # -- creating backups ----------------------------------------------------------------------------------------------

    async def recheck(self) -> None:
        """Recompute the schedule, because the settings have changed."""
        self._schedule_changed.notify()

    async def turn(self) -> None:
        """One turn of the leader's loop: wait until a backup or its copy is due, then make it."""
        await self._cache.reached(1)
        now = self._clock.now()
        schedule = {"created_at": self._created_at, "begun_at": self._started_at, "every_s": self._every_s, "now": now}
        last = self.last
        at = next_backup_at(last, is_away=self._is_away(last), **schedule)
        if at is None or at > now:
            await self._schedule_changed.wait(timeout_s=MAX_WAIT_S if at is None else min(at - now, MAX_WAIT_S))
        elif last.copy_problem and not last.problem and last.node == self._node:
            await self._run_copy_command(Path(last.path))
        else:
            with contextlib.suppress(ZlayerError):  # the backup record has the error for `zlayer status`
                await self.create()

    def _is_away(self, last: BackupRecord) -> bool:
        return last.node != self._node and (last.node,) not in self._cache.snapshot(self._tables.stats, partial=True)

    async def check_last(self) -> None:
        """One turn of every server's loop: check the last good backup for damage if it is on this node."""
        await self._cache.reached(1)
        last, now = self.last, self._clock.now()
        is_ours = bool(last.path) and last.node == self._node and not last.damage
        at = next_check_at(last, begun_at=self._started_at, now=now) if is_ours else now + MAX_WAIT_S
        if at > now:
            await self._result_changed.wait(timeout_s=min(at - now, MAX_WAIT_S))
            return
        ring = await in_thread(KeyringFile(self._paths.sealing_keys).load)
        damage = await in_thread(find_damage, Path(last.path), (await self.recovery_key(), *ring.keys))
        if damage == GONE and self._settings.command:  # the command may have moved the file elsewhere
            damage = ""
        if damage:
            log.error("the last backup is damaged", extra={"path": last.path, "why": damage})
        await self._record_result(of=last.name, looked_at=now, damage=f"{self.place}: {damage}" if damage else "")

    async def before_upgrade(self) -> None:
        """Create a backup if this start is an upgrade, so that the upgrade can be reverted.

        Called at start, before the leader can raise the edition. A failure does not keep the node from starting.
        """
        if await self._is_upgrade():
            with contextlib.suppress(ZlayerError, TimeoutError):  # the backup record has the error for `zlayer status`
                async with asyncio.timeout(UPGRADE_S):
                    await self._create_and_record(COPY_DELAYED if self._settings.command else "")

    async def _is_upgrade(self) -> bool:
        """Return whether another version ran here last, or the state will get an edition that older builds refuse."""
        last = await self._stored_result()
        try:
            nodes = {node.value.id: node.value for node in await self._tables.nodes.all()}
            edition = ((await self._tables.edition.get(CLUSTER)).value or FIRST_EDITION).edition
        except ZlayerError as exc:  # an unreadable record must not keep the node from starting
            log.warning("the previous release is not known", extra={"why": str(exc)})
            return last.version not in ("", __version__)
        own = nodes.get(self._node)
        if last.version not in ("", __version__) or (own is not None and own.version != __version__):
            return True
        if own is None or edition >= own.editions.newest:
            return False
        # Beside older nodes, the edition rises later, without a start of this server. One backup is enough until then.
        return not last.version or newest_common_edition(node.editions for node in nodes.values()) > edition

    async def create(self) -> BackupView:
        """Create a backup now. Raises HostError when the disk fails, SealError, StoreError."""
        view = await self._create_and_record()
        await self._run_copy_command(Path(view.path))
        return view

    async def _create_and_record(self, copy_problem: str = "") -> BackupView:
        async with self._create_lock:
            try:
                view, doubt = await self._create_file()
            except ZlayerError as exc:
                log.error("no backup was made", extra={"why": str(exc)})
                await self._record_result(tried_at=self._clock.now(), problem=str(exc))
                raise
            log.info("backup made", extra={"path": view.path, "revision": view.revision})
            await self._record_result(
                name=view.name,
                made_at=view.made_at,
                doubt=doubt,
                tried_at=view.made_at,
                problem="",
                copy_problem=copy_problem,
                version=__version__,
                node=self._node,
                path=view.path,
                looked_at=view.made_at,
                damage="",
            )
            return view

    async def _create_file(self) -> tuple[BackupView, str]:
        storage, began_at = self._storage, self._clock.now()
        # A restored copy of this server has the same name and schedule, and may share `backup_dir`
        lineage = ((await self._tables.lineage.get(CLUSTER)).value or Lineage()) if self._settings.folder else None
        owner = f"{lineage.writer}." if lineage is not None and lineage.heir_at else ""
        with _host_errors(storage.folder):
            await in_thread(make_folder, storage.folder)
            await in_thread(storage.sweep, owner)
            partial = partial_path(await in_thread(storage.new_path, began_at), owner)
            try:
                for attempts_left in reversed(range(MAX_ATTEMPTS)):
                    try:
                        doubt = await self._write_and_verify(partial)
                        break
                    except CompactedError:
                        if not attempts_left:
                            raise
                    except BackupBrokenError as exc:
                        if not attempts_left:
                            raise HostError(
                                "the new backup cannot be restored",
                                where=str(storage.folder),
                                why=exc.why,
                                fix="check that disk and `zlayer keys ls`; earlier backups are still there",
                            ) from exc
                path = partial.replace(storage.new_path(began_at))
                await in_thread(sync_folder, path.parent)
            finally:
                partial.unlink(missing_ok=True)
            names = await in_thread(storage.names)
            if lineage is not None:
                names = await in_thread(storage.select_own, names, path, lineage)
            await in_thread(storage.remove, names_to_remove(names, self._config.backups.keep))
            return read_view(path), doubt

    async def _write_and_verify(self, partial: Path) -> str:
        """Write a backup, verify it by opening it, and return what may be wrong with its content."""
        recovery = await self.recovery_key()
        ring = await in_thread(KeyringFile(self._paths.sealing_keys).load)
        files, left_out = await in_thread(read_node_files, self._paths)
        identity = (await self._tables.identity.get(CLUSTER)).value
        revision = await self._tables.store.revision()
        header = Header(
            made_at=self._clock.now(),
            node=self._name,
            cluster=identity.id if identity is not None else "",
            epoch=identity.epoch if identity is not None else 0,
            revision=revision,
            zlayer=__version__,
        )
        with os.fdopen(os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600), "wb") as file:
            writer = await in_thread(EntryWriter, file, header, (recovery, ring.current))
            await in_thread(writer.add, files)
            async for page in read_records(self._tables.store, revision, self._config.store.list_page):
                await in_thread(writer.add, page)
            await in_thread(_finish_file, writer, file)
            size = file.tell()
        sandbox = (self._paths.run if size < IN_MEMORY_BYTES else self._paths.data) / "backup-sandbox"
        await in_thread(_remove_folder, sandbox)  # left by a process that was killed
        try:
            opened = await open_backup(partial, sandbox, (recovery,))
        finally:
            await in_thread(_remove_folder, sandbox)
        missing = f"without {first_names(left_out)}: unreadable, or too large for settings" if left_out else ""
        return "; ".join(filter(None, (opened.doubt, missing)))

    async def _run_copy_command(self, path: Path) -> None:
        """Run the operator's `backup_command` on the file, and record the result."""
        command = self._settings.command
        problem = ""
        if command:
            try:
                await run(["/bin/sh", "-c", command, "backup_command", str(path)], timeout_s=COPY_S)
            except ZlayerError as exc:
                problem = exc.why or exc.what
                log.error("backup not copied", extra={"path": str(path), "why": problem})
        if problem or (await self._stored_result()).copy_problem:
            await self._record_result(copy_problem=problem, tried_at=self._clock.now())

    async def _stored_result(self) -> BackupRecord:
        return (await self._tables.backups.get(LAST_BACKUP)).value or NO_BACKUP

    async def _record_result(self, *, of: str = "", **changes: object) -> None:
        """Update the record of the last backup. Keeps it in memory if the store fails.

        `of`: update only while this is the last good backup.
        """
        records = self._tables.backups
        try:
            while True:
                record = await records.get(LAST_BACKUP)
                former = self._latest_result(record.value or NO_BACKUP)
                if of and former.name != of:
                    return
                updated = msgspec.structs.replace(former, **changes)
                # Fails if another writer has changed the record: then the loop tries again
                if await records.put(LAST_BACKUP, updated, if_revision=record.mod_revision):
                    break
            if self._cache.revision > 0:  # otherwise the watch cache is not running yet
                await self._cache.reached((await records.get(LAST_BACKUP)).mod_revision)
            self._unsaved_result = None
        except StoreError as exc:
            last = self.last if self._cache.revision > 0 else NO_BACKUP
            self._unsaved_result = msgspec.structs.replace(last, **changes)
            log.warning("the result of the backup was not stored", extra={"why": str(exc)})

    # -- recovery key --------------------------------------------------------------------------------------------------

    @property
    def is_key_known(self) -> bool:
        """Whether the recovery key was ever shown. Raises as `last`."""
        return is_key_known(self._tables, self._cache)

    async def show_key(self, *, is_new: bool = False, is_shown: bool = True) -> BackupKey:
        """Return the recovery key, and record that it `is_shown` to an operator. `is_new` replaces it first, and makes
        a backup that it opens. Raises SealError, StoreError, ConflictError."""
        if is_new and self._config.is_rehearsal:
            why = "it would open none of production's backups"
            raise ConflictError("a rehearsal makes no new recovery key", why=why, fix="do this on production")
        key = await self.recovery_key(is_new=is_new)
        records = self._tables.backup_keys
        try:
            record = await records.get(BACKUP_KEY)
            if record.value is not None and is_shown:
                shown = msgspec.structs.replace(record.value, shown_at=self._clock.now())
                await self._cache.write(self._tables, (records.compare(record),), (records.op_put(BACKUP_KEY, shown),))
        except StoreError as exc:  # show the key all the same: the operator can ask for it again
            log.warning("not stored that the recovery key was shown", extra={"why": str(exc)})
        if is_new:
            with contextlib.suppress(ZlayerError, TimeoutError):  # the backup record has the error for `zlayer status`
                async with asyncio.timeout(NEW_KEY_S):
                    await self.create()
        return BackupKey(id=key.id, word=write_key(key), made_at=key.made_at)

    async def recovery_key(self, *, is_new: bool = False) -> SealingKey:
        """Return the recovery key, which all servers share. It is sealed in the store; the first call creates it."""
        records = self._tables.backup_keys
        seal_place = place_of(records.store_key(BACKUP_KEY), "key")
        for _ in range(MAX_ATTEMPTS):
            record = await records.get(BACKUP_KEY)
            if record.value is not None and not is_new:
                secret = self._sealer.unseal(record.value.key, seal_place)
                return SealingKey(secret=secret, made_at=record.value.made_at)
            key = new_key(self._clock.now())
            new_record = BackupKeyRecord(key=self._sealer.seal(key.secret, seal_place), made_at=key.made_at)
            writes: list[Operation] = [records.op_put(BACKUP_KEY, new_record)]
            if record.value is not None:  # repositories of services' data still have the password of the former key
                former = SealingKey(secret=self._sealer.unseal(record.value.key, seal_place))
                former_key = f"{FORMER}{former.id}"
                place = place_of(records.store_key(former_key), "key")
                former_record = msgspec.structs.replace(record.value, key=self._sealer.seal(former.secret, place))
                writes.append(records.op_put(former_key, former_record))
            if (await self._tables.store.txn((records.compare(record),), writes)).succeeded:
                return key
        raise ConflictError("the recovery key is being changed", fix="try again")

    async def recovery_keys(self) -> Sequence[SealingKey]:
        """Return the recovery key and all earlier ones, the newest first. Raises SealError, StoreError."""
        current, records = await self.recovery_key(), self._tables.backup_keys
        former = [record for record in await records.all() if record.key[0].startswith(FORMER)]
        return [
            current,
            *(
                SealingKey(
                    secret=self._sealer.unseal(record.value.key, place_of(records.store_key(record.key), "key")),
                    made_at=record.value.made_at,
                )
                for record in sorted(former, key=lambda record: record.value.made_at, reverse=True)
            ),
        ]

    @property
    def _settings(self) -> BackupConfig:
        """A rehearsal has the settings of production, whose command and folder lead to production's backups."""
        return BackupConfig() if self._config.is_rehearsal else self._config.backups

    @property
    def _storage(self) -> BackupStorage:
        return BackupStorage(Path(self._settings.folder or self._paths.backups), self._name)

    @property
    def _every_s(self) -> float:
        return self._config.backups.every_hours * 3600.0

    @property
    def _created_at(self) -> float:
        identity = self._cache.snapshot(self._tables.identity, partial=True).get((CLUSTER,))
        return identity.value.created_at if identity is not None else self._started_at


def _remove_folder(folder: Path) -> None:
    if folder.exists():
        remove_tree(folder)


def _finish_file(writer: EntryWriter, file: BinaryIO) -> None:
    writer.end()
    file.flush()
    os.fsync(file.fileno())


@contextlib.contextmanager
def _host_errors(path: Path) -> Iterator[None]:
    """Turn OSError into HostError."""
    try:
        yield
    except OSError as exc:
        raise HostError(
            "the backup folder cannot be used",
            where=str(exc.filename or path),
            why=exc.strerror or str(exc),
            fix="free space there, or repair that disk; another folder: backup_dir in config.yaml",
        ) from exc
