"""zlayer's real decisions as a scaler of the simulation: when nodes report, the load that follows from their reports,
and the autoscaler's core. Only the loops around them are imitated. Pure."""

import random

import msgspec

from benchmarks.scaling.loads import Load
from benchmarks.scaling.simulation import Replica, Service
from zlayer.config import AutoscaleLimits
from zlayer.control.scaling.autoscale_core import decide_scale, start_history
from zlayer.control.scaling.load_core import compute_load, read_measurements
from zlayer.model import deployment
from zlayer.model.allocation import Allocation, AllocationStatus, AllocationView
from zlayer.model.edge.traffic import AllocationTraffic, Arrivals, HeldTraffic, Traffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.records import ScaleRecord
from zlayer.node.agent.surges_core import RateWindow, SurgeWatch

REPORT_S = 3.0
WATCH_S = 1.0
EPOCH = 1_000_000.0  # the simulation's time 0, as Unix seconds


class _Node:
    """A node's reports: every three seconds, and every second while requests surge or are held."""

    def __init__(self, index: int, drawn: random.Random, *, watches: bool) -> None:
        self.record = NodeRecord(id=NodeId(f"n{index}"), name="", version="", cpu_millicores=1000, memory_bytes=1)
        self._index = index
        self._watches = watches
        self._surges, self._rates = SurgeWatch(), RateWindow()
        self._watch_at = drawn.uniform(0, WATCH_S)
        self._report_at = self._watch_at + drawn.randrange(round(REPORT_S / WATCH_S))
        for before in (2 * REPORT_S, REPORT_S):  # the node ran before the load started
            self._report(Traffic(at=EPOCH + self._report_at - before, generation=1))
        self._surges.observe({"web": Arrivals(0, 0)}, EPOCH + self._watch_at - WATCH_S)

    def tick(self, service: Service) -> bool:
        """Return whether the node has reported."""
        if service.now < self._watch_at:
            return False
        self._watch_at += WATCH_S
        index, now = self._index, EPOCH + service.now
        counts = [
            AllocationTraffic(_id_of(one), one.sent[index], open=sum(node == index for _, node in one.open))
            for one in service.replicas
        ]
        held = sum(number % service.nodes == index for number, _ in service.held)
        arrivals = Arrivals(service.arrived[index], held + sum(count.open for count in counts))
        is_urgent = self._watches and (self._surges.observe({"web": arrivals}, now) or held > 0)
        if not is_urgent and service.now < self._report_at:
            return False
        self._report_at = self._watch_at + REPORT_S - 1.5 * WATCH_S
        waiting = HeldTraffic("shop", "web", service.ever_held[index], held)
        self._report(Traffic(at=now, generation=1, allocations=tuple(counts), held=(waiting,)))
        return True

    def _report(self, counters: Traffic) -> None:
        self.stats = NodeStats(node=self.record.id, at=counters.at, traffic=self._rates.add_rates(counters))


class Zlayer:
    """`is_slow`: only the moving average decides, every five seconds, without surges and the memory of waves."""

    def __init__(self, load: Load, seed: int, nodes: int = 1, *, is_slow: bool = False) -> None:
        drawn = random.Random(seed)
        self._spec = deployment.Service(name="web", image=deployment.ImageSpec(name="web"), scale=load.scale)
        self._scale = load.scale
        self._is_slow = is_slow
        self._limits = AutoscaleLimits(surge_margin=1e9, calm_s=0.0) if is_slow else AutoscaleLimits()
        self._nodes = [_Node(index, drawn, watches=not is_slow) for index in range(nodes)]
        self._history = start_history(EPOCH)
        self._current = ScaleRecord(wanted=load.replicas, by="spec", reason="", at=0.0)
        self._due_at = drawn.uniform(0, self._limits.every_s)
        self.events: list[tuple[float, int, str]] = []

    def decide(self, service: Service) -> int:
        reporting = [node for node in self._nodes if node.tick(service)]
        if self._current.wanted == 0 and service.held:  # as sleep_core does
            self._current = ScaleRecord(wanted=1, by="demand", reason="", at=EPOCH + service.now)
        elif service.now >= self._due_at or (reporting and not self._is_slow):
            self._due_at = service.now + self._limits.every_s
            self._evaluate(service, EPOCH + service.now)
        return self._current.wanted

    def _evaluate(self, service: Service, now: float) -> None:
        stats, records = [node.stats for node in self._nodes], {node.record.id: node.record for node in self._nodes}
        views = [self._view_of(replica, service.now) for replica in service.replicas]
        load = compute_load(self._spec, views, read_measurements(stats, records), self._limits.full_percent)
        self._history, change = decide_scale(self._history, self._current, self._scale, load, now, self._limits)
        if change is not None:
            self._current = msgspec.structs.replace(self._current, wanted=change.wanted, by="autoscale", at=now)
            self.events.append((service.now, change.wanted, change.reason))

    def _view_of(self, replica: Replica, now: float) -> AllocationView:
        key, node = _id_of(replica), self._nodes[replica.number % len(self._nodes)].record.id
        allocation = Allocation(
            id=key, deployment="shop", service="web", replica=replica.number, revision=1, workload="w", node=node
        )
        health = "healthy" if replica.ready_at <= now else "starting"
        status = AllocationStatus(id=key, node=node, attempt=1, phase="running", health=health)
        return AllocationView(allocation=allocation, status=status)


def _id_of(replica: Replica) -> AllocationId:
    return AllocationId(f"a{replica.number}")
