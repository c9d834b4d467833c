"""Adds the listed problems of a service to the facts of `zlayer why`. Pure."""

from collections.abc import Sequence

from zlayer.model.problems import ProblemView
from zlayer.model.why import WhyFact

# The other facts explain these in more detail
_EXPLAINED = frozenset({"deploy", "rollout", "service", "replicas", "node", "certificate", "dns"})
_NAMES = {"check": "machine", "no-backup": "backup"}


def with_problems(facts: Sequence[WhyFact], service: str, problems: Sequence[ProblemView]) -> list[WhyFact]:
    """Return the facts of DEPLOYMENT/SERVICE with its problems. A full disk comes first, since it causes the others,
    and so does a broken path, which matters more than other notes."""
    first: list[WhyFact] = []
    last: list[WhyFact] = []
    for problem in problems:
        if problem.kind not in _EXPLAINED and service.lower() in map(str.lower, problem.services):
            (first if problem.kind in ("disk", "path") else last).append(_fact(problem, service))
    return [*first, *facts, *last]


def _fact(problem: ProblemView, service: str) -> WhyFact:
    # The cause of a full disk names other deployments, which the caller may not be allowed to see
    text = f"{problem.summary}: {problem.cause}" if problem.cause and problem.kind != "disk" else problem.summary
    fix = f"zlayer logs {service}" if problem.command.startswith("zlayer why") else problem.command
    name = _NAMES.get(problem.kind, problem.kind)
    if problem.severity == "error" or problem.kind == "job":
        return WhyFact(name=name, state="wrong", text=text, cause=text, fix=fix)
    return WhyFact(name=name, state="note", text=text, cause=text if problem.kind == "path" else "", fix=fix)
