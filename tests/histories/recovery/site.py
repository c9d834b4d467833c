"""A server and its workers, from one installation or restore of the state on. Its store is a file while it is off."""

import asyncio
import contextlib
import functools
import secrets
import tempfile
from collections.abc import AsyncIterator, Iterator, Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import msgspec
import pytest

from histories.memory_store import MemoryStore, Records
from histories.recovery.buckets import Buckets, Process
from histories.recovery.machine import Database, DumpSave, Machine
from histories.recovery.plans import check_plan, read_contents
from histories.simulated import SimulatedWorld
from histories.simulated_nodes import Node, Target
from histories.simulated_server import DATA, SERVER, NoImages, Server
from histories.terminal import Terminal
from histories.virtual_time import VirtualClock
from zlayer.api.routes import data as routes
from zlayer.base.aio import supervise
from zlayer.config import Config
from zlayer.control import Admission, Deployments, Secrets
from zlayer.control.dispatch import StoreUpstream
from zlayer.control.jobs.jobs import JobController
from zlayer.control.nodes.outages import OutageController
from zlayer.control.replicas.restart import RestartController
from zlayer.control.rollout.rollout import RolloutController
from zlayer.control.scheduler import Scheduler
from zlayer.data import Backups, DataParts, NodeImages, build_data, fetch_branch, is_rehearsing, note_writer, restore
from zlayer.link import Nodes
from zlayer.model.cluster import ClusterIdentity
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.node import NodeRecord
from zlayer.security.keys import KeyringFile, SealingKey
from zlayer.store import CLUSTER, Put, Tables, WatchCache

CONFIG = Config()
OUTAGES = ("targets", "disk")  # no target answers; the server cannot check its volumes for files
_LOOPS = {
    "checks of backup targets",
    *("backups", "backups of data", "copies of backups", "continuous backups", "later backups of data"),
    *("restores of data", "missing data", "upgrades of data", "moves of volumes", "standbys", "generations of volumes"),
}


@contextlib.asynccontextmanager
async def _open_file(path: Path, *_: object) -> AsyncIterator[MemoryStore]:
    """Stands for `SqliteStore`, whose threads cannot run in virtual time."""
    records = await _read_records(path)
    yield MemoryStore(records)
    _write_records(records, path)


async def _read_records(path: Path) -> Records:
    records, items = Records(), msgspec.msgpack.decode(path.read_bytes()) if path.exists() else {}  # noqa: ASYNC240
    await MemoryStore(records).txn((), [Put(*item) for item in items.items()])
    return records


def _write_records(records: Records, path: Path) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(msgspec.msgpack.encode({key: item.value for key, item in records.items.items()}))


@contextlib.contextmanager
def simulated_programs(buckets: Buckets) -> Iterator[None]:
    """Replace restic, PostgreSQL, SQLite and the machine's clock."""
    clock = SimpleNamespace(time=lambda: VirtualClock().now(), monotonic=lambda: VirtualClock().now())
    replaced = {
        "node.agent.data.restic.ResticProcess": functools.partial(Process, buckets),
        "node.agent.data.node_data.ReplicaSave": DumpSave,
        "node.agent.continuous.database_uploads.Database": Database,
        "node.agent.continuous.target_uploads.piece_command": lambda _, piece: piece,
        "node.agent.continuous.target_uploads._guard_folder": lambda *_: None,
        "node.agent.continuous.stored_changes.time": clock,
        "node.agent.data.node_data.time": clock,
        "node.agent.data.restic.time": clock,
        "data.backups.data_schedule.time": clock,
        "data.state.sandbox.create_store_file": lambda *_, **__: None,
        "data.state.restore.read_position": lambda _: (0, 0),
        "data.state.restore.own_node": lambda _: SERVER,
        "api.routes.data.log_write": lambda *_, **__: None,
        **{f"data.state.{module}.SqliteStore": _open_file for module in ("sandbox", "adapt_state", "later_keys")},
    }
    with pytest.MonkeyPatch.context() as patch:
        for name, value in replaced.items():
            patch.setattr(f"zlayer.{name}", value)
        yield


