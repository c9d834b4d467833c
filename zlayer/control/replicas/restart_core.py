"""Decides when an ended attempt is followed by another. Pure: restart.py writes the result.

Containers that exited, that never started, or that failed their health check with `on_unhealthy: restart` are treated
alike: the next attempt starts after `first_s`, and the delay doubles up to `cap_s`. After `reset_after_s` of running,
the delay starts again at `first_s`. The first delay is skipped for a container that had run for at least as long: a
single crash is no loop. The exit code matters only if `restart` is not `always`: 0 completes the replica. The node
stops an attempt as soon as it sees a later one.

Without `on_unhealthy`, a replica that was healthy gets `unhealthy_s` to recover before its restart. An overloaded
replica is never restarted. The app's maintenance page or a command of `exec` postpones that restart.

A service may declare that a process that exited stays stopped (`on_panic: shutdown`), or that a replica stays stopped
after a failed init step (`on_init_failure: fail`), until a user deploys or restarts the service.

What the machine ended (a reboot, a power failure, a container or network that was removed from outside) restarts at
once and does not count as a failure. Only a container that had run for less than `first_s` waits, so that a program
that removes every container at once does not keep the machine busy; after a reboot there is no wait either way.
"""

import msgspec

from zlayer.base.units import format_rounded_duration
from zlayer.config import RestartLimits
from zlayer.model.allocation import BY_THE_MACHINE, Allocation, AllocationStatus, AllocationView, ExitRecord
from zlayer.model.deployment import Service
from zlayer.model.storage.host_folders import data_volume_names

_MAX_DOUBLINGS = 16  # stays below any cap; higher powers of two would overflow the float
_STARTED_S = 30.0  # an earlier exit is a failed start, for example because the database is not up yet
_SIGNAL_CODES = 128  # a higher exit code is this plus the number of the signal that has ended the process


class Restart(msgspec.Struct, frozen=True):
    """The allocation with its next attempt, and the reason."""

    allocation: Allocation
    why: str
    delay_s: float


def is_given_up(view: AllocationView, service: Service) -> bool:
    """Return whether the service declares that the ended attempt is not restarted."""
    status, policy = view.status, service.errors.on_panic
    if status is None or status.phase != "stopped" or status.exit is None or status.is_completed:
        return False
    match status.exit.cause:
        case "ended":
            restarts = status.attempt - 1 - view.allocation.interruptions
            is_last = policy.max_restarts is not None and restarts >= policy.max_restarts
            return is_last or policy.action == "shutdown" or service.restart == "no"
        case "init":
            return service.errors.on_init_failure.action == "fail"
        case _:
            return False


def next_attempt(
    view: AllocationView, service: Service, now: float, limits: RestartLimits, *, deployed_at: float = 0.0
) -> Restart | None:
    """Return the next attempt of an allocation whose attempt has ended, else None. `service`: what it runs.
    `deployed_at`: when a user last deployed it."""
    allocation, status = view.allocation, view.status
    if allocation.desired not in ("running", "prepared") or allocation.draining_since is not None or status is None:
        return None
    if status.attempt != allocation.attempt or status.is_completed:
        return None
    if status.phase == "stopped":
        by_machine = status.exit is not None and status.exit.cause in BY_THE_MACHINE
        if is_given_up(view, service) and not (status.exit is not None and status.exit.at < deployed_at <= now):
            return None
        ended_at = status.exit.at if status.exit is not None and status.exit.at else now
        # The times do not fit together: the wall clock was set meanwhile
        if not (status.started_at or 0.0) <= ended_at <= now:
            ended_at = now
        why = status.exit.reason if status.exit is not None and status.exit.reason else status.message or "it exited"
    elif _must_restart(status, service):
        by_machine, ended_at = False, now
        why = f"unhealthy: {status.message}" if status.message else "unhealthy"
    elif (due_at := late_restart_at(view, service, limits)) is not None and due_at <= now:
        late_restarts = _count_late_restarts(allocation, status, limits) + 1
        updated = msgspec.structs.replace(
            allocation, attempt=allocation.attempt + 1, start_at=0.0, late_restarts=late_restarts
        )
        for_s = format_rounded_duration(now - (status.unhealthy_since or now))
        return Restart(updated, f"unhealthy for {for_s}: {status.message}", 0.0)
    else:
        return None
    ran_s = ended_at - status.started_at if status.started_at is not None else 0.0
    if by_machine and (ran_s >= limits.first_s or (status.exit is not None and status.exit.cause == "shut-down")):
        interrupted = msgspec.structs.replace(
            allocation, attempt=allocation.attempt + 1, start_at=0.0, interruptions=allocation.interruptions + 1
        )
        return Restart(interrupted, why, 0.0)
    failures = 0 if ran_s >= limits.reset_after_s else allocation.failures
    if failures == 0 and ran_s >= limits.first_s:
        delay_s, start_at = 0.0, 0.0  # with `ended_at`, a node whose clock is behind would wait
    else:
        delay_s = min(limits.first_s * 2.0 ** min(failures, _MAX_DOUBLINGS), limits.cap_s)
        start_at = ended_at + delay_s
    updated = msgspec.structs.replace(
        allocation, attempt=allocation.attempt + 1, start_at=start_at, failures=failures + 1
    )
    ended = status.exit
    if ended is None or ended.oom_killed or (not by_machine and ran_s >= _STARTED_S and ended.code != 0):
        updated = msgspec.structs.replace(updated, killed_at=(*allocation.killed_at[-2:], ended_at))
    elif _is_further_crash(ended, updated):
        updated = msgspec.structs.replace(updated, crashed_at=(*allocation.crashed_at[-2:], ended_at))
    return Restart(updated, why, delay_s)


