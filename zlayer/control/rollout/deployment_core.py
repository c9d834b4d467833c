"""Decides what a deployment needs beyond the steps of its services: marking good revisions, pruning old ones, and the
deletion. Pure."""

from collections.abc import Mapping, Sequence

import msgspec

from zlayer.config import RolloutLimits
from zlayer.control.replicas.deploy_order_core import is_same_image
from zlayer.control.rollout.attempts_core import list_needed_revisions
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Deployment, Service, Stop
from zlayer.model.records import DeploymentRecord, RevisionRecord, RolloutRecord
from zlayer.model.workload import fingerprint

FINISHED = ("done", "rolled-back")
_JUST_NOW_S = 600.0


class Upkeep(msgspec.Struct, frozen=True, kw_only=True):
    """The changes to a deployment's records. `is_over`: the deployment is to be removed with all its records."""

    marked: RevisionRecord | None = None  # the current revision, with a new `good` or `failing_services`
    prune: tuple[int, ...] = ()  # revisions
    emptied: tuple[str, ...] = ()  # services that are no longer declared and have no allocation left
    is_over: bool = False


def upkeep(
    record: DeploymentRecord,
    revisions: Mapping[int, RevisionRecord],
    rollouts: Mapping[str, RolloutRecord],
    views: Sequence[AllocationView],
    active: frozenset[str],
    recorded: frozenset[str],
    limits: RolloutLimits,
) -> Upkeep:
    """Return the changes that are due. `active`: services with an allocation that is not gone; `recorded`: with any
    record."""
    if record.deleting:
        return Upkeep(is_over=not active)
    used = {view.allocation.revision for view in views} | {record.revision}
    used.add(max((number for number, revision in revisions.items() if revision.good), default=0))
    used.add(max((number for number, revision in revisions.items() if has_worked(revision)), default=0))
    used.add(find_recovered(record, revisions) or 0)
    used |= {rollout.data_revision for rollout in rollouts.values()}
    if len(revisions) > limits.keep_revisions:
        used |= list_needed_revisions(revisions)
    newest = sorted(revisions, reverse=True)[: limits.keep_revisions]
    prune = [number for number in revisions if number not in newest and number not in used]
    marked = newly_good(record, revisions, rollouts)
    current = marked or revisions.get(record.revision)
    if current is not None and (failing := _failing_services(current, views)) != current.failing_services:
        marked = msgspec.structs.replace(current, failing_services=failing)
    return Upkeep(
        marked=marked,
        prune=tuple(sorted(prune)),
        emptied=tuple(sorted(recorded - active - record.spec.services.keys())),
    )


def _failing_services(revision: RevisionRecord, views: Sequence[AllocationView]) -> tuple[str, ...]:
    """Return the services of the current revision whose answers fail its deploy. A service without a healthy replica
    keeps its earlier result."""
    failing, answering = set(), set()
    for view in views:
        allocation, status = view.allocation, view.status
        if status is None or status.health != "healthy" or allocation.desired != "running":
            continue
        service = revision.spec.services.get(allocation.service)
        if service is None or not service.health.first_request or allocation.workload != fingerprint(service):
            continue
        if status.error is not None and status.error.is_failure:
            failing.add(allocation.service)
        elif status.error is None and not status.is_unconfirmed:
            answering.add(allocation.service)
    return tuple(sorted(failing | (set(revision.failing_services) - answering)))


def has_worked(revision: RevisionRecord) -> bool:
    """Return whether the revision was rolled out completely, and no answer of its services failed its deploy."""
    return revision.good and not revision.failing_services


def newly_good(
    record: DeploymentRecord, revisions: Mapping[int, RevisionRecord], rollouts: Mapping[str, RolloutRecord]
) -> RevisionRecord | None:
    """Return the current revision marked as good, when every service has finished its rollout to it and it is not
    marked yet; else None."""
    current = revisions.get(record.revision)
    if record.deleting or current is None or current.good:
        return None
    is_good = all(
        name in rollouts and rollouts[name].revision == record.revision and rollouts[name].state in FINISHED
        for name in record.spec.services
    )
    return msgspec.structs.replace(current, good=True) if is_good else None


