"""Checks whether a caller may use a route, a deployment or an image."""

import shlex
from collections.abc import Callable, Mapping
from functools import cache
from typing import Any
from urllib.parse import unquote_plus

from litestar import Request

from zlayer.api.auth.preview_access import may_deploy_preview, may_name_preview
from zlayer.api.deps import DEPENDENCIES, ServerDeps
from zlayer.data import restored_name
from zlayer.errors import ForbiddenError, NotFoundError, UnauthorizedError
from zlayer.link.in_process import FORWARDED_CALLER
from zlayer.model.deployment import Deployment
from zlayer.model.repos.records import JOB_PREFIX, is_job_name
from zlayer.model.security.access import Role
from zlayer.model.storage.roles import find_original, role_of
from zlayer.security.access import EVERYBODY, PRINCIPAL, ROLES, Principal
from zlayer.spec import parse_reference
from zlayer.spec.reference import BUILT_REGISTRY

_TOKEN = "zlayer access token create"  # noqa: S105  (command that creates a token)


def authorize(request: Request[Any, Any, Any]) -> None:
    """Raise unless the caller has the role that the route declares, and may access its deployment.

    `opt={"role": …}` declares the role; a route without one is refused. `"scope"` says how to find the deployment, for
    callers that are limited to some deployments: `deployment` and `name` are path parameters with its name, `job` is a
    name that starts with it, and `own` means that the route itself checks with `visible_to`. Raises UnauthorizedError,
    ForbiddenError.
    """
    opt: Mapping[str, Any] = request.scope["route_handler"].opt
    role, principal = opt.get("role"), request.scope.get(PRINCIPAL)
    if role == EVERYBODY:
        return
    if not isinstance(principal, Principal):
        raise no_token_error()
    if request.method == "OPTIONS":
        return
    if role not in ROLES:
        raise ForbiddenError("nobody may use this route", where=request.url.path, why="it declares no role")
    if any("/" in entry for entry in principal.previews) and not has_preview(request, principal.deployments[0]):
        why = f"this token is for a preview, and the deployment {principal.deployments[0]} is none"
        raise ForbiddenError(f"{principal.name} may not do this", why=why, fix="give the branch another name")
    _check_not_job(request)
    if not principal.may(role) and not (principal.previews and opt.get("previews")):
        raise ForbiddenError(
            f"{principal.name} may not do this",
            why=f"it requires the role {role}, and this {principal.kind} has {', '.join(principal.roles) or 'none'}",
            fix=f"{_command_for_rights(principal)} --role {role}",
        )
    if principal.deployments:
        check_deployment(request, _deployment_of(request, opt.get("scope", "")))


def _check_not_job(request: Request[Any, Any, Any]) -> None:
    """Raise NotFoundError if a request names the job of a repository. A command in it would get the run's rights."""
    scope = request.scope
    if JOB_PREFIX in f"{scope['path']} {unquote_plus(scope['query_string'].decode('latin-1'))}".lower():
        raise NotFoundError("the jobs of repositories have no routes", fix="zlayer repo logs NAME")


def check_role_of(request: Request[Any, Any, Any], role: Role, action: str) -> None:
    """Raise ForbiddenError unless the caller has a role that one case of a route needs."""
    principal = request.scope.get(PRINCIPAL)
    if isinstance(principal, Principal) and not principal.may(role):
        raise ForbiddenError(
            f"{principal.name} may not {action}",
            why=f"it requires the role {role}",
            fix=f"{_command_for_rights(principal)} --role {role}",
        )


def check_deployment(request: Request[Any, Any, Any], name: str | None) -> None:
    """Raise ForbiddenError unless the caller may access this deployment; None: all deployments.

    An empty name is accepted, because then the route filters its response.
    """
    principal = request.scope.get(PRINCIPAL)
    if not isinstance(principal, Principal) or not principal.deployments or name == "":
        return
    if name is None or not visible_to(request)(name):
        raise ForbiddenError(
            f"{principal.name} may not do this",
            why=f"this {principal.kind} is limited to {', '.join(principal.deployments)}",
            fix=f"{_command_for_rights(principal)}, without --deployment"
            + ("" if name is None else " or with another one"),
        )


