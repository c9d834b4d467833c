"""An auth service decides which requests reach the app (`auth: {forward: …}`)."""

import asyncio
import gzip

import h2.events
import msgspec
import pytest
from rig.node.dataplane.h2_backend import H2Peer, h2_backend
from rig.node.dataplane.h2_client import H2Response, both, h2_client
from rig.node.dataplane.proxy import (
    HttpBackend,
    Message,
    Plane,
    ask,
    backend,
    connected,
    free_port,
    get,
    http_backend,
    ok,
    read_head,
    read_response,
    route,
    until,
)

from zlayer.model.edge.http_rules import Cors, ForwardAuth, HttpRules
from zlayer.model.edge.routing import Backend

pytestmark = pytest.mark.root

AUTH = ForwardAuth(
    service="login.test",
    endpoint="test/login/http",
    path="/verify?app=1",
    copied=("Remote-User", "Remote-Groups"),
    open_paths=("/open",),
)
ANN = "Cookie: theme=dark; session=ann\r\n"
LOGIN_PAGE = b"<a href=https://login.test/>Log in</a>"


async def login_service(request: Message, writer: asyncio.StreamWriter) -> None:
    """Decide like Authelia: browsers without a session are redirected, other clients get 401."""
    if "session=ann" in (request.header("cookie") or ""):
        writer.write(ok(b"200 OK", "Remote-User: ann", "Remote-Groups: admins,dev", "Remote-Email: secret"))
    elif "text/html" in (request.header("accept") or ""):
        target = f"https://login.test/?rd=https://{request.header('x-forwarded-host')}"
        fields = (f"Location: {target}{request.header('x-forwarded-uri')}", "Set-Cookie: state=1; Secure")
        writer.write(ok(LOGIN_PAGE, *fields, status="302 Found"))
    else:
        writer.write(ok(LOGIN_PAGE, status="401 Unauthorized"))


def serve(plane: Plane, *apps: Backend, login: tuple[Backend, ...], retries: int = 1, **more: object) -> None:
    """Serve the app at every host, behind the auth service."""
    rules = HttpRules(auth=AUTH, cors=Cors(origins=("https://other.test",)))
    site = route(*apps, rules=rules, retries=retries, **more)  # type: ignore[arg-type]
    plane.serve(site, route(*login, service="login", hosts=("login.test",)))


@pytest.mark.parametrize("body", [b"", b"a=1", b"x" * 300_000], ids=["none", "short", "long"])
async def test_an_admitted_request_reaches_the_app_with_its_body_and_user(plane: Plane, body: bytes) -> None:
    spoofed = "Remote-User: root\r\nRemote_Groups: root\r\nX-Forwarded-Uri: /public\r\nX-Forwarded-For: 10.0.0.1\r\n"
    async with http_backend() as app, http_backend(login_service) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        for response in await both(plane, "POST" if body else "GET", "/a%20b?c=1", ANN + spoofed, body):
            assert (response.status, response.body) == (200, b"ok")
        for request in app.requests:
            assert (request.body, request.target) == (body, "/a%20b?c=1")
            users = [field for field in request.headers if field[0].replace("_", "-").startswith("remote-")]
            assert users == [("remote-user", "ann"), ("remote-groups", "admins,dev")]
        for question in login.requests:
            assert (question.first, question.body) == ("GET /verify?app=1 HTTP/1.1", b"")
            sent = {name: value for name, value in question.headers if name.startswith("x-")}
            assert sent == {
                "x-forwarded-method": "POST" if body else "GET",
                "x-forwarded-proto": "http",
                "x-forwarded-host": "shop.test",
                "x-forwarded-uri": "/a%20b?c=1",
                "x-forwarded-for": "127.0.0.1",
                "x-real-ip": "127.0.0.1",
            }
        assert len(app.requests) == len(login.requests) == 2


async def test_any_other_response_of_the_auth_service_goes_to_the_client(plane: Plane) -> None:
    async with http_backend() as app, http_backend(login_service) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        page = "Accept: text/html\r\nOrigin: https://other.test\r\n"
        for response in await both(plane, "GET", "/a?b", page):
            assert (response.status, response.body) == (302, LOGIN_PAGE)
            assert response.header("location") == "https://login.test/?rd=https://shop.test/a?b"
            assert response.header("set-cookie") == "state=1; Secure"
            assert response.header("access-control-allow-origin") == "https://other.test"
        for method, body in (("HEAD", b""), ("PUT", b"x" * 300_000)):
            for response in await both(plane, method, "/", body=body):
                assert (response.status, response.body) == (401, b"" if method == "HEAD" else LOGIN_PAGE)
        assert app.requests == []
        for path in ("/open", "/open/a"):
            assert [response.status for response in await both(plane, "GET", path)] == [200, 200]


