"""Events: what zlayer decided, and why.

Separate from the other records, because importing those takes time, and the command line needs only this one at each
start.
"""

from typing import Literal

import msgspec

Level = Literal["info", "warning", "error"]


class StepTime(msgspec.Struct, frozen=True):
    """Duration of one step in starting a container."""

    name: str  # pull, prepare, init, create, attach, start
    at: float  # Unix seconds at its start
    took_s: float


class Decision(msgspec.Struct, frozen=True, kw_only=True):
    """`decisions/OBJECT/…`: one event with its reason, as shown by `zlayer events` and `why`."""

    at: float  # Unix seconds
    kind: str  # placed, started, restarted, healthy, unhealthy, draining, stopped, scaled, rolled-out, rolled-back …
    deployment: str
    service: str = ""
    replica: int = 0
    allocation: str = ""
    revision: int = 0
    message: str = ""
    level: Level = "info"
    took_s: float = 0.0  # duration of the action that ended at `at`; 0: the event has no duration
    steps: tuple[StepTime, ...] = ()  # steps of an attempt that started or failed
    count: int = 1  # more than 1: the record stands for that many equal events, of which it shows the newest
    first_at: float | None = None  # time of the oldest of those events
    clock_step_s: float = 0.0  # how far the wall clock was set since zlayer started; `at` includes it

    @property
    def steady_at(self) -> float:
        """The time by the steady clock, which the times of all other records use."""
        return self.at - self.clock_step_s

    def on_wall_clock(self, step_s: float) -> "Decision":
        """Return this event of the steady clock with the time of a wall clock that was set by `step_s`."""
        return msgspec.structs.replace(self, at=self.steady_at + step_s, clock_step_s=step_s) if step_s else self
