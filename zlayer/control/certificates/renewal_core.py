"""Decides what is due for a host's ACME certificate at time `now`. Pure: random choices are derived from a seed.

A certificate is renewed when its authority asks for that, else when a third of its lifetime is left (half of a short
lifetime). A random offset keeps certificates that were issued together from being renewed together. After a failure,
the pause before the next attempt doubles up to a cap, and is never shorter than the authority's Retry-After. Attempts
never stop, and the old certificate is served meanwhile. A deploy can end a pause, and so can a check of the host's
addresses (host_checks_core.py).
"""

import hashlib
from typing import Literal, TypeAlias

import msgspec

from zlayer.config import CertificateLimits
from zlayer.control.certificates.refusals_core import (
    SLOW_PAUSE_S,
    early_order_at,
    has_many_refusals,
    may_order_early,
    with_refusal,
)
from zlayer.model.security.certificate_records import CertificateRecord, HostRecord, IssuerState, OrderRecord

SHORT_LIFE_S, SHORT_RENEW_AT = 10 * 86400.0, 1 / 2  # from Let's Encrypt's integration guide, "When to Renew"
_PAUSE_JITTER = 0.1

FailureKind: TypeAlias = Literal[
    "unreachable",  # the authority gave no response or a server error, which concerns all its hosts
    "rate-limited",  # the authority's rate limit was exceeded; it mostly sends Retry-After
    "refused",  # the authority rejected the request or could not validate the host
    "order-gone",  # the order to be resumed no longer exists at the authority
    "account",  # the ACME account no longer exists at the authority
    "local",  # this node caused the error, not the authority
]


class Due(msgspec.Struct, frozen=True):
    """Work that is due now."""

    action: Literal["issue", "renew", "resume"]
    reason: str


class Later(msgspec.Struct, frozen=True):
    """Nothing is due before `at` (Unix seconds)."""

    at: float
    reason: str


class Failure(msgspec.Struct, frozen=True, kw_only=True):
    """Why a step of an order failed."""

    kind: FailureKind
    message: str
    retry_after_s: float | None = None  # from the authority's response


def next_step(
    host: HostRecord,
    certificate: CertificateRecord | None,
    directory: str,
    now: float,
    limits: CertificateLimits,
    seed: str,
) -> Due | Later:
    """Return what is due for `host`. `certificate`: its current ACME certificate; `directory`: the configured
    authority."""
    paused_until = host.next_at if host.next_at <= now + limits.retry_after_cap_s else now
    if paused_until > now:
        return Later(paused_until, host.error or "waits")
    if host.order is not None and is_fresh(host.order, directory, now, limits):
        return Due("resume", "an order is under way")
    if certificate is None:
        return Due("issue", "it has no certificate yet")
    if certificate.revoked_at is not None:
        return Due("issue", "its certificate was revoked")
    if certificate.directory != directory:
        return Due("renew", f"its certificate is from {certificate.directory}")
    if host.renew_asked:
        return Due("renew", "asked for by an operator")
    at = renew_at(certificate, limits, seed)
    if at <= now:
        left_s = max(0.0, certificate.not_after - now)
        return Due("renew", f"{left_s / 86400:.1f} days are left" if left_s else "it has expired")
    return Later(at, "renewal")


def is_fresh(order: OrderRecord, directory: str, now: float, limits: CertificateLimits) -> bool:
    """Whether an order can still be resumed: it is at the configured authority, and not too old."""
    return order.directory == directory and order.begun_at <= now < order.begun_at + limits.order_life_s


def renew_at(certificate: CertificateRecord, limits: CertificateLimits, seed: str) -> float:
    """Return when to renew the certificate, in Unix seconds. The result is always the same for one certificate and
    seed."""
    life_s = certificate.not_after - certificate.not_before
    chance = _hash_fraction(seed, certificate.name, certificate.serial)
    if certificate.renewal_until > 0:
        window_s = certificate.renewal_until - certificate.renewal_from
        # renew before the warning, even if the authority's window is later
        latest = certificate.not_after - life_s * limits.warn_left
        return min(certificate.renewal_from + window_s * chance, latest)
    is_short = certificate.source == "acme" and life_s < SHORT_LIFE_S
    renew_share = (SHORT_RENEW_AT if is_short else limits.renew_at) + limits.renew_jitter * chance
    return certificate.not_after - life_s * renew_share


