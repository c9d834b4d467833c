"""The scaling benchmark: zlayer with real containers, beside models of Knative and Kubernetes' HPA, and the floor.

A load mostly waits, so the loads of a round run side by side, each on its own node. Several cases show different
figures of one load.
"""

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor

from benchmarks.plan import Contestant, MeasureError, Notes, Plan, Sample
from benchmarks.scaling.decisions import Zlayer
from benchmarks.scaling.loads import BURST, DAILY, DATABASE, WAVES, Load
from benchmarks.scaling.outcome import Outcome
from benchmarks.scaling.peers import Floor, Hpa, Knative
from benchmarks.scaling.simulation import Scaler, simulate

ROUNDS = 3
NODES = 4  # at the same time; with fewer loads, the rounds of one load run side by side, too
STAGGER_S = 7.0  # between the starts of two runs, so that their containers do not start at the same time
QUICK_FACTOR = 0.2

_Round = Mapping[str, Outcome]  # by contestant


def _make_models(load: Load, seed: int) -> Mapping[str, Scaler]:
    models: dict[str, Scaler] = {"knative-model": Knative(load, seed), "knative-100-model": Knative(load, seed, 1.0)}
    if load.scale.min > 0:
        models["hpa-model"] = Hpa(load, seed)
    return models | {"floor": Floor(load), "zlayer-model": Zlayer(load, seed)}


def _run_round(load: Load, seed: int, delay_s: float, plan: Plan) -> _Round:
    """Run the load on a new node, and then in the models, whose replicas start as fast as the real ones did."""
    # Imported here: the simulation is also used where no node can run
    from rig.instance import Instance

    from benchmarks.scaling.real import run_load

    time.sleep(delay_s)
    try:
        with Instance() as node:
            node.start(warm=False)
            run = run_load(node, load, seed)
    except AssertionError as exc:  # the rig's deadlines
        raise MeasureError(f"{load.name}: {exc}") from exc
    times = f"replicas start in {run.start_s:.1f} s, requests were sent up to {run.latest_s:.2f} s late"
    plan.say("\n  ".join((f"{load.name}, seed {seed}: {times}", *run.events)))
    models = _make_models(load, seed).items()
    return {"zlayer": run.outcome} | {name: simulate(load, one, seed=seed, start_s=run.start_s) for name, one in models}


class _Replay:
    """One contestant's outcomes, one for each round."""

    def __init__(self, name: str, rounds: Sequence[_Round], figure: Callable[[Outcome], float]) -> None:
        self.name = name
        self._outcomes = iter([outcomes[name] for outcomes in rounds])
        self._figure = figure

    def measure(self) -> Sample:
        outcome = next(self._outcomes)
        beside = {
            "seconds until enough replicas serve": outcome.short_s,
            "requests above capacity": outcome.above_capacity,
            "failed requests": outcome.failed,
            "changes": outcome.changes,
            "replica-seconds": outcome.replica_s,
        }
        return Sample(self._figure(outcome), beside)


class _Case:
    """One figure of one load."""

    limit_s = 3600.0
    most_rounds = ROUNDS
    is_together = False

    def __init__(self, load: Load, name: str, unit: str, figure: Callable[[Outcome], float]) -> None:
        self.load = load
        self.name = f"{load.name}-{name}"
        self.unit = unit
        self.rounds: Sequence[Future[_Round]] = ()
        self._figure = figure

    @contextlib.contextmanager
    def contestants(self, plan: Plan) -> Iterator[Sequence[Contestant]]:
        rounds = [future.result() for future in self.rounds]
        yield [_Replay(name, rounds, self._figure) for name in rounds[0]]


def _sent_per_answered(outcome: Outcome) -> float:
    return 1 / max(outcome.answered_share, 0.001)


class _Bench:
    cases = (
        _Case(WAVES, "seconds", "s", lambda outcome: outcome.short_s),
        _Case(WAVES, "above-capacity", "requests", lambda outcome: outcome.above_capacity),
        _Case(WAVES, "replica-seconds", "replica_s", lambda outcome: outcome.replica_s),
        _Case(DATABASE, "answered", "sent_per_answered", _sent_per_answered),
        _Case(BURST, "answered", "sent_per_answered", _sent_per_answered),
        _Case(DAILY, "replica-seconds", "replica_s", lambda outcome: outcome.replica_s),
    )

    @contextlib.contextmanager
    def opened(self, plan: Plan, notes: Notes) -> Iterator[None]:
        """Start the runs of all selected cases, the longest first."""
        cases = [case for case in self.cases if case.name in plan.cases]
        loads = sorted({case.load for case in cases}, key=lambda load: -load.length_s)
        seeds = range(1, min(ROUNDS, plan.rounds) + 1)
        with contextlib.ExitStack() as stack:
            for place, load in enumerate(loads):
                thread = stack.enter_context(ThreadPoolExecutor(max(1, NODES // len(loads))))
                run = load.shortened(QUICK_FACTOR) if plan.is_quick and load is not BURST else load
                rounds = [thread.submit(_run_round, run, seed, (place + seed - 1) * STAGGER_S, plan) for seed in seeds]
                for case in (case for case in cases if case.load is load):
                    case.rounds = rounds
            yield


BENCH = _Bench()
