"""Gives a service the data and the image of another major version together, or leaves both as they were.

The steps are stored in an `UpgradeRecord`. While it `is_closed`, the scheduler places no replica on the volumes, also
after a kill. One transaction stores the revision and the step `switched`: what is interrupted before it is taken back,
and what is interrupted after it continues.
"""

import contextlib
import re
from collections.abc import AsyncIterator, Sequence

import msgspec

from zlayer.control import Admission
from zlayer.data.backups.data_core import restore_record
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.databases.major_upgrades_core import READER
from zlayer.data.node_calls import NodeImages, measure_volume, write_checkpoints
from zlayer.data.volumes.switch import Switch, SwitchParts
from zlayer.errors import NotFoundError
from zlayer.link.work import (
    CopyVolume,
    IdentifyVolume,
)
from zlayer.model.records import Decision, Level
from zlayer.model.storage.data import KeptVersion
from zlayer.model.storage.major_upgrades import UPGRADING, UpgradeRecord, UpgradeStep
from zlayer.model.workload import fingerprint
from zlayer.store import Compare, Operation, replica_views, service_key

MARGIN_S = 5.0  # the rollout's own deadline comes first: it knows the reason


class Author(msgspec.Struct, frozen=True, kw_only=True):
    """What the history of revisions shows. `restores`: the earlier revision whose spec comes back."""

    by: str = "zlayer"
    note: str = ""
    traceparent: str = ""
    restores: int | None = None


class UpgradeParts(SwitchParts, frozen=True, kw_only=True):
    """What upgrades need of the server."""

    images: NodeImages
    services: Admission
    copies: RestoredCopies


