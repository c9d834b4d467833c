"""Routes for backups of services' data: targets, backups, restore."""

import contextlib
from typing import Any

import msgspec
from litestar import Request, Response, delete, get, post, put
from litestar.params import FromPath, FromQuery, JSONBody

from zlayer.api.auth.authorization import check_deployment, limits_of, visible_to
from zlayer.api.auth.callers import caller_name, log_write
from zlayer.api.deps import Deps
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.problems import problems
from zlayer.api.routes.losses import check_restart
from zlayer.api.routes.major_upgrades import undo_last_upgrade
from zlayer.api.streams.responses import LiveResponse, OpenStreams, start_stream
from zlayer.control import CallerLimits
from zlayer.data import Moments, check_restored_passwords, restored_name
from zlayer.errors import DataBackupError, ForbiddenError, InvalidError, NotServedError
from zlayer.model.storage.continuous import ContinuousRecord
from zlayer.model.storage.data import (
    BackupRequest,
    BackupTarget,
    DataBackup,
    DataRestored,
    DataRestoreRequest,
    Moment,
    ProofRequest,
    RestoreRecord,
    TableRequest,
    TableRestored,
    TargetRequest,
)
from zlayer.model.storage.data_summary import DataSummary
from zlayer.model.storage.moments_core import ChangeMarks, ChangesRequest
from zlayer.model.storage.recovery_plans import RecoveryPlan, RestoreChoice

FILE = "application/octet-stream"
LAST_MOMENT = 1e11  # Unix seconds; a larger number has milliseconds
TARGETS = "/api/v1/backup-targets"
SERVICE = "/api/v1/deployments/{deployment:str}/services/{service:str}"
Caller = Request[Any, Any, Any]


@get("/api/v1/data-backups", tags=["Backups"], responses=problems(), opt={"role": "reader"})
async def get_data_summary(deps: Deps) -> DataSummary:
    """Summarize the scheduled backups of all services: problems, and services whose data is in no backup."""
    return deps.data.schedule.summary()


@get(TARGETS, tags=["Backups"], responses=problems(), opt={"role": "reader"})
async def list_targets(deps: Deps) -> list[BackupTarget]:
    """List the targets for backups of services' data. The first one is the default. Credentials are not shown."""
    targets = deps.data.backups.targets
    return [msgspec.structs.replace(one, only_backups=targets.name_only_backups(one.name)) for one in targets.list()]


@put(
    f"{TARGETS}/{{name:str}}",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409, 413),
    opt={"role": "admin"},
)
async def put_target(name: FromPath[str], data: JSONBody[TargetRequest], deps: Deps, request: Caller) -> BackupTarget:
    """Add a target or change it. It is stored only if a test file can be written, read and removed there."""
    log_write(request, "put-backup-target", "", target=name, address=data.address)
    target = await deps.data.backups.targets.put(name, data)
    await deps.data.backups.search_orphans()
    return target


@delete(
    f"{TARGETS}/{{name:str}}", status_code=204, tags=["Backups"], responses=problems(404, 409), opt={"role": "admin"}
)
async def remove_target(name: FromPath[str], deps: Deps, request: Caller) -> None:
    """Forget a target and its credentials. The backups there are not deleted."""
    log_write(request, "remove-backup-target", "", target=name)
    await deps.data.backups.targets.remove(name)


@get(
    f"{SERVICE}/backups",
    tags=["Backups"],
    responses=problems(404),
    opt={"role": "reader", "scope": "deployment"},
)
async def list_data_backups(
    deployment: FromPath[str], service: FromPath[str], deps: Deps, including: FromQuery[str] = ""
) -> list[DataBackup]:
    """List the backups of a service's data, the newest first. Incomplete backups are never listed.

    While a service runs without its earlier data, the automatic backup of its emptied volume is left out, unless
    `including` is its ID.
    """
    emptied_at = deps.data.continuous.find(deployment, service).emptied_at if deps.data.continuous else 0.0
    # Clients of earlier releases restore the newest listed backup
    listed = deps.data.backups.list(deployment, service)
    return [one for one in listed if one.id == including or not (one.is_initial and 0 < emptied_at <= one.made_at)]


