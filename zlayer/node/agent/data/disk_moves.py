"""Exchanges the data of two volumes that are on different disks, where no rename can do that. All functions block.

An operator has mounted a disk at or above the volume's folder, or linked it there. The files are copied, so one of the
two volumes must be without files, as on a new server.
"""

import os
from pathlib import Path

from zlayer.base.files import remove_quietly, sync_folder, write_atomically
from zlayer.base.mounts import find_mount, read_mounts
from zlayer.model.storage.host_folders import FORMER_FILES
from zlayer.node.agent.data.folder_files import drop_staged, open_staging, place_staged, remove_files
from zlayer.node.agent.data.folder_fills import copy_to_staging
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.volume_content import exchanged_marker, occupied_disk_error
from zlayer.node.agent.volumes.volume_mounts import disk_image_path
from zlayer.node.agent.volumes.volume_passes import sync_content

PLACEHOLDERS = f"{FORMER_FILES}placeholders"  # gets the entries that are in the way


def are_on_one_disk(one: Path, other: Path) -> bool:
    """Return whether rename(2) can exchange two volumes. A volume with a size counts as on its disk image's disk."""
    mounts = read_mounts()
    places = (folder.parent if disk_image_path(folder).exists() else folder for folder in (one, other))
    return len({find_mount(place.resolve(), mounts).place for place in places}) == 1


def exchange_by_copy(volume: Path, kept: Path) -> None:
    """Move the files of one mounted volume into the other. `kept` then has another identity, as after a rename.

    Raises ConflictError if both have files or the disk is full, OSError.
    """
    source, target = (volume, kept) if has_files(volume) else (kept, volume)
    if has_files(target):
        raise occupied_disk_error(volume)
    staging = open_staging(target)
    try:
        copy_to_staging(source, staging)
        sync_content(target)
    except BaseException:
        drop_staged(target)
        raise
    finally:
        os.close(staging)
    place_staged(target, PLACEHOLDERS)
    sync_content(target)
    marker = exchanged_marker(kept)
    if marker.exists():
        remove_quietly(marker)
        sync_folder(marker.parent)
    else:
        write_atomically(marker, b"")
    remove_files(source)
