"""Decides which services stop before a `release`: those that have the SQLite database open which it migrates. Pure.

The deploy finds out whether the job's volumes have SQLite, and names the job in `RevisionRecord.sqlite_releases`.
"""

from collections.abc import Iterable, Mapping, Sequence

from zlayer.control.replicas.dependencies_core import OPEN, Gate
from zlayer.control.replicas.deploy_order_core import plan_order, with_order, writable_places
from zlayer.control.replicas.readiness_core import is_gone
from zlayer.control.rollout.deployment_core import last_good
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.workload import fingerprint


def list_stops(record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> dict[str, list[Service]]:
    """Return, by job, the services whose old replicas stop before it runs: they share a volume, and wait for it."""
    good = last_good(record, revisions)
    pending = (one for number, one in revisions.items() if good is None or number > good.revision)
    jobs = {job for revision in pending for job in revision.sqlite_releases} & record.spec.services.keys()
    if not jobs or record.restores is not None or record.deleting:
        return {}
    services = record.spec.services
    order = plan_order(services)
    return {
        job: [
            service
            for service in services.values()
            if service.rtype == "service" and writable_places(service) & writable_places(services[job])
            if any(dependency.service == job for dependency in with_order(service, order).depends)
        ]
        for job in jobs
    }


def gate_of_stops(
    services: Iterable[Service], views: Mapping[str, Sequence[AllocationView]], stats: Sequence[NodeStats], now: float
) -> Gate:
    """Return whether the old replicas of these services have stopped. `views`: by service."""
    for service in services:
        workload = fingerprint(service)
        old = (view for view in views.get(service.name, ()) if view.allocation.workload != workload)
        if not all(is_gone(view, stats, now, service.stop) for view in old):
            return Gate(state="waiting", why=f"waits until {service.name} has stopped, which uses its SQLite database")
    return OPEN
