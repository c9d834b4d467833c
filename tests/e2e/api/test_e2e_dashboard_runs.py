"""Runs of `ship` in the dashboard: leaving, cancelling and repeating them, their values, and the end of an app."""

import json
import shutil
from pathlib import Path

import pytest
from e2e.api.test_e2e_dashboard import linked, open_page
from e2e.api.test_e2e_dashboard_new_app import COMPOSE, PASSWORD, RUN_S, agree, fetch, node, read_deploy_key
from rig.api.browser import Browser, browsing
from rig.api.forms import TRUST, fill, list_faults, look, press, see, signed_in
from rig.cli.busybox_project import DOCKERFILE
from rig.cli.git_hosts import find_deploy_key, gitea, read_repo, ssh_host
from rig.instance import Instance

__all__ = ["node"]
pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

GREETING = COMPOSE.replace('environment: ["', 'environment: ["GREETING=${GREETING}", "LEVEL=${LEVEL}", "')
VALUES = f"GREETING=hello\nLEVEL=1\nDB_PASSWORD={PASSWORD}"


def echo(node: Instance, service: str, text: str) -> str:
    return node.zlayer("exec", service, "--", "sh", "-c", f"echo {text}").stdout.strip()


async def post(browser: Browser, route: str, body: object) -> int:
    """Send a request as the page's user, and return the status."""
    headers = "{Authorization: `Bearer ${sessionStorage['zlayer.token']}`, 'Content-Type': 'application/json'}"
    request = f"{{method: 'POST', headers: {headers}, body: {json.dumps(json.dumps(body))}}}"
    return int(await browser.run(f"fetch('/api/v1/{route}', {request}).then(response => response.status)"))


async def wait_for_state(browser: Browser, state: str) -> None:
    await browser.until(rf"/State\s+{state}/.test(document.body.innerText)", RUN_S)


async def test_a_repository_is_cancelled_disconnected_and_connected_again(node: Instance, tmp_path: Path) -> None:
    node.zlayer("node", "label", "node-1", "builder=yes")
    with gitea(node.space) as host, linked(node) as link:
        shop = host.create("shop", by_ssh=True)
        shutil.copy("/usr/bin/busybox", shop.folder / "busybox")
        shop.push({"Dockerfile": DOCKERFILE, "www/index.html": "one"})
        async with browsing(tmp_path, TRUST) as browser:
            await open_page(browser, link, "#/new")
            await see(browser, "An app with only a Dockerfile does not get them")
            values = {"Address": shop.url, "Name": "shop", "Domain": "shop.test", ".env": "GREETING=hello"}
            await fill(browser, "repository", values)
            await press(browser, "Show the plan")
            await agree(browser, "Trust it?")
            host.allow("shop", key := await read_deploy_key(browser))
            assert (await browser.text()).count(key.split()[1]) == 1
            await look(browser, "run-key")
            await press(browser, "Services", "nav")
            await see(browser, "waits for an answer")
            await look(browser, "open-run")
            await press(browser, "Open it")
            await browser.until("location.hash.endsWith('/repository')")
            await press(browser, "I have added the key")
            await agree(browser, "each push to main?")
            await see(browser, "has not got the values of your .env", within_s=RUN_S)
            await look(browser, "unused-env")
            await press(browser, "Store them as variables")
            await see(browser, "shop restarts with its variables")
            node.zlayer("rollout", "status", "shop")
            assert "GREETING=hello" in node.zlayer("exec", "shop/web", "--", "/bin/busybox", "env").stdout
            await press(browser, "Open shop")

            shop.push({"Dockerfile": DOCKERFILE + 'RUN ["/bin/busybox", "sleep", "600"]\n'})
            await wait_for_state(browser, "running")
            await browser.run("location.hash = '#/run/shop'")
            await see(browser, "by a push", "sleep", within_s=RUN_S)
            await press(browser, "Cancel")
            await see(browser, "the run was cancelled")
            await look(browser, "cancelled")
            cancelled = read_repo(node, "shop")
            assert cancelled["state"] == "waiting"
            await press(browser, "Try again")
            await see(browser, "Deploy shop?", within_s=RUN_S)
            assert read_repo(node, "shop")["run"]["number"] == cancelled["run"]["number"] + 1
            await press(browser, "Cancel")
            await press(browser, "Open shop")

            await press(browser, "Disconnect")
            await press(browser, "Disconnect", "dialog")
            await wait_for_state(browser, "disconnected")
            await look(browser, "disconnected")
            shop.push({"Dockerfile": DOCKERFILE, "www/index.html": "two"})
            async with signed_in(browser, node, "operator"):
                await press(browser, "shop")
                await wait_for_state(browser, "disconnected")
                assert not [one for one in ("Connect again", "Forget") if one in await browser.text()]
                assert [await post(browser, f"repos/shop/{one}", {}) for one in ("runs", "disconnect")] == [403, 403]
            assert fetch(node, "shop.test") == "one"

            await open_page(browser, link, "#/deployment/shop")
            await press(browser, "Connect again…")
            await agree(browser, "each push to main?")
            await press(browser, "Open shop", within_s=RUN_S)
            assert fetch(node, "shop.test") == "two"
            shop.push({"www/index.html": "three"})
            node.wait(lambda: fetch(node, "shop.test") == "three", "the next push", RUN_S)

            await wait_for_state(browser, "up-to-date")
            await press(browser, "Disconnect")
            await press(browser, "Disconnect", "dialog")
            await press(browser, "Forget")
            await see(browser, "Only the server has zlayer.yaml")
            await look(browser, "forget")
            await press(browser, "Forget", "dialog")
            await see(browser, "shop has no repository now")
            assert (node.json("repo", "ls"), list_faults(browser)) == ([], [])


