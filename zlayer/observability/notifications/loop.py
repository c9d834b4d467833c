"""Tells operators about problems, in a loop on the leader.

All decisions are in notices_core.py. The records of a message are written after it has arrived, so a leader that is
killed in between loses none. The leader continues when they cannot be written, for example because the disk is full.
"""

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import TypeVar

import msgspec

from zlayer.base.clock import Clock
from zlayer.config import NoticeLimits
from zlayer.control import Deployments, JobRequests
from zlayer.data import find_data_problems
from zlayer.errors import StoreError
from zlayer.model.api import CertificateView, DeploymentProgress
from zlayer.model.notices import DeliveryRecord, NoticeTarget, OpenProblem
from zlayer.model.storage.data import is_temporary
from zlayer.model.storage.standbys import StandbyView
from zlayer.model.storage.volumes import volume_name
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
from zlayer.observability.notifications.problems_core import ClusterStatus, Observation, find_problems, is_down
from zlayer.observability.notifications.targets import NoticeTargets
from zlayer.store import Operation, Records, Tables, WatchCache

T = TypeVar("T")

log = logging.getLogger(__name__)


class Sources(msgspec.Struct, frozen=True):
    """Where the states come from that operators also see in `zlayer status`."""

    deployments: Deployments
    jobs: JobRequests
    certificates: Callable[[], Sequence[CertificateView]]
    backup_problem: Callable[[], str]
    standbys: Callable[[], Sequence[StandbyView]]


class NoticeLoop:
    """Sends messages and heartbeats. Does nothing without targets."""

    def __init__(
        self,
        tables: Tables,
        cache: WatchCache,
        targets: NoticeTargets,
        sources: Sources,
        node: str,
        clock: Clock,
        limits: NoticeLimits,
    ) -> None:
        """`tables`: with the leader's guarded store. `node`: this server's name."""
        self._tables = tables
        self._cache = cache
        self._targets = targets
        self._sources = sources
        self._node = node
        self._clock = clock
        self._limits = limits
        self._problems: dict[str, OpenProblem] = {}
        self._deliveries: dict[str, DeliveryRecord] = {}  # by the target's ID
        self._sending: set[str] = set()  # IDs of targets
        self._observation: Observation | None = None
        self._recheck_at = 0.0
        self._has_changed = True  # since the last observation
        self._target_changed = cache.changed(tables.notice_targets)
        self._changed = cache.changed(
            *(tables.deployments, tables.scale, tables.rollouts, tables.pauses, tables.allocations, tables.status),
            *(tables.jobs, tables.runs, tables.nodes, tables.outages, tables.certificates, tables.hosts),
            *(tables.backups, tables.data_plans, tables.volume_copies, tables.notice_targets),
        )

    async def turn(self) -> None:
        """Check for problems and send what is due, until cancelled. Receivers that do not answer delay no others."""
        await self._cache.reached(1)
        self._read_records()
        async with asyncio.TaskGroup() as group:
            while True:
                targets = [
                    record.value for record in self._cache.snapshot(self._tables.notice_targets, partial=True).values()
                ]
                wake_at = self._check(targets, group)
                await self._write_records(targets)
                if not targets:
                    await self._target_changed.wait()
                await self._clock.sleep(self._limits.check_s)
                if await self._changed.wait(max(0.0, wake_at - self._clock.now())):
                    self._recheck_at, self._has_changed = 0.0, True

    def _check(self, targets: Sequence[NoticeTarget], group: asyncio.TaskGroup) -> float:
        """Update the problems, and start to send what is due. Return when to check again."""
        now, limits = self._clock.now(), self._limits
        if targets and now >= self._recheck_at and not self._cache.is_stale:
            # After a change, the proxies need a moment until they route to a new replica
            self._recheck_at = now + (limits.check_s if self._has_changed else limits.recheck_s)
            self._has_changed = False
            try:
                self._observation = find_problems(self._read_status(), now)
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
        ]
        if not writes:
            return
        try:
            await cache.write(tables, (), writes)
        except StoreError as exc:
            log.warning("state of messages not stored", extra={"why": str(exc)})

    def _read_status(self) -> ClusterStatus:
        cache, tables, sources = self._cache, self._tables, self._sources
        deployed = [record.value.spec for record in cache.snapshot(tables.deployments).values()]
        names = [deployment.name for deployment in deployed if not (is_temporary(deployment) or deployment.branch)]
        deployments = [sources.deployments.progress(name) for name in sorted(names)]
        plans = {key: record.value for key, record in cache.snapshot(tables.data_plans).items()}
        return ClusterStatus(
            deployments=deployments,
            served=frozenset(name for progress in deployments for name in self._find_served(progress)),
            jobs=sources.jobs.list(),
            certificates=sources.certificates(),
            nodes=[record.value for record in cache.snapshot(tables.nodes).values()],
            outages={node: record.value for (node,), record in cache.snapshot(tables.outages).items()},
            stats={node: record.value for (node,), record in cache.snapshot(tables.stats).items()},
            backup=sources.backup_problem(),
            data_plans=frozenset("/".join(key) for key in plans),
            data_problems=find_data_problems(plans, self._clock.now()),
            data_notes={"/".join(key): plan.note for key, plan in plans.items() if plan.note},
            copies={volume_name(key): record.value for key, record in cache.snapshot(tables.volume_copies).items()},
            standbys=sources.standbys(),
        )

    def _find_served(self, progress: DeploymentProgress) -> Iterator[str]:
        """Yield the services without a ready replica that were ready in some revision."""
        name, down = progress.deployment.name, [service.name for service in progress.services if is_down(service)]
        if down:
            good = [revision.spec.services for revision in self._sources.deployments.history(name) if revision.good]
            yield from (f"{name}/{service}" for service in down if any(service in services for services in good))


def _changes(records: Records[T], cache: WatchCache, wanted: Mapping[str, T]) -> Iterator[Operation]:
    """Yield the operations after which a table has exactly these records."""
    stored = {key: record.value for (key,), record in cache.snapshot(records, partial=True).items()}
    yield from (records.op_delete(key) for key in stored.keys() - wanted.keys())
    yield from (records.op_put(key, value) for key, value in wanted.items() if stored.get(key) != value)
