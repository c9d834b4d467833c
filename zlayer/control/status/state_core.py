"""Projects the conditions of a service to the one word that `status` shows. Pure.

A service is `pending` (no replica of this revision yet), `deploying` (a rollout or a change of scale is in progress),
`ready`, `degraded` (the rollout has finished, and fewer replicas are ready than wanted), `failed`, `rolled-back`,
`stopped` (no replicas wanted) or `deleting`. A deployment has the state of its worst service.

Only the run that a deploy has started changes the state of a job or cron; those of a schedule or an operator do not.
"""

from collections.abc import Mapping, Sequence

from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.control.diagnosis.progress_core import Replicas, has_exited
from zlayer.control.jobs.cron_core import schedule_problem
from zlayer.control.jobs.job_status_core import is_obsolete
from zlayer.control.replicas.readiness_core import why_not_ready
from zlayer.control.replicas.restart_core import is_given_up
from zlayer.model.allocation import AllocationView
from zlayer.model.api import DeploymentState, ServiceDetails
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.ids import replica_name
from zlayer.model.jobs import has_runs
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord

# By the kind of a condition. The first kind that a service has decides; without any of them, it is `ready`
SERVICE_STATES: Mapping[str, DeploymentState] = {
    "deleting": "deleting",
    "pending": "pending",
    "rollout-failed": "failed",
    "rolling-out": "deploying",
    "scaling": "deploying",
    "replicas-leaving": "deploying",
    "asleep-stopped": "ready",
    "stopped": "stopped",
    "no-replicas": "stopped",
    "missing-data": "stopped",
    "lost-copy": "stopped",
    "not-rolled-out": "stopped",  # no record asks for replicas
    "replicas-starting": "deploying",
    "replicas-unready": "degraded",
    "completed": "ready",
    "login-refused": "failed",
    "login-pending": "deploying",
    "roll-back-ended": "rolled-back",
    "port-in-use": "degraded",
    "endpoint-refused": "degraded",
}
# An invalid schedule leaves a cron `ready`: `failed` would make each deploy fail
JOB_STATES: Mapping[str, DeploymentState] = {
    "deleting": "deleting",
    "pending": "pending",
    "deploy-run-held": "stopped",
    "deploy-run-open": "deploying",
    "deploy-run-failed": "failed",
    "deploy-run-repeated": "failed",
}
_WORST_FIRST: tuple[DeploymentState, ...] = ("deleting", "failed", "deploying", "degraded", "rolled-back", "ready")


def find_state(
    observed: ObservedDeployment, name: str, replicas: Replicas, conditions: Sequence[Condition]
) -> tuple[DeploymentState, str]:
    """Return the state of a service, job or cron, which depends only on its `conditions`, and the state's message."""
    is_job = has_runs(observed.record.spec.services[name])
    states, by_kind = JOB_STATES if is_job else SERVICE_STATES, {one.kind: one for one in conditions}
    deciding = next((by_kind[kind] for kind in states if kind in by_kind), None)
    message = _describe_job(observed, name, deciding) if is_job else _describe(observed, name, replicas, deciding)
    return "ready" if deciding is None else states[deciding.kind], message


def find_worst_state(record: DeploymentRecord, services: Sequence[ServiceDetails]) -> DeploymentState:
    """Return the state of a deployment."""
    if record.deleting:
        return "deleting"
    states: set[DeploymentState] = {service.status for service in services}
    if states == {"pending"} or states == {"stopped"}:
        return states.pop()
    started: set[DeploymentState] = {"deploying" if state == "pending" else state for state in states}
    if record.rolled_back_from is not None and started <= {"ready", "rolled-back", "stopped"}:
        return "rolled-back"
    return next((state for state in _WORST_FIRST if state in started), "ready")


# -- messages. Clients of earlier releases read them, so their words differ from those of the conditions ---------------


def _describe(observed: ObservedDeployment, name: str, replicas: Replicas, deciding: Condition | None) -> str:
    if deciding is None:
        return _describe_ready(observed, name, replicas)
    reason, spec = _first_problem(replicas.unready, observed.stats), observed.record.spec
    match deciding.kind:
        case "deleting":
            return f"{len(replicas.all)} replicas left" if replicas.all else ""
        case "rollout-failed":
            return _describe_failure(observed.rollouts[name].message, replicas, observed.stats) or reason
        case "roll-back-ended":
            return observed.rollouts[name].message or reason
        case "asleep-stopped":
            return "asleep and stopped; a request starts it"
        case "completed":
            return "completed"
        case "login-pending":
            return "its data gets the login of this revision"
        case "login-refused" | "port-in-use" | "endpoint-refused":
            return deciding.cause
        case "replicas-unready" if any(is_given_up(view, spec.services[name]) for view in replicas.unready):
            return f"{reason}; it stays stopped; to start it: zlayer restart {spec.name}/{name}"
        case _:
            return reason


def _describe_failure(failure: str, replicas: Replicas, stats: Sequence[NodeStats]) -> str:
    """Return the message of a failed rollout. If a replica has no node for another cause by now, that comes first."""
    first = _find_first(replicas.unready)
    if not failure or first is None or first.allocation.unplaced in failure:
        return failure
    return f"{_first_problem([first], stats)}. The rollout had failed before: {failure}"


def _describe_ready(observed: ObservedDeployment, name: str, replicas: Replicas) -> str:
    if frozen := replicas.frozen:
        # A reboot also ends frozen containers. The operator wants no running process, so this is not a failure
        exited = sum(map(has_exited, frozen))
        text = f"{len(frozen)} of {len(replicas.live)} replicas are frozen{f' ({exited} exited)' if exited else ''}"
        return f"{text}; to undo: zlayer thaw {observed.record.spec.name}/{name}"
    if len(replicas.asleep) == len(replicas.live):
        return "asleep; a request wakes it"
    troubled = observed.stats if observed.troubled is None else observed.troubled
    if behind := ", ".join(node.shown for node in troubled if node.is_behind):
        return f"except on {behind}: the proxy there does not apply new routing (see: zlayer events)"
    return ""


def _describe_job(observed: ObservedDeployment, name: str, deciding: Condition | None) -> str:
    service, runs = observed.record.spec.services[name], observed.runs.get(name, ())
    if deciding is None:
        if service.rtype == "cron" and (problem := schedule_problem(service)):
            return problem
        last = runs[-1] if runs else None
        if last is None or last.state != "failed" or is_obsolete(observed.record, observed.jobs.get(name), last):
            return ""
        return f"run {last.run} failed: {last.message}"
    if deciding.kind == "deleting":
        count = sum(not run.is_over for run in runs)
        return f"{count} runs left" if count else ""
    return "" if deciding.kind == "pending" else deciding.cause


def _first_problem(unready: Sequence[AllocationView], stats: Sequence[NodeStats]) -> str:
    """Return the problem of the first replica that is not ready."""
    first = _find_first(unready)
    if first is None:
        return ""
    allocation = first.allocation
    name = replica_name(allocation.deployment, allocation.service, allocation.replica)
    return f"{name}: {why_not_ready(first, stats)}"


def _find_first(unready: Sequence[AllocationView]) -> AllocationView | None:
    """Return the replica that best explains the service's state: one that has failed before, else the first. Lost
    replicas do not count while no node takes a successor, because that is the present obstacle."""
    lacks_node = any(view.allocation.unplaced for view in unready)
    return min(
        (view for view in unready if not (view.is_lost and lacks_node)),
        key=lambda view: (not has_exited(view) and view.allocation.attempt == 1, view.allocation.replica),
        default=None,
    )