class Control(Server):
    """One run of `zlayer serve`, with the loops that back up, list and expire."""

    def __init__(self, records: Records, cache: WatchCache, nodes: dict[str, Machine], buckets: Buckets) -> None:
        self._buckets = buckets
        self._nodes, self._cache, own = nodes, cache, nodes[SERVER]
        self._store = store = MemoryStore(records)
        self._clock = clock = own.clock
        tables, ring = Tables(store), KeyringFile(own.paths.sealing_keys).load()
        state = (tables, cache, clock, CONFIG)
        self.admission, self.deployments = Admission(store, *state), Deployments(*state)
        calls = Nodes(SERVER, functools.partial(self.work, SERVER), None, self)
        parts = DataParts(
            cache=cache,
            clock=clock,
            wall_clock=clock,
            config=msgspec.structs.replace(own.config, is_rehearsal=is_rehearsing(own.paths)),
            nodes=calls,
            images=NodeImages(calls, NoImages(), None),
            sealer=ring,
            secrets=Secrets(tables, cache, ring, clock),
            later_backups_mark=own.paths.later_backups if own.paths.later_backups.exists() else None,
        )
        backups = Backups(tables, cache, ring, clock, own.config, SERVER, SERVER)
        self._connect(data := build_data(tables, self.admission, backups, parts))
        turns = (
            Scheduler(store, *state).turn,
            OutageController(*state).turn,
            RolloutController(store, tables, cache, self.admission, clock, CONFIG).turn,
            RestartController(store, *state).turn,
            JobController(*state).turn,
            *(turn for name, turn in data.loops(store).items() if name in _LOOPS),
        )
        self._tasks = {asyncio.create_task(supervise(turn.__qualname__, turn, clock, CONFIG.loop)) for turn in turns}

    async def run(self, line: str) -> Any:
        """A restore of one service runs the command line's code, which chooses the backup, and returns its output."""
        if line.startswith("restore shop/") and not line.endswith("--undo"):
            return await Terminal(self.deps).restore(line.split()[1:])
        return await super().run(line)

    async def _restore_all(self) -> str:
        before = read_contents(self._nodes.values())
        printed = await super()._restore_all()
        check_plan(printed, self._buckets, before, read_contents(self._nodes.values()))
        return printed

    async def call(self, route: str, *arguments: object) -> Any:
        """Call a function of the API."""
        return await getattr(routes, route).fn(*arguments, self.deps, None)


