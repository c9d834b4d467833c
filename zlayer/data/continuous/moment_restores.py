"""Restores PostgreSQL to a moment of its continuous backup: in place, beside the service, or one table."""

import contextlib
from collections.abc import AsyncIterator

import msgspec

from zlayer.data.backups.data_core import choose_database
from zlayer.data.backups.in_place_restores import InPlaceRestore
from zlayer.data.backups.recovery_core import choose_recovery, list_moments
from zlayer.data.continuous.moment_copies import MomentCopies, Source
from zlayer.data.continuous.replays_core import find_data_folder, name_unlogged
from zlayer.data.databases.major_upgrades_core import find_server
from zlayer.data.node_calls import NodeImages, check_orders, with_columns
from zlayer.errors import ZlayerError
from zlayer.link.work import ContainerRef, CopyTable, ListTables, TransferDatabases
from zlayer.model.allocation import AllocationStatus
from zlayer.model.deployment import Deployment
from zlayer.model.ids import NodeId
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import (
    DataRestored,
    DataRestoreRequest,
    DumpLoaded,
    Moment,
    TableRestored,
    restored_name,
)
from zlayer.model.storage.moments_core import Covering, find_covering, format_utc, refuse_moment
from zlayer.model.storage.volumes import volume_name


class MomentRestores:
    """Methods raise as `DataRestores.restore`, and NotFoundError for a moment that no target has. They continue when
    the caller is cancelled."""

    def __init__(self, copies: MomentCopies, images: NodeImages) -> None:
        self._copies = copies
        self._restores = copies.restores
        self._parts = copies.restores.parts
        self._images = images

    async def restore(
        self, deployment: str, service: str, at: Moment | Covering, request: DataRestoreRequest
    ) -> DataRestored:
        """Restore the service to a moment."""
        if request.is_beside:
            return await self._restores.complete(self._restore_beside(deployment, service, at))
        return await self._restores.complete(self._restore_in_place(deployment, service, at, request))

    async def restore_table(self, deployment: str, service: str, at: Moment, table: str) -> TableRestored:
        """Restore one table as of a moment into the database `NAME_restored` of the running server."""
        return await self._restores.complete(self._restore_table(deployment, service, at, table))

    @contextlib.asynccontextmanager
    async def _opened(self, deployment: str, service: str, at: Moment | Covering) -> AsyncIterator[Source]:
        """Yield a moment after the last changes were uploaded. Its snapshots stay until the end."""
        continuous, wanted = self._copies.continuous, None if isinstance(at, str | Covering) else at
        async with continuous.held(deployment, service):
            if isinstance(at, Covering):
                yield await self._copies.open(deployment, service, at)
                return
            errors = await continuous.refresh(deployment, service)
            record = continuous.find(deployment, service)
            while (covering := self._find_covering(deployment, service, record, wanted)) is not None:
                try:
                    source = await self._copies.open(deployment, service, covering)
                except ZlayerError as exc:  # another target may have it
                    others = tuple(one for one in record.targets if one.target != covering.target)
                    errors, record = (exc, *errors), msgspec.structs.replace(record, targets=others)
                    continue
                yield source
                return
        if errors:
            raise errors[0]
        earlier = (one.id for one in self._copies.backups.list(deployment, service) if one.made_at <= (wanted or 0.0))
        raise refuse_moment(f"{deployment}/{service}", record, wanted, next(earlier, ""))

    def _find_covering(
        self, deployment: str, service: str, record: ContinuousRecord, at: float | None
    ) -> Covering | None:
        if at is not None:
            return find_covering(record, at)
        moments = (one for one in list_moments(record) if not 0 < record.emptied_at <= one.span.since)
        chosen = choose_recovery(self._copies.backups.holdings(deployment, service).only(moments))
        return chosen if isinstance(chosen, Covering) else None

    async def _restore_in_place(
        self, deployment: str, service: str, at: Moment | Covering, request: DataRestoreRequest
    ) -> DataRestored:
        parts, spec, committed_at = self._parts, self._restores.find_service(deployment, service), 0.0
        node, started_at = parts.loads.find_service_node(deployment, service), parts.clock.now()
        async with contextlib.AsyncExitStack() as reading:
            source = await reading.enter_async_context(self._opened(deployment, service, at))
            server = find_server(spec, await self._images.read_config(node, spec.image))
            folder = find_data_folder(f"{deployment}/{service}", source.content, spec, server)

            async def load(copy: Deployment) -> DumpLoaded:
                nonlocal committed_at
                if folder is not None:
                    committed_at = await self._copies.replay(source, copy, folder, is_copy=False)
                else:
                    committed_at = await self._upgrade(source, copy)
                await reading.aclose()
                return DumpLoaded(found="")

            restore = InPlaceRestore(parts, deployment, spec, source.backup, request.replica, load=load)
            restored = await restore.run(overwrites_folders=request.overwrites_folders)
        restored = msgspec.structs.replace(restored, took_s=parts.clock.now() - started_at)
        return await self._describe(restored, source, committed_at)

    async def _upgrade(self, source: Source, copy: Deployment) -> float:
        """Load the moment's databases into the new server of `copy`, which has a later major version."""
        loader = await self._copies.start(copy)
        async with self._serving(source, loader.node) as (reader, committed_at):
            call = TransferDatabases(source=ContainerRef.of(reader), target=ContainerRef.of(loader), is_trial=False)
            await self._parts.nodes.ask(loader.node, call)
        return committed_at

    @contextlib.asynccontextmanager
    async def _serving(self, source: Source, node: NodeId) -> AsyncIterator[tuple[AllocationStatus, float]]:
        """Yield a temporary server with the moment's data, and the time of its last commit."""
        async with self._copies.temporary(source, source.content.spec, node) as copy:
            committed_at = await self._copies.fill(source, copy)
            yield await self._copies.start(copy), committed_at

    async def _restore_beside(self, deployment: str, service: str, at: Moment | Covering) -> DataRestored:
        parts, name, started_at = self._parts, restored_name(deployment), self._parts.clock.now()
        parts.copies.check_unused(name)
        await check_orders(parts.nodes, [parts.loads.find_service_node(deployment, service)])
        async with self._opened(deployment, service, at) as source:
            copy = parts.loads.define_copy(deployment, source.content.spec, name)
            try:
                committed_at = await self._copies.fill(source, copy)
                await self._copies.start(copy)
            except ZlayerError:
                await parts.copies.remove(name)  # the unfinished copy would block the next restore
                raise
        restored = DataRestored(
            backup=source.backup,
            deployment=name,
            service=service,
            took_s=parts.clock.now() - started_at,
            used_volumes=tuple(map(volume_name, parts.copies.volumes_of(name))),
        )
        return await self._describe(restored, source, committed_at)

    async def _describe(self, restored: DataRestored, source: Source, committed_at: float) -> DataRestored:
        tables = source.content.tables
        with contextlib.suppress(ZlayerError):  # the base's list may only be older
            replica, _ = self._copies.backups.find_replica(restored.deployment, restored.service)
            tables = await self._parts.nodes.ask(replica.node, ListTables(place=ContainerRef.of(replica)))
        return msgspec.structs.replace(
            restored,
            found=f"all commits up to {format_utc(committed_at or source.backup.made_at)}",
            committed_at=committed_at,
            emptied_tables=name_unlogged(tables),
        )

    async def _restore_table(self, deployment: str, service: str, at: Moment, table: str) -> TableRestored:
        nodes, (replica, _) = self._parts.nodes, self._copies.backups.find_replica(deployment, service)
        async with self._opened(deployment, service, at) as source, self._serving(source, replica.node) as (reader, _):
            tables = await nodes.ask(reader.node, ListTables(place=ContainerRef.of(reader)))
            names = sorted({one.database for one in tables if one.name})
            database, name = choose_database(f"{deployment}/{service}", names, table)
            replica, _ = self._copies.backups.find_replica(deployment, service)
            call = CopyTable(
                source=ContainerRef.of(reader), place=ContainerRef.of(replica), database=database, table=name
            )
            rows = await nodes.ask(replica.node, call)
        restored = TableRestored(backup=source.backup, database=database, table=name, rows=rows)
        return await with_columns(nodes, replica, restored)
