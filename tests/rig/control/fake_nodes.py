"""Controllers, scheduler and dispatch over a real SQLite store, with any number of nodes that run no containers.

Use `running` inside a test (a TaskGroup must not span a fixture's `yield`).
"""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from pathlib import Path

import msgspec

from rig.waiting import DEADLINE_S
from zlayer.base.aio import supervise
from zlayer.base.clock import SteadyClock
from zlayer.config import Config, LoopLimits, RestartLimits
from zlayer.control import Admission, Decisions, Deployments, run_controllers
from zlayer.control.dispatch import StoreUpstream
from zlayer.control.scheduler import Scheduler
from zlayer.data import Volumes
from zlayer.model.allocation import Allocation, AllocationStatus, Assignment, ExitRecord
from zlayer.model.cluster import NodeRole
from zlayer.model.deployment import (
    Deployment,
    Endpoint,
    FixedScale,
    Health,
    ImageSpec,
    Scale,
    Service,
    Stop,
    TcpCheck,
    Update,
)
from zlayer.model.edge.traffic import Traffic
from zlayer.model.editions import KNOWN
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.machine import MachineUsage
from zlayer.model.node import AllocationUsage, NodeRecord, NodeStats
from zlayer.model.orders import NodeOrders
from zlayer.store import SqliteStore, Tables, WatchCache

NODE = NodeId("n1")
CONFIG = Config(loop=LoopLimits(pause_s=0.05), restart=RestartLimits(first_s=0.05, cap_s=0.2))


