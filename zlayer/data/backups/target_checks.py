"""Lists the targets regularly, so that a lost backup or a fork is noticed before a recovery meets it."""

import asyncio
import logging

from zlayer.base.clock import Clock
from zlayer.data.backups.target_listings import TargetListings
from zlayer.errors import StoreError, ZlayerError
from zlayer.model.storage.data import TargetRecord
from zlayer.store import Tables, WatchCache

log = logging.getLogger(__name__)

WORKERS_S = 5.0  # between two questions to a node that waits for `zlayer node confirm`
RETRY_SHARE = 1 / 18  # of the interval: after the start, and while a target cannot be read. 5 minutes of 90


class TargetChecks:
    """The leader's loop that lists the targets."""

    def __init__(
        self, tables: Tables, cache: WatchCache, listings: TargetListings, clock: Clock, every_s: float
    ) -> None:
        self._tables = tables
        self._cache = cache
        self._listings = listings
        self._clock = clock
        self._every_s = every_s
        self._changed = cache.changed(tables.data_targets, tables.data_plans, tables.volumes, tables.backup_keys)
        self._due_at = clock.now() + every_s * RETRY_SHARE
        self._triggers: frozenset[tuple[object, ...]] | None = None

    async def turn(self) -> None:
        """Check all targets when that is due, and when `_read_triggers` changes; a changed target at once."""
        await self._cache.reached(1)
        before, self._triggers = self._triggers, self._read_triggers()
        is_waiting = await self._listings.follow_workers()
        is_due = self._clock.now() >= self._due_at or before not in (None, self._triggers)
        targets = self._cache.snapshot(self._tables.data_targets).values()
        due = [one for one in targets if is_due or (one.value.is_unlisted and not one.value.problem)]
        results = await asyncio.gather(*(self._check(one.key[0], one.value) for one in due))
        if is_due or not all(results):
            self._due_at = self._clock.now() + self._every_s * (1.0 if all(results) else RETRY_SHARE)
        await self._changed.wait(WORKERS_S if is_waiting else max(0.0, self._due_at - self._clock.now()))

    def _read_triggers(self) -> frozenset[tuple[object, ...]]:
        """Return the backups that fail, and the recovery keys that are kept."""
        plans, targets = self._cache.snapshot(self._tables.data_plans), self._cache.snapshot(self._tables.data_targets)
        scheduled = (key for key, plan in plans.items() if plan.value.failures)
        asked = ((*key, service) for key, target in targets.items() for service in target.value.failed_backups)
        return frozenset((*scheduled, *asked, *self._listings.list_kept_keys()))

    async def _check(self, name: str, record: TargetRecord) -> bool:
        """Return whether the target could be read."""
        try:
            await self._listings.check(name, record)
            await self._listings.update_passwords(name, record)
        except StoreError:
            raise
        except ZlayerError as exc:
            log.warning("backups not listed", extra={"target": name, "why": str(exc)})
            await self._listings.note(name, record, problem=exc.summary)
            return False
        return True
