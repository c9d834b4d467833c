"""How responses get into the cache: framing, collapsed requests, clients that leave, expired entries."""

import asyncio
import ctypes
import gzip
import json
import random
import tempfile
from pathlib import Path

import msgspec
import pytest
from rig.node.dataplane.cache import EXPIRED, FOR_ALL, FRESH, Site, cached, cached_site, result_of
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
    read_head,
    read_response,
    route,
    running_plane,
    until,
)
from rig.waiting import PROXY_DEADLINE_S

from zlayer.model.edge.cache import Cache
from zlayer.model.edge.http_rules import HttpRules

pytestmark = pytest.mark.root

REQUEST = b"GET / HTTP/1.1\r\nHost: shop.test\r\n\r\n"
HEAD = f"HTTP/1.1 200 OK\r\n{FRESH}\r\nContent-Type: text/plain\r\n".encode()


def framed(body: bytes, framing: str):
    """Return an app that sends this body."""

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        if framing == "chunks":
            parts = [body[at : at + 50_000] for at in range(0, len(body), 50_000)]
            chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in (*parts, b""))
            writer.write(HEAD + b"Transfer-Encoding: chunked\r\n\r\n" + chunks)
        elif framing == "length":
            writer.write(HEAD + b"Content-Length: %d\r\n\r\n" % len(body) + body)
        else:
            writer.write(HEAD + b"\r\n" + body)
            writer.close()

    return answer


@pytest.mark.parametrize("framing", ["length", "chunks", "close"])
async def test_bodies_of_any_size_and_framing_reach_all_clients(plane: Plane, framing: str) -> None:
    for size in (0, 100, 700_000):
        body = random.Random(size).randbytes(size)
        async with http_backend(framed(body, framing)) as app:
            plane.serve(cached(backend(app.port), workloads=(str(size),)))
            old = await ask(plane.port, b"GET /old HTTP/1.0\r\nHost: shop.test\r\n\r\n")
            responses = [old, *await both(plane, "GET", "/"), *await both(plane, "GET", "/")]
            assert list(map(result_of, responses)) == ["stored", "stored", "hit", "hit", "hit"]
            assert all(response.body == body for response in responses)
            assert responses[-1].header("content-length") == str(size)
            assert app.connections == (2 if framing == "close" else 1)


async def test_a_body_of_unknown_length_beyond_the_limit_is_passed_on(plane: Plane) -> None:
    body = random.Random(1).randbytes(9 << 20)
    async with http_backend(framed(body, "chunks")) as app:
        plane.serve(cached(backend(app.port)))
        assert [(await get(plane.port)).body == body for _ in range(2)] == [True] * 2
        assert (plane.endpoint().cache, app.connections) == ({"too-large": 2}, 1)


async def test_with_compress_one_plain_entry_serves_all_clients(plane: Plane) -> None:
    body = b"".join(b"line %d\n" % number for number in range(30_000))
    async with http_backend(framed(body, "chunks")) as app:
        plane.serve(cached(backend(app.port), rules=HttpRules(compress=True)))
        for response in await both(plane, "GET", "/", "Accept-Encoding: gzip\r\n"):
            assert (gzip.decompress(response.body), response.header("vary")) == (body, "Accept-Encoding")
        assert [response.body for response in await both(plane, "GET", "/")] == [body] * 2
        assert [request.header("accept-encoding") for request in app.requests] == [None]


TEXT = b"".join(b"line %d\n" % number for number in range(30_000))
GZIP = "Accept-Encoding: gzip"
SOURCE = Path(__file__).read_bytes()
BROWSER = "Accept-Encoding: gzip, deflate, br, zstd"


async def until_copied(site: Site, target: str, *fields: str) -> Message:
    """Repeat a request until a compressed copy answers. Only that has a known length."""
    async with asyncio.timeout(PROXY_DEADLINE_S):
        while True:
            response = await site.get(target, *fields)
            if response.header("content-length") is not None:
                return response


