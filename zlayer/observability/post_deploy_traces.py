"""Sends traces of what happens after a deploy: finished runs of jobs, and replicas that recovered.

The store remembers how far traces were sent. A new process checks the last minute again and creates the same traces
with the same ids. So a kill loses nothing, at the price of duplicates.
"""

from collections.abc import Iterator
from typing import TypeAlias

import msgspec

from zlayer.base.clock import Clock
from zlayer.control import Decisions
from zlayer.model.allocation import Allocation
from zlayer.model.jobs import RunRecord
from zlayer.model.trace import TraceContext, TraceCursor, span_id_of
from zlayer.observability.post_deploy_trace_core import restart_trace, run_trace
from zlayer.observability.sender import TraceSender
from zlayer.observability.trace_core import Trace
from zlayer.store import TRACE_CURSOR, Tables, WatchCache, revision_key, views_of

SETTLE_S = 0.5  # pause before a trace is built, for late reports of the nodes
OVERLAP_S = 60.0  # events this much older are read again, because clocks differ and reports may be late
RETRY_S = 30.0  # pause before the next try after the receiver failed
DECISIONS = 10_000  # maximum number of decisions that are read for one service

Subject: TypeAlias = RunRecord | Allocation


class _Occurrence(msgspec.Struct, frozen=True):
    """A run that finished at `at`, or a replica that became ready then."""

    subject: Subject
    at: float

    @property
    def key(self) -> tuple[str, float]:
        """Identifies this event among those of the same run or replica."""
        return (self.subject.name if isinstance(self.subject, RunRecord) else self.subject.id), self.at


class PostDeployTraces:
    """Sends traces of finished runs and recovered replicas, in a loop on the leader."""

    def __init__(
        self, tables: Tables, cache: WatchCache, decisions: Decisions, sender: TraceSender, clock: Clock
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._decisions = decisions
        self._sender = sender
        self._clock = clock
        self._changed = cache.changed(tables.runs, tables.status)
        self._handled: dict[tuple[str, float], float] = {}  # events that were handled, with their times
        self._sent_until: float | None = None

    async def turn(self) -> None:
        """Send the traces that are due, then wait for a change."""
        if self._sent_until is None:
            cursor = await self._tables.traces.get(TRACE_CURSOR)
            if cursor.value is None:  # the first start with traces: skip earlier events
                await self._save_progress(self._clock.now())
            else:
                self._sent_until = cursor.value.at
        if not self._cache.is_stale and self._due():
            await self._clock.sleep(SETTLE_S)
            await self._send(self._due())
        await self._changed.wait()

    async def _save_progress(self, at: float) -> None:
        await self._tables.traces.put(TRACE_CURSOR, TraceCursor(at=at))
        self._sent_until = at

    def _due(self) -> list[_Occurrence]:
        since = (self._sent_until or 0.0) - OVERLAP_S
        self._handled = {key: at for key, at in self._handled.items() if at > since}
        return [event for event in self._occurrences() if event.at > since and event.key not in self._handled]

    def _occurrences(self) -> Iterator[_Occurrence]:
        for record in self._cache.snapshot(self._tables.runs).values():
            if record.value.is_over and record.value.ended_at is not None:
                yield _Occurrence(record.value, record.value.ended_at)
        for view in views_of(self._cache, self._tables).values():
            status = view.status
            if status is not None and status.is_ready and status.healthy_since is not None and not view.allocation.run:
                yield _Occurrence(view.allocation, status.healthy_since)

    async def _send(self, due: list[_Occurrence]) -> None:
        """Send the traces of these events. Raises StoreError; the next turn tries again."""
        checked_at, has_sent = self._clock.now(), False
        for event in due:
            trace = await self._trace(event.subject)
            if trace is not None and not await self._sender.send(trace):
                await self._clock.sleep(RETRY_S)
                self._changed.notify()
                return
            self._handled[event.key] = event.at
            has_sent = has_sent or trace is not None
        if has_sent:
            await self._save_progress(checked_at)

    async def _trace(self, subject: Subject) -> Trace | None:
        decisions = await self._decisions.list_steady(subject.deployment, subject.service, limit=DECISIONS)
        cause = self._deploy_context(subject)
        if isinstance(subject, Allocation):
            return restart_trace([decision for decision in decisions if decision.allocation == subject.id], cause)
        run = subject.deployment, subject.service, str(subject.run)
        allocations = {
            record.value.id
            for record in self._cache.snapshot(self._tables.allocations).values()
            if (record.value.deployment, record.value.service, record.value.run) == run
        }
        return run_trace(subject, [decision for decision in decisions if decision.allocation in allocations], cause)

    def _deploy_context(self, subject: Subject) -> TraceContext | None:
        """Return the trace of the deploy that created the run or replica, if it was traced."""
        key = revision_key(subject.deployment, subject.revision)
        revision = self._cache.snapshot(self._tables.revisions).get(key)
        if revision is None or revision.value.trace is None:
            return None
        trace_id, deployment = revision.value.trace.trace_id, revision.value.spec.key
        return TraceContext(trace_id=trace_id, parent_id=span_id_of(trace_id, deployment, subject.revision))