def has_preview(request: Request[Any, Any, Any], name: str) -> bool:
    """Return whether the name, in lower case, is that of one of the caller's previews, or is free for one."""
    principal, deps = request.scope.get(PRINCIPAL), _deps_of(request)
    return isinstance(principal, Principal) and deps is not None and may_name_preview(principal, name, deps.deployments)


def is_own_preview(request: Request[Any, Any, Any], spec: Deployment) -> bool:
    """Return whether `spec` is a preview that the caller may deploy, even if it does not exist yet."""
    principal = request.scope.get(PRINCIPAL)
    return isinstance(principal, Principal) and may_deploy_preview(principal, spec)


def has_route_role(request: Request[Any, Any, Any]) -> bool:
    """Return whether the caller has the route's role; False: it came to the route only by its previews."""
    principal = request.scope.get(PRINCIPAL)
    return not isinstance(principal, Principal) or principal.may(request.scope["route_handler"].opt["role"])


def check_role(request: Request[Any, Any, Any], spec: Deployment) -> None:
    """Raise ForbiddenError if the caller came to the route only by its previews, and `spec` is none of them."""
    principal = request.scope.get(PRINCIPAL)
    if isinstance(principal, Principal) and not has_route_role(request) and not may_deploy_preview(principal, spec):
        raise ForbiddenError(
            f"{principal.name} may not change {spec.name}",
            why=f"this {principal.kind} may only change the previews of {', '.join(principal.previews)}",
            fix="zlayer ship --preview",
        )


def check_may_consent(request: Request[Any, Any, Any]) -> None:
    """Raise ForbiddenError unless the caller may give rights on the machine, which can amount to root."""
    principal = request.scope.get(PRINCIPAL)
    if isinstance(principal, Principal) and (limits_of(request) or not principal.may("admin")):
        raise ForbiddenError(
            f"{principal.name} may not give rights on the machine",
            why="that needs the role admin, without a limit to deployments",
            fix="have an admin deploy it once with --allow-machine; your later deploys keep what it has then",
        )


def check_may_deploy(request: Request[Any, Any, Any], spec: Deployment) -> None:
    """Raise ForbiddenError unless the caller may deploy this deployment, environment or preview."""
    check_role(request, spec)
    if not is_own_preview(request, spec):
        check_environment(request, spec)
        check_deployment(request, spec.name)


def may_read_queries(request: Request[Any, Any, Any]) -> bool:
    """Return whether the caller may see the query strings of visitors' requests, which may contain their tokens."""
    principal = request.scope.get(PRINCIPAL)
    return not isinstance(principal, Principal) or principal.may("operator")


def may_store_secrets(request: Request[Any, Any, Any]) -> bool:
    """Return whether the caller may use the routes that change secrets."""
    principal = request.scope.get(PRINCIPAL)
    return isinstance(principal, Principal) and principal.may("operator") and not principal.deployments


def check_environment(request: Request[Any, Any, Any], spec: Deployment) -> None:
    """Raise ForbiddenError if the caller has production, but not this environment: it is new, or has another owner."""
    if spec.base and visible_to(request)(spec.base) and not visible_to(request)(spec.name):
        raise ForbiddenError(
            f"you may not create the environment {spec.environment} of {spec.base}",
            why=f"your access includes the environments that exist, and {spec.name} is none of them",
            fix=f"have someone without this limit deploy it once, or use a key that also has --deployment {spec.name}",
        )


def _command_for_rights(principal: Principal) -> str:
    """Return the start of the command that gives the caller other rights."""
    if principal.is_person:
        return f"ask an administrator to type: zlayer sign-in grant {shlex.quote(principal.name)}"
    return _TOKEN


def visible_to(request: Request[Any, Any, Any]) -> Callable[[str], bool]:
    """Return a function that tells whether the caller may see the deployment with a name."""
    principal = request.scope.get(PRINCIPAL)
    if not isinstance(principal, Principal):
        return lambda _: True
    environments = cache(lambda: frozenset(environments_of(request)))

    def sees(name: str) -> bool:
        return principal.sees(name) or name.lower() in environments()

    return lambda name: not is_job_name(name) and (sees(name) or _is_own_copy(request, sees, name))


