"""Reads the facts for `restore_actions_core` from the store's cache. Asks no target and no node."""

from collections.abc import Collection

import msgspec

from zlayer.control.admission.missing_data import list_missing
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.backups.recovery_core import Holdings
from zlayer.data.backups.restore_actions_core import DataFacts
from zlayer.data.volumes.lost_data import is_waiting
from zlayer.store import Tables, WatchCache


class FactReader:
    """Methods may raise StoreUnavailableError."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups) -> None:
        self._tables, self._cache, self._backups = tables, cache, backups

    def read(self, deployment: str, targets: Collection[str] | None = None, service: str = "") -> DataFacts:
        """`targets`: those that can be read; None: all. `service`: is included even if it is not deployed."""
        cache, tables = self._cache, self._tables
        deployed = cache.find(tables.deployments, deployment.lower()).value
        names = list(deployed.spec.services) if deployed is not None else []
        if service and service not in names:
            names.append(service)
        listed = {name: self._backups.holdings(deployment, name) for name in names}
        return DataFacts(
            deployment=deployment,
            holdings={name: _at_targets(holdings, targets) for name, holdings in listed.items()},
            listed={name: holdings.sources for name, holdings in listed.items()},
            waiting={name for name in names if is_waiting(cache, tables, deployment, name)},
            recorded={key for key in cache.snapshot(tables.volumes) if key[0] == deployment.lower()},
            missing=set(list_missing(cache, tables, deployment)),
        )


def _at_targets(holdings: Holdings, targets: Collection[str] | None) -> Holdings:
    if targets is None:
        return holdings
    leftovers = [backup for backup in holdings.leftovers if backup.target in targets]
    return msgspec.structs.replace(holdings.at_targets(targets), leftovers=leftovers)
