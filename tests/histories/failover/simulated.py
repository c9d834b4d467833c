"""A world in virtual time: the product's controllers and fences, and a model of the network, the store and
PostgreSQL."""

import asyncio
import contextlib
import itertools
import logging
import random
import tempfile
from collections.abc import Awaitable, Callable, Iterator
from pathlib import Path
from typing import Any

import msgspec
from msgspec.structs import replace
from rig.data.row_client import Ack
from rig.specs import deployment

from histories.failover.rules import ViolationError, World, play, settle
from histories.failover.simulated_app import count_traffic, hold_connections
from histories.failover.simulated_machine import PIDS, Machine, Postgres
from histories.failover.simulated_site import SimulatedSite
from histories.failover.steps import History
from histories.memory_store import MemoryStore, Records
from histories.simulated import Crashes
from histories.simulated_nodes import Folder, Replica, Target
from histories.simulated_server import CONFIG, DATA, Server, Style
from histories.virtual_time import START, VirtualClock, VirtualLoop
from zlayer.config import SpecLimits
from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.control.dispatch import StoreUpstream
from zlayer.control.members.view import SINGLE_SERVER, view_of
from zlayer.control.members.voters_core import Member
from zlayer.control.status.status_core import is_settled
from zlayer.data import Standbys
from zlayer.data.standby.standby_commits import CommitsStep
from zlayer.errors import ZlayerError
from zlayer.model.allocation import Allocation, AllocationStatus
from zlayer.model.api import DeploymentProgress
from zlayer.model.edge.traffic import Traffic
from zlayer.model.editions import KNOWN, EditionRecord
from zlayer.model.election import LeaderRecord
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.security.secrets import SecretRequest
from zlayer.model.storage.data import TargetRequest
from zlayer.spec import parse
from zlayer.store import CLUSTER, LEADER, Tables, WatchCache, allocation_spec

TICK_S = 1.0
ELECTION_S = 3.0
RECORDS_PER_TICK = 12  # a standby that is behind catches up slowly
LOOK_S = 60.0  # until the leader has looked at a standby that has returned from a snapshot
SURGE_S = 150.0  # for so long after the last commit, the proxies report each second
CONFIRM_S = 7.0  # the same after any change of the traffic: the autoscaler needs a second report
KEY = ("shop", "db")
SEED_TEXT = "History(layout={!r}, is_synchronous={!r}, episodes={!r})"  # each app meets the same timing


