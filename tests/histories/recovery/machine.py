"""A simulated node that runs the product's code for uploads, listings and expiry. Only PostgreSQL is simulated."""

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, AsyncIterator, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec

from histories.simulated_nodes import STEP_S, Folder, Node, Replica, Target
from histories.simulated_server import DATA
from histories.virtual_time import VirtualClock
from zlayer.base.paths import Paths
from zlayer.config import Config
from zlayer.errors import HostError, NotServedError, UnreachableError
from zlayer.link.work_runner import WorkRunner
from zlayer.model.image import ImageConfig
from zlayer.model.storage.continuous import ChangeReport, ChangeTarget, continuous_policy
from zlayer.model.storage.data import DataBackup, DataPart, DumpLoaded, Repository
from zlayer.model.storage.disks import DiskRecord
from zlayer.model.storage.histories_core import BASE_FILE, PIECE_FILE, Base, BaseContent, Piece
from zlayer.model.storage.host_folders import SLASH, folder_path, is_host_folder, with_named_folders
from zlayer.model.storage.major_upgrades import DataFolder, DataFolders, Transferred
from zlayer.model.storage.replication_slots import backup_slot
from zlayer.model.storage.volumes import VolumeUse
from zlayer.node.agent import NodeData, has_files
from zlayer.node.agent.continuous.database_uploads import DatabaseUploads
from zlayer.node.agent.continuous.replay_core import select_run
from zlayer.node.agent.continuous.server_core import Server, renew_slot
from zlayer.node.agent.continuous.stored_changes import StoredChanges
from zlayer.node.agent.data.restic import Restic
from zlayer.node.agent.data.snapshots_core import backup_tags
from zlayer.node.agent.volumes.disk_notes import note_disk

PGDATA = "/var/lib/postgresql/data"
HOST_FOLDER = "/srv/zlayer-history"  # below the `root` of each machine
WRITERS = ("app", "worker")
# The parts of an app besides its database, each with the key of its data
FILES = {
    **dict.fromkeys((*WRITERS, "late"), ("shop", "media")),  # `late` is added during a recovery
    "report": ("shop", "reports"),  # a job
    "uploads": ("shop", HOST_FOLDER.replace("/", SLASH)),
}
FIRST_MAJOR = 17  # that of `Folder.format` 0
RECORD_BYTES = 32  # of a row in the log. A row is its time in microseconds
_REAL_CALLS = {
    *("CheckTarget", "CreateRepository", "OpenRepository", "CleanRepository", "SaveState"),
    *("ListBackups", "ListSnapshots", "ReadBackup", "SurveyChanges", "ReadBase", "UpdatePasswords"),
}


def _without_new_fields(fields: dict[str, object]) -> dict[str, object]:
    new = ("tags", "lineage", "stamp", "is_initial", "kept_passwords", "ancestor_password")
    return {name: one for name, one in fields.items() if name not in new}


class DumpSave:
    """Stands for `ReplicaSave`. Its container is a folder."""

    def __init__(self, *arguments: Any) -> None:
        self._restic, self._folder, self._request = arguments[4:7]

    async def run(self) -> DataBackup:
        backup, content = self._request.backup, msgspec.json.encode(self._folder)
        method = "files" if backup.method == "files" or backup.service in FILES else "postgres"
        name = with_named_folders(self._request.spec).volumes[0].name
        async with self._restic.save("data", backup_tags(backup, method)) as saving:
            await saving.write(content)
            parts = (DataPart(name=name, file="data", read_bytes=1, snapshot=(await saving.finish_saving()).snapshot),)
        return msgspec.structs.replace(backup, method=method, parts=parts, files=() if method == "files" else parts)


