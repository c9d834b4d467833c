"""Stores the volumes of a replica as they were at one moment, and keeps the target from stopping the service.

There are three ways; the first one that works is used:

1. Volumes that do not change while they are uploaded need no pause.
2. The volumes are copied to the node's disk, the last changes during a pause, and uploaded from there.
3. Without space or time for that, they are uploaded while the replicas run, and the last changes during a pause.
"""

import asyncio
import contextlib
import logging
import time
from collections.abc import Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.files import make_folder, remove_tree
from zlayer.errors import BackupTargetError, ConflictError, DataBackupError
from zlayer.node.agent.data.local_copy import CLOCK_NS, COPY, LocalCopy, Survey, survey_volume
from zlayer.node.agent.data.restic import Restic, Stored
from zlayer.node.agent.data.snapshots_core import LIVE_TAG
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.agent.volumes.volume_passes import sync_content

log = logging.getLogger(__name__)

PAUSE_S = 20.0  # how long replicas are paused for a local copy, or wait for the target
PAUSE_CHECK_S = 0.5
QUIET_S = 60.0  # volumes without a change for so long probably stay unchanged during the upload
LIVE_PASSES = 3  # at most; each has only the changes that were made during the previous one
QUICK_PASS_S = 5.0  # after so short a pass, little has changed
# restic reads a local copy whole, and of a volume only the changed files
COPY_BYTES = 10 << 30
COPY_ENTRIES = 200_000
_WALK_ERRORS = (OSError, RecursionError)


class Source(msgspec.Struct, frozen=True):
    """A folder to store."""

    path: Path
    leave_out: tuple[str, ...]  # patterns of paths in the folder


Passes = Sequence[Sequence[Stored]]  # for each source, the snapshots that were made; the last one counts


class FolderSave:
    """One backup of some folders."""

    def __init__(
        self,
        restic: Restic,
        sources: Sequence[Source],
        tags: tuple[str, ...],
        staging: Path,
        paused: Callable[[], AbstractAsyncContextManager[None]],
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
        surveys = await self._survey()
        quiet_s = time.time() - max(survey.changed_ns for survey in surveys) / 1e9 if surveys else 0.0
        if surveys and (is_stopped or quiet_s > QUIET_S):
            await asyncio.sleep(min(max(CLOCK_NS / 1e9 - quiet_s, 0.0), CLOCK_NS / 1e9))
            if (passes := await self._save_unchanged(surveys)) is not None:
                return passes
            if is_stopped:
                raise ConflictError(
                    "the files changed during the backup", why="the service has started", fix="repeat this"
                )
        try:
            if surveys and (copies := await self._copy(surveys)) is not None:
                return [
                    [await self._restic.save_folder(copy, self._tags, leave_out=(), is_live=False)] for copy in copies
                ]
        finally:
            await asyncio.shield(run_in_volume_thread(self._remove_copies))
        live = [await self._save_live(source) for source in self._sources]
        last = await self._save_paused()
        await self._forget([stored for passes in live for stored in passes])
        return [[*passes, stored] for passes, stored in zip(live, last, strict=True)]

    async def _survey(self) -> Sequence[Survey]:
        """Return a survey of each folder; none if one cannot be made."""
        with contextlib.suppress(*_WALK_ERRORS):
            return [await run_in_volume_thread(survey_volume, one.path, one.leave_out) for one in self._sources]
        return ()

    async def _sync(self) -> None:
        """Write the folders to the disk: only then does the next write to a memory-mapped file change its time."""
        for source in self._sources:
            await run_in_volume_thread(sync_content, source.path)

    async def _save_unchanged(self, before: Sequence[Survey]) -> Passes | None:
        """Store the folders without a pause. None: they have changed since the surveys."""
        await self._sync()
        async with contextlib.AsyncExitStack() as stack:
            stored, is_complete = [], True
            for source in self._sources:
                process = self._restic.folder_process(source.path, self._tags, leave_out=source.leave_out)
                await stack.enter_async_context(process)
                stored.append(await process.finish_saving(is_incomplete_allowed=True))
                is_complete &= process.is_complete
        if is_complete and await self._survey() == before:
            return [[one] for one in stored]
        await self._forget(stored)
        return None

    async def _copy(self, surveys: Sequence[Survey]) -> Sequence[Path] | None:
        """Copy the folders to the node's disk, and return the copies. None: there is no space or time for them."""
        used_bytes, entries = sum(one.used_bytes for one in surveys), sum(one.entries for one in surveys)
        if used_bytes > COPY_BYTES or entries > COPY_ENTRIES:
            return None
        try:
            guard = self._guard.at(self._staging)
            guard.check(Demand(COPY, used_bytes, entries))  # no image is deleted for it: the backup has another way
            copies = [
                LocalCopy(one.path, make_folder(self._staging / str(number) / one.path.name), one.leave_out, guard)
                for number, one in enumerate(self._sources)
            ]
            since_ns = time.time_ns()
            await self._sync()
            for copy in copies:
                await run_in_volume_thread(partial(copy.update, since_ns=since_ns))
            async with self._paused():
                deadline = time.monotonic() + PAUSE_S
                for copy in copies:
                    await run_in_volume_thread(partial(copy.update, since_ns=0, deadline=deadline))
        except (*_WALK_ERRORS, ConflictError) as exc:
            log.warning("no local copy for the backup", extra={"folder": str(self._staging), "why": repr(exc)})
            return None
        return [copy.folder for copy in copies]

    def _remove_copies(self) -> None:
        with contextlib.suppress(OSError):  # there are none, or the next process removes them
            remove_tree(self._staging)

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
