"""The real decisions of nodes and autoscaler in virtual time, on seeded loads, start times and numbers of nodes."""

import math
import random
from collections.abc import Iterator

import pytest
from rig.seeds import choose_seed

from benchmarks.scaling.decisions import Zlayer
from benchmarks.scaling.loads import BURST, DATABASE, WAVES, Load, Phase
from benchmarks.scaling.outcome import Outcome
from benchmarks.scaling.peers import Hpa, Knative
from benchmarks.scaling.simulation import simulate
from zlayer.model.deployment import AdaptiveScale, Targets

BY_RATE = AdaptiveScale(min=1, max=40, targets=Targets(rps=7))
BY_OPEN = AdaptiveScale(min=1, max=40, targets=Targets(concurrency=3))
MANY = pytest.param(100, marks=[pytest.mark.long, pytest.mark.timeout(900)])
ROUNDS = pytest.mark.parametrize("rounds", [2, MANY])
FEWER_ROUNDS = pytest.mark.parametrize("rounds", [1, MANY])  # for long loads


class Trial:
    """A random cluster and start time."""

    def __init__(self, drawn: random.Random) -> None:
        self.drawn = drawn
        self.seed, self.nodes = drawn.randrange(2**32), drawn.choice((1, 1, 2, 3, 5, 10))
        self.start_s = drawn.choice((0.5, 3.7, 10.0, 20.0))

    def run(self, load: Load, *, is_slow: bool = False) -> Outcome:
        scaler = Zlayer(load, self.seed, self.nodes, is_slow=is_slow)
        outcome = simulate(load, scaler, seed=self.seed, start_s=self.start_s, nodes=self.nodes)
        self.events = scaler.events
        return outcome

    def __repr__(self) -> str:
        return f"{self.nodes} nodes, starts of {self.start_s} s: {[(round(at), n) for at, n, _ in self.events]}"


def trials(rounds: int) -> Iterator[Trial]:
    drawn = random.Random(choose_seed())
    return (Trial(drawn) for _ in range(rounds))


@ROUNDS
def test_a_surge_gets_its_replicas_within_seconds_and_few_changes(rounds: int) -> None:
    for trial in trials(rounds):
        calm = trial.drawn.uniform(2, 15)
        wave = calm * trial.drawn.uniform(7, 12) + 20
        phases = (Phase(trial.drawn.uniform(40, 43), calm), Phase(60, wave))
        outcome = trial.run(Load(name="surge", scale=BY_RATE, phases=phases, replicas=math.ceil(calm / 7)))
        assert outcome.short_s <= trial.start_s + (4.5 if trial.nodes == 1 else 7.5), (calm, wave, trial)
        assert outcome.most_replicas <= 1.5 * wave / 7 + 1, (calm, wave, trial)
        assert sum(at >= phases[0].length_s for at, _, _ in trial.events) <= 4, (calm, wave, trial)


@ROUNDS
def test_waves_lose_fewer_requests_than_with_knative_and_cost_less_than_with_hpa(rounds: int) -> None:
    above, knative_above, replica_s, hpa_replica_s = 0.0, 0.0, 0.0, 0.0
    for trial in trials(rounds):
        own = trial.run(WAVES)
        knative, hpa = (
            simulate(WAVES, peer(WAVES, trial.seed), seed=trial.seed, start_s=trial.start_s) for peer in (Knative, Hpa)
        )
        above, knative_above = above + own.above_capacity, knative_above + knative.above_capacity
        replica_s, hpa_replica_s = replica_s + own.replica_s, hpa_replica_s + hpa.replica_s
    print(f"above capacity: {above / knative_above:.2f} of Knative's; cost: {replica_s / hpa_replica_s:.2f} of HPA's")
    assert above < knative_above
    assert replica_s <= hpa_replica_s


@pytest.mark.parametrize("seed", [3, 16, 36, 90])
def test_chance_in_one_measurement_does_not_make_a_wave_count_as_a_spike(seed: int) -> None:
    assert simulate(WAVES, Zlayer(WAVES, seed), seed=seed, start_s=3.7).short_s <= 10


@FEWER_ROUNDS
@pytest.mark.parametrize("together", [1, 5, 20], ids=["single", "small pages", "large pages"])
def test_steady_random_load_causes_no_more_changes_than_the_average_alone(rounds: int, together: int) -> None:
    changes = changes_of_average = 0
    for trial in trials(rounds):
        rps = trial.drawn.uniform(3, 50)
        load = Load(
            name="steady", scale=BY_RATE, phases=(Phase(900, rps),), replicas=math.ceil(rps / 7), together=together
        )
        changes += trial.run(load).changes
        changes_of_average += trial.run(load, is_slow=True).changes
    print(f"{changes} changes; by the average alone: {changes_of_average}")
    assert changes <= changes_of_average


@FEWER_ROUNDS
def test_steady_random_load_settles_by_concurrency(rounds: int) -> None:
    for trial in trials(rounds):
        rps = trial.drawn.uniform(3, 50)
        need = math.ceil(rps * 0.4 / 3)
        outcome = trial.run(Load(name="steady", scale=BY_OPEN, phases=(Phase(900, rps),), replicas=need))
        assert outcome.changes <= 10, (rps, trial)
        assert outcome.replica_s <= 900 * (1.5 * need + 1), (rps, trial)


@ROUNDS
def test_a_slower_database_fails_few_requests_with_concurrency(rounds: int) -> None:
    for trial in trials(rounds):
        trial.start_s = min(trial.start_s, 5.0)
        assert trial.run(DATABASE).answered_share >= 0.9, trial


@ROUNDS
def test_a_burst_at_a_stopped_service_is_answered_from_the_tenth_second_on(rounds: int) -> None:
    for trial in trials(rounds):
        trial.start_s = min(trial.start_s, 5.0)
        assert trial.run(BURST).answered_share >= 0.9, trial
