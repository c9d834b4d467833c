"""Decides how far the rollout of one service is, and whether it has failed. Pure."""

import msgspec

from zlayer.control.diagnosis.reasons_core import find_failure
from zlayer.control.replicas.readiness_core import is_healthy, is_prepared, why_not_ready
from zlayer.control.replicas.restart_core import is_given_up
from zlayer.control.rollout.service_core import Groups, ServiceState, is_available, is_ready_or_frozen, must_wait
from zlayer.control.rollout.startup_core import crash_count, has_crashed_since, has_data, is_data_changing
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.diagnosis.former_messages_core import read_message
from zlayer.model.ids import replica_name
from zlayer.model.records import RolloutRecord


def update_progress(state: ServiceState, groups: Groups, goal: int, now: float) -> tuple[RolloutRecord | None, str]:
    """Return the updated rollout record, and why to roll back (empty: do not)."""
    if state.spec is None:
        return state.rollout, ""
    record = state.rollout
    if record is None or record.revision != state.revision:
        failed = record is not None and record.revision == state.rolled_back_from
        message = record.message if record is not None and failed else ""
        stays_paused = record is not None and state.continues > 0 and record.is_paused_since(state.continues)
        record = RolloutRecord(
            revision=state.revision,
            state="rolling",
            started_at=now,
            progress_at=now,
            message=message,
            paused_at=record.paused_at if record is not None and stays_paused else None,
            data_revision=record.data_revision if record is not None else 0,
        )
    # Finished rollouts of earlier releases have no `data_revision`, and get it with their next revision
    if record.state in ("rolling", "failed") and _has_worked_on_data(state, groups, now):
        record = msgspec.structs.replace(record, data_revision=state.revision)
    available = sum(is_available(view, state, now) for view in groups.current)
    if available > record.available:
        record = msgspec.structs.replace(record, available=available, progress_at=now)
    without_room = sum(view.allocation.node is None for view in groups.current) if state.awaits_room else 0
    waits_for_drains = record.state == "rolling" and 0 < available + without_room == len(groups.current)
    waits_for_restore = record.state == "rolling" and any(map(_leaves_room_to_restore, groups.current))
    # The progress is recorded twice per deadline, not in every turn
    if (waits_for_drains or waits_for_restore) and now >= record.progress_at + _allowed_s(state) / 2:
        record = msgspec.structs.replace(record, progress_at=now)
    if record.is_unproven and goal > 0:  # first replicas of this revision: they show whether it works
        record = msgspec.structs.replace(record, state="rolling", is_unproven=False, started_at=now, progress_at=now)
    if record.state not in ("rolling", "failed"):
        return record, ""
    if state.site is None and _is_finished(state, groups, goal, record, now):
        record = msgspec.structs.replace(record, progress_at=now, is_unproven=goal == 0)
        if state.rolled_back_from is not None:
            return msgspec.structs.replace(record, state="rolled-back"), ""
        return msgspec.structs.replace(record, state="done", message="", reason=None), ""
    if record.state == "failed":
        return record, ""
    why, reason = _why_failed(state, groups, goal, record, now)
    if not why and state.site is not None:
        why, reason = state.site.failure, Reason(fix=state.site.fix or read_message(state.site.failure)[1].fix)
    if not why:
        return record, ""
    why += _describe_full_disks(state, groups)
    may_roll_back = state.spec.update.auto_rollback and (state.site is None or state.site.may_roll_back)
    if not may_roll_back or not state.can_roll_back or state.rolled_back_from is not None:
        return msgspec.structs.replace(record, state="failed", message=why, reason=reason), ""
    # A replica that migrates its data must not be stopped halfway, however long that takes.
    if state.others.is_data_changing or is_data_changing(state.spec, groups.current, state.revision):
        text = f"{why}. No roll-back yet: a new replica may be changing its data"
        return (record if record.message else msgspec.structs.replace(record, message=text)), ""
    return msgspec.structs.replace(record, state="failed", message=why, reason=reason), why


def _leaves_room_to_restore(view: AllocationView) -> bool:
    """Return whether the replica gets no node until a service that it waits for has its data. With a node, it would be
    prepared, and have no deadline either."""
    reason = view.allocation.unplaced_reason
    return bool(view.allocation.waits_for) and reason is not None and reason.kind == "volume-missing"


def _has_worked_on_data(state: ServiceState, groups: Groups, now: float) -> bool:
    """Return whether a replica of the desired workload has data, and has shown that it works. Without a health check,
    only time shows that."""
    if state.spec is None or not has_data(state.spec, groups.current):
        return False
    has_check = state.spec.health.check is not None
    return any(is_healthy(view) if has_check else is_available(view, state, now) for view in groups.current)