async def test_a_body_is_compressed_once_and_its_copy_has_another_etag(plane: Plane) -> None:
    fields = (FRESH, "Content-Type: text/plain", 'ETag: "a"', "Accept-Ranges: bytes")
    async with cached_site(plane, *fields, rules=HttpRules(compress=True)) as site:
        site.body = TEXT
        copy = await until_copied(site, "/", GZIP)
        for response in (copy, *await both(plane, "GET", "/", f"{GZIP}\r\n")):
            shown = [response.header(name) for name in ("content-encoding", "etag", "vary", "accept-ranges")]
            assert (shown, gzip.decompress(response.body)) == (["gzip", '"a-gzip"', "Accept-Encoding", None], TEXT)
        assert (await site.get("/", GZIP, method="HEAD")).header("content-length") == str(len(copy.body))
        unchanged = await site.get("/", GZIP, 'If-None-Match: "a-gzip"')
        assert (unchanged.status, unchanged.header("etag")) == (304, '"a-gzip"')
        assert (await site.get("/", GZIP, "Range: bytes=0-3")).body == b"line"
        plain = await site.get("/", 'If-None-Match: "a-gzip"')
        assert (plain.body, plain.header("etag"), len(site.app.requests)) == (TEXT, '"a"', 1)
        await until(lambda: plane.endpoint().cache_bytes > len(TEXT) + len(copy.body))


def decode_brotli(body: bytes, max_bytes: int) -> bytes:
    out, size = ctypes.create_string_buffer(max_bytes), ctypes.c_size_t(max_bytes)
    decompress = ctypes.CDLL("libbrotlidec.so.1").BrotliDecoderDecompress
    assert decompress(ctypes.c_size_t(len(body)), body, ctypes.byref(size), out) == 1
    return out.raw[: size.value]


async def until_brotli(site: Site, target: str) -> Message:
    async with asyncio.timeout(60.0):
        while True:
            response = await site.get(target, BROWSER)
            if response.header("content-encoding") == "br":
                return response


async def test_clients_that_accept_brotli_get_that_copy_with_its_own_etag(plane: Plane) -> None:
    fields = (FRESH, "Content-Type: text/plain", 'ETag: "a"')
    async with cached_site(plane, *fields, rules=HttpRules(compress=True)) as site:
        site.body = TEXT
        copy = await until_brotli(site, "/")
        for response in (copy, *await both(plane, "GET", "/", "Accept-Encoding: br\r\n")):
            shown = [response.header(name) for name in ("content-encoding", "etag", "vary")]
            assert (shown, decode_brotli(response.body, len(TEXT))) == (["br", '"a-brotli"', "Accept-Encoding"], TEXT)
        for tag in ('"a-brotli"', '"a-gzip"', '"a"'):
            unchanged = await site.get("/", BROWSER, f"If-None-Match: {tag}")
            assert (unchanged.status, unchanged.header("etag"), unchanged.header("content-encoding")) == (
                304,
                tag,
                None,
            )
        other = await site.get("/", "Accept-Encoding: gzip, br;q=0", 'If-None-Match: "a-brotli"')
        assert (gzip.decompress(other.body), len(copy.body) < len(other.body)) == (TEXT, True)
        assert ((await site.get("/", BROWSER, "Range: bytes=0-3")).body, len(site.app.requests)) == (b"line", 1)
        await site.get("/", 'If-Match: "a-brotli"', method="PUT")
        assert site.app.requests[-1].header("if-match") == '"a"'


async def test_a_body_with_a_long_lifetime_gets_the_best_level_of_brotli(plane: Plane) -> None:
    async with cached_site(plane, rules=HttpRules(compress=True)) as site:
        site.body, sizes = SOURCE, []
        for lifetime_s in (3599, 3600):
            site.fields = (f"Cache-Control: max-age={lifetime_s}", "Content-Type: text/plain")
            copy = await until_brotli(site, f"/{lifetime_s}")
            assert decode_brotli(copy.body, len(site.body)) == site.body
            sizes.append(len(copy.body))
        assert sizes[1] < 0.95 * sizes[0]


async def test_no_copy_is_made_of_a_page_for_one_user_or_against_the_apps_will(plane: Plane) -> None:
    async with cached_site(plane, rules=HttpRules(compress=True)) as site:
        site.body = TEXT
        for target, field in (("/user", "Vary: Cookie"), ("/raw", "Cache-Control: no-transform"), ("/all", "A: 1")):
            site.fields = (field, FOR_ALL, "Content-Type: text/plain")
            for _ in range(4):
                await site.get(target, GZIP, "Cookie: a=1")
        await until_copied(site, "/all", GZIP)
        assert (await site.get("/user", GZIP, "Cookie: a=1")).header("transfer-encoding") == "chunked"
        assert (await site.get("/raw", GZIP)).body == TEXT


