"""The images with the files of `source` mounts: their digests, and what the volumes would not take of them."""

import asyncio
import contextlib
from collections.abc import Callable, Sequence

import msgspec

from zlayer.api.deps import ServerDeps
from zlayer.errors import NotFoundError, ZlayerError
from zlayer.link.work import FindConflicts
from zlayer.model.deployment import Deployment, Volume
from zlayer.model.plan import Loss
from zlayer.model.storage.volumes import describe_conflicts

_COMPARE_S = 20.0  # a node that needs longer compares when the replica starts, and reports conflicts as a warning


async def resolve_sent_files(spec: Deployment, deps: ServerDeps) -> tuple[Deployment, tuple[str, ...]]:
    """Return the deployment with the digests of these images, and the names of those that no server has."""
    digests = {}
    for name in {volume.image for service in spec.services.values() for volume in service.volumes if volume.image}:
        sent = await deps.node.images.find_uploaded(name)
        digests[name] = sent.digest if sent is not None else ""
    if not digests:
        return spec, ()
    spec = _map_volumes(spec, lambda one: msgspec.structs.replace(one, digest=digests.get(one.image or "", "")))
    return spec, tuple(sorted(one for one in digests if not digests[one]))


def require_sent(unsent: Sequence[str]) -> None:
    """Raise NotFoundError if an image is missing."""
    if unsent:
        fix = "type `zlayer deploy` in the project's folder, which sends them"
        raise NotFoundError("no server has the files of a `source`", where=unsent[0], fix=fix)


async def keep_conflicting_files(after: Deployment, deps: ServerDeps) -> tuple[Deployment, dict[str, Loss]]:
    """Return the deployment with the running image for each path of which containers have changed the same files, and
    a loss by each declined image. With that image, the node would compare again after the containers have stopped."""
    record = deps.admission.find_record(after.key)
    services = record.spec.services.values() if record is not None else ()
    running = [volume for service in services for volume in service.volumes if volume.source]
    known, unchanged = {volume.source: volume for volume in running}, {(one.source, one.image) for one in running}
    changed = {
        volume.source: volume
        for service in after.services.values()
        for volume in service.volumes
        if volume.digest and volume.source in known and (volume.source, volume.image) not in unchanged
    }
    losses = {}
    for volume in changed.values():
        if volume.name is None or volume.per_replica:
            continue
        with contextlib.suppress(ZlayerError, TimeoutError):  # the volume is new, or its node does not answer
            async with asyncio.timeout(_COMPARE_S):
                key = (after.key, volume.name)
                paths = await deps.nodes.ask(deps.data.volumes.node_of(key), FindConflicts(volume=key, mount=volume))
            if paths:
                what, fix = describe_conflicts(volume, paths)
                loss = Loss(kind="volume", name=volume.name, what=what, fix=fix, confirmed_by="accepts_losses")
                losses[volume.source] = loss

    def keep(volume: Volume) -> Volume:
        former = known[volume.source] if volume.source in losses else volume
        return msgspec.structs.replace(volume, image=former.image, digest=former.digest)

    return _map_volumes(after, keep) if losses else after, {changed[one].image or "": losses[one] for one in losses}


def _map_volumes(spec: Deployment, change: Callable[[Volume], Volume]) -> Deployment:
    services = {
        name: msgspec.structs.replace(service, volumes=tuple(map(change, service.volumes)))
        for name, service in spec.services.items()
    }
    return msgspec.structs.replace(spec, services=services)