def _why_failed(
    state: ServiceState, groups: Groups, goal: int, record: RolloutRecord, now: float
) -> tuple[str, Reason]:
    """Return why the revision has failed, for people and as a value; an empty text: it has not."""
    if state.spec is None:
        return "", Reason()
    is_waiting = len(groups.current) < goal or any(view.allocation.desired == "prepared" for view in groups.current)
    if state.gate.state == "failed" and is_waiting and must_wait(state, groups):
        return f"{state.deployment}.{state.service} did not start: {state.gate.why}", Reason(service=state.service)
    for view in groups.current:
        name = replica_name(state.deployment, state.service, view.allocation.replica)
        if _cannot_start(view, record, state.spec):
            return f"{name} cannot start: {why_not_ready(view, state.stats)}", find_failure(view, state.spec)
        if _is_crashing(view, record, state):
            return f"{name} crashed {crash_count(view)} times: {why_not_ready(view, state.stats)}", find_failure(
                view, state.spec
            )
    late = next(
        (
            view
            for view in groups.current
            if now >= deadline_of(view, state, record, now)
            and not (is_ready_or_frozen(view, state) or is_prepared(view) or _is_initializing(view))
        ),
        None,
    )
    if late is None:
        return "", Reason()
    name = replica_name(state.deployment, state.service, late.allocation.replica)
    deadline_s = state.spec.update.healthy_deadline_s
    why = f"{name} was not ready within {deadline_s:g} s: {why_not_ready(late, state.stats)}"
    return why, find_failure(late, state.spec)


def _describe_full_disks(state: ServiceState, groups: Groups) -> str:
    """Return a clause for each full disk below an unhealthy new replica, whose own error may not mention the disk."""
    nodes = {view.allocation.node for view in groups.current if not is_healthy(view)}
    return "".join(
        f"; on {node.shown}, {node.full_disk}" for node in state.stats if node.full_disk and node.node in nodes
    )


def _is_crashing(view: AllocationView, record: RolloutRecord, state: ServiceState) -> bool:
    """Return whether a new replica crashes although every other service is ready. Without an earlier revision to go
    back to, it is restarted until its deadline."""
    if not state.can_roll_back or state.others.ready_at is None or view.allocation.created_at < record.started_at:
        return False
    return has_crashed_since(view, state.others.ready_at)


def _is_initializing(view: AllocationView) -> bool:
    """Return whether the replica's init steps are running; they have their own timeouts. After a failed init step,
    the deadline counts again."""
    status = view.status
    has_failed = status is not None and status.last_exit is not None and status.last_exit.cause == "init"
    return status is not None and status.initializing and not has_failed


def _cannot_start(view: AllocationView, record: RolloutRecord, spec: Service | None) -> bool:
    """Return whether the replica failed during this rollout in a way that a retry cannot fix, or is too large for every
    node. Then no deadline matters."""
    status, allocation = view.status, view.allocation
    if allocation.node is None and allocation.is_too_large and allocation.revision == record.revision:
        return True  # the flag may be from an earlier revision with higher limits
    if status is None or status.phase != "stopped" or status.exit is None or spec is None:
        return False
    return status.exit.at >= record.started_at and (not status.exit.temporary or is_given_up(view, spec))


def _is_finished(state: ServiceState, groups: Groups, goal: int, record: RolloutRecord, now: float) -> bool:
    if state.spec is None or len(groups.current) != goal:
        return False
    if groups.old or groups.unneeded or groups.evicted or groups.duplicates:
        return False
    # Replicas that were draining before, for example after a scale-down, are not part of this rollout
    replaced = (view for view in groups.draining if (view.allocation.draining_since or 0.0) >= record.started_at)
    if any(view.allocation.workload != state.workload for view in replaced):
        return False
    if state.spec.health.check is None:  # without a check, only time shows that the process keeps running
        return all(view.allocation.desired == "frozen" or is_available(view, state, now) for view in groups.current)
    return all(is_ready_or_frozen(view, state) for view in groups.current)


def deadline_of(view: AllocationView, state: ServiceState, record: RolloutRecord, now: float) -> float:
    """Return the time by which the replica has to be ready. Times in the future were written before the clock was set
    back and are ignored."""
    allocation, status = view.allocation, view.status
    times = [allocation.created_at, allocation.released_at, record.progress_at]
    # The deadline starts after the other services' rollouts, which the replica may have needed
    times.append(state.others.done_at)
    if status is not None:  # a healthy replica only needs the proxies to route to it
        times += [status.initialized_at or 0.0, status.healthy_since or 0.0]
    deadline = max((state.watched_since, *(at for at in times if at <= now))) + _allowed_s(state)
    return deadline + min(_restart_delay_s(view, deadline), _allowed_s(state))


def _restart_delay_s(view: AllocationView, deadline: float) -> float:
    """Return the delay before the replica's newest attempt if the attempt before ended within the deadline, which is
    then extended to include the outcome of the new attempt."""
    status = view.status
    exited = (status.exit or status.last_exit) if status is not None else None
    return max(0.0, view.allocation.start_at - exited.at) if exited is not None and exited.at < deadline else 0.0


def _allowed_s(state: ServiceState) -> float:
    return state.spec.update.healthy_deadline_s if state.spec is not None else 0.0
