"""Nodes that answer the servers' messages from memory. A folder is a set of rows, and a replica is a PostgreSQL."""

import asyncio
import dataclasses
import itertools
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterator
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any

import msgspec

from histories.virtual_time import START, VirtualClock
from zlayer.data.databases.logins_core import PRINT_VARIABLE
from zlayer.data.standby.commits_core import READ_COMMAND
from zlayer.data.standby.standby_core import (
    inspect_command,
    prepare_command,
    probe_command,
    promote_command,
    watch_command,
)
from zlayer.errors import BackupTargetError, ConflictError, HostError, NotFoundError, NotServedError, UnreachableError
from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.databases.postgres import ADOPT_POSTGRES, TRAITS
from zlayer.model.databases.traits import NEW_VALUE, WANTED_VALUE
from zlayer.model.deployment import Service
from zlayer.model.image import ImageConfig
from zlayer.model.storage.continuous import ChangeReport, Span
from zlayer.model.storage.data import BackupContent, DataPart
from zlayer.model.storage.former_data import NodeSurvey
from zlayer.model.storage.histories_core import Base, BaseContent
from zlayer.model.storage.host_folders import data_volume_names, folder_key, is_host_folder
from zlayer.model.storage.major_upgrades import Transferred
from zlayer.model.storage.moments_core import Covering
from zlayer.model.storage.volume_moves import FolderSummary, PassStart
from zlayer.model.storage.volumes import VolumeKey, VolumeUse
from zlayer.node.agent.data.snapshots_core import Snapshot
from zlayer.node.runtime.protocol import ExecResult

STEP_S = 0.2  # the way to a node, and the way back
LONG_S = 1.5  # what copies data takes so much longer
MISSING = (
    "waiting for the disk of /volumes/shop/data: "
    "the volume had data on this node, and its folder is missing. Try: put the folder back, restore a backup: "
    "zlayer restore, or choose a former copy: zlayer volume ls; to start without data: mkdir -p"
)
_numbers = itertools.count(1)


@dataclasses.dataclass
class Folder:
    """The files of a database."""

    rows: set[int] = dataclasses.field(default_factory=set)
    system_id: int = 0  # 0: the folder is empty
    build: str = ""  # it was copied for this standby
    is_standby: bool = False
    has_slot: bool = False
    format: int = 0  # of the last image that ran on the files
    passwords: dict[str, str] = dataclasses.field(default_factory=dict)  # by user; empty: it needs none
    database: str = ""
    inode: int = dataclasses.field(default_factory=lambda: next(_numbers))

    def fill_from(self, other: "Folder") -> None:
        self.rows, self.system_id, self.build = set(other.rows), other.system_id, other.build
        self.is_standby, self.has_slot = other.is_standby, other.has_slot
        self.format, self.passwords, self.database = other.format, dict(other.passwords), other.database


@dataclasses.dataclass
class Replica:
    """What a node knows of an allocation."""

    allocation: Allocation
    service: Service
    status: AllocationStatus
    env: dict[str, str]  # with the values of secrets
    folder: Folder | None = None  # None: no process runs

    @property
    def volume(self) -> VolumeKey:
        deployment, mount = self.allocation.deployment.lower(), self.service.volumes[0]
        return (deployment, mount.name) if mount.name else folder_key(deployment, mount, self.allocation.replica)

    @property
    def format(self) -> int:
        return int(self.service.image.name.partition("-format")[2] or 0)

    @property
    def volumes(self) -> list[VolumeKey]:
        """All named volumes. Only the first one gets files."""
        return [self.volume, *((self.volume[0], one.name) for one in self.service.volumes[1:] if one.name)]

    @property
    def user(self) -> str:
        return self.env.get("POSTGRES_USER", "postgres")

    @property
    def database(self) -> str:
        return self.env.get("POSTGRES_DB", self.user)

    @property
    def password(self) -> str:
        return self.env.get("POSTGRES_PASSWORD", "")

    def log_in(self, password: str, database: str = "postgres") -> str:
        """Return the server's error for the container's user; empty: none."""
        if self.folder.passwords.get(self.user) not in ("", password):
            return f'FATAL: password authentication failed for user "{self.user}"'
        return "" if database in ("postgres", self.folder.database) else f'FATAL: database "{database}" does not exist'

    def run_script(self, script: str, env: dict[str, str]) -> ExecResult | None:
        """Simulate a script that reads or sets logins or versions. Return None for any other script."""
        folder, output, error = self.folder, "", ""
        if script == PRINT_VARIABLE:
            output = self.password
        elif script == TRAITS.list_names:
            names = (*(f"user {user}" for user in folder.passwords), "database postgres", f"database {folder.database}")
            output = "\n".join(names)
        elif script == ADOPT_POSTGRES:
            if self.user not in folder.passwords:
                folder.passwords[self.user], folder.database, output = "not set", self.database, "adopted"
        elif WANTED_VALUE in env:  # the socket needs no password
            if self.user in folder.passwords:
                folder.passwords[self.user] = folder.passwords[self.user] and env[WANTED_VALUE]
            else:
                error = f'FATAL: role "{self.user}" does not exist'
        elif NEW_VALUE in env:
            error = self.log_in(env[NEW_VALUE], self.database if script == TRAITS.log_in else "postgres")
        elif "postgres -V" in script:
            output = "postgres (PostgreSQL) 17.2\nC"
        else:
            return None
        return ExecResult(int(bool(error)), output.encode(), error.encode())


