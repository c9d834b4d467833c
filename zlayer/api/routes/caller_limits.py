"""Collects what admission needs to check the file of a caller who is limited to some deployments."""

import asyncio
from typing import Any

from litestar import Request

from zlayer.api.auth.authorization import environments_of, is_own_preview, limits_of
from zlayer.api.deps import ServerDeps
from zlayer.api.routes.image_digests import ask_without_node_logins
from zlayer.control import CallerLimits, repository_of
from zlayer.model.deployment import Deployment


async def check_caller(
    request: Request[Any, Any, Any], spec: Deployment, deps: ServerDeps, timeout_s: float
) -> CallerLimits:
    """Return the limits, which admission checks again in its transaction. Raises ForbiddenError.

    `timeout_s`: for the answers of registries.
    """
    limits = CallerLimits(limits_of(request), inherited=environments_of(request))
    if not limits.deployments:
        return limits
    if is_own_preview(request, spec):  # it may keep the images of production; admission refuses all else of it
        named = {spec.base.lower(), spec.key}
        inherited = tuple(name for name in limits.inherited if name not in named)
        limits = CallerLimits(tuple(sorted({*limits.deployments, *named})), inherited=inherited)
    deps.admission.check_limits(spec, limits)  # before a pull secret is sent anywhere
    known = deps.admission.repositories_of(limits.deployments)
    new = (service.image for service in spec.services.values() if repository_of(service.image.name) not in known)
    images = {(image.name, image.pull_secret, image.pull_policy): image for image in new}.values()
    answers = await asyncio.gather(*(ask_without_node_logins(image, deps, timeout_s) for image in images))
    private = {repository_of(image.name): why for image, why in zip(images, answers, strict=True) if why}
    if private:
        deps.admission.check_limits(spec, CallerLimits(limits.deployments, private, limits.inherited))
    return limits
