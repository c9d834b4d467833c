"""Checks whether the images of an update are on the nodes, and lists the images that revisions need. Pure.

No replica is replaced before every service of the revision has fetched its new image: an update with an image that
cannot be pulled changes nothing, whichever service it is in.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

import msgspec

from zlayer.control.replicas.dependencies_core import OPEN, Gate
from zlayer.control.rollout.deployment_core import before_current, last_good
from zlayer.model.allocation import AllocationView
from zlayer.model.deployment import Deployment, Service
from zlayer.model.image import NeededImage, services_by_image
from zlayer.model.records import DeploymentRecord, RevisionRecord, RolloutRecord, ScaleRecord
from zlayer.model.workload import fingerprint

_SHOWN_NAMES = 3  # names of services in one message


class ReferencedImages(msgspec.Struct, frozen=True):
    """The images that deployments reference."""

    kept: frozenset[str] = frozenset()  # digests in any revision that can be restored
    next: Mapping[str, str] = {}  # the `needed_images` of all deployments: DEPLOYMENT/SERVICE by image


def needed_specs(record: DeploymentRecord, history: Mapping[int, RevisionRecord]) -> tuple[Deployment, ...]:
    """Return the current revision, then those that a roll-back or an undo would restore."""
    restored = (last_good(record, history), before_current(record, history))
    return (record.spec, *(revision.spec for revision in restored if revision is not None))


def needed_images(record: DeploymentRecord, history: Mapping[int, RevisionRecord]) -> tuple[NeededImage, ...]:
    """Return the images of the `needed_specs`, which no node may delete, whether or not a container runs."""
    return tuple(dict.fromkeys(image for spec in needed_specs(record, history) for image in _images_of(spec)))


def referenced_images(deployments: Iterable[DeploymentRecord], revisions: Iterable[RevisionRecord]) -> ReferencedImages:
    """Return the images that the deployments and all kept `revisions` reference."""
    histories: dict[str, dict[int, RevisionRecord]] = {}
    kept: set[str] = set()
    for revision in revisions:
        histories.setdefault(revision.spec.key, {})[revision.revision] = revision
        kept.update(image.digest for image in _images_of(revision.spec) if image.digest)
    needed = (image for record in deployments for image in needed_images(record, histories.get(record.spec.key, {})))
    return ReferencedImages(kept=frozenset(kept), next=services_by_image(needed))


def _images_of(spec: Deployment) -> Iterator[NeededImage]:
    for name, service in spec.services.items():
        user, image = f"{spec.name}/{name}", service.image
        yield NeededImage(service=user, digest=image.digest, name="" if image.digest else image.name)
        yield from (NeededImage(service=user, digest=digest) for digest in service.sent_images)
        for site in service.static.former if service.static else ():
            if site.digest:
                yield NeededImage(service=user, digest=site.digest)


def services_without_image(
    record: DeploymentRecord,
    scales: Mapping[str, ScaleRecord],
    rollouts: Mapping[str, RolloutRecord],
    views: Mapping[str, Sequence[AllocationView]],
) -> tuple[str, ...]:
    """Return the services that are being rolled out and whose new image no node has yet. Mappings are by service.

    Services whose rollout failed are not waited for: the others would wait for ever.
    """
    missing = []
    for name, service in sorted(record.spec.services.items()):
        rollout, scale = rollouts.get(name), scales.get(name)
        is_finished = rollout is not None and rollout.revision == record.revision and rollout.state != "rolling"
        if rollout is not None and record.continues and rollout.is_paused_since(record.continues):
            continue  # it gets no replica with the changed variables, and so never reports that image
        if is_finished or scale is None or scale.wanted == 0 or service.rtype != "service":
            continue
        if not _has_image(service, views.get(name, ())):
            missing.append(name)
    return tuple(missing)


def gate_of_images(service: str, missing: Sequence[str], views: Sequence[AllocationView], workload: str) -> Gate:
    """Return whether `service` may start to replace its replicas (`views`)."""
    others = [name for name in missing if name != service]
    replaces = any(
        view.allocation.workload != workload and view.allocation.desired not in ("stopped", "prepared")
        for view in views
    )
    if not others or not replaces:
        return OPEN
    more = f" and {len(others) - _SHOWN_NAMES} more" if len(others) > _SHOWN_NAMES else ""
    return Gate(state="waiting", why=f"waits until the image of {', '.join(others[:_SHOWN_NAMES])}{more} is pulled")


def _has_image(service: Service, views: Sequence[AllocationView]) -> bool:
    """Return whether a replica of the current declaration has pulled its image."""
    workload = fingerprint(service)
    return any(
        view.status is not None and (view.status.prepared or view.status.phase in ("creating", "running", "stopping"))
        for view in views
        if view.allocation.workload == workload and view.allocation.desired != "stopped"
    )
