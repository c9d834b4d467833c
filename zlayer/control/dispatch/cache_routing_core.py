"""Binds the proxy's cache to the revisions of a service. Pure."""

import hashlib
from collections.abc import Iterable
from functools import cached_property, reduce
from operator import xor

from zlayer.control.dispatch.cluster_state_core import ClusterState, ServiceIndex, ServiceKey
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.edge.cache import CacheState, PurgeRecord
from zlayer.model.workload import fingerprint


class RunningVersions:
    """Which versions of a deployment's services run. Any service may provide the responses of another one, as PHP does
    for nginx, so these are only valid for the versions that ran when they were stored."""

    def __init__(self, index: ServiceIndex) -> None:
        self._index = index

    def stamp_of_others(self, key: ServiceKey) -> int:
        """Return a number that changes with the versions of the other services; 0: there are none."""
        return self._total ^ self._stamps.get(key, 0)

    @cached_property
    def _total(self) -> int:
        return reduce(xor, self._stamps.values(), 0)

    @cached_property
    def _stamps(self) -> dict[ServiceKey, int]:
        return {
            (deployment, name): _stamp(name, service, self._index.replicas.get((deployment, name), ()))
            for deployment, record in self._index.state.deployments.items()
            for name, service in record.spec.services.items()
            if service.rtype == "service"
        }


def _stamp(name: str, service: Service, views: Iterable[AllocationView]) -> int:
    """Changes when a version gets its first running replica, when its last one starts to drain, and when that has
    stopped: open connections reach a draining replica. Scaling, sleep and restarts change nothing."""
    running = [view.allocation for view in views if view.status is not None and view.status.phase == "running"]
    replicas = [allocation for allocation in running if not allocation.run]
    serving = {allocation.workload for allocation in replicas if not allocation.is_leaving} or {fingerprint(service)}
    draining = {allocation.workload for allocation in replicas} - serving
    text = f"{name} {sorted(serving)} {sorted(draining)}"
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "little")


def cache_state(
    state: ClusterState, key: ServiceKey, service: Service, views: Iterable[AllocationView], versions: RunningVersions
) -> CacheState | None:
    """Return the state for the routes of a service whose routed replicas are `views`; None: no cache answers.

    Responses of the current workload also answer while it has no replica: the service may sleep, or have failed. Those
    of a canary are not stored, because all clients would get them. A service that an operator has stopped or
    deleted must not answer at all.
    """
    if all(endpoint.cache is None for endpoint in service.endpoints):
        return None
    canary, record = state.canaries.get(key), state.deployments.get(key[0])
    scale = state.scales.get(key)
    if (scale is not None and scale.by == "operator" and scale.wanted == 0) or (record is not None and record.deleting):
        return None
    on_trial = canary.workload if canary is not None else ""
    serving = (view.allocation for view in views if not view.allocation.is_leaving)
    sources = {allocation.id: allocation.workload for allocation in serving if allocation.workload != on_trial}
    workloads = {fingerprint(service), *sources.values()} - {on_trial}
    stamp = versions.stamp_of_others(key) if service.static is None else 0
    suffix = f"+{stamp:x}" if stamp else ""
    return CacheState(
        created_at=record.created_at if record is not None else 0.0,
        workloads=tuple(workload + suffix for workload in sorted(workloads)),
        sources={allocation: workload + suffix for allocation, workload in sources.items()},
        purges=state.purges.get(key, PurgeRecord()),
    )