async def test_an_answer_in_two_parts_does_not_cost_its_connection(plane: Plane) -> None:
    async def decide(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 7\r\nRemote-User: ann\r\n\r\n")
        await until(lambda: plane.endpoint("login").first_byte_us.total > len(app.requests))  # it has read the head
        writer.write(b"decided")

    async with http_backend() as app, http_backend(decide) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        for _ in range(4):
            assert (await get(plane.port)).status == 200
        assert (login.connections, app.requests[-1].header("remote-user")) == (1, "ann")


async def test_a_connection_stays_open_for_further_requests(plane: Plane) -> None:
    async with http_backend() as app, http_backend(login_service) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        async with connected(plane.port) as (reader, writer):
            for _ in range(2):  # shows that the app keeps connections
                writer.write(f"GET / HTTP/1.1\r\nHost: test\r\n{ANN}\r\n".encode())
                await read_response(reader)
            for number in range(20):
                is_known, body = number % 3 > 0, b"x" * (number % 5)
                writer.write(b"POST / HTTP/1.1\r\nHost: test\r\nContent-Length: %d\r\n" % len(body))
                writer.write((ANN.encode() if is_known else b"") + b"\r\n" + body)
                assert (await read_response(reader)).status == (200 if is_known else 401)
        assert (app.connections, login.connections) == (1, 1)
        assert (plane.endpoint().open, plane.endpoint("login").open) == (0, 0)


async def test_nothing_of_the_body_is_sent_before_the_answer(plane: Plane) -> None:
    asked, decide = asyncio.Event(), asyncio.Event()

    async def slow(request: Message, writer: asyncio.StreamWriter) -> None:
        asked.set()
        await decide.wait()
        await login_service(request, writer)

    async with http_backend() as app, http_backend(slow) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        async with connected(plane.port) as (reader, writer):
            head = f"POST / HTTP/1.1\r\nHost: test\r\nExpect: 100-continue\r\nTransfer-Encoding: chunked\r\n{ANN}\r\n"
            writer.write(head.encode())
            await asked.wait()
            assert app.connections == 0
            decide.set()
            assert (await read_head(reader)).status == 100
            writer.write(b"3\r\nabc\r\n0\r\n\r\n")
            assert (await read_response(reader)).status == 200
        assert app.requests[0].body == b"abc"
        assert login.requests[0].body == b""


async def test_a_client_that_leaves_while_the_auth_service_is_asked_is_forgotten(plane: Plane) -> None:
    asked = asyncio.Event()

    async def silent(_: Message, __: asyncio.StreamWriter) -> None:
        asked.set()

    async with http_backend() as app, http_backend(silent) as login:
        serve(plane, backend(app.port), login=(backend(login.port),), max_connections=1)
        for _ in range(3):
            asked.clear()
            async with connected(plane.port) as (_, writer):
                writer.write(b"GET / HTTP/1.1\r\nHost: test\r\n\r\n")
                await asked.wait()
        serve(plane, backend(app.port), login=())
        assert (await get(plane.port, "/open")).status == 200  # the client's place is free again
        assert plane.endpoint().open == 0


async def test_without_its_auth_service_an_endpoint_answers_502(plane: Plane) -> None:
    async with http_backend() as app:
        for login in ((), (backend(free_port()),)):
            serve(plane, backend(app.port), login=login)
            for response in await both(plane, "POST", "/", ANN, b"x" * 100_000):
                assert (response.status, b"auth-unreachable" in response.body) == (502, True)
        plane.serve(route(backend(app.port), rules=HttpRules(auth=AUTH)))  # the auth service is not deployed
        assert (await get(plane.port)).status == 502
        assert app.requests == []


async def test_both_requests_are_retried_by_themselves(plane: Plane) -> None:
    async with http_backend() as app, http_backend(login_service) as login:
        apps, logins = ((backend(free_port()), backend(up.port)) for up in (app, login))
        serve(plane, *apps, login=logins)
        for _ in range(4):
            for response in await both(plane, "PUT", "/", ANN, b"abc"):
                assert response.status == 200
        assert {request.body for request in app.requests} == {b"abc"}


async def test_an_upgrade_needs_the_auth_service_too(plane: Plane) -> None:
    upgrade = "GET /ws HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n"

    async def echo(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello")

    async with http_backend(echo) as app, http_backend(login_service) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        assert (await ask(plane.port, f"{upgrade}\r\n".encode())).status == 401
        async with connected(plane.port) as (reader, writer):
            writer.write(f"{upgrade}{ANN}\r\n".encode())
            assert (await read_head(reader)).status == 101
            assert await reader.readexactly(5) == b"hello"
        connect = [(":method", "CONNECT"), (":protocol", "websocket"), (":scheme", "http"), (":path", "/ws")]
        async with h2_client(plane.port) as client:
            for cookie, status in (("", 401), ("session=ann", 200)):
                stream = await client.begin([*connect, (":authority", "t"), ("cookie", cookie)], end=False)
                await client.until(lambda stream=stream: client.streams[stream].status > 0)  # type: ignore[misc]
                assert client.streams[stream].status == status
        assert [request.header("upgrade") for request in login.requests] == [None] * 4
        assert len(app.requests) == 2


async def test_the_auth_service_may_speak_http_2(plane: Plane) -> None:
    async def decide(peer: H2Peer, event: h2.events.Event) -> None:
        if isinstance(event, h2.events.RequestReceived):
            status = "200" if "session=ann" in peer.heads[event.stream_id].get("cookie", "") else "403"
            peer.h2.send_headers(event.stream_id, [(":status", status), ("remote-user", "ann")])
            peer.h2.send_data(event.stream_id, b"decided", end_stream=True)

    async with http_backend() as app, h2_backend(decide) as asked:
        login = route(backend(asked.port), service="login", hosts=("login.test",), upstream="h2c")
        plane.serve(route(backend(app.port), rules=HttpRules(auth=AUTH)), login)
        for _ in range(3):
            for response in await both(plane, "PUT", "/", ANN, b"abc"):
                assert response.status == 200
            for response in await both(plane, "PUT", "/", "", b"abc"):
                assert (response.status, response.body) == (403, b"decided")
        assert [(request.body, request.header("remote-user")) for request in app.requests] == [(b"abc", "ann")] * 6


async def test_the_routes_prefix_and_long_users_are_kept(plane: Plane) -> None:
    async def decide(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(ok(b"", f"Remote-User: {'u' * 9000}"))

    async def path_of(up: HttpBackend) -> tuple[str, int]:
        (request,) = up.requests
        return request.target, len(request.header("remote-user") or "")

    for strips in (True, False):
        async with http_backend() as app, http_backend(decide) as login:
            serve(plane, backend(app.port), login=(backend(login.port),), path="/shop", strip_prefix=strips)
            assert (await get(plane.port, "/shop/a")).status == 200
            assert await path_of(app) == ("/a" if strips else "/shop/a", 9000)


SESSION = [f"session_{part}={'s' * 3900}; Path=/" for part in range(6)]  # as long as oauth2-proxy's with Entra


def cookies_of(response: Message | H2Response) -> list[str]:
    return [value for name, value in response.headers if name == "set-cookie"]


@pytest.mark.parametrize("compress", [False, True])
@pytest.mark.parametrize("cookies", [["session=new; Path=/"], SESSION], ids=["short", "long"])
async def test_cookies_of_the_auth_service_reach_the_client(plane: Plane, cookies: list[str], compress: bool) -> None:
    renewal = ok(b"", *(f"Set-Cookie: {cookie}" for cookie in cookies), "Set-Cookie: left=no", status="202 Accepted")
    page = ok(b"x" * 2000, "Content-Type: text/html", "Set-Cookie: left=yes", status="404 Not Found")
    rules = HttpRules(auth=AUTH, compress=compress)
    async with http_backend(page) as app, http_backend(renewal) as login:
        asked = route(backend(login.port), service="login", hosts=("login.test",))
        plane.serve(route(backend(app.port), rules=rules), asked)
        for response in await both(plane, "GET", "/", "Accept-Encoding: gzip\r\n"):
            assert (response.status, cookies_of(response)) == (404, ["left=yes", *cookies])
            assert (gzip.decompress(response.body) if compress else response.body) == b"x" * 2000
            assert response.header("cache-control") == "no-store"
        plane.serve(route(backend(free_port()), rules=rules), asked)
        for response in await both(plane, "GET", "/"):
            assert (response.status, cookies_of(response)) == (502, [*cookies, "left=no"])


CACHING = {"Cache-Control": "public, max-age=600", "CDN-Cache-Control": "max-age=600", "Surrogate-Control": "max-age=6"}


@pytest.mark.parametrize("rule_headers", [{}, CACHING], ids=["of the app", "of the rules"])
@pytest.mark.parametrize(
    ("answer", "status"), [("200 OK", 200), ("302 Found", 302), ("401 No", 302), ("403 Forbidden", 403)]
)
async def test_no_cache_may_store_an_answer_of_a_login(
    plane: Plane, rule_headers: dict[str, str], answer: str, status: int
) -> None:
    lines = [f"{name}: {value}" for name, value in CACHING.items()]
    decision = ok(b"", "Set-Cookie: session=new", *lines, status=answer)
    rules = HttpRules(auth=msgspec.structs.replace(AUTH, sign_in="/in"), headers={**rule_headers, "X-Site": "shop"})
    async with http_backend(ok(b"page", *lines)) as app, http_backend(decision) as login:
        plane.serve(route(backend(app.port), rules=rules), route(backend(login.port), service="login", hosts=("l",)))
        for response in await both(plane, "GET", "/", "Accept: text/html\r\n"):
            assert (response.status, cookies_of(response)) == (status, ["session=new"])
            assert [field for field in response.headers if "control" in field[0]] == [("cache-control", "no-store")]
            assert response.header("x-site") == "shop"
        for response in await both(plane, "GET", "/open"):
            assert {name: response.header(name.lower()) for name in CACHING} == CACHING


async def test_sessions_of_other_endpoints_reach_neither_app_nor_auth_service(plane: Plane) -> None:
    cookies = "Cookie: theme=dark; __Host-zlayer-01234567=1.a.b.c; session=ann\r\n"
    async with http_backend() as app, http_backend(login_service) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        for host in ("shop.test", "login.test"):  # the second has no rules
            assert [response.status for response in await both(plane, "GET", "/", cookies, host=host)] == [200, 200]
        assert [request.header("cookie") for request in app.requests + login.requests] == [
            "theme=dark; session=ann"
        ] * 6


async def test_an_upgrade_gets_the_cookies_of_the_auth_service(plane: Plane) -> None:
    switched = b"HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\nhello"
    renewal = ok(b"", *(f"Set-Cookie: {cookie}" for cookie in SESSION))
    async with http_backend(switched) as app, http_backend(renewal) as login:
        serve(plane, backend(app.port), login=(backend(login.port),))
        async with connected(plane.port) as (reader, writer):
            writer.write(b"GET /ws HTTP/1.1\r\nHost: test\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\r\n")
            assert cookies_of(await read_head(reader)) == SESSION
            assert await reader.readexactly(5) == b"hello"
        connect = [(":method", "CONNECT"), (":protocol", "websocket"), (":scheme", "http"), (":path", "/ws")]
        async with h2_client(plane.port) as client:
            stream = await client.begin([*connect, (":authority", "t")], end=False)
            await client.until(lambda: client.streams[stream].status > 0)
            assert cookies_of(client.streams[stream]) == SESSION


@pytest.mark.parametrize(
    ("sign_in", "location"),
    [
        ("/in?rd=*&a=1", "/in?rd=%2Fa%2520b%3Fc%3D1%26d&a=1"),
        ("https://login.test/in?rd=*", "https://login.test/in?rd=http%3A%2F%2Fshop.test%2F%2Fa%2520b%3Fc%3D1%26d"),
        ("/in", "/in"),
    ],
)
async def test_after_a_401_browsers_are_sent_to_the_sign_in(plane: Plane, sign_in: str, location: str) -> None:
    async def decide(request: Message, writer: asyncio.StreamWriter) -> None:
        is_known = request.header("cookie") is not None
        writer.write(ok(b"", "Remote-User: ann") if is_known else ok(b"no", "Set-Cookie: s=", status="401 No"))

    page = "Accept: text/html,*/*\r\n"
    async with http_backend() as app, http_backend(decide) as login:
        rules = HttpRules(auth=msgspec.structs.replace(AUTH, sign_in=sign_in))
        plane.serve(route(backend(app.port), rules=rules), route(backend(login.port), service="login", hosts=("l",)))
        for method, body in (("GET", b""), ("POST", b"x" * 100_000)):
            for response in await both(plane, method, "//a%20b?c=1&d", page, body):
                assert (response.status, response.header("location"), cookies_of(response)) == (302, location, ["s="])
        assert [response.status for response in await both(plane, "GET", "/api")] == [401, 401]
        if sign_in.startswith("/"):  # a guarded sign-in page must not redirect to itself
            assert [response.status for response in await both(plane, "GET", "/in?rd=1", page)] == [401, 401]
        assert [response.status for response in await both(plane, "GET", "/", page + ANN)] == [200, 200]
        assert [request.header("remote-user") for request in app.requests] == ["ann", "ann"]
        assert (login.connections, plane.endpoint().open) == (1, 0)
