"""Keeps the image of a service together with the data that it has written. Pure.

Any program may convert its files at its start, so that the earlier version cannot read them. An automatic roll-back
therefore leaves a service with data alone once it has been ready with another image. Only a user may take that back.
The same holds for a service whose files have moved to a new volume.

The exception is a service whose versions share their volumes in each update, such as an app with uploads. It returns to
its earlier definition, and keeps only the volumes that the failed revision has added.
"""

from collections.abc import Iterable, Iterator, Mapping

import msgspec

from zlayer.control.admission.upgraded_services import with_service
from zlayer.control.changes import StoredState
from zlayer.control.replicas.deploy_order_core import is_same_image, writable_places
from zlayer.control.rollout.startup_core import has_image_volume
from zlayer.model.deployment import Deployment, Service
from zlayer.model.diagnosis.conditions import Reason
from zlayer.model.diagnosis.former_messages_core import without_advice
from zlayer.model.plan import Loss
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.storage.own_files import added_volumes
from zlayer.model.workload import fingerprint
from zlayer.store import revision_key, views_of

_BECAUSE = "which was ready and may have converted its data"
_VOLUME = "its new volume, which has its files now"


def find_kept(stored: StoredState, record: DeploymentRecord, good: RevisionRecord) -> dict[str, Service]:
    """Return the definitions that a roll-back to `good` must use instead of its own, by service."""
    kept = {}
    for writer in _find_writers(stored, record, good.revision).values():
        same = good.spec.services.get(writer.name)
        added = added_volumes(same, writer) if same is not None else ()
        if same is not None and _do_versions_overlap(stored, record, same, writer):
            if new := [volume for volume in added if volume.name not in writable_places(same)]:
                kept[writer.name] = msgspec.structs.replace(same, volumes=(*same.volumes, *new))
            continue
        if same is not None and added:
            kept[writer.name] = msgspec.structs.replace(writer, depends=same.depends)
        for earlier in _find_readers(writer, good.spec, record.spec):
            if earlier.name == writer.name:  # the earlier services that this one waited for return
                kept[earlier.name] = msgspec.structs.replace(writer, depends=earlier.depends)
            else:  # the clients of the earlier revision know only the former name
                kept[earlier.name] = msgspec.structs.replace(earlier, image=writer.image)
    return kept


def with_kept(good: RevisionRecord, kept: Mapping[str, Service], current: Deployment) -> RevisionRecord:
    """Return the revision for a roll-back from `current`."""
    spec = good.spec
    for service in kept.values():
        generated = {*spec.generated, *(service.secrets.keys() & current.generated)}
        spec = with_service(msgspec.structs.replace(spec, generated=tuple(sorted(generated))), service)
    return msgspec.structs.replace(good, spec=spec)


def describe_kept(kept: Mapping[str, Service], good: Deployment) -> str:
    """Return which services stay, and why."""
    return ". ".join(_list_notes(kept, good).values())


def _list_notes(kept: Mapping[str, Service], good: Deployment) -> dict[str, str]:
    notes = {}
    for name, service in sorted(kept.items()):
        has_same_image = is_same_image(service.image, good.services[name].image)
        notes[name] = f"{name} keeps {_VOLUME if has_same_image else f'{service.image.name}, {_BECAUSE}'}"
    return notes


def add_kept(why: str, reason: Reason, kept: Mapping[str, Service], good: Deployment) -> tuple[str, Reason]:
    """Return the message and the reason of a roll-back with the services that stay. The advice remains at the end."""
    if not kept:
        return why, reason
    cause = without_advice(why, reason.fix)
    advice = f". Try: {reason.fix}" if cause != why else ""
    text = f"{cause.rstrip('.')}. {describe_kept(kept, good)}{advice}"
    return text, msgspec.structs.replace(reason, kept=_list_notes(kept, good))


def find_undo_risks(stored: StoredState, record: DeploymentRecord, earlier: Deployment) -> Iterator[Loss]:
    """Yield the services that an undo to `earlier` gives another image than the one that has written their data. If a
    roll-back has just kept that image, the undo needs a confirmation."""
    named = set[str]()
    for writer in (*_find_started(stored, record), *_find_writers(stored, record, 0).values()):
        for reader in _find_readers(writer, earlier, record.spec):
            if reader.name in named:
                continue
            named.add(reader.name)
            name = f"{earlier.name}/{reader.name}"
            yield Loss(
                kind="service",
                name=reader.name,
                what=f"{name} goes back to {reader.image.name}, which may be unable to read its "
                f"data: {writer.image.name} has run on it",
                fix="if it does not start, deploy the newer image again, or restore a backup from before that image: "
                f"zlayer backup ls {name}, then: zlayer restore {name} --at ID",
                confirmed_by="accepts_losses" if _was_kept(stored, record, reader.name) else "",
            )


