"""Decides whether a running container is healthy. Pure: takes probe outcomes and the time, returns the state and the
time of the next probe.

Before the first success, probes repeat after `first_probe_s`, doubling up to the interval, so a fast service becomes
healthy quickly. Failures within `start_grace` do not count. After it, `retries` failures in a row make the container
unhealthy, and one success makes it healthy again. Probing never stops.

A check may wait in the same queue as the requests of a rush. A restart would then only lose the replica's work.
"""

import msgspec

from zlayer.config import HealthLimits
from zlayer.model.allocation import Answer, CheckFailure, HealthState
from zlayer.model.deployment import Health
from zlayer.model.edge.traffic import RecentLatency

REQUEST_PAUSE_S = 0.3  # least pause between two first requests: an app may log each one as an error
CLOSED_PORT_PAUSE_S = 0.05


class HealthProgress(msgspec.Struct, frozen=True):
    """Probe results of one attempt so far."""

    started_at: float
    state: HealthState = "starting"
    failures: int = 0  # failures in a row
    successes: int = 0  # all successes
    next_probe_at: float = 0.0
    wait_s: float = 0.0  # last pause in seconds, doubled after each early failure
    healthy_since: float | None = None
    message: str = ""
    is_unconfirmed: bool = False  # the first request is sent again after `min_healthy_time`
    answer: Answer | None = None
    is_overloaded: bool = False  # see AllocationStatus
    is_exhausted: bool = False  # as well
    check_failure: CheckFailure = ""


def start_progress(now: float, limits: HealthLimits) -> HealthProgress:
    """Return the state of a container that was just started; its first probe is due at once."""
    return HealthProgress(started_at=now, next_probe_at=now, wait_s=limits.first_probe_s / 2)


def keep_waiting(progress: HealthProgress, message: str, now: float, health: Health) -> HealthProgress:
    """Return the state of a container that passes its check, but has not answered its first request as it should.

    That is no failure: the container is not healthy yet, and is not restarted for it either.
    """
    wait_s = min(max(progress.wait_s * 2, REQUEST_PAUSE_S), health.interval_s)
    return msgspec.structs.replace(progress, failures=0, next_probe_at=now + wait_s, wait_s=wait_s, message=message)


def withdraw(progress: HealthProgress, message: str, now: float, health: Health) -> HealthProgress:
    """Return the state of a healthy container that has failed its repeated first request: it counts as starting."""
    starting = HealthProgress(started_at=progress.started_at)
    return keep_waiting(starting, message, now, health)


def is_queueing(latency: RecentLatency | None, health: Health) -> bool:
    """Return whether a replica's answers to other requests explain why its check has timed out."""
    if latency is None:
        return False
    return latency.age_s <= health.interval_s + health.timeout_s and latency.mean_s >= health.timeout_s / 2


def apply_probe(
    progress: HealthProgress,
    ok: bool,
    message: str,
    now: float,
    health: Health,
    *,
    has_queued: bool = False,
    failure: CheckFailure = "",
    is_refused: bool = False,
) -> HealthProgress:
    """Return the state after one probe. `has_queued`: the probe has timed out while the replica `is_queueing`."""
    if ok:
        return msgspec.structs.replace(
            progress,
            state="healthy",
            is_overloaded=False,
            check_failure="",
            failures=0,
            successes=progress.successes + 1,
            next_probe_at=now + health.interval_s,
            wait_s=health.interval_s,
            healthy_since=now if progress.healthy_since is None else progress.healthy_since,
            message=message,
        )
    is_starting = progress.successes == 0
    pause_s = wait_s = min(progress.wait_s * 2, health.interval_s) if is_starting else health.interval_s
    if is_starting and is_refused:  # such a probe costs the app nothing, and doubling could double its time to start
        age_s = now - progress.started_at
        wait_s = max(progress.wait_s, age_s / 2)  # the doubling continues from here when the port is open
        pause_s = min(wait_s * 2, max(CLOSED_PORT_PAUSE_S, age_s / 10), health.interval_s)
    in_grace = is_starting and now < progress.started_at + health.start_grace_s
    failures = 0 if in_grace else progress.failures + 1
    # A container that is starting fails several probes in quick succession. They do not make it unhealthy before
    # `retries` intervals have passed; otherwise a slow starter without start_grace would be unhealthy within a second.
    is_early = is_starting and now < progress.started_at + health.start_grace_s + health.interval_s * health.retries
    is_unhealthy = failures >= health.retries and not is_early
    return msgspec.structs.replace(
        progress,
        state="unhealthy" if is_unhealthy else progress.state,
        is_overloaded=is_unhealthy and has_queued and not is_starting,
        check_failure=failure if is_unhealthy and not is_starting else "",
        failures=failures,
        next_probe_at=now + pause_s,
        wait_s=wait_s,
        healthy_since=None if is_unhealthy else progress.healthy_since,
        message=message,
    )