class UpgradeSwitch(Switch[UpgradeRecord]):
    """The switch of a database's data to another major version, or back."""

    changes_image = True
    activity = UPGRADING

    def __init__(self, parts: UpgradeParts, record: UpgradeRecord, *, is_stored: bool = False) -> None:
        key = service_key(record.deployment, record.after.name)
        super().__init__(parts, parts.tables.data_upgrades, key, record, record if is_stored else None)
        self._parts = parts
        self._author = Author()
        self.step = record.step

    @property
    def name(self) -> str:
        """DEPLOYMENT/SERVICE."""
        return f"{self.record.deployment}/{self.record.after.name}"

    @property
    def title(self) -> str:
        """The version that the service gets, such as PostgreSQL 17."""
        return f"{self.record.engine} {self.record.after_major}"

    async def advance(self, step: UpgradeStep, event: str = "", level: Level = "info") -> None:
        """Store the next step. `event`: for `zlayer events`."""
        record = msgspec.structs.replace(self.record, step=step, at=self._clock.now())
        await self._store(record, *self._events(event, level))
        self.step = step

    @contextlib.asynccontextmanager
    async def closed(self, author: Author) -> AsyncIterator[None]:
        """Stop the service. The block fills the kept volumes. When it ends without an error, exchange the volumes and
        store the revision. Then call `settle`, also after an error."""
        self._author = author
        if self.record.engine == "PostgreSQL":
            await write_checkpoints(self._nodes, self._volumes.user_statuses([self.record.exchanges[0].volume]))
        async with self._closed(f"stops, to change to {self.title}", f"it changes to {self.title}"):
            yield
            identified = [
                msgspec.structs.replace(
                    one, restored_id=await self._nodes.ask(one.node, IdentifyVolume(volume=one.kept))
                )
                for one in self.record.exchanges
            ]
            self.record = msgspec.structs.replace(self.record, exchanges=tuple(identified))

    async def undo(self, author: Author) -> None:
        """Give the service the kept data."""
        async with self.closed(author):
            pass

    async def give_copy(self, author: Author) -> None:
        """Give the service a copy of its files, for an image that converts them itself. The original is kept."""
        await self.advance("preparing")
        async with self.closed(author):
            for one in self.record.exchanges:
                size_bytes = (await measure_volume(self._nodes, one.node, one.volume)).size_bytes
                async with self._volumes.lock(one.kept, "is being created", one.node):
                    await self._nodes.ask(
                        one.node, CopyVolume(source=one.volume, volume=one.kept, size_bytes=size_bytes)
                    )

    def reload(self) -> None:
        """Continue from the stored record: after an error of the store, the last write may have succeeded."""
        self._stored = self._cache.find(self._table, *self._key).value
        self.record = self._stored or self.record
        self.step = self._stored.step if self._stored is not None else None

    async def unlock(self) -> None:
        """End the locks of a killed process."""
        copies = self._parts.copies
        await self._volumes.unlock_dead([one.volume for one in self.record.exchanges], UPGRADING)
        await self._volumes.unlock_dead(
            [*copies.volumes_of(self.copy), *copies.volumes_of(self.copy + READER)], "is being"
        )

    def _start_timeout_s(self) -> float:
        return self.record.after.update.healthy_deadline_s + MARGIN_S

    def _may_reverse(self) -> bool:
        return not self.record.is_undo and bool(self.present())

    async def _commit(self) -> None:
        now, record = self._clock.now(), self.record
        switched = record

        def store_step(revision: int) -> Sequence[Compare | Operation]:
            nonlocal switched
            switched = msgspec.structs.replace(record, step="switched", at=now, revision=revision)
            version = KeptVersion(
                major=record.before_major,
                kept_revision=record.revision,
                given_major=record.after_major,
                services=msgspec.json.encode([record.before, record.after]).decode(),
                revision=revision,
                engine=record.engine,
            )
            newer = max(record.after_major, record.before_major, key=_order_of)
            kept = msgspec.structs.replace(
                restore_record(record.exchanges, f"{record.engine} {newer}", now),
                is_former=newer != record.after_major,
                version=version,
            )
            return (
                self._guard(),
                self._table.op_put(self._key, switched),
                self._tables.data_restores.op_put((*self._key, self.copy), kept),
            )

        await self._parts.services.switch_service(
            record.deployment, record.after, store_step, **msgspec.structs.asdict(self._author)
        )
        self.record = self._stored = switched
        self.step = "switched"

    async def _let_start(self) -> None:
        """Give up the replicas of the former revision that wait for the volumes: they must not get the new data."""
        allocations = self._tables.allocations
        while outdated := self._find_outdated():
            stored = self._cache.find(allocations, outdated[0])
            if stored.value is not None:
                stopped = msgspec.structs.replace(stored.value, desired="stopped", stopped_at=self._clock.now())
                writes = (allocations.op_put(stopped.id, stopped),)
                await self._cache.write(self._tables, (allocations.compare(stored),), writes)
        await self.advance("starting", f"starts with {self.title}")

    def _find_outdated(self) -> Sequence[str]:
        deployed = self._cache.find(self._tables.deployments, self._key[0]).value
        spec = deployed.spec.services.get(self._key[1]) if deployed is not None else None
        return [
            view.allocation.id
            for view in replica_views(self._cache, self._tables).get(service_key(*self._key), ())
            if view.allocation.desired != "stopped" and (spec is None or view.allocation.workload != fingerprint(spec))
        ]

    async def _reverse(self) -> None:
        record, failure = self.record, f"{self.title} has failed"
        kept = self._cache.find(self._tables.data_restores, *self._key, self.copy).value
        restores = kept.version.kept_revision if kept is not None and kept.version is not None else None
        self.record = msgspec.structs.replace(
            record,
            before=record.after,
            before_major=record.after_major,
            after=record.before,
            after_major=record.before_major,
            is_undo=True,
        )
        await self.advance("preparing", f"{failure}: {self.problem}", "warning")
        await self.undo(Author(note=failure, restores=restores))

    async def _finish(self) -> None:
        await self._store(None, *self._events("" if self.problem else f"runs {self.title}", "info"))

    async def _abandon(self, why: str) -> None:
        with contextlib.suppress(NotFoundError):
            if self.present():
                await self._parts.copies.stop(self.copy + READER)
        await self.advance("failed", f"stays at {self.record.engine} {self.record.before_major}: {why}", "warning")

    async def _discard(self, why: str) -> None:
        del why  # `_abandon` has reported it
        copies = self._parts.copies
        if await copies.remove(self.copy + READER) and (self.record.is_undo or await copies.remove(self.copy)):
            await self._store(None)

    def _events(self, text: str, level: Level) -> Sequence[Operation]:
        event = Decision(
            at=self._clock.now(),
            kind="upgrade",
            deployment=self.record.deployment,
            service=self.record.after.name,
            message=text,
            level=level,
        )
        return (self._tables.op_put_decision(event),) if text else ()


def _order_of(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)]
