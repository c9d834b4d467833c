"""Traffic and memory of a week, as charts show them."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import msgspec
import pytest
from rig.api.api_views import observed_top
from rig.growth import assert_linear

from zlayer.base.clock import ManualClock
from zlayer.base.series_file import WEEK_S, last_minute
from zlayer.node.dataplane import TrafficHistory

START = 1_800_000_000.0  # a multiple of 5 minutes


class Recording:
    """A node that serves `shop/web`."""

    def __init__(self, folder: Path) -> None:
        self.clock, self.requests = ManualClock(START), 0
        self.history = TrafficHistory(folder, self.clock)
        self.history.add(last_minute(self.clock), observed_top(START, 0), {"shop/web": None})

    def pass_minute(self, rate: int = 0, memory: dict[str, int | None] | None = None) -> None:
        self.clock.advance(60)
        self.requests += 60 * rate
        top = observed_top(self.clock.now(), self.requests, self.requests // 10)
        self.history.add(last_minute(self.clock), top, {"shop/web": 1000} if memory is None else memory)


def test_values_are_rates_between_two_readings(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    node.pass_minute(10)
    series = node.history.read("Shop/web")
    assert (series.at, series.rate, series.errors, series.memory_bytes) == (START, (10.0,), (1.0,), (1000.0,))
    assert series.p99[0] is not None
    assert node.history.read("") == series  # the only service


def test_five_minutes_have_the_average_rate_and_the_peak_of_memory_also_after_a_restart(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    for minute in range(70):
        node.pass_minute(minute, {"shop/web": 5000 if minute == 2 else 1000})
    restarted = TrafficHistory(tmp_path, node.clock)
    assert restarted.read("shop/web").rate == tuple(range(10, 70))
    day = restarted.read("shop/web", 86400)
    assert (day.every_s, day.rate, day.memory_bytes[:2]) == (300, tuple(range(2, 70, 5)), (5000, 1000))


def test_values_expire_after_a_week_and_the_file_does_not_grow(tmp_path: Path) -> None:
    node = Recording(tmp_path)
    node.pass_minute(1)
    node.clock.advance(WEEK_S - 360)
    node.pass_minute()
    rates = node.history.read("shop/web", WEEK_S).rate
    assert (len(rates), rates[0], rates[1]) == (2016, 1.0, None)
    node.clock.advance(WEEK_S + 300)
    assert node.history.read("shop/web", WEEK_S).rate == ()
    assert [path.stat().st_size for path in tmp_path.iterdir()] == [49_824, 49_824]


@pytest.mark.parametrize("name", ["shop/web", "../../etc/passwd", "a\0b", "x" * 5000])
def test_a_removed_or_unknown_service_has_no_history(tmp_path: Path, name: str) -> None:
    node = Recording(tmp_path)
    node.pass_minute(1)
    node.pass_minute(1, {})
    assert node.history.read(name).rate == ()


def test_on_a_full_disk_known_services_keep_their_history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    node = Recording(tmp_path)
    node.pass_minute(1)
    monkeypatch.setattr(os, "posix_fallocate", refuse)
    node.pass_minute(2, {"shop/new": 5, "shop/web": 5})
    assert (node.history.read("shop/web").rate, node.history.read("shop/new").memory_bytes) == ((1.0, 2.0), ())


def test_200_services_cost_at_most_15_times_as_much_as_20(tmp_path: Path) -> None:
    def prepare(count: int) -> Callable[[], None]:
        history = TrafficHistory(tmp_path / str(count), ManualClock())
        memory = {f"shop/s{number}": 1000 for number in range(count)}
        tops = []
        for top in (observed_top(60.0 * minute, 1000 * minute) for minute in range(10)):
            endpoints = tuple(msgspec.structs.replace(top.endpoints[0], endpoint=f"{name}/http") for name in memory)
            tops.append(msgspec.structs.replace(top, endpoints=endpoints))

        def record() -> None:
            for minute, top in enumerate(tops, 1):
                history.add(minute, top, memory)

        record()
        return record

    assert_linear(prepare, 200, max_growth=15)