class FakeNode:
    """A node without containers: each assignment passes through its phases without delay.

    An image named `crash…` exits at once, `sick…` never becomes healthy, `keep…` keeps data in a declared volume.
    `open_requests`: draining replicas that still have requests.
    """

    def __init__(self, upstream: StoreUpstream, node: NodeId = NODE, lease_s: float = 10.0) -> None:
        self.upstream = upstream
        self.id = node
        self.lease_s = lease_s
        self._reported: tuple[int, tuple[AllocationId, ...]] = (0, ())
        self.orders: NodeOrders | None = None
        self.ordered_in: dict[str, int] = {}  # the revision of the orders that started each allocation
        self.known: dict[AllocationId, AllocationStatus] = {}
        self.open_requests: set[AllocationId] = set()
        self.most_running = 0
        self.least_routed: int | None = None
        self.is_hanging = False  # the data plane hangs and applies no new routing
        self.traffic: Traffic | None = None
        self.memory_bytes: int | None = None  # available to all containers; None: it is not measured
        self.replica_bytes = 0  # that each running replica uses

    @property
    def record(self) -> NodeRecord:
        """The node's record, as it registers itself."""
        role: NodeRole = "server" if self.id == NODE else "worker"
        return NodeRecord(
            id=self.id,
            name=self.id,
            version="0",
            cpu_millicores=4000,
            memory_bytes=2**34,
            role=role,
            editions=KNOWN,
        )

    async def run(self) -> None:
        await self.upstream.register(self.record)
        await self._report_stats(0, ())
        async with asyncio.TaskGroup() as group:
            group.create_task(self._renew())
            await self._follow()

    async def _renew(self) -> None:
        """Renew the node's lease before it expires, like a real agent."""
        while True:
            await asyncio.sleep(self.lease_s / 4)
            await self._report_stats(*self._reported)

    async def _follow(self) -> None:
        async with contextlib.aclosing(self.upstream.orders(self.id)) as orders:  # type: ignore[type-var]
            async for one in orders:
                await self._obey(one)

    async def finish_requests(self) -> None:
        self.open_requests.clear()
        assert self.orders is not None
        await self._report_stats(self.orders.revision, ())

    async def _obey(self, orders: NodeOrders) -> None:
        await self._report_stats(orders.revision, self._take(orders))
        if due := self._due(orders):
            await self.upstream.report_status(due)

    def _take(self, orders: NodeOrders) -> tuple[AllocationId, ...]:
        """Take the orders; return the draining replicas that still have open requests."""
        self.orders = orders
        if self.least_routed is not None:
            backends = (one for lst in orders.routing.listeners for route in lst.routes for one in route.backends)
            routed = {one.allocation for one in backends if not one.draining}
            self.least_routed = min(self.least_routed, len(routed))
        for gone in self.known.keys() - {one.allocation.id for one in orders.assignments}:
            del self.known[gone]
        return tuple(
            one.allocation.id
            for one in orders.assignments
            if one.allocation.draining_since is not None and one.allocation.id in self.open_requests
        )

    def _due(self, orders: NodeOrders) -> list[AllocationStatus]:
        """Return the changed statuses of the assignments."""
        due = [
            msgspec.structs.replace(status, keeps_data=one.service.image.name.startswith("keep"))
            for one in orders.assignments
            if (status := self._next(one)) is not None
        ]
        for status in due:
            self.known[status.id] = status
        self.most_running = max(self.most_running, sum(one.phase == "running" for one in self.known.values()))
        return due

    def _next(self, assignment: Assignment) -> AllocationStatus | None:
        wanted, known = assignment.allocation, self.known.get(assignment.allocation.id)
        now = time.time()
        if wanted.desired == "stopped":
            return None if known is not None and known.phase == "stopped" else self._status(wanted, "stopped")
        if known is not None and known.attempt == wanted.attempt and known.phase in ("running", "stopped"):
            if known.phase == "running" and assignment.service.image.name.startswith("crash"):
                exited = ExitRecord(code=3, at=now, reason="exited with 3")
                return msgspec.structs.replace(self._status(wanted, "stopped"), exit=exited)
            return None
        if wanted.desired == "prepared":
            is_told = known is not None and known.prepared and known.attempt == wanted.attempt
            return None if is_told else msgspec.structs.replace(self._status(wanted, "pulling"), prepared=True)
        self.ordered_in.setdefault(wanted.id, self.orders.revision if self.orders else 0)
        running = self._status(wanted, "running")
        if known is not None:
            running = msgspec.structs.replace(running, last_exit=known.exit)
        if assignment.service.image.name.startswith(("sick", "crash")):
            return running
        return msgspec.structs.replace(running, health="healthy", healthy_since=now)

    def _status(self, wanted: Allocation, phase: str) -> AllocationStatus:
        return AllocationStatus(
            id=wanted.id,
            node=self.id,
            attempt=wanted.attempt,
            phase=phase,  # type: ignore[arg-type]
            address4="10.200.1.7",
            address6="fd7a:6c61:7965:1::7",
            started_at=time.time(),
            at=time.time(),
        )

    async def _report_stats(self, revision: int, draining: tuple[AllocationId, ...]) -> None:
        if self.is_hanging:
            revision = self._reported[0]
        self._reported = (revision, draining)
        replicas = [key for key, status in self.known.items() if status.phase == "running" and self.replica_bytes]
        machine = None
        if self.memory_bytes is not None:
            available_bytes = self.memory_bytes - len(replicas) * self.replica_bytes
            machine = MachineUsage(memory_bytes=0, disk_bytes=0, disk_total_bytes=0, available_bytes=available_bytes)
        await self.upstream.report_stats(
            NodeStats(
                node=self.id,
                at=time.time(),
                routing_revision=revision,
                draining_open=draining,
                traffic=self.traffic,
                machine=machine,
                usage=tuple(
                    AllocationUsage(id=key, cpu_millicores=0, memory_bytes=self.replica_bytes) for key in replicas
                ),
            )
        )


