"""Registers the routes of a resource with Litestar when the resource is first requested.

Litestar's descriptions of all routes need 6 MB and 0.3 s, and most nodes are asked for only a few resources.
"""

import copy
from collections import defaultdict
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from litestar import Litestar
from litestar.handlers import BaseRouteHandler
from litestar.types import Receive, Scope, Send
from litestar.utils import join_paths, normalize_path

_VERSION_PREFIX = "/api/v1/"


class LazyRouter:
    """An ASGI application with one Litestar application for each resource."""

    def __init__(self, routes: Sequence[Any], build: Callable[[Sequence[Any]], Litestar]) -> None:
        """`routes` are Litestar's handlers and controller classes. `build` makes an application of some of them."""
        self._build = build
        self._routes: dict[str, list[Any]] = defaultdict(list)
        for route in routes:
            for resource in {resource_of(path) for path in _paths(route)}:
                self._routes[resource].append(route)
        self._apps: dict[str, Litestar] = {}
        self._without_routes = build(())  # answers 404; building it also imports the rest of Litestar

    def __call__(self, scope: Scope, receive: Receive, send: Send) -> Awaitable[None]:
        """Pass a request to the application of its resource."""
        return self._app_of(resource_of(scope["path"]))(scope, receive, send)

    def register_all(self) -> list[Litestar]:
        """Register all routes now, and return the applications."""
        return [self._app_of(resource) for resource in self._routes]

    def _app_of(self, resource: str) -> Litestar:
        if resource not in self._routes:
            return self._without_routes
        if resource not in self._apps:
            # Building takes about 2 ms for each route. It runs in the event loop, so that the API also answers while
            # all threads wait for a disk. The handlers are copied because Litestar sets their `owner`, which provides
            # the permission check: the thread that builds the OpenAPI document sets an owner without that check.
            self._apps[resource] = self._build([copy.copy(route) for route in self._routes[resource]])
        return self._apps[resource]


def resource_of(path: str) -> str:
    """Return the resource of a path: `nodes` for `/api/v1/nodes/a/drain`. Services count as a separate resource."""
    match normalize_path(path).removeprefix(_VERSION_PREFIX).lstrip("/").split("/"):
        case ["deployments", _, "services", *_]:
            return "services"
        case segments:
            return segments[0]


def _paths(route: Any) -> list[str]:
    """Return the paths of a handler, or of all handlers of a controller class."""
    if isinstance(route, BaseRouteHandler):
        return list(route.paths)
    handlers = [member for name in dir(route) if isinstance(member := getattr(route, name), BaseRouteHandler)]
    return [join_paths([route.path, path]) for handler in handlers for path in handler.paths]
