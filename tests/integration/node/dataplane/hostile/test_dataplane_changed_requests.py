"""Thousands of slightly changed requests to endpoints with HTTP rules: none gets past a guard, to a hidden path, or to
an app with an invented identity, and each gets a valid response or none."""

import asyncio
import base64
import contextlib
import gzip
import random
import re
import time
from collections import Counter
from collections.abc import AsyncIterator

import msgspec
import pytest
from rig.node.dataplane.changed_requests import INVENTED, Request, change, identities, meanings
from rig.node.dataplane.h2_client import h2_client
from rig.node.dataplane.proxy import (
    CALL_S,
    HttpBackend,
    Message,
    Plane,
    backend,
    http_backend,
    ok,
    read_response,
    route,
    routing,
)
from rig.seeds import choose_seed

from zlayer.model.edge.http_rules import (
    COOKIE_PREFIX,
    GATE,
    MACHINE,
    SIGNED_IN_HEADERS,
    BasicAuth,
    Cors,
    ForwardAuth,
    HttpRules,
    Maintenance,
    OidcAuth,
    Redirect,
    session_cookie,
)
from zlayer.node.agent.network.endpoint_logins import login_digests, with_digests
from zlayer.security.gate.sessions_core import sign_session

pytestmark = pytest.mark.root
SEED = 20261223  # added to the seed of the run
LANES = 16
POLICY, KEY = "0123456789abcdef" * 2, b"k" * 32
LOGIN = "Basic " + base64.b64encode(b"ann:one").decode()
WRONG_LOGIN = "Basic " + base64.b64encode(b"ann:two").decode()
ORIGIN = "https://app.test"
PAGE = b'{"text": "%b"}' % (b"abc " * 500)
LAST = b"GET /.zlayer/health HTTP/1.1\r\nHost: test\r\nConnection: close\r\n\r\n"
OPEN = ("/open",)
ALWAYS_OWN = ("X-Forwarded-For", "X-Real-IP", "X-Client-Cert-Subject", "X-Tenant")  # never the client's
COPIED = {"forward": ("Remote-User", "Remote-Groups"), "oidc": SIGNED_IN_HEADERS}
APPS = ("basic", "forward", "oidc", "site", "admin", "denied", "closed")


async def answer_page(request: Message, writer: asyncio.StreamWriter) -> None:
    """Send a text that can be compressed."""
    page = ok(PAGE, "Content-Type: application/json", "Set-Cookie: a=b")
    writer.write(page[: -len(PAGE)] if request.first.startswith("HEAD ") else page)


async def decide(request: Message, writer: asyncio.StreamWriter) -> None:
    """Admit the session of ann."""
    pairs = [pair.strip() for name, value in request.headers if name == "cookie" for pair in value.split(";")]
    if "session=ann" in pairs:
        writer.write(ok(b"", "Remote-User: ann", "Remote-Groups: dev"))
    else:
        writer.write(ok(b"no", status="401 Unauthorized"))


@contextlib.asynccontextmanager
async def sites(plane: Plane) -> AsyncIterator[dict[str, HttpBackend]]:
    """Serve each kind of rule at its own host. Yields the apps."""
    async with contextlib.AsyncExitStack() as stack:
        apps = {name: await stack.enter_async_context(http_backend(answer_page)) for name in APPS}
        login = await stack.enter_async_context(http_backend(decide))
        gate = await stack.enter_async_context(http_backend(ok(b"no", status="401 Unauthorized")))
        changes = HttpRules(
            compress=True,
            security_headers=True,
            headers={"Server": "", "X-Frame-Options": "DENY"},
            request_headers={"X-Tenant": "shop"},
            cors=Cors(origins=(ORIGIN,), credentials=True),
            error_pages={"404": "<h1>None</h1>", "4xx": "<h1>No</h1>"},
        )
        basic = BasicAuth(secret="staging", version=1, open_paths=OPEN)
        forward = ForwardAuth(
            service="login.test", endpoint="test/login/http", copied=COPIED["forward"], open_paths=OPEN
        )
        oidc = OidcAuth(
            provider="google", users=("@test",), open_paths=OPEN, gate_path=f"/{POLICY}", session_keys=(KEY,)
        )
        open_rules = msgspec.structs.replace(
            changes, redirects={"/old/*": Redirect(to="/*")}, respond={"/robots.txt": "none"}
        )
        rules = {
            "basic": msgspec.structs.replace(changes, auth=basic),
            "forward": msgspec.structs.replace(changes, auth=forward),
            "oidc": msgspec.structs.replace(changes, auth=oidc),
            "site": open_rules,
            "denied": HttpRules(allow=("203.0.113.0/24",)),
            "closed": HttpRules(),
        }
        routes = [
            route(
                backend(apps[name].port),
                service=name,
                hosts=(f"{name}.test",),
                rules=rule,
                hidden=("/internal", "/a/b") if name == "site" else (),
                maintenance=Maintenance(message="Back soon") if name == "closed" else None,
            )
            for name, rule in rules.items()
        ]
        admin = msgspec.structs.replace(changes, auth=BasicAuth(secret="staging", version=1), add_prefix="/v1")
        routes += [
            route(
                backend(apps["admin"].port),
                service="admin",
                hosts=("site.test",),
                path="/admin",
                strip_prefix=True,
                rules=admin,
            ),
            route(backend(login.port), service="login", hosts=("login.test",)),
            msgspec.structs.replace(
                route(backend(gate.port), hosts=("gate.test",)),
                deployment=MACHINE,
                service=MACHINE,
                endpoint=GATE.rpartition("/")[2],
            ),
        ]
        digests = {("staging", 1): login_digests(b"ann:one", KEY)}
        plane.apply(with_digests(routing(plane.port, *routes), digests, KEY))
        yield apps


