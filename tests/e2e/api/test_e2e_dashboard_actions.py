"""Actions of the dashboard: each changes the real node, and a reader's token has none of them."""

import os
from pathlib import Path

import pytest
import yaml
from e2e.api.test_e2e_dashboard import linked, open_page
from rig.api.browser import Browser, browsing
from rig.api.forms import press
from rig.instance import Instance
from rig.specs import deployment, service, web

pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(240)]

PICTURES = os.environ.get("DASHBOARD_PICTURES")  # a folder for pictures of the main views
CONFIRM = "document.querySelector('dialog .primary')"
JOB = {"rtype": "job", "image": {"name": "127.0.0.1:3675/zlayer/web:v1"}, "command": {"args": ["true"]}}


def button(label: str) -> str:
    return f"document.querySelector('button[aria-label=\"{label}\"]')"


async def click(browser: Browser, label: str) -> None:
    await browser.until(f"{button(label)}?.ariaDisabled === null")
    await browser.run(f"{button(label)}.click()")


async def double_click(browser: Browser, element: str, between: str = "true") -> None:
    """Click twice with the mouse at the place of an element; the second time when the expression `between` is true."""
    await browser.until(f"{element}?.ariaDisabled === null")
    box = await browser.run(
        f"{element}.scrollIntoView({{block: 'center'}}), {element}.getBoundingClientRect().toJSON()"
    )
    place = {"x": box["x"] + box["width"] / 2, "y": box["y"] + box["height"] / 2, "button": "left"}
    for count in (1, 2):
        for kind in ("mousePressed", "mouseReleased"):
            await browser.call("Input.dispatchMouseEvent", type=kind, clickCount=count, **place)
        await browser.until(between)


def count_requests(browser: Browser, end: str) -> int:
    return sum(url.endswith(end) for url in browser.asked)


async def result(browser: Browser, text: str) -> None:
    await browser.until(f"document.querySelector('.result').innerText.includes({text!r})")


async def picture(browser: Browser, name: str) -> None:
    if PICTURES:
        for width, dark in ((1440, False), (1440, True), (390, False)):
            await browser.resize(width, 900, dark=dark)
            await browser.picture(Path(PICTURES, f"{name}-{width}{'-dark' if dark else ''}.png"))
        await browser.resize(1440, 900)


async def test_an_empty_node_offers_to_deploy_the_first_app(shared: Instance, tmp_path: Path) -> None:
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/")
            await press(browser, "zlayer.yaml")
            await browser.until("document.querySelector('#spec')?.value.includes('deployment: hello')")
            await picture(browser, "empty")
            await browser.run("document.querySelector('#spec').select()")
            await browser.call("Input.insertText", text=web().replace("replicas", "replcas"))
            await browser.run("document.querySelector('.deploy .primary').click()")
            await browser.until("document.querySelector('.findings')?.innerText.includes('replcas')")
            await browser.run("document.querySelector('#spec').select()")
            await browser.call("Input.insertText", text=web())
            await browser.run("document.querySelector('.deploy .primary').click()")
            await browser.until("document.body.innerText.includes('Changes of shop: new')")
            await picture(browser, "plan")
            await browser.run("document.querySelector('.deploy .primary').click()")
            await browser.until("document.title === 'shop – zlayer'")
            shared.wait(lambda: "ready" in shared.zlayer("get", "deployments").stdout, "shop is ready", 60)
            assert [line for line in browser.complaints if "status of 422" not in line] == []  # the mistake above


