"""Reports to the servers: allocation statuses as they change, and one stats record per node, renewed before its lease
expires."""

import asyncio
import contextlib
import logging
from collections.abc import Callable
from pathlib import Path

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock, round_to_second
from zlayer.base.disk_space import describe_full_disk
from zlayer.config import LoopLimits
from zlayer.model.allocation import AllocationStatus
from zlayer.model.edge.cache import MAX_PURGES, AskedPurge
from zlayer.model.edge.results import FailingEndpoint, FailingPath, HungReplica, TurnedAway
from zlayer.model.edge.traffic import Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeCheck, NodeRecord, NodeStats
from zlayer.model.orders import Upstream
from zlayer.node.agent.data_plane import Proxy
from zlayer.node.agent.disk_probe import DiskProbe
from zlayer.node.agent.fence import Fence
from zlayer.node.agent.machine_meter import MachineMeter
from zlayer.node.agent.surges_core import RateWindow, SurgeWatch
from zlayer.node.agent.usage import UsageMeter
from zlayer.node.runtime import Runtime, Usage

log = logging.getLogger(__name__)

PAGE_LOAD_S = 5.0  # time that the last pages of a version get to load their files
STATS_PAUSE_S = 0.05  # pause between stats records: while a container starts, many new routings cause one each
STATS_BURST = 3  # pauses that are skipped after a quiet time, so that a single new replica is ready without delay
PURGE_PAUSE_S = 0.1  # after a record with purges, each of which changes the routing of all nodes
DELAY_S = {"pulling": 0.1, "creating": 0.1}  # a step that finishes sooner is reported together with the next one
TIMER_SLACK_S = 0.01  # a timer may fire this much too early
DRAIN_CHECK_S = 0.05  # polled, because open requests are counters in shared memory; only while a replica drains


class StatusReporter:
    """Holds the newest status of each allocation until the servers have received it."""

    def __init__(self, upstream: Upstream, clock: Clock, limits: LoopLimits) -> None:
        self._upstream = upstream
        self._clock = clock
        self._limits = limits
        self._pending: dict[AllocationId, AllocationStatus] = {}
        self._wake = Wakeup()
        self._is_urgent = asyncio.Event()
        self._sending = asyncio.Lock()

    def note(self, status: AllocationStatus) -> None:
        """Queue `status`; it replaces an older one of the same allocation."""
        self._pending[status.id] = status
        self._wake.notify()
        if status.phase not in DELAY_S:
            self._is_urgent.set()

    async def turn(self) -> None:
        """Wait for statuses, and send them."""
        await self._wake.wait()
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(
                max((DELAY_S.get(status.phase, 0.0) for status in self._pending.values()), default=0.0)
            ):
                await self._is_urgent.wait()
        self._is_urgent.clear()
        await self.flush()

    async def flush(self) -> None:
        """Return when the servers have all statuses noted so far. After an error, they stay queued."""
        async with self._sending:
            batch, self._pending = self._pending, {}
            try:
                if batch:
                    await self._upstream.report_status(tuple(batch.values()))
            except BaseException:  # also on cancellation: the statuses must not be lost
                self._pending = batch | self._pending
                self._wake.notify()
                self._is_urgent.set()
                raise


