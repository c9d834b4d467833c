"""Finds the revisions whose code has run on a deployment's data, and has then failed or was taken back. Pure."""

from collections.abc import Iterable, Mapping, Sequence

import msgspec

from zlayer.control.replicas.deploy_order_core import find_releases, is_same_image
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Deployment, Service
from zlayer.model.exits import INIT_STEP
from zlayer.model.jobs import runs_on_deploy
from zlayer.model.records import RevisionRecord
from zlayer.model.storage.updates import KEEP_S
from zlayer.model.storage.written_data import find_database


class Attempt(msgspec.Struct, frozen=True, kw_only=True):
    """A revision in which other code has run than that of the revision to return to."""

    revision: RevisionRecord
    services: tuple[Service, ...]  # those that have run with another image, and the `release` jobs that have run
    at: float  # Unix seconds: none of them has started earlier


def list_started(revision: int, spec: Deployment, views: Iterable[AllocationView]) -> dict[str, float]:
    """Return the services and jobs of deploys whose program has started in this revision, each with a time before
    that start."""
    started: dict[str, float] = {}
    for view in views:
        allocation, service = view.allocation, spec.services.get(view.allocation.service)
        if allocation.revision != revision or allocation.command is not None or service is None:
            continue
        if (service.rtype == "service" or runs_on_deploy(service)) and _has_started(view):
            started[service.name] = min(allocation.created_at, started.get(service.name, allocation.created_at))
    return started


def list_changed(before: Deployment, after: Deployment) -> list[Service]:
    """Return the services of `after` that `before` lacks, or whose image differs from their image in `before`."""
    return [
        service
        for name, service in after.services.items()
        if name not in before.services or not is_same_image(service.image, before.services[name].image)
    ]


def list_new_code(before: Deployment, after: Deployment) -> list[Service]:
    """Return those of `list_changed` that may migrate data. A database counts only if it asks for a backup."""
    return [
        service
        for service in list_changed(before, after)
        if service.static is None and (service.update.backup or find_database(service) is None)
    ]


def find_base(revisions: Mapping[int, RevisionRecord], current: int, *, has_failed: bool) -> RevisionRecord | None:
    """Return the revision whose code the data should fit; None: the deployment has never worked.

    `has_failed`: the current revision does not work. After an undo that was itself rolled back, it is the revision that
    the operator has asked for: that one needs its data, too.
    """
    present = revisions.get(current)
    if present is None or (not has_failed and present.restores is None):
        return present
    failed = revisions.get(present.rolled_back_from or 0)
    if failed is not None and failed.restores is not None:
        return revisions.get(failed.restores)
    if present.restores is not None:
        return revisions.get(present.restores)
    return _find_working(revisions, current)


def list_attempts(
    revisions: Mapping[int, RevisionRecord], base: RevisionRecord, started_now: Mapping[str, float]
) -> Sequence[Attempt]:
    """Return the attempts since the deploy of the code of `base`, the oldest first. One that has worked, in place
    of the working code of `base`, ends those before it. A way back is no attempt: its code has run on the data before.

    `started_now`: `list_started` of the newest revision.
    """
    deployed = _find_deploy(revisions, base)
    attempts: list[Attempt] = []
    for number in sorted(number for number in revisions if number > deployed):
        revision, successor = revisions[number], revisions.get(number + 1)
        started = successor.started_before if successor is not None else {}
        if number == max(revisions):
            started = dict(started_now)
        services = [one for one in _list_suspects(base, revision) if one.name in started]
        if services and not revision.is_way_back:
            replaced = _find_working(revisions, number)
            if _has_worked(revision) and replaced is not None and not list_new_code(base.spec, replaced.spec):
                attempts = [one for one in attempts if one.revision.revision > replaced.revision]
            at = min(started[service.name] for service in services)
            attempts.append(Attempt(revision=revision, services=tuple(services), at=at))
    return attempts


def list_needed_revisions(revisions: Mapping[int, RevisionRecord]) -> set[int]:
    """Return the revisions that a way back needs: those of the last days that have failed or were taken back, each
    with its neighbours. Empty for a deployment that makes no backups before its updates."""
    if not any(revision.backups for revision in revisions.values()):
        return set()
    since = max(revision.created_at for revision in revisions.values()) - KEEP_S
    needed = set()
    for number, revision in revisions.items():
        is_taken_back = number + 1 in revisions and revisions[number + 1].is_way_back
        if revision.created_at > since and (is_taken_back or not revision.good):
            needed |= {number - 1, number, number + 1}
    return needed


def _find_working(revisions: Mapping[int, RevisionRecord], before: int) -> RevisionRecord | None:
    working = (one for one in revisions.values() if one.revision < before and _has_worked(one))
    return max(working, key=lambda one: one.revision, default=None)


def _has_worked(revision: RevisionRecord) -> bool:
    return revision.good and not revision.failing_services


def _has_started(view: AllocationView) -> bool:
    status = view.status
    if status is None:
        return False
    exits = [one for one in (status.exit, status.last_exit) if one is not None]
    has_exited = any(one.code is not None or one.signal or one.reason.startswith(INIT_STEP) for one in exits)
    return status.started_at is not None or status.initializing or status.initialized_at is not None or has_exited


def _find_deploy(revisions: Mapping[int, RevisionRecord], base: RevisionRecord) -> int:
    """Return the number of the last revision that has introduced the code of `base`. If that is no longer kept, return
    the oldest kept one with this code."""
    same = sorted(one.revision for one in revisions.values() if not list_new_code(base.spec, one.spec))
    for number in reversed([number for number in same if number <= base.revision]):
        revision, previous = revisions[number], revisions.get(number - 1)
        if previous is not None and not revision.is_way_back and list_new_code(previous.spec, revision.spec):
            return number
    return same[0]


def _list_suspects(base: RevisionRecord, revision: RevisionRecord) -> list[Service]:
    """A `release` with the image of `base` counts only if its revision has not worked: it may have another command."""
    services = {service.name: service for service in list_new_code(base.spec, revision.spec)}
    if revision.revision > base.revision and not revision.good:
        jobs = (revision.spec.services[release.service] for release in find_releases(revision.spec.services))
        services |= {job.name: job for job in jobs}
    return list(services.values())
