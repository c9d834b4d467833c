"""After a restore of the cluster's state: finds the backups of data that were made after that state."""

import contextlib
import logging
from pathlib import Path

from zlayer.base.clock import Clock
from zlayer.base.files import remove_quietly
from zlayer.data.backups.data_backups import DataBackups
from zlayer.errors import ZlayerError
from zlayer.model.storage.host_folders import data_volume_names
from zlayer.model.storage.roles import treatment_of
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

RETRY_S = 300.0


class LaterBackups:
    """Reads the targets for each deployment with data, until all of them answer, and again when a target changes."""

    def __init__(
        self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock, mark: Path | None
    ) -> None:
        """`mark`: a file that is removed when all targets were read. None: the state was not restored."""
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._mark = mark
        self._read: dict[str, float] = {}  # by deployment: `changed_at` of the targets that were read
        self._errors: dict[str, str] = {}  # by deployment: why a target was not read

    def is_unread(self, deployment: str) -> bool:
        """Return whether the targets may have backups of this deployment that are not listed."""
        return self._mark is not None and self._read.get(deployment.lower()) != self._backups.targets.changed_at

    def problem(self) -> str:
        """Return why the list of backups may be incomplete; empty: no search has failed."""
        if self._mark is None or not self._errors:
            return ""
        name, why = min(self._errors.items())
        more = f" and {len(self._errors) - 1} more" if len(self._errors) > 1 else ""
        return (
            f"backups of {name}{more} may be missing in the restored state, because a target cannot be read: {why}; "
            f"mount, repair or remove that target: it is read again within {RETRY_S / 60:g} minutes"
        )

    async def search(self, deployment: str) -> tuple[int, int]:
        """Return how many backups were added, and how many targets were not read. Raises as
        `DataBackups.search_targets`."""
        name, changed_at = deployment.lower(), self._backups.targets.changed_at
        try:
            added, errors = await self._backups.search_targets(deployment)
        except ZlayerError as exc:
            self._errors[name] = exc.summary
            raise
        if errors:
            self._errors[name] = errors[0].summary
        else:
            self._errors.pop(name, None)
            self._read[name] = changed_at
        return added, len(errors)

    async def turn(self) -> None:
        """One turn of the leader's loop: add the backups of the remaining deployments, then wait."""
        await self._cache.reached(1)
        names = [name.lower() for name in self._deployments_with_data()]
        for name in filter(self.is_unread, names):
            with contextlib.suppress(ZlayerError):  # `_errors` has it
                await self.search(name)
            if name in self._errors:
                log.warning("later backups not listed", extra={"deployment": name, "why": self._errors[name]})
        self._errors = {name: why for name, why in self._errors.items() if name in names and self.is_unread(name)}
        if self._mark is not None and not self._errors:
            remove_quietly(self._mark)
        await self._clock.sleep(RETRY_S)

    def _deployments_with_data(self) -> list[str]:
        specs = (record.value.spec for record in self._cache.snapshot(self._tables.deployments).values())
        return [
            spec.name
            for spec in specs
            if treatment_of(spec).is_lasting
            and any(service.backup is not None or data_volume_names(service) for service in spec.services.values())
        ]
