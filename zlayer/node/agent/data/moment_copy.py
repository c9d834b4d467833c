"""Copies volumes to the node's disk as they are at one moment. The replicas are paused only for the last changes."""

import asyncio
import contextlib
import logging
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.files import make_folder, remove_tree
from zlayer.errors import ConflictError
from zlayer.node.agent.data.local_copy import COPY, LocalCopy, Survey, survey_volume
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.agent.volumes.volume_passes import sync_content

log = logging.getLogger(__name__)

PAUSE_S = 20.0  # how long replicas are paused at most
# restic reads a local copy whole, and of a volume only the changed files
COPY_BYTES = 10 << 30
COPY_ENTRIES = 200_000
_WALK_ERRORS = (OSError, RecursionError)

Pause = Callable[[], AbstractAsyncContextManager[None]]


class Source(msgspec.Struct, frozen=True):
    """A folder to store."""

    path: Path
    leave_out: tuple[str, ...]  # patterns of paths in the folder


async def survey_sources(sources: Sequence[Source]) -> Sequence[Survey]:
    """Return a survey of each folder; none if one cannot be made."""
    with contextlib.suppress(*_WALK_ERRORS):
        return [await run_in_volume_thread(survey_volume, one.path, one.leave_out) for one in sources]
    return ()


async def sync_sources(sources: Sequence[Source]) -> None:
    """Write the folders to the disk: only then does the next write to a memory-mapped file change its time."""
    for source in sources:
        await run_in_volume_thread(sync_content, source.path)


@contextlib.asynccontextmanager
async def copied_at_one_moment(
    sources: Sequence[Source], surveys: Sequence[Survey], staging: Path, paused: Pause, guard: DiskGuard
) -> AsyncIterator[Sequence[Path]]:
    """Yield a copy of each source; none if there is no space or time for them. `staging`: a folder for the copies,
    which is removed afterwards. `paused` pauses the replicas."""
    used_bytes = sum(one.used_bytes for one in surveys)
    entries = sum(one.entries for one in surveys)
    copies: Sequence[Path] = ()
    try:
        if surveys and used_bytes <= COPY_BYTES and entries <= COPY_ENTRIES:
            try:
                guard = guard.at(staging)
                guard.check(Demand(COPY, used_bytes, entries))  # no image is deleted for it: the caller has another way
                copies = await _copy(sources, staging, paused, guard)
            except (*_WALK_ERRORS, ConflictError) as exc:
                log.warning("no local copy for the backup", extra={"folder": str(staging), "why": repr(exc)})
                await run_in_volume_thread(_remove_copies, staging)
        yield copies
    finally:
        await asyncio.shield(run_in_volume_thread(_remove_copies, staging))


async def _copy(sources: Sequence[Source], staging: Path, paused: Pause, guard: DiskGuard) -> Sequence[Path]:
    copies = [
        LocalCopy(one.path, make_folder(staging / str(number) / one.path.name), one.leave_out, guard)
        for number, one in enumerate(sources)
    ]
    since_ns = time.time_ns()
    await sync_sources(sources)
    for copy in copies:
        await run_in_volume_thread(partial(copy.update, since_ns=since_ns))
    async with paused():
        deadline = time.monotonic() + PAUSE_S
        for copy in copies:
            await run_in_volume_thread(partial(copy.update, since_ns=0, deadline=deadline))
    return [copy.folder for copy in copies]


def _remove_copies(staging: Path) -> None:
    with contextlib.suppress(OSError):  # there are none, or the next process removes them
        remove_tree(staging)
