"""The backups of services that are no longer deployed, for which no schedule applies `keep`."""

from collections.abc import Mapping, Sequence

from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.state_uploads import KEY as STATE_KEY
from zlayer.data.continuous.continuous_backups import ContinuousBackups
from zlayer.errors import ConflictError, NotFoundError
from zlayer.model.storage.data import DataBackup
from zlayer.model.storage.lineage_core import Stamped
from zlayer.store import Tables, WatchCache, service_key


def find_leftovers(tables: Tables, cache: WatchCache) -> Mapping[tuple[str, ...], Sequence[DataBackup]]:
    """Return the backups of each service that is not deployed. Raises StoreUnavailableError."""
    deployments = cache.snapshot(tables.deployments)
    leftovers: dict[tuple[str, ...], list[DataBackup]] = {}
    for key, record in cache.snapshot(tables.data_backups).items():
        deployment = deployments.get(key[:1])
        if key[:2] != STATE_KEY and (deployment is None or key[1] not in deployment.value.spec.services):
            leftovers.setdefault(key[:2], []).append(record.value)
    return leftovers


class LeftoverBackups:
    """Removes such backups on request. They never expire."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups

    async def remove_all(self, deployment: str, service: str, continuous: ContinuousBackups | None = None) -> int:
        """Remove all backups of a service that is not deployed, and return their number. A history counts as one.

        Raises ConflictError, NotFoundError, DataBackupError, UnreachableError.
        """
        name = f"{deployment}/{service}"
        if self._backups.places.find_service(deployment, service) is not None:
            fix = f"lower `backup.keep` in its file; or remove the service first, and then: zlayer backup rm {name}"
            raise ConflictError(f"{name} is deployed, so its backups stay", fix=fix)
        backups = find_leftovers(self._tables, self._cache).get(service_key(deployment, service), ())
        holdings = self._backups.holdings(deployment, service)
        lineage = holdings.lineage
        stored: list[Stamped] = [*backups, *(one.span for one in holdings.moments)]
        if lineage.is_rehearsal or not (lineage.is_heir(holdings.now) or all(map(lineage.is_own, stored))):
            raise ConflictError(
                f"the backups of {name} stay: the server whose state was restored here may still need them",
                why="a restored server removes none of them for 7 days, during a fork, or in a rehearsal",
                fix="repeat this later on production",
            )
        histories = await continuous.remove_all(deployment, service) if continuous is not None else 0
        if not backups and not histories:
            raise NotFoundError(f"there is no backup of {name}", fix="zlayer backup ls")
        await self._backups.remove(backups)
        return len(backups) + histories
