"""When certificates are issued and renewed, after any number of failures."""

import itertools
from typing import Any

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from zlayer.config import CertificateLimits
from zlayer.control.certificates.renewal_core import (
    Due,
    Failure,
    Later,
    after_deploy,
    after_failure,
    after_success,
    authority_answered,
    authority_failed,
    next_step,
    paused_until,
    renew_at,
    take_order,
)
from zlayer.model.security.certificate_records import CertificateRecord, HostRecord, IssuerState, OrderRecord
from zlayer.model.security.sealed import Sealed

LIMITS = CertificateLimits()
DAY_S = 86400.0
NOW = 1_764_000_000.0
CA = "https://ca.test/dir"
SEALED = Sealed(key="k", wrapped=b"", data=b"")
HOST = HostRecord(host="a.test")
KINDS = st.sampled_from(["unreachable", "rate-limited", "refused", "order-gone", "account", "local"])


def certificate(life_s: float = 90 * DAY_S, **more: Any) -> CertificateRecord:
    given_ = {"not_before": NOW, "not_after": NOW + life_s, "directory": CA, "serial": "1f", **more}
    return CertificateRecord(
        source="acme",
        name="a.test",
        names=("a.test",),
        chain_pem="",
        key=SEALED,
        issuer="CA",
        issued_at=NOW,
        **given_,
    )


def order(**more: Any) -> OrderRecord:
    record = OrderRecord(url="u", directory=CA, csr_pem="", key=SEALED, challenge="http-01", begun_at=NOW)
    return msgspec.structs.replace(record, **more)


def step(host: HostRecord, found: CertificateRecord | None, at: float = NOW) -> Due | Later:
    return next_step(host, found, CA, at, LIMITS, "seed")


def action(host: HostRecord, found: CertificateRecord | None, at: float = NOW) -> str:
    answer = step(host, found, at)
    return answer.action if isinstance(answer, Due) else "later"


def test_a_host_without_a_certificate_gets_one_at_once() -> None:
    assert action(HOST, None) == "issue"


def test_renewal_follows_the_authoritys_window_but_is_never_late() -> None:
    window = {"renewal_from": NOW + 10 * DAY_S, "renewal_until": NOW + 12 * DAY_S}
    assert NOW + 10 * DAY_S <= renew_at(certificate(**window), LIMITS, "seed") <= NOW + 12 * DAY_S
    # the window has passed: the authority will soon revoke the certificate
    assert action(HOST, certificate(renewal_from=NOW - 9, renewal_until=NOW - 8)) == "renew"
    late = certificate(renewal_from=NOW + 89 * DAY_S, renewal_until=NOW + 900 * DAY_S)
    assert renew_at(late, LIMITS, "seed") == NOW + 75 * DAY_S


def test_a_short_lived_certificate_is_renewed_after_half_its_lifetime() -> None:
    at = renew_at(certificate(6 * DAY_S), LIMITS, "seed")
    assert NOW + 2.7 * DAY_S <= at <= NOW + 3 * DAY_S


def test_a_revoked_certificate_is_replaced() -> None:
    assert action(HOST, certificate(revoked_at=NOW)) == "issue"


def test_a_certificate_of_another_authority_is_replaced() -> None:
    assert action(HOST, certificate(directory="https://staging.test/dir")) == "renew"


@given(life_s=st.floats(10 * DAY_S, 10 * 365 * DAY_S), serial=st.text("0123456789abcdef", min_size=1), seed=st.text())
def test_a_certificate_is_renewed_when_a_third_of_its_lifetime_is_left(life_s: float, serial: str, seed: str) -> None:
    found = certificate(life_s, serial=serial)
    at = renew_at(found, LIMITS, seed)
    left = (found.not_after - at) / life_s
    assert LIMITS.renew_at - 1e-6 <= left <= LIMITS.renew_at + LIMITS.renew_jitter + 1e-6
    assert at == renew_at(found, LIMITS, seed)


def test_certificates_issued_together_are_not_renewed_together() -> None:
    times = {renew_at(certificate(serial=f"{number:x}"), LIMITS, "seed") for number in range(100)}
    assert len(times) == 100
    assert max(times) - min(times) > 2 * DAY_S


def test_between_issue_and_renewal_nothing_is_due() -> None:
    found = certificate()
    at = renew_at(found, LIMITS, "seed")
    assert step(HOST, found) == Later(at, "renewal")
    assert action(HOST, found, at) == "renew"
    assert step(HOST, found, found.not_after + 1) == Due("renew", "it has expired")


def test_an_operator_renews_at_any_time() -> None:
    assert action(msgspec.structs.replace(HOST, renew_asked=True), certificate()) == "renew"


def test_an_open_order_is_resumed_unless_it_is_old_or_at_another_authority() -> None:
    assert action(msgspec.structs.replace(HOST, order=order()), None, NOW + 60) == "resume"
    assert action(msgspec.structs.replace(HOST, order=order()), None, NOW + LIMITS.order_life_s) == "issue"
    assert action(msgspec.structs.replace(HOST, order=order(directory="x")), None) == "issue"


@given(
    failures=st.integers(0, 10**6),
    kind=KINDS,
    asked_s=st.none() | st.floats(0, 1e12),
    seed=st.text(max_size=8),
)
def test_every_pause_ends_and_none_is_shorter_than_retry_after(
    failures: int, kind: Any, asked_s: float | None, seed: str
) -> None:
    host = msgspec.structs.replace(HOST, failures=failures)
    after = after_failure(host, Failure(kind=kind, message="no", retry_after_s=asked_s), NOW, LIMITS, seed)
    wait_s = after.next_at - NOW
    asked_s = min(asked_s or 0.0, LIMITS.retry_after_cap_s)
    assert asked_s <= wait_s + 1e-3
    assert wait_s <= max(asked_s, LIMITS.retry_cap_s * 1.1) + 1e-3
    if wait_s > 1e-3:
        assert step(after, None) == Later(after.next_at, "no")
    assert action(after, None, after.next_at) in ("issue", "resume")  # attempts never stop


