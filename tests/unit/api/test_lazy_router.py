"""Routes are registered by resource, at the first request."""

import re

import httpx
import pytest
from litestar import Controller, Litestar, get

from zlayer.api.app import create_router
from zlayer.api.lazy_router import LazyRouter, resource_of


@get(["/api/v1/apples", "/a"])
async def apples() -> str:
    return "apples"


class Others(Controller):
    path = "/api/v1"

    @get("/pears/{name:str}")
    async def pears(self) -> str:
        return "pears"

    @get("/plums")
    async def plums(self) -> str:
        return "plums"


def build(routes):
    return Litestar(routes, openapi_config=None, logging_config=None)


def client_of(router):
    return httpx.AsyncClient(transport=httpx.ASGITransport(router), base_url="http://node")


async def test_a_resource_is_built_once_and_only_when_it_is_requested() -> None:
    built = []
    router = LazyRouter([apples, Others], lambda routes: built.append(len(routes)) or build(routes))
    async with client_of(router) as client:
        assert built == [0]
        for path in ("/api/v1/plums", "/api/v1/plums", "/api/v1/unknown", "/other"):
            await client.get(path)
    assert built == [0, 1]


@pytest.mark.parametrize("method", ["GET", "POST", "OPTIONS"])
@pytest.mark.parametrize(
    "path",
    ["/", "/a", "/a/", "/apples", "/api/v1", "/api/v1/a", "/api//v1//apples/", "/api/v1/pears", "/api/v1/pears/x"],
)
async def test_the_answers_are_those_of_one_application(method, path) -> None:
    async with client_of(LazyRouter([apples, Others], build)) as lazy, client_of(build([apples, Others])) as whole:
        got, expected = await lazy.request(method, path), await whole.request(method, path)
    assert (got.status_code, got.text) == (expected.status_code, expected.text)


def test_registering_leaves_the_shared_handlers_unchanged() -> None:
    other = build([apples])  # as the OpenAPI document does, in another thread
    LazyRouter([apples], build).register_all()
    assert apples.owner is other


def test_each_route_of_the_api_is_in_a_resource_with_a_fixed_name() -> None:
    apps = create_router(1000, swagger=True).register_all()
    paths = {re.sub(r"\{[^}]*\}", "*", route.path) for app in apps for route in app.routes}
    assert len(paths) > 150
    assert not [path for path in paths if resource_of(path) == "*" or path.startswith("/api/v1/deployments/*/*")]