@get(
    f"{SERVICE}/backups/continuous",
    tags=["Backups"],
    responses=problems(),
    opt={"role": "reader", "scope": "deployment"},
)
async def get_continuous_backup(deployment: FromPath[str], service: FromPath[str], deps: Deps) -> ContinuousRecord:
    """Show which moments each target has of a service with `backup.continuous`, and whether changes are waiting."""
    return deps.data.continuous.find(deployment, service) if deps.data.continuous else ContinuousRecord()


@post(
    f"{SERVICE}/backups/changes",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "operator", "scope": "deployment"},
)
async def find_changes(
    deployment: FromPath[str], service: FromPath[str], data: JSONBody[ChangesRequest], deps: Deps
) -> ChangeMarks:
    """Search a continuous backup for transactions that dropped a table, or deleted or updated 1,000 of its rows.

    The changes are read from the target in a temporary container, which takes about a minute for each GB.
    """
    return await _moments(deps).marks.find(deployment, service, data.since)


@post(
    f"{SERVICE}/backups",
    tags=["Backups"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "operator", "scope": "deployment"},
)
async def create_data_backup(
    deployment: FromPath[str], service: FromPath[str], data: JSONBody[BackupRequest], deps: Deps, request: Caller
) -> DataBackup:
    """Back up a service's data now. The service keeps running.

    The response comes when the backup is complete. If the client disconnects, the backup continues.
    """
    log_write(request, "back-up-data", deployment, service=service)
    return await deps.data.backups.create(deployment, service, data.target)


@delete(f"{SERVICE}/backups", status_code=200, tags=["Backups"], responses=problems(404, 409), opt={"role": "admin"})
async def remove_data_backups(
    deployment: FromPath[str], service: FromPath[str], deps: Deps, request: Caller
) -> dict[str, int]:
    """Remove all backups of a service that is no longer deployed, at all targets."""
    log_write(request, "remove-data-backups", deployment, service=service)
    return {"removed": await deps.data.schedule.leftovers.remove_all(deployment, service, deps.data.continuous)}


@post(
    "/api/v1/recovery-plan",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 409),
    opt={"role": "operator", "scope": "own"},
)
async def plan_recovery(deps: Deps, request: Caller) -> RecoveryPlan:
    """Plan `zlayer restore --all`: the source of each volume whose data is missing, and the order of the services.

    `kept` lists the volumes and bind mounts that stay as the recovery has found them, although they have a backup.
    The targets are read, and the volumes are checked for files. No data is changed.
    """
    if deps.data.recovery_plans is None:
        raise NotServedError("this process plans no recoveries")
    return await deps.data.recovery_plans.plan(visible_to(request))


@post(
    "/api/v1/deployments/{name:str}/services/{service:str}/restore/prepare",
    status_code=204,
    tags=["Backups"],
    responses=problems(400, 404, 409),
    opt={"role": "admin"},
)
async def prepare_restore(name: FromPath[str], service: FromPath[str], deps: Deps, request: Caller) -> None:
    """Bind a service's volumes whose node was removed to another node, and keep their services stopped until a restore.

    409 if a standby on a remaining node has the data, or no node can take the service.
    """
    await deps.data.volumes.rebind_lost(name, service)
    log_write(request, "prepare-restore", name, service=service)


@post(
    "/api/v1/data-backups/{name:str}/refresh",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409),
    opt={"role": "operator", "scope": "name"},
)
async def refresh_data_backups(
    name: FromPath[str], deps: Deps, request: Caller, if_unread: FromQuery[bool] = False
) -> dict[str, int]:
    """Look for backups of a deployment at the targets, and add those that the cluster does not know.

    After a restore of the cluster's state, later backups are missing in its list. With `if_unread`, the targets are
    read only if they were not read since such a restore.
    """
    if if_unread and not deps.data.later_backups.is_unread(name):
        return {"added": 0, "unread": 0}
    log_write(request, "refresh-data-backups", name)
    added, unread = await deps.data.later_backups.search(name)
    if deps.data.continuous is not None:
        unread = max(unread, len(await deps.data.continuous.refresh(name)))
    return {"added": added, "unread": unread}