class Database:
    """Stands for the class of this name: a running PostgreSQL."""

    is_paused, problem, checked_at, server, targets = False, "", 0.0, None, None

    def __init__(self, replica: Replica, services: "Machine", on_check: Any) -> None:
        self._replica, self._folder, self._on_check = replica, replica.folder, on_check
        self.services, self.service, self.policy = services, replica.service.name, continuous_policy(replica.service)
        self._log = services.logs.setdefault(self._folder.inode, [0])

    async def check(self, change: str = "") -> Server:
        if self._replica.folder is None:
            self.server = None
            raise HostError("the container does not run")
        slots, self.checked_at = self.services.slots.setdefault(self._folder.inode, {}), self.services.clock.now()
        slots |= {backup_slot(name): 0 for name in self.targets or () if change == renew_slot(name)}
        self._log += sorted(self._folder.rows - {*self._log})
        self.server = Server(
            at=self.checked_at,
            end=len(self._log) * RECORD_BYTES,
            timeline=1,
            segment_bytes=4 * RECORD_BYTES,
            version=(FIRST_MAJOR + self._folder.format) * 10000,
            folder=PGDATA,
            free_bytes=1 << 40,
            slots=dict(slots),
        )
        self._on_check()
        return self.server

    async def read_free_bytes(self) -> int:
        return 1 << 40

    async def note_tables(self) -> tuple[()]:
        return ()

    @contextlib.asynccontextmanager
    async def reading(self, wanted: object, _: float) -> AsyncIterator[object]:
        async def read() -> AsyncIterator[bytes]:
            log = b"".join(row.to_bytes(RECORD_BYTES) for row in self._log)
            yield log[wanted.start : wanted.end] if isinstance(wanted, Piece) else msgspec.json.encode(self._folder)

        self._log += [] if isinstance(wanted, Piece) else [0]  # the end of a base is a record
        yield SimpleNamespace(read=read, finish=lambda _: asyncio.sleep(0))

    async def describe_base(self, base: Base, server: Server) -> BaseContent:
        spec = self._replica.service
        return BaseContent(base=base, spec=spec, image_digest="", server_version=server.version, data_folder=PGDATA)


