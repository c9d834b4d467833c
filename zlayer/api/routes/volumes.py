"""Routes for named volumes: location, size, backup, restore and removal."""

import asyncio
import contextlib
import re
from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
from litestar import Request, Response, delete, get, post, put
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import visible_to
from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.api.streams.responses import LiveResponse, OpenStreams, start_stream
from zlayer.data import save_memory
from zlayer.errors import ConflictError, InvalidError, NotFoundError, ZlayerError
from zlayer.link.work import CheckOrders, MeasureVolumes, ReadVolume, RemoveVolume, WriteVolume
from zlayer.model.ids import AllocationId, NodeId
from zlayer.model.storage.volumes import (
    IMAGE_VOLUMES,
    UNCONFIRMED,
    VolumeKey,
    VolumeRelease,
    VolumeUse,
    VolumeView,
    is_image_volume,
    volume_name,
)

ROUTE = "/api/v1/volumes/{deployment:str}/{volume:str}"
ARCHIVE = "application/zstd"
MEASURE_S = 8.0  # timeout for a node's measurement of disk usage
MOST_BYTES = 1 << 50
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]{0,62}")
Caller = Request[Any, Any, Any]
Replica = Annotated[int, QueryParameter(ge=0)]
Name = Annotated[str, QueryParameter(max_length=253)]
Size = Annotated[int, QueryParameter(ge=0, le=MOST_BYTES)]


@get("/api/v1/volumes", tags=["Volumes"], responses=problems(400), opt={"role": "reader", "scope": "own"})
async def list_volumes(deps: Deps, request: Caller, usage: FromQuery[bool] = False) -> list[VolumeView]:
    """List the named volumes with their nodes, including volumes that no deployment uses.

    With `usage`, the response includes the disk space that they use.
    """
    visible = [volume for volume in deps.data.volumes.list() if visible_to(request)(volume.name.partition("/")[0])]
    return await _add_usage(visible, deps) if usage else visible


@get(ROUTE, tags=["Volumes"], responses=problems(400, 404), opt={"role": "reader", "scope": "deployment"})
async def read_volume(deployment: FromPath[str], volume: FromPath[str], deps: Deps, replica: Replica = 0) -> VolumeView:
    """Read one volume and its disk usage. `replica` selects one if each replica has its own."""
    (view,) = await _add_usage([deps.data.volumes.get(volume_key(deployment, volume, replica))], deps)
    return view


@delete(
    ROUTE,
    status_code=204,
    tags=["Volumes"],
    responses=problems(400, 404, 409),
    opt={"role": "operator", "scope": "deployment"},
)
async def remove_volume(
    deployment: FromPath[str],
    volume: FromPath[str],
    deps: Deps,
    request: Caller,
    replica: Replica = 0,
    force: FromQuery[bool] = False,
    former: Name = "",
) -> None:
    """Remove a volume with its data and its former copies; with `former`, only the former copy with that ID.

    409 while a replica uses it. Without `force`, also 409 while it belongs to a deployed service.
    """
    volumes, key = deps.data.volumes, volume_key(deployment, volume, replica, may_be_of_image=bool(former))
    volume_view = volumes.get(key)
    log_write(request, "remove-volume", key[0], volume=volume_view.name)
    if former:
        async with volumes.claims.hold([key], "loses a former copy"):
            await volumes.remove_formers(key, former)
        return
    if volume_view.services and not volume_view.users and not force:
        raise ConflictError(
            f"volume {volume_view.name} belongs to a deployed service",
            why=f"{', '.join(volume_view.services)} would start with an empty volume",
            fix=f"zlayer volume rm --force {volume_view.name}",
        )
    # A released volume has no data here; what is left is a former copy
    async with volumes.claim(key, "is being removed", None if volume_view.node else find_node("", deps)) as lock:
        if volume_view.node:
            await deps.nodes.ask(lock.node, RemoveVolume(volume=key))
        await volumes.remove_formers(key)
        lock.is_removed, lock.event = True, f"volume {volume_view.name} was removed with its data"


@get(
    f"{ROUTE}/archive",
    tags=["Volumes"],
    media_type=ARCHIVE,
    responses=problems(400, 404, 409),
    opt={"role": "operator", "scope": "deployment"},
)
async def back_up_volume(
    deployment: FromPath[str],
    volume: FromPath[str],
    deps: Deps,
    streams: OpenStreams,
    request: Caller,
    replica: Replica = 0,
    freeze: FromQuery[bool] = False,
) -> Response[str]:
    """Read a volume as a zstd-compressed tar archive with owners, modes, attributes, ACLs and holes.

    The archive has the files of one moment: the replicas that use the volume are paused for the last changes, and their
    requests wait. `freeze` has no effect.
    """
    volumes, key = deps.data.volumes, volume_key(deployment, volume, replica)
    node = volumes.node_of(key)
    log_write(request, "back-up-volume", key[0], volume=volume_name(key))
    await save_memory(deps.nodes, list(volumes.running_services(key)))
    paused = tuple(AllocationId(allocation.id) for allocation in volumes.users(key))
    chunks = await start_stream(deps.nodes.stream(node, ReadVolume(volume=key, still=paused)))
    live: Response[Any] = LiveResponse(chunks, streams, ARCHIVE)
    return live


