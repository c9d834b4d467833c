"""Checks of a host bring its orders forward, within the limits of Let's Encrypt. Time is virtual."""

import itertools
import random
from collections.abc import Callable

import msgspec
import pytest
from rig.seeds import choose_seed

from zlayer.config import CertificateLimits
from zlayer.control.certificates.host_checks_core import Answer, after_check, describe_check, make_check
from zlayer.control.certificates.host_probe import is_remote_address
from zlayer.control.certificates.renewal_core import Due, Failure, after_deploy, after_failure, next_step
from zlayer.model.security.certificate_records import HostCheck, HostRecord

LIMITS = CertificateLimits()
START, MINUTE_S, HOUR_S, DAY_S = 1_764_000_000.0, 60.0, 3600.0, 86400.0
NODE = "203.0.113.5"
REFUSED = Failure(kind="refused", message="returned 404")


def check_of(answers: dict[str, Answer]) -> HostCheck:
    return make_check(answers, {NODE})


def elsewhere(number: int) -> HostCheck:
    return check_of({f"198.51.100.{number % 200}": "other"})


HERE = check_of({NODE: "cluster"})
HERE_BEHIND_NAT = check_of({NODE: "other"})
BEHIND_CDN = check_of({"198.51.100.1": "cluster"})
WITH_STALE_IPV6 = check_of({NODE: "cluster", "2001:db8::9": "other"})
NO_RECORD = check_of({})


class Site:
    """One host with its issuer, and an authority that refuses every order."""

    def __init__(self, answer: Callable[[], Failure] = lambda: REFUSED) -> None:
        self.host = HostRecord(host="shop.test")
        self.now = START
        self.orders: list[float] = []
        self.refusals: list[float] = []
        self._answer = answer
        self._retry_at = 0.0

    def step(self, check: HostCheck | None, seconds_s: float = MINUTE_S) -> None:
        """Check the host, order if that is due, and let time pass."""
        if check is not None and self.host.failures:
            self.host = after_check(self.host, check, self.now, LIMITS)
        if isinstance(next_step(self.host, None, "ca", self.now, LIMITS, "seed"), Due):
            assert self.now >= self._retry_at, "Retry-After was ignored"
            failure = self._answer()
            self._retry_at = self.now + (failure.retry_after_s or 0.0)
            self.orders.append(self.now)
            if failure.kind == "refused":
                self.refusals.append(self.now)
            self.host = after_failure(self.host, failure, self.now, LIMITS, "seed")
        self.now += seconds_s

    def stay(self, check: HostCheck | None, seconds_s: float) -> None:
        for _ in range(int(seconds_s / MINUTE_S)):
            self.step(check)

    def deploy(self) -> None:
        self.host = after_deploy(self.host, self.now)

    def is_ordered_at_once(self, check: HostCheck) -> bool:
        count = len(self.orders)
        self.step(check)
        return len(self.orders) > count

    def most_refusals_in_an_hour(self) -> int:
        times = self.refusals
        return max(sum(at < first + HOUR_S for at in times[index : index + 9]) for index, first in enumerate(times))

    def most_consecutive_refusals(self) -> float:
        """Return the highest level of the authority's count, from which it subtracts one each day."""
        levels = [1.0]
        for earlier, later in itertools.pairwise(self.refusals):
            levels.append(max(0.0, levels[-1] - (later - earlier) / DAY_S) + 1)
        return max(levels)


def any_check(chance: random.Random) -> HostCheck:
    special = (HERE, HERE_BEHIND_NAT, BEHIND_CDN, WITH_STALE_IPV6, NO_RECORD)
    return chance.choice(special) if chance.random() < 0.5 else elsewhere(chance.randrange(200))


def any_failure(chance: random.Random) -> Failure:
    others = (
        Failure(kind="rate-limited", message="slow down", retry_after_s=chance.uniform(1, 3 * HOUR_S)),
        Failure(kind="refused", message="later", retry_after_s=chance.uniform(1, HOUR_S)),
        Failure(kind="unreachable", message="down"),
        Failure(kind="local", message="disk"),
        Failure(kind="order-gone", message="gone"),
    )
    return chance.choice(others) if chance.random() < 0.2 else REFUSED


@pytest.mark.parametrize(("deploy_share", "most_in_an_hour"), [(0.0, 4), (0.3, 5)])
def test_a_record_that_changes_each_minute_stays_within_the_hourly_limit(
    deploy_share: float, most_in_an_hour: int
) -> None:
    chance = random.Random(choose_seed())
    for _ in range(12):
        site = Site(lambda: any_failure(chance))
        for _ in range(12 * 60):
            if chance.random() < deploy_share:
                site.deploy()
            site.step(any_check(chance))
        assert 3 <= site.most_refusals_in_an_hour() <= most_in_an_hour


