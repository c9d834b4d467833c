"""Makes the backups for which a deploy or restart waits. Nothing is resumed: without its request, no update follows."""

import time
from collections.abc import Collection

import msgspec

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.updates.backups_core import asks_for_backups, plan_backups
from zlayer.errors import NotFoundError, UpdateBackupError, ZlayerError
from zlayer.model.deployment import Deployment
from zlayer.model.storage.updates import KEEP_S, BackupProgress

_ADD_TARGET = "zlayer backup target add NAME ADDRESS"
_WITHOUT = "to update without a backup, repeat the command with --no-backup; in the API: ?no_backup=true"


class MadeBackups(msgspec.Struct, frozen=True, kw_only=True):
    """The backups before one update."""

    ids: dict[str, str] = {}  # by service
    warnings: tuple[str, ...] = ()


class UpdateBackups:
    """The backups before updates that this server has accepted."""

    def __init__(self, backups: DataBackups) -> None:
        self._backups = backups
        self._running: dict[str, tuple[BackupProgress, float]] = {}  # by deployment, with the monotonic start

    def warnings(self, asked: Deployment) -> tuple[str, ...]:
        """Return a warning if the next update would be refused for lack of a target."""
        if self._backups.targets.list() or not asks_for_backups(asked):
            return ()
        return (f"`update: {{backup: true}}` needs a backup target, or new images are refused. Try: {_ADD_TARGET}",)

    def list_planned(self, before: Deployment | None, after: Deployment) -> tuple[str, ...]:
        """Return the services that `make` would back up. One that has never run has no data."""
        names = plan_backups(before, after).services
        return tuple(name for name in names if not self._backups.places.is_unused(after.name, name))

    def find_progress(self, deployment: str) -> BackupProgress | None:
        """Return the backup that runs; None: no request to this server waits for one."""
        if (running := self._running.get(deployment.lower())) is None:
            return None
        progress, started_at = running
        return msgspec.structs.replace(progress, running_s=time.monotonic() - started_at)

    async def make(self, before: Deployment | None, after: Deployment, has_run: Collection[str]) -> MadeBackups:
        """Back up what the update from `before` to `after` may change. `has_run`: the services that are known to have
        started, and so must have their volumes. Raises UpdateBackupError."""
        names = self.list_planned(before, after)
        if names and not self._backups.targets.list():
            raise UpdateBackupError(
                f"{after.name} is unchanged: {', '.join(names)} cannot be backed up before the update",
                why="there is no backup target",
                fix=f"{_ADD_TARGET}; or, {_WITHOUT}",
            )
        ids = {}
        try:
            for number, name in enumerate(names, 1):
                self._note_start(after.name, BackupProgress(service=name, number=number, count=len(names)))
                if backup := await self._back_up(after.name, name, has_run=name in has_run):
                    ids[name] = backup
        finally:
            self._running.pop(after.key, None)
        return MadeBackups(ids=ids, warnings=plan_backups(before, after).warnings)

    def _note_start(self, deployment: str, progress: BackupProgress) -> None:
        for last in self._backups.holdings(deployment, progress.service).backups[:1]:
            progress = msgspec.structs.replace(progress, last_took_s=last.took_s, last_read_bytes=last.read_bytes)
        self._running[deployment.lower()] = progress, time.monotonic()

    async def _back_up(self, deployment: str, service: str, *, has_run: bool) -> str:
        """Return the backup's ID; empty: the service has no data yet."""
        try:
            backup = await self._backups.create(deployment, service, keep_s=KEEP_S)
        except ZlayerError as exc:
            if isinstance(exc, NotFoundError) and not has_run:
                return ""
            raise UpdateBackupError(
                f"{deployment} is unchanged: the backup of {service} before the update has failed",
                why=exc.summary,
                fix=f"{exc.fix}; or, {_WITHOUT}" if exc.fix else _WITHOUT,
            ) from exc
        return backup.id
