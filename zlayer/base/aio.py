"""Supervised asyncio tasks: loops that survive a failed iteration, coalesced wake-ups, and safe cancellation."""

import asyncio
import logging
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import Executor
from typing import Any, NamedTuple, TypeVar

from zlayer.base.clock import Clock
from zlayer.config import LoopLimits
from zlayer.errors import ZlayerError

T = TypeVar("T")

log = logging.getLogger(__name__)

SERIES_GAP_S = 120.0  # failures of a loop that are further apart are no series
RECOVERED_S = 30.0  # a turn that has run for this long, and for twice as long as the one before, works


async def in_thread(function: Callable[..., T], *arguments: object, executor: Executor | None = None) -> T:
    """Run a blocking function in a thread. When cancelled, wait for the thread first: it still uses its arguments."""
    task = asyncio.get_running_loop().run_in_executor(executor, function, *arguments)
    try:
        return await asyncio.shield(task)
    finally:
        await ended(task)


async def read_pipe(descriptor: int, max_bytes: int) -> bytes:
    """Return the next bytes of a non-blocking pipe; nothing at its end.

    Not `connect_read_pipe`: uvloop closes the descriptor twice, and another thread may have opened a file in between.
    """
    loop = asyncio.get_running_loop()
    while True:
        try:
            return os.read(descriptor, max_bytes)
        except BlockingIOError:
            is_ready = asyncio.Event()
            loop.add_reader(descriptor, is_ready.set)
            try:
                await is_ready.wait()
            finally:
                loop.remove_reader(descriptor)


async def write_pipe(descriptor: int, data: bytes) -> None:
    """Write all of `data` to a non-blocking pipe. Raises BrokenPipeError."""
    loop, rest = asyncio.get_running_loop(), memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            is_ready = asyncio.Event()
            loop.add_writer(descriptor, is_ready.set)
            try:
                await is_ready.wait()
            finally:
                loop.remove_writer(descriptor)


async def ended(task: "asyncio.Future[Any]") -> None:
    """Wait until the task is done, even when the caller is cancelled meanwhile; then raise the cancellation."""
    cancelled = False
    while not task.done():
        try:
            await asyncio.wait([task])
        except asyncio.CancelledError:
            cancelled = True
    if not task.cancelled():
        task.exception()  # marks the exception as retrieved, otherwise asyncio logs a warning
    if cancelled:
        raise asyncio.CancelledError


async def cancel_and_wait(*tasks: "asyncio.Future[Any]") -> None:
    """Cancel the tasks, and wait until all of them are done. Their exceptions are ignored."""
    for task in tasks:
        task.cancel()
    await asyncio.gather(*tasks, return_exceptions=True)


class Wakeup:
    """A coalescing wake-up: any number of `notify` calls before a `wait` wake it once. For one waiting task."""

    def __init__(self) -> None:
        self._is_notified = False
        self._waiters: list[asyncio.Future[bool]] = []

    def notify(self) -> None:
        self._is_notified = True
        for waiter in self._waiters:
            _resolve(waiter, is_notified=True)

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Wait for `notify`, and clear it. Return False when `timeout_s` expired first."""
        if not self._is_notified:
            # Not `asyncio.timeout`: on an idle node nearly every wait expires, and that raises two exceptions
            loop = asyncio.get_running_loop()
            waiter: asyncio.Future[bool] = loop.create_future()
            timer = None if timeout_s is None else loop.call_later(timeout_s, _resolve, waiter)
            self._waiters.append(waiter)
            try:
                if not await waiter:
                    return False
            finally:
                self._waiters.remove(waiter)
                if timer is not None:
                    timer.cancel()
        self._is_notified = False
        return True


def _resolve(waiter: "asyncio.Future[bool]", *, is_notified: bool = False) -> None:
    if not waiter.done():
        waiter.set_result(is_notified)


class _Series(NamedTuple):
    """Consecutive failures of a supervised loop."""

    name: str
    clock: Clock
    first_at: float
    last_at: float
    ends_at: float  # a turn that waits for events may never return, so the series ends if no failure follows
    why: str


_failing: dict[object, _Series] = {}  # by call of `supervise`


def failing_loops(for_s: float) -> dict[str, str]:
    """Return the supervised loops of this process whose turns have failed for this long, with the last error."""
    lasting = (series for series in _failing.values() if series.last_at - series.first_at >= for_s)
    return {series.name: series.why for series in lasting if series.clock.now() < series.ends_at}


def _note_failure(key: object, name: str, clock: Clock, took_s: float, pause_s: float, exc: BaseException) -> None:
    now, before = clock.now(), _failing.get(key)
    first_at = before.first_at if before is not None and now - before.last_at <= SERIES_GAP_S else now
    while isinstance(exc, BaseExceptionGroup):
        exc = exc.exceptions[0]
    why = exc.summary if isinstance(exc, ZlayerError) else f"{type(exc).__name__}: {exc}"
    ends_at = now + pause_s + min(max(RECOVERED_S, 2 * took_s), SERIES_GAP_S)
    _failing[key] = _Series(name, clock, first_at, now, ends_at, why)


async def supervise(name: str, turn: Callable[[], Awaitable[None]], clock: Clock, limits: LoopLimits) -> None:
    """Call `turn` repeatedly until cancelled.

    A turn that fails or exceeds `limits.turn_s` is logged and repeated after a pause, which doubles with each failure.
    `turn` itself waits for its next event. `failing_loops` reports a loop that keeps failing.
    """
    key = object()
    try:
        await _repeat(key, name, turn, clock, limits)
    finally:
        _failing.pop(key, None)


async def _repeat(
    key: object, name: str, turn: Callable[[], Awaitable[None]], clock: Clock, limits: LoopLimits
) -> None:
    failures = 0
    while True:
        begun_at = clock.now()
        try:
            await _run_turn(name, turn, limits.turn_s)
            failures = 0
            _failing.pop(key, None)
            continue
        except Exception as exc:  # a failed turn must not end the loop; CancelledError is no Exception, so it passes
            if clock.now() - begun_at > limits.pause_cap_s:
                failures = 0  # it ran for long before it failed: a turn that follows a stream never returns
            failures += 1
            pause_s = min(limits.pause_s * 2 ** min(failures - 1, 6), limits.pause_cap_s)
            _note_failure(key, name, clock, clock.now() - begun_at, pause_s, exc)
            if isinstance(exc, ZlayerError):  # its message is complete without a traceback
                log.warning("turn failed", extra={"loop": name, "next_s": pause_s, "why": str(exc)})
            else:
                log.exception("turn failed", extra={"loop": name, "next_s": pause_s})
        await clock.sleep(pause_s)


async def _run_turn(name: str, turn: Callable[[], Awaitable[None]], within_s: float | None) -> None:
    """Run one turn. Raise its exception, or TimeoutError.

    The turn needs its own task. If it ran in the caller's task and was cancelled while a task of its TaskGroup failed,
    the group would raise only the failure: the cancellation would be lost, and the caller would never end (CPython 3.11
    and 3.12).
    """

    async def run() -> None:
        await turn()

    task, is_done = asyncio.create_task(run(), name=name), Wakeup()
    task.add_done_callback(lambda _: is_done.notify())
    try:
        await is_done.wait(within_s)
        if not task.done():
            raise TimeoutError(f"a turn took longer than {within_s:g} s")
    finally:
        task.cancel()
        await ended(task)
    task.result()
