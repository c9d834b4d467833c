"""Calls the functions of the API's routes by method and path, without HTTP and without a caller's limits."""

import functools
import importlib
import inspect
import pkgutil
import re
import typing
from collections.abc import Callable, Mapping
from types import SimpleNamespace
from typing import Any

import msgspec
from litestar import Controller
from litestar.handlers import HTTPRouteHandler

import zlayer.api.routes
from zlayer.config import ApiLimits

_PARAMETER = re.compile(r"\{(\w+)(?::\w+)?\}")


class UnknownRouteError(Exception):
    """The API has no such route."""


@functools.cache
def list_routes() -> Mapping[str, Callable[..., Any]]:
    """Return the function of each route by "METHOD PATH", such as "DELETE /api/v1/deployments/{name}"."""
    routes = {}
    for found in pkgutil.iter_modules(zlayer.api.routes.__path__, "zlayer.api.routes."):
        module = importlib.import_module(found.name)
        controllers = [one for one in vars(module).values() if inspect.isclass(one) and issubclass(one, Controller)]
        for owner in (module, *controllers):
            for handler in (one for one in vars(owner).values() if isinstance(one, HTTPRouteHandler)):
                prefix = "" if owner is module else owner.path
                for path in handler.paths:
                    plain = _PARAMETER.sub(r"{\1}", prefix + path).rstrip("/")
                    routes |= {f"{method} {plain}": handler.fn for method in handler.http_methods}
    return routes


@functools.cache
def find_route(method: str, path: str) -> tuple[str, Mapping[str, str]]:
    """Return the route that serves a request, and the parameters in its path. Raises UnknownRouteError."""
    for route in sorted(list_routes(), key=lambda route: route.count("{")):
        if found := re.fullmatch(_PARAMETER.sub(r"(?P<\1>[^/]+)", route), f"{method} {path}"):
            return route, found.groupdict()
    raise UnknownRouteError(f"{method} {path}")


async def call_route(
    deps: object, method: str, path: str, body: object = None, query: Mapping[str, object] | None = None
) -> Any:
    """Return what the route's function returns. Raises its errors, and UnknownRouteError."""
    route, in_path = find_route(method, path)
    function = list_routes()[route]
    given = {
        "self": None,
        "deps": deps,
        "limits": ApiLimits(),
        "request": SimpleNamespace(scope={}, headers={}),
        "response_cache": SimpleNamespace(allow_caching=lambda _: None),
    }
    arguments = {name: value for name, value in given.items() if name in inspect.signature(function).parameters}
    types = _read_types(function)
    for name, value in {**in_path, **(query or {}), "data": msgspec.to_builtins(body)}.items():
        if name in types:
            arguments[name] = msgspec.convert(value, types[name], strict=False)
    return await function(**arguments)


@functools.cache
def _read_types(function: Callable[..., Any]) -> Mapping[str, Any]:
    return typing.get_type_hints(function)
