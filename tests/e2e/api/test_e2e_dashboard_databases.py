"""The form "Add a database" with real servers, judged by their own clients, and the first page after their crashes."""

import contextlib
import json
import os
import signal
import time
from pathlib import Path

import pytest
import yaml
from apps.images.publish import write_layout
from e2e.api.test_e2e_dashboard import linked, open_page
from e2e.api.test_e2e_dashboard_changes import merge, read_lines
from e2e.api.test_e2e_dashboard_new_app import PASSWORD, RUN_S, agree, node
from rig.api.browser import browsing
from rig.api.forms import fill, list_faults, look, press, see, unfold_warnings
from rig.instance import Instance
from rig.specs import deployment, service

__all__ = ["node"]
pytestmark = [pytest.mark.root, pytest.mark.long, pytest.mark.timeout(600)]

CLIENT = "zlayer.local/client:1"  # the database's image under another name, as an app
IDLE = ["sh", "-c", "trap 'exit 0' TERM; sleep 3600 & wait"]
# MySQL's clients read no URL
MYSQL = """set -- $(echo "$DATABASE_URL" | tr ':/@' '   ')
mysql -N -u"$2" -p"$3" -h"$4" -P"$5" "$6" -e 'create table if not exists t as select 42 n; select n from t'"""
PSQL = """psql -qAt "$DATABASE_URL" -c 'create table if not exists t as select 42 n' -c 'select n from t'"""
REDIS = 'url=$(echo "$REDIS_URL" | sed s,//:,//default:,); redis-cli -u $url set n 42 >&2; redis-cli -u $url get n'
# By the form's value: the image of the tests, that which the form names, and the app's query
ENGINES = {
    "postgres": ("postgres:17", "postgres:17", PSQL),
    "mysql": ("mysql:8.4", "mysql:8.4", MYSQL),
    "mariadb": ("mariadb:10.11", "mariadb:11.4", MYSQL),
    "redis": ("redis:7", "redis:7", REDIS),
}
KILLS, KILL_EVERY_S = 6, 19.0


def push_images(node: Instance, engine: str) -> None:
    built, named, _ = ENGINES[engine]
    write_layout(node.base / "image", [built])
    for name in (named, CLIENT):
        node.zlayer("push", str(node.base / "image"), name)


def query(node: Instance, engine: str) -> str:
    return node.zlayer("exec", "shop/web", "--", "sh", "-c", ENGINES[engine][2], check=False).stdout.strip()


@pytest.mark.parametrize("engine", ENGINES)
async def test_an_app_reaches_the_database_of_the_form(node: Instance, tmp_path: Path, engine: str) -> None:
    push_images(node, engine)
    web = {"image": {"name": CLIENT}, "command": {"args": IDLE}, "env": {"DATABASE_URL": "sqlite:///old"}}
    assert node.api("POST", "/api/v1/deployments", json.dumps({"spec": deployment("shop", web=web)})).status == 201
    node.zlayer("rollout", "status", "shop")
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/change/shop/database")
            await fill(browser, "change", {"Database": engine})
            await press(browser, "Show the plan")
            if engine != "redis":  # which gets REDIS_URL
                await see(browser, "Replace DATABASE_URL?", "no data is copied")
                await look(browser, "replace-url")
                await press(browser, "Replace", "dialog")
            await press(browser, "Deploy", "#change", within_s=RUN_S)
            await see(browser, "Revisions", within_s=RUN_S)
            assert list_faults(browser) == []
    node.zlayer("rollout", "status", "shop", timeout_s=300)
    assert query(node, engine) == "42"


@pytest.mark.parametrize("engine", ENGINES)
async def test_a_pasted_app_reaches_the_database_of_the_lines(node: Instance, tmp_path: Path, engine: str) -> None:
    push_images(node, engine)
    compose = {"services": {"web": {"image": CLIENT, "entrypoint": IDLE}}}
    node.api("POST", "/api/v1/repos/pasted", json.dumps({"name": "shop", "compose": yaml.safe_dump(compose)}))
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/run/shop")
            await press(browser, "Open shop", within_s=RUN_S)
            lines = await read_lines(browser, "shop", "Add a database", {"Database": engine})
            edited = yaml.safe_dump(merge(compose, lines))
            await fill(browser, "pasted", {"compose.yaml": edited, ".env": f"DB_PASSWORD={PASSWORD}"})
            await look(browser, "pasted-database")
            await press(browser, "Show the plan")
            await agree(browser, "Deploy shop?")
            await see(browser, "succeeded", within_s=300)
    node.wait(lambda: query(node, engine) == "42", "the answer of the database", 30)


async def test_six_kills_of_a_database_stay_on_the_first_page(node: Instance, tmp_path: Path) -> None:
    def find_server() -> int | None:
        for pid in node.container_pids() if any(one["is_ready"] for one in node.replicas("shop/db")) else ():
            with contextlib.suppress(OSError):  # a child has exited
                if Path(f"/proc/{pid}/cmdline").read_bytes().split(b"\0")[0].endswith(b"postgres"):
                    return pid
        return None

    push_images(node, "postgres")
    node.deploy(deployment("shop", web=service("web:v1"), db={"postgres": 17}))
    first_at = time.monotonic()
    for number in range(KILLS):
        due_at = first_at + number * KILL_EVERY_S
        node.wait(lambda due_at=due_at: time.monotonic() >= due_at, "the time of the next kill", KILL_EVERY_S)
        os.kill(node.wait(find_server, "the database", 60), signal.SIGKILL)
    with linked(node) as link:
        async with browsing(tmp_path) as browser:
            await open_page(browser, link, "#/")
            await see(browser, "shop/db has crashed at least 3 times in an hour, and runs again", within_s=RUN_S)
            await browser.until(r"/\d outages? in the last day/.test(document.body.innerText)", 60)
            await browser.until(r"/(\d) problems.*\1 warnings.*db\s+has crashed\s/s.test(document.body.innerText)")
            await look(browser, "crashed")
            assert await browser.run("document.querySelector('.card').getBoundingClientRect().bottom < innerHeight")
            await unfold_warnings(browser)
            await browser.run("[...document.querySelectorAll('main > .fold > summary')].forEach(one => one.click())")
            await see(browser, "shop/db has no ready replica", "SIGKILL")
            await browser.until("!!document.querySelector('.plot')")
            await look(browser, "crashed-open")
    problems = json.loads(node.api("GET", "/api/v1/problems").body)["problems"]
    assert [one["severity"] for one in problems if one["kind"] == "restarts"] == ["warning"]
