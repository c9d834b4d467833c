"""Routes for backups of the cluster's state and for the recovery key.

There is no route for a restore, because the node must not run.
"""

from typing import Any

import msgspec
from litestar import Request, Response, get, post
from litestar.params import FromPath, FromQuery, JSONBody

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, OwnNode
from zlayer.api.problems import problems
from zlayer.api.streams.responses import LiveResponse, OpenStreams, start_stream
from zlayer.model.storage.backups import BackupKey, BackupKeyRequest, BackupView

PATH = "/api/v1/backups"
FILE = "application/octet-stream"
Caller = Request[Any, Any, Any]


@get(PATH, tags=["Backups"], responses=problems(), opt={"role": "reader"})
async def list_backups(deps: Deps) -> list[BackupView]:
    """List this server's backups, the newest first."""
    return list(await deps.data.state_backups.list())


@post(PATH, tags=["Backups"], responses=problems(), opt={"role": "operator"})
async def create_backup(deps: Deps, request: Caller) -> BackupView:
    """Create a backup now, without interrupting anything.

    The response comes after the backup was verified.
    """
    log_write(request, "create-backup", "")
    return await deps.data.state_backups.create()


@get(
    f"{PATH}/{{name:str}}",
    tags=["Backups"],
    media_type=FILE,
    responses=problems(400, 404),
    opt={"role": "operator"},
)
async def read_backup(name: FromPath[str], deps: Deps, streams: OpenStreams) -> Response[str]:
    """Download a backup's file. Only the recovery key can open it."""
    live: Response[Any] = LiveResponse(await start_stream(deps.data.state_backups.read(name)), streams, FILE)
    return live


@post(
    f"{PATH}/key",
    status_code=200,
    tags=["Backups"],
    responses=problems(400, 409, 413, 415),
    opt={"role": "admin"},
)
async def show_backup_key(
    data: JSONBody[BackupKeyRequest], deps: Deps, request: Caller, is_shown: FromQuery[bool] = True
) -> BackupKey:
    """Return the recovery key, which opens backups on any machine.

    `is_new` replaces the key first, and backs up the state. The new key opens no earlier backup of the state.
    Backups count as good only after this call, unless `is_shown` is false because the caller does not keep the key.
    """
    log_write(request, "new-backup-key" if data.is_new else "show-backup-key", "")
    keeps_former = data.is_new and deps.data.backups.targets.keeps_former_keys
    key = await deps.data.state_backups.show_key(is_new=data.is_new, is_shown=is_shown)
    return msgspec.structs.replace(key, keeps_former=keeps_former)


@post("/api/v1/node/confirm", status_code=200, tags=["Nodes"], responses=problems(409), opt={"role": "admin"})
async def confirm_state(own_node: OwnNode, request: Caller) -> dict[str, str]:
    """Let this node follow the orders of a restored state.

    They stop replicas that the restored state does not contain. 409 when there is nothing to confirm.
    """
    log_write(request, "confirm-state", "")
    return {"node": own_node.view().node, "confirmed": own_node.confirm()}


BACKUP_ROUTES: tuple[Any, ...] = (list_backups, create_backup, read_backup, show_backup_key, confirm_state)
