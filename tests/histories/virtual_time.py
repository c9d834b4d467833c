"""An event loop whose time jumps to the next timer, so that an hour of waiting takes no time."""

import asyncio
from collections.abc import Callable
from typing import Any

START = 1_800_000_000.0  # Unix seconds


class VirtualLoop(asyncio.BaseEventLoop):
    """Has no sockets and no threads: what would run in a thread runs at once."""

    def __init__(self) -> None:
        super().__init__()
        self._selector = self
        self._clock_resolution = 1e-6
        self._now = 0.0

    def time(self) -> float:
        self._now += 1e-6  # a loop that waits for a deadline by polling must reach it
        return self._now

    def select(self, timeout_s: float | None) -> None:
        assert timeout_s is not None, "all tasks wait for ever"
        self._now += timeout_s

    def run_in_executor(self, executor: object, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        future = self.create_future()
        try:
            future.set_result(func(*args))
        except Exception as exc:
            future.set_exception(exc)
        return future

    def _process_events(self, events: None) -> None:
        pass

    def _write_to_self(self) -> None:
        pass


class VirtualClock:
    """The clock of a process in a `VirtualLoop`; `ahead_s`: by how much it is wrong."""

    def __init__(self, ahead_s: float = 0.0) -> None:
        self._ahead_s = ahead_s
        self._loop = asyncio.get_running_loop()

    def now(self) -> float:
        return START + self._ahead_s + self._loop.time()

    async def sleep(self, seconds_s: float) -> None:
        await asyncio.sleep(max(0.0, seconds_s))