class Changes:
    """The histories of a continuous backup. Each is the last upload from one folder: its rows only become more."""

    def __init__(self) -> None:
        self.committed_at: dict[int, float] = {}  # by row
        self._histories: list[tuple[int, Folder, Service, Span]] = []  # with the folder's inode

    @property
    def spans(self) -> tuple[Span, ...]:
        return tuple(span for *_, span in self._histories)

    def upload(self, replica: Replica) -> None:
        now, number, saved = VirtualClock().now(), len(self._histories) + 1, Folder()
        saved.fill_from(replica.folder)
        saved.has_slot, span = False, Span(history=str(number), number=number, since=now, until=now, end=0)
        if self._histories and self._histories[-1][0] == replica.folder.inode:
            span = msgspec.structs.replace(self._histories.pop()[3], until=now)
        self._histories.append((replica.folder.inode, saved, replica.service, span))

    def read_base(self, covering: Covering) -> BaseContent:
        _, _, spec, span = self._histories[covering.span.number - 1]
        base = Base(id="a", history=span.history, number=span.number, start=0, end=0, at=span.since, size_bytes=1)
        folder = spec.volumes[0].target
        return BaseContent(base=base, spec=spec, image_digest="", server_version=170002, data_folder=folder)

    def replay(self, covering: Covering, folder: Folder) -> None:
        folder.fill_from(self._histories[covering.span.number - 1][1])
        folder.rows = {row for row in folder.rows if covering.at is None or self.committed_at[row] <= covering.at}


class Target:
    """The backup target."""

    def __init__(self) -> None:
        self.state = "well"
        self.changes = Changes()
        self.snapshots: dict[str, tuple[Folder, BackupContent]] = {}

    async def reach(self, *, is_written: bool = False) -> None:
        await asyncio.sleep(100.0 if self.state == "slow" else LONG_S)
        if self.state == "gone" or (is_written and self.state == "full"):
            raise BackupTargetError(f"the target is {self.state}")


