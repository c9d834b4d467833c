"""Watches the first start of a database, and carries out the verdict of `first_start_core`.

Files are set aside only by the process that found the volume empty and watched the container until its exit, and before
it reports that exit. So no restore, move or reboot can come in between. All that outlasts the process is a note, which
can only refuse a start, and only while the files are unchanged.
"""

import asyncio
import contextlib
import hashlib
import logging
import time
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path, PurePosixPath

import msgspec

from zlayer.base.aio import cancel_and_wait, in_thread
from zlayer.base.files import make_folder, remove_quietly, sync_folder, write_atomically
from zlayer.errors import UninitializedError, ZlayerError
from zlayer.model.databases.recognition import find_image, find_place, starts_server
from zlayer.model.storage.former_data import FIRST_START_ID
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.model.storage.written_data import find_database
from zlayer.node.agent.container.host_access import volume_folder
from zlayer.node.agent.data.volume_files import walk_volume
from zlayer.node.agent.health.listening_ports import read_ports
from zlayer.node.agent.replica.first_start_core import SERVERS, FirstStartFacts, is_watch_over, judge_first_start
from zlayer.node.agent.replica.replica_record import ReplicaRecord
from zlayer.node.agent.services import NodeServices
from zlayer.node.agent.volumes.folder_content import has_files
from zlayer.node.agent.volumes.volume_content import open_volume
from zlayer.node.agent.volumes.volume_copies import empty_volume
from zlayer.node.agent.volumes.volume_mounts import run_in_volume_thread
from zlayer.node.runtime import ContainerSpec, Mount

log = logging.getLogger(__name__)

INSPECT_S = 0.1  # polled: the kernel has no event for a new listener


class _Note(msgspec.Struct, frozen=True):
    """`agent/first-starts/HASH.json`: a database has started on this empty folder, and was not seen to listen."""

    allocation: str
    folder: str
    checksum: str = ""  # of the files that the container has left; empty: it may still run


class _Inspection(msgspec.Struct, frozen=True):
    """What the kernel shows of a running container."""

    program: str  # of its first process
    ports: set[int]  # at which other containers reach it
    sockets: list[str]  # the paths of its unix sockets


