"""Clocks that are passed to code as a parameter.

`now` is steady: wall time at the clock's start plus boot time since then (clock_gettime(2), CLOCK_BOOTTIME). So a jump
of the wall clock changes no deadline and no back-off.
"""

import asyncio
import time
from collections.abc import Callable
from typing import Protocol


def round_to_second(wait_s: float, monotonic: Callable[[], float] = time.monotonic) -> float:
    """Adjust a wait so that it ends at a whole second of this machine.

    Periodic tasks then wake up together, and an idle machine sleeps in between, as with the kernel's round_jiffies().
    The result differs by up to half a second. Waits below one second are not changed.
    """
    if wait_s < 1.0:
        return wait_s
    now = monotonic()
    return round(now + wait_s) - now


class Clock(Protocol):
    """The interface of a clock. Code that does I/O gets a Clock; pure functions get `now` as a number."""

    def now(self) -> float:
        """Return steady Unix seconds."""

    async def sleep(self, seconds_s: float) -> None:
        """Wait for that many seconds. Can be cancelled."""


class SteadyClock:
    """The real clock of a process."""

    def __init__(
        self,
        wall: Callable[[], float] = time.time,
        boot: Callable[[], float] = lambda: time.clock_gettime(time.CLOCK_BOOTTIME),
    ) -> None:
        self._wall = wall
        self._boot = boot
        self._offset_s = wall() - boot()

    def now(self) -> float:
        return self._boot() + self._offset_s

    def wall_jump_s(self) -> float:
        """Return how far the wall clock has moved from the steady clock since the start, in seconds."""
        return self._wall() - self.now()

    async def sleep(self, seconds_s: float) -> None:
        await asyncio.sleep(max(0.0, seconds_s))


def wall_step_s(clock: Clock) -> float:
    """Return what to add to the clock's time to get the wall clock's, for times that people read. It is 0 until the
    wall clock is set, and in whole seconds."""
    return float(round(clock.wall_jump_s())) if isinstance(clock, SteadyClock) else 0.0


class WallClock:
    """The wall clock with its jumps, for certificates: clients check them by wall time.

    Because the clock may have been wrong, stored times are limited: none counts as further in the future than its
    purpose allows.
    """

    def now(self) -> float:
        return time.time()

    async def sleep(self, seconds_s: float) -> None:
        await asyncio.sleep(max(0.0, seconds_s))


class ManualClock:
    """A clock for tests and simulations. Time passes only by `advance`."""

    def __init__(self, start: float = 1_700_000_000.0) -> None:
        self._now = start
        self._sleepers: list[tuple[float, asyncio.Future[None]]] = []

    def now(self) -> float:
        return self._now

    def advance(self, seconds_s: float) -> None:
        """Advance the time, and wake all tasks whose sleep has ended."""
        self._now += seconds_s
        due = [entry for entry in self._sleepers if entry[0] <= self._now]
        self._sleepers = [entry for entry in self._sleepers if entry[0] > self._now]
        for _, future in due:
            if not future.done():
                future.set_result(None)

    async def sleep(self, seconds_s: float) -> None:
        if seconds_s <= 0:
            await asyncio.sleep(0)
            return
        future: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        self._sleepers.append((self._now + seconds_s, future))
        await future
