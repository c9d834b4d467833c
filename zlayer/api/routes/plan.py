"""Route that previews a deploy: the same parsing and admission, but nothing is written."""

from typing import Any

import msgspec
from litestar import Request, post
from litestar.params import JSONBody

from zlayer.api.deps import Deps, Limits, ServerDeps
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.preconditions import if_match
from zlayer.api.problems import problems
from zlayer.api.routes.deploy_checks import check_deploy
from zlayer.api.routes.losses import add_to_plan, is_upgrade
from zlayer.model.api import DeployRequest
from zlayer.model.deployment import Deployment
from zlayer.model.plan import PlanView


@post(
    "/api/v1/plan",
    status_code=200,
    tags=["Deployments"],
    responses=problems(400, 409, 412, 413, 415, 422),
    opt={"role": "deployer", "scope": "own", "previews": True},
)
async def make_plan(
    data: JSONBody[DeployRequest],
    deps: Deps,
    limits: Limits,
    request: Request[Any, Any, Any],
    delete_files: DeleteFiles = None,
) -> PlanView:
    """Preview what deploying a file would change, for each field and replica.

    Invalid files are refused for the same reasons as in a deploy.
    """
    checked = await check_deploy(request, data, deps, limits, is_plan=True, given_up=read_given_up(delete_files))
    losses, promotion = checked.losses, checked.promotion
    plan = await deps.admission.preview(checked.spec, if_revision=if_match(request), submission=checked.submission)
    upgrades = (loss.what for loss in losses if is_upgrade(loss))
    taken = (f"takes {promotion.summary}",) if promotion.summary else ()
    copied = await deps.data.seeds.describe(checked.spec, unbuilt=promotion.request.built)
    plan = msgspec.structs.replace(
        plan,
        notes=(
            *taken,
            *_describe_backups(deps, checked.spec),
            *upgrades,
            *(f"copies {report}" for report in copied.reports),
            *plan.notes,
        ),
        warnings=checked.warnings + copied.warnings,
        waits_for=copied.waits_for,
        unsent=checked.unsent,
        secrets=checked.secrets,
    )
    return add_to_plan(plan, losses)


def _describe_backups(deps: ServerDeps, asked: Deployment) -> tuple[str, ...]:
    before, backups = deps.admission.find_record(asked.key), deps.data.update_backups
    names = backups.list_planned(before.spec, asked) if before is not None and backups is not None else ()
    return (f"backs up {', '.join(names)} before an image changes",) if names else ()