def _is_further_crash(ended: ExitRecord, allocation: Allocation) -> bool:
    """Return whether an exit soon after the start counts as a crash. `allocation` includes it in `failures`.

    Failed starts in a row count once: they have one cause, such as a database that starts late or a wrong setting."""
    if ended.cause != "ended" or ended.code == 0:
        return False
    return allocation.failures == 1 or (ended.code or 0) > _SIGNAL_CODES


def late_restart_at(view: AllocationView, service: Service, limits: RestartLimits) -> float | None:
    """Return when an unhealthy replica without `on_unhealthy` is restarted; None: never."""
    status = view.status
    if status is None or status.unhealthy_since is None or status.is_overloaded:
        return None
    if not service.health.restarts_late or service.like_docker:
        return None
    if view.silent_since is not None:  # the replica may have recovered since its node's last report
        return None
    has_data = status.keeps_data or service.writes_to_host or bool(data_volume_names(service))
    if has_data and not any(endpoint.is_http for endpoint in service.endpoints):  # a database may be recovering
        return None
    doublings = min(_count_late_restarts(view.allocation, status, limits), _MAX_DOUBLINGS)
    due_at = status.unhealthy_since + min(limits.unhealthy_s * 2.0**doublings, limits.unhealthy_cap_s)
    latest_at = due_at + limits.postponed_s
    if _why_postponed(status):
        return latest_at
    # One slow check in a long maintenance must not cause a restart at once
    return min(latest_at, max(due_at, (status.maintenance_until or 0.0) + limits.unhealthy_s))


def describe_postponed_restart(view: AllocationView, service: Service) -> str:
    """Return why the restart of an unhealthy replica is postponed; empty: it is not."""
    why, limits = _why_postponed(view.status) if view.status is not None else "", RestartLimits()
    if not why or late_restart_at(view, service, limits) is None:
        return ""
    most = format_rounded_duration(limits.postponed_s)
    return f"the restart of replica {view.allocation.replica} is postponed by up to {most}, because {why}"


def _why_postponed(status: AllocationStatus) -> str:
    if status.check_failure == "maintenance":
        return "its health check gets a maintenance page (503 with Retry-After)"
    return "a command of `zlayer exec` runs in it" if status.runs_command else ""


def _count_late_restarts(allocation: Allocation, status: AllocationStatus, limits: RestartLimits) -> int:
    """Return the earlier restarts that count for the back-off: none if this attempt had worked for long."""
    worked_s = (status.unhealthy_since or 0.0) - (status.started_at or 0.0)
    return 0 if worked_s >= limits.unhealthy_cap_s else allocation.late_restarts


def _must_restart(status: AllocationStatus, service: Service) -> bool:
    is_unhealthy = status.phase == "running" and status.health == "unhealthy" and not status.is_overloaded
    return is_unhealthy and service.health.on_unhealthy == "restart"
