"""The targets of messages: adds, lists, removes and tests them. Addresses are sealed, and no method returns one."""

import builtins
import secrets
import time

from zlayer.base.clock import Clock
from zlayer.errors import ConflictError, InvalidError, NotFoundError, NotServedError, SealError
from zlayer.model.editions import FIRST_EDITION, newer_fields
from zlayer.model.notices import (
    TARGET_NAME,
    DeliveryRecord,
    NoticeTarget,
    NoticeTargetRequest,
    NoticeTargetView,
    SendResult,
)
from zlayer.model.security.certificate_records import place_of
from zlayer.model.security.sealed import Sealer
from zlayer.observability.notifications.delivery import deliver, identify_service
from zlayer.observability.notifications.message import Message, create_test_message
from zlayer.store import CLUSTER, Tables, WatchCache

FAILURES = 3  # consecutive failed attempts until `zlayer status` shows the target
_NOTHING_SENT = DeliveryRecord()


class NoticeTargets:
    """Reads and changes targets. Every call may raise StoreError."""

    def __init__(self, tables: Tables, cache: WatchCache, sealer: Sealer, clock: Clock, node: str) -> None:
        """`node`: this server's name."""
        self._tables = tables
        self._cache = cache
        self._sealer = sealer
        self._clock = clock
        self._node = node

    def list(self) -> builtins.list[NoticeTargetView]:
        """Return all targets by name."""
        targets = self._cache.snapshot(self._tables.notice_targets)
        return [self._view(record.value) for _, record in sorted(targets.items())]

    def problem_count(self) -> int:
        """Return the number of stored problems."""
        return len(self._cache.snapshot(self._tables.notice_problems, partial=True))

    def problem(self) -> str:
        """Return which targets cannot be reached, or an empty string."""
        if self._cache.revision == 0:
            return ""
        deliveries = self._cache.snapshot(self._tables.notice_deliveries, partial=True)
        failing = [
            f"{name}: {record.value.problem}"
            for (name,), record in deliveries.items()
            if record.value.failures >= FAILURES
        ]
        return f"no message can be sent to {'; '.join(sorted(failing))}" if failing else ""

    async def put(self, name: str, request: NoticeTargetRequest) -> NoticeTargetView:
        """Add a target or replace its address. Raises InvalidError, NotServedError, SealError."""
        if not TARGET_NAME.fullmatch(name):
            raise InvalidError(
                f"{name[:80]!r} is no name for a target",
                why="it may contain a-z, 0-9, dots, dashes and underscores, and begins with a letter or digit",
            )
        address = request.address.strip()
        if not address.isprintable() or " " in address:
            raise InvalidError("the address contains blanks or control characters", fix="write %20 for a blank")
        channel, service = await identify_service(address, is_heartbeat=request.is_heartbeat)
        records = self._tables.notice_targets
        record = NoticeTarget(
            id=secrets.token_hex(8),
            name=name,
            channel=channel,
            service=service,
            address=self._sealer.seal(address.encode(), self._place(name)),
            added_at=self._clock.now(),
        )
        edition = self._cache.find(self._tables.edition, CLUSTER).value or FIRST_EDITION
        if newer_fields(record, edition.edition):
            # An older server would not reseal the address when the sealing keys change, and so make it unreadable
            raise NotServedError(
                "messages cannot be sent yet",
                why="some nodes of the cluster have an older release that does not support it",
                fix="to see which node to upgrade next: zlayer upgrade",
            )
        writes = (records.op_put(name, record), self._tables.notice_deliveries.op_delete(name))
        await self._cache.write(self._tables, (), writes)
        return self._view(record)

    async def remove(self, name: str) -> None:
        """Remove a target. Raises NotFoundError."""
        self._find(name)
        writes = (self._tables.notice_targets.op_delete(name), self._tables.notice_deliveries.op_delete(name))
        await self._cache.write(self._tables, (), writes)

    async def test(self, name: str) -> SendResult:
        """Send a test message or a heartbeat from this server. Raises NotFoundError, ConflictError."""
        if (lineage := self._cache.find(self._tables.lineage, CLUSTER).value) is not None and lineage.is_rehearsal:
            raise ConflictError("a rehearsal sends no notification", fix="do this on production")
        target, begun_at = self._find(name), time.monotonic()
        message = create_test_message(self._node, name, self._clock.now())
        error = await self.deliver(target, message)
        return SendResult(took_s=round(time.monotonic() - begun_at, 3), error=error)

    async def deliver(self, target: NoticeTarget, message: Message | None) -> str:
        """Send a message; None: a heartbeat. Return why that failed, or an empty string. Raises nothing."""
        try:
            address = self._sealer.unseal(target.address, self._place(target.name)).decode()
        except SealError as exc:
            return str(exc)
        return await deliver(target.channel, address, message)

    def _find(self, name: str) -> NoticeTarget:
        target = self._cache.find(self._tables.notice_targets, name).value
        if target is None:
            raise NotFoundError(f"there is no target {name}", fix="to list all: zlayer notify ls")
        return target

    def _place(self, name: str) -> str:
        return place_of(self._tables.notice_targets.store_key(name), "address")

    def _view(self, target: NoticeTarget) -> NoticeTargetView:
        delivery = self._cache.find(self._tables.notice_deliveries, target.name).value or _NOTHING_SENT
        return NoticeTargetView(
            name=target.name,
            channel=target.channel,
            service=target.service,
            added_at=target.added_at,
            sent_at=delivery.sent_at or None,
            failures=delivery.failures,
            problem=delivery.problem,
        )
