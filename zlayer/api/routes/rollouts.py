"""Routes for the revisions of a deployment and for its rollout."""

import asyncio
from collections.abc import Mapping, Sequence
from typing import Annotated, Any

import msgspec
from litestar import Request, get, post
from litestar.params import FromPath, FromQuery, JSONBody, QueryParameter

from zlayer.api.auth.authorization import limits_of
from zlayer.api.auth.callers import caller_name, log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.preconditions import if_match
from zlayer.api.problems import problems
from zlayer.api.routes.losses import add_to_plan, describe_as_warnings, find_losses, needs_upgrade, require_confirmation
from zlayer.api.routes.major_upgrades import check_passwords, undo_upgrades
from zlayer.api.updates import find_way_back
from zlayer.control import CallerLimits, before_current, describe_revisions, describe_undo
from zlayer.control.admission.revived_core import list_revived
from zlayer.control.admission.undone_access_core import find_undone_access
from zlayer.control.changes import check_revision
from zlayer.control.replicas.deploy_order_core import find_releases
from zlayer.control.rollout.deployment_core import is_one_step_back
from zlayer.control.secrets.fixed_values_core import find_returning
from zlayer.control.secrets.variables_core import describe_undone
from zlayer.data import Author
from zlayer.errors import ConflictError
from zlayer.model.api import DeploymentDetails
from zlayer.model.deployment import Deployment
from zlayer.model.plan import Loss, PlanView, RevisionView, RolloutRequest, UndoRequest
from zlayer.model.records import DeploymentRecord, RevisionRecord
from zlayer.model.storage.updates import BackupProgress, WayBack

Caller = Request[Any, Any, Any]
TAGS = ("Deployments",)


@get(
    "/api/v1/deployments/{name:str}/revisions",
    tags=TAGS,
    responses=problems(404),
    opt={"role": "reader", "scope": "name"},
)
async def list_revisions(name: FromPath[str], deps: Deps) -> list[RevisionView]:
    """List the stored revisions, the newest first, with author, reason and changes."""
    record, revisions = deps.deployments.record(name), deps.deployments.history(name)
    views = await asyncio.to_thread(describe_revisions, record, revisions)
    lost = await _find_lost_images(deps, revisions)
    return [msgspec.structs.replace(view, lost_images=lost.get(view.revision, ())) for view in views]


@get(
    "/api/v1/deployments/{name:str}/undo",
    tags=TAGS,
    responses=problems(400, 404, 409),
    opt={"role": "deployer", "scope": "name"},
)
async def plan_undo(
    name: FromPath[str], deps: Deps, request: Caller, to: Annotated[int, QueryParameter(ge=0)] = 0
) -> PlanView:
    """Preview an undo: the revision that it would deploy again (`restores`), and the fields that would change."""
    planned = deps.admission.preview_undo(name, to=to, limits=CallerLimits(limits_of(request)))
    await _require_images(deps, name, planned.record.restores or 0)
    plan = await asyncio.to_thread(describe_undo, deps.deployments.record(name), planned.record)
    losses = await _find_losses_of_undo(deps, planned.record) if planned.is_changed else ()
    return add_to_plan(plan, losses)


