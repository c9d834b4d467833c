"""Routes that tell a sender what the server keeps of a project's sources. None returns a secret or a file's content."""

import asyncio
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import msgspec
from litestar import Request, get
from litestar.params import FromPath, FromQuery

from zlayer.api.auth.authorization import check_may_deploy, may_store_secrets
from zlayer.api.auth.callers import caller_hash
from zlayer.api.deps import Deps
from zlayer.api.problems import problems
from zlayer.errors import NotFoundError
from zlayer.model.deployment import SENT_PATH, Deployment, environment_deployment
from zlayer.model.origins import OriginsView, SentLayer
from zlayer.model.previews import preview_deployment, preview_name
from zlayer.node.agent.volumes.sent_files import walk_sent
from zlayer.node.images import ImageEntry
from zlayer.spec import dump_short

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
