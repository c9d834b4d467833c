"""Restores files into the host folders of this node."""

import asyncio
import contextlib
import os
import secrets
from collections.abc import AsyncIterator, Sequence
from functools import partial
from pathlib import Path

from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.files import make_folder, remove_tree
from zlayer.base.folder_passes import LEFT_OUT
from zlayer.base.paths import Paths
from zlayer.base.volume_paths import mount_without_links
from zlayer.errors import ForbiddenError, NotFoundError
from zlayer.model.storage.data import DataPart, Repository
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent.container.host_access import has_network_mount
from zlayer.node.agent.data.data_folders import DataFolders
from zlayer.node.agent.data.folder_files import (
    drop_staged,
    make_staged,
    name_staged,
    open_staging,
    path_of,
    place_staged,
)
from zlayer.node.agent.data.local_copy import LocalCopy, survey_volume
from zlayer.node.agent.data.restic import Restic
from zlayer.node.agent.data.volume_files import copy_settings
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.node_volumes import disk_errors
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.agent.volumes.volume_passes import sync_content

_WORK = "the restore"
_RESTORED = "restored"  # the subfolder of the staging folder that restic creates


class FolderFills:
    """Stages files in host folders, and moves them to their places. Methods raise ForbiddenError and HostError."""

    def __init__(self, paths: Paths, folders: DataFolders, guard: DiskGuard) -> None:
        self._paths = paths
        self._folders = folders
        self._guard = guard

    async def find_fillable(self, keys: Sequence[VolumeKey], *, overwrites: bool) -> Sequence[VolumeKey]:
        """Return the folders that containers may write to; unless `overwrites`, only those without files."""
        found = []
        for key in keys:
            with contextlib.suppress(ForbiddenError), disk_errors(key):
                folder = await run_in_volume_thread(self._folders.find, key)
                if overwrites or not await run_in_volume_thread(has_files, folder):
                    found.append(key)
        return found

    async def stage_part(self, key: VolumeKey, repository: Repository, part: DataPart) -> None:
        """Stage the files of a backup. Also raises DataBackupError, and ConflictError without space."""
        restic = Restic(repository, self._paths.backup_cache)
        await restic.prepare()
        async with self._staging(key, part.read_bytes) as staging:
            # restic writes by path, and another container may replace a restored folder by a link meanwhile
            mount = await run_in_volume_thread(mount_without_links, staging)
            if mount is None:
                await self._stage_from_own_disk(staging, restic, part)
                return
            try:
                await restic.restore(part.snapshot, path_of(mount) / _RESTORED)
            finally:
                os.close(mount)
            await run_in_volume_thread(name_staged, staging, (_RESTORED, part.file))

    async def _stage_from_own_disk(self, staging: int, restic: Restic, part: DataPart) -> None:
        local = self._paths.backup_staging / f"restore-{secrets.token_hex(4)}"
        await run_in_volume_thread(make_folder, local)
        try:
            async with self._guard.at(local).guarding(Demand(_WORK, part.read_bytes, is_urgent=True)):
                await restic.restore(part.snapshot, local)
            await run_in_volume_thread(copy_to_staging, local / part.file, staging)
        finally:
            await asyncio.shield(run_in_volume_thread(remove_tree, local))

    async def stage_volume(self, key: VolumeKey, source: VolumeKey) -> None:
        """Stage the files of a volume into which a dump was loaded, with PostgreSQL's present configuration. Also
        raises NotFoundError, and ConflictError without space."""
        with disk_errors(source):
            loaded = await run_in_volume_thread(self._folders.mount, source)
            if loaded is None:
                raise NotFoundError("the restored data is missing", where="/".join(source))
            survey = await run_in_volume_thread(survey_volume, loaded, ())
        async with self._staging(key, survey.used_bytes) as staging:
            await run_in_volume_thread(copy_settings, await run_in_volume_thread(self._folders.find, key), loaded)
            await run_in_volume_thread(copy_to_staging, loaded, staging)

    @contextlib.asynccontextmanager
    async def _staging(self, key: VolumeKey, size_bytes: int) -> AsyncIterator[int]:
        """Yield the descriptor of an empty staging folder, which is removed after an error."""
        with disk_errors(key):
            folder = await run_in_volume_thread(self._folders.find, key)
            await run_in_volume_thread(partial(make_folder, folder, mode=0o755))
            staging = await run_in_volume_thread(open_staging, folder)
            try:
                async with self._guard.at(folder).guarding(Demand(_WORK, size_bytes, is_urgent=True)):
                    yield staging
                await run_in_volume_thread(sync_content, folder)
            except BaseException:
                await asyncio.shield(run_in_volume_thread(drop_staged, folder))
                raise
            finally:
                os.close(staging)

    async def finish(self, key: VolumeKey, former: str, *, is_exact: bool = False) -> bool:
        """Move the staged files to their places; with an empty `former`, remove them. Return whether the subfolder
        `former` has got replaced files."""
        with disk_errors(key):
            folder = await run_in_volume_thread(self._folders.find, key)
            if not former:
                await run_in_volume_thread(drop_staged, folder)
                return False
            # Newer files on a file server may be production's
            is_exact = is_exact and not await run_in_volume_thread(has_network_mount, folder)
            placing = partial(place_staged, folder, former, is_exact=is_exact)
            has_former = await asyncio.shield(run_in_volume_thread(placing))
            await run_in_volume_thread(sync_content, folder)
        return has_former


def copy_to_staging(source: Path, staging: int) -> None:
    """Stage the files of a volume. Blocks, and raises ConflictError without space, OSError."""
    staged = make_staged(staging)
    try:
        LocalCopy(source, path_of(staged), LEFT_OUT).update(since_ns=0)
    finally:
        os.close(staged)
