"""Reads the facts about a repository's deployment from the watch cache."""

from collections.abc import Iterator

from zlayer.control.repos.follow_core import Deployed, Hold
from zlayer.model.records import DEPLOYED, DeploymentRecord, RevisionRecord
from zlayer.model.repos.records import RepoRecord
from zlayer.model.storage.missing_data_core import RESTORE_ALL, waits_for_data
from zlayer.store import Tables, WatchCache, find_operation, revision_key, service_key


def read_deployed(cache: WatchCache, tables: Tables, repo: RepoRecord, now: float) -> Deployed | None:
    """Return None if the repository has no deployment. Raises StoreUnavailableError."""
    record = cache.find(tables.deployments, repo.name.lower()).value if repo.is_bound else None
    if record is None or record.deleting:
        return None
    return Deployed(
        created_at=record.created_at,
        revision=record.revision,
        commit=_find_commit(cache, tables, record),
        undone_at=next((one.created_at for one in _read_revisions(cache, tables, record) if _is_undo(one)), 0.0),
        sent_at=next((one.created_at for one in _read_revisions(cache, tables, record) if one.why == DEPLOYED), 0.0),
        services=tuple(record.spec.services),
        hold=next(_find_holds(cache, tables, record, now), None),
    )


def _find_commit(cache: WatchCache, tables: Tables, record: DeploymentRecord) -> str:
    """Return the note of the ship whose files the deployment has. An undo copies those of an earlier revision."""
    number = record.revision
    while (revision := cache.find(tables.revisions, *revision_key(record.spec.key, number)).value) is not None:
        if revision.restores is None or revision.restores >= number:
            return (revision.sender or revision).note.removesuffix("+changes")
        number = revision.restores
    return ""


def _read_revisions(cache: WatchCache, tables: Tables, record: DeploymentRecord) -> Iterator[RevisionRecord]:
    """Yield the kept revisions, the newest first."""
    number = record.revision
    while (revision := cache.find(tables.revisions, *revision_key(record.spec.key, number)).value) is not None:
        yield revision
        number -= 1


def _is_undo(revision: RevisionRecord) -> bool:
    return revision.restores is not None and revision.rolled_back_from is None


def _find_holds(cache: WatchCache, tables: Tables, record: DeploymentRecord, now: float) -> Iterator[Hold]:
    spec = record.spec
    for key in [key for key in cache.snapshot(tables.volumes) if key[0] == spec.key]:
        operation = find_operation(cache, tables, key, now)
        if operation is not None and operation.kind in ("restore", "upgrade"):
            yield Hold(f"the volume {'/'.join(key)} {operation.activity}", f"zlayer events {spec.name}")
    for name in spec.services:
        subject, key = f"{spec.name}/{name}", service_key(spec.key, name)
        scale, rollout = cache.find(tables.scale, *key).value, cache.find(tables.rollouts, *key).value
        if waits_for_data(scale):
            yield Hold(f"{subject} lacks its data", RESTORE_ALL)
        elif scale is not None and scale.by == "operator" and scale.wanted == 0:
            yield Hold(f"{subject} is stopped", f"zlayer start {subject}")
        if rollout is not None and rollout.is_paused_since(0):
            yield Hold(f"the rollout of {subject} is paused", f"zlayer rollout resume {spec.name}")
