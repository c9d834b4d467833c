"""Converts times in a node's reports to the server's clock. Pure.

Clocks agree when a machine joins, but drift apart without NTP. A server compares reported times with its own clock, for
example to see how long a replica has been healthy.
"""

from collections.abc import Callable

import msgspec

from zlayer.model.allocation import AllocationStatus, ExitRecord
from zlayer.model.node import NodeStats

LEAST_S = 2.0  # smaller differences may be network delay: one lost packet costs a second


class NodeClock(msgspec.Struct, frozen=True):
    """How far a node's clock is off, judged by its reports."""

    behind_s: float = 0.0  # seconds that the node's clock is behind the server's
    last_s: float = 0.0  # the same, by the newest report alone


def estimate_clock(clock: NodeClock, sent_at: float, now: float) -> NodeClock:
    """Return the estimate after a report that the node sent at `sent_at` by its own clock.

    A report may have been delayed, so the estimate changes only when two reports agree.
    """
    measured_s, behind_s = now - sent_at, clock.behind_s
    if abs(measured_s - clock.last_s) < LEAST_S <= abs(measured_s - behind_s):
        behind_s = measured_s if abs(measured_s) >= LEAST_S else 0.0
    return NodeClock(behind_s, measured_s)


def shift_status_times(status: AllocationStatus, by_s: float) -> AllocationStatus:
    """Return the status with all times moved by `by_s`."""
    return _with_times(status, lambda at: at + by_s) if by_s else status


def clamp_status_times(status: AllocationStatus, now: float) -> AllocationStatus:
    """Return the status with all times clamped to `now`.

    A clock that is ahead by less than LEAST_S is not corrected, but controllers ignore timestamps in the future.
    """
    return _with_times(status, lambda at: min(at, now))


def shift_stats_times(stats: NodeStats, by_s: float) -> NodeStats:
    """Return the stats with all times moved by `by_s`, and the difference itself for operators."""
    if not by_s:
        return stats
    usage = tuple(
        msgspec.structs.replace(usage, cpu_since=usage.cpu_since + by_s) if usage.cpu_since else usage
        for usage in stats.usage
    )
    return msgspec.structs.replace(stats, at=stats.at + by_s, usage=usage, clock_behind_s=by_s)


def _with_times(status: AllocationStatus, convert: Callable[[float], float]) -> AllocationStatus:
    def convert_time(at: float | None) -> float | None:
        return None if at is None else convert(at)

    def convert_exit(record: ExitRecord | None) -> ExitRecord | None:
        return None if record is None else msgspec.structs.replace(record, at=convert(record.at))

    return msgspec.structs.replace(
        status,
        at=convert(status.at),
        started_at=convert_time(status.started_at),
        healthy_since=convert_time(status.healthy_since),
        unhealthy_since=convert_time(status.unhealthy_since),
        initialized_at=convert_time(status.initialized_at),
        exit=convert_exit(status.exit),
        last_exit=convert_exit(status.last_exit),
    )
