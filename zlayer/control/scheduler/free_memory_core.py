"""Estimates how many further replicas the nodes' available memory holds, by what the present replicas use. Pure.

Limits say what a replica may use, and most services have none. Without this estimate, the autoscaler would add replicas
until the kernel kills them.
"""

import statistics
from collections.abc import Iterable, Mapping, Sequence

import msgspec

from zlayer.model.allocation import AllocationView
from zlayer.model.ids import NodeId
from zlayer.model.node import NodeStats

SPARE_BYTES = 64 << 20  # stays available, for replicas that grow under load and for the node's own work

ServiceKey = tuple[str, str]  # a deployment's name in lower case, and a service


class FreeMemory(msgspec.Struct, frozen=True):
    """What is measured. A service or node without an entry has no limit."""

    replica_bytes: Mapping[ServiceKey, int] = {}  # what a replica of the service typically uses
    node_bytes: Mapping[NodeId, int] = {}  # what further replicas may take

    def count_room(self, service: ServiceKey, nodes: Iterable[NodeId]) -> int | None:
        """Return how many further replicas the nodes hold; None: not known."""
        each_bytes, free = self.replica_bytes.get(service), [self.node_bytes.get(node) for node in nodes]
        if not each_bytes or None in free:
            return None
        return sum(free_bytes // each_bytes for free_bytes in free if free_bytes)


def estimate_free_memory(
    services: Mapping[ServiceKey, Sequence[AllocationView]], reports: Sequence[NodeStats]
) -> FreeMemory:
    """Return the estimate for the autoscaled `services`. Their replicas that still start count with their later use."""
    used = {usage.id: usage.memory_bytes for report in reports for usage in report.usage}
    node_bytes = {
        report.node: report.machine.available_bytes - SPARE_BYTES
        for report in reports
        if report.machine is not None and report.machine.available_bytes is not None
    }
    replica_bytes: dict[ServiceKey, int] = {}
    for key, views in services.items():
        live = [view for view in views if view.allocation.desired == "running"]
        ready = (view.allocation.id for view in live if view.status is not None and view.status.is_ready)
        if not (measured := [used[replica] for replica in ready if used.get(replica)]):
            continue
        replica_bytes[key] = each_bytes = statistics.median_high(measured)
        for allocation in (view.allocation for view in live):
            if allocation.node is not None and allocation.node in node_bytes:
                node_bytes[allocation.node] -= max(0, each_bytes - used.get(allocation.id, 0))
    return FreeMemory(replica_bytes, {node: max(0, free_bytes) for node, free_bytes in node_bytes.items()})
