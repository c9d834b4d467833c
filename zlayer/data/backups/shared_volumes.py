"""Before a recovery starts a service, fills its volumes whose best backup another service has made."""

from collections.abc import Mapping, Sequence, Set

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_restores import DataRestores
from zlayer.data.backups.in_place_restores import InPlaceRestore
from zlayer.data.backups.shared_volumes_core import Offer, choose_offers, is_filled, list_written, name_mount
from zlayer.data.volumes.lost_data import find_lost, is_waiting
from zlayer.errors import ConflictError
from zlayer.model.deployment import Service
from zlayer.model.storage.data import WITHOUT_DATA, DataBackup, DataRestored
from zlayer.store import service_key


class SharedVolumes:
    """The volumes of one service that waits for its data. Methods raise as `DataRestores.restore`."""

    def __init__(
        self, backups: DataBackups, restores: DataRestores, deployment: str, service: str, targets: Sequence[str]
    ) -> None:
        """`targets`: those that can be read."""
        self._restores = restores
        self._cache, self._tables = restores.parts.cache, restores.parts.tables
        self._deployment = deployment
        self._spec = restores.find_service(deployment, service)
        self._services = self._cache.snapshot(self._tables.deployments)[deployment.lower(),].value.spec.services
        holdings = {name: backups.holdings(deployment, name).at_targets(targets) for name in self._services}
        self._own = choose_offers([holdings[service]])
        self._offers = choose_offers(holdings.values())
        self._mounts = [name_mount(volume) for volume in self._spec.volumes if volume.name or volume.host]

    async def fill(self, *, is_chosen: bool) -> Set[str]:
        """Restore the other services' backups, and start none of these services. Return the volumes that the service's
        own restore must leave alone. `is_chosen`: by zlayer; a backup that the user has named is restored whole."""
        is_database = any(offer.is_database for offer in self._own.values())
        own = self._own.keys() if is_database else set() if is_chosen else list_written(self._spec).keys()
        offers = {mount: offer for mount, offer in self._offers.items() if mount not in own}
        spared = set()
        for mount in (mount for mount in self._mounts if mount in offers):
            offer = offers[mount]
            if await self._is_filled(mount):
                spared.add(mount)
            elif offer.spec.name == self._spec.name:
                continue
            elif isinstance(offer.source, DataBackup) and not offer.is_database:
                await self._restore_files(offer.spec, offer.source, offers)
                spared.add(mount)
            elif not is_database and is_waiting(self._cache, self._tables, self._deployment, offer.spec.name):
                database = f"{self._deployment}/{offer.spec.name}"
                raise ConflictError(
                    f"{self._deployment}/{self._spec.name} was not restored",
                    why=f"it shares a volume with the database {database}, which still waits for its data",
                    fix=f"zlayer restore {database}, and then repeat this",
                )
            else:
                spared.add(mount)
        return spared

    async def start_if_complete(self, spared: Set[str]) -> DataRestored | None:
        """Start the service if its own backup has nothing to add to the `spared` volumes. None: it was not started."""
        existing = {key[1] for key in self._cache.snapshot(self._tables.volumes) if key[0] == self._deployment.lower()}
        # A service that only reads would be useless without any of its volumes
        wanted = list_written(self._spec).keys() or self._mounts
        if not spared or not (self._own.keys() or existing.intersection(wanted)) <= spared:
            return None
        offer, name = min((self._offers[mount] for mount in spared), key=lambda offer: offer.rank), self._spec.name
        backup = offer.source
        if not isinstance(backup, DataBackup):
            at = backup.span.until
            backup = DataBackup(
                id="", deployment=self._deployment, service=offer.spec.name, method="postgres", made_at=at
            )
        took_s = await self._restores.exchanges.restart(self._deployment, name, backup.id)
        return DataRestored(backup=backup, deployment=self._deployment, service=name, took_s=took_s, can_undo=False)

    async def _restore_files(self, writer: Service, backup: DataBackup, offers: Mapping[str, Offer]) -> None:
        best = [mount for mount, offer in offers.items() if offer.spec.name == writer.name]
        spared = list_written(writer).keys() - {mount for mount in best if not await self._is_filled(mount)}
        restore = InPlaceRestore(self._restores.parts, self._deployment, writer, backup, 0, spared=spared, starts=False)
        await restore.spare_intact_replicas()
        await self._restores.complete(restore.run(overwrites_folders=False))

    async def _is_filled(self, mount: str) -> bool:
        cache, tables, deployment = self._cache, self._tables, self._deployment.lower()
        scales = cache.snapshot(tables.scale)
        since = scales[service_key(deployment, self._spec.name)].value.at
        writers = [
            stored.value
            for name, spec in self._services.items()
            if mount in list_written(spec) and (stored := scales.get(service_key(deployment, name))) is not None
            if spec.rtype == "service" or stored.value.reason == WITHOUT_DATA
        ]
        if not any(volume.name == mount for spec in self._services.values() for volume in spec.volumes):
            # A host folder has no record. Its restore leaves the files alone that it finds there
            return not is_waiting(cache, tables, deployment, self._offers[mount].spec.name)
        records = {
            key: one.value for key, one in cache.snapshot(tables.volumes).items() if key[:2] == (deployment, mount)
        }
        is_replaced = all(record.replaced_at > max(since, record.released_at) for record in records.values())
        has_files = is_replaced and not await find_lost(cache, tables, self._restores.parts.nodes, records)
        return is_filled(writers, since, is_replaced=is_replaced, has_files=has_files)
