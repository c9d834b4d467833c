"""A world for histories in one process: the real control process, simulated nodes, and virtual time."""

import asyncio
import contextlib
import itertools
import logging
from collections.abc import Collection, Sequence

import msgspec

from histories.memory_store import MemoryStore, Records
from histories.rules import PREVIEW_ROW, WORKERS, Answer, Run, ViolationError, is_lasting, is_other
from histories.simulated_nodes import MISSING, Folder, Node, Replica, Target
from histories.simulated_server import CONFIG, DATA, KEEP_S, SERVER, Server, Style
from histories.steps import Step, has_moments
from histories.virtual_time import VirtualClock, VirtualLoop
from zlayer.base.aio import Wakeup
from zlayer.control.dispatch import StoreUpstream
from zlayer.errors import NotFoundError
from zlayer.model.allocation import Allocation, AllocationStatus, ExitRecord
from zlayer.model.deployment import Service
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.storage.data import TargetRequest
from zlayer.model.storage.moments_core import format_utc
from zlayer.model.storage.written_data import secret_in
from zlayer.store import CLUSTER, Tables, WatchCache, allocation_spec, read_sealed_secret

START_S = 0.5  # until a node follows its orders
MAX_VOLUME_WRITES = 100  # of one record in a minute
WRITE_S = 4.0  # the client writes so often, and also before each message to a node
QUIET_S = 700.0
LIMIT_S = 5 * 3600.0  # for a whole history


