"""Reads the records from which `way_back_core` writes the way back."""

from collections.abc import Mapping, Sequence

from zlayer.base.clock import Clock
from zlayer.control.rollout.attempts_core import Attempt, find_base, list_attempts, list_started
from zlayer.control.status.status import Deployments
from zlayer.data.backups.data_backups import DataBackups
from zlayer.data.updates.way_back_core import Stored, Trouble, plan_way_back
from zlayer.model.api import DeploymentProgress
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.storage.roles import treatment_of
from zlayer.model.storage.updates import KEEP_S, WayBack
from zlayer.store import Tables, WatchCache, service_key, views_of

_NEW_S = 3600.0  # a revision that has worked, and fails later than this, has not failed by its update


class WaysBack:
    """Changes nothing. Every method may raise StoreUnavailableError."""

    def __init__(self, tables: Tables, cache: WatchCache, backups: DataBackups, clock: Clock) -> None:
        self._tables = tables
        self._cache = cache
        self._backups = backups
        self._clock = clock

    def find_trouble(
        self, record: DeploymentRecord, history: Sequence[RevisionRecord], progress: DeploymentProgress
    ) -> Trouble | None:
        """Return the failed updates that concern the present data."""
        revisions, now = {one.revision: one for one in history}, self._clock.now()
        current = revisions.get(record.revision)
        if current is None or record.deleting or not treatment_of(record.spec).is_backed_up:
            return None
        verdict, is_new = progress.deployment.verdict, not current.good or now < current.created_at + _NEW_S
        has_failed = verdict is not None and verdict.state == "failed" and is_new
        base = find_base(revisions, record.revision, has_failed=has_failed)
        if base is None:
            return None
        views = views_of(self._cache, self._tables).values()
        own = (view for view in views if view.allocation.deployment == record.spec.name)
        attempts = list_attempts(revisions, base, list_started(record.revision, record.spec, own))
        attempts = [one for one in attempts if now < _find_end(revisions, one, now) + KEEP_S]
        if not attempts:
            return None
        numbers = {attempt.revision.revision for attempt in attempts}
        runs = (run.value for key, run in self._cache.snapshot(self._tables.runs).items() if key[0] == record.spec.key)
        running = [
            f"{run.service}/{run.run}"
            for run in runs
            if (run.state, run.trigger) == ("running", "deploy") and run.revision in numbers
        ]
        stopped = [one.name for one in progress.services if one.status == "stopped" and not one.is_asleep]
        return Trouble(spec=record.spec, base=base, attempts=attempts, runs=running, stopped=stopped)

    def describe(self, trouble: Trouble, files: Mapping[str, Sequence[str]]) -> WayBack | None:
        """See `plan_way_back`."""
        stored = {one.name: self._read_stored(trouble.spec.name, one.name) for one in trouble.data_services}
        return plan_way_back(trouble, stored, files)

    def summarize(self, deployments: Deployments, name: str) -> str:
        """Return for a notification which data a failed update may have changed; empty: none."""
        trouble = self.find_trouble(deployments.record(name), deployments.history(name), deployments.progress(name))
        if trouble is None or (way := self.describe(trouble, {})) is None:
            return ""
        purpose = "the way back" if way.data else "more"
        return f"{way.summary[0].upper()}{way.summary[1:]}. For {purpose}: zlayer why {name}"

    def _read_stored(self, deployment: str, service: str) -> Stored:
        key = service_key(deployment, service)
        records = self._cache.snapshot(self._tables.data_restores).items()
        restores = (record.value for place, record in records if place[:2] == key)
        done = (one for one in restores if not (one.is_loading or one.is_switching or one.is_former or one.version))
        backups = self._backups.holdings(deployment, service).backups
        return Stored(
            backups=backups,
            changes=self._backups.find_changes(deployment, service),
            restores={one.at: one.backup for one in done} | {one.filled_at: one.id for one in backups if one.filled_at},
        )


def _find_end(revisions: Mapping[int, RevisionRecord], attempt: Attempt, now: float) -> float:
    """Return when the attempt was taken back; `now` if it was not."""
    later = (one for one in revisions.values() if one.revision > attempt.revision.revision and one.is_way_back)
    return min((one.created_at for one in later), default=now)
