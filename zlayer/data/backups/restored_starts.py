"""Starts a service after a restore, unless one of its volumes still lacks data that a backup has."""

from collections.abc import Collection, Mapping, Sequence

import msgspec

from zlayer.control import Admission
from zlayer.control.admission.missing_data import list_missing
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.recovery_core import Holdings
from zlayer.data.backups.recovery_plan_core import Offer, choose_offers
from zlayer.data.volumes.lost_data import MissingData, is_waiting
from zlayer.errors import DataBackupError
from zlayer.model.deployment import Deployment
from zlayer.model.jobs import has_runs
from zlayer.model.storage.data import NOT_RUNNING_YET
from zlayer.model.storage.missing_data_core import advise_restore, describe_mount, select_mounted
from zlayer.model.storage.volumes import VolumeKey
from zlayer.store import Tables, WatchCache


def read_offers(
    backups: DataBackups, spec: Deployment, targets: Collection[str] | None = None, only: str = ""
) -> Mapping[str, Offer]:
    """Return `choose_offers` for a deployment. `targets`: None for all. `only`: the one service that may restore."""
    services = [name for name in spec.services if only in ("", name)]
    return choose_offers(read_holdings(backups, spec.name, services, targets))


def read_holdings(
    backups: DataBackups, deployment: str, services: Sequence[str], targets: Collection[str] | None
) -> Sequence[Holdings]:
    """Return what these targets have of each service. `targets`: None for all."""
    holdings = [backups.holdings(deployment, name) for name in services]
    if targets is not None:
        leftovers = [one for own in holdings[:1] for one in own.leftovers if one.target in targets]
        holdings = [msgspec.structs.replace(own.at_targets(targets), leftovers=leftovers) for own in holdings]
    return holdings


class RestoredStarts:
    """Ends the waits of restored services. Methods may raise StoreError."""

    def __init__(
        self, tables: Tables, cache: WatchCache, backups: DataBackups, services: Admission, missing: MissingData
    ) -> None:
        self._tables, self._cache, self._backups, self._services = tables, cache, backups, services
        self.missing = missing

    async def start(self, deployment: str, service: str) -> None:
        """Start a service that has got its data, and give up the volumes that no backup has. A job only stops waiting
        for its data. Raises NotFoundError."""
        deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
        spec = deployed.spec.services.get(service) if deployed is not None else None
        if spec is not None and has_runs(spec) and not is_waiting(self._cache, self._tables, deployment, service):
            return
        if not self._list_unfilled(deployment, service):
            await self._services.start(deployment, service)

    def check_started(self, deployment: str, service: str, backup: str) -> None:
        """Raise DataBackupError if `start` has left the service stopped."""
        if unfilled := self._list_unfilled(deployment, service):
            name = f"{deployment}/{service}"
            raise DataBackupError(
                f"{name} has the data of {backup or 'its backup'}, {NOT_RUNNING_YET}",
                why=f"{describe_mount(unfilled[0])} still lacks its data",
                fix=advise_restore(name),
            )

    def _list_unfilled(self, deployment: str, service: str) -> list[VolumeKey]:
        """Return the service's missing volumes that a further restore would fill."""
        deployed = self._cache.find(self._tables.deployments, deployment.lower()).value
        spec = deployed.spec.services.get(service) if deployed is not None else None
        missing = list_missing(self._cache, self._tables, deployment)
        if deployed is None or spec is None or not (keys := select_mounted(spec, missing)):
            return []
        offers = read_offers(self._backups, deployed.spec)
        return [
            key
            for key in keys
            if (offer := offers.get(key[1])) is not None
            # A moment or an old dump lists no volumes. The service's own restore has taken all that it has
            if offer.names(key) or (offer.spec.name != service and offer.may_have(key))
        ]
