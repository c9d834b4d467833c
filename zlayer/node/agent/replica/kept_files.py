"""What happens to the files that a replica's containers write outside of volumes; see `volumes/own_files.py`."""

import asyncio
import logging
from collections.abc import Collection, Sequence
from functools import partial
from pathlib import Path

import msgspec

from zlayer.base.volume_paths import list_volume
from zlayer.errors import HostError
from zlayer.model.allocation import Assignment
from zlayer.model.deployment import Volume
from zlayer.model.storage.data_files import DataFiles
from zlayer.model.storage.own_files import POSTGRES_LOCK, added_volumes
from zlayer.node.agent.container.host_access import volume_folder
from zlayer.node.agent.replica.hidden_changes import load_layers
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.data_files import find_data_files
from zlayer.node.agent.volumes.own_files import UPPER, LeftFiles
from zlayer.node.agent.volumes.volume_mounts import FindFormer, disk_image_path, make_volumes, run_in_volume_thread
from zlayer.node.runtime import ContainerSpec

log = logging.getLogger(__name__)

FIRST_SEARCH_S = 10.0  # the pause between two searches for data doubles from this
LAST_SEARCH_S = 600.0  # with twice WATCH_S, it stays below the 15 minutes that docs/limits.md promises
WATCH_S = 60.0
MAX_REPORTED = 5  # paths in a replica's status


class KeptFiles:
    """The own files of one allocation."""

    def __init__(self, record: ReplicaRecord, services: NodeServices) -> None:
        self._record = record
        self._services = services
        allocation = record.state.assignment.allocation
        self._folder = services.states.files_of(allocation.id)
        self._left = LeftFiles(services.states.left_files_of(allocation))
        self._layers: Sequence[Path] | None = None  # of the container's image; None: not read yet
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

    async def make_volumes(self, spec: ContainerSpec) -> tuple[Path | None, tuple[str, ...]]:
        """Create and fill the volumes for the replica's container or an init step, whichever is first. Return the
        lasting folder for the container's files, and the new volumes that only the image declares."""
        allocation, services = self._record.state.assignment.allocation, self._services
        predecessors, shared = services.replicas.ended_before(allocation), self.shared_volumes()
        self._layers = spec.layers

        def make() -> tuple[Path | None, tuple[str, ...]]:
            services.states.take_over_volumes(allocation, predecessors)
            lasting, find_former = self.prepare(spec, shared)
            return lasting, make_volumes(spec, services.paths, find_former, self.left_for())

        return await run_in_volume_thread(make)

    async def find_data(self, disposable: Collection[str], volumes: Collection[str] = ()) -> DataFiles:
        """Return the data that the container has outside its volumes now; see `find_data_files`. Raises HostError."""
        if self._layers is None:  # an earlier process has created the container
            self._layers = await load_layers(self._record.state, self._services)
        if (layers := self._layers) is None:
            raise HostError("the image of the replica cannot be read", where=self._record.container_id)
        return await asyncio.to_thread(
            lambda: find_data_files(self._upper(), layers, disposable=disposable, volumes=volumes)
        )

    async def follow(self) -> None:
        """Call this between the health checks: delete left files that are in a volume now, and search for data."""
        state, now = self._record.state, self._services.clock.now()
        if state.health == "healthy" and not state.assignment.allocation.run and now >= self._search_at:
            await asyncio.to_thread(self._remove_left_files)
            await self._search()

    async def watch(self) -> None:
        """Search for data also while no health check passes, as in a sleeping replica. Never returns."""
        while True:
            await self._services.clock.sleep(WATCH_S)
            assignment = self._record.state.assignment
            is_due = self._services.clock.now() >= self._search_at + WATCH_S  # `follow` has precedence
            if assignment.service.disposable is not None and not assignment.allocation.run and is_due:
                await self._search()

    async def _search(self) -> None:
        service = self._record.state.assignment.service
        self._search_at = self._services.clock.now() + self._pause_s
        self._pause_s = min(2 * self._pause_s, LAST_SEARCH_S)
        try:
            found = await self.find_data(service.disposable or ())
        except HostError as exc:
            log.warning("written files not searched", extra={"allocation": self._record.id, "why": str(exc)})
            return
        # A PostgreSQL server without any volume is meant to be temporary
        has_volume = service.writes_to_host or any(volume.name for volume in service.volumes)
        databases = tuple(path for path in found.databases if has_volume or not path.endswith(POSTGRES_LOCK))
        paths = [one for one in found.paths if one.has_database or service.disposable is not None][:MAX_REPORTED]
        # Without examples, a further upload changes no record
        stable = (one if one.has_database else msgspec.structs.replace(one, example="") for one in paths)
        self._record.note_data(databases, tuple(stable))

    def _remove_left_files(self) -> None:
        assignment = self._record.state.assignment
        try:
            if not self._left.volumes().isdisjoint(self._folders(assignment, assignment.service.volumes)):
                self._left.remove()
        except OSError as exc:
            log.warning("files of the replaced replica not removed", extra={"why": str(exc)})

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
