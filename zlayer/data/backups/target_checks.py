"""Checks that the targets of backups can still be read, so that a lost one is noticed before a restore needs it."""

import msgspec

from zlayer.base.clock import Clock
from zlayer.data.backups.data_backups import DataBackups
from zlayer.errors import NotFoundError
from zlayer.store import Tables, WatchCache

RETRY_SHARE = 1 / 72  # of the interval: after the start, and while a target cannot be read. 5 minutes of 6 hours


class TargetChecks:
    """The leader's loop that writes `TargetRecord.problem`."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock, every_s: float) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock
        self._every_s = every_s
        self._changed = cache.changed(tables.data_targets, tables.data_plans)
        self._due_at = clock.now() + every_s * RETRY_SHARE
        self._failures: frozenset[tuple[object, ...]] | None = None

    async def turn(self) -> None:
        """Check all targets when that is due, and when backups start or stop to fail."""
        await self._cache.reached(1)
        before, self._failures = self._failures, self._read_failures()
        if self._clock.now() >= self._due_at or before not in (None, self._failures):
            results = [await self._check(name) for (name,) in self._cache.snapshot(self._tables.data_targets)]
            self._due_at = self._clock.now() + self._every_s * (1.0 if all(results) else RETRY_SHARE)
        await self._changed.wait(max(0.0, self._due_at - self._clock.now()))

    def _read_failures(self) -> frozenset[tuple[object, ...]]:
        plans, targets = self._cache.snapshot(self._tables.data_plans), self._cache.snapshot(self._tables.data_targets)
        scheduled = (key for key, plan in plans.items() if plan.value.failures)
        asked = ((*key, service) for key, target in targets.items() for service in target.value.failed_backups)
        return frozenset((*scheduled, *asked))

    async def _check(self, name: str) -> bool:
        """Store whether the target can be read, and return that."""
        try:
            error = await self._backups.find_absence(name)
        except NotFoundError:  # it was removed meanwhile
            return True
        problem = error.summary if error is not None else ""
        await self._cache.update(
            self._tables,
            self._tables.data_targets,
            (name,),
            lambda record: msgspec.structs.replace(record, problem=problem) if record.problem != problem else None,
        )
        return not problem
