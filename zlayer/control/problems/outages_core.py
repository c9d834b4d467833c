"""Selects the outages of a range of time from the problems, and decides which errors they explain. Pure."""

from collections.abc import Collection, Iterable, Sequence

from zlayer.control.diagnosis.needs_core import Needs
from zlayer.model.deployment import Deployment
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.history import Outage, PathHistory
from zlayer.model.problems import DOWNTIME, ProblemView

# A problem is noticed some time after the first failed request, and an app needs some time to connect again
MARGIN_S = 60.0


def select_outages(
    problems: Iterable[ProblemView], spec: Deployment, service: str, since: float, until: float
) -> tuple[Outage, ...]:
    """Return the outages of a service, of the services that it needs, and of their nodes, and the failed deploys,
    the oldest first. An empty `service`: those of the whole deployment."""
    names = {service, *list_needs(spec, service)} if service else spec.services.keys()
    concerned = {f"{spec.name}/{name}" for name in names}
    outages = (
        _to_outage(problem)
        for problem in problems
        if _interrupts(problem, concerned) or problem.id == f"deploy/{spec.name}"
    )
    return tuple(sorted((outage for outage in outages if _overlaps(outage, since, until)), key=lambda one: one.at))


def find_breaking_revisions(path: PathHistory, spec: Deployment, outages: Sequence[Outage]) -> tuple[int, ...]:
    """Return the revisions with which the errors of a path began, unless a need of its service was down just then."""
    service = path.service.partition("/")[2]
    needs = {f"{spec.name}/{name}" for name in list_needs(spec, service)}
    causes = [outage for outage in outages if _is_cause(outage, f"{spec.name}/{service}", needs)]
    return tuple(
        revision
        for revision, at in sorted(path.first_errors.items())
        if not any(_overlaps(outage, at - MARGIN_S, at + MARGIN_S) for outage in causes)
    )


def had_outage(problems: Iterable[ProblemView], spec: Deployment, service: str, since: float, until: float) -> bool:
    """Return whether a need or a node of the service was down at some time in the range.

    A warning that lasts does not count, and neither do requests that still fail: a deploy may be their cause.
    """
    evident = (one for one in problems if one.solved_at or (one.severity == "error" and one.kind != "requests"))
    needs = {f"{spec.name}/{name}" for name in list_needs(spec, service)}
    outages = select_outages(evident, spec, service, since, until)
    return any(_is_cause(outage, f"{spec.name}/{service}", needs) for outage in outages)


def list_needs(spec: Deployment, service: str) -> set[str]:
    """Return the services that a service needs, directly or through others."""
    return set(Needs(spec).all(service)) - {service} if service in spec.services else set()


def _interrupts(problem: ProblemView, services: set[str]) -> bool:
    if problem.kind == DOWNTIME:  # of all servers
        return True
    is_interruption = problem.severity == "error" or row_of(problem.kind).is_interruption
    return is_interruption and not services.isdisjoint(problem.services)


def _is_cause(outage: Outage, service: str, needs: Collection[str]) -> bool:
    is_of_node = "/" not in outage.subject
    return any(name in needs or (is_of_node and name == service) for name in outage.services)


def _overlaps(outage: Outage, since: float, until: float) -> bool:
    return outage.at <= until and (outage.until is None or outage.until >= since)


def _to_outage(problem: ProblemView) -> Outage:
    return Outage(
        kind=problem.kind,
        subject=problem.subject,
        summary=problem.summary if problem.part_of else problem.headline,  # a listed cause is an outage itself
        cause=problem.cause,
        # A needed service that an operator has stopped has no problem of its own
        services=tuple(filter(None, dict.fromkeys((*problem.services, problem.concurrent_service)))),
        at=problem.since,
        until=problem.since if row_of(problem.kind).is_moment else problem.solved_at,
    )
