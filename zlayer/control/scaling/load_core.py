"""Computes the load of a service from the stats of the nodes. Pure."""

from collections.abc import Container, Mapping, Sequence
from typing import TypeAlias

import msgspec

from zlayer.control.replicas.readiness_core import is_coming, is_healthy
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import AdaptiveScale, Service
from zlayer.model.edge.traffic import HeldTraffic
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import AllocationUsage, NodeRecord, NodeStats

# A request that load shedding refuses has waited this long in the proxy (ZL_RUSH_WAIT_MS). By Little's law, the rate of
# such requests times their wait is the number that wait.
_REFUSED_WAIT_S = 3.0
_QUEUE_REQUESTS = 2  # open requests at a replica from which one of them probably waits for the cpu

Attempt: TypeAlias = tuple[AllocationId, int]  # one start of a replica


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """Present usage of a service's replicas. None: unknown for at least one replica, which differs from zero."""

    replicas: int  # replicas that serve requests
    cpu_total_percent: float | None = None  # total in percent of one replica's limit: two replicas at 70 % are 140
    memory_percent: float | None = None  # mean memory usage of the replicas, in percent of the limit
    rps: float | None = None  # requests per second of the service, including held and refused ones
    at_limit: int = 0  # replicas that use all the cpu time they may
    concurrency: float | None = None  # open requests and streams of the service, including those that wait in a proxy
    held: int = 0  # requests that wait for the replicas of a service that had stopped for idleness
    measured_at: float = 0.0  # when the proxy with most of the requests counted them; 0: none has any
    over_s: float = 0.0  # the period over which that proxy averaged `rps`
    # cpu time of new replicas that may be their own start; not in `cpu_total_percent`, and in the same unit
    warm_up_percent: float = 0.0
    most_replicas: int | None = None  # that the nodes' available memory holds; None: not measured

    @property
    def cpu_percent(self) -> float | None:
        """Return the mean cpu usage of a replica, in percent of its limit."""
        return None if self.cpu_total_percent is None else self.cpu_total_percent / max(1, self.replicas)

    @property
    def is_full(self) -> bool:
        """Return whether most replicas are at their cpu limit. A single busy replica among idle ones has work that
        others cannot take over."""
        return self.at_limit * 2 > self.replicas


class Requests(msgspec.Struct, frozen=True, kw_only=True):
    """The requests that one proxy has for one replica, or holds for one service."""

    node: NodeId
    rps: float
    open: float
    released_rps: float = 0.0  # see HeldTraffic


class Measurements(msgspec.Struct, frozen=True, kw_only=True):
    """What all nodes reported last, by allocation: computed once for all services."""

    usage: Mapping[AllocationId, AllocationUsage]
    rps: Mapping[AllocationId, float] | None  # sum over all data planes; None: one of them does not report it
    nodes: Mapping[NodeId, NodeRecord]  # nodes that have reported
    sent: Mapping[AllocationId, Sequence[Requests]] = {}
    held: Mapping[tuple[str, str], Sequence[Requests]] = {}  # by the deployment's key and the service
    windows: Mapping[NodeId, tuple[float, float]] = {}  # end and length of the period of each node's rates


def read_measurements(stats: Sequence[NodeStats], nodes: Mapping[NodeId, NodeRecord]) -> Measurements:
    """Return the measurements in the nodes' stats."""
    rps: dict[AllocationId, float] = {}
    sent: dict[AllocationId, list[Requests]] = {}
    held: dict[tuple[str, str], list[Requests]] = {}
    windows: dict[NodeId, tuple[float, float]] = {}
    for node in stats:
        if node.traffic is None:
            continue
        if node.traffic.over_s > 0:
            windows[node.node] = node.traffic.at + node.clock_behind_s, node.traffic.over_s
        for traffic in node.traffic.allocations:
            rps[traffic.id] = rps.get(traffic.id, 0.0) + traffic.rps
            if traffic.rps or traffic.open:
                open_now = traffic.open + traffic.refused_rps * _REFUSED_WAIT_S
                sent.setdefault(traffic.id, []).append(Requests(node=node.node, rps=traffic.rps, open=open_now))
        for waiting in node.traffic.held:
            held.setdefault((waiting.deployment.lower(), waiting.service), []).append(_held_at(node.node, waiting))
    return Measurements(
        usage={usage.id: usage for node in stats for usage in node.usage},
        rps=rps if stats and len(windows) == len(stats) else None,
        nodes={node.node: nodes[node.node] for node in stats if node.node in nodes},
        sent=sent,
        held=held,
        windows=windows,
    )


def _held_at(node: NodeId, held: HeldTraffic) -> Requests:
    return Requests(node=node, rps=held.rps, open=held.open, released_rps=held.released_rps)


def compute_load(
    service: Service,
    views: Sequence[AllocationView],
    measurements: Measurements,
    full_percent: float,
    *,
    warming: Container[Attempt] = (),
    is_paused: bool = False,
) -> Load:
    """Return the load of a service. `views`: all its replicas, also those that stop. `full_percent`: from this share of
    the cpu limit on, a replica counts as full. `warming`: replicas whose cpu time may be their own start. `is_paused`:
    the proxies hold its requests although it has replicas."""
    serving = [view for view in views if takes_requests(view)]
    memory, cpu = [], []
    for view in serving:
        usage, node = _find_usage(view, measurements)
        if usage is not None and node is not None:
            memory.append(memory_percent(service, usage, node))
        if (percent := cpu_since_ready(service, view, measurements)) is not None:
            cpu.append((view, percent))
    counted = _without_warm_up(cpu, warming, measurements)
    load = Load(
        replicas=len(serving),
        cpu_total_percent=sum(counted) if len(counted) == len(serving) else None,
        memory_percent=sum(memory) / len(memory) if memory and len(memory) == len(serving) else None,
        at_limit=sum(percent >= full_percent for percent in counted),
        warm_up_percent=sum(percent for _, percent in cpu) - sum(counted),
    )
    if measurements.rps is None or not all(view.allocation.node in measurements.nodes for view in serving):
        return load
    may_sleep = isinstance(service.scale, AdaptiveScale) and service.scale.min == 0
    # Requests that wait for a pause, for an update or for replicas that crash are no reason for more replicas
    lacks_replicas = may_sleep and not is_paused and (bool(serving) or any(map(_is_starting, views)))
    return _with_requests(load, views, measurements, counts_held=lacks_replicas)