class FirstStart:
    """The first start of one allocation's database. Does nothing for other services."""

    def __init__(self, record: ReplicaRecord, services: NodeServices) -> None:
        self._record = record
        self._services = services
        self._facts: FirstStartFacts | None = None  # None: no first start is in progress
        self._watcher: asyncio.Task[None] | None = None
        self._folder = Path()
        self._mounts: Sequence[Mount] = ()
        self._begun_at = 0.0  # monotonic
        self._has_failed = False  # the files of an earlier attempt were set aside

    async def resume(self) -> None:
        """Take over a first start that an earlier process has watched. Raises OSError."""
        if self._facts is not None or not self._is_database():
            return
        if (folder := await in_thread(self._find_open_note)) is None:
            return
        facts = self._begin(folder, ())
        facts.is_doubted = True
        facts.inspected_at = time.monotonic()
        if self._record.state.phase not in ("running", "stopping"):
            await self.judge()

    async def check(self, spec: ContainerSpec) -> None:
        """Call this just before the container is created. Raises UninitializedError, OSError."""
        self._facts = None
        if not self._is_database() or (mount := self._find_mount(spec)) is None or mount.source is None:
            return
        note_path = self._note_path(mount.source)
        if not await run_in_volume_thread(has_files, mount.source):
            self._begin(mount.source, spec.mounts)
        elif await run_in_volume_thread(_is_unchanged, note_path, mount.source):
            raise UninitializedError(
                "the first start of the database did not finish",
                why="its tables or users may be missing, and the image does not repeat it",
                fix=self._advise(mount.source, note_path),
            )
        await in_thread(_remove_note, note_path)

    def note_access(self) -> None:
        """Record that a command works in the container, where it reaches a server that does not listen."""
        if self._facts is not None:
            self._facts.is_doubted = True

    @contextlib.asynccontextmanager
    async def watching(self) -> AsyncIterator[None]:
        """Inspect the running container inside the `async with`."""
        if self._facts is not None:
            name = f"first start of {self._record.container_id}"
            self._watcher = asyncio.create_task(self._watch(self._facts), name=name)
        try:
            yield
        finally:
            await self._stop_watching()

    async def judge(self) -> None:
        """Call this after the container's exit was noted, and before it is reported."""
        await self._stop_watching()
        facts, self._facts = self._facts, None
        if facts is None:
            return
        end = self._record.state.exit
        facts.is_doubted |= self._has_neighbour()
        verdict = judge_first_start(facts, end, time.monotonic()) if end is not None else "refuse"
        try:
            if verdict == "keep" or not await run_in_volume_thread(has_files, self._folder):
                await self._end()
            elif verdict == "refuse" or not await self._set_aside():
                await self._write_note(await run_in_volume_thread(_sum_up, self._folder))
        except (ZlayerError, OSError) as exc:
            log.warning("failed first start not recorded", extra={"folder": str(self._folder), "why": str(exc)})

    async def _stop_watching(self) -> None:
        watcher, self._watcher = self._watcher, None
        if watcher is not None:
            await cancel_and_wait(watcher)

    def _begin(self, folder: Path, mounts: Sequence[Mount]) -> FirstStartFacts:
        service, paths = self._record.state.assignment.service, self._services.paths
        self._folder = folder
        self._mounts = mounts
        self._begun_at = time.monotonic()
        self._facts = FirstStartFacts(
            is_known_image=find_image(service.image.name)[0] is not None,
            runs_server=starts_server(service),
            is_movable=folder.is_relative_to(paths.volumes) or folder.is_relative_to(paths.agent),
            is_doubted=not service.network.has_own,
        )
        return self._facts

    async def _watch(self, facts: FirstStartFacts) -> None:
        while not is_watch_over(facts, time.monotonic() - self._begun_at):
            container, asked_at = self._record.container, time.monotonic()
            seen = await asyncio.to_thread(_inspect, container.pid) if container and container.pid else None
            if seen is not None:
                if self._has_started(seen):
                    break
                facts.is_doubted |= self._has_neighbour() or any(map(self._is_on_host, seen.sockets))
                is_first, facts.inspected_at = facts.inspected_at is None, asked_at
                if is_first:
                    with contextlib.suppress(OSError):  # this process needs no note
                        await self._write_note("")
            await asyncio.sleep(INSPECT_S)
        self._facts = None
        try:
            await self._end()
        except OSError as exc:
            log.warning("end of the first start not recorded", extra={"folder": str(self._folder), "why": str(exc)})

    def _has_started(self, seen: _Inspection) -> bool:
        service = self._record.state.assignment.service
        ports = seen.ports
        if not service.network.has_own and (database := find_database(service)) is not None:
            ports = ports & {database.traits.port, *(endpoint.port for endpoint in service.endpoints)}
        return bool(ports) or seen.program in SERVERS

    def _has_neighbour(self) -> bool:
        """Return whether another container has the database's network or one of its volumes."""
        own, paths = self._record.state.assignment, self._services.paths
        folders = {mount.source for mount in self._mounts if mount.source is not None and not mount.read_only}
        for other in self._services.replicas.running_beside(own.allocation):
            place = (paths, other.allocation.deployment, other.allocation.replica)
            if other.service.network.share == own.service.name:
                return True
            if any(volume_folder(volume, *place) in folders for volume in other.service.volumes):
                return True
        return False

    def _is_on_host(self, socket: str) -> bool:
        """Return whether a socket is in a bind mount, where the machine's programs reach it."""
        volumes = self._record.state.assignment.service.volumes
        path = PurePosixPath(socket.removeprefix("/var"))  # /var/run is a link to /run
        return any(path.is_relative_to(volume.target.removeprefix("/var")) for volume in volumes if volume.host)

    async def _set_aside(self) -> bool:
        """Return False if the folder cannot be renamed, as when a disk is mounted there."""
        record = self._record
        try:
            await run_in_volume_thread(empty_volume, self._folder, FIRST_START_ID, self._services.paths)
        except (ZlayerError, OSError) as exc:
            log.warning("failed first start not set aside", extra={"folder": str(self._folder), "why": str(exc)})
            return False
        end = record.state.exit
        if self._has_failed and end is not None and end.cause == "ended":
            record.state = msgspec.structs.replace(record.state, exit=msgspec.structs.replace(end, temporary=False))
        self._has_failed = True  # after a second failure, the deploy does not wait for further ones
        record.set_aside = self._volume_key(self._folder)
        text = "the database exited before it listened, so its next start begins with an empty volume again"
        if record.set_aside is not None:
            text += f". The files are the former copy {FIRST_START_ID} of volume {volume_name(record.set_aside)}"
        record.note_event("volume", text, "warning")
        await self._end()
        return True

    async def _end(self) -> None:
        await in_thread(_remove_note, self._note_path(self._folder))

    async def _write_note(self, checksum: str) -> None:
        path, note = self._note_path(self._folder), _Note(self._record.id, str(self._folder), checksum)
        await in_thread(make_folder, path.parent)
        await in_thread(write_atomically, path, msgspec.json.encode(note))

    def _find_open_note(self) -> Path | None:
        notes = map(_read_note, self._services.paths.first_starts.glob("*.json"))
        own = (note for note in notes if note is not None and note.allocation == self._record.id)
        return next((Path(note.folder) for note in own if not note.checksum), None)

    def _note_path(self, folder: Path) -> Path:
        paths, name = self._services.paths, str(folder)
        if folder.is_relative_to(paths.agent):  # a volume of the image has another path in each allocation
            name = self._record.state.assignment.allocation.name
        return paths.first_starts / f"{hashlib.sha256(name.encode()).hexdigest()[:16]}.json"

    def _is_database(self) -> bool:
        assignment = self._record.state.assignment
        return not assignment.allocation.run and find_database(assignment.service) is not None

    def _find_mount(self, spec: ContainerSpec) -> Mount | None:
        """Return the innermost mount with the database's folder."""
        service = self._record.state.assignment.service
        database = find_database(service)
        assert database is not None  # noqa: S101 - see `_is_database`
        folder = PurePosixPath(dict(spec.env).get("PGDATA") or find_place(service).folder or database.traits.folder)
        outer = [mount for mount in spec.mounts if folder.is_relative_to(mount.target) and not mount.read_only]
        return max(outer, key=lambda mount: len(mount.target), default=None)

    def _volume_key(self, folder: Path) -> VolumeKey | None:
        volumes = self._services.paths.volumes
        return folder.relative_to(volumes).parts if folder.is_relative_to(volumes) else None

    def _advise(self, folder: Path, note_path: Path) -> str:
        allocation = self._record.state.assignment.allocation
        service = f"{allocation.deployment}/{allocation.service}"
        removal = f"empty {folder} on its node"
        if (key := self._volume_key(folder)) is not None:
            removal = f"`zlayer volume rm --force {volume_name(key)}`"
        return (
            f"correct the cause, which `zlayer logs {service}` shows. "
            f"To start with an empty database: `zlayer stop {service}`, {removal}, and deploy again. "
            f"To use the data as it is: remove {note_path} on its node, and deploy again"
        )