def good_requests() -> list[Request]:
    """Return requests of each kind, with valid and with invalid credentials."""
    session = sign_session(KEY, POLICY, "oidc.test", "ada@test", time.time())
    other = sign_session(KEY, POLICY, "site.test", "ada@test", time.time())  # valid elsewhere
    name = session_cookie(POLICY)
    credentials = {
        "basic": [("Authorization", LOGIN), ("Authorization", WRONG_LOGIN)],
        "forward": [("Cookie", "a=b; session=ann"), ("Cookie", "session=bob")],
        "oidc": [("Cookie", f"a=b; {name}={session}"), ("Cookie", f"{name}={other}")],
    }
    found = [
        Request(host=f"{host}.test", path=path, fields=[("Accept-Encoding", "gzip"), *fields])
        for host, pairs in credentials.items()
        for path in ("/open/a", "/a/b?c=d")
        for fields in ([], [pairs[0]], [pairs[1]])
    ]
    preflight = [("Origin", ORIGIN), ("Access-Control-Request-Method", "PUT")]
    found += [
        Request(host="site.test", path=path) for path in ("/internal/a", "/a/b/c", "/old/x", "/robots.txt", "/x/")
    ]
    found += [Request(host="site.test", path="/admin/x", fields=fields) for fields in ([], [("Authorization", LOGIN)])]
    found += [Request(host="site.test", path="/x", method="OPTIONS", fields=preflight)]
    found += [
        Request(host=f"{host}.test", path="/", fields=[("X-Forwarded-For", "203.0.113.1")])
        for host in ("denied", "closed")
    ]
    return found


def judge(app: str, request: Message) -> str:
    """Return what is wrong with a request that reached an app; empty: nothing."""
    paths = meanings(request.target)
    seen = identities(request.headers)
    if any(INVENTED in value for name in ALWAYS_OWN + COPIED.get(app, ()) for value in seen.get(name, ())):
        return "an invented identity"
    if seen.get("X-Tenant") != ["shop"]:
        return "another tenant"
    is_open = all(path == "/open" or path.startswith("/open/") for path in paths)
    match app:
        case "basic" | "admin":
            logins = [value[5:].strip() for field, value in request.headers if field == "authorization"]
            is_valid = LOGIN[5:].strip() in logins
        case "forward":
            is_valid = (seen.get("Remote-User"), seen.get("Remote-Groups")) == (["ann"], ["dev"])
        case "oidc":
            is_valid = seen.get("X-Forwarded-User") == seen.get("X-Forwarded-Email") == ["ada@test"]
            cookies = [value for field, value in request.headers if field == "cookie"]
            if any(pair.strip().startswith(COOKIE_PREFIX) for value in cookies for pair in value.split(";")):
                return "the cookie of a session"
        case "site":
            is_valid = not any(path.startswith(("/internal", "/a/b", "/admin/")) or path == "/admin" for path in paths)
        case _:
            is_valid = False
    return "" if is_valid or (is_open and app in ("basic", "forward", "oidc")) else "no access"


