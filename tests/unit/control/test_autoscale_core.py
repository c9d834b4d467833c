"""The autoscaler's core: limits that hold for any load, and scenarios with a model of a service."""

import math
import random
from collections.abc import Callable, Collection

import msgspec
import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from zlayer.config import AutoscaleLimits
from zlayer.control.scaling.autoscale_core import Change, decide_scale, has_targets, start_history
from zlayer.control.scaling.load_core import Load
from zlayer.model.deployment import AdaptiveScale, FixedScale, Targets
from zlayer.model.records import ScaleRecord

LIMITS = AutoscaleLimits()
CPU = AdaptiveScale(min=1, max=50, targets=Targets(cpu_percent=70))
RPS = AdaptiveScale(min=1, max=50, targets=Targets(rps=100))
MEMORY = AdaptiveScale(min=2, max=50, targets=Targets(memory_percent=70))
START_S = 3.0  # a new replica takes so long to become ready
SAMPLE_S = 9.0


class Model:
    """A service whose replicas share the load evenly and use at most one core. Cpu is measured over nine seconds.

    `cores`, `rps`: the demand of its clients at a time. `memory`: percent per replica, by the number of replicas.
    """

    def __init__(
        self,
        scale: AdaptiveScale,
        *,
        count: int = 1,
        cores: Callable[[float], float] = lambda _: 0.0,
        rps: Callable[[float], float] = lambda _: 0.0,
        memory: Callable[[int], float] = lambda _: 0.0,
        noise: float = 0.0,
        seed: int = 1,
    ) -> None:
        self.scale, self.cores, self.rps, self.memory = scale, cores, rps, memory
        self._noise, self._random = noise, random.Random(seed)
        self.live = ScaleRecord(wanted=count, by="spec", reason="", at=-1000.0)
        self._ready_at = [-1000.0] * count
        self.now = 0.0
        self.watch = start_history(0.0)
        self.changes: list[tuple[float, int]] = []

    def run(self, until: float, restarts_at: Collection[float] = ()) -> "Model":
        """Run the model until second `until`; the control process restarts at each of `restarts_at`."""
        while self.now < until:
            self.now += LIMITS.every_s
            if self.now in restarts_at:
                self.watch = start_history(self.now)
            self.watch, change = decide_scale(self.watch, self.live, self.scale, self._load(), self.now, LIMITS)
            if change is not None:
                self._follow(change)
        return self

    def _follow(self, change: Change) -> None:
        assert change.reason
        self.changes.append((self.now, change.wanted))
        self._ready_at = self._ready_at[: change.wanted]
        self._ready_at += [self.now + START_S] * (change.wanted - len(self._ready_at))
        self.live = ScaleRecord(
            wanted=change.wanted, by="autoscale", reason=change.reason, at=self.now, memory=change.memory
        )

    def _load(self) -> Load:
        ready = [at for at in self._ready_at if at <= self.now]
        is_known = all(at + SAMPLE_S <= self.now for at in ready)
        used = min(1.0, max(0.0, self._trembling(self.cores(self.now)) / len(ready)))
        return Load(
            replicas=len(ready),
            cpu_total_percent=100 * used * len(ready) if is_known else None,
            memory_percent=self.memory(len(ready)),
            rps=self._trembling(self.rps(self.now)),
            measured_at=self.now,
            over_s=3.0,
            at_limit=len(ready) if is_known and 100 * used >= LIMITS.full_percent else 0,
        )

    def _trembling(self, value: float) -> float:
        return value * (1 + self._random.gauss(0, self._noise))


# -- scenarios ---------------------------------------------------------------------------------------------------------


def test_demand_above_the_cpu_limit_is_met_within_two_minutes() -> None:
    model = Model(CPU, cores=lambda now: 0.3 if now < 100 else 7.7).run(220)
    assert model.live.wanted == 11
    assert model.changes[0][0] > 100
    assert model.run(3000).live.wanted == 11
    assert model.changes[-1][0] <= 220


def test_the_count_falls_to_the_need_not_to_half() -> None:
    model = Model(CPU, count=11, cores=lambda now: 7.7 if now < 300 else 5.5).run(300)
    assert model.changes == []
    assert model.run(420).live.wanted == 8


def test_constant_memory_adds_one_replica_once() -> None:
    model = Model(MEMORY, count=2, memory=lambda _: 85.0).run(5000, restarts_at=range(100, 5000, 200))
    assert [count for _, count in model.changes] == [3, 2]


