"""Builds the ASGI application of a worker node, which answers only about itself. Servers have the cluster's state."""

from typing import Any

from litestar import Litestar, Request, Response
from litestar.exceptions import HTTPException

from zlayer.api.auth.authentication import Authenticator
from zlayer.api.deps import NodeDeps, provided
from zlayer.api.json_request import JsonRequest
from zlayer.api.middleware import ApiMiddleware
from zlayer.api.problems import problem_response
from zlayer.api.routes.backups import confirm_state
from zlayer.api.routes.health import HEALTH_ROUTES
from zlayer.api.routes.images import ImageRoutes
from zlayer.api.routes.own_node import get_node, get_node_history, list_settings
from zlayer.api.routes.proxy import PROXY_ROUTES
from zlayer.api.streams.responses import Streams
from zlayer.config import ApiLimits
from zlayer.errors import NoServerError
from zlayer.model.api import NodeView

ROUTES: tuple[Any, ...] = (
    *HEALTH_ROUTES,
    get_node,
    get_node_history,
    list_settings,
    confirm_state,
    ImageRoutes,
    *PROXY_ROUTES,
)


def create_worker_app(own_node: NodeDeps, limits: ApiLimits) -> ApiMiddleware:
    """Build the application. Other routes return an error that names the servers."""

    def handle_error(request: Request[Any, Any, Any], exc: Exception) -> Response[Any]:
        if isinstance(exc, HTTPException) and exc.status_code in (404, 405):
            exc = _ask_server(own_node.view(), request)
        return problem_response(request, exc)

    async def check_node(request: Request[Any, Any, Any]) -> None:
        node, requested = own_node.view(), request.query_params.get("node", "").lower()
        if requested not in ("", node.node.lower(), node.id.lower()):
            raise _ask_server(node, request)

    streams = Streams()
    app = Litestar(
        route_handlers=ROUTES,
        dependencies={"own_node": provided(own_node), "streams": provided(streams)},
        before_request=check_node,
        exception_handlers={Exception: handle_error},
        request_class=JsonRequest,
        request_max_body_size=limits.max_body_bytes,
        openapi_config=None,
        logging_config=None,
    )
    return ApiMiddleware(app, streams, Authenticator(None, limits))


def _ask_server(node: NodeView, request: Request[Any, Any, Any]) -> NoServerError:
    return NoServerError(
        f"{node.node} is a worker of a cluster",
        where=request.url.path,
        why="only the servers have the cluster's state",
        fix=f"run it on a server: {', '.join(server.rpartition(':')[0] for server in node.servers)}",
    )
