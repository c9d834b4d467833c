"""Starts the switches of restores and of their undos. The leader ends interrupted ones, and removes former data."""

import asyncio
import contextlib
import logging
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from functools import partial

import msgspec

from zlayer.data.backups.data_core import UNCLAIMED_S, id_at, restore_record
from zlayer.data.backups.restore_switches import HEALTHY_S, RestoreSwitch, RestoreSwitchParts
from zlayer.data.backups.restored_starts import not_running_error
from zlayer.data.node_calls import check_orders
from zlayer.data.volumes.former_copies import FormerCopies, RunningTime, read_original
from zlayer.data.volumes.running_services import Expected
from zlayer.errors import (
    ConflictError,
    DataBackupError,
    HostError,
    NotFoundError,
    NotServedError,
    ZlayerError,
)
from zlayer.link.work import (
    IdentifyVolume,
)
from zlayer.model.deployment import Service
from zlayer.model.ids import NodeId
from zlayer.model.storage.data import ExchangedVolume, RestoreRecord, restored_name
from zlayer.model.storage.deletion_core import KEPT_S, DataCopy, decide_deletion
from zlayer.model.storage.host_folders import data_volume_names, is_host_folder
from zlayer.model.storage.missing_data_core import RESTORE_ALL
from zlayer.model.storage.operations_core import RESTORING
from zlayer.model.storage.volumes import VolumeKey, volume_name
from zlayer.store import VolumeClaims, node_name, service_key

log = logging.getLogger(__name__)

RETRY_S = 5.0  # pause between two attempts to repair an exchange, for example until a node answers
TIDY_S = 600.0