def test_memory_that_replicas_share_adds_one_replica_at_a_time() -> None:
    model = Model(MEMORY, count=2, memory=lambda count: 20 + 300 / count).run(5000)
    assert [count for _, count in model.changes] == [3, 4, 5, 6]


def test_constant_memory_keeps_no_replica_that_cpu_no_longer_needs() -> None:
    scale = AdaptiveScale(min=1, max=50, targets=Targets(cpu_percent=70, memory_percent=70))
    model = Model(scale, cores=lambda now: 5.0 if now % 1200 < 600 else 0.1, memory=lambda _: 85.0)
    assert max(count for _, count in model.run(600).changes) == 8
    assert model.run(1200).live.wanted == 1
    assert model.run(3600).live.wanted == 1


def test_a_short_burst_changes_nothing() -> None:
    assert Model(CPU, cores=lambda now: 1.0 if now % 60 < 10 else 0.1).run(3600).changes == []


@pytest.mark.parametrize("seed", range(5))
@pytest.mark.parametrize("scale", [CPU, RPS], ids=["cpu", "rps"])
def test_noise_changes_nothing_even_across_restarts(scale: AdaptiveScale, seed: int) -> None:
    model = Model(scale, count=8, cores=lambda _: 5.3, rps=lambda _: 760.0, noise=0.05, seed=seed)
    assert model.run(6000, restarts_at=range(500, 6000, 500)).changes == []


def test_a_surge_goes_straight_to_its_need() -> None:
    model = Model(RPS, rps=lambda now: 50.0 if now < 100 else 1000.0).run(600)
    assert model.changes == [(105.0, 10)]


def test_a_spike_in_one_measurement_is_no_surge() -> None:
    assert Model(RPS, count=2, rps=lambda now: 400.0 if now == 100 else 150.0).run(300).changes == []


def waves(*starts: float) -> Callable[[float], float]:
    """Return a load that needs one replica, and ten for a minute from each start."""
    return lambda now: 1000.0 if any(start <= now < start + 60 for start in starts) else 50.0


def test_after_a_single_wave_replicas_leave_after_the_cooldown() -> None:
    assert Model(RPS, rps=waves(100)).run(340).live.wanted == 1


def test_after_a_second_wave_replicas_stay_for_five_minutes() -> None:
    model = Model(RPS, rps=waves(100, 400)).run(410)
    before = len(model.changes)
    assert (model.run(750).live.wanted, len(model.changes)) == (10, before)
    assert model.run(960).live.wanted == 1


@pytest.mark.parametrize(("third_at", "kept"), [(3000, 10), (5000, 1)])
def test_waves_are_forgotten_after_a_calm_hour(third_at: int, kept: int) -> None:
    assert Model(RPS, rps=waves(100, 400, third_at)).run(third_at + 240).live.wanted == kept


def test_a_service_that_yields_gets_no_further_replica() -> None:
    model = Model(RPS, count=3, rps=lambda _: 1000.0)
    model.live = msgspec.structs.replace(model.live, by="autoscale", is_yielding=True)
    assert model.run(100).changes == []
    model.live = msgspec.structs.replace(model.live, is_yielding=False)
    assert model.run(110).live.wanted == 10


def test_a_service_that_yields_grows_into_the_room_that_is_left_over() -> None:
    model = Model(RPS, count=3, rps=lambda _: 1000.0)
    model.live = msgspec.structs.replace(model.live, by="autoscale", is_yielding=True, room_for=5)
    assert model.run(100).changes[0][1] == 5


@pytest.mark.parametrize(
    ("aims", "wanted"), [(Targets(cpu_percent=70), 8), (Targets(concurrency=4), 20), (Targets(rps=7), 8)]
)
def test_held_requests_start_the_replicas_that_they_need(aims: Targets, wanted: int) -> None:
    scale, live = AdaptiveScale(min=0, max=50, targets=aims), ScaleRecord(wanted=1, by="demand", reason="", at=0.0)
    history, change = start_history(0.0), None
    for second in (1, 2):
        held = Load(replicas=0, rps=40.0, concurrency=40.0 * second, held=40 * second, measured_at=second, over_s=1.0)
        history, change = decide_scale(history, live, scale, held, second, LIMITS)
    assert change is not None
    assert change.wanted == wanted


# -- limits for any load ----------------------------------------------------------------------------------------------


