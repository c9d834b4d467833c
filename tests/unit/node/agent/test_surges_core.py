"""When a node reports its traffic early, and the period of the rates that it reports."""

import random
from collections.abc import Iterable

from rig.seeds import choose_seed

from zlayer.model.edge.traffic import AllocationTraffic, Arrivals, HeldTraffic, Traffic
from zlayer.model.ids import AllocationId
from zlayer.node.agent.surges_core import RateWindow, SurgeWatch


def early_reports(requests: Iterable[int], open_requests: Iterable[int] | None = None) -> list[int]:
    """Return the seconds with an early report, for the requests of each second."""
    watch, total, seconds, gauges = SurgeWatch(), 0, [], iter(open_requests or ())
    for second, count in enumerate(requests):
        total += count
        if watch.observe({"web": Arrivals(total, next(gauges, 0))}, 100.0 + second):
            seconds.append(second)
    return seconds


def test_an_idle_node_sends_no_early_report() -> None:
    assert early_reports([0] * 100) == []
    assert not SurgeWatch().observe({}, 0.0)


def test_a_surge_is_reported_at_once_and_until_the_new_rate_is_usual() -> None:
    seconds = [second for second in early_reports([5] * 60 + [50] * 60) if second >= 30]
    assert seconds[:3] == [60, 61, 62]
    assert seconds[-1] < 80


def test_slower_answers_are_reported_although_the_rate_stays() -> None:
    assert next(second for second in early_reports([9] * 70, [4] * 60 + [14] * 10) if second >= 30) == 60


def test_steady_random_traffic_is_rarely_reported_early() -> None:
    drawn = random.Random(choose_seed())
    for rate in (1, 10, 100):
        requests = [sum(drawn.random() < 0.1 for _ in range(10 * rate)) for _ in range(600)]
        assert len([second for second in early_reports(requests) if second >= 30]) <= 30


def test_counters_that_start_again_are_no_surge() -> None:
    watch = SurgeWatch()
    assert [watch.observe({"web": Arrivals(total, 0)}, now) for now, total in enumerate((9000, 9001, 1))] == [False] * 3


def traffic(at: float, requests: int, held: int = 0, waiting: int = 0, refused: int = 0) -> Traffic:
    counts = AllocationTraffic(AllocationId("a"), requests)
    return Traffic(at=at, generation=1, allocations=(counts,), held=(HeldTraffic("d", "s", held, waiting, refused),))


def test_a_report_right_after_another_has_rates_over_a_longer_time() -> None:
    window = RateWindow()
    window.add_rates(traffic(10.0, 0))
    assert window.add_rates(traffic(13.0, 30)).allocations[0].rps == 10.0
    soon = window.add_rates(traffic(13.01, 31))
    assert (soon.over_s, soon.allocations[0].rps) == (3.01, 10.3)
    assert window.add_rates(traffic(14.0, 80)).allocations[0].rps == 50.0


def test_held_and_refused_requests_have_a_rate() -> None:
    window = RateWindow()
    window.add_rates(traffic(10.0, 0, held=20, waiting=20))
    (held,) = window.add_rates(traffic(12.0, 30, held=100, waiting=70, refused=10)).held
    assert (held.rps, held.released_rps) == (45.0, 15.0)
