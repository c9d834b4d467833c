"""When stored responses stop answering: revisions, settings, purges, unsafe requests, and lack of memory."""

import asyncio
import contextlib
import itertools
import random
from pathlib import Path

import pytest
from rig.node.dataplane.cache import EXPIRED, FRESH, cached, cached_site, result_of
from rig.node.dataplane.proxy import Plane, backend, connected, is_sanitized, read_head, route, running_plane, until

from zlayer.config import ProxyLimits
from zlayer.model.edge.cache import MAX_PURGES, Cache, PurgeRecord
from zlayer.model.edge.http_rules import HttpRules

pytestmark = pytest.mark.root

STORED = ["stored", "hit"]
MIB = 1 << 20


async def test_an_entry_answers_while_its_workload_is_current_or_serves(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        await site.get("/page")
        site.fields = ("Cache-Control: max-age=600, immutable",)
        await site.get("/app-1a2b.js")
        plane.serve(cached())  # no replica runs
        assert await site.result("/page") == "hit"
        site.serve(workloads=("v2", "v1"))
        assert await site.result("/page") == "hit"
        site.serve(workloads=("v2",))
        assert (await site.twice("/page"), await site.result("/app-1a2b.js")) == (STORED, "hit")


async def test_an_old_replica_cannot_fill_the_cache_for_the_new_revision(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        site.is_open.clear()
        slow = asyncio.ensure_future(site.result())
        await site.until_asked(1)
        plane.serve(cached(backend(site.app.port, name="new"), workloads=("v2",)))
        site.is_open.set()
        assert (await slow, await site.twice()) == ("revision", STORED)


async def test_a_confirmation_by_a_new_replica_does_not_move_an_entry_to_its_revision(plane: Plane) -> None:
    async with cached_site(plane, *EXPIRED, 'ETag: "same-size-and-time"') as site:
        await site.get()
        site.serve(workloads=("v2", "v1"))
        site.status, site.fields = "304 Not Modified", (FRESH,)
        assert await site.twice() == ["revalidated", "hit"]
        site.serve(workloads=("v2",))
        site.status = "200 OK"
        assert (await site.get()).body == b"3"


async def test_responses_of_a_canary_are_not_stored(plane: Plane) -> None:
    async with cached_site(plane, FRESH, sources={}) as site:
        assert await site.twice() == ["revision"] * 2


async def test_settings_that_change_responses_purge_everything(plane: Plane) -> None:
    async with cached_site(plane, "Cache-Control: max-age=600, immutable") as site:
        for settings in (
            {"rules": HttpRules(request_headers={"X-Tenant": "a"})},
            {"rules": HttpRules(add_prefix="/v2")},
            {"cache": Cache(stale_s=1)},
            {"created_at": 2.0},
        ):
            site.serve()
            assert await site.twice() == STORED
            site.serve(**settings)
            assert await site.twice() == STORED, settings
        await until(lambda: plane.endpoint().cache_bytes > 0)
        plane.serve(route(site.backend))
        await until(lambda: plane.endpoint().cache_bytes == 0)
        assert (await site.get()).header("cache-status") is None


# --- purges ---


async def test_purges_select_by_tag_or_path(plane: Plane) -> None:
    pages = {
        "/a": 'Cache-Groups: "news", "product-7"',
        "/b": "Cache-Tag: news,product-70",
        "/blog": "Surrogate-Key: product-7 blog",
        "/blog/c?page=2": "X-Tags: product-7",
        "/blogs": "X-Tags: none",
    }
    async with cached_site(plane) as site:

        async def missing() -> list[str]:
            found = []
            for target, field in pages.items():
                site.fields = (FRESH, field)
                found += [target] if await site.result(target) != "hit" else []
            return found

        assert await missing() == list(pages)
        purges = PurgeRecord()
        for tags, paths, expected in (
            (["product-7"], [], ["/a", "/blog"]),
            (["news"], ["/blog/c"], ["/a", "/b", "/blog/c?page=2"]),
            (["Product-70", "BLOG"], [], ["/b", "/blog"]),
            ([], ["/blog/*"], ["/blog", "/blog/c?page=2"]),
            ([], [], list(pages)),
        ):
            purges = purges.add(tags, paths, 1.0)
            site.serve(purges=purges)
            assert (await missing(), await missing()) == (expected, [])


async def test_a_purge_reaches_responses_that_were_under_way(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Cache-Tag: news") as site:
        site.is_open.clear()
        early = asyncio.ensure_future(site.get())
        await site.until_asked(1)
        site.serve(purges=PurgeRecord().add(["news"], [], 1.0))
        late = asyncio.ensure_future(site.get())
        await site.until_open(2)
        site.is_open.set()
        assert [(await early).body, (await late).body, (await site.get()).body] == [b"1", b"2", b"2"]


async def test_a_purged_entry_does_not_cover_an_outage(plane: Plane) -> None:
    async with cached_site(plane, *EXPIRED) as site:
        await site.get()
        plane.serve(cached(holds=True))
        held = asyncio.ensure_future(site.get())
        await site.until_open(1)
        plane.serve(cached(purges=PurgeRecord().add([], ["/"], 1.0)))
        assert (await held).status == 503


async def test_an_entry_that_is_older_than_the_list_of_purges_is_dropped(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        await site.get("/used"), await site.get("/unused")
        purges = PurgeRecord()
        for batch in range(3):
            purges = purges.add((f"tag-{batch}-{number}" for number in range(MAX_PURGES)), [], 1.0)
            site.serve(purges=purges)
            assert await site.result("/used") == "hit"
        assert await site.result("/unused") == "stored"


async def test_a_successful_post_invalidates_its_url_and_its_location(plane: Plane) -> None:
    async with cached_site(plane, FRESH) as site:
        targets = ("/list/", "/list/7", "/other")
        for target in targets:
            await site.get(target)
        site.status = "403 Forbidden"
        await site.get("/other", method="POST")
        site.status, site.fields = "201 Created", ("Location: 7", "Content-Location: http://evil.test/other")
        await site.get("/list/", method="POST")
        assert [await site.result(target) for target in targets] == ["no-lifetime", "no-lifetime", "hit"]


async def test_a_tag_that_the_app_invalidates_is_gone_for_the_next_request(plane: Plane) -> None:
    async with cached_site(plane) as site:
        for tag in ("news", "shop"):
            site.fields = (FRESH, f'Cache-Groups: "{tag}"')
            await site.get(f"/{tag}")
        site.fields = (FRESH, 'Cache-Groups: "news"', 'Cache-Group-Invalidation: "News", "blog"')
        await site.get("/read")
        assert await site.result("/news") == "hit"  # only responses to unsafe methods invalidate
        await site.get("/edit", method="POST")
        assert (await site.twice("/news"), await site.result("/shop")) == (STORED, "hit")


# --- upgrades ---


async def test_entries_survive_an_upgrade_with_their_age_variant_tags_and_revision(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Age: 100", "Vary: X-Tenant", "Cache-Tag: news") as site:
        await site.get("/a", "X-Tenant: 1")
        site.fields, site.body = (FRESH,), bytes(range(256)) * 4096
        for number in range(70):
            await site.get(f"/{number}")
            site.body = b"small"
        await asyncio.to_thread(plane.upgrade, threads=2)
        assert {await site.result(f"/{number}") for number in range(70)} == {"hit"}
        assert (await site.get("/0")).body == bytes(range(256)) * 4096
        kept = await site.get("/a", "X-Tenant: 1")
        assert (kept.body, int(kept.header("age")) >= 100) == (b"1", True)
        assert await site.result("/1", "Cookie: a=1") == "credentials"
        site.serve(purges=PurgeRecord().add(["news"], [], 1.0))
        assert [await site.result("/a", "X-Tenant: 1"), await site.result("/1")] == STORED
        site.serve(workloads=("v2",))
        assert await site.result("/1") == "stored"


async def test_an_upgrade_revives_no_purged_entry(plane: Plane) -> None:
    async with cached_site(plane, FRESH, "Cache-Tag: news") as site:
        await site.get("/news")
        site.fields = (FRESH,)
        await site.get("/blog")
        site.serve(purges=PurgeRecord().add([], ["/blog"], 1.0))
        site.fields = (FRESH, 'Cache-Group-Invalidation: "news"')
        await site.get("/edit", method="POST")
        await asyncio.to_thread(plane.upgrade)
        assert [await site.result("/news"), await site.result("/blog")] == ["stored"] * 2


# --- memory ---


def peak_memory_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) / 1024


async def test_one_endpoint_does_not_displace_another_nor_entries_that_are_used(plane: Plane) -> None:
    plane.limits = ProxyLimits(cache_memory_mib=1)
    async with cached_site(plane, FRESH) as site:
        plane.serve(cached(site.backend), cached(site.backend, service="small", hosts=("small.test",)))
        site.body = bytes(50_000)
        await site.get(host="small.test")
        await site.get("/used")
        for number in range(60):
            assert (await site.result(f"/{number}"), await site.result("/used")) == tuple(STORED)
        assert (await site.result(host="small.test"), await site.result("/0")) == ("hit", "stored")
        await until(lambda: 0.8 * MIB < plane.endpoint().cache_bytes + plane.endpoint("small").cache_bytes <= MIB)


async def test_slow_clients_get_exact_bodies_while_entries_are_evicted_purged_and_handed_over(monkeypatch) -> None:
    monkeypatch.setenv("GLIBC_TUNABLES", "glibc.malloc.mmap_max=0")  # each body gets the addresses of a former one
    chance, slow = random.Random(1), []
    with running_plane(threads=1) as plane:
        plane.limits = ProxyLimits(cache_memory_mib=32)
        async with cached_site(plane, FRESH) as site, contextlib.AsyncExitStack() as stack:
            for number in range(90):
                site.body = chance.randbytes(chance.randrange(200_000, MIB) if number % 30 else 7 * MIB)
                assert await site.result(f"/{number}") == "stored"
                first, end = chance.choice(((0, len(site.body)), (chance.randrange(9000), len(site.body) - 9000)))
                reader, writer = await stack.enter_async_context(connected(plane.port))
                writer.write(
                    b"GET /%d HTTP/1.1\r\nHost: shop.test\r\nRange: bytes=%d-%d\r\n\r\n" % (number, first, end - 1)
                )
                assert result_of(await read_head(reader)) == "hit"
                slow.append((reader, site.body[first:end]))
                if number == 60:
                    site.serve(purges=PurgeRecord().add([], [], 1.0))
                if number == 80:
                    await asyncio.to_thread(plane.upgrade)
            assert [await reader.readexactly(len(body)) == body for reader, body in slow] == [True] * 90
            assert plane.counters.thread_totals()["splice_bytes"] > 30 * MIB


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_the_worker_stays_within_its_limit_with_much_content_and_slow_clients() -> None:
    limit_mib, numbers = 64, itertools.count()
    with running_plane(threads=2, extra=("--max-memory", str(limit_mib))) as plane:
        async with cached_site(plane, FRESH) as site, contextlib.AsyncExitStack() as stack:

            async def fill(size: int, total: int) -> set[str]:
                site.body = bytes(size)
                responses = [await site.get(f"/{next(numbers)}") for _ in range(total // size)]
                assert all(len(response.body) == size for response in responses)
                return set(map(result_of, responses))

            for size in (20_000, 3 * MIB, 50_000):  # the cache has 16 MiB
                assert await fill(size, 60 * MIB) == {"stored"}
            site.body = bytes(4 * MIB)
            for _ in range(40):
                _, writer = await stack.enter_async_context(connected(plane.port))
                writer.transport.pause_reading()
                asked = len(site.app.requests)
                writer.write(b"GET /%d HTTP/1.1\r\nHost: a\r\n\r\n" % next(numbers))
                await site.until_asked(asked + 1)
            assert await fill(MIB, 20 * MIB) <= {"stored", "too-large"}
            peak_mib = peak_memory_mib(plane.hello().worker_pid)
            print(f"peak: {peak_mib:.1f} MiB")
            assert is_sanitized() or peak_mib < limit_mib
            assert plane.counters.thread_totals()["memory_shed"] == 0
