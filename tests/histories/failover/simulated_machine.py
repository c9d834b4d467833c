"""A machine with a model of PostgreSQL's replication. Its fence is the product's, on the virtual clock."""

import asyncio
import copy
import dataclasses
import itertools
from collections.abc import AsyncGenerator, Iterable
from pathlib import Path
from typing import Any

import msgspec

from histories.simulated_nodes import Folder, Node, Replica, Target
from histories.simulated_server import CONFIG
from histories.virtual_time import VirtualClock
from zlayer.data.standby import commits_core, positions_core, standby_core
from zlayer.errors import HostError
from zlayer.model.allocation import ExitRecord
from zlayer.model.fencing_core import can_be_outvoted
from zlayer.model.node import NodeRecord
from zlayer.node.agent import disk_health_core
from zlayer.node.agent.fence import Fence, _WatchList
from zlayer.node.agent.node_fence import CONTACT_COMMAND, NodeFence, Running
from zlayer.node.runtime.protocol import ExecResult

TOO_MANY = b"psql: error: connection to server failed: FATAL:  sorry, too many clients already"
PIDS = itertools.count(1)
SLOW_TICKS = 70  # between two flushes of a slow disk
_NAMES = ("prepare", "watch", "inspect", "probe", "promote", "read_part", "write_parts", "shut_down", "last_shutdown")
COMMANDS = {getattr(standby_core, f"{name}_command")(): name for name in _NAMES} | {
    commits_core.READ_COMMAND: "read",
    commits_core.CHANGE_COMMAND: "change",
    commits_core.BARRIER_COMMAND: "barrier",
    CONTACT_COMMAND: "contact",
    positions_core.POSITION_COMMAND: "position",
    positions_core.ADMIT_COMMAND: "admit",
    positions_core.REFUSE_COMMAND: "refuse",
}


@dataclasses.dataclass(eq=False)
class Postgres:
    """What a data folder has besides its rows. A position is an index of `log`."""

    log: list[int]  # rows; 0: another record
    names: str = ""
    slot: str = ""  # the build of the standby that may connect
    setting: int = 100  # `max_connections` in the files
    limit: int = 100  # in effect
    least: int = 100  # in the control file
    connections: int = 0  # that the app holds
    digest: str = "-"
    replayed: int = 0
    started_at: int = 0  # the end of the log at the last start
    is_broken: bool = False  # it exits at each start
    refuses_standby: bool = False
    shut_down_at: float = 0.0  # if the log ends with a shutdown
    standby: "Postgres | None" = None  # connected
    replied_at: float = 0.0
    reaches_primary: bool = False
    waiting: dict[str, tuple[int, float, int]] = dataclasses.field(default_factory=dict)  # client: row, time, position


class MemoryFence(Fence):
    """Keeps the watcher's list in `files`."""

    def __init__(self, path: Path, files: dict[Path, _WatchList]) -> None:
        super().__init__(path, CONFIG.nodes, now=asyncio.get_running_loop().time)
        self._files, self._written = files, files.get(path)
        self._heard_at = self._written and self._written.heard_at

    def guard(self, pids: Iterable[int]) -> None:
        if self._heard_at is not None:
            times = {"heard_at": self._heard_at, "kill_at": self._heard_at + self._deadlines.kill_s}
            self._written = self._files[self.path] = _WatchList(processes=tuple(pids), **times)

    def remove(self) -> None:
        self._files.pop(self.path, None)


