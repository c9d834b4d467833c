"""Decides whether a revision works. Pure.

The server adds the verdict to each state that it sends. For a server of an earlier release, the client calls the same
functions.
"""

from collections.abc import Iterator, Sequence

from zlayer.model.api import DeploymentDetails, ReplicaView, ServiceDetails, Verdict
from zlayer.model.diagnosis.advice_core import Place, advise, find_fix
from zlayer.model.diagnosis.former_messages_core import without_advice
from zlayer.model.storage.missing_data_core import waits_for_data

_GOOD = Verdict(state="good")


def judge_revision(deployment: DeploymentDetails, verdicts: Sequence[Verdict]) -> Verdict:
    """Return the verdict on a deployment's current revision: the worst of its services' `verdicts`."""
    name = deployment.name
    if deployment.status == "deleting":
        return Verdict(state="failed", summary=f"{name} is being deleted")
    if deployment.status == "rolled-back":
        summary = f"{name} revision {deployment.rolled_back_from or deployment.revision} failed, and was rolled back"
        fix = deployment.fix or f"zlayer why {name}"
        return Verdict(state="failed", summary=summary, cause=without_advice(deployment.message, fix), fix=fix)
    return min(verdicts, key=_rank, default=_GOOD)


def judge_service(service: ServiceDetails) -> Verdict:
    """Return whether the service works in its deployment's current revision."""
    return min(_find_objections(service), key=_rank, default=_GOOD)


def is_held_job(service: ServiceDetails) -> bool:
    """Return whether the run that a deploy has started waits until a service of the deployment has its data."""
    return service.rtype == "job" and service.status == "stopped"


def awaits_missing_data(services: Sequence[ServiceDetails]) -> bool:
    """Return whether a rollout cannot end, because a run or a service needs a service that waits for its data."""
    stopped = {service.name for service in services if waits_for_data(service.scale)}
    dependents = (service for service in services if service.name not in stopped and stopped & {*service.depends})
    return any(map(is_held_job, services)) or any(service.status in ("pending", "deploying") for service in dependents)


def _rank(verdict: Verdict) -> tuple[int, bool]:
    return ("failed", "waiting", "good").index(verdict.state), not verdict.is_overdue


def _find_objections(service: ServiceDetails) -> Iterator[Verdict]:
    place = Place(deployment=service.deployment, name=service.name, revision=service.revision)
    revision = f"{service.deployment} revision {service.revision}"
    # A server of an earlier release sends no conditions
    fix = find_fix(one for one in service.conditions if one.severity != "note") or f"zlayer why {place.service}"
    cause = without_advice(service.message, fix)
    if service.scale is not None and waits_for_data(service.scale):
        is_copy = any(condition.kind == "lost-copy" for condition in service.conditions)
        yield Verdict(
            state="failed",
            summary=f"{revision} is deployed, but {service.name} stays stopped",
            cause=f"it was {service.scale.reason}",
            fix=advise("lost-copy" if is_copy else "missing-data", place),
        )
    if service.status == "failed":
        yield Verdict(state="failed", summary=f"{revision} failed", cause=cause, fix=fix)
    for replica in service.instances:
        if replica.desired == "running" and not (replica.is_draining or replica.is_completed):
            yield from _judge_replica(service, replica, place)
    if service.status not in ("ready", "stopped", "rolled-back"):
        yield Verdict(state="waiting", summary=f"{place.service} is {service.status}", cause=cause, fix=fix)


def _judge_replica(service: ServiceDetails, replica: ReplicaView, place: Place) -> Iterator[Verdict]:
    revision = f"{service.deployment} revision {service.revision}"
    has_exited = replica.phase == "stopped" or (replica.restarts > 0 and not replica.is_ready)
    if replica.answer_error:
        summary = f"{revision} runs, but {service.name} answers with an error"
        yield Verdict(state="failed", summary=summary, cause=replica.answer_error, fix=advise("answers-error", place))
    elif service.status == "degraded" and replica.revision == service.revision and has_exited:
        moment = "after its first answer" if service.endpoints else "soon after its start"
        summary = f"{revision} ran, but {service.name} exited {moment}"
        fix = find_fix(service.conditions) or f"zlayer logs {place.service}"
        yield Verdict(state="failed", summary=summary, cause=without_advice(replica.exit_reason, fix), fix=fix)
    elif replica.is_unconfirmed and replica.health == "healthy" and not replica.is_asleep:
        yield Verdict(
            state="waiting",
            summary=f"{revision} runs, but {service.name} has not answered its second request yet",
            fix=advise("unanswered", place),
            is_overdue=replica.is_answer_overdue,
        )
