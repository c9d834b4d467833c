"""Restores a service from what the request names, or from the newest backups of its volumes."""

import contextlib
import logging
from collections.abc import Sequence, Set

import msgspec

from zlayer.data.backups.branches_core import describe_branch
from zlayer.data.backups.recovery_core import Holdings, choose_restore, find_earlier_data, find_emptied_at
from zlayer.data.backups.recovery_plan_core import choose_own_source
from zlayer.data.backups.restore_choice_core import advise_earlier_data, choose_by_volume
from zlayer.data.backups.restored_starts import read_holdings
from zlayer.data.backups.shared_volumes import SharedVolumes
from zlayer.data.backups.target_listings import TargetListings
from zlayer.data.continuous.moment_copies import MomentCopies
from zlayer.data.continuous.moment_restores import MomentRestores
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.errors import ConflictError, DataBackupError
from zlayer.model.storage.data import DataBackup, DataRestored, DataRestoreRequest
from zlayer.model.storage.host_folders import saved_volume_names
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted
from zlayer.model.storage.moments_core import Covering
from zlayer.model.storage.recovery_plans import RestoreChoice

log = logging.getLogger(__name__)


class Recoveries:
    """The restores of services from the backups of their volumes."""

    def __init__(self, copies: MomentCopies, moments: MomentRestores, listings: TargetListings) -> None:
        self._copies = copies
        self._backups = copies.backups
        self._moments = moments
        self._listings = listings

    def choose(self, deployment: str, service: str) -> RestoreChoice:
        """Return what a restore takes if it names no backup. Asks no target."""
        parts = self._copies.restores.parts
        lacks_data = is_waiting(parts.cache, parts.tables, deployment, service)
        stored = parts.cache.snapshot(parts.tables.data_targets)

        def choose_at(targets: Sequence[str]) -> RestoreChoice:
            return choose_by_volume(
                deployment, *self._read_holdings(deployment, service, targets), is_waiting=lacks_data
            )

        choice = choose_at([name for (name,) in stored])
        if not lacks_data:
            return choice
        # One target is enough for a recovery. A failed one may answer again, so its backups are still named
        readable = choose_at([name for (name,), one in stored.items() if not one.value.problem])
        return msgspec.structs.replace(readable, sources=choice.sources) if readable.sources else choice

    async def restore(self, deployment: str, service: str, request: DataRestoreRequest) -> DataRestored:
        """Raises as `MomentRestores`, and ConflictError if the data may be that of another branch. A `source` in
        the request is a service of the same deployment."""
        is_open = request.at is None and not (request.backup or request.source)
        parts = self._copies.restores.parts
        if (lacks_data := is_waiting(parts.cache, parts.tables, deployment, service)) and not request.is_beside:
            await self._refuse_strangers(f"{deployment}/{service}")
            unknown = await parts.missing.update(deployment)
            if is_open and (own := select_mounted(self._copies.restores.find_service(deployment, service), unknown)):
                raise ConflictError(
                    f"{deployment}/{service} was not restored: {describe_mount(own[0])} may have files",
                    why="its node does not answer, or another operation works on it",
                    fix="repeat this when `zlayer volume ls` shows neither",
                )
        targets: Sequence[str] = [view.name for view in self._backups.targets.list()]
        holdings = self._backups.holdings(deployment, service)
        if is_open and (lacks_data or find_emptied_at(holdings)):
            targets = await self._read_targets(deployment, service)
            holdings = self._backups.holdings(deployment, service).at_targets(targets)
        if is_open and not (lacks_data or request.is_beside):  # `SharedVolumes` chooses for a service that waits
            choice = choose_by_volume(deployment, *self._read_holdings(deployment, service, targets), is_waiting=False)
            choice.check(f"{deployment}/{service}")
            if choice.backup is not None:
                return await self._restore_from(deployment, service, _name_backup(request, choice.backup))
        source = (choose_own_source if lacks_data else choose_restore)(holdings) if is_open else None
        spared: Set[str] = set()
        if lacks_data and not (request.is_beside or request.replica):
            shared = SharedVolumes(self._backups, self._copies.restores, deployment, service, targets)
            spared = await shared.fill(is_chosen=is_open)
            if is_open and (started := await shared.start_if_complete(spared)):
                # The restore of another deployed service reports the earlier data of that service's backup
                maker = started.backup.service
                is_reported = maker != service and self._backups.places.find_service(deployment, maker) is not None
                return started if is_reported else self._with_earlier_data(started, service)
            if is_open and (inherited := shared.find_inherited()) is not None:
                request = _name_backup(request, inherited)
        if request.source:
            return await self._restore_from(deployment, service, request)
        if at := (source if isinstance(source, Covering) else request.at):
            restored = await self._moments.restore(deployment, service, at, request)
        else:
            restored = await self._copies.restores.restore(
                deployment,
                service,
                source.id if isinstance(source, DataBackup) else request.backup,
                is_beside=request.is_beside,
                replica=request.replica,
                overwrites_folders=request.overwrites_folders,
                is_chosen=is_open,
                spared=spared,
            )
        return self._with_earlier_data(restored, service)

    def _with_earlier_data(self, restored: DataRestored, service: str) -> DataRestored:
        own, others = self._read_holdings(restored.backup.deployment, service)
        return msgspec.structs.replace(
            restored,
            earlier_data=find_earlier_data(own, restored.backup) if restored.backup.service == service else "",
            earlier_commands=advise_earlier_data(own, others, restored.backup),
        )

    async def _restore_from(self, deployment: str, service: str, request: DataRestoreRequest) -> DataRestored:
        return self._with_earlier_data(await self._copies.restores.restore_from(deployment, service, request), service)

    def _read_holdings(
        self, deployment: str, service: str, targets: Sequence[str] | None = None
    ) -> tuple[Holdings, Sequence[Holdings]]:
        """Return what the targets have of the service, and of the deployment's other services. The service's own
        backups at a removed target count, because its restore names that target."""
        parts = self._copies.restores.parts
        deployed = parts.cache.find(parts.tables.deployments, deployment.lower()).value
        others = [name for name in deployed.spec.services if name != service] if deployed is not None else []
        own, *rest = read_holdings(self._backups, deployment, [service, *others], targets)
        if not is_waiting(parts.cache, parts.tables, deployment, service):
            own = own.only(self._backups.holdings(deployment, service).sources)
        return own, rest

    async def _refuse_strangers(self, name: str) -> None:
        """A state from a file may be older than a recovery, whose server has the newer data."""
        targets = self._backups.targets
        for view in targets.list():
            with contextlib.suppress(DataBackupError):  # another target may be enough
                if strangers := await self._listings.find_strangers(view.name):
                    raise ConflictError(
                        f"{name} was not restored: {view.name} has another branch of this cluster",
                        why=f"{' and '.join(map(describe_branch, strangers))} may have newer data",
                        fix=f"to take that branch: zlayer backup restore --from {view.address} --at "
                        f"{strangers[-1].writer}; to keep this one: "
                        f"zlayer node confirm --branch {targets.lineage.writer}",
                    )

    async def _read_targets(self, deployment: str, service: str) -> Sequence[str]:
        """Bring the records up to date, and return the targets that could be read: one of them is enough."""
        readable, errors = [], []
        for view in self._backups.targets.list():
            try:
                await self._listings.compare(view.name, deployment.lower())
                for error in await self._copies.continuous.refresh(deployment, service, view.name):
                    raise error
                readable.append(view.name)
            except DataBackupError as exc:
                log.warning("backups not listed", extra={"target": view.name, "why": str(exc)})
                errors.append(exc)
        holdings = self._backups.holdings(deployment, service)
        is_reader = holdings.spec is not None and not saved_volume_names(holdings.spec)
        if errors and not (is_reader or holdings.at_targets(readable).sources):
            raise errors[0]
        return readable


def _name_backup(request: DataRestoreRequest, backup: DataBackup) -> DataRestoreRequest:
    return msgspec.structs.replace(request, source=f"{backup.deployment}/{backup.service}", backup=backup.id)
