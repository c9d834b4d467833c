"""Gives a service other data: lock, stop, exchange, start, and take back. Restores, upgrades and their undos share it.

Each step is stored before it is done. The steps of a switch that succeeds are preparing, closed, switching, switched
and starting; `next_step` decides how any switch ends. Subclasses have the stored record, and what differs with it.
"""

import abc
import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import ClassVar, Generic, TypeVar

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.volumes.running_services import Expected
from zlayer.data.volumes.switch_core import SwitchState, SwitchStep, next_step
from zlayer.data.volumes.volumes import Volumes
from zlayer.errors import ConflictError
from zlayer.link import Nodes
from zlayer.link.work import ExchangeVolumes, IdentifyVolume
from zlayer.model.records import Level
from zlayer.model.storage.data import ExchangedVolume, RestoreRecord
from zlayer.model.storage.generations import GenerationReason
from zlayer.model.storage.major_upgrades import UpgradeRecord
from zlayer.store import Compare, Operation, Records, Tables, WatchCache

Stored = TypeVar("Stored", RestoreRecord, UpgradeRecord)


class SwitchParts(msgspec.Struct, frozen=True, kw_only=True):
    """What each switch needs of the server."""

    tables: Tables
    cache: WatchCache
    clock: Clock
    nodes: Nodes
    volumes: Volumes


