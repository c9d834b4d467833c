"""Lists the conditions of a service. Pure.

Of equally bad conditions, the one that is nearest to the deployment file comes first, since each step depends on those
before it. Of the replicas, only the one that is furthest from serving counts.
"""

from collections.abc import Iterator, Sequence

from msgspec.structs import replace

from zlayer.control.diagnosis.job_core import find_undoing_run, list_job_conditions
from zlayer.control.diagnosis.listeners_core import find_unserved
from zlayer.control.diagnosis.observed_core import ObservedDeployment, Survey
from zlayer.control.diagnosis.progress_core import is_leaving, list_progress_conditions
from zlayer.control.diagnosis.reasons_core import place_of, read_roll_back
from zlayer.control.diagnosis.replica_core import list_replica_conditions
from zlayer.control.diagnosis.undone_change_core import find_repeating_command, list_undone_variables
from zlayer.control.replicas.readiness_core import is_ready
from zlayer.model.allocation import AllocationView
from zlayer.model.databases.recognition import find_place
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.advice_core import advise, kind_of, make_condition, rank
from zlayer.model.diagnosis.conditions import Condition, Reason
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.diagnosis.room_advice_core import advise_room, advise_room_after_roll_back
from zlayer.model.jobs import has_runs
from zlayer.model.records import RolloutRecord, ScaleRecord
from zlayer.model.security.variables import VariableOwner
from zlayer.model.storage.missing_data_core import waits_for_data
from zlayer.model.storage.roles import role_of
from zlayer.model.storage.written_data import find_database_mount, find_host_data
from zlayer.model.workload import fingerprint

REPLICA_STEPS = ("replica", "node", "start", "process", "health", "routing")


def list_conditions(survey: Survey, name: str) -> tuple[Condition, ...]:
    """Return the conditions of a declared service, the worst first."""
    return tuple(sorted(_find_conditions(survey, survey.observed.record.spec.services[name]), key=rank))


def _find_conditions(survey: Survey, service: Service) -> Iterator[Condition]:
    observed, name = survey.observed, service.name
    if condition := check_revision(survey, name):
        yield condition
    if observed.record.deleting:
        return
    scale = observed.scales.get(name)
    if has_runs(service):
        if scale is not None and waits_for_data(scale):
            yield _describe_no_replicas(survey, service, scale)
        yield from list_job_conditions(survey, service)
        return
    yield from _find_details(survey, service, scale)
    yield from list_progress_conditions(survey, name, is_untouched=is_untouched(observed, name))


def _find_details(survey: Survey, service: Service, scale: ScaleRecord | None) -> Iterator[Condition]:
    observed, name, place = survey.observed, service.name, survey.observed.place(service.name)
    if scale is None:
        yield make_condition("not-rolled-out", place, f"{place.service} waits for its rollout to start", "nothing yet")
    elif scale.wanted == 0:
        yield _describe_no_replicas(survey, service, scale)
        if not scale.wakes_to:
            return
    yield from _check_rollout(survey, name, observed.rollouts.get(name))
    yield from _check_pause(survey, name)
    if (view := find_furthest(survey, list_shown(observed, name))) is not None:
        yield from conditions_of(survey, view)
    elif scale is not None and scale.wanted and not list_shown(observed, name):
        yield make_condition("not-created", place, f"{place.service} has no replicas yet", "none yet")
    if condition := find_unserved(survey, name):
        yield condition
    blocked = _find_blocked(survey, name)
    yield from _check_failure(observed, name, blocked)
    if blocked is not None:
        yield make_condition("rollout-blocked", place, blocked.summary, blocked.cause, blocked.fix)


# -- replicas ----------------------------------------------------------------------------------------------------------


def list_shown(observed: ObservedDeployment, name: str) -> list[AllocationView]:
    """Return the replicas of a service; those that are stopping only if there are no others."""
    views = [view for view in observed.views.get(name, ()) if not _has_stopped(view)]
    return [view for view in views if not is_leaving(view)] or views


def find_furthest(survey: Survey, views: Sequence[AllocationView]) -> AllocationView | None:
    """Return the replica that is furthest from serving requests. Without an inspection, replicas that have served
    without any trouble are skipped, so that a service with many of them costs little."""

    def distance(view: AllocationView) -> tuple[int, int, int]:
        worst = min(conditions_of(survey, view), key=rank, default=None)
        if worst is None:
            return len(REPLICA_STEPS), 0, view.allocation.replica
        step = kind_of(worst.kind).step
        return rank(worst), REPLICA_STEPS.index(step) if step in REPLICA_STEPS else 0, view.allocation.replica

    if survey.inspection is None:
        views = [view for view in views if not _is_untroubled(survey, view)]
    return min(views, key=distance, default=None)


def conditions_of(survey: Survey, view: AllocationView) -> list[Condition]:
    """Return the conditions of one replica, in the order of its steps."""
    service = spec_of(survey, view)
    return [] if service is None else list(list_replica_conditions(view, service, survey))


