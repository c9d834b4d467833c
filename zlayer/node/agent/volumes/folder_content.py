"""Decides whether the folder of a volume or bind mount has data. Restores and recoveries ask only here."""

import os
from pathlib import Path

from zlayer.base.folder_passes import TEMPORARY
from zlayer.base.volume_paths import FOLDER, open_entry, open_folder
from zlayer.model.storage.data_files_core import is_placeholder
from zlayer.model.storage.host_folders import FORMER_FILES
from zlayer.node.agent.volumes.volume_mounts import disk_image_path

NOT_OF_USERS = (TEMPORARY, FORMER_FILES, "lost+found")  # how the names of zlayer's and the file system's folders start


def has_files(folder: Path) -> bool:
    """Return whether there is a file or link at any depth, also on a disk that is mounted there. Blocks.

    A new disk, a setup script or a fresh clone leaves `lost+found`, empty folders and placeholders such as `.gitkeep`,
    which are no data. A folder that cannot be read counts as having files, like a disk image that is not mounted.
    """
    try:
        if disk_image_path(folder).exists() and not folder.is_mount():
            return True
        with open_folder(folder) as root:
            return _has_files(root)
    except FileNotFoundError:
        return os.path.exists(folder)  # noqa: PTH110 - raises nothing. An inner folder was removed, so a program writes here
    except (OSError, RecursionError):
        return True


def _has_files(folder: int) -> bool:
    subfolders = []
    with os.scandir(folder) as entries:
        for entry in entries:
            if entry.name.startswith(NOT_OF_USERS):
                continue
            if entry.is_dir(follow_symlinks=False):
                subfolders.append(entry.name)
            elif entry.is_symlink() or (entry.is_file() and not is_placeholder(entry.name)):
                return True
    for name in subfolders:
        with open_entry(name, FOLDER, folder) as inner:
            if _has_files(inner):
                return True
    return False