class StatsReporter:
    """Builds the node's leased stats record and renews it."""

    def __init__(
        self,
        node: NodeRecord,
        upstream: Upstream,
        runtime: Runtime,
        proxy: Proxy,
        clock: Clock,
        on_usage: Callable[[AllocationId, Usage], None] = lambda *_: None,
        fence: Fence | None = None,
        lease_s: float = 10.0,
        unreached: Callable[[], tuple[NodeId, ...]] = tuple,
        folder: Path | None = None,
        machine: MachineMeter | None = None,
    ) -> None:
        """`fence` is updated when a server answers. `unreached` returns the nodes that do not answer this node.
        `folder` holds this node's data; None: its disk is not checked. `machine`: None: it is not measured."""
        self._folder = folder
        self._machine = machine
        self._unreached = unreached
        self._every_s = 0.3 * lease_s  # the lease survives two lost renewals
        self._node = node
        self._upstream = upstream
        self._fence = fence
        self._usage = UsageMeter(runtime, clock, on_usage)
        self._proxy = proxy
        self._clock = clock
        self._wake = Wakeup()
        self._routing_revision = 0
        self._traffic: Traffic | None = None
        self._is_traffic_due = False
        self._rates = RateWindow()
        self._surges = SurgeWatch()
        self._due_at = 0.0  # when to renew the stats record's lease, even if no value has changed
        self._paused_until = 0.0
        self._sent: tuple[object, ...] | None = None
        self._pages_ended_at: dict[AllocationId, float] = {}
        self._purges: set[AskedPurge] = set()  # not sent yet
        self.draining: frozenset[AllocationId] = frozenset()
        self.yielding: dict[AllocationId, float] = {}  # those of `draining` that a successor waits for: `stop.drain`
        self.has_direct: Callable[[AllocationId], bool] = lambda _: False  # has it connections past the proxy?
        self.disk: DiskProbe | None = None  # None: the disk is not tested
        self.is_arriving: Callable[[], bool] = lambda: False
        self.read_checks: Callable[[], tuple[NodeCheck, ...]] = tuple  # the node's checks that fail
        self.read_failing: Callable[[], tuple[FailingEndpoint, ...] | None] = tuple
        self.read_failing_paths: Callable[[], tuple[FailingPath, ...]] = tuple
        self.read_turned_away: Callable[[], tuple[TurnedAway, ...]] = tuple
        self.read_hung: Callable[[], tuple[HungReplica, ...]] = tuple
        self.read_metadata_refused: Callable[[], tuple[str, ...]] = tuple
        self.latest_usage = self._usage.latest

    def note(self, status: AllocationStatus) -> None:
        """Update which containers run, for the usage measurement."""
        self._usage.note(status)

    def note_routing(self, revision: int) -> None:
        """Report that the data plane now serves routing `revision`."""
        self._routing_revision = revision
        self._wake.notify()

    def note_purge(self, purge: AskedPurge) -> None:
        """Send the purge with the next record. If too many wait, it purges all responses of its service."""
        self._purges.add(purge if len(self._purges) < MAX_PURGES else AskedPurge(purge.deployment, purge.service))
        self._wake.notify()

    def send_now(self) -> None:
        """Send a record at once, with fresh traffic counters: a request waits for the servers' reaction."""
        self._is_traffic_due, self._sent = True, None
        self._wake.notify()

    def report_surges(self) -> None:
        """Send a record at once if the requests of a service that scales by them surge. Call this every second."""
        if self._surges.observe(self._proxy.arrivals(), self._clock.now()):
            self.send_now()

    async def turn(self) -> None:
        """Send a record when a draining replica, the routing or a listener changed, and before the lease expires."""
        now = self._clock.now()
        usage = await self._usage.read()
        draining, unbound, left_out = self._draining_open(now), self._proxy.unbound(), self._proxy.left_out()
        state = (self._routing_revision, draining, unbound, left_out)
        if state != self._sent or self._purges or now >= self._due_at - TIMER_SLACK_S:
            asked_at = self._fence.now() if self._fence is not None else 0.0
            await self._send(
                msgspec.structs.replace(
                    self.read_findings(),
                    at=now,
                    routing_revision=self._routing_revision,
                    draining_open=draining,
                    usage=usage,
                    left_out=left_out,
                    traffic=self._traffic_at(now),
                    unreached=self._unreached(),
                    is_arriving=self.is_arriving(),
                )
            )
            if self._fence is not None:
                self._fence.record_answer(asked_at)
            sent_at = self._clock.now()
            self._sent, self._due_at = state, sent_at + round_to_second(self._every_s)
            # Records during a drain are sent without pauses: those pauses must not add up and delay the lease's renewal
            pause_from = max(self._paused_until, sent_at - STATS_BURST * STATS_PAUSE_S)
            self._paused_until = min(pause_from, sent_at) + STATS_PAUSE_S
        left_s = max(0.0, self._due_at - self._clock.now())
        is_woken = await self._wake.wait(DRAIN_CHECK_S if draining else left_s)
        if is_woken and not draining:
            await self._clock.sleep(self._paused_until - self._clock.now())

    async def _send(self, stats: NodeStats) -> None:
        """Send the record with the waiting purges; after an error they still wait."""
        purges, self._purges = self._purges, set()
        try:
            await self._upstream.report_stats(msgspec.structs.replace(stats, purges=tuple(purges)))
        except BaseException:
            self._purges |= purges
            raise
        if purges:
            await self._clock.sleep(PURGE_PAUSE_S)

    def read_findings(self) -> NodeStats:
        """Return the part of a record in which servers look for problems. The kernel answers from memory, and a thread
        would cost more than the reading."""
        return NodeStats(
            node=self._node.id,
            at=self._clock.now(),
            name=self._node.name,
            full_disk=describe_full_disk(self._folder) if self._folder is not None else "",
            failed_disk=self.disk.problem if self.disk is not None else "",
            is_disk_suspect=self.disk is not None and self.disk.is_suspect,
            is_disk_recovering=self.disk is not None and self.disk.is_recovering,
            machine=self._machine.read() if self._machine is not None else None,
            unbound=self._proxy.unbound(),
            checks=self.read_checks(),
            failing=self.read_failing(),
            failing_paths=self.read_failing_paths(),
            turned_away=self.read_turned_away(),
            hung=self.read_hung(),
            metadata_refused=self.read_metadata_refused(),
            traffic=self._traffic,
        )

    def _traffic_at(self, now: float) -> Traffic | None:
        """Return the traffic, read at most twice per renewal period: while replicas start or drain, many records are
        sent."""
        is_fresh = self._traffic is not None and self._traffic.at <= now < self._traffic.at + self._every_s / 2
        if self._is_traffic_due or not is_fresh:
            counters, self._is_traffic_due = self._proxy.traffic(), False
            self._traffic = self._rates.add_rates(counters) if counters is not None else None
        return self._traffic

    def _draining_open(self, now: float) -> tuple[AllocationId, ...]:
        """Return the draining allocations that still have open requests, or whose pages may still be loading."""
        ended_at = self._pages_ended_at = {
            key: self._pages_ended_at.get(key, now) for key in self._proxy.last_page_servers()
        }
        loading = {key for key, at in ended_at.items() if at <= now < at + PAGE_LOAD_S}
        open_requests = self._proxy.open_requests() if self.draining else {}
        endless = {key: self._proxy.old_event_streams(key, drain_s) for key, drain_s in self.yielding.items()}
        busy = {key for key in self.draining if open_requests.get(key, 0) > endless.get(key, 0) or self.has_direct(key)}
        return tuple(sorted(loading | busy))
