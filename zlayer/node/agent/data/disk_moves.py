"""Exchanges the data of two volumes that are on different disks, where no rename can do that. All functions block.

An operator has mounted a disk at or above the volume's folder, or linked it there. The files are copied in both
directions. Nothing is deleted before its copy is on the other disk.
"""

import logging
import os
import secrets
from pathlib import Path

from zlayer.base.files import remove_quietly, sync_folder, write_atomically
from zlayer.base.mounts import find_mount, read_mounts
from zlayer.base.volume_paths import open_folder, remove_entry
from zlayer.errors import ConflictError
from zlayer.model.storage.host_folders import FORMER_FILES
from zlayer.node.agent.data.folder_files import drop_staged, open_staging, place_staged, put_all_aside, remove_files
from zlayer.node.agent.data.folder_fills import copy_to_staging
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.volume_content import exchanged_marker
from zlayer.node.agent.volumes.volume_mounts import disk_image_path
from zlayer.node.agent.volumes.volume_passes import sync_content

log = logging.getLogger(__name__)


def are_on_one_disk(one: Path, other: Path) -> bool:
    """Return whether rename(2) can exchange two volumes. A volume with a size counts as on its disk image's disk."""
    mounts = read_mounts()
    places = (folder.parent if disk_image_path(folder).exists() else folder for folder in (one, other))
    return len({find_mount(place.resolve(), mounts).place for place in places}) == 1


def check_no_inner_disk(volume: Path) -> None:
    """Raise ConflictError if a disk is mounted inside a volume without files. An exchange would take that disk away,
    and the next boot would mount it over the restored files."""
    real = volume.resolve()
    inner = [mount.place for mount in read_mounts() if real in mount.place.parents]
    if inner and not has_files(volume):
        raise ConflictError(
            "another disk is mounted inside the volume's folder",
            where=str(inner[0]),
            fix=f"unmount it, mount it at {volume} instead, also in /etc/fstab, and repeat this",
        )


def exchange_by_copy(volume: Path, kept: Path) -> None:
    """Exchange the files of two mounted volumes. `kept` then has another identity, as after a rename.

    Raises ConflictError if the volume's disk has no room for both, OSError.
    """
    former = f"{FORMER_FILES}{secrets.token_hex(4)}"
    _stage(kept, volume)
    put_all_aside(volume, former)
    place_staged(volume, former)
    sync_content(volume)
    _change_identity(kept)
    try:
        remove_files(kept)
        _stage(volume / former, kept)
        place_staged(kept, former)
        sync_content(kept)
        with open_folder(volume) as root:
            remove_entry(former, root)
    except (ConflictError, OSError) as exc:  # the volume has its new files, so the exchange stands
        log.error("former files stay in the volume", extra={"where": str(volume / former), "why": str(exc)})


def _stage(source: Path, target: Path) -> None:
    staging = open_staging(target)
    try:
        copy_to_staging(source, staging)
        sync_content(target)
    except BaseException:
        drop_staged(target)
        raise
    finally:
        os.close(staging)


def _change_identity(kept: Path) -> None:
    marker = exchanged_marker(kept)
    if marker.exists():
        remove_quietly(marker)
        sync_folder(marker.parent)
    else:
        write_atomically(marker, b"")
