"""Sends the events of `zlayer events` as log records, at least once, in a loop on the leader.

The store has the revision up to which they were sent, so the next leader continues there.
"""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence

from zlayer.base.clock import Clock
from zlayer.errors import CompactedError
from zlayer.model.records import Decision
from zlayer.model.trace import TraceCursor
from zlayer.observability.log_export.containers import INTERVAL_S, service_resource
from zlayer.observability.log_export.encoding import encode_events
from zlayer.observability.log_export.receiver import LogReceiver
from zlayer.store import EVENT_CURSOR, KeyValue, Tables, WatchCache

BATCH_EVENTS = 500


class EventLogs:
    """Follows the decisions in the store."""

    def __init__(
        self, tables: Tables, cache: WatchCache, receiver: LogReceiver, common: Mapping[str, str], clock: Clock
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._receiver = receiver
        self._common = {name: value for name, value in common.items() if name != "host.name"}  # the leader's
        self._clock = clock

    async def turn(self) -> None:
        """Send the events since the stored revision, then follow new ones. Raises StoreError."""
        revision = await self._catch_up()
        with contextlib.suppress(CompactedError):  # the receiver was away for long: the next turn catches up
            async with self._tables.store.watch(self._tables.decisions.prefix, from_revision=revision + 1) as batches:
                saved_at = 0.0
                async for batch in batches:
                    # A later version of a record only adds the count of repeats, which were sent
                    await self._send([event.kv for event in batch.events if event.kv.version == 1])
                    if not saved_at <= self._clock.now() < saved_at + INTERVAL_S:  # a rollout has many events
                        await self._save(batch.revision)
                        saved_at = self._clock.now()

    async def _catch_up(self) -> int:
        """Send the stored events that are newer than the cursor, and return the revision up to which all are sent."""
        store, prefix = self._tables.store, self._tables.decisions.prefix
        revision = await store.revision()
        cursor = (await self._tables.traces.get(EVENT_CURSOR)).value
        after, has_more = None, cursor is not None  # the first start with `otlp_logs` skips earlier events
        while cursor is not None and has_more:
            page = await store.range(prefix, limit=BATCH_EVENTS, after=after)
            await self._send([item for item in page.items if cursor.revision < item.create_revision <= revision])
            after, has_more = page.items[-1].key if page.items else None, page.more
        await self._save(revision)
        return revision

    async def _send(self, items: Sequence[KeyValue]) -> None:
        decisions = (self._tables.decisions.decode(item) for item in items)
        if events := [(self._resource(decision), decision) for decision in decisions]:
            await self._receiver.deliver(await asyncio.to_thread(encode_events, events), len(events))

    async def _save(self, revision: int) -> None:
        await self._tables.traces.put(EVENT_CURSOR, TraceCursor(at=self._clock.now(), revision=revision))

    def _resource(self, decision: Decision) -> dict[str, str]:
        record = self._cache.find(self._tables.deployments, decision.deployment.lower() or "-").value
        environment = record.spec.environment if record is not None else ""
        return service_resource(self._common, decision.deployment, decision.service or "zlayer", environment)