async def test_files_outside_of_volumes_are_deleted_only_after_a_question(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(deployment("lab", echo=service(disposable=[])))
    shared.zlayer("exec", "--user", "0", "lab/echo", "--", "python3", "-c", "open('/<b>a&b', 'w').write('ann')")

    async def stop() -> None:
        await click(browser, "Stop lab/echo")
        await browser.until("document.querySelector('dialog')?.innerText.includes('503')")
        await browser.run(f"{CONFIRM}.click()")
        await browser.until("document.querySelector('dialog li')?.innerText === '/<b>a&b'")

    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/service/lab/echo")
            await stop()
            await picture(browser, "delete-files")
            await browser.run("document.querySelector('dialog [type=button]').click()")
            await result(browser, "zlayer freeze lab/echo")
            assert [one["is_ready"] for one in shared.replicas("lab/echo")] == [True]
            await stop()
            await browser.call("Input.insertText", text="delete")
            await browser.press("Enter")
            await result(browser, "lab/echo stops")


async def test_each_action_changes_the_node(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    shared.deploy(deployment("tasks", migrate=JOB))
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/")
            await picture(browser, "overview")
            await click(browser, "More actions for shop/web")
            await picture(browser, "menu")
            await click(browser, "Scale shop/web")
            await browser.until("document.querySelector('dialog input') !== null")
            await picture(browser, "scale")
            await browser.run("document.querySelector('dialog input').select()")
            await browser.call("Input.insertText", text="3")
            await browser.press("Enter")
            await result(browser, "shop/web gets another number of replicas")
            await browser.until("document.querySelector('main').innerText.includes('3/3')")
            await click(browser, "Run now tasks/migrate")
            await result(browser, "A run of tasks/migrate has started")
            await browser.run("location.hash = '#/service/shop/web'")
            await click(browser, "Stop shop/web")
            await browser.until("document.querySelector('dialog') !== null")
            await browser.run("document.querySelector('dialog .primary').click()")
            await result(browser, "shop/web stops")
            await click(browser, "Start shop/web")
            await result(browser, "shop/web starts")
            await click(browser, "Restart shop/web")
            await result(browser, "shop/web restarts")
            await picture(browser, "service")
            await browser.run("location.hash = '#/deployment/tasks'")
            await click(browser, "Delete tasks")
            await browser.until("document.querySelector('dialog input') !== null")
            await browser.call("Input.insertText", text="tasks")
            await browser.press("Enter")
            await result(browser, "tasks is being deleted")
            shared.wait(lambda: "tasks" not in shared.zlayer("get", "deployments").stdout, "tasks is deleted", 60)
            # The page asks for the status of `tasks` until it is gone
            assert [line for line in browser.complaints if not ("404" in line and "/tasks/" in line)] == []
            assert await browser.faults() == []


async def test_a_crash_is_explained_on_the_overview(shared: Instance, tmp_path: Path) -> None:
    script = "echo KeyError: SMTP_PASSWORD is not set; seq 10; echo Worker failed to boot; exit 1"
    mailer = {"image": {"name": "127.0.0.1:3675/zlayer/web:v1"}, "command": {"args": ["sh", "-c", script]}}
    shared.deploy(deployment("blog", mailer=mailer), check=False, timeout="5s")
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/")
            await browser.until("document.querySelector('.findings')?.innerText.includes('SMTP_PASSWORD is not set')")
            await browser.until(f"{button('Restart blog/mailer')} !== null")
            await picture(browser, "crash")


async def search(browser: Browser, text: str, entry: str) -> None:
    """Open the command palette by keyboard, type, and pick the first entry."""
    await browser.call("Input.dispatchKeyEvent", type="keyDown", key="k", code="KeyK", modifiers=2)
    await browser.until("document.activeElement.getAttribute('role') === 'combobox'")
    await browser.call("Input.insertText", text=text)
    await browser.until(f"document.querySelector('[aria-selected=true]')?.innerText.startsWith({entry!r})")


async def test_the_command_palette_finds_objects_and_runs_actions(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/jobs")
            assert await browser.run("document.title") == "Activity – zlayer"  # an address of earlier releases
            await search(browser, "shop", "shop/web")
            await picture(browser, "palette")
            assert await browser.faults() == []
            await browser.press("Enter")
            await browser.until("document.title === 'shop/web – zlayer'")
            await search(browser, "restart web", "Restart shop/web")
            await browser.press("Enter")
            await result(browser, "shop/web restarts")
            await search(browser, "http://127.0.0.1:8080/a/b", "Diagnose http://127.0.0.1:8080/a/b")
            await browser.press("Enter")
            await browser.until("document.querySelector('.cause')?.innerText.includes('127.0.0.1:8080/a/b')")
            await browser.run("location.hash = '#/certificates'")
            await browser.until("document.querySelector('main meter') !== null")
            await picture(browser, "nodes")
            assert browser.complaints == []


async def test_logs_of_all_services_are_shown_and_downloaded(shared: Instance, tmp_path: Path) -> None:
    talk = {"image": {"name": "127.0.0.1:3675/zlayer/web:v1"}}
    words = {name: talk | {"command": {"args": ["sh", "-c", f"echo {name} speaks; exec sleep 1000"]}} for name in "ab"}
    shared.deploy(deployment("talk", **words))
    shown = "document.querySelector('[role=log]')?.innerText"
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(390, 844)
            await browser.call("Browser.setDownloadBehavior", behavior="allow", downloadPath=str(tmp_path))
            await open_page(browser, link, "#/logs/talk")
            await browser.until(f"{shown}?.includes('a speaks') && {shown}.includes('b speaks')")
            assert not await browser.run(f"/\\d\\d:\\d\\d:\\d\\d/.test({shown})")  # a phone shows no times
            await picture(browser, "logs")
            await browser.run("document.querySelector('#range').value = 900")
            await browser.run("document.querySelector('#range').dispatchEvent(new Event('change'))")
            await browser.until(f"{shown}?.includes('a speaks')")
            await browser.run(
                "[...document.querySelectorAll('button')].find(one => one.innerText === 'Download').click()"
            )
            await result(browser, "The log is downloaded")
            shared.wait((tmp_path / "talk.log").exists, "the download")
            assert "b.1 | " in (tmp_path / "talk.log").read_text()
            assert browser.complaints == []


async def type_line(browser: Browser, text: str) -> None:
    """Press a key for each character, then Enter."""
    for one in text:
        await browser.call("Input.dispatchKeyEvent", type="keyDown", key=one, text=one)
        await browser.call("Input.dispatchKeyEvent", type="keyUp", key=one)
    await browser.press("Enter")


async def test_a_shell_runs_in_the_page(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    shown = "document.querySelector('.xterm-rows')?.innerText"
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/service/shop/web")
            await browser.until("document.querySelector('main .buttons a')?.innerText === 'Shell'")
            assert not [url for url in browser.asked if "xterm" in url]
            await browser.run("document.querySelector('main .buttons a').click()")
            await browser.until("document.querySelector('.foot')?.innerText.includes('Shift+Tab')")
            await type_line(browser, r"printf '\033[38;2;200;80;40m%s\033[0m\n' $((6*7))-red; stty size")
            await browser.until(f"{shown}.includes('42-red')")
            colour = "[...document.querySelectorAll('.xterm-rows span')].find(one => one.innerText.includes('42-red'))"
            assert await browser.run(f"getComputedStyle({colour}).color") == "rgb(200, 80, 40)"
            await browser.resize(390, 844, dark=True)
            drawn = "getComputedStyle(document.querySelector('.xterm-scrollable-element')).backgroundColor"
            await browser.until(f"{drawn} === getComputedStyle(document.querySelector('.shell')).backgroundColor")
            await picture(browser, "shell")
            await browser.resize(390, 844)
            await type_line(browser, "clear; stty size")
            await browser.until(f"/^\\d+ [34]\\d$/m.test({shown})")
            assert await browser.run("document.documentElement.scrollWidth <= innerWidth")
            assert await browser.faults() == []
            await type_line(browser, "exit 3")
            await browser.until("document.querySelector('.foot').innerText.includes('exited with code 3')")
            assert await browser.run("document.activeElement.innerText") == "New shell"
            await browser.press("Enter")
            await browser.until("document.querySelector('.foot').innerText.includes('Shift+Tab')")
            shared.zlayer("exec", "--user", "0", "shop/web", "--", "rm", "/bin/sh")  # like an image without a shell
            await type_line(browser, "exit")
            await browser.until("document.activeElement.innerText === 'New shell'")
            await browser.press("Enter")
            await browser.until("/sh.*(not found|no such file)/i.test(document.querySelector('.foot').innerText)")
            assert browser.complaints == []


async def test_a_double_click_sends_one_request(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    shared.deploy(deployment("tasks", migrate=JOB))
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.resize(1440, 900)
            await open_page(browser, link, "#/service/tasks/migrate")
            has_started = "document.querySelector('.result').innerText.includes('has started')"
            await double_click(browser, button("Run now tasks/migrate"), has_started)  # faster than the second click
            await browser.run("location.hash = '#/service/shop/web'")
            await browser.until(f"{button('Restart shop/web')} !== null")
            await browser.run(f"{button('Restart shop/web')}.click(); {button('Restart shop/web')}.click()")
            await result(browser, "shop/web restarts")
            await click(browser, "Stop shop/web")
            await browser.until(f"{CONFIRM} !== null")
            await browser.run(f"{CONFIRM}.click(); {CONFIRM}.click()")
            await result(browser, "shop/web stops")
            await browser.run("location.hash = '#/deploy/shop'")
            await browser.until("document.querySelector('#spec')?.value.includes('shop')")
            await browser.run("document.querySelector('.deploy').requestSubmit(); " * 2)
            await browser.until("document.querySelector('.deploy .primary').disabled === false")
            assert [count_requests(browser, end) for end in ("/trigger", "/restart", "/scale", "/plan")] == [1] * 4


async def test_the_editor_changes_only_the_current_revisions_file(shared: Instance, tmp_path: Path) -> None:
    def deploy(level: str) -> None:
        file = yaml.safe_load(deployment("shop", web=service("web:v1", env={"LEVEL": level})))
        shared.deploy(yaml.safe_dump(file | {"environments": {"preview": {"host": "*.preview.example"}}}))

    field, submit = "document.querySelector('#spec')", "document.querySelector('.deploy').requestSubmit()"
    deploy("first-level")
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/deploy/shop")
            await browser.until(f"{field}?.value.includes('first-level')")
            deploy("second-level")
            await browser.run(submit)
            await browser.until("document.body.innerText.includes('has changed since revision 1')")
            await browser.run("location.hash = '#/deployment/shop'")
            await browser.until(f"{field} === null")
            await browser.run("location.hash = '#/deploy/shop'")
            await browser.until(f"{field}?.value.includes('second-level')")
            await browser.run(f"{field}.value = {field}.value.replace('second-level', 'edited')")
            await browser.run(f"{field}.dispatchEvent(new Event('input')); {submit}")
            await browser.until("document.querySelector('.deploy .primary').innerText === 'Deploy'")
            await browser.run(submit)
            await result(browser, "shop is being deployed")
    assert [one["field"] for one in shared.json("rollout", "history", "shop")[0]["fields"]] == [
        "services.web.env.LEVEL"
    ]


AS_READER = """const answered = window.fetch;
window.fetch = (target, request) => String(target).endsWith("/auth/verify")
    ? Promise.resolve(Response.json({kind: "key", name: "eve", roles: ["reader"], deployments: []}))
    : answered(target, request);"""


async def test_a_token_that_may_only_read_has_no_buttons(shared: Instance, tmp_path: Path) -> None:
    shared.deploy(web())
    with linked(shared) as link:
        async with browsing(tmp_path) as browser:
            await browser.call("Page.addScriptToEvaluateOnNewDocument", source=AS_READER)
            await open_page(browser, link, "#/")
            for place in ("#/", "#/service/shop/web", "#/deployment/shop", "#/deploy/shop"):
                await browser.run(f"location.hash = {place!r}")
                await browser.until(
                    "document.querySelector('main h1') && !document.body.innerText.includes('Loading…')"
                )
                buttons = await browser.run("[...document.querySelectorAll('main button')].map(one => one.innerText)")
                assert set(buttons) <= {"Copy"}  # of a problem's command
            assert not [url for url in browser.asked if "/spec" in url]  # the file may contain passwords
