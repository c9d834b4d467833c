"""Derives from the servers' records which uploaded images exist, and which servers lack them. Pure.

A revision does not say whether its image was uploaded. The server that received the image lists it in its record, and
each record keeps listing the image while a revision names it, even after the image was removed.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from typing import NamedTuple, TypeAlias

from zlayer.model.deployment import Deployment
from zlayer.model.image import RevisionImage, Upload, UploadsRecord
from zlayer.model.node import ARCHITECTURE_LABEL, NodeRecord
from zlayer.spec.reference import BUILT_REGISTRY

NO_UPLOADS = UploadsRecord()


class Need(NamedTuple):
    """Why an image is in the needed set."""

    service: str  # DEPLOYMENT/SERVICE
    is_current: bool  # False: only a roll-back or a former static site needs the image
    since: float  # Unix time of the deployment's last change
    architectures: tuple[str, ...] = ()  # empty: unknown

    def fits(self, node: NodeRecord) -> bool:
        """Return whether the node can store the image: it unpacks the one for its own processor."""
        own = node.labels.get(ARCHITECTURE_LABEL, "")
        return not own or not self.architectures or own in self.architectures


Needs: TypeAlias = Mapping[RevisionImage, Need]


def list_needs(deployments: Iterable[tuple[tuple[Deployment, ...], float]]) -> Needs:
    """Return the needed images. `deployments`: of each the `needed_specs`, and the time of its last change."""
    needs: dict[RevisionImage, Need] = {}
    for specs, since in deployments:
        for spec in specs:
            for name, service in spec.services.items():
                for number, image in enumerate(images_of_service(spec, name)):
                    is_current = spec is specs[0] and number <= len(service.sent_images)
                    if is_current or image not in needs:
                        needs[image] = Need(f"{spec.name}/{name}", is_current, since, service.image.architectures)
    return needs


def images_of_service(spec: Deployment, name: str) -> Iterator[RevisionImage]:
    """Yield the image of a service, then those of its `source` mounts and of its former static sites."""
    service = spec.services[name]
    yield RevisionImage(service.image.name, service.image.digest)
    yield from (RevisionImage(image, digest) for digest, image in service.sent_images.items())
    for site in service.static.former if service.static else ():
        yield RevisionImage(site.image, site.digest)


def join_records(parts: Iterable[tuple[str, UploadsRecord]]) -> Mapping[str, UploadsRecord]:
    """Return one record for each server. `parts`: node IDs with their records, of which each deployment has one."""
    by_node: dict[str, list[UploadsRecord]] = {}
    for node, record in parts:
        by_node.setdefault(node, []).append(record)
    return {
        node: UploadsRecord(
            stored=tuple(upload for record in records for upload in record.stored),
            lacking=tuple(upload for record in records for upload in record.lacking),
        )
        for node, records in by_node.items()
    }


def known_uploads(records: Iterable[UploadsRecord], images: Collection[RevisionImage]) -> dict[RevisionImage, Upload]:
    """Return those of the images that are known to be uploads, preferably as a server that has them describes them."""
    records = list(records)
    built = (image for image in images if image.digest and image.name.startswith(f"{BUILT_REGISTRY}/"))
    listed = (
        *(Upload(image=image, resolved=image.digest) for image in built),  # a server of an earlier release lists none
        *(upload for record in records for upload in record.lacking),
        *sorted((upload for record in records for upload in record.stored), key=lambda upload: upload.has_name),
    )
    return {upload.image: upload for upload in listed if upload.image in images}


def stored_images(records: Iterable[UploadsRecord]) -> frozenset[RevisionImage]:
    """Return the uploaded images that are stored on any server."""
    return frozenset(upload.image for record in records for upload in record.stored)


def find_lacking(
    needs: Needs, servers: Iterable[NodeRecord], records: Mapping[str, UploadsRecord]
) -> dict[str, tuple[Need, ...]]:
    """Return, by the name of each server that lacks needed uploads which another of the servers has, what needs them.

    `records`: by node ID.
    """
    own = [(server, records.get(server.id, NO_UPLOADS)) for server in servers]
    available = sorted(stored_images(record for _, record in own) & needs.keys())
    lacking = {}
    for server, record in own:
        stored = stored_images((record,))
        lacking[server.name] = tuple(needs[one] for one in available if one not in stored and needs[one].fits(server))
    return {name: missing for name, missing in sorted(lacking.items()) if missing}


def find_lost(
    images: Collection[RevisionImage], servers: Iterable[NodeRecord], records: Mapping[str, UploadsRecord]
) -> frozenset[RevisionImage]:
    """Return those of the images that were uploaded, and that no server has any more. None are, while a server has no
    record: it may run an earlier release."""
    own = [records.get(server.id) for server in servers]
    if None in own:
        return frozenset()
    lacking = {upload.image for record in records.values() for upload in record.lacking if upload.image in images}
    return frozenset(lacking - stored_images(filter(None, own)))