def test_pauses_double_up_to_the_cap() -> None:
    host, waits = HOST, []
    for _ in range(12):
        host = after_failure(host, Failure(kind="refused", message="no"), NOW, LIMITS, "seed")
        waits.append(host.next_at - NOW)
    assert LIMITS.retry_refused_s <= waits[0] <= 1.1 * LIMITS.retry_refused_s
    assert all(2 / 1.1 <= later / sooner <= 2 * 1.1 for sooner, later in itertools.pairwise(waits[:5]))
    assert waits[-1] >= LIMITS.retry_cap_s


def test_retries_stay_below_the_rate_limit_of_lets_encrypt() -> None:
    """Let's Encrypt allows five failed validations per hour, host and account."""
    host, at, tries = HOST, NOW, 0
    while at < NOW + 3600:
        tries += 1
        host = after_failure(host, Failure(kind="refused", message="no"), at, LIMITS, "seed")
        at = host.next_at
    assert tries < 5


def test_an_order_that_may_still_succeed_is_kept() -> None:
    host = msgspec.structs.replace(HOST, order=order())
    for kind, keeps in (("unreachable", True), ("local", True), ("refused", False), ("order-gone", False)):
        failure = Failure(kind=kind, message="no")  # type: ignore[arg-type]
        assert (after_failure(host, failure, NOW, LIMITS, "s").order is not None) == keeps


def test_a_lost_order_is_restarted_at_once_but_only_the_first_time() -> None:
    failure = Failure(kind="order-gone", message="no")
    first = after_failure(msgspec.structs.replace(HOST, order=order()), failure, NOW, LIMITS, "s")
    assert first.next_at == NOW
    assert after_failure(first, failure, NOW, LIMITS, "s").next_at > NOW


def test_a_success_resets_all_failures() -> None:
    host = msgspec.structs.replace(HOST, failures=7, error="no", next_at=NOW + 9, renew_asked=True, is_on_demand=True)
    assert after_success(host) == HostRecord(host="a.test", is_on_demand=True)


def test_a_pause_beyond_the_longest_possible_one_is_ignored() -> None:
    """The clock was far ahead when the time was stored."""
    assert action(msgspec.structs.replace(HOST, next_at=NOW + 1e9), None) == "issue"
    assert paused_until(IssuerState(directory=CA, paused_until=NOW + 1e9), NOW, LIMITS) == NOW
    state, wait_s = take_order(IssuerState(directory=CA, orders_at=NOW + 1e9), NOW, LIMITS)
    assert wait_s == 0
    assert state.orders_at < NOW + 1e6


def test_orders_that_fail_together_count_once_against_the_authority() -> None:
    failure = Failure(kind="unreachable", message="down")
    once = authority_failed(IssuerState(directory=CA), failure, NOW, LIMITS, "s")
    assert authority_failed(once, failure, NOW + 1, LIMITS, "s") == once
    twice = authority_failed(once, failure, once.paused_until, LIMITS, "s")
    assert twice.failures == 2
    assert authority_answered(twice) == IssuerState(directory=CA)


def test_an_unreachable_authority_is_tried_at_least_every_quarter_hour() -> None:
    state, at = IssuerState(directory=CA), NOW
    for _ in range(40):
        state = authority_failed(state, Failure(kind="unreachable", message="down"), at, LIMITS, "s")
        assert state.paused_until - at <= 1.1 * LIMITS.retry_unreachable_cap_s
        at = state.paused_until


@given(gaps=st.lists(st.floats(0, 600), min_size=1, max_size=400))
def test_no_three_hours_have_more_than_300_orders(gaps: list[float]) -> None:
    state, at, taken = IssuerState(directory=CA), NOW, []
    for gap in gaps:
        at += gap
        state, wait_s = take_order(state, at, LIMITS)
        if wait_s == 0:
            taken.append(at)
        else:
            assert take_order(state, at + wait_s + 1e-3, LIMITS)[1] == 0
    for first in taken:
        assert sum(first <= one < first + 3 * 3600 for one in taken) <= 300


def test_a_burst_of_orders_is_allowed() -> None:
    state, taken = IssuerState(directory=CA), 0
    while (found := take_order(state, NOW, LIMITS))[1] == 0:
        state, taken = found[0], taken + 1
    assert taken == LIMITS.order_burst


def test_deploys_repeat_a_refused_order_but_stay_below_five_failures_in_an_hour() -> None:
    host, attempts = HOST, 0
    while action(host, None) == "issue":
        attempts += 1
        host = after_deploy(after_failure(host, Failure(kind="refused", message="closed"), NOW, LIMITS, "seed"), NOW)
    assert (attempts, action(host, None, NOW + 3600)) == (4, "later")


def test_a_deploy_does_not_end_the_pause_that_the_authority_has_requested() -> None:
    host = after_failure(HOST, Failure(kind="rate-limited", message="wait", retry_after_s=3600), NOW, LIMITS, "seed")
    assert after_deploy(host, NOW) == host


def test_a_deploy_ends_the_pause_after_a_day_of_failures() -> None:
    host, at = HOST, NOW
    while at < NOW + DAY_S:
        host = after_failure(host, Failure(kind="refused", message="closed"), at, LIMITS, "seed")
        at = host.next_at
    assert action(after_deploy(host, at - 3600), None, at - 3600) == "issue"
