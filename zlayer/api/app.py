"""Builds the ASGI application of a server: routes, error format, body limit and middleware."""

import functools
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from litestar import Litestar, Request, Response
from litestar.enums import RequestEncodingType
from litestar.exceptions import HTTPException

from zlayer.api.auth.authentication import Authenticator
from zlayer.api.auth.authorization import authorize
from zlayer.api.deps import DEPENDENCIES, ServerDeps, provided
from zlayer.api.json_request import JsonRequest
from zlayer.api.lazy_router import LazyRouter
from zlayer.api.middleware import ApiMiddleware
from zlayer.api.openapi import ApiDocument, get_document
from zlayer.api.other_nodes import forward_to_node
from zlayer.api.problems import problem_response
from zlayer.api.repos.routes import RepoRoutes
from zlayer.api.response_cache import ResponseCache
from zlayer.api.routes.access import ACCESS_ROUTES
from zlayer.api.routes.backups import BACKUP_ROUTES
from zlayer.api.routes.builds import BuildRoutes
from zlayer.api.routes.certificates import CERTIFICATE_ROUTES
from zlayer.api.routes.cluster import CLUSTER_ROUTES
from zlayer.api.routes.cluster_nodes import NodeRoutes
from zlayer.api.routes.crons import CronRoutes
from zlayer.api.routes.data import DATA_ROUTES
from zlayer.api.routes.databases import DATABASE_ROUTES
from zlayer.api.routes.deployments import DeploymentRoutes, list_states
from zlayer.api.routes.dns import DnsRoutes
from zlayer.api.routes.events import EVENT_ROUTES
from zlayer.api.routes.files import FILE_ROUTES
from zlayer.api.routes.health import HEALTH_ROUTES
from zlayer.api.routes.images import IMAGE_ROUTES
from zlayer.api.routes.jobs import JobRoutes
from zlayer.api.routes.join_tokens import TokenRoutes
from zlayer.api.routes.notices import NoticeRoutes
from zlayer.api.routes.origins import get_origins, list_mounted_volumes, list_sent_files
from zlayer.api.routes.own_node import NODE_ROUTES
from zlayer.api.routes.plan import make_plan
from zlayer.api.routes.problem_list import list_problems
from zlayer.api.routes.proxy import PROXY_ROUTES
from zlayer.api.routes.replicas import get_ports, get_replicas
from zlayer.api.routes.rollouts import ROLLOUT_ROUTES
from zlayer.api.routes.secrets import SecretRoutes
from zlayer.api.routes.services import ServiceRoutes
from zlayer.api.routes.sessions import SessionRoutes
from zlayer.api.routes.sign_in import SIGN_IN_ROUTES
from zlayer.api.routes.standbys import list_standbys
from zlayer.api.routes.variables import change_variables, list_variables
from zlayer.api.routes.volume_copies import COPY_ROUTES
from zlayer.api.routes.volume_moves import MOVE_ROUTES
from zlayer.api.routes.volumes import VOLUME_ROUTES
from zlayer.api.routes.web_pages import DASHBOARD_ROUTES, REFERENCE_ROUTES
from zlayer.api.streams.responses import Streams
from zlayer.config import ApiLimits

ROUTES: tuple[Any, ...] = (
    DeploymentRoutes,
    list_states,
    make_plan,
    get_origins,
    list_mounted_volumes,
    list_sent_files,
    *ROLLOUT_ROUTES,
    ServiceRoutes,
    JobRoutes,
    CronRoutes,
    get_replicas,
    get_ports,
    SessionRoutes,
    *FILE_ROUTES,
    *IMAGE_ROUTES,
    BuildRoutes,
    RepoRoutes,
    *CERTIFICATE_ROUTES,
    SecretRoutes,
    list_variables,
    change_variables,
    DnsRoutes,
    *PROXY_ROUTES,
    *HEALTH_ROUTES,
    *NODE_ROUTES,
    NodeRoutes,
    *CLUSTER_ROUTES,
    TokenRoutes,
    *VOLUME_ROUTES,
    *MOVE_ROUTES,
    list_standbys,
    *COPY_ROUTES,
    *BACKUP_ROUTES,
    *DATA_ROUTES,
    *DATABASE_ROUTES,
    NoticeRoutes,
    *EVENT_ROUTES,
    list_problems,
    *ACCESS_ROUTES,
    *SIGN_IN_ROUTES,
)
# Names of parameters that are injected into routes. The values are in the scope of each request.
INJECTED = {name: provided(None) for name in ("deps", "own_node", "limits", "streams", "response_cache", "document")}
DOCUMENT = ApiDocument(ROUTES, INJECTED)