@put(
    f"{ROUTE}/archive",
    tags=["Volumes"],
    status_code=204,
    request_max_body_size=None,
    responses=problems(400, 404, 409),
    opt={"role": "operator", "scope": "deployment"},
)
async def restore_volume(
    deployment: FromPath[str],
    volume: FromPath[str],
    deps: Deps,
    request: Caller,
    replica: Replica = 0,
    replace: FromQuery[bool] = False,
    node: Name = "",
    size_bytes: Size = 0,
) -> None:
    """Replace a volume's content by a tar archive (the body). If that fails, nothing changes.

    The archive may be compressed by zstd, gzip or xz. A new volume is created on `node`, by default this one. 409 while
    a replica uses the volume, and without `replace` when it contains data. `size_bytes` 0 keeps the size, or takes the
    service's.
    """
    volumes, key = deps.data.volumes, volume_key(deployment, volume, replica)
    log_write(request, "restore-volume", key[0], volume=volume_name(key))
    target = find_node(node, deps)
    async with volumes.claim(key, "is being restored", target, replaces=True) as lock:
        if node and lock.node != target:
            raise ConflictError(
                f"volume {volume_name(key)} is on another node",
                why=f"its data is on {volumes.get(key).node}",
                fix="leave out --node, or give up the data there: zlayer volume release",
            )
        size = size_bytes or volumes.declared_bytes(key)
        work = WriteVolume(volume=key, is_replaced=replace, size_bytes=size)
        await deps.nodes.ask(lock.node, work, request.stream())
        lock.event = f"volume {volume_name(key)} was restored from an archive"


@post(
    "/api/v1/volumes/release",
    status_code=200,
    tags=["Volumes"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "operator"},
)
async def release_volume(data: JSONBody[VolumeRelease], deps: Deps, request: Caller) -> VolumeView:
    """Let a volume's next replica start on any node, with a new empty volume.

    For a node that does not come back, or data that was moved by hand. The old data stays on its node. 409 while a
    replica uses the volume. `warnings` names the backup that has the data.
    """
    released = await deps.data.volumes.release(data.name)
    log_write(request, "release-volume", "", volume=released.name)
    plans = deps.data.recovery_plans
    backup = await plans.name_backup(tuple(released.name.split("/"))) if plans is not None else ""
    if not backup:
        return released
    return msgspec.structs.replace(released, warnings=(f"volume {released.name}: {backup}", *released.warnings))


def volume_key(deployment: str, volume: str, replica: int, *, may_be_of_image: bool = False) -> VolumeKey:
    """Return the key of a volume. `may_be_of_image`: also of data that only an image declares, as @SERVICE with a
    replica. Raises InvalidError."""
    if is_image_volume((deployment, volume)) and not (may_be_of_image and replica):
        raise InvalidError(
            f"{volume} is not a named volume, but one that the image declares",
            fix="zlayer cp copies its files; `volumes` in the deployment file gives it a name",
        )
    for name in (deployment, volume.removeprefix(IMAGE_VOLUMES)):
        if not _NAME.fullmatch(name):
            raise InvalidError(
                f"{name!r} is not a valid name of a deployment or volume", fix="DEPLOYMENT/NAME, as the file says"
            )
    return (deployment.lower(), volume, *((str(replica),) if replica else ()))


def find_node(name: str, deps: ServerDeps) -> NodeId:
    """Return the node with this name or id; empty: this node. Raises NotFoundError."""
    if not name:
        return deps.node.id
    nodes = [node for node, _ in deps.deployments.nodes()]
    node_id = next((node.id for node in nodes if name in (node.name, node.id)), None)
    if node_id is None:
        raise NotFoundError(f"there is no node {name}", why=f"there are: {', '.join(node.name for node in nodes)}")
    return node_id


async def _add_usage(volumes: Sequence[VolumeView], deps: ServerDeps) -> list[VolumeView]:
    """Add the disk usage of each volume. Volumes on nodes that do not answer have none."""
    by_node: dict[str, list[VolumeKey]] = {}
    for volume in volumes:
        key = tuple(volume.name.split("/"))
        if volume.node and not is_image_volume(key):
            by_node.setdefault(volume.node, []).append(key)
    uses: dict[VolumeKey, VolumeUse] = {}
    problems_of: dict[str, str] = {}  # by node

    async def ask(name: str, keys: Sequence[VolumeKey]) -> None:
        with contextlib.suppress(ZlayerError, TimeoutError):
            async with asyncio.timeout(MEASURE_S):
                measured = await deps.nodes.ask(find_node(name, deps), MeasureVolumes(volumes=tuple(keys)))
                uses.update(zip(keys, measured, strict=True))
                try:
                    await deps.nodes.ask(find_node(name, deps), CheckOrders())
                except ConflictError:
                    problems_of[name] = UNCONFIRMED

    await asyncio.gather(*(ask(name, keys) for name, keys in by_node.items()))
    return [
        msgspec.structs.replace(
            one, use=uses.get(tuple(one.name.split("/"))), problem=one.problem or problems_of.get(one.node, "")
        )
        for one in volumes
    ]


VOLUME_ROUTES: tuple[Any, ...] = (
    list_volumes,
    read_volume,
    remove_volume,
    back_up_volume,
    restore_volume,
    release_volume,
)
