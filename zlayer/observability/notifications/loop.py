"""Keeps the history of problems and tells operators about them, in a loop on the leader.

All decisions are in notices_core.py. The records of a message are written after it has arrived, so a leader that is
killed in between loses none. The loop continues from memory when they cannot be written, for example because the disk
is full. A single server runs it without the leader's lease, which is a write, too.
"""

import asyncio
import logging
from collections.abc import Iterator, Mapping, Sequence
from typing import TypeVar

from zlayer.base.clock import Clock
from zlayer.config import NoticeLimits
from zlayer.control.problems.kinds_core import Observation
from zlayer.control.problems.problems import Problems
from zlayer.errors import StoreError
from zlayer.model.notices import DeliveryRecord, NoticeTarget, OpenProblem
from zlayer.model.problems import ProblemRecord
from zlayer.observability.notifications.message import Message, create_message
from zlayer.observability.notifications.notices_core import (
    Due,
    News,
    count_held_back,
    find_due,
    is_last,
    next_update_at,
    note_failed,
    note_sent,
    retry_at,
    update_problems,
    without_finished,
)
from zlayer.observability.notifications.old_forms import Sources, problems_of
from zlayer.observability.notifications.targets import NoticeTargets
from zlayer.store import Operation, Records, Tables, WatchCache

T = TypeVar("T")
BATCH = 100  # writes in one transaction

log = logging.getLogger(__name__)