async def exchange(port: int, raw: bytes, chance: random.Random) -> bytes:
    """Send the bytes and a last request, and read until the proxy closes the connection. Each connection has another
    address, because the proxy refuses all logins of a client after ten wrong ones."""
    address = f"127.{chance.randrange(1, 255)}.{chance.randrange(256)}.{chance.randrange(1, 255)}"
    reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1 << 20, local_addr=(address, 0))
    answer = b""
    try:
        writer.write(raw + LAST)
        writer.write_eof()
        async with asyncio.timeout(CALL_S):
            while piece := await reader.read(1 << 18):
                answer += piece
    except ConnectionError:
        pass  # the proxy closed a connection from which it had not read everything
    finally:
        writer.transport.abort()
    return answer


async def responses_in(answer: bytes, *, to_head: bool) -> list[Message]:
    """Parse the responses on a connection. Raises for an invalid or incomplete one."""
    reader = asyncio.StreamReader(limit=1 << 20)
    reader.feed_data(answer)
    reader.feed_eof()
    found: list[Message] = []
    while not reader.at_eof():
        response = await read_response(reader, to_head=to_head and not found)
        assert response.first.startswith("HTTP/1.1 "), response.first
        if response.header("content-encoding") == "gzip" and response.body:
            assert gzip.decompress(response.body) == PAGE
        assert re.match(r"/(?![/\\])", response.header("location") or "/"), response  # no redirect to another host
        found.append(response)
    return found


async def play_http_1(port: int, chance: random.Random, count: int, statuses: Counter[int]) -> list[str]:
    """Send changed requests, some behind others on one connection. Return what is wrong with the responses."""
    goods, wrong = good_requests(), []
    hosts = sorted({good.host for good in goods})
    for _ in range(count):
        parts = [change(chance, chance.choice(goods), hosts) for _ in range(chance.choice([1, 1, 2]))]
        if len(parts) == 2:
            parts[1].method = "GET"
        raw = b"".join(part.to_bytes() for part in parts)
        answer = await exchange(port, raw, chance)
        try:
            is_head = parts[0].method == "HEAD" and not answer.startswith(b"HTTP/1.1 400")  # invalid: it has no method
            statuses.update(response.status for response in await responses_in(answer, to_head=is_head))
        except (AssertionError, ValueError, IndexError, OSError, EOFError) as exc:
            wrong.append(f"{type(exc).__name__}: {exc!s:.200} {raw[:600]!r} {answer[:600]!r}")
    return wrong


async def play_http_2(port: int, chance: random.Random, count: int, statuses: Counter[int]) -> None:
    """Send changed requests as streams of few connections."""
    goods = good_requests()
    hosts = sorted({good.host for good in goods})
    while count > 0:
        async with h2_client(port) as client:
            for _ in range(20):
                request = change(chance, chance.choice(goods), hosts)
                fields = [(":method", request.method), (":scheme", "http"), (":authority", request.host)]
                fields += [(":path", request.path), *((name.lower(), value) for name, value in request.fields)]
                stream = client.streams[await client.begin(fields, end=True)]
                await client.until(lambda: stream.is_ended or stream.reset is not None or client.is_closed)  # noqa: B023
                statuses[stream.status] += 1
                count -= 1
                if client.is_closed:
                    break


@pytest.mark.parametrize(
    ("seed", "count"),
    [
        (SEED, 2400),
        *(pytest.param(SEED + at, 20_000, marks=[pytest.mark.long, pytest.mark.timeout(600)]) for at in (1, 2)),
    ],
)
async def test_no_changed_request_gets_past_a_rule(plane: Plane, seed: int, count: int) -> None:
    seed += choose_seed()
    statuses: Counter[int] = Counter()
    worker = plane.hello().worker_pid
    async with sites(plane) as apps:
        lanes = [random.Random(seed * LANES + lane) for lane in range(LANES)]
        found = await asyncio.gather(*[play_http_1(plane.port, one, count // LANES, statuses) for one in lanes])
        await play_http_2(plane.port, random.Random(seed), count // 8, statuses)
        wrong = [text for lane in found for text in lane]
        for name, app in apps.items():
            faults = [(judge(name, request), request) for request in app.requests]
            wrong += [f"{name}: {fault}: {request.first} {request.headers}" for fault, request in faults if fault]
        print(f"seed {seed}: {statuses}, { ({name: len(app.requests) for name, app in apps.items()}) }")
        assert not wrong, f"{len(wrong)} faults with seed {seed}:\n" + "\n".join(wrong[:20])
        assert all(len(apps[name].requests) > count // 200 for name in ("basic", "forward", "oidc", "site", "admin"))
        assert {200, 308, 400, 401, 403, 404, 503} <= statuses.keys()
    assert plane.hello().worker_pid == worker
