"""`sticky: true`: a cookie of the proxy names the client's replica, and no cache learns of it."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path

import msgspec
import pytest
from rig.node.dataplane.cache import FRESH, cached, cached_site, result_of
from rig.node.dataplane.proxy import Plane, ask, backend, free_port, http_backend, ok, route, running_plane

from zlayer.model.edge.http_rules import ForwardAuth, HttpRules

pytestmark = pytest.mark.root


def sticky(served):
    return msgspec.structs.replace(served, sticky=True)


@contextlib.asynccontextmanager
async def replicas(count: int) -> AsyncIterator[list]:
    """Run backends that answer with their number and the cookies that they got."""
    async with contextlib.AsyncExitStack() as stack:
        backends = []
        for number in range(count):

            async def answer(request, writer, number=number) -> None:
                writer.write(ok(f"{number}{request.header('cookie') or ''}".encode()))

            backends.append(backend((await stack.enter_async_context(http_backend(answer))).port))
        yield backends


async def visit(plane: Plane, cookies: str = "", path: str = "/") -> tuple[str, str]:
    """Return the response's body, and the cookie that it sets, if any."""
    field = f"Cookie: {cookies}\r\n" if cookies else ""
    response = await ask(plane.port, f"GET {path} HTTP/1.1\r\nHost: shop.test\r\n{field}\r\n".encode())
    return response.body.decode(), (response.header("set-cookie") or "").partition(";")[0]


@pytest.mark.parametrize("version", ["--http1.1", "--http2-prior-knowledge"])
async def test_curl_stays_with_its_replica_through_scaling(plane: Plane, tmp_path: Path, version: str) -> None:
    async def curl() -> bytes:
        jar, url = str(tmp_path / "jar"), f"http://127.0.0.1:{plane.port}/"
        child = await asyncio.create_subprocess_exec("curl", "-s", version, "-b", jar, "-c", jar, url, stdout=-1)
        return (await child.communicate())[0]

    async with replicas(5) as backends:
        plane.serve(sticky(route(*backends[:2])))
        first = await curl()
        for members in (backends[:2], backends, backends[::-1]):
            plane.serve(sticky(route(*members)))
            assert {await curl() for _ in range(3)} == {first}
        plane.serve(sticky(route(*backends[2:])))
        (second,) = {await curl() for _ in range(4)}
        assert second in (b"2", b"3", b"4")


async def test_new_clients_are_balanced_and_every_node_knows_their_cookies(plane: Plane) -> None:
    async with replicas(3) as backends:
        plane.serve(sticky(route(*backends)))
        cookies = dict([await visit(plane) for _ in range(3)])
        assert len(set(cookies.values())) == 3
        with running_plane() as other:
            other.serve(sticky(route(*backends[::-1])))
            for number, cookie in cookies.items():
                assert await visit(other, f"a=1; {cookie}; b=2") == (f"{number}a=1; b=2", "")
        name = cookies["0"].partition("=")[0]
        for value in ("", "x", "0" * 16, "f" * 16, "f" * 900):
            number, cookie = await visit(plane, f"{name}={value}")
            assert cookie == cookies[number]


async def test_a_client_of_a_dead_replica_gets_a_response_and_a_new_cookie(plane: Plane) -> None:
    async with replicas(2) as (first, second):
        plane.serve(sticky(route(first)))
        _, cookie = await visit(plane)
        plane.serve(sticky(route(msgspec.structs.replace(first, port=free_port()), second)))
        number, moved = await visit(plane, cookie)
        assert (number, await visit(plane, moved)) == ("1", ("1", ""))


async def test_the_cookie_names_the_app_and_not_its_auth_service(plane: Plane) -> None:
    rules = HttpRules(auth=ForwardAuth(service="login.test", endpoint="test/login/http"))
    async with replicas(3) as (login, *apps):
        plane.serve(sticky(route(*apps, rules=rules)), route(login, service="login", hosts=("login.test",)))
        number, cookie = await visit(plane)
        assert [await visit(plane, cookie) for _ in range(3)] == [(number, "")] * 3


async def test_the_cache_neither_stores_the_cookie_nor_counts_it_as_a_login(plane: Plane) -> None:
    async with cached_site(plane) as site:
        assets = cached(site.backend, service="assets", path="/assets")
        plane.serve(sticky(cached(site.backend)), assets)
        _, cookie = await visit(plane)  # without a lifetime, the response is not stored
        assert cookie
        site.fields = (FRESH, "Vary: Cookie")
        for path, senders in (("/a", ("", cookie)), ("/b", (cookie, "")), ("/assets/c", (cookie, ""))):
            responses = [await site.get(path, *([f"Cookie: {sent}"] if sent else [])) for sent in senders]
            assert [(result_of(one), one.header("set-cookie")) for one in responses] == [
                ("stored", None),
                ("hit", None),
            ]
        assert await site.twice("/a", f"Cookie: {cookie}; session=7") == ["credentials"] * 2


@pytest.mark.parametrize(
    ("fields", "rules", "is_set"),
    [
        ((FRESH,), HttpRules(), False),
        (("CDN-Cache-Control: max-age=60",), HttpRules(), False),
        ((), HttpRules(headers={"Cache-Control": "max-age=60"}), False),
        (("Cache-Control: private, max-age=60",), HttpRules(), True),
        (("Cache-Control: public, max-age=0",), HttpRules(), True),
    ],
)
async def test_responses_that_a_cdn_may_store_have_no_cookie(plane: Plane, fields, rules, is_set: bool) -> None:
    async with cached_site(plane, *fields) as site:
        plane.serve(sticky(route(site.backend, rules=rules)))
        assert bool((await visit(plane))[1]) == is_set


async def test_a_page_that_fails_moves_no_client_to_another_replica(plane: Plane) -> None:
    async with http_backend(ok(b"broken", status="500 Error")) as app, replicas(1) as others:
        plane.serve(sticky(route(backend(app.port))))
        _, cookie = await visit(plane)
        plane.serve(sticky(route(backend(app.port), *others)))
        assert {await visit(plane, cookie) for _ in range(12)} == {("broken", "")}
        assert plane.backend_state(backend(app.port))["ejections"] > 0