class SimulatedWorld(World):
    """Advances in ticks; the controllers run between them."""

    def __init__(self, history: History, folder: Path) -> None:
        super().__init__(history, CONFIG.nodes)
        self._chance = random.Random(SEED_TEXT.format(*history))
        self._clock, self._records = VirtualClock(), Records()
        self.memory_bytes = 2**31 if self.app.web else 2**34
        store, target = MemoryStore(self._records), Target()
        self.tables = Tables(store)
        self.cache = WatchCache(store, self.tables.watched, self._clock, CONFIG.store, CONFIG.loop)
        self._upstream = StoreUpstream(store, self.tables, self.cache, CONFIG)
        self.machines: dict[str, Machine] = {}
        for number, name in enumerate(self.names):
            role, sizes = (
                "server" if number < self.servers else "worker",
                {"cpu_millicores": 4000, "memory_bytes": self.memory_bytes},
            )
            record = NodeRecord(id=name, name=name, version="0", role=role, editions=KNOWN, **sizes)
            record = replace(record, is_fenced=role == "server")
            self.machines[name] = Machine(record, self.servers, target, folder / name)
        self.cuts: set[frozenset[str]] = set()
        self.server: Server | None = None
        self._leader, self._led_at, self._elected_at = "", 0.0, 0.0
        self._outdated: WatchCache | None = None  # what a former leader knows
        self._rows, self._change = itertools.count(1), 0
        self._reset_periods: set[str] = set()  # in which the user removed the setting
        self._routed: set[int] = set()  # the pids of primaries
        self._restored: set[str] = set()  # the machines that have got their snapshots
        self._restored_at = 0.0
        self._traffic_changed_at = -CONFIRM_S
        self._broken: list[Postgres] = []
        self._stored_at_snapshot: dict[str, bytes] = {}
        self._site: SimulatedSite | None = None
        self._commands: list[asyncio.Task[object]] = []

    async def start(self, group: asyncio.TaskGroup) -> None:
        await self.tables.edition.put(CLUSTER, EditionRecord(edition=KNOWN.newest))
        for name, machine in self.machines.items():
            await self.tables.nodes.put(
                name, replace(machine.record, is_drained=self.servers == 1 and name == "node-1")
            )
        self.tasks = [group.create_task(self.cache.run())]
        await self.cache.reached(1)
        self.tasks += [group.create_task(self._keep_ticking()), group.create_task(self._act_as_former_leader())]
        await asyncio.sleep(2 * ELECTION_S)
        await self.server.targets.put("nas", TargetRequest(address="/nas"))
        await self.server.secrets.put("token", SecretRequest(text="first", grant=("shop",)))
        await self._send()
        await asyncio.sleep(20)
        await self.server.backups.create(*KEY)
        if self.app.web:
            await settle(self)
            await self._send()
            await asyncio.sleep(60)

    # -- network and store ---------------------------------------------------------------------------------------------

    def _is_linked(self, one: Machine, other: Machine) -> bool:
        return one.is_up and other.is_up and frozenset((one.name, other.name)) not in self.cuts

    def _reaches_store(self, machine: Machine) -> bool:
        if self.servers == 1:
            server = self.machines["node-1"]
            return self._is_linked(machine, server) and server.fence is not None and not server.disk
        voters = [one for one in self.machines.values() if not one.disk]
        reached = [one for one in voters if self._is_linked(machine, one)]
        return any(self._is_linked(one, other) for one in reached for other in voters if other is not one)

    async def _keep_ticking(self) -> None:
        for tick in itertools.count():
            await self._elect()
            self._write_rows()
            has_store = any(map(self._reaches_store, self.machines.values()))
            for machine in self.machines.values():
                await self._run_agent(machine, tick)
                if not has_store:
                    machine.reported_at = self.now()
                elif self.now() > machine.reported_at + self.limits.lease_s and self._find_stats(machine):
                    await self.tables.stats.delete(machine.name)
            await asyncio.sleep(TICK_S)

    def _find_stats(self, machine: Machine) -> NodeStats | None:
        return self.cache.find(self.tables.stats, machine.name).value

    async def _elect(self) -> None:
        servers = [self.machines[name] for name in self.names[: self.servers]]
        able = [
            one.name for one in servers if one.fence and self._reaches_store(one) and not one.disk_health.has_failed
        ]
        named = (await self.tables.leader.get(LEADER)).value
        if self._leader in able and named.holder == self._leader:
            self._led_at = self.now()
        elif server := self.server:
            self.server, self._leader = None, ""
            await server.kill()
        elif able and self.now() > self._led_at + ELECTION_S:
            self._leader = named.holder if named and named.holder in able else self._chance.choice(able)
            await self.name_leader(self._leader)
            self._elected_at, ahead_s = self.now(), self.machines[self._leader].steady_ahead_s
            self.server = Server(self._records, self.cache, self.machines, Style("files", False), [], ahead_s)
            if self.app.web:
                self.server.start_scaling()
        for machine in self.machines.values():
            machine.is_cut = not (
                self._leader and machine.fence and self._is_linked(machine, self.machines[self._leader])
            )

    async def name_leader(self, name: str) -> None:
        await self.tables.leader.put(LEADER, LeaderRecord(holder=name, since=self.now()))

    async def _act_as_former_leader(self) -> None:
        """Deliver old commands again, and decide on outdated records. The store refuses the writes."""
        while True:
            await asyncio.sleep(self._chance.uniform(20, 100))
            for machine in self.machines.values():
                for work in [one for one in machine.changes if not one.env["TO_NAMES"] and machine.is_up]:
                    with contextlib.suppress(ZlayerError):
                        machine._handle("RunCommand", work)
            if self.server and self._outdated:
                store = MemoryStore(self._records)
                store.is_killed = True
                parts = replace(self.server.standbys._parts, cache=self._outdated, tables=Tables(store))
                await Standbys(parts)._advance(KEY, CommitsStep)

    # -- agents --------------------------------------------------------------------------------------------------------

    async def _run_agent(self, machine: Machine, tick: int) -> None:
        if not machine.is_up:
            return
        if machine.fence is None and machine.wants_control and (self.servers == 1 or self._reaches_store(machine)):
            machine.start_control()
        machine.test_disk()
        await machine.apply_fence(self.now(), asks=tick % 5 == 0)
        if (fence := machine.fence) is None or not self._reaches_store(machine):
            return
        if fence.is_recorded_as is None:
            await fence.register(self._upstream.register, is_fenced=machine.needs_fence)
            fence.note_edition(KNOWN.newest)
        machine.reported_at, full = self.now(), "the disk is full" * machine.is_full
        fence.servers.record_answer(self.now())
        health = machine.disk_health
        disk = {"full_disk": full, "failed_disk": health.why * health.has_failed, "is_disk_suspect": health.is_suspect}
        disk["is_disk_recovering"] = health.is_recovering
        stats, traffic = self._find_stats(machine), self._count_traffic(machine)
        has_other_traffic = stats and traffic and traffic.allocations != (stats.traffic and stats.traffic.allocations)
        is_surging = traffic and any(one.open for one in traffic.allocations) and self._paused_s() < SURGE_S
        if has_other_traffic:
            self._traffic_changed_at = self.now()
        is_surging = is_surging or self.now() < self._traffic_changed_at + CONFIRM_S
        if stats is None or replace(stats, **disk) != stats or is_surging:
            stats = NodeStats(node=machine.name, at=machine.steady_time, routing_revision=10**9, **disk)
            await self.tables.stats.put(machine.name, replace(stats, traffic=traffic))
        # An agent writes each step down before it takes it
        if not machine.is_up or machine.idle_at == self.cache.revision or machine.disk in ("hung", "slow"):
            return
        allocations = (record.value for record in self.cache.snapshot(self.tables.allocations).values())
        orders = {one.id: one for one in allocations if one.node == machine.name}
        for key in machine.replicas.keys() - orders.keys():
            machine.stop(machine.replicas.pop(key), "stopped")
        for allocation in orders.values():
            self._obey(machine, allocation)
        is_due = any(
            one.status.phase == "pulling"
            or (one.status.attempt != orders[key].attempt and orders[key].desired != "stopped")
            for key, one in machine.replicas.items()
        )
        machine.idle_at = 0 if is_due else self.cache.revision
        statuses = (replica.status for replica in machine.replicas.values())
        if changed := [one for one in statuses if not self._is_stored(one)]:
            await fence.guard()
            await self._upstream.report_status(changed)

    def _paused_s(self) -> float:
        return self.now() - self.acks[-1].at if self.acks else 0.0

    def _count_traffic(self, machine: Machine) -> Traffic | None:
        if self.app.web in ("", "replicas"):
            return None
        linked = [one for one in self.machines.values() if self._is_linked(machine, one)]
        replicas = [running.id for one in linked for running in one.list_running() if running.service.name == "web"]
        return count_traffic(replicas, 1 / len(self.machines), self._paused_s(), machine.steady_time)

    def _is_stored(self, status: AllocationStatus) -> bool:
        stored = self.cache.find(self.tables.status, status.id).value
        return stored is not None and replace(stored, hold="") == status

    def _obey(self, machine: Machine, wanted: Allocation) -> None:
        replica, now = machine.replicas.get(wanted.id), machine.steady_time
        if replica is not None and wanted.desired == "stopped":
            if replica.status.phase != "stopped":
                machine.stop(replica, "stopped")
            return  # an agent reports no attempt that it has not begun
        if replica is None or (replica.status.attempt != wanted.attempt and wanted.start_at <= now):
            status = AllocationStatus(
                id=wanted.id, node=machine.name, attempt=wanted.attempt, phase="pulling", prepared=True
            )
            service = allocation_spec(self.cache, self.tables, wanted)
            replica = machine.replicas[wanted.id] = Replica(wanted, service, status, {})
        if wanted.desired == "stopped":
            machine.stop(replica, "stopped")
        if wanted.desired != "running" or replica.status.phase != "pulling":
            return
        if replica.service.volumes:
            folder = machine.open(replica.volume)
            if machine.is_full or machine.disk or replica.service.command.entrypoint or folder is None:
                machine.stop(replica, "ended")
                return
            if folder.system_id and machine.database(folder).is_broken:
                machine.stop(replica, "ended")
                return
            if replica.service.follows and not self._copy_primary(machine, replica, folder):
                return
            machine.initialize(folder, replica)
            own, replica.folder = machine.database(folder), folder
            own.limit, own.started_at = max(own.setting, own.least * folder.is_standby), len(own.log)
            own.log += [] if folder.is_standby else [0]  # the checkpoint of the start
        times = {"healthy_since": now, "started_at": now, "boot": str(machine.boots)}
        replica.status = replace(
            replica.status, phase="running", health="healthy", pid=next(PIDS), address4="10.200.1.7", **times
        )

    # -- PostgreSQL and its clients ------------------------------------------------------------------------------------

    def list_databases(self, name: str = "shop") -> Iterator[tuple[Machine, Replica, Postgres]]:
        for machine in self.machines.values():
            if machine.is_up:
                yield from ((machine, one, machine.database(one.folder)) for one in machine.running(name))

    def _list_reachable(self) -> Iterator[tuple[Machine, Replica, Postgres]]:
        """Yield the primaries that were once in the routing, and that the servers do not hold now."""
        for machine, replica, own in self.list_databases():
            stored = self.cache.find(self.tables.status, replica.status.id).value
            if stored is not None and stored.pid == replica.status.pid:
                (self._routed.discard if stored.hold else self._routed.add)(stored.pid)
            if replica.status.pid in self._routed:
                yield machine, replica, own

    def _copy_primary(self, machine: Machine, replica: Replica, folder: Folder) -> bool:
        build = replica.service.init.steps[0].action.argv[-1]
        for source, primary, original in self._list_reachable():
            if folder.build != build and self._is_linked(machine, source) and source.name == self._find_home():
                folder.fill_from(primary.folder)
                folder.build, folder.is_standby, original.slot, own = build, True, build, machine.database(folder)
                own.log, own.setting, own.least = list(original.log), original.setting, original.limit
                own.replayed = 0  # the folder may have had the copy of an earlier log
        return folder.build == build

    def _find_home(self) -> str:
        return self.cache.find(self.tables.volumes, *DATA).value.node

    def _write_rows(self) -> None:
        """Let each client write to every primary that it reaches, as a pool with old connections would."""
        now = self.now()
        for machine, replica, own in self._list_reachable():
            for client in self.machines.values():
                if self._is_linked(client, machine) and machine.can_flush and client.name not in own.waiting:
                    own.log.append(next(self._rows))
                    replica.folder.rows.add(own.log[-1])
                    own.waiting[client.name] = (own.log[-1], now, len(own.log))
        self.replicate()
        for _, replica, own in self.list_databases():
            for client, (row, sent_at, position) in list(own.waiting.items()):
                if not own.names or (own.standby and len(own.standby.log) >= position):
                    del own.waiting[client]
                    self.acks.append(Ack(row, client, replica.status.pid, sent_at, now))
        for *_, own in self._list_reachable():
            hold_connections(self.app, own)
        for name, machine in self.machines.items():
            pids = (one.pid for one in machine.list_running() if one.service.name == "one" and machine.is_up)
            self.beats += [Ack(0, name, pid, now, now) for pid in pids]
            if machine.is_up and any(one.service.name == "web" for one in machine.list_running()):
                self.web_beats.append(Ack(0, name, 0, now, now))
        self._check_record()

    def replicate(self) -> None:
        standbys = list(self.list_databases("shop-db-standby"))
        for *_, copy in standbys:
            copy.reaches_primary = False
        for *_, own in self.list_databases():
            own.standby = None
        for machine, _, own in self._list_reachable():
            for other, replica, copy in standbys:
                copy.reaches_primary |= (is_linked := self._is_linked(machine, other))
                is_admitted = own.slot == replica.folder.build and not own.refuses_standby
                if is_linked and replica.folder.is_standby and is_admitted:
                    copy.log += own.log[len(copy.log) : len(copy.log) + RECORDS_PER_TICK * other.can_flush]
                    own.standby, own.replied_at, copy.least, copy.shut_down_at = copy, self.now(), own.limit, 0.0
                    if copy.limit >= copy.least:
                        replica.folder.rows.update(copy.log[copy.replayed :])
                        copy.replayed = len(copy.log)

    def _check_record(self) -> None:
        """A power loss could come at any moment, so `is_synchronous` must be true at every moment."""
        record = self.cache.find(self.tables.standbys, *KEY).value
        if record and record.waiting_volume and not record.period:
            self._outdated = self.cache.freeze()
        if record is None or not record.is_synchronous or record.period in self._reset_periods:
            return
        if record.node in self._restored and self.now() < self._restored_at + LOOK_S:
            return
        folder = self.machines[record.node].folders.get((("shop-db-standby", "data"), ""))
        for machine, _, own in self.list_databases():
            if machine.name == self._find_home() and folder is not None:
                lacking = set(own.log[len(self.machines[record.node].database(folder).log) :])
                if not own.names or (lacking and lacking & {ack.row for ack in self.acks[-1000:]}):
                    raise ViolationError("the standby counts as synchronous, but may lack commits")

    # -- the operator --------------------------------------------------------------------------------------------------

    async def _type(self, command: Callable[[Server], Awaitable[object]]) -> bool:
        with contextlib.suppress(ZlayerError):
            if self.server is not None:
                await command(self.server)
                return True
        return False

    async def _send(self, *, is_broken: bool = False, without: str = "", **more: object) -> None:
        one = {"image": {"name": "app:1"}, "placement": {"singleton": True}}
        db = self.database("database:17", self._change, is_broken=is_broken) | more
        services = {"db": {key: value for key, value in db.items() if key != without}, "one": one}
        if self.app.web and self.acks:  # once the database and its standby have their nodes
            endpoint = {"name": "http", "protocol": "http", "port": 8080}
            services["web"] = {"image": {"name": "app:1"}, "endpoints": [endpoint], **self.web()}
        text = deployment("shop", **services)
        spec = parse(text, source="shop.yaml", limits=SpecLimits()).require()
        await self._type(lambda server: server.admission.admit(spec))

    async def read_standby(self) -> dict[str, Any]:
        return msgspec.to_builtins(self.server.standbys.list()[0]) if self.server else {}

    async def predict(self, name: str) -> list[dict[str, Any]] | None:
        if self.server is None:
            return None
        machines = enumerate(self.machines.values())
        members = [Member(id=number, node=one.name, answers=self._reaches_store(one)) for number, one in machines]
        view = SINGLE_SERVER if self.servers == 1 else view_of(members, str)
        return msgspec.to_builtins(await self.server._cluster.list_dependents(view)).get(name)

    async def find_roles(self) -> dict[str, str]:
        for name in self.names:
            await self._type(lambda server, name=name: server.admission.drain_node(name, drained=False))
        db = self.cache.find(self.tables.deployments, "shop").value.spec.services["db"]
        is_current = db.env["CHANGE"] == str(self._change) and db.standby.synchronous == self.is_synchronous
        if db.command.entrypoint or not is_current:
            await self._send()  # the operator repeats a deploy that was refused or rolled back
        is_busy = self.cache.snapshot(self.tables.outages) or not all(task.done() for task in self._commands)
        if is_busy or not self.server or not all(map(self._is_settled, self.server.deployments.observe_all())):
            return {}
        return {"primary": self._find_home(), "leader": self._leader}

    def _is_settled(self, observation: tuple[ObservedDeployment, DeploymentProgress]) -> bool:
        observed, progress = observation
        services = [one for one in progress.services if not (one.name == "web" and self.has_full_nodes(one.replicas))]
        return is_settled(observed.record, services)

    async def read_database(self, *, of_standby: bool = False) -> tuple[set[int], int] | None:
        found = self.list_databases("shop-db-standby" if of_standby else "shop")
        return next(((set(replica.folder.rows), own.setting) for _, replica, own in found), None)

    async def list_problems(self) -> list[str] | None:
        if self.server is None or self.now() < self._elected_at + LOOK_S:
            return None
        return [one.summary for one in self.server.problems.list().problems if "backup" not in one.summary]

    async def count_kept_copies(self) -> int:
        return sum(former.left_s is None for view in self.server.volumes.list() for former in view.formers)

    # -- steps ---------------------------------------------------------------------------------------------------------

    async def cut_pair(self, name: str, other: str) -> None:
        if name != other:
            self.cuts.add(frozenset((name, other)))
        self.replicate()

    async def isolate(self, name: str) -> None:
        for other in self.names:
            await self.cut_pair(name, other)

    async def start_site(self, name: str) -> None:
        def find_silent(machine: Machine) -> set[str]:
            outages = self.cache.snapshot(self.tables.outages) if self._reaches_store(machine) else ()
            return {node for (node,) in outages}

        self._site = SimulatedSite(self.machines[name], self.machines, self._is_linked, find_silent)
        self.tasks.append(asyncio.create_task(self._site.run()))

    async def visit(self, name: str) -> tuple[bool, bool]:
        return self._site.visit(name)

    async def power_off(self, name: str) -> None:
        self.machines[name].lose_power()

    async def reboot(self, name: str) -> None:
        await self.power_off(name)
        await asyncio.sleep(self._chance.uniform(2, 25))
        self.machines[name].is_on = self.machines[name].wants_control = True

    async def freeze(self, name: str) -> None:
        self.machines[name].is_frozen = True

    async def kill_control(self, name: str) -> None:
        self.machines[name].fence, self.machines[name].wants_control = None, False

    async def restart_control(self, name: str) -> None:
        await self.kill_control(name)
        await asyncio.sleep(self._chance.uniform(2, 25))
        self.machines[name].wants_control = True

    async def fill_disk(self, name: str) -> None:
        machine = self.machines[name]
        machine.is_full = True
        for replica in machine.replicas.values():
            if replica.folder is not None:
                machine.stop(replica, "ended")

    async def break_database(self, name: str) -> None:
        for machine, replica, own in list(self.list_databases()):
            self._broken.append(own)
            own.is_broken = True
            machine.stop(replica, "ended")

    async def hang_disk(self, name: str) -> None:
        self.machines[name].disk, self.machines[name].answers_without_disk = "hung", self._chance.random() < 0.5

    async def slow_disk(self, name: str) -> None:
        self.machines[name].disk = "slow"

    async def break_disk(self, name: str) -> None:
        await self.fill_disk(name)
        self.machines[name].disk, self.machines[name].is_full = "broken", False

    async def take_snapshot(self, name: str) -> None:
        self.snapshot_age_s = self._chance.choice((2.0, 5.0, 30.0))
        self.machines[name].take_snapshot()
        self._stored_at_snapshot = {key: item.value for key, item in self._records.items.items()}

    async def restore_snapshot(self, name: str) -> None:
        self.machines[name].restore_snapshot()
        self._restored, self._restored_at = {*self._restored, name}, self.now()
        if self._restored >= {*self.names[: self.servers]}:  # otherwise, another server has the newer state
            await MemoryStore(self._records).return_to(self._stored_at_snapshot)
        await asyncio.sleep(self._chance.uniform(2, 25))

    async def jump_clock(self, name: str, seconds_s: float) -> None:
        self.machines[name].ahead_s += seconds_s

    async def drain(self, name: str) -> None:
        await self._type(lambda server: server.admission.drain_node(name, drained=True))

    async def deploy(self, name: str) -> None:
        self._change += 1
        await self._send()

    async def deploy_broken(self, name: str, *, rolls_back: bool = True) -> None:
        await self._send(is_broken=True, update={"auto_rollback": rolls_back})

    async def switch_mode(self, name: str) -> None:
        self.is_synchronous = not self.is_synchronous
        await self._send()

    async def rotate(self, name: str) -> None:
        await self._type(lambda server: server.secrets.put("token", SecretRequest(text=f"value-{self.now()}")))
        version = self.cache.find(self.tables.secrets, "token").value.version
        await self._type(lambda server: server.admission.renew_secret("shop", "token", version))

    async def restore(self, name: str) -> None:
        if self.server is not None:
            self._commands.append(asyncio.create_task(self.server.type("restore shop/db")))

    async def alter_system(self, name: str) -> None:
        self.max_connections += 10
        for *_, own in self.list_databases():
            own.setting = self.max_connections
        await self._type(lambda server: server.admission.restart(*KEY))

    async def reset_system(self, name: str) -> None:
        self._reset_periods.add(self.cache.find(self.tables.standbys, *KEY).value.period)
        for machine, _, own in self.list_databases():
            if machine.name == self._find_home():  # on a former primary, it would let commits return
                own.names, own.setting = "", 100

    async def repair(self, name: str) -> None:
        self.cuts.clear()
        while self._broken:
            self._broken.pop().is_broken = False
        for machine in self.machines.values():
            self.thawed_at += [self.now()] * machine.is_frozen
            machine.is_on = machine.wants_control = True
            machine.is_frozen = machine.is_full = False
            machine.disk, machine.idle_at = "", 0


