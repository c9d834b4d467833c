"""The switch of a restore or of its undo: the service keeps its image. Its steps are stored in a `RestoreRecord`.

A service with several volumes must never run with data of different times: `is_mixed` is stored before the first
exchange, and the scheduler starts no replica until it has ended.
"""

import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence

import msgspec

from zlayer.control import Admission
from zlayer.data.backups.restored_copies import RestoredCopies
from zlayer.data.backups.restored_starts import RestoredStarts
from zlayer.data.volumes.switch import Switch, SwitchParts
from zlayer.data.volumes.switch_core import SwitchStep
from zlayer.errors import ConflictError, InvalidError, NotFoundError, ZlayerError
from zlayer.model.edge.cache import PurgeRequest
from zlayer.model.records import Decision, Level
from zlayer.model.storage.data import RestoreRecord, restored_name
from zlayer.model.storage.generations import GenerationReason
from zlayer.model.storage.operations_core import RESTORING
from zlayer.model.storage.volumes import volume_name
from zlayer.store import Operation, service_key

HEALTHY_S = 60.0  # time for a service to run after an undo, or if it did not run before


class RestoreSwitchParts(SwitchParts, frozen=True, kw_only=True):
    """What the switches of restores need of the server."""

    services: Admission
    copies: RestoredCopies
    starts: RestoredStarts
    restore_passwords: Callable[[str, str], Awaitable[Sequence[str]]]  # returns the secrets that are still refused