def test_years_of_changes_and_deploys_stay_within_the_limit_on_consecutive_failures() -> None:
    chance = random.Random(choose_seed())
    site = Site()
    while site.now < START + 3 * 365 * DAY_S:
        site.deploy()
        site.step(any_check(chance), 10 * MINUTE_S if site.now < START + 20 * DAY_S else 6 * HOUR_S)
    assert len(site.refusals) > 1152 > site.most_consecutive_refusals()
    assert max(later - earlier for earlier, later in itertools.pairwise(site.orders)) < 3 * DAY_S


def test_no_order_is_later_than_without_checks() -> None:
    chance = random.Random(choose_seed())
    unchecked = Site()
    unchecked.stay(None, DAY_S)
    for _ in range(6):
        site, change_share, check = Site(), chance.choice((0.002, 0.02, 1.0)), any_check(chance)
        while site.now < START + DAY_S:
            check = any_check(chance) if chance.random() < change_share else check
            site.step(check)
        assert len(site.orders) >= len(unchecked.orders)
        assert all(at <= regular for at, regular in zip(site.orders, unchecked.orders, strict=False))


def test_after_any_time_at_other_addresses_a_host_is_ordered_as_soon_as_it_reaches_the_cluster() -> None:
    chance = random.Random(choose_seed())
    for _ in range(40):
        site, deploy_share = Site(), chance.choice((0.0, 0.05, 1.0))
        for minute in range(chance.choice((2, 15, 40, 70, 200, 1500))):
            if chance.random() < deploy_share:
                site.deploy()
            site.step(elsewhere(minute))
        assert site.is_ordered_at_once(chance.choice((HERE, HERE_BEHIND_NAT, BEHIND_CDN)))


def test_addresses_that_merely_change_bring_one_order_an_hour_forward() -> None:
    site = Site()
    site.stay(elsewhere(0), DAY_S)
    site.orders.clear()
    for minute in range(1, 600):
        site.step(elsewhere(minute))
    assert [later - earlier for earlier, later in itertools.pairwise(site.orders)] == [HOUR_S] * 9


def test_a_check_that_stays_the_same_brings_no_order_forward() -> None:
    site, unchecked = Site(), Site()
    site.stay(elsewhere(0), DAY_S)
    unchecked.stay(None, DAY_S)
    assert site.orders == unchecked.orders


def test_an_authority_that_still_knows_the_former_address_is_asked_again_soon() -> None:
    site = Site()
    site.stay(elsewhere(0), DAY_S)
    site.orders.clear()
    site.stay(HERE, 3 * HOUR_S)
    assert [at - site.orders[0] for at in site.orders] == [0, MINUTE_S, 11 * MINUTE_S]


def test_a_host_that_pointed_here_from_the_start_gets_one_order_with_the_next_challenge() -> None:
    site = Site()
    site.stay(HERE, 20 * MINUTE_S)
    assert (site.orders, site.host.first_challenge_after) == ([START, START + MINUTE_S], 0)


def test_the_removal_of_a_stale_ipv6_record_ends_the_pause() -> None:
    site = Site()
    site.stay(elsewhere(0), DAY_S)
    site.stay(WITH_STALE_IPV6, 5 * MINUTE_S)
    assert site.is_ordered_at_once(HERE)


def test_a_change_during_retry_after_is_ordered_when_that_time_is_over() -> None:
    site = Site()
    site.stay(elsewhere(0), DAY_S)
    asked = Failure(kind="rate-limited", message="wait", retry_after_s=HOUR_S)
    site.host = after_failure(site.host, asked, site.now, LIMITS, "seed")
    site.orders.clear()
    site.stay(HERE, HOUR_S)
    assert (len(site.orders), site.is_ordered_at_once(HERE)) == (0, True)


def test_a_rate_limit_that_an_earlier_release_has_stored_holds() -> None:
    stored = {"host": "shop.test", "failures": 6, "error": "rateLimited: too many", "next_at": START + HOUR_S}
    assert after_check(msgspec.convert(stored, HostRecord), HERE, START, LIMITS).next_at == START + HOUR_S


@pytest.mark.parametrize(
    ("check", "text"),
    [
        (NO_RECORD, "has no address in DNS"),
        (elsewhere(7), "points to 198.51.100.7, not to a node of this cluster"),
        (WITH_STALE_IPV6, f"points to 2001:db8::9, {NODE}; no node of this cluster has 2001:db8::9"),
        (HERE_BEHIND_NAT, f"points to {NODE}; the server's own request to the HTTP port of {NODE} fails"),
        (BEHIND_CDN, "points to 198.51.100.1, where this cluster answers the server's own request"),
    ],
)
def test_a_check_names_the_addresses(check: HostCheck, text: str) -> None:
    assert describe_check("shop.test", check) == f"shop.test {text}"


@pytest.mark.parametrize("address", ["127.0.1.1", "::1", "169.254.0.9", "fe80::1", "::", "224.0.0.1", "::ffff:7f00:1"])
def test_a_record_cannot_direct_the_check_to_the_server_itself_or_its_link(address: str) -> None:
    assert (is_remote_address(address), is_remote_address(NODE)) == (False, True)
