"""Copies of volumes on this node, for `zlayer volume move`.

The copy grows in `.NAME.moving` beside the place of the volume, which it takes when it is complete. The former volume
stays as `.NAME.former-ID` until the servers order its removal. With `standby: {every: …}`, the complete copy becomes
`.NAME.standby`.
"""

import contextlib
import os
import re
from collections.abc import AsyncGenerator, AsyncIterator, Sequence
from functools import partial
from pathlib import Path

from zlayer.base.changed_blocks import DigestCache
from zlayer.base.disk_guard import Demand, DiskGuard
from zlayer.base.disk_space import read_disk_space
from zlayer.base.files import make_folder, remove_quietly, remove_tree, sync_folder
from zlayer.base.folder_passes import list_files
from zlayer.base.paths import Paths
from zlayer.base.volume_paths import find_folders_with, list_volume, remove_entry, used_bytes
from zlayer.errors import ConflictError, HostError, InvalidError, NotFoundError
from zlayer.model.storage.former_data import FormerStep, NodeSurvey
from zlayer.model.storage.volume_moves import FolderSummary
from zlayer.model.storage.volumes import CopyStep, VolumeKey, volume_name
from zlayer.node.agent.volumes.disk_notes import forget_disk, note_departure, settle_departures
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.initial_content import clear_fill_marker
from zlayer.node.agent.volumes.node_volumes import FindFolder, disk_errors, find_folder, volume_folder
from zlayer.node.agent.volumes.volume_content import (
    check_no_foreign_disk,
    has_foreign_disk,
    occupied_disk_error,
    open_volume,
    remove_empty_parents,
    sibling_folder,
)
from zlayer.node.agent.volumes.volume_mounts import (
    disk_image_path,
    growing_marker,
    make_disk,
    remember_volume,
    run_in_volume_thread,
    run_tool,
    volume_lock,
)
from zlayer.node.agent.volumes.volume_passes import (
    list_copy,
    read_changes,
    summarize_files,
    sync_content,
    write_changes,
)
from zlayer.node.agent.volumes.waiting_commits import end_waiting

STANDBY_MARKER = "zlayer-standby"  # the last file that a standby writes when it copies the database
EARLIER = "earlier"  # purpose of the folder with the last standby but one


