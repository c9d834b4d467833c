"""Computes the load of a service from the stats of the nodes. Pure."""

from collections.abc import Mapping, Sequence

import msgspec

from zlayer.control.replicas.readiness_core import is_healthy
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.node import AllocationUsage, NodeRecord, NodeStats


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """Present usage of a service's replicas. None: unknown for at least one replica, which differs from zero."""

    replicas: int  # replicas that serve requests
    cpu_total_percent: float | None = None  # total in percent of one replica's limit: two replicas at 70 % are 140
    memory_percent: float | None = None  # mean memory usage of the replicas, in percent of the limit
    rps: float | None = None  # requests per second of all replicas
    at_limit: int = 0  # replicas that use all the cpu time they may

    @property
    def cpu_percent(self) -> float | None:
        """Return the mean cpu usage of a replica, in percent of its limit."""
        return None if self.cpu_total_percent is None else self.cpu_total_percent / max(1, self.replicas)

    @property
    def is_full(self) -> bool:
        """Return whether most replicas are at their cpu limit. A single busy replica among idle ones has work that
        others cannot take over."""
        return self.at_limit * 2 > self.replicas


class Measurements(msgspec.Struct, frozen=True, kw_only=True):
    """What all nodes reported last, by allocation: computed once for all services."""

    usage: Mapping[AllocationId, AllocationUsage]
    rps: Mapping[AllocationId, float] | None  # sum over all data planes; None: one of them does not report it
    nodes: Mapping[NodeId, NodeRecord]  # nodes that have reported


def read_measurements(stats: Sequence[NodeStats], nodes: Mapping[NodeId, NodeRecord]) -> Measurements:
    """Return the measurements in the nodes' stats."""
    rps: dict[AllocationId, float] = {}
    has_traffic = bool(stats)
    for node in stats:
        has_traffic = has_traffic and node.traffic is not None and node.traffic.over_s > 0
        for traffic in node.traffic.allocations if node.traffic is not None else ():
            rps[traffic.id] = rps.get(traffic.id, 0.0) + traffic.rps
    return Measurements(
        usage={usage.id: usage for node in stats for usage in node.usage},
        rps=rps if has_traffic else None,
        nodes={node.node: nodes[node.node] for node in stats if node.node in nodes},
    )


def compute_load(
    service: Service, views: Sequence[AllocationView], measurements: Measurements, full_percent: float
) -> Load:
    """Return the load of a service. `views`: all its replicas, also those that stop. `full_percent`: from this share of
    the cpu limit on, a replica counts as full."""
    serving = [view for view in views if _takes_requests(view)]
    cpu, memory = [], []
    for view in serving:
        usage, node = (
            measurements.usage.get(view.allocation.id),
            measurements.nodes.get(view.allocation.node or NodeId("")),
        )
        if usage is None or node is None:
            continue
        memory.append(memory_percent(service, usage, node))
        if _is_own_load(usage, view):
            cpu.append(cpu_percent(service, usage, node))
    have_reported = all(view.allocation.node in measurements.nodes for view in serving)
    return Load(
        replicas=len(serving),
        cpu_total_percent=sum(cpu) if len(cpu) == len(serving) else None,
        memory_percent=sum(memory) / len(memory) if memory and len(memory) == len(serving) else None,
        rps=rps_of(views, measurements) if have_reported else None,
        at_limit=sum(percent >= full_percent for percent in cpu),
    )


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


def _takes_requests(view: AllocationView) -> bool:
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