class Switch(abc.ABC, Generic[Stored]):
    """One switch. Each step raises ConflictError if another process has changed the record."""

    changes_image: ClassVar[bool]
    activity: ClassVar[str]  # what the locked volumes are reported to do

    def __init__(
        self, parts: SwitchParts, table: Records[Stored], key: tuple[str, ...], record: Stored, stored: Stored | None
    ) -> None:
        """`key`: of the record; starts with the service's key. `stored`: what the store has there now."""
        self._tables = parts.tables
        self._cache = parts.cache
        self._clock = parts.clock
        self._nodes = parts.nodes
        self._volumes = parts.volumes
        self._table: Records[Stored] = table
        self._key = key
        self._stored: Stored | None = stored
        self._deadline = 0.0  # monotonic: until when the service may take to run; 0: the wait has not begun
        self.record: Stored = record
        self.step: SwitchStep | None = "preparing"  # None: the switch has ended
        self.had_no_error = False  # see `Expected`
        self.problem = ""  # why the service did not run with the other data
        self.ready_at = 0.0  # when the service answered again

    @property
    def copy(self) -> str:
        """The deployment with the kept volumes."""
        return self.record.exchanges[0].kept[0]

    @abc.abstractmethod
    async def advance(self, step: SwitchStep, event: str = "", level: Level = "info") -> None:
        """Store the next step. `event`: for `zlayer events`."""

    @contextlib.asynccontextmanager
    async def _closed(self, event: str, why: str) -> AsyncIterator[None]:
        """Stop the service, and exchange its volumes when the block ends without an error. Then call `settle`, also
        after an error. `why`: the reason for the stop of each replica."""
        async with self._locked(may_be_used=True):
            await self.advance("closed", event)
            await self._volumes.stop_users([one.volume for one in self.record.exchanges], why)
            yield
            await self._switch()

    async def _switch(self) -> None:
        await self.advance("switching", "its volumes are exchanged")
        for one in self.record.exchanges:
            await self._give(one, is_given=True)
        await self._commit()

    async def settle(self, why: str = "", *, waits: bool = True) -> None:
        """Do the remaining steps: until the service runs with the other data, or as before. `why`: what interrupted the
        switch. Unless `waits`, return while the service starts. After an error, the record stays for the leader."""
        while self.step is not None:
            match next_step(await self._observe(self.step, waits=waits)):
                case "take back":
                    await self._take_back()
                case "abandon":
                    await self._abandon(why)
                case "discard":
                    await self._discard(why)
                    self.step = None
                case "commit":
                    await self._commit()
                case "let start":
                    await self._let_start()
                case "wait":
                    return
                case "reverse":
                    self._deadline = 0.0
                    await self._reverse()
                case "finish":
                    await self._finish()
                    self.step = None

    async def _observe(self, step: SwitchStep, *, waits: bool) -> SwitchState:
        state = SwitchState(step=step, changes_image=self.changes_image, may_reverse=self._may_reverse())
        if step == "switching":
            return msgspec.structs.replace(state, given=tuple([await self._is_given(one) for one in self.present()]))
        if step != "starting":
            return state
        now = asyncio.get_running_loop().time
        self._deadline = self._deadline or now() + self._start_timeout_s()
        for is_confirmed in (False, True):
            expected = Expected(
                deployment=self._key[0],
                service=self._key[1],
                is_rollout=self.changes_image,
                is_confirmed=is_confirmed,
                had_no_error=self.had_no_error and self._may_reverse(),
            )
            verdict = await self._volumes.running.wait(expected, self._deadline - now() if waits else 0.0)
            if not is_confirmed:
                self.ready_at = self._clock.now()
        if verdict.state == "good" or (verdict.state == "waiting" and not waits and now() < self._deadline):
            return msgspec.structs.replace(state, verdict=verdict.state)
        if verdict.is_overdue:  # it is healthy, and its second answer is only slow
            return msgspec.structs.replace(state, verdict="good")
        self.problem = self.problem or verdict.cause or f"it was not healthy in {self._start_timeout_s():g} s"
        return msgspec.structs.replace(state, verdict="failed")

    def present(self) -> Sequence[ExchangedVolume]:
        """Return the volumes that are still on the node of the switch: a standby may have taken over, or an operator
        may have removed some."""
        volumes, nodes = self._cache.snapshot(self._tables.volumes), self._cache.snapshot(self._tables.nodes)
        return [
            one
            for one in self.record.exchanges
            if one.volume in volumes and volumes[one.volume].value.node == one.node and (one.node,) in nodes
        ]

    @contextlib.asynccontextmanager
    async def _locked(self, *, may_be_used: bool) -> AsyncIterator[None]:
        is_restore = not self.changes_image  # the kept volumes of an upgrade have a server until the exchange
        reason, origin = self._describe_generation()
        async with contextlib.AsyncExitStack() as stack:
            for one in self.present():
                locking = self._volumes.lock(
                    one.volume,
                    self.activity,
                    may_be_used=may_be_used,
                    replaces=is_restore,
                    reason=reason,
                    origin=origin,
                )
                await stack.enter_async_context(locking)
                if is_restore:
                    await stack.enter_async_context(self._volumes.lock(one.kept, self.activity))
            yield

    async def _take_back(self) -> None:
        for one in self.present():
            await self._give(one, is_given=False)

    async def _give(self, one: ExchangedVolume, *, is_given: bool) -> None:
        """Exchange the data of a volume, unless the service already has the wanted one."""
        if not one.restored_id or await self._is_given(one) != is_given:
            call = ExchangeVolumes(one=one.volume, other=one.kept, keeps_settings=is_given and self._keeps_settings())
            await self._nodes.ask(one.node, call)

    async def _is_given(self, one: ExchangedVolume) -> bool:
        """Return whether the service has the data that this switch gives it. Only the node knows that; with an older
        node, assume it."""
        if not one.restored_id:
            return True
        has_identified = await self._nodes.ask(one.node, IdentifyVolume(volume=one.kept)) != one.restored_id
        return has_identified == self._gives_identified()

    def _describe_generation(self) -> tuple[GenerationReason, int | None]:
        """Return the reason and the origin of the generation that the volumes get."""
        return "upgrade", None

    def _gives_identified(self) -> bool:
        """Return whether `restored_id` identifies the data that the service gets, and not the data that it loses."""
        return True

    def _keeps_settings(self) -> bool:
        """Return whether the other data first gets PostgreSQL's present configuration."""
        return False

    async def _store(self, record: Stored | None, *events: Operation) -> None:
        """Write the record; None: delete it."""
        write = self._table.op_delete(self._key) if record is None else self._table.op_put(self._key, record)
        if not await self._cache.write(self._tables, (self._guard(),), (write, *events)):
            raise self._conflict_error()
        self.record, self._stored = record or self.record, record

    def is_current(self) -> bool:
        """Return whether no other process has changed the record."""
        return self._cache.find(self._table, *self._key).value == self._stored

    def _guard(self) -> Compare:
        if not self.is_current():
            raise self._conflict_error()
        return self._table.compare(self._cache.find(self._table, *self._key))

    def _conflict_error(self) -> ConflictError:
        return ConflictError(
            f"another server has ended the change of the data of {'/'.join(self._key[:2])}",
            fix=f"zlayer events {self._key[0]}",
        )

    @abc.abstractmethod
    def _start_timeout_s(self) -> float:
        """Return how long the service may take to run."""

    @abc.abstractmethod
    def _may_reverse(self) -> bool:
        """Return whether a service that does not run gets its former data back."""

    @abc.abstractmethod
    async def _commit(self) -> None:
        """Store the step `switched`."""

    @abc.abstractmethod
    async def _let_start(self) -> None:
        """Store the step `starting`, or end the switch."""

    @abc.abstractmethod
    async def _reverse(self) -> None:
        """Switch back, up to the step `switched`."""

    @abc.abstractmethod
    async def _finish(self) -> None:
        """Store that the switch has ended."""

    @abc.abstractmethod
    async def _abandon(self, why: str) -> None:
        """Store the step `failed`, or end the switch."""

    @abc.abstractmethod
    async def _discard(self, why: str) -> None:
        """Remove the unused data, and then the record. If the removal fails, the record stays for the leader."""
