"""Sends the trace of each revision once its services are rolled out or failed.

Nothing is kept in memory: the trace is built from the revision's decisions, and its record says whether the trace was
sent. A process that is killed in between sends it again with the same ids.
"""

import msgspec

from zlayer.base.aio import Wakeup
from zlayer.base.clock import Clock
from zlayer.control import Decisions
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.observability.deploy_trace_core import deploy_trace
from zlayer.observability.sender import TraceSender
from zlayer.observability.trace_core import Trace
from zlayer.store import Record, Tables, WatchCache, service_key, views_of

DECISIONS = 10_000  # maximum number of decisions that are read for one deployment
SETTLE_S = 3.0  # pause before a trace is built, for late reports of the nodes and a first request
STOPS_S = 30.0  # longest wait until old replicas have stopped
RETRY_S = 30.0  # pause before the next try after the receiver failed


class DeployTraces:
    """Sends the traces of finished deploys, in a loop on the leader."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        decisions: Decisions,
        sender: TraceSender,
        clock: Clock,
        settle_s: float = SETTLE_S,
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._decisions = decisions
        self._sender = sender
        self._clock = clock
        self._settle_s = settle_s
        self._changed: Wakeup = cache.changed(tables.revisions, tables.rollouts, tables.status)

    async def turn(self) -> None:
        """Send the traces that are due, then wait for a change."""
        if not self._cache.is_stale:
            if self._due():
                await self._clock.sleep(self._settle_s)
                for record in self._due():
                    await self._send(record)
            if not self._unsent():
                await self._changed.wait()
                return
        await self._changed.wait(STOPS_S)

    def _due(self) -> list[Record[RevisionRecord]]:
        return [record for record in self._unsent() if self._is_finished(record.value)]

    def _unsent(self) -> list[Record[RevisionRecord]]:
        records = self._cache.snapshot(self._tables.revisions).values()
        return [record for record in records if record.value.trace is not None and not record.value.trace.is_sent]

    def _is_finished(self, revision: RevisionRecord) -> bool:
        deployment = self._deployment(revision)
        if deployment is None or deployment.deleting or deployment.revision > revision.revision:
            return True
        rollouts = self._cache.snapshot(self._tables.rollouts)
        for name in revision.spec.services:
            rollout = rollouts.get(service_key(revision.spec.key, name))
            if rollout is None or rollout.value.revision != revision.revision or rollout.value.state == "rolling":
                return False
        return not self._are_stopping(revision)

    def _are_stopping(self, revision: RevisionRecord) -> bool:
        """Return whether replicas of older revisions are still stopping."""
        earliest = self._clock.now() - STOPS_S
        return any(
            view.allocation.desired == "stopped"
            and (view.allocation.stopped_at or 0.0) > earliest
            and view.status is not None
            and view.status.phase != "stopped"
            for view in views_of(self._cache, self._tables).values()
            if view.allocation.deployment.lower() == revision.spec.key
        )

    def _deployment(self, revision: RevisionRecord) -> DeploymentRecord | None:
        return self._cache.find(self._tables.deployments, revision.spec.key).value

    async def _send(self, record: Record[RevisionRecord]) -> None:
        """Send a trace and record it. Raises StoreError; the next turn tries again."""
        if not await self._sender.send(await self._trace(record.value)):
            await self._clock.sleep(RETRY_S)
            return
        await self._note_sent(record)

    async def _trace(self, revision: RevisionRecord) -> Trace:
        assert revision.trace is not None  # noqa: S101  (`_unsent` checked it)
        later = [
            record.value
            for key, record in self._cache.snapshot(self._tables.revisions).items()
            if key[0] == revision.spec.key and record.value.revision > revision.revision
        ]
        following = min(later, key=lambda record: record.revision, default=None)
        decisions = await self._decisions.list_steady(revision.spec.name, limit=DECISIONS)
        return deploy_trace(revision, revision.trace, following, decisions)

    async def _note_sent(self, record: Record[RevisionRecord]) -> None:
        """Mark the trace as sent, and keep what others changed in the record meanwhile."""

        def mark(current: RevisionRecord) -> RevisionRecord | None:
            if current.trace is None:
                return None
            return msgspec.structs.replace(current, trace=msgspec.structs.replace(current.trace, is_sent=True))

        await self._cache.update(self._tables, self._tables.revisions, record.key, mark)
