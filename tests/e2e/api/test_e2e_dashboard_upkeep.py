"""The first screen, the storage page, and what the dashboard does after a failed deploy or for a limited token."""

import time
from pathlib import Path

import pytest
from e2e.api.test_e2e_dashboard import linked, open_page
from e2e.api.test_e2e_dashboard_new_app import node
from rig.api.browser import browsing
from rig.api.forms import MARKUP, TRUST, list_faults, look, press, see, signed_in
from rig.instance import Instance
from rig.specs import deployment, endpoint, service, web

__all__ = ["node"]
pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

DATA = [{"name": "data", "target": "/data"}]
RECORDED_S = 18  # the server forgets shorter problems
EDITOR = "document.querySelector('#spec')"


async def test_the_volume_of_a_removed_app_is_removed_after_its_name_is_typed(node: Instance, tmp_path: Path) -> None:
    node.deploy(deployment("shop", web=service("web:v1", volumes=DATA)))
    node.deploy(deployment("wiki", web=service("web:v1", volumes=DATA, endpoints=endpoint(host="wiki.test"))))
    node.zlayer("images", "pull", "127.0.0.1:3675/zlayer/echo:v1")
    with linked(node) as link:
        async with browsing(tmp_path, TRUST) as browser:
            await browser.resize(390, 844)
            await open_page(browser, link, "#/")
            await see(browser, "warnings")
            assert await browser.run("document.querySelector('.card').getBoundingClientRect().bottom < 500")
            await look(browser, "overview")
            await browser.open(await browser.run("location.href.replace('#', '?wide#')"))
            await browser.until("location.search === '?wide' && document.body?.innerText.includes('Charts')")
            assert await browser.run("document.querySelector('details[open], .plot') === null")
            await press(browser, "Charts")
            await browser.until("!!document.querySelector('.plot')")

            await press(browser, "wiki")
            await press(browser, "Delete")
            await browser.until("document.activeElement.matches('dialog input')")
            await browser.call("Input.insertText", text="wiki")
            await browser.press("Enter")
            await browser.until("location.hash === '#/'")
            await press(browser, "Storage", "nav")
            await see(browser, "a removed app")
            await look(browser, "storage")
            await press(browser, "Remove")
            await see(browser, "Remove wiki/data?", "No backup of this data is known", "KiB")
            await browser.run("history.back()")
            await browser.until("document.querySelector('dialog') === null")
            await press(browser, "Storage", "nav")
            await press(browser, "Remove")
            await press(browser, "Remove", "dialog")
            assert len(node.json("volume", "ls")) == 2
            await browser.call("Input.insertText", text="wiki/data")
            await press(browser, "Remove", "dialog")
            await see(browser, "wiki/data was removed")
            assert [one["name"] for one in node.json("volume", "ls")] == ["shop/data"]
            assert not [url for url in browser.asked if "force" in url]

            await press(browser, "Remove unused images")
            await press(browser, "Remove", "dialog")
            await see(browser, "were freed")
            assert "echo" not in node.zlayer("images", "ls").stdout

            async with signed_in(browser, node, "reader", "--deployment", "shop"):
                await see(browser, "reader")
                assert (await browser.run("document.querySelector('nav').innerText")).split() == [
                    "Services",
                    "Activity",
                    "Storage",
                ]
                await look(browser, "limited")
                await press(browser, "Storage", "nav")
                await see(browser, "shop/data")
                assert await browser.run("document.querySelector('main :is(button, .notice)') === null")
                assert list_faults(browser) == []


@pytest.mark.long
async def test_the_question_names_the_newest_backup_of_a_removed_app(node: Instance, tmp_path: Path) -> None:
    node.deploy(deployment("wiki", web=service("web:v1", volumes=DATA)))
    node.zlayer("exec", "--user", "0", "wiki/web", "--", "sh", "-c", "echo page > /data/page")
    node.add_target("nas", str(node.base / "nas"))
    node.zlayer("backup", "create", "wiki/web")
    node.zlayer("backup", "verify", "wiki/web")
    node.zlayer("down", "wiki")
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/activity")
            await see(browser, "Restore test of wiki")
            assert "-proof-" not in await browser.text()
            await press(browser, "Storage", "nav")
            await press(browser, "Remove")
            await see(browser, "The newest backup is of", "at nas")
            await look(browser, "remove-volume")


@pytest.mark.long
async def test_a_failed_file_is_explained_and_edited_and_its_draft_is_kept(node: Instance, tmp_path: Path) -> None:
    node.deploy(web(replicas=1))
    crash = {"args": ["sh", "-c", 'echo "KeyError: $SAYS"; exit 1']}
    node.deploy(deployment("shop", web=service("web:v1", command=crash, env={"SAYS": MARKUP})), check=False)
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/deployment/shop")
            await see(browser, f"Last error: KeyError: {MARKUP}")
            assert await browser.run("document.querySelector('button[aria-label=\"Roll back shop\"]') === null")
            await look(browser, "failed")
            await press(browser, "Diagnosis")
            await see(browser, "Checks")
            await press(browser, "Edit the failed file")
            await browser.until(f"{EDITOR}?.value.includes('KeyError')")
            await browser.run(f"{EDITOR}.focus()")
            await browser.call("Input.insertText", text="# my draft\n")
            await press(browser, "Nodes", "nav")
            await browser.until(f"{EDITOR} === null")
            node.deploy(web("v2", replicas=1))
            await browser.run("history.back()")
            await browser.until(f"{EDITOR}?.value.includes('# my draft')")
            assert "draft" not in await browser.run("JSON.stringify([localStorage, sessionStorage])")
            await press(browser, "Show changes")
            await see(browser, "has changed since revision 3")
            await look(browser, "editor")
            await press(browser, "Discard my changes")
            await browser.until(f"{EDITOR}?.value.includes('KeyError') && !{EDITOR}.value.includes('draft')")
            assert list_faults(browser) == []


@pytest.mark.long
async def test_the_first_page_lists_a_solved_outage(node: Instance, tmp_path: Path) -> None:
    script = "test -e /data/broken && exit 1; trap 'exit 1' USR1; httpd -f -p 8080 & wait"
    node.deploy(deployment("shop", web=service("web:v1", volumes=DATA, command={"args": ["sh", "-c", script]})))
    broken = node.data / "volumes/shop/data/broken"
    broken.touch()
    node.zlayer("exec", "shop/web", "--", "sh", "-c", "kill -USR1 1", check=False)
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            await see(browser, "shop/web has no ready replica", "since", within_s=90)
            down_at = time.time()
            await browser.until(f"Date.now() / 1000 > {down_at + RECORDED_S}", 2 * RECORDED_S)
            broken.unlink()
            await press(browser, "1 outage in the last day", within_s=120)
            await see(browser, "shop/web has no ready replica")
            await look(browser, "solved")