class VolumeCopies:
    """The copies of volumes on one node. All methods raise HostError for errors of the disk."""

    def __init__(
        self, paths: Paths, find_image_volume: FindFolder | None = None, guard: DiskGuard | None = None
    ) -> None:
        """`find_image_volume`: see `find_folder`."""
        self._paths = paths
        self._guard = guard or DiskGuard(paths.data)
        self._find_image_volume = find_image_volume
        self._digests: dict[VolumeKey, DigestCache] = {}  # of copies that are being made
        self._standby_digests: dict[VolumeKey, DigestCache] = {}

    async def prepare(self, volume: VolumeKey, needed_bytes: int, size_bytes: int | None) -> None:
        """Create an empty copy, or keep the one that an interrupted move left. `size_bytes`: the volume's limit.

        Raises ConflictError without enough space.
        """
        with disk_errors(volume):
            with contextlib.suppress(ConflictError):  # frees the cache; the next check counts an earlier copy, too
                await self._guard.at(self._paths.volumes).admit(Demand("the copy", needed_bytes))
            await run_in_volume_thread(self._prepare, volume_folder(self._paths, volume), needed_bytes, size_bytes)

    async def list_files(self, volume: VolumeKey, *, has_blocks: bool = True) -> bytes:
        """Return what the copy contains, for `read`. `has_blocks`: with digests of large files."""
        folder = await self._open_copy(volume)
        async with _copy_errors(volume, folder):
            if not has_blocks:
                return await list_files(folder)
            await self._sync(volume, folder)  # now, so that less is left to do while services are stopped
            return await list_copy(folder, self._digests.setdefault(volume, DigestCache()))

    async def read(
        self, volume: VolumeKey, copied: AsyncIterator[bytes], since: float, *, is_last: bool
    ) -> AsyncGenerator[bytes, None]:
        """Yield what differs between the volume and its copy on another node, see `read_changes`. Raises
        NotFoundError."""
        folder = await self._open_volume(volume)
        listed = b"".join([piece async for piece in copied])
        with disk_errors(volume):
            async with contextlib.aclosing(read_changes(folder, listed, since, is_last=is_last)) as pieces:
                async for piece in pieces:
                    yield piece

    async def write(self, volume: VolumeKey, pieces: AsyncIterator[bytes], *, has_blocks: bool = True) -> None:
        """Apply a pass to the copy. Raises ConflictError when it does not fit."""
        folder = await self._open_copy(volume)

        async def checked() -> AsyncIterator[bytes]:
            async for piece in pieces:
                await run_in_volume_thread(_check_space, volume, folder)
                yield piece

        async with _copy_errors(volume, folder):
            await write_changes(folder, checked(), has_blocks=has_blocks)

    async def summarize(self, volume: VolumeKey, *, is_copy: bool) -> FolderSummary:
        """Return a summary of the volume, or of its copy, while nobody writes to it. The copy is then on the disk."""
        if not is_copy:
            return await summarize_files(await self._open_volume(volume))
        folder = await self._open_copy(volume)
        async with _copy_errors(volume, folder):
            await self._sync(volume, folder)
            return await summarize_files(folder)

    async def finish(self, volume: VolumeKey, step: CopyStep) -> None:
        """Do one of the last steps of a move. Each can be repeated. Raises ConflictError."""
        await find_folder(self._paths, volume, self._find_image_volume)  # after it, a stopped replica has no data
        folder = volume_folder(self._paths, volume)
        digests = self._digests.pop(volume, None)
        if step == "keep as standby":  # its predecessor is changed next
            self._digests[volume] = self._standby_digests.pop(volume, DigestCache())
            self._standby_digests[volume] = digests or DigestCache()
        copy, former, standby = (sibling_folder(folder, purpose) for purpose in ("moving", "former", "standby"))
        with disk_errors(volume):
            match step:
                case "adopt":
                    await run_in_volume_thread(self._rename, copy, folder)
                case "disown":
                    await run_in_volume_thread(self._rename, folder, copy)
                case "retire":
                    await run_in_volume_thread(self._rename, folder, former)
                case "drop copy":
                    await run_in_volume_thread(self._remove, copy, folder)
                case "drop former":
                    await run_in_volume_thread(self._remove, former, folder)
                case "keep as standby":
                    await run_in_volume_thread(self._keep_as_standby, folder)
                case "use standby":
                    await run_in_volume_thread(self._take_over, folder, standby)
                case "return standby":
                    await run_in_volume_thread(self._rename, folder, standby)
                case "drop standby":
                    for other in (standby, sibling_folder(folder, EARLIER)):
                        await run_in_volume_thread(self._remove, other, folder)
                case "take over":
                    raise AssertionError("handled by take_over")
            if step in ("adopt", "use standby"):
                await run_in_volume_thread(remember_volume, folder, self._paths)

    async def take_over(self, volume: VolumeKey, standby: VolumeKey) -> None:
        """Make the volume `standby` the volume. Other data there becomes the former one. Can be repeated.

        Raises NotFoundError when neither exists.
        """
        folder, new = volume_folder(self._paths, volume), volume_folder(self._paths, standby)
        with disk_errors(volume):
            await run_in_volume_thread(self._take_over, folder, new)
            await run_in_volume_thread(forget_disk, new, self._paths.disks)
            await run_in_volume_thread(remember_volume, folder, self._paths)

    async def survey(self, volumes: Sequence[VolumeKey], own: Sequence[VolumeKey]) -> NodeSurvey:
        """Return the former copies of `volumes`, and those of `own` that have left this node. Raises OSError."""
        return await run_in_volume_thread(self._survey, volumes, own)

    def _survey(self, volumes: Sequence[VolumeKey], own: Sequence[VolumeKey]) -> NodeSurvey:
        folders = {volume_folder(self._paths, key): key for key in own}
        with volume_lock:
            left = [one for one in settle_departures(folders, self._paths.disks) if not one.exists()]
        formers = [(key, name) for key in volumes for name in list_formers(volume_folder(self._paths, key))]
        return NodeSurvey(formers=tuple(formers), left=tuple(sorted(folders[one] for one in left)))

    async def shift_former(self, volume: VolumeKey, former: str, step: FormerStep, standby: VolumeKey | None) -> bool:
        """Do a step with the former copy that has this ID, and return whether it has data. Each can be repeated.

        `standby`: the volume of a PostgreSQL standby that is kept. Raises ConflictError, InvalidError.
        """
        if former and not former.isalnum():
            raise InvalidError(f"{former!r} is not the ID of a former copy", fix="zlayer volume ls")
        await find_folder(self._paths, volume, self._find_image_volume)  # after it, a stopped replica has no data
        folder = volume_folder(self._paths, volume)
        place = sibling_folder(folder, f"former-{former}" if former else "former")
        source = sibling_folder(folder, "standby") if step == "keep copy" else folder
        with disk_errors(volume):
            if step in ("keep volume", "keep copy"):
                source = source if standby is None else volume_folder(self._paths, standby)
                await run_in_volume_thread(partial(self._keep_former, source, place, is_standby=standby is not None))
            elif step == "use":
                await run_in_volume_thread(self._use_former, place, folder)
                await run_in_volume_thread(remember_volume, folder, self._paths)
            elif step == "drop":
                await run_in_volume_thread(self._remove, place, folder)
            return await run_in_volume_thread(_has_data, place)

    def _keep_former(self, source: Path, former: Path, *, is_standby: bool) -> None:
        """Put a folder aside. The former copy exists afterwards, so that a late repetition takes no later data."""
        if former.exists() or disk_image_path(former).exists():
            return
        if is_standby and open_volume(source) and not _end_standby(source):
            _drop(source)
        make_folder(former.parent, mode=0o755)
        if not has_foreign_disk(source):
            self._rename(source, former)
        elif has_files(source):
            raise occupied_disk_error(source)
        if not disk_image_path(former).exists():
            make_folder(former, mode=0o755)
        if is_standby:
            forget_disk(source, self._paths.disks)  # the next standby starts without data
            remove_empty_parents(source, self._paths)

    def _use_former(self, former: Path, folder: Path) -> None:
        if not former.exists() and not disk_image_path(former).exists():
            return
        if _has_data(folder):
            raise ConflictError(
                "the node has other data of this volume", where=str(folder), fix="rename or delete the folder there"
            )
        end_waiting(former)
        self._rename(former, folder)

    def _take_over(self, folder: Path, new: Path) -> None:
        if new.exists() or disk_image_path(new).exists():
            self._rename(folder, sibling_folder(folder, "former"))
            make_folder(folder.parent, mode=0o755)
            self._rename(new, folder)
            remove_empty_parents(new, self._paths)
        elif not open_volume(folder):
            raise NotFoundError("the standby's data is missing", where=str(new))

    async def _sync(self, volume: VolumeKey, copy: Path) -> None:
        """Write the copy to the disk. After an error the copy is removed: the kernel reports a lost write only once, so
        the next pass would take the damaged file for a good one. Raises ConflictError."""
        try:
            await run_in_volume_thread(sync_content, copy)
        except OSError as exc:
            try:
                await run_in_volume_thread(_check_space, volume, copy)
            finally:
                self._digests.pop(volume, None)
                await run_in_volume_thread(_drop, copy)
            raise ConflictError(
                f"the disk did not store the copy of volume {volume_name(volume)}",
                where=str(copy.parent),
                why=exc.strerror or str(exc),
                fix="check that disk, or choose another node",
            ) from exc

    async def _open_volume(self, volume: VolumeKey) -> Path:
        folder = await find_folder(self._paths, volume, self._find_image_volume)
        if not await run_in_volume_thread(open_volume, folder):
            raise NotFoundError(f"volume {volume_name(volume)} has no data yet", where=str(folder))
        return folder

    async def _open_copy(self, volume: VolumeKey) -> Path:
        """Return the folder of the copy, mounted if it has a size. Raises NotFoundError."""
        copy = sibling_folder(volume_folder(self._paths, volume), "moving")
        if not await run_in_volume_thread(open_volume, copy):
            raise NotFoundError(
                f"the copy of volume {volume_name(volume)} is missing", where=str(copy), fix="try again"
            )
        return copy

    def _keep_as_standby(self, folder: Path) -> None:
        """Make the copy the standby. Its predecessor is changed for the next one, so one of them is always complete."""
        copy, standby = sibling_folder(folder, "moving"), sibling_folder(folder, "standby")
        if copy.exists() or disk_image_path(copy).exists():
            self._rename(standby, sibling_folder(folder, EARLIER))
            self._rename(copy, standby)

    def _prepare(self, folder: Path, needed_bytes: int, size_bytes: int | None) -> None:
        copy = sibling_folder(folder, "moving")
        if not copy.exists() and not disk_image_path(copy).exists():
            self._rename(sibling_folder(folder, EARLIER), copy)  # less has to be sent
        if open_volume(folder) and list_volume(folder):
            raise ConflictError(
                "the node has other data of this volume",
                where=str(folder),
                why="it was released there, and never deleted",
                fix="rename or delete the folder on that node",
            )
        if size_bytes is not None and copy.exists() and not disk_image_path(copy).exists():
            _drop(copy)  # the volume got a size since
        make_folder(copy, mode=0o755)
        free = read_disk_space(copy).usable_bytes + used_bytes(copy)
        if free < needed_bytes:
            self._remove(copy, folder)
            raise ConflictError(
                "the disk is too full for the volume",
                where=str(folder.parent),
                why=f"the volume has {needed_bytes >> 20} MiB, and {max(0, free) >> 20} MiB can be used there",
                fix="free space there, or choose another node",
            )
        if size_bytes is not None and not disk_image_path(copy).exists():
            make_disk(disk_image_path(copy), size_bytes)
        open_volume(copy)

    def _remove(self, copy: Path, volume: Path) -> None:
        _drop(copy)
        remove_empty_parents(volume, self._paths)

    def _rename(self, folder: Path, other: Path) -> None:
        _rename_volume(folder, other, self._paths)


