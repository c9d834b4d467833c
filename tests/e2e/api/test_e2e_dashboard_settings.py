"""The first warnings of a new user are resolved by clicking, with MinIO and a receiver of webhooks."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from e2e.api.test_e2e_dashboard import linked, open_page
from rig.api.browser import Browser, browsing
from rig.api.forms import LISTEN, MARKUP, TRUST, fill, list_faults, look, press, see, signed_in, unfold_warnings
from rig.data.rest_target import PASSWORD, USER, rest_server
from rig.data.s3_target import KEY, SECRET, S3Server
from rig.instance import Instance
from rig.observability.receivers import WebReceiver
from rig.specs import deployment, service

pytestmark = [pytest.mark.root, pytest.mark.timeout(240)]

HOOK_PORT = 9876
CTRL = 2  # among the modifiers of a key in Chromium's protocol
Target = tuple[str, dict[str, str]]


@pytest.fixture
def node(instance: Instance) -> Instance:
    instance.extra = list(LISTEN)
    instance.start()
    return instance


@pytest.fixture(params=["rest", pytest.param("s3", marks=pytest.mark.long)])
def target(request: pytest.FixtureRequest, node: Instance) -> Iterator[Target]:
    """The address of a target, and its credentials by their labels. CI has no MinIO."""
    if request.param == "s3":
        with S3Server(node.base / "minio", node.space) as server:
            yield server.address, {"Access key": KEY, "Secret key": SECRET}
    else:
        with rest_server(node.base / "offsite", node.space.enter([])) as address:
            yield address, {"User name": USER, "Password": PASSWORD}


async def test_backups_and_notifications_are_set_up_from_their_warnings(
    node: Instance, target: Target, tmp_path: Path
) -> None:
    address, credentials = target
    password = list(credentials.values())[-1]
    node.deploy(deployment("shop", web=service("web:v1", volumes=[{"name": "data", "target": "/data"}])))
    channel = node.space.socket()
    channel.bind(("127.0.0.1", HOOK_PORT))
    with WebReceiver(channel) as receiver, linked(node) as link:
        async with browsing(tmp_path, TRUST) as browser:
            await open_page(browser, link, "#/")
            await unfold_warnings(browser)
            await press(browser, "Set up backups")
            await see(browser, "In no backup yet: shop/web", "Nobody has seen the key yet")
            await fill(browser, "target", {"Address": MARKUP})
            await press(browser, "Test and add the target")
            await see(browser, "contains a blank")
            await look(browser, "settings-empty")
            await fill(browser, "target", {"Address": address, **credentials})
            await press(browser, "Test and add the target")
            await see(browser, "wrote, read and removed a test file", "all services with data", within_s=60)
            node.wait(lambda: node.json("backup", "ls", "shop/web"), "the first backup", 60)

            await fill(browser, "target", {"Address": "/elsewhere"})
            await press(browser, "Test and add the target")
            await see(browser, "Replace offsite?")
            await press(browser, "Cancel", "dialog")
            assert [one["address"] for one in node.json("backup", "target", "ls")] == [address]

            assert not [url for url in browser.asked if url.endswith("/backups/key")]
            await see(browser, "No backup counts as good until you")
            await press(browser, "Services", "nav")
            await unfold_warnings(browser)
            await press(browser, "Save the key")
            await press(browser, "Show the key")
            await see(browser, key := node.zlayer("backup", "key").stdout.strip())

            await press(browser, "Services", "nav")
            await unfold_warnings(browser)
            await press(browser, "Set up notifications")
            await fill(browser, "notice", {"Address": f"http://127.0.0.1:{HOOK_PORT}/secret-path"})
            await press(browser, "Add and send a test")
            await see(browser, "A test message was sent to phone")
            assert [path for _, path, *_ in receiver.requests] == ["/secret-path"]
            await look(browser, "settings")
            typed = await browser.run("[...document.querySelectorAll('input')].map(one => one.value).join()")
            assert not [one for one in (key, password, "secret-path") if one in await browser.text() + typed]
            await press(browser, "Services", "nav")
            await see(browser, "No problems", within_s=60)

            async with signed_in(browser, node, "operator"):
                await press(browser, "Settings", "nav")
                await see(browser, "Only an admin may change these settings", address, "phone")
                buttons = await browser.run("[...document.querySelectorAll('main button')].map(one => one.innerText)")
                assert buttons == ["Test"]
                assert list_faults(browser) == []


async def search(browser: Browser, words: str, place: str) -> None:
    """Choose the first entry of Ctrl+K for the words, which leads to this address."""
    await browser.call("Input.dispatchKeyEvent", type="keyDown", key="k", code="KeyK", modifiers=CTRL)
    await browser.until("document.activeElement.matches('.palette input')")
    await browser.call("Input.insertText", text=words)
    await browser.until(f"document.querySelector('#entry-0')?.innerText.toLowerCase().includes({words!r})")
    await browser.press("Enter")
    await browser.until(f"location.hash === {place!r} && !document.querySelector('dialog')")


@pytest.mark.long
async def test_targets_and_addresses_are_found_changed_and_removed(node: Instance, tmp_path: Path) -> None:
    node.deploy(deployment("shop", web=service("web:v1", volumes=[{"name": "data", "target": "/data"}])))
    channel = node.space.socket()
    channel.bind(("127.0.0.1", HOOK_PORT))
    with S3Server(node.base / "minio", node.space) as server, WebReceiver(channel) as receiver, linked(node) as link:
        async with browsing(tmp_path, TRUST) as browser:
            await open_page(browser, link, "#/")
            for kind in ("domain", "memory", "database"):
                await search(browser, kind, f"#/change/shop/{kind}")
                await browser.until("!!document.querySelector('#change')")
            await search(browser, "new app", "#/new")
            await search(browser, "storage", "#/storage")
            await search(browser, "backup", "#/settings")

            await fill(browser, "target", {"Address": server.address, "Access key": KEY, "Secret key": "wrong"})
            await browser.run("document.querySelector('#target-hasAll').click()")
            await press(browser, "Test and add the target")
            await browser.until("!!document.querySelector('#target [role=alert]')", 60)
            await look(browser, "wrong-secret")
            await see(browser, "the target does not accept the secret key", "check the credentials above")
            await fill(browser, "target", {"Access key": "unknown", "Secret key": SECRET})
            await press(browser, "Test and add the target")
            await see(browser, "the target does not know the access key", within_s=60)
            await fill(browser, "target", {"Access key": KEY})
            await press(browser, "Test and add the target")
            await see(browser, "services whose file asks for backups", "In no backup yet: shop/web", within_s=60)
            await press(browser, "Back up all")
            await see(browser, "all services with data", within_s=60)
            node.wait(lambda: node.json("backup", "ls", "shop/web"), "the first backup", 60)

            await search(browser, "notifications", "#/settings/notifications")
            await fill(browser, "notice", {"Name": "monitor", "Address": f"http://127.0.0.1:{HOOK_PORT}/beat"})
            await browser.run("document.querySelector('#notice-isHeartbeat').click()")
            await press(browser, "Add and send a test")
            await see(browser, "A test message was sent to monitor", "(heartbeat)")
            assert {path for _, path, *_ in receiver.requests} == {"/beat"}
            await look(browser, "heartbeat")
            await press(browser, "Remove", '[aria-label="Addresses for notifications"]')
            await press(browser, "Remove", "dialog")
            await see(browser, "There is no address")
            await press(browser, "Remove", '[aria-label="Backup targets"]')
            await see(browser, "Forget the target offsite?")
            await look(browser, "forget-target")
            await press(browser, "Forget", "dialog")
            await see(browser, "There is no backup target")
            assert (node.json("backup", "target", "ls"), node.json("notify", "ls"), list_faults(browser)) == (
                [],
                [],
                [],
            )
