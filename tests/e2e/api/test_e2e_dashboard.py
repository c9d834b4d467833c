"""The dashboard of a real node in Chromium."""

import contextlib
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from rig.api.browser import Browser, browsing
from rig.instance import ROOT, Instance
from rig.specs import cached_service, deployment, endpoint, service, web

from zlayer.base.series_file import mean, write_minute

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(240)]

SIZES = ((390, 844), (768, 1024), (1440, 900))
MARKUP = "<img src=x onerror=document.title='broken'><script>document.title='broken'</script>"
PLACES = (
    "#/",
    "#/deployment/shop",
    "#/service/shop/web",
    "#/node/node-1",
    "#/activity",
    "#/nodes",
    "#/why",
    "#/why/talk/web",
    "#/logs/shop",
    "#/logs/talk/web",
    "#/job/tasks.migrate",
)
SWAGGER_BUTTONS = (
    "#operations-tag-Nodes",
    "#operations-Nodes-ApiV1NodeGetNode .opblock-summary-control",
    ".try-out__btn",
    ".execute",
)
NOWHERE = "[...document.links].map(one => one.href).filter(one => /undefined|null|NaN|object/.test(one))"
VARIABLES = "document.querySelector('[aria-label=Variables].scroll')"  # absent while a new revision's are read
IS_READ = "document.querySelector('main h1') && !document.body.innerText.includes('Loading…')"


@contextlib.contextmanager
def linked(node: Instance) -> Iterator[str]:
    """Run `zlayer ui` and yield the link that it prints."""
    child = subprocess.Popen([*node.command(), "ui"], stdout=subprocess.PIPE, text=True, cwd=ROOT)
    assert child.stdout is not None
    try:
        yield child.stdout.readline().strip()
    finally:
        child.kill()
        child.communicate()


def talking(says: str) -> str:
    """Return `talk/web`, which prints a text and later whatever is written to its standard output."""
    command = {"args": ["sh", "-c", 'echo "$SAYS"; exec sleep 1000']}
    more = {"labels": {"team": MARKUP}, "env": {"SAYS": says}, "endpoints": []}
    web_service = service("web:v1", command=command, **more)
    del web_service["health"]
    return deployment("talk", web=web_service)


async def open_page(browser: Browser, link: str, place: str) -> None:
    """Sign in with the link, open the page, and wait until it has loaded."""
    await browser.open(link)
    await browser.until(IS_READ)
    assert "token" not in await browser.run("location.href")
    await browser.run(f"location.hash = {place!r}")
    await browser.until(IS_READ)


async def test_a_laptop_shows_the_buttons_of_revisions_and_all_hosts(shared: Instance, tmp_path: Path) -> None:
    hosts = endpoint(host=["one.test", "two.test"])
    for word in ("a", "b"):
        shared.deploy(deployment("shop", web=service("web:v1", endpoints=hosts, env={"NAME_" * 12: word * 150})))
    broken = service(f"web@sha256:{'0' * 64}", endpoints=hosts)
    assert shared.deploy(deployment("shop", web=broken), check=False).returncode == 1
    table = "document.querySelector('[aria-label=Revisions].scroll')"
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/deployment/shop")
            await browser.resize(1360, 768)
            await browser.until(f"!!{table}?.querySelector('button')")
            await browser.run(f"{table}.querySelectorAll('details').forEach(one => one.open = true)")
            assert await browser.run(f"{table}.scrollWidth <= {table}.clientWidth")
            await browser.run("location.hash = '#/service/shop/web'")
            await browser.until("document.body.innerText.includes('two.test')")


