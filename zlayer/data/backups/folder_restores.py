"""The host folders of one restore in place.

A host folder belongs to the machine, and others may use it. So it is not exchanged as a volume is: the restored files
are staged inside it while the service runs, and move to their places while the service is stopped.
"""

import contextlib
import logging
from collections.abc import Collection, Mapping

from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import NotServedError, ZlayerError
from zlayer.link import Nodes
from zlayer.link.work import FindFillable, FinishFolder, StageFolder, StageLoaded
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import DataPart, Repository
from zlayer.model.storage.host_folders import folder_path
from zlayer.model.storage.operations_core import RESTORING
from zlayer.model.storage.volumes import VolumeKey

log = logging.getLogger(__name__)


class FolderRestore:
    """Fills the host folders of a service. `homes`: the node of each."""

    def __init__(self, nodes: Nodes, volumes: Volumes, homes: Mapping[VolumeKey, NodeId]) -> None:
        self._nodes = nodes
        self._volumes = volumes
        self._staged: list[VolumeKey] = []
        self.homes = homes
        self.fillable: list[VolumeKey] = []
        self.is_exact = False  # the folders keep no file that the backup lacks
        self.filled: list[VolumeKey] = []
        self.former_files: list[str] = []  # paths of the subfolders with replaced files
        self.failures: dict[VolumeKey, ZlayerError] = {}

    @property
    def has_staged(self) -> bool:
        """Whether `fill` has anything to do."""
        return bool(self._staged)

    async def find_fillable(self, *, overwrites: bool) -> None:
        """Ask the nodes which folders get files. Raises UnreachableError; NotServedError only if `overwrites`."""
        for key, node in self.homes.items():
            try:
                found = await self._nodes.ask(node, FindFillable(volumes=(key,), overwrites=overwrites))
                self.fillable += found
            except NotServedError:  # the node is older
                if overwrites:
                    raise

    async def stage_part(self, key: VolumeKey, repository: Repository, part: DataPart) -> None:
        """Stage files of the backup. An error goes to `failures`, since it must not stop the restore of the volumes."""
        try:
            await self._nodes.ask(self.homes[key], StageFolder(volume=key, repository=repository, part=part))
            self._staged.append(key)
        except ZlayerError as exc:
            self.failures[key] = exc

    async def stage_loaded(self, key: VolumeKey, loaded: VolumeKey) -> None:
        """Stage the files of a database. Raises ZlayerError."""
        await self._nodes.ask(self.homes[key], StageLoaded(volume=key, source=loaded))
        self._staged.append(key)

    async def fill(self, former: str, bound: Collection[VolumeKey]) -> None:
        """Stop the deployment's replicas that write to the folders, and move the staged files to their places.

        `former`: the subfolder for replaced files. `bound`: folders whose records stay; those of the others exist only
        for the lock. Raises ZlayerError.
        """
        async with contextlib.AsyncExitStack() as stack:
            for key in self._staged:
                locking = self._volumes.lock(key, RESTORING, self.homes[key], may_be_used=True)
                (await stack.enter_async_context(locking)).is_removed = key not in bound
            await self._volumes.stop_users(self._staged, "its host folder gets files from `zlayer restore`")
            for key in list(self._staged):
                finish = FinishFolder(volume=key, former=former, is_exact=self.is_exact)
                if await self._nodes.ask(self.homes[key], finish):
                    self.former_files.append(f"{folder_path(key)}/{former}")
                self._staged.remove(key)
                self.filled.append(key)

    async def drop_staged(self) -> None:
        """Remove the files that were staged and not used. Problems are only logged: the next restore removes them."""
        for key in self._staged:
            try:
                await self._nodes.ask(self.homes[key], FinishFolder(volume=key))
            except ZlayerError as exc:
                log.warning("staged files not removed", extra={"folder": folder_path(key), "why": str(exc)})
