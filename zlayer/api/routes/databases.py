"""Routes for the daily work with a service's database: its prompt, its login, and loading a dump."""

import asyncio
from collections.abc import AsyncIterator
from typing import Any

from litestar import Request, get, post, put
from litestar.exceptions import InternalServerException
from litestar.params import FromPath, FromQuery

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.problems import problems
from zlayer.api.routes.losses import check_restart
from zlayer.data import describe_commands, read_login, require_database
from zlayer.errors import InvalidError
from zlayer.model.storage.data import DatabaseCommands, DatabaseLogin, DumpLoaded

ROUTE = "/api/v1/deployments/{deployment:str}/services/{service:str}/database"
OPERATOR = {"role": "operator", "scope": "deployment"}
STALL_S = 600.0  # the source of a dump may wait for a lock; the service's other operations wait for the load
Caller = Request[Any, Any, Any]


@get(ROUTE, tags=["Backups"], responses=problems(400, 404), opt=OPERATOR)
async def read_database(deployment: FromPath[str], service: FromPath[str], deps: Deps) -> DatabaseCommands:
    """Read the engine of a database, and the commands for a session that open its prompt and print its dump."""
    return describe_commands(require_database(deployment, deps.data.restores.find_service(deployment, service)))


@post(f"{ROUTE}/login", status_code=200, tags=["Backups"], responses=problems(400, 404, 409), opt=OPERATOR)
async def read_database_login(
    deployment: FromPath[str], service: FromPath[str], deps: Deps, request: Caller
) -> DatabaseLogin:
    """Read the user, password and database with which the application logs in."""
    database = require_database(deployment, deps.data.restores.find_service(deployment, service))
    log_write(request, "read-database-login", deployment, service=service)
    replica, _ = deps.data.backups.find_replica(deployment, service)
    return await read_login(deps.nodes, database, replica, deps.secrets.read_values)


@put(
    f"{ROUTE}/dump",
    status_code=200,
    tags=["Backups"],
    request_max_body_size=None,
    responses=problems(400, 404, 409),
    opt=OPERATOR,
)
async def load_dump(
    deployment: FromPath[str],
    service: FromPath[str],
    deps: Deps,
    request: Caller,
    accepts_losses: FromQuery[bool] = True,
    delete_files: DeleteFiles = None,
) -> DumpLoaded:
    """Replace the application's database by a dump (the body), as a restore does. If that fails, nothing changes.

    The dump may be compressed by gzip. The server's accounts and other databases stay. `row_security` in the answer
    names policies that do not restrict the service's user. With `accepts_losses=false`, such a dump is refused until
    a restricted role can log in.
    """
    await check_restart(deps, deps.deployments.record(deployment).spec, (service,), {}, read_given_up(delete_files))
    log_write(request, "load-dump", deployment, service=service)
    return await deps.data.restores.load(deployment, service, _read_body(request), accepts_exposure=accepts_losses)


async def _read_body(request: Caller) -> AsyncIterator[bytes]:
    chunks = request.stream()
    while True:
        try:
            async with asyncio.timeout(STALL_S):
                chunk = await anext(chunks, b"")
        except (TimeoutError, InternalServerException) as exc:  # Litestar raises that for a disconnect
            raise InvalidError("the dump is incomplete", why="its upload has stopped") from exc
        if not chunk:
            return
        yield chunk


DATABASE_ROUTES: tuple[Any, ...] = (read_database, read_database_login, load_dump)
