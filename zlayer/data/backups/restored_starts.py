"""Starts a service after a restore, unless one of its volumes still lacks data that a backup has."""

from collections.abc import Sequence

from zlayer.control import Admission
from zlayer.control.admission.missing_data import list_missing
from zlayer.data.backups.restore_actions_core import advise_choice, describe_undecided, list_unfilled
from zlayer.data.backups.restore_facts import FactReader
from zlayer.data.volumes.lost_data import MissingData, is_waiting
from zlayer.errors import DataBackupError
from zlayer.model.jobs import has_runs
from zlayer.model.storage.data import NOT_RUNNING, NOT_RUNNING_YET
from zlayer.model.storage.missing_data_core import advise_restore, describe_mount
from zlayer.model.storage.volumes import VolumeKey
from zlayer.store import Tables, WatchCache


def not_running_error(service: str, backup: str, why: str, fix: str) -> DataBackupError:
    """Return the error for a DEPLOYMENT/SERVICE that has got the data of a backup, and does not run."""
    error = DataBackupError(f"{service} has the data of {backup}, {NOT_RUNNING_YET}", why=why, fix=fix)
    error.outcome = NOT_RUNNING
    return error


class RestoredStarts:
    """Ends the waits of restored services. Methods may raise StoreError."""

    def __init__(
        self, tables: Tables, cache: WatchCache, facts: FactReader, services: Admission, missing: MissingData
    ) -> None:
        self._tables, self._cache, self._facts, self._services = tables, cache, facts, services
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
            facts = self._facts.read(deployment, service=service)
            for key in (key for key in unfilled if key in facts.undecided):
                why = describe_undecided(facts, key)
                raise not_running_error(name, backup or "its backup", why, advise_choice(facts, service, key))
            why = f"{describe_mount(unfilled[0])} still lacks its data"
            raise not_running_error(name, backup or "its backup", why, advise_restore(name))

    def _list_unfilled(self, deployment: str, service: str) -> Sequence[VolumeKey]:
        if not list_missing(self._cache, self._tables, deployment):
            return ()
        facts = self._facts.read(deployment, service=service)
        spec = facts.holdings[service].spec
        return list_unfilled(facts, spec) if spec is not None else ()
