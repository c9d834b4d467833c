"""Keeps a host within Let's Encrypt's two limits on failed validations. Pure.

The authority accepts five failures of a host in an hour. It also blocks a host after 1,152 consecutive failures, of
which it forgives one each day (letsencrypt.org/docs/rate-limits). The regular pauses respect the first limit without
this module, so only orders that end a pause early need to ask `may_order_early`.
"""

import msgspec

from zlayer.model.security.certificate_records import HostRecord

HOUR_S = 3600.0
REFUSALS_PER_HOUR = 5  # the authority's limit
MANY_REFUSALS = 800  # the rest of the 1,152 is left for operators' renewals
# After MANY_REFUSALS, the regular pause and the distance between early orders: together, at most one order a day.
SLOW_PAUSE_S = 2 * 86400.0


def with_refusal(host: HostRecord, now: float) -> HostRecord:
    """Return the host's record with one more refused order."""
    refused_at = (*host.refused_at, now)[-REFUSALS_PER_HOUR:]
    return msgspec.structs.replace(host, refusals=host.refusals + 1, refused_at=refused_at)


def has_many_refusals(host: HostRecord) -> bool:
    """Whether the host is near the limit on consecutive failures."""
    return host.refusals >= MANY_REFUSALS


def is_within(at: float, span_s: float, now: float) -> bool:
    """Whether a stored time is less than `span_s` ago. A time far in the future is not: the clock was set back."""
    return at > 0 and abs(now - at) < span_s


def is_pause_requested(host: HostRecord, now: float) -> bool:
    """Whether the authority has demanded the host's current pause."""
    is_rate_limited = host.error.startswith("rateLimited")  # records of 0.5.0 and earlier have no `retry_after_at`
    return host.retry_after_at > now or (is_rate_limited and host.next_at > now)


def early_order_at(host: HostRecord, now: float, *, spare: int) -> float:
    """Return the first time from `now` on at which the host can fail again, and still have `spare` failures left in
    that hour."""
    recent = [at for at in host.refused_at if is_within(at, HOUR_S, now)]
    allowed = REFUSALS_PER_HOUR - spare
    return recent[-allowed] + HOUR_S if len(recent) >= allowed else now


def may_order_early(host: HostRecord, now: float, *, spare: int) -> bool:
    """Whether the host's pause may end now. `spare`: see `early_order_at`."""
    return not is_pause_requested(host, now) and early_order_at(host, now, spare=spare) <= now
