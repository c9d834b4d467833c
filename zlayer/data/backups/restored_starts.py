"""Starts a service after a restore, unless one of its volumes still lacks data that a backup has."""

from collections.abc import Sequence

from zlayer.control import Admission
from zlayer.control.admission.missing_data import list_missing
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.restore_actions_core import list_unfilled
from zlayer.data.backups.restore_facts import FactReader
from zlayer.data.volumes.lost_data import MissingData, is_waiting
from zlayer.errors import DataBackupError
from zlayer.model.jobs import has_runs
from zlayer.model.storage.data import NOT_RUNNING_YET
from zlayer.model.storage.missing_data_core import advise_restore, describe_mount
from zlayer.model.storage.volumes import VolumeKey
from zlayer.store import Tables, WatchCache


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

    def _list_unfilled(self, deployment: str, service: str) -> Sequence[VolumeKey]:
        spec = self._backups.places.find_service(deployment, service)
        if spec is None or not list_missing(self._cache, self._tables, deployment):
            return ()
        return list_unfilled(FactReader(self._tables, self._cache, self._backups).read(deployment), spec)
