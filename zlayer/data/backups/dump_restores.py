"""Replaces the application's database by a user's dump, as a restore in place whose data comes from the client."""

import contextlib
from collections.abc import AsyncIterator

import msgspec

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.in_place_restores import InPlaceRestore, RestoreParts
from zlayer.data.databases.access import require_database
from zlayer.errors import InvalidError, LossNotConfirmedError
from zlayer.link.work import ContainerRef, LoadDump
from zlayer.model.deployment import Deployment, Service
from zlayer.model.storage.data import DataBackup, DataPart, DumpLoaded
from zlayer.model.storage.row_security_core import advise_login, describe_exposure

HOLD_S = 3600.0  # from the end of the load until the present server has stopped


class DumpRestore:
    """One load."""

    def __init__(
        self,
        parts: RestoreParts,
        backups: DataBackups,
        deployment: str,
        spec: Service,
        chunks: AsyncIterator[bytes],
        *,
        accepts_exposure: bool,
    ) -> None:
        """`accepts_exposure`: also load a dump whose row security would restrict no login. Raises InvalidError."""
        self._accepts_exposure = accepts_exposure
        self._open_calls = contextlib.AsyncExitStack()
        self._parts = parts
        self._backups = backups
        self._deployment = deployment
        self._chunks = chunks
        self._database = require_database(deployment, spec)
        self._loaded = DumpLoaded(found="")
        if not self._database.volume or spec.copy_of:
            raise InvalidError(
                f"{deployment}/{spec.name} cannot get the data of a dump",
                why="it is a restored copy" if spec.copy_of else "its data is not in one named volume",
                fix=f"run SQL in the present database: zlayer db shell {deployment}/{spec.name} < FILE",
            )

    async def run(self) -> DumpLoaded:
        """Load the dump, and wait until the service runs. Raises as `DataRestores.restore`."""
        database = self._database
        self._backups.find_replica(self._deployment, database.service.name)  # refuses before anything is created
        # Like a backup without files, so the present ones stay; as old as any, so each `release` is later
        backup = DataBackup(
            id="the dump",
            deployment=self._deployment,
            service=database.service.name,
            method=database.engine,
            made_at=0.0,
            parts=(DataPart(name=database.volume, file=""),),
        )
        restore = InPlaceRestore(self._parts, self._deployment, database.service, backup, 0, load=self._load)
        async with self._open_calls:
            restored = await restore.run(overwrites_folders=False)
        return msgspec.structs.replace(self._loaded, stopped_s=restored.stopped_s, releases=restored.later_releases)

    async def _load(self, copy: Deployment) -> DumpLoaded:
        service = self._database.service
        new = await self._parts.copies.start(copy, service.name)
        present, _ = self._backups.find_replica(self._deployment, service.name)
        call = LoadDump(
            present=ContainerRef.of(present),
            new=ContainerRef.of(new),
            engine=self._database.engine,
            command=service.command.words,
            hold_s=HOLD_S,
        )
        answer = self._parts.nodes.stream(new.node, call, self._chunks)
        self._open_calls.push_async_callback(answer.aclose)
        self._loaded = msgspec.json.decode(await anext(answer), type=DumpLoaded)
        security = self._loaded.row_security
        if security and (security.empty_groups or not security.has_login) and not self._accepts_exposure:
            advice = advise_login(security, f"{self._deployment}/{service.name}")
            fix = f"add --yes if the app filters its rows itself. Otherwise, first {advice}"
            raise LossNotConfirmedError("the dump was not loaded", why=describe_exposure(security), fix=fix)
        return self._loaded
