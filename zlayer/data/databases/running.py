"""Finds the running servers of a database."""

from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Service
from zlayer.model.workload import fingerprint
from zlayer.store import Tables, WatchCache, replica_views, service_key


def find_running(
    tables: Tables, cache: WatchCache, deployment: str, service: Service, *, is_current: bool = True
) -> list[AllocationStatus]:
    """Return the running replicas. The status of one on a lost node is outdated, and does not count, nor does a replica
    that is being stopped. `is_current`: only those with this definition."""
    return [
        view.status
        for view in replica_views(cache, tables).get(service_key(deployment, service.name), ())
        if view.status is not None and view.status.phase == "running"
        if view.allocation.desired != "stopped" and not (view.is_lost or view.is_node_lost)
        if not is_current or view.allocation.workload == fingerprint(service)
    ]