@post(
    "/api/v1/deployments/{name:str}/undo",
    status_code=200,
    tags=TAGS,
    responses=problems(400, 404, 409, 412, 413, 415),
    opt={"role": "deployer", "scope": "name"},
)
async def undo_revision(
    name: FromPath[str],
    data: JSONBody[UndoRequest],
    deps: Deps,
    request: Caller,
    restores_data: FromQuery[bool] = False,
    accepts_losses: FromQuery[bool] = False,
) -> DeploymentDetails:
    """Deploy an earlier revision again, as a new revision.

    `is_changed` is false when it is already deployed. If that revision is from before an upgrade of PostgreSQL, the
    service needs its data of that time, too: without `restores_data`, the answer is 409 `upgrade-not-confirmed`.
    Other `losses` of the plan may need `accepts_losses`: 409 `loss-not-confirmed`. `warnings` has the rest.
    409 also if no server has an uploaded image of that revision any more.

    Without `to`, nothing changes for 10 minutes after a complete automatic rollback; `warnings` says so.
    """
    if not data.to and deps.admission.was_just_rolled_back(name):
        return _skip_undo(deps, name, if_match(request))
    author = {"by": caller_name(request), "traceparent": request.headers.get("traceparent", "")}
    revision, limits, to = if_match(request), CallerLimits(limits_of(request)), data.to
    await _require_images(deps, name, to)
    planned = deps.admission.preview_undo(name, to=to, if_revision=revision, limits=limits)
    spec, restores, before = planned.record.spec, planned.record.restores, deps.deployments.record(name).spec
    losses = await _find_losses_of_undo(deps, planned.record) if planned.is_changed else ()
    if planned.is_changed and not needs_upgrade(losses):  # data from before an upgrade has the passwords of that time
        await check_passwords(deps, spec)
    require_confirmation(losses, accepts_losses=accepts_losses, upgrades_data=restores_data, is_undo=True)
    upgrades = await undo_upgrades(deps, spec, Author(restores=restores, **author)) if needs_upgrade(losses) else ()
    if upgrades:  # each has made a revision
        to, revision = restores or to, None
    admitted = await deps.admission.undo(name, to=to, if_revision=revision, limits=limits, **author)
    log_write(request, "undo", admitted.record.spec.name, revision=admitted.record.revision)
    details = deps.deployments.get(name)
    await deps.deployments.wait_for_routing(name)
    return msgspec.structs.replace(
        details,
        is_changed=admitted.is_changed or bool(upgrades),
        upgrades=upgrades,
        warnings=describe_as_warnings(losses)
        + _describe_former_secrets(before, admitted.record.spec)
        + _describe_kept_values(deps, admitted.record.spec, restores or to)
        + describe_undone(before, admitted.record.spec)
        + _describe_job_files(before, admitted.record.spec),
    )


async def _find_losses_of_undo(deps: ServerDeps, after: DeploymentRecord) -> tuple[Loss, ...]:
    record = deps.deployments.record(after.spec.name)
    history = {one.revision: one for one in deps.deployments.history(after.spec.name)}
    origins = {number: one.origins for number, one in history.items()}
    is_one_step = is_one_step_back(record, history, after.restores or 0)
    previous = origins.get(record.revision - 1) if is_one_step else None
    returning = find_returning(origins.get(after.restores or 0), origins.get(record.revision), previous)
    access = () if is_one_step else find_undone_access(record.spec, after.spec)
    return (*await find_losses(deps, after.spec, is_undo=True), *returning, *access)


def _describe_kept_values(deps: ServerDeps, after: Deployment, to: int) -> tuple[str, ...]:
    """Return a warning that names the values which differ from those of the restored revision."""
    earlier = next((one.spec for one in deps.deployments.history(after.name) if one.revision == to), after)
    if not (names := list_revived(after, earlier)):
        return ()
    return (f"these stay as they are, and not as in revision {to}: {', '.join(names)}. To change one: zlayer env set",)


def _skip_undo(deps: ServerDeps, name: str, if_revision: int | None) -> DeploymentDetails:
    record = deps.deployments.record(name)
    check_revision(record, name, if_revision)
    warning = f"revision {record.rolled_back_from} was just rolled back automatically, so nothing is changed"
    if earlier := before_current(record, {one.revision: one for one in deps.deployments.history(name)}):
        warning += f". To go back one more version: zlayer rollout undo {record.spec.name} --to {earlier.revision}"
    return msgspec.structs.replace(deps.deployments.get(name), is_changed=False, warnings=(warning,))


def _describe_job_files(before: Deployment, after: Deployment) -> tuple[str, ...]:
    """Return a warning for each job that fills a volume, as with static files. A rollback runs no job."""
    releases = {release.service for release in find_releases(after.services)}
    return tuple(
        f"the files that {name} has written stay. To write the earlier ones: zlayer job run {after.name}/{name} --wait"
        for name, job in after.services.items()
        if job.rtype == "job" and job.image != before.services.get(name, job).image and name not in releases
        if any(volume.name and not volume.read_only for volume in job.volumes)
    )


def _describe_former_secrets(before: Deployment, after: Deployment) -> tuple[str, ...]:
    """Return a warning for each secret whose rotation a rollback undoes: a former colleague may know that value."""
    present = dict(sorted(pair for service in before.services.values() for pair in service.secrets.items()))
    restored = (pair for service in after.services.values() for pair in service.secrets.items())
    return tuple(
        f"the secret {name} has its former value again. If that must not be used: zlayer secret rotate {name}"
        for name in sorted({name for name, version in restored if version < present.get(name, 0)})
    )