def _inspect(pid: int) -> _Inspection | None:
    """Return None if the process has exited meanwhile, so that the facts may be incomplete."""
    process = Path(f"/proc/{pid}")
    try:
        program = (process / "comm").read_text(errors="replace").strip()
        ports = read_ports(pid)
        lines = (process / "net/unix").read_text(errors="replace").splitlines()
    except OSError:
        return None
    return _Inspection(program, ports, list(_list_paths(lines)))


def _list_paths(lines: Sequence[str]) -> Iterator[str]:
    """Yield the paths in /proc/net/unix; see proc_pid_net(5)."""
    for line in lines:
        if (at := line.find(" /")) >= 0:
            yield line[at + 1 :]


def _sum_up(folder: Path) -> str:
    """Return a text that each restore, move or write changes. Raises HostError, OSError."""
    open_volume(folder)  # after a reboot, its disk image is not mounted
    digest = hashlib.sha256()
    for entry in walk_volume(folder, ()):
        if entry.place:  # the folder itself may be renamed
            digest.update(ascii((entry.place, entry.status.st_ino, entry.status.st_ctime_ns)).encode())
    return digest.hexdigest()


def _is_unchanged(note_path: Path, folder: Path) -> bool:
    note = _read_note(note_path)
    return note is not None and bool(note.checksum) and note.checksum == _sum_up(folder)


def _read_note(path: Path) -> _Note | None:
    try:
        return msgspec.json.decode(path.read_bytes(), type=_Note)
    except (FileNotFoundError, msgspec.DecodeError):
        return None


def _remove_note(path: Path) -> None:
    """A power cut must not bring the note back."""
    if path.exists():
        remove_quietly(path)
        sync_folder(path.parent)