class SimulatedWorld:
    """Implements `histories.rules.World`."""

    def __init__(self, method: str, *, has_edits: bool = False, is_continuous: bool = False) -> None:
        self.acknowledged: set[int] = set()
        self.written_twice: list[str] = []
        self.is_masked = method != "files"
        self.keep_s = KEEP_S
        self._style = Style(method, has_password=self.is_masked or has_edits, is_continuous=is_continuous)
        self._edits: list[str] = []
        self._rows = itertools.count(1)
        self._clock = VirtualClock()
        self._records = Records()
        self._store = MemoryStore(self._records)
        self._tables = Tables(self._store)
        self._cache = WatchCache(self._store, self._tables.watched, self._clock, CONFIG.store, CONFIG.loop)
        self._upstream = StoreUpstream(self._store, self._tables, self._cache, CONFIG)
        self._target = Target()
        self._nodes = {name: Node(name, self._target, self._find_standbys) for name in (SERVER, *WORKERS)}
        self._wakeups: dict[str, Wakeup] = {}
        self._tasks: list[asyncio.Task[None]] = []

    async def start(self) -> None:
        await self._tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
        for name in self._nodes:
            role = "server" if name == SERVER else "worker"
            sizes = {"cpu_millicores": 4000, "memory_bytes": 2**34}
            record = NodeRecord(id=name, name=name, version="0", role=role, editions=KNOWN, started_at=1.0, **sizes)
            await self._tables.nodes.put(name, record)
            await self._report(name)
        self._tasks = [asyncio.create_task(self._cache.run()), asyncio.create_task(self._keep_writing())]
        await self._cache.reached(await self._store.revision())
        self._tasks += [asyncio.create_task(self._follow_orders(self._nodes[name])) for name in WORKERS]
        self._server = Server(self._records, self._cache, self._nodes, self._style, self._edits)
        await self._report_again()
        await self._server.targets.put("nas", TargetRequest(address="/nas"))

    def check_locks(self) -> None:
        """Raise ViolationError if a loop has locked a volume in each of its turns: every lock is a write to disk."""
        for key, times in self._records.written_at.items():
            spans_s = (last - first for first, last in zip(times, times[MAX_VOLUME_WRITES:], strict=False))
            if key.startswith(self._tables.volumes.prefix) and min(spans_s, default=60) < 60:
                raise ViolationError(f"{key} was written over {MAX_VOLUME_WRITES} times in a minute")

    async def stop(self) -> None:
        await self._server.kill()
        for task in self._tasks:
            if task.done():
                task.result()
            task.cancel()

    # -- what histories do ---------------------------------------------------------------------------------------------

    async def type(self, line: str) -> Answer:
        self._write()
        return await self._server.type(line)

    async def cause(self, fault: str, argument: str = "") -> None:
        self._write()
        node = self._nodes.get(argument)
        match fault:
            case "power off" | "cut":
                node.is_on, node.is_cut = node.is_on and fault == "cut", node.is_cut or fault == "cut"
                node.outages += 1
                self._tasks.append(asyncio.create_task(self._lose_contact(node, node.outages)))
                if not node.is_on:
                    self._stop_processes(node)
            case "return":
                node.is_on, node.is_cut = True, False
                node.outages += 1
                await self._report(node.name)
                self._wakeups[node.name].notify()
            case "lose folders":
                node.folders.clear()
            case "create other folders":
                for one in self._nodes.values():
                    for key in one.noted & {("shop", "more")}:
                        one.folders.setdefault((key, ""), Folder())
            case "fill disk":
                node.is_full = True
            case "nearly fill disk":
                node.is_nearly_full = True
            case "empty disks":
                for one in self._nodes.values():
                    one.is_full = one.is_nearly_full = False
            case "target":
                self._target.state = argument
            case "clock ahead":
                await self._restart(20 * 86400.0)
                await self.sleep(30.0)
                await self._restart()
            case "kill leader":
                await self._restart()

    async def sleep(self, seconds_s: float) -> None:
        await asyncio.sleep(seconds_s)

    async def settle(self) -> None:
        deadline = self._clock.now() + QUIET_S
        await self.sleep(20.0)
        while await self.read_service() is None and self._clock.now() < deadline:
            await self.sleep(20.0)

    async def wait_for_nodes(self, names: Collection[str]) -> None:
        await self.sleep(45.0)  # virtual time; the nodes report, and the leader tidies up, several times

    async def find_nodes(self) -> dict[str, str]:
        standbys = (*self._server.standbys.list(), *self._server.volumes.standbys())
        homes = [view for view in self._server.volumes.list() if view.name == "shop/data"]
        found = {"home": homes, "standby": standbys}
        return {role: views[0].node for role, views in found.items() if views and views[0].node}

    def read_time(self) -> str:
        return format_utc(self._clock.now() + 1e-6)

    async def find_former(self) -> str:
        formers = [former for view in self._server.volumes.list() for former in getattr(view, "formers", ())]
        commands = [former.command.removeprefix("zlayer ") for former in formers if "--former" in former.command]
        return commands[0] if commands else ""

    async def read_service(self) -> set[int] | None:
        replica = self._find_serving()
        return None if replica is None else set(replica.folder.rows)

    async def read_as_app(self) -> set[int] | None:
        replica = self._find_serving()
        return (
            None if replica is None or replica.log_in(replica.password, replica.database) else set(replica.folder.rows)
        )

    def _find_serving(self) -> Replica | None:
        for node in self._nodes.values():
            for replica in node.running("shop"):
                stored = self._cache.find(self._tables.allocations, replica.allocation.id).value
                if node.is_reached and stored is not None and stored.desired == "running":
                    return None if replica.folder.is_standby else replica
        return None

    async def read_shown(self, without: Sequence[str]) -> set[int]:
        places = []
        for view in (view for view in self._server.volumes.list() if is_lasting(view.name)):
            key = tuple(view.name.split("/"))
            places += [(view.node, key, ""), *((name, key, "former") for name in WORKERS)]
            if view.standby is not None and view.standby.copied_at:
                # The last two only for the moment in which a new copy or a takeover is recorded
                places += [(view.standby.node, key, purpose) for purpose in ("standby", "earlier", "")]
            for former in getattr(view, "formers", ()):
                purposes = (f"former-{former.id}", *(("", "standby") if former.is_pending else ()))
                places += [(former.node, key, purpose) for purpose in purposes]
                if former.is_pending:  # a silent node has not renamed its streaming standby's folder yet
                    places.append((former.node, (f"{key[0]}-db-standby", *key[1:]), ""))
        for view in self._server.standbys.list():
            places += [(view.node, DATA, "")] if view.state == "switching" else []
        nodes = {name: node for name, node in self._nodes.items() if name not in without}
        folders = [nodes[name].folders.get((key, purpose)) for name, key, purpose in places if name in nodes]
        with contextlib.suppress(NotFoundError):
            folders += [self._target.snapshots[one.content][0] for one in self._server.backups.list("shop", "db")]
        return set().union(*(folder.rows for folder in folders if folder is not None))

    async def read_disk(self, node: str) -> set[int]:
        folders = self._nodes[node].folders.items()
        return set().union(*(folder.rows for (key, _), folder in folders if "-proof-" not in key[0]))

    async def write_previews(self) -> None:
        for replica in self._list_previews():
            replica.folder.rows = {PREVIEW_ROW}

    async def read_previews(self) -> dict[str, set[int]]:
        return {replica.allocation.deployment: set(replica.folder.rows) for replica in self._list_previews()}

    async def list_others(self) -> list[str]:
        names = {key[0] for key in self._cache.snapshot(self._tables.deployments)}
        names |= {view.name for view in self._server.volumes.list()}
        nodes = [node for node in self._nodes.values() if self._cache.find(self._tables.nodes, node.name).value]
        names |= {"/".join(key) for node in nodes for key, _ in node.folders}
        return sorted(filter(is_other, names))

    def _list_previews(self) -> list[Replica]:
        replicas = (one for node in self._nodes.values() if node.is_reached for one in node.replicas.values())
        return [one for one in replicas if one.folder is not None and "-preview-" in one.allocation.deployment]

    async def read_advice(self) -> str:
        return await self._server.explain()

    # -- the machines --------------------------------------------------------------------------------------------------

    async def _restart(self, ahead_s: float = 0.0) -> None:
        await self._server.kill()
        self._server = Server(self._records, self._cache, self._nodes, self._style, self._edits, ahead_s)
        await self._report_again()

    async def _report_again(self) -> None:
        """A new control process starts no job until the nodes have reported to it."""
        for node in self._nodes.values():
            if node.is_reached and self._cache.find(self._tables.stats, node.name).value is not None:
                await self._report(node.name)

    async def _report(self, name: str) -> None:
        await self._tables.stats.put(name, NodeStats(node=name, at=self._clock.now(), routing_revision=10**9))

    async def _lose_contact(self, node: Node, outage: int) -> None:
        """Let the node's lease expire; later it stops its singletons."""
        await self.sleep(CONFIG.nodes.lease_s)
        if node.outages == outage or not node.is_reached:
            await self._tables.stats.delete(node.name)
        await self.sleep(CONFIG.nodes.fence_s - CONFIG.nodes.lease_s)
        if not node.is_reached and self._cache.find(self._tables.stats, node.name).value is None:
            self._stop_processes(node)

    def _stop_processes(self, node: Node) -> None:
        for replica in node.replicas.values():
            if replica.folder is not None:
                ended = ExitRecord(code=137, at=self._clock.now(), reason="the machine has stopped it")
                replica.folder = None
                replica.status = msgspec.structs.replace(replica.status, phase="stopped", exit=ended, health="unknown")

    async def _follow_orders(self, node: Node) -> None:
        changed = self._wakeups[node.name] = self._cache.changed(self._tables.allocations)
        is_delayed = False  # a restart has to wait for its time
        while True:
            is_creating = any(one.status.phase == "creating" for one in node.replicas.values())
            await changed.wait(5.0 if is_creating or is_delayed else None)
            await self.sleep(START_S)
            if not node.is_reached:
                continue
            self._write()
            records = self._cache.snapshot(self._tables.allocations).values()
            orders = {record.value.id: record.value for record in records if record.value.node == node.name}
            node.replicas = {name: replica for name, replica in node.replicas.items() if name in orders}
            for allocation in orders.values():
                if allocation.start_at <= self._clock.now() or allocation.desired == "stopped":
                    await self._obey(node, allocation)
            is_delayed = any(one.start_at > self._clock.now() and one.desired != "stopped" for one in orders.values())
            stored = self._cache.snapshot(self._tables.status)
            statuses = [replica.status for replica in node.replicas.values()]
            await self._upstream.report_status(
                [one for one in statuses if (one.id,) not in stored or stored[one.id,].value != one]
            )

    async def _obey(self, node: Node, wanted: Allocation) -> None:
        replica, now = node.replicas.get(wanted.id), self._clock.now()
        fresh = AllocationStatus(id=wanted.id, node=node.name, attempt=wanted.attempt, phase="pulling", prepared=True)
        if replica is None or replica.status.attempt != wanted.attempt:
            service = allocation_spec(self._cache, self._tables, wanted)
            replica = node.replicas[wanted.id] = Replica(wanted, service, fresh, await self._resolve_env(service))
        if wanted.desired == "stopped":
            replica.folder, replica.status = None, msgspec.structs.replace(replica.status, phase="stopped")
        elif wanted.service.startswith("web"):
            if wanted.desired == "running" and replica.status.phase in ("pulling", "creating"):
                replica.status = _run_script(replica, fresh, now)
        elif wanted.run and wanted.desired == "running" and replica.status.phase == "pulling":
            ended = ExitRecord(code=0 if _run_job(node, replica) else 1, at=now)
            replica.status = msgspec.structs.replace(fresh, phase="stopped", started_at=now, exit=ended)
        elif wanted.desired == "running" and replica.status.phase in ("pulling", "creating"):
            folders = [node.open(volume) for volume in replica.volumes]
            folder = None if None in folders else folders[0]
            if folder is None or (replica.service.follows and not self._copy_primary(replica, folder)):
                replica.status = msgspec.structs.replace(fresh, phase="creating", message="" if folder else MISSING)
                return
            if folder.format > replica.format:
                ended = ExitRecord(code=1, at=now, reason="the files are of a later version")
                replica.status = msgspec.structs.replace(fresh, phase="stopped", started_at=now, exit=ended)
                return
            node.initialize(folder, replica)
            running = {"health": "healthy", "healthy_since": now, "started_at": now, "address4": "10.200.1.7"}
            replica.folder, replica.status = folder, msgspec.structs.replace(fresh, phase="running", **running)

    async def _resolve_env(self, service: Service) -> dict[str, str]:
        env = dict(service.env)
        for variable, value in service.env.items():
            if secret := secret_in(value):
                sealed = await read_sealed_secret(self._tables, secret, service.secrets[secret])
                env[variable] = self._server.secrets.open(sealed).decode() if sealed is not None else ""
        return env

    def _copy_primary(self, replica: Replica, folder: Folder) -> bool:
        """Do the init step of a standby. Return whether it has succeeded."""
        build = replica.service.init.steps[0].action.argv[-1]
        if folder.build != build:
            folder.fill_from(Folder())
            for primary in [one for node in self._nodes.values() if node.is_reached for one in node.running("shop")]:
                folder.fill_from(primary.folder)
                folder.build, folder.is_standby, folder.has_slot, primary.folder.has_slot = build, True, False, True
        return folder.build == build

    def _find_standbys(self, primary: Folder) -> list[Folder]:
        """Return the standbys that can stream from a database."""
        copies = [one for node in self._nodes.values() if node.is_reached for one in node.replicas.values()]
        return [
            copy.folder
            for copy in copies
            if copy.folder is not None and copy.service.follows
            if primary.has_slot and copy.folder.is_standby and copy.folder.system_id == primary.system_id
            if copy.folder.rows <= primary.rows
        ]

    async def _keep_writing(self) -> None:
        while True:
            self._write()
            await self.sleep(WRITE_S)

    def _write(self) -> None:
        """Write a row to each server that accepts it, also on a node that is cut off."""
        found = [(node, one) for node in self._nodes.values() for one in node.running("shop")]
        found = [(node, one) for node, one in found if not one.folder.is_standby and one.allocation.id not in node.held]
        if len(found) > 1:
            self.written_twice.append(" and ".join(node.name for node, _ in found))
        for node, replica in found:
            if not node.is_full:
                row = next(self._rows)
                replica.folder.rows.add(row)
                self.acknowledged.add(row)
                self._target.changes.committed_at[row] = self._clock.now()
                for standby in self._find_standbys(replica.folder) if node.is_reached else ():
                    standby.rows |= replica.folder.rows


