"""Route that previews a deploy: the same parsing and admission, but nothing is written."""

from typing import Any

import msgspec
from litestar import Request, post
from litestar.params import JSONBody

from zlayer.api.deps import Deps, Limits
from zlayer.api.problems import problems
from zlayer.api.routes.caller_limits import check_caller
from zlayer.api.routes.deployments import parse_request
from zlayer.api.routes.image_digests import resolve_images
from zlayer.api.routes.losses import find_losses, is_upgrade
from zlayer.api.routes.preconditions import if_match
from zlayer.api.routes.promotions import find_promotion
from zlayer.api.sent_files import keep_conflicting_files, resolve_sent_files
from zlayer.model.api import DeployRequest
from zlayer.model.plan import PlanView


@post(
    "/api/v1/plan",
    status_code=200,
    tags=["Deployments"],
    responses=problems(400, 409, 412, 413, 415, 422),
    opt={"role": "deployer", "scope": "own", "previews": True},
)
async def make_plan(
    data: JSONBody[DeployRequest], deps: Deps, limits: Limits, request: Request[Any, Any, Any]
) -> PlanView:
    """Preview what deploying a file would change, for each field and replica.

    Invalid files are refused for the same reasons as in a deploy.
    """
    promotion = await find_promotion(request, data, deps)
    data = promotion.request
    deployment, warnings = await parse_request(request, data, deps)
    caller = await check_caller(request, deployment, deps, limits.registry_timeout_s)
    deployment, image_warnings = await resolve_images(
        deployment, deps, limits.registry_timeout_s, is_limited=bool(caller.deployments), pinned=promotion.digests
    )
    # `zlayer ship` asks for the plan before it builds, so the images of these services do not exist yet
    image_warnings = tuple(warning for warning in image_warnings if warning.partition(":")[0] not in data.built)
    if not (data.upgrades_data or data.accepts_losses):
        deployment, kept = await deps.data.upgrades.keep_versions(deployment)
        image_warnings += kept
    deployment, unsent = await resolve_sent_files(deployment, deps)
    deployment, conflicts = await keep_conflicting_files(deployment, deps)
    await deps.secrets.check_logins(deployment)
    await deps.certificates.zones.check_auto_hosts(deployment)
    plan = await deps.admission.preview(deployment, if_revision=if_match(request))
    losses = await find_losses(deps, deployment, unbuilt=data.built)
    upgrades = (loss.what for loss in losses if is_upgrade(loss))
    taken = (f"takes {promotion.summary}",) if promotion.summary else ()
    copied = await deps.data.seeds.describe(deployment, unbuilt=data.built)
    return msgspec.structs.replace(
        plan,
        losses=losses + conflicts,
        notes=(*taken, *upgrades, *(f"copies {report}" for report in copied.reports), *plan.notes),
        warnings=warnings + image_warnings + copied.warnings,
        waits_for=copied.waits_for,
        unsent=unsent,
    )
