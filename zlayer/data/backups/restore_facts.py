"""Reads the facts for `restore_actions_core` from the store's cache. Asks no target and no node."""

from collections.abc import Collection, Mapping

import msgspec

from zlayer.base.clock import Clock
from zlayer.control.admission.missing_data import list_missing, list_occupied
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.recovery_core import Holdings
from zlayer.data.backups.restore_actions_core import DataFacts
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.model.storage.host_folders import is_host_folder
from zlayer.model.storage.volumes import FoundRecord, VolumeKey
from zlayer.store import Tables, WatchCache

FOUND_S = 7 * 86400.0  # after that, a service has written so much that an unused backup is no advice any more


class FactReader:
    """Methods may raise StoreUnavailableError."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock

    def read(self, deployment: str, targets: Collection[str] | None = None, service: str = "") -> DataFacts:
        """`targets`: those that can be read; None: all. `service`: is included even if it is not deployed."""
        cache, tables = self._cache, self._tables
        deployed = cache.find(tables.deployments, deployment.lower()).value
        names = list(deployed.spec.services) if deployed is not None else []
        if service and service not in names:
            names.append(service)
        listed = {name: self._backups.holdings(deployment, name) for name in names}
        missing = list_missing(cache, tables, deployment)
        return DataFacts(
            deployment=deployment,
            holdings={name: _at_targets(holdings, targets) for name, holdings in listed.items()},
            listed={name: holdings.sources for name, holdings in listed.items()},
            waiting={name for name in names if is_waiting(cache, tables, deployment, name)},
            recorded={key for key in cache.snapshot(tables.volumes) if key[0] == deployment.lower()},
            missing=set(missing),
            found={key: found for key, found in self._list_found(deployment).items() if key not in missing},
            occupied=list_occupied(cache, tables, deployment),
        )

    def _list_found(self, deployment: str) -> Mapping[VolumeKey, FoundRecord]:
        """Leave out old records, and those of volumes that were removed or have moved since."""
        cache, tables = self._cache, self._tables
        found = {}
        for key, stored in cache.snapshot(tables.volume_found).items():
            volume = cache.find(tables.volumes, *key).value
            is_same = is_host_folder(key) or (volume is not None and volume.at <= stored.value.at)
            if key[0] == deployment.lower() and is_same and self._clock.now() < stored.value.at + FOUND_S:
                found[key] = stored.value
        return found


def _at_targets(holdings: Holdings, targets: Collection[str] | None) -> Holdings:
    if targets is None:
        return holdings
    leftovers = [backup for backup in holdings.leftovers if backup.target in targets]
    return msgspec.structs.replace(holdings.at_targets(targets), leftovers=leftovers)
