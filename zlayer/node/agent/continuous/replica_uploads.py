"""Starts and ends the continuous backup of a replica. A PostgreSQL without one loses the slots that its data has.

The targets' logins are kept in the run folder, like secrets, so that uploads continue after a restart of the control
process while no server answers.
"""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Sequence
from typing import TYPE_CHECKING

import msgspec

from zlayer.base.aio import supervise
from zlayer.base.files import make_folder, remove_quietly, write_atomically
from zlayer.errors import ZlayerError
from zlayer.model.storage.continuous import ChangeReport, ChangeTarget, continuous_policy
from zlayer.model.storage.replication_slots import BACKUP_SLOT, RELEASE_LIMIT, drop_backup_slots, psql_command
from zlayer.model.storage.written_data import runs_postgres
from zlayer.node.agent.data.dumps_core import TOOL_MISSING
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices

if TYPE_CHECKING:
    from zlayer.node.agent.continuous.database_uploads import DatabaseUploads

log = logging.getLogger(__name__)

DROP_S = 30.0
DROP_RETRY_S, MAX_DROP_RETRY_S = 5.0, 3600.0
_IF_SLOTS = f'[ -z "$PGDATA" ] || ls "$PGDATA"/pg_replslot/{BACKUP_SLOT}* >/dev/null 2>&1 || exit 0\n'


class ReplicaUploads:
    """The continuous backup of one allocation, over all its attempts."""

    def __init__(self, record: ReplicaRecord, services: NodeServices) -> None:
        self._record = record
        self._services = services
        self._file = services.paths.change_targets / f"{record.id}.json"
        self._targets: Sequence[ChangeTarget] | None = None
        self._job: tuple[str, bool] | None = None  # the container, and whether it uploads
        self._uploads: DatabaseUploads | None = None
        self._tasks: list[asyncio.Task[None]] = []  # all but the last are cancelled

    @property
    def is_running(self) -> bool:
        """Whether the container's changes are being uploaded."""
        return self._uploads is not None

    def follow(self) -> None:
        """Start or end the uploads of the running container. The service starts them, and only the leader ends them: a
        replica that awaits its successor runs with the service of its own revision, which may lack `continuous`."""
        state = self._record.state
        service, has_started = state.assignment.service, state.health in ("healthy", "unhealthy")
        if not (has_started or self._job):
            return
        if self._job is None and self._targets is None and runs_postgres(service):
            with contextlib.suppress(OSError, ValueError):  # without the file, the leader sends the targets again
                self._targets = msgspec.json.decode(self._file.read_bytes(), type=tuple[ChangeTarget, ...])
        job = (self._record.container_id, continuous_policy(service) is not None or bool(self._targets))
        if job == self._job:
            return
        had_uploads = self._uploads is not None
        self._cancel()
        self._job = job
        if job[1]:
            self._start_uploads()
        elif runs_postgres(service) and not service.follows:
            self._forget_targets()
            self._tasks.append(asyncio.create_task(self._drop_slots(had_uploads), name=f"slots of {job[0]}"))

    def _start_uploads(self) -> None:
        # Most nodes never need these modules
        from zlayer.node.agent.continuous.database_uploads import DatabaseUploads

        services = self._services
        self._uploads = DatabaseUploads(self._record, services)
        if self._targets is not None:
            self._uploads.set_targets(self._targets)
        name = f"changes of {self._record.state.assignment.allocation.name}"
        uploading = supervise(name, self._uploads.run, services.clock, services.config.loop)
        self._tasks.append(asyncio.create_task(uploading, name=name))

    def set_targets(self, targets: Sequence[ChangeTarget]) -> tuple[ChangeReport, ...]:
        """Set where the changes go, and return the state of each target; nothing while the server starts."""
        state = self._record.state
        is_wanted = self.is_running or (state.phase == "running" and continuous_policy(state.assignment.service))
        if targets != self._targets and is_wanted:
            self._targets = targets
            make_folder(self._file.parent)
            write_atomically(self._file, msgspec.json.encode(targets), is_durable=False)
        if self.is_running:
            self.follow()
        if self._uploads is None:
            return ()
        self._uploads.set_targets(targets)
        return self._uploads.reports()

    async def catch_up(self) -> None:
        """Upload the last changes, before the container stops or sleeps. Takes at most LAST_UPLOAD_S."""
        if self._uploads is not None:
            await self._uploads.catch_up()

    @contextlib.asynccontextmanager
    async def held(self) -> AsyncIterator[tuple[ChangeReport, ...]]:
        """Upload the last changes, yield the state of each target, and remove no snapshot inside the `async with`."""
        if (uploads := self._uploads) is None:
            yield ()
            return
        async with uploads.held():
            await uploads.catch_up()
            yield uploads.reports()

    def end(self) -> None:
        """End the uploads, because the container stops. A restic whose target hangs exits later."""
        if self._job is not None or self._targets is not None:
            self._cancel()
            self._forget_targets()

    async def close(self) -> None:
        """End the uploads, and wait for their processes. The container may keep running."""
        self._cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    def _cancel(self) -> None:
        self._job, self._uploads, self._tasks = None, None, [task for task in self._tasks if not task.done()]
        for task in self._tasks:
            if not task.cancelling():  # a second cancellation would interrupt its cleanup
                task.cancel()

    def _forget_targets(self) -> None:
        self._targets = None
        remove_quietly(self._file)

    async def _drop_slots(self, had_uploads: bool) -> None:
        """Drop the slots of backups. Restored files, former data and copies of a volume may have them, too."""
        container, pause_s = self._record.container_id, DROP_RETRY_S
        await asyncio.gather(*map(asyncio.shield, self._tasks[:-1]), return_exceptions=True)
        argv = psql_command(drop_backup_slots(()) + RELEASE_LIMIT, before="" if had_uploads else _IF_SLOTS)
        while True:
            if not self._record.pause_reason:
                with contextlib.suppress(ZlayerError, OSError):
                    result = await self._services.runtime.exec(container, argv, timeout_s=DROP_S)
                    if result.code in (0, TOOL_MISSING):
                        return
                    log.info("slots not dropped", extra={"container": container, "why": result.stderr[-300:]})
                pause_s = min(2 * pause_s, MAX_DROP_RETRY_S)
            await self._services.clock.sleep(pause_s)
