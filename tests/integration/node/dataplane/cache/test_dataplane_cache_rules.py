"""What the cache stores, and whom a stored response answers: the table of rules in docs/cache.md, row by row."""

import asyncio
import base64
import hashlib

import msgspec
import pytest
from rig.node.dataplane.cache import EXPIRED, FOR_ALL, FRESH, PUBLIC, cached, cached_site, result_of
from rig.node.dataplane.h2_client import both
from rig.node.dataplane.proxy import (
    Message,
    Plane,
    ask,
    backend,
    connected,
    free_port,
    get,
    http_backend,
    listening,
    ok,
    read_response,
    route,
)
from rig.node.dataplane.tls import Authority, client_context, tls_ask, tls_listener

from zlayer.model.deployment import Rate
from zlayer.model.edge.cache import Cache, CachedPath
from zlayer.model.edge.http_rules import BasicAuth, Cors, ForwardAuth, HttpRules, Maintenance
from zlayer.model.edge.routing import ClientCertificates, Listener, TlsEnd
from zlayer.model.security.certificates import ClientAuthorities, NodeCertificates

pytestmark = pytest.mark.root

STORED = ["stored", "hit"]
EVERY_PATH = Cache(paths={"/*": CachedPath(lifetime_s=600, is_public=True)})
FORWARD = HttpRules(auth=ForwardAuth(service="login.test", endpoint="test/login/http", copied=("Remote-User",)))


def listener(port: int, *routes, internal: bool = False, trusted: tuple[str, ...] = ()) -> Listener:
    return Listener(address="127.0.0.1", port=port, internal=internal, routes=routes, trusted=trusted)


async def login_service(request: Message, writer: asyncio.StreamWriter) -> None:
    """Admit the user that User-Agent names, so that the app's requests have no credentials of the client."""
    user = request.header("user-agent")
    renewed = [f"Set-Cookie: session={user}"] if user == "renewed" else []
    writer.write(ok(b"", f"Remote-User: {user}", *renewed) if user else ok(b"login", PUBLIC, status="403 Forbidden"))


# --- requests ---


