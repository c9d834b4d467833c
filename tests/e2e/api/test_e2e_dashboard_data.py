"""The dashboard shows commits, variables and data, restores a real PostgreSQL, and asks before a roll-back."""

import asyncio
import json
from pathlib import Path

import pytest
from e2e.api.test_e2e_dashboard import linked, open_page
from e2e.api.test_e2e_dashboard_actions import CONFIRM, button, click, count_requests, double_click, picture, result
from rig.api.browser import Browser, browsing
from rig.api.forms import unfold_warnings
from rig.data.continuous import Shop
from rig.data.postgres import write_postgres_image
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.instance import Instance
from rig.specs import deployment, endpoint, service

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(400)]

WORK_S = 120.0


async def shows(browser: Browser, selector: str, *texts: str) -> None:
    for text in texts:
        await browser.until(f"document.querySelector({selector!r})?.innerText.includes({text!r})")


def sql(node: Instance, text: str) -> str:
    return node.zlayer("exec", "shop/db", "--", "psql", "-qtA", "-d", "postgres", "-c", text).stdout.strip()


def postgres(folder: Path, **more: object) -> dict[str, object]:
    return {
        "image": {"name": write_postgres_image(folder)},
        "endpoints": [{"name": "sql", "protocol": "tcp", "port": 5432}],
        "volumes": [{"name": "data", "target": "/data"}],
        **more,
    }


async def test_a_database_is_backed_up_tested_and_restored_by_buttons(node: Instance, tmp_path: Path) -> None:
    node.deploy(deployment("shop", db=postgres(tmp_path)))
    sql(node, "create table orders as select generate_series(1, 1000) n")
    with rest_server(node.base / "offsite", node.space.enter([])) as address, linked(node) as link:
        node.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/service/shop/db")
            await shows(browser, "[aria-label=Volumes]", "shop/data", "MiB")
            await shows(browser, "main", "This data is in no backup")
            assert "Paths" not in await browser.text()
            await double_click(browser, button("Back up now shop/db"))
            await finished(browser, "shop/db is in the backup")
            assert len(node.json("backup", "ls", "shop/db")) == 1
            backup = (await browser.run("document.querySelector('.result').innerText")).split()[-1]
            await click(browser, f"Test shop/db {backup}")
            await finished(browser, "can be restored")
            await shows(browser, "[aria-label=Backups]", "proven")
            await picture(browser, "database")
            assert await browser.faults() == []
            sql(node, "delete from orders")
            await click(browser, f"Restore shop/db {backup}")
            await shows(browser, "dialog", "zlayer restore shop/db --undo")
            await picture(browser, "restore")
            await browser.run("document.querySelector('dialog input').focus()")
            await browser.call("Input.insertText", text="db")
            await browser.run(f"{CONFIRM}.click(); {CONFIRM}.click()")
            await finished(browser, f"shop/db has the data of {backup}")
            assert sql(node, "select count(*) from orders") == "1000"
            assert count_requests(browser, "/restore") == 1
            assert browser.complaints == []


async def test_a_database_is_restored_to_the_moment_before_a_delete(node: Instance, tmp_path: Path) -> None:
    shop = Shop(node, tmp_path)
    shop.add_target()
    node.deploy(shop.file())
    shop.wait_until_uploaded()
    shop.sql('create table "<b>orders" as select generate_series(1, 1000) n', 'delete from "<b>orders"')
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/service/shop/db")
            await shows(browser, "[aria-label=Moments]", "offsite", "s ago")
            await click(browser, "Find large changes shop/db")
            await finished(browser, "were searched")
            await shows(browser, "[aria-label='Large changes']", '"<b>orders": 1000 rows deleted')
            await picture(browser, "moments")
            assert await browser.faults() == []
            await browser.run("document.querySelector(\"[aria-label='Large changes'] button\").click()")
            await browser.until(f"{CONFIRM} !== null")
            await browser.run(f"document.querySelector('dialog input').value = 'db'; {CONFIRM}.click()")
            await finished(browser, "shop/db has the data of the moment before")
            await shows(browser, "main", "was restored from the moment")
            assert shop.sql('select count(*) from "<b>orders"') == "1000"
            assert browser.complaints == []


async def start_restore(browser: Browser, backup: str) -> None:
    await click(browser, f"Restore shop/db {backup}")
    await browser.until(f"{CONFIRM} !== null")
    await browser.run(f"document.querySelector('dialog input').value = 'db'; {CONFIRM}.click()")


# The control process hangs in a restore while the file `hang` names the step, so that the test can kill it there.
HANGING = """
import asyncio, pathlib
from zlayer.data.backups.restore_switches import RestoreSwitch

def hang_after(name):
    step, flag = getattr(RestoreSwitch, name), pathlib.Path({folder!r}, "hang")
    async def hanging(*given, **named):
        await step(*given, **named)
        while flag.exists() and flag.read_text() == name:
            flag.with_name("hangs").touch()
            await asyncio.sleep(0.1)
    setattr(RestoreSwitch, name, hanging)

hang_after("_store")
hang_after("_give")
"""