async def test_a_backend_that_speaks_http_2_fills_the_cache(plane: Plane) -> None:
    body = random.Random(1).randbytes(700_000)
    with running_plane() as inner:
        async with http_backend(framed(body, "chunks")) as app:
            inner.serve(route(backend(app.port)))
            plane.serve(cached(backend(inner.port), upstream="h2c"))
            responses = await both(plane, "GET", "/")
            assert [(result_of(each), each.body == body) for each in responses] == [("stored", True), ("hit", True)]


async def test_the_access_log_has_the_result() -> None:
    with tempfile.TemporaryDirectory(prefix="zt-log-") as folder:
        log = Path(folder) / "access.log"
        with running_plane(extra=("--access-log", str(log))) as plane:
            async with cached_site(plane, FRESH) as site:
                plane.serve(msgspec.structs.replace(cached(site.backend), access_log="json"))
                await site.twice()
                await until(lambda: log.read_text().count("\n") == 2)
        assert [json.loads(line)["cache"] for line in log.read_text().splitlines()] == ["stored", "hit"]


async def test_pipelined_requests_get_their_hits_in_order(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site, connected(plane.port) as (reader, writer):
        writer.write(b"".join(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % (number % 3) for number in range(60)))
        assert [(await read_response(reader)).body for _ in range(60)] == [b"1", b"2", b"3"] * 20
        assert (plane.endpoint().cache, site.app.connections) == ({"hit": 57, "stored": 3}, 1)


# --- collapsing ---


@pytest.mark.parametrize("clients", [50, pytest.param(1000, marks=pytest.mark.long)])
async def test_clients_of_a_cold_url_cause_one_request_at_the_app(clients: int) -> None:
    with running_plane(threads=2) as plane:
        async with cached_site(plane, FRESH) as site:
            site.is_open.clear()
            waiting = asyncio.gather(*(site.get() for _ in range(clients)))
            await site.until_open(clients)
            site.is_open.set()
            assert {response.body for response in await waiting} == {b"1"}
            assert len(site.app.requests) == 1


async def test_waiting_clients_get_their_own_variant(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Vary: X-Tenant") as site:
        site.is_open.clear()
        waiting = asyncio.gather(*(site.get("/", f"X-Tenant: {number % 3}") for number in range(30)))
        await site.until_open(30)
        site.is_open.set()
        tenants = [site.app.requests[int(response.body) - 1].header("x-tenant") for response in await waiting]
        assert (tenants, len(site.app.requests)) == (["0", "1", "2"] * 10, 3)


async def test_private_responses_are_not_shared_and_their_clients_wait_once(plane: Plane) -> None:
    async with cached_site(plane, "Cache-Control: private") as site:
        site.is_open.clear()
        waiting = asyncio.gather(*(site.get() for _ in range(10)))
        await site.until_open(10)
        site.is_open.set()
        assert len({response.body for response in await waiting}) == 10
        site.is_open.clear()
        waiting = asyncio.gather(*(site.get() for _ in range(10)))
        async with asyncio.timeout(4.9):  # a request that waits for another one is forwarded after 5 s
            await until(lambda: len(site.app.requests) == 20)
        site.is_open.set()
        await waiting
        site.fields = (FRESH,)
        assert await site.twice() == ["stored", "hit"]


@pytest.mark.long
async def test_a_request_waits_at_most_5_s_for_another(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        site.is_open.clear()
        waiting = asyncio.gather(*(site.get() for _ in range(3)))
        await site.until_asked(3)
        site.is_open.set()
        assert [response.status for response in await waiting] == [200] * 3


async def test_a_fetch_continues_for_others_when_its_client_leaves(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        site.is_open.clear()
        async with connected(plane.port) as (_, writer):
            writer.write(REQUEST)
            await site.until_asked(1)
            second = asyncio.ensure_future(site.get())
            await site.until_open(2)
        await site.until_open(1)
        site.is_open.set()
        assert ((await second).body, len(site.app.requests)) == (b"1", 1)


async def test_an_entry_is_streamed_to_its_client_and_completed_without_it(plane: Plane) -> None:
    may_end = asyncio.Event()

    async def answer(_: Message, writer: asyncio.StreamWriter) -> None:
        writer.write(HEAD + b"Content-Length: 10\r\n\r\nfirst")
        await may_end.wait()
        writer.write(b" last")

    async with http_backend(answer) as app:
        plane.serve(cached(backend(app.port)))
        async with connected(plane.port) as (reader, writer):
            writer.write(REQUEST)
            await read_head(reader)
            assert await reader.readexactly(5) == b"first"
        await until(lambda: plane.endpoint().open == 0)
        may_end.set()
        assert ((await ask(plane.port, REQUEST)).body, len(app.requests)) == (b"first last", 1)


async def test_a_client_that_does_not_read_delays_no_other(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site, connected(plane.port) as (reader, writer):
        site.body = random.Random(2).randbytes(8 << 20)
        writer.transport.pause_reading()
        writer.write(REQUEST)
        await site.until_asked(1)
        assert await site.result() == "hit"
        writer.transport.resume_reading()
        assert (await read_response(reader)).body == site.body


# --- expired entries ---


async def test_an_expired_entry_is_revalidated_with_its_own_validators(plane: Plane) -> None:
    async with cached_site(plane, *EXPIRED, 'ETag: "a"', "X-Stage: old", path="/app", strip_prefix=True) as site:
        await site.get("/app/a")
        site.status, site.fields = "304 Not Modified", (FRESH, "X-Stage: new")
        responses = [await site.get("/app/a", 'If-None-Match: "other"'), await site.get("/app/a")]
        assert [(each.status, each.body, each.header("x-stage")) for each in responses] == [(200, b"1", "new")] * 2
        assert list(map(result_of, responses)) == ["revalidated", "hit"]
        assert (site.app.requests[1].target, site.app.requests[1].header("if-none-match")) == ("/a", '"a"')


async def test_stale_while_revalidate_answers_at_once_and_refreshes_once(plane: Plane) -> None:
    async with cached_site(plane, "Cache-Control: max-age=600, stale-while-revalidate=600", "Age: 700") as site:
        await site.get()
        site.fields = (FRESH,)
        site.is_open.clear()
        for response in (*await both(plane, "GET", "/"), await site.get()):
            assert (result_of(response), response.body, int(response.header("age")) >= 700) == ("stale", b"1", True)
        site.is_open.set()
        assert ((await site.until_result("hit")).body, len(site.app.requests)) == (b"2", 2)
        assert plane.endpoint().open == 0


async def test_a_refresh_waits_for_a_sleeping_service(plane: Plane) -> None:
    async with cached_site(plane, "Cache-Control: max-age=600, stale-while-revalidate=600", "Age: 700") as site:
        await site.get()
        plane.serve(cached(holds=True))
        assert await site.twice() == ["stale"] * 2
        await until(lambda: plane.endpoint().held_open == 1)
        site.fields = (FRESH,)
        site.serve()
        assert (await site.until_result("hit")).body == b"2"


async def test_expired_entries_answer_during_an_outage_unless_the_app_forbids_it(plane: Plane) -> None:
    covered = {"/plain": "max-age=600", "/allowed": "s-maxage=600, stale-if-error=600"}
    refused = {"/must": "max-age=600, must-revalidate", "/shared": "s-maxage=600", "/old": "max-age=60"}
    cache = Cache(stale_s=300)
    async with cached_site(plane, cache=cache) as site:
        for target, directives in (covered | refused).items():
            site.fields = (f"Cache-Control: {directives}", "Age: 700")
            await site.get(target)
        for backends in ((), (backend(free_port()),)):
            plane.serve(cached(*backends, cache=cache))
            for target in covered:
                for response in await both(plane, "GET", target):
                    assert (response.status, result_of(response)) == (200, "outage")
            assert {(await site.get(target)).status for target in refused} == {502 if backends else 503}
            assert (await site.get("/plain", "Cookie: a=1")).status >= 502


async def test_an_error_of_the_app_is_replaced_only_with_stale_if_error(plane: Plane) -> None:
    async with cached_site(plane, *EXPIRED) as site:
        await site.get("/plain")
        site.fields = ("Cache-Control: max-age=600, stale-if-error=600", "Age: 700")
        await site.get("/allowed")
        site.status, site.fields = "500 Internal Server Error", ()
        assert (await site.get("/plain")).status == 500
        for response in await both(plane, "GET", "/allowed"):
            assert (response.status, response.body, result_of(response)) == (200, b"2", "outage")
