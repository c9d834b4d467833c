"""Deploys a file with the images that another of its environments runs: `zlayer ship --from`."""

import asyncio
from functools import partial
from typing import Any

from litestar import Request

from zlayer.api.auth.authorization import check_deployment, check_environment, is_remote
from zlayer.api.deps import ServerDeps
from zlayer.control import Promotion, plan_promotion
from zlayer.errors import InvalidError, NotFoundError
from zlayer.model.api import DeployRequest
from zlayer.model.deployment import PRODUCTION
from zlayer.spec import parse


async def find_promotion(request: Request[Any, Any, Any], data: DeployRequest, deps: ServerDeps) -> Promotion:
    """Return the images that the request takes; none without `images_from`.

    Raises InvalidError, ForbiddenError, NotFoundError, ConflictError.
    """
    if not data.images_from:
        return Promotion(request=data)
    if data.images_from == (data.environment or PRODUCTION):
        raise InvalidError(f"{data.images_from} cannot take its own images", fix="name another one in --from or --env")
    if data.built:
        raise InvalidError("the request has both built and images_from", fix="send one of them")
    folder = "" if is_remote(request) else data.folder
    read = partial(parse, data.spec, source=data.source, limits=deps.spec, folder=folder, error_pages=data.error_pages)
    target = (await asyncio.to_thread(read, environment=data.environment)).require()
    source = (await asyncio.to_thread(read, environment=data.images_from)).require()
    check_environment(request, target)
    check_deployment(request, target.name)
    check_deployment(request, source.name)
    try:
        details, revisions = deps.deployments.get(source.name), deps.deployments.history(source.name)
    except NotFoundError:
        raise NotFoundError(f"{source.name} is not deployed", fix=f"zlayer ship --env {data.images_from}") from None
    return plan_promotion(data, target, source, details, {revision.revision: revision for revision in revisions})


async def name_images(promotion: Promotion, deps: ServerDeps) -> None:
    """Store the built images under the names of their new deployment, so that they outlast the environment. Raises
    ImageError."""
    images = deps.node.images
    for service, original in promotion.originals.items():
        name, digest = promotion.request.built[service], promotion.digests[service]
        await images.ensure(original, digest=digest)  # another server may have received it
        await images.name(name, digest)
