"""Inspects the folders of the machine on which a state is restored."""

import contextlib
from collections.abc import Iterable
from pathlib import Path

from zlayer.base.mounts import find_mount, read_mounts
from zlayer.base.paths import Paths
from zlayer.base.volume_paths import file_bytes
from zlayer.data.state.folders_core import FolderFacts
from zlayer.model.storage.host_folders import folder_path, is_host_folder
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent import has_disk_note, has_files


def inspect_folder(key: VolumeKey, paths: Paths) -> FolderFacts:
    """Return what this machine has at the place of a volume or bind mount. Blocks, and raises nothing."""
    folder = Path(folder_path(key)) if is_host_folder(key) else paths.volumes.joinpath(*key)
    has_data, was_used, size_bytes = has_files(folder), False, 0
    with contextlib.suppress(OSError, RuntimeError):  # the second: a loop of links
        was_used = folder.is_dir() and any(has_disk_note(one, paths.disks) for one in (folder, folder.resolve()))
        size_bytes = 0 if has_data else file_bytes(folder)
    return FolderFacts(has_files=has_data, was_used=was_used, placeholder_bytes=size_bytes)


def are_local(host_folders: Iterable[VolumeKey]) -> bool:
    """Return whether there are host folders, and none that this machine may share with the server of another branch."""
    folders = [Path(folder_path(key)).resolve() for key in host_folders]
    return bool(folders) and not any(find_mount(folder, read_mounts()).is_remote for folder in folders)