class Node:
    """One machine. `folders`: by volume and purpose; the volume itself has the purpose ""."""

    def __init__(self, name: str, target: Target, find_standbys: Callable[[Folder], list[Folder]]) -> None:
        self.name = name
        self.folders: dict[tuple[VolumeKey, str], Folder] = {}
        self.noted: set[VolumeKey] = set()  # volumes that had data here
        self.doubted: set[VolumeKey] = set()  # volumes that had left when the state was restored
        self.replicas: dict[str, Replica] = {}
        self.held: set[str] = set()
        self.staged: set[VolumeKey] = set()  # host folders with files of a restore
        self.is_on = True
        self.is_cut = False
        self.is_full = False
        self.is_nearly_full = False  # there is space for rows, but for no copy
        self.outages = 0
        self.empty_starts: dict[VolumeKey, int] = {}  # the inode of the folder that was empty
        self.filled: dict[VolumeKey, int] = {}  # the same, once the server knows it
        self._target = target
        self._find_standbys = find_standbys

    @property
    def is_reached(self) -> bool:
        return self.is_on and not self.is_cut

    def running(self, deployment: str) -> Iterator[Replica]:
        for replica in self.replicas.values():
            if replica.folder is not None and replica.allocation.deployment == deployment:
                yield replica

    def open(self, volume: VolumeKey) -> Folder | None:
        """Return the folder for a replica; None: it is missing."""
        if (volume, "") not in self.folders and volume in self.noted:
            return None
        self.noted.add(volume)
        return self.folders.setdefault((volume, ""), Folder())

    def initialize(self, folder: Folder, replica: Replica) -> None:
        if not folder.system_id:
            self.empty_starts[replica.volume] = folder.inode
            folder.system_id, folder.database = next(_numbers), replica.database
            folder.passwords = {replica.user: replica.password}
        folder.format = replica.format

    async def work(self, work: Any, chunks: AsyncIterator[bytes] | None) -> AsyncGenerator[bytes, None]:
        """Answer a message. The connection can break before and after the work is done."""
        outages, kind = self.outages, type(work).__name__

        async def travel(seconds_s: float = STEP_S) -> None:
            await asyncio.sleep(seconds_s)
            if not self.is_reached or outages != self.outages:
                raise UnreachableError(f"{self.name} does not answer")

        await travel(LONG_S if kind in ("ReadChanges", "WriteChanges", "CopyVolume") else STEP_S)
        if hasattr(work, "repository") or hasattr(work, "request") or kind in ("ReadBase", "SurveyChanges"):
            await self._target.reach(is_written=kind == "SaveData")
            await travel()
        given = b"".join([chunk async for chunk in chunks]) if chunks is not None else b""
        if kind == "HoldReplicas":
            self.held = set(work.replicas)
            try:
                yield b"held"
                await asyncio.sleep(work.most_s)
            finally:
                self.held = set()
            return
        answers = self._fill(kind, work) or self._copy(kind, work, given) or self._restore(kind, work)
        answers = answers or self._follow_changes(kind, work) or self._handle(kind, work)
        await travel()
        for answer in answers:
            yield msgspec.json.encode(answer)

    def _fill(self, kind: str, work: Any) -> list[object]:
        """Answer the calls for host folders. No service writes to one, so it is always empty."""
        match kind:
            case "FindFillable":
                return [work.volumes]
            case "StageFolder" | "StageLoaded":
                self._check_space()
                self.staged.add(work.volume)
                return [None]
            case "FinishFolder":
                self.staged.discard(work.volume)
                return [False]
        for key in (getattr(work, field, None) for field in ("volume", "one", "other")):
            assert not (key and is_host_folder(key)), f"{kind} treats a host folder as a volume"
        return []

    def _copy(self, kind: str, work: Any, given: bytes) -> list[object]:
        match kind:
            case "PrepareCopy":
                if (work.volume, "moving") not in self.folders:
                    self._rename((work.volume, "earlier"), (work.volume, "moving"))
                if self.folders.get((work.volume, ""), Folder()).system_id:
                    raise ConflictError("the node has other data of this volume", fix="rename or delete the folder")
                self._check_space()
                self.folders.setdefault((work.volume, "moving"), Folder())
            case "ListCopy":
                self._find(work.volume, "moving")
            case "ReadChanges":
                return [PassStart(started_at=1.0, files=1), self._find(work.volume)]
            case "WriteChanges":
                self._check_space()
                self._find(work.volume, "moving").fill_from(msgspec.json.decode(given, type=Folder))
            case "SummarizeVolume":
                folder = self._find(work.volume, "moving" if work.is_copy else "")
                return [FolderSummary(files=len(folder.rows), size_bytes=0, digest=str(sorted(folder.rows)))]
            case "FinishCopy":
                self._finish(work.volume, work.step, work.standby)
            case "ShiftFormer":
                return [self._shift(work.volume, f"former-{work.former}".rstrip("-"), work.step, work.standby)]
            case _:
                return []
        return [None]

    def _finish(self, volume: VolumeKey, step: str, standby: VolumeKey | None) -> None:
        renames = {
            "adopt": ("moving", ""),
            "disown": ("", "moving"),
            "retire": ("", "former"),
            "return standby": ("", "standby"),
        }
        drops = {"drop copy": ("moving",), "drop former": ("former",), "drop standby": ("standby", "earlier")}
        if step in renames:
            self._rename((volume, renames[step][0]), (volume, renames[step][1]))
        elif step in drops:
            for purpose in drops[step]:
                self.folders.pop((volume, purpose), None)
        elif step == "keep as standby":
            if (volume, "moving") in self.folders:
                self._rename((volume, "standby"), (volume, "earlier"))
                self._rename((volume, "moving"), (volume, "standby"))
        elif (new := (standby, "") if standby else (volume, "standby")) in self.folders:
            self._rename((volume, ""), (volume, "former"))
            self._rename(new, (volume, ""))
        elif (volume, "") not in self.folders:
            raise NotFoundError("the standby's data is missing")

    def _shift(self, volume: VolumeKey, purpose: str, step: str, standby: VolumeKey | None) -> bool:
        former = (volume, purpose)
        if step == "drop":
            self.folders.pop(former, None)
        elif step == "use":
            if former in self.folders and self.folders.get((volume, ""), Folder()).system_id:
                raise ConflictError("the node has other data of this volume")
            self._rename(former, (volume, ""))
            former = (volume, "")
        elif step != "check" and former not in self.folders:
            self._rename((standby or volume, "standby" if step == "keep copy" else ""), former)
            self.folders.setdefault(former, Folder()).is_standby = False
        return bool(self.folders.get(former, Folder()).system_id)

    def _restore(self, kind: str, work: Any) -> list[object]:
        snapshots = self._target.snapshots
        match kind:
            case "SaveData":
                replica, request, saved = self._find_replica(work), work.request, Folder()
                saved.fill_from(replica.folder)
                name, method = str(saved.inode), "files" if request.backup.method == "files" else "postgres"
                others = sorted(data_volume_names(replica.service) - {"data"})
                dump = (DataPart(name="data", file="data", snapshot=name),)
                files = (*dump, *(DataPart(name=one, file=one, snapshot=f"{name}-{one}") for one in others))
                parts = {"parts": files} if method == "files" else {"parts": dump, "files": files}
                backup = msgspec.structs.replace(request.backup, method=method, content=name, **parts)
                content = BackupContent(backup=backup, spec=request.spec)
                snapshots |= {part.snapshot: (Folder(), content) for part in files} | {name: (saved, content)}
                return [backup]
            case "ListSnapshots":
                return [[Snapshot(id=name, time=datetime.fromtimestamp(START, UTC)) for name in snapshots]]
            case "ListBackups":  # the records of backups are never lost here
                return [()]
            case "ReadBackup":
                return [snapshots[work.snapshot][1]]
            case "RestoreVolume":
                self._check_space()
                self.folders.setdefault((work.volume, ""), Folder()).fill_from(snapshots[work.part.snapshot][0])
                self.noted.add(work.volume)
            case "RestoreData":
                self._check_space()
                self._find_replica(work).folder.rows = set(snapshots[work.request.backup.content][0].rows)
                return ["1 table"]
            case "ExchangeVolumes":
                one, other = self.folders.get((work.one, ""), Folder()), self._find(work.other)
                self.folders[work.one, ""], self.folders[work.other, ""] = other, one
                self.noted.add(work.one)
            case "IdentifyVolume":
                return [str(self._find(work.volume).inode)]
            case "FindDatabases":
                return [[key for key in work.volumes if self.folders.get((key, ""), Folder()).system_id]]
            case "CheckTarget":
                return [0.1]
            case _:
                return []
        return [None]

    def _follow_changes(self, kind: str, work: Any) -> list[object]:
        changes = self._target.changes
        match kind:
            case "UploadChanges" | "HoldChanges":
                replica = self.replicas.get(work.allocation)
                if replica is None or replica.folder is None or replica.folder.is_standby:
                    return [()]
                if self._target.state == "well":
                    changes.upload(replica)
                return [[ChangeReport(target="nas", spans=changes.spans, has_uploaded=True)]]
            case "SurveyChanges":
                return [changes.spans]
            case "ReadBase":
                return [changes.read_base(work.covering)]
            case "ReplayChanges":
                self._check_space()
                changes.replay(work.request.covering, self._find_replica(work).folder)
                return [0.0]
            case "PullImage" if changes.spans:
                return [ImageConfig(architecture="amd64", os="linux")]
        return []

    def _handle(self, kind: str, work: Any) -> list[object]:
        match kind:
            case "MeasureVolumes":
                folders = [self.folders.get((key, ""), Folder()) for key in work.volumes]
                return [[VolumeUse(folder="", used_bytes=1, is_empty=not folder.system_id) for folder in folders]]
            case "FindEmptyStart":
                inode, folder = self.empty_starts.get(work.volume), self.folders.get((work.volume, ""), Folder())
                if work.known == str(inode):
                    self.filled[work.volume] = inode
                return [str(inode if inode == folder.inode else self.filled.get(work.volume, ""))]
            case "SurveyVolumes":
                kept = [
                    (key, name) for (key, name), one in self.folders.items() if one.system_id and key in work.volumes
                ]
                formers = [(key, name.removeprefix("former-")) for key, name in kept if name.startswith("former-")]
                return [NodeSurvey(formers=tuple(formers), left=tuple(self.doubted & {*work.own}))]
            case "RemoveVolume":
                self.folders.pop((work.volume, ""), None)
                self.noted.discard(work.volume)
                self.filled.pop(work.volume, None)
            case "CopyVolume":
                source = self._find(work.source)
                self._check_space()
                if self.folders.get((work.volume, ""), Folder()).system_id:
                    raise ConflictError("the volume already has data")
                self.folders.setdefault((work.volume, ""), Folder()).fill_from(source)
                self.noted.add(work.volume)
            case "TransferDatabases":
                self._check_space()
                source, target = (self._find_replica(SimpleNamespace(place=one)) for one in (work.source, work.target))
                target.folder.rows = set(source.folder.rows)
                return [Transferred(tables=1, rows=len(source.folder.rows))]
            case "FindSecret":
                return [""]
            case "RunCommand":
                replica = self._find_replica(work)
                result = replica.run_script(work.argv[2], work.env) if len(work.argv) > 2 else None
                return [result or ExecResult(0, self._run(replica.folder, work.argv).encode(), b"")]
            case "PullImage" | "CreateRepository" | "SaveState" | "CopyFiles" | "AddFiles" | "RemoveImages":
                pass
            case "CheckOrders" | "CheckSnapshots" | "OpenRepository":
                pass
            case _:
                raise NotServedError("the node cannot do this yet", why=kind)
        return [None]

    def _run(self, folder: Folder, argv: tuple[str, ...]) -> str:
        if argv == prepare_command():
            return "170002 5432 replica 0 /var/lib/postgresql/data/db"
        if argv == watch_command():
            state = "streaming" if self._find_standbys(folder) else "-"
            words = (state, "0", "reserved" if folder.has_slot else "lost", str(folder.system_id))
            return " ".join(words if "system_identifier" in argv[-1] else words[:3])
        if argv == promote_command():
            folder.is_standby = False
            return f"1800000000.5 {len(folder.rows)}"
        answers = {READ_COMMAND: "{}", inspect_command(): "0 0 - -", probe_command(): f"0 {len(folder.rows)}"}
        return answers.get(argv, "1800000000.5")

    def _find(self, volume: VolumeKey, purpose: str = "") -> Folder:
        if (volume, purpose) not in self.folders:
            raise NotFoundError(f"volume {'/'.join(volume)} has no data yet")
        return self.folders[volume, purpose]

    def _find_replica(self, work: Any) -> Replica:
        replica = self.replicas.get(work.place.allocation)
        if replica is None or replica.folder is None:
            raise HostError("the container does not run")
        return replica

    def _rename(self, old: tuple[VolumeKey, str], new: tuple[VolumeKey, str]) -> None:
        if old in self.folders:
            self.folders[new] = self.folders.pop(old)
            if not old[1]:
                self.noted.discard(old[0])
                self.filled.pop(old[0], None)
                self.empty_starts.pop(old[0], None)
            if not new[1]:
                self.noted.add(new[0])

    def _check_space(self) -> None:
        if self.is_full or self.is_nearly_full:
            raise ConflictError("the disk is too full for the volume", fix="free space there, or choose another node")
