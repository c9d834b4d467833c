"""Routes for the secrets of services. No route returns a value."""

from typing import Any

import msgspec
from litestar import Controller, Request, Response, delete, get, put
from litestar.openapi.datastructures import ResponseSpec
from litestar.params import FromPath, JSONBody

from zlayer.api.auth.callers import log_write
from zlayer.api.deps import Deps, ServerDeps
from zlayer.api.given_up_files import DeleteFiles, read_given_up
from zlayer.api.problems import problems
from zlayer.api.routes.losses import check_new_secret
from zlayer.errors import NotFoundError
from zlayer.model.security.secrets import SecretRequest, SecretView
from zlayer.model.storage.written_data import find_database

Caller = Request[Any, Any, Any]
_CHANGED = ResponseSpec(SecretView, generate_examples=False, description="It has a new version")


class SecretRoutes(Controller):
    """`/api/v1/secrets`. Names may contain slashes. Credentials for registries are under
    `/api/v1/registries/secrets`."""

    path = "/api/v1/secrets"
    tags = ["Secrets"]  # noqa: RUF012  (Litestar's way to declare it)
    opt = {"role": "operator"}  # noqa: RUF012

    @get(responses=problems(), opt={"role": "reader"})
    async def list_secrets(self, deps: Deps) -> list[SecretView]:
        """List the secrets by name, with the deployments that may use them and those that do. Values are not shown."""
        return list(await deps.secrets.list())

    @put("/{name:path}", status_code=200, responses={201: _CHANGED, **problems(400, 404, 409, 413)})
    async def put_secret(
        self,
        name: FromPath[str],
        data: JSONBody[SecretRequest],
        deps: Deps,
        request: Caller,
        delete_files: DeleteFiles = None,
    ) -> Response[SecretView]:
        """Create a secret, change its value, or change which deployments may use it.

        Omitted fields stay unchanged. 201 for a new version; services that use the secret are then updated by a
        rollout. 409 when one of them could not start with it, or when a database would keep the former password;
        409 `files-not-kept` when that rollout would delete guarded data outside of volumes.
        """
        warnings: list[str] = []

        async def check(secret: str, value: bytes) -> None:
            await deps.data.passwords.check(secret, value)
            warnings[:] = await check_new_secret(deps, secret, read_given_up(delete_files))

        view, is_changed = await deps.secrets.put(name.removeprefix("/"), data, check)
        log_write(request, "put-secret", "", secret=view.name, version=view.version, may_use=view.may_use)
        locked_out = deps.data.passwords.find_locked_out(view.name) if is_changed else ()
        users = (user for user in view.used_by if is_changed and user not in locked_out)
        interrupted = tuple(user for user in users if _is_database(deps, user))
        response = msgspec.structs.replace(view, is_changed=is_changed, locked_out=locked_out, interrupted=interrupted)
        response = msgspec.structs.replace(response, warnings=tuple(warnings) if is_changed else ())
        return Response(response, status_code=201 if is_changed else 200)

    @delete("/{name:path}", status_code=204, responses=problems(404, 409))
    async def remove_secret(self, name: FromPath[str], deps: Deps, request: Caller) -> None:
        """Delete a secret with all its versions. 409 while a service uses it."""
        await deps.secrets.remove(name.removeprefix("/"))
        log_write(request, "remove-secret", "", secret=name.removeprefix("/"))


def _is_database(deps: ServerDeps, name: str) -> bool:
    """Return whether DEPLOYMENT/SERVICE is a database server."""
    deployment, _, service = name.partition("/")
    try:
        spec = deps.deployments.record(deployment).spec.services.get(service)
    except NotFoundError:  # deleted since the secret was changed
        return False
    return spec is not None and find_database(spec) is not None