class Site(SimulatedWorld):
    """Its nodes follow their orders as those of `SimulatedWorld` do."""

    def __init__(self, buckets: Buckets, machine: Machine, ancestors: Sequence[str] = ()) -> None:
        self.name, self.ancestors, self.since = secrets.token_hex(4), ancestors, machine.clock.now()
        self.machine, self.is_on = machine, False
        self._buckets, self._clock, self._nodes, self._wakeups = buckets, machine.clock, {SERVER: machine}, {}

    async def restore_state(self, source: str | Path, key: SealingKey, at: str = "", **options: bool) -> None:
        """Do what `zlayer backup restore` does with a target's address, or with a file."""
        paths = self.machine.paths
        self.machine.write_folders()
        with tempfile.TemporaryDirectory(dir=paths.run) as folder, pytest.MonkeyPatch.context() as patch:
            patch.setattr("zlayer.data.state.machine_folders.folder_path", self.machine.locate)
            file, target = (
                (source, None) if isinstance(source, Path) else await fetch_branch(source, {}, key, Path(folder), at)
            )
            self.source = target
            await restore(file, paths, (key,), self._clock, self.machine.replicas, source=target, **options)

    async def start(self) -> None:
        paths, self.is_on = self.machine.paths, True
        self._records = await _read_records(paths.store)
        self._store = MemoryStore(self._records)
        self._tables = self.tables = tables = Tables(self._store)
        self._cache = self.cache = WatchCache(self._store, tables.watched, self._clock, CONFIG.store, CONFIG.loop)
        self._upstream = StoreUpstream(self._store, tables, self._cache, CONFIG)
        if not paths.store.exists():
            KeyringFile(paths.sealing_keys).create(self._clock.now())
            await tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
            await tables.identity.put(CLUSTER, ClusterIdentity(id=self.name, created_at=self._clock.now()))
        if lineage := (await tables.lineage.get(CLUSTER)).value:  # a real store has the time of its restore as epoch
            identity = (await tables.identity.get(CLUSTER)).value
            await tables.identity.put(CLUSTER, msgspec.structs.replace(identity, epoch=int(lineage.writers[-1].since)))
        await note_writer(paths, tables)
        for stored in await tables.stats.all():  # their leases have ended
            await tables.stats.delete(stored.key)
        self._nodes = {one.key[0]: _Lost(one.key[0]) for one in await tables.nodes.all()}
        self._tasks = [asyncio.create_task(self._cache.run())]
        await self._cache.reached(await self._store.revision())
        await self.join(self.machine)
        self._server = self.control = Control(self._records, self._cache, self._nodes, self._buckets)

    async def join(self, machine: Machine) -> None:
        name, sizes = machine.name, {"cpu_millicores": 4000, "memory_bytes": 2**34}
        role = "server" if name == SERVER else "worker"
        record = NodeRecord(id=name, name=name, version="0", role=role, editions=KNOWN, started_at=1.0, **sizes)
        self._nodes[name], machine.is_on, machine._find_standbys = machine, True, self._find_standbys
        self._buckets.authors[str(machine.paths.backup_cache)] = self.name
        await self._tables.nodes.put(name, record)
        await self._report(name)
        self._tasks.append(asyncio.create_task(self._follow_orders(machine)))
        await asyncio.sleep(0)
        self._wakeups[name].notify()

    @property
    def workers(self) -> list[Machine]:
        return [node for node in self._nodes.values() if node.is_on and node is not self.machine]

    async def stop(self, *, survivors: Sequence[Machine] = ()) -> None:
        """End the control process, and switch off all machines but the `survivors`."""
        if self.is_on:
            self.is_on = False
            await super().stop()
            _write_records(self._records, self.machine.paths.store)
            self.machine.end_uploads(of_running=True)
            for machine in {self.machine, *self.workers} - {*survivors}:
                machine.end_uploads(of_running=True)
                self._stop_processes(machine)

    @contextlib.contextmanager
    def suffer(self, outage: str) -> Iterator[None]:
        """Cause one of `OUTAGES` until the block ends. Empty: none."""
        self._buckets.is_unreachable, self.machine.is_disk_slow = outage == "targets", outage == "disk"
        try:
            yield
        finally:
            self._buckets.is_unreachable = self.machine.is_disk_slow = False

    @property
    def has_outage(self) -> bool:
        return self._buckets.is_unreachable or self.machine.is_disk_slow

    def has_rows(self, rows: set[int]) -> bool:
        """Return whether a node that runs has these rows in the database's volume."""
        folders = (node.folders.get((DATA, "")) for node in self._nodes.values() if node.is_on)
        return any(folder is not None and rows <= folder.rows for folder in folders)

    def write(self) -> None:
        """Add a row to the database, if it runs."""
        for replica in (one for node in self._nodes.values() for one in node.running("shop")):
            for folder in (*self._find_standbys(replica.folder), replica.folder):
                folder.rows |= {*replica.folder.rows, int(self._clock.now() * 10) * 100_000 + int(self.name[:4], 16)}

    def _write(self) -> None:
        """Only the history writes, so that it knows the rows."""


class _Lost(Node):
    def __init__(self, name: str) -> None:
        super().__init__(name, Target(), lambda _: [])
        self.is_on = False