def empty_volume(folder: Path, former: str, paths: Paths) -> None:
    """Make the files of a volume that nothing uses the former copy with this ID, in place of an earlier one. Raises
    ConflictError, HostError, OSError."""
    place = folder.resolve()
    _rename_volume(folder, sibling_folder(folder, f"former-{former}"), paths)
    if folder.is_relative_to(paths.volumes):  # a volume of the image is filled only if its folder is missing
        make_folder(place, mode=0o755)


def _rename_volume(folder: Path, other: Path, paths: Paths) -> None:
    """Rename a volume that nothing uses. Data at the new place is deleted. Does nothing without a volume."""
    with volume_lock:
        check_no_foreign_disk(folder)
        place, disk = folder.resolve(), disk_image_path(folder)
        if not place.exists() and not disk.exists():
            return
        if folder.is_mount():
            run_tool("umount", str(folder))
        _drop(other)
        if disk.exists():  # first its mount point: after a crash in between, the image is still found
            if place.exists():
                place.rmdir()
            remove_quietly(growing_marker(disk))
            disk.rename(disk_image_path(other))
        else:
            place.rename(other.resolve())
        sync_folder(other.resolve().parent)
        clear_fill_marker(folder)
        note_departure(folder, paths.disks)


@contextlib.asynccontextmanager
async def _copy_errors(volume: VolumeKey, copy: Path) -> AsyncIterator[None]:
    """Report a full disk as the cause of any error: programs and file systems have many words for it. Raises
    ConflictError, HostError."""
    with disk_errors(volume):
        try:
            yield
        except (OSError, HostError, InvalidError):
            await run_in_volume_thread(_check_space, volume, copy)
            raise


