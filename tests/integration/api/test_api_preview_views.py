"""How `status`, `cron ls` and the web page show previews, and what goes with the branch."""

import asyncio
import contextlib

import pytest
from integration.api.test_api_previews import FILE, NAME, PATH, keys, previews_of, production, ship
from rig.api.browser import browsing
from rig.api.remote import reached
from rig.control.control_plane import shop
from rig.waiting import DEADLINE_S

from zlayer.control.certificates.secret_sealer import ACME
from zlayer.model.previews import preview_name
from zlayer.model.records import ScaleRecord
from zlayer.model.security.certificate_records import CertificateRecord
from zlayer.model.security.sealed import Sealed

COMMIT = "<b>4e1a9c2"
OLD = "shop-preview-old"
SEALED = Sealed(key="k", wrapped=b"", data=b"")


@contextlib.asynccontextmanager
async def app_with_previews(folder):
    """shop with staging, the preview cart, and the sleeping preview old; beside an unrelated shop-blog."""
    async with production(folder) as api:
        await api.deploy(shop("shop-blog", expose="internal"))
        for environment, branch in (("staging", ""), ("preview", "cart"), ("preview", "old")):
            body = {"spec": FILE, "environment": environment, "branch": branch, "note": COMMIT}
            assert (await api.request("POST", PATH, body)).status == 201
        await api.until(lambda: all(one.status == "ready" for one in api.deployments.list()))
        asleep = ScaleRecord(wanted=0, wakes_to=1, by="demand", reason="", at=api.clock.now())
        await api.cache.write(api.tables, (), [api.tables.scale.op_put((OLD, "web"), asleep)])
        await previews_of(api).watch_sleep()
        await api.until(lambda: api.deployments.get(OLD).is_asleep)
        yield api


@pytest.mark.long
async def test_status_has_a_row_for_a_preview_and_counts_those_that_sleep(tmp_path):
    async with app_with_previews(tmp_path) as api:
        overview = await api.zlayer("status")
        [row] = [line.split() for line in overview.out.splitlines() if "shop-preview" in line]
        assert row[:5] == [NAME, "ready", "cart", COMMIT, "6d"], overview
        assert row[5].startswith("http://cart.preview.example.net")
        assert "1 preview of shop asleep: zlayer status shop" in overview.out
        assert "✖" not in overview.out
        rows = [line.split()[1:7] for line in (await api.zlayer("status", "shop")).out.splitlines()[-3:]]
        assert rows == [
            ["shop-staging", "1", "ready", "-", COMMIT, "-"],
            [NAME, "1", "ready", "cart", COMMIT, "6d"],
            [OLD, "1", "asleep", "old", COMMIT, "6d"],
        ]
        await api.request("POST", f"{PATH}/{NAME}/restart", {})
        origin = f"(preview of shop, branch cart, commit {COMMIT}, expires in 6d) revision 2"
        assert origin in (await api.zlayer("status", NAME)).out


@pytest.mark.root
@pytest.mark.long
@pytest.mark.timeout(180)
async def test_the_page_groups_environments_and_previews_under_their_app(tmp_path):
    async with (
        app_with_previews(tmp_path) as api,
        reached(api) as remote,
        browsing(tmp_path, "--ignore-certificate-errors") as browser,
    ):
        await browser.resize(1440, 900)
        await browser.open(f"https://127.0.0.1:{remote.port}/ui/#token={await remote.token('operator')}")
        cards = await browser.until("[...document.querySelectorAll('.card h3')].map(one => one.textContent)")
        assert cards == ["shop", "shop-staging", "Previews of shop", "shop-blog"]
        await browser.until("document.body.innerText.includes('no address for messages')")  # the only problem
        text = await browser.text()
        for part in ("1 problem", "staging of shop", "cart.preview.example.net", COMMIT, "in 6d", "1 preview asleep"):
            assert part in text
        assert "old.preview" not in text
        await browser.run("document.querySelector('.card summary').click()")
        assert "old.preview.example.net" in await browser.text()
        assert await browser.faults() == []

        await browser.run("location.hash = '#/deployment/shop'")
        previews = await browser.until("document.querySelector('[role=region][aria-label=Previews]')?.innerText")
        assert ("cart.preview" in previews, "asleep" in previews) == (True, True)
        assert "staging.example.com" in await browser.text()
        await browser.run(f"location.hash = '#/deployment/{NAME}'")
        await browser.until("document.body.innerText.includes('preview of shop, branch cart, expires in 6d')")
        await browser.run("[...document.querySelectorAll('button')].find(one => one.textContent === 'Delete').click()")
        await browser.until("document.querySelector('dialog')?.innerText.includes('Its volumes are deleted, too')")
        assert [one for one in browser.complaints if "/api/v1/proxy/" not in one] == []  # this rig has no proxy


async def test_the_cron_of_a_preview_has_no_next_run(tmp_path):
    cron = '  tidy: {rtype: cron, schedule: "0 3 * * *", image: {name: registry.test/web:v1}}\n'
    text = FILE.replace("environments:", cron + "environments:")
    async with production(tmp_path, text) as api:
        await ship(api, text)
        crons = {one["name"]: one for one in (await api.request("GET", "/api/v1/cron")).json}
        own = crons[f"{NAME}.tidy"]
        assert (own["enabled"], own["next_run"], crons["shop.tidy"]["enabled"]) == (False, None, True)
        assert f"zlayer cron trigger {NAME}/tidy" in own["problem"]


async def test_the_certificates_of_a_removed_preview_serve_its_next_start(tmp_path):
    kept = ["*.preview.example.net", "b.preview.example.net", "cart.preview.example.net", "shop.example.com"]
    async with production(tmp_path) as api:
        await ship(api)
        await ship(api, branch="b")
        fields = {"chain_pem": "", "not_before": 0, "not_after": 4e9, "serial": "1", "issuer": "", "issued_at": 0}
        for host in kept:
            record = CertificateRecord(source=ACME, name=host, names=(host,), key=SEALED, **fields)
            await api.cache.write(api.tables, (), [api.tables.certificates.op_put((ACME, host), record)])
        await api.request("DELETE", f"{PATH}/{NAME}")
        previews = previews_of(api)
        async with asyncio.timeout(DEADLINE_S):
            while (record := api.cache.find(api.tables.deployments, NAME).value) and not record.is_cleared:
                await previews.watch_ends()
        assert [key for key in keys(api, api.tables.certificates) if key.startswith(ACME)] == [
            f"{ACME}/{one}" for one in kept
        ]


@pytest.mark.long
async def test_down_finds_a_preview_by_its_branch_and_nothing_else(tmp_path):
    async with production(tmp_path) as api:
        await ship(api, branch="fix/cart")
        await api.deploy(shop("shop-preview-own", expose="internal"))
        done = [await api.zlayer("down", "shop", f"--preview={one}", "--no-wait") for one in ("", "own", "fix/cart")]
        assert [one.code for one in done] == [2, 0, 0], done
        assert "has no preview of own" in done[1].out
        deleted = [one.name for one in api.deployments.list() if one.status == "deleting"]
        assert deleted == [f"shop-preview-{preview_name('fix/cart')}"]
        assert {"shop", "shop-preview-own"} < set(keys(api, api.tables.deployments))
        await ship(api, branch="stays")
        named = (await api.zlayer("down", "shop", "--no-wait")).err
        assert ("shop-preview-stays" in named, "shop-preview-own" in named) == (True, False), named
