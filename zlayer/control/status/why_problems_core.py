"""Adds to the facts of `zlayer why` what other services and the whole cluster show. Pure."""

from collections.abc import Sequence

import msgspec

from zlayer.control.diagnosis.causes_core import Outage
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.problems import ProblemView, name_cause_first
from zlayer.model.why import WhyFact, WhyView

NEEDS = "needs"  # the name of the fact about a needed service


def with_problems(
    facts: Sequence[WhyFact], service: str, problems: Sequence[ProblemView], outage: Outage | None
) -> list[WhyFact]:
    """Return the facts of DEPLOYMENT/SERVICE with those of its problems that no fact reports yet. What visitors notice
    comes first, since it matters more than other notes."""
    reported = {fact.name for fact in facts if fact.state != "ok"}
    added = [
        (row_of(problem.kind).is_seen_by_visitors, _fact(problem, service, has_outage=outage is not None))
        for problem in problems
        if service.lower() in map(str.lower, problem.services)
        if not (problem.condition or problem.kind in reported or (outage is not None and problem.id == outage.problem))
    ]
    first = [fact for is_seen, fact in added if is_seen]
    last = [fact for is_seen, fact in added if not is_seen]
    return [*first, *facts, *last]


def with_deployment_problems(view: WhyView, problems: Sequence[ProblemView]) -> WhyView:
    """Return the view of a deployment with the problems of no single service, such as a failed push. The first one is
    the cause if the services have none."""
    own = [one for one in problems if one.subject == view.target and row_of(one.kind).is_about_deployment]
    added = [_fact(problem, view.target, has_outage=False) for problem in own]
    view = msgspec.structs.replace(view, facts=(*view.facts, *(fact for fact in added if fact not in view.facts)))
    if not added or view.state != "ok":
        return view
    return msgspec.structs.replace(view, state=added[0].state, cause=added[0].text, fix=added[0].fix)


def _fact(problem: ProblemView, service: str, *, has_outage: bool) -> WhyFact:
    summary = problem.summary if has_outage else problem.headline  # the outage gets its own fact
    # The cause of a full disk names other deployments, which the caller may not be allowed to see
    text = f"{summary}: {problem.cause}" if problem.cause and problem.kind != "disk" else summary
    fix = f"zlayer logs {service}" if problem.advice.startswith("zlayer why") else problem.advice
    row = row_of(problem.kind)
    name = row.fact or problem.kind
    # A lost node that the service still needs is a condition of its replica
    if (problem.severity == "error" and problem.kind != "node") or problem.kind == "job":
        return WhyFact(name=name, state="wrong", text=text, cause=text, fix=fix)
    return WhyFact(name=name, state="note", text=text, cause=text if row.is_seen_by_visitors else "", fix=fix)


def describe_outage(outage: Outage, service: str, worst: WhyFact, *, may_follow: bool, is_waiting: bool) -> WhyFact:
    """Return the fact about what DEPLOYMENT/SERVICE needs. It is the cause unless the service's `worst` fact cannot be
    its effect. `is_waiting`: zlayer itself holds the service back until its needs are met."""
    deployment, _, own = service.partition("/")
    is_own = outage.service == own  # its disk or volume
    name = outage.problem.partition("/")[0] if is_own else NEEDS
    fix = outage.fix or f"zlayer why {deployment}/{outage.service}"
    has_effect = bool(worst.cause) and (worst.state in ("wrong", "waits") or worst.name == "path")
    if has_effect and (may_follow or is_own):
        is_proven = is_waiting and not is_own
        cause = (
            f"{outage.summary}; therefore, {worst.cause}"
            if is_proven
            else name_cause_first(outage.summary, worst.cause)
        )
        state = "wrong" if outage.severity == "wrong" else worst.state
        return WhyFact(name=name, state=state, text=outage.summary, cause=cause, fix=fix)
    if is_own:
        return WhyFact(name=name, state="wrong", text=outage.summary, cause=outage.summary, fix=fix)
    is_cause = may_follow and not outage.is_declared
    cause = f"{outage.summary}; {service} needs {outage.service}" if is_cause else ""
    return WhyFact(name=name, state="note", text=outage.summary, cause=cause, fix=fix)