def _check_space(volume: VolumeKey, copy: Path) -> None:
    """Raise ConflictError when the copy's disk is nearly full."""
    space = read_disk_space(copy.parent)
    free = space.free_bytes
    disk = disk_image_path(copy)
    if disk.exists() and copy.is_mount():
        inner = os.statvfs(copy)  # its files may be in memory still, and not in the disk image
        free -= max(0, (inner.f_blocks - inner.f_bfree) * inner.f_frsize - disk.stat().st_blocks * 512)
    # Half of the reserve: a copy that just fits may need a little more than its volume
    if free < space.reserve_bytes // 2 or space.free_inodes < space.reserve_inodes // 2:
        raise ConflictError(
            f"the disk is too full for the copy of volume {volume_name(volume)}",
            where=str(copy.parent),
            why=f"only {max(0, free) >> 20} MiB and {space.free_inodes} inodes are free there",
            fix="free space there, or choose another node",
        )


def _end_standby(volume: Path) -> bool:
    """Let PostgreSQL start from a standby's files as after a crash. Return False if they were never complete."""
    is_complete = False
    for folder in find_folders_with(volume, STANDBY_MARKER, depth=4):
        remove_entry("standby.signal", folder)
        is_complete = True
    return is_complete


def list_formers(volume: Path) -> list[str]:
    """Return the IDs of the volume's former copies that have data."""
    start = sibling_folder(volume, "former-")
    names = (one.name for one in start.parent.glob(".*.former-*"))
    found = {name.removesuffix(".ext4").rpartition("-")[2] for name in names}
    return sorted(
        one for one in found if re.fullmatch("[0-9a-z]{1,16}", one) and _has_data(start.with_name(start.name + one))
    )


def _has_data(folder: Path) -> bool:
    return disk_image_path(folder).exists() or (folder.is_dir() and bool(list_volume(folder)))


def _drop(folder: Path) -> None:
    """Delete a folder with its disk image. A missing one is no error."""
    if folder.is_mount():
        run_tool("umount", str(folder))
    remove_quietly(disk_image_path(folder))
    if folder.exists():
        remove_tree(folder)