@pytest.mark.release
async def test_every_page_fits_every_size_and_only_contacts_the_node(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    shared.get("/?<b>slow")
    shared.deploy(talking("hello"))
    job = {"rtype": "job", "image": {"name": "127.0.0.1:3675/zlayer/web:v1"}, "command": {"args": ["true"]}}
    shared.deploy(deployment("tasks", migrate=job))
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            for width, height in SIZES:
                await browser.resize(width, height)
                for place in PLACES:
                    await browser.run(f"location.hash = {place!r}")
                    await browser.until(IS_READ)
                    assert await browser.run("document.documentElement.scrollWidth <= innerWidth"), (place, width)
                    for dark in (False, True):
                        await browser.resize(width, height, dark=dark)
                        assert await browser.faults() == [], (place, width, dark)
                    assert await browser.run(NOWHERE) == [], (place, width)
                    assert "<b>slow" not in await browser.run("document.body.innerText"), "a query string"
            await browser.open(link.partition("/ui/")[0] + "/swagger-ui")
            for button in SWAGGER_BUTTONS:
                await browser.until(f"document.querySelector({button!r}) !== null")
                await browser.run(f"document.querySelector({button!r}).click()")
            await browser.until("document.querySelector('.live-responses-table')?.innerText.includes('store_revision')")
            assert browser.complaints == []
            own = link.partition("/ui/")[0] + "/"
            assert [url for url in browser.asked if not url.startswith((own, "data:"))] == []


async def test_a_service_shows_the_share_of_its_hits(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(deployment("shop", web=cached_service("one.test")))
    assert len({shared.ask("/news", host="one.test").body for _ in range(4)}) == 1
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/service/shop/web")
            await browser.until("document.querySelector('main').textContent.includes('http: 75% hits of 4 requests')")


async def test_logs_are_followed_and_searched_and_markup_stays_text(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(talking(MARKUP))
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/logs/talk/web")
            await browser.until(f"document.querySelector('[role=log]').innerText.includes({MARKUP!r})")
            shared.zlayer("exec", "talk/web", "--", "sh", "-c", "echo a second line > /proc/1/fd/1")
            await browser.until("document.querySelector('[role=log]').innerText.includes('a second line')")
            await browser.run("document.querySelector('#search').focus()")
            await browser.call("Input.insertText", text="SECOND")
            await browser.until("document.querySelector('mark')?.textContent === 'second'")
            assert MARKUP not in await browser.run("document.querySelector('[role=log]').innerText")
            await browser.run("location.hash = '#/service/talk/web'")
            await browser.until(f"document.body.innerText.includes({'team=' + MARKUP!r})")
            assert await browser.run("document.title") == "talk/web – zlayer"
            assert await browser.run("document.querySelectorAll('img, body script').length") == 0


def row_state(name: str) -> str:
    """Return an expression for the class and the text of a service's state on the overview."""
    row = f"[...document.querySelectorAll('tbody tr')].find(row => row.querySelector('th a').innerText === {name!r})"
    return f"(state => `${{state?.className}} ${{state?.innerText}}`)({row}?.querySelector('.state'))"


async def test_a_crash_and_a_failed_job_are_shown_as_such_and_lead_to_their_logs(
    node: Instance, tmp_path: Path
) -> None:
    failing = {"image": {"name": "127.0.0.1:3675/zlayer/web:v1"}, "env": {"SAYS": MARKUP}}
    failing["command"] = {"args": ["sh", "-c", 'echo "ERROR $SAYS"; exit 1']}
    node.deploy(deployment("shop", db=failing), check=False, timeout="3s")
    node.deploy(deployment("tasks", migrate={**failing, "rtype": "job"}), check=False, timeout="3s")
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            await browser.until(f"{row_state('db')} === 'state wrong crashing'")
            await browser.until(f"/^state (warn|wrong) failed$/.test({row_state('migrate')})")
            for subject in ("shop/db", "tasks"):  # the failed job is a part of its failed deploy
                await browser.run("location.hash = '#/'")
                logs = f"""document.querySelector('.problems a[href^="#/logs/{subject}"]')"""
                await browser.until(f"{logs} !== null && document.body.innerText.includes({MARKUP!r})")
                assert await browser.run("document.querySelectorAll('img, body script').length") == 0
                await browser.run(f"{logs}.click()")
                await browser.until(f"document.querySelector('[role=log]')?.innerText.includes({MARKUP!r})")
            assert browser.complaints == []


async def test_charts_offer_a_week_and_lead_to_the_logs_of_a_time(node: Instance, tmp_path: Path) -> None:
    node.deploy(talking("before the deploy"))
    node.deploy(talking("after the deploy"))
    (folder := node.data / "history" / "services").mkdir(parents=True, exist_ok=True)
    write_minute(folder / "talk@web", int(time.time() / 60) - 3 * 1440, (0, 0, 0, 0, 3 << 30), [mean] * 5)
    node.stop_server()
    node.start()  # imports that file of an earlier release
    shown = "document.querySelector('.log')?.innerText"
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/service/talk/web")
            await browser.until("document.querySelectorAll('.figure:first-child .deployed').length === 2")
            assert "3.0 GiB" not in await browser.text()
            await browser.run("document.querySelectorAll('.ranges input')[2].click()")
            await browser.until("document.body.innerText.includes('peak 3.0 GiB')")
            box = await browser.run("document.querySelector('.plot').getBoundingClientRect().toJSON()")
            middle = {"x": box["x"] + box["width"] / 2, "y": box["y"] + 9, "button": "left", "clickCount": 1}
            for kind in ("mousePressed", "mouseReleased"):
                await browser.call("Input.dispatchMouseEvent", type=kind, **middle)
            await browser.until(f"{shown}.includes('No output in this time')")
            await browser.call("Input.dispatchMouseEvent", type="mouseMoved", x=0, y=0)

            await browser.run("history.back()")
            await browser.until("document.querySelector('[role=slider]') !== null")
            await browser.run("document.querySelector('[role=slider]').focus()")
            await browser.call("Input.dispatchKeyEvent", type="keyDown", key="ArrowLeft", windowsVirtualKeyCode=37)
            await browser.until("document.activeElement.ariaValueText.includes('talk revision 2')")
            await browser.press("Enter")
            await browser.until(f"/before the deploy.*after the deploy/s.test({shown})")
            assert browser.complaints == []


async def test_a_visitor_without_a_token_is_asked_for_one(shared: Instance, tmp_path: Path) -> None:
    with linked(shared) as link:
        page, _, token = link.partition("#token=")
        async with browsing(tmp_path) as browser:
            await browser.open(page + "#/certificates")
            await browser.until("document.querySelector('#token') !== null")
            await browser.run("document.querySelector('#token').focus()")
            for text, expected in (
                ("wrong", "not that of the printed link"),
                (token, "No certificates: no endpoint uses TLS"),
            ):
                await browser.call("Input.insertText", text=text)
                await browser.run("document.querySelector('form button').click()")
                await browser.until(f"document.body.innerText.includes({expected!r})")
                await browser.run("document.querySelector('#token')?.select()")


async def test_a_lost_connection_is_shown_and_restored(node: Instance, tmp_path: Path) -> None:
    node.deploy(talking("a first line"))
    shown = "document.querySelector('[role=log]').innerText"
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/logs/talk/web")
            await browser.until(f"{shown}.includes('a first line')")
            node.kill_server()
            await browser.until("document.body.innerText.includes('The node does not respond')")
            node.start()
            await browser.until("!document.body.innerText.includes('The node does not respond')")
            node.zlayer("exec", "talk/web", "--", "sh", "-c", "echo and another > /proc/1/fd/1")
            await browser.until(f"{shown}.includes('and another')")
            # the line is shown once, although it was sent again
            assert await browser.run(f"{shown}.split('a first line').length") == 2


async def test_the_keyboard_gets_everywhere(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            await browser.until("document.querySelector('tbody a') !== null")
            await browser.run("document.activeElement.blur()")
            await browser.press("Tab")
            assert await browser.run("document.activeElement.textContent") == "Skip to the content"
            await browser.press("Enter")
            assert await browser.run("document.activeElement.tagName") == "H1"
            met = []
            while "web" not in met:
                await browser.press("Tab")
                met.append(await browser.run("document.activeElement.textContent"))
                assert len(met) < 10, met
            await browser.press("Enter")
            await browser.until("document.title === 'shop/web – zlayer'")
            await browser.until("document.querySelector('[aria-label=Replicas]') !== null")
            assert await browser.run("document.activeElement.tagName") == "H1"  # a screen reader announces the new page
            await browser.run("location.hash = '#/why'")
            await browser.until("document.querySelector('#target') !== null")
            await browser.press("Tab")
            await browser.call("Input.insertText", text="http://127.0.0.1:8080/some//page")
            await browser.press("Enter")
            await browser.until("document.querySelector('.cause')?.innerText.includes('127.0.0.1:8080/some//page')")
            await browser.run("location.hash = '#/why/shop/web/99'")
            await browser.until("document.querySelector('.notice .command code')?.innerText === 'zlayer status shop'")


def test_a_link_for_other_machines_is_read_only(instance: Instance) -> None:
    instance.extra = ["--api-listen", "127.0.0.1"]
    instance.start()
    # the API listens when its certificate exists
    instance.wait(lambda: ":3669" in instance.inside("ss", "-ltn"), "the API's port")
    link = instance.zlayer("ui", "--anywhere").stdout.strip()
    place, _, token = link.partition("/ui/#token=")
    assert place == "https://127.0.0.1:3669"

    def ask(*words: str) -> str:
        argv = ["curl", "-sk", "-o", "/dev/null", "-w", "%{http_code}", "-H", f"Authorization: Bearer {token}", *words]
        return instance.inside(*argv)

    assert ask(f"{place}/ui/") == "200"
    assert ask(f"{place}/api/v1/deployments") == "200"
    assert ask("-X", "POST", f"{place}/api/v1/node/drain") == "403"


async def test_the_nodes_page_shows_what_a_failure_would_do(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(deployment("shop", files=service("web:v1", volumes=[{"name": "up", "target": "/up"}])))
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(*SIZES[0])
            await open_page(browser, link, "#/nodes")
            await browser.until("document.body.innerText.includes('shop/files is down until the node returns')")
            assert await browser.run("document.documentElement.scrollWidth <= innerWidth")


async def test_variables_are_set_pasted_and_removed_at_both_widths(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(deployment("shop", web=service("web:v1", env={"PLAIN": MARKUP})))

    async def save(values: dict[str, str], choice: str) -> None:
        for name, value in (values | {choice: "web"}).items():
            await browser.run(f"document.getElementById({name!r}).value = {value!r}")
        await browser.run(f"document.getElementById({choice!r}).form.requestSubmit()")

    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/deployment/shop")
            await browser.until("!!document.getElementById('variable-name')")
            await save({"variable-name": "STRIPE_KEY", "variable-value": "marmot $1\n"}, "variable-service")
            await browser.run("document.getElementById('variable-value').focus()")
            await browser.until("!!document.querySelector('[aria-label=\"Remove STRIPE_KEY\"]')")
            assert await browser.run("document.activeElement.id") == "variable-value"  # also after a new revision
            await browser.run("document.querySelector('.variables details').open = true")
            await save({"dotenv": "export LEVEL=marmot\nDEBUG=1\nPLAIN=2"}, "dotenv-service")
            await browser.until("document.body.innerText.includes('skipped DEBUG')")
            await browser.until("!!document.querySelector('[aria-label=\"Remove LEVEL\"]')")
            for width, height in (SIZES[0], SIZES[-1]):
                await browser.resize(width, height)
                assert await browser.run("document.documentElement.scrollWidth <= innerWidth")
                assert await browser.faults() == []
                await browser.until(f"{VARIABLES} && ({VARIABLES}.scrollIntoView(), true)")
                await browser.picture(tmp_path / f"variables-{width}.png")
            typed = "[...document.querySelectorAll('input, textarea')].map(one => one.value).join('')"
            assert "marmot" not in await browser.run(f"document.documentElement.outerHTML + {typed}")
            await browser.run("document.querySelector('[aria-label=\"Remove LEVEL\"]').click()")
            await browser.until("!!document.querySelector('dialog[open]')")
            await browser.run("document.querySelector('dialog form').requestSubmit()")
            await browser.until("document.body.innerText.includes('rolls out revision 4')")
    shared.zlayer("rollout", "status", "shop")
    assert shared.zlayer("exec", "shop/web", "--", "sh", "-c", 'printf %s "$STRIPE_KEY$LEVEL"').stdout == "marmot $1"
