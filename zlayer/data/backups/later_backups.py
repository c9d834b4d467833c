"""After a restore of the cluster's state: finds the backups of data that were made after that state."""

import logging

from zlayer.base.clock import Clock
from zlayer.data.backups.data_backups import DataBackups
from zlayer.errors import ZlayerError
from zlayer.model.storage.data import is_temporary
from zlayer.model.storage.host_folders import data_volume_names
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

RETRY_S = 300.0


class LaterBackups:
    """Reads the targets for each deployment with data, until all of them answer, and again when a target changes."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._read: dict[str, float] = {}  # by deployment: `changed_at` of the targets that were read

    async def turn(self) -> None:
        """One turn of the leader's loop: add the backups of the remaining deployments, then wait."""
        await self._cache.reached(1)
        changed_at = self._backups.targets.changed_at
        for name in self._deployments_with_data():
            if self._read.get(name) == changed_at:
                continue
            try:
                _, errors = await self._backups.search_targets(name)
            except ZlayerError as exc:
                errors = (exc,)
            if errors:
                log.warning("later backups not listed", extra={"deployment": name, "why": str(errors[0])})
            else:
                self._read[name] = changed_at
        await self._clock.sleep(RETRY_S)

    def _deployments_with_data(self) -> list[str]:
        specs = (record.value.spec for record in self._cache.snapshot(self._tables.deployments).values())
        return [
            spec.name
            for spec in specs
            if not is_temporary(spec)
            and any(service.backup is not None or data_volume_names(service) for service in spec.services.values())
        ]
