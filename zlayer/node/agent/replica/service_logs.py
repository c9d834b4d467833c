"""Applies the disk budget to the logs of this node's services, and reads them by time range."""

import asyncio
import time
from collections.abc import Callable, Collection, Iterable

from zlayer.base.aio import in_thread
from zlayer.base.clock import Clock, round_to_second
from zlayer.model.past_logs import LogRange, PastLine
from zlayer.node.agent.replica.state import ReplicaState, StateFolder
from zlayer.node.runtime import AttemptLog

SEARCH_S = 10.0
TRIM_EVERY_S = 300.0
TRIM_PAUSE_S = 5.0  # a rollout or a crash loop ends many attempts


class ServiceLogs:
    """The logs of all replicas and runs of this node, present and past."""

    def __init__(self, states: StateFolder, replicas: Callable[[], Iterable[ReplicaState]], clock: Clock) -> None:
        self._states = states
        self._replicas = replicas
        self._clock = clock
        self._deployments: frozenset[str] | None = None  # None until the first orders
        self._searching = asyncio.Lock()  # many searches at once would take the threads that deploys need

    def set_deployments(self, deployments: Collection[str]) -> None:
        """Set the keys of the cluster's deployments: the logs of all others are removed."""
        if deployments != self._deployments:
            self._deployments = frozenset(deployments)
            self._states.logs_changed.notify()

    async def read(self, wanted: LogRange) -> list[PastLine]:
        """Return the lines of a time range, the oldest first. Raises OSError."""
        if wanted.contains:
            deadline = time.monotonic() + SEARCH_S
            async with self._searching:
                return await in_thread(self._states.past_logs.read, wanted, self._attempts(), deadline)
        return await asyncio.to_thread(self._states.past_logs.read, wanted, self._attempts())

    async def turn(self) -> None:
        """Wait until an attempt has ended or some time has passed, and trim the logs. Raises OSError."""
        await self._states.logs_changed.wait(round_to_second(TRIM_EVERY_S))
        await self._clock.sleep(TRIM_PAUSE_S)
        if self._deployments is not None:
            # Wall time, like the times of files
            await in_thread(self._states.past_logs.trim, self._attempts(), self._deployments, time.time())

    def _attempts(self) -> list[AttemptLog]:
        return [attempt for state in self._replicas() for attempt in self._states.attempt_logs(state)]
