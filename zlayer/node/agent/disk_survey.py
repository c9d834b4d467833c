"""Finds the volumes that are full, and who uses a disk that is nearly full. It only reads, and in a limited time."""

import contextlib
import itertools
import time
from collections import defaultdict, deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import NamedTuple

from zlayer.base.clock import Clock, round_to_second
from zlayer.base.disk_space import DiskSpace, read_disk_space
from zlayer.base.mounts import check_file_server, read_mounts
from zlayer.base.paths import Paths
from zlayer.errors import ZlayerError
from zlayer.model.deployment import Volume
from zlayer.model.ids import container_id
from zlayer.model.machine import OTHER_FILES
from zlayer.model.storage.host_folders import data_folders
from zlayer.node.agent.container.host_access import volume_folder
from zlayer.node.agent.data.volume_files import walk_volume
from zlayer.node.agent.machine_meter import MachineMeter
from zlayer.node.agent.replica.state import ReplicaState, StateFolder
from zlayer.node.agent.volumes.volume_mounts import disk_image_path, run_in_volume_thread

CHECK_EVERY_S = 15.0
NEARLY_FULL_PERCENT = 85
MEASURE_S = 5.0  # a user that is not measured by then counts with what was found
MEASURE_EVERY_S = 3600.0  # or as soon as the disk's usage has changed by CHANGE_PERCENT
CHANGE_PERCENT = 2
SHOWN_USERS = 3
_TURN_ENTRIES = 500


class DiskUser(NamedTuple):
    """A service, or a kind of files, and what it uses of a disk."""

    name: str
    size_bytes: int
    files: int


class DiskSurvey:
    """Gives its findings to the machine's meter. Call `turn` in a loop."""

    def __init__(
        self,
        paths: Paths,
        states: StateFolder,
        replicas: Callable[[], Sequence[ReplicaState]],
        meter: MachineMeter,
        clock: Clock,
    ) -> None:
        self._paths = paths
        self._states = states
        self._replicas = replicas
        self._meter = meter
        self._clock = clock
        self._measured_at, self._measured_percent = 0.0, 0

    async def turn(self) -> None:
        """Check the disk and the volumes, then wait."""
        space, now, replicas = read_disk_space(self._paths.data), self._clock.now(), self._replicas()
        percent = max(space.byte_percent, space.inode_percent)
        if percent < NEARLY_FULL_PERCENT:
            self._meter.disk_users, self._meter.disk_files, self._measured_percent = (), (), 0
        elif abs(percent - self._measured_percent) >= CHANGE_PERCENT or now > self._measured_at + MEASURE_EVERY_S:
            users = await run_in_volume_thread(self._find_users, replicas, space)
            self._meter.disk_users = tuple((user.name, user.size_bytes) for user in users)
            self._meter.disk_files = tuple(user.files for user in users) if _lacks_inodes(space) else ()
            self._measured_at, self._measured_percent = now, percent
        with_data = [state for state in replicas if state.phase != "stopped" or _is_wanted(state)]
        with_data = [state for state in with_data if state.assignment.service.volumes]
        self._meter.full_volumes = await run_in_volume_thread(self._find_full, with_data) if with_data else ()
        await self._clock.sleep(round_to_second(CHECK_EVERY_S))

    def _find_full(self, replicas: Sequence[ReplicaState]) -> tuple[tuple[str, str, str], ...]:
        """The node's own disk is reported once, and not for each volume on it."""
        device, found = self._paths.data.stat().st_dev, set[tuple[str, str, str]]()
        for state, volume, folder in self._list_volumes(replicas):
            with contextlib.suppress(OSError):  # the replica reports a missing disk
                if folder.stat().st_dev != device and (shortage := read_disk_space(folder).describe_shortage()):
                    name = f"volume {volume.name}" if volume.name else f"folder {volume.host}"
                    text = f"the {name}" if volume.size_bytes else f"the disk of the {name}"
                    allocation = state.assignment.allocation
                    found.add((allocation.deployment, allocation.service, f"{text} is full: {shortage}"))
        return tuple(sorted(found))

    def _list_volumes(self, replicas: Sequence[ReplicaState]) -> Iterator[tuple[ReplicaState, Volume, Path]]:
        """Yield the volumes and host folders that the replicas write to, unless their file server does not answer."""
        mounts = read_mounts()
        for state in replicas:
            allocation, service = state.assignment.allocation, state.assignment.service
            named = (volume for volume in service.volumes if volume.name and not volume.read_only)
            for volume in (*named, *data_folders(service)):
                folder = volume_folder(volume, self._paths, allocation.deployment, allocation.replica)
                with contextlib.suppress(ZlayerError):
                    if folder is not None:
                        check_file_server(folder, mounts)
                        yield state, volume, folder

    def _find_users(self, replicas: Sequence[ReplicaState], space: DiskSpace) -> list[DiskUser]:
        paths, states, owners = self._paths, self._states, dict[Path, str]()
        for state in replicas:
            allocation = state.assignment.allocation
            own = paths.writable / container_id(allocation.id, state.attempt)
            owners |= dict.fromkeys(
                (own, states.files_of(allocation.id), states.logs_of(allocation.id), states.volumes_of(allocation.id)),
                _name(state),
            )
        for state, _, folder in self._list_volumes(replicas):
            owners |= dict.fromkeys((folder, disk_image_path(folder)), _name(state))
        used = {*owners, *(parent for folder in owners for parent in folder.parents)}
        for folder in paths.volumes.glob("*/*"):
            if folder not in used:
                owners[folder] = f"unused volumes and copies of {folder.parent.name}"
        owners |= {place: "logs" for place in paths.logs.glob("*") if place not in used}
        owners |= dict.fromkeys((paths.content, paths.layers), "images") | {paths.builds: "builds"}
        owners |= dict.fromkeys((paths.backups, paths.backup_cache, paths.backup_staging), "backups")
        return measure_largest_users(owners, paths.data.stat().st_dev, space)


