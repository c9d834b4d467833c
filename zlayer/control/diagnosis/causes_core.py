"""Finds what is down at the same time as a service, and may be the cause of its trouble. Pure."""

from collections.abc import Mapping, Sequence

import msgspec

from zlayer.control.diagnosis.needs_core import Needs
from zlayer.model.api import ServiceDetails
from zlayer.model.deployment import Deployment
from zlayer.model.diagnosis.advice_core import is_progress, kind_of, rank
from zlayer.model.diagnosis.conditions import ConditionSeverity
from zlayer.model.diagnosis.problem_kinds import row_of
from zlayer.model.problems import ProblemView


class Outage(msgspec.Struct, frozen=True, kw_only=True):
    """Why a service is of no use to those that need it."""

    service: str  # without its deployment
    severity: ConditionSeverity
    summary: str
    fix: str
    problem: str = ""  # ID of the problem that reports it; empty: none does, such as for a stopped service
    is_declared: bool = False  # the deployment file itself asks for it


class Causes:
    """The outages in one deployment. `problems`: those that affect its services."""

    def __init__(self, spec: Deployment, services: Sequence[ServiceDetails], problems: Sequence[ProblemView]) -> None:
        self.needs = Needs(spec)
        errors = [problem for problem in problems if problem.severity == "error"]
        self._storage: Mapping[str, Outage] = {
            service.name: outage for service in services if (outage := _find_full_storage(service, errors))
        }
        found = (self._storage.get(service.name) or _find_outage(service, errors) for service in services)
        worst_first = sorted(filter(None, found), key=lambda outage: outage.severity != "wrong")
        self._outages = {outage.service: outage for outage in worst_first}

    def find(self, name: str) -> Outage | None:
        """Return the service's own full disk or volume, or else the outage of a service that it needs."""
        return self._storage.get(name) or self._outages.get(self.needs.find_first_down(name, self._outages))


def find_first_fix(spec: Deployment, services: Sequence[ServiceDetails]) -> str:
    """Return the advice for the worst condition in a deployment; of equally bad ones, for that which is no effect."""
    troubled = [service for service in services if service.conditions and service.conditions[0].severity != "note"]
    if not troubled:
        return ""
    worst = min(troubled, key=lambda service: (rank(service.conditions[0]), is_progress(service.conditions[0])))
    if len(troubled) > 1 and may_follow(worst) and (outage := Causes(spec, troubled, ()).find(worst.name)):
        return outage.fix or worst.conditions[0].fix
    return worst.conditions[0].fix


def may_follow(service: ServiceDetails) -> bool:
    """Return whether the service's worst condition can be the effect of an outage elsewhere. A wrong image name or a
    port in use cannot."""
    worst = next((one for one in service.conditions if one.severity != "note"), None)
    return worst is None or kind_of(worst.kind).may_follow


def _find_full_storage(service: ServiceDetails, errors: Sequence[ProblemView]) -> Outage | None:
    name = f"{service.deployment}/{service.name}".lower()
    full = [one for one in errors if row_of(one.kind).storage_rank and name in map(str.lower, one.services)]
    widest = min(full, key=lambda problem: row_of(problem.kind).storage_rank, default=None)
    return None if widest is None else _outage_of(service, widest)


def _find_outage(service: ServiceDetails, errors: Sequence[ProblemView]) -> Outage | None:
    name = f"{service.deployment}/{service.name}"
    own = {problem.kind: problem for problem in errors if problem.subject == name}
    if service.rtype == "service":
        has_completed = any(replica.is_completed for replica in service.instances)
        is_down = not (service.replicas or service.is_asleep or has_completed)
    else:
        is_down = service.status == "failed"
    for condition in service.conditions:
        if condition.kind == "paused" or (is_down and condition.severity != "note"):
            problem = own.get("service") or own.get("replicas")
            return Outage(
                service=service.name,
                severity=condition.severity,
                summary=condition.summary,
                fix=condition.fix,
                problem=problem.id if problem is not None else "",
                is_declared=condition.kind == "no-replicas",
            )
    return _outage_of(service, own["requests"]) if "requests" in own else None


def _outage_of(service: ServiceDetails, problem: ProblemView) -> Outage:
    return Outage(
        service=service.name, severity="wrong", summary=problem.summary, fix=problem.advice, problem=problem.id
    )