def _run_job(node: Node, run: Replica) -> bool:
    """Write to the job's volume; without one, it is the job `mask`. Return whether the run has succeeded."""
    if run.service.volumes:
        if (folder := node.open(run.volume)) is not None:
            node.initialize(folder, run)
        return folder is not None
    servers = list(node.running(run.allocation.deployment))
    for server in servers:
        server.folder.rows = {-abs(row) for row in server.folder.rows}
    return bool(servers)


def _run_script(replica: Replica, fresh: AllocationStatus, now: float) -> AllocationStatus:
    """Return the status of the app or its `release`. See `histories.edits` for their scripts."""
    script = replica.service.command.args[-1]
    if "exit" not in script:
        running = {"health": "healthy", "healthy_since": now, "started_at": now, "address4": "10.200.1.8"}
        return msgspec.structs.replace(fresh, phase="running", **running)
    if script.startswith("sleep") and now < replica.allocation.created_at + 12.0:
        return msgspec.structs.replace(fresh, phase="creating")
    return msgspec.structs.replace(
        fresh, phase="stopped", started_at=now, exit=ExitRecord(code=int(script[-1]), at=now)
    )


class Crashes(logging.Handler):
    """Collects the unexpected exceptions that the control process only logs."""

    def __init__(self) -> None:
        super().__init__(logging.ERROR)
        self.found: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        if record.exc_info and "the process was killed" not in self.format(record):
            self.found.append(self.format(record))


def simulate(steps: Sequence[Step], method: str = "auto") -> tuple[str, list[str]]:
    """Run a history. Return the violation (empty: none) and the log."""
    crashes, logger, log = Crashes(), logging.getLogger("zlayer"), []

    async def play() -> str:
        has_edits = any(step.action == "edit" for step in steps)
        world = SimulatedWorld(method, has_edits=has_edits, is_continuous=has_moments(steps))
        run = Run(world)
        run.log = log
        await world.start()
        try:
            async with asyncio.timeout(LIMIT_S):
                await run.play(steps)
            world.check_locks()
        except ViolationError as exc:
            return str(exc)
        except TimeoutError:
            return "4: a command does not end"
        finally:
            await world.stop()
        return f"a loop has crashed: {crashes.found[0]}" if crashes.found else ""

    logger.addHandler(crashes)
    try:
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            runner.get_loop().set_exception_handler(lambda *_: None)  # tasks of killed processes end with errors
            return runner.run(play()), log
    finally:
        logger.removeHandler(crashes)


def method_of(seed: int) -> str:
    """Return how the service of a seed's history is backed up."""
    return ("auto", "files")[seed % 2]