def _find_started(stored: StoredState, record: DeploymentRecord) -> list[Service]:
    """Return the services with a volume whose present definition has been started, even if it is not ready."""
    allocations = (stored_one.value for stored_one in stored.cache.snapshot(stored.tables.allocations).values())
    started = {
        (allocation.service, allocation.workload)
        for allocation in allocations
        if allocation.deployment == record.spec.name and allocation.desired == "running"
    }
    services = record.spec.services.values()
    return [
        service for service in services if writable_places(service) and (service.name, fingerprint(service)) in started
    ]


def _do_versions_overlap(stored: StoredState, record: DeploymentRecord, earlier: Service, writer: Service) -> bool:
    """Return whether the update from `earlier` to `writer` has run both versions side by side on the data."""
    is_earlier_shared = earlier.shares_data_with_successor or not writable_places(earlier)
    if not (writer.shares_data_with_successor and is_earlier_shared):
        return False
    views = views_of(stored.cache, stored.tables).values()
    key = record.spec.key, writer.name
    return not has_image_volume(
        view for view in views if (view.allocation.deployment.lower(), view.allocation.service) == key
    )


def _was_kept(stored: StoredState, record: DeploymentRecord, name: str) -> bool:
    if record.rolled_back_from is None or record.restores is None or name not in record.spec.services:
        return False
    restored = _find_service(stored, record, record.restores, name)
    return restored is not None and not is_same_image(restored.image, record.spec.services[name].image)


def _find_writers(stored: StoredState, record: DeploymentRecord, after: int) -> dict[str, Service]:
    """Return by service the newest definition, in a revision later than `after`, that is known to have written its
    data: it has been ready, or zlayer has converted the data for it. Of those with the image of an upgrade, it is the
    upgrade's own, which has the login of the earlier clients."""
    key = record.spec.key
    found = [
        (rollout.value.data_revision, _find_service(stored, record, rollout.value.data_revision, name[1]))
        for name, rollout in stored.cache.snapshot(stored.tables.rollouts).items()
        if name[0] == key and rollout.value.data_revision > after
    ]
    converted = []
    for name, restore in stored.cache.snapshot(stored.tables.data_restores).items():
        version = restore.value.version
        # A deployment of the same name may have been deleted after its upgrade
        if name[0] == key and version is not None and restore.value.at >= record.created_at:
            converted += [(version.revision, version.given_spec)] if version.revision > after else []
    writers = _pick_newest([*found, *converted])
    upgraded = _pick_newest(converted).items()
    return writers | {name: one for name, one in upgraded if _has_same_data(one, writers[name])}


def _pick_newest(found: Iterable[tuple[int, Service | None]]) -> dict[str, Service]:
    return {service.name: service for _, service in sorted(found, key=lambda pair: pair[0]) if service is not None}


def _has_same_data(one: Service, other: Service) -> bool:
    return is_same_image(one.image, other.image) and writable_places(one) == writable_places(other)


def _find_readers(writer: Service, earlier: Deployment, current: Deployment) -> Iterator[Service]:
    """Yield the services of `earlier` that would run another image on the data of `writer`: the service itself, unless
    it had other volumes, and the service that it has replaced under another name."""
    places = writable_places(writer)
    for service in earlier.services.values():
        own = writable_places(service)
        if service.name == writer.name:
            has_same_data = not (own and places and own.isdisjoint(places))
        else:
            is_renamed = writer.name not in earlier.services and service.name not in current.services
            has_same_data = is_renamed and not own.isdisjoint(places)
        if has_same_data and service.rtype == "service" and not is_same_image(service.image, writer.image):
            yield service


def _find_service(stored: StoredState, record: DeploymentRecord, revision: int, name: str) -> Service | None:
    found = stored.find(stored.tables.revisions, *revision_key(record.spec.key, revision)).value
    return found.spec.services.get(name) if found is not None else None
