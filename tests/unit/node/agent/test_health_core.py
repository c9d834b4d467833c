"""When a running container counts as healthy."""

import msgspec
from hypothesis import given
from hypothesis import strategies as st

from zlayer.config import HealthLimits
from zlayer.model.deployment import Health
from zlayer.model.edge.traffic import RecentLatency
from zlayer.node.agent.health.health_core import apply_probe, is_queueing, start_progress

LIMITS = HealthLimits(first_probe_s=0.1)
HEALTH = Health(interval_s=10.0, retries=3, start_grace_s=0.0)


def test_the_first_probe_is_due_at_once() -> None:
    assert start_progress(100.0, LIMITS).next_probe_at == 100.0


def test_one_success_makes_healthy_and_later_ones_keep_healthy_since() -> None:
    first = apply_probe(start_progress(0.0, LIMITS), True, "", 1.0, HEALTH)
    again = apply_probe(first, True, "", 11.0, HEALTH)
    assert (first.state, again.state, again.healthy_since) == ("healthy", "healthy", 1.0)


def test_probes_before_the_first_success_double_up_to_the_interval() -> None:
    progress, waits, now = start_progress(0.0, LIMITS), [], 0.0
    for _ in range(10):
        progress = apply_probe(progress, False, "no", now, HEALTH)
        waits.append(round(progress.next_probe_at - now, 3))
        now = progress.next_probe_at
    assert waits == [0.1, 0.2, 0.4, 0.8, 1.6, 3.2, 6.4, 10.0, 10.0, 10.0]


@given(st.floats(0.5, 300))
def test_a_port_is_noticed_within_a_tenth_of_the_time_that_it_needed_to_open(opens_at: float) -> None:
    progress = start_progress(0.0, HealthLimits())
    while (now := progress.next_probe_at) < opens_at:
        progress = apply_probe(progress, False, "refused", now, HEALTH, is_refused=True)
    assert (now <= opens_at * 1.101, progress.failures < 100) == (True, True)
    assert apply_probe(progress, False, "answered 503", now, HEALTH).next_probe_at <= 2 * now


def test_quick_failures_of_a_starting_container_do_not_make_it_unhealthy_at_once() -> None:
    progress, now = start_progress(0.0, LIMITS), 0.0
    while now < 29.0:
        progress = apply_probe(progress, False, "no", now, HEALTH)
        assert progress.state == "starting"
        now = progress.next_probe_at


def test_a_container_that_never_answers_becomes_unhealthy_after_retries_intervals() -> None:
    progress, now = start_progress(0.0, LIMITS), 0.0
    while now < 45.0:
        progress = apply_probe(progress, False, "no", now, HEALTH)
        now = progress.next_probe_at
    assert progress.state == "unhealthy"


def test_failures_during_start_grace_do_not_count() -> None:
    health = msgspec.structs.replace(HEALTH, start_grace_s=60.0)
    progress, now = start_progress(0.0, LIMITS), 0.0
    while now < 59.0:
        progress = apply_probe(progress, False, "no", now, health)
        now = progress.next_probe_at
    assert progress.failures == 0


def test_a_healthy_container_becomes_unhealthy_after_retries_failures_in_a_row() -> None:
    progress = apply_probe(start_progress(0.0, LIMITS), True, "", 0.0, HEALTH)
    states = []
    for turn in range(3):
        progress = apply_probe(progress, False, "gone", 10.0 * (turn + 1), HEALTH)
        states.append(progress.state)
    assert states == ["healthy", "healthy", "unhealthy"]


def test_an_unhealthy_container_recovers_after_one_success() -> None:
    progress = apply_probe(start_progress(0.0, LIMITS), True, "", 0.0, HEALTH)
    for turn in range(3):
        progress = apply_probe(progress, False, "gone", 10.0 * (turn + 1), HEALTH)
    back = apply_probe(progress, True, "", 50.0, HEALTH)
    assert (back.state, back.healthy_since) == ("healthy", 50.0)


@given(st.lists(st.booleans(), max_size=60))
def test_probing_never_ends_and_never_waits_longer_than_the_interval(outcomes: list[bool]) -> None:
    progress, now = start_progress(0.0, LIMITS), 0.0
    for ok in outcomes:
        progress = apply_probe(progress, ok, "", now, HEALTH)
        assert now < progress.next_probe_at <= now + HEALTH.interval_s
        now = progress.next_probe_at


def test_only_a_replica_that_was_healthy_and_whose_check_waits_behind_requests_is_overloaded() -> None:
    healthy = apply_probe(start_progress(0.0, LIMITS), True, "", 1.0, HEALTH)
    never = start_progress(0.0, LIMITS)
    for now in (100.0, 110.0, 120.0):
        assert not healthy.is_overloaded
        healthy = apply_probe(healthy, False, "no answer", now, HEALTH, has_queued=True)
        never = apply_probe(never, False, "no answer", now, HEALTH, has_queued=True)
    assert [(one.state, one.is_overloaded) for one in (healthy, never)] == [("unhealthy", True), ("unhealthy", False)]
    assert not apply_probe(healthy, False, "hangs", 130.0, HEALTH).is_overloaded
    assert not apply_probe(healthy, True, "", 130.0, HEALTH).is_overloaded


def test_only_recent_and_slow_answers_explain_a_check_that_times_out() -> None:
    slow, fast, old = (RecentLatency(mean_s=mean, age_s=age) for mean, age in ((20, 1), (0.1, 1), (20, 60)))
    assert [is_queueing(latency, HEALTH) for latency in (slow, fast, old, None)] == [True, False, False, False]