async def test_new_values_of_a_repository_ask_about_the_omitted_ones(node: Instance, tmp_path: Path) -> None:
    (tmp_path / "values").write_text(VALUES)
    with ssh_host(tmp_path / "host", node.space) as host, linked(node) as link:
        shop = host.create("shop")
        shop.push({"compose.yaml": GREETING})
        add = ("repo", "add", shop.url, "--env-file", str(tmp_path / "values"))
        host.allow(find_deploy_key(node.zlayer(*add, "--yes", check=False).stderr))
        node.zlayer(*add)
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/deployment/shop")
            await press(browser, "Give new values of .env")
            await fill(browser, "push", {".env": "LEVEL=2"})
            await press(browser, "Show the plan for main")
            await agree(browser, "The given .env lacks GREETING.")
            await agree(browser, "Deploy shop?")
            await see(browser, "succeeded", within_s=RUN_S)
    assert echo(node, "shop/web", "$GREETING $LEVEL $DB_PASSWORD") == f"hello 2 {PASSWORD}"


async def test_a_pasted_app_keeps_omitted_values_and_is_removed_whole(node: Instance, tmp_path: Path) -> None:
    body = {"name": "blog", "compose": GREETING, "env_file": VALUES, "options": {"can_answer": True}}
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            assert await post(browser, "repos/pasted", body) == 202  # without hosts, so `ship` asks for one
            await press(browser, "Open it")
            label = await browser.until("document.querySelector('#answer label')?.innerText", RUN_S)
            await fill(browser, "answer", {label: "blog.test"})
            await look(browser, "run-text")
            await press(browser, "Continue")
            await agree(browser, "Deploy blog?")
            await press(browser, "Open blog", within_s=RUN_S)
            assert fetch(node, "blog.test")

            await press(browser, "Edit the compose file")
            await fill(browser, "pasted", {".env": "LEVEL=2"})
            await press(browser, "Show the plan")
            await see(browser, "Deploy blog?", within_s=RUN_S)
            await browser.run("location.hash = '#/change/blog/memory'")
            await press(browser, "Open it")
            await agree(browser, "Deploy blog?")
            await press(browser, "Open blog", within_s=RUN_S)
            assert echo(node, "blog/web", "$GREETING $LEVEL $DB_PASSWORD") == f"hello 2 {PASSWORD}"

            await press(browser, "Edit the compose file")
            await fill(browser, "pasted", {".env": "DB_PASSWORD=another-5b1e7d"})
            await press(browser, "Show the plan")
            await agree(browser, "Deploy blog?")
            await see(browser, "Replace the server's value of", "No: nothing is deployed", within_s=RUN_S)
            await look(browser, "run-replace")
            await press(browser, "No")
            await press(browser, "Open blog", within_s=RUN_S)
            assert echo(node, "blog/web", "$DB_PASSWORD") == PASSWORD

            await press(browser, "Delete")
            await see(browser, "Its pasted compose file is deleted, too")
            await browser.until("document.activeElement.matches('dialog input')")
            await browser.call("Input.insertText", text="blog")
            await browser.press("Enter")
            await browser.until("location.hash === '#/'")
            node.wait(lambda: node.json("repo", "ls") == [], "the removal of the pasted file")
            await press(browser, "Storage", "nav")
            await see(browser, "blog-db-password", "only the images of the node that serves this page")
            await look(browser, "storage-secrets")
            await press(browser, "Remove", "[aria-label=Secrets]")
            await press(browser, "Remove", "dialog")
            await see(browser, "blog-db-password was removed")
            assert (node.json("secret", "ls"), list_faults(browser)) == ([], [])