class Machine(Node):
    """`fence` is None while the control process does not run."""

    def __init__(self, record: NodeRecord, servers: int, target: Target, folder: Path) -> None:
        super().__init__(record.name, target, list)
        self.record, self._run_folder = record, folder
        self.needs_fence = record.role == "server" and can_be_outvoted(is_voter=True, voters=servers)
        self.fence: NodeFence | None = None
        self.wants_control = True
        self.is_frozen = False
        self.boots = 1
        self.ahead_s = 0.0  # by how much its wall clock is wrong
        self.steady_ahead_s = 0.0  # the same, when its control process started
        self.disk = ""  # its fault: hung, broken or slow
        self.disk_health = disk_health_core.DiskHealth()
        self.answers_without_disk = False  # PostgreSQL may answer from memory while its disk hangs
        self._faulty_ticks = 0
        self._snapshot: tuple[Any, ...] = ()
        self.idle_at = 0  # the revision whose orders need no further work
        self.reported_at = 0.0
        self.closed_at: dict[int, float] = {}  # by pid
        self.changes: list[Any] = []  # all commands that changed whether commits wait
        self.before_promotion = lambda: None
        self._files: dict[Path, _WatchList] = {}
        self._databases: dict[int, Postgres] = {}

    @property
    def is_up(self) -> bool:
        return self.is_on and not self.is_frozen

    @property
    def steady_time(self) -> float:
        return VirtualClock(self.steady_ahead_s).now()

    @property
    def can_flush(self) -> bool:
        return not self.disk or (self.disk == "slow" and self._faulty_ticks % SLOW_TICKS == 0)

    def test_disk(self) -> None:
        """Do in one tick what the agent's probe does."""
        self._faulty_ticks = self._faulty_ticks + 1 if self.disk else 0
        deadline_s, health = disk_health_core.DEADLINE_S, self.disk_health
        if not self.disk:
            self.disk_health = disk_health_core.note_success(health)
        elif self._faulty_ticks >= deadline_s:
            passed_s = deadline_s if self._faulty_ticks == deadline_s else 1.0
            self.disk_health = disk_health_core.note_failure(health, passed_s, f"it is {self.disk}")

    def take_snapshot(self) -> None:
        for folder in self.folders.values():
            self.database(folder)
        unconnected = {key: dataclasses.replace(one, standby=None, waiting={}) for key, one in self._databases.items()}
        self._snapshot = copy.deepcopy((self.folders, unconnected, self.noted))

    def restore_snapshot(self) -> None:
        self.folders, self._databases, self.noted = self._snapshot

    async def work(self, work: Any, chunks: Any) -> AsyncGenerator[bytes, None]:
        is_read = getattr(work, "argv", None) == commits_core.READ_COMMAND
        while self.disk == "hung" and not (is_read and self.answers_without_disk):  # noqa: ASYNC110 - virtual time
            await asyncio.sleep(1)
        if self.disk == "broken":
            raise HostError("Input/output error")
        async for answer in super().work(work, chunks):
            yield answer

    def database(self, folder: Folder) -> Postgres:
        if folder.inode not in self._databases:
            self._databases[folder.inode] = Postgres(sorted(folder.rows))
        return self._databases[folder.inode]

    def list_running(self) -> list[Running]:
        return [Running(key, one.service, one.status.pid) for key, one in self.replicas.items() if one.status.pid]

    def start_control(self) -> None:
        self.steady_ahead_s = self.ahead_s
        self.fence = NodeFence(
            self.record, self._run_folder, CONFIG.nodes, lambda path: MemoryFence(path, self._files), self.list_running
        )
        self.fence._list_files = lambda: {path for path in self._files if path.name != "fence.json"}
        self.fence.adopt()

    def lose_power(self) -> None:
        self.is_on, self.is_frozen, self.fence = False, False, None
        self._files.clear()
        self.boots, self.disk_health, self._faulty_ticks = self.boots + 1, disk_health_core.DiskHealth(), 0
        for running in self.list_running():
            self.stop(self.replicas[running.id], "shut-down")

    async def apply_fence(self, now: float, *, asks: bool) -> None:
        """Do what the agent and the watcher do. Each replica uses its whole grace period."""

        async def run(allocation: str, argv: tuple[str, ...]) -> str:
            replica = self.replicas.get(allocation)
            return self._answer(replica, COMMANDS[argv], {}) if replica and self._can_connect(replica, argv) else ""

        due = {pid for one in self._files.values() if one.kill_at <= now for pid in one.processes}
        if (fence := self.fence) and asks:
            await fence.ask_standbys(run)
            await fence.guard()
        if not (due or self.closed_at or (fence and fence.servers.is_closed)):
            return
        for running in self.list_running():
            if fence and fence.is_closed(running.service, running.id):
                self.closed_at.setdefault(running.pid, now)
            if running.pid in due or now > self.closed_at.get(running.pid, now) + CONFIG.nodes.fence_grace_s:
                self.stop(self.replicas[running.id], "cut-off")

    def stop(self, replica: Replica, cause: str) -> None:
        now, self.idle_at = self.steady_time, 0
        if replica.folder is not None:
            own = self.database(replica.folder)
            if cause == "stopped" and own.standby is not None and len(own.standby.log) == len(own.log):
                own.standby.shut_down_at = VirtualClock(self.ahead_s).now()
            own.standby, own.waiting, own.connections = None, {}, 0
        self.closed_at.pop(replica.status.pid, None)
        ended = ExitRecord(code=1, at=now, cause=cause)
        replica.folder = None
        replica.status = msgspec.structs.replace(replica.status, phase="stopped", exit=ended, health="unknown", pid=0)

    def _restore(self, kind: str, work: Any) -> list[object]:
        if kind == "ExchangeVolumes":
            self.database(self._find(work.other)).names = ""
        return super()._restore(kind, work)

    def _handle(self, kind: str, work: Any) -> list[object]:
        if kind != "RunCommand" or work.argv not in COMMANDS:
            return super()._handle(kind, work)
        if COMMANDS[work.argv] == "change" and work not in self.changes:
            self.changes.append(work)
        replica = self._find_replica(work)
        if not self._can_connect(replica, work.argv):
            return [ExecResult(2, b"", TOO_MANY)]
        return [ExecResult(0, self._answer(replica, COMMANDS[work.argv], work.env).encode(), b"")]

    def _can_connect(self, replica: Replica, argv: tuple[str, ...]) -> bool:
        """The app is a superuser, so it also takes the reserved connections. Replication has its own limit."""
        own = self.database(replica.folder) if replica.folder is not None else None
        return own is None or own.connections < own.limit or "replication=database" in " ".join(argv)

    def _answer(self, replica: Replica, command: str, env: dict[str, str]) -> str:
        if (folder := replica.folder) is None:
            raise HostError("the container does not run")
        own = self.database(folder)
        if command == "promote":
            self.before_promotion()
        end, flushed = len(own.log), own.standby and len(own.standby.log)
        match command:
            case "prepare":
                own.slot, own.standby, own.refuses_standby = "", None, False
            case "admit" | "refuse":
                own.refuses_standby = command == "refuse"
            case "position":
                return msgspec.json.encode({"timeline": 1, "replayed": own.replayed, "received": end}).decode()
            case "change" if own.names == env["FROM_NAMES"]:
                own.names = env["TO_NAMES"]
            case "contact":
                own.log.append(0)
            case "write_parts":
                own.setting, own.digest = int(env["PART0"]), env["DIGEST"]
            case "shut_down":
                self.stop(replica, "stopped")
            case "promote" if own.limit < own.least:
                self.stop(replica, "ended")
                raise HostError("recovery aborted because of insufficient parameter settings")
            case "promote":
                folder.is_standby, folder.rows = False, set(own.log) - {0}
            case "read":
                state = {"position": end, "flushed": flushed, "is_awaited": bool(own.names and own.standby)}
                state |= {"system_id": str(folder.system_id), "timeline": 1, "started_at": own.started_at}
                state |= {"is_flushing": not self.can_flush, "is_exhausted": own.connections >= own.limit}
                return msgspec.json.encode({"names": own.names, "saved_names": own.names, **state}).decode()
        lacking = f"max_connections={own.least}" if own.limit < own.least else "-"
        slot = f"{'streaming' if own.standby else '-'} 0 {'reserved' if own.slot else 'lost'}"
        return {
            "prepare": "170002 5432 replica 0 /data/db",
            "watch": f"{slot} {folder.system_id} {own.replied_at} {end} {own.setting}",
            "inspect": f"{end} {own.replayed} {lacking} {own.digest}",
            "probe": f"{own.reaches_primary:d} {end}",
            "promote": f"1800000000.5 {end}",
            "read_part": f"{own.setting}|{own.setting}",
            "last_shutdown": str(own.shut_down_at),
            "barrier": str(end),
            "contact": f"{end}|{flushed or 0}|1",
        }.get(command, "")