def spec_of(survey: Survey, view: AllocationView) -> Service | None:
    """Return what a replica runs, as far as that is known."""
    allocation = view.allocation
    current = survey.observed.record.spec.services.get(allocation.service)
    earlier = survey.inspection.services if survey.inspection is not None else {}
    is_current = current is not None and fingerprint(current) == allocation.workload
    return current if is_current else earlier.get((allocation.service, allocation.revision), current)


def _find_blocked(survey: Survey, name: str) -> Condition | None:
    """Return the condition of a new replica that gets no room by waiting."""
    for view in survey.observed.views.get(name, ()):
        reason = view.allocation.unplaced_reason
        if reason is not None and reason.stops is not None and not is_leaving(view):
            return next((one for one in conditions_of(survey, view) if one.kind == "no-room"), None)
    return None


def _is_untroubled(survey: Survey, view: AllocationView) -> bool:
    status = view.status
    if status is None or status.last_exit is not None or status.error is not None or status.asleep:
        return False
    return is_ready(view, survey.observed.stats)


def _has_stopped(view: AllocationView) -> bool:
    return view.allocation.desired == "stopped" and (view.status is None or view.status.phase == "stopped")


# -- the revision ------------------------------------------------------------------------------------------------------


def check_revision(survey: Survey, name: str) -> Condition | None:
    """Return that the deployment is being deleted, or that a roll-back has replaced the service."""
    observed, record, place = survey.observed, survey.observed.record, survey.observed.place(name)
    if record.deleting:
        count = sum(not _has_stopped(view) for views in observed.views.values() for view in views)
        left = f"{count} replica{'' if count == 1 else 's'} left{survey.age(' after {}', record.updated_at)}"
        return make_condition(
            "deleting", place, f"{place.deployment} is being deleted: {left}", f"is being deleted: {left}"
        )
    if record.rolled_back_from is None:
        return None
    why, reason = read_roll_back(record)
    if name in reason.kept or is_untouched(observed, name):
        return None
    failed = f"revision {record.rolled_back_from} failed"
    summary = f"{place.service} runs the spec of revision {record.restores} again, because {failed}: {why}"
    cause = f"{failed}, so the spec of revision {record.restores} runs again: {why}"
    return make_condition("rolled-back", place, summary, cause, advise_on_roll_back(observed))


def advise_on_roll_back(observed: ObservedDeployment) -> str:
    """Return what to do about the revision that was rolled back."""
    reason = read_roll_back(observed.record)[1]
    if (stops := find_stops_for_room(observed)) is not None:
        return _advise_on_room(observed, stops)
    if not reason.kind and (run := find_undoing_run(observed)) is not None:
        return advise("run-undid-deploy", replace(observed.place(run.service), number=run.run))
    if reason.kind == "uninitialized" and (fix := _advise_on_left_database(observed, reason)):
        return fix
    kind = reason.kind if kind_of(reason.kind).outlasts_replica else "rolled-back"
    if kind == "rolled-back" and not reason.fix and (names := list_undone_variables(observed)):
        return f"give working values: zlayer env set {VariableOwner.of(observed.record.spec).words} {' '.join(names)}"
    return reason.fix or advise(kind, place_of(reason, observed.place(reason.service)))


def _advise_on_room(observed: ObservedDeployment, stops: Sequence[str]) -> str:
    """Return how to make the change again that was rolled back for lack of room."""
    name, repeat = observed.record.spec.name, find_repeating_command(observed)
    has_job = any(service.rtype == "job" for service in observed.failed.values())
    if stops and has_job and repeat == observed.deploy_command:
        # A deploy starts the stopped services, whose replicas could take the room of the job that they wait for
        return f"{repeat}; then, while it waits, {advise_room(name, stops)}"
    return advise_room_after_roll_back(name, stops, repeat)


def find_stops_for_room(observed: ObservedDeployment) -> tuple[str, ...] | None:
    """Return `DeploymentDetails.stops_for_room`."""
    record = observed.record
    reason = record.rolled_back_reason
    if record.rolled_back_from is None or reason is None or reason.kind != "no-room":
        return None
    return tuple(name for name in reason.stops or () if name in record.spec.services)


def describe_roll_back(observed: ObservedDeployment) -> str:
    """Return why the revision before was rolled back, without advice that the roll-back has made wrong."""
    why, reason = read_roll_back(observed.record)
    is_outdated = reason.kind == "uninitialized" and _advise_on_left_database(observed, reason)
    return why if is_outdated else observed.record.rolled_back_because


