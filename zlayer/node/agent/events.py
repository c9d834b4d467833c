"""Records what happens on this node (started, exited, healthy, repaired) as decision records, for `zlayer events`."""

import logging
from collections import deque
from collections.abc import Sequence
from typing import Protocol

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock, wall_step_s
from zlayer.model.records import Decision, Level

log = logging.getLogger(__name__)

MAX_QUEUED = 1000  # queued events while the store cannot be written; beyond it, the oldest are dropped
BATCH = 100
TEXT_CAP = 2000  # characters of a message


class Recorder(Protocol):
    """Writes events to the store; `dispatch.Upstream` implements it."""

    async def record(self, decisions: Sequence[Decision]) -> None:
        """Append the records. Idempotent: a record that is written twice appears once."""


class NodeEvents:
    """A bounded queue of events in front of the store. `note` never blocks or fails. `node` is the node's display
    name."""

    def __init__(self, node: str, recorder: Recorder, clock: Clock) -> None:
        self._node = node
        self._recorder = recorder
        self._clock = clock
        self._queue: deque[Decision] = deque()
        self._wake = Wakeup()
        self.dropped = 0

    def note(self, decision: Decision) -> None:
        """Queue an event. A message longer than `TEXT_CAP` is cut."""
        if len(decision.message) > TEXT_CAP:
            decision = msgspec.structs.replace(decision, message=decision.message[:TEXT_CAP] + "…")
        if len(self._queue) == MAX_QUEUED:
            self._queue.popleft()
            self.dropped += 1
        self._queue.append(decision.on_wall_clock(wall_step_s(self._clock)))
        self._wake.notify()

    def note_node(self, kind: str, message: str, level: Level = "info") -> None:
        """Queue an event that concerns the whole node."""
        text = f"{self._node}: {message}"
        self.note(Decision(at=self._clock.now(), kind=kind, deployment="", message=text, level=level))

    async def turn(self) -> None:
        """Write the queued events, then wait for more. Events that could not be written stay queued."""
        while self._queue:
            batch = [self._queue[index] for index in range(min(BATCH, len(self._queue)))]
            await self._recorder.record(batch)
            written = set(map(id, batch))
            # Events may have been dropped while the write was in progress
            while self._queue and id(self._queue[0]) in written:
                self._queue.popleft()
        await self._wake.wait()