@post(
    f"{SERVICE}/backups/verify",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "operator", "scope": "deployment"},
)
async def verify_data_backup(
    deployment: FromPath[str], service: FromPath[str], data: JSONBody[ProofRequest], deps: Deps, request: Caller
) -> DataBackup:
    """Restore a backup into a temporary container without a network, check it, and remove the copy.

    The result is in `proof`. With `at`, the newest moment of the continuous backup is tested instead.
    """
    _check_moment(data.at, data.backup)
    log_write(request, "verify-data-backup", deployment, service=service, backup=data.backup)
    if data.at is not None:
        return await _moments(deps).proofs.prove(deployment, service)
    return await deps.data.restores.prove(
        deployment, service, data.backup, deps.data.schedule.query(deployment, service)
    )


@get(
    f"{SERVICE}/restore/choice",
    tags=["Backups"],
    responses=problems(),
    opt={"role": "reader", "scope": "deployment"},
)
async def get_restore_choice(deployment: FromPath[str], service: FromPath[str], deps: Deps) -> RestoreChoice:
    """Show which listed backups have the newest data of a service's volumes, whichever service has made them."""
    return deps.data.recoveries.choose(deployment, service) if deps.data.recoveries else RestoreChoice()


@post(
    f"{SERVICE}/restore",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "operator", "scope": "deployment"},
)
async def restore_data(
    deployment: FromPath[str],
    service: FromPath[str],
    data: JSONBody[DataRestoreRequest],
    deps: Deps,
    request: Caller,
    delete_files: DeleteFiles = None,
) -> DataRestored:
    """Restore a backup beside the service or in its place.

    Beside, nothing else changes: a database becomes the deployment `NAME-restored`, files become volumes of that name.
    409 while there are such from an earlier restore. In place, the service is stopped for seconds, and its former data
    is kept for 7 days. With a `replica`, only its own volumes are replaced, and only that one is stopped. Host
    folders get files if they are missing or empty, or with `overwrites_folders`.

    With a `source`, the backup is that of another service, which the caller must be allowed to operate, too. A database
    keeps its own user, database name and password. 403 if the receiver is a preview.

    With `at`, a PostgreSQL with a continuous backup gets its commits up to that moment; if no target has it, 404 names
    the nearest. Without `at` and `backup`, a service that waits for its data gets its newest moment or backup;
    volumes that have files keep them. Any other service gets what `restore/choice` shows. With `planned`, 409 if a
    volume would get another backup than `recovery-plan` has named, or has got files since.
    """
    _check_moment(data.at, data.backup or data.source)
    if not data.is_beside and (record := deps.admission.find_record(deployment.lower())) is not None:
        await check_restart(deps, record.spec, (service,), {}, read_given_up(delete_files))
    if data.source:
        other, _, name = data.source.partition("/")
        if data.is_beside or not other or not name:
            raise InvalidError("`source` must be DEPLOYMENT/SERVICE, and needs `is_beside: false`")
        check_deployment(request, other)
        log_write(request, "restore-data", deployment, service=service, backup=data.backup, source=data.source)
        if deps.data.recoveries is not None and other.lower() == deployment.lower():
            return await deps.data.recoveries.restore(deployment, service, data)
        return await deps.data.restores.restore_from(deployment, service, data)
    if data.is_beside and not visible_to(request)(copy := restored_name(deployment)):
        raise ForbiddenError(
            f"this token or key may not create the deployment {copy}",
            why="a restore beside the service uses that name, which may belong to another deployment",
            fix=f"use one that was created with --deployment {deployment} --deployment {copy}",
        )
    log_write(request, "restore-data", deployment, service=service, backup=data.backup or str(data.at or ""))
    if deps.data.recoveries is not None:
        return await deps.data.recoveries.restore(deployment, service, data)
    if data.at is not None:
        return await _moments(deps).restores.restore(deployment, service, data.at, data)
    return await deps.data.restores.restore(
        deployment,
        service,
        data.backup,
        is_beside=data.is_beside,
        replica=data.replica,
        overwrites_folders=data.overwrites_folders,
    )