def _advise_on_left_database(observed: ObservedDeployment, reason: Reason) -> str:
    """Return the advice for a failed initialization whose data no service mounts after the roll-back; empty: one does.
    The node's advice names a service that does not exist any more, or that serves other data."""
    failed, present = observed.failed.get(reason.service), observed.record.spec.services.get(reason.service)
    if failed is None:
        return ""
    mount, place = find_database_mount(failed), observed.place(reason.service)
    if present is not None and find_database_mount(present) == mount:
        return ""
    if mount is None:
        return advise("rolled-back", place)
    replica = f"/{reason.replica}" if mount.per_replica else ""
    removal = f"`zlayer volume rm {place.deployment}/{mount.name}{replica}`"
    if mount.name is None:
        removal = f"empty {find_host_data(mount, find_place(failed).folder, reason.replica)} on its node"
    return f"correct the cause. To start with an empty database: {removal}, then: {place.deploy}"


def is_untouched(observed: ObservedDeployment, name: str) -> bool:
    """Return whether neither the failed revision nor the roll-back replaced a replica of the service."""
    failed = observed.failed.get(name)
    if failed is None or name == read_roll_back(observed.record)[1].service:
        return False
    return fingerprint(failed) == fingerprint(observed.record.spec.services[name])


def _check_rollout(survey: Survey, name: str, rollout: RolloutRecord | None) -> Iterator[Condition]:
    """Yield that a rollout is paused or tests a canary."""
    if rollout is None or rollout.state != "rolling":
        return
    place, subject = survey.observed.place(name), f"the rollout of revision {rollout.revision}"
    if rollout.paused_at is not None:
        text = f"{subject} has been paused{survey.age(' for {}', rollout.paused_at)}"
        yield make_condition("rollout-paused", place, f"{place.service}: {text}", text)
    elif (canary := rollout.canary) is not None and canary.is_running:
        text = f"{subject} is tested with {canary.weight_percent} % of the requests: {canary.requests} so far"
        text += ", too few for a verdict" if canary.is_waiting else ""
        yield make_condition(
            "canary-undecided" if canary.is_waiting else "canary", place, f"{place.service}: {text}", text
        )


def _check_failure(observed: ObservedDeployment, name: str, blocked: Condition | None) -> Iterator[Condition]:
    """Yield that the current revision has failed, and was not rolled back. `blocked`: see `_find_blocked`."""
    record, rollout, place = observed.record, observed.rollouts.get(name), observed.place(name)
    if text := record.unset_logins.get(name):
        yield make_condition("login-refused", place, f"{place.service} refuses its login: {text}", text)
    if rollout is not None and (rollout.revision, rollout.state) == (record.revision, "failed"):
        text, reason = read_message(rollout.message, rollout.reason, deployment=place.deployment)
        summary = f"the rollout of {place.service} has failed: {text}"
        fix = reason.fix
        if reason.kind == "no-room":  # the rollout continues as soon as the replica has a node
            fix = blocked.fix if blocked is not None else advise("no-room", replace(place, other="`resources`"))
        yield make_condition("rollout-failed", place, summary, text, fix)


# -- what operators have asked for -------------------------------------------------------------------------------------


def _describe_no_replicas(survey: Survey, service: Service, scale: ScaleRecord) -> Condition:
    place = replace(survey.observed.place(service.name), count=max(1, service.initial_replicas))
    name, duration = place.service, survey.age(" for {}", scale.at)
    if waits_for_data(scale) and role_of(survey.observed.record.spec) == "copy":
        summary = f"{name} is a restored copy, and its data was lost with its machine"
        return make_condition("lost-copy", place, summary, f"no replicas{duration}: a copy has no backups")
    if waits_for_data(scale):
        summary = f"{name} stays stopped until its data is restored"
        return make_condition("missing-data", place, summary, f"no replicas{duration}: {scale.reason}")
    if scale.wakes_to:
        text = f"asleep and stopped{duration}; a request starts it"
        return make_condition("asleep-stopped", place, f"{name} is {text}", text)
    if scale.by == "operator":
        summary = f"{name} was stopped by an operator{survey.age(' {} ago', scale.at)}"
        return make_condition("stopped", place, summary, f"no replicas{duration}: by an operator")
    why = "as its file declares" if scale.by == "spec" else scale.reason
    return make_condition("no-replicas", place, f"{name} has no replicas, {why}", f"no replicas{duration}: {why}")


def _check_pause(survey: Survey, name: str) -> Iterator[Condition]:
    if (pause := survey.observed.pauses.get(name)) is None:
        return
    place = survey.observed.place(name)
    if pause.maintenance is not None:
        allowed = f", except for {', '.join(pause.maintenance.allow)}" if pause.maintenance.allow else ""
        text = f"the proxy answers public requests with status 503{allowed}: {pause.maintenance.message}"
        yield make_condition("maintenance", place, f"{place.service} is in maintenance: {text}", text)
    if pause.hold_s > 0:
        text = f"the proxy has held requests{survey.age(' for {}', pause.at)}, each for up to {pause.hold_s:g} s"
        yield make_condition("paused", place, f"{place.service} is paused: {text}", text)
