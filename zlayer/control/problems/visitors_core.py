"""Finds the services whose visitors are turned away without a server error (node/history/visitors_core.py). Pure."""

from collections.abc import Iterator

from msgspec.structs import replace

from zlayer.base.units import format_duration
from zlayer.control.problems.cluster_core import ClusterStatus
from zlayer.control.problems.kinds_core import Finding, Problem
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import Place, advise
from zlayer.model.diagnosis.problem_kinds import RATE_LIMIT, REMOVED_HOST, SLOW_PATH
from zlayer.model.edge.results import TurnedAway


def find_turned_away(status: ClusterStatus, _now: float) -> Iterator[Finding]:
    """Yield a warning for each service and cause, with the numbers of the node that has the most."""
    reports = sorted((one for stats in status.stats.values() for one in stats.turned_away), key=lambda one: one.count)
    worst = {(report.service, report.kind): report for report in reports}
    for name, service in status.services() if worst else ():
        observed = status.records.get(service.deployment)
        if observed is None or service.in_maintenance or service.status in ("stopped", "deleting"):
            continue
        place, spec = observed.place(service.name), observed.record.spec.services[service.name]
        for kind, describe in _DESCRIBERS.items():
            report = worst.get((f"{service.deployment.lower()}/{service.name}", kind))
            if report is not None and (texts := describe(report, spec, place)):
                yield Problem(
                    kind=kind,
                    subject=name,
                    summary=texts[0],
                    cause=texts[1],
                    command=f"zlayer why {name}",
                    fix=advise(kind, replace(place, other=report.name)),
                    deployment=service.deployment,
                    services=(name,),
                    is_silent=kind == SLOW_PATH,  # one client can cause it, and so can long polling
                )


def _describe_limit(report: TurnedAway, spec: Service, place: Place) -> tuple[str, str] | None:
    rates = [endpoint.limits.rate for endpoint in spec.endpoints if endpoint.limits.rate is not None]
    if not rates:
        return None
    rate = min(rates, key=lambda one: one.requests / one.per_s)
    limit = f"`limits.rate` allows each {rate.requests} in {format_duration(rate.per_s)}"
    cause = f"{report.count} of {report.total} recent clients got status 429; {limit}"
    return f"the rate limit of {place.service} refuses most visitors", cause


def _describe_host(report: TurnedAway, _spec: Service, place: Place) -> tuple[str, str]:
    cause = (
        f"about {report.count} recent requests for it got status 404"
        if report.count
        else f"it got about {report.total} requests in the minutes before a deploy removed it"
    )
    return f"{place.service} no longer serves {report.name}, which visitors use", cause


def _describe_path(report: TurnedAway, spec: Service, place: Place) -> tuple[str, str] | None:
    if spec.health.first_request is False:  # as for the problem `requests`: the app may hold requests on purpose
        return None
    counts = f"about {report.count} of its last {report.total} requests got no answer"
    cause = f"{counts}; the last client waited {format_duration(report.wait_s)}"
    return f"visitors give up on {report.name} of {place.service}", cause


_DESCRIBERS = {REMOVED_HOST: _describe_host, RATE_LIMIT: _describe_limit, SLOW_PATH: _describe_path}
