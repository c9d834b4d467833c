"""Before a recovery starts a service, fills its volumes whose best backup is not the service's latest one."""

from collections.abc import Mapping, Sequence, Set

from zlayer.control.admission.missing_data import list_missing
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.backups.in_place_restores import InPlaceRestore
from zlayer.data.backups.recovery_plan_core import Offer, list_written, name_mount
from zlayer.data.backups.restored_starts import read_offers
from zlayer.data.volumes.lost_data import find_lost, is_waiting
from zlayer.errors import ConflictError
from zlayer.model.storage.data import PRESENT_FILES, UNSAVED_VOLUMES, DataBackup, DataRestored
from zlayer.model.storage.host_folders import SLASH
from zlayer.model.storage.missing_data_core import describe_mount, select_mounted
from zlayer.model.storage.volumes import has_replica


class SharedVolumes:
    """The volumes of one service that waits for its data. Methods raise as `DataRestores.restore`."""

    def __init__(
        self, backups: DataBackups, restores: DataRestores, deployment: str, service: str, targets: Sequence[str]
    ) -> None:
        """`targets`: those that can be read."""
        self._restores = restores
        self._cache, self._tables = restores.parts.cache, restores.parts.tables
        self._deployment, self._name = deployment, f"{deployment}/{service}"
        self._spec = restores.find_service(deployment, service)
        deployed = self._cache.snapshot(self._tables.deployments)[deployment.lower(),].value.spec
        self._own = read_offers(backups, deployed, targets, only=service)
        self._offers = read_offers(backups, deployed, targets)
        self._mounts = [name_mount(volume) for volume in self._spec.volumes if volume.name or volume.host]
        self._is_database = any(offer.is_database for offer in self._own.values())

    def find_inherited(self) -> DataBackup | None:
        """Return the database's backup if it was made under another name of the service."""
        offer = max(self._own.values(), key=lambda one: one.rank, default=None)
        is_inherited = offer is not None and offer.is_database and offer.is_inherited
        return offer.source if is_inherited and offer is not None and isinstance(offer.source, DataBackup) else None

    async def fill(self, *, is_chosen: bool) -> Set[str]:
        """Restore the other services' backups, and start none of these services. Return the volumes that the service's
        own restore must leave alone. `is_chosen`: by zlayer; a backup that the user has named is restored whole."""
        own: Set[str] = set() if is_chosen else list_written(self._spec).keys()
        if self._is_database and (not is_chosen or any(map(self._is_missing, self._own))):
            own = self._own.keys()
            if is_chosen:
                await self._refuse_replacing_files()
        offers = {mount: offer for mount, offer in self._offers.items() if mount not in own}
        spared = set()
        for mount in (mount for mount in self._mounts if mount not in own):
            offer = offers.get(mount)
            is_own = offer is not None and self._is_own(offer)
            if is_own and mount.startswith(SLASH):
                continue  # the restore leaves the files of a bind mount alone, and reports that
            if not self._is_missing(mount):
                spared.add(mount)
            elif offer is None or is_own:
                continue
            elif isinstance(offer.source, DataBackup) and not offer.is_database:
                await self._restore_files(offer, offer.source, offers)
                spared.add(mount)
            elif not self._is_database and is_waiting(self._cache, self._tables, self._deployment, offer.spec.name):
                database = f"{self._deployment}/{offer.spec.name}"
                raise ConflictError(
                    f"{self._name} was not restored",
                    why=f"it shares a volume with the database {database}, which still waits for its data",
                    fix=f"zlayer restore {database}, and then repeat this",
                )
            else:
                spared.add(mount)
        return spared

    async def start_if_complete(self, spared: Set[str]) -> DataRestored | None:
        """Start the service if its own backup has nothing to add to the `spared` volumes. None: it was not started."""
        recorded = {key[1] for key in self._cache.snapshot(self._tables.volumes) if key[0] == self._deployment.lower()}
        if any(volume.name in self._own.keys() - recorded for volume in self._spec.volumes):
            return None  # the volume was removed, and would start empty
        # A service that only reads would be useless without any of its volumes
        needed = self._own.keys() or recorded.intersection(list_written(self._spec) or self._mounts)
        missing = select_mounted(self._spec, list_missing(self._cache, self._tables, self._deployment))
        if not needed <= spared or (missing and not needed):
            return None
        backup, found = self._describe_data(spared)
        took_s = await self._restores.exchanges.restart(self._deployment, self._spec.name, backup.id)
        return DataRestored(
            backup=backup,
            deployment=self._deployment,
            service=self._spec.name,
            took_s=took_s,
            found=found,
            can_undo=False,
        )

    def _is_own(self, offer: Offer) -> bool:
        """Return whether the service's own restore takes this source."""
        is_maker = offer.spec.name == self._spec.name and not offer.is_inherited
        return is_maker and (offer.is_latest or offer.is_database)

    def _describe_data(self, spared: Set[str]) -> tuple[DataBackup, str]:
        """Return the oldest backup among those of the volumes, and `DataRestored.found`."""
        volumes = self._cache.snapshot(self._tables.volumes).items()
        since = self._cache.snapshot(self._tables.scale)[self._deployment.lower(), self._spec.name].value.at
        unchanged = {
            key[1] for key, one in volumes if key[0] == self._deployment.lower() and one.value.replaced_at < since
        }
        offers = {mount: self._offers[mount] for mount in spared - unchanged if mount in self._offers}
        oldest = min(offers.values(), key=lambda offer: offer.rank, default=None)
        if oldest is None or any(self._has_other_backup(mount, offer) for mount, offer in offers.items()):
            now = self._restores.parts.clock.now()
            none = DataBackup(id="", deployment=self._deployment, service=self._spec.name, method="files", made_at=now)
            return none, UNSAVED_VOLUMES if self._offers.keys().isdisjoint(self._mounts) else PRESENT_FILES
        if isinstance(oldest.source, DataBackup):
            return oldest.source, ""
        at = oldest.source.span.until
        return DataBackup(
            id="", deployment=self._deployment, service=oldest.spec.name, method="postgres", made_at=at
        ), ""

    def _has_other_backup(self, mount: str, offer: Offer) -> bool:
        """Return whether an operator has restored another backup into a volume than the offered one."""
        key = self._deployment.lower(), mount
        records = (stored.value for stored in self._cache.snapshot(self._tables.data_restores).values())
        restores = (one for one in records if any(exchange.volume[:2] == key for exchange in one.exchanges))
        last = max((one for one in restores if not one.is_loading), key=lambda one: one.at, default=None)
        return last is not None and isinstance(offer.source, DataBackup) and last.backup != offer.source.id

    async def _restore_files(self, offer: Offer, backup: DataBackup, offers: Mapping[str, Offer]) -> None:
        best = {mount for mount, other in offers.items() if other == offer and self._is_missing(mount)}
        parts, spared = self._restores.parts, list_written(offer.spec).keys() - best
        restore = InPlaceRestore(parts, self._deployment, offer.spec, backup, 0, spared=spared, starts=False)
        await restore.spare_intact_replicas()
        await self._restores.complete(restore.run(overwrites_folders=False))

    async def _refuse_replacing_files(self) -> None:
        """A database's backup is restored whole. Raise ConflictError if that would replace a volume's files."""
        cache, tables = self._cache, self._tables
        keys = [key for key in cache.snapshot(tables.volumes) if key[0] == self._deployment.lower()]
        named = {volume.name for volume in self._spec.volumes if volume.name in self._own}
        intact = {key for key in keys if key[1] in named and not (has_replica(key) or self._is_missing(key[1]))}
        if with_files := intact - await find_lost(cache, tables, self._restores.parts.nodes, intact):
            raise ConflictError(
                f"{self._name} was not restored: {describe_mount(min(with_files))} has files, which may be newer",
                why="the volumes of a database only fit together with those of the same backup",
                fix=f"to replace all of them: zlayer restore {self._name}; to keep them: zlayer start {self._name}",
            )

    def _is_missing(self, mount: str) -> bool:
        return any(key[1] == mount for key in list_missing(self._cache, self._tables, self._deployment))
