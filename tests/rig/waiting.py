"""Waiting for a condition. The deadline only ends a test that hangs; it is no limit on the product's speed."""

import asyncio
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

# Below pytest's `timeout` in pyproject.toml, so that the wait fails first and reports its condition.
DEADLINE_S = 90.0
# For tests of the data plane alone. It closes idle connections after 60 s, which would hide one that has leaked.
PROXY_DEADLINE_S = DEADLINE_S / 2
POLL_S = 0.005
PAUSE_SHARE = 0.03  # of the time that a wait has taken so far
LONGEST_PAUSE_S = 0.5

Value = TypeVar("Value")


def choose_pause_s(begun: float, shortest_s: float = POLL_S) -> float:
    """Return the pause before the next poll. It grows, because a long wait would take the CPU from other tests."""
    return min(max(shortest_s, PAUSE_SHARE * (time.monotonic() - begun)), LONGEST_PAUSE_S)


def wait_until(
    condition: Callable[[], Value], what: str = "a condition", *, within_s: float = 0.0, deadline_s: float = DEADLINE_S
) -> Value:
    """Poll until the condition is true; return its value. `within_s` can extend the deadline, but not shorten it."""
    begun, limit_s = time.monotonic(), max(deadline_s, within_s)
    while not (value := condition()):
        assert time.monotonic() < begun + limit_s, f"waited {limit_s:g} s for {what}"
        time.sleep(choose_pause_s(begun))
    return value


async def until(
    condition: Callable[[], Value], what: str = "a condition", *, within_s: float = 0.0, deadline_s: float = DEADLINE_S
) -> Value:
    """Like `wait_until`, but the event loop runs meanwhile."""
    begun, limit_s = time.monotonic(), max(deadline_s, within_s)
    while not (value := condition()):
        assert time.monotonic() < begun + limit_s, f"waited {limit_s:g} s for {what}"
        await asyncio.sleep(choose_pause_s(begun))
    return value


async def until_awaited(condition: Callable[[], Awaitable[Value]], what: str) -> Value:
    """Like `until`, for a condition that is a coroutine function."""
    begun = time.monotonic()
    while not (value := await condition()):
        assert time.monotonic() < begun + DEADLINE_S, f"waited {DEADLINE_S:g} s for {what}"
        await asyncio.sleep(choose_pause_s(begun))
    return value
