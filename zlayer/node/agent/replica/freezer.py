"""Pauses a running container and resumes it. There are three reasons:

- frozen: an operator asked for it. The replica has left the routing first.
- asleep: no requests arrive. The replica stays in the routing; when the data plane has a request for it, the
  container resumes at once. Until the servers' orders follow, they still say "asleep" and are ignored.
- held: its data is copied. The replica stays in the routing, and requests wait.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable

from zlayer.base.aio import Wakeup, cancel_and_wait
from zlayer.errors import RuntimeFailedError, TimedOutError
from zlayer.node.agent.replica.replica_record import PauseReason, ReplicaRecord
from zlayer.node.agent.replica.tasks import wait_for_wake_or_task
from zlayer.node.agent.services import NodeServices

AWAKE_WITHIN_S = 10.0
COPIED_WITHIN_S = 60.0  # how long a command waits while the replica's data is copied
HELD_WITHIN_S = 30.0  # time limit for pausing a container: a health check that is running finishes first


class Freezer:
    """Pauses and resumes the container of one allocation. `changed` is notified whenever the desired state may have
    changed."""

    def __init__(
        self,
        record: ReplicaRecord,
        services: NodeServices,
        changed: Wakeup,
        before_sleep: Callable[[], Awaitable[None]],
    ) -> None:
        self._before_sleep = before_sleep
        self._record = record
        self._services = services
        self._changed = changed
        self._is_awake = asyncio.Event()
        self._holders = 0
        self._is_held = asyncio.Event()

    @contextlib.asynccontextmanager
    async def held(self) -> AsyncIterator[None]:
        """Pause the container inside the `async with`, even while requests are open. A container that starts meanwhile
        is paused at once, too.

        Raises TimedOutError.
        """
        self._holders += 1
        self._changed.notify()
        try:
            if self._record.state.phase == "running" and self._record.pause_reason != "frozen":
                await self._wait_until_held()
            yield
        finally:
            self._holders -= 1
            self._changed.notify()

    async def _wait_until_held(self) -> None:
        try:
            async with asyncio.timeout(HELD_WITHIN_S):
                await self._is_held.wait()
        except TimeoutError as exc:
            raise TimedOutError(f"{self._record.state.assignment.allocation.name} cannot be paused") from exc

    def wake(self) -> None:
        """Wake the container, because a request was sent to it. Does nothing when it is awake."""
        asleep_since = self._record.state.assignment.allocation.asleep_since
        if asleep_since is not None and asleep_since != self._record.roused_from:
            self._record.roused_from = asleep_since
            self._changed.notify()
            # Resumes at once; `settle` then confirms it and records the event
            if self._record.pause_reason == "asleep":
                with contextlib.suppress(RuntimeFailedError):
                    self._services.runtime.thaw(self._record.container_id)
            else:
                self._record.report()

    async def wake_and_wait(self) -> None:
        """Return when the container is awake, for a caller that works inside it. Raises TimeoutError."""
        self.wake()
        if (reason := self._record.pause_reason) in ("asleep", "held"):
            async with asyncio.timeout(AWAKE_WITHIN_S if reason == "asleep" else COPIED_WITHIN_S):
                await self._is_awake.wait()

    async def settle(self) -> None:
        """Pause or resume the container as desired; return when it runs and should run."""
        record = self._record
        if not record.pause_reason:  # a new attempt, whose container was never paused
            self._is_held.clear()
        while (reason := self._desired_reason()) or record.pause_reason:
            if reason == record.pause_reason:
                await self._changed.wait()
            elif record.pause_reason:
                # Also when it changes from asleep to frozen: requests may be on their way to the container
                self._is_held.clear()
                await self._services.runtime.resume(record.container_id)
                self._is_awake.set()
                await record.note_pause("")
            else:
                await self._pause_when_idle(reason)

    def _desired_reason(self) -> PauseReason:
        if self._holders:
            # A frozen container stays frozen while it is held
            return "frozen" if self._record.pause_reason == "frozen" else "held"
        state = self._record.state
        allocation = state.assignment.allocation
        if allocation.desired == "frozen":
            return "frozen"
        is_to_sleep = allocation.asleep_since is not None and allocation.asleep_since != self._record.roused_from
        return "asleep" if is_to_sleep and state.health == "healthy" else ""

    async def _pause_when_idle(self, reason: PauseReason) -> None:
        """Pause the container once no request is open there. To freeze, wait at most `stop.drain`; to hold, do not
        wait."""
        record, services = self._record, self._services
        if reason == "asleep":
            await self._before_sleep()
        idle = asyncio.create_task(services.routing.wait_until_idle(record.id), name=f"idle {record.container_id}")
        deadline = services.clock.now() + record.state.assignment.service.stop.drain_s
        try:
            while reason != "held" and not idle.done() and self._desired_reason() == reason:
                left_s = deadline - services.clock.now() if reason == "frozen" else None
                if left_s is not None and left_s <= 0:
                    break
                await wait_for_wake_or_task(self._changed, idle, timeout_s=left_s)
        finally:
            await cancel_and_wait(idle)
        if self._desired_reason() == reason:
            self._is_awake.clear()
            await services.runtime.pause(record.container_id)
            await record.note_pause(reason)
            if reason == "held":
                self._is_held.set()
