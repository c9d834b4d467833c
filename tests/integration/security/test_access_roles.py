"""Every route with every role: access is granted or denied as declared, and a route without a declared role denies
everyone."""

import itertools
from collections.abc import Iterator
from pathlib import Path
from typing import Any, get_args

import msgspec
import pytest
from litestar import get
from litestar.routes import HTTPRoute
from rig.control.control_plane import CONFIG, ControlPlane, serving

from zlayer.api import create_server_app
from zlayer.api.app import create_router
from zlayer.model.security.access import AccessTokenRequest, Role
from zlayer.security.access import EVERYBODY, ROLES

WRITES_OF_READERS = {  # routes with a method other than GET that change nothing
    "POST /auth/token",
    "POST /auth/sign-in",
    "POST /auth/sign-out",
    "POST /api/v1/deployments/x/services/x/attach",
}


def fill(part: Any) -> str:
    """Return a part of a path, or a value for a parameter."""
    if isinstance(part, str):
        return part
    return "1" if part.type is int else "x"


def routes(router: Any) -> Iterator[tuple[str, str, Any]]:
    """Yield method, path and handler of every route, with a value for each path parameter."""
    for route in {route.path: route for app in router.register_all() for route in app.routes}.values():
        assert isinstance(route, HTTPRoute)
        for handler in route.route_handlers:
            for method in handler.http_methods:
                if method != "OPTIONS":
                    parts = [fill(part) for part in route.path_components]
                    yield str(method), "/" + "/".join(map(str, parts)), handler


async def status(plane: ControlPlane, method: str, path: str, token: str) -> int:
    """Return the status of a request without a body over TCP."""
    found: list[int] = []
    headers = [(b"authorization", f"Bearer {token}".encode())] if token else []

    async def receive() -> Any:
        return {"type": "http.request", "body": b"", "more_body": False}

    async def send(message: Any) -> None:
        if message["type"] == "http.response.start":
            found.append(message["status"])

    scope: Any = {
        "type": "http",
        "method": method,
        "path": path,
        "raw_path": path.encode(),
        "root_path": "",
        "query_string": b"",
        "headers": headers,
        "client": ("192.0.2.7", 1),
        "server": ("192.0.2.1", 3669),
        "scheme": "https",
        "http_version": "1.1",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "state": {},
    }
    await plane.app(scope, receive, send)
    return found[0]


async def test_every_route_admits_exactly_the_roles_it_declares(tmp_path: Path) -> None:
    unlimited = msgspec.structs.replace(CONFIG, api=msgspec.structs.replace(CONFIG.api, requests_per_s=0))
    async with serving(tmp_path, unlimited) as plane:
        tokens = {"": ""}
        for role in get_args(Role):
            tokens[role] = (await plane.access.create_token(AccessTokenRequest(role=role), "ada")).token
        found = list(routes(create_router(CONFIG.api.max_body_bytes, swagger=True)))
        assert len(found) > 100
        for (method, path, handler), (role, token) in itertools.product(found, tokens.items()):
            needed = handler.opt["role"]
            got = await status(plane, method, path, token)
            if needed == EVERYBODY:
                expected = got != 403 and (got != 401 or path.startswith("/auth/"))
            elif not role:
                expected = got == 401
            else:
                is_enough = ROLES.index(role) <= ROLES.index(needed)
                expected = got not in (401, 403) if is_enough else got == 403
            assert expected, f"{method} {path} takes {needed}, and {role or 'nobody'} got {got}"


def test_readers_cannot_use_routes_that_write() -> None:
    for method, path, handler in routes(create_router(CONFIG.api.max_body_bytes, swagger=True)):
        if method not in ("GET", "HEAD") and f"{method} {path}" not in WRITES_OF_READERS:
            assert handler.opt["role"] in ROLES[:-1], f"{method} {path}"


async def test_a_route_without_a_declared_role_denies_everyone(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    @get("/forgotten")
    async def forgotten() -> str:
        return "open"

    monkeypatch.setattr("zlayer.api.app.ROUTES", (forgotten,))
    monkeypatch.setattr("zlayer.api.app.create_router", create_router.__wrapped__)
    plane = ControlPlane(tmp_path, CONFIG)
    plane.app = create_server_app(plane.deps(), CONFIG.api)
    plane.close()
    async with serving(tmp_path / "other") as running:
        running.app = plane.app
        token = (await running.access.create_token(AccessTokenRequest(), "ada")).token
        plane.app._authenticator._access = running.access
        assert await status(running, "GET", "/forgotten", token) == 403