def create_server_app(deps: ServerDeps, limits: ApiLimits, *, swagger: bool = True) -> ApiMiddleware:
    """Build the application. It holds no state except open streams and cached responses."""
    streams, response_cache = Streams(), ResponseCache(deps.revision)
    router = create_router(limits.max_body_bytes, swagger=swagger)
    dependencies = {
        "deps": deps,
        "own_node": deps.node,
        "limits": limits,
        "streams": streams,
        "response_cache": response_cache,
        "document": DOCUMENT,
    }

    def serve(scope: Any, receive: Any, send: Any) -> Awaitable[None]:
        scope[DEPENDENCIES] = dependencies
        return router(scope, receive, send)

    return ApiMiddleware(serve, streams, Authenticator(deps.access, limits), deps.write_log, response_cache)


@functools.cache
def create_router(max_body_bytes: int, *, swagger: bool) -> LazyRouter:
    """Return the router. Applications share it: each request's scope has the dependencies of its application."""
    routes = [*ROUTES, get_document, *DASHBOARD_ROUTES, *(REFERENCE_ROUTES if swagger else ())]
    return LazyRouter(routes, functools.partial(_build_litestar, max_body_bytes=max_body_bytes))


def _build_litestar(routes: Sequence[Any], max_body_bytes: int) -> Litestar:
    app = Litestar(
        route_handlers=routes,
        dependencies=INJECTED,
        before_request=_before_route,
        exception_handlers={Exception: problem_response},
        request_class=JsonRequest,
        request_max_body_size=max_body_bytes,
        openapi_config=None,  # replaced by zlayer.api.openapi
        logging_config=None,
    )
    _inject_directly(app)
    return app


def _inject_directly(app: Litestar) -> None:
    """Inject the dependencies together with a route's parameters.

    They exist already; Litestar would start tasks to resolve them, and check whether they need cleanup.
    """
    for route in app.routes:
        for _, model in getattr(route, "route_handler_map", {}).values():
            names = [dependency.key for batch in model.dependency_batches for dependency in batch]
            if names:
                model.dependency_batches = []
                model.extractors.append(_injector(names))


def _injector(names: Sequence[str]) -> Callable[[dict[str, Any], Request[Any, Any, Any]], Awaitable[None]]:
    async def inject(arguments: dict[str, Any], request: Request[Any, Any, Any]) -> None:
        dependencies = request.scope[DEPENDENCIES]  # type: ignore[literal-required]  # our own key
        for name in names:
            arguments[name] = dependencies[name]

    return inject


async def _before_route(request: Request[Any, Any, Any]) -> Response[Any] | None:
    """Check permissions and content type, and forward requests for another node. Runs before each route.

    Async, because Litestar runs a plain function in a thread.
    """
    authorize(request)
    await _require_json(request)
    if "node" not in request.query_params:
        return None
    dependencies = request.scope[DEPENDENCIES]  # type: ignore[literal-required]  # our own key
    return await forward_to_node(request, dependencies["deps"], dependencies["streams"])


async def _require_json(request: Request[Any, Any, Any]) -> None:
    """Raise HTTPException unless the body is JSON in UTF-8 and declared as such."""
    if request.method != "POST" or ("content-type" not in request.headers and not await request.body()):
        return
    media_type, _ = request.content_type
    if media_type != RequestEncodingType.JSON:
        raise HTTPException(
            status_code=415,
            detail=f"the content type {media_type or 'unknown'} is not supported; send Content-Type: application/json",
        )
    try:
        (await request.body()).decode()
    except UnicodeDecodeError as exc:
        raise HTTPException(status_code=400, detail=f"the body is not UTF-8 at byte {exc.start}") from exc
