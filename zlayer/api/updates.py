"""What deploys and restarts do for the data before they change an image, and the way back afterwards."""

from collections.abc import Collection, Mapping, Sequence
from typing import Annotated, Any, TypeAlias

import msgspec
from litestar import Request
from litestar.params import QueryParameter

from zlayer.api.auth.callers import caller_name
from zlayer.api.deps import ServerDeps
from zlayer.api.preconditions import if_match
from zlayer.api.routes.losses import check_restart, list_files_of_restart
from zlayer.control.admission.revisions import Restart
from zlayer.control.changes import check_revision
from zlayer.control.replicas.deploy_order_core import find_releases
from zlayer.data.updates.backups_core import plan_restart, with_digests
from zlayer.data.updates.update_backups import MadeBackups
from zlayer.model.deployment import Deployment
from zlayer.model.records import DeploymentRecord
from zlayer.model.storage.updates import WayBack

NoBackup: TypeAlias = Annotated[bool, QueryParameter(description="Make no backup for `update: {backup: true}`.")]


class Restarted(msgspec.Struct, frozen=True, kw_only=True):
    """The result of a restart."""

    record: DeploymentRecord
    backups: dict[str, str]
    warnings: tuple[str, ...]


async def back_up(
    deps: ServerDeps, before: DeploymentRecord | None, after: Deployment, *, is_skipped: bool
) -> MadeBackups:
    """Make the backups that `update: {backup: true}` asks for. Raises UpdateBackupError."""
    if is_skipped or before is None or deps.data.update_backups is None:
        return MadeBackups()
    good = (revision for revision in deps.deployments.history(before.spec.name) if revision.good)
    has_run = {name for revision in good for name in revision.spec.services}
    return await deps.data.update_backups.make(before.spec, after, has_run)


async def find_sqlite_releases(deps: ServerDeps, spec: Deployment) -> tuple[str, ...]:
    """Return `RevisionRecord.sqlite_releases`."""
    sqlite = deps.data.sqlite
    if sqlite is None or deps.admission.find_record(spec.key) is None:
        return ()
    jobs = (spec.services[release.service] for release in find_releases(spec.services))
    return tuple([job.name for job in jobs if await sqlite.may_have_database(spec, job)])


async def restart_services(
    request: Request[Any, Any, Any],
    deps: ServerDeps,
    record: DeploymentRecord,
    service: str,
    digests: Mapping[str, str],
    *,
    given_up: Sequence[str],
    no_backup: bool,
) -> Restarted:
    """Restart one service; empty `service`: all. `digests`: those that their tags have now. Raises ZlayerError."""
    spec, revision = record.spec, if_match(request)
    check_revision(record, spec.name, revision)
    names: Collection[str] = [name for name in spec.services if service in ("", name)]
    plan = plan_restart(spec, names, digests)
    warnings = await check_restart(deps, spec, plan.digests, plan.digests, given_up)
    made = await back_up(deps, record, with_digests(spec, plan.digests), is_skipped=no_backup)
    if made.ids:  # a deploy during the backups may have changed the images' names
        revision = record.revision
    sqlite_releases = await find_sqlite_releases(deps, spec) if plan.releases else ()
    restarted = await deps.admission.restart_services(
        spec.name,
        Restart(
            service=service,
            digests=plan.digests,
            releases=plan.releases,
            sqlite_releases=sqlite_releases,
            backups=made.ids,
        ),
        if_revision=revision,
        by=caller_name(request),
        traceparent=request.headers.get("traceparent", ""),
    )
    return Restarted(record=restarted, backups=made.ids, warnings=warnings + made.warnings)


async def find_way_back(deps: ServerDeps, deployment: str) -> WayBack | None:
    """Return the way back, if an update may have changed the deployment's data. Raises NotFoundError."""
    ways, record = deps.data.ways_back, deps.deployments.record(deployment)
    if ways is None:
        return None
    trouble = ways.find_trouble(record, deps.deployments.history(deployment), deps.deployments.progress(deployment))
    if trouble is None:
        return None
    touched = [*trouble.apps, *(service.name for service in trouble.data_services)]
    return ways.describe(trouble, await list_files_of_restart(deps, record.spec, touched))
