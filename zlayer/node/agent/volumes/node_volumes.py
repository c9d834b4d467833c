"""Operators' actions on the named volumes of this node: measure, back up, restore and remove.

The caller ensures that no replica uses the volume meanwhile, or names the replicas to pause.
"""

import asyncio
import contextlib
import secrets
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager
from functools import partial
from pathlib import Path

from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.paths import Paths
from zlayer.errors import HostError, InvalidError, NotFoundError
from zlayer.model.deployment import Volume
from zlayer.model.ids import AllocationId
from zlayer.model.storage.host_folders import folder_path, is_host_folder
from zlayer.model.storage.volumes import IMAGE_VOLUMES, VolumeKey, VolumeUse, is_image_volume, volume_name
from zlayer.node.agent.data.moment_copy import Source, copied_at_one_moment, survey_sources
from zlayer.node.agent.volumes.initial_content import TEMPORARY
from zlayer.node.agent.volumes.sent_files import find_conflicts, find_sent, read_tracked
from zlayer.node.agent.volumes.volume_archive import pack, unpack
from zlayer.node.agent.volumes.volume_content import (
    VolumeReplacement,
    list_top_files,
    measure_volumes,
    open_volume,
    remove_volume,
)
from zlayer.node.agent.volumes.volume_mounts import find_empty_start, remember_volume, run_in_volume_thread
from zlayer.node.agent.volumes.waiting_commits import end_waiting
from zlayer.node.images import StoredImage

FindFolder = Callable[[VolumeKey], Awaitable[Path]]
PauseReplicas = Callable[[Sequence[AllocationId]], AbstractAsyncContextManager[None]]


