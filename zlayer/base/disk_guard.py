"""Makes zlayer's own work yield the disk to the services: frees the cache, and stops the work at the reserve."""

import asyncio
import contextlib
import math
from collections.abc import AsyncIterator, Awaitable, Callable
from pathlib import Path

import msgspec

from zlayer.base.aio import cancel_and_wait
from zlayer.base.disk_space import BYTES_PER_INODE, DiskSpace, read_disk_space
from zlayer.errors import ConflictError, ZlayerError

FASTEST_BYTES_PER_S = 1 << 30  # the disk is checked again before a writer of this speed can reach the reserve
FASTEST_INODES_PER_S = 20_000
MIN_PAUSE_S, MAX_PAUSE_S = 0.01, 1.0
FREE_AGAIN_S = 5.0  # pause between two attempts to free the cache during the same work
LAST_BYTES, LAST_INODES = 8 << 20, 64  # what even urgent work leaves
_MIB = 1 << 20

MakeRoom = Callable[[int], Awaitable[None]]  # deletes cached data until so many bytes are free above the reserve


class Demand(msgspec.Struct, frozen=True):
    """Work that writes to the disk."""

    work: str  # for messages, such as "the build"
    size_bytes: int = 0  # the estimate; 0: not known
    inodes: int = 0
    is_urgent: bool = False  # an operator needs the result, as of a restore: the work may use the reserve
    error: type[ZlayerError] = ConflictError

    def find_room(self, space: DiskSpace) -> tuple[float, float]:
        """Return the bytes and inodes that the work may still take."""
        kept_bytes, kept_inodes = space.reserve_bytes, space.reserve_inodes
        if self.is_urgent:
            kept_bytes, kept_inodes = min(kept_bytes // 8, LAST_BYTES), min(kept_inodes // 8, LAST_INODES)
        return space.free_bytes - kept_bytes, space.free_inodes - kept_inodes if space.total_inodes else math.inf

    def find_refusal(self, space: DiskSpace, folder: str, *, taken_bytes: int | None = None) -> ZlayerError | None:
        """Return the error if the work does not fit. `taken_bytes`: the work is running, and has written so much."""
        room_bytes, room_inodes = self.find_room(space)
        size_bytes, inodes = (self.size_bytes, self.inodes) if taken_bytes is None else (0, 0)
        if room_bytes < size_bytes:
            least_bytes = max(self.size_bytes, taken_bytes or 0)
            amount = f"{'about' if size_bytes else 'more than'} {math.ceil(least_bytes / _MIB)} MiB"
            need = f"{amount} of the disk" if least_bytes else "free space on the disk"
            free, kept = f"{space.free_bytes >> 20} MiB", f"{int(space.free_bytes - room_bytes) >> 20} MiB"
        elif room_inodes < inodes:
            need = f"{inodes or 'more'} inodes of the disk, one for each file"
            free, kept = str(space.free_inodes), str(int(space.free_inodes - room_inodes))
        else:
            return None
        return self.error(
            f"{self.work} was not done: it needs {need}",
            where=folder,
            why=f"{'' if taken_bytes is None else 'it was stopped when '}{free} "
            f"{'are' if taken_bytes is None else 'were'} free, and {kept} are kept for the services",
            fix="free space on that disk (zlayer volume ls, zlayer images prune), or enlarge it",
        )


class DiskGuard:
    """Guards the disk of one folder. All methods raise the demand's error when the work does not fit, and OSError."""

    def __init__(self, folder: Path, make_room: MakeRoom | None = None) -> None:
        self._folder = folder
        self._make_room = make_room

    def at(self, folder: Path) -> "DiskGuard":
        """Return the guard of another folder. The cache is freed for it only if it is on the same disk."""
        return DiskGuard(folder, self._make_room if _find_device(folder) == _find_device(self._folder) else None)

    def check(self, demand: Demand) -> None:
        """Check that the work fits now. For threads, which cannot be cancelled, and call this between their steps."""
        if refusal := demand.find_refusal(read_disk_space(self._folder), str(self._folder)):
            raise refusal

    async def admit(self, demand: Demand) -> None:
        """Check that the work fits, after freeing the cache if that is needed."""
        await self._free_cache(read_disk_space(self._folder), demand.size_bytes, demand.inodes)
        self.check(demand)

    async def watch(self, demand: Demand) -> ZlayerError:
        """Wait until running work has to stop, and return the error for it. The cache is freed shortly before."""
        loop, most_free_bytes, free_at = asyncio.get_running_loop(), 0, 0.0
        freeing: asyncio.Future[None] = loop.create_future()
        freeing.set_result(None)
        try:
            while True:
                space = read_disk_space(self._folder)
                most_free_bytes = max(most_free_bytes, space.free_bytes)
                taken_bytes = most_free_bytes - space.free_bytes
                if refusal := demand.find_refusal(space, str(self._folder), taken_bytes=taken_bytes):
                    return refusal
                margin = space.reserve_bytes, space.reserve_inodes
                if freeing.done() and loop.time() >= free_at and _count_missing(space, *margin):
                    freeing = asyncio.create_task(self._free_cache(space, *margin), name="room on the disk")
                    free_at = loop.time() + FREE_AGAIN_S
                room_bytes, room_inodes = demand.find_room(space)
                safe_s = min(room_bytes / FASTEST_BYTES_PER_S, room_inodes / FASTEST_INODES_PER_S, MAX_PAUSE_S)
                await asyncio.sleep(max(MIN_PAUSE_S, safe_s))
        finally:
            await cancel_and_wait(freeing)

    @contextlib.asynccontextmanager
    async def guarding(self, demand: Demand) -> AsyncIterator[None]:
        """Admit the work inside the `async with`, and cancel it at the reserve. The work removes its own files."""
        await self.admit(demand)
        async with stopped_by(self.watch(demand)):
            yield

    async def _free_cache(self, space: DiskSpace, size_bytes: int, inodes: int) -> None:
        if self._make_room is not None and (missing_bytes := _count_missing(space, size_bytes, inodes)):
            await self._make_room(space.usable_bytes + missing_bytes)


@contextlib.asynccontextmanager
async def stopped_by(watch: Awaitable[ZlayerError]) -> AsyncIterator[None]:
    """Cancel the block as soon as `watch` returns an error, and raise that. The error also replaces one of the block,
    which may be its consequence. A watch that fails stops nothing."""
    watching, is_running = asyncio.ensure_future(watch), True

    def find_reason() -> ZlayerError | None:
        has_result = watching.done() and not watching.cancelled() and watching.exception() is None
        return watching.result() if has_result else None

    try:
        async with asyncio.timeout(None) as stop:
            watching.add_done_callback(lambda _: stop.reschedule(0) if is_running and find_reason() else None)
            try:
                yield
            finally:
                is_running = False
    except (TimeoutError, ZlayerError, OSError) as exc:
        if reason := find_reason():
            raise reason from exc
        raise
    finally:
        await cancel_and_wait(watching)


def _count_missing(space: DiskSpace, size_bytes: int, inodes: int) -> int:
    """Return how many bytes of the cache must be deleted for so much room above the reserve."""
    missing_inodes = inodes + space.reserve_inodes - space.free_inodes if space.total_inodes else 0
    return max(0, size_bytes - space.usable_bytes, missing_inodes * BYTES_PER_INODE)


def _find_device(folder: Path) -> int:
    return next(place for place in (folder, *folder.parents) if place.exists()).stat().st_dev