@post(
    "/api/v1/deployments/{name:str}/pause",
    status_code=200,
    tags=TAGS,
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "deployer", "scope": "name"},
)
async def pause_rollout(
    name: FromPath[str], data: JSONBody[RolloutRequest], deps: Deps, request: Caller
) -> DeploymentDetails:
    """Pause the current rollout until `resume`: no further replicas are replaced.

    A new deploy starts its rollout normally.
    """
    services = await deps.admission.pause_rollout(name, data.service)
    return _respond(request, deps, "pause rollout", name, services)


@post(
    "/api/v1/deployments/{name:str}/resume",
    status_code=200,
    tags=TAGS,
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "deployer", "scope": "name"},
)
async def resume_rollout(
    name: FromPath[str], data: JSONBody[RolloutRequest], deps: Deps, request: Caller
) -> DeploymentDetails:
    """Resume a paused rollout."""
    services = await deps.admission.resume_rollout(name, data.service)
    return _respond(request, deps, "resume rollout", name, services)


@post(
    "/api/v1/deployments/{name:str}/promote",
    status_code=200,
    tags=TAGS,
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "deployer", "scope": "name"},
)
async def promote_canary(
    name: FromPath[str], data: JSONBody[RolloutRequest], deps: Deps, request: Caller
) -> DeploymentDetails:
    """Continue the rollout of a canary now, without waiting for its metrics."""
    services = await deps.admission.promote(name, data.service)
    return _respond(request, deps, "promote canary", name, services)


@get(
    "/api/v1/deployments/{name:str}/update-backup",
    tags=TAGS,
    responses=problems(404),
    opt={"role": "reader", "scope": "name"},
)
async def get_update_backup(name: FromPath[str], deps: Deps) -> list[BackupProgress]:
    """Read the progress of the backup for which a deploy or restart at this server waits. Empty: none waits."""
    deps.deployments.record(name)
    progress = deps.data.update_backups.find_progress(name) if deps.data.update_backups else None
    return [] if progress is None else [progress]


@get(
    "/api/v1/deployments/{name:str}/way-back",
    tags=TAGS,
    responses=problems(404),
    opt={"role": "reader", "scope": "name"},
)
async def get_way_back(name: FromPath[str], deps: Deps) -> list[WayBack]:
    """Read the commands that return to the data from before a failed or undone update. Empty: there was none in the
    last 7 days, or that data has been restored."""
    way = await find_way_back(deps, name)
    return [] if way is None else [way]


def _respond(request: Caller, deps: ServerDeps, action: str, name: str, services: tuple[str, ...]) -> DeploymentDetails:
    details = deps.deployments.get(name)
    log_write(request, action, details.name, services=services, revision=details.revision)
    return details


async def _find_lost_images(deps: ServerDeps, revisions: Sequence[RevisionRecord]) -> Mapping[int, tuple[str, ...]]:
    """Return by revision the services whose uploaded image no server has any more."""
    if deps.data.uploads is None:
        return {}
    lost = await deps.data.uploads.find_lost_services([revision.spec for revision in revisions])
    return {revision.revision: services for revision, services in zip(revisions, lost, strict=True)}


async def _require_images(deps: ServerDeps, name: str, to: int) -> None:
    """Raise ConflictError if an undo to this revision lacks an image. `to` 0: the revision that an undo chooses."""
    history = {revision.revision: revision for revision in deps.deployments.history(name)}
    revision = history.get(to) if to else before_current(deps.deployments.record(name), history)
    if revision is not None and (lost := (await _find_lost_images(deps, [revision])).get(revision.revision)):
        images = ", ".join(f"{service} ({revision.spec.services[service].image.name})" for service in lost)
        raise ConflictError(
            f"{name} cannot go back to revision {revision.revision}",
            why=f"no server has the uploaded image of {images} any more",
            fix=f"push or ship that version again, or choose another revision: zlayer rollout history {name}",
        )


ROLLOUT_ROUTES = (
    list_revisions,
    plan_undo,
    undo_revision,
    pause_rollout,
    resume_rollout,
    promote_canary,
    get_update_backup,
    get_way_back,
)