class NoticeLoop:
    """Observes the problems, stores their history, and sends messages and heartbeats."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        targets: NoticeTargets,
        sources: Problems | Sources,
        node: str,
        clock: Clock,
        limits: NoticeLimits,
    ) -> None:
        """`tables`: with the leader's guarded store. `node`: this server's name."""
        self._tables = tables
        self._cache = cache
        self._targets = targets
        self._list = problems_of(sources, tables, cache, clock) if isinstance(sources, Sources) else sources
        self._node = node
        self._clock = clock
        self._limits = limits
        self._problems: dict[str, OpenProblem] = {}
        self._deliveries: dict[str, DeliveryRecord] = {}  # by the target's ID
        self._sending: set[str] = set()  # IDs of targets
        self._observation: Observation | None = None
        self._recheck_at = 0.0
        self._has_changed = True  # since the last observation
        self._history: Mapping[str, ProblemRecord] | None = None  # None: nothing was observed yet
        self._changed = self._list.changed()

    async def turn(self) -> None:
        """Check for problems and send what is due, until cancelled. Receivers that do not answer delay no others."""
        await self._cache.reached(1)
        self._read_records()
        try:
            async with asyncio.TaskGroup() as group:
                while True:
                    records = self._cache.snapshot(self._tables.notice_targets, partial=True)
                    targets = [record.value for record in records.values()]
                    wake_at = self._check(targets, group)
                    await self._write_records(targets)
                    await self._clock.sleep(self._limits.check_s)
                    if await self._changed.wait(max(0.0, wake_at - self._clock.now())):
                        self._recheck_at, self._has_changed = 0.0, True
        finally:
            self._list.forget()

    def _check(self, targets: Sequence[NoticeTarget], group: asyncio.TaskGroup) -> float:
        """Update the problems, and start to send what is due. Return when to check again."""
        now, limits = self._clock.now(), self._limits
        if now >= self._recheck_at and not self._cache.is_stale:
            # After a change, the proxies need a moment until they route to a new replica
            self._recheck_at = now + (limits.check_s if self._has_changed else limits.recheck_s)
            self._has_changed = False
            try:
                self._observation = self._list.observe()
                self._history = self._list.remember(self._observation, 2 * limits.check_s)
            except StoreError as exc:  # an unreadable record must not stop heartbeats and messages
                log.warning("problems not read", extra={"why": str(exc)})
        receivers = {target.id: target.added_at for target in targets if target.channel != "heartbeat"}
        if self._observation is not None:
            self._problems = update_problems(self._problems, self._observation, now, limits)
        self._problems = without_finished(self._problems, receivers) if receivers else {}
        self._deliveries = {target.id: self._deliveries.get(target.id, DeliveryRecord()) for target in targets}
        wake_at = min(self._recheck_at, next_update_at(self._problems, now, limits))
        for target in targets:
            if target.id not in self._sending:
                wake_at = min(wake_at, self._send_if_due(target, now, group))
        return wake_at

    def _send_if_due(self, target: NoticeTarget, now: float, group: asyncio.TaskGroup) -> float:
        """Start to send a message or heartbeat if it is due. Return when the next one may be due."""
        delivery, limits, message = self._deliveries[target.id], self._limits, None
        if target.channel == "heartbeat":
            due = Due(at=self._next_heartbeat(delivery, now))
        else:
            due = find_due(target.id, target.added_at, delivery, self._problems, now, limits)
            if not due.news:
                return now + limits.recheck_s
            delivery = self._deliveries[target.id] = count_held_back(due, delivery, now, limits)
        if due.at > now:
            return due.at
        if due.news:
            held_back, ends = delivery.held_back, is_last(delivery, now, limits)
            message = create_message(self._node, due.news, self._problems, now, held_back=held_back, is_last=ends)
        self._sending.add(target.id)
        group.create_task(self._send(target, message, due.news), name=f"message to {target.name}")
        return now + limits.recheck_s

    def _next_heartbeat(self, delivery: DeliveryRecord, now: float) -> float:
        if not delivery.tried_at:
            return now
        at = min(delivery.tried_at, now) + self._limits.heartbeat_s
        return min(at, retry_at(delivery, now, self._limits)) if delivery.failures else at

    async def _send(self, target: NoticeTarget, message: Message | None, news: Sequence[News]) -> None:
        try:
            error = await self._targets.deliver(target, message)
        finally:
            self._sending.discard(target.id)
            self._changed.notify()  # the result is to be stored
        now, delivery = self._clock.now(), self._deliveries.get(target.id)
        if delivery is None:  # the target was removed meanwhile
            return
        if error:
            log.warning("message not sent", extra={"target": target.name, "why": error})
            self._deliveries[target.id] = note_failed(delivery, error, now)
            return
        if message is not None:
            log.info("message sent", extra={"target": target.name, "title": message.title})
        created_at = message.at if message is not None else now
        records = note_sent(target.id, news, created_at, delivery, self._problems, now, self._limits)
        self._deliveries[target.id], self._problems = records

    # -- records -------------------------------------------------------------------------------------------------------

    def _read_records(self) -> None:
        """Continue where the former leader stopped."""
        cache, tables = self._cache, self._tables
        self._problems = {
            key: record.value for (key,), record in cache.snapshot(tables.notice_problems, partial=True).items()
        }
        deliveries = cache.snapshot(tables.notice_deliveries, partial=True)
        self._deliveries = {
            record.value.id: deliveries[key].value
            for key, record in cache.snapshot(tables.notice_targets, partial=True).items()
            if key in deliveries
        }

    async def _write_records(self, targets: Sequence[NoticeTarget]) -> None:
        """Write what has changed. If that fails, the next turn tries again."""
        cache, tables = self._cache, self._tables
        writes = [
            *_changes(tables.notice_problems, cache, self._problems),
            *_changes(
                tables.notice_deliveries, cache, {target.name: self._deliveries[target.id] for target in targets}
            ),
            *(_changes(tables.problems, cache, self._history) if self._history is not None else ()),
        ]
        try:
            for at in range(0, len(writes), BATCH):
                await cache.write(tables, (), writes[at : at + BATCH])
        except StoreError as exc:
            log.warning("state of messages not stored", extra={"why": str(exc)})


def _changes(records: Records[T], cache: WatchCache, wanted: Mapping[str, T]) -> Iterator[Operation]:
    """Yield the operations after which a table has exactly these records."""
    stored = {key: record.value for (key,), record in cache.snapshot(records, partial=True).items()}
    yield from (records.op_delete(key) for key in stored.keys() - wanted.keys())
    yield from (records.op_put(key, value) for key, value in wanted.items() if stored.get(key) != value)
