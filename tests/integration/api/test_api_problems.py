"""The route with the list of problems, and what `status` and the Python API make of it."""

import asyncio
import json
from functools import partial

import msgspec
import pytest
from rig.api.remote import reached
from rig.control.control_plane import ControlPlane, serving, shop
from rig.growth import assert_linear
from rig.specs import deployment, service

from zlayer.client import Client
from zlayer.client.transport import UnixTransport
from zlayer.control.problems.kinds_core import Problem
from zlayer.control.problems.problems import Problems
from zlayer.store.protocol import Put

PROBLEMS = (
    Problem(kind="image", subject="shop/web", severity="notice", summary="web:1 has a newer image", deployment="shop"),
    Problem(kind="job", subject="shop/mail", summary="the job shop/mail failed", deployment="shop"),
    Problem(kind="requests", subject="blog/web", severity="error", summary="blog/web fails", deployment="blog"),
    Problem(
        kind="disk", subject="n", summary="the disk is full", cause="blog/web 9 GiB", services=("blog/web", "shop/web")
    ),
    Problem(kind="check", subject="n/settings", summary="n has a problem with its settings"),
)


def serve_with(api: ControlPlane, *problems: Problem) -> None:
    api.finders[:] = [lambda: problems]


async def test_status_fails_exactly_when_it_lists_an_error(tmp_path):
    async with serving(tmp_path) as api:
        await api.deployed(shop())
        serve_with(api, *PROBLEMS[:2])
        shown = await api.zlayer("status")
        assert (shown.code, shown.out.partition(";")[0]) == (0, "node-1: 2 warnings")  # and no address for messages
        assert "\nupdates: web:1 has a newer image\n" in shown.out
        serve_with(api, *PROBLEMS)
        shown = await api.zlayer("status", "-o", "json")
        assert (shown.code, json.loads(shown.out)["problems"][0]["subject"]) == (1, "blog/web")
        shown = await api.zlayer("status", "shop")
        assert (shown.code, "▲ the job shop/mail failed" in shown.out, "settings" in shown.out) == (0, True, False)
        with Client(UnixTransport(str(api.socket))) as client:
            listed = await asyncio.to_thread(client.problems, since=0)
        assert [problem.severity for problem in listed.problems] == ["error", *["warning"] * 4, "notice"]


async def test_a_deploy_in_progress_is_a_change_and_no_problem(tmp_path):
    async with serving(tmp_path, controllers=False) as api:
        await api.deploy(shop())
        shown = await api.zlayer("status")
        assert (shown.code, shown.out.partition(";")[0]) == (1, "node-1: 1 change in progress, 1 warning")
        assert (await api.get("/api/v1/problems?since=yesterday")).status == 400


async def test_a_limited_caller_learns_nothing_of_other_deployments(tmp_path):
    async with serving(tmp_path) as api, reached(api) as remote:
        await api.deployed(shop())
        serve_with(api, *PROBLEMS)
        answer = await remote.get("/api/v1/problems?since=0", await remote.token("reader", "shop"))
        assert [problem["kind"] for problem in answer.json["problems"]] == ["job", "disk", "image"]
        assert b"blog" not in answer.body


@pytest.mark.long
@pytest.mark.timeout(300)
async def test_ten_times_the_services_cost_at_most_fifteen_times_the_cpu(tmp_path):
    cron = {"rtype": "cron", "schedule": "0 3 * * *", "image": {"name": "bills:1"}}
    web = service(endpoints=[], health={}, volumes=[{"name": "data", "target": "/data"}])

    def list_often(problems: Problems) -> None:
        for _ in range(10):
            problems.remember(problems.observe(), 0.0)
            msgspec.json.encode(problems.list(since=0))

    for name in ("few", "many"):
        (tmp_path / name).mkdir()
    async with serving(tmp_path / "few") as few, serving(tmp_path / "many") as many:
        lists = {}
        for count, api in ((20, few), (200, many)):
            for number in range(count // 2):
                await api.deployed(deployment(f"app{number}", web=web, bills=cron))
            lists[count] = api.deps().problems
            assert len(lists[count].list().problems) > count // 2  # none has a backup
        assert_linear(lambda count: partial(list_often, lists[count]), 200, max_growth=15)


async def test_an_unreadable_record_is_an_error(tmp_path):
    async with serving(tmp_path, controllers=False) as api:
        unreadable = Put(api.tables.data_continuous.store_key(("shop", "db")), b'{"v":1,"d":[]}')
        await api.cache.write(api.tables, (), [unreadable])
        shown = await api.zlayer("status")
        assert (shown.code, "cannot read the record data/continuous/shop/db" in shown.out) == (1, True)