class Cluster:
    """One store with controllers, scheduler and nodes."""

    def __init__(self, store: SqliteStore, config: Config) -> None:
        self.config = config
        self.store = store
        self.clock = SteadyClock()
        self.tables = Tables(store)
        self.cache = WatchCache(store, self.tables.watched, self.clock, config.store, config.loop)
        self.admission = Admission(store, self.tables, self.cache, self.clock, config)
        self.deployments = Deployments(self.tables, self.cache, self.clock, config)
        self.decisions = Decisions(store, self.tables, self.clock, config.rollout, config.store)
        self.upstream = StoreUpstream(store, self.tables, self.cache, config)
        self.volumes = Volumes(self.tables, self.cache, self.clock, config)
        self.node = FakeNode(self.upstream, NODE, config.nodes.lease_s)
        self.nodes = {NODE: self.node}
        self._running: dict[NodeId, asyncio.Task[None]] = {}
        self.group: asyncio.TaskGroup | None = None
        self._controllers: list[asyncio.Task[None]] = []
        self._others: list[asyncio.Task[None]] = []

    def start(self, group: asyncio.TaskGroup) -> None:
        self.group = group
        self._others = [
            group.create_task(self.cache.run()),
        ]
        self.wake(NODE)
        self.start_controllers()

    async def join(self, name: str) -> FakeNode:
        """Add a node and wait until it reports."""
        node = FakeNode(self.upstream, NodeId(name), self.config.nodes.lease_s)
        self.nodes[node.id] = node
        await self.tables.nodes.put(node.id, node.record, if_revision=0)
        self.wake(node.id)
        await self.until(lambda: (name,) in self.cache.snapshot(self.tables.stats))
        return node

    def wake(self, node: NodeId) -> None:
        """Connect the node to the server, for the first time or again."""
        assert self.group is not None
        work = supervise(node, self.nodes[node].run, self.clock, self.config.loop)
        self._running[node] = self.group.create_task(work)

    async def silence(self, node: NodeId) -> None:
        """Disconnect the node from the server. Its replicas keep running."""
        task = self._running.pop(node)
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)

    def places(self, deployment: str) -> dict[str, str | None]:
        """Return the node of each replica that should run, by the replica's name."""
        views = self.deployments.allocations(deployment)
        return {view.allocation.name: view.allocation.node for view in views if view.allocation.desired == "running"}

    def start_controllers(self) -> None:
        assert self.group is not None
        scheduler = Scheduler(self.store, self.tables, self.cache, self.clock, self.config)
        self._controllers = [
            self.group.create_task(
                run_controllers(self.store, self.tables, self.cache, self.admission, self.clock, self.config)
            ),
            self.group.create_task(supervise("scheduler", scheduler.turn, self.clock, self.config.loop)),
        ]

    async def kill_controllers(self) -> None:
        for task in self._controllers:
            task.cancel()
        await asyncio.gather(*self._controllers, return_exceptions=True)
        self._controllers = []

    async def stop(self) -> None:
        await self.kill_controllers()
        for node in tuple(self._running):
            await self.silence(node)
        for task in self._others:
            task.cancel()
        await asyncio.gather(*self._others, return_exceptions=True)

    async def until(self, condition: Callable[[], bool], within_s: float = 0.0) -> None:
        """Wait until a condition over the records holds; checks it after each change."""
        changed, within_s = self.cache.changed(), max(DEADLINE_S, within_s)
        try:
            async with asyncio.timeout(within_s):
                while self.cache.revision == 0 or not condition():
                    await changed.wait()
        except TimeoutError:
            shown = [self.deployments.progress(one.name) for one in self.deployments.list()]
            raise AssertionError(f"not within {within_s} s: {shown}") from None

    async def settled(self, name: str, state: str = "ready", within_s: float = 15.0) -> None:
        await self.until(lambda: self.is_settled(name, state), within_s)

    def is_settled(self, name: str, state: str) -> bool:
        details = self.deployments.get(name)
        return details.is_settled and details.status == state


@contextlib.asynccontextmanager
async def running(tmp_path: Path, config: Config = CONFIG) -> AsyncIterator[Cluster]:
    async with SqliteStore(tmp_path / "state.db", SteadyClock(), config.store, config.loop) as store:
        cluster = Cluster(store, config)
        async with asyncio.TaskGroup() as group:
            cluster.start(group)
            try:
                await cluster.until(lambda: bool(cluster.cache.snapshot(cluster.tables.stats)))
                yield cluster
            finally:
                await cluster.stop()


def shop(
    image: str = "web:1", scale: Scale | None = None, *, host: str = "", name: str = "shop", **more: object
) -> Deployment:
    service = Service(
        name="web",
        image=ImageSpec(name=image),
        scale=scale if scale is not None else FixedScale(replicas=2),
        health=Health(check=TcpCheck(port=80)),
        update=Update(min_healthy_time_s=0.05, healthy_deadline_s=1.5),
        stop=Stop(drain_s=5.0, grace_s=1.0),
        endpoints=(
            Endpoint(name="http", protocol="http", port=80, expose="public", hosts=(host,) if host else ()),
            Endpoint(name="admin", protocol="http", port=81),
        ),
    )
    return Deployment(name=name, services={"web": msgspec.structs.replace(service, **more)})
