"""Routes that tell a sender what the server keeps of a project's sources. None returns a secret or a file's content."""

import asyncio
import contextlib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

import msgspec
from litestar import Request, get
from litestar.params import FromPath, FromQuery

from zlayer.api.auth.authorization import check_may_deploy, may_store_secrets
from zlayer.api.auth.callers import caller_hash
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.problems import problems
from zlayer.data.node_calls import measure_volume
from zlayer.errors import NotFoundError, ZlayerError
from zlayer.link.work import ListVolumeFiles
from zlayer.model.deployment import SENT_PATH, Deployment, environment_deployment
from zlayer.model.ids import NodeId
from zlayer.model.origins import OriginsView, SentLayer
from zlayer.model.previews import preview_deployment, preview_name
from zlayer.model.storage.mounted_volumes import MountedVolume, MountedVolumes, describe_mounts
from zlayer.model.storage.volumes import VolumeKey
from zlayer.node.agent.volumes.sent_files import walk_sent
from zlayer.node.images import ImageEntry
from zlayer.spec import dump_short
from zlayer.spec.reference import BUILT_REGISTRY

ASK_S = 20.0  # for the content of one volume
_SENDERS = {"role": "deployer", "scope": "own", "previews": True}


@get("/api/v1/deployments/{name:str}/origins", tags=["Deployments"], responses=problems(400), opt=_SENDERS)
async def get_origins(
    name: FromPath[str],
    deps: Deps,
    request: Request[Any, Any, Any],
    environment: FromQuery[str] = "",
    branch: FromQuery[str] = "",
) -> OriginsView:
    """Read which sources gave the values of a deployment, with secrets as references. It need not exist yet."""
    own = preview_deployment(name, branch) if branch else environment_deployment(name, environment)
    target = Deployment(
        name=own, base=name * (own != name), environment=environment, branch=branch and preview_name(branch)
    )
    check_may_deploy(request, target)
    view, spec = deps.admission.describe_origins(target)
    if spec is not None:
        check_may_deploy(request, spec)  # an unrelated deployment may have the name of a preview
    text = "" if spec is None else await asyncio.to_thread(dump_short, spec)
    return msgspec.structs.replace(
        view, spec=text, may_store_secrets=may_store_secrets(request), caller=caller_hash(request)
    )


@get("/api/v1/deployments/{name:str}/mounted-volumes", tags=["Deployments"], responses=problems(400), opt=_SENDERS)
async def list_mounted_volumes(name: FromPath[str], deps: Deps, request: Request[Any, Any, Any]) -> MountedVolumes:
    """List the existing named volumes that a deployment mounts, or mounted before it was deleted. It need not exist."""
    spec = deps.admission.find_last_spec(name.lower())
    check_may_deploy(request, spec or Deployment(name=name))
    if spec is None:
        return MountedVolumes()
    mounted, places = describe_mounts(spec, BUILT_REGISTRY), deps.admission.locate_volumes(spec.key)
    lacking = (view.name.split("/") for view in deps.data.volumes.list() if view.missing is not None)
    missing = {key[1] for key in lacking if key[0] == spec.key}
    awaited = [volume for volume in mounted.volumes if volume.name in missing]  # a restore brings their files
    placed = {key[1] for key in places} - missing
    present = await asyncio.gather(*(_add_content(one, places, deps) for one in mounted.volumes if one.name in placed))
    return msgspec.structs.replace(mounted, volumes=(*present, *awaited))


async def _add_content(volume: MountedVolume, places: Mapping[VolumeKey, NodeId], deps: ServerDeps) -> MountedVolume:
    """Return the volume unchanged if a node does not answer."""
    nodes, has_files, names = deps.data.parts.nodes, False, set[str]()
    with contextlib.suppress(ZlayerError, OSError, TimeoutError):
        async with asyncio.timeout(ASK_S):
            for key, node in places.items():
                if key[1] == volume.name and not (await measure_volume(nodes, node, key)).is_empty:
                    has_files = True
                    listed = await nodes.ask(node, ListVolumeFiles(volume=key))
                    names.update(listed)
        return msgspec.structs.replace(volume, has_files=has_files, files=tuple(sorted(names)))
    return volume


@get("/api/v1/deployments/{name:str}/sent-files", tags=["Deployments"], responses=problems(400, 404), opt=_SENDERS)
async def list_sent_files(
    name: FromPath[str], deps: Deps, request: Request[Any, Any, Any], image: FromQuery[str] = ""
) -> list[SentLayer]:
    """List the files in the `image` of a mounted path, by layer, the lowest first."""
    record, left = deps.admission.find_record(name.lower()), deps.admission.find_left_spec(name.lower())
    check_may_deploy(request, record.spec if record is not None else left or Deployment(name=name))
    specs = [left] if left is not None else [revision.spec for revision in deps.deployments.history(name)]
    services = (service for spec in specs for service in spec.services.values())
    digests = {volume.image: volume.digest for service in services for volume in service.volumes}
    if image not in digests:
        raise NotFoundError(f"{name} mounts no such image", fix=f"zlayer get deployment {name} -o yaml")
    if left is not None and await deps.node.images.find_uploaded(image) is None:
        return []  # it was pruned
    stored = await deps.node.images.ensure(image, digest=digests[image])
    return await asyncio.to_thread(_list_layers, await deps.node.images.list_layers(stored))


def _list_layers(layers: Sequence[tuple[str, int, Path]]) -> list[SentLayer]:
    shown, listed = _list_files([folder for *_, folder in layers]), []
    for digest, size_bytes, folder in reversed(layers):
        names = _list_files([folder])
        files, replaced = tuple(sorted(names & shown)), tuple(sorted(names - shown))
        listed.append(SentLayer(digest=digest, size_bytes=size_bytes, files=files, replaced=replaced))
        shown -= names
    return listed[::-1]


def _list_files(folders: Sequence[Path]) -> set[str]:
    top = ImageEntry("/", tuple(reversed(folders))).entry(SENT_PATH)
    return set() if top is None else {name for name, entry in walk_sent(top, "") if not entry.is_folder}
