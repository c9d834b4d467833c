"""Searches a continuous backup for the moments before large changes. The search runs beside the database, not in it."""

import asyncio
import contextlib
from collections.abc import Sequence

from zlayer.data.backups.data_core import CLAIMED
from zlayer.data.continuous.moment_copies import MomentCopies, Source
from zlayer.data.continuous.replays_core import define_replayer
from zlayer.errors import DataBackupError, ZlayerError
from zlayer.link.work import ContainerRef, FindChanges, ListTables, RecallTables
from zlayer.model.storage.continuous import Span, TargetChanges
from zlayer.model.storage.histories_core import TableFile
from zlayer.model.storage.moments_core import (
    MAX_MARKS,
    ChangeMark,
    ChangeMarks,
    Covering,
    FileChange,
    name_changes,
    refuse_moment,
)

NAMES_S = 60.0


class ChangeSearch:
    """Each history is read in a temporary container of its own image."""

    def __init__(self, copies: MomentCopies) -> None:
        self._copies = copies
        self._parts = copies.restores.parts

    async def find(self, deployment: str, service: str, since: float) -> ChangeMarks:
        """Return the large changes since a time, from the target that reaches furthest. Raises NotFoundError without a
        continuous backup, DataBackupError, ConflictError."""
        continuous = self._copies.continuous
        async with continuous.held(deployment, service):
            errors = await continuous.refresh(deployment, service)
            record = continuous.find(deployment, service)
            for known in sorted((one for one in record.targets if one.spans), key=lambda one: -one.spans[-1].until):
                try:
                    return await self._search_target(deployment, service, known, since)
                except DataBackupError as exc:  # another target may have them
                    errors = (*errors, exc)
        raise errors[0] if errors else refuse_moment(f"{deployment}/{service}", record, None)

    async def _search_target(self, deployment: str, service: str, known: TargetChanges, since: float) -> ChangeMarks:
        marks, searched_from = list[ChangeMark](), max(since, min(span.since for span in known.spans))
        for span in (span for span in reversed(known.spans) if span.until >= since):
            source = await self._copies.open(deployment, service, Covering(known.target, span, None))
            changes = await self._search(source, Covering(known.target, span, max(since, span.since)))
            seen = await self._list_seen(deployment, service, span, is_current=span is known.spans[-1])
            tables = (*source.content.tables, *seen)
            marks[:0] = name_changes([one for one in changes if one.before <= span.until], tables)
            if len(changes) >= MAX_MARKS:
                searched_from = changes[0].before
                break
        return ChangeMarks(marks=tuple(marks), since=searched_from)

    async def _list_seen(self, deployment: str, service: str, span: Span, *, is_current: bool) -> Sequence[TableFile]:
        """Return the tables that the service's node has seen during a history, as far as it answers."""
        nodes, tables = self._parts.nodes, tuple[TableFile, ...]()
        with contextlib.suppress(ZlayerError, TimeoutError):
            async with asyncio.timeout(NAMES_S):
                node = self._parts.loads.find_service_node(deployment, service)
                tables = await nodes.ask(node, RecallTables(deployment=deployment, service=service, span=span))
                if is_current:
                    replica, _ = self._copies.backups.find_replica(deployment, service)
                    present = await nodes.ask(replica.node, ListTables(place=ContainerRef.of(replica)))
                    tables += present
        return tables

    async def _search(self, source: Source, covering: Covering) -> Sequence[FileChange]:
        parts, deployment, spec = self._parts, source.backup.deployment, source.content.spec
        async with self._copies.restores.temporary(deployment) as name:
            copy = parts.loads.define_copy(deployment, spec, name, proven_by=CLAIMED)
            reader = await parts.copies.start(define_replayer(copy, has_volumes=False), spec.name)
            call = FindChanges(place=ContainerRef.of(reader), target=source.target, covering=covering)
            return await parts.nodes.ask(reader.node, call)