def environments_of(request: Request[Any, Any, Any]) -> tuple[str, ...]:
    """Return the deployments that a limited caller has because their records name one of its own as their base."""
    principal, deps = request.scope.get(PRINCIPAL), _deps_of(request)
    if not isinstance(principal, Principal) or not principal.deployments or deps is None:
        return ()
    return tuple(key for key in deps.deployments.environments_of(principal.deployments) if not principal.sees(key))


def _deps_of(request: Request[Any, Any, Any]) -> ServerDeps | None:
    deps: ServerDeps | None = request.scope.get(DEPENDENCIES, {}).get("deps")  # type: ignore[attr-defined]  # our key
    return deps


def _is_own_copy(request: Request[Any, Any, Any], sees: Callable[[str], bool], name: str) -> bool:
    """Return whether zlayer made the deployment for one of the caller's, and the route may be used on it: a standby can
    be read, a restored copy can also be operated. Neither can be deployed."""
    role = request.scope["route_handler"].opt.get("role")
    deps = _deps_of(request)
    if deps is None or role not in ("reader", "operator") or not name:
        return False
    try:
        spec = deps.deployments.record(name).spec
    except NotFoundError:
        # Restored volumes have no deployment. A name that was cut could be that of another deployment's copy.
        source = name.lower().rpartition("-")[0]
        return sees(source) and name.lower() == restored_name(source) != restored_name(f"{source}x")
    if role_of(spec) == "standby" and role != "reader":
        return False
    sources = {find_original(service) for service in spec.services.values()}
    return bool(sources) and all(map(sees, sources))


def is_remote(request: Request[Any, Any, Any]) -> bool:
    """Return whether the caller is on another machine, and must not use files of this one."""
    principal = request.scope.get(PRINCIPAL)
    return not isinstance(principal, Principal) or principal.kind != "socket" or FORWARDED_CALLER in request.scope


def limits_of(request: Request[Any, Any, Any]) -> tuple[str, ...]:
    """Return the deployments that the caller is limited to, with their environments, in lower case; empty: all."""
    principal = request.scope.get(PRINCIPAL)
    return (*principal.deployments, *environments_of(request)) if isinstance(principal, Principal) else ()


def check_image_name(request: Request[Any, Any, Any], reference: str) -> None:
    """Raise ForbiddenError when a limited caller sends an image under a name that belongs to no deployment of its own.

    Raises ReferenceInvalidError.
    """
    deployments, principal = limits_of(request), request.scope.get(PRINCIPAL)
    if not deployments or has_preview(request, (owner := parse_reference(reference).deployment) or ""):
        return
    if isinstance(principal, Principal) and not principal.may("deployer"):
        why = f"this {principal.kind} may only change the previews of {', '.join(principal.previews)}"
        raise ForbiddenError("you may not send an image under this name", where=reference[:200], why=why)
    if owner not in deployments:
        raise ForbiddenError(
            "you may not send an image under this name",
            where=reference[:200],
            why=f"your access is limited to {', '.join(deployments)}",
            fix=f"use a name below {BUILT_REGISTRY}/{deployments[0]}/",
        )


def check_image(request: Request[Any, Any, Any], reference: str) -> None:
    """Raise ForbiddenError when a remote caller names an image on this node's disk, or a limited caller an image that
    was sent for another deployment."""
    if (
        limits_of(request)
        and (deployment := parse_reference(reference).deployment)
        and not has_preview(request, deployment)
    ):
        check_deployment(request, deployment)
    if is_remote(request) and reference.strip().startswith(("oci:", "oci-archive:")):
        raise ForbiddenError(
            "an image on the node's disk can only be used from the node itself",
            where=reference[:200],
            why="you call from another machine, and the node would read its own files for you",
            fix="send it with `zlayer push`, or use an image of a registry",
        )


def no_token_error() -> UnauthorizedError:
    """Return the error for a caller without a token."""
    return UnauthorizedError("this requires a token", fix=f"{_TOKEN}; then send Authorization: Bearer TOKEN")


def _deployment_of(request: Request[Any, Any, Any], scope: str) -> str | None:
    match scope:
        case "own":
            return ""
        case "deployment" | "name":
            return str(request.path_params[scope]) or None
        case "job":  # a service name alone could be in any deployment
            deployment, dot, _ = str(request.path_params["name"]).partition(".")
            return deployment or None if dot else None
        case _:
            return None