@post(
    f"{SERVICE}/restore/table",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409, 413, 415),
    opt={"role": "operator", "scope": "deployment"},
)
async def restore_table(
    deployment: FromPath[str], service: FromPath[str], data: JSONBody[TableRequest], deps: Deps, request: Caller
) -> TableRestored:
    """Restore one table of PostgreSQL into the database `NAME_restored` of the running server.

    Its indexes and sequences are left out.
    """
    _check_moment(data.at, data.backup)
    restored = data.backup or str(data.at or "")
    log_write(request, "restore-table", deployment, service=service, backup=restored, table=data.table)
    if data.at is not None:
        return await _moments(deps).restores.restore_table(deployment, service, data.at, data.table)
    return await deps.data.restores.restore_table(deployment, service, data.backup, data.table)


@get(
    f"{SERVICE}/backups/{{backup:str}}/file",
    tags=["Backups"],
    media_type=FILE,
    responses=problems(400, 404),
    opt={"role": "operator", "scope": "deployment"},
)
async def read_backup_file(
    deployment: FromPath[str],
    service: FromPath[str],
    backup: FromPath[str],
    path: FromQuery[str],
    deps: Deps,
    streams: OpenStreams,
    request: Caller,
) -> Response[str]:
    """Download a file from a backup of a service's volumes, or a folder as a tar archive."""
    log_write(request, "read-backup-file", deployment, service=service, backup=backup, path=path)
    chunks = await start_stream(deps.data.restores.read_file(deployment, service, backup, path))
    live: Response[Any] = LiveResponse(chunks, streams, FILE)
    return live


@post(
    f"{SERVICE}/restore/undo",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 404, 409),
    opt={"role": "operator", "scope": "deployment"},
)
async def undo_restore(
    deployment: FromPath[str],
    service: FromPath[str],
    deps: Deps,
    request: Caller,
    replica: FromQuery[int] = 0,
    former: FromQuery[str] = "",
) -> RestoreRecord:
    """Exchange the service's data and the data that the last restore replaced. Repeated, it exchanges them again.

    With a `replica`, the last restore that concerned this one counts; with `former`, the one with that ID. After an
    upgrade of PostgreSQL, the service gets its former image, too.
    """
    log_write(request, "undo-restore", deployment, service=service)
    limits = CallerLimits(limits_of(request))
    undone = await undo_last_upgrade(deps, deployment, service, caller_name(request), former, limits=limits)
    if undone is None:
        return await deps.data.restores.undo(deployment, service, replica, former)
    refused = await deps.data.backups.restore_passwords(deployment, service, deps.secrets.read_values)
    check_restored_passwords(f"{deployment}/{service}", "the former version", refused)
    return undone


@post(
    "/api/v1/backup-branches/{branch:str}/confirm",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 409),
    opt={"role": "admin"},
)
async def confirm_branch(branch: FromPath[str], deps: Deps, request: Caller) -> dict[str, str]:
    """Settle a fork of the backups: recoveries take this cluster's branch, which must be named. Nothing is deleted."""
    log_write(request, "confirm-branch", "", branch=branch)
    superseded = await deps.data.backups.targets.settle(branch)
    for target in deps.data.backups.targets.list():
        with contextlib.suppress(DataBackupError):  # the leader repeats the copy, and reports its failure
            await deps.data.backups.copy_state(target.name)
    return {"superseded": superseded}


def _moments(deps: Deps) -> Moments:
    if deps.data.moments is None:
        raise NotServedError("this process reads no continuous backups")
    return deps.data.moments


def _check_moment(at: Moment | None, other: str) -> None:
    if at is not None and other:
        raise InvalidError("`at` cannot be combined with `backup` or `source`")
    if isinstance(at, float) and not 0 < at < LAST_MOMENT:
        raise InvalidError(f"`at` is no time: {at:g}", fix="write Unix seconds, or `newest`")


DATA_ROUTES: tuple[Any, ...] = (
    get_data_summary,
    list_targets,
    put_target,
    remove_target,
    confirm_branch,
    list_data_backups,
    get_continuous_backup,
    find_changes,
    create_data_backup,
    remove_data_backups,
    plan_recovery,
    prepare_restore,
    get_restore_choice,
    refresh_data_backups,
    verify_data_backup,
    restore_data,
    restore_table,
    read_backup_file,
    undo_restore,
)
