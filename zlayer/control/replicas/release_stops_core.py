"""Decides which services stop before a `release`: those that have the SQLite database open which it migrates. Pure.

The deploy finds out whether the job's volumes have SQLite, and names the job in `RevisionRecord.sqlite_releases`. An
operator's run has `RunRecord.stops_users`.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence

from zlayer.control.replicas.dependencies_core import OPEN, Gate
from zlayer.control.replicas.deploy_order_core import find_earlier, writable_places
from zlayer.control.replicas.readiness_core import is_gone
from zlayer.control.rollout.deployment_core import last_good
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.jobs import RunRecord
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord, RevisionRecord


def list_stopping(runs: Iterable[RunRecord], deployment: str) -> frozenset[str]:
    """Return the jobs of a deployment with an open run that has `stops_users`."""
    own = (run for run in runs if run.stops_users and not run.is_over)
    return frozenset(run.service for run in own if run.deployment.lower() == deployment)


def list_stops(
    record: DeploymentRecord, revisions: Mapping[int, RevisionRecord], started: Collection[str]
) -> dict[str, list[Service]]:
    """Return, by job, the services and crons that must not run beside it: those that write to its volumes, unless it
    needs them. `started`: the jobs of `list_stopping`. A rollback ends nothing, because the job's run continues."""
    good = last_good(record, revisions)
    pending = (one for number, one in revisions.items() if good is None or number > good.revision)
    jobs = {*started, *(job for revision in pending for job in revision.sqlite_releases)} & record.spec.services.keys()
    if not jobs or record.deleting:
        return {}
    services = record.spec.services
    stops = {}
    for job in jobs:
        needed, places = find_earlier(job, services, {}), writable_places(services[job])
        writers = [one for one in services.values() if one.rtype != "job" and writable_places(one) & places]
        stops[job] = [one for one in writers if one.name not in needed]
    return stops


def gate_of_stops(
    services: Iterable[Service], views: Mapping[str, Sequence[AllocationView]], stats: Sequence[NodeStats], now: float
) -> Gate:
    """Return whether the replicas of these services have stopped. `views`: by service."""
    for service in services:
        started = (view for view in views.get(service.name, ()) if view.allocation.desired != "prepared")
        if not all(is_gone(view, stats, now, service.stop) for view in started):
            return Gate(state="waiting", why=f"waits until {service.name} has stopped, which uses its SQLite database")
    return OPEN