def measure_largest_users(owners: Mapping[Path, str], device: int, space: DiskSpace) -> list[DiskUser]:
    """Return the largest users of a disk; by their number of files if the inodes are scarcer.

    `owners`: the user of each file or folder. These are walked in turns, so that a large one cannot hide the others.
    """
    sizes, files = defaultdict[str, int](int), defaultdict[str, int](int)
    walks = deque((name, _walk_sizes(place, device)) for place, name in owners.items())
    deadline = time.monotonic() + MEASURE_S
    while walks and time.monotonic() < deadline:
        name, walk = walks.popleft()
        found = list(itertools.islice(walk, _TURN_ENTRIES))
        sizes[name] += sum(found)
        files[name] += len(found)
        if len(found) == _TURN_ENTRIES:
            walks.append((name, walk))
    if not walks:
        files[OTHER_FILES] = space.total_inodes - space.free_inodes - sum(files.values())
        sizes[OTHER_FILES] = max(0, space.used_bytes - sum(sizes.values()))
    amounts = files if _lacks_inodes(space) else sizes
    largest = sorted((name for name in amounts if amounts[name] > 0), key=lambda name: -amounts[name])
    return [DiskUser(name, sizes[name], files[name]) for name in largest[:SHOWN_USERS]]


def _lacks_inodes(space: DiskSpace) -> bool:
    return space.inode_percent > space.byte_percent


def _walk_sizes(place: Path, device: int) -> Iterator[int]:
    """Yield the allocated bytes of a file, or of each entry of a folder, as far as they are on the device."""
    with contextlib.suppress(OSError, RecursionError):
        status = place.stat()
        if status.st_dev == device:
            statuses = (entry.status for entry in walk_volume(place, ())) if place.is_dir() else (status,)
            yield from (one.st_blocks * 512 if one.st_dev == device else 0 for one in statuses)


def _is_wanted(state: ReplicaState) -> bool:
    """Return whether the replica will start again: a full volume may be why it has exited."""
    allocation = state.assignment.allocation
    return allocation.desired != "stopped" and not allocation.run


def _name(state: ReplicaState) -> str:
    return f"{state.assignment.allocation.deployment}/{state.assignment.allocation.service}"
