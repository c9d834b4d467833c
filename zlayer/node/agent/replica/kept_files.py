"""What happens to the files that a replica's containers write outside of volumes; see `volumes/own_files.py`."""

import asyncio
import logging
from functools import partial
from pathlib import Path

from zlayer.base.volume_paths import list_volume
from zlayer.model.allocation import Assignment
from zlayer.model.deployment import Volume
from zlayer.model.storage.own_files import added_volumes
from zlayer.node.agent.container.host_access import volume_folder
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.own_files import UPPER, LeftFiles, find_sqlite_files
from zlayer.node.agent.volumes.volume_mounts import FindFormer, disk_image_path
from zlayer.node.runtime import ContainerSpec

log = logging.getLogger(__name__)

FIRST_SEARCH_S = 10.0  # the pause between two searches for databases doubles from this
LAST_SEARCH_S = 1800.0


class KeptFiles:
    """The own files of one allocation."""

    def __init__(self, record: ReplicaRecord, services: NodeServices) -> None:
        self._record = record
        self._services = services
        allocation = record.state.assignment.allocation
        self._folder = services.states.files_of(allocation.id)
        self._left = LeftFiles(services.states.left_files_of(allocation))
        self._search_at = 0.0
        self._pause_s = FIRST_SEARCH_S

    def leave_to_successor(self) -> None:
        """Leave the files behind if the next replica adds a volume. Call it before the replica is stopped for good.

        Blocks for a rename: the successor must not start before it. Raises OSError.
        """
        state = self._record.state
        allocation = state.assignment.allocation
        successor = None if allocation.run else self._services.replicas.find_successor(allocation)
        added = () if successor is None else added_volumes(state.assignment.service, successor.service)
        if successor is not None and added and (upper := self._upper()).exists():
            empty = [folder for folder in self._folders(successor, added) if _is_empty(folder)]
            if empty:
                self._left.leave(upper, state.image_digest, empty)

    def prepare(self, spec: ContainerSpec, shared: frozenset[Path]) -> tuple[Path | None, FindFormer | None]:
        """Return the lasting folder for the next container's files, if it has one, and what its new volumes start with.
        `shared`: the result of `shared_volumes`. Blocks. Raises OSError."""
        state, find_former = self._record.state, None
        if state.assignment.allocation.run:
            return None, None
        if volumes := self._left.volumes():
            if volumes.isdisjoint(mount.source for mount in spec.mounts):
                self._left.give_back(self._folder / UPPER, state.image_digest, shared)
            else:
                image_volumes = self._services.states.volumes_of(self._record.id)
                find_former = partial(self._left.find, spec.layers, image_volumes)
        return self._folder if state.assignment.service.keep_files or self._folder.exists() else None, find_former

    def left_for(self) -> frozenset[Path]:
        """Return the folders of the volumes that start with the replaced replica's files. Blocks. Raises OSError."""
        return self._left.volumes()

    def shared_volumes(self) -> frozenset[Path]:
        """Return the folders of the volumes that the deployment's other services use on this node."""
        others = self._services.replicas.other_services(self._record.state.assignment.allocation)
        return frozenset(folder for other in others for folder in self._folders(other, other.service.volumes))

    async def follow(self) -> None:
        """Call this between the health checks: delete left files that are in a volume now, and search for databases."""
        state, now = self._record.state, self._services.clock.now()
        if state.health != "healthy" or state.assignment.allocation.run or now < self._search_at:
            return
        self._search_at, self._pause_s = now + self._pause_s, min(2 * self._pause_s, LAST_SEARCH_S)
        own = self._folders(state.assignment, state.assignment.service.volumes)

        def search() -> tuple[str, ...]:
            try:
                if not self._left.volumes().isdisjoint(own):
                    self._left.remove()
            except OSError as exc:
                log.warning("files of the replaced replica not removed", extra={"why": str(exc)})
            # A server without any volume is meant to be temporary
            has_volume = bool(own) or state.assignment.service.writes_to_host
            return find_sqlite_files(self._upper(), with_postgres=has_volume)

        self._record.note_databases(await asyncio.to_thread(search))

    def _upper(self) -> Path:
        lasting = self._folder / UPPER
        return lasting if lasting.exists() else self._services.paths.writable / self._record.container_id / UPPER

    def _folders(self, assignment: Assignment, volumes: tuple[Volume, ...]) -> list[Path]:
        allocation, paths = assignment.allocation, self._services.paths
        folders = (volume_folder(volume, paths, allocation.deployment, allocation.replica) for volume in volumes)
        return [folder for folder in folders if folder is not None]


def _is_empty(volume: Path) -> bool:
    if disk_image_path(volume).exists() and not volume.is_mount():
        return False
    return not volume.exists() or not list_volume(volume)