class RestoreSwitch(Switch[RestoreRecord]):
    """Gives a service the data of a backup; with `record.is_former`, its former data."""

    changes_image = False
    activity = RESTORING

    def __init__(self, parts: RestoreSwitchParts, deployment: str, service: str, record: RestoreRecord) -> None:
        key, table = (*service_key(deployment, service), record.kept[0]), parts.tables.data_restores
        super().__init__(parts, table, key, record, parts.cache.find(table, *key).value)
        self._parts = parts
        self._deployment = deployment
        self._service = service
        self.step = "preparing" if record.is_loading else "switching" if record.is_switching else "starting"
        self.keeps_settings = False  # see `NodeData.exchange`
        self.origin: int | None = None  # of the restored data; None: it continues the present data
        self.trial_s = 0.0  # a service that does not run within this time gets its former data back; 0: it does not
        self.refused: Sequence[str] = ()  # secrets whose value the database refuses at the end

    async def advance(self, step: SwitchStep, event: str = "", level: Level = "info") -> None:
        """Store the next step. Only the result of a restore is an event."""
        del event, level
        record = self.record
        flagged = msgspec.structs.replace(
            record,
            is_loading=step in ("preparing", "failed"),
            is_switching=step in ("closed", "switching", "switched"),
            is_mixed=bool(record.others) if step == "switching" else step == "closed" and record.is_mixed,
            is_starting=step == "starting",
            at=self._clock.now() if step == "closed" else record.at,
            kept_s=0.0 if step == "starting" else record.kept_s,
        )
        if step != "failed" or flagged != self._stored:  # a write would wake the leader for its next attempt at once
            await self._store(flagged, *(self._describe_exchange() if step == "starting" else ()))
        self.step = step

    @contextlib.asynccontextmanager
    async def closed(self) -> AsyncIterator[None]:
        """Stop the service, and exchange its volumes when the block ends without an error; then call `settle`. After an
        error, all volumes have data of the same time, and the leader ends the switch."""
        self._check_unchanged()
        try:
            async with self._closed("", "its data is being replaced by `zlayer restore`"):
                self._check_unchanged()
                yield
        except ZlayerError as cause:
            try:
                if self.step == "switching" and self.record.is_mixed:
                    await self._take_back()
            except ZlayerError as exc:
                raise ConflictError(
                    f"the data of {self._deployment}/{self._service} was not replaced: {cause.what}",
                    why=f"{exc.what}; until that works, the service stays stopped, and then gets its present data back",
                    fix=f"zlayer why {self._deployment}/{self._service}",
                ) from cause
            raise

    def _check_unchanged(self) -> None:
        """Raise ConflictError if the service was removed, or a volume has left the node of the record."""
        what = f"the data of {self._deployment}/{self._service} was not replaced"
        if not self._is_deployed():
            raise ConflictError(what, why="the service is not deployed any more", fix="deploy it, and repeat this")
        if len(self.present()) < len(self.record.exchanges):
            raise ConflictError(what, why="a volume has left its node meanwhile", fix="repeat this")

    def _is_deployed(self) -> bool:
        deployed = self._cache.find(self._tables.deployments, self._key[0]).value
        return deployed is not None and not deployed.deleting and self._service in deployed.spec.services

    def _describe_generation(self) -> tuple[GenerationReason, int | None]:
        is_undo = self.record.is_former or self.record.has_served or self.record.is_mixed
        return ("undo", None) if is_undo else ("restore", self.origin)

    def _gives_identified(self) -> bool:
        return not self.record.is_former

    def _keeps_settings(self) -> bool:
        return self.keeps_settings and not self.record.is_former

    def _start_timeout_s(self) -> float:
        return self.trial_s if self._may_reverse() else HEALTHY_S

    def _may_reverse(self) -> bool:
        return self.trial_s > 0 and not self.record.is_former

    async def _take_back(self) -> None:
        async with self._locked(may_be_used=False):
            await super()._take_back()
            await self._store(msgspec.structs.replace(self.record, is_mixed=False))

    async def _commit(self) -> None:
        await self.advance("switched")

    async def _let_start(self) -> None:
        starts = self._parts.starts
        if self.record.is_former:  # the former data may be the empty volume of a new machine
            await starts.missing.update(self._deployment, [one.volume for one in self.present()])
        else:
            await starts.missing.unmark(self._deployment, [one.volume for one in self.present()])
        if self._is_deployed() and self.present():
            if not self.record.keeps_stopped:
                await starts.start(self._deployment, self._service)
            await self._purge_caches()
        await self.advance("starting")

    async def _purge_caches(self) -> None:
        """Any service of the deployment may have made its pages from the replaced data."""
        deployed = self._cache.find(self._tables.deployments, self._key[0]).value
        for name, service in deployed.spec.services.items() if deployed is not None else ():
            is_independent = service.static is not None and name != self._service
            if not is_independent and any(endpoint.cache is not None for endpoint in service.endpoints):
                with contextlib.suppress(NotFoundError, InvalidError):  # a deploy has removed the cache meanwhile
                    await self._parts.services.purge_cache(self._deployment, name, PurgeRequest())

    async def _reverse(self) -> None:
        self.record = msgspec.structs.replace(self.record, is_former=True)
        async with self.closed():
            pass

    async def _finish(self) -> None:
        self.refused = await self._parts.restore_passwords(self._deployment, self._service)
        await self._store(msgspec.structs.replace(self.record, is_starting=False))

    async def _abandon(self, why: str) -> None:
        record = self.record
        if record.is_loading or not (record.is_former or record.has_served):
            await self.advance("failed")
            return
        # The kept volumes have data that the service has used
        unchanged = msgspec.structs.replace(record, is_switching=False, is_mixed=False, is_former=not record.is_former)
        await self._store(unchanged, self._describe_failure("the undo", why))
        self.step = None

    async def _discard(self, why: str) -> None:
        if await self._parts.copies.remove(self.copy):
            is_restore = self.copy == f"{restored_name(self._deployment)}-{self.record.id}".lower()  # else a proof
            events = (self._describe_failure(f"the restore of {self.record.backup}", why),) if is_restore else ()
            await self._store(None, *events)

    async def remove_copy(self, event: str = "") -> None:
        """Remove the kept volumes, and then the record. If the removal fails, the record stays for the leader."""
        if await self._parts.copies.remove(self.copy, event):
            await self._store(None)

    def _describe_exchange(self) -> Sequence[Operation]:
        texts = (f"volume {volume_name(one.volume)} got other data by `zlayer restore`" for one in self.present())
        events = (Decision(at=self._clock.now(), kind="volume", deployment=self._key[0], message=one) for one in texts)
        return [self._tables.op_put_decision(event) for event in events]

    def _describe_failure(self, action: str, cause: str) -> Operation:
        event = Decision(
            at=self._clock.now(),
            kind="not-restored",
            deployment=self._deployment,
            service=self._service,
            message=f"{action} did not finish, and the data was not replaced{f': {cause}' if cause else ''}",
            level="warning",
        )
        return self._tables.op_put_decision(event)