def after_failure(host: HostRecord, failure: Failure, now: float, limits: CertificateLimits, seed: str) -> HostRecord:
    """Return the host's record after a failed step. An order that may still succeed stays in the record, to be
    resumed."""
    keeps_order = failure.kind in ("unreachable", "rate-limited", "local")
    failures = host.failures + 1
    if failure.kind in ("account", "order-gone") and host.failures == 0:
        wait_s = 0.0  # start a new order at once, but only after the first failure
    else:
        first_s = limits.retry_refused_s if failure.kind in ("refused", "rate-limited") else limits.retry_first_s
        cap_s = limits.retry_unreachable_cap_s if failure.kind == "unreachable" else limits.retry_cap_s
        wait_s = _pause(first_s, host.failures, cap_s, seed, host.host)
    if failure.kind == "refused":
        host, wait_s = _after_refusal(host, wait_s, now)
    requested_s = min(failure.retry_after_s or 0.0, limits.retry_after_cap_s)
    return msgspec.structs.replace(
        host,
        order=host.order if keeps_order else None,
        failures=failures,
        failed_at=now,
        error=failure.message,
        next_at=now + max(wait_s, requested_s),
        retry_after_at=now + requested_s if requested_s else 0.0,
    )


def _after_refusal(host: HostRecord, regular_s: float, now: float) -> tuple[HostRecord, float]:
    """Count a refusal. Return the record, and the pause in seconds that replaces the regular one."""
    short_pauses_s = host.short_pauses_s
    host = msgspec.structs.replace(with_refusal(host, now), short_pauses_s=short_pauses_s[1:])
    if has_many_refusals(host):
        return host, max(regular_s, SLOW_PAUSE_S)
    if not short_pauses_s:
        return host, regular_s
    allowed_in_s = early_order_at(host, now, spare=1) - now
    return host, min(regular_s, max(short_pauses_s[0], allowed_in_s))


def after_deploy(host: HostRecord, now: float) -> HostRecord:
    """Return the host's record after a deploy of its site: the user may have opened the port or corrected the DNS
    record, so a failed order is repeated at once, if the authority's limits allow that."""
    if not host.error or has_many_refusals(host) or not may_order_early(host, now, spare=1):
        return host
    return msgspec.structs.replace(host, error="", next_at=0.0)


def after_success(host: HostRecord) -> HostRecord:
    """Return the host's record after its certificate was stored: without its order and its failures."""
    return HostRecord(host=host.host, is_on_demand=host.is_on_demand, approved_at=host.approved_at)


# -- state that all hosts of an authority share ------------------------------------------------------------------------


def authority_failed(
    state: IssuerState, failure: Failure, now: float, limits: CertificateLimits, seed: str
) -> IssuerState:
    """Return the state after the authority could not be reached: no host contacts it before the pause is over.
    Failures during a pause do not count."""
    if paused_until(state, now, limits) > now:
        return state
    wait_s = _pause(limits.retry_first_s, state.failures, limits.retry_unreachable_cap_s, seed, state.directory)
    requested_s = min(failure.retry_after_s or 0.0, limits.retry_after_cap_s)
    return msgspec.structs.replace(
        state, failures=state.failures + 1, error=failure.message, paused_until=now + max(wait_s, requested_s)
    )


def authority_answered(state: IssuerState) -> IssuerState:
    """Return the state after the authority has responded."""
    return msgspec.structs.replace(state, failures=0, error="", paused_until=0.0)


def paused_until(state: IssuerState, now: float, limits: CertificateLimits) -> float:
    """Return when the authority may be contacted again. A time that is later than the longest pause allows counts as
    over."""
    return state.paused_until if state.paused_until <= now + limits.retry_after_cap_s else now


def take_order(state: IssuerState, now: float, limits: CertificateLimits) -> tuple[IssuerState, float]:
    """Count one new order against our own rate limit (GCRA). Return the new state and the seconds to wait; if they
    are above 0, the order was not counted."""
    latest = now + limits.order_every_s * limits.order_burst
    arrival = state.orders_at if state.orders_at <= latest + limits.order_every_s else now
    allowed_at = arrival - limits.order_every_s * (limits.order_burst - 1)
    if allowed_at > now:
        return state, allowed_at - now
    return msgspec.structs.replace(state, orders_at=max(arrival, now) + limits.order_every_s), 0.0


def _pause(first_s: float, failures: int, cap_s: float, seed: str, name: str) -> float:
    """Return a pause in seconds that doubles with each failure up to `cap_s`, and is up to a tenth longer at random."""
    wait_s = min(first_s * float(2 ** min(failures, 16)), cap_s)
    return wait_s * (1 + _hash_fraction(seed, name, str(failures)) * _PAUSE_JITTER)


def _hash_fraction(*parts: str) -> float:
    """Return a pseudo-random number in [0, 1) that is derived from the arguments."""
    digest = hashlib.sha256("\0".join(parts).encode()).digest()
    return int.from_bytes(digest[:8], "big") / 2**64
