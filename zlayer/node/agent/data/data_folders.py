"""Finds the folders of volumes and host folders on this node. All methods block."""

from collections.abc import Callable
from pathlib import Path

from zlayer.base.paths import Paths
from zlayer.config import NodePolicy
from zlayer.model.storage.host_folders import folder_path, is_host_folder
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent.container.host_access import check_host_path, check_local_folder
from zlayer.node.agent.volumes.volume_content import open_volume


class DataFolders:
    """The folders that backups read and restores fill. A host folder must be one that containers may write to."""

    def __init__(self, paths: Paths, policy: Callable[[], NodePolicy], *, is_rehearsal: bool = False) -> None:
        self._is_rehearsal = is_rehearsal
        self._paths = paths
        self._policy = policy

    def find(self, key: VolumeKey) -> Path:
        """Return the folder, which may be missing. Raises ForbiddenError."""
        if not is_host_folder(key):
            return self._paths.volumes.joinpath(*key)
        real = Path(folder_path(key)).resolve()
        check_host_path(real, self._policy(), self._paths, key[0], read_only=False)
        if self._is_rehearsal:
            check_local_folder(real, key[0])
        return real

    def mount(self, key: VolumeKey) -> Path | None:
        """Return the folder, after mounting its disk image; None: it is missing. Raises ForbiddenError, HostError."""
        folder = self.find(key)
        return folder if (folder.is_dir() if is_host_folder(key) else open_volume(folder)) else None