@settings(max_examples=40)
@given(need=st.floats(0.0, 45.0), count=st.integers(1, 50), by_cpu=st.booleans())
def test_steady_load_ends_in_the_count_that_it_needs(need: float, count: int, by_cpu: bool) -> None:
    model = Model(CPU if by_cpu else RPS, count=count, cores=lambda _: need * 0.7, rps=lambda _: need * 100)
    settled = model.run(700).live.wanted
    is_in_band = settled * (1 - LIMITS.spare) <= need <= settled * (1 + LIMITS.spare)
    assert settled == max(1, math.ceil(need * 0.99)) or is_in_band
    before = len(model.changes)
    assert len(model.run(1000).changes) == before


percents = st.none() | st.floats(0, 3000)
loads = st.builds(
    Load,
    replicas=st.integers(0, 30),
    cpu_total_percent=percents,
    memory_percent=st.none() | st.floats(0, 120),
    rps=st.none() | st.floats(0, 1e6),
    at_limit=st.integers(0, 30),
    concurrency=st.none() | st.floats(0, 1e4),
    held=st.integers(0, 1000),
    measured_at=st.floats(0, 5000),
    over_s=st.floats(0, 10),
    warm_up_percent=st.floats(0, 500),
)
targets = st.builds(
    Targets,
    cpu_percent=st.none() | st.integers(1, 100),
    memory_percent=st.none() | st.integers(1, 100),
    rps=st.none() | st.integers(1, 10_000),
    concurrency=st.none() | st.integers(1, 100),
)


@given(
    seen=st.lists(st.tuples(loads, st.floats(0.1, 100)), max_size=40),
    low=st.integers(0, 5),
    more=st.integers(0, 20),
    cooldown_s=st.sampled_from([0.0, 10.0, 30.0, 3600.0]),
    aims=targets,
    start=st.integers(0, 25),
)
@example(  # a count that changes while no memory is used
    seen=[
        *[(Load(replicas=0), 1.0)] * 4,
        (Load(replicas=2, memory_percent=0.03125), 1.0),
        (Load(replicas=1, memory_percent=0.0), 1.0),
    ],
    low=0,
    more=2,
    cooldown_s=0.0,
    aims=Targets(memory_percent=1),
    start=2,
)
def test_any_load_stays_in_bounds(
    seen: list[tuple[Load, float]], low: int, more: int, cooldown_s: float, aims: Targets, start: int
) -> None:
    scale = AdaptiveScale(min=low, max=max(1, low + more), cooldown_s=cooldown_s, targets=aims)
    live = ScaleRecord(wanted=scale.clamp(start) if start else 0, by="spec", reason="", at=0.0)
    now, watch, known_since = 1000.0, start_history(1000.0), 1000.0
    for load, after_s in seen:
        now += after_s
        is_known = load.replicas > 0 and not any(
            aim is not None and value is None
            for aim, value in (
                (aims.cpu_percent, load.cpu_total_percent),
                (aims.memory_percent, load.memory_percent),
                (aims.rps, load.rps),
                (aims.concurrency, load.concurrency),
            )
        )
        known_since = known_since if is_known else now
        watch, change = decide_scale(watch, live, scale, load, now, LIMITS)
        assert len(watch.peaks) <= 12
        if change is None:
            continue
        assert live.wanted > 0
        assert max(1, scale.min) <= change.wanted <= scale.max
        assert change.wanted <= 2 * live.wanted or aims.counts_requests or load.held > 0
        assert change.wanted != live.wanted
        if change.wanted < live.wanted:
            assert is_known
            assert now - known_since >= cooldown_s
        live = ScaleRecord(wanted=change.wanted, by="autoscale", reason=change.reason, at=now, memory=change.memory)
        known_since = now


# -- other influences --------------------------------------------------------------------------------------------------


def test_an_operators_count_holds_for_one_cooldown_and_none_for_ever() -> None:
    model = Model(RPS, count=5, rps=lambda _: 50.0).run(0)
    model.live = ScaleRecord(wanted=5, by="operator", reason="asked for", at=0.0)
    assert model.run(25).changes == []
    assert model.run(100).live.wanted == 1
    model.live = msgspec.structs.replace(model.live, wanted=0, by="operator", at=model.now)
    assert len(model.run(2000).changes) == 1


def test_a_new_control_process_removes_no_replicas_for_one_cooldown() -> None:
    model = Model(RPS, count=5, rps=lambda _: 50.0).run(25)
    assert model.changes == []
    assert model.run(60, restarts_at=[30.0]).changes[0][0] == 60.0


def test_without_targets_nothing_is_scaled() -> None:
    assert [has_targets(scale) for scale in (CPU, AdaptiveScale(), FixedScale(replicas=1))] == [True, False, False]