class NodeVolumes:
    """The volumes of one node. `held` pauses replicas; `find_image_volume`: see `find_folder`."""

    def __init__(
        self,
        paths: Paths,
        held: PauseReplicas,
        find_image_volume: FindFolder | None = None,
        guard: DiskGuard | None = None,
    ) -> None:
        self._guard = guard or DiskGuard(paths.data)
        self._paths = paths
        self._find_image_volume = find_image_volume
        self.held = held

    async def measure(self, volumes: Sequence[VolumeKey]) -> tuple[VolumeUse, ...]:
        """Return the disk usage of each volume."""
        keys = [key for key in volumes if not is_host_folder(key)]
        folders = [await find_folder(self._paths, key, self._find_image_volume) for key in keys]
        uses = dict(zip(keys, await run_in_volume_thread(measure_volumes, folders), strict=True))
        return tuple(uses[key] if key in uses else VolumeUse(folder=folder_path(key)) for key in volumes)

    async def list_files(self, volume: VolumeKey) -> tuple[str, ...]:
        """See `ListVolumeFiles`. Raises OSError."""
        folder = await find_folder(self._paths, volume, self._find_image_volume)
        return await run_in_volume_thread(list_top_files, folder)

    async def find_empty_start(self, volume: VolumeKey, known: str) -> str:
        """See `FindEmptyStart`. Raises OSError."""
        return await run_in_volume_thread(find_empty_start, volume_folder(self._paths, volume), self._paths, known)

    async def read(self, volume: VolumeKey, still: Sequence[AllocationId]) -> AsyncGenerator[bytes, None]:
        """Yield the volume's content at one moment, as a compressed archive. The replicas `still` are paused for the
        end of a local copy; without space or time for that copy, until the caller has read everything.

        Raises NotFoundError, HostError, TimedOutError.
        """
        folder = volume_folder(self._paths, volume)
        if not await run_in_volume_thread(open_volume, folder):
            raise NotFoundError(f"volume {volume_name(volume)} has no data yet", where=str(folder))
        async with contextlib.AsyncExitStack() as stack:
            if still:
                folder = await stack.enter_async_context(self._unchanging(folder, still))
            pieces = await stack.enter_async_context(contextlib.aclosing(pack(folder, leave_out=(TEMPORARY,))))
            async for piece in pieces:
                yield piece

    @contextlib.asynccontextmanager
    async def _unchanging(self, folder: Path, users: Sequence[AllocationId]) -> AsyncIterator[Path]:
        """Yield a copy of the folder, or else the folder itself while its users are paused."""
        sources = [Source(await run_in_volume_thread(folder.resolve), (TEMPORARY,))]
        surveys = await survey_sources(sources)
        staging = self._paths.backup_staging / f"archive-{secrets.token_hex(4)}"
        async with copied_at_one_moment(sources, surveys, staging, partial(self.held, users), self._guard) as copies:
            if copies:
                yield copies[0]
                return
        async with self.held(users):
            yield folder

    async def write(
        self, volume: VolumeKey, pieces: AsyncIterator[bytes], *, is_replaced: bool, size_bytes: int | None
    ) -> None:
        """Replace the volume's content by that of an archive. After an error the volume keeps its old content.

        Raises ConflictError when the volume has data and `is_replaced` is False or when the archive does not fit,
        InvalidError when the input is not an archive, HostError.
        """
        with disk_errors(volume):
            replacement = await run_in_volume_thread(
                partial(VolumeReplacement, volume_folder(self._paths, volume), size_bytes, is_replaced=is_replaced)
            )
            try:
                async with self._guard.at(self._paths.volumes).guarding(Demand("the restore", is_urgent=True)):
                    await unpack(replacement.folder, pieces)
                await run_in_volume_thread(end_waiting, replacement.folder)
            except BaseException:
                await asyncio.shield(run_in_volume_thread(replacement.drop))
                raise
            await asyncio.shield(run_in_volume_thread(replacement.keep))
            await run_in_volume_thread(remember_volume, volume_folder(self._paths, volume), self._paths)

    async def end_waiting(self, volume: VolumeKey, period: str) -> None:
        """See `EndWaiting`. Raises OSError, HostError."""
        await run_in_volume_thread(end_waiting, volume_folder(self._paths, volume), period)

    async def find_conflicts(self, volume: VolumeKey, mount: Volume, image: StoredImage) -> list[str]:
        """Return the files that have changed both in the volume and in the image of a `source`. Raises HostError."""
        with disk_errors(volume):
            folder, sent = volume_folder(self._paths, volume), find_sent(image)
            if sent is None or not await run_in_volume_thread(open_volume, folder):
                return []
            return await run_in_volume_thread(lambda: find_conflicts(folder, mount, sent, read_tracked(image)))

    async def remove(self, volume: VolumeKey) -> None:
        """Delete the volume and its data. Raises ConflictError, HostError."""
        with disk_errors(volume):
            await run_in_volume_thread(remove_volume, volume_folder(self._paths, volume), self._paths)


def volume_folder(paths: Paths, volume: VolumeKey) -> Path:
    """Return the volume's folder. Raises InvalidError for a name that leads elsewhere."""
    if len(volume) not in (2, 3) or any(part.startswith(".") or "/" in part or not part for part in volume):
        raise InvalidError(
            f"{volume_name(volume)!r} is not the name of a volume", fix="DEPLOYMENT/NAME or DEPLOYMENT/NAME/REPLICA"
        )
    if is_host_folder(volume):
        raise InvalidError(f"{folder_path(volume)} is a host folder", fix="copy or remove its files on the node")
    if is_image_volume(volume):
        return paths.image_volumes / volume[0] / volume[1].removeprefix(IMAGE_VOLUMES) / f"{volume[-1]}.volumes"
    return paths.volumes.joinpath(*volume)


async def find_folder(paths: Paths, volume: VolumeKey, find_image_volume: FindFolder | None) -> Path:
    """Return the folder that has the volume's data now: a running replica has its image's volumes elsewhere than
    `volume_folder`. Raises InvalidError, HostError."""
    folder = volume_folder(paths, volume)
    return await find_image_volume(volume) if find_image_volume is not None and is_image_volume(volume) else folder


@contextlib.contextmanager
def disk_errors(volume: VolumeKey) -> Iterator[None]:
    """Turn an OSError into a HostError that names the volume."""
    try:
        yield
    except OSError as exc:
        why = exc.strerror or str(exc)
        raise HostError(
            f"volume {volume_name(volume)}: the disk reports an error", where=str(exc.filename or ""), why=why
        ) from exc