def _with_requests(
    load: Load, views: Sequence[AllocationView], measurements: Measurements, *, counts_held: bool
) -> Load:
    """Return the load with the requests that the proxies have counted."""
    services = {(view.allocation.deployment.lower(), view.allocation.service) for view in views}
    held = [requests for service in services for requests in measurements.held.get(service, ())]
    sent = [requests for view in views for requests in measurements.sent.get(view.allocation.id, ())]
    # A held request counts when it arrives, and not again when it is sent
    sent_at_once = max(0.0, sum(one.rps for one in sent) - sum(one.released_rps for one in held))
    waiting = sum(one.open for one in held) if counts_held else 0.0
    # The open requests of a leaving replica stay there, so they need no other replica
    staying = (view for view in views if view.allocation.draining_since is None)
    by_node: dict[NodeId, float] = {}
    for requests in (*sent, *held):
        by_node[requests.node] = by_node.get(requests.node, 0.0) + requests.rps + requests.open
    busiest = max(by_node, key=by_node.__getitem__, default=None)
    measured_at, over_s = measurements.windows[busiest] if busiest is not None else (0.0, 0.0)
    return msgspec.structs.replace(
        load,
        rps=sent_at_once + sum(one.rps for one in held),
        concurrency=sum(open_requests(view, measurements) for view in staying) + waiting,
        held=round(waiting),
        measured_at=measured_at,
        over_s=over_s,
    )


def _without_warm_up(
    cpu: Sequence[tuple[AllocationView, float]], warming: Container[Attempt], measurements: Measurements
) -> list[float]:
    """Return the cpu percentages that are load. Replicas share the load, so a warming replica counts for at most the
    mean of the others. If all are warming, a replica counts only while requests queue up at it."""
    settled = [percent for view, percent in cpu if attempt_of(view) not in warming]
    if not settled:
        return [percent for view, percent in cpu if open_requests(view, measurements) >= _QUEUE_REQUESTS]
    mean = sum(settled) / len(settled)
    return [min(percent, mean) if attempt_of(view) in warming else percent for view, percent in cpu]


def attempt_of(view: AllocationView) -> Attempt:
    """Return what identifies the replica's present start."""
    return view.allocation.id, view.allocation.attempt


def open_requests(view: AllocationView, measurements: Measurements) -> float:
    """Return the open requests and streams of a replica at all proxies that report."""
    return sum(requests.open for requests in measurements.sent.get(view.allocation.id, ()))


def cpu_since_ready(service: Service, view: AllocationView, measurements: Measurements) -> float | None:
    """Return the replica's cpu usage in percent of its limit; None: not measured since the replica is ready."""
    usage, node = _find_usage(view, measurements)
    if usage is None or node is None or not _is_own_load(usage, view):
        return None
    return cpu_percent(service, usage, node)


def _find_usage(view: AllocationView, measurements: Measurements) -> tuple[AllocationUsage | None, NodeRecord | None]:
    return measurements.usage.get(view.allocation.id), measurements.nodes.get(view.allocation.node or NodeId(""))


def _is_starting(view: AllocationView) -> bool:
    return view.allocation.desired != "stopped" and is_coming(view)


def rps_of(views: Sequence[AllocationView], measurements: Measurements) -> float | None:
    """Return the requests per second that the data planes get for a service; None: not known."""
    return None if measurements.rps is None else sum(measurements.rps.get(view.allocation.id, 0.0) for view in views)


def is_cpu_known(usage: AllocationUsage) -> bool:
    """Return whether cpu usage is known: one sample is not enough. (Nodes of the first release send no `cpu_since`.)"""
    return usage.cpu_since > 0 or usage.cpu_millicores > 0


def cpu_percent(service: Service, usage: AllocationUsage, node: NodeRecord) -> float:
    """Return the cpu usage in percent of the service's limit, or of the node where there is no limit."""
    return 100 * usage.cpu_millicores / max(1, service.resources.cpu_millicores or node.cpu_millicores)


def memory_percent(service: Service, usage: AllocationUsage, node: NodeRecord) -> float:
    """Return the memory usage in percent of the service's limit, or of the node where there is no limit."""
    limit = service.resources.memory_bytes or usage.memory_limit_bytes or node.memory_bytes
    return 100 * usage.memory_bytes / max(1, limit)


def takes_requests(view: AllocationView) -> bool:
    """Return whether the replica serves requests. A sleeping one does not: its usage when awake is not known."""
    allocation = view.allocation
    is_overloaded = view.status is not None and view.status.is_overloaded and view.silent_since is None
    return (
        (is_healthy(view) or is_overloaded)
        and allocation.desired == "running"
        and allocation.draining_since is None
        and allocation.asleep_since is None
    )


def _is_own_load(usage: AllocationUsage, view: AllocationView) -> bool:
    """Return whether the cpu usage was measured after the start: what a process uses to start is not its load."""
    healthy_since = view.status.healthy_since if view.status is not None else None
    return usage.cpu_since > 0 and (healthy_since is None or usage.cpu_since >= healthy_since)
