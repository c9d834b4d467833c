"""The entries of the list of problems about uploaded images, newer images and reboots. Pure."""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from zlayer.control.problems.kinds_core import Problem
from zlayer.data.images.updates_core import list_pulled
from zlayer.data.images.uploads_core import Need, Needs, find_lost, stored_images
from zlayer.model.deployment import Deployment
from zlayer.model.image import RevisionImage, UpdatesRecord, UploadsRecord
from zlayer.model.name_lists import first_names
from zlayer.model.node import NodeRecord, NodeStats
from zlayer.model.storage.data import TargetRecord
from zlayer.spec import parse_reference
from zlayer.spec.reference import BUILT_REGISTRY

COPY_S = 600.0  # a server gets this long to copy an image, after a deploy and after its start


def describe_lacking(lacking: Mapping[str, Sequence[Need]]) -> str:
    """Return which servers lack the uploaded images of which services; empty: none. `lacking`: by server."""
    services = _services(need for needs in lacking.values() for need in needs)
    verb = "lacks" if len(lacking) == 1 else "lack"
    return f"{first_names(list(lacking))} {verb} uploaded images of {first_names(services)}" if lacking else ""


def find_server_problems(
    lacking: Mapping[str, Sequence[Need]], servers: Iterable[NodeRecord], now: float
) -> Iterator[Problem]:
    """Yield a warning for each server that has not copied uploaded images in time. `lacking`: by server."""
    for server in servers:
        late = [need for need in lacking.get(server.name, ()) if now >= max(need.since, server.started_at) + COPY_S]
        if late:
            yield Problem(
                kind="images",
                subject=server.name,
                summary=describe_lacking({server.name: late}),
                cause="its disk may be full, it may not reach the other servers, or its zlayer is older",
                command=f"zlayer node describe {server.name}",
                since=max(min(need.since for need in late), server.started_at) + COPY_S,
            )


def find_lost_images(
    needs: Needs, servers: Iterable[NodeRecord], records: Mapping[str, UploadsRecord], now: float
) -> Iterator[Problem]:
    """Yield a warning for each uploaded image of a current revision that no server has."""
    for image in sorted(find_lost(needs, servers, records)):
        need = needs[image]
        if need.is_current and now >= need.since + COPY_S:
            yield Problem(
                kind="lost-image",
                subject=need.service,
                summary=f"no server has the uploaded image of {need.service}, so a new replica cannot start",
                cause=f"{image.name} was removed, or the state was restored without it",
                command="zlayer ship" if image.name.startswith(f"{BUILT_REGISTRY}/") else f"zlayer push {image.name}",
                deployment=need.service.partition("/")[0],
                services=(need.service,),
            )


def find_target_problems(
    targets: Mapping[str, TargetRecord], needs: Needs, records: Iterable[UploadsRecord]
) -> Iterator[Problem]:
    """Yield a warning for each target of an earlier release, until the operator decides whether it gets images."""
    services = _services(needs[image] for image in stored_images(records) if image in needs)
    for name, target in sorted(targets.items()):
        if target.has_images is None and services:
            yield Problem(
                kind="target-images",
                subject=name,
                summary=f"the backup target {name} lacks the uploaded images of {first_names(services)}",
                cause="it was added by an earlier release; --no-images declines them",
                command=f"zlayer backup target add {name} --images",
            )


def find_update_notices(specs: Iterable[Deployment], record: UpdatesRecord) -> Iterator[Problem]:
    """Yield one notice for each service whose image has a newer one."""
    updates = {update.image: update for update in record.images if update.is_moved or update.newer_tags}
    for service, image in list_pulled(specs, ()) if updates else ():
        if (update := updates.get(RevisionImage(image.name, image.digest))) is None:
            continue
        tags = f"{' and '.join(update.newer_tags)} {'exists' if len(update.newer_tags) == 1 else 'exist'}"
        if update.is_moved:
            summary = f"{service} has a newer {image.name}" + (f"; also {tags}" if update.newer_tags else "")
        else:
            summary = f"{service} runs {parse_reference(image.name).wanted}; {tags}"
        yield Problem(
            kind="update",
            subject=service,
            severity="notice",
            summary=summary,
            command=f"zlayer restart {service}" if update.is_moved else "",
            deployment=service.partition("/")[0],
            services=(service,),
            since=update.since,
        )


def find_reboot_notices(nodes: Sequence[NodeStats]) -> Iterator[Problem]:
    """Yield a notice for each node whose machine waits for a reboot."""
    for node in nodes:
        if node.machine is not None and node.machine.reboot_needed_since:
            yield Problem(
                kind="reboot",
                subject=node.shown,
                severity="notice",
                summary=f"{node.shown} needs a reboot",
                cause="installed updates take effect only then",
                command=f"zlayer node drain {node.shown}, then reboot" if len(nodes) > 1 else "systemctl reboot",
                since=node.machine.reboot_needed_since,
            )


def _services(needs: Iterable[Need]) -> tuple[str, ...]:
    return tuple(sorted({need.service for need in needs}))
