"""Finds the replicas that pass their health check, but answer no requests (node/dataplane/hung_core.py). Pure."""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Problem
from zlayer.control.replicas.readiness_core import is_healthy
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import CommandCheck, HttpCheck, Service
from zlayer.model.diagnosis.advice_core import Place, advise
from zlayer.model.diagnosis.problem_kinds import HUNG_REPLICA
from zlayer.model.edge.results import HungReplica
from zlayer.model.node import NodeStats


def find_hung_replicas(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield a warning for each replica that some node reports as hung."""
    reports: dict[str, list[tuple[NodeStats, HungReplica]]] = {}
    for stats in status.stats.values():
        for report in stats.hung:
            reports.setdefault(report.allocation, []).append((stats, report))
    for name, service in status.services() if reports else ():
        observed = status.records.get(service.deployment)
        if observed is None or (spec := observed.record.spec.services.get(service.name)) is None:
            continue
        for view in observed.views.get(service.name, ()):
            own = [report for stats, report in reports.get(view.allocation.id, ()) if _reaches(stats, view, status)]
            if not own or not is_healthy(view):
                continue
            place = replace(observed.place(service.name), number=view.allocation.replica)
            yield Problem(
                kind=HUNG_REPLICA,
                subject=place.subject,
                summary=f"{place.subject} hangs: its requests fail, while other replicas answer",
                cause=_describe_failures(own),
                command=f"zlayer why {place.subject}",
                fix=_advise(own, spec, place),
                deployment=service.deployment,
                services=(name,),
                since=min(report.since for report in own),
            )


def _reaches(reporter: NodeStats, view: AllocationView, status: ClusterStatus) -> bool:
    """Return whether the network leads from a node to the replica. Otherwise the replica is not to blame."""
    home = status.stats.get(view.allocation.node or "")
    return home is not None and home.node not in reporter.unreached and reporter.node not in home.unreached


def _describe_failures(reports: Sequence[HungReplica]) -> str:
    errors, unanswered = sum(one.errors for one in reports), sum(one.unanswered for one in reports)
    counts = ((unanswered, "got no answer"), (errors, "got a status 5xx"))
    results = " and ".join(f"{count} {text}" for count, text in counts if count)
    asked = next((f", and GET {one.failed_path} fails there, too" for one in reports if one.failed_path), "")
    return f"of its last requests, {results}{asked}; its health check still passes"


def _advise(reports: Sequence[HungReplica], spec: Service, place: Place) -> str:
    """Return how to restart the replica, and how to get a health check that notices the hang."""
    report = max(reports, key=lambda one: bool(one.failed_path))
    url = f"http://localhost:{report.port}{report.failed_path or '/PATH'}"
    note = "" if report.failed_path else ", with a PATH that uses the database or whatever else hangs"
    if isinstance(spec.health.check, HttpCheck | CommandCheck):
        check = f"to detect a hang automatically, let the health check of {place.name} request {url}{note}"
    elif spec.like_docker:  # as with Docker, a failing check restarts nothing
        field = f'`healthcheck: {{test: "curl -f {url}"}}`'
        check = f"to take a hung replica out automatically, give {place.name} {field} in the compose file{note}"
        check += "; automatic restarts need `on_unhealthy: restart` in the file that `zlayer convert` writes"
    else:
        field = f'`health: {{check: {{type: http, url: "{url}"}}}}`'
        check = f"to restart a hung replica automatically, give {place.name} {field}{note}"
    return advise(HUNG_REPLICA, replace(place, other=check))
