"""The continuous backup of one container: checks the server regularly, and runs the uploads to each target.

The checks guard the disk, so they never wait for a target.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence

from zlayer.base.aio import Wakeup
from zlayer.errors import ZlayerError
from zlayer.model.storage.continuous import LAST_UPLOAD_S, ChangeReport, ChangeTarget
from zlayer.node.agent.continuous.database import Database
from zlayer.node.agent.continuous.target_uploads import TargetUploads
from zlayer.node.agent.continuous.uploads_core import check_interval_s, is_check_due
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices

AFTER_FAILURE_S = 5.0  # in place of LAST_UPLOAD_S
DATABASE_PAUSE_S = 3.0  # between two lists of tables, for each database: each costs a session


class DatabaseUploads:
    """The uploads of one container to all its targets."""

    def __init__(self, record: ReplicaRecord, services: NodeServices) -> None:
        self._database = Database(record, services, self._note_check)
        self._clock = services.clock
        self._wanted: Sequence[ChangeTarget] | None = None
        self._uploads: dict[str, TargetUploads] = {}
        self._changed, self._checked = Wakeup(), Wakeup()

    def set_targets(self, targets: Sequence[ChangeTarget]) -> None:
        """Upload to these targets from now on, and drop the slots of all others."""
        if targets != self._wanted:
            self._wanted, self._database.targets = targets, [target.name for target in targets]
            kept = {uploads.target.name: uploads for uploads in self._uploads.values() if uploads.target in targets}
            self._uploads = {one.name: kept.get(one.name) or TargetUploads(one, self._database) for one in targets}
            self._changed.notify()

    def reports(self) -> tuple[ChangeReport, ...]:
        """Return the state of each target."""
        return tuple(uploads.report() for uploads in self._uploads.values())

    async def run(self) -> None:
        """Check and upload until cancelled."""
        tasks: dict[TargetUploads, asyncio.Task[None]] = {}
        is_changed = True
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow_tables(), name="names of tables")
            while True:
                for uploads in tasks.keys() - self._uploads.values():
                    tasks.pop(uploads).cancel()
                for uploads in set(self._uploads.values()) - tasks.keys():
                    tasks[uploads] = group.create_task(uploads.run(), name=f"changes to {uploads.target.name}")
                next_at = self._clock.now() + check_interval_s(self._database.policy)
                if is_changed or await self._is_check_due():
                    with contextlib.suppress(ZlayerError):  # the reports have the error
                        await self._database.check()
                is_changed = await self._changed.wait(max(1.0, next_at - self._clock.now()))

    async def _follow_tables(self) -> None:
        """List the tables after changes, so that one which is dropped before the next base has a name."""
        database, listed_end = self._database, 0
        while True:
            await self._checked.wait()
            if database.server is None or database.server.end == listed_end:
                continue
            listed_end, count = database.server.end, 0
            with contextlib.suppress(ZlayerError):  # the checks report a server that does not answer
                count = len({table.database for table in await database.note_tables()})
            policy = database.policy
            await self._clock.sleep(max(policy.every_s - check_interval_s(policy) / 2, count * DATABASE_PAUSE_S))

    async def _is_check_due(self) -> bool:
        database = self._database
        if any(uploads.needs_check for uploads in self._uploads.values()):
            return True
        return is_check_due(database.server, await database.read_free_bytes(), self._clock.now() - database.checked_at)

    async def catch_up(self) -> None:
        """Upload all changes up to now, for at most LAST_UPLOAD_S. `reports` shows whether that has worked."""
        with contextlib.suppress(ZlayerError, TimeoutError):
            async with asyncio.timeout(LAST_UPLOAD_S):
                await self._database.check()
                await asyncio.gather(*map(_catch_up, self._uploads.values()))

    @contextlib.asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Remove no snapshot inside the `async with`."""
        async with contextlib.AsyncExitStack() as stack:
            for uploads in list(self._uploads.values()):
                await stack.enter_async_context(uploads.held())
            yield

    def _note_check(self) -> None:
        self._checked.notify()
        for uploads in self._uploads.values():
            uploads.note_check()


async def _catch_up(uploads: TargetUploads) -> None:
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(AFTER_FAILURE_S if uploads.has_failed else None):
            await uploads.catch_up()