class Machine(Node):
    """A node with real folders for its keys and its state. The product's code checks real folders for files, too."""

    def __init__(self, name: str, folder: Path) -> None:
        super().__init__(name, Target(), lambda _: [])
        self.config = Config(**{f"{kind}_dir": str(folder / kind) for kind in ("data", "run", "config")})
        self.paths, self.clock = Paths.of(self.config), VirtualClock()
        self.root = folder / "root"
        self.paths.agent.mkdir(parents=True)
        self.paths.run.mkdir()
        self.slots: dict[int, dict[str, int]] = {}  # by inode
        self.logs: dict[int, list[int]] = {}  # the same
        self.is_older = False  # it reads messages as zlayer 0.3.0 does
        self.forbidden: set[tuple[str, ...]] = set()  # bind mounts that its settings do not allow
        self.is_disk_slow = False  # checks for files time out
        self.data = NodeData(self.paths, None, None)
        self._runner = WorkRunner(node=name, runtime=None, wake_and_wait=None, log_path=None, data=self.data)
        self._uploads: dict[str, tuple[Replica, DatabaseUploads, asyncio.Task[None]]] = {}

    def running(self, deployment: str) -> Iterator[Replica]:
        """Yield the running databases."""
        return (replica for replica in super().running(deployment) if replica.service.name not in FILES)

    def end_uploads(self, *, of_running: bool) -> None:
        for name, (replica, _, task) in list(self._uploads.items()):
            if task.done():
                task.result()
            if of_running or replica.folder is None or self.replicas.get(name) is not replica:
                self._uploads.pop(name)[2].cancel()

    async def work(self, work: Any, chunks: AsyncIterator[bytes] | None) -> AsyncGenerator[bytes, None]:
        if not self.is_reached:
            raise UnreachableError(f"{self.name} does not answer")
        kind = type(work).__name__
        if self.is_disk_slow and kind in ("MeasureVolumes", "FindFillable"):
            raise UnreachableError(f"{self.name} does not answer in time")
        if self.is_older:
            if kind == "FindEmptyStart":
                raise NotServedError("the node cannot do this yet")
            work = msgspec.convert(json.loads(msgspec.json.encode(work), object_hook=_without_new_fields), type(work))
        if answers := await self._answer(kind, work, chunks):
            yield msgspec.json.encode(answers[0])
            return
        async with contextlib.aclosing((self._runner.do if kind in _REAL_CALLS else super().work)(work, chunks)) as one:
            async for chunk in one:
                yield chunk

    async def _answer(self, kind: str, work: Any, chunks: AsyncIterator[bytes] | None) -> list[object]:
        match kind:
            case "SaveData":
                volume = FILES.get(work.request.spec.name, ("shop", "data"))
                folder = self._find_replica(work).folder if work.place.allocation else self._find(volume)
                answer = await self.data.save(folder, work.request)
            case "RestoreData" | "RestoreOtherData":
                await self.data.open_repository(work.request.repository)
                saved = await self._read(work.request.repository, work.request.backup.parts[0].snapshot, "data")
                self._find_replica(work).folder.rows, answer = saved.rows, "1 table"
            case "AddFiles" | "RestoreVolume":
                await self.data.open_repository(work.repository)
                saved, answer = await self._read(work.repository, work.part.snapshot, "data"), None
                if kind == "RestoreVolume":
                    self.open(work.volume).fill_from(saved)
            case "FindFillable":
                allowed = (key for key in work.volumes if key not in self.forbidden)
                answer = [key for key in allowed if work.overwrites or not has_files(self.write_folder(key))]
            case "MeasureVolumes":
                await asyncio.sleep(2 * STEP_S)
                folders = map(self.write_folder, work.volumes)
                answer = [VolumeUse(folder="", used_bytes=1, is_empty=not has_files(folder)) for folder in folders]
            case "StageFolder":
                await self.data.open_repository(work.repository)
                self.folders[work.volume, "staged"] = await self._read(work.repository, work.part.snapshot, "data")
                answer = None
            case "FinishFolder":
                staged, answer = self.folders.pop((work.volume, "staged"), None), False
                if staged is not None and work.former:
                    self.open(work.volume).fill_from(staged)
            case "LoadDump":
                self.replicas[work.new.allocation].folder.rows = {int(chunk) async for chunk in chunks}
                answer = DumpLoaded(found="1 table")
            case "UploadChanges":
                answer = self._upload(work.allocation, work.targets)
            case "HoldChanges":
                answer = ()
                if work.allocation in self._uploads:
                    await (uploads := self._uploads[work.allocation][1]).catch_up()
                    answer = uploads.reports()
            case "ReplayChanges":
                answer = await self._replay(self._find_replica(work).folder, work.request)
            case "PullImage" if work.image.name.endswith("app:1"):
                answer = ImageConfig(architecture="amd64", os="linux")
            case "PullImage":
                env = {"PG_MAJOR": str(FIRST_MAJOR + int(work.image.name.partition("-format")[2])), "PGDATA": PGDATA}
                answer = ImageConfig(architecture="amd64", os="linux", env=env, cmd=("postgres",))
            case "FindDataFolders":
                answer = DataFolders(tuple(self._list_data(work.volumes)), 1 << 40)
            case "TransferDatabases" if self.replicas[work.source.allocation].service.borrowed:
                self.replicas[work.target.allocation].folder.rows = set(self._find(("shop", "data")).rows)
                answer = Transferred()
            case "CarryFiles":
                answer = None
            case _:
                return []
        return [answer]

    def locate(self, key: tuple[str, ...]) -> Path:
        """Return the real folder of a volume or bind mount."""
        return self.root / folder_path(key).lstrip("/") if is_host_folder(key) else self.paths.volumes.joinpath(*key)

    def write_folder(self, key: tuple[str, ...]) -> Path:
        """Let the real folder have a file if the simulated one has data, and return it."""
        real, simulated = self.locate(key), self.folders.get((key, ""))
        (real / "file").unlink(missing_ok=True)
        if simulated is not None:
            real.mkdir(parents=True, exist_ok=True)
            if simulated.system_id:
                (real / "file").touch()
        return real

    def write_folders(self) -> None:
        """Bring all real folders up to date, with the node's notes of those that replicas have mounted."""
        for key in {DATA, *FILES.values(), *(key for key, _ in self.folders)}:
            real = self.write_folder(key)
            if key in self.noted:
                note_disk(DiskRecord(folder=str(real), place="/"), self.paths.disks)

    def _list_data(self, volumes: Sequence[tuple[str, ...]]) -> Iterator[DataFolder]:
        for key in volumes:
            if (folder := self.folders.get((key, ""))) and folder.system_id:
                yield DataFolder(key, (), str(FIRST_MAJOR + folder.format))

    def _upload(self, allocation: str, targets: Sequence[ChangeTarget]) -> Sequence[ChangeReport]:
        self.end_uploads(of_running=False)
        if (replica := self.replicas.get(allocation)) is None or replica.folder is None:
            return ()
        if allocation not in self._uploads:
            uploads = DatabaseUploads(replica, self)
            self._uploads[allocation] = replica, uploads, asyncio.create_task(uploads.run())
        self._uploads[allocation][1].set_targets(targets)
        return self._uploads[allocation][1].reports()

    async def _read(self, repository: Repository, snapshot: str, file: str) -> Folder:
        chunks = [chunk async for chunk in Restic(repository, self.paths.backup_cache).stream(snapshot, file)]
        return msgspec.json.decode(b"".join(chunks), type=Folder)

    async def _replay(self, folder: Folder, request: Any) -> float:
        stored = StoredChanges(request.target, "", self.paths.backup_cache)
        await stored.read_pieces()
        stored.add(request.base)
        base, pieces = select_run(stored.runs, request.covering)
        folder.fill_from(await self._read(request.target.bases, base.snapshot, BASE_FILE))
        for piece in pieces:
            async for log in stored.piece_restic.stream(piece.snapshot, PIECE_FILE, locks=False):
                rows = (int.from_bytes(log[at : at + RECORD_BYTES]) for at in range(0, len(log), RECORD_BYTES))
                folder.rows |= {row for row in rows if 0 < row / 1e6 <= (request.covering.at or row)}
        return 0.0
