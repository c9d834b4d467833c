"""Gives a container the files of its project: the mounts with `source`. The files of each one arrive as an image."""

import asyncio
import contextlib
import errno
import os
import shlex
import shutil
import stat
from collections.abc import AsyncIterator, Mapping
from pathlib import Path, PurePosixPath

import msgspec

from zlayer.base.files import make_folder, remove_tree
from zlayer.base.volume_paths import open_folder, open_path
from zlayer.errors import HostError, VolumeRefusedError, ZlayerError
from zlayer.model.deployment import Service, Volume
from zlayer.model.storage.volumes import describe_conflicts, list_some
from zlayer.model.storage.written_data import find_database_mount
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.initial_content import Owner
from zlayer.node.agent.volumes.sent_files import (
    find_sent,
    find_subpath,
    is_absent,
    make_subfolder,
    read_tracked,
    update_files,
    walk_sent,
)
from zlayer.node.agent.volumes.sent_files_core import Changes
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.images import ImageEntry, StoredImage, read_text
from zlayer.node.runtime import MAX_ACCOUNTS_BYTES, ContainerSpec, Mount, resolve_account

_MAC_STAFF = 20  # the group of each user of macOS


async def pull_sources(record: ReplicaRecord, services: NodeServices) -> None:
    """Get the images before a replaced replica stops, and note them as used. Raises what `Images.ensure` does."""
    async with _held_images(record, services) as images:
        if images:
            digests = dict.fromkeys((*record.state.former_digests, *(image.digest for image in images.values())))
            record.state = msgspec.structs.replace(record.state, former_digests=tuple(digests))


async def provide_sources(spec: ContainerSpec, record: ReplicaRecord, services: NodeServices) -> ContainerSpec:
    """Put the sent files in their places, and return the container with its final mounts. The volumes must exist.

    Raises VolumeRefusedError, HostError, and what `Images.ensure` does.
    """
    service = record.state.assignment.service
    volumes = {volume.target: volume for volume in service.volumes if volume.source or volume.subpath}
    if not volumes:
        return spec
    folder, warnings = services.states.sources_of(record.id), list[str]()
    name = f"{record.state.assignment.allocation.deployment}/{service.name}"

    def provide(images: Mapping[str, StoredImage]) -> tuple[Mount, ...]:
        owner, mounts = _find_owner(spec), []
        for number, mount in enumerate(spec.mounts):
            volume = volumes.get(mount.target)
            try:
                sent = find_sent(images[volume.digest]) if volume is not None and volume.digest else None
                if volume is None or (mount.source is None and sent is None):
                    mounts.append(mount)
                elif mount.source is None and sent is not None:
                    place = _link_files(sent, folder / str(number), owner)
                    mounts.append(msgspec.structs.replace(mount, source=place, is_file=not sent.is_folder))
                elif mount.source is not None:
                    subpath = find_subpath(mount.source, volume, sent)
                    if sent is not None and _takes_files(service, mount.source, volume, sent):
                        stranger = _find_mac_user(sent) if owner is None else None
                        heir = owner if stranger is None else _find_heir(mount.source, subpath, stranger)
                        changes = update_files(mount.source, volume, sent, heir, read_tracked(images[volume.digest]))
                        if (
                            changes
                            and stranger
                            and not (heir or volume.read_only or volume == find_database_mount(service))
                        ):
                            warnings.append(_describe_owner(volume, stranger, name))
                        warnings.extend(_describe(changes, volume, subpath, name) if changes is not None else ())
                    with open_folder(mount.source) as root:
                        make_subfolder(root, subpath, owner)
                    mounts.append(msgspec.structs.replace(mount, subpath=subpath, is_own=not subpath))
            except NotADirectoryError as exc:
                what = f"the path for {mount.target} leads through a link or file in its volume"
                raise VolumeRefusedError(what, where=str(mount.source), fix="replace that by a folder") from exc
            except OSError as exc:
                raise HostError(f"cannot provide the files of {mount.target}", why=exc.strerror or str(exc)) from exc
        return tuple(mounts)

    async with _held_images(record, services) as images:
        mounts = await run_in_volume_thread(provide, images)
    for warning in warnings:
        record.note_event("volume", warning, "warning")
    return msgspec.structs.replace(spec, mounts=mounts)


@contextlib.asynccontextmanager
async def _held_images(record: ReplicaRecord, services: NodeServices) -> AsyncIterator[Mapping[str, StoredImage]]:
    """Yield the images by the digests in the service's volumes."""
    names = record.state.assignment.service.sent_images
    try:
        pulls = (services.images.ensure(names[one], holder=f"{record.id}/{one}", digest=one) for one in names)
        yield dict(zip(names, await asyncio.gather(*pulls), strict=True))
    finally:
        for digest in names:
            services.images.release(f"{record.id}/{digest}")