def simulate(history: History, story: Callable[..., Awaitable[None]] = play) -> tuple[str, list[str]]:
    """Run a history. Return the violation (empty: none) and the log. `story`: called in place of `play`."""
    crashes, logger, log = Crashes(), logging.getLogger("zlayer"), []

    async def run(folder: Path) -> str:
        world, violation = SimulatedWorld(history, folder), ""
        try:
            async with asyncio.TaskGroup() as group:
                await world.start(group)
                await story(world, history, log)
                for task in world.tasks:
                    task.cancel()
        except* ViolationError as errors:
            violation = str(errors.exceptions[0])
            events = (record.value for record in await world.tables.decisions.all())
            log.extend(
                f"{one.at - START:.0f}:     {one.deployment} {one.service} {one.kind} {one.message}" for one in events
            )
            log.sort(key=lambda line: float(line.partition(":")[0]))
        if world.server is not None:
            await world.server.kill()
        return violation or "".join(f"a loop has crashed: {text}" for text in crashes.found[:1])

    logger.addHandler(crashes)
    try:
        with (
            tempfile.TemporaryDirectory(prefix="zl-failover-") as folder,
            asyncio.Runner(loop_factory=VirtualLoop) as runner,
        ):
            runner.get_loop().set_exception_handler(lambda *_: None)  # tasks of killed processes end with errors
            return runner.run(run(Path(folder))), log
    finally:
        logger.removeHandler(crashes)
