"""The loads of the scaling benchmark, and the app that they are sent to. Pure."""

import bisect
import itertools
import math
import random
from collections.abc import Sequence

import msgspec

from zlayer.model.deployment import AdaptiveScale, Targets

THREADS = 4  # of a replica
WORK_S = 0.4  # of a usual request, so a replica answers 10 per second
APP_START_S = 3.0
PATIENCE_S = 5.0  # a client leaves after this time


class Phase(msgspec.Struct, frozen=True):
    """A time with a constant load."""

    length_s: float
    rps: float
    work_s: float = WORK_S
    is_judged: bool = True  # whether its requests count for the share of answered ones


class Request(msgspec.Struct, frozen=True):
    """One request of an open-loop load: it is sent at its time, whatever became of the others."""

    at: float
    work_s: float
    is_judged: bool


class Load(msgspec.Struct, frozen=True, kw_only=True):
    """A service's `scale`, and the requests that it gets."""

    name: str
    scale: AdaptiveScale
    phases: tuple[Phase, ...]
    replicas: int = 1  # at the start
    together: int = 1  # requests that arrive at the same moment, as the files of a page do

    @property
    def length_s(self) -> float:
        """The length of all phases."""
        return sum(phase.length_s for phase in self.phases)

    def phases_at(self, times: Sequence[float]) -> list[Phase]:
        """Return the phase at each of these times; the last phase after the end."""
        ends = list(itertools.accumulate(phase.length_s for phase in self.phases))
        return [self.phases[min(bisect.bisect_right(ends, at), len(ends) - 1)] for at in times]

    def draw_requests(self, seed: int) -> list[Request]:
        """Return the requests of a Poisson process, in order."""
        drawn, requests, start = random.Random(seed), [], 0.0
        for phase in self.phases:
            at, end = start, start + phase.length_s
            while phase.rps > 0 and (at := at + drawn.expovariate(phase.rps / self.together)) < end:
                requests += [Request(at, phase.work_s, phase.is_judged)] * self.together
            start = end
        return requests

    def shortened(self, factor: float) -> "Load":
        """Return the load with shorter phases."""
        phases = (msgspec.structs.replace(phase, length_s=phase.length_s * factor) for phase in self.phases)
        return msgspec.structs.replace(self, phases=tuple(phases))


_BY_RATE = AdaptiveScale(min=1, max=12, targets=Targets(rps=7))
_CALM, _WAVE = Phase(90, 5), Phase(40, 50)
_DAY_STEPS = 60

WAVES = Load(
    name="waves", scale=_BY_RATE, phases=(Phase(30, 5), Phase(120, 50), _CALM, _WAVE, _CALM, _WAVE, Phase(30, 5))
)
DATABASE = Load(
    name="database",
    scale=AdaptiveScale(min=1, max=12, targets=Targets(concurrency=3)),
    phases=(Phase(60, 9, is_judged=False), Phase(180, 9, work_s=1.6), Phase(60, 9, is_judged=False)),
    replicas=2,
)
BURST = Load(
    name="burst",
    scale=AdaptiveScale(min=0, max=8, targets=Targets(rps=7), idle_s=10.0, stop_after_s=0.0),
    phases=(Phase(10, 40, is_judged=False), Phase(20, 40)),
    replicas=0,
)
DAILY = Load(
    name="daily",
    scale=_BY_RATE,
    phases=tuple(Phase(10, 27.5 - 22.5 * math.cos(2 * math.pi * step / _DAY_STEPS)) for step in range(_DAY_STEPS)),
)
