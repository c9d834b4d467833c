"""The backups of services that are no longer deployed, for which no schedule applies `keep`."""

import contextlib
from collections.abc import Mapping, Sequence

from zlayer.base.clock import Clock
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.data_core import expired_backups
from zlayer.data.backups.state_uploads import KEY as STATE_KEY
from zlayer.data.continuous.continuous_backups import ContinuousBackups
from zlayer.errors import ConflictError, NotFoundError, ZlayerError
from zlayer.model.deployment import BackupKeep
from zlayer.model.storage.data import DataBackup
from zlayer.store import Tables, WatchCache, service_key

KEEP_S = 365 * 86400.0  # the service's own `keep` is no longer known
CHECK_S = 86400.0
FIRST_CHECK_S = 3600.0  # after a restore of the state, an operator may deploy the missing services first
_ONLY_NEWEST = BackupKeep(daily=0, weekly=0, monthly=0)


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
    """Removes such backups: old ones automatically, and all on request."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock

    async def turn(self) -> None:
        """One turn of the leader's loop, which takes a day."""
        await self._clock.sleep(FIRST_CHECK_S)
        await self.remove_old()
        await self._clock.sleep(CHECK_S - FIRST_CHECK_S)

    async def remove_old(self) -> None:
        """Remove backups that are older than KEEP_S, but not the newest or the newest proven one at each target."""
        now = self._clock.now()
        for backups in find_leftovers(self._tables, self._cache).values():
            for target in {backup.target for backup in backups}:
                there = [backup for backup in backups if backup.target == target]
                spare = expired_backups([backup for backup in there if not backup.is_expired], _ONLY_NEWEST, now)
                old = [one for one in there if one.is_expired or (one in spare and one.made_at < now - KEEP_S)]
                with contextlib.suppress(ZlayerError):  # the target or its node was removed, or does not answer today
                    await self._backups.remove(old)

    async def remove_all(self, deployment: str, service: str, continuous: ContinuousBackups | None = None) -> int:
        """Remove all backups of a service that is not deployed, and return their number. A history counts as one.

        Raises ConflictError, NotFoundError, DataBackupError, UnreachableError.
        """
        name = f"{deployment}/{service}"
        if self._backups.places.find_service(deployment, service) is not None:
            fix = f"lower `backup.keep` in its file; or remove the service first, and then: zlayer backup rm {name}"
            raise ConflictError(f"{name} is deployed, so its backups stay", fix=fix)
        backups = find_leftovers(self._tables, self._cache).get(service_key(deployment, service), ())
        histories = await continuous.remove_all(deployment, service) if continuous is not None else 0
        if not backups and not histories:
            raise NotFoundError(f"there is no backup of {name}", fix="zlayer backup ls")
        await self._backups.remove(backups)
        return len(backups) + histories
