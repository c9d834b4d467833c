"""Stores the volumes of a replica as they were at one moment, and keeps the target from stopping the service.

There are three ways; the first one that works is used:

1. Volumes that do not change while they are uploaded need no pause.
2. The volumes are copied to the node's disk, the last changes during a pause, and uploaded from there.
3. Without space or time for that, they are uploaded while the replicas run, and the last changes during a pause.
"""

import asyncio
import contextlib
import time
from collections.abc import Sequence
from pathlib import Path

from zlayer.base.aio import cancel_and_wait
from zlayer.base.disk_guard import DiskGuard
from zlayer.errors import BackupTargetError, ConflictError, DataBackupError
from zlayer.node.agent.data.local_copy import CLOCK_NS, Survey
from zlayer.node.agent.data.moment_copy import Pause, Source, copied_at_one_moment, survey_sources, sync_sources
from zlayer.node.agent.data.restic import Restic, Stored
from zlayer.node.agent.data.snapshots_core import LIVE_TAG

PAUSE_S = 20.0  # how long paused replicas wait for the target
PAUSE_CHECK_S = 0.5
QUIET_S = 60.0  # volumes without a change for so long probably stay unchanged during the upload
LIVE_PASSES = 3  # at most; each has only the changes that were made during the previous one
QUICK_PASS_S = 5.0  # after so short a pass, little has changed

Passes = Sequence[Sequence[Stored]]  # for each source, the snapshots that were made; the last one counts


class FolderSave:
    """One backup of some folders."""

    def __init__(
        self,
        restic: Restic,
        sources: Sequence[Source],
        tags: tuple[str, ...],
        staging: Path,
        paused: Pause,
        guard: DiskGuard | None = None,
    ) -> None:
        """`staging`: a folder for the local copies, which is removed afterwards. `paused` pauses the replicas."""
        self._restic = restic
        self._sources = sources
        self._tags = tags
        self._staging = staging
        self._paused = paused
        self._guard = guard or DiskGuard(staging)

    async def run(self, *, is_stopped: bool) -> Passes:
        """Store the folders. Raises DataBackupError, BackupTargetError, and ConflictError if they change although the
        service `is_stopped` and no other one can be paused."""
        surveys = await survey_sources(self._sources)
        quiet_s = time.time() - max(survey.changed_ns for survey in surveys) / 1e9 if surveys else 0.0
        if surveys and (is_stopped or quiet_s > QUIET_S):
            await asyncio.sleep(min(max(CLOCK_NS / 1e9 - quiet_s, 0.0), CLOCK_NS / 1e9))
            if (passes := await self._save_unchanged(surveys)) is not None:
                return passes
            if is_stopped:
                raise ConflictError(
                    "the files changed during the backup", why="the service has started", fix="repeat this"
                )
        async with copied_at_one_moment(self._sources, surveys, self._staging, self._paused, self._guard) as copies:
            if copies:
                return [
                    [await self._restic.save_folder(copy, self._tags, leave_out=(), is_live=False)] for copy in copies
                ]
        live = [await self._save_live(source) for source in self._sources]
        last = await self._save_paused()
        await self._forget([stored for passes in live for stored in passes])
        return [[*passes, stored] for passes, stored in zip(live, last, strict=True)]

    async def _save_unchanged(self, before: Sequence[Survey]) -> Passes | None:
        """Store the folders without a pause. None: they have changed since the surveys."""
        await sync_sources(self._sources)
        async with contextlib.AsyncExitStack() as stack:
            stored, is_complete = [], True
            for source in self._sources:
                process = self._restic.folder_process(source.path, self._tags, leave_out=source.leave_out)
                await stack.enter_async_context(process)
                stored.append(await process.finish_saving(is_incomplete_allowed=True))
                is_complete &= process.is_complete
        if is_complete and await survey_sources(self._sources) == before:
            return [[one] for one in stored]
        await self._forget(stored)
        return None

    async def _save_live(self, source: Source) -> list[Stored]:
        passes: list[Stored] = []
        while len(passes) < LIVE_PASSES:
            started_at, tags = time.monotonic(), (*self._tags, LIVE_TAG)
            passes.append(await self._restic.save_folder(source.path, tags, leave_out=source.leave_out, is_live=True))
            if time.monotonic() - started_at < QUICK_PASS_S:
                break
        return passes

    async def _save_paused(self) -> Sequence[Stored]:
        """Store the volumes at one moment. The time in which restic reads and compresses does not count for PAUSE_S.

        Raises BackupTargetError when the target is too slow.
        """
        results: list[Stored] = []
        deadline = time.monotonic() + PAUSE_S
        # The replicas continue first: a restic that hangs takes seconds to stop
        async with contextlib.AsyncExitStack() as processes, self._paused():
            for source in self._sources:
                process = self._restic.folder_process(source.path, self._tags, leave_out=source.leave_out)
                await processes.enter_async_context(process)
                saving = asyncio.create_task(process.finish_saving(), name="backup of a paused volume")
                processes.push_async_callback(cancel_and_wait, saving)
                worked_s = 0.0
                while not (await asyncio.wait((saving,), timeout=PAUSE_CHECK_S))[0]:
                    worked_s = max(worked_s, process.local_work_s)
                    if time.monotonic() > deadline + worked_s:
                        raise BackupTargetError(
                            "the target is too slow for the end of the backup",
                            why=f"the paused service had waited {PAUSE_S:g} s for the target, and continues now",
                            fix="check the target and the way to it; the next backup tries again",
                        )
                deadline += worked_s
                results.append(saving.result())
        return results

    async def _forget(self, unused: Sequence[Stored]) -> None:
        with contextlib.suppress(DataBackupError):  # while another backup runs; `clean` removes them later
            await self._restic.run("forget", *(stored.snapshot for stored in unused), locked_s=0.0)