async def test_only_a_get_without_a_body_is_stored_and_head_uses_its_entry(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        for method in ("POST", "PUT", "DELETE", "OPTIONS", "HEAD"):
            assert await site.twice(method=method) == ["method"] * 2, method
        with_body = b"GET / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 3\r\n\r\na=1"
        in_chunks = b"GET / HTTP/1.1\r\nHost: shop.test\r\nTransfer-Encoding: chunked\r\n\r\n0\r\n\r\n"
        assert result_of(await ask(plane.port, with_body)) == "bypass"
        assert await site.twice() == STORED
        assert [result_of(await ask(plane.port, raw)) for raw in (with_body, in_chunks)] == ["bypass"] * 2
        for response in await both(plane, "HEAD", "/"):
            assert (result_of(response), response.header("content-length"), response.body) == ("hit", "2", b"")


async def test_containers_reach_the_app_at_its_internal_address(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        internal, served = free_port(), cached(site.backend)
        plane.apply(listening(listener(plane.port, served), listener(internal, served, internal=True)))
        assert await site.twice() == STORED
        responses = [await get(internal, host="shop.test") for _ in range(2)]
        assert [(each.body, each.header("cache-status")) for each in responses] == [(b"2", None), (b"3", None)]


async def test_requests_with_fields_that_frameworks_obey_bypass_the_cache(plane: Plane) -> None:
    async with cached_site(plane, PUBLIC) as site:
        assert await site.twice("/stored") == STORED
        names = ("X-HTTP-Method-Override", "X_Http_Method_Override", "X-Original-URL", "X-Rewrite-URL", "If-Match")
        for field in (*(f"{name}: x" for name in names), "Upgrade: websocket", "Authorization: NTLM abc"):
            assert [await site.result(target, field) for target in ("/stored", "/new")] == ["bypass"] * 2, field
        assert await site.result("/new") == "stored"
        assert await site.twice("/" + "a" * 5000) == ["bypass"] * 2


async def test_a_reload_does_not_reach_the_app(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        assert await site.twice("/", "Cache-Control: no-store") == ["private"] * 2
        assert await site.twice() == STORED
        for field in ("Cache-Control: no-cache", "Cache-Control: max-age=0", "Pragma: no-cache"):
            assert await site.result("/", field) == "hit"


# --- responses ---


async def test_there_are_no_heuristic_lifetimes(plane: Plane) -> None:
    async with cached_site(plane, "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT", 'ETag: "a"') as site:
        assert await site.twice() == ["no-lifetime"] * 2
        site.fields = ("Cache-Control: public",)
        assert await site.twice() == ["no-lifetime"] * 2
        site.fields = ("Expires: Sun, 06 Nov 2095 08:49:37 GMT",)
        assert await site.twice() == STORED


async def test_nothing_overrides_a_cookie_or_a_ban(plane: Plane) -> None:
    bans = {
        "Set-Cookie: session=ann": "set-cookie",
        "Cache-Control: private": "private",
        'Cache-Control: private="X-User"': "private",
        "Cache-Control: NO-STORE": "private",
        "Cache-Control: no-store, must-understand": "private",
        "CDN-Cache-Control: private": "private",
        "Vary: *": "vary",
        "Vary: Accept, *": "vary",
    }
    grants = ((), (PUBLIC,), (FOR_ALL,), ("CDN-Cache-Control: max-age=600",))
    async with cached_site(plane, cache=EVERY_PATH, rules=HttpRules(headers={"Set-Cookie": ""})) as site:
        for ban, result in bans.items():
            for grant in grants:
                site.fields = (*grant, ban)
                assert await site.twice() == [result] * 2, site.fields


@pytest.mark.parametrize(
    "rest",
    [b"Content-Length: 10\r\n\r\nhalf", b"Transfer-Encoding: chunked\r\n\r\n4\r\nhalf\r\n"],
    ids=["length", "chunks"],
)
async def test_a_body_that_broke_off_is_not_stored(plane: Plane, rest: bytes) -> None:
    async def break_off(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(f"HTTP/1.1 200 OK\r\n{PUBLIC}\r\n".encode() + rest)
        writer.close()

    async with http_backend(break_off) as app:
        plane.serve(cached(backend(app.port), cache=EVERY_PATH))
        for _ in range(2):
            with pytest.raises((asyncio.IncompleteReadError, ConnectionError)):
                await get(plane.port)
        assert (len(app.requests), plane.endpoint().cache) == (2, {"failed": 2})


async def test_paths_give_a_lifetime_only_to_status_200_without_one(plane: Plane) -> None:
    paths = {
        "/*": CachedPath(lifetime_s=600),
        "/admin/*": CachedPath(lifetime_s=0),
        "/admin/a": CachedPath(lifetime_s=9),
    }
    async with cached_site(plane, cache=Cache(paths=paths)) as site:
        assert (await site.twice("/a"), await site.twice("/admin/a")) == (STORED, STORED)
        site.fields = ("Cache-Control: max-age=0",)
        assert await site.twice("/own") == ["no-lifetime"] * 2
        site.fields, site.status = (), "404 Not Found"
        assert await site.twice("/missing") == ["no-lifetime"] * 2
        site.fields = (PUBLIC,)
        assert await site.twice("/missing") == STORED
        for spelling in ("/admin", "/admin/b", "//admin/b", "/%61dmin/b", "/admin;x/b", "/admin/%61"):
            assert await site.result(spelling) == "bypass", spelling


async def test_a_status_that_concerns_one_request_is_not_stored(plane: Plane) -> None:
    async with cached_site(plane, PUBLIC, "Content-Range: bytes 0-0/99999999") as site:
        for status in (206, 401, 412, 416, 429, 431):
            site.status = f"{status} Whatever"
            assert await site.twice() == ["status"] * 2, status
        site.status, site.fields = "599 Unknown", (f"{PUBLIC}, must-understand",)
        assert await site.twice() == ["status"] * 2


async def test_targeted_fields_take_precedence_and_the_own_one_is_removed(plane: Plane) -> None:
    own, cdn = "Zlayer-Cache-Control: max-age=600", "CDN-Cache-Control: max-age=0"
    async with cached_site(plane, own, cdn, "Cache-Control: no-cache") as site:
        responses = [await site.get("/own"), *await both(plane, "GET", "/own"), await site.get("/", method="POST")]
        assert list(map(result_of, responses)) == ["stored", "hit", "hit", "method"]
        for response in responses:
            shown = [response.header(name) for name in ("zlayer-cache-control", "cdn-cache-control", "age")]
            assert (shown, response.header("date") is None) == ([None, "max-age=0", None], False)
        site.fields = (cdn, FRESH)
        assert await site.twice("/cdn") == ["no-lifetime"] * 2
        site.fields = ("CDN-Cache-Control: max-age=0, &&&", FRESH)
        assert await site.twice("/invalid") == STORED


# --- credentials ---


@pytest.mark.parametrize("field", ["Cookie: session=ann", "Authorization: Bearer ann", "X-API-Key: ann"])
async def test_requests_with_credentials_store_and_use_only_public_responses(plane: Plane, field: str) -> None:
    async with cached_site(plane, FRESH, cache=Cache(paths={"/*": CachedPath(lifetime_s=600)})) as site:
        for site.fields in ((FRESH,), ()):
            target = f"/{len(site.fields)}"
            assert await site.twice(target, field) == ["credentials"] * 2
            assert await site.twice(target) == STORED
            assert await site.result(target, field) == "credentials"
            assert await site.result(target) == "hit"
        site.fields = (FOR_ALL,)
        assert [*await site.twice("/all", field), await site.result("/all")] == [*STORED, "hit"]


@pytest.mark.parametrize("grant", [PUBLIC, "Cache-Control: s-maxage=600", "CDN-Cache-Control: max-age=600"])
async def test_a_frameworks_default_header_does_not_publish_a_members_page(plane: Plane, grant: str) -> None:
    cache = Cache(paths={"/assets/*": CachedPath(lifetime_s=600, is_public=True)})
    async with cached_site(plane, grant, cache=cache) as site:
        for field in ("Cookie: session=ann", "Authorization: Bearer ann", "X-API-Key: ann"):
            assert await site.twice("/", field) == ["credentials"] * 2
        assert [await site.result("/"), await site.result("/", "Cookie: session=ann")] == STORED
        assert await site.twice("/assets/a.js", "Cookie: session=ann") == STORED


async def test_a_members_revalidation_does_not_renew_a_page_for_visitors(plane: Plane) -> None:
    async with cached_site(plane, PUBLIC, "Age: 700", 'ETag: "a"') as site:
        assert await site.result() == "stored"
        site.status, site.fields = "304 Not Modified", (PUBLIC, "Age: 0")
        assert (await site.get("/", "Cookie: session=ann")).body == b"1"
        site.status, site.fields = "403 Forbidden", ()
        assert (await site.get()).status == 403


async def test_only_the_exact_spelling_of_a_public_path_answers_requests_with_credentials(plane: Plane) -> None:
    paths = {"/*": CachedPath(lifetime_s=600, is_public=True), "/account/*": CachedPath(lifetime_s=600)}
    async with cached_site(plane, cache=Cache(paths=paths)) as site:
        assert await site.twice("/logo.png", "Cookie: a=1") == STORED
        assert await site.twice("/account/a", "Cookie: a=1") == ["credentials"] * 2
        for spelling in ("/%61ccount/a", "//account/a", "/account;x/a"):
            assert await site.twice(spelling, "Cookie: a=1") == ["no-lifetime"] * 2, spelling


async def test_a_client_certificate_counts_as_credentials(plane: Plane) -> None:
    server, users = Authority(), Authority("users")
    plane.certificates = NodeCertificates(
        certificates=(server.issue("a.test"),), authorities=(ClientAuthorities(id="users", bundle_pem=users.pem),)
    )
    optional = ClientCertificates(authority="users", is_required=False)
    ann, visitor = client_context(server, certificate=users.issue(common="Ann")), client_context(server)
    async with http_backend(ok(b"page", FRESH)) as app:
        tls = TlsEnd(certificates={"a.test": "a.test"}, client_certificates=optional)
        served = msgspec.structs.replace(cached(backend(app.port), hosts=("a.test",)), tls=tls)
        plane.apply(listening(tls_listener(plane.port, served)))
        clients = (ann, ann, visitor, visitor, ann)
        results = [result_of(await asyncio.to_thread(tls_ask, plane.port, client, "a.test")) for client in clients]
        assert results == ["credentials", "credentials", *STORED, "credentials"]


async def test_a_connection_with_a_login_bypasses_the_cache(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site, connected(plane.port) as (reader, writer):
        for fields in ("Authorization: NTLM abc\r\n", ""):
            writer.write(f"GET / HTTP/1.1\r\nHost: shop.test\r\n{fields}\r\n".encode())
            assert result_of(await read_response(reader)) == "bypass"
        assert await site.result() == "stored"


async def test_behind_an_auth_service_only_public_responses_are_stored_and_each_hit_is_admitted(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site, http_backend(login_service) as login:
        asked = route(backend(login.port), service="login", hosts=("login.test",))
        plane.serve(cached(site.backend, rules=FORWARD), asked)
        for site.fields in ((FRESH,), (PUBLIC,)):  # the app may admit only some of the users
            assert await site.twice("/", "User-Agent: ann") == ["credentials"] * 2
        site.fields = (FOR_ALL, "Vary: Remote-User")
        assert (await site.get()).status == 403
        assert await site.twice("/", "User-Agent: ann") == await site.twice("/", "User-Agent: bob") == STORED
        for response in await both(plane, "GET", "/", "User-Agent: ann\r\nRemote-User: bob\r\n"):
            assert (result_of(response), response.body) == ("hit", b"5")
        for response in await both(plane, "GET", "/", "Remote-User: ann\r\n"):
            assert (response.status, response.body, response.header("cache-status")) == (403, b"login", None)
        site.fields = (FOR_ALL,)
        renewed, other = await site.get("/a", "User-Agent: renewed"), await site.get("/a", "User-Agent: ann")
        assert (renewed.header("set-cookie"), renewed.header("cache-control")) == ("session=renewed", "no-store")
        assert (result_of(other), other.header("set-cookie")) == ("hit", None)
        plane.serve(cached(site.backend, rules=FORWARD), route(service="login", hosts=("login.test",)))
        assert (await site.get("/a", "User-Agent: ann")).status == 502


async def test_a_cookie_in_the_answer_to_a_revalidation_reaches_one_client(plane: Plane) -> None:
    async with cached_site(plane, *EXPIRED, 'ETag: "a"') as site:
        await site.get()
        site.status, site.fields = "304 Not Modified", (FRESH, "Set-Cookie: session=ann")
        first = await site.get()
        assert (first.status, first.body, first.header("set-cookie")) == (200, b"1", "session=ann")
        site.status, site.fields = "200 OK", (FRESH,)
        second = await site.get()
        assert (second.body, second.header("set-cookie")) == (b"3", None)


# --- other rules ---


async def test_all_rules_run_before_the_lookup(plane: Plane) -> None:
    key = bytes(32)
    login = base64.b64encode(b"ann:secret")
    auth = HttpRules(auth=BasicAuth(secret="s", digests=key + hashlib.sha256(key + login).digest()))
    async with cached_site(plane, FOR_ALL) as site:
        assert await site.twice() == STORED
        for settings, status in (
            ({"rules": HttpRules(deny=("127.0.0.0/8",))}, 403),
            ({"maintenance": Maintenance(message="Back soon")}, 503),
            ({"hidden": ("/",)}, 404),
        ):
            site.serve(**settings)
            assert (await site.get()).status == status
        site.serve(rate=Rate(requests=1, per_s=3600.0))
        assert (await site.result(), (await site.get()).status) == ("hit", 429)
        site.serve(rules=auth)
        assert await site.twice("/", f"Authorization: Basic {login.decode()}") == STORED
        assert (await site.get()).status == 401


async def test_response_rules_apply_to_each_hit(plane: Plane) -> None:
    rules = HttpRules(cors=Cors(origins=("https://a.test", "https://*.b.test")), headers={"X-Stage": "one"})
    async with cached_site(plane, FRESH, rules=rules) as site:
        assert await site.result("/", "Origin: https://x.b.test") == "stored"
        site.serve(rules=msgspec.structs.replace(rules, headers={"X-Stage": "two"}))
        for origin, allowed in (("https://a.test",) * 2, ("https://y.b.test",) * 2, ("https://c.test", None)):
            for response in await both(plane, "GET", "/", f"Origin: {origin}\r\n"):
                assert (result_of(response), response.header("x-stage")) == ("hit", "two")
                assert response.header("access-control-allow-origin") == allowed


# --- the key ---


async def test_the_key_has_the_endpoint_the_host_with_its_port_and_the_target(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        for target in ("/a", "/A", "/%61", "//a", "/a?", "/a?b=1", "/a?b=2"):
            assert await site.twice(target) == STORED, target
        for host in ("other.test", "shop.test:81", "SHOP.test"):
            assert await site.twice("/a", host=host) == STORED, host
        assert await site.result("http://shop.test/a", host="evil.test") == "hit"
        plane.serve(cached(site.backend), cached(site.backend, service="other", path="/a", strip_prefix=True))
        assert await site.twice("/a") == STORED


async def test_forwarding_fields_that_the_app_sees_are_in_the_key(plane: Plane) -> None:
    set_by_proxies = ("X-Forwarded-Proto: https", "X-Forwarded-Host: evil.test", "X-Forwarded-Port: 1")
    set_by_proxies += ("X-Forwarded-Prefix: /evil", "Forwarded: for=10.0.0.1;host=evil.test")
    async with cached_site(plane, FRESH) as site:
        await site.get()
        for field in set_by_proxies:
            assert await site.result("/", field) == "hit", field  # the app does not get a client's own
        for field in ("X-Forwarded-Scheme: http", "X_Forwarded_Ssl: off", "X-Host: evil.test"):
            assert await site.twice("/", field) == STORED, field
        plane.apply(listening(listener(plane.port, cached(site.backend), trusted=("127.0.0.0/8",))))
        await site.get("/b")
        for field in set_by_proxies:
            assert await site.twice("/b", field) == STORED, field
        for field in ("X-Forwarded-For: 10.0.0.2", "Forwarded: for=10.0.0.2;host=evil.test"):
            assert await site.result("/b", field) == "hit", field


async def test_a_variant_is_made_of_the_fields_that_the_app_gets(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Vary: Accept-Language") as site:
        assert await site.twice("/", "Accept-Language: de", "Connection: Accept-Language") == STORED
        assert await site.result() == "hit"
        for field in ("Accept-Language: de, en", "Accept_Language: de, en", "Accept-Language:"):
            assert await site.twice("/", field) == STORED, field
        assert await site.result("/", "Accept-Language: DE", "Accept-Language: en") == "hit"
        site.fields = (FRESH, "Content-Encoding: gzip")
        assert [await site.result("/z", "Accept-Encoding: gzip"), await site.result("/z")] == ["stored"] * 2


async def test_variants_and_ranges_work_with_request_heads_of_any_size(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Vary: X-Tenant") as site:
        for size in (*range(1200, 1700, 23), 9000):  # the copy of a short head shares a block with the key
            path, padding = f"/{size}", "X-Padding: " + "p" * size
            for tenant in ("X-Tenant: ann", "X-Tenant: bob"):
                assert await site.twice(path, padding, tenant) == STORED, size
            assert (await site.get(path, padding, tenant, "Range: bytes=0-0")).status == 206


async def test_ignored_parameters_are_removed_from_the_key_and_the_request(plane: Plane) -> None:
    async with cached_site(plane, FRESH, cache=Cache(ignore_query=("utm_*", "fbclid"))) as site:
        targets = ("/?utm_source=a&page=2&fbclid", "/?page=2", "/?fbclid=1", "/", "/?fbclid2=1")
        assert [await site.result(target) for target in targets] == [*STORED, *STORED, "stored"]
        await site.get("/?fbclid=1", method="POST")
        assert [request.target for request in site.app.requests] == ["/?page=2", "/", "/?fbclid2=1", "/?fbclid=1"]


# --- limits ---


async def test_a_url_has_at_most_8_variants(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Vary: X-Tenant") as site:
        assert [await site.result("/", f"X-Tenant: {number}") for number in range(9)] == ["stored"] * 9
        assert [await site.result("/", f"X-Tenant: {number}") for number in range(8, -1, -1)] == ["hit"] * 8 + [
            "stored"
        ]


async def test_a_body_has_at_most_8_mib(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        site.body = bytes(8 << 20)
        assert await site.twice("/fits") == STORED
        site.body += b"x"
        assert await site.twice("/large") == ["too-large"] * 2


async def test_ranges_and_conditions_are_answered_from_whole_entries(plane: Plane) -> None:
    async with cached_site(plane, FRESH, 'ETag: "a"', "Last-Modified: Sun, 06 Nov 1994 08:49:37 GMT") as site:
        site.body = b"0123456789"
        await site.get()
        for fields, status, body, part in (
            ("Range: bytes=2-4", 206, b"234", "bytes 2-4/10"),
            ('Range: bytes=-3\r\nIf-Range: "a"', 206, b"789", "bytes 7-9/10"),
            ('Range: bytes=8-\r\nIf-Range: "b"', 200, site.body, None),
            ("Range: bytes=0-1,4-5", 200, site.body, None),
            ("Range: bytes=10-", 416, b"", "bytes */10"),
            ("Range: bytes=20-30", 416, b"", "bytes */10"),
            ("Range: bytes=30-20", 200, site.body, None),
            ('Range: bytes=10-\r\nIf-Range: "b"', 200, site.body, None),
            ('If-None-Match: "b", W/"a"', 304, b"", None),
            ("If-Modified-Since: Sun, 06 Nov 1994 08:49:37 GMT", 304, b"", None),
            ("If-Modified-Since: Sun, 06 Nov 1994 08:49:36 GMT", 200, site.body, None),
        ):
            for response in await both(plane, "GET", "/", f"{fields}\r\n"):
                assert (response.status, response.body, response.header("content-range")) == (status, body, part)
                assert (response.header("cache-control") is None) == (status == 416)
        assert len(site.app.requests) == 1


async def test_a_partial_response_is_passed_on_and_the_whole_one_is_fetched(plane: Plane) -> None:
    async def answer(request: Message, writer: asyncio.StreamWriter) -> None:
        part = ok(b"01", FRESH, "Content-Range: bytes 0-1/10", status="206 Partial Content")
        writer.write(part if request.header("range") else ok(b"0123456789", FRESH))

    async with http_backend(answer) as app, cached_site(plane) as site:
        plane.serve(cached(backend(app.port)))
        first = await site.get("/", "Range: bytes=0-1")
        assert (first.status, result_of(first)) == (206, "status")
        assert (await site.until_result("hit", "/", "Range: bytes=7-")).body == b"789"
        assert [request.header("range") for request in app.requests] == ["bytes=0-1", None]
