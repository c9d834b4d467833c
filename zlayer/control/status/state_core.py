"""Sums up a service or a deployment in the one word that `status` shows. Pure.

A service is `pending` (no replica of this revision yet), `deploying` (a rollout or a change of scale is in progress),
`ready`, `degraded` (the rollout has finished, and fewer replicas are ready than wanted), `failed`, `rolled-back`,
`stopped` (no replicas wanted) or `deleting`. A deployment has the state of its worst service.

The service's conditions say what has failed. Only the progress of a change is counted here.
"""

from collections.abc import Mapping, Sequence

from zlayer.control.diagnosis.observed_core import ObservedDeployment
from zlayer.control.diagnosis.service_core import is_untouched
from zlayer.control.replicas.readiness_core import is_ready, why_not_ready
from zlayer.control.replicas.restart_core import is_given_up
from zlayer.model.allocation import AllocationView
from zlayer.model.api import DeploymentState, ServiceDetails
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.ids import replica_name
from zlayer.model.node import NodeStats
from zlayer.model.records import DeploymentRecord, RolloutRecord
from zlayer.model.storage.stored_passwords import unset_passwords
from zlayer.model.workload import fingerprint

_WORST_FIRST: tuple[DeploymentState, ...] = ("deleting", "failed", "deploying", "degraded", "rolled-back", "ready")
_NEW_LOGIN = "its data gets the login of this revision"


def find_state(
    observed: ObservedDeployment, name: str, views: Sequence[AllocationView], conditions: Sequence[Condition]
) -> tuple[DeploymentState, str]:
    """Return the state of a service with its message. `views`: its replicas that are not gone."""
    record, rollout = observed.record, observed.rollouts.get(name)
    found = {condition.kind: condition for condition in conditions}
    if "deleting" in found:
        return "deleting", f"{len(views)} replicas left" if views else ""
    live = [view for view in views if view.allocation.desired != "stopped" and view.allocation.draining_since is None]
    unready = (view for view in live if not (is_ready(view, observed.stats) or view.is_completed))
    waiting = [view for view in unready if view.allocation.desired != "frozen"]
    reason = _first_problem(waiting, observed.stats)
    if rollout is None or rollout.revision != record.revision:
        workload = fingerprint(record.spec.services[name])
        return ("deploying" if any(view.allocation.workload == workload for view in live) else "pending"), reason
    if "rollout-failed" in found:
        return "failed", rollout.message or reason
    wanted = observed.scales[name].wanted if name in observed.scales else 0
    if rollout.state == "rolling" or len(live) != wanted or len(views) != len(live):
        return "deploying", reason
    if wanted == 0:
        return ("ready", "asleep and stopped; a request starts it") if "asleep-stopped" in found else ("stopped", "")
    if not waiting:
        return _find_settled_state(observed, name, rollout, live, found)
    if any(is_given_up(view, record.spec.services[name]) for view in waiting):
        return "degraded", f"{reason}; it stays stopped; to start it: zlayer restart {record.spec.name}/{name}"
    return ("deploying" if all(_is_first_start(view, rollout) for view in waiting) else "degraded"), reason


def _is_first_start(view: AllocationView, rollout: RolloutRecord) -> bool:
    """Return whether the replica was added after the rollout, and has neither failed nor been ready yet."""
    was_ready = view.status is not None and view.status.healthy_since is not None
    has_failed = view.allocation.attempt > 1 or _has_exited(view)
    return view.allocation.created_at > rollout.progress_at and not (was_ready or has_failed)


def _find_settled_state(
    observed: ObservedDeployment,
    name: str,
    rollout: RolloutRecord,
    live: Sequence[AllocationView],
    found: Mapping[str, Condition],
) -> tuple[DeploymentState, str]:
    """Return the state of a service whose replicas are all ready, completed or frozen."""
    record = observed.record
    is_rolled_back = rollout.state == "rolled-back" and not is_untouched(observed, name)
    if all(view.is_completed for view in live) and not is_rolled_back:
        return "ready", "completed"
    frozen = [view for view in live if view.allocation.desired == "frozen"]
    asleep = [view for view in live if view.status is not None and view.status.asleep]
    if not (frozen or asleep) and (name in record.unset_logins or name in unset_passwords(record)):
        is_refused = "login-refused" in found
        return ("failed", record.unset_logins[name]) if is_refused else ("deploying", _NEW_LOGIN)
    if is_rolled_back:
        return "rolled-back", rollout.message
    if unserved := found.get("port-in-use") or found.get("endpoint-refused"):
        return "degraded", unserved.cause
    if frozen:
        # A reboot also ends frozen containers. The operator wants no running process, so this is not a failure
        exited = sum(map(_has_exited, frozen))
        text = f"{len(frozen)} of {len(live)} replicas are frozen{f' ({exited} exited)' if exited else ''}"
        return "ready", f"{text}; to undo: zlayer thaw {record.spec.name}/{name}"
    if len(asleep) == len(live):
        return "ready", "asleep; a request wakes it"
    troubled = observed.stats if observed.troubled is None else observed.troubled
    if behind := ", ".join(node.shown for node in troubled if node.is_behind):
        return "ready", f"except on {behind}: the proxy there does not apply new routing (see: zlayer events)"
    return "ready", ""


def _has_exited(view: AllocationView) -> bool:
    return view.status is not None and view.status.phase in ("stopping", "stopped")


def _first_problem(waiting: Sequence[AllocationView], stats: Sequence[NodeStats]) -> str:
    """Return the problem of the first replica that is not ready; replicas that have failed before count first."""
    if not waiting:
        return ""
    first = min(
        waiting, key=lambda view: (not _has_exited(view) and view.allocation.attempt == 1, view.allocation.replica)
    )
    allocation = first.allocation
    name = replica_name(allocation.deployment, allocation.service, allocation.replica)
    return f"{name}: {why_not_ready(first, stats)}"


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