class DataExchanges:
    """Replaces the data of services, and undoes that."""

    def __init__(self, parts: RestoreSwitchParts, server: NodeId) -> None:
        """`server`: this server."""
        self._parts = parts
        self._tables = tables = parts.tables
        self._cache = cache = parts.cache
        self._name_of = partial(node_name, cache, tables)
        self._clock = parts.clock
        self._nodes = parts.nodes
        self._volumes = parts.volumes
        self._server = server
        self._claims = parts.volumes.claims.share(parts.clock, server)
        self._running = RunningTime(parts.clock)
        self._active: set[tuple[str, ...]] = set()  # services whose data this process replaces
        self._resumed: dict[tuple[str, ...], RestoreSwitch] = {}  # by record: interrupted ones whose service starts
        self._retry_at: dict[tuple[str, ...], float] = {}  # by record: the next attempt to remove a half-loaded copy
        self._changed = cache.changed(tables.data_restores, tables.deployments)

    @property
    def claims(self) -> VolumeClaims:
        """The claims that end with this process."""
        return self._claims

    @contextlib.asynccontextmanager
    async def reserved(
        self, deployment: str, service: str, volumes: Sequence[VolumeKey], activity: str = RESTORING
    ) -> AsyncIterator[None]:
        """Refuse all other operations on these volumes of a service until the context ends.

        Raises ConflictError while another one runs, or if a volume's node was removed or waits for a confirmation.
        """
        key = service_key(deployment, service)
        if key in self._active:
            raise ConflictError(f"{deployment}/{service} is being restored", fix="wait until this has finished")
        self._active.add(key)
        try:
            await self._claims.drop_abandoned()
            await FormerCopies(self._tables, self._cache, self._clock, self._nodes).clear_foreign(volumes)
            async with self._claims.hold(volumes, activity):
                named = [key for key in volumes if not is_host_folder(key)]
                self._check_nodes(named)
                await check_orders(self._nodes, map(self._volumes.node_of, named))
                yield
        finally:
            self._active.discard(key)

    def name_copy(self, deployment: str, now: float) -> str:
        """Return an unused name for the deployment with the `kept` volumes."""
        while self._claims.is_held(name := f"{restored_name(deployment)}-{id_at(now)}") or (
            self._parts.copies.volumes_of(name)
        ):
            now += 1.0  # an ID stands for a second
        return name

    @contextlib.asynccontextmanager
    async def loading(
        self,
        deployment: str,
        service: str,
        exchanges: Sequence[ExchangedVolume],
        backup: str,
        *,
        is_temporary: bool = False,
    ) -> AsyncIterator[RestoreSwitch]:
        """Record that a backup is restored into the `kept` volumes. After an error, and always if `is_temporary`, they
        are removed at the end; after a kill, `turn` does it."""
        switch = self._create_switch(deployment, service, restore_record(exchanges, backup, self._clock.now()))
        async with contextlib.AsyncExitStack() as stack:
            if not self._claims.is_held(switch.copy):  # a proof has claimed it
                await stack.enter_async_context(self._claims.hold_copy(switch.copy, RESTORING))
            try:
                await switch.advance("preparing")
                yield switch
            except BaseException as exc:
                with contextlib.suppress(ZlayerError):  # `turn` tries it again
                    await asyncio.shield(switch.settle(exc.what if isinstance(exc, ZlayerError) else ""))
                raise
            if is_temporary:
                await asyncio.shield(switch.remove_copy())

    def _create_switch(self, deployment: str, service: str, record: RestoreRecord) -> RestoreSwitch:
        own = msgspec.structs.replace(record, server=self._server, is_claimed=True)
        return RestoreSwitch(self._parts, deployment, service, own)

    def _check_nodes(self, volumes: Iterable[VolumeKey]) -> None:
        for key in volumes:
            name = volume_name(key)
            if (self._volumes.node_of(key),) not in self._cache.snapshot(self._tables.nodes):
                raise ConflictError(f"the node of volume {name} was removed", fix=RESTORE_ALL)

    async def replace(
        self,
        deployment: str,
        spec: Service,
        record: RestoreRecord,
        prepare: Callable[[], Awaitable[None]],
        *,
        keeps_settings: bool,
        origin: int | None = None,
    ) -> float:
        """Give a service the restored data, and return for how many seconds it was stopped. `prepare` runs meanwhile.

        Raises DataBackupError if the database refuses a password, or if the service does not run with that data. One
        that ran before has its former data again then.
        """
        name, started_at = f"{deployment}/{spec.name}", self._clock.now()
        switch = self._create_switch(deployment, spec.name, record)
        switch.keeps_settings, switch.origin = keeps_settings, origin
        if self._volumes.running.is_serving(deployment, spec.name):
            switch.trial_s = spec.update.healthy_deadline_s
            switch.had_no_error = not self._volumes.running.has_server_error(deployment, spec.name)
        async with switch.closed():
            await prepare()
        await switch.settle()
        if switch.record.is_former:
            raise DataBackupError(
                f"{name} has its former data again: it was not healthy with that of {record.backup}",
                why=switch.problem,
                fix=f"zlayer logs {name}; to use the data of the backup all the same: zlayer restore {name} --undo",
            )
        if not record.keeps_stopped:
            self._parts.starts.check_started(deployment, spec.name, record.backup)
        if switch.problem:
            raise not_running_error(name, record.backup, switch.problem, f"zlayer why {name}")
        check_restored_passwords(name, record.backup, switch.refused)
        return switch.ready_at - started_at

    async def restart(
        self, deployment: str, service: str, backup: str, fill: Callable[[], Awaitable[None]] | None = None
    ) -> float:
        """Like `replace`, without an exchange of volumes. `fill` stops the service, and changes its host folders."""
        started_at = self._clock.now()
        if fill is not None:
            await fill()
        await self._parts.starts.start(deployment, service)
        self._parts.starts.check_started(deployment, service, backup)
        await self._volumes.running.wait(
            Expected(deployment=deployment, service=service, is_confirmed=False), HEALTHY_S
        )
        stopped_s = self._clock.now() - started_at
        check_restored_passwords(
            f"{deployment}/{service}", backup, await self._parts.restore_passwords(deployment, service)
        )
        return stopped_s

    async def undo(self, deployment: str, service: str, replica: int = 0, former: str = "") -> RestoreRecord:
        """Exchange the service's data and the data that the last restore replaced. `replica`: the last restore that
        concerned this one; 0: any. `former`: the ID of an earlier restore. Raises NotFoundError, ConflictError, and
        what the node raises."""
        name = f"{deployment}/{service}{f'/{replica}' if replica else ''}"
        key = service_key(deployment, service)
        records = [record for stored, record in self._records().items() if stored[:2] == key and not record.is_loading]
        found = [record for record in records if not replica or _concerns(record, replica)]
        if former and not (found := [record for record in found if record.id == former]):
            raise NotFoundError(f"there is no former data {former} of {name}", fix="zlayer volume ls")
        if not found:
            raise NotFoundError(
                f"there is no former data of {name}",
                why=f"no restore has replaced it in the last {KEPT_S / 86400:g} days",
            )
        record = max(found, key=lambda record: record.at)
        volumes = {one.volume for one in record.exchanges}
        for later in () if former else records:
            if later.at > record.at and not later.is_former and volumes & {one.volume for one in later.exchanges}:
                raise ConflictError(
                    f"a later restore has replaced data of {deployment}/{service}",
                    fix=f"undo that first: zlayer restore {deployment}/{service} --undo",
                )
        for one in record.exchanges:
            if self._volumes.node_of(one.volume) != one.node:
                raise ConflictError(
                    f"the former data of {name} is on another node",
                    why=f"volume {volume_name(one.volume)} was moved after the restore",
                    fix=f"move it back first: zlayer volume move {volume_name(one.volume)} {self._name_of(one.node)}",
                )
        async with self.reserved(deployment, service, [one.volume for one in record.exchanges]):
            record = self._records().get((*key, record.kept[0]), record)  # the leader may have ended its switch
            if record.is_loading:
                raise NotFoundError(f"there is no former data of {name}", why="the restore did not finish")
            # An interrupted switch is undone, too
            wanted = msgspec.structs.replace(record, is_former=record.is_switching or not record.is_former)
            if not record.is_switching:
                await self._check_not_empty(name, record)
                wanted = msgspec.structs.replace(await self._identify_again(wanted), has_served=True)
            switch = self._create_switch(deployment, service, wanted)
            await self._unlock(record)
            async with switch.closed():
                pass
            await switch.settle()  # an undo stands, whether the service runs or not
        return switch.record

    async def _check_not_empty(self, name: str, record: RestoreRecord) -> None:
        """Raise NotFoundError if the kept volumes are empty, as after a restore on a new machine."""
        kept = {await read_original(self._cache, self._tables, self._nodes, one.kept) for one in record.exchanges}
        if kept == {"empty"}:
            raise NotFoundError(f"there is no former data of {name}", why="its volumes were empty before that restore")

    async def _identify_again(self, wanted: RestoreRecord) -> RestoreRecord:
        """Return the record with the IDs of the present folders: other restores may have replaced one side."""
        exchanges = []
        for one in wanted.exchanges:
            restored_id = one.restored_id
            with contextlib.suppress(HostError, NotServedError):  # a missing folder, or an older node
                call = IdentifyVolume(volume=one.volume if wanted.is_former else one.kept)
                restored_id = await self._nodes.ask(one.node, call)
            exchanges.append(msgspec.structs.replace(one, restored_id=restored_id))
        return msgspec.structs.replace(wanted, restored_id=exchanges[0].restored_id, others=tuple(exchanges[1:]))

    async def watch(self) -> None:
        """One turn of the leader's loop: repair and tidy up, then wait."""
        await self._cache.reached(1)
        await self.turn()
        is_waiting = any(_is_unfinished(record) for record in self._records().values())
        await self._changed.wait(timeout_s=RETRY_S if is_waiting else TIDY_S)

    async def turn(self) -> None:
        """End interrupted restores, and remove former data after some days."""
        await self._claims.drop_abandoned()
        passed_s = self._running.take()
        self._resumed = {key: switch for key, switch in self._resumed.items() if switch.step and switch.is_current()}
        self._retry_at = {key: at for key, at in self._retry_at.items() if at > self._clock.now()}
        for key in self._records():
            try:
                if (record := self._records().get(key)) is not None and not self._is_held(record):
                    if _is_unfinished(record):
                        await self._resume(key, record)
                    elif not await self._follow_rename(key, record):
                        await self._expire(key, record, passed_s)
            except ZlayerError as exc:  # for example, the service was deleted, or its node does not answer
                log.warning("restore not tidied up", extra={"service": "/".join(key[:2]), "why": str(exc)})

    async def _follow_rename(self, key: tuple[str, ...], record: RestoreRecord) -> bool:
        """Give the former data of a removed service to the one that has its volume now. Return whether there is one."""
        deployed = self._cache.find(self._tables.deployments, key[0]).value
        services = deployed.spec.services if deployed is not None and key[1] not in deployed.spec.services else {}
        heirs = [
            name
            for name, service in services.items()
            if service.rtype == "service" and record.volume[1] in data_volume_names(service)
        ]
        restores = self._tables.data_restores
        if len(heirs) != 1 or (stored := self._cache.find(restores, *key)).value != record:
            return False
        writes = (restores.op_delete(key), restores.op_put((*service_key(key[0], heirs[0]), *key[2:]), record))
        await self._cache.write(self._tables, (restores.compare(stored),), writes)
        return True

    def _is_held(self, record: RestoreRecord) -> bool:
        """Return whether a process works on the record: its claim has not ended."""
        is_older = record.is_loading and not record.is_claimed and record.server != self._server
        return self._claims.is_held(record.kept[0], [one.volume for one in record.exchanges]) or (
            is_older and self._clock.now() < record.at + UNCLAIMED_S
        )

    async def _resume(self, key: tuple[str, ...], record: RestoreRecord) -> None:
        """Continue an interrupted switch. It does not wait for the service, so that it holds up no other one."""
        if record.is_loading:  # a pause: each attempt writes locks, and each change of a deployment starts a turn
            if key in self._retry_at:
                return
            self._retry_at[key] = self._clock.now() + RETRY_S
        if key not in self._resumed:
            log.warning("interrupted restore", extra={"service": "/".join(key[:2])})
        switch = self._resumed.setdefault(key, RestoreSwitch(self._parts, key[0], key[1], record))
        async with self._claims.hold_copy(switch.copy, RESTORING):
            await self._unlock(record)
            await switch.settle(waits=False)

    async def _unlock(self, record: RestoreRecord) -> None:
        """End the locks of a killed process."""
        await self._volumes.unlock_dead([one.volume for one in record.exchanges], RESTORING)
        await self._volumes.unlock_dead(
            self._parts.copies.volumes_of(record.kept[0]), "" if record.is_claimed else "is being"
        )

    async def _expire(self, key: tuple[str, ...], record: RestoreRecord, passed_s: float) -> None:
        """Remove former data whose time is over, or count the time."""
        switch, restores = RestoreSwitch(self._parts, key[0], key[1], record), self._tables.data_restores
        if await self._may_delete(record):
            if switch.is_current() and not self._is_held(record):
                await switch.remove_copy(f"former data of {key[0]}/{key[1]} was removed")
        elif passed_s and (stored := self._cache.find(restores, *key)).value == record:
            counted = msgspec.structs.replace(record, kept_s=record.kept_s + passed_s)
            await self._cache.write(self._tables, (restores.compare(stored),), (restores.op_put(key, counted),))

    async def _may_delete(self, record: RestoreRecord) -> bool:
        copy = DataCopy(kind="former", original="has data", kept_s=record.kept_s)
        for one in record.exchanges:
            if decide_deletion(copy) == "delete":  # only then its node is asked
                original = await read_original(self._cache, self._tables, self._nodes, one.volume)
                copy = msgspec.structs.replace(copy, original=original)
        return decide_deletion(copy) == "delete"

    def _records(self) -> Mapping[tuple[str, ...], RestoreRecord]:
        return {key: record.value for key, record in self._cache.snapshot(self._tables.data_restores).items()}


def _is_unfinished(record: RestoreRecord) -> bool:
    return record.is_loading or record.is_switching or record.is_starting


def check_restored_passwords(name: str, backup: str, refused: Sequence[str]) -> None:
    """Raise DataBackupError if a database with older data refuses a present password. `name`: DEPLOYMENT/SERVICE."""
    if refused and refused[0].startswith("login "):
        raise DataBackupError(
            f"{name} has the data of {backup}, but refuses the {refused[0]}, which a service uses",
            why="in this data, that role is missing or may not log in",
            fix=f"create that login in `zlayer db shell {name}`; or go back: zlayer restore {name} --undo",
        )
    if refused:
        store = "write it there" if refused[0].startswith("env.") else f"zlayer secret set {refused[0]}"
        raise DataBackupError(
            f"{name} has the data of {backup}, but refuses the password in {refused[0]}",
            why="the backup has an earlier password, which zlayer could not replace",
            fix=f"store the password of that time: {store}; or go back: zlayer restore {name} --undo",
        )


def _concerns(record: RestoreRecord, replica: int) -> bool:
    """Return whether a restore replaced the volumes of this replica."""
    return any(one.volume[2:] in ((), (str(replica),)) for one in record.exchanges)