def _find_owner(spec: ContainerSpec) -> Owner | None:
    """Return the container's user. None for root, whose program may switch to the files' owner on the sender."""
    try:
        texts = (read_text(spec.layers, path, MAX_ACCOUNTS_BYTES) for path in ("/etc/passwd", "/etc/group"))
        account = resolve_account(spec.user, *texts)
    except ZlayerError:  # the user is in a mounted /etc/passwd
        return None
    return (account.uid, account.gid) if account.uid else None


def _find_mac_user(sent: ImageEntry) -> int | None:
    """Return the owner of a folder from a Mac. Docker Desktop lets every user write it; Linux does not."""
    status = sent.place.lstat()
    is_closed = sent.is_folder and not status.st_mode & stat.S_IWOTH
    return status.st_uid if is_closed and status.st_gid == _MAC_STAFF and status.st_uid > 0 else None


def _find_heir(folder: Path, subpath: str, sender: int) -> Owner | None:
    """Return the user to whom an operator or entry point has given the sender's folder. New files get that owner."""
    with (
        contextlib.suppress(FileNotFoundError),
        open_folder(folder) as root,
        open_path(root, PurePosixPath(subpath).parts) as top,
    ):
        status = os.fstat(top)
        return None if status.st_uid in (0, sender) else (status.st_uid, status.st_gid)
    return None


def _describe_owner(volume: Volume, user: int, service: str) -> str:
    return (
        f"the owner of {volume.source} is user {user} of your Mac, so only root can write there. If the app writes as "
        f"another user, such as www-data: zlayer exec {service} -- chown -R www-data: {shlex.quote(volume.target)}"
    )


def _takes_files(service: Service, folder: Path, volume: Volume, sent: ImageEntry) -> bool:
    """Return whether sent files are written to the volume. A copy has the data of a backup or of another node, and
    takes only what that has not brought, such as a script beside a dump. Its database is never the sender's."""
    if not (service.copy_of or service.follows):
        return True
    return volume != find_database_mount(service) and is_absent(folder, volume, sent)


def _describe(changes: Changes, volume: Volume, subpath: str, service: str) -> list[str]:
    """Return the warnings for an update of a volume's files. `service`: DEPLOYMENT/SERVICE."""
    if changes.conflicts:
        return [". Try: ".join(describe_conflicts(volume, changes.conflicts))]
    kept, missing = (
        [path.removeprefix(subpath).lstrip("/") for path in paths] for paths in (changes.kept, changes.missing)
    )
    warnings = []
    if kept:
        inside = shlex.quote(str(PurePosixPath(volume.target, kept[0])))
        warnings.append(
            f"{volume.source} lacks {list_some(kept)}, which stays on the node because it may be data. "
            f"To remove it: zlayer exec {service} -- rm {inside}"
        )
    if missing:
        paths = (f"{volume.source}/{missing[0]}", f"{service}:{PurePosixPath(volume.target, missing[0])}")
        warnings.append(
            f"{volume.source} has {list_some(missing)}, which was removed on the node and stays removed. "
            f"To bring it back: zlayer cp {shlex.join(paths)}"
        )
    return warnings


def _link_files(sent: ImageEntry, target: Path, owner: Owner | None) -> Path:
    """Join the layers' files at `target` by hard links, which take no space. No container can write there."""
    with contextlib.suppress(FileNotFoundError):
        remove_tree(target)
    make_folder(target)
    for path, entry in walk_sent(sent, str(target / "files")):
        _link_entry(entry, Path(path), owner)
    return target / "files"


def _link_entry(entry: ImageEntry, target: Path, owner: Owner | None) -> None:
    status = entry.place.lstat()
    if stat.S_ISLNK(status.st_mode):
        target.symlink_to(entry.place.readlink())
        return
    if entry.is_folder:
        target.mkdir()
    elif not stat.S_ISREG(status.st_mode):
        return
    else:
        is_for_all = (status.st_mode >> 6) & 0o5 == status.st_mode & 0o5
        try:
            if owner is None or is_for_all:
                os.link(entry.place, target)
                return
        except OSError as exc:
            if exc.errno not in (errno.EXDEV, errno.EMLINK, errno.EPERM):
                raise
        shutil.copy2(entry.place, target)
    os.chown(target, *(owner or (status.st_uid, status.st_gid)))
    target.chmod(status.st_mode & 0o1777)