def last_good(record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> RevisionRecord | None:
    """Return the newest good revision before the current one: the rollout of its every service finished."""
    good = [revision for number, revision in revisions.items() if revision.good and number < record.revision]
    return max(good, key=lambda revision: revision.revision, default=None)


def find_recovered(record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> int | None:
    """Return the revision of a restored state that a roll-back to `last_good` would undo; None: there is none. Only an
    operator may undo it, also together with later revisions: it may have replaced a leaked key."""
    good = last_good(record, revisions)
    undone = (number for number in revisions if good is not None and number > good.revision)
    return max((number for number in undone if revisions[number].is_recovered), default=None)


def wants_canary(service: str, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> bool:
    """Return whether the service declares a canary and has something new to test: not after an undo, a roll-back or a
    restart."""
    current = record.spec.services.get(service)
    if current is None or current.update.canary is None or record.restores is not None:
        return False
    before = last_good(record, revisions)
    previous = before.spec.services.get(service) if before is not None else None
    return previous is None or fingerprint(msgspec.structs.replace(current, restarts=previous.restarts)) != fingerprint(
        previous
    )


def before_current(record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> RevisionRecord | None:
    """Return the newest revision that has worked and differs from the current one: the target of an operator's undo."""
    current = _without_restarts(record.spec)
    working = filter(has_worked, revisions.values())
    different = [revision for revision in working if _without_restarts(revision.spec) != current]
    return max(different, key=lambda revision: revision.revision, default=None)


def is_one_step_back(record: DeploymentRecord, revisions: Mapping[int, RevisionRecord], to: int) -> bool:
    """Return whether an undo to revision `to` takes only the current revision back, as a plain undo does."""
    steps = (before_current(record, revisions), revisions.get(record.revision - 1))
    return to in revisions and any(step is not None and step.spec == revisions[to].spec for step in steps)


def was_just_rolled_back(record: DeploymentRecord, now: float) -> bool:
    """Return whether zlayer has just taken a whole revision back. An operator's undo then probably means that one."""
    is_complete = record.rolled_back_reason is not None and not record.rolled_back_reason.kept
    return record.rolled_back_from is not None and is_complete and now < record.updated_at + _JUST_NOW_S


def why_no_undo(record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> str:
    """Return why `before_current` finds no revision."""
    others = [revision for number, revision in revisions.items() if revision.good and number != record.revision]
    if not others:
        return "no other kept revision was ever rolled out completely"
    if all(map(has_worked, others)):
        return "all kept revisions that ran have the same settings and images"
    return "all kept revisions that ran answered with errors, or have the same settings and images"


def _without_restarts(spec: Deployment) -> Deployment:
    """Return the spec without its restarts and former sites, which users do not see as a difference."""
    services = {}
    for name, service in spec.services.items():
        static = service.static and msgspec.structs.replace(service.static, former=())
        services[name] = msgspec.structs.replace(service, restarts=0, static=static)
    return msgspec.structs.replace(spec, services=services)


def stop_of(service: str, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> Stop:
    """Return how the service's replicas stop: as declared now, else as in the last revision that had the service."""
    spec = find_last_spec(service, record, revisions)
    return spec.stop if spec is not None else Stop()


def find_last_spec(service: str, record: DeploymentRecord, revisions: Mapping[int, RevisionRecord]) -> Service | None:
    """Return the service as it is declared now, else as in the last revision that had it."""
    if service in record.spec.services:
        return record.spec.services[service]
    specs = (revisions[number].spec for number in sorted(revisions, reverse=True))
    return next((spec.services[service] for spec in specs if service in spec.services), None)


def list_newer_services(record: DeploymentRecord, restored: RevisionRecord | None) -> tuple[str, ...]:
    """Return the services that a roll-back has left with a later image. `restored`: the revision that it restores."""
    if record.rolled_back_from is None or restored is None:
        return ()
    services, earlier = record.spec.services, restored.spec.services
    names = sorted(services.keys() & earlier.keys())
    return tuple(name for name in names if not is_same_image(services[name].image, earlier[name].image))