async def test_the_page_shows_how_a_restore_ended_after_a_reload_or_a_kill(node: Instance, tmp_path: Path) -> None:
    node.stop_server()
    node.preparation = HANGING.format(folder=str(node.base))
    node.start()
    hang, hangs = node.base / "hang", node.base / "hangs"
    node.deploy(deployment("shop", db=postgres(tmp_path, backup={"proof": {"query": "select false"}})))
    sql(node, "create table orders as select generate_series(1, 1000) n")

    async def restore_until(step: str) -> None:
        hangs.unlink(missing_ok=True)
        hang.write_text(step)
        await start_restore(browser, backup)
        await asyncio.to_thread(node.wait, hangs.exists, f"the restore to reach {step}", WORK_S)

    async def kill_and_start() -> None:
        node.kill_server()
        hang.unlink()
        await finished(browser, f"Restore shop/db {backup}: The connection was lost")
        await asyncio.to_thread(node.start)

    async def notice(text: str) -> None:
        await browser.until(f"document.querySelector('.notice.data')?.innerText.includes({text!r})", WORK_S)

    def count_orders() -> str:
        query = ("exec", "shop/db", "--", "psql", "-qtA", "-d", "postgres", "-c", "select count(*) from orders")
        return str(node.wait(lambda: node.zlayer(*query, check=False).stdout, "the database", WORK_S)).strip()

    with rest_server(node.base / "offsite", node.space.enter([])) as address, linked(node) as link:
        node.add_target("nas", address, piped=f"{USER}\n{PASSWORD}\n")
        node.wait(lambda: "shop/db unproven" in node.zlayer("status").stdout, "the failed proof", WORK_S)
        assert "▲ no recent backup of shop/db was restored" in node.zlayer("status").stdout  # and still the exit code 0
        backup = node.json("backup", "ls", "shop/db")[0]["id"]
        sql(node, "delete from orders")
        async with browsing(tmp_path) as browser:
            await browser.resize(360, 740)
            await open_page(browser, link, "#/")
            await unfold_warnings(browser)
            await shows(browser, "main", "no recent backup of shop/db", "zlayer backup verify shop/db")
            await picture(browser, "unproven")
            await browser.run("location.hash = '#/service/shop/db'")

            await restore_until("_store")
            await kill_and_start()
            await notice(f"the restore of {backup} did not finish, and the data was not replaced")
            assert count_orders() == "0"
            await picture(browser, "not-restored")
            await browser.run("scrollTo(0, document.body.scrollHeight)")
            edge = "document.querySelector({!r}).getBoundingClientRect()".format
            assert await browser.run(f"{edge('main')}.bottom <= {edge('.result')}.top + 1")

            await restore_until("_give")
            await kill_and_start()
            await notice(f"shop/db was restored from backup {backup}")
            assert count_orders() == "1000"
            assert node.zlayer("events", "shop").stdout.count("got other data") == 1
            await picture(browser, "restored")
            assert await browser.faults() == []
            undo = await browser.run("document.querySelector('.notice.data code').innerText")
            await browser.run("location.hash = '#/'")
            await browser.until("document.querySelector('.result').hidden")
            await browser.run("location.hash = '#/service/shop/db'")
            await asyncio.to_thread(node.zlayer, *undo.split()[1:], "--yes")
            await notice(f"the restore of backup {backup} was undone")
            assert count_orders() == "0"

            await restore_until("_store")
            await browser.run("window.isOld = true")
            await browser.call("Page.reload")
            await browser.until("!window.isOld")
            await notice("The data of shop/db is being restored")
            await browser.until(f"{button(f'Restore shop/db {backup}')}?.ariaDisabled === 'true'")
            hang.unlink()
            await notice(f"shop/db was restored from backup {backup}")
            assert count_orders() == "1000"


async def finished(browser: Browser, text: str) -> None:
    """Wait for the result of an action that takes longer than a page needs to load."""
    await browser.until(f"document.querySelector('.result').innerText.includes({text!r})", WORK_S)


async def test_a_roll_back_asks_and_names_commits_and_changes(node: Instance, tmp_path: Path) -> None:
    node.zlayer("secret", "set", "stripe", "--random", "--grant", "shop")
    for commit, mode in (("4be1f07", "slow"), ("9c03d2a", "fast")):
        env = {"MODE": mode, "DB_PASSWORD": "hunter22", "STRIPE_KEY": "$S:stripe", "CFG": '{"password":"hunter22"}'}
        web = service("web:v1", env=env, endpoints=endpoint(host="shop.staging.example.com"))
        request = json.dumps({"spec": deployment("shop", web=web), "note": commit})  # as `zlayer ship` sends it
        assert node.api("POST", "/api/v1/deployments", request).status == 201
        node.zlayer("rollout", "status", "shop")
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/service/shop/web")
            await shows(browser, "main", "9c03d2a", "MODE", "fast", "‹secret stripe›", "Secrets")
            assert "hunter22" not in await browser.text()
            await picture(browser, "variables")
            await browser.run("location.hash = '#/deployment/shop'")
            await shows(browser, "[aria-label=Services]", "http://shop.staging.example.com")
            await shows(browser, "[aria-label=Revisions]", "4be1f07", "Changed: web.env.MODE")
            await picture(browser, "deployment")
            await click(browser, "Roll back shop")
            await shows(browser, "dialog", "back to revision 1?", "commit 4be1f07", "MODE: fast → slow")
            await picture(browser, "roll-back")
            assert await browser.faults() == []
            assert "back to revision" not in node.zlayer("rollout", "history", "shop").stdout
            await browser.run(f"{CONFIRM}.click(); {CONFIRM}.click()")
            await result(browser, "shop goes back to revision 1")
            await shows(browser, "header.title", "commit 4be1f07")
            assert count_requests(browser, "/undo") == 1
            assert "back to revision 1, 4be1f07" in node.zlayer("rollout", "history", "shop").stdout
            assert browser.complaints == []
