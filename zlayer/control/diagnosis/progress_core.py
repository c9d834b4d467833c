"""Finds the conditions of a service's replicas as a whole: which change is in progress, and what it has left. Pure."""

from collections.abc import Iterator

from zlayer.control.diagnosis.observed_core import ObservedDeployment, Survey
from zlayer.control.replicas.readiness_core import is_gone, is_ready
from zlayer.control.rollout.broken_disk_core import is_abandoned
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import make_condition
from zlayer.model.diagnosis.conditions import Condition
from zlayer.model.records import RolloutRecord, ScaleRecord
from zlayer.model.storage.stored_passwords import unset_passwords
from zlayer.model.workload import fingerprint


class Replicas:
    """The replicas of one service that are not gone, in order of their numbers."""

    def __init__(self, survey: Survey, name: str) -> None:
        observed = survey.observed
        views = (view for view in observed.views.get(name, ()) if not _is_over(view, survey, name))
        self.all = sorted(views, key=_sort_key)
        self.leaving = [view for view in self.all if is_leaving(view)]
        self.live = [view for view in self.all if not is_leaving(view)]
        self.frozen = [view for view in self.live if view.allocation.desired == "frozen"]
        self.asleep = [view for view in self.live if view.status is not None and view.status.asleep]
        expected = (view for view in self.live if view.allocation.desired != "frozen" and not view.is_completed)
        self.unready = [view for view in expected if not is_ready(view, observed.stats)]


def _is_over(view: AllocationView, survey: Survey, name: str) -> bool:
    observed = survey.observed
    spec = observed.record.spec.services[name]
    node = observed.nodes.get(view.allocation.node) if view.allocation.node is not None else None
    if node is not None and node.broken_disk and is_abandoned(view, spec, observed.views[name], survey.now):
        return True
    return is_gone(view, observed.stats, survey.now, spec.stop)


def list_progress_conditions(survey: Survey, name: str, *, is_untouched: bool) -> Iterator[Condition]:
    """Yield the conditions of a service with replicas. `is_untouched`: a roll-back has replaced none of them."""
    observed, replicas, place = survey.observed, Replicas(survey, name), survey.observed.place(name)
    for kind, text in _find_progress(observed, name, replicas, is_untouched=is_untouched):
        yield make_condition(kind, place, f"{place.service} {text}", text)


def is_leaving(view: AllocationView) -> bool:
    """Return whether the replica drains or stops."""
    return view.allocation.desired == "stopped" or view.allocation.draining_since is not None


def has_exited(view: AllocationView) -> bool:
    """Return whether the replica's process has exited, or is about to."""
    return view.status is not None and view.status.phase in ("stopping", "stopped")


def _find_progress(
    observed: ObservedDeployment, name: str, replicas: Replicas, *, is_untouched: bool
) -> Iterator[tuple[str, str]]:
    """Yield the kind of each condition, and its text without the subject."""
    record, rollout, live = observed.record, observed.rollouts.get(name), replicas.live
    if rollout is None or rollout.revision != record.revision:
        workload = fingerprint(record.spec.services[name])
        has_begun = any(view.allocation.workload == workload for view in live)
        yield "rolling-out" if has_begun else "pending", f"waits for the rollout of revision {record.revision}"
        return
    if rollout.state == "rolling":
        yield "rolling-out", f"is being updated to revision {record.revision}"
        return
    scale = observed.scales.get(name)
    wanted = scale.wanted if scale is not None else 0
    if len(live) != wanted:
        yield "scaling", f"is being scaled from {len(live)} to {wanted}"
    if awaited := sum(_is_awaited(view, record.spec.services[name], rollout, scale) for view in replicas.leaving):
        yield "replicas-leaving", f"waits until {awaited} of its replicas {'has' if awaited == 1 else 'have'} stopped"
    if replicas.unready:
        is_new = all(_is_first_start(view, rollout) for view in replicas.unready)
        count = f"{len(replicas.unready)} of {len(live)} replicas"
        yield ("replicas-starting", f"is starting {count}") if is_new else ("replicas-unready", f"lacks {count}")
    if rollout.state == "rolled-back" and not is_untouched:
        yield "roll-back-ended", "has been rolled back"
    elif live and all(view.is_completed for view in live):
        yield "completed", "has completed"
        return
    lacks_login = name in record.unset_logins or name in unset_passwords(record)
    if lacks_login and live and not (replicas.frozen or replicas.asleep):  # only a running database can get it
        yield "login-pending", "waits until its data has the login of this revision"


def _is_awaited(view: AllocationView, service: Service, rollout: RolloutRecord, scale: ScaleRecord | None) -> bool:
    """Return whether a leaving replica belongs to a change that is in progress: a stop, or the last deploy.

    After another scale-down or an earlier deploy, it may finish its streams for hours, beside a complete service."""
    if scale is None or scale.wanted == 0:
        return True
    allocation = view.allocation
    left_at = allocation.draining_since or allocation.stopped_at or 0.0
    is_replaced = allocation.workload != fingerprint(service)
    is_scaled_by_deploy = scale.by == "spec" and left_at >= scale.at
    return left_at >= rollout.started_at and (is_replaced or is_scaled_by_deploy)


def _is_first_start(view: AllocationView, rollout: RolloutRecord) -> bool:
    """Return whether the replica was added after the rollout, and has neither failed nor been ready yet."""
    was_ready = view.status is not None and view.status.healthy_since is not None
    has_failed = view.allocation.attempt > 1 or has_exited(view)
    return view.allocation.created_at > rollout.progress_at and not (was_ready or has_failed)


def _sort_key(view: AllocationView) -> tuple[int, float, str]:
    return (view.allocation.replica, view.allocation.created_at, view.allocation.id)
